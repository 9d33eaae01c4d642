//! Pools the connections to PostgreSQL, and retries statements after transient failures. Correctness does not depend on
//! session state, so an external pooler may be placed between the broker and the database.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio_postgres::config::{ChannelBinding, SslMode};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::address::{Database, is_socket, show_host};
use super::connection::{Connection, Login, look_up};
use super::failure::Failure;
use super::schema::{self, Schema};
use super::statement::{self, Call};
use crate::StoreError;
use crate::limits::{IDLE_CONNECTIONS_MAX, SCHEMA_CHECK_MS, STATEMENT_PAUSE_MS};

/// Values of a statement.
pub(super) type Parameters<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// Limits of one call.
pub(super) struct RetryPolicy<'a> {
    /// Time for which failed attempts are retried.
    pub(super) retry_for: Duration,
    /// Called with the age of a statement, and returns false to abandon the statement. Between statements and while
    /// connecting, the age is 0.
    pub(super) should_wait: &'a dyn Fn(Duration) -> bool,
}

impl RetryPolicy<'_> {
    fn is_wanted(&self) -> bool {
        (self.should_wait)(Duration::ZERO)
    }
}

/// Idle connections to one database.
#[derive(Debug)]
pub(crate) struct Pool {
    database: Database,
    idle: Mutex<Vec<Connection>>,
    cache: Arc<Mutex<SharedCache>>,
}

/// Cached host, address and schema, which the pools of one broker share.
#[derive(Debug, Default)]
struct SharedCache {
    /// Position of the host that accepted the last connection.
    host: usize,
    /// Address that accepted the last connection.
    address: Option<SocketAddr>,
    schema: Option<String>,
    /// Time of the last search for the schema. `None` if a statement has failed to find the tables since.
    found_at: Option<Instant>,
    /// Addresses that a test gives each host, before its real ones.
    #[cfg(test)]
    first_addresses: Vec<SocketAddr>,
}

impl Pool {
    pub(super) fn new(database: Database) -> Self {
        Self { database, idle: Mutex::default(), cache: Arc::default() }
    }

    /// Returns a pool with separate connections to the same tables.
    pub(super) fn sibling(&self) -> Self {
        Self { cache: Arc::clone(&self.cache), ..Self::new(self.database.clone()) }
    }

    #[cfg(test)]
    pub(crate) fn add_address(&self, address: SocketAddr) {
        self.cache.lock().first_addresses.push(address);
    }

    /// Calls a function in a separate transaction, in one round trip. The function must be idempotent.
    pub(super) fn call(
        &self,
        call: Call,
        arguments: &Parameters<'_>,
        policy: &RetryPolicy<'_>,
    ) -> Result<Vec<Row>, Failure> {
        let schema = self.schema(policy)?;
        let path = statement::search_path(&schema);
        let last: &Parameters<'_> = &[(&path, Type::TEXT)];
        let result = self.query(&call.text(&schema, arguments.len()), &[arguments, last].concat(), policy);
        if result.as_ref().is_err_and(Failure::is_schema_outdated) {
            self.cache.lock().found_at = None;
        }
        result
    }

    /// Runs a statement without pinned settings. It must store nothing.
    pub(super) fn query(
        &self,
        sql: &str,
        values: &Parameters<'_>,
        policy: &RetryPolicy<'_>,
    ) -> Result<Vec<Row>, Failure> {
        self.run(policy, async |client| client.query_typed(sql, values).await)
    }

    /// Runs several statements as one transaction, with the role's `search_path`.
    pub(super) fn script(&self, sql: &str, policy: &RetryPolicy<'_>) -> Result<(), Failure> {
        let pinned = format!("SELECT {}; {sql}", statement::PINS);
        self.run(policy, async |client| client.batch_execute(&pinned).await)
    }

    /// Returns all schemas with the tables of a cell.
    pub(super) fn schemas(&self, policy: &RetryPolicy<'_>) -> Result<Vec<Schema>, StoreError> {
        self.query(schema::FIND, &[], policy)?.iter().map(Schema::parse).collect()
    }

    /// Returns the quoted schema of this broker's tables.
    pub(super) fn schema(&self, policy: &RetryPolicy<'_>) -> Result<String, Failure> {
        let known = self.cache.lock();
        let is_fresh = known.found_at.is_some_and(|time| time.elapsed() < Duration::from_millis(SCHEMA_CHECK_MS));
        let last = known.schema.clone();
        drop(known);
        if is_fresh && let Some(schema) = &last {
            return Ok(schema.clone());
        }

        let found = self.schemas(policy).and_then(|all| Ok(schema::choose(&all, last.as_deref())?.name.clone()));
        let schema = found.map_err(|error| Failure::unsent(error.report()))?;
        let mut known = self.cache.lock();
        known.schema = Some(schema.clone());
        known.found_at = Some(Instant::now());
        Ok(schema)
    }

