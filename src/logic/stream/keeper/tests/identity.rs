//! The time and the identity that a message keeps in its copies.

use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::origin::{ORIGIN_HEADER, Stamp};

use super::confined::confine;
use super::copier::Copier;
use super::stores::{HOME, MILL, PLANT, Stores, origin};
use super::*;
use crate::protocol::{Mode, Request};

/// Returns stores with the stream `R` at the plant, and its copy at the home. Both have these settings.
fn collecting(settings: &Value) -> Stores {
    let mut stores = Stores::new(false);
    stores.create(PLANT, "R", answers::merged(json!({ "subjects": ["r.>"] }), settings.clone()));
    stores.create(HOME, "R", answers::merged(json!({ "sources": [origin("R", "plant")] }), settings.clone()));
    stores
}

/// Returns the stamps of a stream's messages, with an empty text for none.
fn stamps(stores: &Stores, at: usize, stream: &str) -> Vec<String> {
    let text = |block: &[u8]| Stamp::from_block(block).map(|stamp| stamp.to_string()).unwrap_or_default();
    stores.stored(at, stream).iter().map(|(_, message)| text(&message.headers)).collect()
}

/// Returns the stamps that copies of the plant's stream `R` must have.
fn of_plant(stores: &Stores) -> Vec<String> {
    stores.stored(PLANT, "R").iter().map(|(seq, one)| format!("{} {seq} R@plant {}", one.ns, one.subject)).collect()
}

fn mentions_origin(bytes: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).to_lowercase().contains(&ORIGIN_HEADER.to_lowercase())
}

/// Turns each `Xlocal-` in the plant's messages into `Glocal-`. So they have headers that its store would have removed.
fn forge(stores: &mut Stores) {
    let mut rows = stores.homes[PLANT].rows.clone();
    for value in rows.values_mut() {
        let mut bytes = value.to_vec();
        while let Some(at) = bytes.windows(7).position(|part| part == b"Xlocal-") {
            bytes[at] = b'G';
        }
        *value = bytes.into();
    }
    stores.restart(PLANT, Some(&rows));
}

#[test]
fn all_copies_have_the_time_of_the_first_store_and_the_link_does_not_carry_it() {
    let mut stores = collecting(&json!({}));
    // The plant's batches are lost if they have the header.
    stores.loses = |from, answer| from == PLANT && mentions_origin(&answer.payload);
    stores.homes.iter_mut().for_each(|home| home.keeper.quota.compresses = false);
    stores.cut = Some(PLANT);
    stores.publish(PLANT, "r.a", "1 2");
    stores.pass(60_000);
    stores.cut = None;
    let renaming = json!({ "subject_transforms": [{ "src": "r.>", "dest": "all.>" }] });
    stores.create(MILL, "ALL", json!({ "sources": [answers::merged(origin("R", "home"), renaming)] }));
    stores.create(MILL, "OF_HOME", json!({ "mirror": origin("R", "home") }));
    stores.create(MILL, "OF_PLANT", json!({ "mirror": origin("R", "plant") }));
    stores.create(HOME, "OF_MIRROR", json!({ "sources": [origin("OF_PLANT", "mill")] }));
    stores.pass(35_000);

    for (at, stream) in [(HOME, "R"), (MILL, "ALL"), (MILL, "OF_HOME"), (HOME, "OF_MIRROR")] {
        assert_eq!(stamps(&stores, at, stream), of_plant(&stores), "{stream}");
    }
    let [first, copy] = [PLANT, HOME].map(|at| stores.stored(at, "R")[0].1.ns);
    assert!(copy > first + 60_000_000_000, "the copy's own time is that of its arrival");
}

