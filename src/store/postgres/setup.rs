//! Creation of the tables, and the checks that a broker may use them.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use tokio_postgres::error::SqlState;

use super::address::Database;
use super::connection::{Patience, Pool, column, number};
use super::lease::Owner;
use crate::limits::STATEMENT_MS_MAX;
use crate::{Keys, StoreError};

/// Version of the tables and functions that this release uses.
const VERSION: i32 = 1;
const SCHEMA: &str = include_str!("schema.sql");
/// Oldest release of PostgreSQL, as in `server_version_num`.
const SERVER_VERSION_MIN: i32 = 150_000;

pub(super) const LOOK: &str = "SELECT version, master_id, broker, term, beat, log_rows, is_spare FROM glocal_look()";

/// Result of [`LOOK`].
#[derive(Debug)]
pub(super) struct OwnerRow {
    pub(super) owner: Owner,
    pub(super) broker: Option<String>,
    pub(super) master_id: Vec<u8>,
    pub(super) log_rows: u64,
}

impl OwnerRow {
    pub(super) fn parse(rows: &[tokio_postgres::Row]) -> Result<Self, StoreError> {
        let row = rows.first().ok_or_else(|| StoreError::Corrupted("the table glocal_owner is empty".to_owned()))?;
        let version: i32 = column(row, 0)?;
        if version != VERSION {
            return Err(StoreError::NewerVersion(format!(
                "the database has layout {version}, and this release knows only layout {VERSION}; upgrade glocal"
            )));
        }
        let broker: Option<String> = column(row, 2)?;
        let owner = Owner {
            term: number(row, 3)?,
            beat: number(row, 4)?,
            is_free: broker.is_none(),
            is_spare: column(row, 6)?,
        };
        Ok(Self { owner, broker, master_id: column(row, 1)?, log_rows: number(row, 5)? })
    }
}

/// Reads a key file, which must have the master key that the database names.
pub(crate) fn cell_keys(path: &Path, master_id: &[u8]) -> Result<Keys, StoreError> {
    let reason = match Keys::read(path)? {
        Some(keys) if keys.knows(master_id) => return Ok(keys),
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
    /// Creates the tables of a cell, and the master key if its file is missing. If the tables exist, it only checks that a broker could
    /// use them. It blocks its thread.
    ///
    /// # Errors
    /// The database cannot be reached or used, or it belongs to another master key.
    pub fn init(&self, key_file: &Path) -> Result<Setup, StoreError> {
        let pool = Pool::new(self.clone());
        let patience = Patience { retries: Duration::ZERO, waits: &|age| age.as_millis() < STATEMENT_MS_MAX.into() };
        let mut setup = inspect_server(&pool, &patience)?;
        let look = || pool.call(LOOK, &[], &patience);
        let rows = match look() {
            Err(failure) if failure.code == Some(SqlState::UNDEFINED_FUNCTION) => {
                // A missing right must leave no key behind.
                pool.script(&format!("BEGIN; {SCHEMA} ROLLBACK"), &patience)?;
                setup.has_created_key = Keys::read(key_file)?.is_none();
                if setup.has_created_key {
                    Keys::create(key_file)?;
                }
                let keys = Keys::read(key_file)?.ok_or_else(|| StoreError::key(key_file, "has disappeared"))?;
                pool.script(&format!("{SCHEMA} {}", first_owner(&keys)), &patience)?;
                setup.has_created_tables = true;
                look()?
            }
            rows => rows?,
        };
        cell_keys(key_file, &OwnerRow::parse(&rows)?.master_id)?;
        Ok(setup)
    }
}

fn inspect_server(pool: &Pool, patience: &Patience<'_>) -> Result<Setup, StoreError> {
    let sql = "SELECT current_setting('server_version_num')::integer, current_setting('server_version'), \
               current_setting('synchronous_commit'), current_setting('fsync'), current_setting('synchronous_standby_names')";
    let rows = pool.call(sql, &[], patience)?;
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
    if column::<&str>(row, 4)?.is_empty() || synchronous_commit == "local" {
        warnings.push(
            "commits wait for no synchronous standby, so stored messages are as safe as this server's disk".to_owned(),
        );
    }
    Ok(Setup { server_version, warnings, ..Setup::default() })
}

fn first_owner(keys: &Keys) -> String {
    let mut id = String::new();
    for byte in keys.label() {
        let _ = write!(id, "{byte:02x}");
    }
    format!("INSERT INTO glocal_owner VALUES (0, {VERSION}, decode('{id}', 'hex'), NULL, false, 0, 0, 0, 0)")
}