    /// Runs `work` on an idle or new connection, and retries it after transient failures as `policy` allows.
    pub(super) fn run<T>(
        &self,
        policy: &RetryPolicy<'_>,
        work: impl AsyncFn(&Client) -> Result<T, tokio_postgres::Error>,
    ) -> Result<T, Failure> {
        let began = Instant::now();
        let mut is_in_doubt = false;
        loop {
            let idle = self.idle.lock().pop();
            let was_idle = idle.is_some();
            let failure = match idle.map_or_else(|| self.connect(policy), Ok) {
                Ok(connection) => {
                    let result = connection.run(work(&connection.client), policy.should_wait);
                    self.return_connection(connection, result.as_ref().err());
                    match result {
                        Ok(value) => return Ok(value),
                        Err(failure) => failure,
                    }
                }
                Err(failure) => failure,
            };
            is_in_doubt |= failure.is_in_doubt;
            // The server may have closed an idle connection long ago, so such a failure is always retried at once.
            let is_stale = was_idle && failure.is_in_doubt;
            let has_time = is_stale || began.elapsed() < policy.retry_for;
            if !failure.is_transient() || !has_time || !policy.is_wanted() {
                return Err(Failure { is_in_doubt, ..failure });
            }
            if !is_stale {
                std::thread::sleep(Duration::from_millis(STATEMENT_PAUSE_MS));
            }
        }
    }

    fn return_connection(&self, connection: Connection, failure: Option<&Failure>) {
        let is_lost =
            |failure: &Failure| failure.is_in_doubt || failure.code == Some(SqlState::READ_ONLY_SQL_TRANSACTION);
        let mut idle = self.idle.lock();
        if failure.is_some_and(is_lost) {
            // The idle connections go to the same server, so they are dropped too.
            idle.clear();
        } else if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
    }

    /// Connects to the first address that accepts writes, beginning with the address that last succeeded.
    fn connect(&self, policy: &RetryPolicy<'_>) -> Result<Connection, Failure> {
        let login = self.login()?;
        let is_wanted = || policy.is_wanted();
        let hosts = &self.database.url.hosts;
        let first = self.cache.lock().host;
        let mut reasons = Vec::new();
        let mut login_code = None;
        for (position, server @ (host, port)) in hosts.iter().enumerate().cycle().skip(first).take(hosts.len()) {
            let name = show_host(host, *port);
            let addresses = self.addresses(host, *port, &is_wanted).unwrap_or_else(|failure| {
                reasons.push(format!("{name}: {}", failure.text));
                Vec::new()
            });
            for address in addresses {
                match Connection::open(&login, server, address, &is_wanted) {
                    Ok(connection) => {
                        let mut known = self.cache.lock();
                        known.host = position;
                        known.address = address;
                        return Ok(connection);
                    }
                    Err(failure) => {
                        let resolved = address.filter(|address| address.to_string() != name);
                        let at = resolved.map(|address| format!(" at {}", address.ip())).unwrap_or_default();
                        reasons.push(format!("{name}{at}: {}", failure.text));
                        login_code = login_code.or(failure.login_code);
                    }
                }
                if !is_wanted() {
                    break;
                }
            }
        }
        // Sorting makes the text independent of the order in which the hosts were tried.
        reasons.sort();
        let text = format!("no connection to the database: {}", reasons.join("; "));
        Err(Failure { login_code, ..Failure::unsent(text) })
    }

    fn login(&self) -> Result<Login, Failure> {
        let Database { url, tls, wording, .. } = &self.database;
        let tls = if url.uses_tls() { Some(MakeRustlsConnect::new(tls().map_err(Failure::unsent)?)) } else { None };
        let mut config = tokio_postgres::Config::new();
        config.user(&url.role).dbname(&url.database).application_name("glocal").ssl_mode(SslMode::Require);
        if let Some(password) = self.database.password().map_err(|error| Failure::unsent(error.report()))? {
            config.password(&*password);
        }
        if let Some(options) = url.guest.as_ref().and_then(|guest| guest.options.as_ref()) {
            config.options(options);
        }
        if let Some(name) = url.guest.as_ref().and_then(|guest| guest.application_name.as_ref()) {
            config.application_name(name);
        }
        if url.binds_channel {
            config.channel_binding(ChannelBinding::Require);
        }
        Ok(Login { config, tls, wording })
    }

    /// Returns the addresses to try. A Unix socket is one attempt without an address.
    fn addresses(
        &self,
        host: &str,
        port: u16,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Vec<Option<SocketAddr>>, Failure> {
        if is_socket(host) {
            return Ok(vec![None]);
        }
        let mut addresses = look_up(host, port, is_wanted)?;
        let known = self.cache.lock();
        #[cfg(test)]
        addresses.splice(..0, known.first_addresses.iter().copied());
        addresses.sort_by_key(|address| Some(*address) != known.address);
        Ok(addresses.into_iter().map(Some).collect())
    }
}
