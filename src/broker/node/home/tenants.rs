//! Opens and closes the tenants whose streams this broker stores, as the bundle assigns them, and subscribes to the
//! subjects of their streams.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::access::bundle::{Section, Store, StreamTerms};
use glocal_core::keys::TenantKey;
use glocal_core::mqtt::stored::StoreState;
use glocal_core::name::{RawFilter, SiteName, TenantId};
use glocal_core::tenant::Tenant;
use glocal_engine::driver::Command;
use glocal_engine::session::home_port::Port;
use glocal_os::random::rand_u64;
use glocal_store::Role;
use glocal_stream::keeper::{Answer, Quota, SiteBroker, Sites};

use super::messages::permissions_of;
use super::sessions::Interests;
use super::{JobResult, Task};
use crate::context::home::served_store;

/// Longest time that a home waits until other brokers know the subjects of its streams, in milliseconds.
const HOME_INTEREST_MS_MAX: u64 = 2_000;

/// Tenant that the home has opened.
pub(super) struct Served {
    pub(super) port: Port,
    /// Name of this store; `None` for the home.
    pub(super) site: Option<SiteName>,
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
    pub(super) held: Vec<Answer>,
    pub(super) interests: Interests,
}

/// Subjects of a tenant's streams.
pub(super) enum Subjects {
    Known(Vec<RawFilter>),
    /// The tenant's rows cannot be read.
    Unreadable,
}

impl Task {
    pub(super) fn id(&self, tenant: TenantKey) -> Option<TenantId> {
        self.context.shared.policy().tenants().by_key(tenant).map(|tenant| tenant.id().clone())
    }

    /// Returns a tenant of the bundle with the terms of its store here, if this broker is its home or one of its sites.
    pub(super) fn terms(&self, key: TenantKey) -> Option<(Arc<Tenant>, StreamTerms)> {
        let tenant = self.context.shared.tenant(self.id(key)?.as_str())?;
        let terms = self.store_in(&tenant.section())?.terms.clone();
        Some((tenant, terms))
    }

