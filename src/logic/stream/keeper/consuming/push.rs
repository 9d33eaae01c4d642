//! Implements the features of a JetStream push consumer beyond those of a pull consumer: delivery to several
//! subscribers (*listeners*), heartbeats, flow control, and changes of its deliver subject.
//!
//! With a queue group, each message goes to one listener. Without one, it goes to all listeners, and the slowest sets
//! the speed.
//!
//! The window of a session protects its broker. Flow control protects the client, whose library reads the socket long
//! before the application processes a message. The consumer inserts a flow control request between its messages, and
//! the client responds when it has processed all messages before the request.

use glocal_core::home::FLOW_PREFIX;
use glocal_core::jetstream::ApiError;
use glocal_core::site::home_form;
use glocal_core::time::Time;

use super::consumer::Consumer;
use super::flow::Flow;
use super::host::{Consumers, Parts};
use super::listeners::Listeners;
use crate::config::ConsumerConfig;
use crate::keeper::bounds::budget::{Amount, Work};
use crate::keeper::{Answer, ConsumerId, Operation, Owner};
use crate::limits::UNANSWERED_BYTES_MIN;
use crate::rows::{Open, Phase, PositionRow};

/// Upper limit for the unconfirmed deliveries of flow control, in bytes. The allowed amount doubles with each response
/// until it reaches this limit. Clients buffer at least twice as much.
const UNCONFIRMED_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Cost of checking and ending one lease, in visited items.
const LEASE_VISITS: usize = 4;

/// Heartbeats and flow control of a consumer, while it has listeners.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Signals {
    pub(in crate::keeper) heartbeat_at: Option<Time>,
    /// Size of the deliveries that no flow control response has confirmed.
    unconfirmed_bytes: u64,
    /// Number of flow control responses so far.
    responses: u32,
    request: Option<Request>,
}

/// Flow control request that awaits its response.
#[derive(Debug)]
struct Request {
    /// Subject of the response.
    reply: String,
    /// Size of the deliveries before the request.
    bytes: u64,
}

impl Signals {
    /// Postpones the next heartbeat.
    pub(in crate::keeper) fn note_activity(&mut self, config: &ConsumerConfig, now: Time) {
        let period_ns = u64::try_from(config.idle_heartbeat).ok().filter(|ns| *ns > 0);
        self.heartbeat_at = period_ns.map(|ns| now.plus_micros(ns / 1000));
    }

    /// Returns the number of bytes that may be unconfirmed. It grows, so that a long round trip does not limit the
    /// throughput.
    fn unconfirmed_bytes_max(&self) -> u64 {
        UNANSWERED_BYTES_MIN.saturating_mul(2_u64.saturating_pow(self.responses)).min(UNCONFIRMED_BYTES_MAX)
    }
}

impl Consumer {
    /// Returns true if each message goes to all listeners.
    fn fans_out(&self) -> bool {
        self.row.config.is_push() && self.row.config.deliver_group.is_empty()
    }

    /// Returns true if the consumer waits for a flow control response, or for a blocked listener that must get every
    /// message.
    pub(in crate::keeper) fn is_stalled(&self, flow: &Flow) -> bool {
        let signals = &self.pulls.signals;
        signals.unconfirmed_bytes > signals.unconfirmed_bytes_max()
            || (self.fans_out() && !self.pulls.queue.iter().all(|pull| flow.admits(pull)))
    }

    /// Checks that the consumer may change its deliver subject to that of `new`.
    pub(in crate::keeper) fn check_redirection(
        &self,
        new: &ConsumerConfig,
        listeners: &Listeners,
    ) -> Result<(), ApiError> {
        if self.row.config.deliver_subject == new.deliver_subject {
            return Ok(());
        }
        if !self.pulls.queue.is_empty() {
            return Err(ApiError::consumer_name_in_use());
        }
        listeners.check_deliver_subject(new)
    }
}

