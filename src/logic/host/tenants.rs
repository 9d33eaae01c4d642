//! Opens and closes the tenants whose streams this broker stores, as the bundle assigns them, and subscribes to the
//! subjects of their streams.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::access::bundle::{Section, Site, Store, StreamTerms};
use glocal_core::keys::TenantKey;
use glocal_core::mqtt::stored::StoreState;
use glocal_core::name::{RawFilter, SiteName, TenantId};
use glocal_core::tenant::Tenant;
use glocal_engine::driver::Command;
use glocal_engine::session::home_port::Port;
use glocal_stream::home::Terms;
use glocal_stream::keeper::{Answer, Quota, Sites};
use glocal_stream::store::Role;

use crate::permissions::permissions_of;
use crate::placement::served_store;
use crate::sessions::Interests;
use crate::{Effect, Environment, Host, Job, JobResult};

/// Longest time that a home waits until other brokers know the subjects of its streams, in milliseconds.
const HOME_INTEREST_MS_MAX: u64 = 2_000;

/// Tenant that the home has opened.
pub(crate) struct Served {
    pub(crate) port: Port,
    /// Name of this store; `None` for the home.
    pub(crate) site: Option<SiteName>,
    /// False for a session store.
    pub(crate) has_streams: bool,
    generation: u32,
    /// Value of [`glocal_core::tenant::TenantState::returns`] when the port was opened.
    returns: u32,
    /// True once the subjects of the tenant's streams were read.
    has_read_subjects: bool,
    /// True while the control task changes the subscriptions.
    is_subscribing: bool,
    /// Subjects for the next change of the subscriptions. Only the latest ones count.
    wanted: Option<Subjects>,
    /// Deliver subjects for the next change. The value is true if a consumer uses the subject.
    deliver_subjects: BTreeMap<Arc<str>, bool>,
    /// Responses that wait until other brokers know the subscriptions.
    pub(crate) held: Vec<Answer>,
    pub(crate) interests: Interests,
}

/// Subjects of a tenant's streams.
pub(crate) enum Subjects {
    Known(Vec<RawFilter>),
    /// The tenant's rows cannot be read.
    Unreadable,
}

impl<E: Environment> Host<E> {
    pub(crate) fn id(&self, tenant: TenantKey) -> Option<TenantId> {
        self.shared.policy().tenants().by_key(tenant).map(|tenant| tenant.id().clone())
    }

    /// Returns a tenant of the bundle with the terms of its store here, if this broker is its home or one of its sites.
    pub(crate) fn terms(&self, key: TenantKey) -> Option<(Arc<Tenant>, StreamTerms)> {
        let tenant = self.shared.tenant(self.id(key)?.as_str())?;
        let terms = self.store_in(&tenant.section())?.terms.clone();
        Some((tenant, terms))
    }

