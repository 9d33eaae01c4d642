//! Rules of the interface [`Store`], and the promises of [`Local`] beyond them.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};
use std::time::Duration;

use glocal_stream::store::{CommitError, KeyRange, Row, Store, TenantChanges, Term};

use super::cluster::{Cluster, await_active, started};
use super::memory::Memory;
use super::{INLINE, Model, Random, SMALL, Site, apply, key, refused, row, tenant, writes};
use crate::Local;
use crate::limits::{Limits, STORE_READS_MAX};

fn local(site: &Site) -> Local {
    Local::new(site.dir.path(), site.key_file())
}

/// Reads ranges to their end, in pieces.
pub(super) async fn read(store: &impl Store, name: &str, ranges: &[KeyRange], bytes_max: usize) -> Vec<Row> {
    let mut all = Vec::new();
    let mut ranges = ranges.to_vec();
    while !ranges.is_empty() {
        let piece = store.read(&tenant(name), &ranges, bytes_max).await.unwrap();
        assert!(piece.rest.is_empty() || !piece.rows.is_empty(), "each read makes progress");
        assert!(piece.rows.iter().rev().skip(1).map(|row| row.value.len()).sum::<usize>() <= bytes_max);
        all.extend(piece.rows);
        ranges = piece.rest;
    }
    all
}

async fn agrees_with_a_map<S: Store>(open: impl Fn() -> S) {
    let mut random = Random(1);
    let mut models = ["a", "ab", "b"].map(|name| (name, Model::new()));
    for _ in 0..3 {
        let store = open();
        for _ in 0..20 {
            let mut commit = Vec::new();
            for (name, model) in &mut models {
                let term = store.own(&tenant(name)).await.unwrap();
                let changes = TenantChanges { term, ..random.changes(name, 60) };
                apply(model, &changes);
                commit.push(changes);
            }
            store.commit(&commit).await.unwrap();
            for (name, model) in &models {
                let ranges = [random.range(60), KeyRange::ALL, random.range(60)];
                let ranges = ranges.map(|range| KeyRange { is_backward: random.below(2) == 0, ..range });
                let wanted = ranges.iter().flat_map(|range| {
                    let rows = model.iter().filter(|(key, _)| range.contains(key));
                    if range.is_backward { Vec::from_iter(rows.rev()) } else { rows.collect() }
                });
                let found = read(&store, name, &ranges, random.pick(&[0, 1000, 65_536, usize::MAX])).await;
                assert!(found.iter().map(|row| (&row.key, &row.value)).eq(wanted));
            }
        }
    }
}

async fn refuses_old_terms(store: impl Store) {
    let old = store.own(&tenant("a")).await.unwrap();
    let b = store.own(&tenant("b")).await.unwrap();
    let new = store.own(&tenant("a")).await.unwrap();
    let rows = [row(1, "one")];
    assert!(new > old);
    let result = store.commit(&[writes("a", old, &rows), writes("b", b, &rows), writes("c", Term(0), &rows)]).await;
    let Err(CommitError::Deposed(deposed)) = result else { panic!("{result:?}") };
    assert_eq!(deposed, [tenant("a"), tenant("c")]);
    assert_eq!(read(&store, "b", &[KeyRange::ALL], 1).await, [], "all or nothing");
    store.commit(&[writes("a", new, &rows), writes("b", b, &rows)]).await.unwrap();
    assert_eq!(read(&store, "b", &[KeyRange::ALL], 1).await, rows);
}

/// Reads many short ranges behind and between deleted ones, while the last commits are in a memtable.
async fn skips_deleted_rows(store: impl Store) {
    let term = store.own(&tenant("gaps")).await.unwrap();
    let mut kept: Vec<_> = (0..600).map(|number| row(number, "value")).collect();
    store.commit(&[writes("gaps", term, &kept)]).await.unwrap();
    let deleted = [(0, 50), (51, 52), (53, 100), (570, 600)].map(|(start, end)| KeyRange::new(key(start), key(end)));
    let changes = TenantChanges { deleted: deleted.to_vec(), ..writes("gaps", term, &[row(60, "value")]) };
    store.commit(&[changes]).await.unwrap();
    kept.retain(|row| row.key == key(60) || !deleted.iter().any(|range| range.contains(&row.key)));
    let singles: Vec<_> = (0..600).map(|number| KeyRange::new(key(number), key(number).next())).collect();
    let whole = KeyRange::new(key(0), key(600));
    for bytes_max in [100, usize::MAX] {
        assert_eq!(read(&store, "gaps", &singles, bytes_max).await, kept);
        assert_eq!(read(&store, "gaps", &[whole], bytes_max).await, kept);
        let backward = read(&store, "gaps", &[KeyRange { is_backward: true, ..whole }], bytes_max).await;
        assert!(backward.iter().eq(kept.iter().rev()));
    }
}

