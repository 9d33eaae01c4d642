//! Sending side of an MQTT session: turns queued messages into packets.
//!
//! Messages of `ctrl` and `bulk` stay in their lanes while the client's Receive Maximum is used up. So they apply
//! backpressure to their publishers, as for any slow subscriber. Messages of the other classes overtake them.

use std::task::{Context, Poll};

use glocal_core::count::Drop as DropReason;
use glocal_core::deny::Deny;
use glocal_core::mqtt::message::mark_of;
use glocal_core::name::{Class, RawName};
use glocal_core::queue::inbox::Lanes as _;
use glocal_core::queue::sched::{Drops, QueuedFrame, SessionLanes};
use glocal_core::time::Time;
use glocal_core::usage::Volume;
use glocal_wire::mqtt::Qos;
use glocal_wire::mqtt::headers::Facts;

use super::end::MqttEnd;
use super::outbox::Arrival;
use super::overtaken::Fate;
use super::site_states::{self, Notification, is_site_state};
use super::state::{Phase, State};
use crate::limits::{WORK_DECISION, WORK_OPERATION, WORK_SESSION_COPY};
use crate::message::record::{Record, Retain};
use crate::session::client::{Effects, Identity};

/// Interval between checks of lanes that the client does not drain, in milliseconds.
const POLL_INTERVAL_MS: u64 = 1_000;

/// Output of one turn.
struct TurnOutput<'t> {
    effects: &'t mut Effects,
    /// Length of the replies at which the turn ends.
    end: usize,
    now: Time,
    /// Number of written messages by class.
    written: [u64; 4],
    delivered: Volume,
}

impl TurnOutput<'_> {
    fn has_capacity(&self) -> bool {
        self.effects.replies.len() < self.end && !self.effects.batch.work.is_spent()
    }
}

impl State {
    pub(super) fn poll_work(&self, cx: &Context<'_>, has_capacity: bool) -> Poll<()> {
        let handle = self.handle();
        // Flags and notes are read under the lock of the inbox, so that the wake-up after a change is never missed.
        handle.inbox().poll_until(cx, |lanes| {
            let is_due = match self.phase {
                Phase::Greeting(_) => false,
                Phase::Away { retries_at, .. } => retries_at == Some(Time::IMMEDIATELY) || !lanes.is_empty(),
                Phase::Connected => {
                    (self.next_lane_check.is_none() && !lanes.is_empty())
                        || !self.store.unrestored.is_empty()
                        || self.is_widening_due()
                        || (has_capacity && self.has_output(lanes))
                }
            };
            handle.take_retry() || is_due || handle.has_notes()
        })
    }

    fn has_output(&self, lanes: &SessionLanes) -> bool {
        let has_capacity = self.outbox.has_capacity(&self.options);
        self.outbox.may_resend(&self.options)
            || (has_capacity && (self.outbox.has_backlog() || self.has_site_states()))
            || next_lane(lanes, has_capacity).is_some()
    }

    /// Returns true if states of sites are due. They must not precede the `SUBACK` of their subscription.
    fn has_site_states(&self) -> bool {
        self.site_states.as_ref().is_some_and(|states| states.has_output()) && self.deferred.is_none()
    }

    pub(super) fn wakes_at(&self) -> Option<Time> {
        let phase_deadlines = match self.phase {
            Phase::Greeting(_) => [None; 2],
            Phase::Connected => [self.next_lane_check, self.site_states.as_ref().map(|states| states.next_poll())],
            Phase::Away { since, retries_at } => [retries_at.or_else(|| Some(self.next_deadline(since))), None],
        };
        let other_deadlines = [self.answers.wakes_at(), self.store.wakes_at()];
        phase_deadlines.into_iter().chain(other_deadlines).flatten().min()
    }

