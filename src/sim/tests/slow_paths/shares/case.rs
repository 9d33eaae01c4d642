//! One random case of the oracle: its network, its loads and its phases.

use std::collections::BTreeMap;

use glocal_core::limits::EDGE_LANE_BYTES_MIN;
use glocal_core::name::Class;
use glocal_core::queue::sched::Direction;
use glocal_engine::shared::link::{LineRates, WireReport};

use super::super::load::{Offer, Traffic};
use super::super::scenario::{Link, SECOND, Scenario};
use super::max_min::{self, Hop, Resource};
use crate::bandwidth::{Bandwidth, KBITS_MAX};
use crate::oracle::Violation;
use crate::random::Random;

/// Bytes that the root's line carries in one measurement. They are many grants, also for a dozen loads.
const PERIOD_BYTES: usize = 500_000;
/// Least number of round trips in a measurement.
const PERIOD_ROUND_TRIPS_MIN: u64 = 30;
const ROUND_TRIP_MICROS_MAX: u64 = 600_000;
/// Fastest line with an outage. It takes a second to notice one, and that costs too much time on a faster line.
const OUTAGE_KBITS_MAX: usize = 4_000;
/// Longest round of the simulation. A line saves its unused rate for 20 ms.
const PACE_MICROS_MAX: usize = 20_000;
/// Least bytes that the root's line carries in the longest round.
const PACE_BYTES_MIN: u64 = 2_700;

/// Tree of brokers. Edge `n` leads from the parent of broker `n + 1` to that broker, and broker 0 is the root.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) links: Vec<Link>,
    /// Stated rates of each broker's uplink and downlink, in kbit/s.
    pub(super) lines: Vec<[Option<usize>; 2]>,
    pub(super) weights: Vec<u32>,
    /// Sending end of all edges: 0 for messages away from the root, 1 for messages towards it. With both at once, the
    /// acknowledgements of a very light tenant would rightly get no share.
    pub(super) side: usize,
    /// Rate of the root's line, or of its edges if it has none, in kbit/s.
    pub(super) kbits: usize,
}

impl Case {
    pub(super) fn draw(random: &mut Random) -> Self {
        let kbits = 256 << random.between(0, 5);
        let kbits = random.between(kbits, 2 * kbits);
        let side = random.below(2);
        let edges = random.between(1, 8);
        let mut lines = vec![[None; 2]; edges + 1];
        if random.chance(85) {
            lines[0][side] = Some(kbits);
        }
        let round_trip_max = ROUND_TRIP_MICROS_MAX.min(period_micros(kbits) / PERIOD_ROUND_TRIPS_MIN);
        let mut links = Vec::new();
        for edge in 0..edges {
            let parent = if random.chance(80) { 0 } else { random.below(edge + 1) };
            let mut rates = [KBITS_MAX; 2];
            if lines[0][side].is_none() || random.chance(30) {
                rates[side] = random.between(kbits / 3, kbits);
            }
            for direction in &mut lines[edge + 1] {
                *direction = random.chance(15).then(|| random.between(kbits / 2, 2 * kbits));
            }
            let round_trip_micros = random.below(usize::try_from(round_trip_max).unwrap()) as u64;
            links.push(Link { ends: [parent, edge + 1], kbits: rates, round_trip_micros });
        }
        Self { links, lines, weights: draw_weights(random), side, kbits }
    }

    pub(super) fn run(&self, random: &mut Random) -> Result<String, Violation> {
        let mut scenario = self.scenario(random.bits())?;
        let mut paths = self.draw_loads(&mut scenario, random);
        let large =
            self.add(&mut scenario, self.heaviest(), Class::Bulk, [0, 1], 2 * EDGE_LANE_BYTES_MIN, Offer::Nothing);
        let frozen = self.links.len();
        let broadcast = self.add_broadcast(&mut scenario, frozen);
        self.start(&mut scenario)?;

        let period = period_micros(self.kbits);
        scenario.run(period / 2)?;
        max_min::check(&mut scenario, &self.resources(), &paths, period)?;
        if let Some(broadcast) = broadcast.filter(|_| random.chance(50)) {
            paths.retain(|_, path| !path.contains(&(frozen - 1, self.side)));
            paths.insert(broadcast, self.path([0, 1]));
            scenario.loads[broadcast].offer = Offer::Backlog { bytes: PERIOD_BYTES / 2 };
            scenario.world.silence_edge(frozen - 1, [true; 2]);
            scenario.run(period.max(2 * SECOND))?;
            self.check_without(&mut scenario, frozen, &paths)?;
        } else if random.chance(50) {
            self.check_admission(&mut scenario, large)?;
        }
        scenario.figures()
    }

