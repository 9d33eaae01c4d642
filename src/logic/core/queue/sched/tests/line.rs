//! Tests of a line with the schedulers of its edges. `glocal-sim` has random cases with whole brokers.

use super::*;
use crate::mesh::edge::EdgeKey;
use crate::queue::inbox::Lanes as _;

const RATE: u64 = 1_000_000;

struct Star {
    line: Line,
    edges: Vec<Hdwrr>,
    /// Edges that send nothing.
    frozen: Vec<u32>,
    now: Time,
}

impl Star {
    fn new(edges: usize) -> Self {
        let mut line = Line::default();
        line.set_rate(Some(RATE), ZERO);
        let mut edges: Vec<_> = std::iter::repeat_with(Hdwrr::default).take(edges).collect();
        for edge in &mut edges {
            edge.set_credit_window(Direction::Uplink, Some(CreditWindow::of_uplink(RATE)));
        }
        Self { line, edges, frozen: Vec::new(), now: ZERO }
    }

    fn load(&mut self, edge: u32, tenant: TenantKey, class: Class, frames: usize) {
        (0..frames).for_each(|_| push(&mut self.edges[edge as usize], tenant, class, 60_000));
        self.request(edge);
    }

    fn request(&mut self, edge: u32) {
        for (_, credit) in self.edges[edge as usize].take_requests() {
            self.line.request(EdgeKey(edge), credit);
        }
    }

    /// Runs for some time, in which the line wakes every `step_ms`. [`B`] has weight 3. Returns the sent slices.
    fn run(&mut self, millis: u64, step_ms: u64) -> Vec<Slice> {
        let weights_of = |tenant| Weights { tenant: if tenant == B { 3 } else { 1 }, classes: [4, 4, 2, 1] };
        let mut slices = Vec::new();
        for _ in 0..millis / step_ms {
            self.now = self.now.plus_millis(step_ms);
            let grants: Vec<_> = std::iter::from_fn(|| self.line.grant(self.now, weights_of)).collect();
            for (EdgeKey(edge), credit) in grants {
                self.edges[edge as usize].grant(Direction::Uplink, credit, self.now);
                if !self.frozen.contains(&edge) {
                    slices.extend(std::iter::from_fn(|| slice_of(&mut self.edges[edge as usize])));
                    self.request(edge);
                }
            }
        }
        slices
    }
}

/// Returns the part of the line that some of the slices have had in `seconds`, in percent.
fn percent(slices: &[Slice], seconds: u64, is_counted: impl Fn(&Slice) -> bool) -> u64 {
    slices.iter().filter(|slice| is_counted(slice)).map(|slice| slice.bytes as u64).sum::<u64>() * 100 / seconds / RATE
}

#[test]
fn a_tenant_gains_nothing_from_a_thousand_edges_even_if_the_line_wakes_late() {
    for step_ms in [1, 20] {
        let mut star = Star::new(1_001);
        (0..1_000).for_each(|edge| star.load(edge, A, Class::Bulk, 1));
        star.load(1_000, B, Class::Bulk, 100);
        let slices = star.run(5_000, step_ms);
        // Packet headers take the rest.
        assert_eq!([A, B].map(|tenant| percent(&slices, 5, |slice| slice.tenant == tenant)), [23, 71]);
    }
}

#[test]
fn classes_on_different_edges_share_by_their_weights() {
    let mut star = Star::new(5);
    (0..4).for_each(|edge| star.load(edge, A, Class::Bulk, 20));
    star.load(4, A, Class::Ctrl, 100);
    assert_eq!(percent(&star.run(5_000, 1), 5, |slice| slice.class == Class::Ctrl), 76);
}

#[test]
fn a_frozen_edge_takes_only_one_window() {
    let mut star = Star::new(2);
    star.load(0, A, Class::Bulk, 100);
    star.load(1, B, Class::Bulk, 100);
    star.frozen.push(1);
    assert_eq!(percent(&star.run(5_000, 1), 5, |_| true), 93);
}

#[test]
fn a_sparse_tenant_gets_one_of_the_next_grants() {
    let mut star = Star::new(50);
    (0..50).for_each(|edge| star.load(edge, A, Class::Bulk, 2));
    for pause_ms in 30..40 {
        star.run(pause_ms, 1);
        push(&mut star.edges[7], C, Class::Live, 100);
        star.request(7);
        assert!(star.run(6, 1).iter().any(|slice| slice.tenant == C));
    }
}

#[test]
fn requests_survive_a_change_of_the_rate_and_end_with_their_bridge() {
    let mut star = Star::new(2);
    (0..2).for_each(|edge| star.load(edge, A, Class::Bulk, 10));
    star.run(100, 1);
    star.line.forget_edge(EdgeKey(1));
    star.line.set_rate(None, star.now);
    let before = star.edges[1].backlog_bytes();
    star.run(100, 1);
    assert_eq!([star.edges[0].backlog_bytes(), star.edges[1].backlog_bytes()], [0, before]);
    assert!(star.line.is_empty());
}

#[test]
fn a_lane_sends_two_packets_ahead_of_the_downlink_and_ignores_grants_that_it_has_not_requested() {
    let mut hdwrr = Hdwrr::default();
    hdwrr.set_credit_window(Direction::Downlink, Some(CreditWindow::of_downlink(RATE, 0)));
    let sent = |hdwrr: &mut Hdwrr| std::iter::from_fn(|| slice_of(hdwrr)).map(|slice| slice.bytes).sum::<usize>();
    push(&mut hdwrr, A, Class::Live, 100);
    assert_eq!((sent(&mut hdwrr), hdwrr.take_requests().count()), (100, 0), "a small message needs no request");
    hdwrr.grant(Direction::Downlink, LaneCredit { tenant: A, class: Class::Live, bytes: usize::MAX }, ZERO);
    push(&mut hdwrr, A, Class::Live, 10_000);
    assert_eq!(sent(&mut hdwrr), 2_300);
    let (direction, credit) = hdwrr.take_requests().next().unwrap();
    assert_eq!(credit.bytes, 10_100);
    hdwrr.grant(direction, credit, ZERO);
    assert_eq!(sent(&mut hdwrr), 7_700);
}
