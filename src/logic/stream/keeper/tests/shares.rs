//! One name, `greedy`, takes all that it can. Its neighbours lose nothing, and are not refused.

use glocal_core::count::Drop as DropReason;
use glocal_core::quota::rate::RateLimits;
use proptest::prelude::*;

use super::devices::{Devices, Packet};
use super::stores::{HOME, MILL, PLANT};
use super::*;
use crate::keeper::bounds::ledger::{AccountId, Resource};

/// Quota of each store. Queues and retained messages have a quarter each, and one writer an eighth.
const QUOTA_BYTES: u64 = 400_000;
const QUEUES_BYTES: u64 = QUOTA_BYTES / 4;
const MEMORY_BYTES: u64 = 200_000;

pub(super) fn small_stores(terms: MqttTerms) -> Devices {
    let mut devices = Devices::new(false, terms);
    for store in [HOME, PLANT, MILL] {
        devices.stores.homes[store].keeper.quota.bytes = QUOTA_BYTES;
        devices.stores.homes[store].keeper.memory_bytes_max = MEMORY_BYTES;
    }
    devices
}

fn agent(name: &'static str) -> Arc<dyn Permissions> {
    Arc::new(Narrow { name, filter: ">", others: ">" })
}

impl Devices {
    pub(super) fn held(&self, store: usize, name: &str, resource: Resource) -> u64 {
        self.stores.homes[store].keeper.ledger.held(AccountId::of(name), resource)
    }

    /// Publishes without a look at the answers, which a long queue delays.
    fn flood(&mut self, number: usize, name: &str, count: usize, bytes: usize) {
        let payload = "x".repeat(bytes);
        (0..count).for_each(|_| _ = self.send(number, Packet { name, payload: &payload, qos: 1, ..Packet::default() }));
    }

    /// Returns true if the store has retained the message.
    fn try_retain(&mut self, number: usize, name: &str, payload: &str) -> bool {
        self.send(number, Packet { name, payload, qos: 1, is_retained: true, id: None }) == json!({ "queued": true })
    }

