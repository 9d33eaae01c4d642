//! Readers after an import, and under a rate limit.

use std::time::{Duration, Instant};

use glocal_client::{BucketConfig, BucketError, BucketKind, KeyValue, Publish, Watch, WatchFrom, Watched};

use super::{CONSUMER, Queue, STREAM, operate, single, state_dir};
use crate::support::node::{Process, REGION_A};
use crate::support::{TIMEOUT, eventually, reserved_address, soon};

async fn bucket(queue: &Queue) -> KeyValue {
    queue.0.create_bucket(BucketKind::KeyValue, "b", &BucketConfig::default()).await.unwrap();
    let store = queue.0.key_value("b").await.unwrap();
    store.put("saved", "x").await.unwrap();
    store
}

/// Returns the revision of the next entry.
async fn next(watch: &mut Watch) -> Result<u64, BucketError> {
    loop {
        if let Watched::Entry(entry) = soon("an event of the watch", watch.next()).await? {
            return Ok(entry.revision);
        }
    }
}

/// Returns a watch that has read two further revisions.
async fn watch_two_puts(store: &KeyValue) -> Watch {
    let mut watch = store.watch(">", WatchFrom::Now).await.unwrap();
    for key in ["gone", "lock"] {
        let revision = store.put(key, "x").await.unwrap();
        assert_eq!(next(&mut watch).await.unwrap(), revision);
    }
    watch
}

#[tokio::test(flavor = "multi_thread")]
async fn after_an_import_a_paused_watch_ends_and_an_old_revision_changes_nothing() {
    let fabric = single();
    let node = Process::start(&fabric, REGION_A);
    let store = bucket(&Queue::connect(&fabric, &node, "alice").await).await;
    operate(&fabric, REGION_A, "export tenantA backup").await.unwrap();
    let mut watch = watch_two_puts(&store).await;
    operate(&fabric, REGION_A, "import tenantA backup --replace --yes").await.unwrap();

    for _ in 0..2 {
        store.put("lock", "of another holder").await.unwrap();
    }
    store.put("more", "x").await.unwrap();
    assert!(matches!(next(&mut watch).await, Err(BucketError::Replaced(_))));
    assert!(matches!(store.update("lock", "stolen", 3).await, Err(BucketError::Conflict(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_watch_ends_if_a_home_without_its_store_imports_a_backup() {
    let fabric = single();
    let port = reserved_address().port().to_string();
    let start = || Process::start_with(&fabric, REGION_A, &[("broker_port", &port)], &[]);
    let node = start();
    let store = bucket(&Queue::connect(&fabric, &node, "alice").await).await;
    operate(&fabric, REGION_A, "export tenantA backup --key-file backup.key").await.unwrap();
    let mut watch = watch_two_puts(&store).await;
    drop(node);
    std::fs::remove_dir_all(state_dir(&fabric)).unwrap();
    let _node = start();
    operate(&fabric, REGION_A, "import tenantA backup --key-file backup.key --replace --yes").await.unwrap();

    // Each put deletes the one before, so no stored message shows that revisions were used twice.
    eventually("revision 4", async || store.put("lock", "x").await.ok().filter(|revision| *revision >= 4)).await;
    assert!(matches!(next(&mut watch).await, Err(BucketError::Replaced(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn redeliveries_keep_to_the_rate_of_their_tenant() {
    let fabric = single();
    fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"\n", "id = \"tenantA\"\nmessages_per_s = 50\n"));
    let node = Process::start(&fabric, REGION_A);
    let queue = Queue::create(&fabric, &node, "alice").await;
    queue.set_lease(10).await;
    queue.put_all(0..20).await;

    let began = Instant::now();
    let pull = Publish::new(format!("$JS.API.CONSUMER.MSG.NEXT.{STREAM}.{CONSUMER}"), "120");
    let worker = fabric.client(&node.at, "alice").await;
    let mut deliveries = worker.request_many(pull, 120, TIMEOUT).await.unwrap();
    for _ in 0..120 {
        deliveries.next().await.unwrap();
    }
    // The first deliveries are free, and a burst has 50 more.
    assert!(began.elapsed() >= Duration::from_millis(900), "{:?}", began.elapsed());
}
