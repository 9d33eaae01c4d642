//! Builds the SQL statements that call the store's functions in PostgreSQL, with the session settings that they pin.
//!
//! A role, a database or another client of a pooler can change any setting of a session. So each statement *pins* the
//! settings on which safety depends, by setting them for its own transaction. They stay in effect until the commit has
//! waited for the standby.

/// Calls of `set_config` for every transaction.
///
/// - `client_min_messages`: the only sign of a cancelled wait for the standby is a warning.
/// - `synchronous_commit`: `local` does not wait for the standby, and `remote_write` not for its disk. The functions
///   refuse `off`.
/// - `exit_on_error`: an error that ends the session would leave the outcome in doubt.
/// - `enable_indexscan`: the functions forbid all other scans.
pub(super) const PINS: &str = "pg_catalog.set_config('client_min_messages', 'warning', true), \
     pg_catalog.set_config('synchronous_commit', CASE pg_catalog.current_setting('synchronous_commit') \
       WHEN 'off' THEN 'off' WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true), \
     pg_catalog.set_config('exit_on_error', 'off', true), \
     pg_catalog.set_config('enable_indexscan', 'on', true)";

/// First statement of a connection. Its parameters are the address and the port that were dialled. Its result is `on`
/// if the server accepts no writes.
///
/// The statement also changes the session settings that a statement cannot change for itself. None of them can lose a
/// commit, but each can make every long checkpoint fail. Behind a pooler, the server has another address or port.
/// Nothing is set in that case, because the session is shared with other clients.
pub(super) const GREETING: &str = "SELECT pg_catalog.current_setting('transaction_read_only'), \
     CASE WHEN pg_catalog.inet_server_addr() = $1 AND pg_catalog.inet_server_port() = $2 THEN pg_catalog.concat(\
       pg_catalog.set_config('statement_timeout', '0', false), \
       pg_catalog.set_config('default_transaction_isolation', 'read committed', false), \
       pg_catalog.set_config('jit', 'off', false)) END";

/// Call of a function of `schema.sql`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    /// Name of the function.
    pub(super) function: &'static str,
    /// Columns of the result.
    pub(super) columns: &'static str,
}

impl Call {
    /// Returns the call of a function without a result.
    pub(super) const fn to(function: &'static str) -> Self {
        Self { function, columns: "true" }
    }

    /// Returns the statement for a quoted schema. Its parameters are the arguments of the function, and then the
    /// [`search_path`].
    pub(super) fn text(self, schema: &str, arguments: usize) -> String {
        let Self { function, columns } = self;
        let numbers: Vec<_> = (1..=arguments).map(|number| format!("${number}")).collect();
        // The reference to `pinned` makes the settings come first, and `OFFSET 0` keeps the planner from changing that.
        format!(
            "SELECT result.* FROM pg_catalog.concat({PINS}, pg_catalog.set_config('search_path', ${path}, true)) AS pinned, \
             LATERAL (SELECT {columns} FROM {schema}.{function}({numbers}) WHERE pinned IS NOT NULL OFFSET 0) AS result",
            path = arguments + 1,
            numbers = numbers.join(", "),
        )
    }
}

/// Returns the path with which the functions find their own tables, and no others.
pub(super) fn search_path(schema: &str) -> String {
    format!("pg_catalog, {schema}, pg_temp")
}
