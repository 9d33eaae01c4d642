//! Cells on servers with unusual settings, schemas and addresses, and the size of their tables.

use std::net::TcpListener;
use std::sync::Arc;

use glocal_stream::store::{KeyRange, Store, TenantChanges};

use super::cluster::{Cluster, await_active, await_that, started};
use super::postgres::{large, problem, put, rows, try_once};
use super::{key, refused, row, tenant, writes};
use crate::limits::{Limits, VACUUM_BYTES_MIN};
use crate::{Database, Setup, StoreError};

/// Settings of a role or database that touch commits, notices, names and time limits, each with its least welcome
/// value.
const SETTINGS: [&str; 19] = [
    "synchronous_commit = local",
    "default_transaction_isolation = serializable",
    "default_transaction_deferrable = on",
    "session_replication_role = replica",
    "exit_on_error = on",
    "client_min_messages = error",
    "log_min_messages = panic",
    "search_path = shadow, pg_catalog",
    "quote_all_identifiers = on",
    "standard_conforming_strings = off",
    "client_encoding = latin1",
    "bytea_output = escape",
    "array_nulls = off",
    "plpgsql.variable_conflict = use_variable",
    "enable_indexscan = off",
    "statement_timeout = '1min'",
    "lock_timeout = '1min'",
    "idle_in_transaction_session_timeout = 1",
    "idle_session_timeout = '2s'",
];

fn init(database: Database, cluster: &Cluster) -> Result<Setup, StoreError> {
    let key_file = cluster.key_file();
    std::thread::spawn(move || database.init(&key_file)).join().unwrap()
}

/// Checks that a broker at this port works under [`SETTINGS`], and confirms only what the synchronous standby has.
async fn confirms_only_replicated_commits(cluster: &Cluster, port: u16) {
    // This function would confirm a commit, and store nothing.
    cluster.sql(
        "CREATE SCHEMA shadow; GRANT USAGE ON SCHEMA shadow TO glocal; CREATE TABLE shadow.glocal_log (number bigint, value bytea);
         CREATE FUNCTION shadow.glocal_commit(bigint, bigint, bytea) RETURNS void LANGUAGE sql AS ''",
    );
    let of_role = SETTINGS.map(|setting| format!("ALTER ROLE glocal SET {setting};"));
    cluster.sql(&format!("LOAD 'plpgsql'; {}", of_role.concat()));
    let a = started(cluster.broker_with("r/a", port, cluster.key_file(), Limits::DEFAULT));
    await_active(&a);
    put(&a, "t", &[large(0)]).await;
    put(&a, "t", &[large(1)]).await;
    assert_eq!(cluster.number("SELECT count(*) FROM glocal_log"), 1);
    assert_eq!(rows(&a, "t").await, [large(0), large(1)]);

    let term = a.own(&tenant("t")).await.unwrap();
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

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_no_setting_of_a_role_confirms_a_commit_without_the_standby() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    cluster.sql("ALTER DATABASE glocal SET statement_timeout = '1min'");
    let warnings = init(cluster.database(cluster.port), &cluster).unwrap().warnings;
    assert!(warnings.iter().all(|warning| !warning.contains("statement_timeout")), "a direct connection has none");
    confirms_only_replicated_commits(&cluster, cluster.port).await;
}

/// `GLOCAL_POOL_MODE` chooses another mode of the pooler.
// tier: complete
#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_behind_pgbouncer_no_setting_confirms_a_commit_without_the_standby() {
    needs!("openssl", "pgbouncer", "postgres");
    let cluster = Cluster::new();
    let mode = std::env::var("GLOCAL_POOL_MODE").unwrap_or_else(|_| "transaction".to_owned());
    let port = cluster.shell(&format!("postgres_start_pooler \"$DB\" {mode}")).parse().unwrap();
    confirms_only_replicated_commits(&cluster, port).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_a_cell_has_one_set_of_tables_and_finds_it_behind_a_silent_address() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let a = cluster.broker_with("r/a", cluster.port, cluster.key_file(), Limits::DEFAULT);
    a.encrypted.tables.cell().unwrap().pool.add_address(silent.local_addr().unwrap());
    let a = started(a);
    let unanswered = cluster.database(silent.local_addr().unwrap().port());
    refused(init(unanswered, &cluster), "no answer to the TLS handshake");
    await_active(&a);
    put(&a, "t", &[large(0)]).await;

    // The role's path loses the schema of the tables.
    cluster.sql(
        "ALTER SCHEMA public RENAME TO \"Cell \"\"1\"; CREATE SCHEMA public AUTHORIZATION glocal;
         ALTER ROLE glocal SET search_path = public",
    );
    refused(init(cluster.database(cluster.port), &cluster), "exist in the schema \"Cell \"\"1\"");
    assert_eq!(cluster.number("SELECT count(*) FROM pg_class WHERE relname = 'glocal_owner'"), 1);
    let b = cluster.broker("r/b");
    a.retire().await;
    await_active(&b);
    assert_eq!(rows(&b, "t").await, [large(0)]);

    // A second set stops no broker that runs, and no other one guesses.
    cluster.session().await.batch_execute("CREATE TABLE glocal_owner ()").await.unwrap();
    let c = cluster.broker("r/c");
    await_that(|| problem(&c).contains("\"Cell \"\"1\" and public each have the tables of a cell"));
    put(&b, "t", &[large(1)]).await;

    cluster.sql("ALTER TABLE \"Cell \"\"1\".glocal_log SET UNLOGGED");
    await_that(|| problem(&b).contains("is unlogged") && !b.may_answer());
}

/// `GLOCAL_QUEUE_ROUNDS` sets the number of times that the queue fills and drains.
#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_the_tables_of_a_queue_stay_bounded_without_autovacuum() {
    needs!("openssl", "postgres");
    const JOBS: u64 = 64;
    let rounds = std::env::var("GLOCAL_QUEUE_ROUNDS").map_or(20, |rounds| rounds.parse().unwrap());
    let cluster = Cluster::new();
    cluster.shell("postgres_set \"$DB\" autovacuum off");
    let a = Arc::new(cluster.broker("r/a"));
    await_active(&a);
    let term = a.own(&tenant("t")).await.unwrap();
    let cell = a.encrypted.tables.cell().unwrap();
    for first in (0..rounds).map(|round| round * JOBS) {
        // Each round has 2 MiB.
        for batch in (first..first + JOBS).step_by(8) {
            let jobs: Vec<_> = (batch..batch + 8).map(|number| row(number, vec![1; 32 * 1024])).collect();
            a.commit(&[writes("t", term, &jobs)]).await.unwrap();
        }
        let deleted = vec![KeyRange::new(key(first), key(first + JOBS))];
        a.commit(&[TenantChanges { deleted, ..writes("t", term, &[]) }]).await.unwrap();
        await_that(|| cell.is_tidy());
    }
    let tables = "SELECT sum(pg_total_relation_size(oid)) FROM pg_class WHERE relname LIKE 'glocal%' AND relkind = 'r'";
    let bytes = cluster.number(tables);
    println!("{rounds} rounds of 2 MiB: the tables have {} MiB", bytes >> 20);
    assert!(bytes < 6 * VACUUM_BYTES_MIN, "{bytes}");
}