    /// Does one turn of work for a session with a connection.
    pub(super) fn work(&mut self, output_bytes_max: usize, now: Time, effects: &mut Effects) -> Result<(), MqttEnd> {
        self.settle(now, effects)?;
        if !matches!(self.phase, Phase::Connected) {
            return Ok(());
        }
        self.widen_subscriptions(now, effects);

        self.outbox.set_capacity(self.client.tenant().memory().holder_capacity());
        let mut turn = TurnOutput {
            end: effects.replies.len() + output_bytes_max,
            effects,
            now,
            written: [0; 4],
            delivered: Volume::default(),
        };

        self.poll_sites(&mut turn);
        // Site states are sent first, so that a long queue does not delay the notification of an outage.
        self.send_site_states(&mut turn);
        self.send_held(&mut turn);
        let has_queued_frames = self.send_lanes(&mut turn);

        for (class, written) in Class::ALL.into_iter().zip(turn.written).filter(|(_, written)| *written > 0) {
            self.client.tenant().counters().class(class).written.add(written);
        }
        self.client.tenant().usage().deliver(turn.delivered);

        self.report_to_store(now);
        self.charge_memory();
        self.check_slow_client(has_queued_frames, now)
    }

    fn poll_sites(&mut self, turn: &mut TurnOutput<'_>) {
        let Some(states) = self.site_states.as_mut().filter(|states| states.next_poll() <= turn.now) else { return };
        let present = site_states::reachability(&self.identity.shared, self.client.tenant());
        turn.effects.batch.work.add_many(present.len(), WORK_OPERATION);
        states.update(present, turn.now);
    }

    fn send_site_states(&mut self, turn: &mut TurnOutput<'_>) {
        while self.has_site_states()
            && turn.has_capacity()
            && self.outbox.has_capacity(&self.options)
            && let Some(notification) = self.site_states.as_mut().and_then(|states| states.pop())
        {
            turn.effects.batch.work.add(WORK_DECISION);
            self.send_site_state(&notification, turn);
        }
    }

    /// Sends one copy for all subscriptions that match, if the client may read it.
    fn send_site_state(&mut self, notification: &Notification, turn: &mut TurnOutput<'_>) {
        let name = notification.name.as_bytes();
        let Ok(parsed) = RawName::parse(name) else { return };
        let mut tags = Vec::new();
        for (tag, filters) in notification.subscriptions.iter().filter_map(|sid| self.tags.get(sid)) {
            turn.effects.batch.work.add_many(filters.len(), WORK_OPERATION);
            if filters.iter().any(|filter| filter.matches(parsed)) {
                tags.push(*tag);
            }
        }
        let Some(granted) = tags.iter().map(|tag| tag.options.qos).max() else { return };
        if !may_read(&self.identity, name) {
            return;
        }
        let is_retained = notification.is_retained || tags.iter().any(|tag| tag.options.retain_as_published);
        let ids: Vec<u8> = tags.iter().filter(|tag| tag.id != 0).flat_map(|tag| tag.id.to_be_bytes()).collect();
        let record = Record {
            qos: granted.min(Qos::One),
            retain: if is_retained { Retain::Always } else { Retain::Never },
            share: None,
            is_early: false,
            ids: &ids,
            name,
            reply: &[],
            headers: &[],
            payload: notification.payload,
        };
        self.client.tenant().counters().class(Class::Ctrl).delivered.add(1);
        self.send(&record, Arrival { class: Class::Ctrl, at: turn.now, age_ms: 0, entry: None }, turn);
    }

    /// Returns true if a published message poses as the state of a site, and counts it as withheld. Other protocols
    /// accept such subjects.
    #[inline]
    fn withholds_forgery(&self, name: &[u8]) -> bool {
        let is_forged = is_site_state(name);
        if is_forged {
            self.client.tenant().counters().withhold(Deny::ReservedTopic, 1);
        }
        is_forged
    }

