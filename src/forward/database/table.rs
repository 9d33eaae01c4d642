//! The table of a forward: finds or makes it, and inserts into it. Each call blocks its thread.
//!
//! A user may have made the table, with partitions, or for a role that may only insert. So the catalogue decides how a repeat is found.
//! No statement needs the state of its session, so a pooler may stand in between.

use std::sync::Arc;
use std::time::SystemTime;

use glocal_client::Pulled;
use glocal_store::{Session, SessionError};
use tokio_postgres::error::SqlState;

use super::failure::{Failure, lacks_partition};
use super::rows::{COLUMNS, Rows};
use crate::host::Problem;

pub(super) const TABLE: &str = "glocal_messages";

/// Settings of each transaction, whatever the role and the database have. The commit waits for the disk and for a synchronous standby,
/// and a warning is the only sign that somebody has cancelled that wait.
const PINS: &str = "pg_catalog.concat(\
    pg_catalog.set_config('synchronous_commit', \
      CASE pg_catalog.current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true), \
    pg_catalog.set_config('client_min_messages', 'warning', true), \
    pg_catalog.set_config('lock_timeout', '4s', true))";

/// Query for the [`Facts`]. A unique index finds repeats if it has `id`, and otherwise only columns that follow from the identity.
const FACTS: &str = "\
    WITH own AS (SELECT pg_catalog.to_regclass('glocal_messages') AS oid), \
    keys AS (\
      SELECT pg_catalog.string_agg(pg_catalog.quote_ident(attname), ', ') AS columns, \
        pg_catalog.bool_or(attname = 'id') AND pg_catalog.bool_and(attname IN ('id', 'time', 'time_ns', 'stream', 'seq') \
          AND indisunique AND indisvalid AND indimmediate AND indpred IS NULL AND indexprs IS NULL) AS is_identity, \
        pg_catalog.bool_and(pg_catalog.has_column_privilege(attrelid, attnum, 'SELECT')) AS is_readable \
      FROM own JOIN pg_catalog.pg_index ON indrelid = own.oid AND (indisunique OR indisexclusion) \
        LEFT JOIN pg_catalog.pg_attribute ON attrelid = indrelid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1]) \
      GROUP BY indexrelid) \
    SELECT pg_catalog.current_setting('server_encoding'), own.oid IS NOT NULL, pg_catalog.to_regclass('glocal_json') IS NOT NULL, \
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
    /// True if it was made just now.
    pub(super) is_new: bool,
    /// Reason why the view could not be made.
    pub(super) lacks_view: Option<String>,
}

/// State of the database, as the role sees it.
#[derive(Debug, Default)]
struct Facts {
    encoding: String,
    has_table: bool,
    has_view: bool,
    /// True if a crash would empty the table, or a partition.
    is_unlogged: bool,
    /// Columns of an index that finds repeats.
    key: Option<String>,
    /// The same, if the role may read them. Only then can an insert name them.
    readable_key: Option<String>,
    /// True if an index refuses other rows than repeats.
    has_other_keys: bool,
}

impl Table {
    /// Checks the database. With `may_create`, it makes the table and the view if they are missing.
    pub(super) fn open(session: Arc<Session>, may_create: bool) -> Result<Self, Failure> {
        let mut facts = Facts::read(&session)?;
        facts.check_encoding()?;
        let is_new = may_create && !facts.has_table;
        if is_new {
            session.script(&format!("SELECT {PINS}; {}", include_str!("table.sql")))?;
            facts = Facts::read(&session)?;
        }
        let insert = facts.insert()?;
        // This wait has a limit, so a locked table does not collect the inserts of one attempt after the other.
        session.script(&format!("SELECT {PINS}; LOCK TABLE ONLY {TABLE} IN ROW EXCLUSIVE MODE"))?;
        // An insert of no rows shows a missing column or right before the first message.
        session.execute(&insert, &Rows::default().values())?;
        let view = (may_create && !facts.has_view).then(|| session.script(include_str!("view.sql")));
        let lacks_view =
            view.and_then(Result::err).map(|error| format!("the view glocal_json cannot be made: {error}"));
        Ok(Self { session, insert, is_new, lacks_view })
    }

