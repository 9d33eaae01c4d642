//! Random cases. Tenants with random weights share a chain of brokers, in which any edge can be the bottleneck.
//!
//! The cost of a run depends on its bytes and rounds. So a measurement lasts as long as the bottleneck needs for a
//! limited volume, and round trips, messages and rounds are scaled to that *period*.

use glocal_core::name::Class;

use super::load::{Offer, Traffic};
use super::scenario::{Link, SECOND, Scenario};
use crate::bandwidth::{KBITS_MIN, draw_kbits};
use crate::oracle::Violation;
use crate::random::Random;

const PERIOD_MICROS_MAX: usize = 15_000_000;
const PERIOD_BYTES_MAX: usize = 600_000;
const ROUND_TRIP_MICROS_MAX: usize = 600_000;
const PACE_MICROS_MAX: usize = 200_000;
/// Least number of a tenant's messages in a period. With fewer, a message in transit would decide the check.
const PERIOD_MESSAGES_MIN: usize = 16;

/// Event from which goodput must recover.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Stall {
        edge: usize,
        micros: u64,
    },
    /// The bottleneck had this higher rate before.
    RateDrop {
        from_kbits: usize,
    },
    /// One message of tenant 0, which takes its share of a whole period.
    Burst,
}

#[derive(Debug)]
struct Case {
    /// The chain from broker 0 to the target, followed by an edge from broker 0 to a neighbour outside the chain.
    links: Vec<Link>,
    bottleneck: usize,
    weights: Vec<u32>,
    is_sealed: bool,
    disturbance: Disturbance,
}

impl Case {
    fn draw(random: &mut Random) -> Self {
        let hops = random.between(1, 3);
        let bottleneck = random.below(hops);
        // Most timers matter only on slow links.
        let kbits = draw_kbits(random, KBITS_MIN).min(draw_kbits(random, KBITS_MIN));
        let mut peak_kbits = kbits;
        let disturbance = match random.below(3) {
            0 => Disturbance::Stall { edge: random.below(hops), micros: random.between(200_000, 3_000_000) as u64 },
            1 => {
                peak_kbits = (kbits * random.between(2, 10)).min(crate::bandwidth::KBITS_MAX);
                Disturbance::RateDrop { from_kbits: peak_kbits }
            }
            _ => Disturbance::Burst,
        };
        let round_trip_max = ROUND_TRIP_MICROS_MAX.min(period_micros(peak_kbits) / 6 / hops);
        let link = |edge| Link {
            ends: if edge < hops { [edge, edge + 1] } else { [0, hops + 1] },
            kbits: [
                if edge == bottleneck { kbits } else { draw_kbits(random, 2 * peak_kbits) },
                // The way back must have the capacity for acknowledgements.
                draw_kbits(random, if edge < hops { peak_kbits / 4 } else { 2 * peak_kbits }),
            ],
            round_trip_micros: random.below(round_trip_max) as u64,
        };
        let links = (0..=hops).map(link).collect();
        let weights = (0..random.between(2, 3)).map(|_| *random.pick(&[1, 1, 2, 3, 4]).unwrap()).collect();
        Self { links, bottleneck, weights, is_sealed: random.chance(25), disturbance }
    }

    fn kbits(&self) -> usize {
        self.links[self.bottleneck].kbits[0]
    }

    /// Returns a tenant's share of the bytes of one period.
    fn share_bytes(&self, tenant: usize, kbits: usize) -> usize {
        let period_bytes = period_micros(kbits) * kbits / 8_000;
        period_bytes * self.weights[tenant] as usize / self.weights.iter().sum::<u32>() as usize
    }

    /// Draws a backlogged load. Tenant 0 always uses a reliable class.
    fn draw_load(&self, random: &mut Random, tenant: usize, from: usize, first_kbits: usize) -> (Traffic, Offer) {
        let classes = [Class::Ctrl, Class::Bulk, Class::Tele, Class::Tele];
        let class = classes[random.below(if tenant == 0 { 2 } else { 4 })];
        let largest = self.share_bytes(tenant, self.kbits()) / PERIOD_MESSAGES_MIN;
        let payload_bytes = random.between(largest * 2 / 3, largest);
        let share_bytes = self.share_bytes(tenant, first_kbits);
        let bytes = random.between(share_bytes * 2 / 3, share_bytes * 3 / 2);
        (Traffic { tenant, class, from, to: self.links.len() - 1, payload_bytes }, Offer::Backlog { bytes })
    }

