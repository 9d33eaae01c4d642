use super::*;
use crate::fixtures::{label, node};

fn edge(key: u32, name: &str) -> Arc<Edge> {
    Arc::new(Edge::new(EdgeKey(key), label(name), node("r/peer")))
}

fn link(a: u32, b: u32, cost: u32, own: Option<&Arc<Edge>>) -> RouteEdge {
    RouteEdge { cost, own: own.map(Arc::clone), ..RouteEdge::between([a, b].map(BrokerIndex)) }
}

fn ways(hops: &[Option<Hop>]) -> Vec<Option<(u32, u32)>> {
    hops.iter().map(|hop| hop.as_ref().map(|hop| (hop.edge.key().0, hop.cost))).collect()
}

#[test]
fn the_cheaper_way_is_taken_and_ties_go_by_the_edges_name() {
    let b = edge(0, "b");
    let c = edge(1, "a");
    // 0 is this node: 0-1 (b), 0-2 (a), 1-3, 2-3.
    let links = |far| [link(0, 1, 1, Some(&b)), link(0, 2, 1, Some(&c)), link(1, 3, 1, None), link(2, 3, far, None)];
    assert_eq!(
        ways(&compute_hops(4, BrokerIndex(0), &links(1), None)),
        [None, Some((0, 1)), Some((1, 1)), Some((1, 2))]
    );
    assert_eq!(
        ways(&compute_hops(4, BrokerIndex(0), &links(5), None)),
        [None, Some((0, 1)), Some((1, 1)), Some((0, 2))]
    );
    assert_eq!(ways(&compute_hops(5, BrokerIndex(0), &links(1), None))[4], None, "out of reach");
}

#[test]
fn of_parallel_edges_the_cheaper_one_is_taken() {
    let slow = edge(0, "a");
    let fast = edge(1, "b");
    let links = [link(0, 1, 9, Some(&slow)), link(0, 1, 2, Some(&fast))];
    assert_eq!(ways(&compute_hops(2, BrokerIndex(0), &links, None)), [None, Some((1, 2))]);
}

#[test]
fn brokers_behind_an_edge_are_found_without_paths_through_this_node() {
    let left = edge(0, "left");
    let right = edge(1, "right");
    // 1 - 0 - 2 - 3, where 0 is this node.
    let links = [link(0, 1, 1, Some(&left)), link(0, 2, 1, Some(&right)), link(2, 3, 1, None)];
    let behind = compute_origins(4, BrokerIndex(0), &links, None);
    let routes = Routes::new(compute_hops(4, BrokerIndex(0), &links, None), Arc::new(behind), Arc::default());
    let over = |key| (0..4).map(|n| routes.is_behind(EdgeKey(key), BrokerIndex(n))).collect::<Vec<_>>();
    assert_eq!(over(0), [false, true, false, false]);
    assert_eq!(over(1), [false, false, true, true]);
    assert_eq!(over(7), [false; 4]);
    let told = |key| (0..4).map(|n| routes.may_announce(EdgeKey(key), BrokerIndex(n))).collect::<Vec<_>>();
    assert_eq!(told(0), [true, false, true, true]);
    assert_eq!(told(1), [true, true, false, false]);
}

proptest::proptest! {
    /// Every next hop is nearer to the target, so messages never go in circles.
    #[test]
    fn every_hop_leads_nearer(
        count in 2u32..10,
        chords in proptest::collection::vec((0u32..10, 0u32..10, 1u32..50), 1..30),
    ) {
        let edges: Vec<_> = (0..).zip(chords.iter()).map(|(key, (a, b, cost))| (edge(key, &format!("e{key}")), a % count, b % count, *cost)).collect();
        let routes_of = |own: u32| {
            let links: Vec<_> = edges.iter().filter(|(_, a, b, _)| a != b).map(|(edge, a, b, cost)| {
                link(*a, *b, *cost, (*a == own || *b == own).then_some(edge))
            }).collect();
            compute_hops(count as usize, BrokerIndex(own), &links, None)
        };
        let all: Vec<_> = (0..count).map(routes_of).collect();
        for from in 0..count {
            for to in (0..count).filter(|to| *to != from) {
                let Some(hop) = &all[from as usize][to as usize] else { continue };
                let (_, a, b, cost) = &edges[hop.edge.key().0 as usize];
                let next = if *a == from { *b } else { *a };
                let rest = if next == to { 0 } else { all[next as usize][to as usize].as_ref().unwrap().cost };
                proptest::prop_assert_eq!(hop.cost, cost + rest);
                proptest::prop_assert!(rest < hop.cost);
            }
        }
    }
}

/// The hub 0 and the broker 3 are joined by a long edge, and by short ones over the confined site 1. The broker 2 is in
/// its region.
#[test]
fn a_confined_region_relays_nothing_and_speaks_only_for_itself() {
    use crate::access::bundle::{Section, Site, StreamTerms};
    use crate::name::{SiteName, TenantId};

    let names = ["hq/hub", "plant/b", "plant/c", "west/b"].map(|name| NodeId::parse(name).unwrap());
    let mut section = Section::new(TenantId::parse("acme").unwrap(), [0; 32]);
    section.streams = Some(StreamTerms::new(names[0].clone()));
    section.set_sites(vec![Site::new(SiteName::parse("plant").unwrap(), names[1].clone())]);
    section.confine_sites();
    let hub = BrokerIndex(0);
    let confined = Confined::new(section.confinement().unwrap(), &Brokers::new(names.clone(), &names[0]), hub);
    let to = |key, name: &str, peer: usize| {
        Arc::new(Edge::new(EdgeKey(key), crate::name::Label::parse(name).unwrap(), names[peer].clone()))
    };
    let (to_plant, to_west) = (to(0, "plant", 1), to(1, "west", 3));
    let links =
        [link(0, 1, 1, Some(&to_plant)), link(0, 3, 9, Some(&to_west)), link(1, 2, 1, None), link(1, 3, 1, None)];

    assert_eq!(ways(&compute_hops(4, hub, &links, None))[3], Some((0, 2)));
    assert_eq!(ways(&compute_hops(4, hub, &links, Some(&confined))), [None, Some((0, 1)), Some((0, 2)), Some((1, 9))]);
    let routes = Routes::new(Vec::new(), Arc::new(compute_origins(4, hub, &links, Some(&confined))), Arc::default());
    assert_eq!([1, 2, 3].map(|origin| routes.is_behind(EdgeKey(0), BrokerIndex(origin))), [true, true, false]);
}