    /// Returns a scenario with the network of this case.
    pub(super) fn scenario(&self, seed: u64) -> Result<Scenario, Violation> {
        let mut scenario = Scenario::new(&self.links, &self.weights, Random::new(seed))?;
        let pace_micros = PACE_BYTES_MIN * SECOND / bytes_per_s(2 * self.kbits);
        scenario.pace_micros = usize::try_from(pace_micros).unwrap().max(PACE_MICROS_MAX);
        Ok(scenario)
    }

    /// Brings the mesh up, and then limits and states the lines.
    pub(super) fn start(&self, scenario: &mut Scenario) -> Result<(), Violation> {
        scenario.start()?;
        let world = &mut scenario.world;
        let stated = |node: usize, direction: Direction| direction.of(&self.lines[node]).map(bytes_per_s);
        for (node, broker) in world.brokers.iter().flatten().enumerate() {
            // Operators state a little less than the line carries.
            world.lines.of_brokers[node] =
                self.lines[node].map(|kbits| Some(Bandwidth::new(kbits? * 100 / 95, world.now)));
            for direction in Direction::ALL {
                broker.shared.lines.set_rate(direction, stated(node, direction), world.now);
            }
            for (edge, link) in broker.edges.iter().zip(broker.shared.links().iter()) {
                let Link { ends: [first, second], round_trip_micros, .. } = self.links[*edge];
                let rates = LineRates {
                    uplink: stated(node, Direction::Uplink),
                    downlink: stated(node, Direction::Downlink),
                    peer_downlink: stated(first + second - node, Direction::Downlink),
                    has_own_line: false,
                };
                link.inbox().with(|lanes| lanes.set_line_rates(rates));
                let report = WireReport { rtt_micros: round_trip_micros, ..WireReport::default() };
                link.report(report, &broker.shared, world.now);
            }
        }
        Ok(())
    }

    /// Adds a load between a broker and one of its descendants, in the direction of the case.
    pub(super) fn add(
        &self,
        scenario: &mut Scenario,
        tenant: usize,
        class: Class,
        ends: [usize; 2],
        payload_bytes: usize,
        offer: Offer,
    ) -> usize {
        let traffic = Traffic { tenant, class, from: ends[self.side], to: ends[1 - self.side], payload_bytes };
        scenario.record(true, &format!("load {}: {traffic:?}, {offer:?}", scenario.loads.len()));
        scenario.add(traffic, offer)
    }

    /// Returns the hops between a broker and one of its descendants.
    pub(super) fn path(&self, [ancestor, mut node]: [usize; 2]) -> Vec<Hop> {
        let mut path = Vec::new();
        while node != ancestor {
            path.push((node - 1, self.side));
            node = self.links[node - 1].ends[0];
        }
        path
    }

    /// Returns all edges and stated lines, in the direction of the messages.
    pub(super) fn resources(&self) -> Vec<Resource> {
        let mut resources = Vec::new();
        for (edge, link) in self.links.iter().enumerate().filter(|(_, link)| link.kbits[self.side] < KBITS_MAX) {
            let bytes_per_s = bytes_per_s(link.kbits[self.side]);
            resources.push(Resource { name: format!("edge {edge}"), hops: vec![(edge, self.side)], bytes_per_s });
        }
        for (node, line) in self.lines.iter().enumerate() {
            for (direction, end) in [(Direction::Uplink, self.side), (Direction::Downlink, 1 - self.side)] {
                let Some(kbits) = *direction.of(line) else { continue };
                let edges = (0..self.links.len()).filter(|edge| self.links[*edge].ends[end] == node);
                let hops = edges.map(|edge| (edge, self.side)).collect();
                resources.push(Resource::line(format!("{} of {node}", direction.as_str()), hops, bytes_per_s(kbits)));
            }
        }
        resources
    }

