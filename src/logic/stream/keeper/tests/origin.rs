//! The origin's end of a copy.

use std::sync::atomic::Ordering;

use glocal_core::jetstream::ErrorKind;
use glocal_core::limits::{REPLICATION_LEASE_MS, REPLICATION_WINDOW_BYTES_MAX};
use glocal_core::name::SiteName;

use super::copier::{Copier, Store};
use super::*;
use crate::limits::{COPY_BATCH_BYTES, COPY_IDLE_MS, RESUMPTIONS_MAX};
use crate::protocol::{Assembly, Mode, Reply, RequestPurpose, Restart, Start};

/// Returns a site with the stream `S` on `s.>`. It checks its rows after each step.
fn site(mut config: Value) -> Home {
    let mut home = Home { is_cold: true, ..Home::new() };
    restart(&mut home);
    config["subjects"] = json!(["s.>"]);
    home.create("S", config);
    home
}

fn restart(home: &mut Home) {
    home.restart();
    home.millis += 1;
    home.keeper.sites.own = SiteName::parse("plant").ok();
}

fn restore(home: &mut Home, backup: &BTreeMap<Key, Bytes>) {
    home.rows.clone_from(backup);
    restart(home);
}

/// Publishes each word to `s.<its first letter>`. Returns the batches that leave meanwhile.
fn publish(home: &mut Home, words: &str) -> Vec<Answer> {
    let mut answers: Vec<_> =
        words.split(' ').flat_map(|word| home.send(&format!("s.{}", &word[..1]), "", word)).collect();
    answers.extend(home.pass(10));
    answers.retain(|answer| answer.is_delivery);
    answers
}

fn consumers(home: &mut Home) -> Vec<Value> {
    home.ask("CONSUMER.LIST.S", &json!({}))["consumers"].as_array().unwrap().clone()
}

#[test]
fn a_message_is_deleted_only_after_its_copy_has_confirmed_it() {
    for (retention, left) in [("workqueue", 1), ("interest", 0), ("limits", 4)] {
        let mut home = site(json!({ "retention": retention }));
        publish(&mut home, "a1 b1 a2");
        assert_eq!(home.count("S"), 3, "{retention}: the first copy may still come");
        let mut copier = Copier::new(Mode::Source, &["s.a"]);
        let lost = copier.ask(&mut home);
        assert_eq!(lost.len(), 1);

        let first = copier.ask(&mut home);
        copier.take(&first);
        copier.take(&publish(&mut home, "a3"));
        assert_eq!((copier.text().as_str(), copier.lag), ("a1 a2 a3", 0));
        assert_eq!(home.count("S"), 3 + left.min(1), "{retention}");
        copier.confirm(&mut home);
        assert_eq!((home.count("S"), copier.missed), (left, 0), "{retention}");
    }
}

#[test]
fn a_work_queue_names_the_consumer_in_the_way_of_a_copy_and_keeps_its_schedules() {
    let mut home = site(json!({ "retention": "workqueue", "allow_msg_schedules": true }));
    home.ask(
        "CONSUMER.CREATE.S.workers",
        &json!({ "config": { "durable_name": "workers", "ack_policy": "explicit" } }),
    );
    let mut copier = Copier::new(Mode::Source, &[]);
    copier.catch_up(&mut home);
    let refusal = copier.refusal.take().unwrap();
    assert!(refusal.is(ErrorKind::QueueNotUnique) && refusal.description.contains("has 'workers':"), "{refusal}");
    home.ask("CONSUMER.DELETE.S.workers", &json!({}));

    home.publish_with("s.later", "Nats-Schedule: @every 60s\r\nNats-Schedule-Target: s.a", "tick");
    publish(&mut home, "a");
    copier.catch_up(&mut home);
    assert_eq!((copier.text().as_str(), home.count("S")), ("a", 1));
    home.pass(60_000);
    copier.catch_up(&mut home);
    assert_eq!((copier.text().as_str(), home.count("S"), copier.missed), ("a tick", 1, 0));
}

