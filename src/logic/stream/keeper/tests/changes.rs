//! Sets of changes, and the move of subjects at sites.

use super::stores::{Agent, HOME, MILL, PLANT, Stores, origin};
use super::*;
use crate::limits::{CHANGE_SET_MAX, MOVING_STREAMS_MAX};
use crate::protocol::Definition;

type Line = (String, Value);

fn stream(action: &str, name: &str, mut config: Value) -> Line {
    config["name"] = name.into();
    (format!("STREAM.{action}.{name}"), config)
}

fn on(subjects: &[&str]) -> Value {
    json!({ "subjects": subjects })
}

fn queue(subjects: &[&str]) -> Value {
    json!({ "subjects": subjects, "retention": "workqueue" })
}

fn worker(stream: &str, name: &str, filters: &[&str]) -> Line {
    let config = json!({ "durable_name": name, "ack_policy": "explicit", "filter_subjects": filters });
    (format!("CONSUMER.CREATE.{stream}.{name}"), json!({ "config": config }))
}

fn body(lines: &[Line]) -> String {
    lines.iter().map(|(request, body)| format!("{request} {body}\n")).collect()
}

fn operation(home: &Home, purpose: &str, lines: &[Line]) -> Operation {
    Operation {
        subject: format!("$JS.API.{}", lines[0].0).into(),
        headers: format!("NATS/1.0\r\nGlocal-Changes: {purpose}\r\n\r\n").into(),
        payload: body(lines).into(),
        reply: Some(Address { inbox: Arc::from("_INBOX.test"), origin: BrokerIndex(1), token: 2 }),
        permissions: Arc::clone(&home.permissions),
        mqtt: None,
    }
}

fn send(home: &mut Home, purpose: &str, lines: &[Line]) -> Value {
    let answers = home.run(Some(&operation(home, purpose, lines)));
    serde_json::from_slice(&answers.iter().find(|answer| !answer.is_delivery).unwrap().payload).unwrap()
}

/// Checks a set, and then makes it. Returns the positions and numbers of its refusals, which must be the same both
/// times.
#[track_caller]
fn apply(home: &mut Home, lines: &[Line]) -> Vec<(u64, u64)> {
    let before = home.rows.clone();
    let checked = send(home, "check", lines);
    assert!(home.rows == before && checked["made"] == json!([]), "{checked}");
    let made = send(home, "make", lines);
    assert_eq!(checked["refused"], made["refused"]);
    let refused = made["refused"].as_array().unwrap();
    assert!(refused.is_empty() || (home.rows == before && made["made"] == json!([])), "{made}");
    refused.iter().map(|one| (one["index"].as_u64().unwrap(), one["err_code"].as_u64().unwrap())).collect()
}

fn stream_of(home: &mut Home, subject: &str) -> Value {
    home.publish_with(subject, "", "m")["stream"].take()
}

#[test]
fn one_refused_change_keeps_all_from_being_made() {
    let mut home = Home::new();
    home.create("Q", queue(&["q.>"]));
    home.keeper.quota.streams = 3;
    home.keeper.quota.consumers = 2;
    let good = stream("CREATE", "A", on(&["a"]));
    let copy = |name, of| stream("CREATE", name, json!({ "sources": [{ "name": of }] }));
    for (lines, refused) in [
        (vec![stream("CREATE", "inbox", json!({}))], vec![(1, 10052)]),
        (vec![stream("CREATE", "B", on(&["a"]))], vec![(0, 10065), (1, 10065)]),
        (vec![stream("UPDATE", "Q", on(&["q.>"]))], vec![(1, 10052)]),
        (vec![stream("UPDATE", "B", on(&["b"])), worker("B", "w", &[])], vec![(1, 10059)]),
        (vec![stream("CREATE", "B", json!({ "max_bytes": 1u64 << 31 }))], vec![(1, 10047)]),
        (vec![stream("CREATE", "B", json!({})), stream("CREATE", "C", json!({}))], vec![(2, 10027)]),
        (vec![worker("A", "x", &[]), worker("A", "y", &[]), worker("A", "z", &[])], vec![(3, 10026)]),
        (vec![worker("Q", "x", &["q.*"]), worker("Q", "y", &["q.1"])], vec![(1, 10100), (2, 10100)]),
        (vec![worker("A", "x", &["b"])], vec![(1, 10093)]),
    ] {
        let lines = [vec![good.clone()], lines].concat();
        assert_eq!(apply(&mut home, &lines), refused, "{lines:?}");
    }
    home.keeper.quota.streams = 9;
    assert_eq!(apply(&mut home, &[copy("X", "Y"), copy("Y", "X")]).len(), 2);
    assert_eq!(
        apply(&mut home, &[good, stream("CREATE", "B", json!({ "sources": [origin("R", "nowhere")] }))]).len(),
        1
    );
}

