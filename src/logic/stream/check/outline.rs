//! Checks that the rows which describe a tenant's streams and consumers are complete, as in an export. A broker cannot
//! load a tenant that lacks one of them.

use std::collections::BTreeSet;

use crate::key::{Key, Kind};
use crate::store::{KeyRange, Row};

pub(crate) const TENANT_KEY: Key = Key::new(Kind::Tenant, 0, 0, 0);

/// Keys of a tenant's catalog after a series of changes, such as those of an export.
#[derive(Debug, Default)]
pub struct Outline(BTreeSet<Key>);

impl Outline {
    /// Deletes ranges, and then adds rows.
    pub fn apply(&mut self, deleted: &[KeyRange], written: &[Row]) {
        for range in deleted.iter().filter(|range| range.start < range.end) {
            while let Some(&key) = self.0.range(range.start..range.end).next() {
                self.0.remove(&key);
            }
        }
        self.0.extend(written.iter().map(|row| row.key).filter(|key| has_dependencies(key.kind)));
    }

    /// Returns the key of a missing row on which another row depends, if any.
    pub fn missing(&self) -> Option<Key> {
        self.0.iter().flat_map(|key| dependencies_of(*key)).find(|needed| !self.0.contains(needed))
    }
}

/// Returns true if rows of this kind take part in dependencies between rows.
pub(super) const fn has_dependencies(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Tenant | Kind::Stream | Kind::State | Kind::Consumer | Kind::Position | Kind::Open | Kind::Source
    )
}

/// Returns the keys of the rows that must exist whenever the row with `key` exists.
pub(super) fn dependencies_of(key: Key) -> Vec<Key> {
    let of_stream = |kind| Key::new(kind, key.stream, 0, 0);
    let of_consumer = |kind| Key::new(kind, key.stream, key.a, 0);
    match key.kind {
        Kind::Stream => vec![TENANT_KEY, of_stream(Kind::State)],
        Kind::State | Kind::Source => vec![of_stream(Kind::Stream)],
        Kind::Consumer => vec![of_stream(Kind::Stream), of_consumer(Kind::Position)],
        Kind::Position | Kind::Open => vec![of_consumer(Kind::Consumer)],
        _ => Vec::new(),
    }
}
