//! Measures the backlog of a tenant's consumers for the operator, and finds those that are stuck. Such a *survey* reads
//! no rows and changes none.
//!
//! Surveys add no work to the path of a message. Instead, each survey records how many messages a consumer has
//! finished, and compares this with the previous survey. The time without progress is therefore only as precise as the
//! survey interval, and restarts when the tenant is opened.

use std::cmp::Reverse;

use glocal_core::limits::PROBLEM_RECENT_MS;
use glocal_core::mqtt::RETAINED_STREAM;
use glocal_core::name::SiteName;
use glocal_core::time::Time;

use crate::Now;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::{ForwardReport, Keeper, Overbooking, Quota, StreamId, Totals};
use crate::limits::{QUEUE_STUCK_MS, SURVEY_TENANT_QUEUES_MAX};
use crate::rows::Phase;

/// Usage and backlog of one tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    /// Size of the stored messages.
    pub bytes: u64,
    /// Size of the queues of MQTT sessions, which also counts for the quota.
    pub queued_bytes: u64,
    /// True if the quota has no space for a typical message.
    pub is_out_of_capacity: bool,
    /// Size limits, if they exceed the quota together.
    pub overbooking: Option<Overbooking>,
    /// Number of streams.
    pub streams: u64,
    /// Number of consumers.
    pub consumers: u64,
    /// Limits.
    pub quota: Quota,
    /// Messages that consumers have yet to finish. A message counts once for each consumer.
    pub backlog: u64,
    /// Number of stuck consumers.
    pub stuck: u64,
    /// Sum of [`StreamReport::uncollected`].
    pub uncollected: u64,
}

/// State of one consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    /// Name of the stream.
    pub stream: String,
    /// Name of the consumer.
    pub consumer: String,
    /// True if the consumer serves a source or a mirror, rather than workers.
    pub serves_replication: bool,
    /// Backlog figures of the consumer.
    pub backlog: Backlog,
}

/// Figures of one consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// Messages that were not delivered yet.
    pub pending: u64,
    /// Messages that were delivered, and are neither done nor dead.
    pub unacknowledged: u64,
    /// Dead letters: those that remain in the stream, and those that were moved since the tenant was opened.
    pub dead: u64,
    /// Waiting pulls, or listeners of a push consumer.
    pub pulls: u64,
    /// Time for which the consumer has had a backlog without finishing a message, in milliseconds.
    pub waiting_ms: u64,
    /// Health of the consumer, derived from these figures.
    pub state: QueueState,
    /// State of the forward that uses the consumer.
    pub forward: Option<ForwardReport>,
}

/// Health of a consumer, in ascending order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueState {
    /// The consumer has no backlog, makes progress, or has not waited long.
    Ok,
    /// The consumer's client has left, and the home will delete the consumer. Client libraries leave such consumers
    /// behind, for example after listing keys.
    Unused,
    /// The consumer is paused deliberately.
    Paused,
    /// The consumer is not stuck, but has produced a dead letter within [`PROBLEM_RECENT_MS`].
    GivingUp,
    /// Stuck: workers are connected, but acknowledge nothing.
    Unacknowledged,
    /// Stuck: messages are redelivered repeatedly.
    Failing,
    /// Stuck: no worker requests messages.
    NoWorker,
}

/// Progress of a consumer at the last survey.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct SurveyProgress {
    finished: u64,
    /// Time of the first survey that found this number and a backlog.
    since: Time,
    /// Time of the first survey since which messages have continuously waited for a worker.
    wanted_since: Option<Time>,
}

impl Backlog {
    /// Returns the number of messages that the consumer has yet to finish, or 0 if it is unused.
    pub const fn messages(&self) -> u64 {
        if matches!(self.state, QueueState::Unused) { 0 } else { self.pending + self.unacknowledged }
    }

    /// Returns a key that sorts the most urgent consumer first: forwards that need attention, then stuck consumers,
    /// then those with recent dead letters. Ties are ordered by backlog, and then by dead letters.
    pub const fn urgency(&self) -> Reverse<(bool, bool, bool, u64, u64)> {
        let is_troubled_forward = matches!(&self.forward, Some(forward) if forward.needs_attention());
        let is_giving_up = matches!(self.state, QueueState::GivingUp);
        Reverse((is_troubled_forward, self.state.is_stuck(), is_giving_up, self.messages(), self.dead))
    }
}

impl QueueState {
    /// Returns true if the consumer needs intervention.
    pub const fn is_stuck(self) -> bool {
        matches!(self, Self::Unacknowledged | Self::Failing | Self::NoWorker)
    }