    /// Commits a batch, and returns the number of rows that were new.
    pub(super) fn insert(&self, batch: &[Pulled]) -> Result<u64, Failure> {
        let rows = Rows::of(batch).ok_or_else(|| Failure::Row("its delivery has no time".to_owned()))?;
        let result = self.session.execute(&self.insert, &rows.values());
        match result {
            Ok(0) => self.await_standby().map(|()| 0),
            Ok(added) => Ok(added),
            Err(error) if batch.len() == 1 && lacks_partition(&error) => Err(self.without_partition(rows, error)),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until a synchronous standby has all earlier commits. A batch of repeats writes nothing, and so waits for nobody. But its rows
    /// may be those of a commit whose own wait was cut short.
    fn await_standby(&self) -> Result<(), Failure> {
        let write = format!(
            "SELECT {PINS}, pg_catalog.pg_logical_emit_message(true, 'glocal', ''::text) \
             WHERE pg_catalog.current_setting('synchronous_standby_names') <> ''"
        );
        match self.session.execute(&write, &[]) {
            // Some providers keep this function from their users.
            Err(SessionError::Refused(answer)) if *answer.code() == SqlState::INSUFFICIENT_PRIVILEGE => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    /// Tells a message with an odd time, which must not hold up the others, from a table that takes no new message at all.
    fn without_partition(&self, mut row: Rows<'_>, error: SessionError) -> Failure {
        let own_time_has_failed = Failure::from(error);
        row.move_to(SystemTime::now());
        match self.session.rehearse(&self.insert, &row.values()) {
            Err(error) if lacks_partition(&error) => {
                Failure::database(error.to_string(), "add a partition for the present time, or a DEFAULT one")
            }
            Err(error) => error.into(),
            Ok(()) => own_time_has_failed,
        }
    }
}

impl Facts {
    fn read(session: &Session) -> Result<Self, Failure> {
        let rows = session.query(FACTS, &[])?;
        let parse = |row: &tokio_postgres::Row| {
            Some(Self {
                encoding: row.try_get(0).ok()?,
                has_table: row.try_get(1).ok()?,
                has_view: row.try_get(2).ok()?,
                is_unlogged: row.try_get(3).ok()?,
                key: row.try_get(4).ok()?,
                readable_key: row.try_get(5).ok()?,
                has_other_keys: row.try_get(6).ok()?,
            })
        };
        rows.first()
            .and_then(parse)
            .ok_or_else(|| Failure::Database(Problem::plain("its catalogue has an unknown form")))
    }

    fn check_encoding(&self) -> Result<(), Failure> {
        // SQL_ASCII keeps any bytes.
        if matches!(self.encoding.as_str(), "UTF8" | "SQL_ASCII") {
            return Ok(());
        }
        Err(Failure::database(
            format!("its encoding {} cannot hold every subject", self.encoding),
            "use a database of CREATE DATABASE … TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'",
        ))
    }

    /// Returns the statement that inserts a batch, unless the table would lose or double messages.
    fn insert(&self) -> Result<String, Failure> {
        if !self.has_table {
            let hint = "finish its restore, or start the command again to get an empty one";
            return Err(Failure::database(format!("its table {TABLE} is gone"), hint));
        }
        if self.is_unlogged {
            let hint = "run ALTER TABLE … SET LOGGED for it and its partitions";
            return Err(Failure::database(format!("its table {TABLE} is unlogged, so a crash would empty it"), hint));
        }
        let conflict = match (&self.readable_key, &self.key) {
            (Some(key), _) => format!("({key})"),
            (None, Some(_)) if !self.has_other_keys => String::new(),
            (None, Some(key)) => {
                let cause = format!("its table {TABLE} has further unique indexes, and the role may not read the key");
                return Err(Failure::database(cause, format!("run GRANT SELECT ({key}) ON {TABLE} TO the role")));
            }
            (None, None) => {
                let hint = format!("run ALTER TABLE {TABLE} ADD PRIMARY KEY (time, id)");
                return Err(Failure::database(format!("its table {TABLE} has no key that finds repeats"), hint));
            }
        };
        let arrays: Vec<_> =
            (1..=COLUMNS.split(',').count()).map(|number| format!("pg_catalog.unnest(${number})")).collect();
        let arrays = arrays.join(", ");
        Ok(format!(
            "INSERT INTO {TABLE} ({COLUMNS}) SELECT {arrays} WHERE (SELECT {PINS}) IS NOT NULL ON CONFLICT {conflict} DO NOTHING"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_insert_drops_nothing_but_repeats() {
        let insert = |has_key: bool, is_readable: bool, has_other_keys| {
            let key = has_key.then(|| "id".to_owned());
            let readable_key = key.clone().filter(|_| is_readable);
            let insert = Facts { has_table: true, key, readable_key, has_other_keys, ..Facts::default() }.insert();
            insert.ok().map(|text| text.split_once("ON CONFLICT").unwrap().1.trim().to_owned())
        };
        assert_eq!(insert(true, true, true).as_deref(), Some("(id) DO NOTHING"));
        assert_eq!(insert(true, false, false).as_deref(), Some("DO NOTHING"));
        assert_eq!(insert(true, false, true), None);
        assert_eq!(insert(false, false, false), None);
    }

    #[test]
    fn the_manual_has_the_table() {
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/SQL.md")).unwrap();
        assert!(page.contains(include_str!("table.sql").trim_end()));
    }
}
