//! Connections to the database. They block their thread, and have no session state, so a pooler may stand in between.
//!
//! A statement is never cancelled, because that would end its wait for a synchronous standby. Its connection is dropped instead.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use glocal_stream::store::report;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::types::{FromSql, ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::address::{Database, show_host};
use crate::StoreError;
use crate::limits::{IDLE_CONNECTIONS_MAX, SILENCE_MS_MAX, STATEMENT_PAUSE_MS};

/// Values of a statement.
pub(super) type Parameters<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// Reason why a statement has no result.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) text: String,
    /// Code of the server's error.
    pub(super) code: Option<SqlState>,
    /// True if the statement may have had its effect, or may still have it.
    pub(super) is_in_doubt: bool,
}

impl Failure {
    fn unsent(text: String) -> Self {
        Self { text, code: None, is_in_doubt: false }
    }

    fn in_doubt(text: &str) -> Self {
        Self { text: text.to_owned(), code: None, is_in_doubt: true }
    }

    /// Returns true if the term of the statement is over, or if the database has lost commits.
    pub(super) fn is_deposed(&self) -> bool {
        self.code.as_ref().is_some_and(|code| code.code() == "GL001")
    }

    /// Returns true if the same statement may succeed on another connection.
    fn is_passing(&self) -> bool {
        let Some(code) = &self.code else { return true };
        // These are the classes of connections, conflicts, and interventions of an operator.
        ["08", "40", "57"].iter().any(|class| code.code().starts_with(class))
            || [SqlState::LOCK_NOT_AVAILABLE, SqlState::READ_ONLY_SQL_TRANSACTION].contains(code)
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(answer) = error.as_db_error() else { return Self::in_doubt(&report(&error)) };
        // A server that ends the session may have committed. A pooler reports a lost server in class 08.
        let is_rolled_back =
            answer.parsed_severity() == Some(Severity::Error) && !answer.code().code().starts_with("08");
        Self { text: explain(answer), code: Some(answer.code().clone()), is_in_doubt: !is_rolled_back }
    }
}

impl From<Failure> for StoreError {
    fn from(failure: Failure) -> Self {
        Self::Postgres(failure.text)
    }
}

/// Returns the server's message with the next step.
fn explain(error: &DbError) -> String {
    let advice = match *error.code() {
        SqlState::UNDEFINED_FUNCTION | SqlState::UNDEFINED_TABLE => {
            return "the database has no tables of a cell; check stream_store, and run 'glocal stream init'".to_owned();
        }
        SqlState::INVALID_PASSWORD => "; check the role in stream_store, and the content of stream_store_password_file",
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION => "; the role needs LOGIN, and a 'hostssl' line in pg_hba.conf",
        SqlState::INVALID_CATALOG_NAME => "; check stream_store, or run CREATE DATABASE with the role as its OWNER",
        SqlState::INSUFFICIENT_PRIVILEGE | SqlState::INVALID_SCHEMA_NAME => {
            "; all brokers must use one role, which may create tables: make it the OWNER of the database"
        }
        SqlState::LOCK_NOT_AVAILABLE => "; a commit may be waiting for the disk, or for a synchronous standby",
        _ => "",
    };
    format!("{}{advice}", error.message())
}

/// Returns a column of a result.
pub(super) fn column<'r, T: FromSql<'r>>(row: &'r Row, position: usize) -> Result<T, StoreError> {
    row.try_get(position).map_err(|error| StoreError::Postgres(format!("unexpected answer: {}", report(&error))))
}

/// Returns a column of the type `bigint`.
pub(super) fn number(row: &Row, position: usize) -> Result<u64, StoreError> {
    column(row, position).map(i64::cast_unsigned)
}

/// Limits of one call.
pub(super) struct Patience<'a> {
    /// Time in which failed attempts are repeated.
    pub(super) retries: Duration,
    /// Gets the age of an attempt, and returns false to give it up. It is called with 0 before each attempt.
    pub(super) waits: &'a dyn Fn(Duration) -> bool,
}

/// Connections that are not in use.
#[derive(Debug)]
pub(super) struct Pool {
    database: Database,
    idle: Mutex<Vec<Connection>>,
    /// Position of the host that accepted the last connection.
    last_host: AtomicUsize,
}

impl Pool {
    pub(super) fn new(database: Database) -> Self {
        Self { database, idle: Mutex::default(), last_host: AtomicUsize::new(0) }
    }

    /// Runs a statement as a transaction of its own, in one round trip. It must be harmless to run it twice.
    pub(super) fn call(
        &self,
        sql: &str,
        values: &Parameters<'_>,
        patience: &Patience<'_>,
    ) -> Result<Vec<Row>, Failure> {
        self.run(patience, async |client| client.query_typed(sql, values).await)
    }

    /// Runs several statements as one transaction.
    pub(super) fn script(&self, sql: &str, patience: &Patience<'_>) -> Result<(), Failure> {
        self.run(patience, async |client| client.batch_execute(sql).await)
    }

