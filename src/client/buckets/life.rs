//! Detects that a bucket was deleted, recreated or restored from a backup while a reader was using it.
//!
//! A revision alone cannot say that: a bucket that is restored from a backup has its old time of creation, and may give
//! out revisions a second time. So the reader also keeps the time of the latest revision that it knows. The home lists
//! *resume points*: the revision and the time at which the bucket continued after a start or an import. If a resume
//! point has the reader's revision or a lower one, but a later time, that revision was rolled back. A mirror keeps the
//! times of its origin, so the reader compares how often it has emptied itself and begun again.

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

/// State of a bucket as a reader knows it.
#[derive(Clone, Debug)]
pub(super) struct BucketState {
    created: SystemTime,
    /// Number of times that a mirror has emptied itself.
    restarts: u64,
    latest: Point,
    /// Resume points. Empty for a mirror, or if the home has an older release.
    resumed: Vec<Point>,
}

impl BucketState {
    /// Reads the answer to `STREAM.INFO` with `glocal_resumed`.
    pub(super) fn of(info: &BucketInfo, answer: &Value) -> Self {
        let time = |value: Option<&Value>| parse_time(value?.as_str()?).ok();
        let point = |item: &Value| Some(Point { revision: item.get("seq")?.as_u64()?, time: time(item.get("ts"))? });
        let resumed = answer.pointer("/state/glocal_resumed").and_then(Value::as_array);
        Self {
            created: info.created,
            restarts: info.mirror.as_ref().map_or(0, |mirror| mirror.restarts),
            latest: Point {
                revision: info.revision,
                time: time(answer.pointer("/state/last_ts")).unwrap_or(info.created),
            },
            // A mirror's resume point can be later than revisions that were still being copied, although none was
            // rolled back.
            resumed: resumed.filter(|_| info.origin.is_none()).into_iter().flatten().filter_map(point).collect(),
        }
    }

    /// Notes a revision that the reader has got.
    pub(super) const fn note(&mut self, point: Point) {
        if point.revision > self.latest.revision {
            self.latest = point;
        }
    }

    /// Returns true if the bucket in the state `later` has kept all revisions up to the latest known one.
    pub(super) fn continues_in(&self, later: &Self) -> bool {
        let Point { revision, time } = self.latest;
        // A resume point that the reader already knows can have a later time if the home's clock has jumped back.
        let undoes = |point: &Point| point.revision <= revision && point.time > time && !self.resumed.contains(point);
        let is_same = self.created == later.created && self.restarts == later.restarts;
        is_same && revision <= later.latest.revision && !later.resumed.iter().any(undoes)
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
