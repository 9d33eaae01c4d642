//! Classifies the errors of PostgreSQL. Some errors show that the database currently accepts no rows at all. No single
//! error proves that a row is at fault.

use glocal_core::jetstream::forward::{Cause, Note, Sqlstate};
use glocal_store::SessionError;
use tokio_postgres::error::{DbError, SqlState};

use crate::host::Problem;

/// Reason why a statement has failed.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) scope: Scope,
    /// Description for the forward's log only, because it may quote a row.
    pub(super) problem: Problem,
    /// Summary for the stream's store, which shows it to the operator.
    pub(super) note: Note,
}

/// Extent of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Every row would fail.
    Database,
    /// Other rows may succeed.
    Unknown,
    /// No partition accepts the row.
    Partition,
}

/// Part of the server that has raised an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ErrorOrigin {
    Statement,
    /// A trigger, a function or a row security policy. It may run for some rows only.
    UserCode,
    /// `RAISE`, which can have any code.
    Raise,
}

impl Failure {
    pub(super) fn of_database(cause: Cause, problem: Problem) -> Self {
        Self { scope: Scope::Database, problem, note: cause.into() }
    }

    pub(super) fn of_table(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::of_database(Cause::Table, Problem::new(cause, hint))
    }

    /// Classifies an error response of the server.
    fn of_server_error(answer: &DbError) -> Self {
        let code = answer.code();
        // The name of the server's routine distinguishes errors that share a code, and does not depend on the locale.
        let raiser = match answer.routine() {
            Some("exec_stmt_raise") => ErrorOrigin::Raise,
            Some("ExecWithCheckOptions") => ErrorOrigin::UserCode,
            _ if answer.where_().is_some() => ErrorOrigin::UserCode,
            _ => ErrorOrigin::Statement,
        };
        let cause = cause_of(code, raiser);
        let (scope, hint) = match cause {
            Cause::Refused if answer.routine() == Some("ExecFindPartition") => {
                (Scope::Partition, Some("add a partition for the present time, or a DEFAULT one"))
            }
            Cause::Refused if raiser == ErrorOrigin::Statement => (Scope::Unknown, advice(code)),
            Cause::Refused => (Scope::Unknown, None),
            _ => (Scope::Database, advice(code)),
        };
        // The error's detail is omitted, because it contains the row with its payload.
        let text = format!("{} (SQLSTATE {})", answer.message(), code.code());
        let problem = Problem { hint: hint.map(str::to_owned), ..Problem::plain(text) };
        Self { scope, problem, note: Note { cause, sqlstate: Sqlstate::parse(code.code()) } }
    }
}

impl From<SessionError> for Failure {
    fn from(error: SessionError) -> Self {
        let note = match &error {
            SessionError::Refused(answer) => return Self::of_server_error(answer),
            SessionError::Unanswered(_) => Cause::Unreachable.into(),
            SessionError::NotAdmitted(_, code) => {
                // At a login, no statement has run, so neither the table nor a row can be the cause.
                let cause = match cause_of(code, ErrorOrigin::Statement) {
                    Cause::Table | Cause::Refused => Cause::Login,
                    cause => cause,
                };
                Note { cause, sqlstate: Sqlstate::parse(code.code()) }
            }
        };
        Self { scope: Scope::Database, problem: Problem::of(&error), note }
    }
}

/// Returns [`Cause::Refused`] unless the error shows that the database is unreachable, full, locked or read-only, or
/// that a privilege or a column is missing.
fn cause_of(code: &SqlState, raiser: ErrorOrigin) -> Cause {
    let blocked = [SqlState::READ_ONLY_SQL_TRANSACTION, SqlState::LOCK_NOT_AVAILABLE, SqlState::QUERY_CANCELED];
    // The first two characters of a SQLSTATE are its class.
    match code.code().get(..2) {
        _ if raiser == ErrorOrigin::Raise => Cause::Refused,
        _ if blocked.contains(code) => Cause::Unwritable,
        // Connection exception; operator intervention.
        Some("08" | "57") => Cause::Unreachable,
        // Deadlock or serialization failure; insufficient resources; I/O error.
        Some("40" | "53" | "58") => Cause::Unwritable,
        // Invalid schema; missing object or privilege.
        Some("3F" | "42") if raiser == ErrorOrigin::Statement => Cause::Table,
        _ => Cause::Refused,
    }
}

/// Returns a hint for the user, if the error code has a known remedy.
fn advice(code: &SqlState) -> Option<&'static str> {
    Some(match *code {
        SqlState::DISK_FULL => "make room on the database's disk; the messages wait in their stream",
        SqlState::READ_ONLY_SQL_TRANSACTION => "it is a standby, or default_transaction_read_only is on",
        SqlState::INSUFFICIENT_PRIVILEGE | SqlState::INVALID_SCHEMA_NAME => {
            "the role needs INSERT on the table glocal_messages; to make that, it needs CREATE in the first schema of its \
             search_path, as the OWNER of the database has; \
             ?options=-csearch_path%3DNAME in the URL chooses another schema"
        }
        SqlState::LOCK_NOT_AVAILABLE => {
            "another session holds a lock, or its commit waits for a synchronous standby; pg_stat_activity shows it"
        }
        SqlState::QUERY_CANCELED => "behind a pooler or proxy, the role needs statement_timeout = 0",
        SqlState::UNDEFINED_COLUMN | SqlState::DATATYPE_MISMATCH | SqlState::NOT_NULL_VIOLATION => {
            "the table needs the columns that the manual lists, and each further column needs a default"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_rows_are_tried_unless_the_error_concerns_all() {
        let tries_others = |code, raiser| cause_of(&SqlState::from_code(code), raiser) == Cause::Refused;
        for code in ["22P02", "2200H", "23502", "23514", "23503", "54000", "21000", "XX000"] {
            assert!(tries_others(code, ErrorOrigin::Statement), "{code}");
        }
        for code in ["53100", "53200", "25006", "40P01", "55P03", "57P01", "08006"] {
            assert!(!tries_others(code, ErrorOrigin::UserCode) && tries_others(code, ErrorOrigin::Raise), "{code}");
        }
        for code in ["42501", "42P01", "42703"] {
            assert!(!tries_others(code, ErrorOrigin::Statement) && tries_others(code, ErrorOrigin::UserCode), "{code}");
        }
    }
}
