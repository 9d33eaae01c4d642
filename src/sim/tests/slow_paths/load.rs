//! One publisher with its subscriber, and the measurements of their messages.

use std::collections::VecDeque;

use glocal_core::name::Class;
use glocal_core::time::Time;

use crate::act::subscription;
use crate::client::Publish;
use crate::oracle::MessageId;
use crate::world::World;

/// Number of messages that a backlogged publisher writes ahead of its broker's reading.
const UNREAD_MAX: usize = 8;
/// The same in bytes, if that allows more. Small messages would otherwise not fill a fast edge in one round of the
/// simulation.
const UNREAD_BYTES: usize = 32 * 1024;
/// Pause of a backlogged publisher after a refusal.
const REFUSED_PAUSE_MS: u64 = 500;

/// Messages of a load, and the brokers of its publisher and its subscriber.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    pub(super) tenant: usize,
    pub(super) class: Class,
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) payload_bytes: usize,
}

/// Schedule of a publisher.
#[derive(Clone, Copy, Debug)]
pub(super) enum Offer {
    Nothing,
    /// This number of messages at once.
    Burst(usize),
    /// One message in each interval.
    Every {
        micros: u64,
    },
    /// This number of payload bytes in each second, whether they arrive or not.
    Rate {
        bytes_per_s: u64,
    },
    /// As fast as the broker reads, while fewer than `bytes` are undelivered.
    Backlog {
        bytes: usize,
    },
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    id: MessageId,
    seq: u64,
    at: Time,
}

#[derive(Debug)]
pub(super) struct Load {
    pub(super) traffic: Traffic,
    pub(super) offer: Offer,
    /// Client number of the publisher.
    pub(super) publisher: u32,
    /// Messages that were delivered in the current measurement.
    pub(super) delivered: usize,
    /// Messages that were refused as `congested`.
    pub(super) refused: usize,
    /// Longest latency so far, including that of messages in transit.
    pub(super) latency_micros_max: u64,
    name: String,
    in_transit: VecDeque<Sent>,
    due: Time,
}

impl Load {
    /// Connects the publisher and the subscriber.
    pub(super) fn connect(world: &mut World, traffic: Traffic, offer: Offer) -> Self {
        let publisher = world.next_client;
        world.connect_to(traffic.from, traffic.tenant, false);
        world.clients.get_mut(&publisher).unwrap().congested = Some(Default::default());
        let load = Self {
            traffic,
            offer,
            publisher,
            delivered: 0,
            refused: 0,
            latency_micros_max: 0,
            name: format!("load{publisher}"),
            in_transit: VecDeque::new(),
            due: Time(0),
        };
        load.subscribe_at(world, traffic.to);
        load
    }

    /// Connects a subscriber to a broker.
    pub(super) fn subscribe_at(&self, world: &mut World, node: usize) {
        let subscriber = world.next_client;
        world.connect_to(node, self.traffic.tenant, false);
        world.subscribe_to(subscriber, &self.name, subscription(self.name.clone(), Some(self.traffic.tenant)));
    }

    /// Publishes to a name without subscribers. A session's first publish waits for the interest of other brokers,
    /// which is no part of the measurements.
    pub(super) fn announce(&self, world: &mut World) {
        let publish = Publish { name: "nobody", class: Class::Live, reply: "", payload_bytes: 0, numbered: false };
        world.publish(self.publisher, &publish, self.traffic.tenant, publish.name, false);
    }

    /// Publishes the messages that are due.
    pub(super) fn publish_due(&mut self, world: &mut World) {
        match self.offer {
            Offer::Burst(count) => {
                self.offer = Offer::Nothing;
                (0..count).for_each(|_| self.publish(world));
            }
            Offer::Every { micros } if world.now >= self.due => {
                self.due = world.now.plus_micros(micros);
                self.publish(world);
            }
            Offer::Rate { bytes_per_s } => {
                if self.due == Time(0) {
                    self.due = world.now;
                }
                while world.now >= self.due {
                    self.due = self.due.plus_micros(self.traffic.payload_bytes as u64 * 1_000_000 / bytes_per_s);
                    self.publish(world);
                }
            }
            Offer::Backlog { bytes } if world.now >= self.due => {
                let unread_max = UNREAD_MAX.max(UNREAD_BYTES / self.traffic.payload_bytes);
                while self.in_transit.len() * self.traffic.payload_bytes < bytes
                    && world.clients[&self.publisher].unread.len() < unread_max
                {
                    self.publish(world);
                }
            }
            _ => {}
        }
    }

    fn publish(&mut self, world: &mut World) {
        let Traffic { tenant, class, payload_bytes, .. } = self.traffic;
        let publish = Publish { name: &self.name, class, reply: "", payload_bytes, numbered: class.is_reliable() };
        let seq = world.clients[&self.publisher].next_seq;
        let id = world.publish(self.publisher, &publish, tenant, &self.name, false).unwrap();
        self.in_transit.push_back(Sent { id, seq, at: world.now });
    }

    /// Counts the refusals and deliveries of the last round.
    pub(super) fn collect(&mut self, world: &mut World) {
        let congested = world.clients.get_mut(&self.publisher).unwrap().congested.as_mut().unwrap();
        if !congested.is_empty() {
            self.due = world.now.plus_millis(REFUSED_PAUSE_MS);
            self.in_transit.retain(|sent| {
                let is_refused = congested.remove(&sent.seq);
                if is_refused {
                    // The oracle reports the delivery of a message that it does not know.
                    world.oracle.messages.remove(&sent.id);
                    self.refused += 1;
                }
                !is_refused
            });
        }
        while let Some(sent) = self.in_transit.front() {
            self.latency_micros_max = self.latency_micros_max.max(world.now.micros_since(sent.at));
            if world.oracle.messages[&sent.id].deliveries.is_empty() {
                break;
            }
            self.in_transit.pop_front();
            self.delivered += 1;
        }
    }

    /// Returns the number of messages that have arrived behind an earlier one that is late or lost. `delivered` lacks
    /// them.
    pub(super) fn overtaking(&self, world: &World) -> usize {
        self.in_transit.iter().filter(|sent| !world.oracle.messages[&sent.id].deliveries.is_empty()).count()
    }

    /// Returns true if nothing is left to publish or to deliver.
    pub(super) fn is_finished(&self) -> bool {
        matches!(self.offer, Offer::Nothing) && self.in_transit.is_empty()
    }
}
