//! Handles the JetStream acknowledgements with which workers finish, reject or extend the delivery of a message.
//!
//! An acknowledgement of a message's latest delivery can make any state change. One of an earlier delivery can only
//! finish the message. That is allowed because a worker that prefetches is always some deliveries behind, and would
//! otherwise never finish anything. With *fencing*, acknowledgements of earlier deliveries are refused entirely. The
//! consumer's configuration or the header `Glocal-Tell: stale` enables fencing.

use bytes::Bytes;
use glocal_core::jetstream::StatusLine;
use glocal_core::jetstream::duration_ns;
use glocal_core::name::Tokens;
use glocal_core::site::{Addressed, home_form};

use serde::Deserialize;

use super::host::{Consumers, Parts};
use crate::config::{AckPolicy, SyncPolicy, read_json};
use crate::keeper::publishing::headers::raw_value;
use crate::keeper::requests::advisory::Event;
use crate::keeper::state::catalog::Catalog;
use crate::keeper::{
    AcknowledgedDelivery, Address, Answer, ConsumerId, Deadline, Job, Operation, Owner, Progress, Sites, StepError,
    done,
};
use crate::limits::ROW_CACHE_MS;
use crate::rows::{Open, Phase};

/// Number of acknowledged deliveries that the home remembers for each tenant, to confirm retransmitted
/// acknowledgements.
const FINISHED_DELIVERIES_MAX: usize = 65_536;
/// The remembered deliveries may take at most the tenant's memory limit divided by this number.
const FINISHED_MEMORY_DIVISOR: u64 = 8;

/// Body of an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AckKind<'b> {
    Done,
    /// Done, combined with a pull request for further messages.
    Next(&'b [u8]),
    InProgress,
    Retry {
        delay_ns: u64,
    },
    Terminate {
        reason: &'b [u8],
    },
}

/// Delivery that the subject of an acknowledgement names.
#[derive(Clone, Copy)]
pub(in crate::keeper) struct Delivery {
    pub(in crate::keeper) consumer: ConsumerId,
    pub(in crate::keeper) seq: u64,
    /// Number of the delivery, which is unique in the tenant.
    pub(in crate::keeper) number: u64,
    /// State of the message, if this is its latest delivery.
    pub(in crate::keeper) latest: Option<Open>,
}

/// Progress of an acknowledgement that also finishes the lower sequences.
#[derive(Debug, Default)]
pub(in crate::keeper) struct AckAll {
    /// Lowest sequence that may still be covered.
    from_seq: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Nak {
    delay: u64,
}

impl<'b> AckKind<'b> {
    fn parse(body: &'b [u8]) -> Option<Self> {
        let body = body.trim_ascii();
        let after = |ack_kind: &str| body.strip_prefix(ack_kind.as_bytes()).map(<[u8]>::trim_ascii);
        if let Some(request) = after("+NXT") {
            return Some(Self::Next(request));
        }
        if let Some(delay) = after("-NAK") {
            return Some(Self::Retry { delay_ns: delay_ns(delay).unwrap_or(0) });
        }
        if let Some(reason) = after("+TERM") {
            return Some(Self::Terminate { reason });
        }
        match body.split(|byte| *byte == b' ').next()? {
            b"" | b"+ACK" | b"+OK" => Some(Self::Done),
            b"+WPI" => Some(Self::InProgress),
            _ => None,
        }
    }

