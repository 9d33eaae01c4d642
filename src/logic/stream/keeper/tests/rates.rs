//! A tenant's rate limits cover the work that it causes without a publish.

use glocal_core::quota::rate::RateLimits;

use super::queues::queue;
use super::stores::{HOME, Stores};
use super::*;

const TEN: RateLimits = RateLimits { messages_per_s: Some(10), ..RateLimits::NONE };
const MS_NS: u64 = 1_000_000;
/// Messages that [`TEN`] allows in six seconds: the rate, a burst, and a few that are paid afterwards.
const IN_SIX_SECONDS: std::ops::RangeInclusive<usize> = 55..=75;

fn publish_many(home: &mut Home, subject: &str, count: usize, payload: &str) {
    for _ in 0..count {
        home.publish(subject, payload);
    }
}

fn consume(home: &mut Home, name: &str, mut config: Value) {
    config["durable_name"] = name.into();
    assert_eq!(home.ask(&format!("CONSUMER.CREATE.S.{name}"), &json!({ "config": config }))["name"], name);
}

/// Sends a pull that never ends, and returns the first answers.
fn pull_all(home: &mut Home, consumer: &str) -> Vec<Answer> {
    home.send(&format!("$JS.API.CONSUMER.MSG.NEXT.{consumer}"), "", "1000000")
}

/// Returns the number of messages among some answers, and among those of the next six seconds.
fn messages_in_six_seconds(home: &mut Home, first: &[Answer]) -> usize {
    first.iter().chain(&home.pass(6000)).filter(|answer| !answer.reply.is_empty()).count()
}

#[test]
fn redeliveries_keep_to_each_kind_of_limit_and_first_deliveries_are_free() {
    let bytes = RateLimits { bytes_per_s: Some(10_500), ..RateLimits::NONE };
    for limits in [TEN, bytes, RateLimits { session_messages_per_s: Some(10), ..RateLimits::NONE }] {
        let mut home = queue(json!({ "ack_wait": 10 * MS_NS }));
        home.keeper.set_rates(limits);
        publish_many(&mut home, "q", 100, &"x".repeat(1000));
        assert_eq!(pull_all(&mut home, "Q.w").len(), 100);
        let redeliveries = messages_in_six_seconds(&mut home, &[]);
        assert!(IN_SIX_SECONDS.contains(&redeliveries), "{limits}: {redeliveries}");

        assert_eq!(payloads(&home.send("q", "", "new"))[1..], ["new"], "a new job overtakes them");
        home.keeper.set_rates(RateLimits::NONE);
        assert!(home.pass(1).len() >= 99, "without a limit nothing waits");
    }
}