    /// Returns the payloads of one name that a device has got, with spaces between them.
    fn words_of(&self, number: usize, name: &str) -> String {
        let received = self.all[number].received.iter().filter(|(own, _)| own == name);
        received.map(|(_, payload)| payload.as_str()).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn unanswered_deliveries_to_many_client_ids_cost_only_their_own_name() {
    for disconnects in [false, true] {
        let mut devices = small_stores(MqttTerms::default());
        devices.stores.homes[HOME].create("S", json!({ "subjects": ["stored"] }));
        let press = devices.add_subscriber("press", HOME, "orders", 1);
        let office = devices.add("office", HOME);
        devices.disconnect(press);
        for index in 0..40 {
            let session = devices.add_session("greedy", HOME);
            devices.all[session].is_slow = true;
            devices.subscribe(session, &format!("own.{index}"), 1);
            devices.flood(session, &format!("own.{index}"), 1, 15_000);
            if disconnects {
                devices.disconnect(session);
            }
            devices.publish(office, "orders", &index.to_string());
        }
        assert!(devices.report(HOME).bytes <= QUEUES_BYTES, "{:?}", devices.report(HOME));
        assert_eq!(devices.report(HOME).holders[0].name, "greedy".into());
        assert_eq!(devices.stores.homes[HOME].publish("stored", &"x".repeat(250_000)), 1);
        devices.connect(press);
        assert_eq!(devices.all[press].received.len(), 40);
    }
}

#[test]
fn a_dropped_delivery_of_qos_2_frees_its_packet_id() {
    let mut devices = small_stores(MqttTerms::default());
    let reader = devices.add_subscriber("reader", HOME, "big", 2);
    let writer = devices.add("writer", HOME);
    devices.all[reader].is_slow = true;
    let payload = "x".repeat(30_000);
    let packet = Packet { name: "big", payload: &payload, qos: 2, ..Packet::default() };
    devices.send(writer, packet);
    devices.disconnect(reader);
    (0..3).for_each(|_| _ = devices.send(writer, packet));
    assert_eq!(devices.dropped(DropReason::ParkedFull), 1);
    devices.kill(HOME);
    devices.all[reader].is_slow = false;
    devices.connect(reader);
    devices.pass(100);
    assert_eq!((devices.all[reader].received.len(), devices.all[reader].held.len()), (4, 0));
}

#[test]
fn the_sessions_of_a_gateway_take_turns_when_little_may_be_in_flight() {
    let mut devices = small_stores(MqttTerms::default());
    let office = devices.add("office", HOME);
    let sessions: Vec<_> = (0..9).map(|_| devices.add_session("gateway", HOME)).collect();
    for &session in &sessions {
        devices.all[session].is_slow = true;
        devices.subscribe(session, "firmware", 1);
    }
    devices.flood(office, "firmware", 1, 10_000);
    let served = |devices: &Devices| sessions.iter().filter(|one| !devices.all[**one].received.is_empty()).count();
    assert_eq!(served(&devices), 5);
    // The first one never answers.
    sessions[1..].iter().for_each(|session| devices.all[*session].is_slow = false);
    devices.pass(100);
    assert_eq!((served(&devices), devices.dropped(DropReason::ParkedFull)), (9, 0));
}

#[test]
fn an_order_that_exceeds_the_queues_a_little_reaches_most_sleeping_devices() {
    let mut devices = small_stores(MqttTerms::default());
    let office = devices.add("office", HOME);
    for index in 0..52 {
        let sleeper = devices.add(format!("sleeper-{index}").leak(), HOME);
        devices.subscribe(sleeper, "firmware", 1);
        devices.disconnect(sleeper);
    }
    devices.flood(office, "firmware", 1, 2_000);
    assert_eq!((devices.report(HOME).backlog, devices.dropped(DropReason::ParkedFull)), (47, 5));
}

#[test]
fn a_full_queue_drops_the_flood_and_keeps_the_other_authors() {
    let few = MqttTerms { backlog_messages: 40, ..MqttTerms::default() };
    let small = MqttTerms { backlog_bytes: 20_000, ..MqttTerms::default() };
    for terms in [few, small, MqttTerms::default()] {
        let mut devices = small_stores(terms);
        let server = devices.add_subscriber("server", HOME, "readings.*", 1);
        let [press, greedy] = ["press", "greedy"].map(|name| devices.add(name, HOME));
        devices.disconnect(server);
        for round in ["1 2", "3", "4 5"] {
            devices.publish(press, "readings.press", round);
            devices.flood(greedy, "readings.greedy", 60, 1000);
            // A start forgets the authors.
            devices.kill(HOME);
        }
        devices.pass(3000);
        devices.connect(server);
        devices.pass(100);
        assert_eq!(devices.words_of(server, "readings.press"), "1 2 3 4 5", "{terms:?}");
        let lost = devices.dropped(DropReason::ParkedFull);
        assert_eq!((devices.all[server].received.len() as u64 + lost, lost > 0), (185, true));
    }
}

#[test]
fn a_full_queue_for_the_home_refuses_the_flood_and_loses_nothing() {
    let mut devices = small_stores(MqttTerms::default());
    let server = devices.add_subscriber("server", HOME, "readings.*", 1);
    let [press, greedy] = ["press", "greedy"].map(|name| devices.add(name, PLANT));
    devices.cut(Some(PLANT));
    let payload = "x".repeat(1000);
    let packet = Packet { name: "readings.greedy", payload: &payload, qos: 1, ..Packet::default() };
    let accepted = (0..180).filter(|_| devices.send(greedy, packet)["error"].is_null()).count();
    assert!((50..100).contains(&accepted), "{accepted}");
    devices.publish(press, "readings.press", "1 2 3");
    devices.kill(PLANT);
    devices.cut(None);
    devices.pass(8000);
    assert_eq!(devices.words_of(server, "readings.press"), "1 2 3");
    assert_eq!((devices.all[server].received.len(), devices.lost()), (accepted + 3, 0));
}

#[test]
fn the_deletions_of_one_writer_do_not_fill_a_site_in_a_cut() {
    let mut devices = small_stores(MqttTerms::default());
    let office = devices.add_subscriber("office", HOME, "readings", 1);
    let [press, greedy] = ["press", "greedy"].map(|name| devices.add(name, PLANT));
    devices.cut(Some(PLANT));
    let long = "x".repeat(900);
    let accepted = (0..300).filter(|index| devices.try_retain(greedy, &format!("{long}.{index}"), "")).count();
    assert!((40..120).contains(&accepted), "{accepted}");
    devices.publish(press, "readings", "1 2 3");
    devices.retain(press, "state.press", "on");
    devices.cut(None);
    devices.pass(3000);
    assert_eq!((devices.words(office).as_str(), devices.table(HOME).len()), ("1 2 3", 1));
    assert!(devices.try_retain(greedy, &long, ""));
}

#[test]
fn a_site_gets_its_values_again_if_deletions_have_filled_its_queue() {
    let mut devices = small_stores(MqttTerms::default());
    let viewer = devices.add_subscriber("viewer", PLANT, "state.>", 1);
    let [office, greedy] = ["office", "greedy"].map(|name| devices.add(name, HOME));
    devices.retain(greedy, "state.first", "old");
    devices.pass(500);
    devices.cut(Some(PLANT));
    devices.retain(greedy, "state.first", "new");
    devices.publish(office, "state.order", "1");
    (0..300).for_each(|index| _ = devices.try_retain(greedy, &format!("state.{}.{index}", "x".repeat(900)), ""));
    assert!(devices.report(HOME).bytes <= QUEUES_BYTES);
    devices.kill(HOME);
    devices.cut(None);
    devices.pass(8000);
    assert_eq!(devices.words_of(viewer, "state.order"), "1");
    assert_eq!(
        (devices.words_of(viewer, "state.first").as_str(), devices.table(PLANT)),
        ("old new", devices.table(HOME))
    );
}

#[test]
fn a_writer_has_one_limit_in_all_protocols_also_after_a_start() {
    let mut devices = small_stores(MqttTerms::default());
    let [press, greedy] = ["press", "greedy"].map(|name| devices.add(name, HOME));
    let payload = "x".repeat(12_000);
    devices.retain(greedy, "a", &payload);
    let forged = format!("Glocal-Mqtt-Writer: {:x} 0 0 0", AccountId::of("press").0);
    let mut stored = 0;
    for index in 0..8 {
        let home = &mut devices.stores.homes[HOME];
        home.permissions = agent("greedy");
        stored +=
            u64::from(home.publish_with(&format!("$MQTT.retained.n.{index}"), &forged, &payload)["error"].is_null());
        devices.kill(HOME);
    }
    assert_eq!((stored, devices.held(HOME, "press", Resource::Retained)), (3, 0));
    assert!(!devices.try_retain(greedy, "b", &payload));
    assert!(devices.try_retain(greedy, "a", &payload) && devices.try_retain(press, "c", &payload));
}

/// Retains values of 5,000 bytes until one is refused.
fn fill_share(devices: &mut Devices, writer: usize) {
    let payload = "x".repeat(5000);
    assert!((0..20).any(|index| !devices.try_retain(writer, &format!("full.{index}"), &payload)));
}

#[test]
fn a_value_that_cannot_be_refused_exceeds_its_share_or_deletes_the_outdated_one() {
    // The home cannot refuse QoS 0, or a value that a site has acknowledged.
    for (store, qos) in [(HOME, 0), (PLANT, 1)] {
        let mut devices = small_stores(MqttTerms::default());
        let viewer = devices.add_subscriber("viewer", HOME, "state", 1);
        let [press, greedy] = ["press", "greedy"].map(|name| devices.add(name, HOME));
        let writer = devices.add_session("greedy", store);
        devices.retain(greedy, "state", "ok");
        fill_share(&mut devices, greedy);
        for (bytes, kept) in [(20_000, Some(20_000)), (40_000, None)] {
            let payload = "x".repeat(bytes);
            devices.send(writer, Packet { name: "state", payload: &payload, qos, is_retained: true, id: None });
            devices.pass(1000);
            assert_eq!(devices.table(HOME).get("state").map(String::len), kept);
            assert_eq!(devices.all[viewer].view()["state"].len(), bytes);
        }
        assert!(devices.try_retain(press, "press", &"x".repeat(20_000)));
    }
}

#[test]
fn a_refused_value_of_qos_2_is_retained_by_its_retransmission_after_a_start() {
    let mut devices = small_stores(MqttTerms::default());
    let viewer = devices.add_subscriber("viewer", HOME, "state", 2);
    let greedy = devices.add("greedy", HOME);
    fill_share(&mut devices, greedy);
    let payload = "x".repeat(5000);
    let packet = Packet { name: "state", payload: &payload, qos: 2, is_retained: true, id: Some(7) };
    assert!(devices.send(greedy, packet)["error"].is_object());
    devices.pass(1000);
    devices.kill(HOME);
    [viewer, greedy].into_iter().for_each(|device| devices.connect(device));
    devices.pass(1000);
    devices.all[greedy].is_repeating = true;
    assert!(devices.send(greedy, packet)["error"].is_object());
    devices.retain(greedy, "full.0", "");
    assert_eq!(devices.send(greedy, packet), json!({ "queued": true }));
    assert_eq!((devices.table(HOME).contains_key("state"), devices.all[viewer].received.len()), (true, 1));
}

#[test]
fn a_retransmitted_value_of_qos_1_does_not_outlast_the_next_one_of_qos_2() {
    let mut devices = small_stores(MqttTerms::default());
    let [press, other] = ["press", "other"].map(|name| devices.add(name, HOME));
    let old = Packet { name: "state", payload: "old", qos: 1, is_retained: true, id: None };
    let new = Packet { payload: "new", qos: 2, id: Some(7), ..old };
    for (packets, expected) in [(&[old, new][..], "new"), (&[old, new], "new"), (&[new], "foreign")] {
        devices.retain(other, "state", "foreign");
        for packet in packets {
            assert_eq!(devices.send(press, *packet), json!({ "queued": true }));
        }
        assert_eq!(devices.table(HOME)["state"], expected);
        devices.pass(1000);
        devices.kill(HOME);
        [press, other].into_iter().for_each(|device| devices.connect(device));
        devices.pass(1000);
        devices.all[press].is_repeating = true;
    }
}

#[test]
fn a_value_that_ends_is_credited_to_its_writer() {
    let mut devices = small_stores(MqttTerms::default());
    let [press, greedy] = ["press", "greedy"].map(|name| devices.add(name, HOME));
    let held = |devices: &Devices| ["press", "greedy"].map(|name| devices.held(HOME, name, Resource::Retained) / 5000);
    let payload = "x".repeat(5000);
    ["a", "b", "c"].into_iter().for_each(|name| devices.retain(press, name, &payload));
    devices.retain(greedy, "a", &payload);
    devices.retain(greedy, "b", "");
    assert_eq!(held(&devices), [1, 1]);
    let home = &mut devices.stores.homes[HOME];
    home.permissions = agent("greedy");
    home.publish_with("$MQTT.retained.c", "Nats-TTL: 1", &payload);
    assert_eq!(held(&devices), [0, 2]);
    devices.pass(2000);
    assert_eq!(held(&devices), [0, 1]);
    devices.stores.ask(HOME, "STREAM.PURGE.MQTT_retained", &json!({}));
    assert_eq!(held(&devices), [0, 0]);
}

#[test]
fn one_name_gets_half_of_the_memory_also_after_a_start() {
    let mut devices = small_stores(MqttTerms::default());
    let greedy = devices.add("greedy", HOME);
    for _ in 0..2 {
        devices.connect(greedy);
        (0..200).for_each(|index| devices.subscribe(greedy, &format!("own.{index}"), 1));
        let further: Vec<_> = (0..3).map(|_| devices.add_session("greedy", HOME)).collect();
        assert!(devices.all[greedy].was_accepted && !devices.all[further[2]].was_accepted);
        let mut ids = (1..200).map(|id| Packet { name: "a", qos: 2, id: Some(id), ..Packet::default() });
        assert!(ids.any(|packet| devices.send(greedy, packet)["error"].is_object()));
        assert!((MEMORY_BYTES * 49 / 100..=MEMORY_BYTES / 2).contains(&devices.held(HOME, "greedy", Resource::Memory)));
        devices.kill(HOME);
    }
    for index in 0..40 {
        let device = devices.add_subscriber(format!("press-{index}").leak(), HOME, &format!("orders.{index}"), 1);
        assert!(devices.all[device].was_accepted && devices.all[device].refused == 0, "{index}");
    }
}

#[test]
fn the_filters_of_one_name_at_the_sites_leave_room_at_every_store() {
    for leaves in [false, true] {
        let mut devices = small_stores(MqttTerms::default());
        let [plant, mill] = [PLANT, MILL].map(|store| devices.add("greedy", store));
        for (session, index) in
            [plant, mill].into_iter().flat_map(|session| (0..150).map(move |index| (session, index)))
        {
            let filter = format!("replies.{session}.{index}");
            devices.subscribe(session, &filter, 1);
            if leaves {
                devices.unsubscribe(session, &filter);
            }
        }
        devices.pass(2000);
        devices.kill(HOME);
        devices.pass(8000);
        // Past filters also give way to those of their own name.
        let name = if leaves { "greedy" } else { "press" };
        let press = devices.add_session(name, PLANT);
        (0..10).for_each(|index| devices.subscribe(press, &format!("orders.{index}"), 1));
        devices.pass(1000);
        let [office, miller] = [("office", HOME), ("miller", MILL)].map(|(name, store)| devices.add(name, store));
        devices.publish(office, "orders.9", "1");
        devices.publish(miller, "orders.9", "2");
        devices.pass(1000);
        assert_eq!(devices.words(press), "1 2", "{leaves}");
    }
}

#[test]
fn a_filter_that_the_home_has_refused_returns_when_its_name_has_room() {
    let mut devices = small_stores(MqttTerms::default());
    let [at_home, at_site] = [HOME, PLANT].map(|store| devices.add("greedy", store));
    devices.stores.homes[PLANT].keeper.memory_bytes_max = u64::MAX;
    (0..100).for_each(|index| devices.subscribe(at_home, &format!("own.{index}"), 1));
    let filters = [format!("orders.{}", "x".repeat(500)), format!("shared.{}", "x".repeat(500))];
    filters.iter().for_each(|filter| devices.subscribe(at_site, filter, 1));
    devices.pass(1000);
    assert_eq!(devices.dropped(DropReason::Interest), 2);

    // A neighbour does not suffer because the greedy name has had its filter first.
    let press = devices.add_subscriber("press", PLANT, &filters[1], 1);
    devices.pass(1000);
    devices.publish(at_home, &filters[1], "1");
    (0..100).for_each(|index| devices.unsubscribe(at_home, &format!("own.{index}")));
    devices.pass(1000);
    devices.publish(at_home, &filters[0], "2");
    devices.pass(1000);
    assert_eq!([devices.words(press), devices.words(at_site)], ["1", "1 2"]);
}

#[test]
fn a_site_without_memory_for_a_filter_queues_every_message_until_it_has_the_filter() {
    for prefix in ["orders", "%24orders"] {
        let mut devices = small_stores(MqttTerms::default());
        let [at_home, at_site] = [HOME, PLANT].map(|store| devices.add("greedy", store));
        devices.stores.homes[HOME].keeper.memory_bytes_max = u64::MAX;
        (0..100).for_each(|index| devices.subscribe(at_site, &format!("own.{index}"), 1));
        let topic = format!("{prefix}.{}", "x".repeat(500));
        devices.subscribe(at_home, &topic, 1);
        devices.pass(1000);
        assert_eq!(devices.dropped(DropReason::Interest), 1);
        // A real subscription to all topics comes and goes.
        devices.subscribe(at_home, ">", 0);
        devices.unsubscribe(at_home, ">");
        devices.pass(1000);

        devices.cut(Some(PLANT));
        devices.publish(at_site, &topic, "1 2");
        devices.kill(PLANT);
        devices.connect(at_site);
        devices.publish(at_site, &topic, "3");
        devices.cut(None);
        devices.pass(8000);
        assert_eq!(devices.words(at_home), "1 2 3", "{prefix}");

        (0..100).for_each(|index| devices.unsubscribe(at_site, &format!("own.{index}")));
        devices.pass(1000);
        devices.cut(Some(PLANT));
        let queued = devices.queued(PLANT);
        devices.publish(at_site, "unwanted", "4");
        assert_eq!(devices.queued(PLANT), queued, "{prefix}");
    }
}

#[test]
fn retained_values_for_subscriptions_keep_to_the_rate_and_each_name_has_its_turn() {
    for at in [HOME, PLANT] {
        let mut devices = Devices::new(false, MqttTerms::default());
        let [press, greedy] = ["press", "greedy"].map(|name| devices.add(name, at));
        let office = devices.add("office", HOME);
        devices.retain(office, "a.b.c.d.e.big", &"x".repeat(50_000));
        (0..20).for_each(|index| devices.retain(office, &format!("state.{index}"), "on"));
        let rates = RateLimits { bytes_per_s: Some(10_000), burst_ms: 1000, ..RateLimits::default() };
        devices.stores.homes.iter_mut().for_each(|home| home.keeper.set_rates(rates));
        let carried_before = devices.stores.carried_bytes;
        devices.stores.homes.iter_mut().for_each(|home| home.keeper.quota.compresses = false);
        for mask in 0..32 {
            let tokens = ["a", "b", "c", "d", "e"].into_iter().enumerate();
            let tokens: Vec<_> = tokens.map(|(bit, token)| if mask >> bit & 1 == 0 { token } else { "*" }).collect();
            devices.subscribe(greedy, &format!("{}.big", tokens.join(".")), 1);
        }
        devices.subscribe(press, "state.*", 1);
        devices.pass(1000);
        assert_eq!(devices.all[press].view().len(), 20, "at {at}");
        devices.pass(9000);
        assert!(
            (2..=4).contains(&devices.all[greedy].received.len()),
            "{} at {at}",
            devices.all[greedy].received.len()
        );
        assert!(devices.stores.carried_bytes - carried_before < 200_000);
    }
}

#[test]
fn a_session_gets_the_rest_of_its_retained_values_after_a_start() {
    for filters in [1, 20] {
        let mut devices = Devices::new(false, MqttTerms::default());
        let [office, viewer] = ["office", "viewer"].map(|name| devices.add(name, HOME));
        let payload = "x".repeat(4000);
        (0..200).for_each(|index| devices.retain(office, &format!("state.{}.{index}", index % filters), &payload));
        // Its window is full before the first subscription, or in the middle of it.
        devices.all[viewer].is_slow = true;
        devices.subscribe(viewer, "state.>", 1);
        (1..filters).for_each(|index| devices.subscribe(viewer, &format!("other.{index}"), 1));
        if filters > 1 {
            devices.unsubscribe(viewer, "state.>");
            (0..filters).for_each(|index| devices.subscribe(viewer, &format!("state.{index}.*"), 1));
        }
        assert!(devices.all[viewer].view().len() < 100);
        devices.kill(HOME);
        devices.kill(HOME);
        devices.all[viewer].is_slow = false;
        devices.all[viewer].received.clear();
        devices.connect(viewer);
        devices.pass(1000);
        assert_eq!(devices.all[viewer].view().len(), 200);
        assert!(filters > 1 || devices.all[viewer].received.len() == 200, "a value has come twice");

        devices.all[viewer].received.clear();
        devices.kill(HOME);
        devices.connect(viewer);
        devices.pass(1000);
        assert_eq!(devices.all[viewer].received.len(), 0);
    }
}

#[test]
fn message_ids_and_batches_of_one_name_leave_room_for_another() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s"], "allow_atomic": true }));
    home.keeper.memory_bytes_max = MEMORY_BYTES;
    home.permissions = agent("greedy");
    let begins = |home: &mut Home, id: u32| {
        let headers = format!("NATS/1.0\r\nNats-Batch-Id: {id}\r\nNats-Batch-Sequence: 1\r\n\r\n");
        home.send("s", headers, "x").iter().all(|answer| answer.payload.is_empty())
    };
    let is_stored =
        |home: &mut Home, id: String| home.publish_with("s", &format!("Nats-Msg-Id: {id}"), "x")["error"].is_null();
    assert_eq!((0..60).filter(|id| begins(&mut home, *id)).count(), 50);
    assert!(!(0..5000).all(|id| is_stored(&mut home, id.to_string())));

    home.permissions = agent("press");
    assert!((0..20).all(|id| is_stored(&mut home, format!("press-{id}"))));
    assert!(begins(&mut home, 1));
    home.permissions = agent("greedy");
    assert!(!is_stored(&mut home, "again".into()));
}

#[derive(Clone, Copy, Debug)]
enum Event {
    /// The greedy name opens a session at a store, leaves one, or makes a request with a size and a count.
    Open(usize),
    Leave(usize),
    Subscribe(usize, bool),
    ToItself(usize, usize),
    ToServer(usize, usize),
    Retain(usize, usize),
    /// The honest device at a store sends a reading, retains its state, or comes and goes.
    Read(usize),
    State(usize),
    Toggle(usize),
    Order(usize),
    Cut(Option<usize>),
    Kill(usize),
    Pass(u64),
}

fn event() -> impl Strategy<Value = Event> {
    let store = || 0..3_usize;
    let session = || 0..30_usize;
    let bytes = || prop_oneof![Just(0), 1..200_usize, 2_000..20_000_usize];
    prop_oneof![
        3 => store().prop_map(Event::Open),
        2 => session().prop_map(Event::Leave),
        3 => (session(), any::<bool>()).prop_map(|(session, stays)| Event::Subscribe(session, stays)),
        3 => (session(), bytes()).prop_map(|(session, bytes)| Event::ToItself(session, bytes)),
        3 => (session(), bytes()).prop_map(|(session, bytes)| Event::ToServer(session, bytes)),
        3 => (session(), bytes()).prop_map(|(session, bytes)| Event::Retain(session, bytes)),
        4 => store().prop_map(Event::Read),
        2 => store().prop_map(Event::State),
        2 => (0..4_usize).prop_map(Event::Toggle),
        4 => store().prop_map(Event::Order),
        2 => prop::option::of(store()).prop_map(Event::Cut),
        1 => store().prop_map(Event::Kill),
        3 => (0..1500_u64).prop_map(Event::Pass),
    ]
}

/// A device at each store, with the number of that store, and a server at the home.
struct Fleet {
    devices: Devices,
    greedy: Vec<usize>,
    readings: [u32; 3],
    orders: [u32; 3],
    names: u32,
}

const SERVER: usize = 3;

impl Fleet {
    fn new() -> Self {
        let mut devices = small_stores(MqttTerms { backlog_messages: 200, ..MqttTerms::default() });
        for (store, name) in ["press", "drill", "saw"].into_iter().enumerate() {
            devices.add_subscriber(name, store, &format!("orders.{store}"), 2);
        }
        devices.add_subscriber("server", HOME, "readings.*", 2);
        devices.pass(1000);
        let mut fleet = Self { devices, greedy: Vec::new(), readings: [0; 3], orders: [0; 3], names: 0 };
        (0..3).for_each(|store| fleet.apply(Event::Open(store)));
        fleet
    }

