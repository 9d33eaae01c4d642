//! Keeps an MQTT session's subscriptions registered in two places: in the routing table, for live messages, and in the
//! broker's store of persistent sessions.

use glocal_core::limits::MQTT_FILTERS_MAX;
use glocal_core::mqtt::share::ShareId;
use glocal_core::mqtt::stored::{NewSubscription, Request, StoreState, Subscription};
use glocal_core::name::RawFilter;
use glocal_core::time::Time;
use glocal_wire::mqtt::Options;
use glocal_wire::mqtt::names::map_filter;

use super::share::group_of;
use super::state::State;
use super::subscribe::SENDER_LEVEL;
use super::widen::is_covered;
use crate::limits::{MQTT_NARROWED_MAX, MQTT_NARROWED_PACKET_MAX, WORK_SUBSCRIPTION};
use crate::session::client::Effects;

impl State {
    /// Acknowledges a `SUBSCRIBE` or `UNSUBSCRIBE` whose commands have taken effect. Returns false while the store's
    /// response is pending.
    pub(super) fn answer_deferred(&mut self, now: Time, effects: &mut Effects) -> bool {
        let Some(answer) = &mut self.deferred else { return true };
        if !std::mem::replace(&mut answer.is_registered, true) {
            self.register_deferred(now);
        }
        match self.store.attached.as_ref().filter(|attached| attached.changes > 0) {
            Some(attached) => effects.wait(attached.deadline()),
            None => self.write_deferred(effects),
        }
        self.deferred.is_none()
    }

    /// Sends the subscription changes of the current packet to the store.
    fn register_deferred(&mut self, now: Time) {
        let has_store = matches!(self.store.state, StoreState::Open | StoreState::Opening);
        let added = self.deferred.as_ref().map_or(0, |answer| answer.added.len());
        // A session that has subscribed without the store cannot join it later.
        let is_first = self.store.attached.is_none() && (1..=added).contains(&self.subscriptions.len());
        if has_store && is_first && !self.options.is_persistent() {
            self.attach(true, now);
        }
        let (Some(answer), Some(attached)) = (&self.deferred, &self.store.attached) else { return };
        let request = if answer.is_subscribe {
            let added = answer.added.iter().filter(|(sid, (_, text))| self.subscriptions.get(text) == Some(sid));
            let stored = |(sid, (_, text)): (&u32, &(usize, Box<str>))| {
                let subscription = self.stored_subscription(text, *sid)?;
                Some(NewSubscription { subscription, needs_retained: answer.need_retained.contains(sid) })
            };
            Request::Subscribe(attached.attachment, added.filter_map(stored).collect())
        } else {
            Request::Unsubscribe { attachment: attached.attachment, texts: answer.removed.clone() }
        };
        self.change_stored(request, now);
    }

    /// Gives the store the filters of a subscription that the rules have widened.
    pub(super) fn register_widened(&mut self, text: &str, sid: u32, now: Time) {
        let Some(attachment) = self.store.attached.as_ref().map(|attached| attached.attachment) else { return };
        let Some(subscription) = self.stored_subscription(text, sid) else { return };
        let widened = NewSubscription { subscription, needs_retained: false };
        self.change_stored(Request::Subscribe(attachment, vec![widened]), now);
    }

    fn change_stored(&mut self, request: Request, now: Time) {
        if let Some(attached) = &mut self.store.attached {
            attached.send_request(request, now);
            attached.changes += 1;
        }
    }

    /// Returns a subscription in the store's form.
    fn stored_subscription(&self, text: &str, sid: u32) -> Option<Subscription> {
        let (tag, filters) = self.tags.get(&sid)?;
        let mapped = map_filter(text.strip_prefix(SENDER_LEVEL).unwrap_or(text)).ok()?;
        let filters = match mapped.group {
            None => filters[..].into(),
            Some(name) if tag.has_stored_jobs => {
                let share = ShareId::of(&group_of(name, mapped.filters.last()?));
                let prefixed = |filter: &RawFilter| RawFilter::parse(share.prefixed(filter.as_str()).as_bytes()).ok();
                filters.iter().filter_map(prefixed).collect()
            }
            Some(_) => Box::default(),
        };
        let wants_sender = text.starts_with(SENDER_LEVEL);
        Some(Subscription { text: text.into(), filters, options: tag.options.to_byte(), id: tag.id, wants_sender })
    }

    /// Handles the store's response to a change. `refused` lists the subscriptions for which the store had no capacity.
    pub(super) fn on_registered(&mut self, refused: &[Box<str>], effects: &mut Effects) {
        for sid in refused.iter().filter_map(|text| self.subscriptions.get(text).copied()).collect::<Vec<_>>() {
            self.on_refused(sid, true, effects);
        }
        // The acknowledgement must precede the retained messages, which may be among the next events.
        let is_answered = self.store.attached.as_ref().is_some_and(|attached| attached.changes == 0);
        if is_answered && self.deferred.as_ref().is_some_and(|answer| answer.is_registered) {
            self.write_deferred(effects);
        }
    }

    /// Adds the next batch of a resumed session's subscriptions to the routing table.
    ///
    /// A subscription that the rules no longer allow stays in the store, which checks each of its messages.
    pub(super) fn restore_subscriptions(&mut self, now: Time, effects: &mut Effects) {
        self.narrowing_capacity = MQTT_NARROWED_PACKET_MAX;
        for _ in 0..MQTT_FILTERS_MAX {
            // One topic filter has up to two subject filters, and each may need the largest number of parts.
            if self.narrowing_capacity <= 2 * MQTT_NARROWED_MAX {
                return;
            }
            let Some(Subscription { text, filters, options, id, .. }) = self.store.unrestored.pop() else { return };
            effects.batch.work.add(WORK_SUBSCRIPTION);
            let mapped = map_filter(text.strip_prefix(SENDER_LEVEL).unwrap_or(&text)).ok();
            if let Some((mapped, options)) = mapped.zip(Options::from_byte(options))
                && !self.subscriptions.contains_key(&text)
                && let Ok((sid, _)) = self.subscribe(&text, &mapped, options, id, now, effects)
                && let Some(allowed) = self.stored_subscription(&text, sid)
                && allowed.filters.iter().any(|part| !is_covered(part, &filters))
            {
                self.register_widened(&text, sid, now);
            }
        }
    }
}
