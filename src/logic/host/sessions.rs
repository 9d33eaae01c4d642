//! Applies the notices of the tenants' MQTT session stores, such as changed subscriptions, to the broker's routing.

use std::collections::BTreeSet;
use std::sync::Arc;

use glocal_core::keys::TenantKey;
use glocal_core::mqtt::stored::{Attachment, Event, Notice, StoreState};
use glocal_core::tenant::Tenant;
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
    /// Returns true if this broker stores the MQTT sessions of a tenant.
    pub(crate) fn stores_sessions(&self, tenant: &Tenant) -> bool {
        let section = tenant.section();
        section.mqtt().is_some() && self.store_in(&section).is_some()
    }

    /// Marks the MQTT session stores that are not open yet as opening, so that publishers wait for them. Turns off
    /// those that this broker does not serve.
    pub(crate) fn review_session_stores(&self) {
        for tenant in self.shared.tenants().iter() {
            if !self.stores_sessions(tenant) {
                tenant.set_session_store(StoreState::Off);
            } else if !self.served.contains_key(&tenant.key()) && tenant.session_store() != StoreState::Open {
                tenant.set_session_store(StoreState::Opening);
            }
        }
    }

    /// Marks the session stores of tenants without rows as open. They have no sessions, so a message need not load
    /// them.
    pub(crate) fn open_empty_session_stores(&self, stored: &[TenantKey]) {
        let is_empty = |tenant: &&Arc<Tenant>| {
            let key = tenant.key();
            let is_home = self.store_in(&tenant.section()).is_some_and(|store| store.site.is_none());
            is_home && !self.served.contains_key(&key) && stored.binary_search(&key).is_err()
        };
        let tenants = self.shared.tenants();
        let mut opened = BTreeSet::new();
        for tenant in tenants.iter().filter(is_empty) {
            if tenant.session_store() == StoreState::Opening {
                tenant.set_session_store(StoreState::Open);
                opened.insert(tenant.id());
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
