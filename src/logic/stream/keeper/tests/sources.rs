//! Streams that collect the messages of other stores.

use std::sync::atomic::Ordering;

use super::stores::{Agent, HOME, MILL, PLANT, Stores, origin, site};
use super::*;
use crate::protocol::{CopyBatch, Message, Position, Request};

/// Returns stores with the stream `R` at the plant, and its copy at the home.
fn collecting(is_cold: bool, at_plant: Value, at_home: Value) -> Stores {
    let mut stores = Stores::new(is_cold);
    stores.create(PLANT, "R", answers::merged(json!({ "subjects": ["r.>"] }), at_plant));
    stores.create(HOME, "R", answers::merged(json!({ "sources": [origin("R", "plant")] }), at_home));
    stores
}

/// Returns the entry for some subjects of the stream `R`.
fn part(store: &str, filter: &str) -> Value {
    answers::merged(origin("R", store), json!({ "filter_subject": filter }))
}

#[test]
fn a_source_gets_each_message_once_through_losses_restarts_and_failed_commits() {
    for is_cold in [false, true] {
        let mut stores = collecting(is_cold, json!({ "retention": "workqueue" }), json!({}));
        stores.loses_every = 7;
        let words: Vec<_> = (0..90).map(|number| number.to_string()).collect();
        for (number, word) in words.iter().enumerate() {
            stores.cut = (number % 30 >= 20).then_some(PLANT);
            match number % 13 {
                3 => stores.restart(HOME, None),
                6 => stores.restart(PLANT, None),
                9 | 11 => stores.homes[HOME].fails = Some(number % 2 == 0),
                _ => {}
            }
            stores.publish(PLANT, "r.a", word);
            stores.pass(300);
        }
        (stores.cut, stores.loses_every, stores.homes[HOME].fails) = (None, 0, None);
        stores.pass(21_000);
        assert_eq!(stores.words(HOME, "R"), words.join(" "));
        assert_eq!(stores.words(PLANT, "R"), "", "the queue deletes what the copy has confirmed");
        let shown = stores.info(HOME, "R")["sources"][0].take();
        let figures = ["state", "site", "lag", "copied", "missed", "restarts"].map(|key| shown[key].clone());
        assert_eq!(Value::from_iter(figures), json!(["current", "plant", 0, 90, 0, 0]));
    }
}

#[test]
fn an_idle_source_writes_nothing_and_a_new_route_wakes_it() {
    let mut stores = collecting(false, json!({ "max_msgs": 2 }), json!({}));
    stores.publish(PLANT, "r.a", "1");
    stores.pass(200_000);
    let (written, carried) = (stores.homes.each_ref().map(|home| home.meter.rows_written.clone()), stores.carried);
    stores.pass(60_000);
    assert_eq!(stores.homes.each_ref().map(|home| home.meter.rows_written.clone()), written);
    assert!(stores.carried - carried <= 26, "one request and one answer in five seconds");
    assert!(stores.shown(HOME, "R", "active").as_u64() <= Some(5_100_000_000));

    stores.cut = Some(PLANT);
    stores.publish(PLANT, "r.a", "2 3 4 5");
    stores.pass(12_000);
    assert_eq!(stores.shown(HOME, "R", "error")["description"], "'plant' does not answer");
    stores.homes[HOME].keeper.set_reachable(site(PLANT).as_ref(), false);
    assert_eq!(stores.shown(HOME, "R", "error")["description"], "no route leads to 'plant'");
    let survey = stores.homes[HOME].keeper.survey_copies(9, stores.homes[HOME].now().time);
    assert_eq!((survey.copies[0].state, survey.sums[&site(PLANT)].failing), (CopyState::Unreachable, 1));
    assert!(survey.sums[&site(PLANT)].silent_ms >= 12_000);

    stores.cut = None;
    stores.homes[HOME].keeper.set_reachable(site(PLANT).as_ref(), true);
    stores.pass(20);
    assert_eq!(stores.words(HOME, "R"), "1 4 5");
    assert_eq!([stores.shown(HOME, "R", "missed"), stores.shown(HOME, "R", "state")], [json!(2), json!("current")]);
}

