//! Detects that a bucket was deleted, recreated or restored from a backup while a reader was using it.
//!
//! A revision alone cannot reveal this: a restored bucket keeps its creation time, and may assign the same revisions a
//! second time. The reader therefore also keeps the time of the latest revision that it has seen.
//!
//! The home lists *resume points*: the revision and the time at which the bucket continued after a start or an import.
//! If a resume point has the reader's revision or a lower one, but a later time, the reader's revision was rolled back.
//!
//! A mirror keeps the times of its origin, so resume points do not apply to it. Instead, the reader compares the number
//! of times that the mirror has emptied itself and restarted replication.

use std::time::SystemTime;

use serde_json::Value;

use super::BucketInfo;
use crate::streams::parse_time;

/// Revision with the time at which it was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Point {
    pub(super) revision: u64,
    pub(super) time: SystemTime,
}

/// State of a bucket as last seen by a reader.
#[derive(Clone, Debug)]
pub(super) struct BucketState {
    created: SystemTime,
    /// Number of times that a mirror has emptied itself.
    restarts: u64,
    latest: Point,
    /// Resume points. Empty for a mirror.
    resumed: Vec<Point>,
}

impl BucketState {
    /// Parses the response to a `STREAM.INFO` request with `glocal_resumed`.
    pub(super) fn of(info: &BucketInfo, answer: &Value) -> Self {
        let time = |value: Option<&Value>| parse_time(value?.as_str()?).ok();
        let point = |item: &Value| Some(Point { revision: item.get("seq")?.as_u64()?, time: time(item.get("ts"))? });
        // Ignore a mirror's resume points. They can be later than revisions that were still being replicated, although
        // nothing was rolled back.
        let resumed = if info.origin.is_none() {
            answer.pointer("/state/glocal_resumed").and_then(Value::as_array)
        } else {
            None
        };
        Self {
            created: info.created,
            restarts: info.mirror.as_ref().map_or(0, |mirror| mirror.restarts),
            latest: Point {
                revision: info.revision,
                time: time(answer.pointer("/state/last_ts")).unwrap_or(info.created),
            },
            resumed: resumed.into_iter().flatten().filter_map(point).collect(),
        }
    }

    /// Records a revision that the reader has received.
    pub(super) const fn record_revision(&mut self, point: Point) {
        if point.revision > self.latest.revision {
            self.latest = point;
        }
    }

    /// Returns true if the bucket in the state `later` has kept all revisions up to the latest known one.
    pub(super) fn continues_in(&self, later: &Self) -> bool {
        let Point { revision, time } = self.latest;
        // Ignore resume points that the reader has seen before. They can have a later time if the home's clock has
        // jumped back.
        let has_rolled_back = later
            .resumed
            .iter()
            .any(|point| point.revision <= revision && point.time > time && !self.resumed.contains(point));
        let is_same_bucket = self.created == later.created && self.restarts == later.restarts;
        is_same_bucket && revision <= later.latest.revision && !has_rolled_back
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn life(latest: (u64, u64), resumed: &[(u64, u64)]) -> BucketState {
        let point =
            |(revision, seconds)| Point { revision, time: SystemTime::UNIX_EPOCH + Duration::from_secs(seconds) };
        BucketState {
            created: SystemTime::UNIX_EPOCH,
            restarts: 0,
            latest: point(latest),
            resumed: resumed.iter().copied().map(point).collect(),
        }
    }

    #[test]
    fn only_a_younger_place_before_the_known_revision_means_another_life() {
        let known = life((5, 50), &[(2, 99)]);
        for (resumed, continues) in
            [((6, 60), true), ((4, 40), true), ((5, 50), true), ((2, 99), true), ((5, 60), false)]
        {
            assert_eq!(known.continues_in(&life((9, 90), &[resumed])), continues, "{resumed:?}");
        }
        assert!(!known.continues_in(&life((4, 40), &[])));
        assert!(!known.continues_in(&BucketState { restarts: 1, ..life((9, 90), &[]) }));
    }
}
