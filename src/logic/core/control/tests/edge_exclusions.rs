//! Edges that one end closes for a tenant although the bundle allows it.

use super::*;

/// Region-a can reach region-b through region-c or through the global. It prefers region-c by the name of the edge.
fn world() -> World {
    let mut world = World::ring();
    world.subscriber(2, "tenantA", "x");
    assert_eq!(world.first_edge(), ["a-c"]);
    world
}

impl World {
    /// Returns the edges over which region-a sends to region-b.
    fn first_edge(&self) -> Vec<String> {
        self.remote_targets(1, "tenantA", "x").into_iter().map(|(edge, _)| edge).collect()
    }

    /// Lets both ends of an edge carry tenantA or not.
    fn carry_a(&mut self, edge: usize, carries: bool) {
        let (_, a, b) = self.layout[edge];
        let tenant = self.key("tenantA");
        let set: TenantSet = std::iter::once(tenant).filter(|_| carries).collect();
        for node in [a, b] {
            self.nodes[node].edge_change(EdgeKey(u32::try_from(edge).unwrap()), set.clone(), set.clone(), self.now);
        }
        self.run();
    }
}

const B_C: usize = 4;

#[test]
fn routes_avoid_edges_that_a_remote_end_excludes() {
    let mut world = world();
    world.crossed.clear();
    world.carry_a(B_C, false);
    assert_eq!(world.first_edge(), ["a-global"], "the other way is free");
    assert!(world.crossed.iter().all(|(edge, tenant)| *edge != B_C && tenant == "tenantA"), "{:?}", world.crossed);
    world.carry_a(B_C, true);
    assert_eq!(world.first_edge(), ["a-c"]);
}

#[test]
fn later_brokers_learn_exclusions_from_the_lists() {
    let mut world = world();
    [0, 1, 3].into_iter().for_each(|edge| world.down(edge));
    world.carry_a(B_C, false);
    [3, 0, 1].into_iter().for_each(|edge| world.up(edge));
    assert_eq!(world.first_edge(), ["a-global"]);
}

#[test]
fn without_another_path_the_target_is_unreachable_and_not_awaited() {
    let mut world = world();
    [0, 1].into_iter().for_each(|edge| world.down(edge));
    world.carry_a(B_C, false);
    assert!(world.first_edge().is_empty());
    world.nodes[1].end_startup();
    world.pass(40_000);
    assert!(world.find(1, "tenantA", "x").in_sync);
}

#[test]
fn statements_of_an_earlier_incarnation_are_void() {
    let mut world = world();
    world.carry_a(B_C, false);
    [2, B_C].into_iter().for_each(|edge| world.down(edge));
    world.restart(2, 9);
    world.subscriber(2, "tenantA", "x");
    // region-c has excluded the edge as well, and takes it back.
    [2, B_C].into_iter().for_each(|edge| world.up(edge));
    world.pass(1);
    assert_eq!(world.first_edge(), ["a-c"]);
}

#[test]
fn only_an_end_excludes_an_edge_and_a_broker_decides_about_its_own() {
    let mut world = world();
    let tenant = world.key("tenantA");
    let other = world.key("tenantB");
    let index = |world: &World, name: &str| world.nodes[1].brokers().index(&node(name)).unwrap();
    let global = index(&world, NODES[0]);
    let far = index(&world, NODES[2]);
    let near = index(&world, NODES[3]);
    let excluded = |edge: &str| Record::Exclusion { edge: label(edge), seq: 1, excluded: true };
    let at = &mut world.nodes[1];
    let over_ac = EdgeKey(3);
    assert_eq!(at.on_record(over_ac, tenant, global, 1, excluded("b-c")), Err(RecordError::Origin), "no end of it");
    assert_eq!(at.on_record(over_ac, other, far, 1, excluded("b-c")), Err(RecordError::Tenant));
    assert_eq!(at.on_record(over_ac, tenant, far, 1, excluded("no-such-edge")), Ok(()), "another bundle may have it");
    assert_eq!(at.on_record(over_ac, tenant, near, 1, excluded("a-c")), Ok(()), "heard");
    world.run();
    assert_eq!(world.first_edge(), ["a-c"], "and not believed of an edge of one's own");
    world.nodes[1].on_record(over_ac, tenant, far, 1, excluded("b-c")).unwrap();
    world.run();
    assert_eq!(world.first_edge(), ["a-global"], "an end is believed");
}