#[test]
fn a_source_for_all_sites_follows_their_list_and_keeps_the_position_of_one_that_left() {
    let mut stores = Stores::new(true);
    stores.set_sites(&[PLANT]);
    for at in [PLANT, MILL] {
        stores.create(at, "R", json!({ "subjects": ["r.>"] }));
    }
    stores.create(HOME, "R", json!({ "subjects": ["r.>"], "sources": [origin("R", "*")] }));
    let sites = |stores: &mut Stores| {
        let sources = stores.info(HOME, "R")["sources"].take();
        sources.as_array().unwrap().iter().map(|one| one["external"]["api"].clone()).collect::<Value>()
    };
    for (at, word) in [(MILL, "m1"), (PLANT, "p1"), (HOME, "h1")] {
        stores.publish(at, "r.a", word);
    }
    assert_eq!((stores.words(HOME, "R"), sites(&mut stores)), ("p1 h1".into(), json!(["$JS.plant.API"])));

    stores.set_sites(&[MILL]);
    stores.restart(HOME, None);
    stores.publish(PLANT, "r.a", "p2");
    assert_eq!((stores.words(HOME, "R"), sites(&mut stores)), ("p1 h1 m1".into(), json!(["$JS.mill.API"])));
    stores.set_sites(&[PLANT, MILL]);
    stores.pass(20);
    assert_eq!(stores.words(HOME, "R"), "p1 h1 m1 p2");

    // Naming one site keeps its position, and ends the copy of the other one.
    stores.update(HOME, "R", json!({ "subjects": ["r.>"], "sources": [origin("R", "plant")] }));
    let consumers =
        |stores: &mut Stores| [PLANT, MILL].map(|at| stores.info(at, "R")["state"]["consumer_count"].take());
    assert_eq!(consumers(&mut stores), [1, 0]);
    assert_eq!(stores.words(HOME, "R"), "p1 h1 m1 p2");
    stores.ask(HOME, "STREAM.DELETE.R", &json!({}));
    assert_eq!(consumers(&mut stores), [0, 0]);
    assert!(stores.homes[HOME].rows.keys().all(|key| key.kind == Kind::Tenant));
}

#[test]
fn a_renamed_site_is_copied_on_from_where_it_was() {
    for (retention, entries) in [("workqueue", ["*", "*"]), ("limits", ["*", "*"]), ("limits", ["plant", "mill"])] {
        let mut stores = Stores::new(true);
        stores.set_sites(&[PLANT]);
        stores.create(PLANT, "R", json!({ "subjects": ["r.>"], "retention": retention }));
        stores.create(HOME, "R", json!({ "sources": [origin("R", entries[0])] }));
        stores.publish(PLANT, "r.a", "1 2 3");
        stores.cut = Some(PLANT);
        stores.publish(PLANT, "r.a", "4");
        let rows = stores.homes[PLANT].rows.clone();
        stores.restart(MILL, Some(&rows));
        stores.set_sites(&[MILL]);
        stores.update(HOME, "R", json!({ "sources": [origin("R", entries[1])] }));
        stores.publish(MILL, "r.a", "5");
        stores.restart(HOME, None);
        let figures = ["site", "state", "copied", "missed", "restarts"].map(|key| stores.shown(HOME, "R", key));
        assert_eq!(Value::from_iter(figures), json!(["mill", "current", 5, 0, 0]), "{retention} {entries:?}");
        assert_eq!(stores.words(HOME, "R"), "1 2 3 4 5");
    }
}

#[test]
fn a_filter_changes_only_so_that_no_message_comes_again() {
    let mut stores = collecting(false, json!({}), json!({ "sources": [part("plant", "r.a.x")] }));
    stores.update(HOME, "R", json!({ "sources": [part("plant", "r.a.*")] }));
    stores.publish(PLANT, "r.a.x", "1");
    stores.publish(PLANT, "r.b.x", "2");
    let error = stores.configure(HOME, "UPDATE", "R", json!({ "sources": [part("*", "r.>")] }));
    assert!(error["description"].as_str().unwrap().contains("would copy its messages again"), "{error}");
    stores.update(HOME, "R", json!({ "sources": [part("plant", "r.a.*"), part("plant", "r.b.*")] }));
    let later = answers::merged(part("plant", "r.>"), json!({ "opt_start_seq": 3 }));
    stores.update(HOME, "R", json!({ "sources": [later] }));
    stores.publish(PLANT, "r.c", "3");
    assert_eq!(stores.words(HOME, "R"), "1 2 3");
}

