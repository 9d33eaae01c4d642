//! Rows and work that searches and publishes take in large streams, and in streams with many consumers.
//!
//! The logs have 20,000 messages, or `GLOCAL_LOG_MESSAGES`. Each bound is a fixed part and a part for each message, so
//! that it holds for any size.

use super::*;
use crate::rows::INDEX_BLOCK;
use crate::summary::SPAN;

fn log_messages() -> u64 {
    std::env::var("GLOCAL_LOG_MESSAGES").map_or(20_000, |text| text.parse().unwrap())
}

/// Publishes without replies, with one commit for 512 messages.
pub(super) fn fill(home: &mut Home, subjects: impl Iterator<Item = String>) {
    let permissions: Arc<dyn Permissions> = Arc::new(All);
    for (number, subject) in subjects.enumerate() {
        let permissions = Arc::clone(&permissions);
        let empty = Bytes::new;
        let operation = Operation {
            subject: subject.into(),
            headers: empty(),
            payload: empty(),
            reply: None,
            permissions,
            mqtt: None,
        };
        loop {
            match home.keeper.step(Some(&operation), home.now()) {
                Step::Missing(range) => home.read(range),
                Step::Decided | Step::SetAside => break,
                Step::Worked | Step::Idle => {}
            }
        }
        if number % 512 == 511 {
            home.run(None);
            home.millis += 1;
        }
    }
    home.run(None);
}

fn stream(config: Value) -> Home {
    let mut home = Home::new();
    home.keeper.quota.consumers = 2000;
    home.create("S", answers::merged(json!({ "subjects": ["s.>"] }), config));
    home
}

fn consume(home: &mut Home, name: impl ToString, filter: &str) -> Value {
    let name = name.to_string();
    let config = json!({ "durable_name": name, "ack_policy": "explicit", "filter_subject": filter });
    let info = home.ask(&format!("CONSUMER.CREATE.S.{name}"), &json!({ "config": config }));
    assert!(info["error"].is_null(), "{info}");
    info
}

fn measure<T>(home: &mut Home, work: impl FnOnce(&mut Home) -> T) -> (T, Meter) {
    home.meter = Meter::default();
    (work(home), home.meter.clone())
}

/// Measures work after a restart, with nothing but the catalog in memory.
fn measure_cold<T>(home: &mut Home, work: impl FnOnce(&mut Home) -> T) -> (T, Meter) {
    home.restart();
    home.run(None);
    home.keeper.cache.evict();
    measure(home, work)
}

/// Asserts that a search has scanned at most 4 spans and 3 % of the log. For 1,000,000 messages, its cost is that of 15
/// ms.
#[track_caller]
fn assert_short(what: &str, meter: &Meter) {
    let messages = log_messages();
    println!("{what}: {meter:?}");
    assert!(meter.read(Kind::Index) <= (4 * SPAN + messages * 3 / 100) / INDEX_BLOCK, "{what}: {meter:?}");
    assert!(meter.cost <= 100_000 + messages * 14 / 10, "{what}: {meter:?}");
}

/// Checks a new consumer and the last message for each filter, in a log with gaps. It begins with one message on
/// `s.first`.
fn search_log(subject: fn(u64) -> String, filters: &[&str]) {
    let mut home = stream(json!({ "allow_direct": true }));
    let mut subjects: Vec<_> = (0..log_messages()).map(|number| Some(subject(number))).collect();
    subjects[0] = Some("s.first".to_owned());
    fill(&mut home, subjects.iter().flatten().cloned());
    for index in (500..subjects.len()).step_by(997) {
        assert_eq!(home.ask("STREAM.MSG.DELETE.S", &json!({ "seq": index + 1 }))["success"], true);
        subjects[index] = None;
    }

    for filter in filters.iter().chain(&["s.first", "s.none"]) {
        let parsed = [RawFilter::parse(filter.as_bytes()).unwrap()];
        let fits = |subject: &Option<String>| subject.as_ref().is_some_and(|text| catalog::matches(&parsed, text));
        let matching: Vec<_> = (1..).zip(&subjects).filter(|(_, subject)| fits(subject)).map(|(seq, _)| seq).collect();
        let (info, meter) = measure_cold(&mut home, |home| consume(home, "new", filter));
        assert_eq!(info["num_pending"], matching.len(), "{filter}");
        assert_short(&format!("consumer of {filter}"), &meter);
        home.ask("CONSUMER.DELETE.S.new", &json!({}));

        let request = json!({ "last_by_subj": filter });
        let (answer, meter) = measure_cold(&mut home, |home| home.ask("STREAM.MSG.GET.S", &request));
        assert_eq!(answer["message"]["seq"].as_u64(), matching.last().copied(), "{filter}");
        assert_short(&format!("last of {filter}"), &meter);
    }
}

