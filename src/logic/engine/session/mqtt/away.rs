//! Runs an MQTT session after its connection has closed. It publishes the will, and ends the session in memory.
//!
//! A persistent session stays *parked* while its will is delayed, or while its client may retransmit. Its messages wait
//! in the store, so it drops and counts the live copies that it gets, and never makes a publisher wait.

use glocal_core::count::Drop as DropReason;
use glocal_core::queue::sched::Drops;
use glocal_core::time::Time;

use super::end::DisconnectKind;
use super::outbox::Outbox;
use super::output::{next_lane, records};
use super::state::{Phase, State};
use crate::driver::Command;
use crate::limits::WORK_SESSION_COPY;
use crate::session::client::Effects;

impl State {
    /// Detaches the session from its connection. Further calls can only hasten the session's end.
    pub(super) fn detach_connection(&mut self, disconnect_kind: DisconnectKind, now: Time) {
        let since = if let Phase::Away { since, .. } = self.phase { Some(since) } else { None };
        if since.is_none() {
            self.handle().set_parked(true);
            self.abandon_publish();
            self.answers.orphan();
            self.leave_store(now);
            self.outbox.rewind();
            if self.handover.is_some() {
                self.handover = Some(Box::default());
            }
            self.aliases.clear();
            self.paid_filters = 0;
            self.next_lane_check = None;
        }
        if disconnect_kind == DisconnectKind::Banned && self.will.take().is_some() {
            self.abandon_publish();
        }
        self.will_progress.is_shutting_down |= disconnect_kind == DisconnectKind::Shutdown;
        // A client that never got its `CONNACK` has not learnt that its session is new, so that session is discarded.
        let is_unknown_to_client = matches!(&self.phase, Phase::Greeting(greeting) if !greeting.is_present);
        self.is_discarded |= disconnect_kind != DisconnectKind::Lost || is_unknown_to_client;
        self.phase = Phase::Away { since: since.unwrap_or(now), retries_at: Some(Time::IMMEDIATELY) };
    }

    fn abandon_publish(&mut self) {
        self.client.abandon();
        self.client.done();
    }

    /// Returns true if the session outlives its connection.
    pub(super) const fn is_kept(&self) -> bool {
        self.options.is_persistent() && !self.is_discarded
    }

    /// Returns true if a new connection may resume the session now.
    pub(super) fn may_resume(&self, now: Time) -> bool {
        // Until its first turn, the session may have unread refusals, or a response for the old connection.
        let Phase::Away { since, retries_at: None } = self.phase else { return false };
        self.is_kept() && now < self.next_deadline(since)
    }

    /// Returns the earlier of the times at which the will is due and the session expires.
    pub(super) fn next_deadline(&self, since: Time) -> Time {
        let seconds = match self.will.as_ref() {
            Some(will) => will.delay_seconds.min(self.options.expiry_seconds),
            None => self.options.expiry_seconds,
        };
        since.plus_millis(u64::from(seconds) * 1_000)
    }

    /// Does one turn of work. Returns true if the session has ended.
    pub(super) fn work_away(&mut self, now: Time, effects: &mut Effects) -> bool {
        let Phase::Away { since, .. } = self.phase else { return false };
        // The error is ignored, because there is no connection left to close. An error that ends the session has set
        // `is_discarded`.
        let _ = self.settle(now, effects);
        self.deferred = None;
        let has_handed_on = self.hand_on_held(now, effects);
        if has_handed_on {
            self.empty_lanes(now, effects);
        }

        let retries_at = self.advance_will(since, has_handed_on, now, effects);
        self.phase = Phase::Away { since, retries_at };
        let has_ended = retries_at.is_none() && self.is_deadline_due(since, now);
        if has_ended {
            self.save_unacknowledged(now);
            self.confirm_takeover(now, effects);
        }
        // The will must be in all lanes before another connection can have the client id.
        effects.flush(&self.identity.shared, now);
        if has_ended {
            self.finish(effects);
        }
        self.charge_memory();
        has_ended
    }

    /// Returns true if the will must be published or the session must end.
    fn is_deadline_due(&self, since: Time, now: Time) -> bool {
        self.is_discarded || now >= self.next_deadline(since)
    }

    /// Publishes the will if it is due. Returns the time of the next turn while the session must neither end nor be
    /// resumed, and otherwise `None`.
    fn advance_will(&mut self, since: Time, has_handed_on: bool, now: Time, effects: &mut Effects) -> Option<Time> {
        let mut retries_at =
            if self.is_deadline_due(since, now) { self.publish_will(since, now, effects) } else { None };
        if retries_at.is_none() {
            retries_at = self.await_will(now, effects);
        }
        if !has_handed_on || self.has_queued_shares() {
            retries_at = Some(Time::IMMEDIATELY);
        }
        self.end_stored_will(now);

        // The client's next connection must not overtake a message that is passing through the session store.
        if retries_at.is_none() && self.is_deadline_due(since, now) {
            retries_at = self.store.via_store.ends_at();
        }
        retries_at
    }

    /// Hands on or drops the messages in the lanes.
    fn empty_lanes(&mut self, now: Time, effects: &mut Effects) {
        let reason = if self.is_kept() { DropReason::Parked } else { DropReason::Gone };
        while !effects.batch.work.is_spent()
            && let Ok((frame, arrival)) = self.pop_frame(|lanes| next_lane(lanes, true), now)
        {
            for record in records(&frame) {
                effects.batch.work.add(WORK_SESSION_COPY);
                effects.batch.work.add_bytes(record.bytes());
                if !self.hand_on(&record, arrival, now, effects) {
                    self.count_lost(arrival.class, reason, 1);
                }
            }
        }
    }

    fn finish(&mut self, effects: &mut Effects) {
        let mut drops = Drops::new();
        self.handle().inbox().close();
        self.handle().inbox().with(|lanes| lanes.clear_classes(&mut drops));
        self.count_drops(&mut drops);
        while let Some(held) = self.outbox.take_held() {
            self.count_lost(held.arrival.class, DropReason::Gone, 1);
        }
        self.outbox = Outbox::default();
        self.registration = None;
        effects.commands.push(Command::CloseSession { session: self.identity.id });
    }
}