    /// Returns the name of the state in reports for operators.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Unused => "unused",
            Self::Paused => "paused",
            Self::GivingUp => "giving-up",
            Self::Unacknowledged => "unacknowledged",
            Self::Failing => "failing",
            Self::NoWorker => "no-worker",
        }
    }
}

/// Size of one stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamReport {
    /// Name of the stream. It begins with `KV_` for a bucket, and with `OBJ_` for an object store.
    pub name: String,
    /// Number of messages.
    pub messages: u64,
    /// Size of the messages in bytes.
    pub bytes: u64,
    /// Number of consumers.
    pub consumers: u64,
    /// Number of origins of its sources. It is 0 for a mirror.
    pub sources: u64,
    /// True for a mirror.
    pub is_mirror: bool,
    /// At a site, an upper bound on the messages that the home will not collect.
    pub uncollected: u64,
}

impl Keeper {
    /// Returns the `max` largest streams.
    pub(crate) fn survey_streams(&self, max: usize) -> Vec<StreamReport> {
        let mut streams: Vec<_> = self.catalog.streams.iter().filter(|(_, stream)| stream.row.is_visible()).collect();
        streams.sort_by_key(|(_, stream)| Reverse(stream.state.bytes));
        let reports = streams.into_iter().take(max).map(|(id, stream)| {
            let is_mirror = stream.row.config.mirror.is_some();
            StreamReport {
                name: stream.row.config.name.clone(),
                messages: stream.state.messages,
                bytes: stream.state.bytes,
                consumers: self.catalog.consumers_of(*id).count() as u64,
                sources: if is_mirror { 0 } else { self.copies_view().origin_count(*id) as u64 },
                is_mirror,
                uncollected: self.uncollected(*id),
            }
        });
        reports.collect()
    }

    /// Returns an upper bound on the messages of a site's stream that the home neither has nor is about to collect.
    fn uncollected(&self, id: StreamId) -> u64 {
        let (Some(_), Ok(stream)) = (self.site(), self.catalog.stream(id)) else { return 0 };
        let config = &stream.row.config;
        // The origin has the messages of a mirror, and retained values reach the home through its peer session.
        if !stream.row.is_visible() || config.mirror.is_some() || config.name == RETAINED_STREAM {
            return 0;
        }
        let is_of_home =
            |consumer: &&Consumer| consumer.row.copy.as_ref().is_some_and(|copy| copy.store == SiteName::HOME);
        let collectors = Vec::from_iter(self.catalog.consumers_of(id).filter(is_of_home));
        let filters = Vec::from_iter(collectors.iter().flat_map(|consumer| consumer.filters.iter()));
        // The messages from a stream's own sources can have any subject.
        let covers_subjects = config.origins().next().is_none()
            && !stream.filters.is_empty()
            && stream.filters.iter().all(|subject| filters.iter().any(|filter| filter.covers(subject)));
        if !covers_subjects && !collectors.iter().any(|consumer| consumer.filters.is_empty()) {
            return stream.state.messages;
        }
        // A collector without a run belongs to a stream that the home has deleted, or has stopped filling.
        let stopped = collectors.iter().filter(|consumer| consumer.run.is_none());
        let pending: u64 = stopped.map(|consumer| consumer.position.pending).sum();
        // Sources do not replicate schedules.
        let may_have_schedule = config.allow_msg_schedules && stream.state.schedule_ns != 0;
        pending.max(may_have_schedule.into()).min(stream.state.messages)
    }

    /// Returns the tenant's figures, and its [`SURVEY_TENANT_QUEUES_MAX`] most urgent consumers.
    pub(crate) fn survey(&mut self, now: Now) -> (Storage, Vec<Queue>) {
        let clock_ns = self.clock.ns_at(now.time).max(now.unix_ns);
        let Totals { bytes, streams, consumers, .. } = self.add_to(Totals::default());
        let (queued_bytes, is_out_of_capacity) = (self.queued_bytes(), self.is_out_of_capacity());
        let mut storage = Storage {
            bytes,
            queued_bytes,
            is_out_of_capacity,
            overbooking: self.overbooking(),
            streams,
            consumers,
            quota: self.quota,
            backlog: 0,
            stuck: 0,
            uncollected: self.catalog.streams.keys().map(|id| self.uncollected(*id)).sum(),
        };
        let mut found = Vec::with_capacity(self.catalog.consumers.len());
        for (id, consumer) in &mut self.catalog.consumers {
            let backlog = consumer.survey(now.time, clock_ns);
            storage.backlog += backlog.messages();
            storage.stuck += u64::from(backlog.state.is_stuck());
            found.push((*id, backlog));
        }
        if found.len() > SURVEY_TENANT_QUEUES_MAX {
            found.select_nth_unstable_by_key(SURVEY_TENANT_QUEUES_MAX, |(id, backlog)| (backlog.urgency(), *id));
            found.truncate(SURVEY_TENANT_QUEUES_MAX);
        }

        let queues = found.into_iter().filter_map(|(id, backlog)| {
            let stream = self.catalog.stream(id.stream).ok()?.row.config.name.clone();
            let row = &self.catalog.consumer(id).ok()?.row;
            Some(Queue { stream, consumer: row.config.name.clone(), serves_replication: row.copy.is_some(), backlog })
        });
        (storage, queues.collect())
    }
}

