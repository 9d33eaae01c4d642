//! The checks of a scenario. They use the plan, the bytes on the wire and the deliveries, never the engine's state.

use std::collections::BTreeMap;

use super::load::Offer;
use super::scenario::Scenario;
use crate::oracle::Violation;

/// Part of its fair share that each tenant must get.
const SHARE_PERCENT_MIN: u64 = 80;
/// Size of a message's frame without the payload, rounded down.
const FRAMING_BYTES: usize = 80;

impl Scenario {
    /// Checks that no message has crossed an edge twice.
    pub(super) fn check_no_waste(&mut self) {
        let ends = self.world.bridges.iter().flatten().flat_map(|bridge| &bridge.ends);
        let repeated: usize = ends.map(|end| end.written_tap.retransmitted_bytes).sum();
        let all = self.world.stats.wire_bytes;
        self.record(repeated == 0, &format!("no waste: {repeated} of {all} bytes on all edges were repeats"));
    }

    /// Measures for `micros`, and checks that each backlogged tenant gets its share of `edge`, from its first end.
    pub(super) fn check_fair_goodput(&mut self, edge: usize, micros: u64) -> Result<(), Violation> {
        self.check_shares("fair goodput", edge, micros)
    }

    /// Like [`Self::check_fair_goodput`], after a disturbance. The loads first get `grace_micros` to recover.
    pub(super) fn check_recovery(&mut self, edge: usize, grace_micros: u64, micros: u64) -> Result<(), Violation> {
        self.run(grace_micros)?;
        self.check_shares("recovery", edge, micros)
    }

    fn check_shares(&mut self, check: &str, edge: usize, micros: u64) -> Result<(), Violation> {
        self.run(micros)?;
        let capacity = self.world.bandwidths[edge][0].unwrap().bytes_per_s * micros / 1_000_000;
        let mut goodputs: BTreeMap<usize, usize> = BTreeMap::new();
        for load in self.loads.iter().filter(|load| matches!(load.offer, Offer::Backlog { .. })) {
            let bytes = load.delivered * (load.traffic.payload_bytes + FRAMING_BYTES);
            *goodputs.entry(load.traffic.tenant).or_default() += bytes;
        }
        let weights: u32 = goodputs.keys().map(|tenant| self.world.plan.weights[*tenant]).sum();
        for (tenant, bytes) in goodputs {
            let share = capacity * u64::from(self.world.plan.weights[tenant]) / u64::from(weights);
            let percent = 100 * bytes as u64 / share;
            let figures = format!("{check}: tenant {tenant} got {percent} % of {share} bytes in {} ms", micros / 1000);
            self.record(percent >= SHARE_PERCENT_MIN, &figures);
        }
        Ok(())
    }

    /// Checks that in the last measurement, each load has delivered at least `percent` of the average.
    pub(super) fn check_parts(&mut self, percent: usize) {
        let counts: Vec<usize> = self.loads.iter().map(|load| load.delivered).collect();
        let refused: Vec<usize> = self.loads.iter().map(|load| load.refused).collect();
        let least = counts.iter().sum::<usize>() * percent / 100 / counts.len();
        let holds = counts.iter().all(|count| *count >= least.max(1));
        self.record(holds, &format!("parts: {counts:?} messages delivered, {least} needed, {refused:?} refused"));
    }

    /// Checks that no message of a load that avoids the slow edge was refused, or took longer than `micros_max`.
    pub(super) fn check_locality(&mut self, load: usize, micros_max: u64) {
        self.check_latency("locality", load, micros_max);
    }

    /// Checks that no message of a load was refused, or took longer than `micros_max`. Begins a new maximum.
    pub(super) fn check_latency(&mut self, check: &str, load: usize, micros_max: u64) {
        let micros = std::mem::take(&mut self.loads[load].latency_micros_max);
        let refused = self.loads[load].refused;
        let figures = format!("{check}: load {load} took up to {micros} us of {micros_max}, {refused} refused");
        self.record(micros <= micros_max && refused == 0, &figures);
    }
}
