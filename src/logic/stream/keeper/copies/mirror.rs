//! Stores and deletes the messages of *mirrors*: replicas that keep the sequences and times of their origin stream, so
//! that the revisions in a key-value bucket stay valid. Also resets a mirror whose origin has a new history, and
//! refuses the reads and writes of buckets that a mirror cannot serve.

use std::ops::RangeInclusive;
use std::sync::Arc;

use glocal_core::jetstream::{ApiError, ErrorKind, StatusLine};
use glocal_core::limits::COPY_PATH_MAX;
use glocal_core::name::RawFilter;

use super::aging::Aging;
use super::host::{Copies, CopiesView, Parts};
use super::source::Outcome;
use crate::clock::Clock;
use crate::keeper::bounds::expiry::Ttl;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::publishing::directives::{Directives, Header};
use crate::keeper::publishing::room::{Allowance, Shape};
use crate::keeper::state::catalog::Stream;
use crate::keeper::{ConsumerId, Progress, SourceId, StepError, StreamId};
use crate::limits::COPY_PAUSE_MS_MIN;
use crate::protocol::Message;
use crate::rows::{Entry, Pending, StateRow, Stored, StreamRow};

impl Copies<'_> {
    /// Stores a message under its sequence at the origin, which must be above the last one.
    pub(super) fn store_mirrored(
        &mut self,
        id: SourceId,
        subject: Arc<str>,
        message: &Message,
    ) -> Result<Outcome, StepError> {
        let stream = id.stream;
        let config = &self.catalog().stream(stream)?.row.config;
        let allows_rollups = config.allow_rollup_hdrs;
        let ttl = Ttl::of_replicated(&Directives::parse(&message.headers), config);
        // The timestamp 0 is reserved to mean "no message".
        let ns = message.ns.max(1);
        let stored = Stored { subject, ns, headers: message.headers.clone(), payload: message.payload.clone() };
        let admission = match self.admit_copy(id, stored) {
            Ok(admission) => admission,
            Err(stop) => return stop.into_outcome(),
        };
        // The header is read after admission, because the gate removes a roll-up that would delete too much.
        let rollup =
            if allows_rollups { Directives::parse(&admission.message().headers).text(Header::Rollup) } else { None };
        let replaces_subject = rollup == Some("sub");
        let replaces_all = rollup == Some("all");
        let shape = Shape::of_copied(admission.message(), &message.headers);
        let allowance = Allowance { is_rollup: replaces_subject || replaces_all, ..Allowance::default() };
        if let Some(error) = self.capacity_error(stream, &shape, allowance)? {
            return Ok(Outcome::Full(shape, error));
        }

        self.leave_hole(stream, message.seq)?;
        self.append_expiring(&admission, Entry { is_rollup: replaces_subject, ..Entry::default() }, ttl)?;
        let state = self.state_mut(stream)?;
        if replaces_subject {
            state.unrecorded = state.unrecorded.max(state.first);
        } else if replaces_all {
            state.rollup = message.seq;
        }
        Ok(Outcome::Stored)
    }

    /// Makes `seq` the next sequence of a stream. The caller must append a message in the same step.
    pub(in crate::keeper) fn leave_hole(&mut self, stream: StreamId, seq: u64) -> Result<(), StepError> {
        if seq == self.state(stream)?.last + 1 {
            return Ok(());
        }
        // Load the index block now, because the append must not stop for a missing row after this change.
        self.cache().block(stream, seq)?;
        if self.catalog().stream(stream)?.is_loaded {
            self.record_resumption(stream)?;
        }
        let state = self.state_mut(stream)?;
        state.last = seq - 1;
        if state.messages == 0 {
            state.first = seq;
        }
        Ok(())
    }

    /// Deletes the messages in a range, one in each step.
    pub(in crate::keeper) fn delete_range(
        &mut self,
        stream: StreamId,
        range: &RangeInclusive<u64>,
    ) -> Result<Progress, StepError> {
        let first = self.entries(stream, *range.start())?.first().map(|entry| entry.seq);
        match first {
            Some(seq) if range.contains(&seq) => self.remove(stream, seq).map(|_| Progress::More),
            _ => Ok(Progress::Done(())),
        }
    }

    /// Empties a mirror whose origin has a different history, and returns the new id of its source.
    ///
    /// Sequences will be reused, and the old rows can be deleted only step by step. A new stream with the same name
    /// therefore replaces the mirror. Durable consumers restart on the new stream. All other consumers are deleted,
    /// which signals to watchers that their values are invalid.
    pub(super) fn reset_mirror(&mut self, id: SourceId) -> Result<SourceId, StepError> {
        let stream = StreamId(self.catalog_mut().next_number()?);
        let consumers = self.renew_consumers(id.stream, stream)?;
        let old = self.catalog().stream(id.stream)?;
        // The origin recognises the replacement of a mirror by its later creation time.
        let created_ns = self.clock().ns.max(old.row.created_ns + 1);
        let row = StreamRow {
            mapped_by: old.row.mapped_by.clone(),
            maybe_missed: old.row.maybe_missed.clone(),
            defined: old.row.defined.clone(),
            ..StreamRow::new(old.row.config.clone(), created_ns)
        };
        let aging = Aging { expired_ns: 0, ..old.aging };
        let new = Stream::new(row, old.filters.clone(), StateRow { first: 1, ..StateRow::default() });

        let mut source = self.sources_mut().remove(id).ok_or_else(ApiError::stream_not_found)?;
        self.touch(id.key());
        self.discard_stream(id.stream)?;
        self.put_stream(stream, Stream { aging, ..new });
        for mut consumer in consumers {
            let consumer_id = consumer.id;
            consumer.restart(0, Pending::default(), self.cache_mut());
            self.put_consumer(consumer);
            self.open_push(consumer_id);
        }

        let id = SourceId { stream, ..id };
        source.row.position = None;
        self.sources_mut().all.insert(id, source);
        self.touch(id.key());
        // Limit the rate of resets: each one leaves a deleted stream for the garbage collector.
        self.pause_source(id, self.now().plus_millis(COPY_PAUSE_MS_MIN));
        Ok(id)
    }

    /// Returns successors in the stream `new` for the durable consumers of the stream `old`. Their pulls get a status
    /// that makes clients pull again.
    fn renew_consumers(&mut self, old: StreamId, new: StreamId) -> Result<Vec<Consumer>, ApiError> {
        let Parts { catalog, cache, answers, now, .. } = self.parts();
        let mut successors = Vec::new();
        let late_floor = catalog.tenant.delivery;
        for consumer in catalog.consumers_of_mut(old).filter(|consumer| consumer.survives_reset()) {
            if !consumer.row.config.is_push() {
                let pulls = std::mem::take(&mut consumer.pulls);
                answers.extend(pulls.queue.iter().map(|pull| pull.end(StatusLine::LeadershipChange)));
            }
            let id = ConsumerId { stream: new, ..consumer.id };
            let mut successor = Consumer::new(id, consumer.row.clone(), consumer.filters.to_vec(), now);
            successor.late_floor = late_floor;
            successors.push(successor);
        }
        /// Cost of renewing one consumer, in visited items.
        const RENEWAL_VISITS: usize = 16;
        cache.visit(RENEWAL_VISITS * successors.len());
        Ok(successors)
    }

    /// Returns the name of the mirror that serves direct gets for a stream that this store lacks.
    pub(in crate::keeper) fn direct_mirror(&mut self, name: &str) -> Option<String> {
        if self.sources().all.is_empty() || self.catalog().stream_id(name).is_ok() {
            return None;
        }
        self.visit(self.catalog().streams.len());
        let streams = self.catalog().streams.values().filter(|stream| !stream.row.is_deleted);
        let mut configs = streams.map(|stream| &stream.row.config);
        let mirror = configs
            .find(|config| config.mirror_direct && config.mirror.as_ref().is_some_and(|origin| origin.name == name));
        mirror.map(|config| config.name.clone())
    }
}

