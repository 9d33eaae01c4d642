//! Tests of NATS sessions next to native sessions on the same broker.

use glocal_core::access::identity::Role;
use glocal_core::limits::{OWN_SEARCH_NODES_MAX, TURN_WORK};

use super::*;
use crate::limits::WORK_DECISION;
use crate::testing::{Client, Got, NOW, Node, messages, principal, subscribe};

mod naming;
mod prepared;
mod rates;

type Nats = Client<NatsSession>;

impl Nats {
    fn open(node: &Node, tenant: &str, agent: &str, tls_first: bool) -> Self {
        let role = if tenant == "cresco-system" { Role::Superuser } else { Role::Tenant };
        let listening = Listening { host: "127.0.0.1".to_owned(), port: 4222 };
        let info = info(&node.shared, &listening, 5, "127.0.0.1");
        Self::new(NatsSession::new(Arc::clone(&node.shared), principal(tenant, agent, role), info, tls_first, None))
    }

    /// Returns a client that has connected with these options.
    fn connected(node: &mut Node, tenant: &str, agent: &str, options: &str) -> Self {
        let mut client = Self::open(node, tenant, agent, false);
        assert_eq!(client.say(node, &format!("CONNECT {options}\r\nPING\r\n")), "PONG\r\n");
        client
    }

    fn quiet(node: &mut Node, tenant: &str, agent: &str) -> Self {
        Self::connected(
            node,
            tenant,
            agent,
            r#"{"verbose":false,"pedantic":false,"headers":true,"no_responders":true}"#,
        )
    }

    fn say(&mut self, node: &mut Node, text: &str) -> String {
        self.feed(node, text.as_bytes()).unwrap();
        self.read()
    }

    fn read(&mut self) -> String {
        String::from_utf8(self.read_bytes()).unwrap()
    }
}

/// Returns a broker with a client of tenantA.
fn alice() -> (Node, Nats) {
    let mut node = Node::new(1);
    let alice = Nats::quiet(&mut node, "tenantA", "alice");
    (node, alice)
}

#[test]
fn info_is_sent_inside_tls_only_if_it_was_not_sent_before() {
    let node = Node::new(1);
    let mut out = BytesMut::new();
    Nats::open(&node, "tenantA", "alice", false).session.greet(&mut out);
    assert!(out.is_empty());
    Nats::open(&node, "tenantA", "alice", true).session.greet(&mut out);
    assert!(out.starts_with(b"INFO {") && out.ends_with(b"}\r\n"));
}

