//! The operator's commands at running brokers.

use std::cell::Cell;
use std::fs;

use super::{Queue, UNAVAILABLE, code, operate, readiness, single, state_dir};
use crate::support::eventually;
use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Process, REGION_A, REGION_B};

async fn refused(fabric: &Fabric, node: &str, arguments: &str, reason: &str) {
    let complaint = operate(fabric, node, arguments).await.unwrap_err();
    assert!(complaint.contains(reason), "{arguments}: {complaint}");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_rotated_and_backups_made_under_load() {
    let fabric = single();
    let node = Process::start(&fabric, REGION_A);
    let alice = Queue::create(&fabric, &node, "alice").await;
    let key_file = state_dir(&fabric).join("stream-key");
    Queue::create(&fabric, &node, "bob").await.put(7).await.unwrap();
    alice.put_all(0..200).await;
    let stored = Cell::new(200);
    let is_over = Cell::new(false);
    let new_key = "5".repeat(64);
    let load = async {
        while !is_over.get() {
            stored.set(alice.put(stored.get()).await.unwrap());
        }
    };
    let commands = async {
        operate(&fabric, REGION_A, "rotate tenantA").await.unwrap();
        let before = stored.get();
        operate(&fabric, REGION_A, "export tenantA backup --key-file backup.key").await.unwrap();
        fs::write(&key_file, fs::read_to_string(&key_file).unwrap() + &new_key).unwrap();
        operate(&fabric, REGION_A, "rotate --master").await.unwrap();
        is_over.set(true);
        before
    };
    let ((), before) = tokio::join!(load, commands);
    drop(node);
    fs::write(&key_file, new_key).unwrap();
    let node = Process::start(&fabric, REGION_A);
    let alice = Queue::connect(&fabric, &node, "alice").await;

    let backup = fs::read(fabric.path().join("backup")).unwrap();
    fs::write(fabric.path().join("cut"), &backup[..backup.len() - 1]).unwrap();
    for (arguments, reason) in [
        ("import tenantA cut --key-file backup.key --replace --yes", "is incomplete"),
        ("import tenantB backup --key-file backup.key --replace --yes", "belongs to 'tenantA'"),
        ("import tenantA backup --key-file backup.key", "add --replace"),
        ("import tenantA backup --replace --yes", "--key-file"),
        ("export tenantA backup --close", "backup exists"),
        ("export tenantX nothing --key-file nothing.key", "stores no streams of 'tenantX'"),
        ("erase tenantA", "pass --yes"),
    ] {
        refused(&fabric, REGION_A, arguments, reason).await;
    }
    assert!(!fabric.path().join("nothing").exists());
    assert!(!fabric.path().join("nothing.key").exists());
    assert_eq!(alice.drain().await, Vec::from_iter(0..stored.get()));

    operate(&fabric, REGION_A, "erase tenantA --yes").await.unwrap();
    assert_eq!(alice.usage().await.unwrap()["streams"], 0);
    operate(&fabric, REGION_A, "import tenantA backup --key-file backup.key").await.unwrap();
    let restored = alice.usage().await.unwrap()["messages"].as_u64().unwrap();
    assert!(restored >= before);
    assert_eq!(alice.drain().await, Vec::from_iter(0..restored));
    assert_eq!(Queue::connect(&fabric, &node, "bob").await.drain().await, [7]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_home_moves_with_its_messages_leases_and_ids() {
    let fabric = Fabric::new();
    let home = |node| format!("id = \"tenantA\"\nhome = \"{node}\"");
    fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"", &home(REGION_A)));
    let global = Process::start(&fabric, GLOBAL);
    let [mut old, new] = [REGION_A, REGION_B].map(|node| {
        fabric.point(node, global.at.bridge);
        Process::start(&fabric, node)
    });
    let alice = Queue::create(&fabric, &old, "alice").await;
    let anna = Queue::connect(&fabric, &new, "anna").await;
    alice.put_all(0..10).await;
    let (_, leased) = alice.take(1).await.unwrap().remove(0);
    operate(&fabric, REGION_A, "export tenantA moved --key-file move.key --close").await.unwrap();
    assert!(alice.put(100).await.is_err());
    let import = "import tenantA moved --key-file move.key";
    refused(&fabric, REGION_B, import, "is not the home").await;

    // The old home stays closed, although its bundle still names it.
    for off in cfg!(glocal_guards).then_some("generation").into_iter().chain([""]) {
        old.kill();
        let env = Vec::from_iter((!off.is_empty()).then_some(("GLOCAL_GUARDS_OFF", off)));
        old = Process::start_with(&fabric, REGION_A, &[], &env);
        let answer = code(Queue::connect(&fabric, &old, "alice").await.usage().await);
        assert_eq!(answer, if off.is_empty() { UNAVAILABLE } else { 0 });
    }

    fabric.edit_plan(|plan| plan.replace(&home(REGION_A), &home(REGION_B)));
    for node in [&global, &old, &new] {
        node.ask("reload").unwrap();
    }
    readiness(&new, 503, "glocal stream import").await;
    assert_eq!(code(anna.create_stream().await), UNAVAILABLE, "the new home does not start empty");
    operate(&fabric, REGION_B, import).await.unwrap();
    operate(&fabric, REGION_A, "erase tenantA --yes").await.unwrap();
    readiness(&new, 200, "").await;
    readiness(&old, 200, "").await;
    let alice = Queue::connect(&fabric, &old, "alice").await;
    assert_eq!(eventually("the new home", async || alice.put(3).await.ok()).await, 4, "the id is known");
    alice.finish(&leased).await.unwrap();
    assert_eq!(alice.put(10).await.unwrap(), 11);
    assert_eq!(anna.drain().await, Vec::from_iter(1..11));
}
