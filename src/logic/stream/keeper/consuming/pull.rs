//! Validates the pull requests of JetStream consumers, and queues them while they wait for messages.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use glocal_core::home::WINDOW_HEADER;
use glocal_core::jetstream::{ApiError, ErrorKind, StatusLine};
use glocal_core::time::Time;
use serde::Deserialize;

use super::host::{Consumers, Parts};
use super::priority::PullPriority;
use super::push::Signals;
use crate::clock::earliest;
use crate::config::{ConsumerConfig, PriorityPolicy, read_flat_json};
use crate::keeper::bounds::budget::{Amount, Budget, Work};
use crate::keeper::publishing::headers::raw_value;
use crate::keeper::reach::check_filters_in;
use crate::keeper::requests::api::check_api_level;
use crate::keeper::{Address, Answer, ConsumerId, Operation, Output, Owner, Permissions, StepError};
use crate::limits::{HEARTBEAT_MS_MIN, PULL_PRIORITY_WAIT_MS, TENANT_PULLS_MAX};
use crate::rows::PositionRow;

/// Highest number for the priority of a pull, as in nats-server. The lowest number is served first.
const PULL_PRIORITY_MAX: i64 = 9;
/// Cost of checking the permission for one filter, in visited items.
const FILTER_CHECK_VISITS: usize = 4;

/// Body of a pull request. Times are in nanoseconds.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Request {
    batch: i64,
    max_bytes: i64,
    expires: i64,
    no_wait: bool,
    idle_heartbeat: i64,
    group: String,
    min_pending: i64,
    min_ack_pending: i64,
    priority: i64,
    id: String,
}

/// Waiting pulls of one consumer. The pulls of a push consumer represent its listeners.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Pulls {
    /// Pulls in the order in which they are served.
    pub(in crate::keeper) queue: VecDeque<Pull>,
    /// Lower bound for the time of the next expiry or heartbeat.
    pub(in crate::keeper) wakes_at: Option<Time>,
    /// False if no pull in the queue has `no_wait`.
    has_no_wait: bool,
    pub(in crate::keeper) signals: Signals,
}

/// Waiting request for messages.
pub(in crate::keeper) struct Pull {
    pub(in crate::keeper) to: Address,
    /// Permissions of the requester. They are checked for each message, because rules and filters can change while the
    /// pull waits.
    pub(in crate::keeper) permissions: Arc<dyn Permissions>,
    /// Number of messages that are still wanted.
    pub(in crate::keeper) messages: u64,
    /// Size in bytes that is still wanted.
    pub(in crate::keeper) bytes: Option<u64>,
    /// Number of bytes that may be in flight to the pull's session, see [`super::flow`].
    pub(in crate::keeper) window_bytes: Option<u64>,
    pub(in crate::keeper) standing: PullPriority,
    expires: Option<Time>,
    no_wait: bool,
    is_served: bool,
    heartbeat: Option<Heartbeat>,
}

/// Timer for the status messages that inform an idle client that its pull is still waiting.
#[derive(Clone, Copy, Debug)]
struct Heartbeat {
    period_micros: u64,
    next: Time,
}

impl Heartbeat {
    /// Returns heartbeats with the period of a request, but not more often than the home allows.
    fn new(period_ns: u64, now: Time) -> Self {
        let period_micros = (period_ns / 1000).max(HEARTBEAT_MS_MIN * 1000);
        Self { period_micros, next: now.plus_micros(period_micros) }
    }

    const fn restart(&mut self, now: Time) {
        self.next = now.plus_micros(self.period_micros);
    }
}