#[test]
fn a_source_neither_gets_nor_misses_a_schedule_wherever_that_is_when_it_runs() {
    for (retention, allow_msg_ttl) in [("workqueue", false), ("interest", true), ("limits", true)] {
        let mut home =
            site(json!({ "retention": retention, "allow_msg_schedules": true, "allow_msg_ttl": allow_msg_ttl }));
        let mut copier = Copier::new(Mode::Source, &[]);
        copier.catch_up(&mut home);
        let mut expected = Vec::new();
        for stage in ["confirmed", "stored", "lost", "unsent"] {
            if stage == "unsent" {
                restart(&mut home);
            }
            let at = crate::clock::format_rfc3339(home.now().unix_ns + 1_000_000_000);
            let headers = format!("NATS/1.0\r\nNats-Schedule: @at {at}\r\nNats-Schedule-Target: s.a\r\n\r\n");
            let mut answers = publish(&mut home, "before");
            answers.extend(home.send("s.later", headers, stage).into_iter().filter(|answer| answer.is_delivery));
            answers.extend(publish(&mut home, "after"));
            if stage != "lost" {
                copier.take(&answers);
            }
            if stage == "confirmed" {
                copier.confirm(&mut home);
            }
            home.pass(2000);
            copier.catch_up(&mut home);
            expected.extend(["before", "after", stage]);
            assert_eq!((copier.text(), copier.missed, copier.lag), (expected.join(" "), 0, 0), "{retention}");
        }

        // The schedules have not spoilt the count.
        publish(&mut home, "deleted");
        home.ask("STREAM.PURGE.S", &json!({ "filter": "s.d" }));
        copier.catch_up(&mut home);
        assert_eq!(copier.missed, 1, "{retention}");
    }
}

#[test]
fn messages_that_were_deleted_before_the_first_request_are_missed_only_from_a_start_sequence_on() {
    let mut home = site(json!({ "max_msgs": 2 }));
    publish(&mut home, "a b c d e");
    for (copy, start, missed) in [(0, Start::First, 0), (1, Start::Sequence(2), 2), (2, Start::Sequence(4), 0)] {
        let mut copier = Copier::new(Mode::Source, &[]);
        (copier.request.copy, copier.request.start) = (copy, start);
        copier.ask(&mut home);
        copier.catch_up(&mut home);
        assert_eq!((copier.text().as_str(), copier.missed), ("d e", missed), "{start:?}");
    }
}

#[test]
fn a_copy_that_is_restored_to_its_beginning_misses_what_an_earlier_consumer_has_sent() {
    let mut home = site(json!({ "retention": "interest" }));
    publish(&mut home, "a b");
    let backup = home.rows.clone();
    let mut restored = Copier::new(Mode::Source, &[]);
    let mut copier = restored.clone();
    copier.catch_up(&mut home);
    restore(&mut home, &backup);
    copier.catch_up(&mut home);
    restored.request.number += 100;
    restored.catch_up(&mut home);
    assert_eq!((home.count("S"), restored.text().as_str(), restored.missed), (0, "", 2));
}

#[test]
fn a_missed_message_stays_missed_when_a_restore_brings_it_back() {
    let mut home = site(json!({ "max_msgs": 2 }));
    let mut copier = Copier::new(Mode::Source, &[]);
    copier.catch_up(&mut home);
    publish(&mut home, "a b");
    let backup = home.rows.clone();
    publish(&mut home, "c d");
    copier.catch_up(&mut home);
    restore(&mut home, &backup);
    copier.catch_up(&mut home);
    assert_eq!((copier.text().as_str(), copier.missed, &*copier.restarts), ("c d", 2, &[Restart::Restored][..]));
}

#[test]
fn idle_copies_get_their_answers_together_and_their_runs_count_as_memory() {
    let mut home = site(json!({}));
    let mut copiers = [0, 1, 2].map(|copy| {
        let mut copier = Copier::new(Mode::Source, &[]);
        copier.request.copy = copy;
        copier.catch_up(&mut home);
        home.pass(700);
        copier
    });
    let counts: Vec<_> = (0..COPY_IDLE_MS / 10).map(|_| home.pass(10).len()).filter(|count| *count > 0).collect();
    assert_eq!(counts, [3]);

    let before = home.keeper.reserved_bytes();
    copiers[0].request.renamed = (0..100).map(|number| format!("{number:0>100}")).collect();
    copiers[0].confirm(&mut home);
    assert!(home.keeper.reserved_bytes() > before + 10_000);
}