/// Runs all rules. Each call of `open` is a restart.
async fn conforms<S: Store>(open: impl Fn() -> S) {
    refuses_old_terms(open()).await;
    let store = open();
    for name in ["a", "b"] {
        let term = store.own(&tenant(name)).await.unwrap();
        store.commit(&[TenantChanges { deleted: vec![KeyRange::ALL], ..writes(name, term, &[]) }]).await.unwrap();
    }
    skips_deleted_rows(store).await;
    agrees_with_a_map(open).await;
}

const SECRET: &[u8] = b"a secret of the tenant";

/// Stores a secret in small and large values, in the log and in the tables, and searches all files below `dir`.
async fn keeps_no_clear_text(store: Local, dir: &Path) {
    let term = store.own(&tenant("canary-name")).await.unwrap();
    for (number, repeats) in [1, 100, 100_000, 1, 100].into_iter().enumerate() {
        store.commit(&[writes("canary-name", term, &[row(number as u64, SECRET.repeat(repeats))])]).await.unwrap();
    }
    let is_found = |text: &[u8]| {
        let text = String::from_utf8_lossy(text).into_owned();
        std::process::Command::new("grep")
            .args(["-rqaF", &text])
            .arg(dir)
            .env("LC_ALL", "C")
            .status()
            .unwrap()
            .success()
    };
    assert!(is_found(b"canary-name"), "the search finds what is not encrypted");
    assert!(!is_found(SECRET));
}

#[tokio::test]
async fn the_memory_store_conforms() {
    let memory = Memory::default();
    conforms(|| memory.clone()).await;
}

#[tokio::test]
async fn the_local_store_conforms() {
    let site = Site::new();
    conforms(|| local(&site)).await;
    assert_eq!(local(&site).tenants().await.unwrap(), ["a", "ab", "b", "gaps"].map(tenant));
    keeps_no_clear_text(local(&site), site.dir.path()).await;
}

#[tokio::test]
async fn on_postgres_the_store_conforms() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let opened = std::cell::Cell::new(0);
    let open = || {
        // The last broker has ended without a word. The next one need not wait to be sure of that.
        cluster.sql("UPDATE glocal_owner SET broker = NULL");
        let limits = if opened.replace(opened.get() + 1) % 2 == 0 { SMALL } else { Limits::DEFAULT };
        let store = started(cluster.broker_with("r/a", cluster.port, cluster.key_file(), limits));
        await_active(&store);
        store
    };
    conforms(open).await;
    let store = open();
    assert_eq!(store.tenants().await.unwrap(), ["a", "ab", "b", "gaps"].map(tenant));
    // The directory has the tables, the write-ahead log and the server's own log.
    keeps_no_clear_text(store, &cluster.dir.path().join("db")).await;
}

