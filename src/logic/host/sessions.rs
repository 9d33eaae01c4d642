//! Applies the notices of the tenants' MQTT session stores, such as changed subscriptions, to the broker's routing.

use std::collections::BTreeSet;

use glocal_core::access::bundle::Store;
use glocal_core::keys::TenantKey;
use glocal_core::mqtt::stored::{Attachment, Event, Notice, StoreState};
use glocal_engine::driver::Command;

use crate::{Effect, Environment, Host, JobResult};

/// Changes of one session store's subscription filters (*interests*) that are not in the routing table yet.
#[derive(Default)]
pub(crate) struct Interests {
    commands: Vec<Command>,
    /// True while the control task applies earlier commands.
    is_applying: bool,
    /// Subscription acknowledgements that wait for the commands, because a client may publish as soon as it gets one.
    answers: Vec<(Attachment, Event)>,
    /// True if the store becomes open as soon as the routing table has its interests.
    opens: bool,
}

impl Interests {
    const fn are_in_force(&self) -> bool {
        self.commands.is_empty() && !self.is_applying
    }
}

impl<E: Environment> Host<E> {
    /// Marks the MQTT session stores that are not open yet as opening, so that publishers wait for them. Turns off
    /// those that this broker does not serve.
    pub(crate) fn review_session_stores(&mut self) {
        for tenant in self.shared.tenants().iter() {
            let key = tenant.key();
            let section = tenant.section();
            let store = self.store_in(&section);
            if store.is_none_or(|store| store.has_streams) {
                self.dormant.remove(&key);
            }
            let has_state = self.served.contains_key(&key) || self.dormant.contains(&key);
            if store.is_none() {
                tenant.set_session_store(StoreState::Off);
            } else if !has_state && tenant.session_store() != StoreState::Open {
                tenant.set_session_store(StoreState::Opening);
            }
        }
    }

    /// Ends the wait for the stores without rows. A home counts as open, because it has no sessions to load. A store
    /// without streams stays off, so that it costs nothing.
    pub(crate) fn settle_empty_session_stores(&mut self, stored: &[TenantKey]) {
        let tenants = self.shared.tenants();
        let mut opened = BTreeSet::new();
        for tenant in tenants.iter().filter(|tenant| tenant.session_store() == StoreState::Opening) {
            let key = tenant.key();
            if self.served.contains_key(&key) || stored.binary_search(&key).is_ok() {
                continue;
            }
            match self.store_in(&tenant.section()) {
                Some(Store { site: None, .. }) => {
                    tenant.set_session_store(StoreState::Open);
                    opened.insert(tenant.id());
                }
                Some(Store { has_streams: false, .. }) => {
                    tenant.set_session_store(StoreState::Off);
                    self.dormant.insert(key);
                }
                _ => {}
            }
        }
        if !opened.is_empty() {
            self.shared.wake_devices(|tenant| opened.contains(tenant));
        }
    }

    /// Carries out a notice. [`Self::apply_interests`] must follow.
    pub(crate) fn on_notice(&mut self, key: TenantKey, notice: Notice) {
        let shared = &self.shared;
        let tenants = shared.tenants();
        let Some(tenant) = tenants.by_key(key) else { return };
        match (notice, self.served.get_mut(&key)) {
            (Notice::Event(attachment, event @ Event::Subscribed(_)), Some(served))
                if !served.interests.are_in_force() =>
            {
                served.interests.answers.push((attachment, event));
            }
            (Notice::Event(attachment, event), _) => shared.notify_device(attachment, event),
            (Notice::Dropped { class, reason, messages }, _) => {
                tenant.counters().class(class).dropped(reason, messages);
            }
            (Notice::Ended(end, ended), _) => self.environment.apply(Effect::Ended(end, ended)),
            (Notice::Loaded(all), Some(served)) => {
                served.port.set_interests(shared, all, &mut served.interests.commands);
            }
            (Notice::Interest(filter, interest), Some(served)) => {
                served.port.set_interest(shared, filter, interest, &mut served.interests.commands);
            }
            (Notice::State(state), Some(served)) => {
                served.interests.opens = state == StoreState::Open && !served.interests.are_in_force();
                if served.interests.opens {
                    return;
                }
                tenant.set_session_store(state);
                if state == StoreState::Open {
                    shared.wake_devices(|id| id == tenant.id());
                }
            }
            (Notice::Loaded(_) | Notice::Interest(..) | Notice::State(_), None) => {}
        }
    }

    /// Begins the next change of the routing table for a tenant's session store.
    pub(crate) fn apply_interests(&mut self, key: TenantKey) {
        let Some(interests) = self.served.get_mut(&key).map(|served| &mut served.interests) else { return };
        if interests.is_applying {
            // One change runs at a time. This function is called again when it completes.
            return;
        }
        let answers = std::mem::take(&mut interests.answers);
        if !interests.commands.is_empty() {
            interests.is_applying = true;
            let commands = std::mem::take(&mut interests.commands);
            return self.command(key, commands, JobResult::Interested(key, answers));
        }
        if std::mem::take(&mut interests.opens) {
            self.on_notice(key, Notice::State(StoreState::Open));
        }
        for (attachment, event) in answers {
            self.shared.notify_device(attachment, event);
        }
    }

    pub(crate) fn on_interested(&mut self, key: TenantKey, answers: Vec<(Attachment, Event)>) {
        if let Some(served) = self.served.get_mut(&key) {
            served.interests.is_applying = false;
        }
        for (attachment, event) in answers {
            self.shared.notify_device(attachment, event);
        }
        self.apply_interests(key);
    }
}
