//! Handles the MQTT packets `SUBSCRIBE` and `UNSUBSCRIBE`. Each is acknowledged when it has taken effect.
//!
//! One MQTT topic filter maps to several subject filters with consecutive subscription numbers, see
//! [`SIDS_PER_FILTER`].

use std::sync::Arc;

use glocal_core::deny::{Access, Deny};
use glocal_core::mqtt::share::ShareId;
use glocal_core::name::RawFilter;
use glocal_core::sender::SENDER_PREFIX;
use glocal_core::time::Time;
use glocal_wire::mqtt::names::{Mapped, has_dollar, map_filter};
use glocal_wire::mqtt::{Code, Filters, MqttError, Options, Qos, encode};

use super::end::{MqttEnd, code_of, for_subscribe};
use super::message::Untranslated;
use super::narrow::parts_of;
use super::share::group_of;
use super::site_states::{self, SiteStates};
use super::state::{Deferred, State};
use crate::driver::Command;
use crate::limits::{MQTT_NARROWED_PACKET_MAX, WORK_OPERATION, WORK_SUBSCRIPTION};
use crate::message::record::{SIDS_PER_FILTER, Tag};
use crate::session::client::Effects;

/// Form of [`SENDER_PREFIX`] in an MQTT topic filter.
pub(super) const SENDER_LEVEL: &str = "$SENDER/";

/// MQTT subscription whose subject filters are being added.
struct NewSubscription<'s> {
    /// Number of the first filter.
    sid: u32,
    tag: Tag,
    group: Option<&'s str>,
    /// [`SENDER_PREFIX`], or empty.
    prefix: &'s str,
    filters: Vec<RawFilter>,
}

impl State {
    /// Charges the filters of a packet to the rate limit of commands. Returns false if the session must wait.
    pub(super) fn pay_filters(&mut self, count: usize, now: Time, effects: &mut Effects) -> bool {
        while self.paid_filters < count {
            if !self.client.may_command(now, effects) {
                return false;
            }
            self.paid_filters += 1;
        }
        self.paid_filters = 0;
        effects.batch.work.add_many(count, WORK_SUBSCRIPTION);
        true
    }

    pub(super) fn on_subscribe(
        &mut self,
        id: u16,
        subscription_id: Option<u32>,
        filters: Filters<'_>,
        now: Time,
        effects: &mut Effects,
    ) -> Result<(), MqttEnd> {
        let mut answer = Deferred { is_subscribe: true, id, ..Deferred::default() };
        self.narrowing_capacity = MQTT_NARROWED_PACKET_MAX;
        for (text, mut options) in filters {
            if self.options.is_bridge {
                options = Options { no_local: true, retain_as_published: true, ..options };
            }
            let added = match map_filter(text.strip_prefix(SENDER_LEVEL).unwrap_or(text)).map_err(Untranslated::from) {
                Ok(Mapped { group: Some(_), .. }) if options.no_local && !self.options.is_bridge => {
                    return Err(MqttError::Violation("a shared subscription has No Local").into());
                }
                Ok(mapped) => self.subscribe(text, &mapped, options, subscription_id.unwrap_or(0), now, effects),
                Err(Untranslated::Denied(reason)) => Err(reason),
                Err(Untranslated::Broken(error)) => return Err(error.into()),
            };
            match added {
                Ok((sid, needs_retained)) => {
                    if needs_retained {
                        answer.need_retained.insert(sid);
                    }
                    answer.added.insert(sid, (answer.codes.len(), text.into()));
                    answer.codes.push(options.qos as u8);
                }
                Err(reason) => {
                    let problem = self.identity.refuse(Access::Read, text.as_bytes(), reason, now, effects);
                    if answer.problem.is_empty() {
                        answer.problem = problem;
                    }
                    answer.codes.push(for_subscribe(code_of(reason)) as u8);
                }
            }
        }
        self.deferred = Some(Box::new(answer));
        Ok(())
    }

