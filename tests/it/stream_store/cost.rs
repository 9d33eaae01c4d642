//! Syncs and bytes that a broker spends on messages, as `faults.c` counts them. `GLOCAL_STORE_MIB` sets the size of the
//! store.

use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use glocal_client::{Publish, Streams};
use serde_json::json;

use super::failures::start_with_faults;
use super::{Queue, single, state_dir};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// Counter of a broker's syncs and written bytes.
struct Meter(PathBuf);

impl Meter {
    /// Returns the syncs and the written bytes during some work.
    async fn measure(&self, work: impl Future<Output = ()>) -> (u64, u64) {
        fs::write(&self.0, "").unwrap();
        work.await;
        let counts = fs::read(&self.0).unwrap();
        let lengths = counts.as_chunks().0.iter().map(|length| u64::from_ne_bytes(*length));
        (lengths.clone().filter(|length| *length == 0).count() as u64, lengths.sum())
    }

    async fn check_lone_commits(&self, streams: &Streams, count: u64, place: &str) {
        let (syncs, bytes) = self.measure(publish(streams, "small", count, 100, 1)).await;
        let each = |sum: u64| sum as f64 / count as f64;
        println!("a lone commit of 100 B {place}: {:.3} syncs, {:.1} KiB written", each(syncs), each(bytes) / 1024.0);
        // A checkpoint has a few syncs more.
        assert!((count..=count + 8 + count / 200).contains(&syncs) && bytes <= count * 16 * KIB);
    }
}

/// Publishes messages, of which at most `window` wait for their answers. Every tenth has a subject of its own.
async fn publish(streams: &Streams, stream: &str, count: u64, bytes: u64, window: u64) {
    let payload = Bytes::from(vec![7; usize::try_from(bytes).unwrap()]);
    let mut sent = VecDeque::new();
    for number in 1..=count {
        let subject = format!("{stream}.{}", if number % 10 == 0 { "kept" } else { "purged" });
        sent.push_back(streams.send(Publish::new(subject, payload.clone())).await.unwrap());
        while sent.len() as u64 >= if number == count { 1 } else { window } {
            sent.pop_front().unwrap().stored().await.unwrap();
        }
    }
}

/// Returns the space that a file or directory takes on the disk.
fn allocated_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(files) => files.flatten().map(|file| allocated_bytes(&file.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.blocks() * 512),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cost_does_not_grow_with_the_store() {
    let store_mib: Option<u64> = std::env::var("GLOCAL_STORE_MIB").ok().map(|text| text.parse().unwrap());
    let fabric = single();
    fabric.edit_plan(|plan| plan.replace("id = \"tenantB\"", "id = \"tenantB\"\nstream_bytes = \"100 GiB\""));
    let node = start_with_faults(&fabric, "");
    let meter = Meter(fabric.path().join("counts"));
    let stored_bytes = || allocated_bytes(&state_dir(&fabric));
    let Queue(alice) = Queue::connect(&fabric, &node, "alice").await;
    let Queue(bob) = Queue::connect(&fabric, &node, "bob").await;
    for (streams, name) in [(&alice, "small"), (&bob, "large")] {
        let config = json!({ "name": name, "subjects": [format!("{name}.*")] });
        streams.api(&format!("STREAM.CREATE.{name}"), config).await.unwrap();
    }
    let lone_count = if store_mib.is_some() { 5000 } else { 100 };
    meter.check_lone_commits(&alice, lone_count, "in an empty store").await;

    // Messages of 4 KiB form batches only if the client is fast enough.
    let loads = match store_mib {
        Some(mib) => vec![(4 * KIB, mib / 20), (64 * KIB, mib / 5), (MIB, mib - mib / 20 - mib / 5)],
        None => vec![(MIB, 8)],
    };
    for (bytes, mib) in loads {
        let before = stored_bytes();
        let (_, written) = meter.measure(publish(&bob, "large", mib * MIB / bytes, bytes, 4 * MIB / bytes)).await;
        let [written, stored] = [written, stored_bytes() - before].map(|sum| sum as f64 / (mib * MIB) as f64);
        println!(
            "{mib} MiB in pipelined messages of {} KiB: written {written:.3} times, stored {stored:.3} times",
            bytes / KIB
        );
        assert!((1.0..=1.2).contains(&written) && stored <= 1.2);
    }
    meter.check_lone_commits(&alice, lone_count, &format!("beside {} MiB", stored_bytes() / MIB)).await;

    let Some(store_mib) = store_mib else { return };
    let purges = [("nine in ten", "large.purged", store_mib * MIB / 10), ("the rest", "large.kept", 0)];
    for (part, filter, kept_bytes) in purges {
        let began = Instant::now();
        bob.api("STREAM.PURGE.large", json!({ "filter": filter })).await.unwrap();
        let mut waits = vec![Duration::ZERO];
        while stored_bytes() > kept_bytes * 3 / 2 + 192 * MIB {
            assert!(began.elapsed() < Duration::from_secs(600), "the space has not returned");
            for _ in 0..100 {
                let sent = Instant::now();
                publish(&alice, "small", 1, 100, 1).await;
                waits.push(sent.elapsed());
            }
        }
        waits.sort_unstable();
        let [p50, p99, longest] = [50, 99, 100].map(|percent| waits[(waits.len() - 1) * percent / 100]);
        println!(
            "a purge of {part} left {} MiB for {} MiB of messages after {:.1?}; meanwhile another tenant's publishes took \
             {p50:.1?} (p50), {p99:.1?} (p99), {longest:.1?} (longest)",
            stored_bytes() / MIB,
            kept_bytes / MIB,
            began.elapsed()
        );
    }
}