#[test]
fn replays_share_the_rate_in_turns() {
    let mut home = Home::new();
    home.keeper.set_rates(TEN);
    home.create("S", json!({}));
    consume(&mut home, "early", json!({}));
    publish_many(&mut home, "S", 200, "x");
    assert_eq!(pull_all(&mut home, "S.early").len(), 200, "the publishes have paid");

    let mut answers = home.send("$JS.API.CONSUMER.RESET.S.early", "", r#"{"seq":1}"#);
    consume(&mut home, "late", json!({}));
    answers.extend(pull_all(&mut home, "S.late"));
    answers.extend(home.pass(6000));
    let counts = ["early", "late"].map(|name| answers.iter().filter(|answer| answer.reply.contains(name)).count());
    assert!(IN_SIX_SECONDS.contains(&(counts[0] + counts[1])) && counts.iter().all(|count| *count > 25), "{counts:?}");
}

#[test]
fn a_pull_that_does_not_wait_hears_neither_no_messages_nor_nothing() {
    let mut home = Home::new();
    home.keeper.set_rates(TEN);
    home.create("S", json!({}));
    publish_many(&mut home, "S", 100, "x");
    consume(&mut home, "c", json!({}));
    assert_eq!(home.pull("S", "c", 11).len(), 11);
    assert!(home.send("$JS.API.CONSUMER.MSG.NEXT.S.c", "", r#"{"batch":80,"no_wait":true}"#).is_empty());
    let answers = home.pass(2000);
    assert!(answers.len() > 5 && answers.last().unwrap().headers.starts_with(b"NATS/1.0 408"), "{answers:?}");
}

#[test]
fn dead_letters_that_go_round_keep_to_the_rate() {
    let config = |to: &str| json!({ "ack_policy": "explicit", "ack_wait": 10 * MS_NS, "max_deliver": 1, "metadata": { "glocal.dead_letter": to } });
    let mut home = queue(config("S"));
    home.keeper.set_rates(TEN);
    home.create("S", json!({ "retention": "workqueue" }));
    consume(&mut home, "back", config("q"));
    publish_many(&mut home, "q", 20, "x");
    pull_all(&mut home, "Q.w");
    pull_all(&mut home, "S.back");
    let deliveries = messages_in_six_seconds(&mut home, &[]);
    assert!(IN_SIX_SECONDS.contains(&deliveries), "{deliveries}");
}

#[test]
fn schedules_above_the_rate_skip_periods_and_all_have_their_turn() {
    let mut home = Home::new();
    home.keeper.set_rates(TEN);
    home.create("S", json!({ "subjects": ["plan.*", "tick.*"], "allow_msg_schedules": true }));
    for number in 0..50 {
        let headers = format!("Nats-Schedule: @every 1s\r\nNats-Schedule-Target: tick.{number}");
        home.publish_with(&format!("plan.{number}"), &headers, "");
    }
    home.pass(30_000);
    let info = home.ask("STREAM.INFO.S", &json!({ "subjects_filter": "tick.*" }));
    let ticks: Vec<_> = info["state"]["subjects"].as_object().unwrap().values().map(|n| n.as_u64().unwrap()).collect();
    assert!((280..=360).contains(&ticks.iter().sum::<u64>()), "{ticks:?}");
    assert!(ticks.len() == 50 && ticks.iter().all(|count| *count >= 4), "{ticks:?}");
}

#[test]
fn heartbeats_keep_to_the_rate() {
    let mut home = Home::new();
    home.keeper.set_rates(TEN);
    home.create("S", json!({}));
    consume(&mut home, "c", json!({}));
    let pull = json!({ "expires": 600_000 * MS_NS, "idle_heartbeat": 100 * MS_NS }).to_string();
    for _ in 0..20 {
        home.send("$JS.API.CONSUMER.MSG.NEXT.S.c", "", &pull);
    }
    home.pass(1000);
    let heartbeats = home.pass(6000).len();
    assert!(IN_SIX_SECONDS.contains(&heartbeats), "{heartbeats}");
}

#[test]
fn batches_of_gets_are_cut_and_wait_and_are_refused_at_last() {
    let mut home = Home::new();
    home.keeper.set_rates(TEN);
    home.create("S", json!({}));
    publish_many(&mut home, "S", 100, "x");
    let answers: Vec<_> =
        (0..20).flat_map(|_| home.send("$JS.API.DIRECT.GET.S", "", r#"{"seq":1,"batch":100}"#)).collect();
    let count = |answers: &[Answer]| payloads(answers).iter().filter(|payload| **payload == "x").count();
    assert_eq!(count(&answers), 20);
    assert!(answers.last().unwrap().headers.starts_with(b"NATS/1.0 429"));
    assert_eq!(home.ask("STREAM.MSG.GET.S", &json!({ "seq": 1 }))["message"]["seq"], 1, "its request has paid");
    assert_eq!(count(&home.pass(5000)), 50);
}

#[test]
fn the_bytes_of_single_gets_count() {
    let mut home = Home::new();
    home.keeper.set_rates(RateLimits { bytes_per_s: Some(1000), ..RateLimits::NONE });
    home.create("S", json!({}));
    home.publish("S", &"x".repeat(600_000));
    let errors = [(); 4].map(|()| home.ask("STREAM.MSG.GET.S", &json!({ "seq": 1 }))["error"]["err_code"].as_u64());
    assert_eq!(errors, [None, None, None, Some(10167)]);
}

#[test]
fn layers_of_sources_share_the_rate_and_lose_nothing() {
    let mut stores = Stores::new(false);
    stores.homes[HOME].keeper.set_rates(TEN);
    stores.create(HOME, "S", json!({}));
    let mut names = Vec::new();
    let mut layer = vec!["S".to_owned()];
    for depth in 0..3 {
        let sources: Vec<_> = layer.iter().map(|name| json!({ "name": name })).collect();
        layer = (0..3).map(|number| format!("L{depth}-{number}")).collect();
        layer.iter().for_each(|name| stores.create(HOME, name, json!({ "sources": sources })));
        names.extend(layer.clone());
    }
    let copies = |stores: &Stores| names.iter().map(|name| stores.stored(HOME, name).len()).sum::<usize>();
    stores.publish(HOME, "S", "1 2 3 4 5");
    stores.pass(6000);
    assert!(IN_SIX_SECONDS.contains(&copies(&stores)), "{}", copies(&stores));
    stores.pass(20_000);
    assert_eq!(copies(&stores), 5 * (3 + 9 + 27));
}

fn republishing() -> Home {
    let mut home = Home::new();
    home.keeper.set_rates(TEN);
    home.create("S", json!({ "republish": { "src": "S", "dest": "seen" } }));
    home.events.clear();
    home
}

#[test]
fn republished_messages_wait_for_the_rate_in_order() {
    let mut home = republishing();
    let numbers: Vec<_> = (0..100).map(|number| number.to_string()).collect();
    numbers.iter().for_each(|number| _ = home.publish("S", number));
    home.pass(6000);
    assert!(IN_SIX_SECONDS.contains(&home.events.len()), "{}", home.events.len());
    home.keeper.set_rates(RateLimits::NONE);
    home.pass(1);
    assert_eq!(payloads(&home.events), numbers);
}

#[test]
fn a_full_outbox_refuses_publishes_and_drops_nothing() {
    let mut home = republishing();
    home.keeper.memory_bytes_max = 80_000;
    let answers: Vec<_> = (0..100).map(|_| home.publish_with("S", "", "x")).collect();
    let stored = answers.iter().filter(|answer| answer["error"].is_null()).count();
    assert!((20..50).contains(&stored) && answers[99]["error"]["err_code"] == 10167, "{stored}");
    home.pass(10_000);
    assert_eq!((home.events.len(), home.keeper.outbox.bytes()), (stored, 0));
}

#[test]
fn dead_letters_and_their_redrive_keep_to_the_rate() {
    let mut home =
        queue(json!({ "ack_wait": 10 * MS_NS, "max_deliver": 1, "metadata": { "glocal.dead_letter": "dead" } }));
    home.keeper.set_rates(TEN);
    publish_many(&mut home, "q", 100, "x");
    assert_eq!(home.pull("Q", "w", 100).len(), 100);
    let count = |home: &mut Home, stream| usize::try_from(home.count(stream)).unwrap();
    home.pass(6000);
    assert!(IN_SIX_SECONDS.contains(&count(&mut home, "DEAD")));
    home.pass(6000);
    assert_eq!(count(&mut home, "DEAD"), 100);

    assert!(home.send("$JS.API.STREAM.REDRIVE.DEAD", "", "").is_empty());
    assert!(home.pass(6000).is_empty());
    assert!(IN_SIX_SECONDS.contains(&count(&mut home, "Q")), "other requests are served meanwhile");
    assert!(payloads(&home.pass(6000))[0].contains(r#""redriven":100"#));
}

#[test]
fn a_consumer_pauses_for_the_advisories_that_are_stored() {
    let mut home = queue(json!({}));
    home.keeper.set_rates(TEN);
    home.create("A", json!({ "subjects": ["$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED.>"] }));
    publish_many(&mut home, "q", 60, "x");
    for job in home.pull("Q", "w", 50) {
        home.ack(&job, "+TERM");
    }
    assert_eq!(home.count("A"), 50);
    assert!(pull_all(&mut home, "Q.w").is_empty() && home.pass(3000).is_empty());
    assert_eq!(home.pass(2000).len(), 10);
}