#[test]
fn a_source_of_a_mirror_gets_a_scheduled_message_once() {
    let mut stores = Stores::new(false);
    stores.create(PLANT, "R", json!({ "subjects": ["r.>"], "allow_msg_schedules": true }));
    stores.create(MILL, "R", json!({ "mirror": origin("R", "plant") }));
    stores.create(HOME, "R", json!({ "sources": [origin("R", "mill")] }));
    stores.send(PLANT, "r.later", "Nats-Schedule: @every 2s\r\nNats-Schedule-Target: r.a", "job");
    stores.pass(3000);
    assert_eq!([stores.words(MILL, "R"), stores.words(HOME, "R")], ["job job", "job"]);
}

#[test]
fn a_source_ignores_what_its_messages_ask_for_and_stamps_them() {
    let settings = json!({ "allow_rollup_hdrs": true, "allow_msg_ttl": true });
    let mut stores = collecting(true, settings.clone(), answers::merged(settings, json!({ "subjects": ["r.>"] })));
    stores.send(HOME, "r.a", "Nats-Msg-Id: 1\r\nglocal-path : R@plant\r\nGlocal-Expected-Site: home", "own");
    let asking = "Nats-Msg-Id: 1\r\nNats-Rollup: all\r\nNats-Expected-Last-Sequence: 0\r\nGLOCAL-PATH: R@home";
    stores.send(PLANT, "r.a", asking, "copied");
    stores.send(PLANT, "r.b", "Nats-TTL: 1\r\nNats-Stream-Source: forged", "brief");
    let headers: Vec<_> = stores.stored(HOME, "R").into_iter().map(|(_, message)| message.headers).collect();
    let stamps = |seq: usize, subject: &str| {
        let ns = stores.stored(PLANT, "R")[seq - 1].1.ns;
        let origin = format!("Glocal-Origin: {ns} {seq} R@plant {subject}");
        format!("{origin}\r\nNats-Stream-Source: R:plant {seq} > > {subject}\r\nGlocal-Path: R@plant")
    };
    let expected = [
        "Nats-Msg-Id: 1".to_owned(),
        format!("{}\r\nNats-Msg-Id: 1", stamps(1, "r.a")),
        format!("{}\r\nNats-TTL: 1", stamps(2, "r.b")),
    ];
    assert_eq!(headers, expected.map(|lines| format!("NATS/1.0\r\n{lines}\r\n\r\n")));
    stores.pass(1100);
    assert_eq!(stores.words(HOME, "R"), "own copied");

    let refusal = stores.send(HOME, "r.a", "glocal-expected-site: plant", "lost");
    assert_eq!(
        refusal["error"]["description"],
        "the message is for 'plant', but it has reached 'home' and was not stored"
    );

    // The largest messages arrive, although the stamps make them larger.
    stores.send(PLANT, "r.c", &format!("Long: {}", "h".repeat(32_700)), "");
    stores.publish(PLANT, "r.c", &"x".repeat(1 << 20));
    let stored = stores.stored(HOME, "R");
    assert!(stored[2].1.headers.ends_with(b"R@plant\r\nGlocal-Headers-Dropped: true\r\n\r\n"));
    assert_eq!(stored[3].1.payload.len(), 1 << 20);
    stores.create(MILL, "M", json!({ "mirror": origin("R", "home") }));
    stores.create(MILL, "C", json!({ "sources": [{ "name": "M" }] }));
    stores.pass(100);
    assert_eq!(["M", "C"].map(|name| stores.stored(MILL, name).len()), [4, 4], "also in copies of the copy");
}

