//! Metered edges: interest lasts without frequent renewals, and lost records are still repaired.

use super::*;
use crate::limits::{METERED_LEASE_MS, METERED_REFRESH_MS, PRESENCE_COMPARE_MS};

/// Returns the global broker and region-a on a metered edge, with a subscriber at the former.
fn world() -> World {
    let mut world = World::new();
    world.edges.iter().flatten().for_each(|edge| edge.set_pace(crate::mesh::edge::Pace::Metered));
    world.up(0);
    world.subscriber(0, "tenantA", "x");
    pass_seconds(&mut world, 30);
    world
}

fn pass_seconds(world: &mut World, seconds: u64) {
    (0..seconds).for_each(|_| world.pass(1_000));
}

#[test]
fn an_idle_metered_edge_carries_nothing_and_new_interest_still_crosses_it() {
    let mut world = world();
    let routed = world.routed;
    for _ in 0..METERED_REFRESH_MS / 2_000 {
        world.now = world.now.plus_millis(1_000);
        for node in &mut world.nodes {
            node.tick(world.now);
            assert!(!node.topology().has_messages(EdgeKey(0)));
        }
        world.run();
    }
    assert_eq!(world.routed, routed);
    for subject in ["y", "z"] {
        world.subscriber(0, "tenantA", subject);
        assert_eq!(world.remote_targets(1, "tenantA", subject).len(), 1);
        pass_seconds(&mut world, METERED_LEASE_MS / 1_000 + 60);
    }
}

#[test]
fn a_lost_record_is_repaired_without_a_rest() {
    let mut world = world();
    let session = world.session("tenantA", Role::Tenant);
    world.try_subscribe(1, &session, 1, "y", None).unwrap();
    world.nodes[1].commit();
    world.nodes[1].take_routed();
    assert!(world.remote_targets(0, "tenantA", "y").is_empty());
    pass_seconds(&mut world, 4 * PRESENCE_COMPARE_MS / 1_000);
    assert_eq!(world.remote_targets(0, "tenantA", "y").len(), 1);
}

/// Returns two brokers that are no neighbours, with a subscriber at the second. Only the edge of the first is metered.
fn far_world() -> World {
    let mut world = World::with_metered_edges(&EDGES, &[EDGES[0].0]);
    world
        .edges
        .iter()
        .flatten()
        .filter(|edge| edge.key() == EdgeKey(0))
        .for_each(|edge| edge.set_pace(crate::mesh::edge::Pace::Metered));
    (0..EDGES.len()).for_each(|edge| world.up(edge));
    let _ = world.nodes[0].close_session(7);
    world.subscriber(2, "tenantA", "x");
    pass_seconds(&mut world, 120);
    world
}

/// Returns the same brokers as [`far_world`], each behind a calm edge.
fn calm_world() -> World {
    let mut world = World::new();
    world.edges.iter().flatten().for_each(|edge| edge.set_pace(crate::mesh::edge::Pace::Calm));
    (0..EDGES.len()).for_each(|edge| world.up(edge));
    let _ = world.nodes[0].close_session(7);
    world.subscriber(2, "tenantA", "x");
    pass_seconds(&mut world, 120);
    world
}

#[test]
fn a_broker_behind_a_metered_edge_rarely_asks_far_brokers_and_learns_their_changes() {
    rarely_asks_and_learns_changes(far_world());
}

#[test]
fn sites_with_calm_edges_rarely_ask_each_other_and_learn_their_changes() {
    rarely_asks_and_learns_changes(calm_world());
}

fn rarely_asks_and_learns_changes(mut world: World) {
    let routed = world.routed;
    pass_seconds(&mut world, METERED_REFRESH_MS / 2_000);
    assert_eq!(world.routed, routed);
    for subject in ["y", "z"] {
        world.subscriber(2, "tenantA", subject);
        assert_eq!(world.remote_targets(1, "tenantA", subject).len(), 1);
        pass_seconds(&mut world, METERED_LEASE_MS / 1_000 + 60);
    }
}

#[test]
fn changes_during_a_far_cut_arrive_when_it_ends() {
    for mut world in [far_world(), calm_world()] {
        world.down(1);
        world.subscriber(2, "tenantA", "y");
        pass_seconds(&mut world, 120);
        world.up(1);
        pass_seconds(&mut world, 2);
        assert_eq!(world.remote_targets(1, "tenantA", "y").len(), 1);
        let routed = world.routed;
        pass_seconds(&mut world, 120);
        assert_eq!(world.routed, routed);
    }
}