    /// Returns the store of a tenant that this broker serves. It serves none while it stands by.
    pub(super) fn store_in<'s>(&self, section: &'s Section) -> Option<Store<'s>> {
        if self.role == Role::Standby {
            return None;
        }
        served_store(section, &self.context.shared.node, self.role != Role::Embedded)
    }

    /// Adopts the bundle in force: closes tenants that have left, and opens those that have rows or need an import.
    pub(super) fn follow_bundle(&mut self) {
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
        self.begin_store_review();
    }

    /// Removes tenants from the home. Returns the commands that close their ports.
    fn close_tenants(&mut self, tenants: Vec<TenantKey>) -> Vec<(TenantKey, Command)> {
        for tenant in &tenants {
            self.update_ledger(*tenant);
            self.ledger.start_again(*tenant);
            self.home.remove(*tenant);
        }
        // Waiting pulls get their last status.
        self.act(self.now());

        let mut closings = Vec::new();
        for tenant in tenants {
            self.opening.remove(&tenant);
            let Some(mut served) = self.served.remove(&tenant) else { continue };
            if let Some(command) = served.port.set_lost_streams(false) {
                self.command(tenant, vec![command], JobResult::Nothing);
            }
            let (close, unsent) = served.port.close();
            closings.push((tenant, close));
            if let Some(tenant) = self.context.shared.tenants().by_key(tenant) {
                tenant.set_session_store(StoreState::Off);
            }
            self.send_unserved(tenant, unsent);
        }
        closings
    }

    /// Starts the jobs that compare the store with the bundle. One finds orphaned streams. The other lists the
    /// tenants with rows, if this broker is a store of any tenant.
    fn begin_store_review(&mut self) {
        let context = Arc::clone(&self.context);
        self.jobs.spawn(async move {
            context.streams.orphaned.review(context.streams.store(), &context.trust).await;
            JobResult::Nothing
        });

        let is_store = self.context.shared.tenants().iter().any(|tenant| self.store_in(&tenant.section()).is_some());
        if is_store {
            let store = Arc::clone(self.context.streams.store());
            self.listings += 1;
            self.jobs.spawn(async move { JobResult::Listed(store.tenants().await) });
        }
    }

    /// Returns true if an open tenant was removed from the bundle and added again, or if its store on this broker was
    /// renamed. This task can miss the intermediate bundle.
    fn was_interrupted(&self, key: TenantKey) -> bool {
        let Some((tenant, _)) = self.terms(key) else { return false };
        let site = self.store_in(&tenant.section()).and_then(|store| store.site.cloned());
        self.served.get(&key).is_some_and(|served| served.returns != tenant.readditions() || served.site != site)
    }

    /// Returns the tenant's sites and their brokers, as the home needs them.
    fn sites(&self, tenant: &Tenant) -> Sites {
        let section = tenant.section();
        let own = self.store_in(&section).and_then(|store| store.site.cloned());
        let all = section.sites().iter().map(|site| site.name.clone()).collect();
        let trust = self.context.trust();
        let bundle = trust.bundle();
        let brokers = section.sites().iter().filter_map(|site| {
            let broker = SiteBroker::of(bundle.node(site.broker()?)?, &bundle.head().revocations);
            Some((site.name.as_str().to_owned(), broker))
        });
        // After a rekey, a broker may still have a certificate that is older than the root.
        let roots_from = trust.roots().dates().map(|(from, _)| from.0).min();
        let is_first_epoch = bundle.head().epoch == glocal_core::access::bundle::Head::FIRST_EPOCH;
        let certified_from = if is_first_epoch { roots_from } else { None };
        Sites { own, all, confinement: section.confinement().map(Arc::new), brokers: brokers.collect(), certified_from }
    }

    /// Opens a tenant, or updates its terms if it is open. Returns false if this broker is not one of its stores.
    pub(super) fn open(&mut self, key: TenantKey) -> bool {
        self.skip_unopened(key);
        let Some((tenant, terms)) = self.terms(key) else { return false };
        let shared = &self.context.shared;
        let generation = terms.generation;
        let quota = Quota {
            bytes: terms.stream_bytes,
            streams: terms.streams_max,
            consumers: terms.consumers_max,
            payload_bytes: shared.max_payload_bytes,
            is_replicated: terms.home.is_cell(),
            ignores_replicas: self.context.config().stream_ignore_replicas,
            compresses: tenant.section().compresses(),
        };
        self.context.streams.store().set_generation(tenant.id(), generation);
        let secret = u128::from(rand_u64()) << 64 | u128::from(rand_u64());
        self.home.set(key, quota, tenant.section().weight, tenant.memory(), secret);
        self.home.set_rates(key, tenant.ingress().limits());
        let sites = self.sites(&tenant);
        let site = sites.own.clone();
        self.home.set_sites(key, sites);
        self.home.set_draining(key, site.as_ref().is_some_and(|site| tenant.section().pause_of(site).is_some()));
        self.home.set_retained(key, tenant.section().retained());
        // A change of the MQTT storage takes effect only when the tenant's rows are read again.
        let mqtt = tenant.section().mqtt();
        let has_switched = self.home.set_mqtt(key, mqtt) && self.served.contains_key(&key);
        if has_switched && mqtt.is_some() {
            tenant.set_session_store(StoreState::Opening);
        }

        let served = self.served.entry(key).or_insert_with(|| {
            self.opening.insert(key);
            Box::new(Served {
                returns: tenant.readditions(),
                port: Port::open(shared, tenant),
                site,
                generation,
                has_read_subjects: false,
                is_subscribing: false,
                wanted: None,
                deliver_subjects: BTreeMap::new(),
                held: Vec::new(),
                interests: Interests::default(),
            })
        });
        self.home.set_permissions(key, permissions_of(&self.context, &served.port));
        // The store checks the generation of a tenant's rows when it opens them, so they must be opened again.
        if served.generation != generation || has_switched {
            served.generation = generation;
            self.reopen(key);
        }
        true
    }

    /// Returns true if a publish must be refused, because its stream may be among those that the store has lost.
    pub(super) fn may_belong_to_lost_stream(&self, tenant: TenantKey, subject: &str) -> bool {
        self.served.get(&tenant).is_some_and(|served| served.port.matches_only_lost_stream(subject))
    }

    pub(super) fn reopen(&mut self, tenant: TenantKey) {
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
    pub(super) fn subscribe(&mut self, tenant: TenantKey, subjects: Subjects) {
        if matches!(subjects, Subjects::Unreadable)
            && let Some(state) = self.context.shared.tenants().by_key(tenant)
            && self.stores_sessions(state)
        {
            state.set_session_store(StoreState::Degraded);
        }
        let Some(served) = self.served.get_mut(&tenant) else { return };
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
    pub(super) fn announce_deliver_subjects(&mut self, tenant: TenantKey, subjects: Vec<(Arc<str>, bool)>) {
        let Some(served) = self.served.get_mut(&tenant) else { return };
        served.deliver_subjects.extend(subjects);
        self.announce(tenant);
    }

    pub(super) fn on_subscribed(&mut self, tenant: TenantKey) {
        self.opening.remove(&tenant);
        if let Some(served) = self.served.get_mut(&tenant) {
            served.is_subscribing = false;
        }
        self.announce(tenant);
    }

    /// Starts the next change of a tenant's subscriptions. The held responses are sent when other brokers know the
    /// change.
    pub(super) fn announce(&mut self, tenant: TenantKey) {
        let Some(served) = self.served.get_mut(&tenant) else { return };
        if served.is_subscribing {
            // One change runs at a time. This function is called again when it completes.
            return;
        }
        let held = std::mem::take(&mut served.held);
        if served.wanted.is_none() && served.deliver_subjects.is_empty() {
            return self.await_interest(tenant, held);
        }
        let shared = &self.context.shared;
        let mut commands = Vec::new();
        match served.wanted.take() {
            Some(Subjects::Known(filters)) => {
                let are_lost = shared
                    .tenants()
                    .by_key(tenant)
                    .is_some_and(|state| self.context.streams.missing.contains(state.id()));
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
    pub(super) fn await_interest(&mut self, tenant: TenantKey, answers: Vec<Answer>) {
        if !answers.is_empty() {
            let until = self.context.clock.now().plus_millis(HOME_INTEREST_MS_MAX);
            self.command(tenant, vec![Command::AwaitInterest { tenant, until }], JobResult::Announced(tenant, answers));
        }
    }
}