#[test]
fn searches_among_few_subjects_scan_few_spans() {
    let subject = |number| format!("s.{}.{}", if number < log_messages() / 2 { "old" } else { "new" }, number % 10);
    search_log(subject, &["s.old.3", "s.*.3", "s.>"]);
}

#[test]
fn searches_among_many_subjects_scan_few_spans() {
    search_log(|number| format!("s.{}.{}", number % 1000, number / 1000 % 100), &["s.7.3", "s.7.*", "s.*.3"]);
}

#[test]
fn searches_among_many_long_tokens_scan_few_spans() {
    let subject =
        |number: u64| format!("s.{:x}.{}", (number % 100_000).wrapping_mul(0x9e37_79b9_7f4a_7c15), number % 4);
    search_log(subject, &["s.9e3779b97f4a7c15.1", "s.9e3779b97f4a7c15.>", "s.*.3"]);
}

#[test]
fn metrics_search_for_no_consumer_also_after_deliveries_deletions_and_a_restart() {
    let mut home = stream(json!({}));
    let rare = || (0..100).map(|number| format!("s.rare.{number}"));
    for (number, filter) in rare().enumerate().take(50) {
        consume(&mut home, number, &filter);
    }
    let many = (0..log_messages()).map(|number| format!("s.many.{}", number % 100_000));
    fill(&mut home, rare().step_by(10).chain(many).chain(rare()));
    for (number, filter) in rare().enumerate().skip(50) {
        consume(&mut home, number, &filter);
    }
    for number in (0..100).step_by(20) {
        let first = home.pull("S", &number.to_string(), 1).remove(0);
        assert!(home.ack(&first, ""));
    }
    home.ask("STREAM.PURGE.S", &json!({ "seq": 11 }));

    home.pass(5000);
    let (answer, meter) = measure_cold(&mut home, |home| home.ask("METRICS", &json!({})));
    println!("METRICS: {meter:?}");
    let consumers = &answer["metrics"].as_array().unwrap()[1..];
    assert_eq!(consumers.len(), 100);
    for figures in consumers {
        assert_eq!((&figures["pending"], &figures["oldest_age"]), (&json!(1), &json!(5_000_000_000_u64)));
    }
    assert!(meter.read(Kind::Index) <= SPAN / INDEX_BLOCK && meter.read(Kind::Summary) <= 1, "{meter:?}");
    assert!(meter.cost < 50_000, "{meter:?}");
}

/// Returns the work for one message of one consumer among others, from its publish to its acknowledgement.
/// Each consumer has its number in the place of the `#` in `filter`.
fn message_among(config: &Value, consumers: u64, filter: &str) -> [Meter; 3] {
    let filter = |number: u64| filter.replace('#', &number.to_string());
    let mut home = stream(config.clone());
    consume(&mut home, 0, &filter(0));
    for number in 1..consumers {
        consume(&mut home, number, &filter(number));
        home.send(&format!("$JS.API.CONSUMER.MSG.NEXT.S.{number}"), "", "1");
    }
    assert_eq!(home.keeper.catalog.pulls as u64, consumers - 1);

    let (_, stored) = measure(&mut home, |home| home.publish("s.0.0", ""));
    let job = home.pull("S", "0", 1).remove(0);
    let (is_valid, acknowledged) = measure(&mut home, |home| home.ack(&job, ""));
    home.send("$JS.API.CONSUMER.MSG.NEXT.S.0", "", "1");
    let (answers, delivered) = measure(&mut home, |home| home.send("s.0.0", "", ""));
    assert!(is_valid && answers.iter().filter(|answer| answer.is_delivery).count() == 1);
    [stored, acknowledged, delivered]
}

