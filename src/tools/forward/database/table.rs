//! The table of a forward: finds or creates it, and inserts into it. Each call blocks its thread.
//!
//! A user may have created the table, for example with partitions, or for a role that may only insert. The system
//! catalogue therefore determines how duplicates are detected. No statement depends on session state, so a connection
//! pooler can be used.

use std::sync::Arc;

use glocal_client::Pulled;
use glocal_core::jetstream::forward::Cause;
use glocal_store::{Session, SessionError};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::failure::{Failure, Scope};
use super::rows::{COLUMNS, Rows};
use super::view;
use crate::consumer::History;
use crate::host::Problem;

pub(super) const TABLE: &str = "glocal_messages";

/// Settings for each transaction, which override those of the role and the database. The commit waits for the disk and
/// for a synchronous standby. Warnings are enabled, because a warning is the only sign that this wait was cancelled.
const TRANSACTION_SETTINGS: &str = "pg_catalog.concat(\
    pg_catalog.set_config('synchronous_commit', \
      CASE pg_catalog.current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true), \
    pg_catalog.set_config('client_min_messages', 'warning', true), \
    pg_catalog.set_config('lock_timeout', '4s', true))";

/// Query for the schemas of the role's `search_path` in their order, each with true if it has the table.
const SEARCH_PATH: &str = "\
    SELECT pg_catalog.quote_ident(name), pg_catalog.to_regclass(pg_catalog.format('%I.glocal_messages', name)) IS NOT NULL \
    FROM pg_catalog.unnest(pg_catalog.current_schemas(false)) WITH ORDINALITY AS schemas (name, place) ORDER BY place";

/// Query for the [`Facts`]. A unique index detects duplicates if it includes `id`, and its other columns are all
/// determined by the message's identity.
const FACTS_QUERY: &str = "\
    WITH own AS (SELECT pg_catalog.to_regclass($1) AS oid), \
    keys AS (\
      SELECT pg_catalog.string_agg(pg_catalog.quote_ident(attname), ', ') AS columns, \
        pg_catalog.bool_or(attname = 'id') AND pg_catalog.bool_and(attname IN ('id', 'time', 'time_ns', 'stream', 'seq') \
          AND indisunique AND indisvalid AND indimmediate AND indpred IS NULL AND indexprs IS NULL) AS is_identity, \
        pg_catalog.bool_and(pg_catalog.has_column_privilege(attrelid, attnum, 'SELECT')) AS is_readable \
      FROM own JOIN pg_catalog.pg_index ON indrelid = own.oid AND (indisunique OR indisexclusion) \
        LEFT JOIN pg_catalog.pg_attribute ON attrelid = indrelid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1]) \
      GROUP BY indexrelid) \
    SELECT pg_catalog.current_setting('server_encoding'), own.oid IS NOT NULL, pg_catalog.row_security_active(own.oid::oid) IS TRUE, \
      EXISTS (SELECT FROM pg_catalog.pg_class WHERE relpersistence <> 'p' \
        AND (oid = own.oid OR oid IN (SELECT relid FROM pg_catalog.pg_partition_tree(own.oid)))), \
      (SELECT pg_catalog.min(columns) FROM keys WHERE is_identity), \
      (SELECT pg_catalog.min(columns) FROM keys WHERE is_identity AND is_readable), \
      EXISTS (SELECT FROM keys WHERE is_identity IS NOT TRUE) \
    FROM own";

/// A table that is ready for inserts.
pub(super) struct Table {
    session: Arc<Session>,
    /// Text of the insert.
    insert: String,
    /// Text of the query for the rows of a batch that the table lacks; `None` if the role cannot see all keys.
    find_missing: Option<String>,
    /// True if [`Self::open`] created the table.
    pub(super) is_new: bool,
    /// The table's schema, as an SQL identifier.
    pub(super) schema: String,
    /// Warnings about the table's view.
    pub(super) warnings: Vec<String>,
}

/// Result of a committed batch.
pub(super) struct Inserted {
    /// Number of rows that the table did not have yet.
    pub(super) added: u64,
    /// Positions of the rows that a trigger or a rule has discarded.
    pub(super) discarded: Vec<usize>,
    /// Latest time of a row, in nanoseconds.
    pub(super) newest_ns: u64,
}

/// State of the database, as the role sees it.
#[derive(Debug, Default)]
struct Facts {
    encoding: String,
    has_table: bool,
    /// True if policies apply to the role.
    has_row_security: bool,
    /// True if a crash would empty the table, or a partition.
    is_unlogged: bool,
    /// Columns of an index that detects duplicates.
    key: Option<String>,
    /// Columns of an index that detects duplicates, if the role may read them. Only then can an insert name them.
    readable_key: Option<String>,
    /// True if another index can reject rows that are not duplicates.
    has_other_keys: bool,
}

