//! Costs and limits of requests under a grant. The isolation matrix and the simulator check who gets an answer.

use glocal_core::access::bundle::Section;
use glocal_core::access::naming::NamingMode;
use glocal_core::delivery::replies::Address;
use glocal_core::quota::memory::MemoryLimits;

use super::*;
use crate::fixtures::grant;
use crate::limits::{CALL_MS, CALL_SHORT_MS, SESSION_CALLS_MAX};
use crate::session::home_port::Response;

/// A responder of tenantA in region-b, and a caller of the tenant `private` in region-a.
struct Cast {
    line: Line,
    responder: Client,
    caller: Client,
}

const INBOX: &str = "_INBOX.region-a.bob.1";

impl Cast {
    fn new() -> Self {
        let mut line = Line::new();
        for node in &line.nodes {
            let mut sections: Vec<_> = node.shared.tenants().iter().map(|one| Section::clone(&one.section())).collect();
            let owner = sections.iter_mut().find(|section| section.tenant.as_str() == "tenantA").unwrap();
            owner.grants = vec![grant("svc", "private", "request", "svc.>"), grant("all", "tenantB", "any", ">")];
            node.shared.tenants().renew(sections.into_iter().map(Arc::new)).unwrap();
            node.name_as(NamingMode::Namespaced);
        }
        let mut responder = line.client(B, "responder");
        line.say(B, &mut responder, subscribe(1, "svc.x"));
        responder.publish(&mut line.nodes[B], "before", b"");
        let mut caller = line.nodes[A].client("private", "bob");
        line.say(A, &mut caller, subscribe(1, INBOX));
        caller.publish(&mut line.nodes[A], "T.tenantA.live.svc.before", b"");
        line.carry();
        Self { line, responder, caller }
    }

    /// Sends a request, and returns the code of its refusal.
    fn request(&mut self, name: &str, reply: &str) -> Option<String> {
        let request = publish(None, Some(1), &format!("T.tenantA.live.{name}"), reply, b"");
        self.caller.feed_at(&mut self.line.nodes[A], &request, self.line.now).unwrap();
        denied(&self.caller.read()).pop().map(|(.., code)| code)
    }

    /// Returns the reply subject that the responder sees.
    fn call(&mut self) -> String {
        assert_eq!(self.request("svc.x", INBOX), None);
        self.line.carry();
        let Some(Got::Message { reply, .. }) = self.responder.read().pop() else { panic!("no request") };
        reply
    }

    fn answer(&mut self, class: Class, reply: &str, payload: &[u8]) {
        let answer = publish(Some(class), None, reply, "", payload);
        self.responder.feed_at(&mut self.line.nodes[B], &answer, self.line.now).unwrap();
    }

    fn reserved(&self, node: usize, tenant: &str) -> usize {
        self.line.nodes[node].tenant(tenant).memory().reserved()
    }
}

#[test]
fn an_answer_travels_in_the_owners_lanes_for_granted_messages_and_needs_no_reply_route() {
    for class in Class::ALL {
        let mut cast = Cast::new();
        let reply = cast.call();
        let owner = cast.line.nodes[B].tenant("tenantA");
        assert!(owner.replies().is_empty());
        cast.answer(class, &reply, b"yes");
        let link = cast.line.nodes[B].link(1);
        let queued = link.inbox().with(|lanes| owner.key().both().map(|key| lanes.sched().lane_backlog(key, class)));
        assert!(queued[0] == 0 && queued[1] > 0, "{class}: {queued:?}");
        cast.line.carry();
        assert_eq!(messages(&cast.caller.read()), [format!("{INBOX}=yes")]);
    }
}

#[test]
fn confirmations_that_wait_for_room_do_not_delay_the_owners_own_answers() {
    let mut cast = Cast::new();
    let reply = cast.call();
    let mut port = cast.line.port(B);
    let origin = cast.line.nodes[A].shared.own;
    let mut confirm = |inbox: &str| {
        let to = Address { inbox: inbox.into(), origin, token: 0 };
        let (headers, payload) = (bytes::Bytes::new(), home::LARGE.into());
        let answer = Response { to, shown: None, reply: String::new(), headers, payload, is_delivery: false };
        cast.line.at_home(|shared, batch| port.send(shared, answer, cast.line.now, batch));
        let keys = cast.line.nodes[B].tenant("tenantA").key().both();
        let link = cast.line.nodes[B].link(1);
        (link.inbox().with(|lanes| keys.map(|key| lanes.sched().lane_backlog(key, Class::Ctrl))), port.is_waiting())
    };
    let full = (0..1_000).map(|_| confirm(&reply)).find(|(_, is_waiting)| *is_waiting);
    let ([own, granted], _) = full.unwrap();
    assert!(own == 0 && granted > 0);
    let ([own, _], _) = confirm("_INBOX.own");
    assert!(own > 0);
    cast.line.carry();
    assert_eq!(cast.caller.read().len(), 1);
}

