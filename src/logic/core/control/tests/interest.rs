//! Presence, pulled interest, and observers of all tenants.

use super::*;
use crate::limits::{
    INTEREST_LEASE_MS, PRESENCE_END_MS, PUBLISH_WAIT_MS, PUBLISHER_IDLE_MS, SUBSCRIPTIONS_ENDED_MAX, VOID_REMOVED_MAX,
};

#[test]
fn without_a_publisher_only_presence_is_known_and_everything_is_sent() {
    let mut world = World::ring();
    let tenant = world.key("tenantA");
    assert!(world.nodes[1].close_session(7));
    let b = world.session("tenantA", Role::Tenant);
    for sid in 1..=50 {
        world.subscribe(2, &b, sid, &format!("f{sid}"), Some("g"));
    }
    world.pass(PUBLISHER_IDLE_MS - 1);
    assert!(world.nodes[1].interest().is_following(tenant), "an agent may come back");
    assert_eq!(world.nodes[1].interest().remote_filter_count(tenant), 50);
    world.pass(1);
    assert!(!world.nodes[1].interest().is_following(tenant));
    assert_eq!(world.nodes[1].interest().remote_filter_count(tenant), 0);
    assert_eq!(world.nodes[1].present(tenant), [BrokerIndex(2)]);
    assert_eq!(world.find(1, "tenantA", "f1").edges.len(), 1);
    assert_eq!(world.find(1, "tenantA", "anything").edges.len(), 1, "whoever is present decides");
    assert!(!world.find(1, "tenantA", "anything").in_sync);
    let routed = world.routed;
    world.subscribe(2, &b, 51, "f51", Some("g"));
    assert_eq!(world.routed - routed, 2, "only two brokers follow");
    let routed = world.routed;
    world.nodes[1].publish_from(8, tenant);
    world.run();
    assert_eq!(world.nodes[1].interest().remote_filter_count(tenant), 51);
    assert!(world.nodes[1].is_ready(tenant) && world.find(1, "tenantA", "f1").in_sync);
    assert_eq!(world.routed - routed, 2, "a pull and a list");
}

/// A list of a million filters would keep the control task busy for a second.
#[test]
fn a_void_list_has_no_effect_and_is_removed_in_pieces() {
    let mut world = World::joined();
    let tenant = world.key("tenantA");
    let b = world.session("tenantA", Role::Tenant);
    let filters = 3 * u32::try_from(VOID_REMOVED_MAX).unwrap();
    for sid in 0..filters {
        world.subscribe(2, &b, sid, &format!("f{sid}"), Some("g"));
    }
    assert!(world.nodes[1].close_session(7));
    let now = world.now.plus_millis(PUBLISHER_IDLE_MS);
    let held = |world: &World| world.nodes[1].mesh.tables.tenants.by_key(tenant).unwrap().table().filters();
    let is_found = |world: &World| !world.find(1, "tenantA", "f0").groups.is_empty();
    assert!(held(&world) == filters as usize && is_found(&world));
    world.nodes[1].tick(now);
    world.nodes[1].commit();
    assert!(held(&world) == filters as usize - VOID_REMOVED_MAX && !is_found(&world));
    // A new list of the same origin comes while the old one is removed.
    world.nodes[1].publish_from(8, tenant);
    world.run();
    assert!(is_found(&world));
    while world.nodes[1].has_void() {
        world.nodes[1].commit();
    }
    assert!(held(&world) == filters as usize && is_found(&world));
}

#[test]
fn a_list_that_is_told_anew_never_doubles_or_hides_a_subscriber() {
    let mut world = World::joined();
    let tenant = world.key("tenantA");
    let b = world.session("tenantA", Role::Tenant);
    let filters = 20 * VOID_REMOVED_MAX;
    for sid in 0..u32::try_from(filters).unwrap() {
        world.try_subscribe(2, &b, sid, &format!("f{sid}"), Some("g")).unwrap();
    }
    world.subscribe(2, &b, u32::MAX, "f0", None);
    world.cut = vec![(2, 1)];
    world.subscribe(2, &b, u32::MAX - 1, "new", None);
    (0..3).for_each(|_| world.pass(INTEREST_LEASE_MS));
    world.cut.clear();
    let table = |world: &World| world.tenants[1].by_key(tenant).unwrap().table();
    let is_right = |world: &World| {
        let found = world.find(1, "tenantA", "f0");
        let members: Vec<u32> = found.groups.iter().flat_map(|group| &group.remotes).map(|one| one.members).collect();
        members == [1] && world.remote_targets(1, "tenantA", "f0")[0].1.len() == 1
    };
    world.now = world.now.plus_millis(10_000);
    for node in &mut world.nodes {
        node.tick(world.now);
        node.commit();
    }
    let mut messages = 0;
    while !table(&world).in_sync() {
        for from in [1, 2] {
            world.nodes[from].commit();
            for routed in world.nodes[from].take_routed() {
                world.carry(from, routed);
                world.nodes[1].commit();
                assert!(is_right(&world), "after {messages} messages");
                messages += 1;
            }
        }
        assert!(messages < 1_000);
    }
    assert!(messages > 5 && table(&world).filters() == filters + 1);
    let generation = table(&world).generation();
    let mut commits = 0;
    while world.nodes[1].has_void() {
        world.nodes[1].commit();
        assert!(is_right(&world));
        commits += 1;
    }
    assert!(commits > 10, "the old list ends in pieces");
    assert!(table(&world).generation() == generation && table(&world).filters() == filters + 1);
}

