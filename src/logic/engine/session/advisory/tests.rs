//! Tests of the delivery and the limits of advisories and republished messages.

use glocal_core::access::identity::Role;
use glocal_core::count::Drop as DropReason;
use glocal_core::limits::TURN_WORK;

use super::*;
use crate::driver::Command;
use crate::limits::{DELIVERY_SUBS_MAX, WORK_SESSION_COPY};
use crate::testing::{Client, Got, NOW, Node, messages, principal, subscribe};

impl Advisor {
    /// Returns the publishers that have got messages.
    pub(crate) fn woken(&self) -> Vec<AdvisoryPublisher> {
        self.queues.with(|queues| std::mem::take(&mut queues.woken))
    }

    /// Publishes all messages, which must find room. Returns the commands for the control half.
    pub(crate) fn say_all(&self, now: Time) -> Vec<Command> {
        let mut effects = Effects::default();
        for mut publisher in self.woken() {
            let mut next = Next::Turn;
            while next == Next::Turn {
                next = self.turn(&mut publisher, now, &mut effects);
                effects.flush(&self.shared, now);
            }
            assert_eq!(next, Next::Rest);
            self.park(publisher);
        }
        effects.commands
    }
}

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
    advisor.report(&carol, 7, &Event::Connect, NOW);
    advisor.report(&bob, 8, &Event::Disconnect { reason: "closed".to_owned() }, NOW);
    advisor.report(&carol, 7, &denied, NOW);
    advisor.say_all(NOW);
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
        advisor.report(&carol, session, &Event::Connect, NOW);
    }
    advisor.say_all(NOW);
    assert_eq!(messages(&a.read()).len(), ADVISORIES_PER_SECOND as usize);
    advisor.report(&carol, 999, &Event::Connect, NOW.plus_millis(2_000));
    advisor.say_all(NOW);
    let heard = messages(&a.read());
    assert!(heard.len() == 1 && heard[0].contains("\"left_out\":50"), "{heard:?}");
}

#[test]
fn a_subscription_that_an_advisory_fulfils_ends() {
    let (mut node, advisor, mut a) = advised();
    a.say(&mut node, glocal_wire::control::Unsubscribe { sid: 1, max: Some(1) }.into());
    let carol = principal("tenantA", "carol", Role::Tenant);
    advisor.report(&carol, 1, &Event::Connect, NOW);
    let told = advisor.say_all(NOW);
    assert!(matches!(&told[..], [Command::Unsubscribe { sid: 1, max: None, .. }]), "{told:?}");
}

#[test]
fn advisories_about_sessions_that_get_no_turn_take_bounded_memory_and_are_counted() {
    const EVENTS: u64 = 2_000;
    let (node, advisor, mut a) = advised();
    let carol = principal("tenantA", "carol", Role::Tenant);
    (0..EVENTS).for_each(|second| advisor.report(&carol, 1, &Event::Connect, NOW.plus_millis(second * 1000)));
    assert!(node.tenant("tenantA").memory().used() <= SESSION_ADVISORIES_BYTES_MAX + 1024);
    advisor.say_all(NOW);
    let left_out = EVENTS - a.read().len() as u64;
    advisor.report(&carol, 1, &Event::Connect, NOW.plus_millis(EVENTS * 1000));
    advisor.say_all(NOW);
    assert!(left_out > 0 && messages(&a.read())[0].contains(&format!("\"left_out\":{left_out}")));
}

// tier: complete
#[test]
fn a_large_fan_out_costs_its_author_nothing_and_takes_many_short_turns_in_order() {
    const SUBSCRIPTIONS: usize = 20_000;
    type Say = fn(&Advisor, &Arc<Tenant>, u8);
    let republish: Say = |advisor, tenant, n| advisor.republish(tenant, "x", Bytes::new(), vec![n].into(), NOW);
    let advise: Say = |advisor, tenant, n| advisor.publish(tenant, "$JS.EVENT.ADVISORY.x".into(), vec![n].into(), NOW);
    let report: Say =
        |advisor, _, n| advisor.report(&principal("tenantA", "carol", Role::Tenant), n.into(), &Event::Connect, NOW);

    for (filter, say) in [("x", republish), ("$JS.EVENT.ADVISORY.>", advise), ("advisory.>", report)] {
        let mut node = Node::new(1);
        let advisor = Advisor::new(Arc::clone(&node.shared));
        let mut bob = node.client("tenantA", "bob");
        node.subscribe_many(&bob, (0..SUBSCRIPTIONS).map(|_| filter.to_owned()));
        bob.read();
        (0..3).for_each(|number| say(&advisor, &node.tenant("tenantA"), number));
        assert!(bob.read().is_empty());

        let mut publisher = advisor.woken().pop().unwrap();
        let mut effects = Effects::default();
        let mut next = Next::Turn;
        let mut copies = Vec::new();
        while next != Next::Rest {
            next = advisor.turn(&mut publisher, NOW, &mut effects);
            let units = effects.batch.work.units();
            assert!(units <= TURN_WORK + u32::try_from(DELIVERY_SUBS_MAX).unwrap() * WORK_SESSION_COPY, "{units}");
            effects.flush(&node.shared, NOW);
            let before = copies.len();
            for got in bob.read() {
                let Got::Message { payload, sids, .. } = got else { continue };
                copies.extend(std::iter::repeat_n(payload, sids.len()));
            }
            assert!(copies.len() - before < SUBSCRIPTIONS, "{filter}: a fan-out has no pause");
        }
        assert!(copies.len() == 3 * SUBSCRIPTIONS && copies.is_sorted(), "{filter}: {} copies", copies.len());
    }
}

#[test]
fn republished_messages_wait_for_a_slow_subscriber_and_are_charged_meanwhile() {
    const MESSAGES: usize = 400;
    let payload = Bytes::from_static(&[0; 60_000]);
    let (mut node, advisor, mut alice) = advised();
    alice.say(&mut node, subscribe(2, "x"));
    let tenant = node.tenant("tenantA");
    (0..MESSAGES).for_each(|_| advisor.republish(&tenant, "x", Bytes::new(), payload.clone(), NOW));
    assert!(advisor.unsent_bytes(tenant.key()).min(tenant.memory().used()) > MESSAGES * payload.len());

    let mut publisher = advisor.woken().pop().unwrap();
    let mut effects = Effects::default();
    let mut reads = Vec::new();
    loop {
        let next = advisor.turn(&mut publisher, NOW, &mut effects);
        effects.flush(&node.shared, NOW);
        if next != Next::Turn {
            reads.push(alice.read().len());
        }
        if next == Next::Rest {
            break;
        }
    }
    assert!(reads.len() > 1 && reads.iter().sum::<usize>() == MESSAGES, "{reads:?}");
    assert_eq!(tenant.counters().class(Class::Bulk).drops(DropReason::Congested), 0);
    assert_eq!(advisor.unsent_bytes(tenant.key()), 0);

    // This message comes between the last turn and the rest.
    advisor.republish(&tenant, "x", Bytes::new(), payload, NOW);
    advisor.park(publisher);
    advisor.say_all(NOW);
    assert_eq!(alice.read().len(), 1);
}
