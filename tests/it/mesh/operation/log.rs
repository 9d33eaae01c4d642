//! Log of a broker. A blocked or missing reader does not stop the broker, and no tenant can make the log unreadable.
//!
//! tier: complete

use std::io::{Read, Write};
use std::process::Stdio;
use std::time::{Duration, Instant};

use glocal_client::Scheme;
use glocal_core::limits::DENY_LOGS_PER_SECOND;
use glocal_core::name::Class;
use glocal_wire::control::{Control, Ping};
use tokio::runtime::Runtime;

use crate::support::fabric::Fabric;
use crate::support::node::{Process, REGION_A, http, metric, run_command};
use crate::support::peer::{NATIVE, Peer, tls_of};
use crate::support::{bounds, eventually, eventually_blocking, message};

/// Log level at which a broker writes more than a pipe and its queue hold.
const EVERYTHING: [(&str, &str); 1] = [("GLOCAL_LOG", "trace")];

/// Publishes messages and checks the broker's health until log lines are lost.
fn use_until_lines_are_lost(fabric: &Fabric, node: &Process) {
    let ops = node.at.ops.unwrap();
    Runtime::new().unwrap().block_on(async {
        // QUIC logs so many lines for each packet that the log's queue overflows.
        let client = async |agent| fabric.try_client(&node.at, Scheme::Quic, Some(&fabric.agent(agent))).await.unwrap();
        let alice = client("alice").await;
        let andy = client("andy").await;
        let mut news = andy.subscribe("news", None).await.unwrap();
        eventually("a lost line", async || {
            for _ in 0..100 {
                alice.publish("news", "x").await.unwrap();
                message(&mut news).await;
            }
            let lost = move || (metric(ops, "glocal_log_lines_lost_total", &[]), http(ops, "/healthz").unwrap().0);
            let (lost, health) = tokio::task::spawn_blocking(lost).await.unwrap();
            assert_eq!(health, 200);
            (lost > 0).then_some(())
        })
        .await;
    });
}

#[test]
fn a_broker_works_and_stops_with_an_unread_log() {
    let fabric = Fabric::new();
    let (reader, writer) = std::io::pipe().unwrap();
    let mut node = Process::start_logging_to(&fabric, REGION_A, &[], &EVERYTHING, Stdio::from(writer));
    use_until_lines_are_lost(&fabric, &node);
    let told = Instant::now();
    node.signal("TERM");
    assert_eq!(node.ended().code(), Some(0));
    bounds::check!(told.elapsed() < Duration::from_secs(5), "{:?}", told.elapsed());
    drop(reader);
}

#[test]
fn a_broker_goes_on_when_the_reader_of_its_log_has_ended() {
    let fabric = Fabric::new();
    let (reader, writer) = std::io::pipe().unwrap();
    let mut node = Process::start_logging_to(&fabric, REGION_A, &[], &EVERYTHING, Stdio::from(writer));
    drop(reader);
    use_until_lines_are_lost(&fabric, &node);
    node.signal("TERM");
    assert_eq!(node.ended().code(), Some(0));
}

#[test]
fn the_last_lines_reach_a_reader_that_was_slow() {
    /// Capacity of a pipe on Linux.
    const PIPE_BYTES: usize = 64 * 1024;
    let fabric = Fabric::new();
    let (mut reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&[b'\n'; PIPE_BYTES]).unwrap();
    let mut node = Process::start_logging_to(&fabric, REGION_A, &[], &[], Stdio::from(writer));
    node.signal("TERM");
    // The log is read only after the broker has closed its ports.
    let ready = fabric.node_dir(REGION_A).join("ready.json");
    eventually_blocking("the broker to leave", || (!ready.exists()).then_some(()));
    let mut log = String::new();
    reader.read_to_string(&mut log).unwrap();
    assert!(log.contains("ready: region-a/broker-a") && log.trim_end().ends_with("stopped"), "{}", log.trim_start());
    assert_eq!(node.ended().code(), Some(0));
}

