//! Mirrors of streams and buckets.

use std::sync::atomic::Ordering;

use super::stores::{Agent, HOME, MILL, PLANT, Stores, origin};
use super::*;

const DAY_NS: u64 = 24 * 3600 * 1_000_000_000;

fn bucket(more: Value) -> Value {
    let always = json!({
        "max_msgs_per_subject": 2, "discard": "new", "allow_rollup_hdrs": true, "allow_msg_ttl": true, "allow_direct": true,
    });
    answers::merged(always, more)
}

/// Returns stores with a bucket at the home, and its mirror at the plant.
fn mirrored(is_cold: bool) -> Stores {
    let mut stores = Stores::new(is_cold);
    stores.create(HOME, "KV_c", bucket(json!({ "subjects": ["$KV.c.>"] })));
    stores.create(PLANT, "KV_m", bucket(json!({ "mirror": origin("KV_c", "home"), "mirror_direct": true })));
    stores
}

#[test]
fn a_mirror_keeps_sequences_times_and_holes_and_takes_no_publishes() {
    let mut stores = Stores::new(true);
    // The origin's clock is an hour ahead, which must not make the messages of the mirror old.
    stores.homes[HOME].start_ns += 3_600_000_000_000;
    stores.create(HOME, "S", json!({ "subjects": ["s.*"], "first_seq": 60 }));
    let mirror = json!({ "name": "S", "domain": "home", "filter_subject": "s.a" });
    stores.create(PLANT, "S", json!({ "mirror": mirror, "max_age": 2_000_000_000_u64 }));
    stores.create(MILL, "S", json!({ "mirror": origin("S", "plant") }));
    stores.ask(PLANT, "CONSUMER.CREATE.S.c", &json!({ "config": { "durable_name": "c", "ack_policy": "explicit" } }));
    stores.pass(3000);
    for round in 0..3 {
        stores.publish(HOME, "s.b", &["b"; 40].join(" "));
        stores.restart(PLANT, None);
        stores.publish(HOME, "s.a", &format!("a{round}"));
    }
    stores.pass(3000);
    let mut expected = stores.stored(HOME, "S");
    expected.retain(|(_, message)| &*message.subject == "s.a");
    assert_eq!(expected.iter().map(|(seq, _)| *seq).collect::<Vec<_>>(), [100, 141, 182]);
    assert_eq!([stores.stored(PLANT, "S"), stores.stored(MILL, "S")], [expected.clone(), expected]);
    assert_eq!(stores.send(PLANT, "s.a", "", "lost"), Value::Null);
    assert_eq!(payloads(&stores.homes[PLANT].pull("S", "c", 9)), ["a0", "a1", "a2"]);

    stores.ask(HOME, "STREAM.PURGE.S", &json!({}));
    stores.pass(6000);
    assert_eq!(stores.words(PLANT, "S"), "a0 a1 a2", "only a bucket repeats deletions");
}

#[test]
fn the_mirror_of_a_bucket_ends_with_the_contents_of_its_origin() {
    for (is_cold, is_cut) in [(false, false), (true, true)] {
        let mut stores = mirrored(is_cold);
        for key in ["a", "b", "c", "d"] {
            stores.publish(HOME, &format!("$KV.c.{key}"), &format!("{key}1 {key}2"));
        }
        stores.send(HOME, "$KV.c.e", "Nats-TTL: 2", "e1");
        stores.cut = is_cut.then_some(PLANT);
        stores.publish(HOME, "$KV.c.a", "a3 a4 a5");
        stores.send(HOME, "$KV.c.b", "KV-Operation: PURGE\r\nNats-Rollup: sub", "purged");
        stores.ask(HOME, "STREAM.PURGE.KV_c", &json!({ "filter": "$KV.c.c" }));
        stores.pass(3000);
        if is_cut {
            assert_eq!(stores.words(PLANT, "KV_m"), "a1 a2 b1 b2 c1 c2 d1 d2", "a time to live ends in a cut, too");
            stores.restart(HOME, None);
        }
        stores.cut = None;
        stores.pass(6000);
        assert_eq!(stores.words(PLANT, "KV_m"), "d1 d2 a4 a5 purged");
        assert_eq!(stores.stored(PLANT, "KV_m"), stores.stored(HOME, "KV_c"));
        assert_eq!([stores.shown(PLANT, "KV_m", "missed"), stores.shown(PLANT, "KV_m", "restarts")], [0, 0]);

        let names =
            ["$KV.c.a", "$KV.x.a"].map(|subject| stores.ask(PLANT, "STREAM.NAMES", &json!({ "subject": subject })));
        assert_eq!(names.map(|mut names| names["streams"].take()), [json!(["KV_m"]), json!([])]);
        for name in ["KV_m", "KV_c"] {
            assert_eq!(
                payloads(&stores.homes[PLANT].send(&format!("$JS.API.DIRECT.GET.{name}.$KV.c.a"), "", "")),
                ["a5"]
            );
        }
        let watch =
            json!({ "deliver_policy": "last_per_subject", "filter_subject": "$KV.c.>", "ack_policy": "explicit" });
        stores.ask(PLANT, "CONSUMER.CREATE.KV_m.w", &json!({ "config": watch }));
        assert_eq!(payloads(&stores.homes[PLANT].pull("KV_m", "w", 9)), ["d2", "a5", "purged"]);
    }
}

