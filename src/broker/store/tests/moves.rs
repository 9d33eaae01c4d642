//! Checkpoints of a cell that run beside its commits, on a real server.

use glocal_stream::store::{KeyRange, Row, Store, TenantChanges, Term};

use super::cluster::{Cluster, await_active, await_that, started};
use super::conformance::read;
use super::postgres::{put, rows};
use super::{SMALL, key, row, tenant, writes};
use crate::Local;

/// Makes each change of the rows wait until the table `gate` has a row.
const GATE: &str = "CREATE TABLE gate (); GRANT SELECT ON gate TO glocal;
    CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
      WHILE NOT EXISTS (TABLE gate) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NULL; END $$;
    CREATE TRIGGER slow AFTER INSERT ON glocal_rows EXECUTE FUNCTION wait()";

/// Returns rows that fill one memtable.
fn memtable(first: u64) -> Vec<Row> {
    (first..first + SMALL.memtable_rows).map(|number| row(number, "job")).collect()
}

async fn active(cluster: &Cluster) -> (Local, Term) {
    let store = started(cluster.broker_with("r/a", cluster.port, cluster.key_file(), SMALL));
    await_active(&store);
    put(&store, "t", &[]).await;
    let term = store.own(&tenant("t")).await.unwrap();
    (store, term)
}

fn await_gate(cluster: &Cluster) {
    await_that(|| cluster.number("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") > 0);
}

fn await_move(store: &Local) {
    await_that(|| !store.encrypted.tables.lag().is_due());
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_commits_and_reads_continue_beside_a_checkpoint() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let (a, term) = active(&cluster).await;
    cluster.sql(GATE);
    a.commit(&[writes("t", term, &memtable(0))]).await.unwrap();
    await_gate(&cluster);
    let deleted = vec![KeyRange::new(key(0), key(10))];
    a.commit(&[TenantChanges { deleted, ..writes("t", term, &[]) }]).await.unwrap();
    assert!(!a.is_behind());
    a.commit(&[writes("t", term, &memtable(1000))]).await.unwrap();
    assert!(a.is_behind());
    let stored = [&memtable(0)[10..], &memtable(1000)].concat();
    assert!(read(&a, "t", &[KeyRange::ALL], usize::MAX).await == stored);

    cluster.sql("INSERT INTO gate DEFAULT VALUES");
    a.caught_up().await;
    assert_eq!(
        [cluster.number("SELECT count(*) FROM glocal_log"), cluster.number("SELECT log_rows FROM glocal_owner")],
        [2, 2]
    );
    a.retire().await;
    let b = cluster.broker("r/b");
    await_active(&b);
    assert!(rows(&b, "t").await == stored);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_a_commit_to_a_full_memtable_makes_no_checkpoint_itself() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let (a, term) = active(&cluster).await;
    cluster.sql(GATE);
    a.commit(&[writes("t", term, &memtable(0))]).await.unwrap();
    await_gate(&cluster);
    a.commit(&[writes("t", term, &memtable(1000))]).await.unwrap();
    cluster.sql("INSERT INTO gate DEFAULT VALUES");
    await_move(&a);

    // The move has ended, but the second memtable is still full.
    cluster.sql("DELETE FROM gate");
    a.commit(&[writes("t", term, &memtable(2000))]).await.unwrap();
    cluster.sql("INSERT INTO gate DEFAULT VALUES");
    a.retire().await;
    let b = cluster.broker("r/b");
    await_active(&b);
    assert!(rows(&b, "t").await == [memtable(0), memtable(1000), memtable(2000)].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_a_checkpoint_of_an_earlier_term_stores_nothing() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let (a, term) = active(&cluster).await;
    cluster.sql(GATE);
    a.commit(&[writes("t", term, &memtable(0))]).await.unwrap();
    await_gate(&cluster);
    a.retire().await;
    let b = cluster.broker("r/b");
    await_active(&b);
    cluster.sql("INSERT INTO gate DEFAULT VALUES");
    await_that(|| {
        cluster
            .number("SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%glocal_mov' || 'e%' AND state = 'active'")
            == 0
    });
    assert_eq!(cluster.number("SELECT count(*) FROM glocal_rows WHERE length(key) = 29"), 0);
    assert!(rows(&b, "t").await == memtable(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_a_database_that_has_lost_only_a_checkpoint_loses_no_row() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let (a, term) = active(&cluster).await;
    let first = await_active(&a);
    cluster.sql(GATE);
    a.commit(&[writes("t", term, &memtable(0))]).await.unwrap();
    cluster.sql("CREATE TABLE owner AS TABLE glocal_owner; CREATE TABLE log AS TABLE glocal_log");
    cluster.sql("INSERT INTO gate DEFAULT VALUES");
    await_move(&a);
    cluster.sql(
        "TRUNCATE glocal_owner, glocal_log; INSERT INTO glocal_owner TABLE owner; INSERT INTO glocal_log TABLE log;
         DELETE FROM glocal_rows WHERE length(key) = 29",
    );
    assert!(read(&a, "t", &[KeyRange::ALL], usize::MAX).await == memtable(0));
    assert!(a.commit(&[writes("t", term, &[row(1000, "next")])]).await.is_err());
    assert!(await_active(&a) > first);
    assert!(rows(&a, "t").await == memtable(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_a_role_that_may_create_no_function_makes_checkpoints_in_its_commits() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    cluster.sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC, glocal, pg_database_owner");
    let (a, term) = active(&cluster).await;
    for first in [0, 1000, 2000] {
        a.commit(&[writes("t", term, &memtable(first))]).await.unwrap();
        assert!(!a.is_behind());
    }
    assert_eq!(cluster.number("SELECT count(*) FROM pg_proc WHERE proname = 'glocal_move'"), 0);
    assert_eq!(cluster.number("SELECT count(*) FROM glocal_log"), 1);
    assert_eq!(rows(&a, "t").await.len() as u64, 3 * SMALL.memtable_rows);
}