    const fn is_success(self) -> bool {
        matches!(self, Self::Done | Self::Next(_))
    }
}

/// Reads the delay of a `-NAK`: `{"delay":5000000000}` or `5s`.
fn delay_ns(text: &[u8]) -> Option<u64> {
    if text.starts_with(b"{") {
        return read_json::<Nak>(text).ok().map(|nak| nak.delay);
    }
    duration_ns(std::str::from_utf8(text).ok()?)
}

impl Consumers<'_> {
    /// Handles an acknowledgement. An invalid one normally gets no response, because some clients treat any response as
    /// success. It gets a status only if it has `Glocal-Tell: stale`, or if its subject names no consumer that accepts
    /// acknowledgements from clients at this store.
    pub(in crate::keeper) fn acknowledge(&mut self, operation: &Operation) -> Result<Progress, StepError> {
        if !operation.permissions.is_own() {
            return Ok(Progress::Done(()));
        }
        let asks_for_fence =
            raw_value(&operation.headers, "Glocal-Tell").is_some_and(|value| value.trim_ascii() == b"stale");
        let delivery = self.catalog().delivery(&operation.subject, self.sites());

        let mut is_valid = false;
        if let Some(delivery) = delivery
            && let Some(ack_kind) = AckKind::parse(&operation.payload)
        {
            is_valid = done!(self.apply_ack(operation, delivery, ack_kind, asks_for_fence)?);
            // The reply subject now belongs to the pull, so it gets no confirmation.
            if is_valid && let AckKind::Next(request) = ack_kind {
                self.pull(delivery.consumer, operation, request)?;
                return Ok(Progress::Done(()));
            }
        }

        if !is_valid {
            self.catalog_mut().stale_acknowledgements += 1;
        }
        let Some(to) = operation.reply.clone() else { return Ok(Progress::Done(())) };
        if is_valid {
            self.send(Answer::plain(to, Bytes::new()));
        } else if asks_for_fence {
            self.send(Answer::status(to, StatusLine::StaleDelivery.line()).unordered());
        } else if delivery.is_none() {
            self.send(Answer::no_responders(to, &operation.subject));
        }
        Ok(Progress::Done(()))
    }

    /// Applies an acknowledgement that names a delivery. Returns false if the acknowledgement is invalid.
    fn apply_ack(
        &mut self,
        operation: &Operation,
        delivery: Delivery,
        ack_kind: AckKind<'_>,
        asks_for_fence: bool,
    ) -> Result<Progress<bool>, StepError> {
        // Delivery numbers can be guessed, so check that the sender may read from this consumer.
        self.check_reader(delivery.consumer, operation)?;
        let now = self.now();
        let consumer = self.catalog_mut().consumer_mut(delivery.consumer)?;
        consumer.used_at = now;
        let is_fenced = asks_for_fence || consumer.row.config.is_fenced();

        let is_valid = match delivery.latest {
            Some(open) => {
                done!(self.apply_to_latest(delivery, open, ack_kind, is_fenced)?);
                true
            }
            None => done!(self.apply_to_earlier(delivery, ack_kind, is_fenced)?),
        };
        if is_valid {
            self.record_for_forward(delivery, ack_kind)?;
        }
        Ok(Progress::Done(is_valid))
    }

    /// Records a valid acknowledgement for the survey of forwards.
    fn record_for_forward(&mut self, delivery: Delivery, ack_kind: AckKind<'_>) -> Result<(), StepError> {
        let Parts { catalog, cache, now, .. } = self.parts();
        let consumer = catalog.consumer_mut(delivery.consumer)?;
        match ack_kind {
            AckKind::Done | AckKind::Next(_) => consumer.record_forwarded(delivery.seq, cache),
            AckKind::Terminate { .. } => consumer.record_progress(),
            AckKind::Retry { .. } => consumer.record_refusal(now),
            AckKind::InProgress => {}
        }
        Ok(())
    }