#[test]
fn a_mirror_begins_again_with_a_restored_origin_and_its_readers_learn_it() {
    let mut stores = mirrored(true);
    stores.create(MILL, "KV_m", bucket(json!({ "mirror": origin("KV_m", "plant") })));
    stores.publish(HOME, "$KV.c.a", "kept");
    let backup = stores.homes[HOME].rows.clone();
    stores.publish(HOME, "$KV.c.b", "undone");
    for (name, key) in [("durable", "durable_name"), ("watch", "name")] {
        let config = json!({ key: name, "ack_policy": "explicit", "inactive_threshold": 60_000_000_000_u64 });
        stores.ask(PLANT, &format!("CONSUMER.CREATE.KV_m.{name}"), &json!({ "config": config }));
        assert_eq!(stores.homes[PLANT].pull("KV_m", name, 9).len(), 2);
        stores.send(PLANT, &format!("$JS.API.CONSUMER.MSG.NEXT.KV_m.{name}"), "", r#"{"expires":9000000000}"#);
    }
    let created = stores.info(PLANT, "KV_m")["created"].take();

    stores.restart(HOME, Some(&backup));
    stores.publish(HOME, "$KV.c.c", "new");
    stores.pass(6000);
    for at in [PLANT, MILL] {
        assert_eq!(stores.stored(at, "KV_m"), stores.stored(HOME, "KV_c"));
        assert_eq!(stores.shown(at, "KV_m", "restarts"), 1);
    }
    assert_ne!(stores.info(PLANT, "KV_m")["created"], created);
    let statuses = stores.others.iter().filter(|answer| answer.is_delivery).map(|answer| answer.headers.clone());
    let statuses: Vec<_> =
        statuses.map(|block| String::from_utf8_lossy(&block).lines().next().unwrap().to_owned()).collect();
    assert_eq!(statuses, ["NATS/1.0 409 Leadership Change", "NATS/1.0 409 Consumer Deleted"]);
    stores.restart(PLANT, None);
    assert_eq!(payloads(&stores.homes[PLANT].pull("KV_m", "durable", 9)), ["kept", "new"]);
    assert_eq!(
        stores.homes[PLANT].rows.keys().filter(|key| matches!(key.kind, Kind::Stream | Kind::Source)).count(),
        2
    );
}

#[test]
fn the_start_sequence_of_a_mirror_skips_nothing_of_an_origin_that_was_made_again() {
    let mut stores = Stores::new(false);
    stores.create(HOME, "S", json!({ "subjects": ["s"] }));
    stores.create(PLANT, "S", json!({ "mirror": { "name": "S", "domain": "home", "opt_start_seq": 3 } }));
    stores.publish(HOME, "s", "a b c");
    assert_eq!(stores.words(PLANT, "S"), "c");
    stores.ask(HOME, "STREAM.DELETE.S", &json!({}));
    stores.create(HOME, "S", json!({ "subjects": ["s"] }));
    stores.publish(HOME, "s", "d e");
    stores.pass(6000);
    assert_eq!((stores.words(PLANT, "S"), stores.shown(PLANT, "S", "restarts")), ("d e".into(), json!(1)));
}

#[test]
fn a_mirror_that_begins_again_no_longer_calls_its_origin_missing() {
    let mut stores = Stores::new(false);
    stores.create(HOME, "S", json!({ "subjects": ["s"] }));
    stores.create(PLANT, "S", json!({ "mirror": origin("S", "home") }));
    stores.publish(HOME, "s", "a");
    stores.ask(HOME, "STREAM.DELETE.S", &json!({}));
    stores.pass(6000);
    assert_eq!(stores.shown(PLANT, "S", "state"), "missing");

    stores.create(HOME, "S", json!({ "subjects": ["s"] }));
    stores.publish(HOME, "s", "b");
    let mut mirrors = std::iter::repeat_with(|| stores.info(PLANT, "S")["mirror"].take()).take(1000);
    let restarted = mirrors.find(|mirror| mirror["restarts"] == 1).unwrap();
    assert_eq!((&restarted["state"], &restarted["lag"]), (&json!("connecting"), &json!(1)));
}

#[test]
fn a_loop_through_a_mirror_is_named_and_copies_nothing_back() {
    let mut stores = Stores::new(false);
    stores.create(HOME, "S", json!({ "subjects": ["s"], "sources": [origin("S", "plant")] }));
    stores.create(PLANT, "S", json!({ "mirror": origin("S", "home") }));
    stores.create(PLANT, "M", json!({ "mirror": origin("M", "mill") }));
    stores.create(MILL, "M", json!({ "mirror": origin("M", "plant") }));
    stores.publish(HOME, "s", "once");
    stores.pass(6000);
    assert_eq!([stores.words(HOME, "S"), stores.words(PLANT, "S")], ["once", "once"]);
    for (at, name) in [(HOME, "S"), (PLANT, "M"), (MILL, "M")] {
        assert_eq!(stores.shown(at, name, "state"), "loop");
    }
    assert_eq!(stores.shown(HOME, "S", "error")["description"], "detected cycle: 'S@plant' is a mirror of 'S@home'");
}

#[test]
fn the_mirror_of_a_bucket_passes_the_purge_of_a_subject_on_and_deletes_nothing_itself() {
    let mut stores = mirrored(true);
    stores.publish(HOME, "$KV.c.a", "a1 a2");
    stores.publish(HOME, "$KV.c.b", "b1");
    // Returns the number of purged messages, or the reason for the refusal.
    let ask = |stores: &mut Stores, at: usize, request: &str, body: Value| {
        let mut answer = stores.ask(at, request, &body);
        if answer.is_null() {
            answer = serde_json::from_slice(&stores.others.pop().unwrap().payload).unwrap();
        }
        answer["error"]["description"].as_str().map_or_else(|| answer["purged"].to_string(), str::to_owned)
    };
    let purge = |stores: &mut Stores, body: Value| ask(stores, PLANT, "STREAM.PURGE.KV_m", body);
    let key = json!({ "filter": "$KV.c.a" });
    for body in [json!({}), json!({ "filter": "$KV.c.*" }), json!({ "filter": "$KV.c.a", "seq": 2 })] {
        assert!(purge(&mut stores, body).ends_with("delete them in its origin 'KV_c@home'"));
    }
    assert!(ask(&mut stores, PLANT, "STREAM.MSG.DELETE.KV_m", json!({ "seq": 1 })).contains("is a mirror"));
    stores.homes[PLANT].permissions = Arc::new(Agent { name: "bob", denied: " " });
    stores.peer.denies_purges.store(true, Ordering::Relaxed);
    assert!(purge(&mut stores, key.clone()).contains("needs the right to write '$JS.API.STREAM.PURGE.KV_c'"));
    stores.peer.denies_purges.store(false, Ordering::Relaxed);
    stores.homes[PLANT].permissions = Arc::new(Agent { name: "carol", denied: " " });
    assert!(purge(&mut stores, key.clone()).contains("permission denied"), "the creator's rights must not count");
    stores.homes[PLANT].permissions = Arc::new(Agent { name: "bob", denied: " " });

    // The first purge is under way when the cut shows.
    stores.cut = Some(PLANT);
    assert_eq!(stores.ask(PLANT, "STREAM.PURGE.KV_m", &key), Value::Null);
    stores.homes[PLANT].keeper.set_reachable(None, false);
    stores.pass(10);
    assert!(String::from_utf8_lossy(&stores.others.pop().unwrap().payload).contains("may have purged or not"));
    assert!(purge(&mut stores, key.clone()).starts_with("nothing was purged"));
    assert_eq!([stores.words(HOME, "KV_c"), stores.words(PLANT, "KV_m")], ["a1 a2 b1", "a1 a2 b1"]);
    stores.cut = None;
    stores.homes[PLANT].keeper.set_reachable(None, true);
    assert_eq!(purge(&mut stores, json!({ "filter": "$KV.c.a", "keep": 1 })), "1");

    // A value that the mirror does not have yet stays.
    stores.cut = Some(PLANT);
    stores.publish(HOME, "$KV.c.a", "a3");
    stores.cut = None;
    assert_eq!(purge(&mut stores, key), "1");
    stores.pass(11_000);
    assert_eq!([stores.words(HOME, "KV_c"), stores.words(PLANT, "KV_m")], ["b1 a3", "b1 a3"]);

    // NATS clients cannot change the description of an object at another site, so its chunks must stay.
    stores.create(MILL, "OBJ_o", json!({ "subjects": ["$O.o.>"] }));
    stores.create(HOME, "OBJ_o", json!({ "mirror": origin("OBJ_o", "mill") }));
    stores.publish(MILL, "$O.o.C.1", "chunk");
    assert!(ask(&mut stores, HOME, "STREAM.PURGE.OBJ_o", json!({ "filter": "$O.o.C.1" })).ends_with("'OBJ_o@mill'"));
}

#[test]
fn a_mirror_tells_a_client_that_takes_it_for_a_bucket_of_its_own() {
    let mut stores = mirrored(false);
    stores.publish(HOME, "$KV.c.a", "value");
    let get = stores.ask(PLANT, "STREAM.MSG.GET.KV_m", &json!({ "last_by_subj": "$KV.m.a" }));
    let watch = stores.ask(PLANT, "CONSUMER.CREATE.KV_m.w", &json!({ "config": { "filter_subject": "$KV.m.>" } }));
    for answer in [get, watch] {
        assert!(answer["error"]["description"].as_str().unwrap().ends_with("name of its origin, 'KV_c'"), "{answer}");
    }
    let put = stores.send(PLANT, "$KV.m.a", "", "other");
    assert!(put["error"]["description"].as_str().unwrap().ends_with("'KV_c' in the domain 'home'"), "{put}");

    let transforms = json!([{ "src": "$KV.c.>", "dest": "$KV.m.>" }]);
    let renaming = answers::merged(origin("KV_c", "home"), json!({ "subject_transforms": transforms }));
    stores.create(MILL, "KV_m", bucket(json!({ "mirror": renaming })));
    assert_eq!(stores.ask(MILL, "STREAM.MSG.GET.KV_m", &json!({ "last_by_subj": "$KV.m.a" }))["message"]["seq"], 1);
}

#[test]
fn a_mirror_of_a_bucket_gets_back_what_a_wrong_clock_has_expired() {
    for restarts in [false, true] {
        let mut stores = Stores::new(false);
        stores.create(HOME, "KV_c", bucket(json!({ "subjects": ["$KV.c.>"], "max_age": DAY_NS })));
        stores.create(PLANT, "KV_c", bucket(json!({ "mirror": origin("KV_c", "home"), "max_age": DAY_NS })));
        stores.publish(HOME, "$KV.c.a", "1");
        stores.pass(1000);
        // After a start in a cut, the mirror has only its own clock.
        stores.cut = Some(PLANT);
        stores.homes[PLANT].start_ns += 2 * DAY_NS;
        stores.restart(PLANT, None);
        assert_eq!(stores.info(PLANT, "KV_c")["state"]["messages"], 0);

        stores.homes[PLANT].start_ns -= 2 * DAY_NS;
        if restarts {
            stores.restart(PLANT, None);
        }
        assert_eq!(stores.shown(PLANT, "KV_c", "complete"), false);
        assert_ne!(stores.shown(PLANT, "KV_c", "state"), "current");
        stores.cut = None;
        stores.pass(6000);
        assert_eq!((stores.words(PLANT, "KV_c"), stores.shown(PLANT, "KV_c", "state")), ("1".into(), json!("current")));
    }
}

#[test]
fn a_mirror_whose_clock_stays_ahead_of_its_origins_has_what_the_origin_has() {
    for (name, limit, header) in [("KV_c", DAY_NS, ""), ("KV_c", 0, "Nats-TTL: 24h"), ("log", DAY_NS, "")] {
        for (wrong_at, starts_in_cut) in [(PLANT, false), (PLANT, true), (HOME, false), (HOME, true)] {
            let mut stores = Stores::new(false);
            stores.create(HOME, name, bucket(json!({ "subjects": ["$KV.c.>"], "max_age": limit })));
            stores.create(PLANT, name, bucket(json!({ "mirror": origin(name, "home"), "max_age": limit })));
            stores.homes[wrong_at].start_ns =
                if wrong_at == PLANT { START_NS + 2 * DAY_NS } else { START_NS - 2 * DAY_NS };
            stores.send(HOME, "$KV.c.a", header, "value");
            stores.pass(1000);
            if starts_in_cut {
                stores.cut = Some(PLANT);
                stores.restart(PLANT, None);
                assert_eq!(stores.info(PLANT, name)["state"]["messages"], 0);
                stores.restart(PLANT, None);
                stores.cut = None;
            }
            stores.pass(6000);
            let found =
                (stores.words(PLANT, name), stores.shown(PLANT, name, "state"), stores.shown(PLANT, name, "restarts"));
            assert_eq!(
                found,
                ("value".into(), json!("current"), json!(u64::from(starts_in_cut))),
                "{name} {header} {wrong_at}"
            );
            assert_eq!(stores.shown(PLANT, name, "missed"), 0);

            // Without a link, the value ends when its origin would end it.
            stores.cut = Some(PLANT);
            stores.homes[PLANT].millis += 23 * 3_600_000;
            assert_eq!(stores.info(PLANT, name)["state"]["messages"], 1);
            stores.homes[PLANT].millis += 3_600_000;
            assert_eq!(stores.info(PLANT, name)["state"]["messages"], 0);
        }
    }
}

#[test]
fn a_mirror_that_has_the_only_copy_keeps_it_after_an_early_expiry_and_is_not_current() {
    let mut stores = Stores::new(false);
    stores.create(HOME, "S", json!({ "subjects": ["s.*"] }));
    stores.create(PLANT, "S", json!({ "mirror": origin("S", "home"), "max_age": 3 * DAY_NS }));
    stores.publish(HOME, "s.a", "old");
    stores.homes.iter_mut().for_each(|home| home.start_ns += 2 * DAY_NS);
    stores.publish(HOME, "s.b", "only");
    stores.ask(HOME, "STREAM.PURGE.S", &json!({ "filter": "s.b" }));
    stores.cut = Some(PLANT);
    stores.homes[PLANT].start_ns += 2 * DAY_NS;
    stores.restart(PLANT, None);
    stores.cut = None;
    stores.pass(6000);
    assert_eq!((stores.words(PLANT, "S"), stores.shown(PLANT, "S", "state")), ("only".into(), json!("copying")));
    stores.homes[HOME].start_ns += DAY_NS;
    stores.pass(6000);
    assert_eq!((stores.words(PLANT, "S"), stores.shown(PLANT, "S", "state")), ("only".into(), json!("current")));
}

#[test]
fn a_mirror_is_not_current_while_it_has_values_that_its_origin_has_deleted() {
    let mut stores = mirrored(false);
    stores.publish(HOME, "$KV.c.gone", "gone");
    stores.cut = Some(PLANT);
    stores.ask(HOME, "STREAM.PURGE.KV_c", &json!({}));
    stores.publish(HOME, "$KV.c.a", "new");
    stores.restart(PLANT, None);

    // The link breaks after the batch with the message, and before the one with the deletion.
    stores.cut = None;
    stores.loses_every = stores.carried + 3;
    stores.homes[PLANT].keeper.set_reachable(None, true);
    let requests = stores.homes[PLANT].pass(0);
    stores.carry(PLANT, requests);
    stores.cut = Some(PLANT);
    assert_eq!(
        (stores.words(PLANT, "KV_m"), stores.shown(PLANT, "KV_m", "state")),
        ("gone new".into(), json!("copying"))
    );
    stores.cut = None;
    stores.pass(16_000);
    assert_eq!((stores.words(PLANT, "KV_m"), stores.shown(PLANT, "KV_m", "state")), ("new".into(), json!("current")));
}

#[test]
fn an_unused_stream_with_a_large_limit_takes_no_more_from_mirrors_than_one_without() {
    let mut stores = Stores::new(false);
    stores.homes[PLANT].keeper.quota.bytes = 100_000;
    stores.create(PLANT, "R", json!({ "subjects": ["r"], "max_bytes": 90_000 }));
    stores.create(HOME, "S", json!({ "subjects": ["s"] }));
    stores.create(PLANT, "S", json!({ "mirror": origin("S", "home") }));
    let payload = "x".repeat(1000);
    stores.publish(HOME, "s", &[payload.as_str(); 70].join(" "));
    assert_eq!(stores.shown(PLANT, "S", "state"), "current");

    stores.publish(PLANT, "r", "reading");
    stores.publish(HOME, "s", &payload);
    assert_eq!(stores.shown(PLANT, "S", "state"), "full");
    stores.ask(PLANT, "STREAM.PURGE.S", &json!({ "keep": 5 }));
    stores.pass(1000);
    assert_eq!(stores.shown(PLANT, "S", "state"), "current");
}

#[test]
fn a_mirrored_message_costs_the_same_beside_many_streams() {
    let cost = |streams| {
        let mut stores = Stores::new(false);
        stores.homes[PLANT].keeper.quota = Quota { bytes: 400_000, streams: 1000, ..stores.homes[PLANT].keeper.quota };
        (0..streams).for_each(|number| stores.create(PLANT, &format!("R{number}"), json!({})));
        stores.create(HOME, "S", json!({ "subjects": ["s"] }));
        stores.create(PLANT, "S", json!({ "mirror": origin("S", "home") }));
        stores.publish(HOME, "s", &"x".repeat(150_000));
        let before = stores.homes[PLANT].meter.cost;
        stores.publish(HOME, "s", &["x"; 20].join(" "));
        stores.homes[PLANT].meter.cost - before
    };
    let (alone, beside) = (cost(1), cost(300));
    assert!(beside <= alone + alone / 20, "{alone} and {beside}");
}

#[test]
fn deletions_make_room_in_a_full_mirror() {
    for is_cut in [false, true] {
        let mut stores = Stores::new(is_cut);
        stores.create(HOME, "OBJ_o", json!({ "subjects": ["$O.o.C.>", "$O.o.M.>"], "discard": "new" }));
        stores.create(PLANT, "OBJ_o", json!({ "mirror": origin("OBJ_o", "home"), "discard": "new" }));
        stores.homes[PLANT].keeper.quota.bytes = 1_000_000;
        let chunks = vec!["x".repeat(10_000); 60].join(" ");
        stores.publish(HOME, "$O.o.C.old", &chunks);
        stores.pass(1000);
        stores.cut = is_cut.then_some(PLANT);
        stores.publish(HOME, "$O.o.C.new", &chunks);
        stores.ask(HOME, "STREAM.PURGE.OBJ_o", &json!({ "filter": "$O.o.C.old" }));
        stores.cut = None;
        for _ in 0..60 {
            stores.pass(1000);
        }
        assert_eq!(
            [stores.shown(PLANT, "OBJ_o", "state"), stores.shown(PLANT, "OBJ_o", "restarts")],
            [json!("current"), json!(0)]
        );
        assert!(stores.stored(PLANT, "OBJ_o") == stores.stored(HOME, "OBJ_o"));
    }
}

#[test]
fn a_mirror_leaves_the_room_of_the_sites_own_streams() {
    for (max_bytes, readings) in [(-1, 24), (50_000, 48)] {
        let mut stores = Stores::new(false);
        stores.homes[PLANT].keeper.quota.bytes = 100_000;
        stores.create(PLANT, "R", json!({ "subjects": ["r"], "max_bytes": max_bytes, "discard": "new" }));
        stores.create(HOME, "S", json!({ "subjects": ["s"] }));
        stores.create(PLANT, "S", json!({ "mirror": origin("S", "home") }));
        let payload = "x".repeat(1000);
        stores.publish(HOME, "s", &[payload.as_str(); 120].join(" "));
        stores.pass(1000);
        let error = stores.shown(PLANT, "S", "error");
        assert!(error["description"].as_str().unwrap().contains("bytes are for its own streams"), "{error}");
        for seq in 1..=readings {
            assert_eq!(stores.send(PLANT, "r", "", &payload)["seq"], seq);
        }

        stores.homes[PLANT].keeper.quota.bytes = 1_000_000;
        stores.pass(1000);
        assert_eq!(stores.shown(PLANT, "S", "state"), "current");
    }
}

#[test]
fn without_its_mirror_a_stream_takes_publishes_and_continues_its_sequence() {
    let mut stores = mirrored(true);
    stores.publish(HOME, "$KV.c.a", "1 2");
    stores.pass(1000);
    stores.update(PLANT, "KV_m", bucket(json!({ "subjects": ["$KV.c.>"] })));
    stores.publish(HOME, "$KV.c.a", "lost");
    stores.restart(PLANT, None);
    assert_eq!(stores.send(PLANT, "$KV.c.a", "Nats-Expected-Last-Subject-Sequence: 2", "3")["seq"], 3);
    assert_eq!((stores.words(PLANT, "KV_m"), stores.info(PLANT, "KV_m").get("mirror")), ("2 3".into(), None));
}
