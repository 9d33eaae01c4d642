//! Cells on a real server: faults, the operator's commands, and costs.
//!
//! tier: complete

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use glocal_stream::store::{CommitError, KeyRange, Role, Row, Store, TenantChanges};

use super::cluster::{Cluster, Fault, LARGE_BYTES, Relay, TIMEOUT_MS, await_active, await_that, started};
use super::conformance::read;
use super::{REPLACE, Random, SMALL, Site, key, refused, row, tenant, writes};
use crate::limits::{LOG_ROWS_MAX, Limits, PAGE_ROWS_MAX, RENEW_MS, TAKEOVER_MS};
use crate::{DatabaseUrl, EncryptedStore, Import, Keys, Local};

/// Commits in a new term.
pub(super) async fn put(store: &Local, name: &str, rows: &[Row]) {
    let term = store.own(&tenant(name)).await.unwrap();
    store.commit(&[writes(name, term, rows)]).await.unwrap();
}

/// Commits without a second attempt.
pub(super) async fn try_once(store: &Local, changes: TenantChanges) -> Result<(), CommitError> {
    let retries_ms = &store.encrypted.tables.cell().unwrap().retries_ms;
    retries_ms.store(0, Ordering::SeqCst);
    let outcome = store.commit(&[changes]).await;
    retries_ms.store(TIMEOUT_MS, Ordering::SeqCst);
    outcome
}

pub(super) async fn rows(store: &Local, name: &str) -> Vec<Row> {
    store.own(&tenant(name)).await.unwrap();
    read(store, name, &[KeyRange::ALL], usize::MAX).await
}

pub(super) fn large(number: u64) -> Row {
    row(number, Random(number).bytes(LARGE_BYTES))
}

pub(super) fn problem(store: &Local) -> String {
    store.cell_status().unwrap().problem.unwrap_or_default()
}

fn await_standby(store: &Local, active: &str) {
    await_that(|| {
        store.cell_status().is_some_and(|cell| cell.role == Role::Standby && cell.active.as_deref() == Some(active))
    });
}

