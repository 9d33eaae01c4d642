//! Work of a consumer: deliveries to waiting pulls, and the ends of leases.

use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::limits::{ACK_PENDING_MAX, LEASE_MS_MIN, STREAM_RETRY_MS};
use glocal_core::time::Time;

use super::answers::rewrite;
use super::catalog::matches;
use super::messages::READ_AHEAD;
use super::pull::FORBIDDEN;
use super::search::check_subject;
use super::{Answer, Keeper, Place, Stop, Target};
use crate::error::ApiError;
use crate::rows::{Open, Phase};

impl Keeper {
    /// Makes one step of a consumer's work and returns [`Stop::More`]. Without work, returns the time of the next work.
    pub(super) fn maintain_consumer(&mut self, place: Place) -> Result<Option<Time>, Stop> {
        let (Ok(consumer), now) = (self.catalog.consumer_mut(place), self.now) else { return Ok(None) };
        if !consumer.pulls.queue.is_empty() {
            consumer.used_at = now;
        }
        self.cache.visit(consumer.pulls.expire(now, &consumer.position, &mut self.output));
        let pause_ns = consumer.row.config.pause_ns();
        let resumes_at = (pause_ns > self.clock.ns).then(|| self.clock.time_at(pause_ns));
        self.end_wait(place)?;
        self.catalog.recount(place);
        let is_blocked = resumes_at.is_none() && !self.feed(place)?;
        let has_memory = self.has_memory();
        let consumer = self.catalog.consumer_mut(place)?;
        if is_blocked {
            self.agenda.blocked.insert(place);
        } else {
            self.cache.visit(consumer.pulls.end_no_wait(&mut self.output));
        }
        let config = &consumer.row.config;
        let has_pulls = !consumer.pulls.queue.is_empty();
        let is_unused =
            config.is_ephemeral() && !has_pulls && resumes_at.is_none() && consumer.phases.waiting.is_empty();
        let ends_at = is_unused.then(|| consumer.used_at.plus_micros(config.inactive_threshold / 1000));
        if ends_at.is_some_and(|time| time <= now) {
            return self.delete_consumer(place).map(|()| None);
        }
        if !has_pulls {
            consumer.pulls = super::pull::Pulls::default();
        }
        let retries_at = (has_pulls && !has_memory).then(|| now.plus_millis(STREAM_RETRY_MS));
        // A lease that is over waits for earlier operations.
        let lease_end = consumer.phases.waiting.first().map(|(time, _)| *time);
        let lease_end = lease_end.map(|time| if time <= now { now.plus_millis(LEASE_MS_MIN) } else { time });
        let times = [resumes_at, ends_at, retries_at, lease_end, consumer.pulls.wakes_at];
        self.catalog.recount(place);
        Ok(times.into_iter().flatten().min())
    }

    /// Ends one lease or delay that is over, and returns [`Stop::More`].
    fn end_wait(&mut self, place: Place) -> Result<(), Stop> {
        let consumer = self.catalog.consumer(place)?;
        let over =
            consumer.phases.waiting.first().filter(|(time, _)| *time <= self.undecided_since.unwrap_or(self.now));
        let Some((&seq, &open)) = over.and_then(|(_, seq)| consumer.open().get_key_value(seq)) else { return Ok(()) };
        if let Some(end) = consumer.grace_end(open).filter(|end| *end > self.now) {
            self.catalog.consumer_mut(place)?.replace(seq, Some(Open { phase: Phase::Leased(end), ..open }));
        } else {
            self.retry(place, seq, Open { phase: Phase::Due, ..open })?;
        }
        Err(Stop::More)
    }

    /// Serves one pull and returns [`Stop::More`]. Returns false if there is a message, but no pull may get it now.
    fn feed(&mut self, place: Place) -> Result<bool, Stop> {
        if self.catalog.consumer(place)?.pulls.queue.is_empty() {
            return Ok(true);
        }
        let result = match self.next_message(place) {
            Ok(None) => return Ok(true),
            Ok(Some((seq, open))) => {
                let pulls = &mut self.catalog.consumer_mut(place)?.pulls.queue;
                let first = pulls.iter().position(|pull| self.flow.admits(pull));
                self.cache.visit(first.unwrap_or(pulls.len()));
                let Some(first) = first else { return Ok(false) };
                pulls.rotate_left(first);
                self.deliver(place, seq, open)
            }
            Err(stop) => Err(stop),
        };
        match result {
            Err(Stop::Refused(error)) if error == ApiError::not_permitted() => self.end_pull(place, FORBIDDEN),
            Err(Stop::Refused(error)) => self.end_pull(place, &format!("{} {}", error.code, error.description)),
            result => result,
        }?;
        Err(Stop::More)
    }

