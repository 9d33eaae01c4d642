//! Random accidents of MQTT devices and their stores.
//!
//! Each acknowledged order reaches each persistent session in its publisher's order, and with QoS 2 once. In the end,
//! each viewer and each store has the retained messages of the home.
//!
//! A restore may lose and repeat orders, so a second test has restores and no orders. There the value that was written
//! last must also win, once all stores have had it, as long as its store or a site that can return it was not restored.
//!
//! tier: complete

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::devices::{Devices, Packet};
use super::stores::HOME;
use super::*;
use crate::limits::MQTT_PEER_IDLE_MS_MAX;

const STORES: usize = 3;
/// Kinds of devices. Each store has one of each.
const PUBLISHER: usize = 0;
const EXACT_READER: usize = 1;
const READER: usize = 2;
const VIEWER: usize = 3;
const CLEAN_VIEWER: usize = 4;
const NAMES: [&str; 5] = ["publisher", "exact", "reader", "viewer", "clean"];

#[derive(Clone, Copy, Debug)]
enum Event {
    Order(usize),
    /// Sets or deletes a topic at a store.
    Retain(usize, u8, bool),
    Acknowledge(usize),
    Leave(usize),
    Connect(usize),
    Cut(Option<usize>),
    /// Every so many messages between stores, one is lost.
    Lose(u64),
    Kill(usize),
    /// A store gets another setting for compression.
    Switch(usize),
    /// A later commit of a store fails, and is stored or not.
    Fail(usize, u32, bool),
    Pass(u64),
}

/// Event of the test with restores. Each store has two places for backups, and the second begins as an empty disk.
#[derive(Clone, Copy, Debug)]
enum Accident {
    Other(Event),
    Backup(usize, usize),
    Restore(usize, usize),
}

/// Last write of a topic.
#[derive(Debug)]
struct Written {
    payload: String,
    store: usize,
    /// Stores that have kept the value since all had it, or `None` before that.
    holders: Option<BTreeSet<usize>>,
}

fn accident() -> impl Strategy<Value = Accident> {
    let place = || (prop_oneof![Just(HOME), 0..STORES], prop::bool::weighted(0.3).prop_map(usize::from));
    prop_oneof![
        25 => event().prop_map(|event| Accident::Other(if let Event::Order(_) = event { Event::Pass(100) } else { event })),
        2 => place().prop_map(|(store, place)| Accident::Backup(store, place)),
        3 => place().prop_map(|(store, place)| Accident::Restore(store, place)),
    ]
}

fn event() -> impl Strategy<Value = Event> {
    let store = || 0..STORES;
    let device = || 0..STORES * NAMES.len();
    prop_oneof![
        12 => store().prop_map(Event::Order),
        10 => (store(), 0..3_u8, prop::bool::weighted(0.25)).prop_map(|(at, topic, deletes)| Event::Retain(at, topic, deletes)),
        8 => device().prop_map(Event::Acknowledge),
        3 => device().prop_map(Event::Leave),
        8 => device().prop_map(Event::Connect),
        3 => prop::option::of(store()).prop_map(Event::Cut),
        1 => prop_oneof![Just(0), 3..9_u64].prop_map(Event::Lose),
        2 => store().prop_map(Event::Kill),
        1 => store().prop_map(Event::Switch),
        3 => (store(), 0..4_u32, any::<bool>()).prop_map(|(at, later, is_stored)| Event::Fail(at, later, is_stored)),
        8 => (0..1500_u64).prop_map(Event::Pass),
    ]
}

struct Model {
    devices: Devices,
    /// Number of each store's acknowledged orders.
    orders: [u16; STORES],
    /// True while a store's next order was sent and is not acknowledged.
    is_unanswered: [bool; STORES],
    values: u64,
}

const fn device(store: usize, kind: usize) -> usize {
    store * NAMES.len() + kind
}

impl Model {
    fn new(is_cold: bool) -> Self {
        let mut devices = Devices::new(is_cold, MqttTerms::default());
        for store in 0..STORES {
            devices.stores.homes[store].read_bytes = 300;
            devices.add(NAMES[PUBLISHER], store);
            devices.add_subscriber(NAMES[EXACT_READER], store, "orders.>", 2);
            devices.add_subscriber(NAMES[READER], store, "orders.*", 1);
            devices.add_subscriber(NAMES[VIEWER], store, "state.>", 1);
            devices.add(NAMES[CLEAN_VIEWER], store);
            devices.all[device(store, CLEAN_VIEWER)].expiry_seconds = 0;
        }
        devices.pass(500);
        devices.all.iter_mut().for_each(|device| device.is_slow = true);
        let mut model = Self { devices, orders: [0; STORES], is_unanswered: [false; STORES], values: 0 };
        (0..STORES).for_each(|store| model.connect(device(store, CLEAN_VIEWER)));
        model
    }