#[test]
fn filters_starts_and_transforms_select_and_rename() {
    let mut stores = Stores::new(false);
    stores.create(HOME, "R", json!({ "subjects": ["r.>"] }));
    for (subject, word) in [("r.a.x", "1"), ("r.b.x", "2"), ("r.a.y", "3"), ("r.c.x", "4")] {
        stores.publish(HOME, subject, word);
    }
    let transforms = json!([{ "src": "r.*.x", "dest": "x.{{wildcard(1)}}" }]);
    let sources = json!([
        { "name": "R", "filter_subject": "r.a.*", "opt_start_seq": 2 },
        { "name": "R", "domain": "home", "subject_transforms": transforms },
    ]);
    stores.create(HOME, "C", json!({ "sources": sources }));
    let subjects: Vec<_> = stores.stored(HOME, "C").into_iter().map(|(_, one)| one.subject.to_string()).collect();
    assert_eq!(subjects, ["r.a.y", "x.a", "x.b", "x.c"]);
    assert_eq!(stores.send(HOME, "x.a", "", "no subject of the stream"), Value::Null);

    let config = stores.info(HOME, "C")["config"].take();
    assert_eq!(config["sources"][1]["external"], json!({ "api": "$JS.home.API", "deliver": "" }));
    stores.create(HOME, "C", config);
    // Readers need the rights for the copied subjects, although the stream has none of its own.
    stores.homes[HOME].permissions = Arc::new(Agent { name: "bob", denied: "x." });
    let all = stores.ask(HOME, "CONSUMER.CREATE.C.all", &json!({ "config": {} }));
    let part = stores.ask(HOME, "CONSUMER.CREATE.C.part", &json!({ "config": { "filter_subject": "r.a.y" } }));
    assert_eq!([&all["error"]["code"], &part["num_pending"]], [403, 1]);

    stores.peer.denies_x.store(true, Ordering::Relaxed);
    stores.pass(6000);
    let sources = stores.info(HOME, "C")["sources"].take();
    assert_eq!([&sources[0]["state"], &sources[1]["state"]], ["current", "refused"], "a copy must be allowed to write");
}

#[test]
fn two_backlogs_arrive_in_short_steps_and_in_parts_although_memory_is_short() {
    let mut stores = Stores::new(false);
    let words: Vec<_> = (0..1500).map(|number| format!("{number:0>300}")).collect();
    for (at, subject) in [(PLANT, "r.plant"), (MILL, "r.mill")] {
        stores.create(at, "R", json!({ "subjects": ["r.>"] }));
        stores.publish(at, subject, &words.join(" "));
        stores.homes[at].keeper.quota.payload_bytes = 20_000;
    }
    stores.homes[HOME].keeper.memory_bytes_max = 256 * 1024;
    stores.create(HOME, "R", json!({ "sources": [origin("R", "*")] }));
    stores.pass(3000);
    for subject in ["r.plant", "r.mill"] {
        let stored = stores.stored(HOME, "R").into_iter().filter(|(_, message)| &*message.subject == subject);
        assert!(stored.map(|(_, message)| message.payload).eq(words.iter().cloned()), "{subject}");
    }
    assert!(stores.homes[HOME].largest_step < 20_000, "{}", stores.homes[HOME].largest_step);
}

#[test]
fn three_streams_that_copy_both_others_have_each_message_once() {
    let mut stores = Stores::new(false);
    for (at, from) in [(HOME, ["plant", "mill"]), (PLANT, ["home", "mill"]), (MILL, ["home", "plant"])] {
        stores.create(at, "R", json!({ "subjects": ["r"], "sources": from.map(|from| origin("R", from)) }));
    }
    stores.pass(1000);
    for number in 0..30 {
        stores.publish([HOME, PLANT, MILL][number % 3], "r", &number.to_string());
    }
    stores.pass(1000);
    assert_eq!([HOME, PLANT, MILL].map(|at| stores.stored(at, "R").len()), [30; 3]);
}

#[test]
fn an_indirect_message_is_stored_if_the_direct_source_does_not_select_it() {
    let mut stores = Stores::new(false);
    stores.create(PLANT, "R", json!({ "subjects": ["r.*"] }));
    stores.create(MILL, "R", json!({ "sources": [origin("R", "plant")] }));
    let mut direct = origin("R", "plant");
    direct["filter_subject"] = "r.a".into();
    direct["opt_start_seq"] = 2.into();
    for (subject, payload) in [("r.a", "early"), ("r.a", "both"), ("r.b", "filtered")] {
        stores.publish(PLANT, subject, payload);
    }
    stores.create(HOME, "R", json!({ "sources": [direct, origin("R", "mill")] }));
    stores.pass(2000);
    let mut payloads: Vec<_> = stores.stored(HOME, "R").into_iter().map(|(_, message)| message.payload).collect();
    payloads.sort();
    assert_eq!(payloads, ["both", "early", "filtered"]);
}

