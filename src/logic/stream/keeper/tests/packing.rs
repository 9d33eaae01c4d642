//! Compression between stores, and large messages on a thin link.

use super::copier::Copier;
use super::devices::{Devices, Packet};
use super::stores::{HOME, PLANT, Stores, ThinLink, origin, site};
use super::*;
use crate::limits::{COPY_IDLE_MS, COPY_PART_BYTES};
use crate::protocol::{CopyBatch, Message, Mode, Packer, Position, Request};

/// Settings of the home and of the plant, in turn. The last change must switch a running copy on again.
const SWITCHES: [[bool; 2]; 5] = [[true, true], [false, true], [true, false], [false, false], [true, true]];

fn switch(stores: &mut Stores, [at_home, at_plant]: [bool; 2]) {
    stores.homes[HOME].keeper.quota.compresses = at_home;
    stores.homes[PLANT].keeper.quota.compresses = at_plant;
}

fn copying() -> Stores {
    let mut stores = Stores::new(false);
    stores.create(PLANT, "R", json!({ "subjects": ["r"] }));
    stores.create(HOME, "R", json!({ "sources": [origin("R", "plant")] }));
    stores
}

#[test]
fn a_copy_is_packed_only_while_both_stores_allow_it() {
    let mut stores = copying();
    let word = "reading".repeat(1000);
    for (index, switches) in SWITCHES.into_iter().enumerate() {
        switch(&mut stores, switches);
        stores.pass(2 * COPY_IDLE_MS);
        stores.carried_bytes = 0;
        stores.publish(PLANT, "r", &word);
        assert_eq!(stores.words(HOME, "R"), vec![word.as_str(); index + 1].join(" "));
        assert_eq!(stores.carried_bytes < word.len() / 4, switches == [true, true], "{switches:?}");
    }
}

#[test]
fn a_queue_of_mqtt_is_packed_only_while_both_stores_allow_it() {
    let mut devices = Devices::new(false, MqttTerms::default());
    let reader = devices.add_subscriber("reader", HOME, "r", 1);
    let sensor = devices.add("sensor", PLANT);
    let long = "reading".repeat(1000);
    for switches in SWITCHES {
        switch(&mut devices.stores, switches);
        for payload in ["first", &long] {
            devices.stores.carried_bytes = 0;
            devices.send(sensor, Packet { name: "r", payload, qos: 1, ..Packet::default() });
            devices.pass(100);
            assert_eq!(std::mem::take(&mut devices.all[reader].received), [("r".to_owned(), payload.to_owned())]);
        }
        assert_eq!(devices.stores.carried_bytes < long.len() / 4, switches == [true, true], "{switches:?}");
    }
}

/// Gives the home's copy the same packed batch of 200 kB many times. Returns the memory that they reserve, and their
/// cost so far.
fn flood(stores: &mut Stores, count: usize, change: impl Fn(&mut Vec<u8>)) -> (u64, u64) {
    let asked = stores.request.clone().unwrap();
    let Request { number, position, .. } = Request::decode(&asked.payload).unwrap();
    let payload = vec![0; 200_000].into();
    let messages = vec![Message { seq: 1, ns: 1, subject: "r".into(), headers: Bytes::new(), payload }];
    let previous = Position::checksum(position.as_ref());
    let position = Position { through: 1, ..Position::default() };
    let batch = CopyBatch { number, previous, position, messages, ..CopyBatch::default() };
    let mut packed = batch.encode_with(Some(&mut Packer::default()), 1000).remove(0).to_vec();
    change(&mut packed);

    let keeper = &mut stores.homes[HOME].keeper;
    keeper.memory_bytes_max = 4 << 20;
    keeper.take_cost();
    (0..count).for_each(|_| keeper.copied(site(PLANT).as_ref(), &asked.reply, b"", packed.clone().into()));
    let figures = (keeper.sources.held_bytes, keeper.take_cost());
    stores.pass(1000);
    assert_eq!(stores.homes[HOME].keeper.sources.held_bytes, 0);
    figures
}