    /// Retransmits the deliveries that an earlier connection has left unacknowledged, and then sends the backlog. Both
    /// are checked again, because the rules may have changed.
    fn send_held(&mut self, turn: &mut TurnOutput<'_>) {
        while turn.has_capacity() && self.outbox.may_resend(&self.options) {
            turn.effects.batch.work.add(WORK_SESSION_COPY);
            let may_read = |name: &[u8]| may_read(&self.identity, name);
            if let Some((class, reason)) =
                self.outbox.resend(&self.options, turn.now, &mut turn.effects.replies, may_read)
            {
                self.count_lost(class, reason, 1);
            }
        }
        self.hold_older(turn);
        while turn.has_capacity()
            && self.outbox.has_capacity(&self.options)
            && let Some(held) = self.outbox.take_held()
            && let Some(record) = held.record()
        {
            turn.effects.batch.work.add(WORK_SESSION_COPY);
            if may_read(&self.identity, record.name) {
                self.send_live(&record, held.arrival, turn);
            } else if let Some(entry) = held.arrival.entry {
                self.outbox.give_up(entry, record.qos);
            }
        }
    }

    /// Moves messages from the lanes ahead of the entries of the session store, if they arrived earlier. This keeps a
    /// publisher's messages in order across both paths, and a long queue in the store does not block the lanes.
    fn hold_older(&mut self, turn: &mut TurnOutput<'_>) {
        let Some(since) = self.outbox.entries_since() else { return };
        let is_older =
            |lanes: &SessionLanes, class: &Class| lanes.oldest_queued_at(*class).is_some_and(|at| at <= since);
        let mut position = 0;
        while let Ok((frame, arrival)) =
            self.pop_frame(|lanes| next_lane(lanes, true).filter(|class| is_older(lanes, class)), turn.now)
        {
            for record in records(&frame) {
                turn.effects.batch.work.add(WORK_SESSION_COPY);
                self.outbox.hold_at(position, &record, arrival);
                position += 1;
            }
        }
    }

    /// Sends the messages in the lanes, oldest first. Returns true if some are left.
    fn send_lanes(&mut self, turn: &mut TurnOutput<'_>) -> bool {
        loop {
            let takes_reliable = self.outbox.has_capacity(&self.options) && !self.outbox.has_backlog();
            let choose = |lanes: &SessionLanes| {
                let class = next_lane(lanes, takes_reliable)?;
                // A pending note may carry an earlier message of the same publisher, from the session store.
                let is_due = turn.has_capacity() && (self.store.attached.is_none() || !self.handle().has_notes());
                if is_due { Some(class) } else { None }
            };
            let (frame, arrival) = match self.pop_frame(choose, turn.now) {
                Ok(popped) => popped,
                Err(has_queued_frames) => return has_queued_frames,
            };
            for record in records(&frame) {
                let is_behind = arrival.class.is_reliable() && self.outbox.has_backlog();
                if is_behind || (record.qos != Qos::Zero && !self.outbox.has_capacity(&self.options)) {
                    self.outbox.hold(&record, arrival);
                } else {
                    self.send_live(&record, arrival, turn);
                }
            }
        }
    }

    /// Removes the first frame of the lane that `choose` returns.
    ///
    /// # Errors
    /// Fails if no frame was removed. The error is true if the lanes still have frames.
    pub(super) fn pop_frame(
        &self,
        choose: impl Fn(&SessionLanes) -> Option<Class>,
        now: Time,
    ) -> Result<(QueuedFrame, Arrival), bool> {
        let mut drops = Drops::new();
        let popped = self.handle().inbox().with(|lanes| {
            // A chosen lane yields no frame if all its frames have expired. The choice is then repeated.
            let mut popped = None;
            while popped.is_none()
                && let Some(class) = choose(lanes)
            {
                popped = lanes.pop_frame(class, now, &mut drops).map(|frame| (class, frame));
            }
            lanes.charge_memory();
            popped.ok_or_else(|| !lanes.is_empty())
        });
        self.count_drops(&mut drops);
        let (class, frame) = popped?;
        let arrival = Arrival { class, at: frame.queued_at, age_ms: 0, entry: None };
        Ok((frame, arrival))
    }

