//! Version of `streams.redb`. It covers the tables, the encryption of values, and the encoding of rows.
//!
//! The table `format` holds the version. A database without this table has version 1.
//!
//! Version 2 adds checksums of heads and a list of garbage, see [`crate::heads`]. Opening upgrades a file in one commit. The
//! release that wrote version 1 reads no version and would not keep the checksums, so the upgrade renames a table that it needs.

use std::panic::catch_unwind;
use std::path::Path;

use glocal_core::format::{self, UPGRADE_HINT};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableError, WriteTransaction};

use crate::StoreError;
use crate::embedded::SIZES;
use crate::heads::HeadsMut;
use crate::snapshot::{ROWS, spaces};

pub(crate) const FORMAT: TableDefinition<(), u64> = TableDefinition::new("format");
/// Name of [`SIZES`] in version 1.
const FIRST_SIZES: TableDefinition<(), (u64, u64)> = TableDefinition::new("sizes");

/// Version that this release writes.
pub(crate) const CURRENT: u64 = 2;

/// Marks a database as one of the current version.
pub(crate) fn write(transaction: &WriteTransaction) -> Result<(), redb::Error> {
    transaction.open_table(FORMAT)?.insert((), CURRENT)?;
    Ok(())
}

/// Upgrades a database of version 1.
pub(crate) fn upgrade(database: &Database) -> Result<(), redb::Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    // This fails for a later version whose number is damaged.
    transaction.rename_table(FIRST_SIZES, SIZES)?;
    let filled = spaces(&transaction.open_table(ROWS)?)?.into_iter().collect();
    HeadsMut::open(&transaction)?.upgrade(&filled)?;
    write(&transaction)?;
    Ok(transaction.commit()?)
}

/// Returns the version of an open database.
pub(crate) fn of_database(database: &impl ReadableDatabase) -> Result<u64, redb::Error> {
    match database.begin_read()?.open_table(FORMAT) {
        Ok(table) => Ok(table.get(())?.map_or(format::FIRST, |version| version.value())),
        Err(TableError::TableDoesNotExist(_)) => Ok(format::FIRST),
        Err(error) => Err(error.into()),
    }
}

/// Returns the version of a file without writing to it. Returns `None` if that is impossible, as after a crash.
pub(crate) fn of_file(path: &Path) -> Option<u64> {
    // redb can panic on a damaged file.
    let version = catch_unwind(|| of_database(&Database::builder().open_read_only(path).ok()?).ok());
    version.ok().flatten()
}

/// Refuses the version of a later release.
pub(crate) fn check(path: &Path, version: u64) -> Result<(), StoreError> {
    format::check(version, CURRENT)
        .map_err(|newer| StoreError::NewerVersion(format!("{} {newer}; {UPGRADE_HINT}", path.display())))
}