#[test]
fn a_message_costs_the_same_beside_1000_waiting_consumers_that_it_does_not_match() {
    let cases = [
        (json!({ "retention": "workqueue" }), "s.#.>"),
        (json!({ "retention": "interest" }), "s.*.#"),
        (json!({ "max_msgs_per_subject": 1 }), "s.#.0"),
    ];
    for (config, filter) in cases {
        let alone = message_among(&config, 1, filter);
        for (alone, crowded) in alone.iter().zip(message_among(&config, 1000, filter)) {
            println!("{config}: cost {} alone, {} among 1,000", alone.cost, crowded.cost);
            assert_eq!((&crowded.rows_read, &crowded.rows_written), (&alone.rows_read, &alone.rows_written));
            // The tenant's row has a larger number.
            assert!(crowded.cost <= alone.cost + 1, "{config}: {crowded:?} against {alone:?}");
        }
    }
}

#[test]
fn a_publish_writes_one_row_for_64_matching_consumers() {
    let mut home = stream(json!({}));
    for number in 0..126 {
        consume(&mut home, number, "s.>");
    }
    let (_, meter) = measure(&mut home, |home| home.publish("s.0", ""));
    assert_eq!((meter.rows_written.get(&Kind::Pending), meter.rows_written.get(&Kind::Position)), (Some(&2), None));
    home.audit();
}

#[test]
fn a_bucket_touches_no_summary_for_a_put_and_skips_spans_for_a_watcher() {
    let mut home = stream(json!({ "max_msgs_per_subject": 1, "allow_direct": true }));
    let keys = log_messages().min(100_000);
    let key = |number| format!("s.{}.{}", number / 10, number % 10);
    fill(&mut home, (0..keys).map(key));
    let (_, meter) = measure_cold(&mut home, |home| fill(home, (0..keys / 7).map(|number| key(number * 7))));
    assert_eq!(meter.read(Kind::Summary), 0);
    assert!(meter.rows_written[&Kind::Summary] <= keys / 7 / SPAN + 1, "{meter:?}");

    let (info, meter) = measure_cold(&mut home, |home| consume(home, "key", "s.700.0"));
    assert_eq!((&info["num_pending"], &meter.rows_read), (&json!(1), &[(Kind::Subject, 1)].into()));
    let (info, meter) = measure_cold(&mut home, |home| consume(home, "keys", "s.700.*"));
    assert_eq!(info["num_pending"], 10);
    assert_short("watcher of s.700.*", &meter);
}

#[test]
fn a_publish_skips_the_maintenance_of_its_stream_only_if_that_has_no_effect() {
    let configs = [
        json!({}),
        json!({ "max_age": 500_000_000 }),
        json!({ "max_msgs": 2 }),
        json!({ "max_msgs_per_subject": 1 }),
        json!({ "retention": "interest" }),
        json!({ "republish": { "src": ">", "dest": "again.>" } }),
        json!({ "allow_rollup_hdrs": true, "duplicate_window": 200_000_000 }),
    ];
    for config in configs {
        let mut home = stream(config.clone());
        for header in ["", "", "", "Nats-Msg-Id: a", "", "Nats-Rollup: sub", "", "Nats-Rollup: all", ""] {
            home.publish_with("s.a", header, "");
            assert!(is_maintained(&mut home), "{config}, {header}");
        }
    }

    // The first summary is due at a number of messages, and each further one at the end of its span.
    let mut home = stream(json!({}));
    for count in [crate::limits::UNSUMMARIZED_MESSAGES_MAX + 1, SPAN - 2] {
        fill(&mut home, (0..count).map(|_| "s.a".to_owned()));
        assert!(is_maintained(&mut home), "{count}");
    }
}

/// Returns true if a further step of maintenance changes no row, and finds no earlier time for the next one.
fn is_maintained(home: &mut Home) -> bool {
    let (rows, wakes_at) = (home.rows.clone(), home.keeper.wakes_at());
    let stream = home.keeper.stream_for("s.a").unwrap();
    home.keeper.agenda.unsettle(stream, 0);
    home.run(None);
    home.rows == rows && home.keeper.wakes_at() >= wakes_at
}