impl CopiesView<'_> {
    /// Returns the chain of streams from which a mirror's messages come, as `stream@site`, starting with the farthest.
    /// The list is empty for a stream that is not a mirror.
    pub(super) fn upstream(&self, stream: StreamId) -> Vec<String> {
        let is_mirror = self.catalog.stream(stream).is_ok_and(|stream| stream.row.config.mirror.is_some());
        if !is_mirror {
            return Vec::new();
        }
        let Some((_, source)) = self.sources.of(stream).next() else { return Vec::new() };
        let too_far = (source.upstream.len() + 1).saturating_sub(COPY_PATH_MAX);
        source.upstream.iter().skip(too_far).cloned().chain([source.origin_name(self.sites)]).collect()
    }

    /// Refuses a search of a bucket's mirror for subjects that are derived from the mirror's own name, if its messages
    /// have the subjects of a differently named origin. NATS clients derive the subjects from the name, and would
    /// otherwise see an empty bucket.
    pub(in crate::keeper) fn check_bucket_name(&self, stream: StreamId, filters: &[RawFilter]) -> Result<(), ApiError> {
        let config = &self.catalog.stream(stream)?.row.config;
        let Some(origin) = &config.mirror else { return Ok(()) };
        if origin.name == config.name {
            return Ok(());
        }
        let Some(subjects) = origin.bucket_subjects() else { return Ok(()) };
        let is_own = |filter: &RawFilter| stream_of_bucket(filter.as_str()).is_some_and(|name| name == config.name);
        if !filters.iter().any(is_own) {
            return Ok(());
        }
        let renames = origin.rules().any(|(_, renamed)| !renamed.is_empty());
        let is_namesake = |full: &String| full.rsplit_once('@').is_some_and(|(name, _)| name == config.name);
        if renames || self.upstream(stream).iter().any(is_namesake) {
            return Ok(());
        }
        Err(ApiError::stream_config(format!(
            "the mirror '{}' has the subjects '{subjects}': for this client, it needs the name of its origin, '{}'",
            config.name, origin.name
        )))
    }

    /// Returns the refusal of a publish to a bucket of which this store has only a mirror.
    pub(in crate::keeper) fn refusal_of_mirror(&self, subject: &str) -> Option<(String, ApiError)> {
        let name = stream_of_bucket(subject)?;
        let origin = self.catalog.stream(self.catalog.stream_id(&name).ok()?).ok()?.row.config.mirror.as_ref()?;
        let store = origin.store().unwrap_or(self.sites.own_name());
        let reason = format!(
            "'{name}' is a mirror, and nothing was stored: write to its origin '{}' in the domain '{store}'",
            origin.name
        );
        Some((name, ApiError::new(ErrorKind::BadRequest, reason)))
    }
}

