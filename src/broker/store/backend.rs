//! Puts the two databases for encrypted rows behind one interface: the embedded files, and PostgreSQL.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::name::TenantId;
use glocal_stream::store::{KeyRange, Row, Rows};

use crate::edit::Edits;
use crate::embedded::{Embedded, snapshot};
use crate::heads::{Entry, TenantHead};
use crate::lag::Lag;
use crate::limits::STORE_RESERVE_BYTES;
use crate::postgres::{self, Changes, Postgres};
use crate::{Keys, StoreError};

/// Store of encrypted rows. A caller of `open`, `measure` or any method that writes is the store's *writer*. There must
/// be only one writer at a time.
#[derive(Debug)]
pub(crate) enum Backend {
    Embedded(Box<Embedded>),
    Postgres(Box<Postgres>),
}

impl Backend {
    pub(crate) fn embedded(&self) -> Option<&Embedded> {
        if let Self::Embedded(files) = self { Some(files) } else { None }
    }

    pub(crate) fn cell(&self) -> Option<&Postgres> {
        if let Self::Postgres(cell) = self { Some(cell) } else { None }
    }

    /// Returns an error if the store must be opened.
    pub(crate) fn health(&self) -> Result<(), StoreError> {
        match self {
            Self::Embedded(files) => files.health(),
            Self::Postgres(cell) => cell.snapshot().map(drop),
        }
    }

    /// Opens the store. Returns true if another broker may have used it since it was last open.
    pub(crate) fn open(&self) -> Result<bool, StoreError> {
        match self {
            Self::Embedded(files) => files.open().map(|()| false),
            Self::Postgres(cell) => cell.open(),
        }
    }

    /// Returns true if the store certainly has no files.
    pub(crate) fn is_absent(&self) -> bool {
        self.embedded().is_some_and(Embedded::is_absent)
    }

    /// Returns true if new messages must be refused. PostgreSQL reports a full disk only through a failed commit.
    pub(crate) fn is_full(&self) -> bool {
        self.embedded().is_some_and(Embedded::is_full)
    }

    /// Returns true if the remaining disk reserve may be used only for acknowledgements and deletions.
    pub(crate) fn is_at_reserve(&self) -> bool {
        self.embedded().is_some_and(|files| files.is_full() && files.disk.reserve.bytes() < STORE_RESERVE_BYTES / 2)
    }

    /// Measures the free disk space, and updates the result of [`Self::is_full`].
    pub(crate) fn measure(&self) {
        if let Self::Embedded(files) = self {
            files.measure();
        }
    }

    /// Returns an error if a space may not write these rows because of damage.
    pub(crate) fn check_writable(&self, space: u64, rows: &[Row]) -> Result<(), StoreError> {
        match self {
            Self::Embedded(files) => files.check_writable(space, rows),
            Self::Postgres(_) => Ok(()),
        }
    }

    /// Stores heads and changes of spaces durably and atomically.
    pub(crate) fn write(&self, heads: &[(TenantId, TenantHead)], edits: Edits) -> Result<(), StoreError> {
        match self {
            Self::Embedded(files) => files.write(heads, edits),
            Self::Postgres(cell) => cell.write(Changes { heads, edits, ..Changes::default() }),
        }
    }

    /// Stores changes of a space, and notes whether the space is garbage afterwards.
    pub(crate) fn write_marked(&self, space: u64, edits: Edits, is_garbage: bool) -> Result<(), StoreError> {
        match self {
            Self::Embedded(files) => files.write_marked(space, edits, is_garbage),
            Self::Postgres(cell) => {
                cell.write(Changes { edits, mark: Some((space, is_garbage)), ..Changes::default() })
            }
        }
    }

    /// Stores the heads of all tenants under a new master key.
    pub(crate) fn write_rotated(&self, heads: &[(TenantId, TenantHead)], master: &Keys) -> Result<(), StoreError> {
        match self {
            Self::Embedded(files) => files.write(heads, Vec::new()),
            Self::Postgres(cell) => {
                cell.write(Changes { heads, master_id: Some(&master.label()), ..Changes::default() })
            }
        }
    }

    pub(crate) fn lag(&self) -> &Lag {
        match self {
            Self::Embedded(files) => &files.lag,
            Self::Postgres(cell) => &cell.lag,
        }
    }

    /// Runs the checkpoint that [`Lag::is_due`] announces. The checkpoint may run concurrently with the writer.
    pub(crate) fn run_due_checkpoint(&self) {
        match self {
            Self::Embedded(files) => files.run_due_checkpoint(),
            Self::Postgres(cell) => cell.run_due_checkpoint(),
        }
    }

    /// Waits for the checkpoint that a change of a head or of the garbage has caused. The caller must not be the
    /// writer, so that commits continue meanwhile. In a cell, such a change is a checkpoint itself.
    pub(crate) fn await_checkpoint(&self) {
        // Up to two checkpoints are needed, because an earlier one may still be pending.
        for _ in 0..2 {
            if let Some(files) = self.embedded()
                && files.lag.is_due()
            {
                files.run_due_checkpoint();
            }
        }
    }

