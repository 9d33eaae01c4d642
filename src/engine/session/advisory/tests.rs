//! Tests of the delivery and the limits of advisories.

use glocal_core::access::identity::Role;

use super::*;
use crate::testing::{Client, NOW, Node, messages, principal, subscribe};

fn events(got: &[String]) -> Vec<String> {
    got.iter().map(|line| line.split('=').next().unwrap_or_default().to_owned()).collect()
}

/// Returns a broker with a client that subscribes to the advisories of tenantA.
fn advised() -> (Node, Advisor, Client) {
    let mut node = Node::new(1);
    let advisor = Advisor::new(Arc::clone(&node.shared));
    let mut alice = node.client("tenantA", "alice");
    alice.say(&mut node, subscribe(1, "T.tenantA.ctrl.advisory.>"));
    (node, advisor, alice)
}

#[test]
fn a_tenant_gets_advisories_of_its_own_sessions_only() {
    let (mut node, advisor, mut a) = advised();
    let mut b = node.client("tenantB", "bob");
    b.say(&mut node, subscribe(1, "advisory.>"));
    let bob = principal("tenantB", "bob", Role::Tenant);
    let carol = principal("tenantA", "carol", Role::Tenant);
    let denied = Event::Denied { access: "write", subject: "T.tenantB.live.x".to_owned(), code: "cross-tenant" };
    let _ = advisor.report(&carol, 7, &Event::Connect, NOW);
    let _ = advisor.report(&bob, 8, &Event::Disconnect { reason: "closed".to_owned() }, NOW);
    let _ = advisor.report(&carol, 7, &denied, NOW);
    let heard = messages(&a.read());
    assert_eq!(
        events(&heard),
        ["T.tenantA.ctrl.advisory.connect.region-a.carol", "T.tenantA.ctrl.advisory.denied.region-a.carol"]
    );
    assert!(heard[1].contains("\"code\":\"cross-tenant\"") && !heard[1].contains("bob"), "{heard:?}");
    assert_eq!(events(&messages(&b.read())), ["advisory.disconnect.region-a.bob"]);
}

#[test]
fn advisories_are_limited_per_tenant_and_count_omitted_ones() {
    let (_node, advisor, mut a) = advised();
    let carol = principal("tenantA", "carol", Role::Tenant);
    for session in 0..u64::from(ADVISORIES_PER_SECOND) + 50 {
        let _ = advisor.report(&carol, session, &Event::Connect, NOW);
    }
    assert_eq!(messages(&a.read()).len(), ADVISORIES_PER_SECOND as usize);
    let _ = advisor.report(&carol, 999, &Event::Connect, NOW.plus_millis(2_000));
    let heard = messages(&a.read());
    assert!(heard.len() == 1 && heard[0].contains("\"left_out\":50"), "{heard:?}");
}

#[test]
fn a_subscription_that_an_advisory_fulfils_ends() {
    let (mut node, advisor, mut a) = advised();
    a.say(&mut node, glocal_wire::control::Unsubscribe { sid: 1, max: Some(1) }.into());
    let carol = principal("tenantA", "carol", Role::Tenant);
    let told = advisor.report(&carol, 1, &Event::Connect, NOW);
    assert!(matches!(&told[..], [Command::Unsubscribe { sid: 1, max: None, .. }]), "{told:?}");
}
