//! Estimates the size of the messages that a site can hold: its quota, or less on a small disk.
//!
//! Messages take more disk space than their size, and the files reflect them only after a checkpoint. The estimate
//! therefore starts from the last time at which the files changed.

use crate::keeper::Keeper;
use crate::store::DiskUse;

/// Largest assumed ratio of a message's disk space to its size.
const DISK_OVERHEAD_FACTOR_MAX: u64 = 4;

/// Last measurement of the disk.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct DiskMeasurement {
    disk: DiskUse,
    /// Size of the tenant's messages at the time when the files reached their current size.
    held_bytes: u64,
}

impl DiskMeasurement {
    fn capacity_bytes(self) -> u64 {
        let DiskUse { used_bytes, room_bytes } = self.disk;
        // The files may belong mostly to other tenants, or be nearly empty. They are then a poor measure of a message's
        // overhead, so the estimate is clamped.
        let proportional_bytes = u128::from(room_bytes) * u128::from(self.held_bytes) / u128::from(used_bytes.max(1));
        let more_bytes = u64::try_from(proportional_bytes)
            .unwrap_or(u64::MAX)
            .clamp(room_bytes / DISK_OVERHEAD_FACTOR_MAX, room_bytes);
        self.held_bytes.saturating_add(more_bytes)
    }
}

impl Keeper {
    /// Records the store's current disk usage.
    pub(crate) fn measure_disk(&mut self, disk: DiskUse) {
        if self.site().is_none() || !self.is_open() {
            return;
        }
        let held_bytes = match self.disk_measurement {
            Some(last) if last.disk.used_bytes == disk.used_bytes => last.held_bytes,
            _ => self.used_bytes(),
        };
        self.disk_measurement = Some(DiskMeasurement { disk, held_bytes });
    }

    /// Returns the number of bytes that count against the quota.
    #[inline]
    pub(in crate::keeper) fn used_bytes(&self) -> u64 {
        self.catalog.tenant.bytes + self.queued_bytes()
    }

    /// Returns the smaller of the quota and the estimate for the disk.
    pub(in crate::keeper) fn capacity_bytes(&self) -> u64 {
        match self.disk_measurement {
            Some(measured) => measured.capacity_bytes().min(self.quota.bytes),
            None => self.quota.bytes,
        }
    }
}
