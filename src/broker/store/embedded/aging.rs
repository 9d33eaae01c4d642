//! Decides when a memtable that is not full gets a checkpoint.
//!
//! The memtable's commits are already durable in the log, so an early checkpoint only reclaims the space of deleted
//! rows. A checkpoint also writes far more than a commit, which wears the flash memory of a quiet site. So a memtable
//! may grow old unless its checkpoint would free much space.

use std::time::{Duration, Instant};

use super::{Embedded, Files};
use crate::StoreError;
use crate::limits::{MEMTABLE_MS_MAX, QUIET_FREED_BYTES_MAX, QUIET_MEMTABLE_MS_MAX};

/// Result of checking the age of a memtable.
enum Age {
    /// The memtable is empty or young, or was reviewed recently.
    Young,
    /// The memtable needs a checkpoint only if that frees much space.
    Old,
    /// The memtable needs a checkpoint in any case.
    Overdue,
}

impl Embedded {
    /// Freezes the memtable if it is too old at this time.
    pub(crate) fn freeze_if_old(&self, now: Instant) {
        let needs_checkpoint = match self.with_files(|files| review_age(files, now)) {
            Ok(Age::Overdue) => true,
            // After a read error, a checkpoint runs too, because it handles unreadable rows.
            Ok(Age::Old) => self.frees_much().unwrap_or(true),
            Ok(Age::Young) | Err(_) => false,
        };
        if needs_checkpoint {
            self.hasten_checkpoint();
        }
    }

    /// Returns true if the memtable's deletions free more than [`QUIET_FREED_BYTES_MAX`] in the tables and segments.
    fn frees_much(&self) -> Result<bool, StoreError> {
        let mut stored = self.snapshot()?;
        let memtable = std::mem::take(&mut stored.view.memtable);
        let mut left_bytes = QUIET_FREED_BYTES_MAX;
        for (space, range) in memtable.deletions() {
            match left_bytes.checked_sub(stored.size(space, range, left_bytes + 1)?) {
                Some(bytes) => left_bytes = bytes,
                None => return Ok(true),
            }
        }
        Ok(false)
    }
}

/// Checks the age of the active memtable, and records the time of the review if it is not young.
fn review_age(files: &mut Files, now: Instant) -> Age {
    let is_older = |time: Instant, ms| now.saturating_duration_since(time) >= Duration::from_millis(ms);
    let logged = &mut files.logged;
    let Some(since) = logged.since else { return Age::Young };
    if !is_older(logged.reviewed_at.unwrap_or(since), MEMTABLE_MS_MAX) {
        return Age::Young;
    }

    logged.reviewed_at = Some(now);
    // Only a checkpoint shows which entries of segments are dead.
    if is_older(since, QUIET_MEMTABLE_MS_MAX) || logged.segment_bytes > 0 { Age::Overdue } else { Age::Old }
}
