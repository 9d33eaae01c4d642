//! Tests of the finder, with a real line before the send windows of a hub. Each edge carries one tenant's flood.

use std::collections::BTreeSet;

use super::super::Random;
use super::link::{Link, STEP_MICROS, Sender};
use crate::keys::TenantKey;
use crate::mesh::edge::EdgeKey;
use crate::name::Class;
use crate::queue::sched::finder::LineSample;
use crate::queue::sched::line::burst_bytes;
use crate::queue::sched::{
    Congestion, Direction, EdgeSample, FINDER_TICK_MS, Finder, LaneCredit, Line, PathTick, Weights,
};
use crate::time::Time;

/// The tenants have the weights 3 and 1.
const HEAVY: TenantKey = TenantKey(0);
const LIGHT: TenantKey = TenantKey(1);

struct Edge {
    tenant: TenantKey,
    /// Its link, and the place of its flow there.
    link: usize,
    place: usize,
    congestion: Congestion,
    requested_bytes: usize,
    /// True if the peer requests credit that it does not use.
    is_greedy: bool,
}

#[derive(Default)]
struct Hub {
    links: Vec<Link>,
    edges: Vec<Edge>,
    line: Line,
    /// `None` for the baseline.
    finder: Option<Finder>,
    /// Time by which the finder's ticks are late.
    late_ms: u64,
    now: Time,
}

fn weight_of(tenant: TenantKey) -> u32 {
    if tenant == HEAVY { 3 } else { 1 }
}

fn key_of(number: usize) -> EdgeKey {
    EdgeKey(u32::try_from(number).unwrap())
}

/// Returns a link of 256 kbit/s to 4 Mbit/s.
fn draw_link(random: &mut Random) -> Link {
    let mut link = Link::new(10 + random.next() % 90);
    link.rate = 32_000 << (random.next() % 5);
    link.buffer_micros = (300 + random.next() % 700) * 1_000;
    link.flows.clear();
    link
}

impl Hub {
    /// Returns a hub whose edges share one link. The heavy tenant has one edge, and the light one all others.
    fn shared(seed: u64) -> Self {
        let mut random = Random(seed);
        let link = draw_link(&mut random);
        Self::on_link(link, 3 + random.next() % 4)
    }

    fn on_link(mut link: Link, light_edges: u64) -> Self {
        link.flows.clear();
        let mut hub = Self { links: vec![link], finder: Some(Finder::default()), ..Self::default() };
        hub.add_edge(HEAVY, 0);
        (0..light_edges).for_each(|_| hub.add_edge(LIGHT, 0));
        hub
    }

    /// Returns a hub whose edges have a link each. The heavy tenant has the first.
    fn separate(seed: u64) -> Self {
        let mut random = Random(seed);
        let mut hub = Self { finder: Some(Finder::default()), ..Self::default() };
        for (link, tenant) in [HEAVY, LIGHT, LIGHT, LIGHT].into_iter().enumerate() {
            hub.links.push(draw_link(&mut random));
            hub.add_edge(tenant, link);
        }
        hub
    }

    fn add_edge(&mut self, tenant: TenantKey, link: usize) {
        let place = self.links[link].flows.len();
        self.links[link].add(Sender::bridge());
        self.links[link].shake_hands();
        let congestion = Congestion::default();
        self.edges.push(Edge { tenant, link, place, congestion, requested_bytes: 0, is_greedy: false });
    }

    /// Returns the bytes per second of each tenant.
    fn run(&mut self, seconds: u64) -> [u64; 2] {
        let mut bytes = [0; 2];
        let tick_ms = FINDER_TICK_MS + self.late_ms;
        for _ in 0..seconds * 1_000 / tick_ms {
            for _ in 0..tick_ms * 1_000 / STEP_MICROS {
                self.now = self.now.plus_micros(STEP_MICROS);
                self.grant();
                self.links.iter_mut().for_each(Link::step);
            }
            self.tick(&mut bytes);
        }
        bytes.map(|bytes| bytes / seconds)
    }

    fn grant(&mut self) {
        let Some(rate) = self.finder.as_ref().and_then(Finder::rate) else { return };
        for (number, edge) in self.edges.iter_mut().enumerate() {
            let Some(credit_bytes) = self.links[edge.link].flows[edge.place].credit_bytes else { continue };
            let admitted_bytes = if edge.is_greedy { 0 } else { usize::try_from(credit_bytes).unwrap() };
            let covered_bytes = admitted_bytes + edge.requested_bytes;
            let bytes = (3 * burst_bytes(rate)).saturating_sub(covered_bytes);
            edge.requested_bytes += bytes;
            self.line.request(key_of(number), LaneCredit { tenant: edge.tenant, class: Class::Bulk, bytes });
        }
        let weights_of = |tenant| Weights { tenant: weight_of(tenant), classes: [1; 4] };
        while let Some((EdgeKey(number), credit)) = self.line.grant(self.now, weights_of) {
            let edge = &mut self.edges[number as usize];
            edge.requested_bytes -= credit.bytes;
            *self.links[edge.link].flows[edge.place].credit_bytes.as_mut().unwrap() += credit.bytes as u64;
        }
    }

