//! Retained messages that race with a new subscription.

use glocal_core::mqtt::message::{Message, Writer};
use glocal_core::mqtt::stored::{Delivery, Event, Interest};

use super::stored::{tell, with_sessions};
use super::*;

/// Returns a value from the store's table.
fn value(line: &Line, name: &str, payload: &str) -> Box<Delivery> {
    let headers = b"NATS/1.0\r\nGlocal-Mqtt-Retain: 1\r\n\r\n";
    let writer = Some(Writer::default());
    let message = Message { writer, name, headers, payload: payload.as_bytes(), ..Message::default() };
    Box::new(Delivery {
        seq: 0,
        qos: 0,
        is_retained: true,
        wants_sender: false,
        is_duplicate: false,
        is_initial: true,
        made_at: line.now,
        age_ms: 0,
        ids: Bytes::new(),
        message: message.encode().into(),
    })
}

#[test]
fn at_a_store_a_subscriber_gets_the_values_whose_live_copies_it_has_missed_and_no_older_one() {
    let (mut line, _home, _site) = with_sessions(Interest::NONE);
    let mut writer = line.device(G, V5, &[]);
    let (mut reader, attempt) = line.attached(V5, Some("t/#"));
    line.pass(1);
    line.got(&mut reader);
    writer.publish(&mut line.nodes[G], "!t/live=new", 0, 0);
    assert_eq!(line.got(&mut reader), ["t/live=new"]);

    for name in ["t.live", "t.missed", "t.deleted"] {
        tell(&reader, attempt, Event::Delivery(value(&line, name, "old")));
    }
    for (name, payload) in [("t.live", "new"), ("t.missed", "new"), ("t.deleted", ""), ("t.slow", "new")] {
        tell(&reader, attempt, Event::Value(value(&line, name, payload)));
    }
    assert_eq!(line.got(&mut reader), ["!t/missed=old", "!t/deleted=old"]);
    writer.publish(&mut line.nodes[G], "!t/slow=new", 0, 0);
    line.pass(500);
    assert_eq!(line.got(&mut reader), ["t/slow=new", "!t/missed=new", "!t/deleted="]);
}

#[test]
fn a_subscriber_ends_with_the_new_value_if_a_further_subscription_precedes_the_old_one() {
    let (mut line, _home, _site) = with_sessions(Interest::NONE);
    let mut writer = line.device(G, V5, &[]);
    let (mut reader, attempt) = line.attached(V5, Some("t/#"));
    line.pass(1);
    line.got(&mut reader);
    writer.publish(&mut line.nodes[G], "!t/a=new", 0, 0);
    assert_eq!(line.got(&mut reader), ["t/a=new"]);

    reader.subscribe(&mut line.nodes[A], "u/#", 0, b"");
    line.requests_at(A);
    tell(&reader, attempt, Event::Subscribed(Vec::new()));
    line.got(&mut reader);
    tell(&reader, attempt, Event::Delivery(value(&line, "t.a", "old")));
    tell(&reader, attempt, Event::Value(value(&line, "t.a", "new")));
    let mut got = line.got(&mut reader);
    line.pass(500);
    got.extend(line.got(&mut reader));
    assert_eq!(got.last().map(String::as_str), Some("!t/a=new"), "{got:?}");
}

#[test]
fn a_value_from_the_homes_table_hides_only_older_offers() {
    let (mut line, _home, _site) = with_sessions(Interest::NONE);
    line.pass(1_000);
    let (mut reader, attempt) = line.attached(V5, Some("t/#"));
    line.pass(1);
    line.got(&mut reader);
    let aged = |name, payload, age_ms| Box::new(Delivery { is_initial: false, age_ms, ..*value(&line, name, payload) });
    tell(&reader, attempt, Event::Delivery(aged("t.a", "old", 20)));
    tell(&reader, attempt, Event::Value(aged("t.a", "new", 10)));
    tell(&reader, attempt, Event::Value(aged("t.b", "old", 400)));
    tell(&reader, attempt, Event::Delivery(aged("t.b", "new", 10)));
    assert_eq!(line.got(&mut reader), ["!t/a=old", "!t/b=new"]);
    line.pass(500);
    assert_eq!(line.got(&mut reader), ["!t/a=new"]);
}

#[test]
fn elsewhere_a_subscriber_reads_twice_more_what_has_changed() {
    let (mut line, mut home) = Line::homed();
    let no_local = 0b100;
    let mut reader = line.device(A, V5, &[("t/#", no_local)]);
    for (pause_ms, first, last, names, wanted) in
        [(0, 1, 4, &["t.a"][..], &["!t/a=v"][..]), (500, 5, 7, &["t.own", "t.b"], &["!t/b=v"]), (5_000, 8, 7, &[], &[])]
    {
        line.pass(pause_ms);
        line.got(&mut reader);
        let request = line.request_at(B);
        assert_eq!(PageRequest::decode(&request.payload).unwrap().unread, UnreadRange { first, ..UnreadRange::ALL });
        let mut messages = Vec::new();
        for name in names {
            Retained { name, headers: b"", payload: b"v", age_seconds: 0 }.encode_into(&mut messages);
        }
        line.answer(
            B,
            &mut home,
            request,
            Page { unread: UnreadRange { first: last + 1, last }, messages: &messages }.encode(),
        );
        assert_eq!(line.got(&mut reader), wanted);
        reader.publish(&mut line.nodes[A], "!t/own=v", 0, 0);
        line.request_at(B);
    }
    line.pass(60_000);
    line.got(&mut reader);
    line.carry();
    assert!(line.requests_at(B).is_empty());
}
