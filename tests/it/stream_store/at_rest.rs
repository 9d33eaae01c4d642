//! Encryption at rest. In the build with switches for guards, each test also shows the harm without its guard.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use super::failures::start_with_faults;
use super::{CONSUMER, Queue, STREAM, SUBJECT, UNAVAILABLE};
use super::{code, operate, readiness, single, state_dir, unstored_traffic_continues};
use crate::support::node::{Process, REGION_A};

const SECRETS: [&str; 5] = [STREAM, CONSUMER, SUBJECT, "secret-payload", "secret-id"];

/// Returns the secrets that occur in a file or below a directory.
fn secrets_in(path: &Path) -> Vec<&'static str> {
    let occurs = |secret: &&str| {
        let status = Command::new("grep").env("LC_ALL", "C").args(["-rqaF", secret]).arg(path).status().unwrap();
        assert!(matches!(status.code(), Some(0 | 1)));
        status.success()
    };
    SECRETS.into_iter().filter(occurs).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_written_byte_shows_a_payload_header_subject_or_name() {
    for off in std::iter::once("").chain(cfg!(glocal_guards).then_some("encryption")) {
        let fabric = single();
        let written = fabric.path().join("written");
        fs::write(&written, "").unwrap();
        let mut node = start_with_faults(&fabric, off);
        let alice = Queue::create(&fabric, &node, "alice").await;
        alice.put_all(0..20).await;
        for command in ["rotate tenantA", "export tenantA backup", "import tenantA backup --replace --yes"] {
            operate(&fabric, REGION_A, command).await.unwrap();
        }
        assert_eq!(alice.drain().await.len(), 20);
        alice.put(20).await.unwrap();
        node.kill();
        // A start replays the log, and moves its large values to a segment.
        let mut node = start_with_faults(&fabric, off);
        Queue::connect(&fabric, &node, "alice").await.put(21).await.unwrap();
        node.kill();
        let recorded = fs::read(&written).unwrap();
        assert!(recorded.iter().filter(|byte| **byte != 0).count() > 500_000, "the writes were recorded");
        for path in [&written, &fabric.path().join("backup"), &state_dir(&fabric), fabric.path()] {
            assert_eq!(secrets_in(path), if off.is_empty() { &[][..] } else { &SECRETS }, "{}", path.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_its_master_key_the_home_stores_nothing() {
    tokio::join!(
        refusal("key-missing", "is missing", |file| fs::remove_file(file)),
        refusal("key-form", "is malformed", |file| fs::write(file, "password\n")),
        refusal("key-mode", "chmod 600", |file| fs::set_permissions(file, Permissions::from_mode(0o644))),
        refusal("key-foreign", "another store", |file| fs::write(file, "5".repeat(64))),
    );
}

async fn refusal(guard: &str, reason: &str, spoil: fn(&Path) -> std::io::Result<()>) {
    let fabric = single();
    let file = state_dir(&fabric).join("stream-key");
    let copy = fabric.path().join("copy");
    Queue::create(&fabric, &Process::start(&fabric, REGION_A), "alice").await.put(0).await.unwrap();
    fs::copy(&file, &copy).unwrap();
    spoil(&file).unwrap();
    let node = Process::start(&fabric, REGION_A);
    readiness(&node, 503, reason).await;
    let alice = Queue::connect(&fabric, &node, "alice").await;
    let bob = Queue::connect(&fabric, &node, "bob").await;
    assert_eq!((code(alice.usage().await), code(bob.create_stream().await)), (UNAVAILABLE, UNAVAILABLE));
    assert_eq!(code(alice.put(1).await), UNAVAILABLE);
    unstored_traffic_continues(&fabric, &node).await;
    fs::rename(&copy, &file).unwrap();
    readiness(&node, 200, "").await;
    assert_eq!(alice.drain().await, [0]);
    drop(node);
    if cfg!(glocal_guards) {
        spoil(&file).unwrap();
        // A key that the home makes up is also a foreign key.
        let off = if guard == "key-mode" { guard.to_owned() } else { format!("{guard},key-foreign") };
        let node = Process::start_with(&fabric, REGION_A, &[], &[("GLOCAL_GUARDS_OFF", &off)]);
        let stored = Queue::connect(&fabric, &node, "bob").await.create_stream().await;
        assert!(stored.is_ok(), "without {guard}, the home stores under a bad key: {stored:?}");
    }
}
