//! Classifies the failures of PostgreSQL statements and connections, and adds advice for the operator to their
//! messages.

use glocal_stream::store::error_chain;
use tokio_postgres::Row;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::types::FromSql;

use super::wording::SettingNames;
use crate::StoreError;

/// SQLSTATE with which the cell's functions refuse an outdated fencing token.
const DEPOSED_CODE: &str = "GL001";
/// SQLSTATE class of connection exceptions.
const CONNECTION_CLASS: &str = "08";
/// SQLSTATE class of transactions that were rolled back because of a conflict.
const ROLLBACK_CLASS: &str = "40";
/// SQLSTATE class of operator interventions, such as a shutdown.
const INTERVENTION_CLASS: &str = "57";

/// Reason why a statement has no result.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) text: String,
    /// Code of the server's error.
    pub(super) code: Option<SqlState>,
    /// The server's error itself.
    pub(super) server_error: Option<Box<DbError>>,
    /// Code with which a server has refused the connection. It does not affect retries.
    pub(super) login_code: Option<SqlState>,
    /// True if the statement may have had its effect, or may still have it.
    pub(super) is_in_doubt: bool,
}

impl Failure {
    /// Returns a failure that happened before the statement was sent.
    pub(super) const fn unsent(text: String) -> Self {
        Self { text, code: None, server_error: None, login_code: None, is_in_doubt: false }
    }

    /// Returns a failure after which the statement's outcome is unknown.
    pub(super) fn in_doubt(text: &str) -> Self {
        Self { text: text.to_owned(), code: None, server_error: None, login_code: None, is_in_doubt: true }
    }

    /// Returns true if the term of the statement is over, or if the database has lost commits.
    pub(super) fn is_deposed(&self) -> bool {
        self.code.as_ref().is_some_and(|code| code.code() == DEPOSED_CODE)
    }

    /// Returns true if the tables or functions are not in their schema any more.
    pub(super) fn is_schema_outdated(&self) -> bool {
        let codes = [SqlState::UNDEFINED_FUNCTION, SqlState::UNDEFINED_TABLE, SqlState::INVALID_SCHEMA_NAME];
        self.code.as_ref().is_some_and(|code| codes.contains(code))
    }

    /// Returns true if the same statement may succeed on another connection.
    pub(super) fn is_transient(&self) -> bool {
        let Some(code) = &self.code else { return true };
        [CONNECTION_CLASS, ROLLBACK_CLASS, INTERVENTION_CLASS].iter().any(|class| code.code().starts_with(class))
            || [SqlState::LOCK_NOT_AVAILABLE, SqlState::READ_ONLY_SQL_TRANSACTION].contains(code)
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(server_error) = error.as_db_error() else { return Self::in_doubt(&error_chain(&error)) };
        // A server that closes the session may have committed. A pooler reports a lost server as a connection
        // exception.
        let is_rolled_back = server_error.parsed_severity() == Some(Severity::Error)
            && !server_error.code().code().starts_with(CONNECTION_CLASS);
        Self {
            text: explain(server_error),
            code: Some(server_error.code().clone()),
            server_error: Some(Box::new(server_error.clone())),
            login_code: None,
            is_in_doubt: !is_rolled_back,
        }
    }
}

impl From<Failure> for StoreError {
    fn from(failure: Failure) -> Self {
        Self::Postgres(failure.text)
    }
}

/// Returns the server's message, with advice for the operator.
fn explain(error: &DbError) -> String {
    let advice = match *error.code() {
        SqlState::UNDEFINED_FUNCTION | SqlState::UNDEFINED_TABLE => {
            "; the tables and functions of the cell are incomplete, so a restore is running or was not completed"
        }
        SqlState::INSUFFICIENT_PRIVILEGE | SqlState::INVALID_SCHEMA_NAME => {
            "; all brokers must use one role, which may create tables: make it the OWNER of the database"
        }
        SqlState::LOCK_NOT_AVAILABLE => "; a commit may be waiting for the disk, or for a synchronous standby",
        SqlState::QUERY_CANCELED => "; behind a pooler or proxy, the role needs statement_timeout = 0",
        // The routine `exec_stmt_raise` means that one of the cell's functions has raised this error on purpose.
        SqlState::T_R_SERIALIZATION_FAILURE if error.routine() != Some("exec_stmt_raise") => {
            "; behind a pooler or proxy, the role needs default_transaction_isolation = 'read committed'"
        }
        _ => "",
    };
    format!("{}{advice}", error.message())
}

/// Returns the server's message with advice for the operator, or `None` unless the error is a refused login.
pub(super) fn explain_login(error: &DbError, wording: &SettingNames, has_tls: bool) -> Option<String> {
    let SettingNames { url, password_file, certificate, key_file, .. } = wording;
    let advice = match *error.code() {
        SqlState::INVALID_PASSWORD => format!("check the role in {url}, and the content of {password_file}"),
        // Several causes share this code. The name of the server's routine distinguishes them in every locale.
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION => match error.routine() {
            Some("InitializeSessionUserId") => format!("the role in {url} must exist, and needs LOGIN"),
            _ if !has_tls => {
                "the role needs a 'local' or 'host' line in pg_hba.conf; 'peer' needs a system user of the role's name"
                    .to_owned()
            }
            Some("auth_failed") => {
                "check pg_hba.conf; a client certificate needs the role as its common name".to_owned()
            }
            _ => format!(
                "the role needs a 'hostssl' line in pg_hba.conf; if that asks for a client certificate, set {certificate} and \
                 {key_file}"
            ),
        },
        SqlState::INVALID_CATALOG_NAME => format!("check {url}, or run CREATE DATABASE with the role as its OWNER"),
        SqlState::INSUFFICIENT_PRIVILEGE => {
            "the role needs the right CONNECT: make it the OWNER of the database".to_owned()
        }
        _ => return None,
    };
    Some(format!("{}; {advice}", error.message()))
}

/// Returns a column of a result.
pub(super) fn column<'r, T: FromSql<'r>>(row: &'r Row, position: usize) -> Result<T, StoreError> {
    row.try_get(position).map_err(|error| StoreError::Postgres(format!("unexpected answer: {}", error_chain(&error))))
}

/// Returns a column of the type `bigint`.
pub(super) fn number(row: &Row, position: usize) -> Result<u64, StoreError> {
    column(row, position).map(i64::cast_unsigned)
}
