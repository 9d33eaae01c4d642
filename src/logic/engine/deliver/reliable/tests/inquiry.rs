//! Inquiries on their way to a broker, and traces.

use std::collections::BTreeSet;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use glocal_core::access::bundle::AgentRule;
use glocal_core::access::identity::Role;
use glocal_core::limits::{LIVE_AGE_MS_MAX, LIVE_BURST_FACTOR, RELIABLE_SILENT_MS_MAX};

use super::*;
use crate::fixtures::{filter, label, node};
use crate::inquiry::reach::Edges;
use crate::inquiry::trace::{Probe, Step, Tracer};
use crate::inquiry::usage::Query;
use crate::inquiry::{InquiryRequester, Question};
use crate::limits::{INQUIRIES_WAITING_MAX, TRACE_WAITED_MS};
use crate::session::home_port::{Port, Response};
use crate::shared::inquiries::Inquiry;
use crate::testing::{NODES, denied, head, principal};

const ASK_B: &str = "$JS.API.GLOCAL.ASK.region-b.b";

fn rule(agent: &str, deny: bool, write: bool, names: &str) -> AgentRule {
    AgentRule { region: None, agent: Some(label(agent)), deny, write, filter: filter(names), fleet: Default::default() }
}

impl Line {
    /// Returns a line in which `boss` is the administrator of tenantA.
    fn administered(rules: &[AgentRule]) -> Self {
        let line = Self::new();
        line.edit(|section| {
            section.administrators.agents = vec![node("region-a/boss")];
            section.rules = rules.to_vec();
        });
        line
    }

    fn inquire(&mut self, client: &mut Client, name: &str, reply: &str) -> Vec<Got> {
        let mut got = client.send(&mut self.nodes[A], &publish(Some(Class::Ctrl), Some(1), name, reply, b"{}"));
        self.carry();
        got.extend(client.read());
        got
    }

    fn inquiries(&self, at: usize) -> Vec<Inquiry> {
        let inquiries = &self.nodes[at].shared.inquiries;
        let Poll::Ready(keys) = inquiries.poll_opened(&Context::from_waker(Waker::noop())) else { return Vec::new() };
        keys.into_iter().flat_map(|key| std::iter::from_fn(move || inquiries.take(key))).collect()
    }

    pub(super) fn trace(&self, at: usize, agent: &str, subject: &str) -> Step {
        let node = &self.nodes[at];
        let tenant = node.tenant("tenantA");
        let asker = InquiryRequester::of(&tenant, &principal("tenantA", agent, Role::Tenant), Role::Tenant).unwrap();
        let edges = Edges { head: &head(), up: &BTreeSet::new() };
        let targets = (at != A).then(|| vec![NODES[B].to_owned()]);
        let probe = Probe { subject: subject.to_owned(), targets, ..Probe::default() };
        let tracer = Tracer {
            shared: &node.shared,
            tenant: &tenant,
            asker: &asker,
            role: Role::Tenant,
            edges,
            now: self.now,
            date: glocal_core::time::UnixTime(0),
        };
        tracer.step(&probe).unwrap()
    }
}

fn causes(step: &Step) -> Vec<&str> {
    step.stops.iter().map(|stop| stop.cause.as_str()).collect()
}

#[test]
fn no_subscriber_gets_an_inquiry_or_its_answer() {
    let mut line = Line::new();
    let mut alice = line.publisher("alice");
    let mut spies = [A, B].map(|at| line.client(at, "spy"));
    for (at, spy) in [A, B].into_iter().zip(&mut spies) {
        line.say(at, spy, subscribe(1, ">"));
        assert_eq!(denied(&line.say(at, spy, subscribe(2, ASK_B)))[0].2, "home-only");
    }
    line.say(A, &mut alice, subscribe(1, "_INBOX.a"));
    assert_eq!(acks(&line.inquire(&mut alice, ASK_B, "_INBOX.a")), [(1, 1)]);
    assert!(line.inquiries(A).is_empty() && line.inquiries(0).is_empty());
    let inquiry = line.inquiries(B).remove(0);
    assert_eq!(inquiry.sender.agent(), Some(&label("alice")));

    let shared = Arc::clone(&line.nodes[B].shared);
    let (reply, headers, payload) = (String::new(), Bytes::new(), Bytes::from("answer"));
    let answer = Response { to: inquiry.reply, shown: None, reply, headers, payload, is_delivery: false };
    let mut batch = Batch::default();
    Port::open(&shared, line.nodes[B].tenant("tenantA")).send(&shared, answer, line.now, &mut batch);
    flush(&mut batch, &shared, line.now);
    line.carry();
    assert_eq!(alice.read().len(), 1);
    assert!(spies.iter_mut().all(|spy| spy.read().is_empty()));
}

