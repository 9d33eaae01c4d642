//! Version of `streams.redb`. It covers the tables, the encryption of values, and the encoding of rows.
//!
//! The table `format` holds the version. A database without this table has version 1.

use std::panic::catch_unwind;
use std::path::Path;

use glocal_core::format::{self, UPGRADE_HINT};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableError};

use crate::StoreError;

pub(crate) const FORMAT: TableDefinition<(), u64> = TableDefinition::new("format");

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
    format::check(version, format::FIRST)
        .map_err(|newer| StoreError::Unavailable(format!("{} {newer}; {UPGRADE_HINT}", path.display())))
}