#[test]
fn the_memory_of_all_changes_counts_together() {
    let mut home = Home::new();
    home.keeper.memory_bytes_max = 8 * 1024;
    let lines: Vec<_> = (0..12).map(|number| stream("CREATE", &format!("S{number}"), json!({}))).collect();
    let first = apply(&mut home, &lines)[0].0;
    assert_eq!(apply(&mut home, &lines[..usize::try_from(first).unwrap()]), []);
    assert_eq!(home.ask(&lines[11].0, &lines[11].1)["error"]["err_code"], 10028);
}

#[test]
fn each_change_needs_the_rights_of_its_single_request() {
    let mut home = Home::new();
    home.create("A", on(&["a"]));
    let lines = [stream("CREATE", "B", on(&["b"])), stream("UPDATE", "A", on(&["a", "x.1"])), worker("B", "w", &[])];
    for (denied, index) in
        [("$JS.API.STREAM.CREATE.B", 0), ("$JS.API.STREAM.UPDATE.", 1), ("x.", 1), ("$JS.API.CONSUMER.", 2)]
    {
        home.permissions = Arc::new(Agent { name: "alice", denied });
        assert_eq!(apply(&mut home, &lines), [(index, 10003)], "{denied}");
    }
    home.permissions = Arc::new(Agent { name: "alice", denied: "$JS.API.STREAM.DELETE." });
    assert_eq!(apply(&mut home, &lines), []);
}

#[test]
fn a_crash_after_any_step_leaves_each_subject_in_a_stream_and_the_set_can_be_repeated() {
    let mut lines = vec![
        stream("UPDATE", "A", json!({ "subjects": ["b.>"], "max_age": 3_600_000_000_000u64 })),
        stream("CREATE", "other", json!({})),
        stream("UPDATE", "B", queue(&["a.1", "a.2"])),
        stream("CREATE", "C", on(&["a.3"])),
    ];
    lines.extend([worker("B", "one", &["a.1"]), worker("B", "two", &["a.2"])]);
    for steps in 1..200 {
        let mut home = Home::new();
        home.create("A", on(&["a.>"]));
        home.create("B", queue(&["b.>"]));
        let operation = operation(&home, "make", &lines);
        let is_done = (0..steps).any(|_| match home.keeper.step(Some(&operation), home.now()) {
            Step::Missing(range) => {
                home.read(range);
                false
            }
            step => matches!(step, Step::Decided | Step::SetAside),
        });
        home.commit();
        home.restart();
        let streams = ["a.1", "a.3", "b.1"].map(|subject| stream_of(&mut home, subject));
        assert!(streams == ["A", "A", "B"] || streams == ["B", "C", "A"], "after {steps} steps: {streams:?}");
        assert_eq!(apply(&mut home, &lines), []);
        home.publish("a.2", "job");
        assert_eq!(payloads(&home.pull("B", "two", 9)), ["job"]);
        if is_done {
            return;
        }
    }
    panic!("the set never ends");
}

