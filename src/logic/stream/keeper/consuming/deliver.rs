//! Delivers a consumer's messages to waiting pull requests. It also redelivers a message when its *lease*, the time
//! that a worker has to acknowledge it, has expired.

use glocal_core::jetstream::{ErrorKind, StatusLine};
use glocal_core::limits::ACK_PENDING_MAX;
use glocal_core::time::Time;

use super::consumer::Consumer;
use super::host::{Consumers, Parts};
use super::priority::{Choice, PIN_HEADER, pin_text};
use super::pull::{Pull, Pulls};
use crate::config::{AckPolicy, PriorityPolicy, SyncPolicy};
use crate::keeper::publishing::messages::READ_AHEAD;
use crate::keeper::requests::answers::rewrite_headers;
use crate::keeper::{Answer, ConsumerId, Deadline, Owner, Progress, StepError, Target, done};
use crate::limits::{LEASE_MS_MIN, STREAM_RETRY_MS};
use crate::rows::{Open, Phase};

/// Maximum time for which a rate limit keeps a partly served `no_wait` pull open, in milliseconds. Clients wait five
/// times as long.
const PACED_PULL_MS_MAX: u64 = 1000;

/// Reason why a consumer delivers nothing now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IdleReason {
    /// The consumer has no pull, has no deliverable message, or is paused.
    Idle,
    /// The consumer has a message, but each pull waits for credit or for a congested broker.
    Blocked,
    /// The consumer has a message that waits for the tenant's rate limit.
    Paced,
}

/// Message that a consumer delivers next.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    seq: u64,
    /// State before the delivery.
    open: Open,
}

/// Delivery that was sent, and that the consumer must still record.
#[derive(Clone, Copy, Debug)]
struct SentDelivery {
    /// Delivery number in the reply subject.
    number: u64,
    /// Number of deliveries of the message, including this one.
    deliveries: u32,
    bytes: u64,
    pin: Option<u64>,
    /// True if this delivery finishes the message, and the stream's retention then deletes it.
    deletes_message: bool,
}

/// Cause for ending a pull. A listener gets a status only if a permission is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndCause {
    Forbidden,
    Other,
}

