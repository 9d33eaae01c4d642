//! Maps MQTT shared subscriptions to queue groups, and passes a leaving member's undelivered messages on to another
//! member.
//!
//! A member passes on its live copies when its session ends. The store does the same with the jobs of a persistent
//! member. A QoS 2 delivery that has begun is never passed on (MQTT 5, section 4.8.2).

use glocal_core::count::Drop as DropReason;
use glocal_core::hash::fnv1a;
use glocal_core::limits::QUEUE_GROUP_BYTES_MAX;
use glocal_core::mqtt::expiry::renewed_seconds;
use glocal_core::name::{Class, QueueGroup, RawName};
use glocal_core::sender;
use glocal_core::time::Time;
use glocal_wire::mqtt::headers::{Facts, with_expiry};
use glocal_wire::mqtt::names::has_dollar;

use super::outbox::Arrival;
use super::state::State;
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
    /// Passes the unacknowledged and queued messages of a closing session to other members. Returns false if another
    /// turn is needed.
    pub(super) fn hand_on_held(&mut self, now: Time, effects: &mut Effects) -> bool {
        let Some(mut position) = self.handover.as_ref().map(|leaving| leaving.position) else { return true };
        while position < self.outbox.len() && !effects.batch.work.is_spent() {
            effects.batch.work.add(WORK_SESSION_COPY);
            let held = self.outbox.movable(position).and_then(|held| Some((held.record()?, held.arrival)));
            if let Some((record, arrival)) = held
                && self.hand_on(&record, arrival, now, effects)
            {
                self.outbox.remove_moved(position);
            } else {
                position += 1;
            }
        }
        if let Some(leaving) = &mut self.handover {
            leaving.position = position;
        }
        position >= self.outbox.len()
    }

    /// Returns true if the lanes may still have messages to hand on.
    pub(super) fn has_queued_shares(&self) -> bool {
        let has_frames = |class| self.handle().inbox().with(|lanes| lanes.oldest_queued_at(class).is_some());
        self.handover.is_some() && [Class::Ctrl, Class::Bulk].into_iter().any(has_frames)
    }

    /// Passes a message of a shared subscription to another member, or counts it as expired. Returns false if it does
    /// neither.
    pub(super) fn hand_on(&self, record: &Record<'_>, arrival: Arrival, now: Time, effects: &mut Effects) -> bool {
        let (Some(share), Some(leaving)) = (record.share, &self.handover) else { return false };
        let mut headers = if share.has_sender { None } else { sender::without(record.headers) };
        if let Some(seconds) = Facts::read(record.headers).expiry {
            let left = u32::try_from(renewed_seconds(seconds.into(), arrival.age_ms_at(now))).unwrap_or(seconds);
            if left == 0 {
                self.count_lost(arrival.class, DropReason::Aged, 1);
                return true;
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
        device.hand_on(job, leaving.turn.value(), now, &mut effects.batch)
    }
}
