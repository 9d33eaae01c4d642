//! Key-value buckets: consumers of the last message of each subject, and the rows that puts read and write.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::aside::begin;
use super::*;
use crate::limits::SUBJECT_ROW_COST_BYTES;

fn watcher(filters: &[&str]) -> Value {
    json!({ "config": {
        "durable_name": "w", "deliver_policy": "last_per_subject", "filter_subjects": filters, "ack_policy": "explicit",
        "ack_wait": 3_600_000_000_000_u64,
    } })
}

fn pending(home: &mut Home) -> Value {
    home.ask("CONSUMER.INFO.B.w", &json!({}))["num_pending"].take()
}

/// Returns a home with two values for each of `keys` keys, of which none is in memory.
pub(super) fn bucket(keys: usize, history: usize) -> Home {
    let mut home = Home::new();
    home.create("B", json!({ "subjects": ["k.>"], "max_msgs_per_subject": history, "allow_direct": true }));
    for number in 0..2 * keys {
        begin(&mut home, &format!("k.{}", number % keys), &number.to_string());
    }
    home.run(None);
    home.restart();
    home
}

#[derive(Clone, Debug)]
enum Change {
    Put(u8),
    /// Deletes the oldest message.
    Trim,
    Pull(u64),
    Restart,
}

fn run(before: &[u8], changes: Vec<Change>, filters: &[&str], history: u8) {
    let mut home = Home { read_bytes: 100, ..Home::new() };
    home.create("B", json!({ "subjects": ["k.>"], "max_msgs_per_subject": history, "first_seq": 50 }));
    let subject_of = |key: u8| format!("k.{key}");
    let is_watched = |key: u8| filters == ["k.*"] || filters.contains(&subject_of(key).as_str());
    let last: BTreeMap<u8, u64> = before.iter().map(|key| (*key, home.publish(&subject_of(*key), ""))).collect();
    let mut expected: BTreeSet<u64> =
        last.into_iter().filter(|(key, _)| is_watched(*key)).map(|(_, seq)| seq).collect();

    home.is_cold = true;
    assert_eq!(home.ask("CONSUMER.CREATE.B.w", &watcher(filters))["num_pending"], expected.len());
    for change in changes.into_iter().chain([Change::Pull(999)]) {
        match change {
            Change::Put(key) => {
                let seq = home.publish(&subject_of(key), "");
                expected.extend(is_watched(key).then_some(seq));
            }
            Change::Trim => {
                let first = home.ask("STREAM.INFO.B", &json!({}))["state"]["first_seq"].take();
                home.ask("STREAM.MSG.DELETE.B", &json!({ "seq": first }));
            }
            Change::Pull(batch) => {
                for message in home.pull("B", "w", batch) {
                    let tokens: Vec<u64> = message.reply.split('.').filter_map(|token| token.parse().ok()).collect();
                    assert_eq!(Some(tokens[1]), expected.pop_first());
                    assert_eq!(tokens[4], expected.len() as u64);
                }
            }
            Change::Restart => home.restart(),
        }
        expected.retain(|seq| home.rows.contains_key(&Key::new(Kind::Message, 1, *seq, 0)));
        assert_eq!(pending(&mut home), expected.len());
    }
    assert!(expected.is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 4))]

    #[test]
    fn a_watcher_gets_the_last_values_and_then_all_changes(
        before in prop::collection::vec(0..6_u8, 0..30),
        changes in prop::collection::vec(prop_oneof![
            (0..6_u8).prop_map(Change::Put), Just(Change::Trim), (1..3_u64).prop_map(Change::Pull), Just(Change::Restart),
        ], 0..12),
        filters in prop::sample::select(vec![vec!["k.*"], vec!["k.1"], vec!["k.0", "k.2", "k.3"]]),
        history in 0..4_u8,
    ) {
        run(&before, changes, &filters, history);
    }
}