    fn connect(&mut self, number: usize) {
        let is_clean = number % NAMES.len() == CLEAN_VIEWER;
        self.devices.connect(number);
        if is_clean {
            self.devices.all[number].received.clear();
            self.devices.subscribe(number, "state.*", 1);
        }
    }

    /// Makes the next step of a publisher with QoS 2. It uses only two packet ids, so that a missed release shows.
    fn order(&mut self, store: usize) {
        let number = device(store, PUBLISHER);
        if !self.devices.all[number].is_connected() {
            self.connect(number);
        }
        self.devices.release(number);
        if self.devices.all[number].unreleased.is_some() || !self.devices.all[number].is_connected() {
            return;
        }
        let id = self.orders[store] % 2 + 1;
        let name = format!("orders.{store}");
        // Leading zeros make every third order large enough to be packed.
        let digits = if self.orders[store].is_multiple_of(3) { 400 } else { 1 };
        let payload = format!("{:0digits$}", self.orders[store]);
        self.devices.all[number].is_repeating = self.is_unanswered[store];
        let answer = self
            .devices
            .send(number, Packet { name: &name, payload: &payload, qos: 2, is_retained: false, id: Some(id) });
        self.is_unanswered[store] = answer["queued"] != true;
        if !self.is_unanswered[store] {
            self.orders[store] += 1;
            self.devices.all[number].unreleased = Some(id);
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Order(store) => self.order(store),
            Event::Retain(store, topic, deletes) => {
                self.values += 1;
                let name = format!("state.{topic}");
                let payload = if deletes { String::new() } else { self.values.to_string() };
                let packet = Packet { name: &name, payload: &payload, qos: 1, is_retained: true, id: None };
                self.devices.send(device(store, PUBLISHER), packet);
            }
            Event::Acknowledge(number) => self.devices.acknowledge(number),
            Event::Leave(number) => self.devices.disconnect(number),
            Event::Connect(number) => self.connect(number),
            Event::Cut(store) => self.devices.cut(store),
            Event::Lose(every) => self.devices.stores.loses_every = every,
            Event::Kill(store) => self.devices.kill(store),
            Event::Switch(store) => self.devices.stores.homes[store].keeper.quota.compresses ^= true,
            Event::Fail(store, later, is_stored) => {
                self.devices.stores.homes[store].fails = Some(is_stored);
                self.devices.stores.homes[store].good_commits = later;
            }
            Event::Pass(millis) => self.devices.pass(millis),
        }
    }

    fn heal(&mut self) {
        self.devices.stores.loses_every = 0;
        self.devices.stores.homes.iter_mut().for_each(|home| home.fails = None);
        self.devices.all.iter_mut().for_each(|device| device.is_slow = false);
        self.devices.cut(None);
        for number in 0..self.devices.all.len() {
            if !self.devices.all[number].is_connected() {
                self.connect(number);
            }
        }
        for store in 0..STORES {
            if self.is_unanswered[store] {
                self.order(store);
            }
        }
        self.devices.pass(MQTT_PEER_IDLE_MS_MAX + 10_000);
    }

    /// Returns the orders of one publisher that a device has got.
    fn orders_at(&self, number: usize, from: usize) -> Vec<u16> {
        let received = self.devices.all[number].received.iter().filter(|(name, _)| *name == format!("orders.{from}"));
        received.map(|(_, payload)| payload.parse().unwrap()).collect()
    }

    fn check(&self) {
        for store in 0..STORES {
            for from in 0..STORES {
                let sent = Vec::from_iter(0..self.orders[from]);
                assert_eq!(self.orders_at(device(store, EXACT_READER), from), sent, "QoS 2 from {from} to {store}");
                let mut seen = BTreeSet::new();
                let mut firsts = self.orders_at(device(store, READER), from);
                firsts.retain(|order| seen.insert(*order));
                assert_eq!(firsts, sent, "QoS 1 from {from} to {store}");
            }
        }
        self.check_values();
    }

    fn check_values(&self) {
        let table = self.devices.table(HOME);
        for store in 0..STORES {
            assert_eq!(self.devices.table(store), table, "table of {store}");
            assert_eq!(self.devices.all[device(store, VIEWER)].view(), table, "viewer at {store}");
            assert_eq!(self.devices.all[device(store, CLEAN_VIEWER)].view(), table, "clean viewer at {store}");
            assert_eq!(self.devices.queued(store), 0, "entries are left at {store}");
        }
    }
}

/// Model with backups.
struct Restores {
    model: Model,
    backups: [[BTreeMap<Key, Bytes>; 2]; STORES],
    is_restored: [bool; STORES],
    written: BTreeMap<String, Written>,
}

