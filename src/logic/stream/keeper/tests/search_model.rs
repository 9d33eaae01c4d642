//! Random changes and searches in one stream with many consumers. Every answer must be the same with and without
//! summaries, and the stored counts must be those of the messages.

use std::sync::LazyLock;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::costs::fill;
use super::*;
use crate::check::UNREADABLE;
use crate::rows::{Entry, StreamRow, Summarized, decode_block};
use crate::summary::SPAN;

const STREAM: Key = Key::new(Kind::Stream, 1, 0, 0);
const FIRST: u64 = 13_000;
const LAST: u64 = 17_500;
const FILTERS: [&str; 10] =
    ["", "s.>", "s.a.1", "s.a.*", "s.*.1", "s.7.*", "s.7.1", "s.burst", "s.*.*.2", "s.e10a5abcd8a4f6b7.>"];

/// Returns the subject of a sequence. The spans take turns with few subjects, many short tokens and many long ones.
fn subject(seq: u64) -> String {
    match seq / SPAN % 3 {
        _ if seq % 700 < 130 => "s.burst".to_owned(),
        0 => format!("s.{}.{}", ["a", "7"][usize::from(seq % 2 == 1)], seq % 3),
        1 => format!("s.{}.{}", seq % 200, seq % 7),
        _ if seq % SPAN == 500 => "s.e10a5abcd8a4f6b7.1".to_owned(),
        _ => format!("s.{:x}.1.{}", seq.wrapping_mul(0x9e37_79b9_7f4a_7c15), seq % 3),
    }
}

fn config() -> Value {
    json!({ "name": "S", "subjects": ["s.>"] })
}

/// Rows of a log that was large enough for summaries, and has kept its last four spans.
static LOG: LazyLock<BTreeMap<Key, Bytes>> = LazyLock::new(|| {
    let mut home = Home::new();
    home.create("S", config());
    fill(&mut home, (1..=LAST).map(subject));
    home.ask("STREAM.PURGE.S", &json!({ "seq": FIRST }));
    assert_eq!(summaries(&home), [13, 14, 15, 16]);
    home.rows
});

fn log() -> Home {
    Home { rows: LOG.clone(), millis: 1000, read_bytes: 4000, ..Home::new() }
}

/// Returns the log as an earlier release has stored it. It is too small to get summaries.
fn log_without_summaries() -> Home {
    let mut home = log();
    home.rows.retain(|key, _| key.kind != Kind::Summary);
    let row: StreamRow = serde_json::from_slice(&home.rows[&STREAM]).unwrap();
    let row = StreamRow { summarized: Summarized::default(), ..row };
    home.rows.insert(STREAM, serde_json::to_vec(&row).unwrap().into());
    home
}

fn summaries(home: &Home) -> Vec<u64> {
    home.rows.keys().filter(|key| key.kind == Kind::Summary).map(|key| key.a).collect()
}