#[test]
fn a_long_scan_is_overtaken_and_stays_exact() {
    let mut home = bucket(1500, 2);
    assert_eq!(begin(&mut home, "$JS.API.CONSUMER.CREATE.B.w", &watcher(&["k.>"]).to_string()), Step::SetAside);
    begin(&mut home, "$JS.API.STREAM.MSG.DELETE.B", r#"{"seq":1}"#);
    begin(&mut home, "$JS.API.STREAM.MSG.DELETE.B", r#"{"seq":1501}"#);
    begin(&mut home, "k.1", "new");
    assert!(home.keeper.catalog.consumers.is_empty(), "the scan still runs");
    home.run(None);
    assert_eq!(pending(&mut home), 1499);
    assert_eq!(payloads(&home.pull("B", "w", 1)), ["1502"]);
}

#[test]
fn chosen_sequences_take_the_memory_of_the_tenant() {
    let mut home = bucket(500, 2);
    home.keeper.memory_bytes_max = 32 * 1024;
    assert_eq!(home.ask("CONSUMER.CREATE.B.w", &watcher(&["k.>"]))["error"]["err_code"], 10028);
    home.keeper.memory_bytes_max = 128 * 1024;
    home.ask("CONSUMER.CREATE.B.w", &watcher(&["k.>"]));
    let used = |home: &mut Home| home.ask("USAGE", &json!({}))["memory_bytes"].as_u64().unwrap();
    let before = used(&mut home);
    home.ask("STREAM.PURGE.B", &json!({}));
    assert_eq!(before - used(&mut home), 500 * 24);

    // Without history, nothing has to be chosen.
    let mut home = bucket(500, 1);
    home.keeper.memory_bytes_max = 32 * 1024;
    assert_eq!(home.ask("CONSUMER.CREATE.B.w", &watcher(&["k.>"]))["num_pending"], 500);
}

#[test]
fn no_message_is_chosen_twice_after_new_filters_or_a_restart() {
    let mut home = bucket(4, 2);
    home.ask("CONSUMER.CREATE.B.w", &watcher(&["k.0", "k.1"]));
    assert_eq!(payloads(&home.pull("B", "w", 1)), ["4"]);
    let mut config = watcher(&["k.0", "k.3"]);
    assert_eq!(home.ask("CONSUMER.CREATE.B.w", &config)["num_pending"], 1);
    assert_eq!(payloads(&home.pull("B", "w", 9)), ["7"]);

    home.ask("CONSUMER.DELETE.B.w", &json!({}));
    config["config"]["max_ack_pending_per_subject"] = 1.into();
    home.ask("CONSUMER.CREATE.B.w", &config);
    home.publish("k.0", "held");
    assert_eq!(payloads(&home.pull("B", "w", 9)), ["4", "7"]);
    home.restart();
    assert_eq!(home.ask("CONSUMER.LIST.B", &json!({}))["consumers"][0]["num_pending"], 1);
}

#[test]
fn retention_by_interest_keeps_chosen_messages() {
    let mut home = Home::new();
    home.create("B", json!({ "subjects": ["k.>"], "retention": "interest" }));
    home.ask("CONSUMER.CREATE.B.other", &json!({ "config": { "durable_name": "other", "ack_policy": "explicit" } }));
    home.publish("k.a", "old");
    home.publish("k.a", "last");
    home.ask("CONSUMER.CREATE.B.w", &watcher(&["k.>"]));
    home.ask("CONSUMER.DELETE.B.other", &json!({}));
    assert_eq!(home.count("B"), 1);
    assert_eq!(payloads(&home.pull("B", "w", 9)), ["last"]);
}

/// Stores one value for each key, with all publishes waiting. Returns the number of reads, and the cost.
fn put_all(home: &mut Home, keys: impl Iterator<Item = usize>) -> (usize, u64) {
    let put = |key| Operation {
        subject: format!("k.{key}").into(),
        headers: Bytes::new(),
        payload: Bytes::new(),
        reply: None,
        permissions: Arc::new(All),
        mqtt: None,
    };
    let operations: Vec<_> = keys.map(put).collect();
    home.run(None);
    let reads_before = home.reads;
    let mut waiting = &operations[..];
    loop {
        match home.keeper.step(waiting.first(), home.now()) {
            Step::Missing(range) => home.read_for(range, waiting),
            Step::Decided | Step::SetAside => waiting = &waiting[1..],
            Step::Worked => {}
            Step::Idle => break,
        }
    }
    let figures = (home.reads - reads_before, home.keeper.take_cost());
    home.run(None);
    home.audit();
    figures
}

#[test]
fn waiting_puts_share_their_reads_and_pay_for_their_subjects() {
    let mut home = bucket(1000, 1);
    let (reads, cost) = put_all(&mut home, 1000..1200);
    assert!(reads <= 3, "{reads} reads for new keys");
    assert!(cost > 200 * SUBJECT_ROW_COST_BYTES, "{cost}");

    home.restart();
    let (reads, _) = put_all(&mut home, (1..200).map(|number| number * 337 % 1000));
    assert!(reads <= 4, "{reads} reads for old keys");

    // A read that ends early must not make the other subjects look empty.
    home.restart();
    home.read_bytes = 30;
    put_all(&mut home, 0..200);
    assert_eq!(home.count("B"), 1200);
}

#[test]
fn a_purge_reads_the_subjects_of_a_block_together() {
    let mut home = bucket(640, 1);
    let reads_before = home.reads;
    assert_eq!(home.ask("STREAM.PURGE.B", &json!({}))["purged"], 640);
    assert!(home.reads - reads_before < 20, "{} reads", home.reads - reads_before);
}
