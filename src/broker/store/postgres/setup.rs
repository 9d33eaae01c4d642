//! Creates the store's tables in PostgreSQL, and checks that a broker may use them.

use std::path::Path;
use std::time::Duration;

use glocal_core::text::hex;

use super::address::Database;
use super::failure::{column, number};
use super::lease::Owner;
use super::pool::{Pool, RetryPolicy};
use super::schema::{self, Schema};
use super::statement::Call;
use crate::limits::STATEMENT_MS_MAX;
use crate::{Keys, StoreError};

/// Version of every database that this release has created or opened. Versions 1 and 2 have the same tables and
/// functions, but fewer kinds of rows.
pub(super) const VERSION: i32 = 3;
const SCHEMA: &str = include_str!("schema.sql");
/// Oldest release of PostgreSQL, as in `server_version_num`.
const SERVER_VERSION_MIN: i32 = 150_000;

/// Call that reads the owner row.
pub(super) const READ_OWNER: Call =
    Call { function: "glocal_look", columns: "version, master_id, broker, term, beat, log_rows, is_spare" };

/// Owner row of a cell, as [`READ_OWNER`] returns it.
#[derive(Debug)]
pub(super) struct OwnerRow {
    pub(super) owner: Owner,
    pub(super) broker: Option<String>,
    pub(super) master_id: Vec<u8>,
    pub(super) log_rows: u64,
    pub(super) version: i32,
}

impl OwnerRow {
    pub(super) fn parse(rows: &[tokio_postgres::Row]) -> Result<Self, StoreError> {
        let row = rows.first().ok_or_else(|| StoreError::Corrupted("the table glocal_owner is empty".to_owned()))?;
        let version: i32 = column(row, 0)?;
        if !(1..=VERSION).contains(&version) {
            return Err(StoreError::NewerVersion(format!(
                "the database has layout {version}, and this release knows only layouts up to {VERSION}; upgrade glocal"
            )));
        }
        let broker: Option<String> = column(row, 2)?;
        let owner = Owner {
            term: number(row, 3)?,
            beat: number(row, 4)?,
            is_free: broker.is_none(),
            is_spare: column(row, 6)?,
        };
        Ok(Self { owner, broker, master_id: column(row, 1)?, log_rows: number(row, 5)?, version })
    }
}

/// Reads a key file, which must have the master key that the database names.
pub(crate) fn cell_keys(path: &Path, master_id: &[u8]) -> Result<Keys, StoreError> {
    let reason = match Keys::read(path)? {
        Some(keys) if keys.has_key_for(master_id) => return Ok(keys),
        Some(_) => "lacks the master key of this cell",
        None => "is missing",
    };
    Err(StoreError::key(path, &format!("{reason}; copy the file from another broker of the cell, or from your backup")))
}

/// Result of [`Database::init`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Setup {
    /// False if the tables existed.
    pub has_created_tables: bool,
    /// False if the key file existed.
    pub has_created_key: bool,
    /// Release of the server.
    pub server_version: String,
    /// Settings of the server that can lose stored messages.
    pub warnings: Vec<String>,
}

impl Database {
    /// Creates the tables of a cell, and the master key if its file is missing. If the tables exist, it only checks
    /// that a broker could use them. It blocks its thread.
    ///
    /// # Errors
    /// The database cannot be reached or used, or it belongs to another master key, or it has tables outside the role's
    /// `search_path`.
    pub fn init(&self, key_file: &Path) -> Result<Setup, StoreError> {
        let pool = Pool::new(self.clone());
        let policy =
            RetryPolicy { retry_for: Duration::ZERO, should_wait: &|age| age.as_millis() < STATEMENT_MS_MAX.into() };
        let mut setup = inspect_server(&pool, &policy)?;
        let schemas = pool.schemas(&policy)?;
        if schemas.is_empty() {
            // A trial run comes first, so that a missing permission does not leave a new key file behind.
            pool.script(&format!("BEGIN; {SCHEMA} ROLLBACK"), &policy)?;
            setup.has_created_key = Keys::read(key_file)?.is_none();
            if setup.has_created_key {
                Keys::create(key_file)?;
            }
            let keys = Keys::read(key_file)?.ok_or_else(|| StoreError::key(key_file, "has disappeared"))?;
            pool.script(&format!("{SCHEMA} {}", first_owner(&keys)), &policy)?;
            setup.has_created_tables = true;
        } else if let Schema { is_visible: false, name, .. } = schema::choose(&schemas, None)? {
            // The tables may belong to another cell, and a second set would make the choice of a schema ambiguous.
            return Err(StoreError::Postgres(format!(
                "the tables of a cell exist in the schema {name}, which the role's search_path lacks; nothing was \
                 created; run ALTER ROLE … SET search_path = {name}, or give a new cell a database of its own"
            )));
        }
        let rows = pool.call(READ_OWNER, &[], &policy)?;
        cell_keys(key_file, &OwnerRow::parse(&rows)?.master_id)?;
        Ok(setup)
    }
}

/// Refuses a server that is too old or unsafe. Returns its version, and warnings about its settings.
fn inspect_server(pool: &Pool, policy: &RetryPolicy<'_>) -> Result<Setup, StoreError> {
    let sql = "SELECT current_setting('server_version_num')::integer, current_setting('server_version'), \
               current_setting('synchronous_commit'), current_setting('fsync'), current_setting('synchronous_standby_names'), \
               current_setting('full_page_writes'), current_setting('statement_timeout'), \
               current_setting('default_transaction_isolation')";
    let rows = pool.query(sql, &[], policy)?;
    let row = rows.first().ok_or_else(|| StoreError::Postgres("the server does not tell its version".to_owned()))?;
    let server_version: String = column(row, 1)?;
    if column::<i32>(row, 0)? < SERVER_VERSION_MIN {
        return Err(StoreError::Postgres(format!(
            "the server is PostgreSQL {server_version}; a cell needs 15 or later"
        )));
    }
    let synchronous_commit: &str = column(row, 2)?;
    if synchronous_commit == "off" {
        let reason = "synchronous_commit is off, so a crash would lose stored messages; switch it on for this role";
        return Err(StoreError::Postgres(reason.to_owned()));
    }
    let mut warnings = Vec::new();
    if column::<&str>(row, 3)? == "off" {
        warnings.push("fsync is off, so a power cut can destroy the database".to_owned());
    }
    if column::<&str>(row, 4)?.is_empty() {
        warnings.push(
            "commits wait for no synchronous standby, so stored messages are as safe as this server's disk".to_owned(),
        );
    }
    if column::<&str>(row, 5)? == "off" {
        warnings.push("full_page_writes is off, so a power cut can damage pages on most file systems".to_owned());
    }
    // A direct connection overrides the next two settings, so they matter only behind a pooler or proxy.
    if column::<&str>(row, 6)? != "0" {
        warnings.push(
            "statement_timeout can fail every checkpoint behind a pooler or proxy; set it to 0 for this role"
                .to_owned(),
        );
    }
    if column::<&str>(row, 7)? != "read committed" {
        let advice = "set it to 'read committed' for this role";
        warnings.push(format!(
            "default_transaction_isolation can fail every checkpoint behind a pooler or proxy; {advice}"
        ));
    }
    Ok(Setup { server_version, warnings, ..Setup::default() })
}

/// Returns the statement that inserts the owner row of a new cell, which no broker holds.
fn first_owner(keys: &Keys) -> String {
    let id = hex(&keys.label());
    format!("INSERT INTO glocal_owner VALUES (0, {VERSION}, decode('{id}', 'hex'), NULL, false, 0, 0, 0, 0)")
}
