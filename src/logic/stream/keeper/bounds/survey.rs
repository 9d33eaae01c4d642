//! Measures the backlog of a tenant's consumers for the operator, and finds those that are stuck. Such a *survey* reads
//! no rows and changes none.
//!
//! Surveys add no work to the path of a message. Instead, each survey notes how many messages a consumer has finished,
//! and compares this with the last one. So the time without progress is as exact as surveys are frequent, and begins
//! again when the tenant is opened.

use std::cmp::Reverse;

use glocal_core::limits::PROBLEM_RECENT_MS;
use glocal_core::time::Time;

use crate::Now;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::{ForwardReport, Keeper, Quota, Totals};
use crate::limits::{QUEUE_STUCK_MS, SURVEY_TENANT_QUEUES_MAX};
use crate::rows::Phase;

/// Usage and backlog of one tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Storage {
    /// Size of the stored messages.
    pub bytes: u64,
    /// Size of the queues of MQTT sessions, which also counts for the quota.
    pub queued_bytes: u64,
    /// True if the quota has no room for a usual message.
    pub is_out_of_capacity: bool,
    /// True if a log has lately deleted messages for the quota, before it has reached its own limit.
    pub is_rolling: bool,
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
}

/// State of one consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    /// Name of the stream.
    pub stream: String,
    /// Name of the consumer.
    pub consumer: String,
    /// True if it serves a source or a mirror, and no worker.
    pub is_of_copy: bool,
    /// Its figures.
    pub backlog: Backlog,
}

/// Figures of one consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// Messages that were not delivered yet.
    pub pending: u64,
    /// Messages that were delivered, and are neither done nor dead.
    pub unacknowledged: u64,
    /// Messages that were given up: those that have stayed, and those that were moved since the tenant was opened.
    pub dead: u64,
    /// Waiting pulls, or listeners of a push consumer.
    pub pulls: u64,
    /// Time for which it has had a backlog and finished no message, in milliseconds.
    pub waiting_ms: u64,
    /// Judgement of these figures.
    pub state: QueueState,
    /// State of the forward that uses the consumer.
    pub forward: Option<ForwardReport>,
}

/// Judgement of a consumer. Later ones need more attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueState {
    /// It has no backlog, makes progress, or has not waited long.
    Ok,
    /// Its client has left, and the home will delete it. Libraries leave such consumers behind, for example after a
    /// list of keys.
    Unused,
    /// It is paused on purpose.
    Paused,
    /// It is not stuck, but has given a message up within [`PROBLEM_RECENT_MS`].
    GivingUp,
    /// Stuck: workers are there, but acknowledge nothing.
    Unacknowledged,
    /// Stuck: messages are delivered again and again.
    Failing,
    /// Stuck: no worker asks for messages.
    NoWorker,
}

/// Progress of a consumer at the last survey.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Surveyed {
    finished: u64,
    /// Time of the first survey that found this number and a backlog.
    since: Time,
    /// Time of the first of these surveys from which on messages have waited for a worker.
    wanted_since: Option<Time>,
}

impl Backlog {
    /// Returns the number of messages that the consumer has yet to finish. Nobody waits for those of an unused one.
    pub const fn messages(&self) -> u64 {
        if matches!(self.state, QueueState::Unused) { 0 } else { self.pending + self.unacknowledged }
    }

    /// Returns a key that sorts the most urgent consumer first.
    pub const fn urgency(&self) -> Reverse<(bool, bool, bool, u64, u64)> {
        let is_troubled_forward = matches!(&self.forward, Some(forward) if forward.needs_attention());
        let is_giving_up = matches!(self.state, QueueState::GivingUp);
        Reverse((is_troubled_forward, self.state.is_stuck(), is_giving_up, self.messages(), self.dead))
    }
}

impl QueueState {
    /// Returns true if somebody must act.
    pub const fn is_stuck(self) -> bool {
        matches!(self, Self::Unacknowledged | Self::Failing | Self::NoWorker)
    }

    /// Returns the word for operators.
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
    /// Name. That of a bucket begins with `KV_`, and that of an object store with `OBJ_`.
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
            }
        });
        reports.collect()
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
            is_rolling: self.rolled.is_recent(now.time),
            streams,
            consumers,
            quota: self.quota,
            backlog: 0,
            stuck: 0,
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
            Some(Queue { stream, consumer: row.config.name.clone(), is_of_copy: row.copy.is_some(), backlog })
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
            state: self.state_at_rest(now, clock_ns),
            forward: self.survey_forward(now, clock_ns),
        };
        if backlog.state == QueueState::Paused || backlog.messages() == 0 {
            self.surveyed = None;
            return backlog;
        }

        let finished = if self.acknowledges() { self.closed } else { self.position.delivery };
        let unchanged = self.surveyed.filter(|last| last.finished == finished);
        let Surveyed { since, wanted_since, .. } =
            unchanged.unwrap_or(Surveyed { finished, since: now, wanted_since: None });
        let wanted_since = (!self.is_resting()).then(|| wanted_since.unwrap_or(now));
        self.surveyed = Some(Surveyed { finished, since, wanted_since });
        backlog.waiting_ms = now.micros_since(since) / 1000;
        let stuck = wanted_since.and_then(|since| self.why_stuck(&backlog, now.micros_since(since) / 1000, now));
        backlog.state = stuck.unwrap_or(backlog.state);
        backlog
    }

    /// Returns true if all messages wait for a later try that a worker or the backoff has asked for. Tries that follow
    /// each other within [`QUEUE_STUCK_MS`] are no rest.
    fn is_resting(&self) -> bool {
        let Some(&(end, seq)) = self.phases.waiting.first() else { return false };
        let is_delayed = self.open().get(&seq).is_some_and(|open| matches!(open.phase, Phase::Delayed(_)));
        let is_planned = is_delayed || !self.row.config.backoff.is_empty();
        let is_brief = self.retried_at.is_some_and(|at| end < at.plus_millis(QUEUE_STUCK_MS));
        // Held messages, and those above `max_ack_pending`, wait for these tries.
        let has_new = self.position.pending > 0 || !self.chosen.sequences.is_empty();
        let has_capacity = (self.phases.waiting.len() as u64) < self.row.config.max_ack_pending.unsigned_abs();
        let has_work = (has_new && has_capacity) || !self.phases.due.is_empty();
        is_planned && !is_brief && !has_work
    }

    /// Returns the state if the consumer is not stuck.
    fn state_at_rest(&self, now: Time, clock_ns: u64) -> QueueState {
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

    fn why_stuck(&self, backlog: &Backlog, wanted_ms: u64, now: Time) -> Option<QueueState> {
        let phases = &self.phases;
        let has_leases = !phases.waiting.is_empty();
        let lease_ms = if has_leases { self.row.config.lease_ns(1) / 1_000_000 } else { 0 };
        // A worker may extend the lease of a long job for as long as it likes. That is a problem only if other messages
        // wait.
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
