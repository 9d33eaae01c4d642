//! Publishes one message to subscribers at many simulated brokers, and counts its copies on each connection between
//! brokers.

use super::net::Net;
use super::peer::{Peer, Protocol};
use crate::graph::Ends;

const SUBJECT: &str = "load.everywhere";

/// Brokers with subscribers of one tenant.
pub(super) struct FanOut {
    net: Net,
    publisher: Option<Peer>,
    /// Broker of the publisher.
    publisher_broker: usize,
    subscribers: Vec<Peer>,
}

impl FanOut {
    /// Connects `subscribers` subscribers to each of `brokers` brokers joined by `edges`, and a publisher to broker
    /// `at`.
    pub(super) fn new(brokers: usize, edges: Vec<Ends>, publisher_broker: usize, subscribers: usize) -> Self {
        let net = Net::new(brokers, edges, 1).unwrap();
        let mut fan = Self { net, publisher: None, publisher_broker, subscribers: Vec::new() };
        for node in 0..brokers {
            fan.subscribe(node, subscribers);
        }
        fan.publisher = Some(fan.connect(publisher_broker, 0));
        // The first message waits until the interest of all brokers is known.
        fan.publish(16);
        fan
    }

    fn connect(&mut self, node: usize, number: usize) -> Peer {
        let mut peer = Peer::new(Protocol::Native, &self.net.sites[node], 0, number).unwrap();
        self.net.feed(&mut peer, node, &Protocol::Native.hello().unwrap()).unwrap();
        peer
    }

    /// Connects `count` more subscribers to one broker.
    pub(super) fn subscribe(&mut self, node: usize, count: usize) {
        for _ in 0..count {
            let mut peer = self.connect(node, 1 + self.subscribers.len());
            self.net.feed(&mut peer, node, &Protocol::Native.subscribe(SUBJECT).unwrap()).unwrap();
            self.subscribers.push(peer);
        }
        self.net.run_until_idle().unwrap();
    }

    /// Publishes one message. Returns the number of sessions that received it, and the number of copies on each edge.
    /// The payload must be larger than all control traffic at the same time, because copies are counted by size.
    pub(super) fn publish(&mut self, payload_bytes: usize) -> (usize, Vec<u64>) {
        let before = self.net.wires.written_bytes();
        let message = Protocol::Native.publishes(&[SUBJECT.to_owned()], payload_bytes).unwrap();
        self.net.feed(self.publisher.as_mut().unwrap(), self.publisher_broker, &message).unwrap();
        self.net.run_until_idle().unwrap();
        let copies = self
            .net
            .wires
            .written_bytes()
            .into_iter()
            .zip(before)
            .map(|(now, before)| (now - before) / payload_bytes as u64);
        // The two directions of an edge are adjacent.
        let copies = copies.collect::<Vec<_>>().chunks(2).map(|both| both.iter().sum()).collect();
        let mut delivered = 0;
        for subscriber in &self.subscribers {
            self.net.read(subscriber.handle().unwrap());
            delivered += Protocol::Native.count(&self.net.last_read_bytes(), payload_bytes).unwrap();
        }
        (delivered, copies)
    }
}
