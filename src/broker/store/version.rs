//! Checks and upgrades the format version of the embedded store. It covers the tables, the log, the segments, the
//! encryption of values, and the encoding of rows.
//!
//! The table `format` of `streams.redb` holds the version. A database without this table has version 1.
//!
//! Version 2 adds checksums of heads and a list of garbage, see [`crate::heads`]. Version 3 adds the log and the
//! segments. Opening upgrades a database in one commit, which changes no row. The release that wrote version 1 does not
//! check the version, so each upgrade renames a table that this release needs, which makes it fail.
//!
//! Versions 4 to 10 add kinds of rows, and forms of the log's records. Each only extends version 3, so one reader opens
//! them all. The first checkpoint after opening sets version 10, before the log gets a new record.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use glocal_core::format::{self, UPGRADE_HINT};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableError, WriteTransaction};

use crate::StoreError;
use crate::disk::{Backend, DataFile};
use crate::heads::HeadsMut;
use crate::page_copies::PageCopies;
use crate::tree::Tree;
use crate::tree::{ROWS, spaces};
use crate::verified::Verified;

pub(crate) const FORMAT: TableDefinition<(), u64> = TableDefinition::new("format");
/// Live and free bytes of the rows. The statistics of redb would read the whole file.
pub(crate) const SIZES: TableDefinition<(), (u64, u64)> = TableDefinition::new("sizes-3");
/// Name of [`SIZES`] in version 1.
const FIRST_SIZES: TableDefinition<(), (u64, u64)> = TableDefinition::new("sizes");
/// Name of [`SIZES`] in version 2.
const SECOND_SIZES: TableDefinition<(), (u64, u64)> = TableDefinition::new("sizes-2");

/// First version with a log and segments. The tables of an earlier version need an [`upgrade`].
pub(crate) const WITH_LOG: u64 = 3;
/// Version of every database that this release has opened.
pub(crate) const CURRENT: u64 = 10;

/// Creates the empty tables of version 1 in a new database.
pub(crate) fn create_first(database: &Database) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    // Readers cannot create tables, so all must exist from the start.
    transaction.open_table(FIRST_SIZES)?;
    transaction.open_table(ROWS)?;
    HeadsMut::open(&transaction)?;
    Ok(transaction.commit()?)
}

/// Upgrades the tables that a database of an earlier version has. Returns true if it has rows.
pub(crate) fn upgrade(transaction: &WriteTransaction, tree: &Tree, from: u64) -> Result<bool, redb::Error> {
    // This fails for a later version whose number is damaged.
    transaction.rename_table(if from == format::FIRST { FIRST_SIZES } else { SECOND_SIZES }, SIZES)?;
    if from == format::FIRST {
        let filled = spaces(tree)?.into_iter().collect();
        HeadsMut::open(transaction)?.upgrade(&filled)?;
    }
    transaction.open_table(FORMAT)?.insert((), CURRENT)?;
    Ok(transaction.open_table(SIZES)?.get(())?.is_some_and(|sizes| sizes.value().0 > 0))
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
pub(crate) fn of_file(path: &Path, copies: &Arc<PageCopies>) -> Option<u64> {
    let file = Verified::new(Backend::new(DataFile::read_only(path).ok()?).ok()?, Arc::clone(copies)).ok()?;
    // A read of a damaged page unwinds.
    let version = catch_unwind(AssertUnwindSafe(|| {
        of_database(&Database::builder().open_read_only_with_backend(file).ok()?).ok()
    }));
    version.ok().flatten()
}

/// Refuses the version of a later release.
pub(crate) fn check(path: &Path, version: u64) -> Result<(), StoreError> {
    format::check(version, CURRENT)
        .map_err(|newer| StoreError::NewerVersion(format!("{} {newer}; {UPGRADE_HINT}", path.display())))
}
