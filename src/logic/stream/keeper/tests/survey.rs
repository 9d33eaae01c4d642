//! Surveys: when a queue counts as stuck, and why.

use glocal_core::limits::PROBLEM_RECENT_MS;

use super::queues::queue;
use super::*;
use crate::limits::{QUEUE_STUCK_MS, SURVEY_TENANT_QUEUES_MAX};

const SECOND_NS: u64 = 1_000_000_000;

/// Lets the time pass, and returns the state of the only consumer.
fn state_after(home: &mut Home, millis: u64) -> QueueState {
    home.pass(millis);
    let (storage, queues) = home.keeper.survey(home.now());
    let state = queues[0].backlog.state;
    assert_eq!(storage.stuck, u64::from(state.is_stuck()));
    state
}

#[test]
fn a_backlog_without_a_worker_is_stuck_until_a_message_is_finished() {
    let mut home = queue(json!({}));
    assert_eq!(state_after(&mut home, 0), QueueState::Ok);
    home.pass(10 * QUEUE_STUCK_MS);
    home.publish("q", "one");
    home.publish("q", "two");
    assert_eq!(state_after(&mut home, 0), QueueState::Ok, "the time without a backlog does not count");
    assert_eq!(state_after(&mut home, QUEUE_STUCK_MS - 1), QueueState::Ok);
    assert_eq!(state_after(&mut home, 1), QueueState::NoWorker);

    let message = home.pull("Q", "w", 1);
    assert_eq!(state_after(&mut home, 0), QueueState::Unacknowledged);
    assert!(home.ack(&message[0], "+ACK"));
    assert_eq!(state_after(&mut home, 0), QueueState::Ok);
    assert_eq!(home.keeper.survey(home.now()).0.backlog, 1);
}

#[test]
fn deliveries_without_an_acknowledgement_are_no_progress() {
    let mut home = queue(json!({ "ack_wait": SECOND_NS }));
    home.publish("q", "poison");
    assert_eq!(state_after(&mut home, 0), QueueState::Ok);
    for _ in 0..2 {
        home.pass(QUEUE_STUCK_MS / 2);
        assert_eq!(home.pull("Q", "w", 1).len(), 1);
    }
    assert_eq!(state_after(&mut home, 0), QueueState::Failing);
}

#[test]
fn a_worker_that_refuses_each_message_is_failing_also_between_its_fetches() {
    let mut home = queue(json!({}));
    home.publish("q", "poison");
    assert_eq!(state_after(&mut home, 0), QueueState::Ok);
    for _ in 0..2 {
        home.pass(QUEUE_STUCK_MS / 2);
        let message = home.pull("Q", "w", 1);
        assert!(home.ack(&message[0], "-NAK"));
    }
    assert_eq!(state_after(&mut home, 200), QueueState::Failing);
    assert_eq!(state_after(&mut home, QUEUE_STUCK_MS), QueueState::NoWorker);
}

#[test]
fn dead_letters_count_after_they_have_moved_and_need_attention_for_a_while() {
    let mut home = queue(json!({ "max_deliver": 1, "metadata": { "glocal.dead_letter": "letters" } }));
    home.create("letters", json!({}));
    home.publish("q", "poison");
    let message = home.pull("Q", "w", 1);
    assert!(home.ack(&message[0], "-NAK"));
    assert_eq!(state_after(&mut home, 1), QueueState::GivingUp);
    let backlog = home.keeper.survey(home.now()).1[0].backlog;
    assert_eq!((backlog.dead, backlog.messages()), (1, 0));
    assert_eq!(state_after(&mut home, PROBLEM_RECENT_MS), QueueState::Ok);
}

#[test]
fn a_consumer_that_a_library_has_left_behind_is_not_stuck() {
    let mut home = Home::new();
    home.create("S", json!({}));
    let config = json!({ "name": "keys", "ack_policy": "none", "inactive_threshold": 300 * SECOND_NS });
    home.ask("CONSUMER.CREATE.S.keys", &json!({ "stream_name": "S", "config": config }));
    home.publish("S", "value");
    assert_eq!(state_after(&mut home, 0), QueueState::Unused);
    assert_eq!(state_after(&mut home, 2 * QUEUE_STUCK_MS), QueueState::Unused);
    assert_eq!(home.keeper.survey(home.now()).0.backlog, 0);
}