#[test]
fn a_restored_home_repeats_identities_and_a_restored_site_does_not() {
    let mut stores = collecting(&json!({}));
    stores.publish(PLANT, "r.a", "1");
    stores.pass(100);
    let [home, plant] = [HOME, PLANT].map(|at| stores.homes[at].rows.clone());
    stores.publish(PLANT, "r.a", "2");
    stores.pass(100);
    let before = stamps(&stores, HOME, "R");
    stores.restart(HOME, Some(&home));
    stores.pass(35_000);
    assert_eq!((before.len(), stamps(&stores, HOME, "R")), (2, before.clone()));

    stores.restart(PLANT, Some(&plant));
    stores.publish(PLANT, "r.a", "2");
    stores.pass(35_000);
    let after = stamps(&stores, HOME, "R");
    assert!(after[2].ends_with(" 2 R@plant r.a") && !before.contains(&after[2]), "{after:?}");
}

#[test]
fn no_publish_brings_the_header_into_a_stream() {
    let mut home = Home::new();
    home.create(
        "S",
        json!({ "subjects": ["s.*"], "allow_msg_schedules": true, "allow_atomic": true, "allow_direct": true }),
    );
    let forged = "Glocal-Origin: 1 1 R@mill r.a\r\nglocal-origin : 1 1 R@mill r.a\r\nGlocal-Path: R@mill";
    let schedule = "Nats-Schedule: @at 2020-01-01T00:00:00Z\r\nNats-Schedule-Target: s.due";
    let batch = "Nats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\nNats-Batch-Commit: 1";
    for (subject, more) in [("s.plain", "A: 1"), ("s.batch", batch), ("s.later", schedule)] {
        assert_eq!(home.publish_with(subject, &format!("{forged}\r\n{more}"), "x")["error"], Value::Null);
    }
    home.pass(1000);
    assert_eq!(home.stored("S", 4).0, "s.due");
    assert!(!home.rows.values().any(|row| mentions_origin(row)));
}

#[test]
fn the_first_copy_overwrites_what_a_site_of_an_earlier_release_has_taken_from_a_client() {
    let mut stores = Stores::new(false);
    stores.create(PLANT, "R", json!({ "subjects": ["r.>"] }));
    stores.send(PLANT, "r.a", "Xlocal-Origin: 1 1 R@mill r.b\r\nXlocal-origin: 1 1 R@mill r.b", "x");
    forge(&mut stores);
    stores.create(HOME, "R", json!({ "sources": [origin("R", "plant")] }));
    stores.create(HOME, "M", json!({ "mirror": origin("R", "plant") }));
    stores.pass(1000);
    assert_eq!(stamps(&stores, HOME, "R"), of_plant(&stores));
    for stream in ["R", "M"] {
        assert!(!String::from_utf8_lossy(&stores.stored(HOME, stream)[0].1.headers).contains("mill"), "{stream}");
    }
}

#[test]
fn a_confined_site_takes_neither_the_identity_nor_the_name_of_another() {
    for is_confined in [true, false] {
        let mut stores = Stores::new(false);
        confine(&mut stores, is_confined, &[]);
        stores.create(PLANT, "R", json!({ "subjects": ["r.>"] }));
        for subject in ["r.mill.x", "r.plant.y"] {
            stores.send(
                PLANT,
                "r.plant.x",
                &format!("Xlocal-Origin: 5 1 R@mill {subject}\r\nXlocal-Path: R@mill"),
                "x",
            );
        }
        forge(&mut stores);
        // Under the joined subject, only the stamp tells the sites apart.
        let joining = json!({ "subject_transforms": [{ "src": "r.*.*", "dest": "all" }] });
        stores.create(HOME, "R", json!({ "sources": [answers::merged(origin("R", "plant"), joining)] }));
        stores.create(HOME, "M", json!({ "mirror": origin("R", "plant") }));
        stores.create(HOME, "OF_MIRROR", json!({ "sources": [{ "name": "M" }] }));
        stores.pass(1000);

        let own = of_plant(&stores).remove(0);
        let expected = if is_confined {
            [&*own, "5 1 R@plant r.plant.y"]
        } else {
            ["5 1 R@mill r.mill.x", "5 1 R@mill r.plant.y"]
        };
        assert_eq!(stamps(&stores, HOME, "R"), expected);
        assert_eq!(stamps(&stores, HOME, "OF_MIRROR"), expected);
    }
}

