//! Implements the sorted map for the rows of a *memtable*, the changes in memory since the last checkpoint. The order
//! is by *space* (the number for a tenant's rows), and then by key.
//!
//! Messages arrive in sequence. So neighbouring rows share one entry of the tree, a *bucket*, and a commit searches the
//! tree only once per bucket.

use std::collections::BTreeMap;

use bytes::Bytes;
use glocal_stream::key::Key;
use glocal_stream::load::Load;
use glocal_stream::store::{KeyRange, Row};

/// Number of sequences in one bucket.
const BUCKET_SEQUENCES: u64 = 64;

/// Sorted rows, by their space and the lowest key that their bucket can have. No bucket is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Rows(BTreeMap<(u64, Key), Vec<Row>>);

impl Rows {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Writes rows, which need not be sorted. Returns the load of the rows that they replace.
    pub(super) fn write(&mut self, space: u64, rows: Vec<Row>) -> Load {
        let mut replaced = Load::default();
        let mut rows = rows.into_iter();
        while let Some(first) = rows.as_slice().first() {
            let start = bucket_of(first.key);
            let count = rows.as_slice().iter().take_while(|row| bucket_of(row.key) == start).count();
            let bucket = self.0.entry((space, start)).or_insert_with(|| Vec::with_capacity(count));
            for row in rows.by_ref().take(count) {
                if let Some(old) = insert(bucket, row) {
                    replaced += Load::of_row(old.key, &old.value);
                }
            }
        }
        replaced
    }

    /// Removes the rows of a range that is not inverted. Returns their load.
    pub(super) fn remove(&mut self, space: u64, range: KeyRange) -> Load {
        let mut removed = Load::default();
        let mut emptied = Vec::new();
        for (place, bucket) in self.0.range_mut((space, bucket_of(range.start))..(space, range.end)) {
            for row in bucket.extract_if(.., |row| range.contains(&row.key)) {
                removed += Load::of_row(row.key, &row.value);
            }
            if bucket.is_empty() {
                emptied.push(*place);
            }
        }
        for place in emptied {
            self.0.remove(&place);
        }
        removed
    }

    pub(super) fn value(&self, space: u64, key: Key) -> Option<&Bytes> {
        let bucket = self.0.get(&(space, bucket_of(key)))?;
        let index = bucket.binary_search_by_key(&key, |row| row.key).ok()?;
        bucket.get(index).map(|row| &row.value)
    }

    /// Returns the rows of a range that is not inverted, in ascending order.
    pub(super) fn range(&self, space: u64, range: KeyRange) -> impl DoubleEndedIterator<Item = &Row> {
        self.0.range((space, bucket_of(range.start))..(space, range.end)).flat_map(move |(_, bucket)| {
            let [start, end] = [range.start, range.end].map(|key| bucket.partition_point(|row| row.key < key));
            bucket.get(start..end).unwrap_or_default()
        })
    }

    /// Returns the rows of each bucket, with the bucket's space.
    pub(super) fn buckets(&self) -> impl Iterator<Item = (u64, &[Row])> {
        self.0.iter().map(|((space, _), bucket)| (*space, bucket.as_slice()))
    }
}

/// Returns the lowest key of the bucket that holds `key`. A key without a sequence has a bucket to itself.
const fn bucket_of(key: Key) -> Key {
    if key.kind.is_sequenced() { Key { a: key.a - key.a % BUCKET_SEQUENCES, b: 0, ..key } } else { key }
}

/// Inserts a row into a sorted bucket. Returns the old row with the same key, if there was one.
fn insert(bucket: &mut Vec<Row>, row: Row) -> Option<Row> {
    if bucket.last().is_none_or(|last| last.key < row.key) {
        bucket.push(row);
        return None;
    }
    match bucket.binary_search_by_key(&row.key, |old| old.key) {
        Ok(index) => bucket.get_mut(index).map(|old| std::mem::replace(old, row)),
        Err(index) => {
            bucket.insert(index, row);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use glocal_stream::key::Kind;

    use super::*;

    #[test]
    fn buckets_behave_as_one_tree() {
        let mut seed = 1_u64;
        let mut below = |bound: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % bound
        };
        let mut rows = Rows::default();
        let mut model = BTreeMap::new();
        let mut load = Load::default();
        for round in 0..3000_u64 {
            let space = below(2);
            let kind = if below(3) == 0 { Kind::Index } else { Kind::Message };
            let start = Key::new(kind, 1, below(200), u64::from(below(8) == 0));
            let range = KeyRange::new(start, Key { a: start.a + below(90), ..start });
            if below(4) == 0 {
                load -= rows.remove(space, range);
                model.retain(|(of, key), _| *of != space || !range.contains(key));
            } else {
                let keys = (0..below(9)).map(|step| Key { a: start.a + step * below(3), b: 0, ..start });
                let written: Vec<_> = keys.map(|key| Row { key, value: round.to_string().into() }).collect();
                model.extend(written.iter().map(|row| ((space, row.key), row.value.clone())));
                load = load.with_changes(&[], &written);
                load -= rows.write(space, written);
            }
            let found = rows.range(space, range).map(|row| (row.key, &row.value));
            let expected = model.range((space, range.start)..(space, range.end));
            assert!(found.eq(expected.map(|((_, key), value)| (*key, value))), "round {round}");
            assert_eq!(rows.value(space, start), model.get(&(space, start)));
            assert_eq!(load.rows, model.len() as u64);
            assert!(rows.buckets().all(|(_, bucket)| !bucket.is_empty()));
        }
    }
}