#[test]
fn other_brokers_are_named_after_the_first_pong() {
    let mut node = Node::new(1);
    for (protocol, told) in [(1, true), (0, false)] {
        let mut a = Nats::open(&node, "tenantA", "alice", true);
        a.session.info.connect_urls = vec!["b:4222".to_owned()];
        a.session.has_broker_urls = false;
        let mut greeting = BytesMut::new();
        a.session.greet(&mut greeting);
        assert!(!greeting.windows(12).any(|part| part == b"connect_urls"));
        let got = a.say(&mut node, &format!("CONNECT {{\"verbose\":false,\"protocol\":{protocol}}}\r\nPING\r\n"));
        assert!(got.starts_with("PONG\r\n"), "{got}");
        assert_eq!(got.contains("INFO {") && got.contains(r#""connect_urls":["b:4222"]"#), told, "{got}");
        assert_eq!(a.say(&mut node, "PING\r\n"), "PONG\r\n", "once");
    }
}

#[test]
fn how_much_an_incomplete_operation_needs_is_known_from_its_line_on() {
    let (mut node, mut a) = alice();
    a.say(&mut node, "SUB orders 7\r\n");
    assert!(a.effects.needs < 100, "nothing is known of what comes next");
    let operation = format!("HPUB orders 12 60012\r\nNATS/1.0\r\n\r\n{}\r\n", "x".repeat(60_000));
    a.say(&mut node, &operation[..30_000]);
    assert_eq!(a.effects.needs, operation.len());
    assert_eq!(a.say(&mut node, &operation[30_000..]).matches('x').count(), 60_000);
    assert!(a.effects.needs < 100);
}

#[test]
fn a_turn_ends_at_its_budget_and_the_rest_is_taken_in_order() {
    const MESSAGES: usize = 4_000;
    let (mut node, mut a) = alice();
    a.say(&mut node, "SUB orders.* 7\r\nPUB nobody 0\r\n\r\n");
    let text: String = (0..MESSAGES).map(|n| format!("PUB orders.{n} 0\r\n\r\n")).collect();
    let used = a.session.on_bytes(text.as_bytes(), NOW, &mut a.effects).unwrap();
    assert!(a.effects.more && used > 0 && used < text.len(), "{used} bytes in one turn");
    let units = a.effects.batch.work.units();
    assert!((TURN_WORK..TURN_WORK * 11 / 10).contains(&units), "{units} units in one turn");
    let got = a.say(&mut node, &text[used..]);
    let expected: String = (0..MESSAGES).map(|n| format!("MSG orders.{n} 7 0\r\n\r\n")).collect();
    assert!(got == expected && !a.effects.more);
}

#[test]
fn subjects_are_the_tenants_own() {
    let (mut node, mut a) = alice();
    let mut b = Nats::quiet(&mut node, "tenantB", "bob");
    let mut native = node.client("tenantA", "carol");
    assert_eq!(a.say(&mut node, "SUB orders.* 7\r\n"), "");
    b.say(&mut node, "SUB orders.* 7\r\n");
    native.say(&mut node, subscribe(1, "orders.>"));
    assert_eq!(a.say(&mut node, "PUB orders.new 5\r\nhello\r\n"), "MSG orders.new 7 5\r\nhello\r\n");
    assert_eq!(messages(&native.read()), ["orders.new=hello"]);
    native.publish(&mut node, "orders.old", b"x");
    assert_eq!(a.read(), "MSG orders.old 7 1\r\nx\r\n");
    assert_eq!(b.read(), "", "another tenant's same subject is another subject");
    assert_eq!(
        a.say(&mut node, "SUB T.tenantA.> q\r\nPUB T.tenantA.bulk.x 0\r\n\r\n"),
        "MSG T.tenantA.bulk.x q 0\r\n\r\n"
    );
}

#[test]
fn a_subscription_that_has_had_its_last_message_is_forgotten() {
    let (mut node, mut a) = alice();
    for _ in 0..3 {
        assert_eq!(
            a.say(&mut node, "SUB _INBOX.a 1\r\nUNSUB 1 1\r\nPUB _INBOX.a 0\r\n\r\n"),
            "MSG _INBOX.a 1 0\r\n\r\n"
        );
        assert_eq!(a.say(&mut node, "PING\r\n"), "PONG\r\n");
        assert!(a.session.subscriptions.is_empty());
    }
}

#[test]
fn a_tenant_without_memory_is_refused_a_subscription_and_keeps_those_it_has() {
    let mut node = Node::new(1);
    let memory = Arc::clone(node.tenant("tenantA").memory());
    let mut a = Nats::quiet(&mut node, "tenantA", "alice");
    a.say(&mut node, "SUB a 1\r\n");
    let before = memory.reserved();
    assert!(before > 0);
    while memory.reserve(100) {}
    let refusal =
        "-ERR 'Permissions Violation for Subscription to \"T.tenantA.*.b\": no memory left for this tenant'\r\n";
    assert_eq!(a.say(&mut node, "SUB b 2\r\n"), refusal);
    assert_eq!(a.say(&mut node, "PUB a 0\r\n\r\nPUB b 0\r\n\r\n"), "MSG a 1 0\r\n\r\n");
    memory.release(memory.reserved() - before);
    assert_eq!(a.say(&mut node, "SUB b 2\r\nPUB b 0\r\n\r\n"), "MSG b 2 0\r\n\r\n");
    a.say(&mut node, "UNSUB 1\r\nUNSUB 2\r\n");
    drop(a);
    assert_eq!(memory.reserved(), 0);
}

#[test]
fn other_tenants_are_refused_and_the_session_stays_open() {
    let (mut node, mut a) = alice();
    let text = "cross-tenant namespaced dest (own tenant \\'tenantA\\')";
    assert_eq!(
        a.say(&mut node, "PUB T.tenantB.live.x 1\r\nx\r\n"),
        format!("-ERR 'Permissions Violation for Publish to \"T.tenantB.live.x\": {text}'\r\n")
    );
    assert_eq!(
        a.say(&mut node, "SUB T.tenantB.> g 1\r\n"),
        format!("-ERR 'Permissions Violation for Subscription to \"T.tenantB.>\" using queue \"g\": {text}'\r\n")
    );
    assert!(a.say(&mut node, "SUB T.*.> 2\r\n").starts_with("-ERR 'Permissions Violation"));
    assert!(
        a.say(&mut node, "PUB a T.tenantB.live.r 0\r\n\r\n").starts_with("-ERR 'Permissions Violation for Publish")
    );
    assert!(a.say(&mut node, "PUB a..b 0\r\n\r\n").contains("malformed destination"));
    assert_eq!(a.effects.denials.len(), 5);
    assert_eq!(a.say(&mut node, "PING\r\n"), "PONG\r\n");
}

#[test]
fn claims_in_connect_grant_nothing() {
    let mut node = Node::new(1);
    let claims = r#"{"verbose":false,"user":"cresco-system","pass":"x","auth_token":"t","jwt":"j","nkey":"k","sig":"s","tenant":"tenantB","role":"SUPERUSER"}"#;
    let mut a = Nats::connected(&mut node, "tenantA", "alice", claims);
    assert!(a.say(&mut node, "SUB T.tenantB.> 1\r\n").starts_with("-ERR 'Permissions Violation"));
    let mut early = Nats::open(&node, "tenantA", "alice", false);
    assert!(early.feed(&mut node, b"SUB a 1\r\n").is_err(), "nothing before CONNECT");
    let mut twice = Nats::quiet(&mut node, "tenantA", "alice");
    assert!(twice.feed(&mut node, b"CONNECT {}\r\n").is_err());
}

#[test]
fn pong_comes_after_the_messages_before_it() {
    let (mut node, mut a) = alice();
    let got = a.say(&mut node, "SUB x 1\r\nPUB x 1\r\n1\r\nPUB x 1\r\n2\r\nPING\r\n");
    assert_eq!(got, "MSG x 1 1\r\n1\r\nMSG x 1 1\r\n2\r\nPONG\r\n");
    let got = a.say(&mut node, "PING\r\nping\r\nPUB x 1\r\n3\r\nPING\r\nPUB x 1\r\n4\r\n");
    assert_eq!(got, "PONG\r\nPONG\r\nMSG x 1 1\r\n3\r\nPONG\r\nMSG x 1 1\r\n4\r\n");
}

#[test]
fn verbose_clients_get_ok() {
    let mut node = Node::new(1);
    let mut a = Nats::open(&node, "tenantA", "alice", false);
    assert_eq!(a.say(&mut node, "CONNECT {}\r\nSUB x 1\r\nPUB y 0\r\n\r\nUNSUB 1\r\n"), "+OK\r\n+OK\r\n+OK\r\n+OK\r\n");
    assert_eq!(a.say(&mut node, "PUB a.* 0\r\n\r\n"), "-ERR 'Invalid Publish Subject'\r\n", "pedantic by default");
}

#[test]
fn requests_find_responders_or_get_a_status_at_once() {
    let (mut node, mut a) = alice();
    node.up(0, 0);
    node.end_startup();
    let mut b = node.client("tenantA", "carol");
    a.say(&mut node, "SUB _INBOX.q.* 0\r\n");
    let head = "NATS/1.0 503\r\nNats-Subject: svc\r\n\r\n";
    assert_eq!(
        a.say(&mut node, "PUB svc _INBOX.q.1 0\r\n\r\n"),
        format!("HMSG _INBOX.q.1 0 {0} {0}\r\n{head}\r\n", head.len())
    );
    b.say(&mut node, subscribe(1, "svc"));
    assert_eq!(a.say(&mut node, "PUB svc _INBOX.q.2 2\r\nhi\r\n"), "");
    assert!(matches!(&b.read()[..], [Got::Message { reply, .. }] if reply == "_INBOX.q.2"));
    b.publish(&mut node, "_INBOX.q.2", b"re");
    assert_eq!(a.read(), "MSG _INBOX.q.2 0 2\r\nre\r\n");
}

#[test]
fn answers_to_requests_do_not_overtake_earlier_messages_of_the_connection() {
    let (mut node, mut a) = alice();
    node.up(0, 0);
    node.end_startup();
    a.say(&mut node, "SUB _INBOX.q.* 0\r\nPUB x 0\r\n\r\n");
    let [before, after] = ["1", "2"].map(|text| format!("PUB _INBOX.q.1 1\r\n{text}\r\n"));
    for (request, answer) in [("svc", "HMSG _INBOX.q.1 0 "), ("$SYS.REQ.USER.INFO", "MSG _INBOX.q.1 0 ")] {
        let got = a.say(&mut node, &format!("{before}PUB {request} _INBOX.q.1 0\r\n\r\n{after}PING\r\n"));
        let rest = got.strip_prefix("MSG _INBOX.q.1 0 1\r\n1\r\n").expect(&got);
        let rest = rest.strip_prefix(answer).expect(&got);
        assert!(rest.ends_with("\r\nMSG _INBOX.q.1 0 1\r\n2\r\nPONG\r\n"), "{got}");
    }
}

#[test]
fn an_unanswered_request_costs_the_same_however_many_subscriptions_its_session_has() {
    let (mut node, mut a) = alice();
    node.up(0, 0);
    node.end_startup();
    let inboxes: String = (0..5_000).map(|n| format!("SUB _INBOX.{n}.* {n}\r\n")).collect();
    a.say(&mut node, &format!("{inboxes}SUB replies.4 x\r\nSUB > all\r\nUNSUB all\r\nPUB other 0\r\n\r\n"));
    for (reply, sid) in [("_INBOX.4321.9", "4321"), ("replies.4", "x")] {
        let request = format!("PUB svc {reply} 0\r\n\r\n");
        let used = a.session.on_bytes(request.as_bytes(), NOW, &mut a.effects).unwrap();
        let units = a.effects.batch.work.units();
        assert!(used == request.len() && units < 500, "{units} units");
        assert!(a.read().starts_with(&format!("HMSG {reply} {sid} ")));
    }
    a.say(&mut node, "UNSUB 4321\r\nPUB other 0\r\n\r\n");
    assert_eq!(a.say(&mut node, "PUB svc _INBOX.4321.9 0\r\n\r\n"), "", "nobody waits there any more");
}

#[test]
fn the_search_for_a_requesters_subscription_has_an_end() {
    let (mut node, mut a) = alice();
    node.up(0, 0);
    node.end_startup();
    // All combinations of ten tokens and wildcards. None of them matches in the end.
    let filter = |n: u32| (0..10).map(|bit| if n >> bit & 1 == 0 { "a." } else { "*." }).collect::<String>();
    let filters: String = (0..1 << 10).map(|n| format!("SUB {}end {n}\r\n", filter(n))).collect();
    a.say(&mut node, &format!("{filters}PUB other 0\r\n\r\n"));
    let request = format!("PUB svc {}other 0\r\n\r\n", filter(0));
    a.session.on_bytes(request.as_bytes(), NOW, &mut a.effects).unwrap();
    let units = a.effects.batch.work.units();
    let most = OWN_SEARCH_NODES_MAX * WORK_TABLE_NODE;
    assert!((most..most + WORK_DECISION + 120).contains(&units), "{units} units");
    assert_eq!(a.read(), "");
}

#[test]
fn a_class_may_be_asked_for_by_header() {
    let (mut node, mut a) = alice();
    let mut native = node.client("tenantA", "carol");
    native.say(&mut node, subscribe(1, "T.tenantA.bulk.x"));
    let block = "NATS/1.0\r\nGlocal-Class: bulk\r\n\r\n";
    a.say(&mut node, &format!("HPUB x {} {}\r\n{block}p\r\n", block.len(), block.len() + 1));
    assert_eq!(messages(&native.read()), ["T.tenantA.bulk.x=p"]);
    let bad = block.replace("bulk", "fast");
    let answer = a.say(&mut node, &format!("HPUB x {} {}\r\n{bad}p\r\n", bad.len(), bad.len() + 1));
    assert!(answer.contains("unknown class"), "{answer}");
}

#[test]
fn headers_that_no_broker_could_carry_are_refused_at_once() {
    let (mut node, mut a) = alice();
    let block = format!("NATS/1.0\r\nX: {}\r\n\r\n", "x".repeat(HEADERS_BYTES_MAX));
    let answer = a.say(&mut node, &format!("HPUB x {} {}\r\n{block}\r\n", block.len(), block.len()));
    assert!(answer.contains(&format!("headers are larger than {HEADERS_BYTES_MAX} bytes")), "{answer}");
    assert_eq!(a.say(&mut node, "PING\r\n"), "PONG\r\n");
}

#[test]
fn subscriptions_end_with_unsub() {
    let (mut node, mut a) = alice();
    a.say(&mut node, "SUB x 1\r\nSUB x 1\r\nUNSUB 1 2\r\nUNSUB 99\r\n");
    let got = a.say(&mut node, "PUB x 1\r\n1\r\nPUB x 1\r\n2\r\nPUB x 1\r\n3\r\n");
    assert_eq!(got, "MSG x 1 1\r\n1\r\nMSG x 1 1\r\n2\r\n", "one subscription, two deliveries");
    let mut deaf = Nats::connected(&mut node, "tenantA", "dan", r#"{"verbose":false,"echo":false}"#);
    assert_eq!(deaf.say(&mut node, "SUB y 1\r\nPUB y 0\r\n\r\n"), "");
}

#[test]
fn user_info_has_only_the_identity_of_the_caller() {
    let (mut node, mut a) = alice();
    let answer = a.say(&mut node, "SUB _INBOX.> 1\r\nPUB $SYS.REQ.USER.INFO _INBOX.u 0\r\n\r\n");
    assert!(answer.starts_with("MSG _INBOX.u 1 ") && answer.contains("\"tenant\":\"tenantA\""), "{answer}");
    assert!(answer.contains("\"role\":\"TENANT\"") && !answer.contains("tenantB"));
}

#[test]
fn advisories_are_delivered_only_to_filters_that_name_them() {
    let mut node = Node::new(1);
    let advisor = crate::session::advisory::Advisor::new(Arc::clone(&node.shared));
    let mut wide = Nats::quiet(&mut node, "tenantA", "bob");
    wide.say(&mut node, "SUB > 1\r\nSUB *.connect.> 2\r\nSUB T.tenantA.> 3\r\nSUB T.tenantA.ctrl.> 4\r\n");
    let mut native = node.client("tenantA", "dan");
    native.say(&mut node, subscribe(1, ">"));
    let mut superuser = node.client("cresco-system", "root");
    superuser.say(&mut node, subscribe(1, "T.*.>"));
    let mut a = Nats::quiet(&mut node, "tenantA", "alice");
    a.say(&mut node, "SUB $ADV.> 1\r\nSUB advisory.> 2\r\n");
    let carol = principal("tenantA", "carol", Role::Tenant);
    advisor.report(&carol, 1, &crate::session::event::Event::Connect, NOW);
    advisor.say_all(NOW);
    let got = a.read();
    assert!(got.contains("MSG $ADV.connect.region-a.carol 1 "), "{got}");
    assert!(got.contains("MSG advisory.connect.region-a.carol 2 "), "{got}");
    assert_eq!(wide.read(), "");
    assert_eq!((native.read(), superuser.read()), (Vec::new(), Vec::new()));
    assert!(
        a.say(&mut node, "PUB T.tenantA.ctrl.advisory.connect 0\r\n\r\n")
            .contains("advisories are written by the node")
    );
    a.say(&mut node, "PUB advisory.connect 1\r\nx\r\n");
    assert!(wide.read().starts_with("MSG advisory.connect 1 1\r\nx\r\n"), "in class live the name is an ordinary one");
}

#[test]
fn a_client_that_another_broker_can_serve_gets_an_error_after_which_it_reconnects() {
    let last_words = |client: &Nats, reason| {
        let mut out = BytesMut::new();
        client.session.write_close(CloseReason::Deny(reason), &mut out);
        String::from_utf8(out.to_vec()).unwrap()
    };
    let mut node = Node::new(1);
    let open = Nats::quiet(&mut node, "tenantA", "alice");
    for reason in [Deny::SealedElsewhere, Deny::UnknownTenant] {
        assert_eq!(last_words(&open, reason), "-ERR 'Stale Connection'\r\n");
    }
    let new = Nats::open(&node, "tenantA", "alice", false);
    assert!(last_words(&new, Deny::SealedElsewhere).contains("only relays the sealed tenant"));
}