    /// Returns a connected session of the greedy name. It acknowledges nothing.
    fn greedy(&mut self, index: usize) -> usize {
        let session = self.greedy[index % self.greedy.len()];
        if !self.devices.all[session].is_connected() {
            self.devices.connect(session);
            self.devices.subscribe(session, "own.all", 2);
        }
        session
    }

    fn send(&mut self, number: usize, name: &str, payload: &str) -> Value {
        self.devices.send(number, Packet { name, payload, qos: 2, ..Packet::default() })
    }

    fn new_name(&mut self) -> String {
        self.names += 1;
        format!("own.{}.{}", self.names, "x".repeat(300))
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Open(store) => {
                let session = self.devices.add_session("greedy", store);
                self.devices.all[session].is_slow = true;
                self.devices.subscribe(session, "own.>", 2);
                self.greedy.push(session);
            }
            Event::Leave(index) => self.devices.disconnect(self.greedy[index % self.greedy.len()]),
            Event::Subscribe(index, stays) => {
                for _ in 0..30 {
                    let (session, name) = (self.greedy(index), self.new_name());
                    self.devices.subscribe(session, &name, 1);
                    self.devices.unsubscribe(session, if stays { "none" } else { &name });
                }
            }
            Event::ToItself(index, bytes) | Event::ToServer(index, bytes) => {
                let session = self.greedy(index);
                let name = if matches!(event, Event::ToItself(..)) { "own.all" } else { "readings.greedy" };
                (0..20).for_each(|_| _ = self.send(session, name, &"x".repeat(bytes)));
            }
            Event::Retain(index, bytes) => {
                for _ in 0..30 {
                    let (session, name) = (self.greedy(index), self.new_name());
                    self.devices.try_retain(session, &name, &"x".repeat(bytes));
                }
            }
            Event::Read(store) => {
                self.readings[store] += 1;
                let response = self.send(store, &format!("readings.{store}"), &self.readings[store].to_string());
                assert_eq!(response["queued"], true, "{response}");
            }
            Event::Order(store) => {
                self.orders[store] += 1;
                let response = self.send(SERVER, &format!("orders.{store}"), &self.orders[store].to_string());
                assert_eq!(response["queued"], true, "{response}");
            }
            Event::State(store) => self.devices.retain(store, &format!("state.{store}"), "on"),
            Event::Toggle(number) if self.devices.all[number].is_connected() => self.devices.disconnect(number),
            Event::Toggle(number) => self.connect(number),
            Event::Cut(store) => self.devices.cut(store),
            Event::Kill(store) => self.devices.kill(store),
            Event::Pass(millis) => self.devices.pass(millis),
        }
    }