    /// Adds the loads of all tenants, and returns their paths.
    fn draw_loads(&self, scenario: &mut Scenario, random: &mut Random) -> BTreeMap<usize, Vec<Hop>> {
        let mut paths = BTreeMap::new();
        for tenant in 0..self.weights.len() {
            for _ in 0..*random.pick(&[1, 1, 2, 4]).unwrap() {
                let node = random.between(1, self.links.len());
                let is_neighbour = self.links[node - 1].ends[0] == 0;
                let payload_bytes = (600 << random.between(0, 4)) + random.below(1_000);
                // Behind a relay, the window of a reliable load settles more slowly than a measurement allows.
                let (class, offer) = if is_neighbour && random.chance(50) {
                    (*random.pick(&[Class::Ctrl, Class::Bulk]).unwrap(), Offer::Backlog { bytes: PERIOD_BYTES / 2 })
                } else {
                    let percent = *random.pick(&[3, 20, 60, 110, 110]).unwrap();
                    (Class::Tele, Offer::Rate { bytes_per_s: bytes_per_s(self.kbits) * percent / 100 })
                };
                let load = self.add(scenario, tenant, class, [0, node], payload_bytes, offer);
                paths.insert(load, self.path([0, node]));
            }
        }
        paths
    }

    /// Adds an idle reliable load from the root to broker 1 and to the leaf `frozen`, if the case has both.
    fn add_broadcast(&self, scenario: &mut Scenario, frozen: usize) -> Option<usize> {
        if self.side != 0 || frozen == 1 || self.kbits > OUTAGE_KBITS_MAX {
            return None;
        }
        let load = self.add(scenario, self.heaviest(), Class::Ctrl, [0, 1], 8_000, Offer::Nothing);
        scenario.loads[load].subscribe_at(&mut scenario.world, frozen);
        Some(load)
    }

    /// Checks the shares while a leaf is frozen. Its bridge may end meanwhile, so its bytes do not count.
    fn check_without(
        &self,
        scenario: &mut Scenario,
        frozen: usize,
        paths: &BTreeMap<usize, Vec<Hop>>,
    ) -> Result<(), Violation> {
        let mut resources = self.resources();
        for resource in &mut resources {
            resource.hops.retain(|(edge, _)| *edge != frozen - 1);
        }
        max_min::check(scenario, &resources, paths, period_micros(self.kbits))
    }

    /// Fills small queues with floods, and checks that a message above all their limits arrives at its share.
    fn check_admission(&self, scenario: &mut Scenario, large: usize) -> Result<(), Violation> {
        for link in scenario.world.links.iter().flatten() {
            link.inbox().with(|lanes| lanes.sched_mut().set_limits(EDGE_LANE_BYTES_MIN, EDGE_LANE_BYTES_MIN));
        }
        // Another message of the same flow would only wait before the large one.
        for load in scenario.loads.iter_mut().filter(|load| load.traffic.class == Class::Bulk) {
            load.offer = Offer::Nothing;
        }
        scenario.loads[large].offer = Offer::Burst(1);
        scenario.run_until(100 * period_micros(self.kbits), |loads| loads[large].is_finished())?;
        scenario.record(scenario.loads[large].delivered == 1, "admission: the large message arrives");
        Ok(())
    }

    fn heaviest(&self) -> usize {
        (0..self.weights.len()).max_by_key(|tenant| self.weights[*tenant]).unwrap()
    }
}

/// Draws small weights, percentages, multiples of small weights, or weights of any magnitude.
fn draw_weights(random: &mut Random) -> Vec<u32> {
    let kind = random.below(4);
    let factor = random.between(2, 250_000);
    let count = random.between(2, 4);
    let mut draw = || match kind {
        0 => random.between(1, 4),
        1 => random.between(5, 95),
        2 => random.between(1, 4) * factor,
        _ => (1 << random.between(0, 20)).min(1_000_000),
    };
    (0..count).map(|_| u32::try_from(draw()).unwrap()).collect()
}

/// Returns the duration of a measurement at a rate.
pub(super) const fn period_micros(kbits: usize) -> u64 {
    PERIOD_BYTES as u64 * SECOND / bytes_per_s(kbits)
}

pub(super) const fn bytes_per_s(kbits: usize) -> u64 {
    kbits as u64 * 125
}