#[test]
fn a_restored_origin_repeats_but_never_skips_and_a_start_does_neither() {
    let mut home = site(json!({}));
    let mut source = Copier::new(Mode::Source, &[]);
    let mut mirror = Copier::new(Mode::Mirror, &[]);
    mirror.request.copy = 1;
    publish(&mut home, "a b");
    let backup = home.rows.clone();
    restart(&mut home);
    publish(&mut home, "c d");
    // The origin never hears that these batches have arrived, and then forgets their life.
    for copier in [&mut source, &mut mirror] {
        let answers = copier.ask(&mut home);
        copier.take(&answers);
    }
    for _ in 0..2 * RESUMPTIONS_MAX {
        restart(&mut home);
        publish(&mut home, "x");
        source.ask(&mut home);
    }
    let mut patient = source.clone();
    patient.catch_up(&mut home);
    assert_eq!((patient.messages.len(), patient.restarts.len()), (4 + 2 * RESUMPTIONS_MAX, 0));

    // The restored origin has stored more than it has lost.
    restore(&mut home, &backup);
    publish(&mut home, "e f g");
    let old_source = source.clone();
    source.catch_up(&mut home);
    mirror.catch_up(&mut home);
    assert_eq!((source.text().as_str(), &*source.restarts), ("a b c d e f g", &[Restart::Restored][..]));
    assert_eq!((mirror.text().as_str(), &*mirror.restarts), ("a b e f g", &[Restart::Restored][..]));
    // The copy is restored, too, to a life that its origin has never had.
    source = old_source;
    source.catch_up(&mut home);
    assert_eq!((source.text().as_str(), source.missed), ("a b c d e f g", 0));

    home.ask("STREAM.DELETE.S", &json!({}));
    source.catch_up(&mut home);
    let refusal = source.refusal.clone().unwrap();
    assert!(refusal.is(ErrorKind::StreamNotFound) && refusal.description.contains("'S' does not exist at 'plant'"));
    home.create("S", json!({ "subjects": ["s.>"] }));
    publish(&mut home, "h");
    source.catch_up(&mut home);
    assert_eq!((source.text().as_str(), source.restarts[1]), ("a b c d e f g h", Restart::Replaced));
}

#[test]
fn each_matching_message_is_copied_or_missed_once() {
    let mut home = site(json!({ "max_msgs": 3 }));
    let mut copier = Copier::new(Mode::Source, &["s.a"]);
    publish(&mut home, "a0 b b b");
    copier.catch_up(&mut home);
    let backup = copier.clone();
    // The first message arrives without a confirmation, and the next two are lost on their way. All three are deleted.
    copier.take(&publish(&mut home, "a1"));
    publish(&mut home, "a2 a3 b b a4 b");
    restart(&mut home);
    copier.catch_up(&mut home);
    assert_eq!((copier.text().as_str(), copier.missed), ("a1 a4", 2));

    publish(&mut home, "a5");
    home.ask("STREAM.PURGE.S", &json!({}));
    publish(&mut home, "a6");
    copier.catch_up(&mut home);
    assert_eq!((copier.text().as_str(), copier.missed), ("a1 a4 a6", 3));
    copier = backup;
    copier.catch_up(&mut home);
    assert_eq!((copier.text().as_str(), copier.missed, copier.restarts.len()), ("a6", 5, 0));

    // Without its consumer, the origin knows only the gap.
    let name = consumers(&mut home)[0]["name"].as_str().unwrap().to_owned();
    assert_eq!(home.ask(&format!("CONSUMER.DELETE.S.{name}"), &json!({}))["success"], true);
    publish(&mut home, "a7 a8 b b");
    copier.catch_up(&mut home);
    assert_eq!((copier.text().as_str(), copier.missed, copier.restarts.len()), ("a6 a8", 5, 0));
    assert_eq!(copier.maybe_missed, 1);
}

