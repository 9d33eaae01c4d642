//! Fixed cases. Origins reach the target over a relay, and the edge from the relay to the target is slow.

use glocal_core::limits::{EDGE_BYTES_DEFAULT, EDGE_LANE_BYTES_MIN, INTEREST_RENEW_MS};
use glocal_core::name::Class;

use super::load::{Offer, Traffic};
use super::scenario::{Link, SECOND, Scenario};
use crate::bandwidth::KBITS_MAX;
use crate::random::Random;

const RELAY: usize = 0;
const TARGET: usize = 1;
/// First origin. The others follow it.
const ORIGIN: usize = 2;
const SLOW_EDGE: usize = 0;

const BULK: Traffic = Traffic { tenant: 0, class: Class::Bulk, from: ORIGIN, to: TARGET, payload_bytes: 1_000 };
const SMALL_CTRL: Traffic = Traffic { class: Class::Ctrl, payload_bytes: 100, ..BULK };
/// Backlog that exceeds the first window.
const BACKLOG: Offer = Offer::Backlog { bytes: 300_000 };

/// Returns a scenario with these rates on the slow edge, towards the target and back.
fn relayed(origins: usize, kbits: [usize; 2], weights: &[u32]) -> Scenario {
    let mut links = vec![Link { ends: [RELAY, TARGET], kbits, round_trip_micros: 20_000 }];
    links.extend((ORIGIN..ORIGIN + origins).map(|origin| fast([RELAY, origin])));
    Scenario::new(&links, weights, Random::new(1)).unwrap()
}

const fn fast(ends: [usize; 2]) -> Link {
    Link { ends, kbits: [KBITS_MAX; 2], round_trip_micros: 0 }
}

/// Returns a scenario in which each origin has had a backlog of `bulk` for five seconds.
fn backlogged(origins: usize, kbits: usize, payload_bytes: usize) -> Scenario {
    let mut scenario = relayed(origins, [kbits; 2], &[1, 1]);
    for from in ORIGIN..ORIGIN + origins {
        scenario.add(Traffic { from, payload_bytes, ..BULK }, BACKLOG);
    }
    scenario.start().unwrap();
    scenario.run(5 * SECOND).unwrap();
    scenario
}

#[track_caller]
fn finish(mut scenario: Scenario) {
    scenario.check_no_waste();
    finish_after_losses(scenario);
}

#[track_caller]
fn finish_after_losses(scenario: Scenario) {
    match scenario.finish() {
        Ok(figures) => println!("{figures}"),
        Err(figures) => panic!("{figures}"),
    }
}

fn share_beside_a_flood(from: usize, is_sealed: bool) {
    let mut scenario = relayed(1, [256; 2], &[1, 4]);
    if is_sealed {
        scenario.seal(0);
    }
    scenario.use_large_packets();
    let light = scenario.add(Traffic { from, ..BULK }, Offer::Every { micros: SECOND / 10 });
    let tele = Traffic { tenant: 1, class: Class::Tele, from, payload_bytes: 16_000, ..BULK };
    let flood = scenario.add(tele, Offer::Nothing);
    scenario.start().unwrap();
    // The origin learns the round-trip time of the idle path, which is shorter than one turn of the flood.
    scenario.run(2 * SECOND).unwrap();
    scenario.loads[light].offer = Offer::Backlog { bytes: 64_000 };
    scenario.loads[flood].offer = BACKLOG;
    scenario.check_fair_goodput(SLOW_EDGE, 30 * SECOND).unwrap();
    finish(scenario);
}

#[test]
fn a_light_tenant_gets_its_share_of_the_first_hop() {
    share_beside_a_flood(RELAY, false);
}

#[test]
fn a_light_tenant_gets_its_share_behind_a_relay() {
    share_beside_a_flood(ORIGIN, false);
}

#[test]
fn a_sealed_tenant_gets_its_share_behind_a_relay() {
    share_beside_a_flood(ORIGIN, true);
}

#[test]
fn four_origins_fill_an_edge_and_none_starves() {
    let mut scenario = backlogged(4, 1_000, 8_000);
    scenario.check_fair_goodput(SLOW_EDGE, 25 * SECOND).unwrap();
    scenario.check_parts(50);
    finish(scenario);
}

#[test]
fn goodput_returns_after_a_stall_of_three_seconds() {
    let mut scenario = backlogged(3, 256, 4_000);
    scenario.stall(SLOW_EDGE, 3 * SECOND).unwrap();
    scenario.check_recovery(SLOW_EDGE, SECOND, 10 * SECOND).unwrap();
    scenario.check_recovery(SLOW_EDGE, 0, 25 * SECOND).unwrap();
    finish(scenario);
}