#[test]
fn the_consumers_of_a_queue_split_and_swap_their_jobs() {
    for is_cold in [false, true] {
        let mut home = Home { is_cold, ..Home::new() };
        assert_eq!(apply(&mut home, &[worker("Q", "x", &["q.>"]), stream("CREATE", "Q", queue(&["q.>"]))]), []);
        for subject in ["q.1", "q.2", "q.3"] {
            home.publish(subject, subject);
        }
        assert_eq!(apply(&mut home, &[worker("Q", "y", &["q.2"]), worker("Q", "x", &["q.1"])]), []);
        let job = home.pull("Q", "y", 9);
        assert!(payloads(&job) == ["q.2"] && home.ack(&job[0], "+ACK"));
        assert_eq!(apply(&mut home, &[worker("Q", "y", &["q.1"]), worker("Q", "x", &["q.2", "q.3"])]), []);
        assert_eq!(payloads(&home.pull("Q", "x", 9)), ["q.3"]);
        assert_eq!(payloads(&home.pull("Q", "y", 9)), ["q.1"]);

        // The order of a consumer with open jobs is fixed, and only the home knows of them.
        let mut ordered = worker("Q", "y", &["q.1"]);
        ordered.1["config"]["max_ack_pending_per_subject"] = 1.into();
        assert_eq!(apply(&mut home, &[stream("CREATE", "A", json!({})), ordered]), [(1, 10012)]);
    }
}

#[test]
fn the_limits_of_a_set_must_fit_the_quota_together_in_any_order() {
    let mut home = Home::new();
    home.keeper.quota.bytes = 1000;
    let limited = |action, name, max_bytes: u64| stream(action, name, json!({ "max_bytes": max_bytes }));
    assert_eq!(apply(&mut home, &[limited("CREATE", "A", 600), limited("CREATE", "B", 600)]), [(1, 10047)]);
    assert_eq!(apply(&mut home, &[limited("CREATE", "A", 2000), limited("CREATE", "B", 600)]), [(0, 10047)]);
    assert_eq!(apply(&mut home, &[limited("CREATE", "A", 200), limited("CREATE", "B", 800)]), []);
    assert_eq!(apply(&mut home, &[limited("UPDATE", "A", 801), limited("UPDATE", "B", 200)]), [(0, 10047)]);
    assert_eq!(apply(&mut home, &[limited("UPDATE", "A", 800), limited("UPDATE", "B", 200)]), []);
    home.keeper.quota.bytes = 100;
    assert_eq!(apply(&mut home, &[limited("UPDATE", "A", 700), limited("UPDATE", "B", 200)]), []);
}

#[test]
fn a_set_is_bounded_and_each_of_its_steps_is_short() {
    let mut home = Home::new();
    home.keeper.quota.streams = 2000;
    let numbered =
        |action, number: usize, subject: usize| stream(action, &format!("S{number}"), on(&[&format!("s{subject}")]));
    let lines: Vec<_> = (0..=CHANGE_SET_MAX).map(|number| numbered("CREATE", number, number)).collect();
    assert_eq!(send(&mut home, "check", &lines)["error"]["err_code"], 10054);
    assert_eq!(apply(&mut home, &lines[..200]), []);
    assert!(home.largest_step < 64 * 1024, "{}", home.largest_step);

    let ring = |count| Vec::from_iter((0..count).map(|number| numbered("UPDATE", number, (number + 1) % count)));
    assert_eq!(apply(&mut home, &ring(MOVING_STREAMS_MAX + 1)).len(), 1);
    assert_eq!(apply(&mut home, &ring(MOVING_STREAMS_MAX)), []);

    let deletion = ("STREAM.DELETE.S0".to_owned(), json!({}));
    for (purpose, second) in [("make", deletion), ("make", lines[0].clone()), ("true", lines[1].clone())] {
        assert_eq!(send(&mut home, purpose, &[lines[0].clone(), second])["error"]["err_code"], 10003);
    }
}

fn marked(action: &str, name: &str, subjects: &[&str]) -> Line {
    let metadata = json!({ "glocal.at_sites": "true" });
    stream(action, name, json!({ "subjects": subjects, "sources": [origin(name, "*")], "metadata": metadata }))
}

fn make_at_home(stores: &mut Stores, lines: &[Line]) {
    let answer = stores.send(HOME, &format!("$JS.API.{}", lines[0].0), "Glocal-Changes: make", &body(lines));
    assert_eq!(answer["refused"], json!([]), "{answer}");
}

