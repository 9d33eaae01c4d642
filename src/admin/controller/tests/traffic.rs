//! Rates and metrics of edges in a running fabric.

use glocal_core::access::bundle::{EDGE_TRAFFIC, LineRate, StatedLines};
use glocal_fabric::plan::TrafficPlan;

use super::*;

const PLANT: &str = "plant/b1";
const LAB: &str = "lab/b2";
const UNEVEN: TrafficPlan = TrafficPlan {
    dial_rate_bits_per_s: Some(256_000),
    accept_rate_bits_per_s: Some(1_234_567),
    tenant_rate_bits_per_s: Some(128_000),
    metric: 7,
};

/// Returns a fabric whose last edge is dialled by `PLANT` and accepted by `LAB`.
fn triangle() -> Fabric {
    let fabric = Fabric::new();
    for (name, host) in [(PLANT, "b1.example"), (LAB, "b2.example")] {
        fabric.edit(|draft| draft.add_broker(&broker(name, host), &[id("acme")], None).unwrap()).unwrap();
    }
    fabric.edit(|draft| draft.add_edge(&node(PLANT), &node(LAB), &[id("acme")]).unwrap()).unwrap();
    fabric
}

fn set(fabric: &Fabric, first: &str, second: &str, traffic: TrafficPlan) -> Result<(), ChangeError> {
    fabric.edit(|draft| draft.change_traffic(&node(first), &node(second), |_| traffic))
}

#[test]
fn each_broker_gets_its_own_rate_whichever_is_named_first() {
    let fabric = triangle();
    for (first, second) in [(PLANT, LAB), (LAB, PLANT)] {
        set(&fabric, first, second, UNEVEN).unwrap();
        let traffic = fabric.directory.bundle().unwrap().edge_traffic();
        let of = |name| traffic.iter().find(|((_, broker), _)| *broker == node(name)).unwrap().1.to_string();
        assert_eq!(of(first), "sends at most 256 kbit/s, each tenant at most 128 kbit/s, metric 7");
        assert_eq!(of(second), "sends at most 1.234567 Mbit/s, each tenant at most 128 kbit/s, metric 7");
    }
    set(&fabric, PLANT, LAB, TrafficPlan::default()).unwrap();
    assert_eq!(fabric.directory.bundle().unwrap().section("acme").unwrap().extension(EDGE_TRAFFIC), None);
}

#[test]
fn a_restored_plan_gets_the_settings_of_the_newest_bundle() {
    let fabric = triangle();
    let signed = fabric.directory.bundle().unwrap();
    let mut restored = fabric.directory.lock_for_change().unwrap().draft().unwrap();
    set(&fabric, PLANT, LAB, UNEVEN).unwrap();
    let newest = fabric.directory.bundle().unwrap();
    assert_eq!(glocal_fabric::diff::diff_of_plans(&signed, &newest, |_| false).len(), 2);
    restored.recover(&signed, &newest, &[]);
    assert_eq!(fabric.directory.parse(&restored.text()).unwrap().edges[2].traffic, UNEVEN);
}

/// Gives `LAB` an uplink, and the last edge its own line.
fn state_line(draft: &mut Draft) {
    let uplink = LineRate { uplink_bits_per_s: Some(950_000), downlink_bits_per_s: None };
    let own_edges = [glocal_core::name::Label::parse("plant-b1--lab-b2").unwrap()].into();
    draft.recover_lines(&StatedLines::default(), &StatedLines { rates: [(node(LAB), uplink)].into(), own_edges });
}

#[test]
fn a_restored_plan_gets_the_lines_of_the_newest_bundle() {
    let fabric = triangle();
    let signed = fabric.directory.bundle().unwrap();
    let mut restored = fabric.directory.lock_for_change().unwrap().draft().unwrap();
    fabric.edit(state_line).unwrap();

    let newest = fabric.directory.bundle().unwrap();
    assert_eq!(newest.lines().rates[&node(LAB)].to_string(), "uplink 950 kbit/s, downlink any rate");
    assert_eq!(glocal_fabric::diff::diff_of_plans(&signed, &newest, |_| false).len(), 2);
    restored.recover(&signed, &newest, &[]);
    assert_eq!(restored.text(), fabric.directory.applied_text().unwrap());
}