#[test]
fn a_copy_begins_at_its_start_which_may_lie_ahead() {
    let mut home = site(json!({}));
    publish(&mut home, "a b");
    let ns = home.now().unix_ns;
    publish(&mut home, "c");
    let starts = [(Start::Sequence(2), "b c d e"), (Start::Time(ns), "c d e"), (Start::Sequence(5), "e")];
    let mut copiers = starts.map(|_| Copier::new(Mode::Source, &[]));
    for (index, copier) in copiers.iter_mut().enumerate() {
        copier.request.copy = index as u64;
        copier.request.start = starts[index].0;
        copier.catch_up(&mut home);
    }
    restart(&mut home);
    publish(&mut home, "d e");
    for (copier, (_, text)) in copiers.iter_mut().zip(starts) {
        copier.catch_up(&mut home);
        assert_eq!((copier.text().as_str(), copier.missed, copier.restarts.len()), (text, 0, 0));
    }
}

#[test]
fn the_mirror_of_a_bucket_ends_with_the_messages_of_its_origin() {
    let mut home = Home { is_cold: false, ..site(json!({ "max_msgs_per_subject": 1 })) };
    let mut mirror = Copier::new(Mode::Bucket, &[]);
    for key in 0..200 {
        home.publish(&format!("s.{key}"), "old");
    }
    mirror.catch_up(&mut home);
    let backup = home.rows.clone();
    // These are more ranges than the consumer can note.
    for key in (0..200).step_by(2) {
        home.publish(&format!("s.{key}"), "new");
    }
    home.ask("STREAM.PURGE.S", &json!({ "filter": "s.0" }));
    restart(&mut home);
    // The first run loses its report.
    let answers = mirror.ask(&mut home);
    mirror.take(&answers[..1]);
    assert_eq!(mirror.messages.len(), 299, "no value vanishes before its successor has come");
    mirror.catch_up(&mut home);
    assert!(mirror.messages.iter().map(|(seq, _)| *seq).eq((2..=200).step_by(2).chain(202..=300)));
    home.ask("STREAM.PURGE.S", &json!({}));
    mirror.catch_up(&mut home);
    assert_eq!((mirror.messages.len(), mirror.missed, mirror.restarts.len()), (0, 0, 0));

    // A restore can bring deleted messages back, and lose none.
    restore(&mut home, &backup);
    mirror.catch_up(&mut home);
    home.ask("STREAM.MSG.DELETE.S", &json!({ "seq": 7 }));
    mirror.catch_up(&mut home);
    assert_eq!(mirror.messages.len(), 199);
    restore(&mut home, &backup);
    mirror.catch_up(&mut home);
    assert_eq!((mirror.messages.len(), &*mirror.restarts), (200, &[Restart::Restored, Restart::Deletions][..]));
}

#[test]
fn the_mirror_of_a_bucket_gets_a_message_that_it_has_passed_over_when_a_restore_brings_it_back() {
    let mut home = site(json!({}));
    let mut mirror = Copier::new(Mode::Bucket, &[]);
    mirror.catch_up(&mut home);
    publish(&mut home, "a b c");
    let backup = home.rows.clone();
    home.ask("STREAM.MSG.DELETE.S", &json!({ "seq": 1 }));
    let answers = mirror.ask(&mut home);
    mirror.take(&answers[..1]);
    assert_eq!(mirror.text(), "b c");

    restore(&mut home, &backup);
    home.ask("STREAM.MSG.DELETE.S", &json!({ "seq": 2 }));
    mirror.catch_up(&mut home);
    assert_eq!((mirror.text().as_str(), &*mirror.restarts), ("a c", &[Restart::Deletions][..]));

    // Starts and deletions during a cut are no restore.
    for seq in (4..).take(2 * RESUMPTIONS_MAX) {
        restart(&mut home);
        publish(&mut home, "x");
        home.ask("STREAM.MSG.DELETE.S", &json!({ "seq": seq }));
    }
    mirror.catch_up(&mut home);
    assert_eq!((mirror.text().as_str(), mirror.restarts.len()), ("a c", 1));
}

