//! Buckets of the client library with real brokers: conditions, restarts, lost deliveries, and chunks that nobody
//! needs. `run/tests/buckets_test.sh` covers the commands and NATS clients.
//!
//! tier: complete

use std::time::Duration;

use glocal_client::{
    BucketConfig, BucketError, BucketKind, Change, Client, Condition, Download, KeyValue, ObjectMeta, ObjectStore,
    Publish, RequestError, StreamError, Streams, Watch, WatchFrom, Watched,
};
use glocal_core::limits::OBJECT_CHUNKS_IN_FLIGHT_MAX;
use serde_json::{Value, json};

use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Local, Process, REGION_A, REGION_B};
use crate::support::{TIMEOUT, eventually, reserved_address, soon};

/// The fabric's largest payload, and so the size of a chunk. Small objects then have many chunks.
const CHUNK_BYTES: usize = 8 * 1024;

fn homed(home: &str) -> Fabric {
    let fabric = Fabric::new();
    let tenant = format!("id = \"tenantA\"\nhome = \"{home}\"");
    fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"", &tenant).replace("\"1 MiB\"", &CHUNK_BYTES.to_string()));
    fabric
}

/// One broker, which is the home, and a client of it.
struct Single {
    client: Client,
    streams: Streams,
    _node: Local,
    _fabric: Fabric,
}

impl Single {
    async fn start() -> Self {
        let fabric = homed(REGION_A);
        let node = Local::start(&fabric, REGION_A).await;
        let client = fabric.client(node.at(), "alice").await;
        let streams = client.streams(TIMEOUT);
        Self { client, streams, _node: node, _fabric: fabric }
    }
}

async fn keys(streams: &Streams, history: u64) -> KeyValue {
    let config = BucketConfig { history: Some(history), ..BucketConfig::default() };
    eventually("a bucket", async || streams.create_bucket(BucketKind::KeyValue, "b", &config).await.ok()).await;
    streams.key_value("b").await.unwrap()
}

async fn objects(streams: &Streams, max_bytes: Option<u64>) -> ObjectStore {
    let config = BucketConfig { max_bytes, ..BucketConfig::default() };
    eventually("a bucket", async || streams.create_bucket(BucketKind::Objects, "b", &config).await.ok()).await;
    streams.object_store("b").await.unwrap()
}

/// Returns bytes in which no chunk equals its neighbours.
fn contents(chunks: usize) -> Vec<u8> {
    (0..chunks).flat_map(|chunk| chunk.to_le_bytes().repeat(CHUNK_BYTES / size_of::<usize>())).collect()
}

async fn rest_of(download: &mut Download) -> Result<Vec<u8>, BucketError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = download.next().await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

async fn read(store: &ObjectStore, name: &str) -> Result<Vec<u8>, BucketError> {
    rest_of(&mut store.get(name).await?).await
}

/// Returns the number of chunks and descriptions in the bucket.
async fn messages(streams: &Streams) -> u64 {
    streams.bucket_info(BucketKind::Objects, "b").await.unwrap().messages
}

