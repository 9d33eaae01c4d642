//! Fixed cases of the oracle, each for one way in which a tenant has lost its share.

use std::collections::BTreeMap;

use glocal_core::name::Class;
use glocal_core::time::Time;

use super::super::load::Offer;
use super::super::scenario::{Link, SECOND};
use super::case::{Case, bytes_per_s, period_micros};
use super::max_min;
use crate::bandwidth::KBITS_MAX;

/// Returns a star whose hub has a line of `kbits` in both directions.
fn star(edges: usize, kbits: usize, weights: &[u32], side: usize) -> Case {
    let link = |edge| Link { ends: [0, edge + 1], kbits: [KBITS_MAX; 2], round_trip_micros: 40_000 };
    let mut lines = vec![[None; 2]; edges + 1];
    lines[0] = [Some(kbits); 2];
    Case { links: (0..edges).map(link).collect(), lines, weights: weights.to_vec(), side, kbits }
}

/// Returns one edge of `kbits` without a line.
fn pair(kbits: usize, weights: &[u32]) -> Case {
    let links = vec![Link { ends: [0, 1], kbits: [kbits; 2], round_trip_micros: 40_000 }];
    Case { links, lines: vec![[None; 2]; 2], weights: weights.to_vec(), side: 0, kbits }
}

#[test]
fn a_heavy_tenant_on_one_edge_gets_its_share_beside_a_light_one_on_all_others() {
    for (edges, kbits, side) in [(5, 1_000, 0), (5, 1_000, 1), (12, 256, 0), (12, 256, 1)] {
        let case = star(edges, kbits, &[1, 3], side);
        let mut scenario = case.scenario(1).unwrap();
        let mut paths = BTreeMap::new();
        for node in 1..=edges {
            let tenant = usize::from(node == edges);
            let load = case.add(&mut scenario, tenant, Class::Bulk, [0, node], 4_000, Offer::Backlog { bytes: 60_000 });
            paths.insert(load, case.path([0, node]));
        }
        case.start(&mut scenario).unwrap();
        scenario.run(period_micros(kbits) / 2).unwrap();
        max_min::check(&mut scenario, &case.resources(), &paths, period_micros(kbits)).unwrap();
        scenario.figures().unwrap();
    }
}

#[test]
fn a_quiet_tenant_waits_for_no_flood_on_a_line() {
    for side in [0, 1] {
        let case = star(5, 1_000, &[1, 1], side);
        let mut scenario = case.scenario(1).unwrap();
        for node in 1..=5 {
            case.add(&mut scenario, 0, Class::Bulk, [0, node], 16_000, Offer::Backlog { bytes: 100_000 });
        }
        let quiet = case.add(&mut scenario, 1, Class::Live, [0, 1], 200, Offer::Every { micros: 100_000 });
        case.start(&mut scenario).unwrap();
        scenario.run(5 * SECOND).unwrap();
        scenario.check_latency("quiet", quiet, 250_000);
        scenario.figures().unwrap();
    }
}

#[test]
fn large_weights_silence_no_tenant() {
    for weights in [[3, 1], [75, 25], [750_000, 250_000]] {
        let case = pair(64, &weights);
        let mut scenario = case.scenario(1).unwrap();
        case.add(&mut scenario, 0, Class::Tele, [0, 1], 4_000, Offer::Rate { bytes_per_s: 2 * bytes_per_s(64) });
        let light = case.add(&mut scenario, 1, Class::Live, [0, 1], 120, Offer::Every { micros: 200_000 });
        case.start(&mut scenario).unwrap();
        scenario.run(30 * SECOND).unwrap();
        scenario.check_latency("light", light, SECOND);
        scenario.figures().unwrap();
    }
}

#[test]
fn a_large_message_passes_an_edge_that_nine_floods_keep_full() {
    let case = pair(4_000, &[1; 10]);
    let mut scenario = case.scenario(1).unwrap();
    for tenant in 0..9 {
        case.add(&mut scenario, tenant, Class::Tele, [0, 1], 8_000, Offer::Rate { bytes_per_s: 150_000 });
    }
    let large = case.add(&mut scenario, 9, Class::Bulk, [0, 1], 200_000, Offer::Nothing);
    case.start(&mut scenario).unwrap();
    scenario.world.links[0][0].inbox().with(|lanes| lanes.sched_mut().set_limits(500_000, 1_000_000));
    scenario.run(2 * SECOND).unwrap();
    scenario.loads[large].offer = Offer::Burst(1);
    scenario.run(5 * SECOND).unwrap();
    assert_eq!(scenario.loads[large].delivered, 1, "a tenth of the edge carries it in 4 s");
}

#[test]
fn an_outage_of_one_target_does_not_stop_the_messages_for_another() {
    // The bridge survives the shortest outage, so nothing may be lost. The longest one outlasts the kept copies.
    for (class, outage_s) in [(Class::Ctrl, 4), (Class::Ctrl, 12), (Class::Bulk, 12), (Class::Ctrl, 36)] {
        let case = Case { lines: vec![[None; 2]; 3], ..star(2, 1_000, &[1], 0) };
        let mut scenario = case.scenario(1).unwrap();
        let load = case.add(&mut scenario, 0, class, [0, 1], 12_000, Offer::Every { micros: 50_000 });
        scenario.loads[load].subscribe_at(&mut scenario.world, 2);
        case.start(&mut scenario).unwrap();
        scenario.world.freeze(2, Time(scenario.world.now.0 + outage_s * SECOND));
        scenario.run((outage_s + 1) * SECOND).unwrap();
        scenario.world.dial(1);
        scenario.run(5 * SECOND).unwrap();
        scenario.check_latency("outage", load, 2 * SECOND);
        if outage_s < 5 { scenario.finish() } else { scenario.figures() }.unwrap();
    }
}