    #[inline]
    fn send_live(&mut self, record: &Record<'_>, arrival: Arrival, turn: &mut TurnOutput<'_>) {
        if self.withholds_forgery(record.name) || self.skips_second_copy(record, arrival) {
            if let Some(entry) = arrival.entry {
                self.outbox.give_up(entry, record.qos);
            }
            return;
        }
        self.send(record, arrival, turn);
    }

    /// Returns true if the client has had a message, or will get it, as its [other copy](super::overtaken).
    #[inline]
    fn skips_second_copy(&mut self, record: &Record<'_>, arrival: Arrival) -> bool {
        if let Some(entry) = arrival.entry {
            let fate = self.overtaken.check_queued(record.name, entry.id, entry.is_retained);
            if fate == Fate::Late {
                self.count_lost(arrival.class, DropReason::Late, 1);
            }
            return fate != Fate::Deliver;
        }
        if !record.is_early || self.store.attached.is_none() {
            return false;
        }
        let Some(mark) = mark_of(record.headers) else { return false };
        !self.overtaken.admit_live(record.name, mark.id, Facts::read(record.headers).retain)
    }

    #[inline]
    fn send(&mut self, record: &Record<'_>, arrival: Arrival, turn: &mut TurnOutput<'_>) {
        turn.effects.batch.work.add(WORK_SESSION_COPY);
        turn.effects.batch.work.add_bytes(record.bytes());
        match self.outbox.send(record, arrival, &self.options, turn.now, &mut turn.effects.replies) {
            Ok(()) => {
                *arrival.class.of_mut(&mut turn.written) += 1;
                turn.delivered.add(Volume::of(record.payload));
            }
            Err(reason) => self.count_lost(arrival.class, reason, 1),
        }
    }

    /// Frees the memory of lanes that the client does not drain, and disconnects a client that stays stuck.
    fn check_slow_client(&mut self, has_queued_frames: bool, now: Time) -> Result<(), MqttEnd> {
        if self.next_lane_check.take_if(|time| *time <= now).is_some() {
            let mut drops = Drops::new();
            let is_stuck = self.handle().inbox().with(|lanes| {
                lanes.shed(now, &mut drops);
                // A stuck session loses messages until the next check. So it is marked early, to make its queue groups
                // prefer their other members.
                self.handle().set_parked(lanes.is_stuck(now.plus_millis(2 * POLL_INTERVAL_MS)));
                lanes.is_stuck(now)
            });
            self.count_drops(&mut drops);
            if is_stuck {
                return Err(MqttEnd::NotReading);
            }
        }
        if has_queued_frames {
            self.next_lane_check.get_or_insert(now.plus_millis(POLL_INTERVAL_MS));
        }
        Ok(())
    }
}

/// Returns the lane with the frame that has arrived first.
pub(super) fn next_lane(lanes: &SessionLanes, takes_reliable: bool) -> Option<Class> {
    lanes.first_arrived(Class::ALL.into_iter().filter(|class| takes_reliable || !class.is_reliable()))
}

pub(super) fn records(frame: &QueuedFrame) -> impl Iterator<Item = Record<'_>> {
    let mut rest = &frame.bytes[..];
    std::iter::from_fn(move || Record::take(&mut rest, frame.tail.as_deref().unwrap_or_default()))
}

/// Returns true if the rules in force let the client read a name. Otherwise the message is counted as withheld.
fn may_read(identity: &Identity, name: &[u8]) -> bool {
    let Some(tenant) = identity.tenant() else { return false };
    let Ok(name) = RawName::parse(name) else {
        tenant.counters().class(Class::Bulk).dropped(DropReason::Malformed, 1);
        return false;
    };
    let checked = tenant.section().check_delivery(&identity.principal, name);
    if let Err(reason) = checked {
        tenant.counters().withhold(reason, 1);
        return false;
    }
    true
}