#[test]
fn goodput_follows_a_tenfold_drop_of_the_rate_and_its_return() {
    let mut scenario = backlogged(2, 1_000, 4_000);
    scenario.world.set_rates(SLOW_EDGE, [100; 2]);
    scenario.check_recovery(SLOW_EDGE, SECOND, 60 * SECOND).unwrap();
    scenario.world.set_rates(SLOW_EDGE, [1_000; 2]);
    scenario.check_recovery(SLOW_EDGE, 2 * SECOND, 4 * SECOND).unwrap();
    finish(scenario);
}

#[test]
fn a_long_path_is_filled() {
    let long = Link { ends: [RELAY, TARGET], kbits: [10_000; 2], round_trip_micros: 600_000 };
    let mut scenario = Scenario::new(&[long, fast([RELAY, ORIGIN])], &[1, 1], Random::new(1)).unwrap();
    scenario.add(Traffic { payload_bytes: 50_000, ..BULK }, Offer::Backlog { bytes: 2_000_000 });
    scenario.start().unwrap();
    scenario.run(4 * SECOND).unwrap();
    scenario.check_fair_goodput(SLOW_EDGE, 3 * SECOND).unwrap();
    finish(scenario);
}

#[test]
fn a_message_of_one_megabyte_is_sent_once() {
    let mut scenario = relayed(1, [200; 2], &[1, 1]);
    let large = scenario.add(Traffic { payload_bytes: 1_000_000, ..BULK }, Offer::Burst(1));
    let small = scenario.add(BULK, Offer::Nothing);
    scenario.start().unwrap();
    scenario.run_until(60 * SECOND, |loads| loads[large].is_finished()).unwrap();
    scenario.check_latency("40 s of transfer", large, 42 * SECOND);
    scenario.loads[small].offer = Offer::Burst(1);
    scenario.run_until(30 * SECOND, |loads| loads[small].is_finished()).unwrap();
    scenario.check_latency("the next message", small, SECOND);
    finish(scenario);
}

#[test]
fn a_message_for_two_targets_crosses_their_common_edge_once() {
    let behind_target = ORIGIN + 1;
    let slow = Link { ends: [RELAY, TARGET], kbits: [1_000; 2], round_trip_micros: 20_000 };
    let links = [slow, fast([RELAY, ORIGIN]), fast([TARGET, behind_target])];
    let mut scenario = Scenario::new(&links, &[1, 1], Random::new(1)).unwrap();
    let load = scenario.add(Traffic { payload_bytes: 8_000, ..BULK }, BACKLOG);
    scenario.loads[load].subscribe_at(&mut scenario.world, behind_target);
    scenario.start().unwrap();
    scenario.check_fair_goodput(SLOW_EDGE, 10 * SECOND).unwrap();
    finish(scenario);
}

#[test]
fn local_traffic_is_unaffected_by_a_burst_over_a_slow_edge() {
    for from in [ORIGIN, RELAY] {
        let mut scenario = relayed(1, [64; 2], &[1, 1]);
        let ctrl = Traffic { class: Class::Ctrl, from, ..BULK };
        scenario.add(ctrl, Offer::Burst(110));
        let local = scenario.add(Traffic { to: from, payload_bytes: 16_000, ..ctrl }, Offer::Every { micros: 100_000 });
        scenario.start().unwrap();
        scenario.run(30 * SECOND).unwrap();
        scenario.check_locality(local, 100_000);
        finish(scenario);
    }
}

#[test]
fn local_traffic_is_unaffected_by_a_late_renewal_of_interest() {
    let mut scenario = relayed(1, [64; 2], &[1, 1]);
    scenario.add(SMALL_CTRL, Offer::Nothing);
    let ctrl = Traffic { to: ORIGIN, payload_bytes: 50_000, ..SMALL_CTRL };
    let local = scenario.add(ctrl, Offer::Every { micros: 100_000 });
    scenario.start().unwrap();
    scenario.run(INTEREST_RENEW_MS * 1000 - SECOND).unwrap();
    scenario.stall(SLOW_EDGE, 4 * SECOND).unwrap();
    scenario.run(2 * SECOND).unwrap();
    scenario.check_locality(local, 100_000);
    finish(scenario);
}

#[test]
fn ctrl_that_fills_the_return_path_leaves_the_other_direction_half_its_rate() {
    let mut scenario = relayed(1, [1_000, 64], &[1, 1]);
    scenario.add(Traffic { class: Class::Ctrl, from: TARGET, to: ORIGIN, ..BULK }, BACKLOG);
    let forward = scenario.add(Traffic { payload_bytes: 5_000, ..BULK }, BACKLOG);
    scenario.start().unwrap();
    scenario.run(5 * SECOND).unwrap();
    scenario.run(15 * SECOND).unwrap();
    let delivered = scenario.loads[forward].delivered;
    let possible = 15 * 125_000 / 5_000;
    scenario.record(2 * delivered >= possible, &format!("fast direction: {delivered} of {possible} messages"));
    finish(scenario);
}