#[test]
fn the_denials_of_all_sessions_of_a_tenant_share_one_limit_and_are_summed_up() {
    const SESSIONS: usize = 20;
    const DENIALS: usize = 100;
    let fabric = Fabric::new();
    let mut node = Process::start(&fabric, REGION_A);
    let began = Instant::now();
    Runtime::new().unwrap().block_on(async {
        for _ in 0..SESSIONS {
            let tls = tls_of(&fabric, Some(&fabric.agent("bob")), NATIVE);
            let mut peer = Peer::tcp(node.at.native_tcp, tls).await.unwrap();
            peer.hello().await.unwrap();
            for _ in 0..DENIALS {
                peer.publish(Class::Live, b"T.tenantA.live.x", b"", b"").await;
            }
            synchronize(&mut peer).await;
        }
        // The line of another tenant is still logged.
        let tls = tls_of(&fabric, Some(&fabric.agent("alice")), NATIVE);
        let mut peer = Peer::tcp(node.at.native_tcp, tls).await.unwrap();
        peer.hello().await.unwrap();
        peer.publish(Class::Live, b"T.tenantB.live.x", b"", b"").await;
        synchronize(&mut peer).await;
    });
    let seconds = began.elapsed().as_secs() + 2;
    node.signal("TERM");
    node.ended();
    let log = node.log();
    let denials = |tenant: &str| {
        let line = format!(
            "DENY WRITE 'T.tenant{}.live.x' for CrescoIdentity{{tenant={tenant}, ",
            if tenant == "tenantA" { "B" } else { "A" }
        );
        log.lines().filter(|l| l.contains(&line)).map(str::to_owned).collect::<Vec<_>>()
    };
    let of_b = denials("tenantB");
    let of_a = denials("tenantA");
    assert!(of_b.len() as u64 <= u64::from(DENY_LOGS_PER_SECOND) * seconds, "{} lines", of_b.len());
    assert_eq!(of_a.len(), 1);
    assert!(
        of_a.iter().chain(&of_b).all(|line| line.contains("agent=") && line.contains("remote=127.0.0.1:")),
        "{of_a:?}"
    );
    let sums = log.lines().filter(|line| line.contains("log lines left out") && line.contains("tenant=tenantB"));
    let left_out: usize = sums.map(|line| number(line, "denials=")).sum();
    assert_eq!(left_out + of_b.len(), SESSIONS * DENIALS);
}

/// Waits until the broker has processed all earlier frames.
async fn synchronize(peer: &mut Peer) {
    peer.send(Ping { token: 7 }).await.unwrap();
    while !matches!(peer.control().await, Control::Pong(_)) {}
}

fn number(line: &str, name: &str) -> usize {
    let (_, rest) = line.split_once(name).unwrap();
    rest.split(' ').next().unwrap().parse().unwrap()
}

/// Blocks the broker at its first action, reading its configuration, and sends all signals there.
#[test]
fn signals_end_no_broker_that_is_still_starting() {
    let fabric = Fabric::new();
    let config = fabric.config(REGION_A);
    let kept = config.with_extension("kept");
    let ready = fabric.node_dir(REGION_A).join("ready.json");
    std::fs::rename(&config, &kept).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(&config).status().unwrap().success());
    let mut command = run_command(&config);
    let mut child = command.arg("-D").arg(format!("ready_file={}", ready.display())).spawn().unwrap();
    let kill = |name: &str| crate::support::signal(child.id(), name);
    // This blocks until the broker opens the file, too.
    let mut pipe = std::fs::File::options().write(true).open(&config).unwrap();
    for name in ["HUP", "USR1", "USR2", "ALRM", "HUP"] {
        kill(name);
    }
    let text = std::fs::read(&kept).unwrap();
    std::fs::rename(&kept, &config).unwrap();
    pipe.write_all(&text).unwrap();
    drop(pipe);
    eventually_blocking("the broker to be ready", || ready.exists().then_some(()));
    for name in ["USR1", "USR2", "TERM"] {
        kill(name);
    }
    assert_eq!(child.wait().unwrap().code(), Some(0));
}
