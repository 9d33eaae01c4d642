//! Tests of the load with different shapes. The load itself checks that all messages arrive.

use super::fanout::FanOut;
use super::turns::{Input, store};
use super::*;
use crate::meter::Kind;
use crate::random::Random;

fn carry(shape: Shape, batches: usize) -> u64 {
    let mut world = World::new(shape).unwrap();
    (0..batches).for_each(|_| world.carry().unwrap());
    world.delivery_bytes()
}

#[test]
fn both_protocols_carry_on_one_broker_and_over_an_edge() {
    for protocol in [Protocol::Native, Protocol::Nats] {
        for far in [false, true] {
            for payload_bytes in [16, 1024] {
                let bytes = carry(Shape { protocol, far, payload_bytes, ..Shape::default() }, 10);
                let least = payload_bytes as u64 + "load.unit000000.name000000".len() as u64;
                assert!((least..least + 80).contains(&bytes), "{protocol:?} {far} {payload_bytes}: {bytes}");
            }
        }
    }
}

#[test]
fn unrelated_tenants_and_subscriptions_do_not_affect_deliveries() {
    let alone = carry(Shape::default(), 4);
    let shape = Shape { tenants: 50, subscriptions: 1_000, pairs: 7, names: 200, ..Shape::default() };
    for far in [false, true] {
        let mut world = World::new(Shape { far, ..shape }).unwrap();
        for _ in 0..30 {
            world.carry().unwrap();
            world.change().unwrap();
        }
        let sites = [0, usize::from(far)].map(|site| world.net.sites[site].filter_count(world.tenant()));
        assert_eq!(sites, [1_007; 2], "every subscription that passed has gone");
        if !far {
            assert_eq!(world.delivery_bytes(), alone);
        }
    }
}

#[test]
fn both_forms_of_rules_let_each_pair_use_its_own_names_and_no_others() {
    for rules in [Rules::Literal, Rules::Fleet] {
        let mut world = World::new(Shape { rules: Some(rules), pairs: 3, ..Shape::default() }).unwrap();
        (0..3).for_each(|_| world.carry().unwrap());
        world.publishers[0].1 = world.publishers[1].1.clone();
        world.batches = 0;
        let _ = world.send();
        assert_eq!(world.read(1), 0, "{rules:?}");
    }
}

#[test]
fn a_message_that_does_not_come_is_found_out() {
    let mut world = World::new(Shape::default()).unwrap();
    let handle = Arc::clone(world.subscribers[0].handle().unwrap());
    world.carry().unwrap();
    world.net.sites[0].unsubscribe(&handle, 1, world.net.now);
    world.net.sites[0].commit(world.net.now);
    let error = world.carry().unwrap_err();
    assert_eq!(error.0, format!("pair 0: 0 bytes of {} have come", 64 * world.delivery_bytes()));
}

#[test]
fn a_subscription_that_passes_makes_decisions_anew() {
    let mut world = World::new(Shape::default()).unwrap();
    let generation = |world: &World| world.net.sites[0].tenant(0).unwrap().generation();
    let before = generation(&world);
    world.change().unwrap();
    assert_eq!(generation(&world), before + 2);
}

/// Returns a binary tree: the parent of broker `n` is `(n - 1) / 2`.
fn tree(brokers: usize) -> Vec<Ends> {
    (1..brokers).map(|node| [(node - 1) / 2, node]).collect()
}

fn star(brokers: usize) -> Vec<Ends> {
    (1..brokers).map(|node| [0, node]).collect()
}

// tier: complete
#[test]
fn one_publish_crosses_each_edge_of_a_hundred_brokers_once() {
    let mut meshes = vec![(tree(100), 99)];
    // The long tests set this variable.
    if std::env::var_os("GLOCAL_SIM_SEEDS").is_some() {
        meshes.extend([(tree(100), 0), (star(100), 0), (star(100), 42)]);
    }
    for (edges, publisher) in meshes {
        let mut fan = FanOut::new(100, edges, publisher, 10);
        for _ in 0..3 {
            assert_eq!(fan.publish(1_024), (1_000, vec![1; 99]), "from {publisher}");
        }
    }
}

#[test]
fn no_copy_goes_to_brokers_without_subscribers() {
    let mut fan = FanOut::new(7, tree(7), 0, 0);
    fan.subscribe(5, 3);
    // From 0 over 2 to 5.
    assert_eq!(fan.publish(1_024), (3, vec![0, 1, 0, 0, 1, 0]));
}

#[test]
fn inputs_have_a_text_form_and_equal_ones_equal_turns() {
    let mut random = Random::new(1);
    for _ in 0..500 {
        let input = Input::random(&mut random).mutated(&mut random);
        assert_eq!(input.to_string().parse::<Input>().as_ref(), Ok(&input));
    }
    let turns = |text: &str| {
        let mut turns = Vec::new();
        turns::run(&text.parse().unwrap(), &mut |kind, turn| turns.push((kind, turn()))).unwrap();
        turns
    };
    let text = "native1.0 200 sub a.% queue=q + sub a.> sid=%7 ; nats0.1 50 pub a.% size=10 reply=r + ping ; native1.0 1 close";
    let first = turns(text);
    assert_eq!(first, turns(text));
    for kind in [Kind::Bytes, Kind::Flush, Kind::Command, Kind::Commit, Kind::Lane, Kind::Write] {
        assert!(first.iter().any(|(of, _)| *of == kind), "{kind:?}");
    }
    assert!(first.iter().any(|(kind, units)| *kind == Kind::Lane && *units > 100), "messages cross the edge");
}

#[test]
fn inputs_of_a_home_have_a_text_form_and_reach_every_kind_of_turn() {
    let mut random = Random::new(1);
    for _ in 0..500 {
        let input = store::Input::random(&mut random).mutated(&mut random);
        assert_eq!(input.to_string().parse::<store::Input>().as_ref(), Ok(&input));
    }
    let text = "store 1 archive ; 1 stream republish=1 count=1 size=100 ; 1 copy ; 2 consumer ; 3 sub ; 9 pub kind=1 headers=1 ; \
                1 batch count=3 ; 1 pull count=7 ; 2 ack kind=1 ; 1 get ; 1 info kind=1 ; 1 list ; 1 restart ; \
                1 update kind=3 ; 1 purge kind=1 ; 1 wait ; 1 delete";
    let mut kinds = Vec::new();
    let refusals = store::run(&text.parse().unwrap(), &mut |kind, turn| kinds.push((kind, turn()))).unwrap();
    assert_eq!(refusals, 0);
    for kind in [Kind::Steps, Kind::Rows, Kind::Stored, Kind::News, Kind::Reopen, Kind::Applied] {
        assert!(kinds.iter().any(|(of, _)| *of == kind), "{kind:?}");
    }
    assert!(kinds.iter().any(|(of, units)| *of == Kind::Advisories && *units > 0));
    // The second stream does not exist.
    let with_refusal = "store 1 stream ; 2 info each=1".parse().unwrap();
    assert_eq!(store::run(&with_refusal, &mut |_, turn| _ = turn()).unwrap(), 1);
}
