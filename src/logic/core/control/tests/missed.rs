//! Brokers that are unreachable for a short time.

use super::*;
use crate::limits::RELIABLE_GIVE_UP_MS;

fn wanted(world: &World, class: Class) -> (usize, usize, bool) {
    let found = world.find_in(class, 1, "tenantA", "x");
    (found.edges.iter().map(|edge| edge.brokers.len()).sum(), found.missed.len(), found.responders)
}

fn unreached(world: &World, class: Class) -> usize {
    world.find_in(class, 1, "tenantA", "x").unreached.map_or(0, |unreached| unreached.copies)
}

#[test]
fn unacknowledged_messages_for_unreachable_brokers_count_as_lost() {
    let mut world = World::joined();
    let b = world.subscriber(2, "tenantA", "x");
    world.subscribe(2, &b, 2, "x", Some("q"));
    let a = world.session("tenantA", Role::Tenant);
    world.subscribe(1, &a, 1, "x", Some("r"));
    world.pass(1_000);
    assert_eq!([Class::Live, Class::Ctrl].map(|class| unreached(&world, class)), [0, 0]);
    world.down(1);
    // The broker and the group without another member. Messages that are kept are not lost.
    assert_eq!([Class::Live, Class::Tele].map(|class| unreached(&world, class)), [2, 2]);
    assert_eq!([Class::Ctrl, Class::Bulk].map(|class| unreached(&world, class)), [0, 0]);
    world.subscribe(1, &a, 2, "x", Some("q"));
    assert_eq!(unreached(&world, Class::Live), 1, "the group is served here");
    world.pass(RELIABLE_GIVE_UP_MS + 1_000);
    assert_eq!(Class::ALL.map(|class| unreached(&world, class)), [1; 4], "nothing is kept any more");
    world.pass(crate::limits::OUTAGE_REMEMBERED_MS);
    assert_eq!(Class::ALL.map(|class| unreached(&world, class)), [0; 4], "forgotten");
}

#[test]
fn acknowledged_classes_accept_messages_for_an_unreachable_broker_for_a_limited_time() {
    let mut world = World::joined();
    world.subscriber(2, "tenantA", "x");
    world.pass(1_000);
    assert_eq!([Class::Live, Class::Ctrl].map(|class| wanted(&world, class)), [(1, 0, true); 2]);
    // The path breaks beyond the next broker.
    world.down(1);
    assert_eq!([Class::Live, Class::Tele].map(|class| wanted(&world, class)), [(0, 0, false); 2]);
    assert_eq!([Class::Ctrl, Class::Bulk].map(|class| wanted(&world, class)), [(0, 1, true); 2]);
    // Its own edge, too.
    world.down(0);
    assert_eq!(wanted(&world, Class::Ctrl), (0, 1, true));
    world.pass(RELIABLE_GIVE_UP_MS - 1_000);
    assert_eq!(wanted(&world, Class::Ctrl), (0, 1, true));
    world.up(0);
    world.up(1);
    assert_eq!(wanted(&world, Class::Ctrl), (1, 0, true), "back in time");
    world.down(1);
    world.pass(RELIABLE_GIVE_UP_MS + 1_000);
    assert_eq!(wanted(&world, Class::Ctrl), (0, 0, false), "gone");
}

#[test]
fn a_broker_whose_edges_were_never_up_knows_its_own_term() {
    let mut world = World::new();
    world.nodes[0].topology_mut().announce_term(3);
    world.run();
    let own = world.nodes[0].topology().own();
    assert_eq!(world.tenants[0].by_id("tenantA").unwrap().table().routes().term(own), Some(3));
}

/// Returns a mesh in which broker 1 has published and has a subscriber to `x` at broker 2, and whose path is cut since.
fn cut_without_a_publisher(idle_ms_before: u64) -> World {
    let mut world = World::joined();
    world.subscriber(2, "tenantA", "x");
    assert!(world.nodes[1].close_session(7));
    world.pass(idle_ms_before);
    world.down(1);
    for _ in 0..3 {
        world.pass(crate::limits::PUBLISHER_IDLE_MS);
    }
    world
}

#[test]
fn the_subscribers_of_a_broker_that_is_cut_off_outlast_the_last_publisher() {
    let mut world = cut_without_a_publisher(0);
    let unreached = world.find(1, "tenantA", "x").unreached.unwrap();
    assert_eq!((unreached.copies, unreached.known.len()), (1, 1));
    assert!(world.find(1, "tenantA", "y").unreached.is_none());
    let found = world.find(1, "tenantA", "x");
    assert_eq!(found.routes.outages().edge(BrokerIndex(2)), Some(&label("b-global")));

    world.up(1);
    world.pass(crate::limits::PUBLISHER_IDLE_MS);
    assert_eq!(
        world.nodes[1].interest().remote_filter_count(world.key("tenantA")),
        0,
        "no publisher needs them any more"
    );
}

#[test]
fn a_broker_whose_filters_were_never_asked_for_may_want_everything_but_replies() {
    let world = cut_without_a_publisher(crate::limits::PUBLISHER_IDLE_MS);
    for name in ["x", "y"] {
        assert_eq!(world.find(1, "tenantA", name).unreached.unwrap().presumed, [BrokerIndex(2)]);
    }
    assert!(world.find(1, "tenantA", "_INBOX.x").unreached.is_none());
    assert!(world.find_in(Class::Ctrl, 1, "tenantA", "advisory.connect").unreached.is_none());
}

#[test]
fn acknowledged_messages_are_kept_for_a_broker_whose_filters_were_never_asked_for() {
    let mut world = World::joined();
    world.subscriber(2, "tenantA", "x");
    assert!(world.nodes[1].close_session(7));
    world.pass(crate::limits::PUBLISHER_IDLE_MS);
    world.down(1);
    assert_eq!(Class::ALL.map(|class| unreached(&world, class)), [1; 4], "without a publisher, no filters will follow");
    let tenant = world.key("tenantA");
    world.nodes[1].publish_from(8, tenant);
    world.run();
    assert_eq!(
        Class::ALL.map(|class| wanted(&world, class).1),
        Class::ALL.map(|class| usize::from(class.is_reliable()))
    );
    assert_eq!(
        Class::ALL.map(|class| unreached(&world, class)),
        Class::ALL.map(|class| usize::from(!class.is_reliable()))
    );
    let mut found = world.find_in(Class::Ctrl, 1, "tenantA", "x");
    assert_eq!(*found.unresolved, [BrokerIndex(2)]);
    assert!(found.far_responders, "a kept request may still be answered");
    found.forget_presumed();
    assert!(found.missed.is_empty());

    world.pass(RELIABLE_GIVE_UP_MS + 1_000);
    assert_eq!(wanted(&world, Class::Ctrl), (0, 0, false), "nothing is kept any more");
    assert_eq!(unreached(&world, Class::Ctrl), 1);
}
