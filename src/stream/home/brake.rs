//! Brake for the tenants that fill the store faster than its checkpoints empty it.
//!
//! While the store is behind, it has a fixed room left. A tenant is held when it has taken a part of the room that is still free, as with
//! dynamic thresholds in the buffers of switches (Choudhury and Hahne, 1998). So any number of floods leaves room for small tenants.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::keys::TenantKey;
use glocal_core::limits::{BEHIND_ROOM_BYTES, BEHIND_ROOM_PARTS, BEHIND_ROW_BYTES_MIN};

use super::Changes;
use crate::load::Load;

#[derive(Debug, Default)]
pub(super) struct Brake {
    is_on: bool,
    /// Room that each tenant has taken since the store fell behind.
    written: BTreeMap<TenantKey, u64>,
    total: u64,
    held: BTreeSet<TenantKey>,
}

impl Brake {
    pub(super) const fn apply(&mut self) {
        self.is_on = true;
    }

    /// Returns the tenants that were held.
    pub(super) fn release(&mut self) -> BTreeSet<TenantKey> {
        std::mem::take(self).held
    }

    pub(super) fn holds(&self, tenant: TenantKey) -> bool {
        self.held.contains(&tenant)
    }

    /// Counts the changes of a commit that begins.
    pub(super) fn charge(&mut self, changes: &Changes) {
        if !self.is_on {
            return;
        }
        let bytes = room_for(changes);
        let written = self.written.entry(changes.tenant).or_default();
        *written += bytes;
        self.total += bytes;
        // One commit of large messages can exceed the room, but it goes to a segment. It must not hold the small tenants.
        let free = BEHIND_ROOM_BYTES.saturating_sub(self.total).max(BEHIND_ROOM_BYTES / BEHIND_ROOM_PARTS);
        if *written >= free / BEHIND_ROOM_PARTS {
            self.held.insert(changes.tenant);
        }
    }
}

/// Returns the room that changes take in a memtable, in bytes. It is full by the size of its values, or by the weight of its rows.
fn room_for(changes: &Changes) -> u64 {
    let load = Load::default().with(&changes.deleted, &changes.written);
    load.bytes.max(load.rows * BEHIND_ROW_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::{Key, Kind};
    use crate::store::{KeyRange, Row, Term};

    const TENANT: TenantKey = TenantKey(0);

    fn is_held_after(deleted: Vec<KeyRange>, written: Vec<Row>) -> bool {
        let mut brake = Brake::default();
        brake.apply();
        brake.charge(&Changes { tenant: TENANT, term: Term(1), deleted, written });
        brake.holds(TENANT)
    }

    #[test]
    fn scattered_rows_take_the_room_that_the_memtable_gives_them() {
        let rows = |kind| (0..64).map(|a| Row { key: Key::new(kind, 1, a, 0), value: "x".into() }).collect();
        assert!(!is_held_after(Vec::new(), rows(Kind::Message)));
        assert!(is_held_after(Vec::new(), rows(Kind::Subject)));
    }

    #[test]
    fn a_deletion_takes_room_for_each_of_its_messages() {
        let up_to = |end| vec![KeyRange::new(Key::new(Kind::Message, 1, 0, 0), Key::new(Kind::Message, 1, end, 0))];
        assert!(!is_held_after(up_to(10), Vec::new()));
        assert!(is_held_after(up_to(1024), Vec::new()));
    }
}
