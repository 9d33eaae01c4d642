//! Wills that must wait for their store, and the order of one client's retained messages across its connections.

use glocal_core::count::Drop as DropReason;
use glocal_core::limits::MQTT_STORE_RETRY_MS;
use glocal_core::mqtt::message::{Message, Writer};
use glocal_core::mqtt::stored::{Publish, Request, StoredReceivers};

use super::devices::Devices;
use super::stores::{HOME, MILL, PLANT, ThinLink};
use super::*;

const TOPIC: &str = "status.press";

/// Connection of the client `press`.
#[derive(Clone, Copy)]
struct Connection {
    device: usize,
    number: u32,
    began_ms: u64,
}

impl Devices {
    /// Returns stores with a subscriber at each.
    fn watched() -> (Self, [usize; 3]) {
        let mut devices = Self::new(true, MqttTerms::default());
        let viewers = [HOME, PLANT, MILL].map(|store| devices.add_subscriber("viewer", store, "status.>", 1));
        (devices, viewers)
    }

    pub(super) fn keeper(&mut self, store: usize) -> &mut Keeper {
        &mut self.stores.homes[store].keeper
    }

    /// Connects `press` with the will `offline`, and lets some time pass.
    fn begin(&mut self, store: usize, is_stored: bool) -> Connection {
        let device = self.add("press", store);
        self.all[device].attempts = 10 * u32::try_from(device).unwrap();
        self.all[device].will = Some((TOPIC, "offline"));
        self.all[device].expiry_seconds = if is_stored { 86_400 } else { 0 };
        self.connect(device);
        let connection =
            Connection { device, number: self.all[device].attempts, began_ms: self.stores.homes[store].millis };
        self.pass(100);
        connection
    }

    fn writer(&self, connection: Connection) -> Writer {
        let now_ms = self.stores.homes[self.all[connection.device].store].millis;
        Writer { client: 1, connection: connection.number, age_ms: now_ms - connection.began_ms }
    }

    fn packet(&self, connection: Connection, message: Message<'_>, takers: StoredReceivers) -> Publish {
        let device = &self.all[connection.device];
        Publish {
            message: Message { qos: 1, author: device.name.as_bytes(), ..message }.encode().into(),
            here: takers,
            elsewhere: takers,
            jobs: Box::default(),
            key: Some(device.name.into()),
            packet_id: None,
            sent_at: self.stores.homes[device.store].now().time,
            follows_since: None,
        }
    }

    fn say(&mut self, connection: Connection, payload: &str) {
        let writer = Some(self.writer(connection));
        let message = Message { writer, name: TOPIC, payload: payload.as_bytes(), ..Message::default() };
        self.request(connection.device, Request::Publish(self.packet(connection, message, StoredReceivers::All)));
        self.pass(100);
    }

    fn will(&self, connection: Connection, takers: StoredReceivers) -> Request {
        let writer = Some(self.writer(connection));
        let will = Message { writer, is_will: true, name: TOPIC, payload: b"offline", ..Message::default() };
        Request::Will { publish: self.packet(connection, will, takers), connection: connection.number }
    }

    fn lose(&mut self, connection: Connection) {
        self.disconnect(connection.device);
        self.request(connection.device, self.will(connection, StoredReceivers::All));
        self.pass(100);
    }

    fn make_room(&mut self, store: usize) {
        self.keeper(store).is_full = false;
        self.pass(2 * MQTT_STORE_RETRY_MS);
    }

    #[track_caller]
    fn assert_state(&self, viewers: [usize; 3], wanted: &str) {
        let tables = [HOME, PLANT, MILL].map(|store| self.table(store).remove(TOPIC).unwrap_or_default());
        let views = viewers.map(|viewer| self.all[viewer].view().remove(TOPIC).unwrap_or_default());
        assert_eq!([tables, views], [[wanted; 3]; 2]);
    }
}

#[test]
fn a_will_waits_for_room_on_the_disk() {
    // Without takers, the connection has known that the store is full.
    let kinds = [
        (true, StoredReceivers::All),
        (true, StoredReceivers::None),
        (false, StoredReceivers::All),
        (false, StoredReceivers::None),
    ];
    for (store, (is_stored, takers)) in [HOME, PLANT].into_iter().flat_map(|store| kinds.map(|kind| (store, kind))) {
        let (mut devices, viewers) = Devices::watched();
        let press = devices.begin(store, is_stored);
        devices.say(press, "online");
        devices.keeper(store).is_full = true;
        devices.disconnect(press.device);
        devices.request(press.device, devices.will(press, takers));
        devices.pass(3000);
        devices.assert_state(viewers, "online");
        devices.make_room(store);
        devices.assert_state(viewers, "offline");
        devices.kill(store);
        devices.connect(viewers[store]);
        devices.pass(1000);
        assert_eq!(viewers.map(|viewer| devices.words(viewer)), ["online offline"; 3]);
    }
}