    fn tick(&mut self, tenant_bytes: &mut [u64; 2]) {
        let mut samples = Vec::new();
        for (number, edge) in self.edges.iter_mut().enumerate() {
            let traffic = std::mem::take(&mut self.links[edge.link].flows[edge.place].traffic);
            let bytes = traffic.delivered_bytes[0];
            tenant_bytes[edge.tenant.0 as usize] += bytes;
            edge.congestion.tick(
                &BTreeSet::from([edge.tenant]),
                traffic,
                (FINDER_TICK_MS + self.late_ms) * 1_000,
                self.now,
            );
            if edge.congestion.is_congested() {
                samples.push(EdgeSample {
                    backlogged: edge.congestion.backlogged().collect(),
                    tenants: [(edge.tenant, bytes)].into(),
                    ..edge.congestion.sample(key_of(number), Direction::Uplink)
                });
            }
        }

        let Some(finder) = &mut self.finder else { return };
        finder.tick(&samples, self.line.take_sample(), weight_of, self.now);
        self.line.set_found_rate(finder.rate(), self.now);
        for (number, edge) in self.edges.iter_mut().enumerate() {
            let is_on_line = finder.is_on_line(key_of(number));
            let flow = &mut self.links[edge.link].flows[edge.place];
            if let Sender::Bridge(window) = &mut flow.sender {
                window.set_found_line(is_on_line);
            }
            flow.credit_bytes = is_on_line.then_some(flow.credit_bytes.unwrap_or(0));
            if !is_on_line {
                edge.requested_bytes = 0;
                self.line.forget_edge(key_of(number));
            }
        }
    }

    /// Checks that each tenant gets 85 % of its share of the first link, in the next 20 s.
    fn check_shares(&mut self, case: &str) {
        let [heavy, light] = self.run(20);
        let percents = [heavy * 400 / 3, light * 400].map(|part| part / self.links[0].rate);
        assert!(percents.iter().all(|percent| *percent >= 85), "{case}: {percents:?} % of {} B/s", self.links[0].rate);
    }
}

#[test]
fn without_the_finder_the_tenant_with_more_edges_gets_more() {
    let mut hub = Hub { finder: None, ..Hub::shared(0) };
    hub.run(20);
    let [heavy, light] = hub.run(20);
    assert!(heavy < light, "{heavy} and {light} B/s");
}

#[test]
fn tenants_share_a_line_by_weight_while_its_rate_changes() {
    for seed in 0..6 {
        let mut hub = Hub::shared(seed);
        hub.run(20);
        hub.check_shares(&format!("seed {seed}"));
        hub.links[0].rate *= 2;
        hub.run(15);
        hub.check_shares(&format!("seed {seed}, doubled"));
        hub.links[0].rate /= 2;
        hub.run(15);
        hub.check_shares(&format!("seed {seed}, halved"));
    }
}

/// Real windows keep most of a trial's shares for some seconds after its end. Those of the simulated link do not.
#[test]
fn a_halved_line_is_found_again_although_the_windows_hide_the_gain() {
    let mut finder = Finder::default();
    for tick in 1..600 {
        let (capacity, heavy_percent) = if tick < 200 { (120_000, 25) } else { (60_000, 56) };
        let rate = finder.rate().unwrap_or(u64::MAX);
        let heavy_percent = if finder.rate().is_some() { 75 } else { heavy_percent };
        let bytes = rate.min(capacity) * FINDER_TICK_MS / 1_000;
        let samples = [(HEAVY, heavy_percent), (LIGHT, 100 - heavy_percent)].map(|(tenant, percent)| EdgeSample {
            key: EdgeKey(tenant.0),
            backlogged: vec![tenant],
            tenants: [(tenant, bytes * percent / 100)].into(),
            rate: (rate.min(capacity) * percent / 100) as f64,
            smoothed_rate: (rate.min(capacity) * percent / 100) as f64,
            least_rtt_seconds: 0.04,
            queue_seconds: Some(if rate > capacity { 0.3 } else { 0.0 }),
        });
        let line = LineSample { granted_bytes: bytes, has_requests: finder.rate().is_some(), ..LineSample::default() };
        finder.tick(&samples, line, weight_of, Time(0).plus_millis(tick * FINDER_TICK_MS));
        assert!(tick < 350 || finder.capacity().is_some(), "tick {tick}");
    }
}