impl Table {
    /// Finds and checks the table. Creates the table and the view if they are missing.
    pub(super) fn open(session: Arc<Session>, history: &History) -> Result<Self, Failure> {
        let path = session.query(SEARCH_PATH, &[])?;
        let path: Vec<_> = path.iter().filter_map(|row| row.try_get(0).ok().zip(row.try_get(1).ok())).collect();
        let schema = choose_schema(&path, history).ok_or_else(|| {
            Failure::of_table(
                "the role's search_path has no schema that it may use",
                "create one, or grant USAGE on it",
            )
        })?;
        let name = table_in(schema);
        let mut facts = Facts::read(&session, &name)?;
        facts.check_encoding()?;
        let is_new = !facts.has_table;
        if is_new {
            session.script(&format!(
                "SELECT {TRANSACTION_SETTINGS}; {}",
                include_str!("table.sql").replace(TABLE, &name)
            ))?;
            facts = Facts::read(&session, &name)?;
        }
        let table = Self::prepare(session, schema.to_owned(), &facts)?;
        Ok(Self { is_new, warnings: view::ensure(&table.session, &name), ..table })
    }

    /// Checks the table again after a failure. Creates nothing, and never falls back to the table of another schema.
    pub(super) fn reopen(session: Arc<Session>, schema: String) -> Result<Self, Failure> {
        let facts = Facts::read(&session, &table_in(&schema))?;
        facts.check_encoding()?;
        Self::prepare(session, schema, &facts)
    }

    /// Builds the statements for the table, and checks that the role can run the insert.
    fn prepare(session: Arc<Session>, schema: String, facts: &Facts) -> Result<Self, Failure> {
        let name = table_in(&schema);
        let insert = facts.insert_statement(&name)?;
        // Waiting for the lock has a timeout, so that inserts from successive attempts do not pile up on a locked
        // table.
        session.script(&format!("SELECT {TRANSACTION_SETTINGS}; LOCK TABLE ONLY {name} IN ROW EXCLUSIVE MODE"))?;
        // An insert of no rows detects a missing column or privilege before the first message.
        session.execute(&insert, &Rows::default().values())?;
        Ok(Self {
            session,
            insert,
            find_missing: facts.missing_rows_query(&name),
            schema,
            is_new: false,
            warnings: Vec::new(),
        })
    }

    /// Commits a batch.
    pub(super) fn insert(&self, batch: &[Pulled]) -> Result<Inserted, Failure> {
        let rows = Rows::of(batch).ok_or_else(|| Failure {
            scope: Scope::Unknown,
            problem: Problem::plain("its delivery has no time"),
            note: Cause::Refused.into(),
        })?;
        let added = self.session.execute(&self.insert, &rows.values())?;
        if added == 0 {
            self.await_standby().map_err(|failure| Failure { scope: Scope::Database, ..failure })?;
        }
        let not_added = (batch.len() as u64).saturating_sub(added);
        let discarded = if not_added > 0 { self.discarded(&rows, not_added)? } else { Vec::new() };
        Ok(Inserted { added, discarded, newest_ns: rows.newest_ns() })
    }

    /// Returns the positions of the rows that the insert has not added, although they are not duplicates.
    fn discarded(&self, rows: &Rows<'_>, not_added: u64) -> Result<Vec<usize>, Failure> {
        let Some(query) = &self.find_missing else { return Ok(Vec::new()) };
        let missing = self.session.query(query, &rows.values());
        let missing = missing.map_err(|error| Failure { scope: Scope::Database, ..Failure::from(error) })?;
        // A trigger that changes the key hides rows that were added.
        if missing.len() as u64 > not_added {
            return Ok(Vec::new());
        }
        Ok(missing.iter().filter_map(|row| usize::try_from(row.try_get::<_, i64>(0).ok()?).ok()).collect())
    }

    /// Waits until a synchronous standby has all earlier commits. A batch of only duplicates writes nothing, so its
    /// commit does not wait. But its rows may come from an earlier commit whose wait was interrupted.
    fn await_standby(&self) -> Result<(), Failure> {
        let write = format!(
            "SELECT {TRANSACTION_SETTINGS}, pg_catalog.pg_logical_emit_message(true, 'glocal', ''::text) \
             WHERE pg_catalog.current_setting('synchronous_standby_names') <> ''"
        );
        match self.session.execute(&write, &[]) {
            // Some hosting providers do not allow this function.
            Err(SessionError::Refused(answer)) if *answer.code() == SqlState::INSUFFICIENT_PRIVILEGE => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }
}

/// Returns the qualified name of the table. `schema` is an identifier that the server has quoted.
pub(crate) fn table_in(schema: &str) -> String {
    format!("{schema}.{TABLE}")
}

/// Chooses a schema among the rows of [`SEARCH_PATH`]. A new forward takes the first schema, because a table in a later
/// one may belong to another user. A forward that has run before keeps its table.
fn choose_schema<'p>(path: &[(&'p str, bool)], history: &History) -> Option<&'p str> {
    let recorded = path.iter().find(|(schema, _)| history.schema.as_deref() == Some(*schema));
    let visible = path.iter().find(|(_, has_table)| *has_table && history.is_used);
    recorded.or(visible).or(path.first()).map(|(schema, _)| *schema)
}

