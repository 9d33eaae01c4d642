//! Adjusts the export of a tenant's streams for rows that were lost with damaged database pages.
//!
//! After a plain import, nothing would show that these rows existed. A stream would lack the messages of a lost index
//! block, and a bucket would report the keys of lost subject rows as missing. The export therefore makes the importing
//! broker rebuild both.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::UNREADABLE;
use crate::key::{Key, Kind};
use crate::rows::{INDEX_BLOCK, StateRow};
use crate::store::{KeyRange, Row};

/// Tracks the damage in an export. It must be given all rows and changes of the export, in order.
#[derive(Debug, Default)]
pub struct Salvage {
    /// Keys of the damaged pages, in order.
    lost: Vec<KeyRange>,
    states: BTreeMap<Key, Bytes>,
}

impl Salvage {
    /// Records the key range of a damaged page. Returns false if it includes catalog rows, without which a home cannot
    /// open the tenant.
    pub fn record_lost_page(&mut self, lost: KeyRange) -> bool {
        self.lost.push(lost);
        !Kind::ALL.iter().any(|kind| kind.is_catalog() && (lost.start.kind..=lost.end.kind).contains(kind))
    }

    /// Returns an unreadable placeholder for each lost index block that covers a message in `rows`. A home rebuilds an
    /// unreadable index row.
    pub fn placeholders(&self, rows: &[Row]) -> Vec<Row> {
        let messages = rows.iter().map(|row| row.key).filter(|key| key.kind == Kind::Message);
        let blocks = messages.map(|key| Key::new(Kind::Index, key.stream, key.a / INDEX_BLOCK, 0));
        let lost: BTreeSet<_> = blocks.filter(|key| self.overlaps(KeyRange::new(*key, key.next()))).collect();
        lost.into_iter().map(|key| Row { key, value: Bytes::from_static(UNREADABLE) }).collect()
    }

    /// Deletes ranges, and then adds rows.
    pub fn apply(&mut self, deleted: &[KeyRange], written: &[Row]) {
        for range in deleted.iter().filter(|range| range.start < range.end) {
            while let Some((&key, _)) = self.states.range(range.start..range.end).next() {
                self.states.remove(&key);
            }
        }
        let states = written.iter().filter(|row| row.key.kind == Kind::State);
        self.states.extend(states.map(|row| (row.key, Bytes::copy_from_slice(&row.value))));
    }

    /// Returns the final deletions and rows of the export. They make each stream that has lost subject rows recount all
    /// its subjects.
    pub fn recount(&self) -> (Vec<KeyRange>, Vec<Row>) {
        let mut deleted = Vec::new();
        let mut written = Vec::new();
        for (key, value) in &self.states {
            let first_subject = Key::new(Kind::Subject, key.stream, 0, 0);
            let last_subject = Key::new(Kind::Subject, key.stream, u64::MAX, u64::MAX);
            let subjects = KeyRange::new(first_subject, last_subject);
            let Some(state) = StateRow::decode(value) else { continue };
            // `unrecorded` is 0 for a stream that keeps no subject rows.
            if state.unrecorded != 0 && self.overlaps(subjects) {
                let state = StateRow { unrecorded: state.first.max(1), subjects: 0, ..state };
                deleted.push(subjects);
                written.push(Row { key: *key, value: state.encode().into() });
            }
        }
        (deleted, written)
    }

    fn overlaps(&self, keys: KeyRange) -> bool {
        let next = self.lost.get(self.lost.partition_point(|lost| lost.end <= keys.start));
        next.is_some_and(|lost| lost.start < keys.end)
    }
}
