//! Acknowledged delivery between three brokers in a line.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use bytes::BytesMut;
use glocal_core::count::Drop as DropReason;
use glocal_core::limits::{
    RELIABLE_BACKOFF_MS_MAX, RELIABLE_GIVE_UP_MS, RELIABLE_TICK_MS, RELIABLE_TIMEOUT_MS_FIRST, RELIABLE_WAIT_MS_MAX,
    RELIABLE_WINDOW_BYTES_FIRST,
};
use glocal_core::name::Class;
use glocal_core::time::Time;
use glocal_wire::control::{Control, Memberless, Overflowed, Unsubscribe};

use super::*;
use crate::bridge::lane_reader::LaneReader;
use crate::bridge::lane_writer::LaneWriter;
use crate::deliver::batch::Batch;
use crate::driver::Command;
use crate::session::machine::Machine as _;
use crate::testing::{Client, EDGES, Got, NOW, Node, arrive, denied, encode, in_group, messages, publish, subscribe};

mod calls;
mod cell;
mod fan_out;
mod granted;
mod home;
mod home_turns;
mod hostile;
mod inquiry;
mod jobs;
mod largest;
mod listeners;
mod loss_report;
mod members;
mod mqtt;
mod prepared;
mod pulls;
mod replies;
mod request;
mod restarts;
mod sealed;
mod sites;
mod slow_paths;
mod speculative;
mod unresolved;

/// Indexes of the brokers in the line. The global broker is in the middle.
const G: usize = 0;
const A: usize = 1;
const B: usize = 2;

/// Indexes of the ways in [`Line::ways`].
const G_TO_A: usize = 0;
const A_TO_G: usize = 1;
const G_TO_B: usize = 2;
const B_TO_G: usize = 3;

/// The task that calls [`tick`].
#[derive(Default)]
struct Ticker(AtomicBool);

impl Ticker {
    /// Returns `None` if the broker has work for it.
    fn asleep(node: &Node) -> Option<Arc<Self>> {
        let ticker = Arc::<Self>::default();
        let waker = Waker::from(Arc::clone(&ticker));
        poll_work(&node.shared, &Context::from_waker(&waker)).is_pending().then_some(ticker)
    }