#[test]
fn only_superusers_ask_about_another_tenant_and_a_reply_is_no_inquiry() {
    let mut line = Line::new();
    let name = format!("T.tenantA.ctrl.{ASK_B}");
    let mut bob = line.nodes[A].client("tenantB", "bob");
    assert_eq!(denied(&line.inquire(&mut bob, &name, "_INBOX.a"))[0].2, "cross-tenant");
    let mut root = line.nodes[A].client("cresco-system", "root");
    assert_eq!(denied(&line.inquire(&mut root, "T.tenantA.ctrl.$JS.API.INFO", "_INBOX.a"))[0].2, "cross-tenant");
    assert_eq!(acks(&line.inquire(&mut root, &name, "")), [(1, 0)]);
    assert!(line.inquiries(B).is_empty());
    line.inquire(&mut root, &name, "_INBOX.a");
    assert_eq!(line.inquiries(B).len(), 1);

    let tenant = line.nodes[B].tenant("tenantA");
    assert!(InquiryRequester::of(&tenant, &principal("tenantB", "bob", Role::Tenant), Role::Tenant).is_none());
}

#[test]
fn a_flood_of_inquiries_is_bounded_and_leaves_room_for_administrators() {
    let mut line = Line::administered(&[rule("alice", false, true, "only.this")]);
    let mut alice = line.client(A, "alice");
    for _ in 0..INQUIRIES_WAITING_MAX {
        assert_eq!(acks(&line.inquire(&mut alice, ASK_B, "_INBOX.a")), [(1, 1)], "it needs no allow rule");
    }
    assert_eq!(acks(&line.inquire(&mut alice, ASK_B, "_INBOX.a")), [(1, 0)]);
    assert_eq!(line.drops(B, Class::Ctrl, DropReason::Rate), 1);
    let mut boss = line.client(A, "boss");
    assert_eq!(acks(&line.inquire(&mut boss, ASK_B, "_INBOX.a")), [(1, 1)]);
    assert_eq!(line.inquiries(B).len(), INQUIRIES_WAITING_MAX + 1);
}

#[test]
fn an_inquiry_that_is_lost_with_its_broker_is_no_lost_message() {
    let mut line = Line::new();
    let mut alice = line.publisher("alice");
    line.cut = true;
    line.inquire(&mut alice, ASK_B, "_INBOX.a");
    line.pass(RELIABLE_SILENT_MS_MAX);
    assert_eq!([DropReason::TargetGone, DropReason::Gone].map(|reason| line.drops(A, Class::Ctrl, reason)), [0, 1]);
}

#[test]
fn an_agent_may_only_trace_its_own_messages() {
    let line = Line::administered(&[]);
    let tenant = line.nodes[A].tenant("tenantA");
    let as_other = Probe { agent: Some("region-a/boss".to_owned()), ..Probe::default() };
    let questions = [
        Question::Trace(Probe::default()),
        Question::Trace(as_other),
        Question::Brokers,
        Question::Usage(Query::default()),
        Question::Disconnect { session: 1, run: None },
    ];
    let allowed = |agent| {
        let asker = InquiryRequester::of(&tenant, &principal("tenantA", agent, Role::Tenant), Role::Tenant).unwrap();
        questions.each_ref().map(|question| asker.may_ask(question))
    };
    assert_eq!(allowed("alice"), [true, false, false, false, false]);
    assert_eq!(allowed("boss"), [true; 5]);
}

#[test]
fn a_trace_follows_the_routes_and_changes_no_counter() {
    let (line, _alice, mut far) = Line::subscribed();
    let counted = || line.nodes.iter().map(|node| node.counted("tenantA")).collect::<Vec<_>>();
    let before = counted();
    let steps = [A, 0, B].map(|at| line.trace(at, "alice", "x.y"));
    let next = steps.each_ref().map(|step| step.onward.first().map(|onward| onward.edge.as_str()));
    assert_eq!(next, [Some("a-global"), Some("b-global"), None]);
    assert_eq!(steps.each_ref().map(|step| (step.subscriber_count, step.stops.len())), [(0, 0), (0, 0), (1, 0)]);
    assert!(far.read().is_empty() && counted() == before);
}