impl Consumers<'_> {
    /// Handles a request `CONSUMER.MSG.NEXT`.
    pub(in crate::keeper) fn pull_by_name(
        &mut self,
        stream: &str,
        consumer: &str,
        operation: &Operation,
    ) -> Result<(), StepError> {
        let Some(to) = operation.reply.clone() else { return self.take_forward_note(stream, consumer, operation) };
        let refusal = match self.find_consumer(stream, consumer, &*operation.permissions) {
            Ok(id) if check_api_level(operation).is_ok() => return self.pull(id, operation, &operation.payload),
            Ok(_) => Answer::status(to, StatusLine::ApiLevel.line()),
            Err(_) => Answer::no_responders(to, &operation.subject),
        };
        self.send(refusal);
        Ok(())
    }

    /// Validates a pull, and adds it to a consumer's queue.
    pub(super) fn pull(&mut self, id: ConsumerId, operation: &Operation, body: &[u8]) -> Result<(), StepError> {
        let Some(to) = operation.reply.clone() else { return Ok(()) };
        if let Some(status) = self.pull_refusal(id, operation) {
            self.send(Answer::status(to, status));
            return Ok(());
        }
        let is_at_limit = self.catalog().pulls >= TENANT_PULLS_MAX || !self.has_memory();
        let Parts { catalog, agenda, output, now, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        let request = match Request::read(body, &consumer.row.config) {
            Ok(request) => request,
            Err(status) => {
                output.answers.push(Answer::status(to, &status));
                return Ok(());
            }
        };

        let priority = request.pull_priority();
        if !consumer.renew_pin(priority, now) {
            output.answers.push(Answer::status(to, StatusLine::WrongPin.line()));
            return Ok(());
        }

        let positive = |number: i64| u64::try_from(number).ok().filter(|number| *number > 0);
        let heartbeat = positive(request.idle_heartbeat).map(|ns| Heartbeat::new(ns, now));
        let pulls = &mut consumer.pulls;
        // Each consumer may have one pull even at the limit. Otherwise open messages that fill the memory could never
        // be finished.
        let max = if is_at_limit { 1 } else { consumer.row.config.max_waiting.unsigned_abs() };
        if pulls.queue.len() as u64 >= max {
            // A client with heartbeats gets no status, because it would pull again at once. It notices the missing
            // heartbeats instead.
            if heartbeat.is_none() {
                output.answers.push(Answer::status(to, StatusLine::MaxWaiting.line()));
            }
            return Ok(());
        }

        let pull = Pull {
            to,
            permissions: Arc::clone(&operation.permissions),
            messages: positive(request.batch).unwrap_or(1),
            bytes: positive(request.max_bytes),
            window_bytes: window_bytes(operation),
            standing: priority,
            expires: positive(request.expires).map(|ns| now.plus_micros(ns / 1000)),
            no_wait: request.no_wait,
            is_served: false,
            heartbeat,
        };
        pulls.wakes_at = earliest(pulls.wakes_at, pull.wakes_at());
        pulls.has_no_wait |= pull.no_wait;
        let wanted = pull.messages;
        pulls.queue.push_back(pull);
        // Wait briefly if this pull would take all messages, because a pull with a higher priority may be about to
        // arrive.
        let is_prioritized = consumer.row.config.priority_policy == PriorityPolicy::Prioritized;
        let yields = is_prioritized && priority.priority > 0 && (1..=wanted).contains(&consumer.pending());
        catalog.recount(id);
        agenda.wake(Owner::Consumer(id), now.plus_millis(if yields { PULL_PRIORITY_WAIT_MS } else { 0 }));
        Ok(())
    }

    /// Returns the status line for a pull if the consumer takes no pulls, or none from this sender.
    fn pull_refusal(&mut self, id: ConsumerId, operation: &Operation) -> Option<&'static str> {
        if self.push_config(id).is_some() {
            Some(StatusLine::PushBased.line())
        } else if self.catalog().belongs_to_copy(id) {
            Some("409 Consumer belongs to a source or mirror")
        } else if self.check_reader(id, operation).is_err() {
            Some(StatusLine::PermissionDenied.line())
        } else {
            None
        }
    }

    /// Checks that the sender may read all messages of a consumer.
    pub(in crate::keeper) fn check_reader(&mut self, id: ConsumerId, operation: &Operation) -> Result<(), ApiError> {
        self.check_permissions(id, &*operation.permissions)
    }

    /// Checks that an agent may read all messages of a consumer.
    pub(in crate::keeper) fn check_permissions(
        &mut self,
        id: ConsumerId,
        permissions: &dyn Permissions,
    ) -> Result<(), ApiError> {
        let Parts { catalog, cache, .. } = self.parts();
        let stream = catalog.stream(id.stream)?;
        let consumer = catalog.consumer(id)?;
        let filters = if consumer.filters.is_empty() { stream.read_filters() } else { &consumer.filters };
        cache.visit(FILTER_CHECK_VISITS * filters.len());
        check_filters_in(stream, permissions, filters)
    }
}

