//! Limits of interest: a subscription is refused, or a broker receives more messages than it needs. Interest is never
//! lost silently.

use super::*;
use crate::limits::{SESSION_SUBSCRIPTIONS_MAX, SUBSCRIPTIONS_ENDED_MAX};

// tier: complete
#[test]
fn a_full_session_gets_an_error_and_keeps_its_subscriptions() {
    let mut world = World::new();
    let session = world.session("tenantA", Role::Tenant);
    let subscribe = |world: &mut World, number| world.try_subscribe(2, &session, number, &format!("f{number}"), None);
    let max = u32::try_from(SESSION_SUBSCRIPTIONS_MAX).unwrap();
    (0..max).for_each(|number| subscribe(&mut world, number).unwrap());
    assert_eq!(subscribe(&mut world, max), Err(Deny::Limit));
    world.up(0);
    world.up(1);
    let local = |world: &World, number| world.find(2, "tenantA", &format!("f{number}")).sessions.len();
    assert_eq!([local(&world, 0), local(&world, max - 1), local(&world, max)], [1, 1, 0]);
    // Other brokers have the whole list, in several messages if needed.
    let tenant = world.tenants[1].by_id("tenantA").unwrap().key();
    assert_eq!(world.nodes[1].interest().remote_filter_count(tenant), SESSION_SUBSCRIPTIONS_MAX);
    assert!(!world.remote_targets(1, "tenantA", &format!("f{}", max - 1)).is_empty());
    // After one subscription ends, there is room for another.
    world.nodes[2].unsubscribe(session.id(), 0, None);
    subscribe(&mut world, max).unwrap();
    world.run();
    assert_eq!([local(&world, 0), local(&world, max)], [0, 1]);
}

#[test]
fn a_session_with_many_subscriptions_ends_in_parts() {
    let mut world = World::new();
    let session = world.session("tenantA", Role::Tenant);
    let other = world.session("tenantA", Role::Tenant);
    world.subscribe(2, &other, 1, "f0", None);
    let count = 3 * SUBSCRIPTIONS_ENDED_MAX - 1;
    (0..count).for_each(|n| world.subscribe(2, &session, u32::try_from(n).unwrap(), &format!("f{n}"), None));
    let left =
        |world: &World| (0..count).filter(|n| !world.find(2, "tenantA", &format!("f{n}")).sessions.is_empty()).count();
    for part in 1..3 {
        assert!(!world.nodes[2].close_session(session.id()));
        world.run();
        assert_eq!(left(&world), count - part * SUBSCRIPTIONS_ENDED_MAX + 1, "with the one of another session");
    }
    assert!(world.nodes[2].close_session(session.id()));
    world.run();
    assert_eq!(left(&world), 1);
}

#[test]
fn an_edge_has_lanes_for_all_its_tenants() {
    let needed = |world: World| world.edges[0].iter().map(|edge| edge.lanes_needed()).collect::<Vec<_>>();
    assert_eq!([needed(World::new()), needed(World::joined())], [[0, 0], [8, 16]]);
}