    /// Changes the state of a message for its latest delivery.
    fn apply_to_latest(
        &mut self,
        delivery: Delivery,
        open: Open,
        ack_kind: AckKind<'_>,
        is_fenced: bool,
    ) -> Result<Progress, StepError> {
        let Delivery { consumer: id, seq, number, .. } = delivery;
        let consumer = self.catalog().consumer(id)?;
        match ack_kind {
            AckKind::Done | AckKind::Next(_) => {
                done!(self.finish_acknowledged(delivery, is_fenced)?);
                // The lease had already expired, so the workers are behind, see `Consumer::grace_end`.
                if !is_fenced && !matches!(open.phase, Phase::Leased(_)) {
                    self.catalog_mut().consumer_mut(id)?.late_at = Some(self.now());
                }
            }
            // Only a redrive revives a dead message.
            AckKind::InProgress | AckKind::Retry { .. } if !open.phase.is_active() => {}
            AckKind::InProgress => {
                let phase = Phase::Leased(consumer.lease_end(open.deliveries, self.now()));
                self.set_open(id, seq, Some(Open { phase, ..open }))?;
            }
            AckKind::Retry { delay_ns } => {
                let due = self.now().plus_micros(delay_ns / 1000);
                let phase = if delay_ns == 0 { Phase::Due } else { Phase::Delayed(due) };
                self.retry(id, seq, Open { phase, ..open })?;
                self.advise(Event::Retried, id, seq, open)?;
            }
            AckKind::Terminate { reason } => {
                if consumer.row.config.dead_letter().is_some() || consumer.belongs_to_forward() {
                    let reason = if reason.is_empty() { b"terminated" } else { reason };
                    self.give_up(id, seq, open, reason)?;
                } else {
                    self.finish(id, seq)?;
                }
                self.remember_delivery(id, number)?;
                self.advise(Event::Terminated { reason }, id, seq, open)?;
            }
        }
        Ok(Progress::Done(()))
    }

    /// Handles the acknowledgement of a delivery whose message has been redelivered, or is not open. Returns false if
    /// the acknowledgement is invalid.
    fn apply_to_earlier(
        &mut self,
        delivery: Delivery,
        ack_kind: AckKind<'_>,
        is_fenced: bool,
    ) -> Result<Progress<bool>, StepError> {
        let Delivery { consumer: id, seq, number, .. } = delivery;
        let consumer = self.catalog().consumer(id)?;
        // Without fencing, a retransmission after a full lease counts as a late acknowledgement instead.
        let is_duplicate = self
            .finished()
            .get(&number)
            .is_some_and(|finished| finished.consumer == id && (is_fenced || finished.until > self.now()));
        if is_duplicate || !consumer.expects_acks() {
            // With fencing, confirming `+WPI` or `-NAK` would wrongly suggest that the worker still holds the message.
            let finishes = ack_kind.is_success() || matches!(ack_kind, AckKind::Terminate { .. });
            return Ok(Progress::Done(!is_fenced || finishes));
        }

        let was_issued = (1..=self.catalog().tenant.delivery).contains(&number);
        if is_fenced || !was_issued {
            return Ok(Progress::Done(false));
        }
        if ack_kind.is_success() && number > consumer.late_floor && seq <= consumer.position.delivered {
            done!(self.finish_acknowledged(delivery, is_fenced)?);
            self.catalog_mut().consumer_mut(id)?.late_at = Some(self.now());
            return Ok(Progress::Done(true));
        }

        // Nothing is left to do for a message that is done or has expired, and its worker must not wait for a timeout.
        let is_closed = seq <= consumer.position.looked && !consumer.open().contains_key(&seq);
        Ok(Progress::Done(is_closed))
    }

    /// Finishes a message if it is open. With the policy `all`, each lower sequence takes one step before that.
    fn finish_acknowledged(&mut self, delivery: Delivery, is_fenced: bool) -> Result<Progress, StepError> {
        let Delivery { consumer: id, seq, number, .. } = delivery;
        let cursor = self.begun_job().and_then(Job::find_state::<AckAll>).map_or(0, |all| all.from_seq);
        let Parts { catalog, cache, .. } = self.parts();
        let consumer = catalog.consumer(id)?;
        if consumer.row.config.ack_policy == AckPolicy::All {
            // The cursor keeps later steps from scanning the same uncovered messages again.
            for (&lower, &open) in consumer.open().range(cursor..seq) {
                cache.visit(1);
                // With a fence, a message that was delivered again after this one belongs to its new worker.
                let is_covered = if is_fenced { (1..number).contains(&open.delivery) } else { open.deliveries > 0 };
                if is_covered {
                    self.finish_and_count(id, lower, open.delivery)?;
                    self.job().state::<AckAll>().from_seq = lower;
                    return Ok(Progress::More);
                }
            }
        }
        if let Some(&open) = consumer.open().get(&seq) {
            let before = cache.deadline;
            let is_exempt = consumer.row.config.sync_policy() == SyncPolicy::Nothing;
            self.finish_and_count(id, seq, open.delivery)?;
            if is_exempt {
                self.cache_mut().relax(before, Deadline::Soon);
            }
        }
        Ok(Progress::Done(()))
    }

