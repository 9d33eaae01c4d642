//! Estimates the size of the messages that a site can hold: its quota, or less on a small disk.
//!
//! Messages take more room on the disk than their size, and the files show them only after a checkpoint. So the
//! estimate starts from the last time at which the files have changed.

use crate::keeper::Keeper;
use crate::store::DiskUse;

/// Last measurement of the disk.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Measured {
    disk: DiskUse,
    /// Size of the tenant's messages when the files had got their present size.
    held_bytes: u64,
}

impl Measured {
    fn capacity_bytes(self) -> u64 {
        let DiskUse { used_bytes, room_bytes } = self.disk;
        // The files can be mostly those of other tenants, or nearly empty. They then say little about the cost of a
        // message.
        let of_files = u128::from(room_bytes) * u128::from(self.held_bytes) / u128::from(used_bytes.max(1));
        let more_bytes = u64::try_from(of_files).unwrap_or(u64::MAX).clamp(room_bytes / 4, room_bytes);
        self.held_bytes.saturating_add(more_bytes)
    }
}

impl Keeper {
    /// Notes the present space of the store on its disk.
    pub(crate) fn measure_disk(&mut self, disk: DiskUse) {
        if self.site().is_none() || !self.is_open() {
            return;
        }
        let unchanged = self.measured.filter(|last| last.disk.used_bytes == disk.used_bytes);
        let held_bytes = unchanged.map_or_else(|| self.used_bytes(), |last| last.held_bytes);
        self.measured = Some(Measured { disk, held_bytes });
    }

    /// Returns the size of all that counts for the quota.
    #[inline]
    pub(in crate::keeper) fn used_bytes(&self) -> u64 {
        self.catalog.tenant.bytes + self.queued_bytes()
    }

    /// Returns the smaller of the quota and the estimate for the disk.
    pub(in crate::keeper) fn capacity_bytes(&self) -> u64 {
        self.measured.map_or(self.quota.bytes, |measured| measured.capacity_bytes().min(self.quota.bytes))
    }
}
