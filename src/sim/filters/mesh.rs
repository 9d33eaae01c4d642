//! Measures many subscription filters in a mesh of simulated brokers: the traffic between them, their memory, and the
//! time until a publisher's broker knows all filters.
//!
//! Every tenant has subscribers at some of the brokers. Two brokers have none: one of them gets publishers, the other
//! must hold only *presence*: which brokers have subscribers of a tenant, without their filters.

use std::collections::BTreeSet;
use std::sync::Arc;

use glocal_core::queue::session::SessionHandle;
use glocal_core::time::Time;
use glocal_engine::driver::{Command, FAST_TICK_MS};

use super::site::{Site, sites};
use super::wires::Wires;
use super::{Gauge, growth_per_item};
use crate::graph;
use crate::oracle::{Violation, ensure};
use crate::random::Random;

/// Approximate number of edges of each broker.
const DEGREE: usize = 4;
/// Number of brokers at which a tenant has subscribers.
const ORIGINS: usize = 10;
/// Maximum time until the mesh is idle, in simulated milliseconds.
const TIMEOUT_MS: u64 = 120_000;
/// Number of brokers without subscribers.
const BROKERS_WITHOUT_SUBSCRIBERS: usize = 2;

/// Traffic between brokers after one event.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Bytes in the lanes of all bridges.
    pub bytes: u64,
    /// Number of directions of edges with any traffic.
    pub hops: u64,
    /// Bytes that arrived at the broker with publishers.
    pub arrived: u64,
    /// Time until the last transmission, in simulated milliseconds.
    pub millis: u64,
}

/// Results of the test.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// Number of filters of all brokers.
    pub filters: u64,
    /// Number of pairs of a tenant and a broker with subscribers of this tenant.
    pub pairs: u64,
    /// Memory of one filter at its subscriber's broker, in bytes.
    pub origin_bytes_each: u64,
    /// Traffic for presence.
    pub presence: Traffic,
    /// Memory for presence, in bytes for each pair and broker.
    pub presence_bytes_each: u64,
    /// Number of filters that the broker with publishers has pulled.
    pub pulled: u64,
    /// Memory of one pulled filter, in bytes.
    pub puller_bytes_each: u64,
    /// Traffic for the pull.
    pub pull: Traffic,
    /// Time until the publishers' broker knew all filters, in simulated milliseconds.
    pub in_sync_millis: u64,
    /// Traffic for one more filter.
    pub added: Traffic,
}

/// Result of [`Mesh::pull`].
struct Pull {
    traffic: Traffic,
    /// Time until the publishers' broker knew all filters, in simulated milliseconds.
    in_sync_millis: u64,
    /// Number of pulled filters.
    filters: u64,
}

/// Brokers, bridges and a clock.
#[derive(Debug)]
pub(crate) struct Mesh {
    sites: Vec<Site>,
    wires: Wires,
    now: Time,
    next_tick: Time,
    tenants: usize,
    sessions: Vec<(usize, usize, Arc<SessionHandle>)>,
}

impl Mesh {
    /// Returns `brokers` brokers without sessions. All bridges are up, and all brokers know the topology. Fails if the
    /// brokers do not learn the topology.
    pub(crate) fn new(brokers: usize, tenants: usize, seed: u64) -> Result<Self, Violation> {
        let mut random = Random::new(seed);
        let edges = graph::regular(&mut random, brokers, DEGREE);
        let mut sites = sites(brokers, &edges, tenants)?;
        let wires = Wires::new(&edges, &mut sites, &mut random)?;
        let now = Time::default();
        let next_tick = Time::default();
        let mut mesh = Self { sites, wires, now, next_tick, tenants, sessions: Vec::new() };
        mesh.commit_all();
        mesh.run_until_idle()?;
        Ok(mesh)
    }

    /// Returns the brokers at which a tenant has subscribers: consecutive ones, never the last two.
    fn origins(&self, tenant: usize) -> impl Iterator<Item = usize> + use<> {
        let candidates = self.sites.len() - BROKERS_WITHOUT_SUBSCRIBERS;
        (0..ORIGINS.min(candidates)).map(move |offset| (tenant + offset) % candidates)
    }

    /// Returns the broker that gets publishers.
    const fn puller(&self) -> usize {
        self.sites.len() - 1
    }

    /// Returns the broker without sessions.
    const fn sessionless_broker(&self) -> usize {
        self.sites.len() - BROKERS_WITHOUT_SUBSCRIBERS
    }

    /// Subscribes every tenant to `filters_per_broker` filters at each of its brokers, and returns the total. Nothing
    /// is sent to other brokers yet. Fails if a subscription is refused.
    pub(crate) fn subscribe(&mut self, filters_per_broker: u64) -> Result<u64, Violation> {
        let mut filters = 0;
        for tenant in 0..self.tenants {
            for node in self.origins(tenant) {
                let site = &mut self.sites[node];
                let Some(handle) = site.open_session(tenant) else { continue };
                for (sid, number) in (0u32..).zip(0..filters_per_broker) {
                    site.subscribe(&handle, sid, filters + number, self.now)?;
                }
                filters += filters_per_broker;
                self.sessions.push((tenant, node, handle));
            }
        }
        for site in &mut self.sites {
            site.commit(self.now);
        }
        Ok(filters)
    }