    /// Adds or replaces a subscription. Returns its first number, and true if it needs the retained messages.
    pub(super) fn subscribe(
        &mut self,
        text: &str,
        mapped: &Mapped<'_>,
        options: Options,
        id: u32,
        now: Time,
        effects: &mut Effects,
    ) -> Result<(u32, bool), Deny> {
        let has_stored_jobs = mapped.group.is_some() && self.store.is_persistent && options.qos != Qos::Zero;
        let tag =
            Tag { options, id, has_dollar: mapped.filters.iter().any(|filter| has_dollar(filter)), has_stored_jobs };
        let filters = mapped.filters.iter().map(|filter| RawFilter::parse(filter)).collect::<Result<Vec<_>, _>>()?;
        let (filter, parent) = filters.split_last().ok_or(Deny::NoDestination)?;
        let group = mapped.group.map(|name| group_of(name, filter.as_str().as_bytes()));
        if group.is_some() && !has_stored_jobs {
            self.handover.get_or_insert_default();
        }
        let prefix = if text.starts_with(SENDER_LEVEL) { SENDER_PREFIX } else { "" };
        let sid = self.allocate_sid();
        let mut new = NewSubscription { sid, tag, group: group.as_deref(), prefix, filters: Vec::new() };
        // A deny rule for `a.>` refuses all of `a/#`. The parent subject `a` is added only if it is allowed as well.
        self.add_permitted(&mut new, filter, effects)?;
        if let Some(parent) = parent.first() {
            let _ = self.add_permitted(&mut new, parent, effects);
        }
        if new.filters.is_empty() {
            return Err(Deny::NotInAllowList);
        }
        // Filters with a leading wildcard come last: the store's search for retained messages uses the last one to hide
        // topics with `$`.
        new.filters.sort_unstable();
        new.filters.sort_by_key(|filter| matches!(filter.tokens().next(), Some("*" | ">")));
        let filters: Arc<[RawFilter]> = new.filters.into();

        // The old subscription is removed last, so that no message is missed.
        self.tags.insert(sid, (tag, filters));
        let old = self.subscriptions.insert(text.into(), sid);
        // Retain Handling 0 always sends retained messages, and 1 sends them only for a new subscription.
        let wants_retained = tag.options.retain_handling == 0 || (tag.options.retain_handling == 1 && old.is_none());
        if group.is_none() && site_states::may_match(filter) {
            self.follow_sites(sid, wants_retained, now, effects);
        }
        if let Some(old) = old {
            self.end_subscription(old, effects);
        }
        Ok((sid, wants_retained && group.is_none()))
    }

    /// Registers a subscription for the states of the tenant's sites.
    fn follow_sites(&mut self, sid: u32, wants_retained: bool, now: Time, effects: &mut Effects) {
        let states = self.site_states.get_or_insert_with(|| {
            let present = site_states::reachability(&self.identity.shared, self.client.tenant());
            effects.batch.work.add_many(present.len(), WORK_OPERATION);
            Box::new(SiteStates::new(present, now))
        });
        states.subscribe(sid, wants_retained);
    }

    /// Returns the first number for a new filter. The number 0 belongs to the subscription for takeover messages.
    fn allocate_sid(&mut self) -> u32 {
        loop {
            self.last_sid = self.last_sid.wrapping_add(SIDS_PER_FILTER);
            if self.last_sid != 0 && !self.tags.contains_key(&self.last_sid) {
                return self.last_sid;
            }
        }
    }

    /// Adds a subject filter. If the allow rules do not cover it, adds the parts that they do cover, which may be none.
    fn add_permitted(
        &mut self,
        new: &mut NewSubscription<'_>,
        filter: &RawFilter,
        effects: &mut Effects,
    ) -> Result<(), Deny> {
        match self.add_filter(new, filter, effects) {
            Err(Deny::NotInAllowList) => {}
            other => return other,
        }
        self.note_narrowed();
        let section = self.client.tenant().section();
        let parts = parts_of(filter, &section, &self.identity.principal, &mut self.narrowing_capacity)?;
        effects.batch.work.add_many(parts.len(), WORK_SUBSCRIPTION);
        for part in &parts {
            // A deny rule can cover a part.
            let _ = self.add_filter(new, part, effects);
        }
        Ok(())
    }

