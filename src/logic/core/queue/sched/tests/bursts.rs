//! Tests of `live` at an edge, with simulated time: bursts arrive whole, and a standing overload has a bounded delay.

use super::*;
use crate::limits::{EDGE_LANE_BYTES_MAX, LIVE_AGE_MS_MAX, LIVE_BURST_FACTOR};

const MESSAGE_BYTES: usize = 1_000;
const STEP_MS: u64 = 100;
const STEPS_PER_S: u64 = 1_000 / STEP_MS;

/// Edge that carries messages of tenant A at a fixed rate.
#[derive(Default)]
struct Edge {
    hdwrr: Hdwrr,
    step: u64,
    messages_per_step: usize,
    ttl_ms: Option<u32>,
    /// Bytes that the link has carried beyond its rate.
    debt_bytes: usize,
    pushed: u64,
    sent: u64,
    dropped: u64,
}

impl Edge {
    fn with_rate(messages_per_s: usize) -> Self {
        Self { messages_per_step: messages_per_s / 10, ..Self::default() }
    }

    fn now(&self) -> Time {
        Time::from_millis(self.step * STEP_MS)
    }

    fn publish(&mut self, count: usize) {
        let now = self.now();
        for _ in 0..count {
            let message = frame(MESSAGE_BYTES).with_ttl_ms(self.ttl_ms);
            self.pushed += 1;
            self.dropped += match self.hdwrr.push(A, Class::Live, message, now, &mut Drops::new()) {
                Pushed::Queued => 0,
                Pushed::DroppedNewest => 1,
                Pushed::DroppedOldest { frames, .. } => frames,
            };
        }
    }

    /// Publishes at a steady rate. Returns the longest delay of the first waiting message, in milliseconds.
    fn run(&mut self, seconds: u64, messages_per_s: usize) -> u64 {
        let mut most = 0;
        for _ in 0..seconds * STEPS_PER_S {
            self.publish(messages_per_s / 10);
            self.carry();
            let since = self.hdwrr.lane_since(A, Class::Live).unwrap_or(self.now());
            most = most.max(self.now().micros_since(since) / 1_000);
            self.step += 1;
        }
        most
    }

    fn carry(&mut self) {
        let now = self.now();
        let mut drops = Drops::new();
        if self.step.is_multiple_of(STEPS_PER_S) {
            self.hdwrr.watch_overloads(now, &mut drops);
        }
        let budget_bytes = self.messages_per_step * MESSAGE_BYTES;
        self.hdwrr.set_rate(10 * budget_bytes as u64);
        while self.debt_bytes < budget_bytes
            && let Some(slice) = self.hdwrr.next_slice(now, &mut Vec::new(), &mut drops)
        {
            self.debt_bytes += slice.bytes;
            self.sent += slice.messages;
        }
        self.debt_bytes = self.debt_bytes.saturating_sub(budget_bytes);
        self.dropped += drops.frames();
        self.hdwrr.check();
    }
}

#[test]
fn a_burst_arrives_whole_after_minutes_beside_steady_traffic() {
    let mut edge = Edge::with_rate(120);
    edge.publish(30_000);
    assert!(edge.run(600, 60) > 200_000);
    assert_eq!((edge.sent, edge.dropped), (edge.pushed, 0));
}

#[test]
fn at_twice_the_rate_the_delay_falls_to_ten_seconds_within_two_minutes_and_a_later_burst_is_whole() {
    for rate in [10, 120, 1_000] {
        let mut edge = Edge::with_rate(rate);
        edge.run(120, 2 * rate);
        let delay_ms = edge.run(120, 2 * rate);
        assert!(delay_ms <= LIVE_AGE_MS_MAX + STEP_MS, "{rate}: {delay_ms} ms");
        edge.run(30, rate / 2);
        let dropped = edge.dropped;
        assert!(dropped > 0);

        edge.publish(25 * rate);
        edge.run(30, 0);
        assert_eq!((edge.sent + edge.dropped, edge.dropped), (edge.pushed, dropped), "{rate}");
    }
}

#[test]
fn periodic_bursts_that_overflow_the_lane_are_an_overload() {
    let mut edge = Edge::with_rate(120);
    while edge.dropped == 0 {
        edge.run(25, 0);
        edge.publish(10_000);
    }
    assert!(edge.hdwrr.held_bytes() <= EDGE_LANE_BYTES_MAX * LIVE_BURST_FACTOR);
    assert!(edge.run(5, 0) <= LIVE_AGE_MS_MAX + STEP_MS);
}

#[test]
fn a_time_to_live_keeps_values_fresh_and_costs_a_later_burst_nothing() {
    let mut edge = Edge { ttl_ms: Some(500), ..Edge::with_rate(120) };
    assert!(edge.run(100, 240) <= 500 + STEP_MS);
    edge.run(1, 0);
    let dropped = edge.dropped;
    edge.ttl_ms = None;
    edge.publish(3_000);
    edge.run(30, 0);
    assert_eq!((edge.sent + edge.dropped, edge.dropped), (edge.pushed, dropped));
}

#[test]
fn bursts_of_many_tenants_enter_a_full_edge_and_keep_no_large_frame_out() {
    let mut hdwrr = Hdwrr::default();
    for tenant in [A, B] {
        while hdwrr.push(tenant, Class::Tele, frame(60_000), ZERO, &mut Drops::new()) == Pushed::Queued {}
    }
    for tenant in (1..=12).map(TenantKey) {
        (0..200).for_each(|_| push(&mut hdwrr, tenant, Class::Live, 60_000));
    }
    let large = QueuedFrame::new(Bytes::from(vec![0; 1 << 20]));
    for class in Class::ALL {
        assert_eq!(hdwrr.push(TenantKey(13), class, large.clone(), ZERO, &mut Drops::new()), Pushed::Queued, "{class}");
    }
    hdwrr.check();
}

#[test]
fn large_live_frames_stay_within_the_memory_of_the_peer_even_with_small_lanes() {
    let mut hdwrr = Hdwrr::default();
    hdwrr.set_limits(65_536, 1 << 20);
    let large = QueuedFrame { tail: Some(Bytes::from(vec![0; 8 << 20])), ..frame(1) };
    let is_queued =
        |key: &TenantKey| hdwrr.push(*key, Class::Live, large.clone(), ZERO, &mut Drops::new()) == Pushed::Queued;
    assert_eq!((0..20).map(TenantKey).filter(is_queued).count(), 4);
}
