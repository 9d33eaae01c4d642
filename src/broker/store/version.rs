//! Checks and upgrades the format version of the embedded store. It covers the tables, the log, the segments, the
//! encryption of values, and the encoding of rows.
//!
//! The table `format` of `streams.redb` holds the version. A database without this table has version 1.
//!
//! Version 2 adds checksums of heads and a list of garbage, see [`crate::heads`]. Version 3 adds the log and the
//! segments. Opening upgrades a database in one commit, which changes no row. The release that wrote version 1 does not
//! check the version, so each upgrade renames a table that this release needs, which makes it fail.
//!
//! Version 4 adds only the rows of sources and mirrors. A database gets it with the first such row, so that a store
//! without them still opens in earlier releases.
//!
//! Versions 5 and 6 are versions 3 and 4 with a log of two generations, of which an earlier release would replay only
//! one. A database has these versions only while it is *in use*: its last checkpoint before a stop resets the version.
//!
//! Versions 7 and 8 replace versions 5 and 6. Their log can also contain [heads](crate::recent_heads), and the first
//! rows of a new kind.
//!
//! Version 9 is version 4 plus the rows of MQTT sessions, and is set with the first such row. Version 10 is version 9
//! while the database is in use.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use glocal_core::format::{self, UPGRADE_HINT};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableError, WriteTransaction};

use crate::StoreError;
use crate::disk::{Backend, DataFile};
use crate::edit::Kinds;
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

/// Version of a new or upgraded database.
pub(crate) const CURRENT: u64 = 3;
/// Version of a database that has had a row of a source or mirror.
const WITH_SOURCES: u64 = 4;
/// [`WITH_SOURCES`] for a database that an earlier release has left in use.
const EARLIER_IN_USE_WITH_SOURCES: u64 = 6;
/// [`CURRENT`] for a database in use.
const IN_USE: u64 = 7;
/// [`WITH_SOURCES`] for a database in use.
const IN_USE_WITH_SOURCES: u64 = 8;
/// Version of a database that has had a row of an MQTT session.
const WITH_SESSIONS: u64 = 9;
/// [`WITH_SESSIONS`] for a database in use.
const IN_USE_WITH_SESSIONS: u64 = 10;

/// Properties that the version of an upgraded database encodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(crate) kinds: Kinds,
    /// True if the log may contain records in the format of this release.
    pub(crate) is_in_use: bool,
}

impl Layout {
    pub(crate) const fn of(version: u64) -> Self {
        let kinds = match version {
            WITH_SOURCES | EARLIER_IN_USE_WITH_SOURCES | IN_USE_WITH_SOURCES => Kinds::Sources,
            WITH_SESSIONS | IN_USE_WITH_SESSIONS => Kinds::Sessions,
            _ => Kinds::Streams,
        };
        Self { kinds, is_in_use: matches!(version, IN_USE | IN_USE_WITH_SOURCES | IN_USE_WITH_SESSIONS) }
    }

    pub(crate) const fn version(self) -> u64 {
        match (self.is_in_use, self.kinds) {
            (false, Kinds::Streams) => CURRENT,
            (false, Kinds::Sources) => WITH_SOURCES,
            (false, Kinds::Sessions) => WITH_SESSIONS,
            (true, Kinds::Streams) => IN_USE,
            (true, Kinds::Sources) => IN_USE_WITH_SOURCES,
            (true, Kinds::Sessions) => IN_USE_WITH_SESSIONS,
        }
    }
}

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
    format::check(version, IN_USE_WITH_SESSIONS)
        .map_err(|newer| StoreError::NewerVersion(format!("{} {newer}; {UPGRADE_HINT}", path.display())))
}
