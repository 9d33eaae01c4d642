//! Tests of the notices and invitations with which a hub and its regions try a downlink.

use glocal_core::queue::sched::{Direction, FINDER_TICK_MS};

use super::*;
use crate::shared::lines::LineSearch;
use crate::testing::parse;

/// Bytes that arrive from each region in a tick. The tenants have equal weights, so the first one gets too little.
const ARRIVED_BYTES: [u64; 2] = [2_000, 20_000];

/// A hub with two regions, each of which sends the messages of another tenant.
struct Star {
    hub: Node,
    regions: [Node; 2],
    search: LineSearch,
    /// Number of control frames that have crossed the edges.
    frames: usize,
    is_hub_running: bool,
    now: Time,
}

impl Star {
    fn new() -> Self {
        let mut hub = Node::new(0);
        let regions = [0, 1].map(|edge| {
            let mut region = Node::new(edge + 1);
            region.up(edge, 0);
            hub.up(edge, 0);
            region
        });
        Self { hub, regions, search: LineSearch::default(), frames: 0, is_hub_running: true, now: NOW }
    }

    fn flood(&self) {
        for (edge, region) in self.regions.iter().enumerate() {
            let (tenant, frame) = (region.tenant(TENANTS[edge]).key(), QueuedFrame::new(vec![0; 50_000].into()));
            let push = |lanes: &mut EdgeLanes| lanes.sched.push(tenant, Class::Bulk, frame, NOW, &mut lanes.drops);
            assert_eq!(region.link(edge).inbox().with(push), Pushed::Queued);
        }
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 1_000 / FINDER_TICK_MS {
            self.now = self.now.plus_millis(FINDER_TICK_MS);
            for (edge, region) in self.regions.iter().enumerate() {
                let report = WireReport { fastest_micros: Some(40_000), ..WireReport::default() };
                region.link(edge).report(report, &region.shared, self.now);
                let (link, bytes) = (self.hub.link(edge), ARRIVED_BYTES[edge]);
                link.count_arrived(self.hub.tenant(TENANTS[edge]).key(), usize::try_from(bytes).unwrap());
                link.report(WireReport { arrived_data_bytes: bytes, ..report }, &self.hub.shared, self.now);
                self.frames += pass_frames(region, &self.hub, edge, self.now);
                self.frames += pass_frames(&self.hub, region, edge, self.now);
            }
            if self.is_hub_running {
                self.search.tick(&self.hub.shared, self.now);
            }
        }
    }

    /// Returns for each region whether its lanes need the hub's credit.
    fn invited(&self) -> [bool; 2] {
        [0, 1].map(|edge| self.regions[edge].link(edge).inbox().with(|lanes| lanes.search.is_sending_on_line()))
    }

    fn is_on_downlink(&self, edge: usize) -> bool {
        self.hub.link(edge).inbox().with(|lanes| lanes.is_on_line(Direction::Downlink))
    }
}

fn pass_frames(from: &Node, to: &Node, edge: usize, now: Time) -> usize {
    let frames = from.link(edge).credit_frames().with(|frames| frames.take(&from.shared.tenants()));
    for got in parse(&frames.concat()) {
        let Got::Control(control) = got else { panic!("{got:?}") };
        assert_eq!(to.link(edge).on_credit_frame(control, &to.shared, now), None);
    }
    frames.len()
}

#[test]
fn edges_without_a_backlog_exchange_nothing() {
    let mut star = Star::new();
    star.run(10);
    assert_eq!((star.frames, star.hub.shared.lines.is_searching()), (0, false));
}

#[test]
fn a_hub_invites_congested_regions_and_the_invitations_expire() {
    let mut star = Star::new();
    star.flood();
    star.run(5);
    assert_eq!((star.invited(), star.is_on_downlink(0)), ([true; 2], true));
    assert!(star.hub.shared.lines.load(Direction::Downlink).is_none(), "no line is shown before it has helped");
    star.is_hub_running = false;
    star.run(4);
    assert_eq!(star.invited(), [false; 2]);
}

#[test]
fn a_trial_ends_with_the_bridge_of_one_of_its_two_edges() {
    let mut star = Star::new();
    star.flood();
    star.run(5);
    star.hub.link(0).forget_credit(&star.hub.shared);
    assert!(!star.search.tick(&star.hub.shared, star.now));
    assert!(!star.is_on_downlink(1));
}

#[test]
fn an_edge_with_its_own_line_joins_no_trial() {
    for is_set_at_hub in [true, false] {
        let mut star = Star::new();
        let node = if is_set_at_hub { &star.hub } else { &star.regions[0] };
        node.link(0)
            .inbox()
            .with(|lanes| lanes.set_line_rates(LineRates { has_own_line: true, ..LineRates::default() }));
        star.flood();
        star.run(5);
        assert_eq!(star.invited(), [false; 2]);
    }
}