    /// Adds one filter of the first tenant, at its first broker.
    fn add_one(&mut self, number: u64, sid: u32) -> Result<(), Violation> {
        let Some((_, node, handle)) = self.sessions.first().cloned() else { return Ok(()) };
        let now = self.now;
        let site = &mut self.sites[node];
        site.subscribe(&handle, sid, number, now)?;
        site.commit(now);
        self.wires.write(site, node, now);
        Ok(())
    }

    /// Connects a publisher for each of the first `tenants` tenants to broker `node`.
    fn publish_from(&mut self, node: usize, tenants: usize) {
        let now = self.now;
        let site = &mut self.sites[node];
        for number in 0..tenants {
            let Some((handle, tenant)) = site.open_session(number).zip(site.tenant(number)) else { continue };
            site.driver.apply(Command::PublishFrom { session: handle.id(), tenant: tenant.key() });
        }
        site.commit(now);
        self.wires.write(site, node, now);
    }

    /// Connects a publisher to the broker that must have no sessions.
    #[cfg(test)]
    pub(super) fn publish_at_the_silent(&mut self) {
        self.publish_from(self.sessionless_broker(), 1);
    }

    fn commit_all(&mut self) {
        for (node, site) in self.sites.iter_mut().enumerate() {
            site.commit(self.now);
            self.wires.write(site, node, self.now);
        }
    }

    /// Runs the brokers until all are idle. Returns the time of the last arrival.
    fn run_until_idle(&mut self) -> Result<Time, Violation> {
        let begun = self.now;
        let mut last = begun;
        while self.wires.next_arrival().is_some() || !self.sites.iter().all(Site::is_quiet) {
            ensure!(millis_between(begun, self.now) < TIMEOUT_MS, "still not quiet after {TIMEOUT_MS} ms");
            if self.step()? {
                last = self.now;
            }
        }
        Ok(last)
    }

    /// Advances to the next arrival or timer. Returns true if something arrived.
    fn step(&mut self) -> Result<bool, Violation> {
        self.now = self.wires.next_arrival().map_or(self.next_tick, |next| next.min(self.next_tick));
        if self.now >= self.next_tick {
            self.next_tick = self.now.plus_millis(FAST_TICK_MS);
            for site in &mut self.sites {
                site.driver.fast_tick(self.now);
            }
            self.commit_all();
        }
        let touched = self.wires.read(&mut self.sites, self.now)?;
        for node in &touched {
            let site = &mut self.sites[*node];
            site.commit(self.now);
            self.wires.write(site, *node, self.now);
        }
        Ok(!touched.is_empty())
    }

    /// Measures the traffic of an event until the mesh is idle.
    fn traffic_of(&mut self, event: impl FnOnce(&mut Self) -> Result<(), Violation>) -> Result<Traffic, Violation> {
        let puller = self.puller();
        let begun = self.now;
        let before = self.wires.written_bytes();
        let arrived = self.wires.sent_to(puller);
        event(self)?;
        let millis = millis_between(begun, self.run_until_idle()?);
        let grown: Vec<u64> =
            self.wires.written_bytes().iter().zip(&before).map(|(now, before)| now - before).collect();
        let hops = grown.iter().filter(|bytes| **bytes > 0).count() as u64;
        Ok(Traffic { bytes: grown.iter().sum(), hops, arrived: self.wires.sent_to(puller) - arrived, millis })
    }

    /// Announces to all brokers which brokers have subscribers of which tenant. Fails if a broker does not learn this,
    /// or holds more than presence.
    pub(crate) fn learn_presence(&mut self) -> Result<Traffic, Violation> {
        let traffic = self.traffic_of(|mesh| {
            mesh.commit_all();
            Ok(())
        })?;
        for tenant in 0..self.tenants {
            let present: BTreeSet<usize> = self.origins(tenant).collect();
            for (node, site) in self.sites.iter().enumerate() {
                let Some(handle) = site.tenant(tenant) else { continue };
                let known = site.driver.control().present(handle.key());
                let expected = present.len() - usize::from(present.contains(&node));
                ensure!(known.len() == expected, "broker {node} knows {} origins of tenant {tenant}", known.len());
            }
        }
        self.check_presence_only()?;
        Ok(traffic)
    }