/// Returns the window that the session's broker has given a pull. Even the smallest window admits one message.
pub(in crate::keeper) fn window_bytes(operation: &Operation) -> Option<u64> {
    let text = std::str::from_utf8(raw_value(&operation.headers, WINDOW_HEADER)?).ok()?;
    text.parse().ok().map(|bytes: u64| bytes.max(1))
}

impl Request {
    /// Parses a request body, which is empty, a number of messages, or a JSON object. The error is the status for the
    /// client.
    fn read(body: &[u8], config: &ConsumerConfig) -> Result<Self, String> {
        let number = std::str::from_utf8(body.trim_ascii()).ok().and_then(|text| text.parse().ok());
        let request = match number {
            Some(batch) => Self { batch, ..Self::default() },
            None => read_flat_json(body).map_err(|_| "400 Bad Request")?,
        };
        if request.idle_heartbeat > request.expires.max(0) / 2 {
            return Err("400 Bad Request - heartbeat value too large".to_owned());
        }
        if let Some(mistake) = request.priority_error(config) {
            return Err(format!("400 Bad Request - {mistake}"));
        }

        let exceeds = |value, max| max > 0 && value > max;
        if exceeds(request.batch, config.max_batch) {
            return Err(format!("409 Exceeded MaxRequestBatch of {}", config.max_batch));
        }
        if exceeds(request.expires, config.max_expires) {
            let longest = std::time::Duration::from_nanos(config.max_expires.unsigned_abs());
            return Err(format!("409 Exceeded MaxRequestExpires of {longest:?}"));
        }
        if exceeds(request.max_bytes, config.max_bytes) {
            return Err(format!("409 Exceeded MaxRequestMaxBytes of {}", config.max_bytes));
        }
        Ok(request)
    }

    fn priority_error(&self, config: &ConsumerConfig) -> Option<&'static str> {
        let policy = config.priority_policy;
        if (self.min_pending != 0 || self.min_ack_pending != 0) && policy != PriorityPolicy::Overflow {
            Some("Not a Overflow Priority consumer")
        } else if !self.id.is_empty() && policy != PriorityPolicy::PinnedClient {
            Some("Not a Pinned Client Priority consumer")
        } else if !(0..=PULL_PRIORITY_MAX).contains(&self.priority) {
            Some("Priority must be between 0 and 9")
        } else if policy == PriorityPolicy::None || config.priority_groups.contains(&self.group) {
            None
        } else if self.group.is_empty() {
            Some("Priority Group missing")
        } else {
            Some("Invalid Priority Group")
        }
    }

    fn pull_priority(&self) -> PullPriority {
        let number = |value: i64| u64::try_from(value).unwrap_or(0);
        PullPriority {
            min_pending: number(self.min_pending),
            min_ack_pending: number(self.min_ack_pending),
            priority: number(self.priority),
            // An invalid id becomes 0, which matches no pin.
            pin: if self.id.is_empty() { None } else { Some(u64::from_str_radix(&self.id, 16).unwrap_or(0)) },
        }
    }
}

impl Pulls {
    /// Removes expired pulls, and sends the heartbeats that are due. Returns the number of visited pulls.
    pub(in crate::keeper) fn expire(
        &mut self,
        now: Time,
        position: &PositionRow,
        budget: &mut Budget,
        output: &mut Output,
    ) -> usize {
        if self.wakes_at.is_none_or(|time| time > now) {
            return 0;
        }
        let visited = self.queue.len();
        self.queue.retain_mut(|pull| {
            if pull.expires.is_some_and(|time| time <= now) {
                output.answers.push(pull.end(StatusLine::RequestTimeout));
                return false;
            }
            if let Some(heartbeat) = &mut pull.heartbeat
                && heartbeat.next <= now
            {
                heartbeat.restart(now);
                let PositionRow { delivery, delivered, .. } = position;
                let status =
                    format!("100 Idle Heartbeat\r\nNats-Last-Consumer: {delivery}\r\nNats-Last-Stream: {delivered}");
                let paid_at = budget.charge(Work::Heartbeat, None, Amount::message(status.len() as u64), now);
                heartbeat.next = heartbeat.next.max(paid_at);
                output.heartbeats.push(Answer::status(pull.to.clone(), &status));
            }
            true
        });
        self.wakes_at = self.queue.iter().filter_map(Pull::wakes_at).min();
        visited
    }