#[test]
fn packed_batches_count_with_their_unpacked_size_and_wait_for_the_tenants_turn() {
    let mut stores = Stores::new(false);
    stores.cut = Some(PLANT);
    switch(&mut stores, [false, true]);
    stores.create(HOME, "R", json!({ "sources": [origin("R", "plant")] }));
    assert_eq!(flood(&mut stores, 1, |_| ()).0, 0, "the copy has not asked for a packed batch");

    switch(&mut stores, [true, true]);
    stores.pass(2 * COPY_IDLE_MS);
    // The third byte begins the unpacked size.
    assert!(flood(&mut stores, 1, |packed| packed[2] ^= 1).0 > 200_000);
    assert_eq!(stores.stored(HOME, "R").len(), 0);

    let (held_bytes, cost) = flood(&mut stores, 1000, |_| ());
    assert!((800_000..=1 << 20).contains(&held_bytes) && cost < 1000, "{held_bytes} {cost}");
    assert_eq!(stores.stored(HOME, "R").len(), 1);
}

#[test]
fn a_message_that_takes_minutes_crosses_once_and_its_copy_says_copying() {
    let mut stores = copying();
    switch(&mut stores, [false, false]);
    stores.pass(2 * COPY_IDLE_MS);
    let payload = "x".repeat(400_000);
    stores.cut = Some(PLANT);
    stores.pass(6 * COPY_IDLE_MS);
    assert_eq!(stores.shown(HOME, "R", "state"), "unreachable");
    stores.cut = None;
    stores.thin = Some(Default::default());
    stores.carried_bytes = 0;
    let answers = stores.homes[PLANT].send("r", "", &payload);
    stores.carry(PLANT, answers);

    let mut states = Vec::new();
    for _ in 0..100 {
        stores.pass(1000);
        states.push(stores.shown(HOME, "R", "state"));
    }
    states.dedup();
    assert_eq!(states, ["unreachable", "copying", "current"]);
    assert!(stores.stored(HOME, "R")[0].1.payload == payload);
    assert!(stores.carried_bytes < 410_000, "{}", stores.carried_bytes);
}

#[test]
fn a_backlog_crosses_once_although_each_batch_takes_a_minute() {
    for kbit_per_s in [8, 14] {
        let mut stores = copying();
        switch(&mut stores, [false, false]);
        stores.pass(2 * COPY_IDLE_MS);
        stores.thin = Some(ThinLink::with_kbit_per_s(kbit_per_s));
        stores.carried_bytes = 0;
        for _ in 0..2 {
            let answers = stores.homes[PLANT].send("r", "", &"x".repeat(120_000));
            stores.carry(PLANT, answers);
        }
        stores.pass(250_000 * 8 / kbit_per_s as u64);
        assert_eq!(stores.stored(HOME, "R").len(), 2, "{kbit_per_s} kbit/s");
        assert!(stores.carried_bytes < 250_000, "{} bytes at {kbit_per_s} kbit/s", stores.carried_bytes);
    }
}

#[test]
fn batches_need_no_parts_while_the_link_is_known_to_be_fast() {
    let mut home = Home::new();
    home.send("$JS.API.STREAM.CREATE.S", "", &json!({ "name": "S", "subjects": ["s"] }).to_string());
    let mut copier = Copier::new(Mode::Source, &[]);
    copier.catch_up(&mut home);
    let mut count_parts = |home: &mut Home, confirmation_ms: u64| {
        let mut answers = home.send("s", "", &"x".repeat(4 * COPY_PART_BYTES));
        answers.retain(|answer| answer.is_delivery);
        assert_eq!(copier.take(&answers), 1);
        home.pass(confirmation_ms);
        copier.confirm(home);
        answers.len()
    };
    assert_eq!([2000, 10, 10, 6000, 10].map(|ms| count_parts(&mut home, ms)), [5, 5, 1, 1, 5]);
}