#[test]
fn three_publishers_at_one_broker_get_similar_parts() {
    for class in [Class::Ctrl, Class::Bulk] {
        let mut scenario = relayed(1, [256; 2], &[1, 1]);
        for _ in 0..3 {
            // Only the broker limits these publishers. Equal backlogs would make their parts equal.
            scenario.add(Traffic { class, payload_bytes: 16_000, ..BULK }, Offer::Backlog { bytes: usize::MAX });
        }
        scenario.start().unwrap();
        scenario.run(10 * SECOND).unwrap();
        scenario.check_fair_goodput(SLOW_EDGE, 30 * SECOND).unwrap();
        scenario.check_parts(70);
        finish(scenario);
    }
}

#[test]
fn ctrl_overtakes_a_megabyte_of_bulk_on_one_connection() {
    let mut scenario = relayed(1, [256; 2], &[1, 1]);
    let bulk = scenario.add(Traffic { payload_bytes: 20_000, ..BULK }, Offer::Burst(50));
    let ctrl = scenario.add(SMALL_CTRL, Offer::Burst(1));
    scenario.loads[ctrl].publisher = scenario.loads[bulk].publisher;
    scenario.start().unwrap();
    scenario.run_until(40 * SECOND, |loads| loads[ctrl].is_finished()).unwrap();
    scenario.check_latency("ctrl behind bulk", ctrl, SECOND);
    finish(scenario);
}

#[test]
fn a_frozen_target_does_not_delay_a_healthy_one() {
    let mut scenario = relayed(2, [KBITS_MAX; 2], &[1, 1]);
    for _ in 0..80 {
        scenario.add(Traffic { payload_bytes: 1_000_000, ..BULK }, Offer::Burst(1));
    }
    let healthy = scenario.add(Traffic { to: ORIGIN + 1, payload_bytes: 200_000, ..BULK }, Offer::Nothing);
    scenario.start().unwrap();
    scenario.world.freeze(TARGET, scenario.world.now.plus_micros(2 * SECOND));
    scenario.run(SECOND / 2).unwrap();
    scenario.loads[healthy].offer = Offer::Burst(1);
    scenario.run(SECOND).unwrap();
    scenario.check_locality(healthy, SECOND / 4);
    finish(scenario);
}

#[test]
fn losses_in_a_full_lane_of_the_relay_cause_no_storm() {
    let mut scenario = relayed(3, [256; 2], &[1, 1]);
    for from in ORIGIN..ORIGIN + 3 {
        scenario.add(Traffic { from, payload_bytes: 4_000, ..BULK }, BACKLOG);
    }
    let link = scenario.world.brokers[RELAY].as_ref().unwrap().link(SLOW_EDGE).unwrap();
    link.inbox().with(|lanes| lanes.sched_mut().set_limits(EDGE_LANE_BYTES_MIN, EDGE_BYTES_DEFAULT));
    scenario.start().unwrap();
    scenario.check_recovery(SLOW_EDGE, 10 * SECOND, 20 * SECOND).unwrap();
    finish_after_losses(scenario);
}

#[test]
fn losses_with_a_bridge_behind_the_relay_are_repaired_at_the_full_rate() {
    let mut scenario = backlogged(2, 256, 4_000);
    scenario.world.cut(SLOW_EDGE);
    scenario.run(SECOND).unwrap();
    scenario.world.dial(SLOW_EDGE);
    scenario.check_recovery(SLOW_EDGE, 2 * SECOND, 25 * SECOND).unwrap();
    finish_after_losses(scenario);
}

#[test]
fn losses_in_a_failover_behind_the_relay_delay_ctrl_by_less_than_two_seconds() {
    let detour = ORIGIN + 1;
    let links = [[RELAY, TARGET], [RELAY, ORIGIN], [RELAY, detour], [TARGET, detour]].map(fast);
    // Without later messages, no gap shows the loss.
    for offer in [Offer::Every { micros: SECOND / 10 }, Offer::Burst(3)] {
        let mut scenario = Scenario::new(&links, &[1, 1], Random::new(1)).unwrap();
        scenario.pace_micros = 10_000;
        let load = scenario.add(SMALL_CTRL, Offer::Every { micros: SECOND / 10 });
        scenario.start().unwrap();
        scenario.run(SECOND).unwrap();
        scenario.loads[load].offer = offer;
        scenario.stall(SLOW_EDGE, 3 * SECOND).unwrap();
        scenario.check_latency("failover", load, crate::failover::FAILOVER_MS * 1000);
        finish_after_losses(scenario);
    }
}
