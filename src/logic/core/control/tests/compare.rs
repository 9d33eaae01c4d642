//! Different records of neighbours are found and repaired. Equal records cause no messages.

use super::*;
use crate::limits::{PRESENCE_COMPARE_MS, PRESENCE_SUMS_MAX};

/// Returns three brokers in a line. Region-b has subscribers of both tenants.
fn world() -> World {
    let mut world = World::joined();
    for tenant in ["tenantA", "tenantB"] {
        world.subscriber(2, tenant, "x");
    }
    world
}

/// Drops the messages that a broker would send to its neighbours now.
fn lose(world: &mut World, node: usize) {
    world.nodes[node].commit();
    world.nodes[node].take_routed();
}

#[test]
fn equal_views_exchange_one_digest() {
    let mut world = world();
    for edge in 0..2 {
        let (_, a, b) = world.layout[edge];
        let root = |node: usize| world.nodes[node].presence_root(EdgeKey(u32::try_from(edge).unwrap()));
        assert!(root(a) == root(b) && root(a) != 0);
    }
    world.crossed.clear();
    (0..5).for_each(|_| world.pass(PRESENCE_COMPARE_MS));
    assert_eq!(world.crossed, []);
}

#[test]
fn lost_records_are_sent_again_for_their_tenant_alone() {
    let mut world = world();
    let near = world.session("tenantA", Role::Tenant);
    world.try_subscribe(1, &near, 1, "y", None).unwrap();
    lose(&mut world, 1);
    assert!(world.remote_targets(2, "tenantA", "y").is_empty());
    world.crossed.clear();
    world.pass(PRESENCE_COMPARE_MS);
    assert!(world.remote_targets(2, "tenantA", "y").is_empty(), "it may be on its way");
    world.pass(PRESENCE_COMPARE_MS);
    world.pass(1);
    assert_eq!(world.remote_targets(2, "tenantA", "y").len(), 1);
    let of_b = |edge| world.crossed.iter().filter(|(e, tenant)| *e == edge && tenant == "tenantB").count();
    assert_eq!(of_b(0), 0, "nothing of a tenant that the edge does not carry");
    assert!(of_b(1) <= 2, "no more than its number: {:?}", world.crossed);
    world.crossed.clear();
    (0..3).for_each(|_| world.pass(PRESENCE_COMPARE_MS));
    assert_eq!(world.crossed, [], "all is said");
}

#[test]
fn many_tenants_are_compared_in_turns() {
    let mut world = world();
    let all: Vec<_> = (0..).map(TenantKey).take(PRESENCE_SUMS_MAX + 5).collect();
    world.edges[1][0].set_effective(all.iter().copied().collect(), true);
    let (first, rest) = all.split_at(PRESENCE_SUMS_MAX);
    for expected in [first, rest, first] {
        for _ in 0..2 {
            let other = LinkMessage::Neighbour(NeighbourMessage::Presence { root: 1 });
            world.nodes[1].on_link_message(EdgeKey(0), other).unwrap();
        }
        assert!(world.nodes[1].commit().iter().map(|record| &record.tenant).eq(expected));
    }
}