impl Consumers<'_> {
    /// Performs one step of a consumer's work. When all work is done, returns the time of the next work.
    pub(in crate::keeper) fn maintain_consumer(&mut self, id: ConsumerId) -> Result<Progress<Option<Time>>, StepError> {
        if self.catalog().belongs_to_copy(id) {
            return self.maintain_copy(id);
        }
        let now = self.now();
        let Parts { catalog, cache, budget, output, clock, .. } = self.parts();
        let Ok(consumer) = catalog.consumer_mut(id) else { return Ok(Progress::Done(None)) };
        // A pull counts as activity until it expires, so `used_at` is updated before pulls are expired.
        if !consumer.pulls.queue.is_empty() {
            consumer.used_at = now;
        }
        let visited = consumer.pulls.expire(now, &consumer.position, budget, output);
        cache.visit(visited);
        let pause_ns = consumer.row.config.pause_ns();
        let resumes_at = if pause_ns > clock.ns { Some(clock.time_at(pause_ns)) } else { None };

        self.send_heartbeat(id)?;
        self.expire_pin(id)?;

        // Leases are expired first, so that their messages are redelivered before new ones. They wait until `paid_at`
        // if the consumer's dead letters and advisories exceed the tenant's rate, because an expiry could produce more
        // of them.
        let paid_at = Some(self.catalog().consumer(id)?.failures_paid_at).filter(|time| *time > now);
        if paid_at.is_none() {
            done!(self.expire_leases(id)?);
        }
        done!(self.rescan_chosen(id)?);
        self.catalog_mut().recount(id);
        let idle_reason = if resumes_at.is_some() { IdleReason::Idle } else { done!(self.serve_pulls(id)?) };
        let has_memory = self.has_memory();
        self.handle_unserved_pulls(id, idle_reason)?;
        done!(self.look_ahead(id)?);

        let consumer = self.catalog_mut().consumer_mut(id)?;
        let ends_at = if resumes_at.is_some() { None } else { inactivity_deadline(consumer) };
        if ends_at.is_some_and(|time| time <= now) {
            self.delete_consumer(id)?;
            return Ok(Progress::Done(None));
        }
        let has_pulls = !consumer.pulls.queue.is_empty();
        if !has_pulls {
            // This frees the memory of the empty queue.
            consumer.pulls = Pulls::default();
        }

        // Poll for memory, because nothing wakes the consumer when other consumers free some.
        let retries_at = if has_pulls && !has_memory { Some(now.plus_millis(STREAM_RETRY_MS)) } else { None };
        let lease_end = next_lease_check(consumer, paid_at, now);
        let paced_until = if idle_reason == IdleReason::Paced { Some(consumer.repeats_at) } else { None };
        let repeats_at = paid_at.or(paced_until);
        let pulls = &consumer.pulls;
        let pin_end = consumer.pin.as_ref().map(|pin| pin.until);
        let times = [
            pin_end,
            resumes_at,
            ends_at,
            retries_at,
            repeats_at,
            lease_end,
            pulls.wakes_at,
            pulls.signals.heartbeat_at,
        ];
        self.catalog_mut().recount(id);
        Ok(Progress::Done(times.into_iter().flatten().min()))
    }

    /// Handles the pulls that remain when the consumer has nothing more to deliver now.
    fn handle_unserved_pulls(&mut self, id: ConsumerId, idle_reason: IdleReason) -> Result<(), StepError> {
        let Parts { catalog, cache, agenda, output, now, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        match idle_reason {
            // Pulls with `no_wait` keep waiting, because the status "no messages" would be wrong.
            IdleReason::Blocked => {
                agenda.blocked.insert(id);
            }
            IdleReason::Paced => {
                let visited = consumer.pulls.limit_no_wait(now.plus_millis(PACED_PULL_MS_MAX));
                cache.visit(visited);
            }
            IdleReason::Idle => {
                let visited = consumer.pulls.end_no_wait(output);
                cache.visit(visited);
            }
        }
        Ok(())
    }

    /// Handles the leases and delays that have expired, one in each step.
    fn expire_leases(&mut self, id: ConsumerId) -> Result<Progress, StepError> {
        let consumer = self.catalog().consumer(id)?;
        let Some(&(end, seq)) = consumer.phases.waiting.first() else { return Ok(Progress::Done(())) };
        // An acknowledgement that has arrived in time may still be in the queue.
        if end > self.undecided_since().unwrap_or(self.now()) {
            return Ok(Progress::Done(()));
        }
        let Some(&open) = consumer.open().get(&seq) else { return Ok(Progress::Done(())) };

        match consumer.grace_end(open) {
            // The expiry times of leases are not stored, so this change needs no commit.
            Some(end) if end > self.now() => {
                self.catalog_mut().consumer_mut(id)?.replace(seq, Some(Open { phase: Phase::Leased(end), ..open }));
            }
            _ => self.retry(id, seq, Open { phase: Phase::Due, ..open })?,
        }
        Ok(Progress::More)
    }

    /// Serves the waiting pulls, with one message in each step.
    fn serve_pulls(&mut self, id: ConsumerId) -> Result<Progress<IdleReason>, StepError> {
        if self.catalog().consumer(id)?.pulls.queue.is_empty() {
            return Ok(Progress::Done(IdleReason::Idle));
        }
        match self.serve_next(id) {
            // Only the first pull is refused, because the next one may have different permissions.
            Err(StepError::Refused(error)) => {
                let cause = if error.is(ErrorKind::NotPermitted) { EndCause::Forbidden } else { EndCause::Other };
                self.end_pull(id, cause, |pull| pull.refuse(&error))?;
                Ok(Progress::More)
            }
            result => result,
        }
    }

    /// Gives the next message to the first pull that may get one.
    fn serve_next(&mut self, id: ConsumerId) -> Result<Progress<IdleReason>, StepError> {
        let Some(candidate) = done!(self.next_message(id)?) else { return Ok(Progress::Done(IdleReason::Idle)) };
        let Some(candidate) = done!(self.within_rates(id, candidate)?) else {
            return Ok(Progress::Done(IdleReason::Paced));
        };
        done!(self.expire_before_delivery(id.stream, candidate.seq)?);
        let Parts { catalog, cache, flow, output, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        if consumer.is_stalled(flow) {
            return Ok(Progress::Done(IdleReason::Blocked));
        }
        let choice = consumer.choose_pull(flow);
        let pulls = &mut consumer.pulls.queue;
        // Without a priority policy, the search has stopped at the first eligible pull.
        cache.visit(match (choice, consumer.row.config.priority_policy) {
            (Choice::Serve(first), PriorityPolicy::None) => first,
            _ => pulls.len(),
        });
        match choice {
            Choice::Serve(first) => {
                if consumer.row.config.priority_policy == PriorityPolicy::Prioritized {
                    // Move the chosen pull to the front. The others keep their order, which breaks ties within a
                    // priority.
                    for index in (0..first).rev() {
                        pulls.swap(index, index + 1);
                    }
                } else {
                    // The blocked pulls move to the back, so that the next delivery need not skip them again.
                    pulls.rotate_left(first);
                }
                self.deliver(id, candidate)?;
            }
            Choice::Reject(index) => {
                output.answers.extend(pulls.remove(index).map(|pull| pull.end(StatusLine::WrongPin)));
            }
            Choice::Blocked => return Ok(Progress::Done(IdleReason::Blocked)),
            Choice::Nobody => return Ok(Progress::Done(IdleReason::Idle)),
        }
        Ok(Progress::More)
    }

    /// Returns the candidate if the tenant's rates allow its delivery. Otherwise returns a new message that can
    /// overtake it.
    fn within_rates(&mut self, id: ConsumerId, candidate: Candidate) -> Result<Progress<Option<Candidate>>, StepError> {
        let consumer = self.catalog().consumer(id)?;
        if consumer.failures_paid_at > self.now() {
            return Ok(Progress::Done(None));
        }
        if consumer.repeats_at <= self.now() || !consumer.is_uncovered_delivery(candidate.seq, candidate.open) {
            return Ok(Progress::Done(Some(candidate)));
        }
        // With the policy `all`, the acknowledgement of a later message would finish the waiting one.
        if consumer.row.config.ack_policy != AckPolicy::Explicit {
            return Ok(Progress::Done(None));
        }
        let new = done!(self.next_new_message(id)?);
        let consumer = self.catalog().consumer(id)?;
        Ok(Progress::Done(new.filter(|new| !consumer.is_uncovered_delivery(new.seq, new.open))))
    }

    /// Finds the next message of a consumer. Redeliveries come before new messages.
    fn next_message(&mut self, id: ConsumerId) -> Result<Progress<Option<Candidate>>, StepError> {
        let consumer = self.catalog().consumer(id)?;
        let config = &consumer.row.config;
        let phases = &consumer.phases;
        let waiting = phases.waiting.len() as u64;
        if let Some(&seq) = phases.due.first()
            && let Some(&open) = consumer.open().get(&seq)
        {
            // An update may have lowered `max_deliver`.
            if config.is_delivery_limit_reached(open.deliveries) {
                self.retry(id, seq, open)?;
                return Ok(Progress::More);
            }
            // A message that was delivered before counts as unacknowledged already.
            if open.deliveries == 0 && waiting >= config.max_ack_pending.unsigned_abs() {
                return Ok(Progress::Done(None));
            }
            return Ok(Progress::Done(Some(Candidate { seq, open })));
        }
        self.next_new_message(id)
    }

    /// Finds the first message that is not open, if the consumer has capacity for it.
    fn next_new_message(&mut self, id: ConsumerId) -> Result<Progress<Option<Candidate>>, StepError> {
        let consumer = self.catalog().consumer(id)?;
        let config = &consumer.row.config;
        let phases = &consumer.phases;
        let active = (phases.waiting.len() + phases.due.len()) as u64;
        // Without memory, each consumer still makes progress with one message at a time.
        let active_max = if self.has_memory() { config.max_ack_pending.unsigned_abs() } else { 1 };
        let is_full = active >= active_max || phases.held.len() as u64 >= ACK_PENDING_MAX.unsigned_abs();
        let has_new = consumer.position.pending > 0 || !consumer.chosen.sequences.is_empty();
        if !has_new || (is_full && consumer.expects_acks()) {
            return Ok(Progress::Done(None));
        }

        let Some(entry) = done!(self.next_match(id)?) else { return Ok(Progress::Done(None)) };
        let consumer = self.catalog().consumer(id)?;
        let order = self.catalog().order(&consumer.row.config, &entry.subject);
        let seq = entry.seq;
        let open = Open { deliveries: 0, delivery: 0, order, phase: Phase::Held };
        if consumer.must_hold(order) {
            // The consumer holds the message and moves on, so that a busy subject does not block the others.
            self.set_open(id, seq, Some(open))?;
            return Ok(Progress::More);
        }
        Ok(Progress::Done(Some(Candidate { seq, open })))
    }

    /// Gives a message to the first pull.
    fn deliver(&mut self, id: ConsumerId, Candidate { seq, open }: Candidate) -> Result<(), StepError> {
        let consumer = self.catalog().consumer(id)?;
        let acknowledges = consumer.expects_acks();
        // Read-ahead helps only for new messages, which are sequential. Redeliveries are scattered.
        let ahead = if seq >= consumer.next_new() { READ_AHEAD } else { 1 };
        let mut message = match self.message(id.stream, seq, ahead) {
            Err(StepError::Refused(_)) => return self.give_up_damaged(id, seq, open),
            result => result?,
        };
        // Without acknowledgements, the delivery finishes the message. The rows for that are read before the first
        // change.
        let is_deleted = !acknowledges && self.prepare_finish(id, seq)?;

        let consumer = self.catalog().consumer(id)?;
        let Some(to) = consumer.pulls.queue.front().map(|pull| pull.to.clone()) else { return Ok(()) };
        let mut headers = message.headers().clone();
        if consumer.row.config.headers_only {
            headers = rewrite_headers(&headers, &[("Nats-Msg-Size", &message.payload_bytes().to_string())], &[]);
            message.drop_payload();
        }
        let pin = self.next_pin(consumer);
        if let Some(pin) = pin {
            headers = rewrite_headers(&headers, &[(PIN_HEADER, &pin_text(pin))], &[]);
        }

        let deliveries = open.deliveries.saturating_add(1);
        // A delivery number that can be acknowledged must be unique in the tenant, see `Consumer::late_floor`.
        let delivery = 1 + if acknowledges { self.catalog().tenant.delivery } else { consumer.position.delivery };
        let pending = if open.deliveries == 0 { consumer.pending() - 1 } else { consumer.pending() };
        let stream = &self.catalog().stream(id.stream)?.row.config.name;
        let name = &consumer.row.config.name;
        let reply = acknowledgement_subject(stream, name, [deliveries.into(), seq, delivery, message.ns(), pending]);
        // The ordered consumers of nats-py read only the short form, and acknowledge nothing.
        let reply = if acknowledges { self.sites().to_own_form(reply) } else { reply };
        let bytes = (message.subject().len() + reply.len() + headers.len() + message.payload_bytes()) as u64;
        let message = match self.release_to_worker(id, message, bytes, consumer.is_uncovered_delivery(seq, open)) {
            Ok(Some(message)) => message,
            Ok(None) => return self.end_pull(id, EndCause::Other, |pull| pull.end(StatusLine::MaxBytes)),
            Err(error) if error.is(ErrorKind::NotPermitted) => {
                return self.end_pull(id, EndCause::Forbidden, |pull| pull.blocked_at(seq));
            }
            Err(error) => return Err(error.into()),
        };
        let target = Target::Requester { to, shown: Some(message.subject) };
        self.send(Answer { reply, headers, is_delivery: true, ..Answer::new(target, message.payload) });

        let sent = SentDelivery { number: delivery, deliveries, bytes, pin, deletes_message: is_deleted };
        self.record_delivery(id, Candidate { seq, open }, sent)
    }

    /// Updates the consumer and its stream after a message was sent to the first pull.
    #[inline]
    fn record_delivery(&mut self, id: ConsumerId, candidate: Candidate, sent: SentDelivery) -> Result<(), StepError> {
        let Candidate { seq, open } = candidate;
        let SentDelivery { number: delivery, deliveries, bytes, pin, deletes_message } = sent;
        let consumer = self.catalog().consumer(id)?;
        let deadline_before = self.cache().deadline;
        let skips_sync = consumer.row.config.sync_policy() != SyncPolicy::All;

        if consumer.expects_acks() {
            let phase = Phase::Leased(consumer.lease_end(deliveries, self.now()));
            self.set_open(id, seq, Some(Open { deliveries, delivery, phase, ..open }))?;
            self.catalog_mut().tenant.delivery = delivery;
        } else {
            self.set_open(id, seq, None)?;
        }
        self.catalog_mut().tenant.delivered += 1;
        if let Some(pin) = pin {
            self.pin(id, pin)?;
        }

        let Parts { catalog, cache, now, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        if open.deliveries > 0 {
            consumer.retried_at = Some(now);
        }
        consumer.pulls.serve(bytes, now);
        let position = consumer.position_mut(cache);
        position.delivery = delivery;
        position.delivered = position.delivered.max(seq);

        self.after_push(id, seq, bytes)?;
        if deletes_message {
            self.remove(id.stream, seq)?;
        }
        // The consumer's setting lets this delivery leave before its changes are stored.
        if skips_sync {
            self.cache_mut().relax(deadline_before, Deadline::Soon);
        }
        Ok(())
    }

    /// Changes a message at a consumer, or closes it with `None`. The message is open, or the consumer's next new one.
    pub(in crate::keeper) fn set_open(
        &mut self,
        id: ConsumerId,
        seq: u64,
        open: Option<Open>,
    ) -> Result<(), StepError> {
        let Parts { catalog, cache, agenda, now, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        if seq > consumer.position.looked {
            let position = consumer.position_mut(cache);
            position.looked = seq;
            position.pending = cache.lowered(position.pending, 1);
        }
        consumer.update_open(seq, open, cache);
        agenda.wake(Owner::Consumer(id), now);
        Ok(())
    }

    /// Ends the first waiting pull with a status, or unbinds the first listener.
    fn end_pull(
        &mut self,
        id: ConsumerId,
        cause: EndCause,
        status: impl FnOnce(&Pull) -> Answer,
    ) -> Result<(), StepError> {
        let Some(pull) = self.catalog_mut().consumer_mut(id)?.pulls.queue.pop_front() else { return Ok(()) };
        if self.push_config(id).is_some() {
            let refusal = if cause == EndCause::Forbidden { Some(status(&pull)) } else { None };
            self.note_unbound(id, &pull, refusal);
        } else {
            self.send(status(&pull));
        }
        Ok(())
    }
}

/// Returns the time at which an unused consumer is deleted, or `None` if it has workers or never expires.
fn inactivity_deadline(consumer: &Consumer) -> Option<Time> {
    let config = &consumer.row.config;
    // A worker may be busy with pulled messages, but a push consumer without listeners has no worker.
    let has_workers = !consumer.pulls.queue.is_empty() || (!config.is_push() && !consumer.phases.waiting.is_empty());
    if !config.is_ephemeral() || has_workers {
        return None;
    }
    Some(consumer.used_at.plus_micros(config.inactive_threshold / 1000))
}

/// Returns the time at which the first lease or delay must be checked. None expires before `paid_at`.
fn next_lease_check(consumer: &Consumer, paid_at: Option<Time>, now: Time) -> Option<Time> {
    let &(end, _) = consumer.phases.waiting.first()?;
    if paid_at.is_some() {
        return paid_at;
    }
    // An expired lease is still here only if it waits for earlier operations, so check it again later.
    Some(if end <= now { now.plus_millis(LEASE_MS_MIN) } else { end })
}

/// Returns the short form of a delivery's reply subject. The `numbers` are, in order: the number of deliveries, the
/// sequence, the delivery number, the message's time, and the number of pending messages.
fn acknowledgement_subject(stream: &str, consumer: &str, numbers: [u64; 5]) -> String {
    /// Typical upper size of the prefix, the separators and the numbers. It only avoids a reallocation.
    const OVERHEAD_BYTES: usize = 72;
    let mut subject = String::with_capacity(stream.len() + consumer.len() + OVERHEAD_BYTES);
    subject.extend(["$JS.ACK.", stream, ".", consumer]);
    for number in numbers {
        subject.push('.');
        subject.push_str(itoa::Buffer::new().format(number));
    }
    subject
}