    fn add_filter(&self, new: &mut NewSubscription<'_>, filter: &RawFilter, effects: &mut Effects) -> Result<(), Deny> {
        let sid = new.sid + u32::try_from(new.filters.len()).map_err(|_| Deny::Limit)?;
        if let Some(group) = new.group.filter(|_| new.tag.has_stored_jobs) {
            // The store's form of the filter must be within the limits, too.
            RawFilter::parse(ShareId::of(group).prefixed(filter.as_str()).as_bytes())?;
        }
        let text = format!("{}{filter}", new.prefix);
        self.client.subscribe(&self.identity, text.as_bytes(), new.group, sid, &new.tag.encode(), false, effects)?;
        new.filters.push(filter.clone());
        Ok(())
    }

    pub(super) fn on_unsubscribe(&mut self, id: u16, filters: Filters<'_>, effects: &mut Effects) {
        let mut answer = Deferred { id, ..Deferred::default() };
        for (text, _) in filters {
            answer.removed.push(text.into());
            let sid = self.subscriptions.remove(text);
            if let Some(sid) = sid {
                self.end_subscription(sid, effects);
            }
            answer.codes.push(if sid.is_some() { Code::Success } else { Code::NoSubscriptionExisted } as u8);
        }
        self.deferred = Some(Box::new(answer));
    }

    fn end_subscription(&mut self, first: u32, effects: &mut Effects) {
        let Some((_, filters)) = self.tags.remove(&first) else { return };
        if let Some(states) = &mut self.site_states {
            states.unsubscribe(first);
        }
        self.site_states.take_if(|states| states.is_unused());
        let session = self.identity.id;
        let sids = (first..=u32::MAX).take(filters.len());
        effects.commands.extend(sids.map(|sid| Command::Unsubscribe { session, sid, max: None }));
    }

    /// Handles a subscription that the broker's control half has refused or revoked.
    pub(super) fn on_refused(&mut self, sid: u32, is_limit: bool, effects: &mut Effects) {
        let first = sid - sid % SIDS_PER_FILTER;
        let (code, text) = if is_limit {
            (Code::QuotaExceeded, "no room for a subscription: use fewer, or allow the tenant more memory")
        } else {
            (Code::NotAuthorized, "the tenant's rules no longer allow a subscription of this session")
        };
        let Some(answer) = self.deferred.as_mut().filter(|answer| answer.added.contains_key(&first)) else {
            // An MQTT server cannot cancel a single subscription. Once its session is discarded, the client subscribes
            // again and receives the refusal.
            return self.discard(MqttEnd::refused(code, text));
        };
        if let Some((position, filter)) = answer.added.get(&first) {
            if let Some(granted) = answer.codes.get_mut(*position) {
                *granted = code as u8;
            }
            if self.subscriptions.get(filter) == Some(&first) {
                self.subscriptions.remove(filter);
            }
        }
        text.clone_into(&mut answer.problem);
        self.end_subscription(first, effects);
    }

    /// Writes the deferred `SUBACK` or `UNSUBACK`, whose commands have taken effect.
    pub(super) fn write_deferred(&mut self, effects: &mut Effects) {
        let Some(answer) = self.deferred.take() else { return };
        let Deferred { is_subscribe, id, codes, problem, .. } = *answer;
        if is_subscribe {
            let problem = self.options.problem(&problem, codes.len());
            encode::suback(&mut effects.replies, self.options.version, id, &codes, problem.bytes());
        } else {
            encode::unsuback(&mut effects.replies, self.options.version, id, &codes);
        }
    }
}
