//! Fixed meshes of session stores.

use super::*;

const SPREADING_MS_MAX: u64 = 3_600_000;

/// Returns a fabric at rest in which each broker but the home has a session store.
fn with_stores(edges: &[graph::Ends], devices: impl IntoIterator<Item = Device>) -> Fabric {
    let mut plan = Plan::fixed(edges, &[1]);
    plan.session_stores = (1..plan.nodes.len()).collect();
    let mut fabric = Fabric::start(World::of(plan, Random::new(1)).unwrap()).unwrap();
    fabric.disks[0].extra_turns = edges.len();
    devices.into_iter().for_each(|device| fabric.add(device));
    fabric.rest(|_| true).unwrap();
    fabric
}

fn subscriber(number: usize, node: usize, filter: &'static str) -> Device {
    let mut device = Device::new(u32::try_from(number).unwrap(), node, Version::V5);
    device.subscription = Some((filter, Qos::One));
    device
}

impl Fabric {
    /// Publishes a message at the first device, and lets a second pass.
    fn publish_one(&mut self, topic: &'static str) {
        let sent_at = self.world.now;
        let message =
            Published { topic, qos: Qos::One, is_retained: false, expiry_seconds: None, sent_at, fate: Fate::Open };
        self.devices[0].publish(message);
        self.pass(1_000);
    }

    fn pass(&mut self, millis: u64) {
        let ends_at = self.world.now.plus_millis(millis);
        while self.world.now < ends_at {
            self.step().unwrap();
        }
    }
}

#[test]
fn without_the_home_clean_sessions_at_a_neighbour_get_messages_at_once_and_persistent_ones_later() {
    let mut clean = subscriber(1, 2, "#");
    clean.is_clean = true;
    let mut fabric =
        with_stores(&[[0, 1], [0, 2], [1, 2]], [Device::new(0, 1, Version::V5), clean, subscriber(2, 2, "#")]);
    let received = |fabric: &Fabric| [1, 2].map(|device| fabric.devices[device].received.len());
    fabric.kill(0);
    fabric.pass(5_000);
    (0..10).for_each(|_| fabric.publish_one("job/a"));
    assert_eq!(received(&fabric), [10, 0]);
    fabric.restart(0).unwrap();
    fabric.settle().unwrap();
    fabric.publish_one("job/a");
    assert_eq!(received(&fabric), [11, 11]);
}

#[test]
fn a_store_without_clients_writes_nothing() {
    let mut fabric = with_stores(&[[0, 1], [0, 2]], [Device::new(0, 1, Version::V5), subscriber(1, 0, "#")]);
    fabric.publish_one("job/a");
    assert_eq!([1, 2].map(|node| fabric.disks[node].row_count() > 0), [true, false]);
}

/// `GLOCAL_SIM_STORES=1000` sets the number of stores, and `--nocapture` shows the figures.
#[test]
fn each_store_of_a_star_gets_only_its_own_messages() {
    let stores = std::env::var("GLOCAL_SIM_STORES").map_or(8, |text| text.parse().unwrap());
    let edges: Vec<_> = (1..=stores).map(|node| [0, node]).collect();
    let topics: Vec<&'static str> = (1..=stores).map(|node| &*format!("orders/{node}").leak()).collect();
    let subscribers = (1..).zip(&topics).map(|(node, topic)| subscriber(node, node, topic));
    let mut fabric = with_stores(&edges, [Device::new(0, 1, Version::V5)].into_iter().chain(subscribers));
    // Each store gets a row for the filter of each other store. No device notices that work, so it outlasts the rest.
    while (1..=stores).any(|node| fabric.disks[node].row_count() < stores) {
        assert!(fabric.world.now < Time::from_millis(SPREADING_MS_MAX), "the filters do not reach all stores");
        fabric.pass(1_000);
    }
    fabric.settle().unwrap();
    let [at_home, at_store] = [0, stores].map(|node| fabric.disks[node].row_count());
    println!(
        "{stores} stores rest after {} ms; the home has {at_home} rows, and a store {at_store}",
        fabric.world.now.as_millis()
    );

    fabric.publish_one(topics[stores - 1]);
    fabric.settle().unwrap();
    let receivers = fabric.devices.iter().filter(|device| !device.received.is_empty());
    assert_eq!(receivers.map(|device| device.node).collect::<Vec<_>>(), [stores]);
}
