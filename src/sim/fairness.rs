//! Tests fair scheduling on a slow simulated link: one tenant floods it, and the test measures the delay of another
//! tenant's few messages.

use glocal_core::name::Class;
use glocal_core::quota::rate::TokenBucket;

use crate::act::subscription;
use crate::client::Publish;
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

/// Rate of the link, in bytes per second.
const RATE: u64 = 1_000_000;
/// Payload size of each flood message, in bytes.
const FLOOD_BYTES: usize = 50_000;
/// Number of flood messages. Together they occupy the link for 2 s.
const FLOOD_MESSAGES: usize = 40;

/// Clients 1 and 2 of the two tenants publish at one broker; clients 3 and 4 subscribe at the other. Returns the
/// longest delay of a message of the second tenant, and the duration of the flood, in microseconds.
fn flood(seed: u64) -> [u64; 2] {
    let mut world = World::of(Plan::fixed(&[[0, 1]], &[1, 1]), Random::new(seed)).unwrap();
    world.dial(0);
    for (node, tenant) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        world.connect_to(node, tenant, false);
    }
    for (number, tenant) in [(3, 0), (4, 1)] {
        world.subscribe_to(number, ">", subscription(">".to_owned(), Some(tenant)));
    }
    world.rest().unwrap();
    world.brokers[0].as_ref().unwrap().link(0).unwrap().inbox().with(|lanes| {
        lanes.sched_mut().set_shaper(Some(TokenBucket::new(RATE, 3_000, world.now)));
        lanes.sched_mut().set_rate(RATE);
    });
    let begun = world.now;
    for _ in 0..FLOOD_MESSAGES {
        let class = *world.random.pick(&Class::ALL).unwrap();
        let publish = Publish { name: "flood", class, reply: "", payload_bytes: FLOOD_BYTES, numbered: false };
        world.publish(1, &publish, 0, "flood", false);
    }
    let received = |world: &World| world.received.iter().filter(|((t, _), _)| *t == 1).map(|(_, n)| n).sum::<u64>();
    let mut worst = 0;
    for number in 1..=15 {
        for _ in 0..world.random.between(1, 40) {
            world.pump(true).unwrap();
        }
        let sent = world.now;
        let publish = Publish { name: "short", class: Class::Live, reply: "", payload_bytes: 100, numbered: false };
        world.publish(2, &publish, 1, "short", false);
        while received(&world) < number {
            world.pump(true).unwrap();
            assert!(world.now.micros_since(sent) < 10_000_000, "message {number} never came");
        }
        worst = worst.max(world.now.micros_since(sent));
    }
    world.drain().unwrap();
    world.oracle.check_exact(&world.plan, 0).unwrap();
    [worst, world.now.micros_since(begun)]
}

#[test]
fn a_flood_does_not_hold_up_another_tenant() {
    for seed in 0..5 {
        let [worst, flood] = flood(seed);
        assert!(flood > 1_000_000, "seed {seed}: the link is busy for only {flood} us");
        assert!(worst < 60_000, "seed {seed}: a message took {worst} us");
    }
}