#[test]
fn a_trace_shows_an_agent_nothing_that_it_may_not_read() {
    let mut line = Line::administered(&[rule("alice", true, false, "wages.>"), rule("far", true, false, "x.secret")]);
    let _alice = line.publisher("alice");
    let mut far = line.client(B, "far");
    for (sid, names) in (1..).zip(["x.>", "wages.may", "wares.*", "_INBOX.abc", "T.tenantA.bulk.big"]) {
        line.say(B, &mut far, subscribe(sid, names));
    }
    let mut root = line.nodes[B].client("cresco-system", "root");
    line.say(B, &mut root, subscribe(1, "T.tenantA.*.wanes.may"));

    assert_eq!(line.trace(A, "boss", "wates.may").similar, ["wages.may", "wares.*"]);
    assert_eq!(line.trace(A, "alice", "wates.may").similar, ["wares.*"]);
    assert_eq!(line.trace(A, "boss", "_INBOX.abd").similar, [""; 0]);
    assert_eq!(causes(&line.trace(A, "boss", "wanes.may")), ["no-subscriber"], "observers are hidden");
    assert_eq!(causes(&line.trace(A, "alice", "big")), ["wrong-class"]);
    assert_eq!(causes(&line.trace(A, "alice", "T.tenantB.live.x")), ["refused"]);

    assert_eq!(line.trace(B, "boss", "x.y").subscribers[0].agent.as_deref(), Some("region-a/far"));
    assert_eq!(line.trace(B, "alice", "x.y").subscribers, []);
    let withheld = |agent| line.trace(B, agent, "x.secret").stops.remove(0).text;
    assert_eq!(
        withheld("boss"),
        "region-a/far may not read this name: denied by the tenant's rule 'deny read x.secret by far'"
    );
    assert_eq!(withheld("alice"), "a subscriber may not read this name: denied by the tenant's own rules");
}

/// Returns the kinds of the queues of a step that has no stop.
#[track_caller]
fn queues(step: &Step) -> Vec<&str> {
    assert_eq!(step.stops, []);
    step.queues.iter().map(|queue| if queue.edge.is_some() { "edge" } else { "subscriber" }).collect()
}

#[test]
fn a_trace_names_the_lane_in_which_messages_wait() {
    let (mut line, mut alice, _far) = Line::subscribed();
    line.publish(&mut alice, Class::Live, 1, b"");
    assert_eq!(queues(&line.trace(A, "alice", "x.y")), [""; 0]);
    line.now = line.now.plus_millis(TRACE_WAITED_MS);
    assert_eq!(queues(&line.trace(A, "alice", "x.y")), ["edge"]);
    line.carry();
    line.now = line.now.plus_millis(TRACE_WAITED_MS);
    assert_eq!(queues(&line.trace(A, "alice", "x.y")), [""; 0]);
    assert_eq!(queues(&line.trace(B, "alice", "x.y")), ["subscriber"]);
    line.now = line.now.plus_millis(LIVE_AGE_MS_MAX);
    assert_eq!(queues(&line.trace(B, "alice", "x.y")), ["subscriber"], "nothing expires at a session");
}

#[test]
fn a_trace_stops_only_at_an_edge_that_drops_the_class() {
    const LARGE: usize = 1 << 20;
    const SMALL: usize = 1_000;
    for (lane_bytes, edge_bytes, dropping) in [
        (LARGE, LARGE, &[][..]),
        (SMALL / LIVE_BURST_FACTOR, LARGE, &[Class::Live, Class::Tele]),
        (SMALL, LARGE, &[Class::Tele]),
        (LARGE, SMALL, &[Class::Tele]),
    ] {
        for class in Class::ALL {
            let (mut line, mut alice, _far) = Line::subscribed();
            line.publish(&mut alice, class, 1, &[0; SMALL]);
            line.nodes[A].shared.links()[0].inbox().with(|lanes| lanes.sched_mut().set_limits(lane_bytes, edge_bytes));
            line.now = line.now.plus_millis(LIVE_AGE_MS_MAX);
            let step = line.trace(A, "alice", &format!("T.tenantA.{}.x.y", class.as_str()));
            if dropping.contains(&class) {
                assert_eq!(causes(&step), ["lane-full"], "{step:?}");
            } else {
                assert_eq!(queues(&step)[0], "edge");
                assert_eq!(step.queues[0].delay_ms, LIVE_AGE_MS_MAX);
            }
        }
    }
}