impl Stream {
    /// Returns true for the mirror of a bucket or object store whose subjects overlap `wanted`.
    pub(in crate::keeper) fn mirrors_bucket(&self, wanted: &RawFilter) -> bool {
        let Some(subjects) = self.row.config.mirror.as_ref().and_then(|origin| origin.bucket_subjects()) else {
            return false;
        };
        self.filters.iter().any(|filter| {
            let effective = if filter.as_str() == ">" { &subjects } else { filter };
            effective.overlaps(wanted)
        })
    }

    /// Returns the time from which the age of a message counts. A mirror's timestamps come from its origin's clock,
    /// which may be ahead.
    pub(in crate::keeper) const fn age_start_ns(&self, clock: &Clock, ns: u64) -> u64 {
        if self.row.config.mirror.is_some() { ns } else { clock.age_start_ns(ns) }
    }
}

impl Consumer {
    /// Returns true if the consumer stays when its mirror is reset. The consumer of a downstream source or mirror does
    /// not, because that copy must notice the reset.
    fn survives_reset(&self) -> bool {
        self.row.config.is_durable() && !self.is_transient && self.row.copy.is_none()
    }
}

/// Returns the name of the stream that clients expect for a subject of a bucket or object store.
fn stream_of_bucket(subject: &str) -> Option<String> {
    let (kind, rest) = subject.split_once('.')?;
    let (bucket, _) = rest.split_once('.')?;
    match kind {
        "$KV" => Some(format!("KV_{bucket}")),
        "$O" => Some(format!("OBJ_{bucket}")),
        _ => None,
    }
}