#[test]
fn an_edge_stays_congested_while_its_queue_moves_from_the_router_to_its_lanes() {
    let mut congestion = Congestion::default();
    for tick in 0..40 {
        let (rtt_micros, waiting) = match tick {
            0 => (40_000, BTreeSet::new()),
            1..20 => (300_000, BTreeSet::new()),
            _ => (40_000, BTreeSet::from([LIGHT])),
        };
        let path = PathTick { delivered_bytes: [5_000, 0], fastest_micros: Some(rtt_micros), ..PathTick::default() };
        congestion.tick(&waiting, path, FINDER_TICK_MS * 1_000, Time(0).plus_millis(tick * FINDER_TICK_MS));
        assert!(tick < 19 || congestion.is_congested(), "tick {tick}");
    }
}

#[test]
fn a_long_path_fills_before_the_trial_and_then_keeps_its_line() {
    let mut hub = Hub::on_link(Link::new(600), 4);
    hub.links[0].rate = 2_500_000;
    hub.run(20);
    (0..5).for_each(|part| hub.check_shares(&format!("part {part}")));
}

#[test]
fn a_lossy_line_and_a_busy_host_cause_no_false_cuts() {
    for seed in 0..4 {
        let mut hub = Hub::shared(seed);
        let link = &mut hub.links[0];
        (link.loss, link.host_run_micros, link.host_pause_micros) = (20, 10_000, 10_000);
        hub.run(20);
        hub.check_shares(&format!("seed {seed}"));
    }
}

#[test]
fn a_starved_broker_cuts_nothing_and_gives_the_line_up() {
    let mut hub = Hub::shared(0);
    hub.run(20);
    let rate_of = |hub: &Hub| hub.finder.as_ref().unwrap().rate();
    let before = rate_of(&hub).unwrap();
    (hub.late_ms, hub.links[0].host_run_micros, hub.links[0].host_pause_micros) = (50, 1_000, 150_000);
    hub.run(2);
    assert!(rate_of(&hub) >= Some(before), "{:?} in place of {before}", rate_of(&hub));
    hub.run(3);
    assert_eq!(rate_of(&hub), None);
    (hub.late_ms, hub.links[0].host_pause_micros) = (0, 0);
    hub.run(20);
    hub.check_shares("afterwards");
}

#[test]
fn a_stated_rate_that_is_too_high_is_only_an_upper_bound() {
    let mut hub = Hub::shared(1);
    hub.line.set_rate(Some(hub.links[0].rate * 14 / 10), hub.now);
    hub.run(20);
    hub.check_shares("stated too high");
}

#[test]
fn trials_cost_a_tenant_on_separate_links_less_than_a_tenth() {
    for seed in 0..6 {
        let [without, with] =
            [None, Some(Finder::default())].map(|finder| Hub { finder, ..Hub::separate(seed) }.run(60));
        assert!((0..2).all(|at| with[at] * 10 >= without[at] * 9), "seed {seed}: {with:?} in place of {without:?}");
    }
}

#[test]
fn the_bridges_keep_half_of_their_rate_beside_a_running_tcp_flow() {
    for seed in 0..6 {
        let [without, with] = [None, Some(Finder::default())].map(|finder| {
            let mut hub = Hub { finder, ..Hub::shared(seed) };
            hub.links[0].add(Sender::cubic());
            hub.run(60).iter().sum::<u64>()
        });
        assert!(2 * with >= without, "seed {seed}: {with} B/s in place of {without}");
    }
}

/// The peer feigns a thin link until a trial begins, and a gain during the trial.
#[test]
fn a_lying_peer_takes_at_most_a_tenth_from_a_tenant_on_other_links() {
    for (seed, gained_percent, is_greedy) in [(1, 80, true), (2, 200, true), (3, 80, false)] {
        let mut honest = Hub { finder: None, ..Hub::separate(seed) };
        honest.run(5);
        let [_, without] = honest.run(20);
        let mut hub = Hub::separate(seed);
        hub.edges[0].is_greedy = is_greedy;
        let mut bytes = 0;
        for _ in 0..600 {
            let is_trial = hub.finder.as_ref().is_some_and(|finder| finder.rate().is_some());
            hub.links[0].rate = without * if is_trial { gained_percent } else { 5 } / 100;
            bytes += hub.run(1)[1];
        }
        assert!(bytes / 600 * 10 >= without * 9, "seed {seed}: {} B/s in place of {without}", bytes / 600);
    }
}