impl Consumers<'_> {
    /// Performs the extra work of a push consumer after a delivery of `bytes` bytes. That delivery must be the last
    /// message in the output, and its listener must be the last in the queue.
    pub(super) fn after_push(&mut self, id: ConsumerId, seq: u64, bytes: u64) -> Result<(), ApiError> {
        let now = self.now();
        let consumer = self.catalog_mut().consumer_mut(id)?;
        let config = &consumer.row.config;
        if !config.is_push() {
            return Ok(());
        }
        consumer.pulls.signals.note_activity(config, now);
        if config.flow_control {
            consumer.pulls.signals.unconfirmed_bytes += bytes;
        }
        if consumer.fans_out() && consumer.pulls.queue.len() > 1 {
            self.copy_delivery(id, seq, bytes)?;
        }
        self.request_flow_control(id)
    }

    /// Copies the latest delivery to all listeners except the last one, which already has it.
    fn copy_delivery(&mut self, id: ConsumerId, seq: u64, bytes: u64) -> Result<(), ApiError> {
        let Some(delivery) = self.output().answers.last().cloned() else { return Ok(()) };
        for _ in 1..self.catalog().consumer(id)?.pulls.queue.len() {
            let Some(pull) = self.catalog_mut().consumer_mut(id)?.pulls.queue.pop_front() else { break };
            let Some(copy) = self.release_to_listener(&delivery, &pull, bytes) else {
                self.note_unbound(id, &pull, Some(pull.blocked_at(seq)));
                continue;
            };
            self.send(copy);
            self.catalog_mut().consumer_mut(id)?.pulls.queue.push_back(pull);
        }
        Ok(())
    }

    /// Sends a flow control request when half of the allowed size is unconfirmed, so that a fast client never waits.
    fn request_flow_control(&mut self, id: ConsumerId) -> Result<(), ApiError> {
        let consumer = self.catalog().consumer(id)?;
        let signals = &consumer.pulls.signals;
        if signals.request.is_some() || signals.unconfirmed_bytes <= signals.unconfirmed_bytes_max() / 2 {
            return Ok(());
        }
        let stream = &self.catalog().stream(id.stream)?.row.config.name;
        let reply = self.sites().to_own_form(format!(
            "{FLOW_PREFIX}{stream}.{}.{}-{}",
            consumer.row.config.name, consumer.position.delivery, signals.responses
        ));
        let request = Request { reply: reply.clone(), bytes: signals.unconfirmed_bytes };
        self.send_status(id, "100 FlowControl Request", &reply)?;
        self.catalog_mut().consumer_mut(id)?.pulls.signals.request = Some(request);
        Ok(())
    }

    /// Handles a client's flow control response: `$JS.FC.<stream>.<consumer>.<token>`.
    pub(super) fn on_flow_control_response(&mut self, operation: &Operation) -> Result<(), ApiError> {
        // Skip the tokens `$JS` and `FC`.
        let mut names = operation.subject.split('.').skip(2);
        let id = self.catalog().consumer_id(names.next().unwrap_or_default(), names.next().unwrap_or_default())?;
        // The token can be guessed, so check that the sender may read from this consumer.
        self.check_reader(id, operation)?;
        let signals = &mut self.catalog_mut().consumer_mut(id)?.pulls.signals;
        let Some(request) = signals.request.take_if(|request| home_form(&request.reply) == *operation.subject) else {
            return Ok(());
        };
        signals.unconfirmed_bytes -= request.bytes;
        signals.responses = signals.responses.saturating_add(1);
        self.wake(Owner::Consumer(id), self.now());
        self.request_flow_control(id)
    }

    /// Sends a heartbeat if it is due.
    pub(super) fn send_heartbeat(&mut self, id: ConsumerId) -> Result<(), ApiError> {
        let Parts { catalog, budget, now, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        let signals = &mut consumer.pulls.signals;
        if signals.heartbeat_at.is_none_or(|time| time > now) {
            return Ok(());
        }
        signals.note_activity(&consumer.row.config, now);
        let PositionRow { delivery, delivered, .. } = consumer.position;
        let mut status =
            format!("100 Idle Heartbeat\r\nNats-Last-Consumer: {delivery}\r\nNats-Last-Stream: {delivered}");
        // The client responds to this header at once, which recovers from a lost request or response.
        if let Some(request) = &signals.request {
            status.push_str("\r\nNats-Consumer-Stalled: ");
            status.push_str(&request.reply);
        }
        let messages = consumer.pulls.queue.len() as u64;
        let amount = Amount { messages, bytes: messages * status.len() as u64 };
        let paid_at = budget.charge(Work::Heartbeat, None, amount, now);
        signals.heartbeat_at = signals.heartbeat_at.map(|time| time.max(paid_at));
        self.send_status(id, &status, "")
    }

    /// Sends a status to the listeners, after their messages. A status without `reply` is not sent to congested
    /// listeners.
    ///
    /// Unlike the heartbeat of a pull, the status waits for the commit of these messages. A client assumes that a
    /// delivery is lost if a heartbeat mentions it before it arrives.
    fn send_status(&mut self, id: ConsumerId, status: &str, reply: &str) -> Result<(), ApiError> {
        let Parts { catalog, cache, flow, output, .. } = self.parts();
        for pull in &catalog.consumer(id)?.pulls.queue {
            if !flow.is_congested(&pull.to) || !reply.is_empty() {
                cache.cost += (status.len() + reply.len()) as u64;
                output.answers.push(Answer { reply: reply.to_owned(), ..Answer::status(pull.to.clone(), status) });
            }
        }
        Ok(())
    }

    /// Prepares a push consumer for an update. Returns true if [`Self::open_push`] must follow it.
    pub(in crate::keeper) fn redirect(&mut self, id: ConsumerId, new: &ConsumerConfig) -> Result<bool, ApiError> {
        let Some(old) = self.push_config(id) else { return Ok(false) };
        let has_moved = old.deliver_subject != new.deliver_subject;
        if !has_moved && old.deliver_group == new.deliver_group {
            return Ok(false);
        }
        self.close_push(id);
        if has_moved {
            self.end_leases(id)?;
        }
        Ok(true)
    }

    /// Expires the leases that the listeners of an old deliver subject hold. The lease of a last allowed delivery
    /// continues, because its expiry would turn the message into a dead letter.
    fn end_leases(&mut self, id: ConsumerId) -> Result<(), ApiError> {
        let Parts { catalog, cache, now, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        cache.visit(LEASE_VISITS * consumer.open().len());
        let config = &consumer.row.config;
        let mut leased = Vec::new();
        for (&seq, &open) in consumer.open() {
            if matches!(open.phase, Phase::Leased(_)) && !config.is_delivery_limit_reached(open.deliveries) {
                leased.push((seq, open));
            }
        }
        for (seq, open) in leased {
            // The expiry times of leases are not stored, so this change needs no commit.
            consumer.replace(seq, Some(Open { phase: Phase::Leased(now), ..open }));
        }
        Ok(())
    }
}
