//! Widens a session's [narrowed](super::narrow) subscriptions when the tenant's rules allow more.
//!
//! The client knows only its own filter, such as `#`. Like Mosquitto, the broker therefore applies a new allow rule
//! without another `SUBSCRIBE`. It sends no retained messages for the new topics.

use glocal_core::limits::MQTT_FILTERS_MAX;
use glocal_core::name::{Filter, RawFilter};
use glocal_core::policy::Read;
use glocal_core::time::Time;
use glocal_wire::mqtt::names::{Mapped, map_filter};

use super::narrow::parts_of;
use super::state::{State, Widening};
use super::subscribe::SENDER_LEVEL;
use crate::limits::{MQTT_NARROWED_MAX, MQTT_NARROWED_PACKET_MAX, WORK_SUBSCRIPTION};
use crate::session::client::Effects;

/// Returns true if one of `filters` matches all names of `part`.
pub(super) fn is_covered(part: &RawFilter, filters: &[RawFilter]) -> bool {
    filters.iter().any(|filter| filter.covers(part))
}

impl State {
    /// Notes that the current rules allow a filter only in part.
    pub(super) fn note_narrowed(&mut self) {
        let policy_epoch = self.identity.shared.policy_epoch();
        self.widening.get_or_insert_with(|| Box::new(Widening { policy_epoch, unchecked: Vec::new() }));
    }

    /// Returns true if [`Self::widen_subscriptions`] has work. It waits for a `SUBSCRIBE` that is in progress.
    pub(super) fn is_widening_due(&self) -> bool {
        let Some(widening) = &self.widening else { return false };
        let has_work = !widening.unchecked.is_empty() || widening.policy_epoch != self.identity.shared.policy_epoch();
        has_work && self.deferred.is_none()
    }

    /// Compares the next batch of subscriptions with the rules, and replaces those that may get more.
    pub(super) fn widen_subscriptions(&mut self, now: Time, effects: &mut Effects) {
        if !self.is_widening_due() {
            return;
        }
        let policy_epoch = self.identity.shared.policy_epoch();
        if let Some(widening) = self.widening.as_mut().filter(|widening| widening.unchecked.is_empty()) {
            **widening = Widening { policy_epoch, unchecked: self.subscriptions.keys().cloned().collect() };
        }

        self.narrowing_capacity = MQTT_NARROWED_PACKET_MAX;
        for _ in 0..MQTT_FILTERS_MAX {
            // One topic filter has up to two subject filters, and each is narrowed twice.
            if self.narrowing_capacity <= 4 * MQTT_NARROWED_MAX || effects.batch.work.is_spent() {
                return;
            }
            let Some(text) = self.widening.as_mut().and_then(|widening| widening.unchecked.pop()) else { return };
            effects.batch.work.add(WORK_SUBSCRIPTION);
            self.widen(&text, now, effects);
        }
    }

    fn widen(&mut self, text: &str, now: Time, effects: &mut Effects) {
        let Some((tag, held)) = self.subscriptions.get(text).and_then(|sid| self.tags.get(sid)).cloned() else {
            return;
        };
        let Ok(mapped) = map_filter(text.strip_prefix(SENDER_LEVEL).unwrap_or(text)) else { return };
        // After a refusal, the old subscription stays.
        if self.may_get_more(&mapped, &held)
            && let Ok((sid, _)) = self.subscribe(text, &mapped, tag.options, tag.id, now, effects)
        {
            self.register_widened(text, sid, now);
        }
    }

    /// Returns true if the rules allow a part of a topic filter that the subject filters `held` do not match.
    fn may_get_more(&mut self, mapped: &Mapped<'_>, held: &[RawFilter]) -> bool {
        let section = self.client.tenant().section();
        let policy = self.identity.shared.policy();
        let principal = &self.identity.principal;
        let is_allowed = |part: &RawFilter| {
            let filter = Filter::qualify(principal.tenant(), part.as_str().as_bytes());
            filter.is_ok_and(|filter| policy.authorize(principal, Read(filter)).is_ok())
        };
        let filters = mapped.filters.iter().filter_map(|filter| RawFilter::parse(filter).ok());
        filters.filter(|filter| !is_covered(filter, held)).any(|filter| {
            let parts = parts_of(&filter, &section, principal, &mut self.narrowing_capacity).unwrap_or_default();
            is_allowed(&filter) || parts.iter().any(|part| !is_covered(part, held) && is_allowed(part))
        })
    }
}
