//! Rate limits of NATS sessions, and their error messages.

use glocal_core::limits::{SESSION_COMMANDS_BURST, SESSION_COMMANDS_PER_S};
use glocal_core::quota::rate::RateLimits;

use super::*;
use crate::limits::RATE_TEXTS_PER_SECOND;

#[test]
fn messages_above_the_rate_cause_a_few_violations_a_second() {
    let (mut node, mut a) = alice();
    node.limit_messages("tenantA", 10);
    let told = a.say(&mut node, &"PUB x 1\r\np\r\n".repeat(500));
    let text = "-ERR 'Permissions Violation for Publish to \"x\": rate limit exceeded, try again in 100 ms'\r\n";
    assert_eq!(told, text.repeat(usize::try_from(RATE_TEXTS_PER_SECOND).unwrap()));
    let tenant = node.tenant("tenantA");
    let live = tenant.counters().class(Class::Live);
    assert_eq!((live.published.value(), live.drops(DropReason::Rate)), (10, 490));
    assert_eq!(tenant.counters().denials(Access::Write, Deny::Rate), 490);
    assert_eq!(a.say(&mut node, "SUB x 1\r\nPING\r\n"), "PONG\r\n", "the session is open and hears the rest");
}

#[test]
fn messages_refused_for_other_reasons_are_charged() {
    let mut node = Node::new(1);
    let mut a = Nats::connected(&mut node, "tenantA", "alice", r#"{"verbose":false,"pedantic":true,"headers":true}"#);
    node.limit_messages("tenantA", 3);
    let class = "NATS/1.0\r\nGlocal-Class: nonsense\r\n\r\n";
    let length = class.len();
    let total = class.len() + 1;
    let unknown = format!("HPUB x {length} {total}\r\n{class}p\r\n");
    let told =
        a.say(&mut node, &format!("PUB x.* 1\r\np\r\n{unknown}PUB T.tenantB.live.x 1\r\np\r\nPUB x.* 1\r\np\r\n"));
    let lines: Vec<_> = told.lines().collect();
    assert_eq!(lines[0], "-ERR 'Invalid Publish Subject'");
    assert!(lines[1].contains("unknown class") && lines[2].contains("cross-tenant"), "{told}");
    assert!(lines[3].contains("rate limit exceeded"), "{told}");
}

#[test]
fn reliable_publishes_wait_until_the_limit_allows_them() {
    let (mut node, mut a) = alice();
    node.limit_messages("tenantA", 10);
    assert_eq!(a.say(&mut node, &"PUB T.tenantA.bulk.x 1\r\np\r\n".repeat(11)), "");
    assert_eq!((a.effects.waits, a.effects.until), (true, Some(NOW.plus_millis(100))));
    node.tenant("tenantA").ingress().set(RateLimits::NONE);
    assert_eq!(a.say(&mut node, "PING\r\n"), "PONG\r\n");
    assert_eq!(node.tenant("tenantA").counters().class(Class::Bulk).published.value(), 11);
}

#[test]
fn a_flood_of_subscriptions_waits_for_the_rate_limiter() {
    let (mut node, mut a) = alice();
    // The ping after CONNECT was one command.
    let flood = "UNSUB 9\r\n".repeat(usize::try_from(SESSION_COMMANDS_BURST).unwrap() - 1);
    assert_eq!(a.say(&mut node, &flood), "");
    assert!(!a.effects.waits);
    assert_eq!(a.say(&mut node, "PING\r\n"), "");
    let until = NOW.plus_micros(1_000_000 / SESSION_COMMANDS_PER_S);
    assert_eq!((a.effects.waits, a.effects.until), (true, Some(until)));
    let mut b = Nats::quiet(&mut node, "tenantA", "bob");
    assert_eq!(b.say(&mut node, "PING\r\n"), "PONG\r\n", "nobody else waits");
    let used = a.session.on_bytes(b"PING\r\n", until, &mut a.effects).unwrap();
    assert_eq!((used, a.read().as_str()), (6, "PONG\r\n"));
}
