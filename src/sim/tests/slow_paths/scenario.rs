//! Runs loads in a world whose edges have rates.

use std::sync::Arc;

use glocal_core::access::bundle::Section;
use glocal_core::limits::BRIDGE_DATAGRAM_BYTES_MAX;

use super::load::{Load, Offer, Traffic};
use crate::bandwidth::KBITS_MAX;
use crate::graph::Ends;
use crate::oracle::Violation;
use crate::plan::Plan;
use crate::random::Random;
use crate::test_leaves::Leaves;
use crate::world::World;

/// One second in microseconds.
pub(super) const SECOND: u64 = 1_000_000;
/// Default maximum time from one round to the next. On average, rounds are as frequent as a broker's retransmission
/// tick.
const PACE_MICROS: usize = 40_000;

/// Properties of the network below one edge.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) ends: Ends,
    /// Rates from the first and from the second end, in kbit/s.
    pub(super) kbits: [usize; 2],
    pub(super) round_trip_micros: u64,
}

pub(super) struct Scenario {
    pub(super) world: World,
    pub(super) loads: Vec<Load>,
    /// Maximum time from one round to the next.
    pub(super) pace_micros: usize,
    /// One line for each check so far.
    report: String,
    has_failed: bool,
}

impl Scenario {
    /// Starts the brokers, with one tenant for each weight.
    pub(super) fn new(links: &[Link], weights: &[u32], random: Random) -> Result<Self, Violation> {
        Self::with_stated_rates(links, &[], weights, random)
    }

    /// Works as [`Self::new`]. The plan states the rates of the edges with these numbers.
    pub(super) fn with_stated_rates(
        links: &[Link],
        stated: &[usize],
        weights: &[u32],
        random: Random,
    ) -> Result<Self, Violation> {
        let ends: Vec<Ends> = links.iter().map(|link| link.ends).collect();
        let mut plan = Plan::fixed(&ends, weights);
        for (edge, link) in plan.edges.iter_mut().zip(links) {
            edge.delay_micros = link.round_trip_micros / 2;
        }
        for &edge in stated {
            plan.edges[edge].stated_bits_per_s = links[edge].kbits.into_iter().min().map(|kbits| 1000 * kbits as u64);
        }
        plan.compute_path_costs();
        let mut world = World::of(plan, random)?;
        world.is_measured = true;
        for (edge, link) in links.iter().enumerate() {
            world.set_rates(edge, link.kbits);
        }
        Ok(Self { world, loads: Vec::new(), pace_micros: PACE_MICROS, report: String::new(), has_failed: false })
    }

    /// Seals the messages of a tenant from edge to edge.
    pub(super) fn seal(&mut self, tenant: usize) {
        let World { plan, brokers, now, .. } = &self.world;
        let leaves = Leaves::new(plan.nodes.iter().cloned());
        let mut sections = plan.sections();
        Section::set_sealing(Arc::make_mut(&mut sections[tenant]), &leaves.seal(&plan.tenants[tenant], |_| true));
        for (broker, node) in brokers.iter().flatten().zip(&plan.nodes) {
            assert!(broker.tenants.renew(sections.clone()).is_ok());
            broker.tenants.unlock(node, *now, |id, sealing| leaves.unwrap(node, id, sealing));
            assert!(broker.tenants.by_id(plan.tenants[tenant].as_str()).unwrap().seal().is_on());
        }
    }

    /// Gives all edges the largest packets, as on loopback. Each turn of a tenant then lasts five times as long.
    pub(super) fn use_large_packets(&self) {
        for link in self.world.links.iter().flatten() {
            link.inbox().with(|lanes| lanes.sched_mut().set_packet_bytes(BRIDGE_DATAGRAM_BYTES_MAX.into()));
        }
    }

    /// Adds a load, and returns its number. Must precede [`Self::start`].
    pub(super) fn add(&mut self, traffic: Traffic, offer: Offer) -> usize {
        self.loads.push(Load::connect(&mut self.world, traffic, offer));
        self.loads.len() - 1
    }

    /// Brings up the bridges, and waits until the brokers of the publishers know all subscriptions.
    pub(super) fn start(&mut self) -> Result<(), Violation> {
        self.world.rest()?;
        self.loads.iter().for_each(|load| load.announce(&mut self.world));
        self.world.drain()
    }

    /// Runs the loads for some time, as a new measurement.
    pub(super) fn run(&mut self, micros: u64) -> Result<(), Violation> {
        self.run_until(micros, |_| false)
    }

    /// Like [`Self::run`], but ends as soon as the condition holds.
    pub(super) fn run_until(&mut self, micros: u64, is_done: impl Fn(&[Load]) -> bool) -> Result<(), Violation> {
        let end = self.world.now.plus_micros(micros);
        self.world.active_faults.pace_micros = self.pace_micros;
        self.loads.iter_mut().for_each(|load| load.delivered = 0);
        while self.world.now < end && !is_done(&self.loads) {
            self.loads.iter_mut().for_each(|load| load.publish_due(&mut self.world));
            self.world.pump(true).map_err(|violation| Violation(format!("{violation}{}", self.report)))?;
            self.loads.iter_mut().for_each(|load| load.collect(&mut self.world));
        }
        Ok(())
    }

    /// Runs the loads while an edge carries nothing in either direction.
    pub(super) fn stall(&mut self, edge: usize, micros: u64) -> Result<(), Violation> {
        self.world.silence_edge(edge, [true; 2]);
        self.run(micros)?;
        self.world.restore_edge(edge);
        Ok(())
    }

    /// Records the result of a check with its figures.
    pub(super) fn record(&mut self, holds: bool, figures: &str) {
        self.has_failed |= !holds;
        self.report.push_str(if holds { "\n  ok     " } else { "\n  FAILED " });
        self.report.push_str(figures);
    }

    /// Delivers the backlog, checks that every accepted message has arrived, and returns the figures of all checks.
    pub(super) fn finish(mut self) -> Result<String, Violation> {
        if let Err(violation) = self.deliver_backlog() {
            self.record(false, &format!("delivery: {violation}"));
        }
        self.figures()
    }

    /// Returns the figures of all checks so far, as an error if one has failed.
    pub(super) fn figures(self) -> Result<String, Violation> {
        if self.has_failed { Err(Violation(self.report)) } else { Ok(self.report) }
    }

    fn deliver_backlog(&mut self) -> Result<(), Violation> {
        (0..self.world.bridges.len()).for_each(|edge| self.world.set_rates(edge, [KBITS_MAX; 2]));
        self.world.active_faults.pace_micros = PACE_MICROS;
        self.world.drain()?;
        self.loads.iter_mut().for_each(|load| load.collect(&mut self.world));
        self.world.clients.values().try_for_each(|client| client.check_responses())?;
        self.world.oracle.check_exact(&self.world.plan, 0)
    }
}