#[test]
fn a_backlog_leaves_within_a_window_and_in_short_steps() {
    let mut home = Home { is_cold: false, ..site(json!({ "retention": "workqueue" })) };
    for _ in 0..2000 {
        home.publish("s.a", &"x".repeat(4000));
    }
    home.largest_step = 0;
    let mut copier = Copier::new(Mode::Source, &[]);
    let mut answers = copier.ask(&mut home);
    let mut sizes = Vec::new();
    while copier.take(&answers) > 0 {
        assert!(answers.iter().all(|answer| answer.payload.len() <= COPY_BATCH_BYTES + 256));
        sizes.push(answers.iter().map(|answer| answer.payload.len()).sum::<usize>());
        answers = copier.confirm(&mut home);
        answers.extend(home.pass(40));
    }
    let largest = *sizes.iter().max().unwrap();
    assert!(
        sizes[0] <= 3 * COPY_BATCH_BYTES && largest.abs_diff(REPLICATION_WINDOW_BYTES_MAX) <= COPY_BATCH_BYTES,
        "{sizes:?}"
    );
    assert_eq!((copier.messages.len(), home.count("S")), (2000, 0));
    assert!(home.largest_step < 32 * 1024, "{}", home.largest_step);

    // A message that fills a payload travels in parts, and waits for a congested broker.
    home.keeper.set_congested(BrokerIndex(3), true);
    assert!(publish(&mut home, &"y".repeat(1 << 20)).is_empty());
    home.keeper.set_congested(BrokerIndex(3), false);
    let parts = home.pass(10);
    assert!(parts.len() > 1 && parts.iter().all(|part| part.payload.len() <= 1 << 20) && copier.take(&parts) == 1);
}

#[test]
fn an_idle_copy_gets_signs_of_life_and_writes_nothing() {
    let mut home = site(json!({}));
    let mut copier = Copier::new(Mode::Source, &[]);
    publish(&mut home, "a");
    copier.catch_up(&mut home);
    let position = copier.request.position.clone();
    home.meter = Meter::default();
    for _ in 0..3 {
        assert_eq!(copier.take(&home.pass(COPY_IDLE_MS)), 1);
        assert!(copier.confirm(&mut home).is_empty());
    }
    assert_eq!(copier.take(&home.pass(REPLICATION_LEASE_MS)), 1, "each request has one answer");
    restart(&mut home);
    copier.catch_up(&mut home);
    assert!(home.meter.rows_written.is_empty() && copier.request.position == position, "{:?}", home.meter);

    // A message whose commit fails is not sent, and the copy is told to ask again.
    home.is_cold = false;
    home.fails = Some(false);
    let answers = publish(&mut home, "b");
    assert!(answers.len() == 1 && matches!(Assembly::default().take(&answers[0].payload), Reply::Unreadable));
}

#[test]
fn only_a_store_may_copy_and_only_while_the_creator_may() {
    let mut home = site(json!({}));
    let is_refused = |copier: &Copier| copier.refusal.as_ref().is_some_and(|error| error.is(ErrorKind::NotPermitted));
    let mut client = Copier { permissions: Arc::new(All), ..Copier::new(Mode::Source, &[]) };
    let mut unverified_client = Copier::new(Mode::Source, &[]);
    unverified_client.request.creator = "hq/gone".into();
    for copier in [&mut client, &mut unverified_client] {
        copier.catch_up(&mut home);
        assert!(is_refused(copier) && consumers(&mut home).is_empty());
    }

    for denied in ["s.>", "s.a", "$JS.ACK.S.", "$JS.plant.API.CONSUMER.CREATE.S."] {
        let store = Store { denied, ..Store::default() };
        let mut copier = Copier { permissions: Arc::new(store.clone()), ..Copier::new(Mode::Source, &[]) };
        copier.catch_up(&mut home);
        let before = copier.messages.len();
        store.is_denying.store(true, Ordering::Relaxed);
        copier.take(&publish(&mut home, "a"));
        assert!(is_refused(&copier) && copier.messages.len() == before, "{denied}: while the request waits");
        copier.catch_up(&mut home);
        assert!(is_refused(&copier) && copier.messages.len() == before, "{denied}");
    }
}