#[derive(Clone, Debug)]
enum Change {
    Publish(u64),
    /// Sends a request, and acknowledges the first message that it brings if `acknowledges`.
    Request {
        subject: String,
        body: Value,
        acknowledges: bool,
    },
    Last(&'static str),
    Restart,
    /// Restarts without the summary of a span, or with a damaged one.
    Lose {
        span: u64,
        is_damaged: bool,
    },
}

fn change(first: u64, last: u64) -> impl Strategy<Value = Change> {
    let filter = || prop::sample::select(&FILTERS[..]);
    let seq = move || prop_oneof![3 => first..=last, 1 => (first..=last).prop_map(|seq| (seq / SPAN * SPAN).max(1))];
    let request = |subject: &str, body| Change::Request { subject: subject.to_owned(), body, acknowledges: false };
    let name = || 0..4_u8;
    let filters = prop_oneof![4 => filter().prop_map(|one| vec![one]), 1 => Just(vec!["s.burst", "s.*.1", "s.*.*.2"])];
    let create = (name(), filters).prop_map(move |(name, mut filters)| {
        filters.retain(|filter| !filter.is_empty());
        let policy = if name == 0 { "last" } else { "all" };
        let config = json!({ "ack_policy": "explicit", "deliver_policy": policy, "filter_subjects": filters });
        let config = answers::merged(config, json!({ "durable_name": name.to_string() }));
        request(&format!("CONSUMER.CREATE.S.{name}"), json!({ "config": config }))
    });
    let pull = (name(), 1..4, any::<bool>()).prop_map(|(name, batch, acknowledges)| Change::Request {
        subject: format!("CONSUMER.MSG.NEXT.S.{name}"),
        body: json!({ "batch": batch, "no_wait": true }),
        acknowledges,
    });
    let since = (0..36_u64).prop_map(|millis| crate::clock::format_rfc3339(START_NS + millis * 1_000_000));
    prop_oneof![
        6 => (0..3 * SPAN).prop_map(Change::Publish),
        6 => create,
        5 => pull,
        4 => seq().prop_map(move |seq| request("STREAM.MSG.DELETE.S", json!({ "seq": seq }))),
        2 => (name(), seq()).prop_map(move |(name, seq)| request(&format!("CONSUMER.RESET.S.{name}"), json!({ "seq": seq, "glocal_any_policy": true }))),
        1 => name().prop_map(move |name| request(&format!("CONSUMER.DELETE.S.{name}"), json!({}))),
        2 => (prop::sample::select(&FILTERS[2..]), 0..400)
            .prop_map(move |(filter, keep)| request("STREAM.PURGE.S", json!({ "filter": filter, "keep": keep }))),
        1 => (0..1200_u64).prop_map(move |more| request("STREAM.PURGE.S", json!({ "seq": first + more }))),
        2 => (filter(), seq()).prop_map(move |(next, seq)| request("STREAM.MSG.GET.S", json!({ "next_by_subj": next, "seq": seq }))),
        1 => (filter(), since)
            .prop_map(move |(next, time)| request("STREAM.MSG.GET.S", json!({ "next_by_subj": next, "start_time": time }))),
        1 => Just(request("METRICS", json!({}))),
        3 => prop::sample::select(&FILTERS[1..]).prop_map(Change::Last),
        2 => Just(Change::Restart),
        1 => (13..17_u64, any::<bool>()).prop_map(|(span, is_damaged)| Change::Lose { span, is_damaged }),
    ]
}

/// Makes a change, and returns all that clients see of it.
fn apply(home: &mut Home, change: &Change) -> Vec<(Bytes, Bytes)> {
    let answers = match change {
        Change::Publish(seq) => home.send(&subject(*seq), "", ""),
        Change::Request { subject, body, acknowledges } => {
            let answers = home.send(&format!("$JS.API.{subject}"), "", &body.to_string());
            if let Some(first) = answers.first().filter(|first| *acknowledges && !first.reply.is_empty()) {
                assert!(home.ack(first, ""));
            }
            answers
        }
        Change::Last(filter) => {
            let filters = [RawFilter::parse(filter.as_bytes()).unwrap()];
            let blocks = home.rows.range(Key::new(Kind::Index, 0, 0, 0)..Key::new(Kind::Subject, 0, 0, 0)).rev();
            let mut entries = blocks.flat_map(|(_, value)| decode_block(value).unwrap().into_iter().rev());
            let last = entries.find(|entry: &Entry| catalog::matches(&filters, &entry.subject)).map(|entry| entry.seq);
            let answer = home.ask("STREAM.MSG.GET.S", &json!({ "last_by_subj": filter }));
            assert_eq!(answer["message"]["seq"].as_u64(), last, "{filter}");
            Vec::new()
        }
        Change::Restart => {
            home.restart();
            Vec::new()
        }
        Change::Lose { span, is_damaged } => {
            let key = Key::new(Kind::Summary, 1, *span, 0);
            if home.rows.remove(&key).is_some() && *is_damaged {
                home.rows.insert(key, Bytes::from_static(UNREADABLE));
            }
            home.restart();
            Vec::new()
        }
    };
    answers.into_iter().map(|answer| (answer.reply.into(), answer.payload)).collect()
}

fn compare(changes: &[Change], per_subject: bool) {
    let mut homes = [log(), log_without_summaries()];
    if per_subject {
        let limited = answers::merged(config(), json!({ "max_msgs_per_subject": 300 }));
        homes.iter_mut().for_each(|home| _ = home.ask("STREAM.UPDATE.S", &limited));
    }
    for change in changes {
        let [with, without] = homes.each_mut().map(|home| apply(home, change));
        assert_eq!(with, without, "{change:?}");
    }
    let [home, plain] = &mut homes;
    assert_eq!(summaries(plain), [0; 0]);
    home.audit();
    home.ask("STREAM.DELETE.S", &json!({}));
    assert_eq!(home.rows.len(), 1, "only the row of the tenant stays");
}

/// Changes a small stream. Its rows are recounted after each step. The numbers of its consumers lie in two blocks.
fn recount(changes: &[Change], retention: &str) {
    let mut home = Home { is_cold: true, ..Home::new() };
    home.create("S", answers::merged(config(), json!({ "retention": retention })));
    home.keeper.catalog.tenant.number = 61;
    for change in changes {
        apply(&mut home, change);
    }
}

/// Returns a runner for a part of the usual number of cases. With `proptest!`, `PROPTEST_CASES` would replace the
/// number.
fn runner(divisor: u32) -> TestRunner {
    let usual = ProptestConfig::default();
    TestRunner::new(ProptestConfig { cases: usual.cases.div_ceil(divisor), source_file: Some(file!()), ..usual })
}

#[test]
fn summaries_change_no_answer() {
    let cases = (prop::collection::vec(change(FIRST, LAST), 30..60), prop::bool::weighted(0.25));
    let result = runner(96).run(&cases, |(changes, per_subject)| {
        compare(&changes, per_subject);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn pending_messages_are_those_of_a_recount() {
    let retentions = prop::sample::select(&["limits", "interest", "workqueue"][..]);
    let result = runner(16).run(&(prop::collection::vec(change(1, 8), 20..60), retentions), |(changes, retention)| {
        recount(&changes, retention);
        Ok(())
    });
    result.unwrap();
}

fn pending(home: &mut Home, name: &str, filter: &str) -> Value {
    let config = json!({ "durable_name": name, "ack_policy": "explicit", "filter_subject": filter });
    home.ask(&format!("CONSUMER.CREATE.S.{name}"), &json!({ "config": config }))["num_pending"].clone()
}

#[test]
fn a_search_writes_a_missing_or_damaged_summary_again_unless_the_disk_is_full() {
    let key = Key::new(Kind::Summary, 1, 14, 0);
    let expected = pending(&mut log(), "c", "s.burst");
    for (harm, is_reported) in damage::HARMS.into_iter().zip([true, true, false]) {
        let mut home = log();
        harm(&mut home, key);
        let harmed = home.rows.get(&key).cloned();
        home.keeper.is_full = true;
        assert_eq!(home.ask("STREAM.MSG.GET.S", &json!({ "last_by_subj": "s.none" }))["error"]["code"], 404);
        assert_eq!(home.rows.get(&key), harmed.as_ref());
        assert_eq!(home.keeper.output.damaged.contains(&key), is_reported);
        home.keeper.is_full = false;
        assert_eq!(pending(&mut home, "c", "s.burst"), expected);
        assert_eq!(home.rows[&key], LOG[&key]);
    }
}

#[test]
fn a_deletion_needs_no_sound_summary() {
    let key = Key::new(Kind::Summary, 1, 14, 0);
    let expected = pending(&mut log(), "c", "s.>").as_u64().unwrap() - 1;
    for harm in damage::HARMS {
        let mut home = log();
        harm(&mut home, key);
        assert_eq!(home.ask("STREAM.MSG.DELETE.S", &json!({ "seq": 14 * SPAN + 5 }))["success"], true);
        assert_eq!(pending(&mut home, "c", "s.>"), expected);
    }
}

#[test]
fn counts_that_a_limit_for_subjects_has_outdated_stay_unused_without_the_limit() {
    let mut home = log();
    // The last span loses two messages of its burst, and so keeps its summary.
    let limited = answers::merged(config(), json!({ "max_msgs_per_subject": 129 }));
    home.ask("STREAM.UPDATE.S", &limited);
    home.ask("STREAM.UPDATE.S", &config());
    home.restart();
    assert!(summaries(&home).contains(&16));
    assert_eq!(pending(&mut home, "c", "s.>"), home.count("S"));
}

#[test]
fn consumers_of_an_earlier_release_continue_from_their_position_rows() {
    let mut home = Home::new();
    home.create("S", config());
    fill(&mut home, ["s.a", "s.b", "s.b"].map(String::from).into_iter());
    assert_eq!([pending(&mut home, "a", "s.a"), pending(&mut home, "b", "s.b")], [1, 2]);
    home.rows.retain(|key, _| key.kind != Kind::Pending);
    home.restart();
    home.publish("s.a", "");
    home.restart();
    assert_eq!([home.pull("S", "a", 9).len(), home.pull("S", "b", 9).len()], [2, 2]);
}

#[test]
fn an_open_message_outside_a_new_filter_is_kept_and_closed_like_any_other() {
    for restarts in [false, true] {
        let mut home = Home { is_cold: true, ..Home::new() };
        home.create("S", answers::merged(config(), json!({ "retention": "interest" })));
        pending(&mut home, "changed", "s.a");
        pending(&mut home, "other", "s.a");
        home.publish("s.a", "");
        home.pull("S", "changed", 1);
        pending(&mut home, "changed", "s.b");
        if restarts {
            home.restart();
        }
        let message = home.pull("S", "other", 1).remove(0);
        assert!(home.ack(&message, ""));
        assert_eq!(home.count("S"), 1);
        home.ask("STREAM.MSG.DELETE.S", &json!({ "seq": 1 }));
        assert_eq!(home.ask("CONSUMER.INFO.S.changed", &json!({}))["num_ack_pending"], 0);
        assert_eq!(home.keeper.catalog.routes.heirs(StreamId(1), 0).count(), 0);
    }
}