    /// Completes the pulls with `no_wait`, because no message is available. Returns the number of visited pulls.
    pub(in crate::keeper) fn end_no_wait(&mut self, output: &mut Output) -> usize {
        if !self.has_no_wait {
            return 0;
        }
        // A remaining pull can be completed here only after it has been served, and `serve` sets the flag again.
        self.has_no_wait = false;
        let visited = self.queue.len();
        self.queue.retain(|pull| {
            // A pull with an expiry waits for its first message.
            let ends = pull.no_wait && (pull.is_served || pull.expires.is_none());
            if ends {
                let status = if pull.is_served { StatusLine::RequestTimeout } else { StatusLine::NoMessages };
                output.answers.push(pull.end(status));
            }
            !ends
        });
        visited
    }

    /// Makes the partly served pulls with `no_wait` expire at `end`, so that their clients need not wait for a whole
    /// batch at a low rate. Returns the number of visited pulls.
    pub(in crate::keeper) fn limit_no_wait(&mut self, end: Time) -> usize {
        if !self.has_no_wait {
            return 0;
        }
        for pull in self.queue.iter_mut().filter(|pull| pull.no_wait && pull.is_served) {
            pull.expires = earliest(pull.expires, Some(end));
            self.wakes_at = earliest(self.wakes_at, pull.expires);
        }
        self.queue.len()
    }

    /// Counts a delivery to the first pull. If the pull wants more messages, it moves to the back of the queue.
    pub(in crate::keeper) fn serve(&mut self, bytes: u64, now: Time) {
        let Some(mut pull) = self.queue.pop_front() else { return };
        pull.messages -= 1;
        pull.bytes = pull.bytes.map(|left| left - bytes);
        pull.is_served = true;
        if let Some(heartbeat) = &mut pull.heartbeat {
            heartbeat.restart(now);
        }
        if pull.messages > 0 && pull.bytes != Some(0) {
            self.has_no_wait |= pull.no_wait;
            self.queue.push_back(pull);
        }
    }
}

impl Pull {
    /// Returns the pull of a listener.
    pub(in crate::keeper) fn for_listener(
        to: Address,
        permissions: Arc<dyn Permissions>,
        window_bytes: Option<u64>,
    ) -> Self {
        Self {
            to,
            permissions,
            messages: u64::MAX,
            bytes: None,
            window_bytes,
            standing: PullPriority::default(),
            expires: None,
            no_wait: false,
            is_served: false,
            heartbeat: None,
        }
    }

    fn wakes_at(&self) -> Option<Time> {
        earliest(self.expires, self.heartbeat.map(|heartbeat| heartbeat.next))
    }

    /// Returns the status message that ends the pull after an error.
    pub(in crate::keeper) fn refuse(&self, error: &ApiError) -> Answer {
        if error.is(ErrorKind::NotPermitted) {
            return self.end(StatusLine::PermissionDenied);
        }
        Answer::status(self.to.clone(), &format!("{} {}", error.code, error.description))
    }

    /// Returns the refusal of a pull whose client may not read the next message. It includes the sequence, so that an
    /// administrator can delete the message or move the consumer, but hides the subject. NATS clients show only the
    /// status line.
    pub(super) fn blocked_at(&self, seq: u64) -> Answer {
        let line = StatusLine::PermissionDenied.line();
        Answer::status(self.to.clone(), &format!("{line}: this client may not read message {seq}"))
    }

    /// Returns the status message that ends the pull. Some statuses name the part of the request that was not filled.
    pub(in crate::keeper) fn end(&self, status: StatusLine) -> Answer {
        let line = status.line();
        if !matches!(status, StatusLine::RequestTimeout | StatusLine::MaxBytes | StatusLine::WrongPin) {
            return Answer::status(self.to.clone(), line);
        }
        let messages = self.messages;
        let bytes = self.bytes.unwrap_or(0);
        Answer::status(
            self.to.clone(),
            &format!("{line}\r\nNats-Pending-Messages: {messages}\r\nNats-Pending-Bytes: {bytes}"),
        )
    }
}

impl fmt::Debug for Pull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pull of {} messages for {}", self.messages, self.to.inbox)
    }
}