    /// Checks that brokers without publishers hold only presence of other brokers. Fails if a broker holds filters of
    /// another one.
    pub(crate) fn check_presence_only(&self) -> Result<(), Violation> {
        for (node, site) in self.sites.iter().enumerate().filter(|(node, _)| *node != self.puller()) {
            for tenant in 0..self.tenants {
                let Some(handle) = site.tenant(tenant) else { continue };
                let control = site.driver.control();
                let far = control.interest().remote_filter_count(handle.key());
                ensure!(
                    far == 0 && !control.interest().is_following(handle.key()),
                    "broker {node} holds {far} of tenant {tenant}"
                );
                let held = site.filter_count(tenant);
                ensure!(
                    node != self.sessionless_broker() || held == 0,
                    "broker {node} has {held} filters of tenant {tenant}"
                );
            }
        }
        Ok(())
    }

    /// Connects publishers of the first `tenants` tenants to a broker without subscribers. Fails if this broker does
    /// not learn all filters, or another broker learns any.
    fn pull(&mut self, tenants: usize, filters_per_broker: u64) -> Result<Pull, Violation> {
        let begun = self.now;
        let mut synced = None;
        let traffic = self.traffic_of(|mesh| {
            mesh.publish_from(mesh.puller(), tenants);
            while synced.is_none() {
                ensure!(millis_between(begun, mesh.now) < TIMEOUT_MS, "not in sync after {TIMEOUT_MS} ms");
                mesh.step()?;
                if mesh.is_in_sync(tenants) {
                    synced = Some(millis_between(begun, mesh.now));
                }
            }
            Ok(())
        })?;
        let mut pulled = 0;
        let expected = filters_per_broker * self.origins(0).count() as u64;
        for number in 0..tenants {
            let site = self.sites.last().and_then(|site| Some((site, site.tenant(number)?)));
            let Some((site, tenant)) = site else { continue };
            let held = site.driver.control().interest().remote_filter_count(tenant.key()) as u64;
            ensure!(held == expected, "{held} filters of tenant {number} are known, not {expected}");
            pulled += held;
        }
        self.check_presence_only()?;
        Ok(Pull { traffic, in_sync_millis: synced.unwrap_or(0), filters: pulled })
    }

    /// Returns true if the broker with publishers is in sync for the first `tenants` tenants.
    fn is_in_sync(&self, tenants: usize) -> bool {
        let Some(site) = self.sites.last() else { return false };
        (0..tenants).all(|number| site.tenant(number).is_some_and(|tenant| tenant.table().in_sync()))
    }
}

fn millis_between(from: Time, to: Time) -> u64 {
    to.micros_since(from) / 1_000
}

/// Creates about `filters` filters of `tenants` tenants in a mesh of `brokers` brokers, and connects publishers of
/// `publishing` tenants to a broker without subscribers.
///
/// # Errors
/// Fails if a broker does not hold exactly the filters that it must.
pub fn figures(
    gauge: &impl Gauge,
    (brokers, tenants, publishing): (usize, usize, usize),
    filters: u64,
    seed: u64,
) -> Result<Figures, Violation> {
    ensure!(brokers > BROKERS_WITHOUT_SUBSCRIBERS, "a mesh has at least {} brokers", BROKERS_WITHOUT_SUBSCRIBERS + 1);
    let mut mesh = Mesh::new(brokers, tenants, seed)?;
    let pairs = (tenants * mesh.origins(0).count()) as u64;
    let filters_per_broker = (filters / pairs).max(1);
    let empty = gauge.resident_bytes();
    let filters = mesh.subscribe(filters_per_broker)?;
    let full = gauge.resident_bytes();
    let presence = mesh.learn_presence()?;
    let announced = gauge.resident_bytes();
    let Pull { traffic: pull, in_sync_millis, filters: pulled } =
        mesh.pull(publishing.min(tenants), filters_per_broker)?;
    let puller_bytes_each = growth_per_item(announced, gauge.resident_bytes(), pulled);
    let sid = u32::try_from(filters_per_broker).unwrap_or(u32::MAX);
    let added = mesh.traffic_of(|mesh| mesh.add_one(filters, sid))?;
    mesh.check_presence_only()?;
    Ok(Figures {
        filters,
        pairs,
        origin_bytes_each: growth_per_item(empty, full, filters),
        presence,
        presence_bytes_each: growth_per_item(full, announced, pairs * brokers as u64),
        pulled,
        puller_bytes_each,
        pull,
        in_sync_millis,
        added,
    })
}

/// Measures the traffic for presence in the same mesh with one filter for each pair of a tenant and a broker.
///
/// # Errors
/// Fails in the same cases as [`figures`].
pub fn presence_of_few(brokers: usize, tenants: usize, seed: u64) -> Result<Traffic, Violation> {
    ensure!(brokers > BROKERS_WITHOUT_SUBSCRIBERS, "a mesh has at least {} brokers", BROKERS_WITHOUT_SUBSCRIBERS + 1);
    let mut mesh = Mesh::new(brokers, tenants, seed)?;
    mesh.subscribe(1)?;
    mesh.learn_presence()
}