    /// Finds the next message of a consumer: first those that are due again, then new ones.
    fn next_message(&mut self, place: Place) -> Result<Option<(u64, Open)>, Stop> {
        let consumer = self.catalog.consumer(place)?;
        let config = &consumer.row.config;
        let phases = &consumer.phases;
        if let Some((&seq, &open)) = phases.due.first().and_then(|seq| consumer.open().get_key_value(seq)) {
            // An update may have lowered `max_deliver`.
            return if config.is_last(open.deliveries) {
                self.retry(place, seq, open).and(Err(Stop::More))
            } else if open.deliveries == 0 && phases.waiting.len() as u64 >= config.max_ack_pending.unsigned_abs() {
                Ok(None)
            } else {
                Ok(Some((seq, open)))
            };
        }
        let active_max = if self.has_memory() { config.max_ack_pending.unsigned_abs() } else { 1 };
        let is_full =
            phases.waiting.len() as u64 >= active_max || phases.held.len() as u64 >= ACK_PENDING_MAX.unsigned_abs();
        if consumer.position.pending == 0 || (is_full && consumer.acknowledges()) {
            return Ok(None);
        }
        let entries = self.entries(place.0, consumer.position.looked + 1)?;
        let Some(entry) = entries.iter().find(|entry| matches(&consumer.filters, &entry.subject)) else {
            let last = entries.last().ok_or_else(ApiError::damaged)?.seq;
            let compared = entries.len() * consumer.filters.len();
            self.cache.visit(compared);
            self.catalog.consumer_mut(place)?.position_mut(&mut self.cache).looked = last;
            return Err(Stop::More);
        };
        let lane = self.catalog.lane(config, &entry.subject);
        let seq = entry.seq;
        let open = Open { deliveries: 0, delivery: 0, lane, phase: Phase::Held };
        self.cache.visit((1 + entries.partition_point(|entry| entry.seq < seq)) * consumer.filters.len());
        if consumer.must_hold(lane) {
            return self.set_open(place, seq, Some(open)).and(Err(Stop::More));
        }
        Ok(Some((seq, open)))
    }

    /// Gives a message to the first pull.
    fn deliver(&mut self, place: Place, seq: u64, open: Open) -> Result<(), Stop> {
        let consumer = self.catalog.consumer(place)?;
        let is_new = seq > consumer.position.looked;
        let acknowledges = consumer.acknowledges();
        let mut message = match self.message(place.0, seq, if is_new { READ_AHEAD } else { 1 }) {
            Err(Stop::Refused(_)) => return self.pass_over_damaged(place, seq, open),
            result => result?,
        };
        let is_deleted = !acknowledges && self.prepare_finish(place, seq)?;
        let stream = self.catalog.stream(place.0)?;
        let consumer = self.catalog.consumer(place)?;
        let Some(pull) = consumer.pulls.queue.front() else { return Ok(()) };
        check_subject(&*pull.rights, &message.subject)?;
        if consumer.row.config.headers_only {
            message.headers = rewrite(&message.headers, &[("Nats-Msg-Size", &message.payload.len().to_string())], &[]);
            message.payload = Bytes::new();
        }
        let deliveries = open.deliveries.saturating_add(1);
        let delivery = 1 + if acknowledges { self.catalog.tenant.delivery } else { consumer.position.delivery };
        let stream = &stream.row.config.name;
        let name = &consumer.row.config.name;
        let ns = message.ns;
        let pending = consumer.pending() - u64::from(open.deliveries == 0);
        let mut reply = String::with_capacity(stream.len() + name.len() + 72);
        let _ = write!(reply, "$JS.ACK.{stream}.{name}.{deliveries}.{seq}.{delivery}.{ns}.{pending}");
        let bytes = (message.subject.len() + reply.len() + message.headers.len() + message.payload.len()) as u64;
        if pull.bytes.is_some_and(|left| bytes > left) {
            return self.end_pull(place, "409 Message Size Exceeds MaxBytes");
        }
        self.flow.send(pull, bytes, self.now);
        let target = Target::Requester { to: pull.to.clone(), shown: Some(Arc::clone(&message.subject)) };
        let headers = message.headers;
        let payload = message.payload;
        self.output.answers.push(Answer { target, reply, headers, payload, is_delivery: true, awaits_interest: false });
        let phase = Phase::Leased(consumer.lease_end(deliveries, self.now));
        self.set_open(place, seq, acknowledges.then_some(Open { deliveries, delivery, phase, ..open }))?;
        let tenant = &mut self.catalog.tenant;
        tenant.delivery = tenant.delivery + u64::from(acknowledges);
        tenant.delivered += 1;
        let consumer = self.catalog.consumer_mut(place)?;
        consumer.pulls.serve(bytes, self.now);
        let position = consumer.position_mut(&mut self.cache);
        position.delivery = delivery;
        position.delivered = position.delivered.max(seq);
        if is_deleted {
            self.remove(place.0, seq)?;
        }
        Ok(())
    }

    /// Changes a message at a consumer, or closes it with `None`. The message is open, or the consumer's next new one.
    pub(super) fn set_open(&mut self, place: Place, seq: u64, open: Option<Open>) -> Result<(), Stop> {
        let consumer = self.catalog.consumer_mut(place)?;
        if seq > consumer.position.looked {
            let position = consumer.position_mut(&mut self.cache);
            position.looked = seq;
            position.pending -= 1;
        }
        consumer.set(seq, open, &mut self.cache);
        self.agenda.wake(place, self.now);
        Ok(())
    }

    /// Ends the first waiting pull with a status.
    fn end_pull(&mut self, place: Place, status: &str) -> Result<(), Stop> {
        let pull = self.catalog.consumer_mut(place)?.pulls.queue.pop_front();
        self.output.answers.extend(pull.map(|pull| pull.end(status)));
        Ok(())
    }
}
