//! Checks that the write-ahead log and the files with large values (*segments*) belong to the database, before opening
//! changes any of them. See [`crate::stamp`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::Embedded;
use super::checkpoint::new_id;
use crate::StoreError;
use crate::edit::Edit;
use crate::log::Log;
use crate::segment::{self, Pointer, SegmentOrigin};
use crate::stamp::{Mismatch, Recorded, Stamper};

/// Result of checking the segments while the store is opened.
pub(super) struct FoundSegments {
    pub(super) stamper: Stamper,
    /// Segments that a release without stamps has written.
    unstamped: Vec<u64>,
}

impl Embedded {
    /// Compares all stamps with the database. `segments` maps the number of each segment to its length.
    pub(super) fn check_stamps(
        &self,
        recorded: Recorded,
        segments: &BTreeMap<u64, u64>,
    ) -> Result<FoundSegments, StoreError> {
        let of_log = Log::read_stamp(&self.disk, self.limits.log_bytes)?;
        if let Some(Err(mismatch)) = of_log.map(|stamp| recorded.check_log(stamp)) {
            let bytes = self.limits.log_bytes;
            let other = format!("to give up this log, move it away, and put {bytes} zero bytes in its place");
            return Err(refusal(&self.disk.log(), mismatch, &other));
        }

        let mut stamps = Vec::from_iter(of_log);
        let mut unstamped = Vec::new();
        for number in segments.keys() {
            match segment::origin(&self.disk, *number) {
                SegmentOrigin::Stamped(stamp) => {
                    recorded.check_segment(stamp).map_err(|mismatch| self.stray_segment(*number, mismatch))?;
                    stamps.push(stamp);
                }
                SegmentOrigin::EarlierRelease => unstamped.push(*number),
                SegmentOrigin::Unknown => {}
            }
        }
        let stamper = Stamper::new(recorded, Stamper::newest(stamps.into_iter()), [new_id()?, new_id()?]);
        Ok(FoundSegments { stamper, unstamped })
    }

    pub(super) fn stray_segment(&self, number: u64, mismatch: Mismatch) -> StoreError {
        refusal(&self.disk.segment(number), mismatch, "to give up this segment, move it away")
    }
}

impl FoundSegments {
    /// Returns the unstamped segments that neither the last checkpoint nor the changes since then refer to. They can
    /// result from a crash, but also from restoring the database from a backup.
    pub(super) fn strays(&self, next_segment: u64, changes: &[(u64, Edit)]) -> Vec<u64> {
        let mut strays: BTreeSet<_> = self.unstamped.iter().copied().filter(|number| *number >= next_segment).collect();
        for (space, edit) in changes {
            for pointer in edit.written.iter().filter_map(|row| Pointer::of_row(*space, row.key, &row.value)) {
                strays.remove(&pointer.segment);
            }
        }
        strays.into_iter().collect()
    }
}

fn refusal(path: &Path, mismatch: Mismatch, other_step: &str) -> StoreError {
    StoreError::Corrupted(format!(
        "{} {}, so they do not belong together; nothing was deleted; stop the broker, and put back streams.redb, \
         streams.log and streams.values of one moment; or, {other_step}",
        path.display(),
        mismatch.text()
    ))
}