impl Restores {
    fn new() -> Self {
        let model = Model::new(false);
        let backups = std::array::from_fn(|store| [model.devices.backup(store), BTreeMap::new()]);
        Self { model, backups, is_restored: [false; STORES], written: BTreeMap::new() }
    }

    fn apply(&mut self, accident: Accident) {
        match accident {
            Accident::Backup(store, place) => self.backups[store][place] = self.model.devices.backup(store),
            Accident::Restore(store, place) => self.restore(store, place),
            Accident::Other(event) => self.model.apply(event),
        }
        if let Accident::Other(Event::Retain(store, topic, _)) = accident {
            let payload = self.model.values.to_string();
            self.written.insert(format!("state.{topic}"), Written { payload, store, holders: None });
            // No two writes have the same time.
            self.model.devices.stores.pass(10);
        }
        let devices = &self.model.devices;
        if (0..STORES).all(|store| !has_peer_entries(&devices.stores.homes[store].rows) && self.is_open(store)) {
            let tables: [_; STORES] = std::array::from_fn(|store| devices.table(store));
            for (name, written) in &mut self.written {
                if tables.iter().all(|table| table.get(name) == Some(&written.payload)) {
                    written.holders.get_or_insert_with(|| (0..STORES).collect());
                }
            }
        }
    }

    fn is_open(&self, store: usize) -> bool {
        self.model.devices.stores.homes[store].keeper.is_open()
    }

    fn restore(&mut self, store: usize, place: usize) {
        let backup = &self.backups[store][place];
        self.model.devices.restore(store, backup);
        self.is_restored[store] = true;
        // The home may take the writes that wait in a site's backup for new ones, like those of a cut.
        let repeats_writes = store != HOME && has_peer_entries(backup);
        for written in self.written.values_mut() {
            written.holders.get_or_insert_default().retain(|holder| *holder != store && !repeats_writes);
        }
    }

    fn check(&mut self) {
        self.model.heal();
        // A restored store cannot know what its clients have got since the backup, or may have lost their sessions.
        for store in (0..STORES).filter(|store| self.is_restored[*store]) {
            let viewer = device(store, VIEWER);
            self.model.devices.all[viewer].received.clear();
            self.model.devices.subscribe(viewer, "state.>", 1);
        }
        self.model.devices.pass(5000);
        self.model.check_values();

        let table = self.model.devices.table(HOME);
        for (name, Written { payload, store, holders }) in &self.written {
            let holders = holders.clone().unwrap_or_default();
            if holders.contains(store) || holders.contains(&HOME) || (*store == HOME && !holders.is_empty()) {
                assert_eq!(table.get(name), Some(payload), "last value of {name}");
            }
        }
    }
}

/// Returns true if some rows have an entry for another store. The sequences of such a queue begin at the time in
/// microseconds.
fn has_peer_entries(rows: &BTreeMap<Key, Bytes>) -> bool {
    rows.keys().any(|key| key.kind == Kind::Queued && key.a >= START_NS / 1000)
}

proptest! {
    #[test]
    fn retained_values_agree_after_restores_of_any_store(accidents in prop::collection::vec(accident(), 1..80)) {
        let mut restores = Restores::new();
        accidents.into_iter().for_each(|accident| restores.apply(accident));
        restores.check();
    }

    #[test]
    fn orders_arrive_once_and_retained_values_agree(is_cold: bool, events in prop::collection::vec(event(), 1..120)) {
        let mut model = Model::new(is_cold);
        events.into_iter().for_each(|event| model.apply(event));
        model.heal();
        model.check();
    }
}

#[test]
fn histories_with_restores_that_have_gone_wrong() {
    use Accident::{Other, Restore};
    use Event::{Cut, Fail, Pass, Retain, Switch};

    // A home without a table of values compares its values with those of the sites as soon as it starts.
    let without_table = [Other(Retain(HOME, 0, false)), Restore(HOME, 0)];
    // A site returns a pending write, after which its viewer has got a value of the home.
    let pending = [
        Other(Pass(400)),
        Other(Retain(HOME, 0, false)),
        Other(Pass(400)),
        Other(Fail(HOME, 1, false)),
        Other(Switch(HOME)),
        Other(Fail(1, 3, false)),
        Other(Retain(2, 0, false)),
        Other(Fail(2, 0, false)),
        Other(Retain(1, 1, false)),
        Other(Cut(Some(2))),
        Other(Retain(HOME, 1, false)),
        Restore(HOME, 0),
        Restore(HOME, 0),
    ];
    for accidents in [&without_table[..], &pending] {
        let mut restores = Restores::new();
        accidents.iter().for_each(|accident| restores.apply(*accident));
        restores.check();
    }
}
