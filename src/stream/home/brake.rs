//! Brake for the tenants that fill the store faster than its checkpoints empty it.
//!
//! While the store is behind, it has a fixed room left. A tenant is held when it has taken a part of the room that is still free, as with
//! dynamic thresholds in the buffers of switches (Choudhury and Hahne, 1998). So any number of floods leaves room for small tenants.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::keys::TenantKey;
use glocal_core::limits::{BEHIND_ROOM_BYTES, BEHIND_ROOM_PARTS, BEHIND_ROW_BYTES_MIN};

use super::Changes;

#[derive(Debug, Default)]
pub(super) struct Brake {
    is_on: bool,
    /// Bytes that each tenant has written since the store fell behind.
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
        let rows = changes.written.iter().map(|row| (row.value.len() as u64).max(BEHIND_ROW_BYTES_MIN));
        let bytes = rows.sum::<u64>() + changes.deleted.len() as u64 * BEHIND_ROW_BYTES_MIN;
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