    /// Finishes a message, counts it as acknowledged, and remembers its delivery `number`.
    pub(in crate::keeper) fn finish_and_count(
        &mut self,
        id: ConsumerId,
        seq: u64,
        number: u64,
    ) -> Result<(), StepError> {
        self.finish(id, seq)?;
        self.catalog_mut().tenant.acknowledged += 1;
        self.remember_delivery(id, number)
    }

    /// Remembers a finished delivery, so that a retransmitted acknowledgement is confirmed again.
    fn remember_delivery(&mut self, id: ConsumerId, number: u64) -> Result<(), StepError> {
        // A message that was never delivered has the number 0, and nobody can acknowledge it.
        if number == 0 {
            return Ok(());
        }
        let until = self.catalog().consumer(id)?.lease_end(1, self.now());
        self.finished_mut().insert(number, AcknowledgedDelivery { consumer: id, until });
        let bytes_max = self.memory_bytes_max() / FINISHED_MEMORY_DIVISOR;
        if self.finished().len() > FINISHED_DELIVERIES_MAX || self.finished_bytes() > bytes_max {
            self.finished_mut().pop_first();
        }
        self.wake(Owner::Tenant, self.now().plus_millis(ROW_CACHE_MS));
        Ok(())
    }

    /// Ends a delivery without success. The message gets the state `open`, unless this was its last delivery.
    pub(super) fn retry(&mut self, id: ConsumerId, seq: u64, open: Open) -> Result<(), StepError> {
        if self.catalog().consumer(id)?.row.config.is_delivery_limit_reached(open.deliveries) {
            return self.give_up(id, seq, open, b"too many deliveries");
        }
        self.set_open(id, seq, Some(open))
    }

    /// Cancels the pulls of a requester that has disconnected. Also cancels the delivery with the reply subject
    /// `reply`, which does not count as an attempt.
    pub(super) fn undelivered(&mut self, to: &Address, reply: &str) {
        if !self.is_open() {
            return;
        }
        self.lose_requester(to);
        if let Some(Delivery { consumer: id, seq, latest: Some(open), .. }) =
            self.catalog().delivery(reply, self.sites())
            && matches!(open.phase, Phase::Leased(_))
        {
            let open = Open { deliveries: open.deliveries - 1, delivery: 0, phase: Phase::Due, ..open };
            if self.set_open(id, seq, Some(open)).is_ok() {
                self.catalog_mut().tenant.delivered -= 1;
            }
            // Charge the redelivery, so that a worker that disconnects repeatedly cannot bypass the rate limit.
            if let Ok(consumer) = self.catalog_mut().consumer_mut(id) {
                consumer.replay_to(seq);
            }
        }
    }
}

impl Catalog {
    /// Reads `$JS.ACK.<stream>.<consumer>.<deliveries>.<sequence>.<delivery number>.<time>.<pending>`, or its form for
    /// this store.
    pub(in crate::keeper) fn delivery(&self, subject: &str, sites: &Sites) -> Option<Delivery> {
        // Another store may have a consumer with the same names.
        if Addressed::parse(subject).is_some_and(|addressed| addressed.store != sites.own_name()) {
            return None;
        }
        let subject = home_form(subject);
        // The tenth token is empty if the subject has no more than nine.
        let mut tokens = Tokens::of(&subject);
        let tokens: [&str; 10] = std::array::from_fn(|_| tokens.next().unwrap_or_default());
        let ["$JS", "ACK", stream, consumer, _, seq, number, _, _, ""] = tokens else { return None };
        let id = self.consumer_id(stream, consumer).ok()?;
        if self.belongs_to_copy(id) {
            return None;
        }
        let seq = seq.parse().ok()?;
        let number = number.parse().ok()?;
        let open = self.consumer(id).ok()?.open().get(&seq).copied();
        // An open message that has not been delivered to a worker has the delivery number 0.
        let latest = open.filter(|open| open.delivery == number && number != 0);
        Some(Delivery { consumer: id, seq, number, latest })
    }
}