#[test]
fn a_dead_letter_and_a_republished_message_are_new_and_a_redrive_restores_the_identity() {
    let mut stores = collecting(&json!({ "max_msg_size": 500 }));
    let republish = json!({ "src": "r.>", "dest": "again.>" });
    stores.update(HOME, "R", json!({ "sources": [origin("R", "plant")], "max_msg_size": 500, "republish": republish }));
    stores.create(HOME, "DEAD", json!({ "subjects": ["dead"] }));
    stores.publish(PLANT, "r.a", &"x".repeat(500));
    stores.pass(100);
    let republished =
        stores.homes[HOME].events.iter().find(|answer| matches!(answer.target, Target::Republished(_))).unwrap();
    assert!(!mentions_origin(&republished.headers));

    let metadata = json!({ "glocal.dead_letter": "dead" });
    let config = json!({ "durable_name": "w", "ack_policy": "explicit", "metadata": metadata });
    stores.ask(HOME, "CONSUMER.CREATE.R.w", &json!({ "config": config }));
    let job = stores.homes[HOME].pull("R", "w", 1).remove(0);
    stores.homes[HOME].ack(&job, "+TERM");
    assert_eq!(stamps(&stores, HOME, "DEAD"), [""]);
    assert_eq!(stores.ask(HOME, "STREAM.REDRIVE.DEAD", &json!({}))["redriven"], 1, "although it has the largest size");
    assert_eq!(stamps(&stores, HOME, "R"), [of_plant(&stores), of_plant(&stores)].concat());
}

#[test]
fn headers_that_had_room_beside_the_path_have_room_beside_the_origin() {
    let mut stores = collecting(&json!({ "allow_direct": true }));
    let stamps_of_old = "Nats-Stream-Source: R:plant 1 > > r.a\r\nGlocal-Path: R@plant\r\n".len() + 12;
    let largest = HEADERS_BYTES_MAX - stamps_of_old - "NATS/1.0\r\nLong: \r\n\r\n".len();
    for bytes in [largest, largest + 30] {
        stores.send(PLANT, "r.a", &format!("Long: {}", "h".repeat(bytes)), "");
    }
    stores.pass(100);
    assert_eq!(stamps(&stores, HOME, "R"), of_plant(&stores));
    assert!(stores.stored(HOME, "R")[0].1.headers.ends_with(b"hhh\r\n\r\n"));
    // A direct get adds headers of its own.
    let answers = stores.homes[HOME].send("$JS.API.DIRECT.GET.R", "", r#"{"seq":1}"#);
    assert_eq!(Stamp::from_block(&answers[0].headers).unwrap().to_string(), of_plant(&stores)[0]);
}

#[test]
fn a_copy_that_would_misread_a_batch_is_refused_and_gets_no_consumer() {
    let mut stores = Stores::new(false);
    stores.create(HOME, "S", json!({ "subjects": ["r.>"] }));
    stores.publish(HOME, "r.a", "1");
    for (number, accepted) in [(0, 0), (1 << 62, 0), (1 << 55, 0), ((1 << 62) | (1 << 55), 1)] {
        let mut copier = Copier::new(Mode::Mirror, &[]);
        copier.request = Request { number, ..copier.request };
        let answers = copier.ask(&mut stores.homes[HOME]);
        copier.take(&answers);
        assert_eq!(copier.messages.len(), accepted);
        assert_eq!(stores.info(HOME, "S")["state"]["consumer_count"], accepted);
        assert_eq!(copier.refusal.is_some_and(|error| error.description.contains("0.11.0")), accepted == 0);
    }
}
