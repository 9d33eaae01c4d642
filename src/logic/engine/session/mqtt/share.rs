//! Maps MQTT shared subscriptions to queue groups, and passes a leaving member's undelivered messages on to another
//! member.
//!
//! A member passes on its messages when its connection closes, and again when its session ends. A persistent session
//! keeps the messages that no connected member accepts. A QoS 2 delivery that has begun is never passed on (MQTT 5,
//! section 4.8.2).

use glocal_core::count::Drop as DropReason;
use glocal_core::hash::fnv1a;
use glocal_core::limits::{PUBLISHER_WAIT_MS_MAX, QUEUE_GROUP_BYTES_MAX};
use glocal_core::mqtt::expiry::renewed_seconds;
use glocal_core::name::{Class, QueueGroup, RawName};
use glocal_core::sender;
use glocal_core::time::Time;
use glocal_wire::mqtt::headers::{Facts, with_expiry};
use glocal_wire::mqtt::names::has_dollar;

use super::outbox::Arrival;
use super::state::{Phase, State};
use crate::deliver::device::{Device, Job, anonymous_sender};
use crate::limits::WORK_SESSION_COPY;
use crate::message::record::Record;
use crate::session::client::Effects;

/// Returns the queue group of a shared subscription: `<name>/<filter>` if the filter has wildcards. If that is too
/// long, a hash replaces the filter, and the name is truncated as far as needed.
///
/// Filters without wildcards never overlap, so their group is the share's name alone, with the prefix `%24` if the
/// topic begins with `$`. Clients of other protocols know it by that name.
pub(super) fn group_of(name: &str, filter: &[u8]) -> String {
    /// Size of a slash and a hash.
    const HASH_BYTES: usize = 17;
    if !filter.split(|byte| *byte == b'.').any(|token| matches!(token, b"*" | b">")) {
        return if has_dollar(filter) { format!("%24{name}") } else { name.to_owned() };
    }
    let group = format!("{name}/{}", String::from_utf8_lossy(filter));
    if group.len() <= QUEUE_GROUP_BYTES_MAX {
        return group;
    }
    let start = (0..=QUEUE_GROUP_BYTES_MAX - HASH_BYTES).rev().find_map(|end| name.get(..end)).unwrap_or_default();
    format!("{start}/{:016x}", fnv1a(group.bytes()))
}

impl State {
    /// Passes the unacknowledged and queued messages of a disconnected session to other members. Returns false if
    /// another turn is needed.
    pub(super) fn hand_on_held(&mut self, since: Time, now: Time, effects: &mut Effects) -> bool {
        let Some(leaving) = &self.handover else { return true };
        let is_closing = !self.is_kept() || now >= since.plus_millis(u64::from(self.options.expiry_seconds) * 1_000);
        // A session that begins to close offers all its messages again, because more members qualify then.
        let mut position = if is_closing == leaving.is_closing { leaving.position } else { 0 };
        while position < self.outbox.len() && !effects.batch.work.is_spent() {
            effects.batch.work.add(WORK_SESSION_COPY);
            let held = self.outbox.movable(position).and_then(|held| Some((held.record()?, held.arrival)));
            if let Some((record, arrival)) = held
                && self.hand_on(&record, arrival, is_closing, now, effects)
            {
                self.outbox.remove_moved(position);
            } else {
                position += 1;
            }
        }
        let is_done = position >= self.outbox.len();
        if let Some(leaving) = &mut self.handover {
            // Messages that the parked session gets later stay with it.
            leaving.position = if is_done { usize::MAX } else { position };
            leaving.is_closing = is_closing;
        }
        is_done
    }

    /// Hands on a message from the lanes. Returns false if it stays with the session.
    pub(super) fn hand_on_queued(
        &self,
        record: &Record<'_>,
        arrival: Arrival,
        now: Time,
        effects: &mut Effects,
    ) -> bool {
        let Some(is_closing) = self.handover.as_ref().map(|leaving| leaving.is_closing) else { return false };
        (is_closing || self.was_for_connection(arrival.at)) && self.hand_on(record, arrival, is_closing, now, effects)
    }

    /// Returns true if the lanes may still have messages to hand on.
    pub(super) fn has_queued_shares(&self) -> bool {
        let oldest = || {
            self.handle().inbox().with(|lanes| [Class::Ctrl, Class::Bulk].map(|class| lanes.oldest_queued_at(class)))
        };
        self.handover.is_some() && oldest().into_iter().flatten().any(|at| self.was_for_connection(at))
    }

    /// Returns true if a publisher that queued a message at time `at` may have assumed that the member was connected.
    fn was_for_connection(&self, at: Time) -> bool {
        matches!(self.phase, Phase::Away { since, .. } if at <= since.plus_millis(PUBLISHER_WAIT_MS_MAX))
    }

    /// Passes a message of a shared subscription to another member. Returns true on success. For an expired message it
    /// returns `is_closing`, because the message is dropped only if the session ends.
    fn hand_on(
        &self,
        record: &Record<'_>,
        arrival: Arrival,
        is_closing: bool,
        now: Time,
        effects: &mut Effects,
    ) -> bool {
        let (Some(share), Some(leaving)) = (record.share, &self.handover) else { return false };
        let mut headers = if share.has_sender { None } else { sender::without(record.headers) };
        if let Some(seconds) = Facts::read(record.headers).expiry {
            let left = u32::try_from(renewed_seconds(seconds.into(), arrival.age_ms_at(now))).unwrap_or(seconds);
            if left == 0 {
                // The client of a persistent session may already have the message, and may still acknowledge it.
                if is_closing {
                    self.count_lost(arrival.class, DropReason::Aged, 1);
                }
                return is_closing;
            }
            if left < seconds {
                headers = Some(with_expiry(headers.as_deref().unwrap_or(record.headers), left));
            }
        }
        let group = std::str::from_utf8(share.group).ok().and_then(|group| QueueGroup::parse(group).ok());
        let (Some(group), Ok(name)) = (group, RawName::parse(record.name)) else { return false };
        let Record { reply, payload, .. } = *record;
        let headers = headers.as_deref().unwrap_or(record.headers);
        let job = Job { group: &group, class: arrival.class, name, reply, headers, payload, ttl_ms: None };
        let sender = leaving.sender.get_or_init(|| anonymous_sender(&self.identity.shared, self.handle()));
        leaving.turn.add(1);
        let device = Device { sender, ..self.client.device(&self.identity) };
        device.hand_on(job, leaving.turn.value(), is_closing, now, &mut effects.batch)
    }
}