#[test]
fn urls_have_no_secrets_and_errors_do_not_repeat_them() {
    let url = DatabaseUrl::parse("postgres://a%40b@one,[::1]:6432/c").unwrap();
    assert_eq!(url.to_string(), "postgresql://a@b@one:5432,[::1]:6432/c");
    for parameters in ["sslmode=require", "sslmode=verify-full&target_session_attrs=read-write", "ssl=true&"] {
        assert_eq!(DatabaseUrl::parse(&format!("postgres://a%40b@one,[::1]:6432/c?{parameters}")).as_ref(), Ok(&url));
    }
    for (text, reason) in [
        ("host=db password=secret", "does not begin with"),
        ("postgresql://a:secret@db/c", "contains a password"),
        ("postgresql://a:sec/r@et?@db/c", "contains a password"),
        ("postgresql://a@db/c?password=secret", "stream_store_password_file"),
        ("postgresql://a@db/c?sslmode=disable", "the parameter 'sslmode'"),
        ("postgresql://a@db/c?sslmode=require&sslrootcert=secret", "name the file in stream_store_ca"),
        ("postgresql://a@db/c?secret", "an unknown parameter"),
        ("postgresql://a@db:secret/c", "is malformed"),
        ("postgresql://db/c", "names no role"),
        ("postgresql://a@db", "names no database"),
        ("postgresql://a@/c", "names no host"),
        ("postgresql://a@%2Frun/c", "names no host"),
        ("postgresql://a@1,2,3,4,5,6,7,8,9/c", "more than 8 hosts"),
    ] {
        let error = DatabaseUrl::parse(text).unwrap_err().to_string();
        assert!(error.contains(reason) && !error.contains("secret"), "{text}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_a_commit_is_stored_once_and_never_after_its_term() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let relay = Relay::new(cluster.port);
    let a = started(cluster.broker_with("r/a", relay.port, cluster.key_file(), Limits::DEFAULT));
    let first = await_active(&a);
    put(&a, "t", &[row(0, "head")]).await;
    let term = a.own(&tenant("t")).await.unwrap();

    // Neither a lost answer nor a restart of the server reaches the caller.
    relay.set(Fault::LoseAnswer);
    a.commit(&[writes("t", term, &[large(1)])]).await.unwrap();
    assert_eq!(*relay.fault.lock(), Fault::None);
    assert_eq!(cluster.number("SELECT count(*) FROM glocal_log"), 1);
    cluster.shell("postgres_restart \"$DB\" immediate");
    a.commit(&[writes("t", term, &[large(2)])]).await.unwrap();
    let mut stored = vec![row(0, "head"), large(1), large(2)];
    assert_eq!(await_active(&a), first);

    // The next commit arrives after the takeover.
    let b = cluster.broker("r/b");
    await_standby(&b, "r/a");
    refused(b.own(&tenant("t")).await, "'r/a' is active");
    refused(b.commit(&[writes("t", term, &[large(9)])]).await, "stands by");
    relay.set(Fault::Hold);
    let outcome = try_once(&a, writes("t", term, &[large(3)])).await;
    assert!(matches!(outcome, Err(CommitError::Unknown(_))), "{outcome:?}");
    assert!(await_active(&b) > first && !a.may_answer());
    relay.set(Fault::None);
    await_that(|| cluster.shell("grep -c 'STATEMENT: .*glocal_commit' \"$DB/log\" || true") != "0");
    await_standby(&a, "r/b");
    await_that(|| problem(&a).is_empty());
    let right_number = format!("SELECT glocal_commit({first}, (glocal_look()).number, 'entry')");
    refused(cluster.session().await.batch_execute(&right_number).await, "is over");
    stored.push(large(4));
    put(&b, "t", &[large(4)]).await;

    // The first broker returns, but its old terms do not.
    assert_eq!(b.run(EncryptedStore::hand_over).await.unwrap(), "r/a");
    assert!(!b.may_answer());
    await_active(&a);
    refused(a.commit(&[writes("t", term, &[large(5)])]).await, "another term");
    assert_eq!(rows(&a, "t").await, stored);

    // A session that is cut off with the lock does not hold up the takeover.
    drop(a);
    let cut_off = cluster.session().await;
    cut_off.batch_execute("BEGIN; UPDATE glocal_owner SET beat = beat + 1").await.unwrap();
    await_active(&b);
    assert_eq!(rows(&b, "t").await, stored);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_memory_never_outlives_what_the_database_has() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let relay = Relay::new(cluster.port);
    let a = started(cluster.broker_with("r/a", relay.port, cluster.key_file(), Limits::DEFAULT));
    let first = await_active(&a);
    put(&a, "t", &[large(0)]).await;
    let term = a.own(&tenant("t")).await.unwrap();

    // Whatever became of a commit with an unknown outcome, it stays so.
    relay.set(Fault::Hold);
    refused(try_once(&a, writes("t", term, &[large(1)])).await, "it is unknown");
    await_that(|| !a.may_answer() && problem(&a).contains("no connection"));
    relay.set(Fault::None);
    await_that(|| a.encrypted.tables.health().is_ok());
    let mut stored = rows(&a, "t").await;
    put(&a, "t", &[large(2)]).await;
    stored.push(large(2));
    assert_eq!(await_active(&a), first);

    // The database is set back by one commit, within the same term.
    cluster.sql("CREATE TABLE owner AS TABLE glocal_owner; CREATE TABLE log AS TABLE glocal_log");
    put(&a, "t", &[large(3)]).await;
    let term = a.own(&tenant("t")).await.unwrap();
    cluster.sql(
        "TRUNCATE glocal_owner, glocal_log; INSERT INTO glocal_owner TABLE owner; INSERT INTO glocal_log TABLE log",
    );
    assert!(a.read(&tenant("t"), &[KeyRange::ALL], 1).await.is_err());
    assert!(a.commit(&[writes("t", term, &[large(4)])]).await.is_err());
    assert!(await_active(&a) > first);
    assert_eq!(rows(&a, "t").await, stored);

    // A log with a hole is never served.
    a.retire().await;
    cluster.sql("DELETE FROM glocal_log");
    let b = cluster.broker("r/b");
    await_that(|| problem(&b).contains("glocal_log is damaged"));
    assert_eq!(b.cell_status().unwrap().takeovers, 0);

    // A broker that failed to load is ready again when another one has succeeded.
    b.retire().await;
    cluster.sql("UPDATE glocal_owner SET broker = 'r/c', term = term + 1");
    await_that(|| problem(&b).is_empty());
}

/// Input of an import that calls a function when half of it is read.
struct Interrupted<F>(std::io::Cursor<Vec<u8>>, Option<F>);

impl<F: FnOnce()> Read for Interrupted<F> {
    fn read(&mut self, bytes: &mut [u8]) -> std::io::Result<usize> {
        if let Some(interrupt) = self.1.take_if(|_| 2 * self.0.position() > self.0.get_ref().len() as u64) {
            interrupt();
        }
        self.0.read(bytes)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_a_takeover_raises_an_earlier_version() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    assert_eq!(cluster.number("SELECT version FROM glocal_owner"), 3);
    let a = cluster.broker("r/a");
    await_active(&a);
    put(&a, "t", &[row(0, "head")]).await;
    put(&a, "t", &super::versions::rows_of_a_source()).await;
    put(&a, "t", &super::versions::rows_of_a_session()).await;
    drop(a);
    let lowered = "WITH lowered AS (UPDATE glocal_owner SET version = 1 RETURNING version) SELECT version FROM lowered";
    assert_eq!(cluster.number(lowered), 1);
    let b = cluster.broker("r/b");
    await_active(&b);
    assert_eq!(cluster.number("SELECT version FROM glocal_owner"), 3);
    assert_eq!(rows(&b, "t").await.len(), 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_streams_move_rotate_and_are_erased() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let t = || tenant("t");
    let embedded = Site::new();
    let stored: Vec<_> = embedded.fill("t", 100).into_iter().map(|(key, value)| Row { key, value }).collect();
    let move_key = || Keys::read(&embedded.key_file()).unwrap().unwrap();
    let import = |store: &Local, input: &mut (dyn Read + Send)| {
        let key = move_key();
        let import = Import { key: Some(&key), ..REPLACE };
        std::thread::scope(|threads| threads.spawn(|| store.encrypted.import(&t(), import, input)).join().unwrap())
    };
    let a = cluster.broker("r/a");
    await_active(&a);
    let own_copy = cluster.dir.path().join("copy");
    let b = started(cluster.broker_with("r/b", cluster.port, own_copy.clone(), Limits::DEFAULT));
    await_that(|| problem(&b).contains("is missing; copy the file"));
    std::fs::copy(cluster.key_file(), &own_copy).unwrap();
    await_that(|| problem(&b).is_empty());

    // Another broker takes the space of a running import for garbage.
    let there_and_back = || {
        for (from, to) in [(&a, &b), (&b, &a)] {
            from.encrypted.hand_over().unwrap();
            await_active(to);
        }
    };
    let file = embedded.export("t");
    refused(import(&a, &mut Interrupted(std::io::Cursor::new(file.clone()), Some(there_and_back))), "has interrupted");
    import(&a, &mut &file[..]).unwrap();

    // Readers find no damage while the data key changes.
    a.own(&t()).await.unwrap();
    a.run(move |store| store.rotate(&t())).await.unwrap();
    while a.run(move |store| store.is_rotating(&t())).await.unwrap() {
        assert!(read(&a, "t", &[KeyRange::ALL], 300_000).await == stored);
    }

    // A key that only one broker has encrypts nothing before the rotation. After it, the other one does not take over.
    let old = std::fs::read_to_string(cluster.key_file()).unwrap();
    let new = Keys::random().unwrap();
    std::fs::write(cluster.key_file(), old + &new.text()).unwrap();
    put(&a, "u", &[large(1)]).await;
    assert!(!new.has_key_for(&a.encrypted.tables.snapshot().unwrap().head(&tenant("u")).unwrap().unwrap().keys));
    assert_eq!(a.run(EncryptedStore::rotate_master).await.unwrap(), 2);
    await_that(|| problem(&b).contains("lacks the master key"));
    refused(a.run(EncryptedStore::hand_over).await, "no standby took over");
    std::fs::write(&own_copy, new.text()).unwrap();
    a.retire().await;
    await_active(&b);
    assert_eq!(rows(&b, "u").await, [large(1)]);

    // A broker that no tenant names still serves the operator, and gives way at once.
    b.set_candidate(false);
    assert!(!b.may_answer());
    await_that(|| b.encrypted.tables.health().is_ok());
    let key = move_key();
    let export = move |store: &EncryptedStore| {
        let mut file = Vec::new();
        store.export(&t(), Some(&key), &mut file).map(|_| file)
    };
    let file = b.run(export).await.unwrap();
    embedded.store.import(&t(), REPLACE, &mut &file[..]).unwrap();
    assert!(embedded.rows("t").into_iter().map(|(key, value)| Row { key, value }).eq(stored));
    b.run(move |store| store.erase(&t(), None)).await.unwrap();
    assert_eq!(*b.role().borrow(), Role::Standby);
    let c = cluster.broker("r/c");
    await_active(&c);
    // Two heads and the row of 'u' stay.
    await_that(|| cluster.number("SELECT count(*) FROM glocal_rows") == 3);

    cluster.sql("UPDATE glocal_rows SET value = set_byte(value, 20, 255 - get_byte(value, 20)) WHERE length(key) = 29");
    c.own(&tenant("u")).await.unwrap();
    refused(c.read(&tenant("u"), &[KeyRange::ALL], 1).await, "is damaged");
    let inspection = c.run(|store| store.check(None, &mut |_| Ok(()))).await.unwrap();
    assert_eq!((inspection.rows, inspection.damaged), (1, 1));
    c.retire().await;
    cluster.sql("UPDATE glocal_rows SET value = set_byte(value, 15, 99) WHERE length(key) = 10");
    let d = cluster.broker("r/d");
    await_active(&d);
    refused(d.own(&tenant("u")).await, "the head of 'u' in the table glocal_rows is damaged");
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_work_is_bounded_and_no_checkpoint_costs_the_lease() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let a = Arc::new(cluster.broker("r/a"));
    let role = Role::Active { term: await_active(&a) };
    put(&a, "t", &[row(0, "head")]).await;
    let term = a.own(&tenant("t")).await.unwrap();

    // A work queue beside an open snapshot: each commit is one statement, and touches few pages of the growing tables.
    let dump = cluster.session().await;
    dump.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM glocal_rows").await.unwrap();
    let numbers = cluster.number("SELECT number FROM glocal_owner");
    for number in 1..=LOG_ROWS_MAX + 10 {
        let deleted = vec![KeyRange::new(key(number - 1), key(number))];
        a.commit(&[TenantChanges { deleted, ..writes("t", term, &[row(number, "job")]) }]).await.unwrap();
    }
    assert_eq!(cluster.number("SELECT number FROM glocal_owner") - numbers, LOG_ROWS_MAX + 10);
    await_that(|| cluster.number("SELECT count(*) FROM glocal_log") < LOG_ROWS_MAX);

    // The checkpoint waits until the test opens the gate.
    cluster.sql(
        "CREATE TABLE gate (); GRANT SELECT ON gate TO glocal;
         CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
           WHILE NOT EXISTS (TABLE gate) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NULL; END $$;
         CREATE TRIGGER slow AFTER INSERT ON glocal_rows EXECUTE FUNCTION wait()",
    );
    let beat = || cluster.number("SELECT beat FROM glocal_owner");
    let renewed = beat() + TAKEOVER_MS / RENEW_MS + 2;
    let held = Arc::clone(&a);
    let commit = tokio::spawn(async move { held.commit(&[writes("t", term, &[row(1, vec![1; 2 << 20])])]).await });
    await_that(|| {
        std::thread::sleep(std::time::Duration::from_millis(RENEW_MS));
        beat() >= renewed && a.may_answer()
    });
    assert!(!commit.is_finished());
    cluster.sql("INSERT INTO gate DEFAULT VALUES");
    commit.await.unwrap().unwrap();
    assert_eq!(*a.role().borrow(), role);

    // A successor finds more heads than one statement reads.
    let count = std::env::var("GLOCAL_CELL_TENANTS").map_or(PAGE_ROWS_MAX + 10, |count| count.parse().unwrap());
    let head = a.encrypted.tables.snapshot().unwrap().head(&tenant("t")).unwrap().unwrap();
    let heads: Vec<_> = (0..count).map(|number| (tenant(&format!("t{number}")), head.clone())).collect();
    a.run(move |store| store.tables.write(&heads, Vec::new())).await.unwrap();
    let began = std::time::Instant::now();
    a.retire().await;
    let b = cluster.broker("r/b");
    await_active(&b);
    eprintln!("handover of {count} tenants: {:?}", began.elapsed());
    assert_eq!(b.tenants().await.unwrap().len(), count + 1);

    b.retire().await;
    let commit = "glocal_commit((glocal_look()).term, (glocal_look()).number, 'entry')";
    let checkpoint = "glocal_checkpoint((glocal_look()).term, (glocal_look()).number, '', '{}', '{}', '{}', '{}')";
    let session = cluster.session().await;
    let fill = format!("DO $$ BEGIN FOR i IN 1..20000 LOOP PERFORM {commit}; COMMIT; END LOOP; END $$");
    session.batch_execute(&fill).await.unwrap();
    session.batch_execute(&format!("SELECT {checkpoint}")).await.unwrap();
    assert!(cluster.number("SELECT pg_relation_size('glocal_owner') / 8192") > 200);
    for call in [commit, checkpoint] {
        let plan = session.query(&format!("EXPLAIN (ANALYZE, BUFFERS) SELECT {call}"), &[]).await.unwrap();
        let pages =
            plan[1].get::<_, &str>(0).split([' ', '=']).filter_map(|word| word.parse::<u64>().ok()).sum::<u64>();
        assert!((1..80).contains(&pages), "{pages} pages for {call}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_nothing_is_stored_without_a_synchronous_commit() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let a = started(cluster.broker_with("r/a", cluster.port, cluster.key_file(), SMALL));
    await_active(&a);
    put(&a, "t", &[large(0)]).await;
    cluster.shell("postgres_set \"$DB\" synchronous_commit off");
    await_that(|| problem(&a).contains("synchronous_commit is off"));
    let term = a.own(&tenant("t")).await.unwrap();
    for rows in [vec![large(1)], (1..20).map(large).collect()] {
        refused(a.commit(&[writes("t", term, &rows)]).await, "nothing was stored: synchronous_commit is off");
    }
    cluster.shell("postgres_set \"$DB\" synchronous_commit on");
    await_that(|| problem(&a).is_empty());

    // After a cancelled wait for the standby, the server reports success.
    cluster.shell("postgres_set \"$DB\" synchronous_standby_names absent");
    let cancel = "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    await_that(|| cluster.number(cancel) > 0);
    let commit = tokio::spawn(async move { try_once(&a, writes("t", term, &[large(2)])).await });
    await_that(|| {
        cluster.sql(cancel);
        commit.is_finished()
    });
    assert!(commit.await.unwrap().is_err());
}
