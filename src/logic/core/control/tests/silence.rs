//! Routes while the peer of a bridge that is up does not answer.

use super::*;

const B_C: u32 = 4;

impl World {
    fn set_silent(&mut self, node: usize, edge: u32, is_silent: bool) {
        self.nodes[node].topology_mut().set_silent(EdgeKey(edge), is_silent);
        self.run();
    }

    fn tick_topologies(&mut self, second: u64) {
        self.nodes.iter_mut().for_each(|node| node.topology_mut().tick(Time::from_millis(second * 1_000), 1));
        self.run();
    }

    fn next_edges(&self, node: usize, tenant: &str) -> Vec<String> {
        self.remote_targets(node, tenant, "x").into_iter().map(|(edge, _)| edge).collect()
    }
}

#[test]
fn either_end_leads_all_routes_around_a_silent_edge_until_it_answers() {
    for end in [2, 3] {
        let mut world = World::ring();
        world.subscriber(2, "tenantA", "x");
        let ways = |world: &World| [1, 3].map(|node| world.next_edges(node, "tenantA").concat());
        assert_eq!(ways(&world), ["a-c", "b-c"]);
        world.set_silent(end, B_C, true);
        assert_eq!(ways(&world), ["a-global", "a-c"], "only n{end} hears nothing");
        world.set_silent(end, B_C, false);
        assert_eq!(ways(&world), ["a-c", "b-c"]);
    }
}

#[test]
fn routes_leave_a_stalling_edge_at_once_and_it_is_announced_again_at_most_once_in_the_hold_time() {
    let mut world = World::ring();
    world.subscriber(2, "tenantA", "x");
    let mut returns = Vec::new();
    for second in 0..12 {
        world.tick_topologies(second);
        if !world.nodes[1].topology_mut().is_silent(&label("b-c"), None) {
            returns.push(second);
        }
        // From the second silence on, the edge returns with a penalty.
        assert_eq!(world.next_edges(3, "tenantA"), [if second < 2 { "b-c" } else { "a-c" }]);
        [2, 3].into_iter().for_each(|end| world.set_silent(end, B_C, true));
        assert_eq!(world.next_edges(3, "tenantA"), ["a-c"]);
        [2, 3].into_iter().for_each(|end| world.set_silent(end, B_C, false));
    }
    assert_eq!(returns, [0, 1, 5, 10]);
}

#[test]
fn a_silent_edge_is_avoided_when_a_way_around_it_comes_up() {
    const A_C: u32 = 3;
    let mut world = World::ring();
    world.subscriber(2, "tenantA", "x");
    world.down(A_C as usize);
    world.set_silent(3, B_C, true);
    world.tick_topologies(1);
    assert_eq!(world.next_edges(3, "tenantA"), ["b-c"]);
    world.up(A_C as usize);
    world.tick_topologies(2);
    assert_eq!(world.next_edges(3, "tenantA"), ["a-c"]);
}

#[test]
fn the_only_way_stays_in_use_while_it_is_silent() {
    let mut world = World::joined();
    world.subscriber(2, "tenantA", "x");
    world.set_silent(0, 1, true);
    world.set_silent(2, 1, true);
    world.pass(3_000);
    assert_eq!(world.next_edges(1, "tenantA"), ["a-global"]);
    assert_eq!(world.next_edges(0, "tenantA"), ["b-global"]);
}

#[test]
fn the_ends_keep_a_silent_edge_for_a_tenant_that_has_no_other() {
    let mut world = World::ring();
    world.subscriber(2, "tenantA", "x");
    world.subscriber(2, "tenantB", "x");
    world.set_silent(0, 2, true);
    assert_eq!(world.next_edges(0, "tenantA"), ["a-global"]);
    assert_eq!(world.next_edges(0, "tenantB"), ["b-global"]);
}
