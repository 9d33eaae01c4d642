//! Acknowledgements: late ones, fences, the policy `all`, and their forms.

use std::collections::VecDeque;

use super::queues::{info, queue};
use super::*;

const LEASE_NS: u64 = 500_000_000;
const FENCE: &str = "NATS/1.0\r\nGlocal-Tell: stale\r\n\r\n";

/// Returns the first and the second delivery of a new job.
fn deliver_twice(home: &mut Home) -> [Answer; 2] {
    home.publish("q", "job");
    let first = home.pull("Q", "w", 1).remove(0);
    home.pass(500);
    [first, home.pull("Q", "w", 1).remove(0)]
}

fn log_with_policy_all() -> Home {
    let mut home = Home { is_cold: true, ..Home::new() };
    home.create("Q", json!({ "subjects": ["q"] }));
    let config = json!({ "durable_name": "w", "ack_policy": "all", "ack_wait": LEASE_NS });
    home.ask("CONSUMER.CREATE.Q.w", &json!({ "config": config }));
    for _ in 0..5 {
        home.publish("q", "");
    }
    home
}

#[test]
fn a_worker_that_prefetches_runs_each_job_once() {
    let mut home =
        queue(json!({ "ack_wait": LEASE_NS, "max_deliver": 3, "metadata": { "glocal.dead_letter": "dead" } }));
    for _ in 0..60 {
        home.publish("q", "");
    }
    let mut buffer = VecDeque::from(home.send("$JS.API.CONSUMER.MSG.NEXT.Q.w", "", "500"));
    for _ in 0..60 {
        buffer.extend(home.pass(50));
        assert!(home.ack(&buffer.pop_front().unwrap(), ""));
    }
    assert_eq!([home.count("Q"), home.count("DEAD")], [0, 0]);
    assert!(buffer.iter().all(|repeated| home.ack(repeated, "")), "the worker waits for no timeout");
    assert_eq!(home.ask("USAGE", &json!({}))["acknowledged"], 60);
}

#[test]
fn a_last_lease_ends_one_lease_after_the_last_late_acknowledgement() {
    let mut home = queue(json!({ "ack_wait": LEASE_NS, "max_deliver": 2 }));
    home.publish("q", "slow");
    home.publish("q", "failed");
    let first = home.pull("Q", "w", 2);
    home.pass(500);
    home.pull("Q", "w", 2);
    home.pass(400);
    assert!(home.ack(&first[0], ""));
    home.pass(499);
    assert!(info(&mut home)["num_dead"].is_null());
    home.pass(1);
    assert_eq!(info(&mut home)["num_dead"], 1);
    assert!(home.ack(&first[1], ""), "a dead message in its stream is finished");
    assert_eq!(home.count("Q"), 0);
}

#[test]
fn an_earlier_delivery_can_only_finish_its_message_and_only_without_a_fence() {
    let mut home = queue(json!({ "ack_wait": LEASE_NS }));
    let [first, second] = deliver_twice(&mut home);
    for word in ["-NAK", "+WPI", "+TERM"] {
        assert!(home.send(&first.reply, "", word).is_empty(), "{word}");
    }
    assert!(home.send(&first.reply, FENCE, "")[0].headers.starts_with(b"NATS/1.0 409"));
    assert!(home.pull("Q", "w", 1).is_empty() && home.count("Q") == 1);
    home.publish("q", "next");
    assert_eq!(payloads(&home.send(&first.reply, "", "+NXT")), ["next"]);
    assert_eq!(home.count("Q"), 1);
    assert!(is_confirmation(&home.send(&second.reply, FENCE, "")[0]), "the latest delivery is not stale");

    let mut ordered = queue(json!({ "ack_wait": LEASE_NS, "max_ack_pending_per_subject": 1 }));
    let [first, _] = deliver_twice(&mut ordered);
    assert!(!ordered.ack(&first, ""));
}

