//! Gives the real [`Host`] of a broker's stores a simulated environment. The caller runs the host's jobs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use glocal_core::access::bundle::{Section, Standing};
use glocal_core::access::identity::{self, Credential};
use glocal_core::name::TenantId;
use glocal_core::time::Time;
use glocal_engine::session::advisory::Advisor;
use glocal_engine::shared::Shared;
use glocal_host::{Authority, Effect, Environment, Host, Job, StoreStatus};
use glocal_stream::Now;
use glocal_stream::keeper::SiteBroker;
use glocal_stream::store::Role;

use crate::random::Random;
use crate::rows::clock_at;

/// Environment of one host.
pub(crate) struct Jobs {
    facts: Arc<Facts>,
    random: Random,
    started: Vec<Job>,
}

/// A bundle without revocations, and the clock.
struct Facts {
    shared: Arc<Shared>,
    micros: AtomicU64,
}

/// Returns the host of a broker with an embedded database.
pub(crate) fn start(shared: &Arc<Shared>, advisor: Arc<Advisor>, now: Time, seed: u64) -> Host<Jobs> {
    let facts = Arc::new(Facts { shared: Arc::clone(shared), micros: now.0.into() });
    let jobs = Jobs { facts: Arc::clone(&facts), random: Random::new(seed), started: Vec::new() };
    let mut host = Host::new(jobs, facts, advisor, Role::Embedded);
    host.follow_bundle();
    host
}

impl Jobs {
    pub(crate) fn set_time(&self, now: Time) {
        self.facts.micros.store(now.0, Ordering::Relaxed);
    }

    /// Returns the jobs that the host has started since the last call.
    pub(crate) fn take_started(&mut self) -> Vec<Job> {
        std::mem::take(&mut self.started)
    }
}

impl Environment for Jobs {
    fn time(&self) -> Time {
        self.facts.time()
    }

    fn now(&self) -> Now {
        clock_at(self.time())
    }

    fn secret(&mut self) -> u128 {
        self.random.bits().into()
    }

    fn store_status(&self) -> StoreStatus {
        StoreStatus::default()
    }

    fn may_answer(&self, _: Role) -> bool {
        true
    }

    fn ignores_replicas(&self) -> bool {
        false
    }

    fn has_lost_streams(&self, _: &TenantId) -> bool {
        false
    }

    fn site_brokers(&self, _: &Section) -> BTreeMap<String, SiteBroker> {
        BTreeMap::new()
    }

    fn certified_from(&self) -> Option<i64> {
        None
    }

    fn start(&mut self, job: Job) {
        self.started.push(job);
    }

    fn apply(&mut self, _: Effect) {}
}

impl Authority for Facts {
    fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    fn time(&self) -> Time {
        Time(self.micros.load(Ordering::Relaxed))
    }

    fn standing(&self, _: &Credential) -> Standing {
        Standing::Valid
    }

    fn role_of(&self, _: &TenantId) -> identity::Role {
        identity::Role::Tenant
    }

    fn awaits_import(&self, _: &TenantId) -> bool {
        false
    }

    fn log_denial(&self, line: &str) {
        // The home refuses a new store until it has the same bundle.
        assert!(line.contains("only a store of the tenant"), "a store has refused an honest sender: {line}");
    }
}