impl Consumer {
    fn survey(&mut self, now: Time, clock_ns: u64) -> Backlog {
        let mut backlog = Backlog {
            pending: self.pending(),
            unacknowledged: self.unacknowledged(),
            dead: self.phases.dead.len() as u64 + self.letters,
            pulls: self.waiting() as u64,
            waiting_ms: 0,
            state: self.state_unless_stuck(now, clock_ns),
            forward: self.survey_forward(now, clock_ns),
        };
        if backlog.state == QueueState::Paused || backlog.messages() == 0 {
            self.surveyed = None;
            return backlog;
        }

        let finished = if self.expects_acks() { self.closed } else { self.position.delivery };
        let (since, wanted_since) = match self.surveyed {
            Some(last) if last.finished == finished => (last.since, last.wanted_since),
            _ => (now, None),
        };
        let wanted_since = if self.waits_for_planned_retry() { None } else { Some(wanted_since.unwrap_or(now)) };
        self.surveyed = Some(SurveyProgress { finished, since, wanted_since });
        backlog.waiting_ms = now.micros_since(since) / 1000;
        if let Some(since) = wanted_since
            && let Some(stuck) = self.why_stuck(&backlog, now.micros_since(since) / 1000, now)
        {
            backlog.state = stuck;
        }
        backlog
    }

    /// Returns true if all messages wait for a retry that a worker or the backoff has delayed deliberately. Retries
    /// that follow each other within [`QUEUE_STUCK_MS`] do not count.
    fn waits_for_planned_retry(&self) -> bool {
        let Some(&(end, seq)) = self.phases.waiting.first() else { return false };
        let is_delayed = self.open().get(&seq).is_some_and(|open| matches!(open.phase, Phase::Delayed(_)));
        let is_planned = is_delayed || !self.row.config.backoff.is_empty();
        let is_brief = self.retried_at.is_some_and(|at| end < at.plus_millis(QUEUE_STUCK_MS));
        // Held messages, and those above `max_ack_pending`, wait for these retries.
        let has_new = self.position.pending > 0 || !self.chosen.sequences.is_empty();
        let has_capacity = (self.phases.waiting.len() as u64) < self.row.config.max_ack_pending.unsigned_abs();
        let has_work = (has_new && has_capacity) || !self.phases.due.is_empty();
        is_planned && !is_brief && !has_work
    }

    /// Returns the state if the consumer is not stuck.
    fn state_unless_stuck(&self, now: Time, clock_ns: u64) -> QueueState {
        let config = &self.row.config;
        if config.pause_ns() > clock_ns {
            QueueState::Paused
        } else if !config.is_durable() && self.is_idle() && self.pulls.queue.is_empty() {
            QueueState::Unused
        } else if self.gave_up_at.is_some_and(|at| now < at.plus_millis(PROBLEM_RECENT_MS)) {
            QueueState::GivingUp
        } else {
            QueueState::Ok
        }
    }

    /// Returns the way in which the consumer is stuck, if it is. `wanted_ms` is the time for which messages have waited
    /// for a worker without progress.
    fn why_stuck(&self, backlog: &Backlog, wanted_ms: u64, now: Time) -> Option<QueueState> {
        let phases = &self.phases;
        let has_leases = !phases.waiting.is_empty();
        let lease_ms = if has_leases { self.row.config.lease_ns(1) / 1_000_000 } else { 0 };
        // A worker may extend the lease of a long job indefinitely. That is a problem only if other messages are
        // waiting.
        let others_wait = backlog.pending > 0 || !phases.due.is_empty() || phases.redelivered > 0;
        // Between two fetches, a worker has neither a lease nor a pull.
        let has_worker = has_leases || backlog.pulls > 0 || now < self.used_at.plus_millis(QUEUE_STUCK_MS);
        if !others_wait || wanted_ms < QUEUE_STUCK_MS.max(lease_ms) {
            None
        } else if !has_worker {
            Some(QueueState::NoWorker)
        } else if phases.redelivered > 0 {
            Some(QueueState::Failing)
        } else {
            Some(QueueState::Unacknowledged)
        }
    }
}