#[test]
fn a_delivery_from_another_life_of_its_consumer_finishes_nothing() {
    let config = json!({ "config": { "durable_name": "w", "ack_policy": "explicit", "ack_wait": LEASE_NS } });
    for change in ["seek", "restart", "new stream"] {
        let mut home = queue(config["config"].clone());
        let [first, _] = deliver_twice(&mut home);
        match change {
            "seek" => drop(home.ask("CONSUMER.RESET.Q.w", &json!({ "seq": 1 }))),
            "restart" => home.restart(),
            _ => {
                home.ask("STREAM.DELETE.Q", &json!({}));
                home.create("Q", json!({ "subjects": ["q"], "retention": "workqueue" }));
                home.ask("CONSUMER.CREATE.Q.w", &config);
                home.publish("q", "another job");
            }
        }
        home.pull("Q", "w", 1);
        assert!(!home.ack(&first, ""), "{change}");
        assert!(home.send(&format!("$JS.ACK.Q.w.1.1.{}.0.0", u64::MAX), "", "").is_empty(), "not issued yet");
        assert_eq!(home.count("Q"), 1, "{change}");
    }
}

#[test]
fn the_policy_all_finishes_lower_sequences_only() {
    let mut home = log_with_policy_all();
    let first = home.pull("Q", "w", 5);
    home.pass(500);
    let again = home.pull("Q", "w", 1);
    assert!(home.ack(&again[0], ""));
    assert_eq!(info(&mut home)["num_ack_pending"], 4);
    home.pull("Q", "w", 4);
    home.ask("STREAM.MSG.DELETE.Q", &json!({ "seq": 4 }));
    assert!(home.ack(&first[3], ""), "it is late, and its own message is gone");
    assert_eq!(info(&mut home)["num_ack_pending"], 1);
}

#[test]
fn a_fenced_acknowledgement_of_all_leaves_messages_that_were_delivered_again() {
    let mut home = log_with_policy_all();
    let first = home.pull("Q", "w", 3);
    home.ack(&first[0], "-NAK");
    home.pull("Q", "w", 1);
    assert!(is_confirmation(&home.send(&first[2].reply, FENCE, "")[0]));
    assert_eq!(info(&mut home)["num_ack_pending"], 1);
}

#[test]
fn every_answer_for_an_expired_message_is_confirmed() {
    let mut home = queue(json!({}));
    let config = json!({ "name": "Q", "subjects": ["q"], "retention": "workqueue", "max_age": LEASE_NS });
    home.ask("STREAM.UPDATE.Q", &config);
    home.publish("q", "job");
    let job = home.pull("Q", "w", 1).remove(0);
    home.pass(500);
    for word in ["", "-NAK", "+WPI", "+TERM"] {
        assert!(home.ack(&job, word), "{word}");
    }
    home.restart();
    assert!(home.ack(&job, ""));
    assert_eq!(home.ask("USAGE", &json!({}))["acknowledged"], 0);
}

#[test]
fn a_delay_is_json_or_a_duration() {
    for (word, delay_ms) in [
        ("-NAK 5s", 5000),
        ("-NAK1.5s", 1500),
        (r#"-NAK{"delay":5000000000}"#, 5000),
        (r#"-NAK {"delay":-1}"#, 0),
        ("-NAK soon", 0),
    ] {
        let mut home = queue(json!({}));
        home.publish("q", "job");
        let job = home.pull("Q", "w", 1).remove(0);
        assert!(home.ack(&job, word), "{word}");
        if delay_ms > 0 {
            home.pass(delay_ms - 1);
            assert!(home.pull("Q", "w", 1).is_empty(), "{word}");
            home.pass(1);
        }
        assert_eq!(home.pull("Q", "w", 1).len(), 1, "{word}");
    }
}

#[test]
fn retries_and_terminations_are_published_as_advisories() {
    let mut home = queue(json!({}));
    home.publish("q", "job");
    for (word, token, facts) in [
        ("-NAK", "MSG_NAKED", json!(["io.nats.jetstream.advisory.v1.nak", 1, 1, null])),
        ("+TERM no milk", "MSG_TERMINATED", json!(["io.nats.jetstream.advisory.v1.terminated", 1, 2, "no milk"])),
    ] {
        let job = home.pull("Q", "w", 1).remove(0);
        let advisory = home.send(&job.reply, "", word).remove(0);
        assert_eq!(advisory.target, Target::Subject(format!("$JS.EVENT.ADVISORY.CONSUMER.{token}.Q.w")));
        let body: Value = serde_json::from_slice(&advisory.payload).unwrap();
        assert_eq!(json!([body["type"], body["stream_seq"], body["deliveries"], body["reason"]]), facts);
    }
}
