//! Runs SQL statements for a process other than a broker, such as a forward. Its connections are opened and verified
//! like those of a cell.

use std::time::Duration;

use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::{Client, Row};

use super::address::Database;
use super::failure::Failure;
use super::pool::{Parameters, Pool, RetryPolicy};

/// Timeout for the response to a statement. TCP keepalives detect a dead host much sooner.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(120);

/// Connection to the database host that accepts writes. The connection is opened when a statement needs it.
///
/// Each call blocks its thread, and is one transaction. Statements must be idempotent, because they may be retried.
#[derive(Debug)]
pub struct Session(Pool);

/// Reason why a statement of a [`Session`] has no result.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SessionError {
    /// Connecting failed, or the server did not respond. The text includes advice for the operator.
    #[error("{0}")]
    Unanswered(String),
    /// A server has refused the connection with this code. The text includes advice for the operator.
    #[error("{0}")]
    NotAdmitted(String, SqlState),
    /// The server has responded with an error.
    #[error("{}", .0.message())]
    Refused(Box<DbError>),
}

impl Session {
    /// Returns a session, without I/O.
    #[must_use]
    pub fn new(database: Database) -> Self {
        Self(Pool::new(database))
    }

    /// Runs one statement, and returns its rows.
    ///
    /// # Errors
    /// [`SessionError`].
    pub fn query(&self, sql: &str, values: &Parameters<'_>) -> Result<Vec<Row>, SessionError> {
        self.run(async |client| client.query_typed(sql, values).await)
    }

    /// Runs one statement, and returns the number of rows that it has changed.
    ///
    /// # Errors
    /// [`SessionError`]. The statement may still have taken effect.
    pub fn execute(&self, sql: &str, values: &Parameters<'_>) -> Result<u64, SessionError> {
        self.run(async |client| client.execute_typed(sql, values).await)
    }

    /// Runs several statements.
    ///
    /// # Errors
    /// [`SessionError`].
    pub fn script(&self, sql: &str) -> Result<(), SessionError> {
        self.run(async |client| client.batch_execute(sql).await)
    }

    fn run<T>(&self, work: impl AsyncFn(&Client) -> Result<T, tokio_postgres::Error>) -> Result<T, SessionError> {
        let policy = RetryPolicy { retry_for: Duration::ZERO, should_wait: &|age| age < STATEMENT_TIMEOUT };
        self.0.run(&policy, work).map_err(|Failure { text, server_error, login_code, .. }| {
            match (server_error, login_code) {
                (Some(server_error), _) => SessionError::Refused(server_error),
                (None, Some(code)) => SessionError::NotAdmitted(text, code),
                (None, None) => SessionError::Unanswered(text),
            }
        })
    }
}