#[test]
fn clients_can_see_and_delete_the_consumer_of_a_copy_but_not_use_it() {
    let mut home =
        site(json!({ "retention": "workqueue", "consumer_limits": { "inactive_threshold": 1_000_000_000 } }));
    home.keeper.quota.consumers = 1;
    let mut copier = Copier::new(Mode::Source, &["s.a"]);
    copier.catch_up(&mut home);
    publish(&mut home, "a");
    home.pass(2 * REPLICATION_LEASE_MS);
    let info = consumers(&mut home).remove(0);
    assert_eq!((&info["num_pending"], &info["config"]["metadata"]["glocal.copy"]), (&json!(1), &json!("ALL@hq")));
    let name = info["name"].as_str().unwrap();
    assert!(home.pull("S", name, 1).is_empty());
    home.send(&format!("$JS.ACK.S.{name}.1.1.1.1.0"), "", "+ACK");
    let update = json!({ "config": { "durable_name": name, "ack_policy": "explicit" } });
    for (action, body) in [("PAUSE", json!({})), ("RESET", json!({ "seq": 2 })), ("CREATE", update)] {
        assert_eq!(home.ask(&format!("CONSUMER.{action}.S.{name}"), &body)["error"]["err_code"], 10012, "{action}");
    }
    assert_eq!(home.count("S"), 1);

    let mut second = Copier::new(Mode::Source, &["s.b"]);
    second.request.copy = 1;
    second.catch_up(&mut home);
    assert!(second.refusal.take().unwrap().is(ErrorKind::TooManyConsumers));
    // The stream that copies was made again, so its old consumer goes.
    second.request.created_ns = 1;
    second.catch_up(&mut home);
    assert!(second.refusal.is_none() && consumers(&mut home)[0]["name"] != name);
    second.request.purpose = RequestPurpose::End;
    assert!(second.confirm(&mut home).is_empty() && consumers(&mut home).is_empty());
}

#[test]
fn a_site_names_itself_and_takes_only_its_own_acknowledgements() {
    let mut home = site(json!({}));
    assert_eq!(home.publish_with("s.a", "", "job")["domain"], "plant");
    assert_eq!(home.ask("INFO", &json!({}))["domain"], "plant");
    for (name, policy) in [("w", "explicit"), ("r", "none")] {
        let config = json!({ "config": { "durable_name": name, "ack_policy": policy } });
        home.ask(&format!("CONSUMER.CREATE.S.{name}"), &config);
    }
    assert!(home.pull("S", "r", 1)[0].reply.starts_with("$JS.ACK.S.r.1.1."));
    let reply = home.pull("S", "w", 1).remove(0).reply;
    assert!(reply.starts_with("$JS.ACK.plant._.S.w.1.1."), "{reply}");
    for other in [reply.replace("plant._.", ""), reply.replace("plant", "mill")] {
        assert_eq!(home.publish_with("s.b", &format!("Glocal-Acks: {other}"), "")["error"]["code"], 400, "{other}");
    }
    assert_eq!(home.publish_with("s.b", &format!("Glocal-Acks: {reply}"), "")["seq"], 2);
    assert_eq!(home.ask("CONSUMER.INFO.S.w", &json!({}))["num_ack_pending"], 0);

    home.keeper.sites.all.extend(home.keeper.sites.own.clone());
    assert!(home.send("$KV.none.k", "", "")[0].headers.starts_with(b"NATS/1.0 503"));
    let answer: Value = serde_json::from_slice(&home.send("$JS.mill.API.INFO", "", "")[0].payload).unwrap();
    assert_eq!(answer["error"]["err_code"], ErrorKind::UnknownSite.number());

    home.keeper.sites.own = None;
    assert_eq!(home.ask("INFO", &json!({}))["domain"], "home");
    home.keeper.sites.all.clear();
    assert_eq!(home.ask("INFO", &json!({})).get("domain"), None);
}