/// Returns the revision of the next entry, or `None` for the end of the stored ones.
async fn next_revision(watch: &mut Watch) -> Option<u64> {
    let next = async {
        loop {
            match watch.next().await.unwrap() {
                Watched::Entry(entry) => return Some(entry.revision),
                Watched::CaughtUp => return None,
                Watched::Interrupted(_) | Watched::Resumed => {}
            }
        }
    };
    soon("an event of the watch", next).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_a_key_obeys_its_condition() {
    let single = Single::start().await;
    let store = keys(&single.streams, 3).await;
    let is_conflict = |result| matches!(result, Err(BucketError::Conflict(_)));
    assert_eq!(store.create("a.b", "one").await.unwrap(), 1);
    assert!(is_conflict(store.create("a.b", "two").await));
    assert!(is_conflict(store.update("a.b", "two", 7).await));
    assert!(is_conflict(store.delete("a.b", Condition::Revision(7)).await));
    assert_eq!(store.update("a.b", "two", 1).await.unwrap(), 2);
    store.delete("a.b", Condition::Revision(2)).await.unwrap();
    assert_eq!(store.get("a.b").await.unwrap(), None);
    assert_eq!(store.create("a.b", "").await.unwrap(), 4);

    let changes = async || store.history("a.b").await.unwrap().iter().map(|entry| entry.change).collect::<Vec<_>>();
    assert_eq!(changes().await, [Change::Put, Change::Delete, Change::Put]);
    assert_eq!(store.revision("a.b", 2).await.unwrap().unwrap().value, "two");
    assert_eq!(store.revision("other", 2).await.unwrap(), None);
    let largest = contents(1);
    store.put("c", largest.clone()).await.unwrap();
    assert_eq!(store.get("c").await.unwrap().unwrap().value, largest);
    assert_eq!(store.keys(">").await.unwrap(), ["a.b", "c"]);
    store.purge("a.b", Condition::Always, None).await.unwrap();
    assert_eq!(changes().await, [Change::Purge]);
    assert_eq!(store.keys(">").await.unwrap(), ["c"]);

    for key in ["", "a..b", ".a", "a.", "a b", "a.*", ">", "ä", &"x".repeat(1024)] {
        assert!(matches!(store.put(key, "x").await, Err(BucketError::Invalid(_))), "{key}");
    }
    let expiring = store.put_with("c", "x", Condition::Always, Some(Duration::from_secs(1))).await;
    assert!(matches!(expiring, Err(BucketError::Invalid(_))), "the value before would return");
    let readers =
        async || single.streams.api("STREAM.INFO.KV_b", Value::Null).await.unwrap()["state"]["consumer_count"] == 0;
    eventually("no consumer is left", async || readers().await.then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_whose_name_is_in_latin_1_is_listed_read_replaced_and_deleted() {
    const NAME: &str = "März.pdf";
    let single = Single::start().await;
    let store = objects(&single.streams, None).await;
    store.put(ObjectMeta::new("plain"), b"old".as_slice()).await.unwrap();
    // The description moves to the subject that nats.js gives this name.
    let description = single.streams.message("OBJ_b", json!({ "seq": 2 })).await.unwrap();
    single.streams.publish(Publish::new("$O.b.M.TeRyei5wZGY=", description.payload)).await.unwrap();
    single.streams.api("STREAM.MSG.DELETE.OBJ_b", json!({ "seq": 2 })).await.unwrap();

    assert_eq!(store.prune(Duration::ZERO).await.unwrap(), 0);
    assert_eq!(read(&store, NAME).await.unwrap(), b"old");
    store.put(ObjectMeta::new(NAME), b"new".as_slice()).await.unwrap();
    let names: Vec<_> = store.list().await.unwrap().into_iter().map(|object| object.meta.name).collect();
    assert_eq!(names, [NAME]);
    assert_eq!(read(&store, NAME).await.unwrap(), b"new");
    store.delete(NAME).await.unwrap();
    assert!(store.list().await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_notices_lost_deliveries_and_a_replaced_bucket() {
    let single = Single::start().await;
    let streams = &single.streams;
    let store = keys(streams, 5).await;
    for key in ["a", "b", "b"] {
        store.put(key, "x").await.unwrap();
    }
    // The first watch loses a delivery that a later one follows. The second loses its only one.
    for (filter, expected) in [(">", [1, 3].as_slice()), ("b", &[3])] {
        let known = streams.list("CONSUMER.NAMES.KV_b", "consumers").await.unwrap();
        let mut watch = store.watch(filter, WatchFrom::Latest).await.unwrap();
        let names = streams.list("CONSUMER.NAMES.KV_b", "consumers").await.unwrap();
        let name = names.iter().find(|name| !known.contains(name)).unwrap().as_str().unwrap();
        streams.pull("KV_b", name, 1, TIMEOUT).await.unwrap().next().await.unwrap().unwrap();
        for revision in expected {
            assert_eq!(next_revision(&mut watch).await, Some(*revision));
        }
        assert_eq!(next_revision(&mut watch).await, None);
    }

    let mut watch = store.watch(">", WatchFrom::Now).await.unwrap();
    assert_eq!(next_revision(&mut watch).await, None);
    streams.delete_bucket(BucketKind::KeyValue, "b").await.unwrap();
    // A broker that has just started waits for its neighbours before it says that nothing stores a subject.
    let hasty = single.client.streams(Duration::from_millis(200));
    eventually("no responders", async || {
        let answer = hasty.publish(Publish::new("nowhere", "x")).await;
        matches!(answer, Err(StreamError::Request(RequestError::NoResponders(_)))).then_some(())
    })
    .await;
    assert!(matches!(store.put("a", "x").await, Err(BucketError::NoBucket(_))));
    keys(streams, 5).await;
    for _ in 0..4 {
        store.put("a", "x").await.unwrap();
    }
    assert!(matches!(soon("the end", watch.next()).await, Err(BucketError::Replaced(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_gets_and_puts_survive_a_crash_of_the_home() {
    survive_a_crash_of_region_b(REGION_B).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_gets_and_puts_survive_a_crash_of_their_broker() {
    survive_a_crash_of_region_b(GLOBAL).await;
}

/// The client uses the broker that is not the home.
async fn survive_a_crash_of_region_b(home: &str) {
    const CHUNKS: usize = OBJECT_CHUNKS_IN_FLIGHT_MAX + 4;
    let fabric = homed(home);
    let global = Local::start(&fabric, GLOBAL).await;
    fabric.point(REGION_B, global.at().bridge);
    let port = reserved_address().port().to_string();
    let start = || Process::start_with(&fabric, REGION_B, &[("broker_port", &port)], &[]);
    let mut region = start();
    let client = fabric.client(if home == GLOBAL { &region.at } else { global.at() }, "anna").await;
    let streams = client.streams(TIMEOUT);
    let store = keys(&streams, 10).await;
    let files = objects(&streams, None).await;

    let bytes = contents(CHUNKS);
    files.put(ObjectMeta::new("old"), bytes.as_slice()).await.unwrap();
    let mut download = files.get("old").await.unwrap();
    let first = download.next().await.unwrap().unwrap();
    store.put("a", "x").await.unwrap();
    let mut watch = store.watch(">", WatchFrom::Latest).await.unwrap();
    assert_eq!(next_revision(&mut watch).await, Some(1));
    assert_eq!(next_revision(&mut watch).await, None);
    for _ in 0..2 {
        store.put("a", "x").await.unwrap();
    }
    let mut upload = files.upload(ObjectMeta::new("new")).unwrap();
    let (before, after) = bytes.split_at(bytes.len() - 2 * CHUNK_BYTES);
    upload.write(before).await.unwrap();

    region.kill();
    let _region = start();
    upload.write(after).await.unwrap();
    upload.finish().await.unwrap();
    assert!([first.to_vec(), rest_of(&mut download).await.unwrap()].concat() == bytes);
    assert!(read(&files, "new").await.unwrap() == bytes);
    assert_eq!(messages(&streams).await, 2 * (CHUNKS as u64 + 1));
    store.put("b", "x").await.unwrap();
    for revision in 2..=4 {
        assert_eq!(next_revision(&mut watch).await, Some(revision));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_that_does_not_finish_leaves_the_old_object_and_no_chunks() {
    let single = Single::start().await;
    let streams = &single.streams;
    let store = objects(streams, Some(20 * CHUNK_BYTES as u64)).await;
    let old = contents(2);
    store.put(ObjectMeta::new("a"), old.as_slice()).await.unwrap();

    let too_large = store.put(ObjectMeta::new("a"), contents(30).as_slice()).await;
    assert!(matches!(too_large, Err(BucketError::NotStored(_))), "{too_large:?}");
    assert_eq!(messages(streams).await, 3);
    let mut dropped = store.upload(ObjectMeta::new("a")).unwrap();
    dropped.write(&contents(3)).await.unwrap();
    dropped.flush().await.unwrap();
    drop(dropped);
    eventually("the chunks are deleted", async || (messages(streams).await == 3).then_some(())).await;

    // A put whose chunks are pruned notices it.
    let mut slow = store.upload(ObjectMeta::new("a")).unwrap();
    slow.write(&contents(3)).await.unwrap();
    slow.flush().await.unwrap();
    assert_eq!(store.prune(Duration::from_secs(3600)).await.unwrap(), 0);
    assert_eq!(store.prune(Duration::ZERO).await.unwrap(), 3);
    assert!(matches!(slow.finish().await, Err(BucketError::NotStored(_))));
    assert!(read(&store, "a").await.unwrap() == old);

    // Of simultaneous puts, one stays.
    let put = async || store.put(ObjectMeta::new("a"), old.as_slice()).await.unwrap();
    tokio::join!(put(), put(), put());
    assert_eq!(messages(streams).await, 3);

    let full = BucketConfig { max_bytes: Some(1), ..BucketConfig::default() };
    streams.update_bucket(BucketKind::Objects, "b", &full).await.unwrap();
    store.delete("a").await.unwrap();
    assert_eq!(messages(streams).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn descriptions_of_other_clients_are_checked() {
    let single = Single::start().await;
    let streams = &single.streams;
    let store = objects(streams, None).await;
    let good = store.put(ObjectMeta::new("good"), contents(2).as_slice()).await.unwrap();
    let describe = async |description: Value| {
        // 'eA==' is the name 'x'.
        streams.publish(Publish::new("$O.b.M.eA==", description.to_string())).await.unwrap();
    };
    let link =
        |bucket: &str, name: &str| json!({ "nuid": "l", "options": { "link": { "bucket": bucket, "name": name } } });
    let digest = "SHA-256=IdgP4UYMGt47rgecOqFoLrd24AXukHf5-SVzqQ5Psg8=";
    for (description, expected) in [
        (json!({ "nuid": good.id, "size": good.size, "digest": digest }), "its SHA-256 is wrong"),
        (json!({ "nuid": good.id, "size": good.size + 1, "digest": digest }), "it ends after"),
        (json!({ "nuid": good.id, "size": 1, "digest": digest }), "more than its 1 bytes"),
        (json!({ "nuid": good.id, "size": good.size }), "has no SHA-256"),
        (link("b", ""), "the link 'x' leads to the whole bucket 'b'"),
        (link("b", "x"), "in a circle"),
        (link("b", "gone"), "there is no object 'gone'"),
        (link("b.>", "good"), "a bucket's name has"),
        (json!({ "nuid": ">", "size": 1, "digest": digest }), "no usable id"),
    ] {
        describe(description).await;
        let error = read(&store, "x").await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(store.list().await.unwrap().len(), 1);
    assert!(matches!(store.prune(Duration::ZERO).await, Err(BucketError::Damaged { .. })));
    store.delete("x").await.unwrap();
    describe(link("b", "good")).await;
    assert!(read(&store, "x").await.unwrap() == contents(2));

    let mut download = store.get("good").await.unwrap();
    store.put(ObjectMeta::new("good"), [].as_slice()).await.unwrap();
    assert!(matches!(download.next().await, Err(BucketError::Changed(_))));
    assert!(read(&store, "good").await.unwrap().is_empty());
}
