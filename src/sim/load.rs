//! Deterministic load, to count the instructions that a message costs.
//!
//! The load feeds the publishers' bytes into sessions and reads the subscribers' bytes from theirs, on one broker or
//! across the edge between two. The code in between is that of a node: frames, policy, tables, lanes, slices. TLS,
//! sockets, tasks and randomness are left out. A [`Shape`] sets the number of other tenants, subscriptions and
//! sessions. These numbers should not affect the cost of a message.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::limits::SESSION_SUBSCRIPTIONS_MAX;
use glocal_core::queue::session::SessionHandle;
use glocal_engine::shared::Shared;

use crate::filters::site::Site;
use crate::graph::Ends;
use crate::oracle::{Violation, ensure};

#[cfg(test)]
mod fanout;
mod net;
mod peer;
mod rules;
pub mod turns;

use net::Net;
use peer::Peer;
pub use peer::Protocol;
pub use rules::Rules;

/// Number of messages that a session gets at once.
pub const BATCH: usize = 64;
/// Id of the temporary subscription that [`World::change`] creates and removes.
const TEMPORARY_SID: u32 = 1;

/// Parameters of the load.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Protocol of the sessions.
    pub protocol: Protocol,
    /// True if the subscribers are on a second broker.
    pub far: bool,
    /// Size of a payload in bytes.
    pub payload_bytes: usize,
    /// Number of tenants in the bundle.
    pub tenants: usize,
    /// Number of subscriptions of the tenant that match none of the messages.
    pub subscriptions: u64,
    /// Number of publishers. Each has one subscriber.
    pub pairs: usize,
    /// Number of names that each publisher uses in turn.
    pub names: usize,
    /// Rules that confine each pair. Both sessions of a pair then use one client identity, whose name is in their
    /// subjects.
    pub rules: Option<Rules>,
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            protocol: Protocol::Native,
            far: false,
            payload_bytes: 256,
            tenants: 1,
            subscriptions: 0,
            pairs: 1,
            names: 1,
            rules: None,
        }
    }
}

/// Brokers with connected sessions.
#[derive(Debug)]
pub struct World {
    shape: Shape,
    net: Net,
    publishers: Vec<(Peer, Vec<Bytes>)>,
    subscribers: Vec<Peer>,
    batches: usize,
    delivery_bytes: u64,
    /// Number of temporary subscriptions that [`World::change`] has created and removed.
    temporary_count: u64,
    /// Session that holds the temporary subscriptions.
    temporary_session: Option<Arc<SessionHandle>>,
}

impl World {
    /// Connects all sessions and checks that every subscriber receives the messages of its publisher.
    ///
    /// # Errors
    /// Fails if a message is missing.
    pub fn new(shape: Shape) -> Result<Self, Violation> {
        Self::prepared(shape, |_| ())
    }

    /// Like [`Self::new`], but `prepare` may change the brokers before the sessions connect.
    ///
    /// # Errors
    /// Fails if a message is missing.
    pub fn prepared(shape: Shape, prepare: impl FnOnce(&[&Shared])) -> Result<Self, Violation> {
        let edges: Vec<Ends> = if shape.far { vec![[0, 1]] } else { Vec::new() };
        let mut world = Self {
            shape,
            net: Net::new(if shape.far { 2 } else { 1 }, edges, shape.tenants)?,
            publishers: Vec::new(),
            subscribers: Vec::new(),
            batches: 0,
            delivery_bytes: 0,
            temporary_count: 0,
            temporary_session: None,
        };
        prepare(&world.net.sites.iter().map(|site| &*site.shared).collect::<Vec<_>>());
        for site in &world.net.sites {
            let is_confined = shape.rules.is_none_or(|rules| rules.put_in_force(&site.shared, shape.pairs).is_some());
            ensure!(is_confined, "the rules are refused");
        }
        world.subscribe_others()?;
        for pair in 0..shape.pairs {
            world.join(pair)?;
        }
        world.net.run_until_idle()?;
        for pair in 0..shape.pairs {
            world.warm_up(pair)?;
        }
        world.batches = 0;
        Ok(world)
    }

