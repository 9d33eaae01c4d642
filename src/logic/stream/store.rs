//! Interface of the databases that keep the rows of streams: one table `(tenant, key) → value`.

use std::error::Error;
use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::name::TenantId;

use crate::key::{Key, Kind};

mod role;

pub use role::Role;

/// Weight of a deleted range besides its rows, in rows. It keeps the pages that one checkpoint copies well below the
/// reserve.
const RANGE_WEIGHT: u64 = 4;
/// Assumed number of rows in a deleted range if the number cannot be derived from its keys.
const UNCOUNTED_RANGE_ROWS: u64 = 64;

/// Database for rows. It has one writer for each tenant: the broker that called [`Store::own`] last.
pub trait Store: Send + Sync + 'static {
    /// Makes this broker the only writer of a tenant, under a new term. Commits of earlier terms fail from then on,
    /// those of this broker included.
    ///
    /// # Errors
    /// [`OwnError`].
    fn own(&self, tenant: &TenantId) -> impl Future<Output = Result<Term, OwnError>> + Send;

    /// Reads the rows of several ranges, one range after the other, until their stored values have `bytes_max` bytes.
    /// At least one row is read if there is one, unless the read ends before a damaged page.
    ///
    /// # Errors
    /// [`ReadError`].
    fn read(
        &self,
        tenant: &TenantId,
        ranges: &[KeyRange],
        bytes_max: usize,
    ) -> impl Future<Output = Result<Rows, ReadError>> + Send;

    /// Stores all changes of all tenants, or none. They are on stable storage when this returns.
    ///
    /// # Errors
    /// [`CommitError`].
    fn commit(&self, changes: &[TenantChanges]) -> impl Future<Output = Result<(), CommitError>> + Send;
}

/// Space of an embedded store on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUse {
    /// Size of the rows, excluding those that are only in the log, in bytes.
    pub used_bytes: u64,
    /// Size by which the rows can grow before the disk counts as full, in bytes.
    pub room_bytes: u64,
}

/// Number that grows with each [`Store::own`] of a tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// Range of keys, without its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// First key.
    pub start: Key,
    /// First key after the range.
    pub end: Key,
    /// True if the rows are read from the last to the first.
    pub is_backward: bool,
}

impl KeyRange {
    /// Range of all rows of a tenant.
    pub const ALL: Self = {
        let [first, .., last] = Kind::ALL;
        Self::new(Key::new(first, 0, 0, 0), Key::new(last, u32::MAX, u64::MAX, u64::MAX))
    };

    /// Range of the rows of all sources and mirrors.
    pub const SOURCES: Self = Self::new(Key::new(Kind::Source, 0, 0, 0), Key::new(Kind::Source, u32::MAX, 0, 0));

    /// Range of the rows of all MQTT sessions, without the entries of their queues.
    pub const SESSIONS: Self = Self::new(Key::new(Kind::Session, 0, 0, 0), Key::new(Kind::Session, u32::MAX, 0, 0));

    /// Returns the range from `start` to the key before `end`.
    #[must_use]
    pub const fn new(start: Key, end: Key) -> Self {
        Self { start, end, is_backward: false }
    }

    /// Returns true if the range contains a key.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        self.start <= *key && *key < self.end
    }

    /// Returns the work that the deletion of this range causes in a checkpoint, in the unit of [`Kind::weight`].
    #[must_use]
    pub fn weight(&self) -> u64 {
        let Self { start, end, .. } = *self;
        let rows = if (start.kind, start.stream) != (end.kind, end.stream) {
            u64::MAX
        } else if start.kind.is_sequenced() {
            end.a.saturating_sub(start.a)
        } else if start.next() == end {
            start.kind.weight()
        } else {
            UNCOUNTED_RANGE_ROWS
        };
        // The cap keeps sums of weights from overflowing.
        RANGE_WEIGHT + rows.min(u32::MAX.into())
    }
}

/// Key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Key among the tenant's rows.
    pub key: Key,
    /// Decrypted value.
    pub value: Bytes,
}

/// Rows that were read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    /// Rows in the order of the requested ranges.
    pub rows: Vec<Row>,
    /// Ranges that were not read because of the requested size or a damaged page: the rest of one range, and those
    /// after it.
    pub rest: Vec<KeyRange>,
}

/// Changes of one tenant. Ranges are deleted before rows are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantChanges {
    /// Tenant that owns the rows.
    pub tenant: TenantId,
    /// Term in which the changes were decided.
    pub term: Term,
    /// Ranges whose rows are deleted.
    pub deleted: Vec<KeyRange>,
    /// Rows that are written. A row with the same key is replaced.
    pub written: Vec<Row>,
}

/// Error of a store's own type. It is shared, because one failed commit is reported to all of its callers.
pub type Source = Arc<dyn Error + Send + Sync>;

/// Returns the text of an error and of its sources, for an operator.
pub fn error_chain(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => format!("{error}: {}", error_chain(source)),
        None => error.to_string(),
    }
}

/// Reason why a broker could not become the writer of a tenant.
#[derive(Clone, Debug, thiserror::Error)]
pub enum OwnError {
    /// Another live broker is the writer.
    #[error("the tenant is served by '{0}'")]
    Owned(String),
    /// The tenant's rows cannot be decrypted: the master key is missing, malformed, or another one.
    #[error(transparent)]
    NoKey(Source),
    /// The tenant's rows were closed for a move, or belong to another generation of its home.
    #[error("{0}")]
    Moved(String),
    /// The entry that leads to the tenant's rows is damaged.
    #[error("{0}")]
    Damaged(String),
    /// The database is unreachable or does not respond.
    #[error("the store is not available")]
    Unavailable(#[source] Source),
}

/// Reason why rows could not be read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The value of a row does not decrypt.
    #[error("the row {0} is damaged; run 'glocal stream check'")]
    Damaged(Key),
    /// A damaged page may have held rows with these keys. They lie in the first range, which has no row before them.
    #[error("a page of the database is damaged, with the rows from {} on; run 'glocal stream check'", .0.start)]
    Lost(KeyRange),
    /// The structure that leads to the rows is damaged.
    #[error("{0}")]
    Corrupted(String),
    /// The database is unreachable or does not respond.
    #[error("the store is not available")]
    Unavailable(#[source] Source),
}

/// Reason why changes were not stored.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CommitError {
    /// Certainly nothing was stored: the disk is full.
    #[error("the disk is full")]
    Full,
    /// Certainly nothing was stored: this broker is no longer the writer of these tenants, or has called `own` again.
    /// The error also occurs if their keys or rows are unusable. The next `own` then reports the reason.
    #[error("another term has begun for {} tenants", .0.len())]
    Deposed(Vec<TenantId>),
    /// Certainly nothing was stored, for another reason.
    #[error("nothing was stored")]
    Refused(#[source] Source),
    /// The changes may or may not be stored. The caller must call [`Store::own`] and read the rows to find out.
    #[error("it is unknown if the changes were stored")]
    Unknown(#[source] Source),
}