#[test]
fn a_publisher_waits_for_an_origin_that_does_not_answer_but_not_for_ever() {
    let mut world = World::joined();
    let tenant = world.key("tenantA");
    let b = world.session("tenantA", Role::Tenant);
    world.restart(1, 2);
    world.cut = vec![(2, 1)];
    world.up(0);
    world.subscribe(2, &b, 1, "x", None);
    assert!(!world.nodes[1].is_ready(tenant));
    world.pass(PUBLISH_WAIT_MS);
    assert!(world.nodes[1].is_ready(tenant), "waited for long enough");
    assert!(!world.find(1, "tenantA", "y").in_sync, "and yet nobody is told that nobody answers");
    assert_eq!(world.remote_targets(1, "tenantA", "y").len(), 1);
    world.cut.clear();
    world.pass(10_000);
    assert!(world.find(1, "tenantA", "y").in_sync);
    assert!(world.remote_targets(1, "tenantA", "y").is_empty());
}

#[test]
fn lost_changes_are_sent_again() {
    let mut world = World::joined();
    let b = world.subscriber(2, "tenantA", "x");
    world.pass(1_000);
    world.cut = vec![(2, 1)];
    world.subscribe(2, &b, 2, "y", None);
    assert!(world.remote_targets(1, "tenantA", "y").is_empty());
    world.pass(INTEREST_LEASE_MS);
    world.cut.clear();
    world.pass(10_000);
    assert_eq!(world.remote_targets(1, "tenantA", "y").len(), 1);
    assert!(
        world.nodes.iter().all(Control::is_quiet) || {
            world.pass(300);
            world.nodes.iter().all(Control::is_quiet)
        }
    );
}

#[test]
fn presence_is_one_bit_for_any_number_of_subscribers() {
    let mut world = World::ring();
    (0..NODES.len()).for_each(|node| assert!(world.nodes[node].close_session(7)));
    world.pass(PUBLISHER_IDLE_MS);
    let before = world.crossed.len();
    let b = world.session("tenantA", Role::Tenant);
    for sid in 1..=500 {
        world.subscribe(2, &b, sid, &format!("f{sid}"), None);
    }
    let told = world.crossed.len() - before;
    assert!(told <= 2 * RING.len(), "at most once over each edge in each direction: {told}");
    let routed = world.routed;
    let calls = (1..).find(|_| world.nodes[2].close_session(b.id())).unwrap();
    assert_eq!(calls, 500usize.div_ceil(SUBSCRIPTIONS_ENDED_MAX), "a large session ends in parts");
    world.pass(PRESENCE_END_MS);
    assert!((0..NODES.len()).all(|node| world.nodes[node].present(world.key("tenantA")).is_empty()));
    assert_eq!(world.routed, routed, "nobody asked, nobody is told");
}

#[test]
fn a_subscriber_that_comes_and_goes_is_announced_once() {
    let mut world = World::joined();
    let tenant = world.key("tenantA");
    let b = world.session("tenantA", Role::Tenant);
    let is_present = |world: &World| world.nodes[0].present(tenant) == [BrokerIndex(2)];
    world.subscribe(2, &b, 0, "x", None);
    assert!(is_present(&world), "told at once");
    let crossed = world.crossed.len();
    for sid in 1..100 {
        world.nodes[2].unsubscribe(b.id(), sid - 1, None);
        world.run();
        world.subscribe(2, &b, sid, "x", None);
        world.pass(PRESENCE_END_MS / 50);
    }
    assert_eq!(world.crossed.len(), crossed);
    world.nodes[2].unsubscribe(b.id(), 99, None);
    world.pass(PRESENCE_END_MS - 1);
    assert!(is_present(&world));
    world.pass(1);
    assert!(!is_present(&world) && world.crossed.len() > crossed);
}