#[test]
fn streams_that_copy_each_other_have_each_message_once() {
    let mut stores = Stores::new(false);
    for (at, from) in [(HOME, "plant"), (PLANT, "mill"), (MILL, "home")] {
        stores.create(at, "R", json!({ "subjects": ["r"], "sources": [origin("R", from)] }));
    }
    assert_eq!(stores.shown(PLANT, "R", "state"), "missing");
    stores.pass(1000);
    stores.publish(HOME, "r", "h");
    stores.publish(PLANT, "r", "p");
    stores.pass(100);
    for at in [HOME, PLANT, MILL] {
        assert_eq!(stores.stored(at, "R").len(), 2);
    }
    assert_eq!([HOME, PLANT, MILL].map(|at| stores.shown(at, "R", "looped")), [1, 1, 0]);

    // A chain ends after eight streams, and says so.
    for number in 1..=9 {
        let before = if number == 1 { "R".to_owned() } else { format!("C{}", number - 1) };
        stores.create(MILL, &format!("C{number}"), json!({ "sources": [{ "name": before }] }));
    }
    stores.publish(MILL, "r", "m");
    stores.pass(200);
    assert_eq!([stores.words(MILL, "C8"), stores.words(MILL, "C9")], ["m", ""]);
    assert_eq!(stores.shown(MILL, "C9", "missed"), 1);
}

#[test]
fn a_full_source_stops_says_why_and_goes_on_when_there_is_room() {
    let mut stores = collecting(true, json!({ "retention": "workqueue" }), json!({ "max_msgs": 2, "discard": "new" }));
    stores.publish(PLANT, "r.a", "1 2 3 4 5");
    assert_eq!(stores.shown(HOME, "R", "state"), "full");
    let error = stores.shown(HOME, "R", "error");
    assert_eq!(error["description"], "no room for message 3 of 'R@plant': maximum messages exceeded");
    stores.ask(HOME, "STREAM.MSG.DELETE.R", &json!({ "seq": 1 }));
    stores.pass(250);
    assert_eq!(stores.words(HOME, "R"), "2 3");

    stores.pass(6000);
    assert_eq!(stores.homes[HOME].keeper.sources.held_bytes, 0);
    stores.publish(PLANT, "r.a", "6");
    stores.pass(31_000);
    assert_eq!([stores.shown(HOME, "R", "state"), stores.shown(HOME, "R", "lag")], [json!("full"), json!(3)]);

    stores.homes[HOME].keeper.quota.bytes = 1;
    stores.update(HOME, "R", json!({ "sources": [origin("R", "plant")] }));
    stores.pass(1000);
    assert_eq!(stores.words(HOME, "R"), "2 3");
    stores.homes[HOME].keeper.quota.bytes = 1 << 20;
    stores.pass(250);
    assert_eq!([stores.words(HOME, "R"), stores.words(PLANT, "R")], ["2 3 4 5 6", ""]);
    assert_eq!(stores.shown(HOME, "R", "state"), "current");
}

#[test]
fn a_copy_says_what_it_lacks_also_after_a_restart_and_misses_a_site_that_has_left() {
    let mut stores = Stores::new(false);
    let shown =
        |stores: &mut Stores| Value::from_iter(["state", "lag", "complete"].map(|key| stores.shown(HOME, "R", key)));
    stores.create(PLANT, "R", json!({ "subjects": ["r.>"] }));
    stores.cut = Some(PLANT);
    stores.create(HOME, "R", json!({ "sources": [origin("R", "plant")], "max_msgs": 1, "discard": "new" }));
    assert_eq!(
        (shown(&mut stores), stores.shown(HOME, "R", "active_before")),
        (json!(["connecting", 0, false]), Value::Null)
    );
    stores.cut = None;
    stores.publish(PLANT, "r.a", "1");
    stores.pass(1000);
    assert_eq!(shown(&mut stores), json!(["current", 0, true]));
    let consumer = stores.shown(HOME, "R", "consumer");
    assert_eq!(stores.ask(PLANT, "CONSUMER.NAMES.R", &json!({}))["consumers"], json!([consumer]));

    stores.set_sites(&[MILL]);
    stores.pass(10);
    assert_eq!(shown(&mut stores), json!(["missing", 0, true]));
    stores.set_sites(&[PLANT, MILL]);
    stores.pass(6000);

    // The lag follows while the copy keeps its batches, and after it has dropped them.
    for (words, ms, lag) in [("2", 300, 1), ("3 4", 300, 3), ("5", 6000, 4), ("6", 6000, 5)] {
        stores.publish(PLANT, "r.a", words);
        stores.pass(ms);
        assert_eq!(shown(&mut stores), json!(["full", lag, false]));
    }
    stores.cut = Some(PLANT);
    stores.restart(HOME, None);
    stores.pass(17_000);
    assert_eq!((shown(&mut stores), stores.shown(HOME, "R", "active")), (json!(["unreachable", 5, false]), json!(-1)));
    assert!(stores.shown(HOME, "R", "active_before").as_u64() >= Some(17_000_000_000));
    stores.set_sites(&[MILL]);
    stores.pass(10);
    assert_eq!(stores.shown(HOME, "R", "state"), "missing");
}