#[test]
fn a_stored_will_outlives_kills_on_a_full_disk() {
    for is_published in [false, true] {
        let (mut devices, viewers) = Devices::watched();
        let press = devices.begin(HOME, true);
        devices.say(press, "online");
        devices.keeper(HOME).is_full = true;
        if is_published {
            devices.lose(press);
        }
        for _ in 0..2 {
            devices.stores.homes[HOME].restart();
            devices.keeper(HOME).is_full = true;
            devices.stores.homes[HOME].run(None);
            devices.pass(500);
        }
        devices.kill(HOME);
        devices.connect(viewers[HOME]);
        devices.pass(8000);
        devices.assert_state(viewers, "offline");
    }
}

#[test]
fn a_will_is_queued_once_after_a_failed_commit() {
    for (is_stored, was_full) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut devices, viewers) = Devices::watched();
        let press = devices.begin(HOME, is_stored);
        devices.say(press, "online");
        devices.disconnect(press.device);
        let will = devices.will(press, StoredReceivers::All);
        if was_full {
            devices.keeper(HOME).is_full = true;
            devices.request(press.device, will.clone());
        }
        devices.stores.homes[HOME].is_cold = false;
        devices.stores.homes[HOME].fails = Some(false);
        if was_full {
            devices.make_room(HOME);
        } else {
            // The home repeats the patient requests of a failed commit.
            devices.request(press.device, will.clone());
            devices.request(press.device, will);
        }
        assert_eq!(devices.stores.homes[HOME].fails, None);
        devices.connect(viewers[HOME]);
        devices.pass(8000);
        assert_eq!(viewers.map(|viewer| devices.words(viewer)), ["online offline"; 3], "{is_stored} {was_full}");
    }
}

#[test]
fn a_connection_does_not_repeat_the_will_that_its_store_has_published() {
    let (mut devices, viewers) = Devices::watched();
    let press = devices.begin(PLANT, true);
    devices.say(press, "online");
    devices.kill(PLANT);
    devices.lose(press);
    devices.pass(1000);
    assert_eq!(devices.words(viewers[HOME]), "online offline");
}

#[test]
fn an_owed_will_never_hides_that_its_client_has_returned() {
    for (says, drops, wanted) in
        [(None, false, "offline"), (Some("back"), false, "back"), (Some("back"), true, "offline")]
    {
        for is_stored in [true, false] {
            let (mut devices, viewers) = Devices::watched();
            let first = devices.begin(HOME, true);
            devices.say(first, "online");
            devices.keeper(HOME).is_full = true;
            devices.lose(first);
            let second = devices.begin(HOME, is_stored);
            assert!(devices.all[second.device].is_connected());
            if let Some(payload) = says {
                devices.say(second, payload);
            }
            if drops {
                devices.lose(second);
            }
            devices.make_room(HOME);
            devices.assert_state(viewers, wanted);
        }
    }
}

#[test]
fn an_owed_will_precedes_the_first_message_that_finds_room() {
    let (mut devices, viewers) = Devices::watched();
    let first = devices.begin(HOME, true);
    devices.keeper(HOME).is_full = true;
    devices.lose(first);
    let second = devices.begin(HOME, true);
    devices.keeper(HOME).is_full = false;
    devices.say(second, "online");
    devices.make_room(HOME);
    assert_eq!(viewers.map(|viewer| devices.words(viewer)), ["offline online"; 3]);
}

#[test]
fn a_will_that_does_not_fit_deletes_the_outdated_value() {
    let (mut devices, viewers) = Devices::watched();
    let press = devices.begin(HOME, false);
    devices.say(press, "online");
    devices.keeper(HOME).quota.bytes = 100;
    devices.lose(press);
    assert_eq!(
        (devices.words(viewers[HOME]).as_str(), devices.dropped(DropReason::NotRetained)),
        ("online offline", 1)
    );
    assert_eq!(devices.table(HOME).len(), 0);
}