#[test]
fn an_observer_of_all_tenants_is_one_record_with_details_in_each_tenants_lanes() {
    let mut world = World::joined();
    let crossed = world.crossed.len();
    (0..NODES.len()).for_each(|node| assert!(world.nodes[node].close_session(7)));
    world.pass(PUBLISHER_IDLE_MS);
    let root = world.session("cresco-system", Role::Superuser);
    for sid in 1..=3 {
        world.subscribe(1, &root, sid, &format!("T.*.live.x{sid}.>"), None);
    }
    assert_eq!(world.crossed.len(), crossed, "no record of any tenant");
    let own = BrokerIndex(1);
    for node in [0, 2] {
        assert_eq!(world.nodes[node].topology().observing().collect::<Vec<_>>(), [own]);
        assert!(world.find(node, "tenantA", "any").edges.is_empty(), "nobody publishes there who would ask");
    }
    let a = world.key("tenantA");
    let b = world.key("tenantB");
    world.nodes[2].publish_from(9, a);
    world.nodes[2].publish_from(9, b);
    world.run();
    assert_eq!(world.remote_targets(2, "tenantA", "x1.y").len(), 1);
    assert!(world.remote_targets(2, "tenantA", "other").is_empty(), "its filters are known now");
    assert!(!world.find(2, "tenantA", "x1.y").responders, "it never counts");
    assert_eq!(world.nodes[2].interest().remote_filter_count(b), 0, "its filters reach nobody for tenantB");
    assert!(world.find(2, "tenantB", "x1.y").edges.is_empty());
    // Changes reach the brokers that follow. The observer flag ends with the last observer.
    world.nodes[1].unsubscribe(root.id(), 1, None);
    world.run();
    assert!(world.remote_targets(2, "tenantA", "x1.y").is_empty());
    assert_eq!(world.remote_targets(2, "tenantA", "x2.y").len(), 1);
    // An observer of this one tenant with the same filter adds no new interest.
    world.subscribe(1, &root, 9, "T.tenantA.live.x2.>", None);
    assert!(world.nodes[1].close_session(root.id()));
    world.run();
    assert_eq!(world.nodes[2].interest().remote_filter_count(a), 0);
    assert_eq!(world.nodes[2].topology().observing().count(), 0);
}

#[test]
fn the_list_of_a_broker_without_presence_is_requested_again_after_a_restart_without_an_outage() {
    let mut world = World::joined();
    let tenant = world.key("tenantA");
    world.nodes[1].reply_from(tenant);
    world.run();

    // Broker 1 learns of the old bridge's end only together with the new bridge.
    world.nodes[0].edge_down(EdgeKey(1));
    world.restart(2, 2);
    world.up(1);
    world.subscriber(2, "tenantA", "x");
    assert_eq!(world.remote_targets(1, "tenantA", "x").len(), 1);
}

#[test]
fn a_broker_in_a_new_incarnation_observes_nothing_until_it_announces_that() {
    let mut world = World::joined();
    let root = world.session("cresco-system", Role::Superuser);
    world.subscribe(1, &root, 1, "T.*.>", None);
    assert_eq!(world.nodes[2].topology().observing().count(), 1);
    world.down(0);
    world.restart(1, 2);
    world.up(0);
    assert_eq!(world.nodes[2].topology().observing().count(), 0);
    assert!(world.remote_targets(2, "tenantA", "x").is_empty());
}

#[test]
fn a_home_that_has_not_opened_a_tenant_gets_all_messages_until_it_knows_its_subjects() {
    let mut world = World::ring();
    let tenant = world.key("tenantA");
    world.subscriber(2, "tenantA", "known");
    assert!(world.nodes[1].close_session(7));
    world.pass(PUBLISHER_IDLE_MS);

    world.nodes[2].set_unopened(tenant, true);
    world.nodes[1].publish_from(8, tenant);
    world.run();
    world.pass(PUBLISH_WAIT_MS);
    assert_eq!(world.find(2, "tenantA", "stored").homes, [(None, crate::home::HomeGroup::Serves)]);
    let far = world.find(1, "tenantA", "stored");
    assert!(far.edges.len() == 1 && !far.in_sync, "the list without the streams' subjects is held back");

    world.nodes[2].set_unopened(tenant, false);
    world.run();
    assert!(world.find(2, "tenantA", "stored").homes.is_empty());
    let far = world.find(1, "tenantA", "stored");
    assert!(far.edges.is_empty() && far.in_sync);
}
