//! The largest messages and subscriptions that a tenant may make fit into frames.

use glocal_core::access::identity::Role;
use glocal_core::limits::{HEADERS_BYTES_MAX, NAME_TOKENS_MAX, QUEUE_GROUP_BYTES_MAX, RAW_BYTES_MAX};
use glocal_core::queue::session::Dialect;
use glocal_wire::data::{DataHead, DataKind};
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::limits::{DELIVERY_SUBS_MAX, TARGET_GROUPS_MAX};
use crate::session::client::{self, Identity};
use crate::testing::{parse, principal, take};

/// A message with subscribers on two other brokers.
#[derive(Clone, Copy, Debug)]
struct Largest {
    class: Class,
    name_bytes: usize,
    tokens: usize,
    reply_bytes: usize,
    headers_bytes: usize,
    payload_bytes: usize,
    /// Number of plain subscriptions of one session on each broker.
    subs: usize,
    /// Number of queue groups on each broker, and the length of their names.
    groups: usize,
    group_bytes: usize,
}

fn largest() -> impl Strategy<Value = Largest> {
    let message = (
        select(Class::ALL.to_vec()),
        select(vec![3, RAW_BYTES_MAX]),
        select(vec![1, NAME_TOKENS_MAX]),
        select(vec![0, RAW_BYTES_MAX]),
        select(vec![0, HEADERS_BYTES_MAX]),
        select(vec![0, 64 * 1024]),
    );
    let subscribers = (
        select(vec![1, DELIVERY_SUBS_MAX + 1]),
        select(vec![0, 1, TARGET_GROUPS_MAX, TARGET_GROUPS_MAX + 1, 2 * TARGET_GROUPS_MAX + 60]),
        select(vec![4, QUEUE_GROUP_BYTES_MAX]),
    );
    (message, subscribers).prop_map(|(message, (subs, groups, group_bytes))| {
        let (class, name_bytes, tokens, reply_bytes, headers_bytes, payload_bytes) = message;
        let tokens = tokens.min(name_bytes.div_ceil(2));
        Largest { class, name_bytes, tokens, reply_bytes, headers_bytes, payload_bytes, subs, groups, group_bytes }
    })
}

/// Returns a name with the given number of bytes and tokens.
fn name(bytes: usize, tokens: usize) -> String {
    let short = "n.".repeat(tokens.saturating_sub(1));
    format!("{short}{}", "n".repeat(bytes - short.len()))
}

/// Number of queue groups per session. That many of the largest messages fit into a session's lane.
const SESSION_GROUPS: usize = 64;

impl Largest {
    /// Returns the number of subscriptions on each broker.
    const fn all(&self) -> usize {
        self.subs + self.groups
    }

    /// Connects the subscribers of one broker.
    fn subscribe(&self, line: &mut Line, at: usize) -> Vec<Client> {
        let filter = name(self.name_bytes, self.tokens);
        let groups: Vec<_> = (self.subs..self.all()).collect();
        let sessions =
            std::iter::once((0..self.subs).collect()).chain(groups.chunks(SESSION_GROUPS).map(<[_]>::to_vec));
        let sessions = sessions.enumerate().map(|(number, sids): (_, Vec<usize>)| {
            let mut frames = BytesMut::new();
            for sid in sids {
                let number = u32::try_from(sid).unwrap();
                let group = format!("{sid:0>width$}", width = self.group_bytes);
                let is_plain = sid < self.subs;
                let request = if is_plain { subscribe(number, &filter) } else { in_group(number, &filter, &group) };
                frames.unsplit(encode(&request));
            }
            let mut client = line.client(at, &format!("reader{number}"));
            client.feed(&mut line.nodes[at], &frames).unwrap();
            client.read();
            client
        });
        sessions.collect()
    }

    fn publish(&self, line: &mut Line, client: &mut Client) {
        let head =
            DataHead { seq: Some(1), ttl_ms: Some(60_000), ..DataHead::new(DataKind::Publish, Some(self.class)) };
        let mut frame = BytesMut::new();
        let name = name(self.name_bytes, self.tokens);
        let reply = "r".repeat(self.reply_bytes);
        let headers = vec![b'h'; self.headers_bytes];
        let payload = vec![b'p'; self.payload_bytes];
        head.encode_into(&mut frame, &[], name.as_bytes(), reply.as_bytes(), &headers, &payload).unwrap();
        client.feed(&mut line.nodes[A], &frame).unwrap();
        line.carry();
        // A message for many groups has several parts. Later parts may have to wait for room.
        while client.effects.waits {
            line.pass(RELIABLE_TICK_MS);
            client.feed_at(&mut line.nodes[A], b"", line.now).unwrap();
            line.carry();
        }
    }

