//! Full, failing and slow disks, and jumps of the wall clock. `faults.c` causes all but the full disk, which is a small
//! tmpfs.

use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, Instant};

use glocal_client::Publish;
use serde_json::{Value, json};

use super::{DISK_FULL, Queue, STREAM, SUBJECT, UNAVAILABLE};
use super::{code, job, readiness, single, state_dir, unstored_traffic_continues};
use crate::support::disk::SmallDisk;
use crate::support::fabric::Fabric;
use crate::support::node::{Local, Process, REGION_A};
use crate::support::{TIMEOUT, eventually};

/// Starts the broker with `faults.c`. The switches are in the fabric's directory.
pub(super) fn start_with_faults(fabric: &Fabric, guards_off: &str) -> Process {
    let library = fabric.path().join("faults.so");
    let source = "tests/it/stream_store/faults.c";
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(crate::tidy::root().join(source));
    assert!(library.exists() || compiler.status().expect("a C compiler").success());
    let library = library.to_str().unwrap();
    let switches = fabric.path().to_str().unwrap();
    let env = [("LD_PRELOAD", library), ("FAULTS_DIR", switches), ("GLOCAL_GUARDS_OFF", guards_off)];
    Process::start_with(fabric, REGION_A, &[], &env[..if guards_off.is_empty() { 2 } else { 3 }])
}