#[test]
fn a_restored_origin_is_counted_and_announced_and_nothing_is_skipped() {
    let mut stores = collecting(false, json!({}), json!({}));
    stores.publish(PLANT, "r.a", "1");
    let backup = stores.homes[PLANT].rows.clone();
    stores.publish(PLANT, "r.a", "2 3");
    stores.cut = Some(PLANT);
    stores.restart(PLANT, Some(&backup));
    stores.publish(PLANT, "r.a", "4 5 6");
    stores.cut = None;
    stores.pass(1000);
    assert_eq!((stores.words(HOME, "R"), stores.shown(HOME, "R", "restarts")), ("1 2 3 4 5 6".into(), json!(1)));
    let [advisory] = &stores.others[..] else { panic!("{:?}", stores.others) };
    assert_eq!(advisory.target, Target::Subject("$JS.EVENT.ADVISORY.STREAM.COPY_RESTARTED.R".into()));
    assert_eq!(serde_json::from_slice::<Value>(&advisory.payload).unwrap()["reason"], "restored");
}

#[test]
fn a_copy_needs_the_rights_of_its_creator_and_an_update_replaces_one_that_lost_them() {
    let mut stores = collecting(false, json!({}), json!({}));
    let config = json!({ "sources": [origin("R", "plant")] });
    for (denied, lack) in
        [(">", "read '>', or a filter"), ("$JS.API.CONSUMER.CREATE.R", "CREATE"), ("$JS.ACK.R", "ACK")]
    {
        stores.homes[HOME].permissions = Arc::new(Agent { name: "bob", denied });
        let error = stores.configure(HOME, "CREATE", "C", config.clone());
        assert!(error["code"] == 403 && error["description"].as_str().unwrap().contains(lack), "{error}");
    }

    stores.peer.has_revoked_alice.store(true, Ordering::Relaxed);
    stores.restart(HOME, None);
    stores.publish(PLANT, "r.a", "1");
    stores.update(HOME, "R", config.clone());
    stores.pass(6000);
    assert_eq!((stores.words(HOME, "R"), stores.shown(HOME, "R", "state")), (String::new(), json!("refused")));
    stores.homes[HOME].permissions = Arc::new(Agent { name: "bob", denied: " " });
    stores.update(HOME, "R", config);
    assert_eq!((stores.words(HOME, "R"), stores.shown(HOME, "R", "state")), ("1".into(), json!("current")));
}

#[test]
fn a_hostile_origin_stores_nothing_outside_the_filter_and_holds_bounded_memory() {
    let mut stores = Stores::new(false);
    stores.cut = Some(PLANT);
    stores.create(HOME, "R", json!({ "sources": [{ "name": "R", "domain": "plant", "filter_subject": "r.*" }] }));
    let answer = |stores: &mut Stores, from: usize, subject: &str, count: usize| {
        let asked = stores.request.clone().unwrap();
        let Request { number, position, .. } = Request::decode(&asked.payload).unwrap();
        let payload = vec![0; 60_000].into();
        let messages = vec![Message { seq: 1, ns: 1, subject: subject.into(), headers: Bytes::new(), payload }];
        let previous = Position::checksum(position.as_ref());
        let position = Position { through: 1, ..Position::default() };
        let batch =
            CopyBatch { number, previous, position, messages, ..CopyBatch::default() }.encode(1 << 20).remove(0);
        let keeper = &mut stores.homes[HOME].keeper;
        keeper.memory_bytes_max = 4 << 20;
        (0..count).for_each(|_| keeper.copied(site(from).as_ref(), &asked.reply, b"", batch.clone()));
        assert!(keeper.sources.held_bytes < (1 << 20) + 70_000 && keeper.reserved_bytes() > keeper.sources.held_bytes);
        stores.pass(10);
        let shown = (stores.stored(HOME, "R").len(), stores.shown(HOME, "R", "state"));
        stores.pass(1000);
        shown
    };
    assert_eq!(answer(&mut stores, MILL, "r.a", 1), (0, json!("connecting")), "another site must not answer");
    assert_eq!(answer(&mut stores, PLANT, "other", 1), (0, json!("failed")));
    assert_eq!(answer(&mut stores, PLANT, "r.*", 1), (0, json!("failed")));
    assert_eq!(answer(&mut stores, PLANT, "r.a", 1000).0, 1, "a repeated batch does not follow");
    assert_eq!(stores.homes[HOME].keeper.sources.held_bytes, 0);
}