    /// Returns the measured tenant, which is in the middle of the list.
    const fn tenant(&self) -> usize {
        self.shape.tenants / 2
    }

    /// Returns the broker of the subscribers.
    const fn target(&self) -> usize {
        if self.shape.far { 1 } else { 0 }
    }

    /// Makes the subscriptions that match no message.
    fn subscribe_others(&mut self) -> Result<(), Violation> {
        const PER_SESSION: u64 = SESSION_SUBSCRIPTIONS_MAX as u64;
        let tenant = self.tenant();
        let target = self.target();
        let now = self.net.now;
        let site = &mut self.net.sites[target];
        let mut handle = None;
        for number in 0..self.shape.subscriptions {
            let sid = u32::try_from(number % PER_SESSION).unwrap_or(0);
            if sid == 0 {
                handle = site.open_session(tenant);
            }
            let Some(handle) = &handle else { continue };
            site.subscribe(handle, sid, number, now)?;
        }
        self.temporary_session = site.open_session(tenant);
        site.commit(now);
        Ok(())
    }

    /// Connects one publisher and its subscriber, and encodes the publisher's batches.
    fn join(&mut self, pair: usize) -> Result<(), Violation> {
        let tenant = self.tenant();
        let Shape { protocol, payload_bytes, names, rules, .. } = self.shape;
        let unit = if rules.is_some() { peer::agent_name(pair) } else { format!("unit{pair:06}") };
        let peer = |site: Option<&Site>, number: usize| {
            let none = || Violation(format!("session {number} cannot be opened"));
            let agent = if rules.is_some() { pair } else { number };
            Peer::of_agent(protocol, site.ok_or_else(none)?, tenant, number, agent).ok_or_else(none)
        };
        let mut publisher = peer(self.net.sites.first(), 2 * pair)?;
        let mut subscriber = peer(self.net.sites.get(self.target()), 2 * pair + 1)?;
        self.net.feed(&mut publisher, 0, &protocol.hello()?)?;
        self.net.feed(&mut subscriber, self.target(), &protocol.hello()?)?;
        self.net.feed(&mut subscriber, self.target(), &protocol.subscribe(&format!("load.{unit}.*"))?)?;
        // Whole batches, so that all names are used equally often.
        let mut input = Vec::new();
        let mut names = (0..names).map(|name| format!("load.{unit}.name{name:06}")).cycle();
        for _ in 0..self.shape.names.div_ceil(BATCH) {
            let batch: Vec<String> = names.by_ref().take(BATCH).collect();
            input.push(protocol.publishes(&batch, payload_bytes)?);
        }
        self.publishers.push((publisher, input));
        self.subscribers.push(subscriber);
        Ok(())
    }

    /// Publishes all batches once, so that the publisher's broker knows its subscribers, and then checks the delivery
    /// of one more.
    fn warm_up(&mut self, pair: usize) -> Result<(), Violation> {
        let (publisher, input) = &mut self.publishers[pair];
        let handle = self.subscribers.get(pair).and_then(Peer::handle);
        for bytes in &*input {
            self.net.feed(publisher, 0, bytes)?;
            self.net.run_until_idle()?;
            if let Some(handle) = handle {
                self.net.read(handle);
            }
        }
        let first = input.first().cloned().unwrap_or_default();
        self.batches = pair;
        self.publish(pair, &first)?;
        self.cross_edge()?;
        let bytes = self.read(pair);
        let messages = self.shape.protocol.count(&self.net.last_read_bytes(), self.shape.payload_bytes)?;
        ensure!(messages == BATCH, "pair {pair}: {messages} of {BATCH} messages have come");
        let each = bytes / BATCH as u64;
        ensure!(each * BATCH as u64 == bytes, "pair {pair}: messages of different lengths");
        ensure!(self.delivery_bytes == 0 || self.delivery_bytes == each, "pair {pair}: {each} bytes a message");
        self.delivery_bytes = each;
        Ok(())
    }

