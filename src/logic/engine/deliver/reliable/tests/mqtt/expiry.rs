//! Messages with a Message Expiry Interval, in each place of a connection in which they can wait.

use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::stored::{self, Acknowledgement, Delivery, Event, Interest};

use super::stored::{tell, with_sessions};
use super::*;
use crate::session::mqtt::DisconnectKind;

/// Persistent session with a Receive Maximum of 1.
const NARROW: Hello<'_> = Hello { is_clean: false, id: "narrow", properties: b"\x11\0\0\x01\0\x21\0\x01", ..V5 };
/// Expiry of two seconds, as a property and as a header.
const PROPERTY: &[u8] = b"\x02\0\0\0\x02";
const HEADERS: &[u8] = b"NATS/1.0\r\nGlocal-Mqtt-Expiry: 2\r\n\r\n";

impl Line {
    fn wait(&mut self, millis: u64) {
        self.pass(millis);
        self.nodes[A].now = self.now;
    }

    fn aged(&self) -> u64 {
        [Class::Ctrl, Class::Bulk].into_iter().map(|class| self.drops(A, class, DropReason::Aged)).sum()
    }
}

fn entry(seq: u64, qos: u8, is_duplicate: bool, made_at: Time, age_ms: u64) -> Event {
    let message = Message { qos, name: "s.a", headers: HEADERS, ..Message::default() }.encode().into();
    let ids = Bytes::new();
    let delivery =
        Delivery { seq, qos, is_retained: false, wants_sender: false, is_duplicate, made_at, age_ms, ids, message };
    Event::Delivery(Box::new(delivery))
}

#[test]
fn an_entry_expires_by_the_sum_of_its_waits_even_if_it_is_a_repeat() {
    for (qos, is_repeat) in [(1, false), (1, true), (2, false), (2, true)] {
        let (mut line, _home, _site) = with_sessions(Interest::HERE);
        let (mut device, attempt) = line.attached(NARROW, None);
        // The second entry waits for 700 ms each in the queue, for the commit, and for the Receive Maximum.
        let made_at = line.now;
        line.wait(700);
        tell(&device, attempt, entry(0, 1, false, made_at, 700));
        tell(&device, attempt, entry(1, qos, is_repeat, made_at, 700));
        assert_eq!(line.got(&mut device), [r"s/a= q1 #1 [\x02\x00\x00\x00\x01]"]);
        line.wait(700);
        assert_eq!((device.send(&mut line.nodes[A], b"\x40\x02\0\x01"), line.aged()), (vec![], 1));

        let acknowledgements = line.requests_at(A).into_iter().filter_map(|request| match request.mqtt.as_deref() {
            Some(stored::Request::Acknowledge(_, list)) => list.last().copied(),
            _ => None,
        });
        let wanted = if qos == 2 && is_repeat { Acknowledgement::Received(1) } else { Acknowledgement::Done(1) };
        assert_eq!(Vec::from_iter(acknowledgements), [Acknowledgement::Done(0), wanted]);
    }
}

#[test]
fn a_job_gains_no_time_by_passing_from_member_to_member() {
    let mut line = Line::without_home();
    let join = |line: &mut Line, id| line.device(A, Hello { id, ..V5 }, &[("$share/crew/jobs", 1)]);
    let mut member = join(&mut line, "0");
    line.device(A, V5, &[]).publish_with(&mut line.nodes[A], "jobs=", 1, 1, PROPERTY);
    let mut deliveries = Vec::new();
    for id in ["1", "2", "3"] {
        deliveries.push(line.got(&mut member).len());
        let next = join(&mut line, id);
        line.wait(900);
        std::mem::replace(&mut member, next).part(&mut line.nodes[A], DisconnectKind::Lost);
    }
    assert_eq!((line.got(&mut member), line.aged()), (vec![], 1), "{deliveries:?}");
    assert_eq!(deliveries[..2], [1, 1]);
}