#[tokio::test]
async fn tenants_without_rows_need_no_file_and_hardly_a_thread() {
    let site = Site::new();
    let store = local(&site);
    let mut waits = 0;
    for number in 0..10_000 {
        let name = format!("t{number}");
        let mut start = std::pin::pin!(async {
            store.own(&tenant(&name)).await.unwrap();
            assert_eq!(read(&store, &name, &[KeyRange::ALL], 1).await, []);
        });
        if start.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            waits += 1;
            start.await;
        }
    }
    assert!(waits < 100, "{waits} tenants waited for a thread");
    assert_eq!(std::fs::read_dir(site.dir.path()).unwrap().count(), 0);
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "the lock stops the disk")]
async fn only_the_next_term_of_its_tenants_waits_for_a_commit() {
    let site = Site::new();
    let a = tenant("a");
    let b = tenant("b");
    let store = std::sync::Arc::new(local(&site));
    let term = store.own(&a).await.unwrap();
    let other = store.own(&b).await.unwrap();
    store.commit(&[writes("a", term, &[row(1, "old")]), writes("b", other, &[])]).await.unwrap();
    let recorder = &store.encrypted.files().disk.recorder;
    let gate = recorder.gate.lock();
    let syncs = recorder.syncs.load(Ordering::SeqCst);
    let held = store.clone();
    let commit = tokio::spawn(async move { held.commit(&[writes("a", term, &[row(1, "new")])]).await });
    let meanwhile = async {
        while recorder.syncs.load(Ordering::SeqCst) == syncs {
            tokio::task::yield_now().await;
        }
        store.own(&b).await.unwrap();
        let owns = [(); STORE_READS_MAX].map(|()| store.clone()).map(|store| {
            tokio::spawn(async move {
                store.own(&tenant("a")).await.unwrap();
                assert_eq!(read(&*store, "a", &[KeyRange::ALL], 1).await, [row(1, "new")]);
            })
        });
        for _ in 0..100 {
            assert_eq!(read(&*store, "a", &[KeyRange::ALL], 1).await, [row(1, "old")]);
        }
        owns
    };
    let owns = tokio::time::timeout(Duration::from_secs(20), meanwhile).await.unwrap();
    drop(gate);
    commit.await.unwrap().unwrap();
    for own in owns {
        own.await.unwrap();
    }
}

#[test]
fn readers_find_every_row_while_other_threads_commit_checkpoint_and_compact() {
    let site = Site::with(SMALL);
    let kept = site.fill("a", 10);
    let term = site.store.own(&tenant("a")).unwrap();
    let is_over = std::sync::atomic::AtomicBool::new(false);
    let repeat = |work: &(dyn Fn() + Sync)| {
        while !is_over.load(Ordering::SeqCst) {
            work();
            std::thread::yield_now();
        }
    };
    std::thread::scope(|threads| {
        threads.spawn(|| repeat(&|| _ = site.store.run_maintenance()));
        threads.spawn(|| repeat(&|| site.store.tables.run_due_checkpoint()));
        threads.spawn(|| {
            repeat(&|| {
                let read = site.store.read(&tenant("a"), &[KeyRange::new(key(0), key(10))], usize::MAX).unwrap();
                assert!(read.rows.iter().map(|row| (&row.key, &row.value)).eq(&kept));
            });
        });
        // Each batch has one kept row, and others that the next commit replaces.
        let commits = kept.iter().cycle().take(150).try_for_each(|(key, value)| {
            let rows = [Row { key: *key, value: value.clone() }, row(10, vec![1; 30_000])];
            site.store.commit(&[writes("a", term, &rows)])
        });
        is_over.store(true, Ordering::SeqCst);
        commits.unwrap();
    });
    site.settle();
    site.recount();
}

#[tokio::test]
async fn a_busy_or_damaged_file_is_refused_and_never_replaced() {
    let site = Site::new();
    site.fill("a", 1);
    refused(local(&site).own(&tenant("a")).await, "another process");
    let site = site.restart();
    let file = site.dir.path().join("streams.redb");
    for content in [&[7; 100_000][..], &[]] {
        std::fs::write(&file, content).unwrap();
        refused(local(&site).own(&tenant("new")).await, "streams.redb");
    }
}

// tier: complete
#[test]
fn a_start_gives_free_space_back() {
    let site = Site::with(INLINE);
    let written: Vec<_> = (0..80).map(|number| row(number, vec![1; 500_000])).collect();
    site.commit(writes("a", Term(0), &written)).unwrap();
    let deleted = vec![KeyRange::new(key(0), key(79))];
    site.commit(TenantChanges { deleted, ..writes("a", Term(0), &[]) }).unwrap();
    let site = site.restart();
    let length = || site.dir.path().join("streams.redb").metadata().unwrap().len();
    assert!(length() > 35_000_000);
    assert_eq!(site.rows("a").len(), 1);
    assert!(length() < 5_000_000, "{}", length());
}
