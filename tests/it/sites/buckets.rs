//! Buckets of a site, and mirrors of buckets, through the library.

use glocal_client::{
    BucketConfig, BucketError, BucketKind, Change, Condition, KeyValue, ObjectMeta, ObjectStore, Watch, WatchFrom,
    Watched,
};

use super::Sites;
use crate::support::{TIMEOUT, eventually, soon};

async fn value(bucket: &KeyValue, key: &str) -> Option<(u64, String)> {
    let entry = bucket.get(key).await.unwrap()?;
    Some((entry.revision, String::from_utf8(entry.value.into()).unwrap()))
}

/// Waits until a mirror has the key. A mirror that is behind may say so.
async fn await_key(bucket: &KeyValue, key: &str) {
    eventually(key, async || match bucket.get(key).await {
        Err(BucketError::Incomplete { .. }) => None,
        answer => answer.unwrap(),
    })
    .await;
}

async fn contents(store: &ObjectStore, name: &str) -> Result<Vec<u8>, BucketError> {
    let mut download = store.get(name).await?;
    let mut bytes = Vec::new();
    while let Some(chunk) = download.next().await? {
        bytes.extend(chunk);
    }
    Ok(bytes)
}

/// Returns the next revision of a watch, or its error.
async fn next(watch: &mut Watch) -> Result<(u64, String, Change), BucketError> {
    loop {
        if let Watched::Entry(entry) = soon("the watch", watch.next()).await? {
            return Ok((entry.revision, entry.key, entry.change));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mirrors_answer_in_a_cut_and_send_changes_to_their_origins() {
    let sites = Sites::start().await;
    let home = sites.client(&sites.hub).await.streams(TIMEOUT);
    let site = sites.streams(&sites.north.broker, "north").await;
    let plain = BucketConfig::default();
    // The mirrors have other names than their origins, and the subjects of those.
    for (kind, history) in [(BucketKind::KeyValue, Some(3)), (BucketKind::Objects, None)] {
        home.create_bucket(kind, "main", &BucketConfig { history, ..plain.clone() }).await.unwrap();
        for _ in 0..2 {
            let info = site.create_bucket_mirror(kind, "near", &"main@home".parse().unwrap(), &plain).await.unwrap();
            assert_eq!((info.config.history, info.origin.unwrap().to_string().as_str()), (history, "main@home"));
        }
    }
    let (keys, near_keys) = (home.key_value("main").await.unwrap(), site.key_value("near").await.unwrap());
    let (files, near_files) = (home.object_store("main").await.unwrap(), site.object_store("near").await.unwrap());
    let model: Vec<u8> = (0..400_000_u32).map(|n| n.to_le_bytes()[1]).collect();
    assert_eq!(near_keys.put("mode", "day").await.unwrap(), 1);
    assert!(matches!(near_keys.create("mode", "again").await, Err(BucketError::Conflict(_))));
    keys.put("old", "x").await.unwrap();
    near_files.put(ObjectMeta::new("model"), model.as_slice()).await.unwrap();
    assert_eq!(contents(&files, "model").await.unwrap(), model);
    await_key(&near_keys, "old").await;
    eventually("the object", async || near_files.info("model").await.ok()).await;

    sites.cut_for_long(&sites.north).await;
    let near_keys = site.key_value("near").await.unwrap();
    assert_eq!(value(&near_keys, "mode").await, Some((1, "day".to_owned())));
    assert_eq!(near_keys.keys(">").await.unwrap(), ["mode", "old"]);
    assert_eq!(contents(&near_files, "model").await.unwrap(), model);
    assert_eq!(near_files.list().await.unwrap().len(), 1);
    let mut watch = near_keys.watch(">", WatchFrom::Revision(2)).await.unwrap();
    assert_eq!(next(&mut watch).await.unwrap(), (2, "old".to_owned(), Change::Put));
    for error in [
        near_keys.put("mode", "night").await.unwrap_err(),
        near_files.put(ObjectMeta::new("other"), &b"x"[..]).await.unwrap_err(),
        near_files.delete("model").await.unwrap_err(),
    ] {
        assert!(matches!(&error, BucketError::OriginAway(origin) if origin == "main@home"), "{error:?}");
    }
    keys.purge("old", Condition::Always, None).await.unwrap();
    files.put(ObjectMeta::new("model"), &b"small"[..]).await.unwrap();

    sites.mend(&sites.north).await;
    assert_eq!(next(&mut watch).await.unwrap(), (3, "old".to_owned(), Change::Purge));
    assert_eq!(value(&keys, "mode").await, Some((1, "day".to_owned())));
    eventually("the old chunks to go", async || near_files.bucket_info().await.ok().filter(|info| info.messages == 2))
        .await;
    assert_eq!(contents(&near_files, "model").await.unwrap(), b"small");
    eventually("the history to go", async || (near_keys.history("old").await.unwrap().len() == 1).then_some(())).await;

    // The new origin soon has more revisions than the watch has seen, so only the restart can tell them apart.
    home.delete_bucket(BucketKind::KeyValue, "main").await.unwrap();
    home.create_bucket(BucketKind::KeyValue, "main", &plain).await.unwrap();
    for key in ["a", "b", "c", "d", "e"] {
        keys.put(key, "new").await.unwrap();
    }
    let ended = next(&mut watch).await;
    assert!(matches!(&ended, Err(BucketError::Replaced(name)) if name == "near@north"), "{ended:?}");
    await_key(&near_keys, "e").await;
    assert_eq!(near_keys.keys(">").await.unwrap(), ["a", "b", "c", "d", "e"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn buckets_of_one_name_at_the_home_and_at_a_site_stay_apart() {
    let sites = Sites::start().await;
    // Each client uses the store of the other broker.
    let home = sites.client(&sites.north.broker).await.streams(TIMEOUT);
    let site = sites.streams(&sites.hub, "north").await;
    for (streams, text) in [(&home, "of the home"), (&site, "of the site")] {
        for kind in [BucketKind::KeyValue, BucketKind::Objects] {
            streams.create_bucket(kind, "own", &BucketConfig::default()).await.unwrap();
        }
        assert_eq!(streams.key_value("own").await.unwrap().create("k", text).await.unwrap(), 1);
        streams.object_store("own").await.unwrap().put(ObjectMeta::new("o"), text.as_bytes()).await.unwrap();
    }
    for (streams, text) in [(&home, "of the home"), (&site, "of the site")] {
        assert_eq!(value(&streams.key_value("own").await.unwrap(), "k").await, Some((1, text.to_owned())));
        assert_eq!(contents(&streams.object_store("own").await.unwrap(), "o").await.unwrap(), text.as_bytes());
    }

    let keys = site.key_value("own").await.unwrap();
    site.delete_bucket(BucketKind::KeyValue, "own").await.unwrap();
    let gone = keys.put("k", "lost").await;
    assert!(matches!(&gone, Err(BucketError::NoBucket(name)) if name == "own@north"), "{gone:?}");
    assert_eq!(home.bucket_info(BucketKind::KeyValue, "own").await.unwrap().revision, 1);
}
