//! A flipped bit in the store of a broker, as its operator and its workers see it. And a worker that outlasts a
//! restart.

use std::path::Path;
use std::process::Stdio;

use glocal_client::Publish;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{Queue, STREAM, SUBJECT, UNAVAILABLE, as_alice, code, operate, printed, readiness, single, state_dir};
use crate::support::node::{Process, REGION_A, http, metric};
use crate::support::soon;

/// Flips one bit at `offset` behind each place in a file or directory of a stopped broker that has these bytes. There
/// are old copies.
fn flip(path: &Path, pattern: &[u8], offset: usize) -> usize {
    if let Ok(files) = std::fs::read_dir(path) {
        return files.map(|file| flip(&file.unwrap().path(), pattern, offset)).sum();
    }
    let mut file = std::fs::read(path).unwrap();
    let places = file.windows(pattern.len()).enumerate().filter(|(_, bytes)| *bytes == pattern);
    let places: Vec<_> = places.map(|(at, _)| at + offset).collect();
    for at in &places {
        file[*at] ^= 1;
    }
    std::fs::write(path, file).unwrap();
    places.len()
}

fn stop(mut node: Process) {
    node.signal("TERM");
    assert!(node.ended().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_job_is_set_aside_and_a_damaged_head_refuses_only_its_tenant() {
    let fabric = single();
    let start = || Process::start_with(&fabric, REGION_A, &[("lame_duck_ms", "0")], &[]);
    let node = start();
    Queue::create(&fabric, &node, "alice").await.put_all(0..4).await;
    Queue::create(&fabric, &node, "bob").await.put_all(0..2).await;
    operate(&fabric, REGION_A, "check").await.unwrap();
    operate(&fabric, REGION_A, "export tenantB b.streams").await.unwrap();
    stop(node);
    // This is the address of message 4 in the first space. Its value of 30 kB follows it in a segment.
    let address = [&1_u64.to_be_bytes()[..], &[10], &1_u32.to_be_bytes(), &4_u64.to_be_bytes(), &[0; 8]].concat();
    assert!(flip(&state_dir(&fabric).join("streams.values"), &address, 1000) > 0);
    // The home would restore the page of the heads from its copy.
    std::fs::remove_file(state_dir(&fabric).join("streams.copies")).unwrap();
    // In the table of heads, the first value follows the last name.
    let heads = [&b"tenantAtenantB"[..], &[1, 0, 0, 0, 0, 0, 0, 0]].concat();
    assert!(flip(&state_dir(&fabric).join("streams.redb"), &heads, 13) > 0);

    let node = start();
    let alice = Queue::connect(&fabric, &node, "alice").await;
    let bob = Queue::connect(&fabric, &node, "bob").await;
    readiness(&node, 503, "the head of 'tenantB' in streams.redb is damaged").await;
    let manifest = include_str!("../../../run/package/kubernetes.yaml");
    let probe = manifest.split_once("httpGet: { path: ").unwrap().1.split_once(',').unwrap().0.trim_matches('"');
    let ops = node.at.ops.unwrap();
    assert_eq!(tokio::task::block_in_place(|| http(ops, probe)).unwrap().0, 200, "the pod still serves tenantA");
    assert_eq!(tokio::task::block_in_place(|| metric(ops, "glocal_stream_refusals", &[])), 1);
    assert_eq!(code(bob.put(7).await), UNAVAILABLE);
    for which in ["", " 4", " --last"] {
        let mut get = as_alice(&fabric, &node, &format!("get {STREAM}{which}"));
        let complaint = String::from_utf8(soon("get", get.output()).await.unwrap().stderr).unwrap();
        assert!(complaint.contains(&format!("message 4 of stream {STREAM} is damaged")), "{which}: {complaint}");
    }
    alice.put(4).await.unwrap();
    assert_eq!(alice.drain().await, [0, 1, 2, 4]);
    assert_eq!(alice.served().await["messages"], 1);
    let damaged = tokio::task::block_in_place(|| metric(node.at.ops.unwrap(), "glocal_stream_damaged_total", &[]));
    assert_eq!(damaged, 2);
    assert!(operate(&fabric, REGION_A, "check tenantA").await.is_err());
    operate(&fabric, REGION_A, "export tenantA a.streams").await.unwrap();
    alice.0.api(&format!("STREAM.MSG.DELETE.{STREAM}"), serde_json::json!({ "seq": 4 })).await.unwrap();
    operate(&fabric, REGION_A, "check tenantA").await.unwrap();
    operate(&fabric, REGION_A, "import tenantB b.streams --replace --yes").await.unwrap();
    readiness(&node, 200, "").await;
    assert_eq!(bob.drain().await, [0, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_zeroed_page_of_all_tenants_is_repaired_and_reported_once() {
    let fabric = single();
    let start = || Process::start_with(&fabric, REGION_A, &[("lame_duck_ms", "0")], &[]);
    let node = start();
    Queue::create(&fabric, &node, "alice").await.put_all(0..4).await;
    Queue::create(&fabric, &node, "bob").await.put_all(0..2).await;
    stop(node);
    let path = state_dir(&fabric).join("streams.redb");
    let mut file = std::fs::read(&path).unwrap();
    let has_names = |page: &[u8]| page.windows(14).any(|bytes| bytes == b"tenantAtenantB");
    file.chunks_mut(4096).filter(|page| has_names(page)).for_each(|page| page.fill(0));
    std::fs::write(path, file).unwrap();

    let node = start();
    assert_eq!(Queue::connect(&fabric, &node, "alice").await.drain().await, [0, 1, 2, 3]);
    assert_eq!(Queue::connect(&fabric, &node, "bob").await.drain().await, [0, 1]);
    assert!(printed(&fabric, "status --state-dir state").await.contains("has repaired damaged pages"));
    assert!(printed(&fabric, "stream check --state-dir state").await.contains("is repaired without a loss"));
    assert!(printed(&fabric, "stream check --state-dir state").await.contains("no damage"));
}

#[tokio::test(flavor = "multi_thread")]
async fn status_and_check_report_a_store_that_cannot_be_used() {
    let fabric = single();
    let start = || Process::start_with(&fabric, REGION_A, &[("lame_duck_ms", "0")], &[]);
    let node = start();
    let check = "stream check --state-dir state";
    assert!(printed(&fabric, check).await.starts_with("this broker has no store"));
    Queue::create(&fabric, &node, "alice").await.put_all(0..4).await;
    assert!(printed(&fabric, check).await.contains("no damage"));
    assert!(!printed(&fabric, "status --state-dir state").await.contains("not available"));
    stop(node);
    // A broker that stops leaves nothing that only the log has.
    std::fs::write(state_dir(&fabric).join("streams.log"), vec![0; 4 << 20]).unwrap();
    let node = start();
    assert_eq!(Queue::connect(&fabric, &node, "alice").await.served().await["messages"], 4);
    stop(node);
    let path = state_dir(&fabric).join("streams.redb");
    let sound = std::fs::read(&path).unwrap();
    for length in [sound.len() / 2, 0] {
        std::fs::write(&path, &sound[..length]).unwrap();
        if length == 0 {
            assert!(printed(&fabric, "check node.toml").await.contains("streams.redb is empty"));
        }
        let node = start();
        readiness(&node, 503, "tenantA").await;
        let status = printed(&fabric, "status --state-dir state --tenant tenantA").await;
        assert!(status.contains("not available: streams of 'tenantA'"), "{status}");
        assert!(status.contains("next step: ") && node.status().unwrap()["store_failed"] == true, "{status}");
        assert!(status.contains("glocal stream import") && !status.contains("tenantB"), "{status}");
        stop(node);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_continues_after_a_crash_of_the_home() {
    let fabric = single();
    let mut node = Process::start(&fabric, REGION_A);
    Queue::create(&fabric, &node, "alice").await;
    let mut command = as_alice(&fabric, &node, &format!("pull {STREAM} --ack --follow --raw"));
    let mut follower = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut printed = BufReader::new(follower.stdout.take().unwrap()).lines();
    for job in ["before", "after"] {
        let alice = Queue::connect(&fabric, &node, "alice").await;
        alice.0.publish(Publish::new(SUBJECT, job)).await.unwrap();
        assert_eq!(soon(job, printed.next_line()).await.unwrap().unwrap(), job);
        node.kill();
        let port = node.at.native_tcp.port().to_string();
        node = Process::start_with(&fabric, REGION_A, &[("broker_port", &port)], &[]);
    }
}