#[test]
fn a_long_job_and_a_pause_are_not_stuck() {
    let mut home = queue(json!({ "ack_wait": 600 * SECOND_NS }));
    home.publish("q", "long");
    home.publish("q", "next");
    assert_eq!(home.pull("Q", "w", 1).len(), 1);
    assert_eq!(state_after(&mut home, 0), QueueState::Ok);
    assert_eq!(state_after(&mut home, 599_000), QueueState::Ok);
    assert_eq!(state_after(&mut home, 1000), QueueState::NoWorker);

    home.ask("CONSUMER.PAUSE.Q.w", &json!({ "pause_until": "2099-01-01T00:00:00Z" }));
    assert_eq!(state_after(&mut home, QUEUE_STUCK_MS), QueueState::Paused);
}

#[test]
fn a_survey_counts_all_consumers_lists_the_most_urgent_and_reads_no_rows() {
    let mut home = Home::new();
    home.keeper.quota.consumers = 1000;
    home.create("S", json!({ "subjects": ["s.*"] }));
    let last = SURVEY_TENANT_QUEUES_MAX + 20;
    for number in 0..=last {
        let name = format!("c{number}");
        let config = json!({ "durable_name": name, "ack_policy": "explicit", "filter_subject": format!("s.{number}") });
        home.ask(&format!("CONSUMER.CREATE.S.{name}"), &json!({ "stream_name": "S", "config": config }));
    }
    home.publish(&format!("s.{last}"), "job");

    let (storage, queues) = home.keeper.survey(home.now());
    assert_eq!((storage.consumers, storage.backlog), (last as u64 + 1, 1));
    assert_eq!(queues.len(), SURVEY_TENANT_QUEUES_MAX);
    assert!(queues.iter().any(|queue| queue.stream == "S" && queue.consumer == format!("c{last}")));
    assert!(!home.keeper.has_changes());
}

#[test]
fn a_job_that_waits_for_a_later_try_is_not_stuck() {
    const HOUR_MS: u64 = 3_600_000;
    let backoff = json!({ "backoff": [SECOND_NS, 3600 * SECOND_NS, 3600 * SECOND_NS] });
    for (config, word) in [(json!({}), "-NAK 1h"), (backoff, "+WPI")] {
        let mut home = queue(config);
        home.publish("q", "later");
        for _ in 0..3 {
            let message = home.pull("Q", "w", 1);
            assert_eq!(state_after(&mut home, 0), QueueState::Ok, "{word}");
            assert!(home.ack(&message[0], word));
            let wait_ms = if word == "+WPI" && message[0].reply.starts_with("$JS.ACK.Q.w.1.") { 1000 } else { HOUR_MS };
            for millis in [0, wait_ms / 2, wait_ms / 2 - 1, 1] {
                assert_eq!(state_after(&mut home, millis), QueueState::Ok, "{word}");
            }
        }
        assert_eq!(state_after(&mut home, QUEUE_STUCK_MS), QueueState::NoWorker, "{word}");
    }
}

#[test]
fn jobs_that_must_follow_a_later_try_are_not_stuck() {
    for config in [json!({ "max_ack_pending_per_subject": 1 }), json!({ "max_ack_pending": 1 })] {
        let mut home = queue(config.clone());
        home.publish("q", "later");
        home.publish("q", "behind it");
        let messages = home.pull("Q", "w", 2);
        assert!(messages.len() == 1 && home.ack(&messages[0], "-NAK 1h"));
        for millis in [0, 2 * QUEUE_STUCK_MS] {
            assert_eq!(state_after(&mut home, millis), QueueState::Ok, "{config}");
        }
    }
}

#[test]
fn tries_with_short_delays_are_failing() {
    let mut home = queue(json!({}));
    home.publish("q", "poison");
    let states = [(); 15].map(|()| {
        let message = home.pull("Q", "w", 1);
        assert!(home.ack(&message[0], "-NAK 5s"));
        let state = state_after(&mut home, 1000);
        home.pass(4000);
        state
    });
    assert_eq!(states.last(), Some(&QueueState::Failing));
}
