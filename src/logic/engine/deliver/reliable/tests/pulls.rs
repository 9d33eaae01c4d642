//! Work of a session's broker for the session's pulls. The home is region-b.

use glocal_core::deny::Deny;
use glocal_core::limits::{CREDIT_BYTES_MAX, PULL_OVERDUE_MS, SESSION_LANE_BYTES_MAX};
use glocal_wire::control::{FEATURE_TRANSIT, Hello, PONG_IN_TRANSIT, Ping};

use super::home::{LARGE, PULL};
use super::*;
use crate::limits::PULL_REPEAT_MS;
use crate::session::home_port::{Report, Response};
use crate::session::machine::CloseReason;

impl Line {
    /// Does a client's work for its pulls, as the node does after a wake-up.
    pub(super) fn tend(&mut self, at: usize, client: &mut Client) {
        client.feed_at(&mut self.nodes[at], b"", self.now).unwrap();
        self.carry();
    }

    /// Returns a NATS client in region-a with a subscribed inbox.
    pub(super) fn nats_client(&mut self, lang: &str) -> Client<crate::session::nats::NatsSession> {
        let shared = Arc::clone(&self.nodes[A].shared);
        let info = crate::session::nats::info(
            &shared,
            &crate::session::nats::Listening { host: String::new(), port: 1 },
            1,
            "",
        );
        let alice = crate::testing::principal("tenantA", "alice", glocal_core::access::identity::Role::Tenant);
        let mut alice = Client::new(crate::session::nats::NatsSession::new(shared, alice, info, false, None));
        let options = format!(r#"{{"verbose":false,"headers":true,"lang":"{lang}"}}"#);
        alice.feed(&mut self.nodes[A], format!("CONNECT {options}\r\nSUB _INBOX.a 1\r\n").as_bytes()).unwrap();
        alice
    }

    /// Returns a NATS client in region-a that has sent a pull.
    fn nats_puller(&mut self, body: &str) -> Client<crate::session::nats::NatsSession> {
        let mut alice = self.nats_client("go");
        let pull = format!("PUB {PULL} _INBOX.a {}\r\n{body}\r\n", body.len());
        alice.feed(&mut self.nodes[A], pull.as_bytes()).unwrap();
        self.carry();
        alice
    }

    /// Returns the bytes that such a client has at this time.
    fn nats_text(&mut self, client: &mut Client<crate::session::nats::NatsSession>, now: Time) -> String {
        client.feed_at(&mut self.nodes[A], b"", now).unwrap();
        String::from_utf8(client.read_bytes()).unwrap()
    }

    /// Lets a second pass, in which no bridge carries anything.
    pub(super) fn hold_for_a_second(&mut self) {
        self.now = self.now.plus_millis(1000);
        for node in &self.nodes {
            let mut batch = Batch::default();
            tick(&node.shared, self.now, &mut batch);
            flush(&mut batch, &node.shared, self.now);
        }
    }

    /// Lets a second pass, in which each bridge carries one slice.
    fn crawl(&mut self) {
        self.hold_for_a_second();
        for way in 0..self.ways.len() {
            self.carry_bytes(way, 1000);
        }
    }

    pub(super) fn cut_region_a(&mut self) {
        let edge = self.nodes[A].key(0);
        self.nodes[A].driver.apply(Command::EdgeDown { edge });
        self.nodes[A].driver.commit(self.now);
    }
}

#[test]
fn a_pull_names_its_window_and_the_home_gets_credit_for_what_the_client_has_read() {
    for at in [A, B] {
        let (mut line, mut port) = Line::homed();
        let (mut alice, to) = line.puller(at);
        line.is_unanswered(at, &mut alice, PULL);
        let window = format!("NATS/1.0\r\nGlocal-Window: {}\r\n\r\n", SESSION_LANE_BYTES_MAX / 2);
        assert_eq!(line.requests()[0].headers, window);
        for _ in 0..5 {
            line.deliver(&mut port, &to, LARGE);
            line.carry();
        }
        line.tend(at, &mut alice);
        assert!(line.requests().is_empty(), "nothing is read yet");
        alice.read();
        line.tend(at, &mut alice);
        let [credit] = &line.requests()[..] else { panic!("one credit") };
        assert_eq!((&*credit.subject, credit.reply.as_ref()), ("$JS.FC.CREDIT", Some(&to)));
        assert!(std::str::from_utf8(&credit.payload).unwrap().parse::<u64>().unwrap() > CREDIT_BYTES_MAX);
    }
}

#[test]
fn the_home_learns_when_an_unfilled_pull_loses_its_subscription() {
    for is_filled in [false, true] {
        let (mut line, mut port) = Line::homed();
        let (mut alice, to) = line.puller(A);
        if is_filled {
            line.deliver(&mut port, &to, b"job");
            line.carry();
        }
        line.say(A, &mut alice, Unsubscribe { sid: 1, max: None }.into());
        let told: Vec<_> = line.requests().into_iter().map(|end| (end.subject.to_string(), end.reply)).collect();
        assert_eq!(told, Vec::from_iter((!is_filled).then(|| ("$JS.FC.END.S.C".to_owned(), Some(to)))));
    }
}

#[test]
fn a_pull_ends_with_its_unfilled_part_when_the_home_returns() {
    let (mut line, mut port) = Line::homed();
    let mut alice = line.nats_puller(r#"{"batch":10}"#);
    let to = line.requests().remove(0).reply.unwrap();
    line.deliver(&mut port, &to, b"job");
    line.carry();
    alice.read_bytes();
    line.cut_region_a();
    assert!(alice.session.handle().unwrap().take_retry(), "the session is woken");
    assert_eq!(line.nats_text(&mut alice, NOW), "");
    line.reconnect(0, [7, 7]);
    let status = line.nats_text(&mut alice, NOW);
    assert!(status.contains("408 Request Timeout\r\nNats-Pending-Messages: 9\r\n"), "{status}");
    assert_eq!(line.nats_text(&mut alice, NOW), "");
}

#[test]
fn a_pull_that_the_home_does_not_end_is_ended_after_its_expiry() {
    let (mut line, _port) = Line::homed();
    let mut alice = line.nats_puller(r#"{"batch":3,"expires":1000000000}"#);
    assert_eq!(line.nats_text(&mut alice, NOW.plus_millis(PULL_OVERDUE_MS + 999)), "");
    assert!(line.nats_text(&mut alice, NOW.plus_millis(PULL_OVERDUE_MS + 2000)).contains("Messages: 3\r\n"));
}

#[test]
fn each_delivery_postpones_the_end_of_a_pull() {
    let (mut line, mut port) = Line::homed();
    let mut alice = line.nats_puller(r#"{"batch":9,"no_wait":true}"#);
    let to = line.requests().remove(0).reply.unwrap();
    for _ in 0..5 {
        line.pass(PULL_OVERDUE_MS - 1);
        assert!(!line.nats_text(&mut alice, line.now).contains("408"));
        line.deliver(&mut port, &to, b"job");
        line.carry();
    }
    assert!(line.nats_text(&mut alice, line.now.plus_millis(PULL_OVERDUE_MS)).contains("Messages: 4\r\n"));
}

#[test]
fn a_pull_and_its_deliveries_wait_for_a_slow_path_but_not_for_a_dead_home() {
    let (mut line, mut port) = Line::homed();
    let mut alice = line.nats_puller(r#"{"batch":9,"no_wait":true}"#);
    let to = line.requests().remove(0).reply.unwrap();
    let (_other, to_other) = line.puller(A);
    (0..100).for_each(|_| line.deliver(&mut port, &to_other, LARGE));
    line.deliver(&mut port, &to, b"job");
    for _ in 0..40 {
        line.crawl();
        line.at_home(|shared, batch| port.retry(shared, line.now, batch));
        assert!(!line.nats_text(&mut alice, line.now).contains("408"));
    }
    assert!(port.is_waiting());
    assert_eq!(line.drops(B, Class::Bulk, DropReason::Congested), 0);
    let later = line.now.plus_millis(crate::shared::transit::INBOUND_LIFETIME_MS + 1000);
    assert!(line.nats_text(&mut alice, later).contains("408"));
}

#[test]
fn a_client_gets_a_timeout_in_place_of_a_leadership_change() {
    let (mut line, mut port) = Line::homed();
    let mut alice = line.nats_puller("4");
    let to = line.requests().remove(0).reply.unwrap();
    let headers = "NATS/1.0 409 Leadership Change\r\n\r\n".into();
    let status = Response { to, shown: None, reply: String::new(), headers, payload: "".into(), is_delivery: true };
    line.at_home(|shared, batch| port.send(shared, status, NOW, batch));
    line.carry();
    assert!(line.nats_text(&mut alice, NOW).contains("408 Request Timeout\r\nNats-Pending-Messages: 4\r\n"));
}

#[test]
fn a_pull_for_one_message_is_repeated_when_the_home_returns() {
    let (mut line, mut port) = Line::homed();
    let mut alice = line.nats_puller(r#"{"batch":1,"expires":5000000000,"idle_heartbeat":2000000000}"#);
    let to = line.requests().remove(0).reply.unwrap();
    alice.read_bytes();
    line.cut_region_a();
    assert_eq!(line.nats_text(&mut alice, NOW), "");
    line.reconnect(0, [7, 7]);
    assert_eq!(line.nats_text(&mut alice, NOW.plus_millis(2000)), "");
    line.carry();
    let [end, pull] = &line.requests()[..] else { panic!("an end and a pull") };
    assert_eq!((&*end.subject, &*pull.subject), ("$JS.FC.END.S.C", PULL));
    assert_eq!(pull.payload, r#"{"batch":1,"expires":3000000000,"idle_heartbeat":1500000000}"#);
    assert!(pull.headers.starts_with(b"NATS/1.0\r\nGlocal-Window: "));
    assert_eq!(pull.reply.as_ref(), Some(&to));
    line.deliver(&mut port, &to, b"job");
    line.carry();
    assert!(line.nats_text(&mut alice, NOW.plus_millis(2000)).contains("job"));
}

#[test]
fn a_pull_for_one_message_is_repeated_after_a_leadership_change_unless_it_has_expired() {
    for (expires_ms, is_repeated) in [(5000, true), (50, false)] {
        let (mut line, mut port) = Line::homed();
        let mut alice = line.nats_puller(&format!(r#"{{"batch":1,"expires":{expires_ms}000000}}"#));
        let to = line.requests().remove(0).reply.unwrap();
        let headers = "NATS/1.0 409 Leadership Change\r\n\r\n".into();
        let status = Response { to, shown: None, reply: String::new(), headers, payload: "".into(), is_delivery: true };
        line.at_home(|shared, batch| port.send(shared, status, NOW, batch));
        line.carry();
        assert!(!line.nats_text(&mut alice, NOW).contains("NATS/1.0"));
        let text = line.nats_text(&mut alice, NOW.plus_millis(PULL_REPEAT_MS));
        line.carry();
        assert_eq!(line.requests().iter().any(|request| *request.subject == *PULL), is_repeated);
        assert_eq!(text.contains("408 Request Timeout"), !is_repeated);
    }
}

#[test]
fn a_client_cannot_escape_its_window() {
    let (mut line, _port) = Line::homed();
    let mut alice = line.nats_puller("5");
    line.requests();
    alice.read_bytes();
    let headers = format!("NATS/1.0\r\nA: {}\r\n\r\n", "a".repeat(glocal_core::limits::HEADERS_BYTES_MAX - 20));
    let crowded = format!("HPUB {PULL} _INBOX.a {0} {0}\r\n{headers}\r\n", headers.len());
    for text in ["PUB $JS.FC.CREDIT _INBOX.a 7\r\n9999999\r\n", &crowded] {
        alice.feed(&mut line.nodes[A], text.as_bytes()).unwrap();
        line.carry();
        assert!(line.requests().is_empty());
        assert!(alice.read_bytes().starts_with(b"-ERR 'Permissions Violation for Publish"));
    }
}

#[test]
fn every_spelling_of_a_pull_gets_the_window_of_its_broker() {
    const ACK: &str = "$JS.ACK.S.C.1.2.3.4.5";
    let (mut line, _port) = Line::homed();
    let mut alice = line.nats_puller("5");
    line.requests();
    let own = "NATS/1.0\r\nGlocal-Window: 99999999999\r\n\r\n";
    let window = format!("NATS/1.0\r\nGlocal-Window: {}\r\n", SESSION_LANE_BYTES_MAX / 2);
    for (start, name, body) in
        [("T.tenantA.ctrl.", PULL, "5"), ("", PULL, "+5"), ("", ACK, " +NXT 5"), ("T.tenantA.live.", ACK, "+NXT")]
    {
        let text = format!("HPUB {start}{name} _INBOX.a {} {}\r\n{own}{body}\r\n", own.len(), own.len() + body.len());
        alice.feed(&mut line.nodes[A], text.as_bytes()).unwrap();
        line.carry();
        assert!(line.requests()[0].headers.starts_with(window.as_bytes()), "{text}");
    }
}

#[test]
fn the_home_learns_that_a_broker_with_pulls_has_no_route() {
    let (mut line, mut port) = Line::homed();
    let origin = line.puller(A).1.origin;
    line.at_home(|shared, _| port.watch(shared, origin));
    assert_eq!(port.take_reports(), [Report::Congested(origin, false)]);
    let edge = line.nodes[B].key(1);
    line.nodes[B].driver.apply(Command::EdgeDown { edge });
    line.nodes[B].driver.commit(line.now);
    line.at_home(|shared, _| port.follow_routes(shared));
    assert_eq!(port.take_reports(), [Report::Lost(origin), Report::Congested(origin, true)]);
    line.reconnect(1, [7, 7]);
    line.at_home(|shared, _| port.follow_routes(shared));
    assert_eq!(port.take_reports(), [Report::Congested(origin, false)]);
}

#[test]
fn the_home_leases_no_job_to_a_broker_behind_a_silent_edge() {
    let (mut line, mut port) = Line::homed();
    let origin = line.puller(A).1.origin;
    line.at_home(|shared, _| port.watch(shared, origin));
    port.take_reports();
    let edge = line.nodes[B].key(1);
    for is_silent in [true, false] {
        line.nodes[B].driver.apply(Command::Silence { edge, is_silent });
        line.nodes[B].driver.commit(line.now);
        line.at_home(|shared, _| port.follow_routes(shared));
        assert_eq!(port.take_reports(), [Report::Congested(origin, is_silent)]);
    }
}

#[test]
fn a_shutdown_ends_the_pulls_of_a_nats_client_with_a_status() {
    let (mut line, _port) = Line::homed();
    let alice = line.nats_puller("4");
    let mut last = bytes::BytesMut::new();
    alice.session.write_close(CloseReason::Deny(Deny::ShuttingDown), &mut last);
    let text = String::from_utf8_lossy(&last);
    assert!(
        text.starts_with("HMSG _INBOX.a 1 ") && text.contains("409 Server Shutdown\r\nNats-Pending-Messages: 4\r\n"),
        "{text}"
    );
}

#[test]
fn requests_of_a_client_that_refuses_unknown_keys_say_so() {
    let own = "NATS/1.0\r\nGlocal-Keys: all\r\n\r\n";
    for (lang, headers, expected) in
        [("python", "", "NATS/1.0\r\nGlocal-Keys: nats\r\n\r\n"), ("python", own, own), ("python3", "", "")]
    {
        let (mut line, _port) = Line::homed();
        let mut alice = line.nats_client(lang);
        let size = headers.len();
        let verb = if size == 0 {
            "PUB $JS.API.STREAM.INFO.S _INBOX.a".into()
        } else {
            format!("HPUB $JS.API.STREAM.INFO.S _INBOX.a {size}")
        };
        alice.feed(&mut line.nodes[A], format!("{verb} {size}\r\n{headers}\r\n").as_bytes()).unwrap();
        line.carry();
        assert_eq!(line.requests()[0].headers, expected);
    }
}

#[test]
fn a_native_client_learns_that_a_large_response_is_in_transit() {
    let (mut line, mut port) = Line::homed();
    let mut alice = line.nodes[A].connect("tenantA", "alice", glocal_core::access::identity::Role::Tenant);
    let hello =
        Hello { versions: vec![1], features: FEATURE_TRANSIT, client: String::new(), default_class: 0, echo: true };
    line.say(A, &mut alice, hello.into());
    line.say(A, &mut alice, subscribe(1, "_INBOX.a"));
    line.is_unanswered(A, &mut alice, "$JS.API.STREAM.MSG.GET.S");
    let mut is_told = |line: &mut Line| {
        alice.feed_at(&mut line.nodes[A], &encode(&Ping { token: 0 }.into()), line.now).unwrap();
        alice.read().iter().any(|got| matches!(got, Got::Control(Control::Pong(pong)) if pong.token == PONG_IN_TRANSIT))
    };
    (0..5).for_each(|_| line.crawl());
    assert!(!is_told(&mut line), "the home has the request, and has sent nothing");

    let to = line.requests().remove(0).reply.unwrap();
    let payload = LARGE.into();
    let response = Response { to, shown: None, reply: String::new(), headers: "".into(), payload, is_delivery: false };
    line.at_home(|shared, batch| port.send(shared, response, line.now, batch));
    (0..8).for_each(|_| line.crawl());
    assert!(is_told(&mut line));
}
