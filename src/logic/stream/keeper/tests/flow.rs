//! Windows of sessions, and pulls that end with their worker or broker.

use glocal_core::mesh::routes::BrokerIndex;

use super::queues::{info, queue};
use super::*;
use crate::limits::WINDOW_IDLE_MS;

const PULL: &str = "$JS.API.CONSUMER.MSG.NEXT.Q.w";
const WINDOW: &str = "NATS/1.0\r\nGlocal-Window: 2500\r\n\r\n";

/// Returns a queue with ten jobs, of which two fill the window.
fn filled() -> Home {
    let mut home = queue(json!({ "ack_wait": 600_000_000_000_u64 }));
    for _ in 0..10 {
        home.publish("q", &"x".repeat(1000));
    }
    home
}

fn send_as(home: &mut Home, token: u64, subject: &str, headers: &'static str, payload: &'static str) -> Vec<Answer> {
    let reply = Some(Address { inbox: Arc::from("_INBOX.w"), origin: BrokerIndex(5), token });
    let operation = Operation {
        subject: subject.into(),
        headers: headers.into(),
        payload: payload.into(),
        reply,
        permissions: Arc::new(All),
        mqtt: None,
    };
    home.run(Some(&operation))
}

fn has_timed_out(answers: &[Answer], messages: u64) -> bool {
    let expected = format!("NATS/1.0 408 Request Timeout\r\nNats-Pending-Messages: {messages}\r\n");
    matches!(answers, [status] if status.headers.starts_with(expected.as_bytes()))
}

#[test]
fn a_session_gets_its_window_and_then_as_much_as_it_credits() {
    let mut home = filled();
    assert_eq!(send_as(&mut home, 1, PULL, WINDOW, "100").len(), 2);
    assert_eq!(info(&mut home)["num_ack_pending"], 2, "no lease begins for a message that waits");
    assert_eq!(send_as(&mut home, 2, PULL, WINDOW, "1").len(), 1, "another session does not wait");
    assert!(send_as(&mut home, 2, "$JS.FC.CREDIT", "", "99999").is_empty(), "credit is for its own session");
    assert_eq!(send_as(&mut home, 1, "$JS.FC.CREDIT", "", "1000").len(), 1);
}

#[test]
fn a_pull_without_a_window_waits_for_no_credit() {
    assert_eq!(send_as(&mut filled(), 1, PULL, "", "100").len(), 10);
}

#[test]
fn lost_credit_heals() {
    let mut home = filled();
    send_as(&mut home, 1, PULL, WINDOW, "100");
    assert!(home.pass(WINDOW_IDLE_MS - 1).is_empty());
    assert!(has_timed_out(&home.pass(2000), 98));
    assert_eq!(send_as(&mut home, 1, PULL, WINDOW, "100").len(), 2);
}

#[test]
fn a_pull_ends_with_its_own_worker_only() {
    let mut home = queue(json!({}));
    send_as(&mut home, 1, PULL, WINDOW, "1");
    send_as(&mut home, 2, "$JS.FC.END.Q.w", "", "");
    assert_eq!(info(&mut home)["num_waiting"], 1);
    assert!(send_as(&mut home, 1, "$JS.FC.END.Q.w", "", "").is_empty());
    assert_eq!(info(&mut home)["num_waiting"], 0);
}

#[test]
fn the_pulls_from_a_lost_broker_end_and_get_no_job() {
    let mut home = queue(json!({}));
    send_as(&mut home, 1, PULL, WINDOW, "7");
    home.keeper.lose_origin(BrokerIndex(4));
    assert!(home.pass(0).is_empty());
    home.keeper.lose_origin(BrokerIndex(5));
    assert!(has_timed_out(&home.pass(0), 7));
    home.publish("q", "job");
    assert_eq!(info(&mut home)["num_ack_pending"], 0);
}