    /// Causes a checkpoint if the log has an old commit.
    pub(crate) fn checkpoint_if_due(&self) -> Result<(), StoreError> {
        match self {
            Self::Embedded(files) => files.checkpoint_if_due(),
            Self::Postgres(cell) => cell.checkpoint_if_due(),
        }
    }

    /// Returns the state after the last commit. The snapshot must be short-lived, and must be dropped before its thread
    /// writes or waits for the writer.
    pub(crate) fn snapshot(&self) -> Result<Snapshot<'_>, StoreError> {
        match self {
            Self::Embedded(files) => files.snapshot().map(Snapshot::Embedded),
            Self::Postgres(cell) => cell.snapshot().map(Snapshot::Postgres),
        }
    }
}

/// View of a store. It never waits for a commit.
pub(crate) enum Snapshot<'a> {
    Embedded(snapshot::Snapshot<'a>),
    Postgres(postgres::Snapshot<'a>),
}

impl Snapshot<'_> {
    /// Makes reads bypass redb's cache, so that they also find damage in pages that are cached.
    pub(crate) fn without_cache(mut self) -> Self {
        if let Self::Embedded(files) = &mut self {
            files.skips_cache = true;
        }
        self
    }

    pub(crate) fn entry(&self, tenant: &TenantId) -> Result<Entry, StoreError> {
        match self {
            Self::Embedded(files) => files.entry(tenant),
            Self::Postgres(cell) => Ok(cell.view.catalog.heads.get(tenant.as_str()).cloned().unwrap_or_default()),
        }
    }

    pub(crate) fn head(&self, tenant: &TenantId) -> Result<Option<TenantHead>, StoreError> {
        match self.entry(tenant)? {
            Entry::Absent => Ok(None),
            Entry::Sound(head) => Ok(Some(head)),
            Entry::Damaged => {
                let place = if matches!(self, Self::Embedded(_)) { "streams.redb" } else { "the table glocal_rows" };
                Err(StoreError::DamagedHead(tenant.clone(), place))
            }
        }
    }

    /// Returns all entries by their stored names.
    pub(crate) fn named_entries(&self) -> Result<BTreeMap<String, Entry>, StoreError> {
        match self {
            Self::Embedded(files) => files.named_entries(),
            Self::Postgres(cell) => {
                Ok(cell.view.catalog.heads.iter().map(|(name, entry)| (name.clone(), entry.clone())).collect())
            }
        }
    }

    /// Returns the entries of all tenants.
    pub(crate) fn entries(&self) -> Result<Vec<(TenantId, Entry)>, StoreError> {
        let parsed = |(name, entry): (&String, &Entry)| Some((TenantId::parse_namespace(name).ok()?, entry.clone()));
        Ok(match self {
            Self::Embedded(files) => files.named_entries()?.iter().filter_map(parsed).collect(),
            Self::Postgres(cell) => cell.view.catalog.heads.iter().filter_map(parsed).collect(),
        })
    }

    /// Returns the spaces whose rows must be deleted.
    pub(crate) fn garbage(&self) -> Result<Vec<u64>, StoreError> {
        match self {
            Self::Embedded(files) => files.garbage(),
            Self::Postgres(cell) => Ok(cell.view.catalog.garbage.iter().copied().collect()),
        }
    }

    /// Returns an upper limit for the numbers of spaces with rows. A space that a head or the garbage list names may
    /// exceed it.
    pub(crate) fn last_space(&self) -> Result<u64, StoreError> {
        match self {
            Self::Embedded(files) => Ok(files.spaces()?.last().copied().unwrap_or(0)),
            Self::Postgres(cell) => Ok(cell.view.last_space),
        }
    }

    /// Returns the spaces that are not in `named`, and have rows or had some at the last checkpoint.
    pub(crate) fn spaces_except(&self, named: &BTreeSet<u64>) -> Result<BTreeSet<u64>, StoreError> {
        match self {
            Self::Embedded(files) => Ok(&files.spaces()? - named),
            Self::Postgres(cell) => cell.spaces_except(named),
        }
    }

    /// Reads encrypted rows, with the rules of [`glocal_stream::store::Store::read`].
    pub(crate) fn rows(&self, space: u64, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, StoreError> {
        match self {
            Self::Embedded(files) => files.rows(space, ranges, bytes_max),
            Self::Postgres(cell) => cell.rows(space, ranges, bytes_max),
        }
    }

    /// Same as [`Self::rows`], for a caller that needs only the keys.
    pub(crate) fn stored_rows(&self, space: u64, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, StoreError> {
        match self {
            Self::Embedded(files) => files.stored_rows(space, ranges, bytes_max),
            Self::Postgres(cell) => cell.rows(space, ranges, bytes_max),
        }
    }
}