    /// Returns the store of a tenant that this broker serves. It serves none while it stands by.
    pub(crate) fn store_in<'s>(&self, section: &'s Section) -> Option<Store<'s>> {
        if self.role == Role::Standby {
            return None;
        }
        served_store(section, &self.shared.node, self.role != Role::Embedded)
    }

    /// Returns true if this broker serves the home or a site of a tenant.
    pub(crate) fn has_streams(&self, key: TenantKey) -> bool {
        let tenants = self.shared.tenants();
        tenants
            .by_key(key)
            .is_some_and(|tenant| self.store_in(&tenant.section()).is_some_and(|store| store.has_streams))
    }

    /// Returns true if the database should have streams of a tenant, and has lost them.
    pub(crate) fn has_lost_streams(&self, tenant: &Tenant) -> bool {
        self.environment.has_lost_streams(tenant.id()) && self.has_streams(tenant.key())
    }

    /// Adopts the bundle in force: closes tenants that have left, and opens those that have rows or need an import.
    pub fn follow_bundle(&mut self) {
        let mut departed = Vec::new();
        for tenant in self.served.keys().copied().collect::<Vec<_>>() {
            // For a tenant that stays, `open` updates the terms.
            if self.was_interrupted(tenant) || !self.open(tenant) {
                departed.push(tenant);
            }
        }
        let closings = self.close_tenants(departed);

        self.review_session_stores();
        self.mark_sites();
        self.close_ports(closings);
        self.refusing.retain(|_, port| port.is_waiting());
        self.review_homes();
        self.follow_routes();
        if self.shared.tenants().iter().any(|tenant| self.store_in(&tenant.section()).is_some()) {
            self.listings += 1;
            self.environment.start(Job::List);
        }
    }

    /// Removes tenants from the home. Returns the commands that close their ports.
    fn close_tenants(&mut self, tenants: Vec<TenantKey>) -> Vec<(TenantKey, Command)> {
        for tenant in &tenants {
            self.update_ledger(*tenant);
            self.ledger.start_again(*tenant);
            self.home.remove(*tenant);
        }
        // Waiting pulls get their last status.
        self.act(self.environment.now());

        let mut closings = Vec::new();
        for tenant in tenants {
            self.opening.remove(&tenant);
            let Some(mut served) = self.served.remove(&tenant) else { continue };
            if let Some(command) = served.port.set_lost_streams(false) {
                self.command(tenant, vec![command], JobResult::Nothing);
            }
            let (close, unsent) = served.port.close();
            closings.push((tenant, close));
            if let Some(tenant) = self.shared.tenants().by_key(tenant) {
                tenant.set_session_store(StoreState::Off);
            }
            self.send_unserved(tenant, unsent);
        }
        closings
    }

    /// Returns true if an open tenant was removed from the bundle and added again, or if its store on this broker was
    /// renamed, or has gained or lost its streams. This task can miss the intermediate bundle.
    fn was_interrupted(&self, key: TenantKey) -> bool {
        let Some((tenant, _)) = self.terms(key) else { return false };
        let site = self.store_in(&tenant.section()).and_then(|store| store.site.cloned());
        self.served.get(&key).is_some_and(|served| {
            served.returns != tenant.readditions() || served.site != site || served.has_streams != self.has_streams(key)
        })
    }

    /// Opens a tenant, or updates its terms if it is open. Returns false if this broker is not one of its stores.
    pub(crate) fn open(&mut self, key: TenantKey) -> bool {
        self.skip_unopened(key);
        let Some((tenant, stream_terms)) = self.terms(key) else { return false };
        let generation = stream_terms.generation;
        let has_streams = self.has_streams(key);
        self.environment.apply(Effect::Generation {
            tenant: tenant.id().clone(),
            generation,
            may_start_empty: !has_streams,
        });
        if self.dormant.remove(&key) {
            tenant.set_session_store(StoreState::Opening);
        }
        let mut terms = self.keeper_terms(&tenant, &stream_terms);
        let served = self.served.entry(key).or_insert_with(|| {
            self.opening.insert(key);
            Box::new(Served {
                returns: tenant.readditions(),
                port: Port::open(&self.shared, Arc::clone(&tenant)),
                site: terms.sites.own.clone(),
                has_streams,
                generation,
                has_read_subjects: false,
                is_subscribing: false,
                wanted: None,
                deliver_subjects: BTreeMap::new(),
                held: Vec::new(),
                interests: Interests::default(),
            })
        });
        terms.permissions = Some(permissions_of(&self.authority, &served.port));

        self.home.set(key, terms, tenant.memory(), self.environment.secret());
        // The store checks the generation of a tenant's rows when it opens them, so they must be opened again.
        if served.generation != generation {
            served.generation = generation;
            self.reopen(key);
        }
        true
    }

    /// Returns the terms of a tenant's store here, without its permissions.
    fn keeper_terms(&self, tenant: &Tenant, streams: &StreamTerms) -> Terms {
        let section = tenant.section();
        let quota = Quota {
            bytes: streams.stream_bytes,
            streams: streams.streams_max,
            consumers: streams.consumers_max,
            payload_bytes: self.shared.max_payload_bytes,
            is_replicated: streams.home.is_cell(),
            ignores_replicas: self.environment.ignores_replicas(),
            compresses: section.compresses(),
        };
        let own = self.store_in(&section).and_then(|store| store.site.cloned());
        let session_stores = section.session_stores.iter().map(|store| &store.site.name);
        let successor = |site: &Site| Some((SiteName::of_broker(site.broker()?), site.name.clone()));
        let sites = Sites {
            session_stores: session_stores
                .filter(|name| own.as_ref().is_none_or(|own| own == *name))
                .cloned()
                .collect(),
            successors: section.sites().iter().filter(|_| own.is_none()).filter_map(successor).collect(),
            is_isolated: section.session_store_at(&self.shared.node).is_some_and(|store| store.is_isolated),
            own,
            all: section.sites().iter().map(|site| site.name.clone()).collect(),
            confinement: section.confinement().map(Arc::new),
            brokers: self.environment.site_brokers(&section),
            certified_from: self.environment.certified_from(),
        };
        Terms {
            quota,
            weight: section.weight,
            rates: tenant.ingress().limits(),
            is_draining: sites.own.as_ref().is_some_and(|site| section.pause_of(site).is_some()),
            sites,
            mqtt: Some(section.mqtt()),
            expects_mqtt: section.plans_mqtt(),
            permissions: None,
        }
    }

    /// Returns true if a publish must be refused, because its stream may be among those that the store has lost.
    pub(crate) fn may_belong_to_lost_stream(&self, tenant: TenantKey, subject: &str) -> bool {
        self.served.get(&tenant).is_some_and(|served| served.port.matches_only_lost_stream(subject))
    }

    /// Discards the state of a tenant, and reads its rows again.
    pub fn reopen(&mut self, tenant: TenantKey) {
        if self.served.contains_key(&tenant) {
            self.opening.insert(tenant);
            self.update_ledger(tenant);
            self.ledger.start_again(tenant);
            self.home.reopen(tenant);
        } else {
            self.open(tenant);
        }
    }

    /// Subscribes to the subjects of a tenant's streams. If they cannot be read, the subscriptions to known subjects
    /// stay.
    pub(crate) fn subscribe(&mut self, tenant: TenantKey, mut subjects: Subjects) {
        let Some(served) = self.served.get_mut(&tenant) else { return };
        if matches!(subjects, Subjects::Unreadable)
            && let Some(state) = self.shared.tenants().by_key(tenant)
        {
            // A session store that knows no filters would acknowledge every message without keeping it.
            let is_blind = !served.has_streams && !served.has_read_subjects;
            state.set_session_store(if is_blind { StoreState::Off } else { StoreState::Degraded });
        }
        if !served.has_streams {
            // It subscribes to no subject, so messages for streams are routed as at any other broker.
            let Subjects::Known(filters) = &mut subjects else {
                self.opening.remove(&tenant);
                return;
            };
            filters.clear();
        }
        match subjects {
            Subjects::Known(_) => served.has_read_subjects = true,
            Subjects::Unreadable if served.has_read_subjects => {
                self.opening.remove(&tenant);
                return;
            }
            Subjects::Unreadable => {}
        }
        served.wanted = Some(subjects);
        self.announce(tenant);
    }

    /// Announces added and removed deliver subjects to all brokers.
    pub(crate) fn announce_deliver_subjects(&mut self, tenant: TenantKey, subjects: Vec<(Arc<str>, bool)>) {
        let Some(served) = self.served.get_mut(&tenant).filter(|served| served.has_streams) else { return };
        served.deliver_subjects.extend(subjects);
        self.announce(tenant);
    }

    pub(crate) fn on_subscribed(&mut self, tenant: TenantKey) {
        self.opening.remove(&tenant);
        if let Some(served) = self.served.get_mut(&tenant) {
            served.is_subscribing = false;
        }
        self.announce(tenant);
    }

    /// Starts the next change of a tenant's subscriptions. The held responses are sent when other brokers know the
    /// change.
    pub(crate) fn announce(&mut self, tenant: TenantKey) {
        let Some(served) = self.served.get_mut(&tenant) else { return };
        if served.is_subscribing {
            // One change runs at a time. This function is called again when it completes.
            return;
        }
        let held = std::mem::take(&mut served.held);
        if served.wanted.is_none() && served.deliver_subjects.is_empty() {
            return self.await_interest(tenant, held);
        }
        let shared = &self.shared;
        let mut commands = Vec::new();
        match served.wanted.take() {
            Some(Subjects::Known(filters)) => {
                let is_lost = |state: &Arc<Tenant>| self.environment.has_lost_streams(state.id());
                let are_lost = served.has_streams && shared.tenants().by_key(tenant).is_some_and(is_lost);
                commands.extend(served.port.set_lost_streams(are_lost));
                commands.extend(served.port.subscribe(shared, Some(&filters)));
            }
            Some(Subjects::Unreadable) => commands = served.port.subscribe(shared, None),
            None => {}
        }
        for (subject, is_used) in std::mem::take(&mut served.deliver_subjects) {
            commands.extend(served.port.announce(shared, subject, is_used));
        }
        served.is_subscribing = true;
        self.command(tenant, commands, JobResult::Subscribed(tenant, held));
    }

    /// Sends responses once other brokers know the current subscriptions of a tenant.
    pub(crate) fn await_interest(&mut self, tenant: TenantKey, answers: Vec<Answer>) {
        if !answers.is_empty() {
            let until = self.environment.time().plus_millis(HOME_INTEREST_MS_MAX);
            self.command(tenant, vec![Command::AwaitInterest { tenant, until }], JobResult::Announced(tenant, answers));
        }
    }
}
