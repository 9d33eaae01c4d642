//! `SUBSCRIBE` and `UNSUBSCRIBE`. Each is answered when it has taken effect.
//!
//! A filter has two subscription numbers, an even one and the next, because `a/#` needs two filters of names.

use glocal_core::deny::{Access, Deny};
use glocal_core::limits::WORK_SUBSCRIPTION;
use glocal_core::sender::SENDER_PREFIX;
use glocal_core::time::Time;
use glocal_wire::mqtt::names::{Mapped, has_dollar, map_filter};
use glocal_wire::mqtt::{Code, Filters, MqttError, Options, encode};

use super::end::{MqttEnd, code_of, for_subscribe};
use super::message::Untranslated;
use super::reading::Job;
use super::share::group_of;
use super::state::{Deferred, State};
use crate::driver::Command;
use crate::message::record::Tag;
use crate::session::client::Effects;

/// Form of [`SENDER_PREFIX`] in a filter of MQTT.
pub(super) const SENDER_LEVEL: &str = "$SENDER/";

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
        for (text, mut options) in filters {
            if self.peer.is_bridge {
                options = Options { no_local: true, retain_as_published: true, ..options };
            }
            let added = match map_filter(text.strip_prefix(SENDER_LEVEL).unwrap_or(text)).map_err(Untranslated::from) {
                Ok(Mapped { group: Some(_), .. }) if options.no_local && !self.peer.is_bridge => {
                    return Err(MqttError::Violation("a shared subscription has No Local").into());
                }
                Ok(mapped) => self.subscribe(text, &mapped, options, subscription_id.unwrap_or(0), now, effects),
                Err(Untranslated::Denied(reason)) => Err(reason),
                Err(Untranslated::Broken(error)) => return Err(error.into()),
            };
            match added {
                Ok((sid, job)) => {
                    answer.jobs.extend(job.map(|job| (sid, job)));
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

    /// Adds or replaces a subscription, and returns its first number, and the job for its retained messages.
    pub(super) fn subscribe(
        &mut self,
        text: &str,
        mapped: &Mapped<'_>,
        options: Options,
        id: u32,
        now: Time,
        effects: &mut Effects,
    ) -> Result<(u32, Option<Job>), Deny> {
        let tag = Tag { options, id, has_dollar: mapped.filters.iter().any(|filter| has_dollar(filter)) };
        // The number 0 belongs to the session's own name.
        self.last_sid = self.last_sid.wrapping_add(2).max(2);
        let sid = self.last_sid;
        let (filter, parent) = mapped.filters.split_last().ok_or(Deny::NoDestination)?;
        let group = mapped.group.map(|name| group_of(name, filter));
        let group = group.as_deref();
        if group.is_some() {
            self.leaving.get_or_insert_default();
        }
        let prefix = if text.starts_with(SENDER_LEVEL) { SENDER_PREFIX } else { "" };
        let mut add = |filter: &[u8], sid| {
            let filter = [prefix.as_bytes(), filter].concat();
            self.client.subscribe(&self.identity, &filter, group, sid, &tag.encode(), false, effects)
        };
        add(filter, sid)?;
        // A rule about `a.>` decides about `a/#`. The name `a` is added only if it is allowed, too.
        let parent = parent.first().filter(|parent| add(parent, sid + 1).is_ok());
        let permitted: Vec<_> =
            parent.into_iter().chain([filter]).map(|filter| String::from_utf8_lossy(filter)).collect();

        // The old subscription ends last, so that no message is missed.
        self.tags.insert(sid, (tag, parent.is_some()));
        let old = self.subscriptions.insert(text.into(), sid);
        if let Some(old) = old {
            self.end_subscription(old, effects);
        }
        let wants_retained = tag.options.retain_handling == 0 || (tag.options.retain_handling == 1 && old.is_none());
        let has_job = wants_retained && mapped.group.is_none() && self.client.tenant().section().streams.is_some();
        Ok((sid, has_job.then(|| Job::new(text, sid, permitted.join(" "), tag, now))))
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
        self.tags.remove(&first);
        let session = self.identity.id;
        effects.commands.extend([first, first + 1].map(|sid| Command::Unsubscribe { session, sid, max: None }));
    }

    /// Handles a subscription that the control half has refused or ended.
    pub(super) fn on_refused(&mut self, sid: u32, is_limit: bool, effects: &mut Effects) {
        let first = sid & !1;
        let (code, text) = if is_limit {
            (Code::QuotaExceeded, "no room for a subscription: use fewer, or allow the tenant more memory")
        } else {
            (Code::NotAuthorized, "the tenant's rules no longer allow a subscription of this session")
        };
        let Some(answer) = self.deferred.as_mut().filter(|answer| answer.added.contains_key(&first)) else {
            // MQTT cannot end one subscription. Without a session, the client subscribes again and learns of the refusal.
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

    /// Appends the answer whose commands have taken effect.
    pub(super) fn write_deferred(&mut self, effects: &mut Effects) {
        let Some(answer) = self.deferred.take() else { return };
        let Deferred { is_subscribe, id, codes, problem, jobs, has_values, .. } = *answer;
        if !has_values || self.store.attached.is_none() {
            for job in jobs.into_values() {
                self.reading.add(job, &self.subscriptions);
            }
        }
        if is_subscribe {
            let problem = self.peer.problem(&problem, codes.len());
            encode::suback(&mut effects.replies, self.peer.version, id, &codes, problem.bytes());
        } else {
            encode::unsuback(&mut effects.replies, self.peer.version, id, &codes);
        }
    }
}