    /// Returns the number of deliveries to each subscription of one broker.
    fn served(&self, sessions: &mut [Client]) -> Vec<usize> {
        let mut times = vec![0; self.all()];
        for got in sessions.iter_mut().flat_map(Client::read) {
            if let Got::Message { sids, redelivered, .. } = got {
                assert!(!redelivered);
                sids.iter().for_each(|sid| times[usize::try_from(*sid).unwrap()] += 1);
            }
        }
        times
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    // tier: complete
    #[test]
    fn every_allowed_message_size_reaches_every_subscriber_once(largest in largest()) {
        let mut line = Line::new();
        let mut alice = line.publisher("alice");
        let mut readers = [G, B].map(|at| largest.subscribe(&mut line, at));
        line.carry();
        largest.publish(&mut line, &mut alice);
        // Copies that did not fit into the window follow.
        line.pass(RELIABLE_TICK_MS);
        let [near, far] = readers.each_mut().map(|sessions| largest.served(sessions));
        for (sid, (near, far)) in near.into_iter().zip(far).enumerate() {
            // Each broker serves its plain subscribers. Each group has one member in the mesh that gets the message.
            let times = if sid < largest.subs { (near, far) == (1, 1) } else { near + far == 1 };
            prop_assert!(times, "subscription {sid} of {largest:?}: {near} and {far}");
        }
        if largest.class.is_reliable() {
            prop_assert_eq!(acks(&alice.read()), [(1, 2)]);
        }
        prop_assert!(line.is_idle());
        for node in 0..line.nodes.len() {
            prop_assert_eq!(line.drops(node, largest.class, DropReason::TooLarge), 0);
        }
    }
}

#[test]
fn a_message_that_can_never_be_sent_is_given_up_alone_and_acknowledged_without_targets() {
    let (mut line, _known, mut far) = Line::subscribed();
    let shared = Arc::clone(&line.nodes[A].shared);
    let identity = Identity::new(Arc::clone(&shared), principal("tenantA", "bob", Role::Tenant), None);
    let mut bob = client::Client::open(&identity, identity.tenant().unwrap(), Dialect::Native, Class::Ctrl, true, NOW);
    let mut effects = client::Effects::default();
    // The headers of the second message are larger than any parser accepts.
    for (number, payload, headers_bytes) in [(1, b"1", 0), (2, b"2", HEADERS_BYTES_MAX + 1), (3, b"3", 0)] {
        let headers = vec![b'h'; headers_bytes];
        let outgoing =
            client::Outgoing { name: b"x.y", headers: &headers, payload, number: Some(number), ..Default::default() };
        assert!(bob.publish(&identity, &outgoing, false, NOW, &mut effects).unwrap().pending);
    }
    effects.flush(&shared, NOW);
    line.carry();
    line.pass(RELIABLE_TICK_MS);
    assert_eq!(messages(&far.read()), ["x.y=1", "x.y=3"]);
    assert_eq!(acks(&parse(&take(bob.handle()))), [(1, 1), (2, 0), (3, 1)]);
    assert!(line.is_idle());
}

/// The brokers take a new `max_payload` one after the other.
#[test]
fn a_message_that_an_edge_on_the_way_does_not_take_is_given_up_alone_in_every_class() {
    for (at, edge) in [(A, 0), (G, 1)] {
        for class in Class::ALL {
            let (mut line, mut alice, mut far) = Line::subscribed();
            line.nodes[at].shared.links()[edge].edge().set_max_payload_bytes(8);
            let mut told = Vec::new();
            for (number, payload) in [(1, &b"12345678"[..]), (2, b"123456789"), (3, b"3")] {
                told.extend(line.publish(&mut alice, class, number, payload));
                line.carry();
            }
            line.pass(2 * RELIABLE_TICK_MS);
            told.extend(alice.read());
            assert_eq!(messages(&far.read()), ["x.y=12345678", "x.y=3"], "{class:?}, {at}");
            assert_eq!(line.drops(at, class, DropReason::TooLarge), 1, "{class:?}, {at}");
            if class.is_reliable() {
                let mut acks = acks(&told);
                acks.sort_unstable();
                assert_eq!(acks, [(1, 1), (2, 0), (3, 1)], "{class:?}, {at}");
                assert!(line.is_idle());
            }
        }
    }
}
