//! Adjusts the export of a tenant's streams for rows that were lost with damaged database pages.
//!
//! After an import, nothing would show that these rows have existed. A stream would lack the messages of a lost block
//! of its index, and a bucket would deny the keys of lost subjects. So the export tells the importing broker to build
//! both again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::UNREADABLE;
use crate::key::{Key, Kind};
use crate::rows::{INDEX_BLOCK, StateRow};
use crate::store::{KeyRange, Row};

/// Reader of all rows and changes of an export, in their order.
#[derive(Debug, Default)]
pub struct Salvage {
    /// Keys of the damaged pages, in order.
    lost: Vec<KeyRange>,
    states: BTreeMap<Key, Bytes>,
}

impl Salvage {
    /// Notes the keys of a damaged page. Returns false if no home could open the tenant without them.
    pub fn can_spare(&mut self, lost: KeyRange) -> bool {
        self.lost.push(lost);
        !Kind::ALL.iter().any(|kind| kind.is_catalog() && (lost.start.kind..=lost.end.kind).contains(kind))
    }

    /// Returns an unreadable row for each lost block of the index that has one of these messages. A home rebuilds such
    /// a row.
    pub fn stand_ins(&self, rows: &[Row]) -> Vec<Row> {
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

    /// Returns the last deletions and rows of the export. After them, each stream that has lost rows of subjects counts
    /// them all again.
    pub fn recount(&self) -> (Vec<KeyRange>, Vec<Row>) {
        let recount = |(key, value): (&Key, &Bytes)| {
            let subject = |hash| Key::new(Kind::Subject, key.stream, hash, hash);
            let subjects = KeyRange::new(subject(0), subject(u64::MAX));
            let state = StateRow::decode(value).filter(|state| state.unrecorded != 0 && self.overlaps(subjects))?;
            let state = StateRow { unrecorded: state.first.max(1), subjects: 0, ..state };
            Some((subjects, Row { key: *key, value: state.encode().into() }))
        };
        self.states.iter().filter_map(recount).unzip()
    }

    fn overlaps(&self, keys: KeyRange) -> bool {
        let next = self.lost.get(self.lost.partition_point(|lost| lost.end <= keys.start));
        next.is_some_and(|lost| lost.start < keys.end)
    }
}
