//! Classifies the errors of PostgreSQL. Only a fault of the row itself lets a forward go on without it. After every other error, it waits.

use glocal_store::SessionError;
use tokio_postgres::error::SqlState;

use crate::host::Problem;

/// Reason why a statement has failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// The table refuses one of the rows, and would take others.
    Row(String),
    Database(Problem),
}

impl Failure {
    pub(super) fn database(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Database(Problem::new(cause, hint))
    }

    pub(super) fn into_problem(self) -> Problem {
        match self {
            Self::Row(cause) => Problem::plain(cause),
            Self::Database(problem) => problem,
        }
    }
}

impl From<SessionError> for Failure {
    fn from(error: SessionError) -> Self {
        let SessionError::Refused(answer) = error else { return Self::Database(Problem::of(&error)) };
        // The detail is left out, because it has the row with its payload.
        let cause = answer.message().to_owned();
        if is_of_row(answer.code(), answer.column()) {
            return Self::Row(cause);
        }
        Self::Database(Problem { cause, hint: advice(answer.code()).map(str::to_owned), is_usage: false })
    }
}

/// Returns true if no partition takes a row. A constraint has the same code, so the server's function tells them apart.
pub(super) fn lacks_partition(error: &SessionError) -> bool {
    matches!(error, SessionError::Refused(answer) if answer.routine() == Some("ExecFindPartition"))
}

/// Returns true for an error that the constraints, indexes and triggers of a user raise for some values.
fn is_of_row(code: &SqlState, column: Option<&str>) -> bool {
    // Any other column without a value was added by the user, and fails every row.
    if *code == SqlState::NOT_NULL_VIOLATION {
        return matches!(column, Some("site" | "sender" | "headers"));
    }
    // These are the classes of wrong data, of constraints, of limits such as the size of an index entry, and of RAISE.
    ["22", "23", "54", "P0"].iter().any(|class| code.code().starts_with(class))
}

fn advice(code: &SqlState) -> Option<&'static str> {
    Some(match *code {
        SqlState::DISK_FULL => "make room on the database's disk; the messages wait in their stream",
        SqlState::READ_ONLY_SQL_TRANSACTION => "it is a standby, or default_transaction_read_only is on",
        SqlState::INSUFFICIENT_PRIVILEGE | SqlState::INVALID_SCHEMA_NAME => {
            "the role needs INSERT on the table glocal_messages; to make that, it needs CREATE in the first schema of its \
             search_path, as the OWNER of the database has"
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
    fn only_faults_of_a_row_let_the_forward_go_on() {
        for code in ["22P02", "23514", "23503", "23505", "54000", "54001", "P0001"] {
            assert!(is_of_row(&SqlState::from_code(code), None), "{code}");
        }
        for code in ["53100", "53200", "25006", "42501", "42P01", "42703", "40P01", "55P03", "57P01", "08006", "XX001"]
        {
            assert!(!is_of_row(&SqlState::from_code(code), None), "{code}");
        }
        assert!(is_of_row(&SqlState::NOT_NULL_VIOLATION, Some("sender")));
        assert!(!is_of_row(&SqlState::NOT_NULL_VIOLATION, Some("customer")));
    }
}