    fn run<T>(
        &self,
        patience: &Patience<'_>,
        work: impl AsyncFn(&Client) -> Result<T, tokio_postgres::Error>,
    ) -> Result<T, Failure> {
        let began = Instant::now();
        let mut is_in_doubt = false;
        loop {
            let idle = self.idle.lock().pop();
            let was_idle = idle.is_some();
            let failure = match idle.map_or_else(|| self.connect(patience), Ok) {
                Ok(connection) => {
                    let result = connection.run(work(&connection.client), patience);
                    self.give_back(connection, result.as_ref().err());
                    match result {
                        Ok(value) => return Ok(value),
                        Err(failure) => failure,
                    }
                }
                Err(failure) => failure,
            };
            is_in_doubt |= failure.is_in_doubt;
            // The server may have closed an idle connection long ago, so its failure says nothing.
            let is_stale = was_idle && failure.is_in_doubt;
            let has_time = is_stale || began.elapsed() < patience.retries;
            if !failure.is_passing() || !has_time || !(patience.waits)(Duration::ZERO) {
                return Err(Failure { is_in_doubt, ..failure });
            }
            if !is_stale {
                std::thread::sleep(Duration::from_millis(STATEMENT_PAUSE_MS));
            }
        }
    }

    fn give_back(&self, connection: Connection, failure: Option<&Failure>) {
        let is_lost =
            |failure: &Failure| failure.is_in_doubt || failure.code == Some(SqlState::READ_ONLY_SQL_TRANSACTION);
        let mut idle = self.idle.lock();
        if failure.is_some_and(is_lost) {
            // The others lead to the same server.
            idle.clear();
        } else if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
    }

    /// Connects to the first host that accepts writes.
    fn connect(&self, patience: &Patience<'_>) -> Result<Connection, Failure> {
        let Database { url, tls, .. } = &self.database;
        let tls = MakeRustlsConnect::new(tls().map_err(Failure::unsent)?);
        let password = self.database.password().map_err(|error| Failure::unsent(error.report()))?;
        let silence = Duration::from_millis(SILENCE_MS_MAX);
        let mut common = tokio_postgres::Config::new();
        common.user(&url.role).password(&*password).dbname(&url.database).application_name("glocal");
        common.ssl_mode(SslMode::Require).target_session_attrs(TargetSessionAttrs::ReadWrite);
        common.keepalives_idle(silence).keepalives_interval(silence).tcp_user_timeout(2 * silence);

        let mut reasons = Vec::new();
        let hosts = url.hosts.iter().enumerate().cycle().skip(self.last_host.load(Ordering::Relaxed));
        for (position, (host, port)) in hosts.take(url.hosts.len()) {
            let waits = |age| age < silence && (patience.waits)(age);
            match Connection::open(common.clone().host(host).port(*port), tls.clone(), &waits) {
                Ok(connection) => {
                    self.last_host.store(position, Ordering::Relaxed);
                    return Ok(connection);
                }
                Err(failure) => reasons.push(format!("{}: {}", show_host(host, *port), failure.text)),
            }
        }
        // The text stays the same in whatever order the hosts were tried.
        reasons.sort();
        Err(Failure::unsent(format!("no connection to the database: {}", reasons.join("; "))))
    }
}

#[derive(Debug)]
struct Connection {
    client: Client,
    /// True if the server has confirmed a commit without its synchronous standby, because somebody has cancelled the wait.
    has_skipped_standby: Arc<AtomicBool>,
    driver: Driver,
}

impl Connection {
    fn open(
        config: &tokio_postgres::Config,
        tls: MakeRustlsConnect,
        waits: &dyn Fn(Duration) -> bool,
    ) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let driver = Driver(Some(runtime.map_err(|error| Failure::unsent(error.to_string()))?));
        let has_skipped_standby = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_skipped_standby);
        let connect = async {
            let (client, mut socket) = config.connect(tls).await?;
            tokio::spawn(async move {
                while let Some(Ok(message)) = poll_fn(|cx| socket.poll_message(cx)).await {
                    if matches!(message, AsyncMessage::Notice(notice) if notice.routine() == Some("SyncRepWaitForLSN"))
                    {
                        flag.store(true, Ordering::Relaxed);
                    }
                }
            });
            Ok(client)
        };
        let client = driver.wait(connect, waits)?;
        Ok(Self { client, has_skipped_standby, driver })
    }

    fn run<T>(
        &self,
        work: impl Future<Output = Result<T, tokio_postgres::Error>>,
        patience: &Patience<'_>,
    ) -> Result<T, Failure> {
        let value = self.driver.wait(work, patience.waits)?;
        if self.has_skipped_standby.load(Ordering::Relaxed) {
            return Err(Failure::in_doubt("the wait for the synchronous standby was cancelled"));
        }
        Ok(value)
    }
}

/// Runtime of one connection. The calling thread serves the socket itself, so a commit needs no further thread.
#[derive(Debug)]
struct Driver(Option<Runtime>);

impl Driver {
    fn wait<T>(
        &self,
        work: impl Future<Output = Result<T, tokio_postgres::Error>>,
        waits: &dyn Fn(Duration) -> bool,
    ) -> Result<T, Failure> {
        let began = Instant::now();
        let watched = async {
            let mut work = pin!(work);
            loop {
                match tokio::time::timeout(Duration::from_millis(STATEMENT_PAUSE_MS), &mut work).await {
                    Ok(result) => return Some(result),
                    Err(_) if waits(began.elapsed()) => {}
                    Err(_) => return None,
                }
            }
        };
        let result = self.0.as_ref().and_then(|runtime| runtime.block_on(watched));
        Ok(result.ok_or_else(|| Failure::in_doubt("the database does not answer"))??)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // An ordinary drop would wait for a look-up of a name, and is forbidden within a task.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