#[test]
fn a_copy_that_cannot_go_on_says_why() {
    let transforms = json!([{ "src": "r.>", "dest": ">" }]);
    let renaming = answers::merged(origin("R", "plant"), json!({ "subject_transforms": transforms }));
    let mut stores = Stores::new(false);
    stores.create(PLANT, "R", json!({ "subjects": ["r.>"] }));
    stores.create(HOME, "R", json!({ "sources": [renaming] }));
    let problem = |stores: &mut Stores| {
        assert_eq!(stores.shown(HOME, "R", "state"), "failed");
        stores.shown(HOME, "R", "error")["description"].as_str().unwrap().to_owned()
    };
    stores.publish(PLANT, "r._INBOX.a", "1");
    stores.publish(PLANT, "r.a", "2");
    assert!(problem(&mut stores).contains("message 1 of 'R' would be too long or reserved"));
    stores.ask(PLANT, "STREAM.MSG.DELETE.R", &json!({ "seq": 1 }));
    stores.pass(1000);
    assert_eq!((stores.words(HOME, "R"), stores.shown(HOME, "R", "missed")), ("2".into(), json!(1)));

    stores.cut = Some(PLANT);
    for _ in 0..12 {
        let key = stores.request.clone().unwrap().reply;
        stores.homes[HOME].keeper.copied(site(PLANT).as_ref(), &key, b"", Bytes::from_static(b"garbled"));
        stores.pass(300);
    }
    assert!(problem(&mut stores).contains("'R@plant' answers, but sends no usable batch"));
    stores.cut = None;
    stores.pass(6000);
    assert_eq!(stores.shown(HOME, "R", "state"), "current");
}

#[test]
fn origins_that_cannot_work_are_refused_by_name() {
    let mut stores = collecting(false, json!({}), json!({}));
    stores.create(HOME, "B", json!({ "sources": [{ "name": "A" }] }));
    stores.create(HOME, "M", json!({ "mirror": origin("R", "plant") }));
    let source = |more: Value| json!({ "sources": [answers::merged(json!({ "name": "R" }), more)] });
    let mirror = |more: Value| answers::merged(json!({ "mirror": { "name": "R" } }), more);
    for (name, config, reason) in [
        ("A", source(json!({ "domain": "nowhere" })), "no site 'nowhere'"),
        ("A", source(json!({ "external": { "api": "other.API" } })), "'other.API' names no site"),
        ("A", source(json!({ "name": "a.b" })), "sourced stream name is invalid"),
        ("A", source(json!({ "consumer": { "name": "c" } })), "'consumer' of a source or mirror is not supported"),
        ("A", source(json!({ "filter_subject": "a..b" })), "'a..b'"),
        ("A", source(json!({ "filter_subject": "a", "subject_transforms": [{ "src": "b" }] })), "cannot also have"),
        ("A", source(json!({ "subject_transforms": [{ "src": "a.*" }, { "src": "*.b" }] })), "can not overlap"),
        ("A", source(json!({ "subject_transforms": [{ "src": "a", "dest": "$JS.x" }] })), "'$JS.x' is no subject"),
        ("A", source(json!({ "opt_start_time": "noon" })), "RFC 3339"),
        ("A", source(json!({ "name": "A", "domain": "home" })), "'A@home' would copy itself"),
        ("A", source(json!({ "name": "B" })), "'B' already copies 'A'"),
        ("A", json!({ "sources": [origin("R", "*"), origin("R", "mill")] }), "duplicate source"),
        ("A", json!({ "sources": [origin("R", "*"), part("mill", "r.a")] }), "would store the same messages of 'R'"),
        ("A", json!({ "sources": [{ "name": "R" }, part("home", "r.a")] }), "would store the same messages of 'R'"),
        ("A", json!({ "sources": vec![origin("R", "mill"); 65] }), "at most 64 sources"),
        ("A", json!({ "mirror": origin("R", "*") }), "a mirror has one origin"),
        ("A", mirror(json!({ "subjects": ["a"] })), "can not contain subjects"),
        ("A", mirror(source(json!({}))), "can not also contain other sources"),
        ("A", mirror(json!({ "first_seq": 9 })), "first sequence"),
        ("A", mirror(json!({ "allow_msg_schedules": true })), "schedule"),
        ("A", mirror(json!({ "subject_delete_marker_ttl": 1_000_000_000 })), "markers forbidden"),
        ("M", json!({ "mirror": origin("other", "plant") }), "mirror configuration can not be updated"),
        ("R", mirror(json!({})), "mirror configuration can not be updated"),
        ("R", source(json!({ "domain": "plant", "opt_start_seq": 4 })), "start of a source"),
        ("R", answers::merged(source(json!({ "domain": "plant" })), json!({ "sealed": true })), "can not be sealed"),
    ] {
        let error = stores.configure(HOME, if name == "A" { "CREATE" } else { "UPDATE" }, name, config);
        assert!(error["description"].as_str().is_some_and(|text| text.contains(reason)), "{reason}: {error}");
    }
}

