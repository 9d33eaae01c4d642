//! Expires the messages of a mirror despite clock skew between the mirror and its *origin*, the stream that it
//! replicates.
//!
//! A mirror's messages carry the origin's timestamps, and the origin's clock may differ from the mirror's by any
//! amount. A message therefore expires only when it has expired by both clocks. Each batch includes the origin's time,
//! which the mirror extrapolates with its monotonic clock during a network partition.
//!
//! If a mirror starts during a partition, it has only its own clock. It records the latest expiry time among the
//! messages that it has expired. If the origin's clock is still before that time at the next contact, the mirror is not
//! current. If the difference is large, an empty mirror or the mirror of a bucket replicates its origin again.

use glocal_core::jetstream::ApiError;
use glocal_core::time::Time;

use super::host::{Copies, Parts};
use crate::clock::Clock;
use crate::keeper::state::catalog::Stream;
use crate::keeper::{Owner, SourceId, StreamId};
use crate::key::Kind;
use crate::limits::{CLOCK_AHEAD_NS_MAX, COPY_IDLE_MS};
use crate::rows::Entry;

/// Maximum time by which a mirror may expire messages before its origin without replicating again, in nanoseconds. A
/// slow link can delay a batch by this much.
const MIRROR_EARLY_NS_MAX: u64 = 60_000_000_000;

/// A mirror's estimate of its origin's clock. It is not stored.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keeper) struct Aging {
    /// Clock of the origin at the last contact, with the time of this contact.
    pub(in crate::keeper) heard: Option<(u64, Time)>,
    /// Latest expiry time among the messages that the mirror has expired, or 0 once the origin's clock has passed it.
    pub(in crate::keeper) expired_ns: u64,
}

impl Copies<'_> {
    /// Records that a message expires, if its stream is a mirror.
    pub(in crate::keeper) fn note_expired(&mut self, id: StreamId, entry: &Entry) -> Result<(), ApiError> {
        let Parts { catalog, cache, now, .. } = self.parts();
        let stream = catalog.stream_mut(id)?;
        let config = &stream.row.config;
        if config.mirror.is_none() {
            return Ok(());
        }
        let by_age = if config.max_age == 0 { None } else { Some(entry.ns.saturating_add(config.max_age)) };
        let by_ttl = if entry.due_ns == 0 { None } else { Some(entry.due_ns) };
        let end_ns = by_age.into_iter().chain(by_ttl).min().unwrap_or(0);
        stream.aging.expired_ns = stream.aging.expired_ns.max(end_ns);
        // While the mirror is in contact, the origin expires the message too, so the row needs no update.
        // An idle origin responds once in `COPY_IDLE_MS`, so contact counts as lost after two such intervals.
        let has_contact = stream.aging.heard.is_some_and(|(_, at)| now < at.plus_millis(2 * COPY_IDLE_MS));
        if !has_contact && stream.row.expired_ns < end_ns {
            stream.row.expired_ns = end_ns;
            cache.touch(id.key(Kind::Stream, 0, 0));
        }
        Ok(())
    }

    /// Records the time of a mirror's origin. A mirror that has expired messages far too early by this clock restarts
    /// its replication, if it is empty or mirrors a bucket.
    pub(super) fn record_origin_clock(&mut self, id: SourceId, ns: u64) -> Result<(), ApiError> {
        let stream = self.catalog().stream(id.stream)?;
        if stream.row.config.mirror.is_none() {
            return Ok(());
        }
        // The timer of the next expiry was computed from the earlier estimate of this clock, so a significant
        // correction requires a new timer.
        const CORRECTION_NS_MIN: u64 = 1_000_000_000;
        if ns.min(self.clock().ns).saturating_sub(stream.aging_ns(self.clock())) >= CORRECTION_NS_MIN {
            self.wake(Owner::Stream(id.stream), self.now());
        }
        let Parts { catalog, cache, sources, now, .. } = self.parts();
        let stream = catalog.stream_mut(id.stream)?;
        stream.aging.heard = Some((ns, now));
        let early_ns = stream.aging.expired_ns.max(stream.row.expired_ns).saturating_sub(ns);
        let source = sources.source_mut(id)?;
        source.has_expired_early = early_ns > CLOCK_AHEAD_NS_MAX;
        if !source.has_expired_early {
            stream.aging.expired_ns = 0;
            if std::mem::take(&mut stream.row.expired_ns) != 0 {
                cache.touch(id.stream.key(Kind::Stream, 0, 0));
            }
        } else if early_ns > MIRROR_EARLY_NS_MAX && (source.mirrors_bucket() || stream.state.messages == 0) {
            // Any other mirror is not emptied, because it may have the only copy of a message.
            self.restart_replication(id);
        }
        Ok(())
    }

    /// Makes the mirrors of buckets restart replication at their next contact, if they may have expired values by a
    /// clock that was ahead, without an estimate of the origin's clock. Until then they keep their remaining values.
    pub(in crate::keeper) fn distrust_expiry(&mut self) {
        self.visit(self.sources().all.len());
        let expires_by_own_clock = |stream: &Stream| {
            stream.aging.heard.is_none() && (stream.row.config.max_age != 0 || stream.row.config.allow_msg_ttl)
        };
        let bucket_mirrors = self.sources().all.iter().filter(|(_, source)| source.mirrors_bucket()).map(|(id, _)| *id);
        let affected: Vec<_> =
            bucket_mirrors.filter(|id| self.catalog().stream(id.stream).is_ok_and(expires_by_own_clock)).collect();
        for id in affected {
            self.restart_replication(id);
        }
    }

    /// Invalidates the position of a mirror, so that it replicates its origin from the start.
    fn restart_replication(&mut self, id: SourceId) {
        let position = self.sources_mut().source_mut(id).ok().and_then(|source| source.row.position.as_mut());
        if let Some(position) = position
            && !position.is_invalidated()
        {
            position.invalidate();
            self.touch(id.key());
            self.pause_source(id, self.now());
        }
    }
}

impl Stream {
    /// Returns the time by which the messages of the stream expire.
    pub(in crate::keeper) const fn aging_ns(&self, clock: &Clock) -> u64 {
        clock.ns.saturating_sub(self.lead_ns(clock))
    }

    /// Returns the time by which the tenant's clock is ahead of the origin's, for a mirror. For other streams it is 0.
    pub(in crate::keeper) const fn lead_ns(&self, clock: &Clock) -> u64 {
        match self.aging.heard {
            Some((ns, at)) if self.row.config.mirror.is_some() => clock.ns_at(at).saturating_sub(ns),
            _ => 0,
        }
    }
}