impl Facts {
    fn read(session: &Session, name: &str) -> Result<Self, Failure> {
        let rows = session.query(FACTS_QUERY, &[(&name, Type::TEXT)])?;
        let parse = |row: &tokio_postgres::Row| {
            Some(Self {
                encoding: row.try_get(0).ok()?,
                has_table: row.try_get(1).ok()?,
                has_row_security: row.try_get(2).ok()?,
                is_unlogged: row.try_get(3).ok()?,
                key: row.try_get(4).ok()?,
                readable_key: row.try_get(5).ok()?,
                has_other_keys: row.try_get(6).ok()?,
            })
        };
        rows.first()
            .and_then(parse)
            .ok_or_else(|| Failure::of_database(Cause::Table, Problem::plain("its catalogue has an unknown form")))
    }

    fn check_encoding(&self) -> Result<(), Failure> {
        // SQL_ASCII stores any bytes unchanged.
        if matches!(self.encoding.as_str(), "UTF8" | "SQL_ASCII") {
            return Ok(());
        }
        Err(Failure::of_table(
            format!("its encoding {} cannot hold every subject", self.encoding),
            "use a database of CREATE DATABASE … TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'",
        ))
    }

    /// Returns the statement that inserts a batch. Fails if the table would lose or duplicate messages.
    fn insert_statement(&self, name: &str) -> Result<String, Failure> {
        if !self.has_table {
            let hint = "finish its restore, or start the command again to get an empty one";
            return Err(Failure::of_table(format!("its table {TABLE} is gone"), hint));
        }
        if self.is_unlogged {
            let hint = "run ALTER TABLE … SET LOGGED for it and its partitions";
            return Err(Failure::of_table(format!("its table {TABLE} is unlogged, so a crash would empty it"), hint));
        }
        // Without a conflict target, `DO NOTHING` would also drop rows that violate another unique index. The target is
        // therefore omitted only if there is no such index.
        let conflict = match (&self.readable_key, &self.key) {
            // With a named key, each new row would also have to pass the policies for SELECT.
            (Some(_), _) if self.has_row_security && !self.has_other_keys => String::new(),
            (Some(key), _) => format!("({key})"),
            (None, Some(_)) if !self.has_other_keys => String::new(),
            (None, Some(key)) => {
                let cause = format!("its table {TABLE} has further unique indexes, and the role may not read the key");
                return Err(Failure::of_table(cause, format!("run GRANT SELECT ({key}) ON {name} TO the role")));
            }
            (None, None) => {
                let hint = format!("run ALTER TABLE {name} ADD PRIMARY KEY (time, id)");
                return Err(Failure::of_table(format!("its table {TABLE} has no key that finds repeats"), hint));
            }
        };
        let arrays = unnested_parameters();
        Ok(format!(
            "INSERT INTO {name} ({COLUMNS}) SELECT {arrays} WHERE (SELECT {TRANSACTION_SETTINGS}) IS NOT NULL ON CONFLICT {conflict} DO NOTHING"
        ))
    }

    /// Returns the query for the positions of the rows of a batch whose keys the table lacks.
    fn missing_rows_query(&self, name: &str) -> Option<String> {
        if self.has_row_security {
            return None;
        }
        let key = self.readable_key.as_ref()?;
        Some(format!(
            "SELECT place - 1 FROM ROWS FROM ({}) WITH ORDINALITY AS batch ({COLUMNS}, place) \
             LEFT JOIN (SELECT {key}, true AS is_stored FROM {name}) AS kept USING ({key}) WHERE is_stored IS NULL",
            unnested_parameters()
        ))
    }
}

/// Returns one call of `unnest` for the array of each column.
fn unnested_parameters() -> String {
    let calls: Vec<_> =
        (1..=COLUMNS.split(',').count()).map(|number| format!("pg_catalog.unnest(${number})")).collect();
    calls.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_insert_drops_nothing_but_repeats() {
        let insert = |has_key: bool, is_readable: bool, has_other_keys| {
            let key = has_key.then(|| "id".to_owned());
            let readable_key = key.clone().filter(|_| is_readable);
            let insert = Facts { has_table: true, key, readable_key, has_other_keys, ..Facts::default() }
                .insert_statement(TABLE);
            insert.ok().map(|text| text.split_once("ON CONFLICT").unwrap().1.trim().to_owned())
        };
        assert_eq!(insert(true, true, true).as_deref(), Some("(id) DO NOTHING"));
        assert_eq!(insert(true, false, false).as_deref(), Some("DO NOTHING"));
        assert_eq!(insert(true, false, true), None);
        assert_eq!(insert(false, false, false), None);
    }

    #[test]
    fn a_new_forward_takes_the_first_schema_and_an_existing_one_keeps_its_table() {
        let path = [("own", false), ("team", true), ("public", true)];
        for (is_used, recorded, chosen) in [
            (false, None, "own"),
            (true, None, "team"),
            (true, Some("public"), "public"),
            (true, Some("own"), "own"),
            (true, Some("x; DROP"), "team"),
        ] {
            assert_eq!(choose_schema(&path, &History { is_used, schema: recorded.map(str::to_owned) }), Some(chosen));
        }
    }

    #[test]
    fn the_manual_has_the_table() {
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/start/sql.md")).unwrap();
        assert!(page.contains(include_str!("table.sql").trim_end()));
    }
}