    /// Carries one batch of the next publisher, from the bytes that it writes to the bytes that its subscriber reads.
    ///
    /// # Errors
    /// Fails if a message is missing.
    pub fn carry(&mut self) -> Result<(), Violation> {
        self.send()?;
        self.receive()
    }

    /// Runs the first half of [`Self::carry`]: the work of the publisher's broker, up to the bytes that it writes to
    /// its edge.
    ///
    /// # Errors
    /// Fails if the session does not take the batch.
    pub fn send(&mut self) -> Result<(), Violation> {
        let pair = self.batches % self.publishers.len().max(1);
        let turn = self.batches / self.publishers.len().max(1);
        let input = self.publishers.get(pair).and_then(|(_, input)| input.get(turn % input.len().max(1)));
        let input = input.cloned().ok_or_else(|| Violation("nobody publishes".to_owned()))?;
        self.publish(pair, &input)
    }

    /// Runs the second half of [`Self::carry`].
    ///
    /// # Errors
    /// Fails if a message is missing.
    pub fn receive(&mut self) -> Result<(), Violation> {
        let pair = self.batches % self.publishers.len().max(1);
        self.batches += 1;
        self.cross_edge()?;
        let read = self.read(pair);
        let expected = self.delivery_bytes * BATCH as u64;
        ensure!(read == expected, "pair {pair}: {read} bytes of {expected} have come");
        Ok(())
    }

    fn publish(&mut self, pair: usize, input: &Bytes) -> Result<(), Violation> {
        let now = self.net.now;
        let (publisher, _) = &mut self.publishers[pair];
        let Some(site) = self.net.sites.first() else { return Ok(()) };
        let mut rest = input.as_ref();
        loop {
            let used = publisher.on_bytes(rest, now, &mut self.net.effects)?;
            self.net.effects.flush(&site.shared, now);
            rest = rest.get(used..).unwrap_or_default();
            if !self.net.effects.more {
                break;
            }
        }
        ensure!(rest.is_empty() && self.net.effects.commands.is_empty(), "pair {pair}: {} bytes are left", rest.len());
        if self.shape.far {
            self.net.wires.write(site, 0, now);
        }
        Ok(())
    }

    /// Passes the written bytes to the subscribers' broker.
    fn cross_edge(&mut self) -> Result<(), Violation> {
        if self.shape.far {
            self.net.now = self.net.wires.next_arrival().unwrap_or(self.net.now);
            self.net.wires.read(&mut self.net.sites, self.net.now)?;
        }
        Ok(())
    }

    /// Reads all bytes for a subscriber. Returns their number.
    fn read(&mut self, pair: usize) -> u64 {
        match self.subscribers.get(pair).and_then(Peer::handle) {
            Some(handle) => self.net.read(handle),
            None => 0,
        }
    }

    /// Creates and removes a subscription in another session of the tenant. Each change is committed immediately.
    ///
    /// # Errors
    /// Fails if the subscription is refused.
    pub fn change(&mut self) -> Result<(), Violation> {
        let target = self.target();
        let now = self.net.now;
        let Some(handle) = &self.temporary_session else { return Ok(()) };
        let site = &mut self.net.sites[target];
        let number = self.shape.subscriptions + self.temporary_count;
        self.temporary_count += 1;
        site.subscribe(handle, TEMPORARY_SID, number, now)?;
        site.commit(now);
        site.unsubscribe(handle, TEMPORARY_SID, now);
        site.commit(now);
        if self.shape.far { self.net.deliver_in_transit() } else { Ok(()) }
    }

    /// Returns the size of one delivery in bytes.
    pub const fn delivery_bytes(&self) -> u64 {
        self.delivery_bytes
    }
}

#[cfg(test)]
mod tests;