/// Publishes jobs from `next` on until the home refuses one, and returns this job.
async fn put_until_full(queue: &Queue, mut next: u64) -> u64 {
    eventually("error 10047", async || {
        let answer = code(queue.put(next).await);
        assert!([0, DISK_FULL].contains(&answer), "{answer}");
        next += u64::from(answer == 0);
        (answer == DISK_FULL).then_some(next)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_refuses_only_new_messages() {
    needs!("user_namespaces");
    let fabric = single();
    let disk = SmallDisk::mount(&state_dir(&fabric));
    let node = Process::start(&fabric, REGION_A);
    let alice = Queue::create(&fabric, &node, "alice").await;
    let bob = Queue::create(&fabric, &node, "bob").await;
    alice.put_all(0..200).await;
    bob.put_all(0..200).await;
    alice.0.api("STREAM.CREATE.large", json!({ "name": "large" })).await.unwrap();
    disk.fill();
    // The home has hardly noticed yet, and the file has no free pages for this message: the commit needs the reserve.
    assert!([0, DISK_FULL].contains(&code(alice.0.publish(Publish::new("large", vec![1; 1_000_000])).await)));
    let next = put_until_full(&alice, 200).await;
    assert_eq!(node.status().unwrap()["disk_full"], true);
    unstored_traffic_continues(&fabric, &node).await;
    disk.fill();
    assert_eq!(bob.drain().await, Vec::from_iter(0..200));
    bob.0.api(&format!("STREAM.DELETE.{STREAM}"), Value::Null).await.unwrap();
    assert_eq!(code(alice.put(next).await), DISK_FULL);
    // A start writes files of its own.
    drop(node);
    disk.fill();
    let node = Process::start(&fabric, REGION_A);
    let alice = Queue::connect(&fabric, &node, "alice").await;
    assert_eq!(code(alice.put(next).await), DISK_FULL);
    alice.finish(&alice.take(1).await.unwrap()[0].1).await.unwrap();
    disk.free();
    eventually("room", async || alice.put(next + 1).await.ok()).await;
    assert_eq!(node.status().unwrap()["disk_full"], false);
    drop(node);
    let node = Process::start(&fabric, REGION_A);
    let stored = Queue::connect(&fabric, &node, "alice").await.drain().await;
    assert_eq!(stored, Vec::from_iter((1..next).chain([next + 1])));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_starts_on_a_disk_without_a_free_byte_with_or_without_a_reserve() {
    needs!("user_namespaces");
    for has_streams in [true, false] {
        let fabric = single();
        let disk = SmallDisk::mount(&state_dir(&fabric));
        let ready = state_dir(&fabric).join("ready.json");
        let define = [("lame_duck_ms", "0"), ("ready_file", ready.to_str().unwrap())];
        let first = Local::start_with(&fabric, REGION_A, &define).await;
        if has_streams {
            let streams = fabric.client(first.at(), "alice").await.streams(TIMEOUT);
            streams.api("STREAM.CREATE.log", json!({ "name": "log" })).await.unwrap();
        }
        let mut incarnation = first.0.context().shared.incarnation();
        first.0.leave().await;
        let mut node = None;
        for _ in 0..2 {
            if let Some(Local(earlier)) = node.take() {
                earlier.leave().await;
            }
            disk.fill();
            let next = node.insert(Local::start_with(&fabric, REGION_A, &define).await);
            let before = std::mem::replace(&mut incarnation, next.0.context().shared.incarnation());
            let stored = fs::read_to_string(state_dir(&fabric).join("incarnation")).unwrap();
            assert!(incarnation > before && stored.trim() == incarnation.to_string(), "{stored}");
            assert_eq!(ready.exists(), has_streams);
            fabric.client(next.at(), "alice").await.flush().await.unwrap();
        }
        disk.free();
        eventually("the ready file", async || ready.exists().then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_messages_make_room_on_a_disk_that_streams_have_filled() {
    needs!("user_namespaces");
    let fabric = single();
    let _disk = SmallDisk::mount(&state_dir(&fabric));
    let node = Process::start(&fabric, REGION_A);
    let alice = Queue::create(&fabric, &node, "alice").await;
    let put = async || code(alice.0.publish(Publish::new(SUBJECT, vec![1; 500_000])).await);
    for _ in 0..3 {
        // 90 % of the disk, less the reserve, hold about 80 of these messages.
        for _ in 0..60 {
            eventually("room", async || (put().await == 0).then_some(())).await;
        }
        assert_eq!(eventually("a refusal", async || Some(put().await).filter(|code| *code != 0)).await, DISK_FULL);
        alice.0.api(&format!("STREAM.PURGE.{STREAM}"), json!({})).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_sync_is_never_confirmed_and_the_home_recovers() {
    let fabric = single();
    let node = start_with_faults(&fabric, "");
    let fail = fabric.path().join("fail");
    let alice = Queue::create(&fabric, &node, "alice").await;
    let bob = Queue::create(&fabric, &node, "bob").await;
    alice.put_all(0..4).await;
    bob.put_all(0..4).await;
    let (_, leased) = alice.take(1).await.unwrap().remove(0);
    File::create(&fail).unwrap();
    let doubtful = alice.0.send(job(4)).await.unwrap();
    readiness(&node, 503, "streams.redb").await;
    assert_eq!((code(alice.put(100).await), code(bob.put(100).await)), (UNAVAILABLE, UNAVAILABLE));
    unstored_traffic_continues(&fabric, &node).await;
    fs::remove_file(&fail).unwrap();
    assert_eq!(eventually("recovery", async || alice.put(4).await.ok()).await, 5);
    // Answers keep their order. A refusal is right if the sync came before the commit, as that of a segment does.
    if let Ok(answer) = tokio::time::timeout(Duration::ZERO, doubtful.stored()).await {
        assert_eq!(code(answer), UNAVAILABLE);
    }
    alice.finish(&leased).await.unwrap();
    readiness(&node, 200, "").await;
    drop(node);
    let node = Process::start(&fabric, REGION_A);
    assert_eq!(Queue::connect(&fabric, &node, "alice").await.drain().await, [1, 2, 3, 4]);
    assert_eq!(Queue::connect(&fabric, &node, "bob").await.drain().await, [0, 1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_of_ten_seconds_is_answered_late_and_new_messages_are_refused() {
    let fabric = single();
    let node = start_with_faults(&fabric, "");
    let stall = fabric.path().join("stall");
    let alice = Queue::create(&fabric, &node, "alice").await;
    let bob = Queue::create(&fabric, &node, "bob").await;
    let patient = Queue(fabric.client(&node.at, "alice").await.streams(3 * TIMEOUT));
    File::create(&stall).unwrap();
    let slow = tokio::spawn(async move { patient.put(0).await });
    eventually("the commit", async || fabric.path().join("stalled").exists().then_some(())).await;
    let began = Instant::now();
    let mut pace = tokio::time::interval(Duration::from_secs(1));
    while began.elapsed() < Duration::from_secs(10) {
        pace.tick().await;
        unstored_traffic_continues(&fabric, &node).await;
        if began.elapsed() > Duration::from_secs(1) {
            assert_eq!((code(alice.put(1).await), code(bob.put(1).await)), (UNAVAILABLE, UNAVAILABLE));
        }
    }
    assert!(!slow.is_finished(), "an answer came before the sync");
    fs::remove_file(&stall).unwrap();
    assert_eq!(slow.await.unwrap().unwrap(), 1);
    assert_eq!((alice.put(2).await.unwrap(), bob.put(2).await.unwrap()), (2, 1));
    assert_eq!((alice.drain().await, bob.drain().await), (vec![0, 2], vec![2]));
}

#[tokio::test(flavor = "multi_thread")]
async fn jumps_of_the_wall_clock_end_no_lease_and_leave_no_clock_ahead() {
    let fabric = single();
    let set_clock = |hours: i64| {
        std::os::unix::fs::symlink((hours * 3600).to_string(), fabric.path().join("next")).unwrap();
        fs::rename(fabric.path().join("next"), fabric.path().join("clock")).unwrap();
    };
    let mut node = start_with_faults(&fabric, "");
    let mut alice = Queue::create(&fabric, &node, "alice").await;
    alice.0.api("STREAM.CREATE.log", json!({ "name": "log", "max_age": 3_600_000_000_000_u64 })).await.unwrap();
    alice.0.publish(Publish::new("log", "expires")).await.unwrap();
    let mut leases = Vec::new();
    for (number, (hours, restarts)) in (0..).zip([(0, false), (6, false), (3, false), (0, true)]) {
        set_clock(hours);
        if restarts {
            node.kill();
            node = start_with_faults(&fabric, "");
            alice = Queue::connect(&fabric, &node, "alice").await;
        }
        alice.put(number).await.unwrap();
        leases.extend(alice.take(10).await.unwrap());
        assert!(leases.iter().map(|(job, _)| *job).eq(0..=number), "a lease of ten minutes has ended");
        unstored_traffic_continues(&fabric, &node).await;
    }
    let tokens = |place| -> Vec<u64> {
        let replies = leases.iter().map(|(_, pulled)| pulled.message.reply().unwrap());
        replies.map(|reply| reply.split('.').nth(place).unwrap().parse().unwrap()).collect()
    };
    let deliveries = tokens(6);
    let times = tokens(7);
    assert!(deliveries.is_sorted_by(|a, b| a < b), "{deliveries:?}");
    assert!(times[1..].is_sorted_by(|a, b| a > b), "the clock has followed both jumps back: {times:?}");
    assert!(Duration::from_nanos(times[1] - times[0]).as_secs() >= 6 * 3600, "the broker has seen the jump");
    for (_, pulled) in &leases {
        alice.finish(pulled).await.unwrap();
    }
    eventually("the log to expire", async || (alice.served().await["messages"] == 0).then_some(())).await;
    // A short lease ends although the wall clock goes back.
    set_clock(9);
    alice.set_lease(300).await;
    alice.put(4).await.unwrap();
    assert_eq!(alice.take(1).await.unwrap().len(), 1);
    set_clock(0);
    assert_eq!(eventually("a second delivery", async || alice.take(1).await.unwrap().pop()).await.1.deliveries, 2);
}