    fn connect(&mut self, number: usize) {
        self.devices.connect(number);
        let filter = format!("news.{number}.{}", self.names % 5);
        self.devices.subscribe(number, &filter, 1);
        let device = &self.devices.all[number];
        assert!(device.was_accepted && device.was_present && device.refused == 0, "{device:?}");
    }

    fn check(&mut self) {
        self.devices.cut(None);
        (0..=SERVER).for_each(|number| self.connect(number));
        self.devices.pass(15_000);
        let counted = |count: u32| (1..=count).map(|number| number.to_string()).collect::<Vec<_>>().join(" ");
        for store in 0..3 {
            assert_eq!(self.devices.words_of(SERVER, &format!("readings.{store}")), counted(self.readings[store]));
            assert_eq!(self.devices.words(store), counted(self.orders[store]));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases.div_ceil(6), ..ProptestConfig::default() })]

    // tier: complete
    #[test]
    fn names_within_their_shares_lose_nothing_and_are_never_refused(events in prop::collection::vec(event(), 20..70)) {
        let mut fleet = Fleet::new();
        events.into_iter().for_each(|event| fleet.apply(event));
        fleet.check();
    }
}

#[test]
fn a_name_that_keeps_making_sessions_is_refused_above_its_share() {
    let mut devices = small_stores(MqttTerms::default());
    devices.add("press", HOME);
    for _ in 0..300 {
        let session = devices.add_session("greedy", HOME);
        devices.disconnect(session);
    }
    let home = &mut devices.stores.homes[HOME];
    let refusals = home.keeper.survey_refusals(home.now().time);
    let found: Vec<_> = refusals.iter().map(|refusal| (refusal.resource, refusal.is_within_share)).collect();
    assert_eq!(found, [(glocal_core::outcome::StoreResource::SessionMemory, false)]);
}

#[test]
fn a_site_gets_a_table_that_exceeds_its_share_of_the_queues_and_then_nothing_more() {
    let mut devices = small_stores(MqttTerms::default());
    let office = devices.add("office", HOME);
    for (index, writer) in ["one", "two", "three"].into_iter().cycle().take(12).enumerate() {
        let writer = devices.add(writer, HOME);
        devices.retain(writer, &format!("state.{index}"), &"x".repeat(5000));
    }
    let sleeper = devices.add_subscriber("sleeper", HOME, "firmware", 1);
    devices.disconnect(sleeper);
    devices.flood(office, "firmware", 45, 2000);

    devices.add_subscriber("viewer", PLANT, "state.>", 1);
    devices.pass(1000);
    assert_eq!(devices.table(PLANT), devices.table(HOME));
    let carried_bytes = devices.stores.carried_bytes;
    devices.pass(12_000);
    assert!(devices.stores.carried_bytes - carried_bytes < 5000, "values are sent again");
}