#[test]
fn a_worker_at_another_broker_can_answer_for_the_responder() {
    let mut cast = Cast::new();
    let reply = cast.call();
    let mut worker = cast.line.client(G, "worker");
    cast.line.say(G, &mut worker, subscribe(1, "work"));
    cast.line.edit(|section| section.owner_only_replies = true);
    assert_eq!(cast.responder.send(&mut cast.line.nodes[B], &publish(None, None, "work", &reply, b"")), []);
    cast.line.carry();
    assert_eq!(worker.read().len(), 1);
    worker.publish(&mut cast.line.nodes[G], &reply, b"done");
    cast.line.carry();
    assert_eq!(messages(&cast.caller.read()), [format!("{INBOX}=done")]);
}

#[test]
fn a_late_answer_and_one_of_a_third_tenant_are_counted_and_dropped() {
    let mut cast = Cast::new();
    let [early, late] = [(); 2].map(|()| cast.call());
    let mut third = cast.line.nodes[A].client("tenantB", "eve");
    third.publish(&mut cast.line.nodes[A], &format!("T.tenantA.live.{early}"), b"forged");
    cast.answer(Class::Live, &early, b"true");
    cast.line.carry();
    assert_eq!(messages(&cast.caller.read()), [format!("{INBOX}=true")]);

    cast.line.now = cast.line.now.plus_millis(CALL_MS);
    cast.answer(Class::Live, &late, b"late");
    cast.line.carry();
    assert_eq!((cast.caller.read(), cast.line.drops(A, Class::Live, DropReason::Unasked)), (vec![], 2));
}

#[test]
fn a_service_may_take_as_long_as_with_nats_server() {
    let mut cast = Cast::new();
    let slow = cast.call();
    cast.line.now = cast.line.now.plus_millis(119_000);
    // A new call frees the expired ones.
    assert!(cast.request("svc.none", INBOX).is_none());
    cast.answer(Class::Live, &slow, b"slow");
    cast.line.carry();
    assert_eq!(messages(&cast.caller.read()), [format!("{INBOX}=slow")]);
}

#[test]
fn old_calls_without_an_answer_give_way_to_new_ones() {
    let mut cast = Cast::new();
    for _ in 0..3 {
        assert!((0..SESSION_CALLS_MAX).all(|_| cast.request("svc.none", INBOX).is_none()));
        cast.line.now = cast.line.now.plus_millis(CALL_SHORT_MS);
    }
}

#[test]
fn open_calls_have_a_limit_and_take_the_callers_memory_until_they_end() {
    let mut cast = Cast::new();
    assert_eq!(cast.request("svc.none", "_INBOX.region-a.other.1").as_deref(), Some("reply-owner"));
    let before = [cast.reserved(A, "tenantA"), cast.reserved(A, "private")];
    assert!((0..SESSION_CALLS_MAX).all(|_| cast.request("svc.none", INBOX).is_none()));
    assert_eq!(cast.request("svc.none", INBOX).as_deref(), Some("open-requests"));
    assert_eq!(cast.reserved(A, "tenantA"), before[0]);
    assert!(cast.reserved(A, "private") > before[1] + (2 << 20));

    cast.line.now = cast.line.now.plus_millis(CALL_MS);
    cast.line.nodes[A].driver.tick(cast.line.now, 0);
    while cast.line.nodes[A].driver.sweep(cast.line.now) {}
    assert!(cast.reserved(A, "private") < before[1] + (64 << 10));

    cast.line.nodes[A].shared.tenants().memory().set(MemoryLimits::of_node(8 << 20));
    let refusal = (0..SESSION_CALLS_MAX).find_map(|_| cast.request("svc.none", INBOX));
    assert_eq!(refusal.as_deref(), Some("memory"));
    cast.line.nodes[A].client("private", "newcomer");
}

#[test]
fn a_caller_that_does_not_read_never_delays_the_owner() {
    let mut cast = Cast::new();
    let replies: Vec<_> = (0..400).map(|_| cast.call()).collect();
    for reply in &replies {
        cast.answer(Class::Ctrl, reply, home::LARGE);
        cast.line.carry();
    }
    cast.line.pass(RELIABLE_TICK_MS);
    assert!(cast.line.is_idle(), "all answers are acknowledged");
    let dropped = cast.line.nodes[A].tenant("private").counters().class(Class::Ctrl).drops(DropReason::Congested);
    assert!(dropped > 0);
    assert_eq!(messages(&cast.caller.read()).len() as u64 + dropped, 400);
}
