//! Routes on random meshes whose links are slow, lose packets, or flap.

use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;

use super::super::{seeds, shifted};
use super::load::{Offer, Traffic};
use super::scenario::{Link, Scenario};
use crate::bandwidth::KBITS_MIN;
use crate::oracle::{Violation, ensure};
use crate::random::Random;

const SECOND: u64 = 1_000_000;
/// Time in which the brokers measure an idle mesh, and announce its costs.
const SETTLING_MICROS: u64 = 15 * SECOND;
const PACE_MICROS: usize = 60_000;

/// Returns a ring of three to five brokers, sometimes with a chord.
fn draw_links(random: &mut Random) -> Vec<Link> {
    let nodes = random.between(3, 5);
    let mut ends: Vec<_> = (1..nodes).map(|node| [node - 1, node]).chain([[0, nodes - 1]]).collect();
    if nodes > 3 && random.chance(50) {
        ends.push([0, 2]);
    }
    let mut link = |ends| Link {
        ends,
        kbits: [KBITS_MIN << random.below(4); 2],
        round_trip_micros: 1000 * random.between(1, 120) as u64,
    };
    ends.into_iter().map(&mut link).collect()
}

fn traffic(class: Class, [from, to]: [usize; 2], payload_bytes: usize) -> Traffic {
    Traffic { tenant: 0, class, from, to, payload_bytes }
}

fn settle(scenario: &mut Scenario) -> Result<(), Violation> {
    scenario.pace_micros = PACE_MICROS;
    scenario.start()?;
    scenario.run(SETTLING_MICROS)
}

/// Returns the first edge of the route from each broker to each other one.
fn routes(scenario: &Scenario) -> Vec<Option<String>> {
    let brokers = &scenario.world.brokers;
    let mut routes = Vec::new();
    for broker in brokers.iter().flatten() {
        let table = broker.tenants.by_id(scenario.world.plan.tenants[0].as_str()).unwrap().table();
        let targets = (0..).take(brokers.len()).map(BrokerIndex);
        routes.extend(targets.map(|target| table.routes().hop(target).map(|hop| hop.edge.name().to_string())));
    }
    routes
}

fn for_seeds(test: fn(Random) -> Result<(), Violation>) {
    for seed in shifted(0..seeds()) {
        test(Random::new(seed)).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

#[test]
fn load_alone_moves_no_route() {
    for_seeds(|mut random| {
        let links = draw_links(&mut random);
        let mut ends = links[random.below(links.len())].ends;
        ends.rotate_left(random.below(2));
        let class = *random.pick(&[Class::Live, Class::Bulk]).unwrap();
        let mut scenario = Scenario::new(&links, &[1], random)?;
        let flood = scenario.add(traffic(class, ends, 8_000), Offer::Nothing);
        settle(&mut scenario)?;

        let before = routes(&scenario);
        scenario.loads[flood].offer = Offer::Rate { bytes_per_s: 80_000 };
        for second in 0..25 {
            scenario.run(SECOND)?;
            ensure!(routes(&scenario) == before, "a route has moved after {second} s");
        }
        Ok(())
    });
}

#[test]
fn reliable_messages_arrive_once_and_in_order_while_costs_move_the_routes() {
    for_seeds(|mut random| {
        let links = draw_links(&mut random);
        let stated: Vec<_> = (0..links.len()).filter(|_| random.chance(50)).collect();
        let [lossy, flapping] = [(); 2].map(|()| random.below(links.len()));
        let mut scenario = Scenario::with_stated_rates(&links, &stated, &[1], random)?;
        let nodes = scenario.world.brokers.len();
        for class in [Class::Ctrl, Class::Bulk] {
            let from = scenario.world.random.below(nodes);
            let to = (from + scenario.world.random.between(1, nodes - 1)) % nodes;
            scenario.add(traffic(class, [from, to], 300), Offer::Every { micros: SECOND / 4 });
        }
        scenario.pace_micros = PACE_MICROS;
        scenario.start()?;

        scenario.world.loss_percents[lossy] = *scenario.world.random.pick(&[1, 8, 25]).unwrap();
        for _ in 0..4 {
            let [cut, pause] = [(); 2].map(|()| 1000 * scenario.world.random.between(500, 4_000) as u64);
            scenario.stall(flapping, cut)?;
            scenario.run(pause)?;
        }
        // Some penalties end in this time.
        scenario.run(35 * SECOND)?;

        // Each hop lowers the remaining cost, so there is no loop.
        scenario.loads.iter_mut().for_each(|load| load.offer = Offer::Nothing);
        scenario.world.rest()?;
        (0..nodes).try_for_each(|node| scenario.world.check_routes(node, 0))?;
        scenario.finish().map(drop)
    });
}

/// Returns a triangle whose edge 0 joins the brokers 0 and 1. The other two are a detour.
fn triangle(direct_kbits: usize, stated: &[usize]) -> Scenario {
    let link = |ends, kbits| Link { ends, kbits: [kbits; 2], round_trip_micros: 20_000 };
    let links = [link([0, 1], direct_kbits), link([0, 2], 2_000), link([1, 2], 2_000)];
    Scenario::with_stated_rates(&links, stated, &[1], Random::new(1)).unwrap()
}

#[test]
fn a_slow_direct_edge_gives_way_to_a_fast_detour() {
    let mut scenario = triangle(64, &[0, 1, 2]);
    scenario.add(traffic(Class::Live, [0, 1], 1_000), Offer::Rate { bytes_per_s: 50_000 });
    scenario.start().unwrap();
    scenario.run(10 * SECOND).unwrap();
    assert!(scenario.loads[0].delivered > 480, "{}", scenario.loads[0].delivered);
}

#[test]
fn routes_stay_away_from_a_link_that_fails_every_five_seconds() {
    let mut scenario = triangle(2_000, &[]);
    settle(&mut scenario).unwrap();
    let direct = routes(&scenario);
    let mut moves = 0;
    let mut last = direct.clone();
    for _ in 0..40 {
        scenario.stall(0, 3 * SECOND).unwrap();
        let in_cut = routes(&scenario);
        scenario.run(2 * SECOND).unwrap();
        for now in [in_cut, routes(&scenario)] {
            moves += usize::from(std::mem::replace(&mut last, now.clone()) != now);
        }
    }
    assert_eq!(moves, 3);
    scenario.run(35 * SECOND).unwrap();
    assert_eq!(routes(&scenario), direct);
}