    fn run(&self, mut random: Random) -> Result<String, Violation> {
        let mut scenario = Scenario::new(&self.links, &self.weights, Random::new(random.bits()))?;
        if self.is_sealed {
            scenario.seal(0);
        }
        // On slower links, a period would have too few turns.
        if self.kbits() > 1_000 && random.chance(50) {
            scenario.use_large_packets();
        }
        let first_kbits = match self.disturbance {
            Disturbance::RateDrop { from_kbits } => from_kbits,
            _ => self.kbits(),
        };
        let neighbour = self.links.len();
        let mut origins = vec![(0, 0)];
        origins.extend(random.chance(40).then_some((0, neighbour)));
        origins.extend((1..self.weights.len()).map(|tenant| (tenant, random.between(0, self.bottleneck))));
        for (tenant, from) in origins {
            let (traffic, offer) = self.draw_load(&mut random, tenant, from, first_kbits);
            scenario.record(true, &format!("load: {traffic:?}, {offer:?}"));
            scenario.add(traffic, offer);
        }
        let first = scenario.loads[0].traffic;
        let burst = scenario.add(Traffic { payload_bytes: self.share_bytes(0, self.kbits()), ..first }, Offer::Nothing);
        let to = if random.chance(50) { 0 } else { neighbour };
        let local = scenario.add(Traffic { to, ..first }, Offer::Nothing);
        scenario.start()?;

        let period = self.set_rate(&mut scenario, local, first_kbits);
        scenario.run(period / 2)?;
        scenario.check_fair_goodput(self.bottleneck, period)?;
        self.check_locality(&mut scenario, local);

        match self.disturbance {
            Disturbance::Stall { edge, micros } => {
                scenario.pace_micros = scenario.pace_micros.max(PACE_MICROS_MAX / 2);
                scenario.loads[local].offer = Offer::Every { micros: SECOND / 2 };
                scenario.stall(edge, micros)?;
            }
            Disturbance::RateDrop { .. } => {}
            Disturbance::Burst => {
                scenario.loads[burst].offer = Offer::Burst(1);
                scenario.run_until(20 * period, |loads| loads[burst].is_finished())?;
            }
        }
        let pace_micros = scenario.pace_micros;
        let period = self.set_rate(&mut scenario, local, self.kbits());
        scenario.check_recovery(self.bottleneck, period / 2, period)?;
        scenario.pace_micros = scenario.pace_micros.max(pace_micros);
        self.check_locality(&mut scenario, local);
        scenario.check_no_waste();
        scenario.finish()
    }

    /// Sets the rate of the bottleneck, and adapts the rounds and the local load to it. Returns the period.
    fn set_rate(&self, scenario: &mut Scenario, local: usize, kbits: usize) -> u64 {
        let period = period_micros(kbits);
        scenario.world.set_rates(self.bottleneck, [kbits, self.links[self.bottleneck].kbits[1]]);
        scenario.pace_micros = PACE_MICROS_MAX.min(period / 40);
        scenario.loads[local].offer = Offer::Every { micros: period as u64 / 8 };
        period as u64
    }

    /// Checks that the local load has taken no longer than its own path and the rounds of the simulation explain.
    fn check_locality(&self, scenario: &mut Scenario, local: usize) {
        let Traffic { from, to, payload_bytes, .. } = scenario.loads[local].traffic;
        let mut micros_max = 2 * scenario.pace_micros as u64;
        if to != from {
            let link = self.links.last().unwrap();
            let sending_micros = 2 * payload_bytes * 8_000 / link.kbits[0];
            micros_max += link.round_trip_micros + (sending_micros + 2 * scenario.pace_micros) as u64;
        }
        scenario.check_locality(local, micros_max);
    }
}

/// Returns the duration of a measurement at a rate.
fn period_micros(kbits: usize) -> usize {
    PERIOD_MICROS_MAX.min(PERIOD_BYTES_MAX * 8_000 / kbits)
}

#[test]
fn the_four_checks_hold_with_random_rates() {
    let mut failed = Vec::new();
    for seed in crate::tests::shifted(0..crate::tests::seeds()) {
        let mut random = Random::new(seed);
        let case = Case::draw(&mut random);
        if let Err(figures) = case.run(random) {
            println!("seed {seed}: {case:?} {figures}");
            failed.push(seed);
        }
    }
    let replay = "TEST_SEED=<seed> GLOCAL_SIM_SEEDS=1 cargo test -p glocal-sim --lib slow_paths::seeds";
    assert!(failed.is_empty(), "{} seeds failed: {failed:?}\nreplay: {replay}", failed.len());
}
