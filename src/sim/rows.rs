//! Stands in for the database and the wall clock of a store.

use std::collections::BTreeMap;

use bytes::Bytes;
use glocal_core::time::Time;
use glocal_stream::Now;
use glocal_stream::key::Key;
use glocal_stream::store::{KeyRange, Row, Rows};

/// Wall-clock time at which a simulation starts, in nanoseconds since 1970.
const START_UNIX_NS: u64 = 1_800_000_000_000_000_000;

/// Rows of one tenant.
#[derive(Debug, Default)]
pub(crate) struct RowMap(BTreeMap<Key, Bytes>);

/// Returns both clocks at a simulated time.
pub(crate) const fn clock_at(time: Time) -> Now {
    Now { time, unix_ns: START_UNIX_NS + time.0 * 1000 }
}

impl RowMap {
    #[cfg(test)]
    pub(crate) const fn all(&self) -> &BTreeMap<Key, Bytes> {
        &self.0
    }

    /// Reads rows as [`Store::read`](glocal_stream::store::Store::read) does.
    pub(crate) fn read(&self, ranges: &[KeyRange], mut bytes_left: usize) -> Rows {
        let mut rows = Rows::default();
        let mut ranges = ranges.iter();
        while let Some(range) = ranges.next() {
            let mut found = self.0.range(range.start..range.end);
            while let Some((&key, value)) = if range.is_backward { found.next_back() } else { found.next() } {
                if bytes_left == 0 {
                    let rest = if range.is_backward {
                        KeyRange { end: key.next(), ..*range }
                    } else {
                        KeyRange { start: key, ..*range }
                    };
                    rows.rest.push(rest);
                    rows.rest.extend(ranges);
                    return rows;
                }
                bytes_left = bytes_left.saturating_sub(value.len());
                rows.rows.push(Row { key, value: value.clone() });
            }
        }
        rows
    }

    /// Deletes ranges, and then writes rows.
    pub(crate) fn change(&mut self, deleted: &[KeyRange], written: Vec<Row>) {
        for range in deleted {
            while let Some((&key, _)) = self.0.range(range.start..range.end).next() {
                self.0.remove(&key);
            }
        }
        self.0.extend(written.into_iter().map(|row| (row.key, row.value)));
    }
}