#[test]
fn a_will_is_retained_when_its_site_has_room_again_unless_the_topic_has_changed() {
    for (later, wanted) in [(None, "offline"), (Some("new"), "new"), (Some(""), "")] {
        let (mut devices, viewers) = Devices::watched();
        let office = devices.add("office", PLANT);
        let press = devices.begin(PLANT, false);
        devices.say(press, "online");
        devices.pass(1000);
        // The site then has no capacity for values that wait for the home.
        let quota_bytes = std::mem::replace(&mut devices.keeper(PLANT).quota.bytes, 100);
        devices.lose(press);
        devices.pass(3 * MQTT_STORE_RETRY_MS);
        assert_eq!((devices.table(PLANT)[TOPIC].as_str(), devices.dropped(DropReason::NotRetained)), ("online", 1));
        devices.keeper(PLANT).quota.bytes = quota_bytes;
        later.into_iter().for_each(|payload| devices.retain(office, TOPIC, payload));
        devices.make_room(PLANT);
        devices.assert_state(viewers, wanted);
    }
}

#[test]
fn owed_wills_keep_their_limit_and_a_revoked_client_has_none() {
    let (mut devices, viewers) = Devices::watched();
    let press = devices.begin(HOME, false);
    devices.keeper(HOME).memory_bytes_max = 400_000;
    devices.keeper(HOME).is_full = true;
    for number in 0..10 {
        let will = Message { is_will: true, name: "status.large", payload: &[b'x'; 10_000], ..Message::default() };
        devices.request(
            press.device,
            Request::Will { publish: devices.packet(press, will, StoredReceivers::All), connection: number },
        );
    }
    assert_eq!(devices.dropped(DropReason::Memory), 6, "one agent gets half of the room at most");
    devices.checks.revoked.lock().unwrap().insert("press");
    devices.make_room(HOME);
    assert_eq!((devices.words(viewers[HOME]).as_str(), devices.dropped(DropReason::Revoked)), ("", 4));
}

#[test]
fn writes_from_a_cut_do_not_replace_the_value_of_a_later_connection() {
    let hour_ns: u64 = 3_600_000_000_000;
    for (is_noticed, ahead) in [(true, None), (false, None), (true, Some(HOME)), (false, Some(PLANT))] {
        let (mut devices, viewers) = Devices::watched();
        ahead.into_iter().for_each(|store| devices.stores.homes[store].start_ns += hour_ns);
        devices.pass(8000);
        // A link keeps the batches of a short cut, and brings them with the ages that they had at its beginning.
        let other = devices.add("other", PLANT);
        if is_noticed {
            devices.cut(Some(PLANT));
        } else {
            devices.stores.thin = Some(ThinLink::default());
            devices.retain(other, "large", &noise(12_000));
        }
        let first = devices.begin(PLANT, true);
        devices.say(first, "early");
        devices.lose(first);
        let second = devices.begin(HOME, true);
        devices.say(second, "online");
        assert_eq!(devices.words(viewers[HOME]), "online");
        if is_noticed {
            devices.cut(None);
        }
        devices.pass(8000);
        devices.assert_state(viewers, "online");
        assert_eq!([HOME, MILL].map(|store| devices.words(viewers[store])), ["online early online"; 2]);
    }
}

/// Returns a text that packing cannot shorten much.
fn noise(bytes: u32) -> String {
    let letter = |number: u32| glocal_core::hash::fnv1a(number.to_string().repeat(3).bytes()) % 90 + 33;
    (0..bytes).map(|number| char::from(u8::try_from(letter(number)).unwrap())).collect()
}

#[test]
fn a_later_connection_at_a_cut_site_wins_also_against_a_late_will() {
    let (mut devices, viewers) = Devices::watched();
    let first = devices.begin(HOME, true);
    devices.say(first, "early");
    devices.cut(Some(PLANT));
    let second = devices.begin(PLANT, true);
    devices.say(second, "online");
    devices.lose(first);
    devices.cut(None);
    devices.pass(3000);
    devices.assert_state(viewers, "online");
}

#[test]
fn of_two_living_connections_the_later_wins_the_cut_and_the_earlier_is_heard_afterwards() {
    let (mut devices, viewers) = Devices::watched();
    devices.cut(Some(PLANT));
    let first = devices.begin(PLANT, true);
    let second = devices.begin(HOME, true);
    devices.say(second, "second");
    devices.say(first, "");
    devices.pass(2000);
    devices.cut(None);
    devices.pass(3000);
    devices.assert_state(viewers, "second");
    devices.lose(second);
    devices.say(first, "alive");
    devices.pass(1000);
    devices.assert_state(viewers, "alive");
}

#[test]
fn connections_at_one_site_keep_their_order_whatever_their_ages_say() {
    let (mut devices, viewers) = Devices::watched();
    let first = devices.begin(PLANT, true);
    devices.say(first, "online");
    let second = Connection { began_ms: first.began_ms - 50, ..devices.begin(PLANT, true) };
    devices.lose(second);
    devices.pass(1000);
    devices.assert_state(viewers, "offline");
}
