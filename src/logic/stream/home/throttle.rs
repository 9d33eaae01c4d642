//! Write throttle for the tenants that fill the store faster than its checkpoints empty it.
//!
//! While the checkpoints lag behind, the store has a fixed capacity left. A tenant is paused (*held*) when it has used
//! a fixed fraction of the capacity that is still free, as with dynamic thresholds in the buffers of switches
//! (Choudhury and Hahne, 1998).
//!
//! A tenant's usage is known only after a commit, and one atomic batch can be far larger than its fraction. The backlog
//! track therefore stops entirely when it has used half of the capacity. However many tenants flood, capacity remains
//! for small tenants.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::keys::TenantKey;

use super::{Changes, Track};
use crate::key::Kind;
use crate::load::{LARGE_VALUE_BYTES, LOG_BYPASS_BYTES_MIN, Load};

/// Capacity that a store has left when it falls behind, in bytes: about one memtable.
const BACKLOG_CAPACITY_BYTES: u64 = 1024 * 1024;
/// A tenant waits for the checkpoint once it has written the free capacity divided by this number.
const TENANT_SHARE_DIVISOR: u64 = 4;
/// Minimum capacity that a row of weight 1 uses, in bytes, because a memtable also limits its number of rows.
const ROW_BYTES_MIN: u64 = 256;

/// Rows of the commit of one publish: usage, state, index and message. Only the last one is new.
const SPARSE_COMMIT_ROWS: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Throttle {
    is_on: bool,
    /// Capacity that each tenant has used since the store fell behind.
    written: BTreeMap<TenantKey, u64>,
    /// Capacity that the sparse track has used.
    sparse_total: u64,
    backlog_total: u64,
    /// `backlog_total` without the values that went straight to a segment.
    backlog_logged: u64,
    held: BTreeSet<TenantKey>,
}

impl Throttle {
    pub(super) const fn enable(&mut self) {
        self.is_on = true;
    }

    /// Ends throttling, and returns the tenants that were paused.
    pub(super) fn release(&mut self) -> BTreeSet<TenantKey> {
        std::mem::take(self).held
    }

    pub(super) fn holds(&self, tenant: TenantKey) -> bool {
        self.held.contains(&tenant)
    }

    /// Returns true if a track must not begin a commit.
    pub(super) fn stops(&self, track: Track) -> bool {
        track == Track::Backlog && self.backlog_logged >= BACKLOG_CAPACITY_BYTES / 2
    }

    /// Counts the changes of a commit that begins.
    pub(super) fn charge(&mut self, track: Track, changes: &Changes) {
        if !self.is_on {
            return;
        }
        let load = Load::default().with_changes(&changes.deleted, &changes.written);
        let (bytes, total) = match track {
            Track::Sparse => (sparse_capacity_for(load), &mut self.sparse_total),
            Track::Backlog => {
                self.backlog_logged += capacity_for(Load { bytes: load.bytes - separated_bytes(changes), ..load });
                (capacity_for(load), &mut self.backlog_total)
            }
        };
        let written = self.written.entry(changes.tenant).or_default();
        *written += bytes;
        *total += bytes;
        // One commit of large messages can exceed the capacity, but it goes to a segment. The lower limit keeps such a
        // commit from pausing the other tenants.
        let free = BACKLOG_CAPACITY_BYTES.saturating_sub(*total).max(BACKLOG_CAPACITY_BYTES / TENANT_SHARE_DIVISOR);
        if *written >= free / TENANT_SHARE_DIVISOR {
            self.held.insert(changes.tenant);
        }
    }
}

/// Returns the capacity that changes use in a memtable, in bytes. A memtable is limited both by the size of its values
/// and by the weight of its rows.
fn capacity_for(load: Load) -> u64 {
    load.bytes.max(load.rows * ROW_BYTES_MIN)
}

/// Like [`capacity_for`], for a commit on the sparse track. Most of its rows overwrite those of the previous commit,
/// but it uses at least one block of the log.
fn sparse_capacity_for(load: Load) -> u64 {
    capacity_for(Load { rows: (load.rows / SPARSE_COMMIT_ROWS).max(SPARSE_COMMIT_ROWS), ..load })
}

/// Returns the size of the values that an embedded store writes to a segment instead of its log.
fn separated_bytes(changes: &Changes) -> u64 {
    let messages = changes.written.iter().filter(|row| row.key.kind == Kind::Message);
    let bytes: usize = messages.map(|row| row.value.len()).filter(|bytes| *bytes >= LARGE_VALUE_BYTES).sum();
    if bytes >= LOG_BYPASS_BYTES_MIN { bytes as u64 } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;
    use crate::store::{KeyRange, Row, Term};

    const TENANT: TenantKey = TenantKey(0);

    fn is_held_after(deleted: Vec<KeyRange>, written: Vec<Row>) -> bool {
        let mut throttle = Throttle::default();
        throttle.enable();
        throttle.charge(Track::Backlog, &Changes { tenant: TENANT, term: Term(1), deleted, written });
        throttle.holds(TENANT)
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
