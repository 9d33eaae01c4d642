//! Estimates the work that changed rows cause in a checkpoint of the store. The write throttle and the store's memtable
//! must agree on this estimate.

use std::ops::{AddAssign, SubAssign};

use crate::key::Key;
use crate::store::{KeyRange, Row};

/// Size from which the value of a message goes to a segment of the embedded store, in bytes.
pub const LARGE_VALUE_BYTES: usize = 512;
/// Total size of the large values in one commit from which they bypass the write-ahead log, in bytes.
pub const LOG_BYPASS_BYTES_MIN: usize = 64 * 1024;

/// Checkpoint work for some changes. A memtable is full when either number reaches its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Size of the values, in bytes.
    pub bytes: u64,
    /// Written and deleted rows, in the unit of [`crate::key::Kind::weight`].
    pub rows: u64,
}

impl Load {
    /// Returns this load plus that of the given changes, assuming that they replace nothing.
    #[must_use]
    pub fn with_changes(mut self, deleted: &[KeyRange], written: &[Row]) -> Self {
        for range in deleted.iter().filter(|range| range.start < range.end) {
            self += Self::of_range(*range);
        }
        for row in written {
            self += Self::of_row(row.key, &row.value);
        }
        self
    }

    /// Returns the load of a written row.
    #[must_use]
    pub const fn of_row(key: Key, value: &[u8]) -> Self {
        Self { bytes: value.len() as u64, rows: key.kind.weight() }
    }

    /// Returns the load of a deleted range.
    #[must_use]
    pub fn of_range(range: KeyRange) -> Self {
        Self { bytes: 0, rows: range.weight() }
    }
}

impl AddAssign for Load {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.rows += other.rows;
    }
}

impl SubAssign for Load {
    fn sub_assign(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_sub(other.bytes);
        self.rows = self.rows.saturating_sub(other.rows);
    }
}