    fn is_woken(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Wake for Ticker {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// One direction of a bridge.
struct Direction {
    edge: usize,
    from: usize,
    to: usize,
    writer: LaneWriter,
    readers: Vec<LaneReader>,
}

struct Line {
    nodes: Vec<Node>,
    ways: Vec<Direction>,
    now: Time,
    /// True if all written data is lost.
    cut: bool,
}

impl Line {
    fn new() -> Self {
        let mut nodes: Vec<Node> = (0..3).map(Node::new).collect();
        for (edge, (_, a, b)) in EDGES.iter().enumerate() {
            nodes[*a].up(edge, 0);
            nodes[*b].up(edge, 0);
        }
        let mut line = Self { nodes, ways: Vec::new(), now: NOW, cut: false };
        for (edge, (_, a, b)) in EDGES.iter().enumerate() {
            for (from, to) in [(*a, *b), (*b, *a)] {
                let readers = line.readers(edge, to);
                line.ways.push(Direction { edge, from, to, writer: LaneWriter::default(), readers });
            }
        }
        line.carry();
        line
    }

    fn readers(&self, edge: usize, to: usize) -> Vec<LaneReader> {
        (0..glocal_core::limits::BRIDGE_STREAMS).map(|_| self.nodes[to].reader(edge)).collect()
    }

    /// Transfers data until the queues are empty. If bridges lose data, there is only one round.
    fn carry(&mut self) {
        while (0..self.ways.len()).fold(false, |moved, at| self.carry_one(at) | moved) {}
    }

    /// Transfers the data that is queued for one bridge now. Returns true if some has arrived.
    fn carry_one(&mut self, at: usize) -> bool {
        self.carry_bytes(at, 1 << 24) > 0
    }

    /// Transfers at least `bytes` bytes that are queued for one bridge, and ends with the slice. Returns their number.
    fn carry_bytes(&mut self, at: usize, bytes: usize) -> usize {
        let way = &mut self.ways[at];
        let link = self.nodes[way.from].link(way.edge);
        let shared = Arc::clone(&self.nodes[way.from].shared);
        let writes = link.inbox().with(|lanes| way.writer.fill(&link, lanes, &shared, self.now, bytes));
        let arrived = writes.into_iter().filter(|_| !self.cut);
        let node = &mut self.nodes[way.to];
        let readers = &mut way.readers;
        node.now = self.now;
        let mut moved = 0;
        for write in arrived {
            let data = write.parts.concat();
            arrive(node, &mut readers[write.stream], &data).unwrap();
            moved += data.len();
        }
        moved
    }

    /// Advances the clock and runs the periodic work of all brokers.
    fn pass(&mut self, millis: u64) {
        self.now = self.now.plus_millis(millis);
        for node in &self.nodes {
            let mut batch = Batch::default();
            // The batch of the periodic task lasts.
            batch.work.add(u32::MAX);
            while tick(&node.shared, self.now, &mut batch) {}
            flush(&mut batch, &node.shared, self.now);
        }
        self.carry();
    }

    /// Ends a bridge, which loses its data in transit, and connects a new one.
    fn reconnect(&mut self, edge: usize, incarnations: [u64; 2]) {
        let (_, a, b) = EDGES[edge];
        for (node, incarnation) in [(a, incarnations[1]), (b, incarnations[0])] {
            let key = self.nodes[node].key(edge);
            self.nodes[node].driver.apply(Command::EdgeDown { edge: key });
            let effective = self.nodes[node].allowed(edge);
            self.nodes[node].driver.apply(Command::EdgeUp { edge: key, effective, peer_incarnation: incarnation });
            self.nodes[node].driver.apply(Command::EdgeReady { edge: key, lists: 0 });
            self.nodes[node].up(edge, 0);
        }
        for at in 0..self.ways.len() {
            if self.ways[at].edge == edge {
                self.ways[at].writer = LaneWriter::default();
                self.ways[at].readers = self.readers(edge, self.ways[at].to);
            }
        }
        self.carry();
    }

    fn client(&mut self, node: usize, agent: &str) -> Client {
        self.nodes[node].client("tenantA", agent)
    }

    /// Returns a client of region-a that has published before, so that region-a knows the interest of other brokers.
    fn publisher(&mut self, agent: &str) -> Client {
        let mut client = self.client(A, agent);
        client.send(&mut self.nodes[A], &publish(Some(Class::Live), None, "before", "", b""));
        self.carry();
        client
    }

    /// Returns a line with a publisher in region-a and a subscriber to `x.>` in region-b.
    fn subscribed() -> (Self, Client, Client) {
        let mut line = Self::new();
        let alice = line.publisher("alice");
        let mut far = line.client(B, "far");
        line.say(B, &mut far, subscribe(1, "x.>"));
        (line, alice, far)
    }

    fn say(&mut self, node: usize, client: &mut Client, control: Control) -> Vec<Got> {
        let got = client.say(&mut self.nodes[node], control);
        self.carry();
        got
    }

    /// Publishes without transferring the message.
    fn publish(&mut self, client: &mut Client, class: Class, number: u64, payload: &[u8]) -> Vec<Got> {
        client.send(&mut self.nodes[A], &publish(Some(class), Some(number), "x.y", "", payload))
    }

    /// Passes a routed frame of the broker `from`, in the given incarnation, to region-a.
    fn routed(&self, (from, incarnation): (usize, u64), control: Control) {
        let node = &self.nodes[A];
        let tenant = node.tenant("tenantA");
        let from = self.nodes[from].shared.own;
        let mut batch = Batch::default();
        assert!(on_routed(&node.shared, &tenant, from, incarnation, control, self.now, &mut batch).is_none());
        flush(&mut batch, &node.shared, self.now);
    }

    fn drops(&self, node: usize, class: Class, reason: DropReason) -> u64 {
        self.nodes[node].tenant("tenantA").counters().class(class).drops(reason)
    }

    fn is_idle(&self) -> bool {
        self.nodes.iter().all(|node| node.shared.reliable.is_idle() && node.shared.reliable.kept_bytes() == 0)
    }
}

fn acks(got: &[Got]) -> Vec<(u64, u32)> {
    let ack = |got: &Got| match got {
        Got::Control(Control::Ack(ack)) => Some((ack.seq, ack.targets)),
        _ => None,
    };
    got.iter().filter_map(ack).collect()
}

#[test]
fn an_acknowledgement_says_that_every_broker_has_it() {
    for class in [Class::Ctrl, Class::Bulk] {
        let mut line = Line::new();
        let mut alice = line.publisher("alice");
        let mut near = line.client(G, "near");
        let mut far = line.client(B, "far");
        assert_eq!(acks(&line.publish(&mut alice, class, 1, b"nobody")), [(1, 0)], "no target at all");
        line.say(B, &mut far, subscribe(1, "x.>"));
        line.say(G, &mut near, subscribe(1, "x.>"));
        assert!(line.publish(&mut alice, class, 2, b"two").is_empty(), "not before they have it");
        line.carry();
        assert_eq!(acks(&alice.read()), [(2, 2)]);
        assert_eq!((messages(&near.read()), messages(&far.read())), (vec!["x.y=two".into()], vec!["x.y=two".into()]));
        assert!(line.is_idle());
    }
}

#[test]
fn the_other_classes_are_not_acknowledged_and_not_kept() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    for class in [Class::Live, Class::Tele] {
        line.publish(&mut alice, class, 1, b"m");
        assert!(line.is_idle());
        line.carry();
        assert!(acks(&alice.read()).is_empty());
    }
    assert_eq!(far.read().len(), 2);
}

#[test]
fn messages_lost_with_a_bridge_are_retransmitted_in_order_and_once() {
    for edge in 0..2 {
        let (mut line, mut alice, mut far) = Line::subscribed();
        line.publish(&mut alice, Class::Ctrl, 1, b"1");
        line.carry();
        assert_eq!(acks(&alice.read()), [(1, 1)]);
        line.cut = true;
        for number in 2..=5u64 {
            line.publish(&mut alice, Class::Ctrl, number, number.to_string().as_bytes());
        }
        line.carry();
        line.cut = false;
        line.reconnect(edge, [7, 7]);
        line.pass(RELIABLE_TICK_MS);
        for _ in 0..4 {
            line.pass(RELIABLE_TIMEOUT_MS_FIRST);
        }
        assert_eq!(messages(&far.read()), ["x.y=1", "x.y=2", "x.y=3", "x.y=4", "x.y=5"], "edge {edge}");
        let acked: Vec<u64> = acks(&alice.read()).into_iter().map(|(number, _)| number).collect();
        assert_eq!(acked, [2, 3, 4, 5]);
        assert!(line.is_idle());
    }
}

#[test]
fn a_lost_acknowledgement_doubles_nothing() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    line.publish(&mut alice, Class::Bulk, 1, b"once");
    // The message arrives, but the acknowledgement does not cross the last bridge.
    assert!(line.carry_one(A_TO_G) && line.carry_one(G_TO_B));
    line.cut = true;
    line.carry();
    line.cut = false;
    line.reconnect(1, [7, 7]);
    line.pass(RELIABLE_TIMEOUT_MS_FIRST);
    assert_eq!(messages(&far.read()), ["x.y=once"]);
    assert_eq!(acks(&alice.read()), [(1, 1)]);
    assert_eq!(line.drops(B, Class::Bulk, DropReason::Repeat), 1);
    assert_eq!(line.nodes[A].tenant("tenantA").counters().class(Class::Bulk).retransmitted_bytes(), 4);
    let loads = line.nodes[A].shared.links()[0].inbox().with(|lanes| lanes.loads(|_| true, line.now));
    assert_eq!(loads[&line.nodes[A].tenant("tenantA").key()].retransmitted_bytes, 4);
    assert!(line.is_idle());
}

#[test]
fn a_full_window_stops_its_publisher_alone_and_refuses_in_the_end() {
    let (mut line, mut alice, _far) = Line::subscribed();
    line.cut = true;
    let big = vec![b'm'; 16 * 1024];
    let mut number = 0;
    while !alice.effects.waits {
        number += 1;
        line.publish(&mut alice, Class::Ctrl, number, &big);
    }
    assert!(usize::try_from(number).unwrap() * big.len() <= RELIABLE_WINDOW_BYTES_FIRST + big.len());
    // Other classes, sessions and tenants continue.
    let mut other = line.client(A, "other");
    line.publish(&mut other, Class::Bulk, 1, &big);
    assert!(!other.effects.waits);
    line.publish(&mut other, Class::Live, 2, &big);
    assert!(!other.effects.waits);
    line.publish(&mut other, Class::Ctrl, 3, &big);
    assert!(other.effects.waits, "the same window");
    // The publish waits for the maximum time. It is then denied with a retry delay, and so are the next ones, at once.
    let node = &mut line.nodes[A];
    let late = NOW.plus_millis(RELIABLE_WAIT_MS_MAX);
    alice.feed_at(node, b"", NOW.plus_millis(RELIABLE_WAIT_MS_MAX - 1)).unwrap();
    assert!(alice.effects.waits && alice.read().is_empty());
    alice.feed_at(node, &publish(Some(Class::Ctrl), Some(77), "x.y", "", &big), late).unwrap();
    let got = alice.read();
    assert_eq!(denied(&got), [(1, number, "congested".into()), (1, 77, "congested".into())]);
    assert!(matches!(&got[0], Got::Control(Control::Denied(d)) if d.retry_after_ms.is_some()));
    assert!(!alice.effects.waits, "the session reads on");
    // The bridge reconnects. The window opens and the waiting sessions are woken.
    line.cut = false;
    line.reconnect(0, [7, 7]);
    line.reconnect(1, [7, 7]);
    line.pass(RELIABLE_BACKOFF_MS_MAX);
    line.pass(RELIABLE_BACKOFF_MS_MAX);
    assert!(other.session.handle().unwrap().take_retry());
    other.feed_at(&mut line.nodes[A], b"", line.now).unwrap();
    assert!(!other.effects.waits);
    line.pass(RELIABLE_TIMEOUT_MS_FIRST);
    assert_eq!(acks(&alice.read()).len() as u64, number - 1);
    assert_eq!(acks(&other.read()).len(), 2);
    assert!(line.is_idle());
}

#[test]
fn a_session_that_does_not_read_delays_acknowledgements_but_no_other_session() {
    let mut line = Line::new();
    let mut alice = line.publisher("alice");
    let mut slow = line.client(B, "slow");
    let mut quick = line.client(B, "quick");
    line.say(B, &mut slow, subscribe(1, "x.>"));
    line.say(B, &mut quick, subscribe(1, "other"));
    let big = vec![b'm'; 60 * 1024];
    let mut number = 0;
    let mut acked = 0;
    while !alice.effects.waits {
        number += 1;
        line.publish(&mut alice, Class::Ctrl, number, &big);
        line.carry();
        acked += acks(&alice.read()).len();
        assert!(number < 1_000);
    }
    assert!(
        acked >= 100 && acked < usize::try_from(number).unwrap(),
        "what is not in its lane is not acknowledged: {acked} of {number}"
    );
    // Another class to the same broker is not blocked.
    let node = &mut line.nodes[A];
    let mut other = node.client("tenantA", "other");
    let got = other.send(node, &publish(Some(Class::Bulk), Some(1), "other", "", b"o"));
    assert!(got.is_empty());
    line.carry();
    assert_eq!((acks(&other.read()).len(), messages(&quick.read()).len()), (1, 1));
    // The subscriber reads again. All messages arrive once and in order.
    let mut got = messages(&slow.read()).len();
    for _ in 0..50 {
        line.pass(RELIABLE_TIMEOUT_MS_FIRST);
        got += messages(&slow.read()).len();
        alice.feed_at(&mut line.nodes[A], b"", line.now).unwrap();
    }
    assert_eq!(got as u64, number);
    assert_eq!(acked + acks(&alice.read()).len(), got);
    assert!(line.is_idle());
}

#[test]
fn a_group_that_lost_its_member_is_served_by_another_one() {
    let mut line = Line::new();
    let mut alice = line.publisher("alice");
    let mut near = line.client(G, "near");
    let mut far = line.client(B, "far");
    line.say(G, &mut near, in_group(1, "x.>", "w"));
    line.say(B, &mut far, in_group(1, "x.>", "w"));
    // The nearest member leaves. The origin does not know this when it publishes.
    near.feed(&mut line.nodes[G], &encode(&Unsubscribe { sid: 1, max: None }.into())).unwrap();
    line.publish(&mut alice, Class::Ctrl, 1, b"job");
    assert!(messages(&near.read()).is_empty());
    line.carry();
    assert_eq!(messages(&far.read()), ["x.y=job"]);
    assert_eq!(acks(&alice.read()), [(1, 1)]);
    assert!(line.is_idle());
}

#[test]
fn a_request_without_a_member_gets_no_responders() {
    let mut line = Line::new();
    let mut alice = line.publisher("alice");
    let mut near = line.client(G, "near");
    line.say(G, &mut near, in_group(1, "x.>", "w"));
    near.feed(&mut line.nodes[G], &encode(&Unsubscribe { sid: 1, max: None }.into())).unwrap();
    alice.send(&mut line.nodes[A], &publish(Some(Class::Ctrl), Some(9), "x.y", "_INBOX.q.1", b"job"));
    line.carry();
    let got = alice.read();
    assert!(got.iter().any(|g| matches!(g, Got::Control(Control::NoResponders(n)) if n.seq == 9)), "{got:?}");
    assert_eq!(acks(&got), [(9, 0)]);
    assert_eq!(line.drops(A, Class::Ctrl, DropReason::TargetGone), 1);
}

#[test]
fn a_restarted_target_gets_no_copies_for_its_earlier_incarnation() {
    let mut line = Line::new();
    let mut alice = line.publisher("alice");
    let mut plain = line.client(B, "p");
    let mut member = line.client(B, "m");
    let mut other = line.client(G, "other");
    line.say(B, &mut plain, subscribe(1, "x.>"));
    line.say(B, &mut member, in_group(1, "x.>", "w"));
    line.cut = true;
    line.publish(&mut alice, Class::Ctrl, 1, b"job");
    line.carry();
    line.cut = false;
    line.say(G, &mut other, in_group(1, "x.>", "w"));
    // Region-a learns the new incarnation of region-b.
    set_incarnation(&line.nodes[A].shared, line.nodes[B].shared.own, 8);
    line.reconnect(0, [7, 7]);
    line.pass(RELIABLE_TICK_MS);
    let got = other.read();
    assert!(matches!(&got[..], [Got::Message { redelivered: true, payload, .. }] if payload == b"job"), "{got:?}");
    assert!(messages(&plain.read()).is_empty() && messages(&member.read()).is_empty());
    assert_eq!(line.drops(A, Class::Ctrl, DropReason::TargetGone), 1, "the plain copy");
    assert_eq!(acks(&alice.read()), [(1, 0)]);
}

#[test]
fn a_full_lane_on_the_way_is_reported_and_the_message_soon_retransmitted() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    line.publish(&mut alice, Class::Bulk, 1, b"1");
    line.carry();
    let window = |line: &Line| {
        let flows = line.nodes[A].shared.reliable.flows(line.nodes[A].tenant("tenantA").key());
        let load = flows.bulk.outgoing.lock().load(line.nodes[B].shared.own);
        load.unwrap().1
    };
    let before = window(&line);
    line.cut = true;
    line.publish(&mut alice, Class::Bulk, 2, b"2");
    line.carry();
    // The global broker reports that it had no room for message 2.
    line.routed((G, 7), Overflowed { class: Class::Bulk.code(), incarnation: 7, seq: 2 }.into());
    assert_eq!(window(&line), before / 2, "the window halves");
    line.cut = false;
    line.reconnect(0, [7, 7]);
    line.pass(2 * RELIABLE_TICK_MS);
    assert_eq!(messages(&far.read()), ["x.y=1", "x.y=2"], "long before the time-out");
}

#[test]
fn a_copy_that_has_not_left_is_not_queued_a_second_time() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    for class in [Class::Ctrl, Class::Bulk] {
        line.publish(&mut alice, class, 1, &[b'm'; 9_000]);
    }
    let queued = |line: &Line| line.nodes[A].link(0).inbox().with(|lanes| lanes.sched().backlog_bytes());
    let before = queued(&line);
    let tick_all = |line: &mut Line, times: u64| {
        for _ in 0..times {
            line.now = line.now.plus_millis(RELIABLE_TICK_MS);
            let mut batch = Batch::default();
            tick(&line.nodes[A].shared, line.now, &mut batch);
            flush(&mut batch, &line.nodes[A].shared, line.now);
        }
    };
    // The edge accepts no data for longer than targets may be absent.
    tick_all(&mut line, RELIABLE_GIVE_UP_MS / RELIABLE_TICK_MS + 10);
    assert_eq!(queued(&line), before);
    line.carry();
    assert_eq!(messages(&far.read()).len(), 2);
    assert!(line.is_idle());
    let drops = [DropReason::Repeat, DropReason::TargetGone].map(|reason| line.drops(B, Class::Bulk, reason));
    assert_eq!(drops, [0, 0]);
}
