//! Checks weighted max-min fairness by the bytes on the wire, and never by the engine's state.
//!
//! An allocation is max-min fair if each load that wants more has a *bottleneck*: a full edge or line on its path, on
//! which no tenant gets more for its weight (Bertsekas and Gallager, Data Networks, section 6.5.2).

use std::collections::BTreeMap;

use super::super::load::{Load, Offer};
use super::super::scenario::{SECOND, Scenario};
use crate::oracle::Violation;
use crate::world::World;

/// Part of a stated rate that is left for frames after the headers of their packets.
const FRAMED_PERCENT: u64 = 94;
/// Part of its capacity from which an edge or a line is full.
const FULL_PERCENT: u64 = 90;
/// Part of the capacity by which a tenant may miss its share.
const TOLERANCE_PERCENT: u64 = 5;
/// Bytes by which a tenant may be ahead, because it sends whole grants: two of them.
const AHEAD_BYTES: u64 = 6_000;

/// Number of measuring periods in which the windows of all lanes fill.
const SETTLING_PERIODS: u64 = 8;

/// Edge and the end that sends.
pub(super) type Hop = (usize, usize);

/// Edge or line, in one direction.
#[derive(Clone, Debug)]
pub(super) struct Resource {
    pub(super) name: String,
    pub(super) hops: Vec<Hop>,
    /// Rate that frames can use.
    pub(super) bytes_per_s: u64,
}

impl Resource {
    pub(super) fn line(name: String, hops: Vec<Hop>, stated_bytes_per_s: u64) -> Self {
        Self { name, hops, bytes_per_s: stated_bytes_per_s * FRAMED_PERCENT / 100 }
    }

    pub(super) fn is_on(&self, path: &[Hop]) -> bool {
        path.iter().any(|hop| self.hops.contains(hop))
    }

    /// Returns the bytes that each tenant has sent so far.
    fn sent(&self, world: &World) -> BTreeMap<usize, u64> {
        let mut sent = BTreeMap::new();
        for (edge, side) in &self.hops {
            for (tenant, bytes) in world.bridges[*edge].iter().flat_map(|bridge| &bridge.ends[*side].written_tap.bytes)
            {
                *sent.entry(*tenant).or_default() += bytes;
            }
        }
        sent
    }
}

/// Bytes of each tenant on one resource in a measurement.
#[derive(Debug)]
struct Usage {
    capacity: u64,
    tenants: BTreeMap<usize, u64>,
}

impl Usage {
    fn is_bottleneck_of(&self, tenant: usize, weights: &[u32]) -> bool {
        let own = self.tenants.get(&tenant).copied().unwrap_or(0) + self.capacity * TOLERANCE_PERCENT / 100;
        let gets_no_more = |(other, bytes): (&usize, &u64)| {
            bytes.saturating_sub(AHEAD_BYTES) * u64::from(weights[tenant]) <= own * u64::from(weights[*other])
        };
        self.tenants.values().sum::<u64>() >= self.capacity * FULL_PERCENT / 100
            && self.tenants.iter().all(gets_no_more)
    }
}

/// Measures for `micros`, and checks the loads that have a path in `paths`.
///
/// Shares hold in the steady state. Before that, a lane behind another bottleneck fills its window with credit that it
/// cannot use, and the line stays partly idle. That takes long only in a few cases, so only a failed measurement is
/// repeated after a pause.
pub(super) fn check(
    scenario: &mut Scenario,
    resources: &[Resource],
    paths: &BTreeMap<usize, Vec<Hop>>,
    micros: u64,
) -> Result<(), Violation> {
    let mut verdicts = measure(scenario, resources, paths, micros)?;
    if verdicts.iter().any(|(holds, _)| !holds) {
        scenario.run(SETTLING_PERIODS * micros)?;
        verdicts = measure(scenario, resources, paths, micros)?;
    }
    for (holds, figures) in verdicts {
        scenario.record(holds, &figures);
    }
    Ok(())
}

/// Returns for each load whether it has got its share, with the figures.
fn measure(
    scenario: &mut Scenario,
    resources: &[Resource],
    paths: &BTreeMap<usize, Vec<Hop>>,
    micros: u64,
) -> Result<Vec<(bool, String)>, Violation> {
    let sent_before: Vec<_> = resources.iter().map(|resource| resource.sent(&scenario.world)).collect();
    let overtaking_before: Vec<_> = scenario.loads.iter().map(|load| load.overtaking(&scenario.world)).collect();
    scenario.run(micros)?;
    let usage = |(resource, before): (&Resource, BTreeMap<usize, u64>)| {
        let mut tenants = resource.sent(&scenario.world);
        for (tenant, bytes) in &mut tenants {
            *bytes -= before.get(tenant).copied().unwrap_or(0);
        }
        Usage { capacity: resource.bytes_per_s * micros / SECOND, tenants }
    };
    let usages: Vec<_> = resources.iter().zip(sent_before).map(usage).collect();

    let mut verdicts = Vec::new();
    for (number, path) in paths {
        let load = &scenario.loads[*number];
        let arrived = load.delivered + load.overtaking(&scenario.world) - overtaking_before[*number];
        let passed: Vec<_> = resources.iter().zip(&usages).filter(|(resource, _)| resource.is_on(path)).collect();
        let weights = &scenario.world.plan.weights;
        let has_bottleneck = passed.iter().any(|(_, usage)| usage.is_bottleneck_of(load.traffic.tenant, weights));
        let holds = has_bottleneck || is_satisfied(load, arrived, micros);
        let passed: Vec<_> = passed.iter().map(|(resource, usage)| format!("{}: {usage:?}", resource.name)).collect();
        verdicts.push((holds, format!("share: load {number} delivered {arrived} messages; {}", passed.join("; "))));
    }
    Ok(verdicts)
}

/// Returns true if a load of a fixed rate has lost next to nothing. Two messages may be in transit.
fn is_satisfied(load: &Load, arrived: usize, micros: u64) -> bool {
    let Offer::Rate { bytes_per_s } = load.offer else { return false };
    let arrived_bytes = ((arrived + 2) * load.traffic.payload_bytes) as u64;
    arrived_bytes >= bytes_per_s * micros / SECOND * FULL_PERCENT / 100
}