fn with_two_streams(is_cold: bool) -> Stores {
    let mut stores = Stores::new(is_cold);
    make_at_home(&mut stores, &[marked("CREATE", "A", &["a", "x.>"]), marked("CREATE", "B", &["y"])]);
    stores.pass(100);
    stores
}

/// A and B swap subjects, and the new stream C gets one.
fn swap() -> [Line; 3] {
    [marked("CREATE", "C", &["x.2"]), marked("UPDATE", "A", &["a", "y"]), marked("UPDATE", "B", &["x.1"])]
}

fn streams_at(stores: &mut Stores, at: usize) -> [Value; 4] {
    ["a", "y", "x.1", "x.2"].map(|subject| stores.send(at, subject, "", "m")["stream"].take())
}

fn is_current(stores: &mut Stores, stream: &str) -> bool {
    stores.info(HOME, stream)["sites"].as_array().unwrap().iter().all(|site| site["state"] == "current")
}

#[test]
fn any_one_definition_brings_a_site_the_whole_move_also_after_a_cut_and_a_restart() {
    fn only<const STREAM: char>(_: usize, answer: &Answer) -> bool {
        let is_other = matches!(&answer.target, Target::Store { stream, .. } if !stream.starts_with(STREAM));
        is_other && Definition::is_definition(&answer.payload)
    }
    for (is_cold, loses) in [(false, only::<'A'> as fn(_, &_) -> _), (true, only::<'B'>), (false, only::<'C'>)] {
        let mut stores = with_two_streams(is_cold);
        stores.loses = loses;
        stores.cut = Some(MILL);
        make_at_home(&mut stores, &swap());
        assert_eq!(streams_at(&mut stores, PLANT), ["A", "A", "B", "C"]);
        assert_eq!(streams_at(&mut stores, MILL), ["A", "B", "A", "A"]);
        stores.restart(HOME, None);
        stores.cut = None;
        stores.pass(6000);
        assert_eq!(streams_at(&mut stores, MILL), ["A", "A", "B", "C"]);

        stores.loses = |_, _| false;
        stores.pass(6000);
        assert!(["A", "B", "C"].iter().all(|stream| is_current(&mut stores, stream)));
        let catalog = &stores.homes[HOME].keeper.catalog;
        assert!(catalog.streams.values().all(|one| one.row.defined.as_ref().unwrap().moving.is_none()));
    }
}

#[test]
fn a_site_ignores_an_interim_definition() {
    let mut stores = with_two_streams(false);
    let Value::Object(settings) = json!({ "subjects": ["_moving.B"], "glocal_yielding": true }) else { panic!() };
    let author = "alice".to_owned();
    let definition = Definition { changed_ns: u64::MAX, author, settings, companions: [].into(), is_yielding: false };
    let target =
        Target::Store { site: Some(glocal_core::name::SiteName::parse("mill").unwrap()), stream: "B".to_owned() };
    stores.carry(HOME, vec![Answer { reply: "2-0-0".to_owned(), ..Answer::new(target, definition.encode()) }]);
    assert_eq!(streams_at(&mut stores, MILL), ["A", "B", "A", "A"]);
}

#[test]
fn single_updates_in_a_cut_reach_the_site_as_one_move() {
    let mut stores = with_two_streams(false);
    stores.cut = Some(MILL);
    for line in [marked("UPDATE", "A", &["a"]), marked("UPDATE", "B", &["x.>"]), marked("UPDATE", "A", &["a", "y"])] {
        assert_eq!(stores.ask(HOME, &line.0, &line.1)["error"], Value::Null);
    }
    stores.cut = None;
    stores.pass(6000);
    assert_eq!(streams_at(&mut stores, MILL), ["A", "A", "B", "B"]);
}

#[test]
fn a_companion_that_a_site_refuses_holds_up_no_other() {
    let mut stores = with_two_streams(false);
    stores.create(MILL, "own", on(&["z"]));
    make_at_home(&mut stores, &[marked("CREATE", "C", &["x.2", "z"]), swap()[1].clone(), swap()[2].clone()]);
    stores.pass(6000);
    assert!(is_current(&mut stores, "A") && is_current(&mut stores, "B") && !is_current(&mut stores, "C"));
}
