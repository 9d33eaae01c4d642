//! Helpers for tests with running brokers: fabrics in temporary directories, brokers in this process or in separate
//! processes, clients, peers that speak the wire format directly, and waiting for a condition with a deadline.

pub(crate) mod bounds;
pub(crate) mod bridge;
pub(crate) mod disk;
pub(crate) mod fabric;
pub(crate) mod faketime;
pub(crate) mod initial;
pub(crate) mod node;
pub(crate) mod peer;
pub(crate) mod proxy;
pub(crate) mod tunnel;

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use glocal_client::{Message, Subscription};

/// Time limit for any expected event.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
const LOOK: Duration = Duration::from_millis(10);

/// Returns the time limit of the functions that wait.
pub(crate) fn patience() -> Duration {
    bounds::or_generous(TIMEOUT, 3 * TIMEOUT)
}

/// Waits until `check` returns a value. Panics with the text `what` if this takes too long.
pub(crate) async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + patience();
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < deadline, "waited {:?} in vain for: {what}", patience());
        tokio::time::sleep(LOOK).await;
    }
}

/// Variant of [`eventually`] for tests without a runtime.
pub(crate) fn eventually_blocking<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + patience();
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(Instant::now() < deadline, "waited {:?} in vain for: {what}", patience());
        std::thread::sleep(LOOK);
    }
}

pub(crate) async fn message(subscription: &mut Subscription) -> Message {
    soon("a message", subscription.next()).await.expect("the subscription to live")
}

/// Returns the subjects of the messages that have arrived.
pub(crate) fn arrived(subscription: &mut Subscription) -> Vec<String> {
    std::iter::from_fn(|| subscription.try_next()).map(|m| m.subject().to_owned()).collect()
}

/// Waits for a future. Panics if this takes too long.
pub(crate) async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(patience(), future).await {
        Ok(value) => value,
        Err(_) => panic!("waited {:?} in vain for: {what}", patience()),
    }
}

/// Returns an address on loopback with a port that no other test gets, and that the system does not hand out by itself.
///
/// Use it for a port that is closed for a while. Any socket may take a port that was bound as 0 and then closed.
pub(crate) fn reserved_address() -> SocketAddr {
    let mut command = Command::new("bash");
    command.args(["-c", "source run/lib.sh && free_ports 1"]).current_dir(crate::tidy::root());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    format!("127.0.0.1:{}", String::from_utf8_lossy(&output.stdout).trim()).parse().unwrap()
}

/// Sends a signal such as `TERM`. It uses the shell's own `kill`, because a minimal system lacks the program.
pub(crate) fn signal(pid: u32, name: &str) {
    let status = Command::new("sh").arg("-c").arg(format!("kill -{name} {pid}")).status().unwrap();
    assert!(status.success());
}

/// Returns the resident memory of a process in bytes.
pub(crate) fn resident(pid: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = text.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
}