#[test]
fn jobs_that_a_source_knew_of_count_as_missed_once_when_their_stream_is_made_again() {
    let mut stores = Stores::new(false);
    stores.create(PLANT, "R", json!({}));
    let mut config = json!({ "sources": [origin("R", "plant")], "max_msgs": 1, "discard": "new" });
    stores.create(HOME, "R", config.clone());
    stores.publish(PLANT, "R", &["job"; 41].join(" "));
    stores.pass(12_000);
    assert_eq!([stores.shown(HOME, "R", "state"), stores.shown(HOME, "R", "lag")], [json!("full"), json!(40)]);

    stores.restart(PLANT, Some(&BTreeMap::new()));
    stores.create(PLANT, "R", json!({}));
    stores.publish(PLANT, "R", "new newer");
    stores.restart(HOME, None);
    stores.pass(20_000);
    let figures = |stores: &mut Stores| ["missed", "restarts", "lag"].map(|key| stores.shown(HOME, "R", key));
    assert_eq!(figures(&mut stores), [40, 1, 2]);
    config["max_msgs"] = (-1).into();
    stores.update(HOME, "R", config);
    stores.pass(6000);
    assert_eq!(stores.words(HOME, "R"), "job new newer");
    assert_eq!(figures(&mut stores), [40, 1, 0]);
}

#[test]
fn a_window_for_the_ids_of_copied_messages_is_named_as_ignored() {
    let mut stores = Stores::new(false);
    let sources = json!([origin("R", "plant")]);
    stores.create(HOME, "A", json!({ "sources": sources, "duplicate_window": 60_000_000_000_u64 }));
    stores.create(HOME, "B", json!({ "sources": sources, "subjects": ["b"] }));
    let ignored = ["A", "B"].map(|name| stores.info(HOME, name)["config"]["metadata"]["glocal.ignored"].take());
    assert_eq!(ignored, [json!("duplicate_window"), Value::Null]);
}

#[test]
fn a_source_that_is_added_again_continues_unless_it_states_a_start() {
    let mut stores = collecting(false, json!({}), json!({}));
    let remove = |stores: &mut Stores| {
        stores.update(HOME, "R", json!({ "subjects": ["own"] }));
        assert_eq!(stores.info(PLANT, "R")["state"]["consumer_count"], 0);
        assert!(stores.info(HOME, "R")["sources"].is_null());
    };
    stores.publish(PLANT, "r.a", "1 2");
    remove(&mut stores);
    stores.publish(PLANT, "r.a", "3");
    stores.restart(HOME, None);
    assert_eq!(stores.words(HOME, "R"), "1 2");

    stores.update(HOME, "R", json!({ "sources": [origin("R", "plant")] }));
    stores.pass(20);
    assert_eq!(stores.words(HOME, "R"), "1 2 3");

    remove(&mut stores);
    let from_second = answers::merged(origin("R", "plant"), json!({ "opt_start_seq": 2 }));
    stores.update(HOME, "R", json!({ "sources": [from_second] }));
    stores.pass(20);
    assert_eq!(stores.words(HOME, "R"), "1 2 3 2 3");
}
