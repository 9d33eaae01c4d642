//! Link-state protocol between brokers. It tracks whether each *edge* (a connection between two brokers) is up, and its
//! cost.
//!
//! The bundle defines the edges. The two brokers of an edge announce its state in signed records, which flood over the
//! control streams of bridges and name no tenant. A broker accepts a state if both signatures are good, and passes it
//! on once. A broker that receives a false state of one of its own edges contradicts it. Routes are computed from the
//! accepted states.
//!
//! Flooding may miss a broker, for example during an outage. Neighbours therefore compare digests of their records
//! periodically, and send the records that differ (anti-entropy).
//!
//! Cost: a new state of one edge is one record, which each of the E edges carries at most once in each direction. So a
//! change of an edge costs at most 2·E records, and the failure of a broker at most 2·E for each of its edges.
//!
//! The queue for a neighbour contains edges, not records, so a newer state replaces an older one that was not sent yet.
//! The bundle limits the number of edges, and therefore the memory. This module defines the signed bytes and makes all
//! decisions. The node does the cryptography, behind [`LinkCrypto`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::access::bundle::Head;
use crate::limits::LINK_COST_MAX;
use crate::mesh::cost::StatedCost;
use crate::mesh::edge::{EdgeKey, Pace};
use crate::mesh::metered::LastDigest;
use crate::mesh::routes::{BrokerIndex, Brokers};
use crate::name::Label;
use crate::time::{Time, UnixTime};

mod certify;
pub(crate) mod digest;
mod home;
mod incarnation;
mod inventory;
mod metric;
mod observer;
mod own;
mod patience;
mod record;
mod review;
mod silence;

pub use certify::{LinkCertifier, certificate_rank};
pub use digest::{BUCKETS, Digest};
pub use home::HomeRecord;
pub use incarnation::{Incarnations, NextIncarnation};
pub use metric::Load;
use metric::Quality;
pub use observer::ObserverRecord;
use patience::ProposalTimer;
pub use record::{Consent, LinkCrypto, LinkKey, LinkRecord, LinkState, LinkStatement, PublicKey, Signature};
pub use silence::SilenceNotice;

/// Item that is announced to a neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    /// Link key of a broker. It precedes the states that it signs.
    Key(BrokerIndex),
    /// State of an edge of the fabric, by its index in [`Topology::edges`].
    State(usize),
    /// Observer record of a broker.
    Observer(BrokerIndex),
    /// Home record of a broker.
    Home(BrokerIndex),
    /// Notice of a silence, by the index of its edge and of the end that has signed it.
    Silence(usize, usize),
}

/// Reason why a record of a peer was refused. Only a wrong signature or number is the peer's fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// This broker's bundle has no such broker or edge.
    #[error("the bundle has no such broker or edge")]
    Unknown,
    /// The key of its signer has not arrived.
    #[error("the key of its signer has not arrived")]
    NoKey,
    /// The certificate behind a key is revoked, has expired, or is unknown to this broker's bundle. The peer may have
    /// another bundle.
    #[error("the certificate behind the key is not admitted")]
    NotAdmitted,
    /// A signature is wrong.
    #[error("a signature is wrong")]
    Signature,
    /// An incarnation or epoch is dated more than [`crate::limits::INCARNATION_AHEAD_MS_MAX`] ahead of this broker's
    /// clock. Contains its date in milliseconds since 1970.
    #[error("it is dated {}, too far ahead of this broker's clock", UnixTime::of_millis(*.0))]
    Ahead(u64),
    /// A number is out of the range that a broker sends.
    #[error("a number is out of range")]
    Range,
    /// Another broker uses this broker's name.
    #[error("another broker uses the name of this broker")]
    OwnName,
    /// There is a key of a later incarnation of this broker, with this broker's own certificate. So its clock or its
    /// disk has gone back.
    #[error("a later incarnation of this broker exists: {0}")]
    LaterIncarnation(u64),
}

/// Edge of the bundle, with its known state.
#[derive(Debug)]
struct FabricEdge {
    name: Label,
    ends: [BrokerIndex; 2],
    state: Option<LinkState>,
    /// Latest notice of a silence from each end.
    notices: [Option<Box<silence::DatedNotice>>; 2],
}

impl FabricEdge {
    /// Returns true if `broker` has signed the known state in an incarnation for which `fits` returns true.
    fn is_signed_by(&self, broker: BrokerIndex, fits: impl Fn(u64) -> bool) -> bool {
        let signed = |end: usize, consent: &Consent| self.ends.get(end) == Some(&broker) && fits(consent.incarnation);
        match &self.state {
            Some(LinkState::Up { ends, .. }) => ends.iter().enumerate().any(|(end, consent)| signed(end, consent)),
            Some(LinkState::Down { by, end, .. }) => signed(*by, end),
            None => false,
        }
    }
}

/// Edge of this broker, from its own side.
#[derive(Debug)]
struct OwnEdge {
    name: Label,
    /// Index of the edge in [`Topology::edges`]. It is out of range if the bundle no longer has the edge.
    index: usize,
    /// Index of this broker's end: 0 for the lesser one.
    end: usize,
    stated: StatedCost,
    /// Metric that this end proposes: the stated cost, with the additions for a tunnel and for penalties.
    metric: u32,
    /// True if the current or next bridge is in a tunnel.
    is_tunnelled: bool,
    /// `Some` on a metered bridge.
    last_digest: Option<LastDigest>,
    peer_metric: u32,
    /// True if an end has changed its metric since the cost was announced. Then even a small difference is no jitter.
    has_new_metric: bool,
    /// Epoch that both ends have agreed on, while the bridge is up.
    epoch: Option<u64>,
    /// First such epoch of the bridge.
    first_epoch: Option<u64>,
    /// Epoch that this end has last proposed or agreed to.
    proposed: u64,
    quality: Quality,
    is_up: bool,
    /// True while the bridge is up, but the peer does not respond.
    is_silent: bool,
    /// True if an edge of the fabric has come up since the last notice of a silence.
    has_new_audience: bool,
    /// End of the hold-down for notices of silences.
    notice_held_until: Time,
    /// Pace of the current or next bridge.
    pace: Pace,
    /// Timer for the agreement of the two ends on an epoch.
    proposal_timer: ProposalTimer,
    /// Items that the neighbour must still receive.
    unsent: BTreeSet<Item>,
    /// Hashes of the records that the neighbour has last listed as its own, in ascending order.
    inventory: Vec<u64>,
    /// True from the neighbour's first digest on. Until then, `unsent` waits, because the neighbour may have most of
    /// it.
    has_compared: bool,
    /// Time at which the bridge came up.
    up_since: Time,
    /// Messages for this neighbour. They are sent before the items in `unsent`.
    messages: Vec<LinkMessage>,
    /// Time of the last announcement of the cost.
    cost_announced: Option<Time>,
}

/// Message between the two ends of an edge about that edge. It is not passed on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NeighbourMessage {
    /// Epoch that this side proposes for the new bridge, and its metric.
    Propose {
        /// The epoch.
        epoch: u64,
        /// The metric.
        metric: u32,
    },
    /// Consent of the greater end to the epoch.
    Agree {
        /// The epoch.
        epoch: u64,
        /// Its consent.
        end: Consent,
    },
    /// Digest of this side's records.
    Digest {
        /// The digest.
        digest: Digest,
        /// True if it answers another digest.
        answer: bool,
    },
    /// Records that this side has. It precedes each digest with buckets.
    Inventory {
        /// Their hashes.
        hashes: Vec<u64>,
    },
    /// Load at this side.
    Load(Load),
    /// Digest of this side's presence records of all tenants that the edge carries.
    Presence {
        /// The digest.
        root: u64,
    },
}

/// Message on a control stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkMessage {
    /// Message for this neighbour only.
    Neighbour(NeighbourMessage),
    /// Record for all brokers.
    Record(LinkRecord),
}

/// Changes that the owner of the topology has not taken yet.
#[derive(Debug, Default)]
struct Changes {
    /// True if the state of any edge, or the term of any broker, has changed.
    edges: bool,
    /// True if an observer record of another broker has changed.
    observers: bool,
    /// Other brokers whose key was added or removed.
    keys: BTreeSet<BrokerIndex>,
}

/// State of every edge of the fabric, as known to this broker.
#[derive(Debug)]
pub struct Topology {
    fabric: Label,
    own: BrokerIndex,
    incarnation: u64,
    names: BTreeMap<Label, usize>,
    edges: Vec<FabricEdge>,
    own_edges: BTreeMap<EdgeKey, OwnEdge>,
    keys: BTreeMap<BrokerIndex, LinkKey>,
    observers: BTreeMap<BrokerIndex, ObserverRecord>,
    homes: BTreeMap<BrokerIndex, HomeRecord>,
    crypto: Box<dyn LinkCrypto>,
    brokers: Arc<Brokers>,
    changes: Changes,
    /// Time of the last digest for neighbours, or `None` if one is due at the next tick.
    compared_at: Option<Time>,
    /// Root of that digest.
    compared_root: u64,
    /// Wall clock at the last tick, in milliseconds since 1970.
    unix_ms: u64,
    /// Time of the last [`Topology::review`] in a tick.
    reviewed_at: Time,
    /// Time of the last tick.
    ticked_at: Time,
    /// Time until which an edge of this broker counts as congested by its own load.
    congested_until: Time,
}

impl Topology {
    /// Returns the fabric of `head` without any records except this broker's own key.
    #[must_use]
    pub fn new(
        head: &Head,
        own: BrokerIndex,
        incarnation: u64,
        brokers: Arc<Brokers>,
        crypto: Box<dyn LinkCrypto>,
    ) -> Self {
        let edges = edges_of(head, &brokers);
        let names = edges.iter().enumerate().map(|(index, edge)| (edge.name.clone(), index)).collect();
        let keys = BTreeMap::from([(own, crypto.own_key())]);
        Self {
            fabric: head.fabric.clone(),
            own,
            incarnation,
            names,
            edges,
            own_edges: BTreeMap::new(),
            keys,
            observers: BTreeMap::new(),
            homes: BTreeMap::new(),
            crypto,
            brokers,
            changes: Changes { edges: true, ..Changes::default() },
            compared_at: Some(Time(0)),
            compared_root: 0,
            // An incarnation is at least the time at which it began.
            unix_ms: incarnation,
            reviewed_at: Time(0),
            ticked_at: Time(0),
            congested_until: Time(0),
        }
    }

    /// Returns this broker.
    pub const fn own(&self) -> BrokerIndex {
        self.own
    }

    /// Returns this broker's incarnation.
    pub const fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Returns the fabric's brokers.
    pub const fn brokers(&self) -> &Arc<Brokers> {
        &self.brokers
    }

    /// Begins a new incarnation of this broker, for which `crypto` signs. Its edges must be down. Records of the
    /// previous incarnation are void, as after a restart.
    pub fn begin_incarnation(&mut self, incarnation: u64, crypto: Box<dyn LinkCrypto>) {
        self.incarnation = incarnation;
        self.crypto = crypto;
        let own = self.own;
        self.keys.insert(own, self.crypto.own_key());
        // The previous incarnation may be the greater one, if it began while the clock was ahead.
        for edge in &mut self.edges {
            if edge.is_signed_by(own, |other| other != incarnation) {
                edge.state = None;
            }
        }
        if let Some(present) = self.observers.get(&own).map(|record| record.present) {
            self.announce_observer(present);
        }
        if let Some(term) = self.homes.get(&own).map(|record| record.term) {
            self.announce_term(term);
        }
        self.changes.edges = true;
        self.flood(Item::Key(own), None);
    }

    /// Adds an edge of this broker, which is down at first. Returns false if the bundle has no such edge with this
    /// broker as an end.
    pub(crate) fn add_own(&mut self, key: EdgeKey, name: &Label, stated: StatedCost) -> bool {
        let Some(&index) = self.names.get(name) else { return false };
        let Some(known) = self.edges.get(index) else { return false };
        let Some(end) = known.ends.iter().position(|broker| *broker == self.own) else { return false };
        if let Some(own) = self.own_edges.get_mut(&key) {
            own.stated = stated;
            self.update_metric(key);
            return true;
        }

        let edge = OwnEdge {
            name: name.clone(),
            index,
            end,
            stated,
            metric: stated.sum(),
            is_tunnelled: false,
            last_digest: None,
            peer_metric: 0,
            has_new_metric: false,
            epoch: None,
            first_epoch: None,
            proposed: 0,
            quality: Quality::default(),
            is_up: false,
            is_silent: false,
            has_new_audience: false,
            notice_held_until: Time(0),
            pace: Pace::Fast,
            proposal_timer: ProposalTimer::new(Pace::Fast),
            unsent: BTreeSet::new(),
            inventory: Vec::new(),
            has_compared: false,
            up_since: Time(0),
            messages: Vec::new(),
            cost_announced: None,
        };
        self.own_edges.insert(key, edge);
        true
    }

    /// Adopts the edges and brokers of a newer bundle. Keeps the records of those that stay, if the newer bundle still
    /// admits the certificates behind them.
    pub fn renew(&mut self, head: &Head, brokers: Arc<Brokers>) {
        let before = std::mem::take(&mut self.edges);
        let mut known: BTreeMap<Label, FabricEdge> = before.into_iter().map(|edge| (edge.name.clone(), edge)).collect();
        self.edges = edges_of(head, &brokers);
        for edge in &mut self.edges {
            // An edge with the same name between other brokers is another edge.
            if let Some(same) = known.remove(&edge.name).filter(|known| known.ends == edge.ends) {
                edge.state = same.state;
                edge.notices = same.notices;
            }
        }
        self.names = self.edges.iter().enumerate().map(|(index, edge)| (edge.name.clone(), index)).collect();
        self.changes.observers = true;
        self.brokers = brokers;
        self.review();

        let edge_count = self.edges.len();
        for own in self.own_edges.values_mut() {
            // An edge that the bundle no longer has gets an index behind the last one, which finds nothing.
            own.index = self.names.get(&own.name).copied().unwrap_or(edge_count);
            // Indexes have changed. The comparison of digests finds the records that were not sent.
            own.unsent.clear();
            // The newer bundle may admit a peer whose consent was refused.
            own.proposal_timer.shorten();
            own.quality.has_alternative = None;
            if let Some(last_digest) = &mut own.last_digest {
                last_digest.forget();
            }
        }
        self.compared_at = None;
        self.changes.edges = true;
    }

    /// Forgets an edge of this broker.
    pub(crate) fn remove_own(&mut self, key: EdgeKey) {
        self.edge_down(key);
        self.own_edges.remove(&key);
    }

    /// Returns the edges of the fabric with their ends, and the cost of those that are up.
    pub fn edges(&self) -> impl Iterator<Item = (&Label, [BrokerIndex; 2], Option<u32>)> {
        self.edges.iter().map(|edge| {
            let cost = match &edge.state {
                Some(LinkState::Up { cost, .. }) => Some(*cost),
                _ => None,
            };
            (&edge.name, edge.ends, cost)
        })
    }

    /// Returns the ends of an edge of the bundle.
    #[must_use]
    pub fn ends(&self, edge: &Label) -> Option<[BrokerIndex; 2]> {
        self.edges.get(*self.names.get(edge)?).map(|edge| edge.ends)
    }

    /// Returns the incarnation of a broker, or zero if its key is unknown.
    #[must_use]
    pub fn incarnation_of(&self, broker: BrokerIndex) -> u64 {
        self.keys.get(&broker).map_or(0, |key| key.incarnation)
    }

    /// Returns the order of the known state of an edge.
    #[must_use]
    pub fn order_of(&self, edge: &Label) -> Option<(u64, bool, u32)> {
        let index = *self.names.get(edge)?;
        self.edges.get(index)?.state.as_ref().map(LinkState::order)
    }

    /// Returns the incarnations of all brokers with a known key.
    pub fn incarnations(&self) -> impl Iterator<Item = (BrokerIndex, u64)> {
        self.keys.iter().map(|(broker, key)| (*broker, key.incarnation))
    }

    /// Returns the other brokers whose key was added or removed since the last call.
    pub(crate) fn take_rekeyed(&mut self) -> BTreeSet<BrokerIndex> {
        std::mem::take(&mut self.changes.keys)
    }

    /// Returns true if the state of any edge, or the key or term of any broker, has changed since the last call.
    pub(crate) const fn take_changed(&mut self) -> bool {
        std::mem::replace(&mut self.changes.edges, false)
    }

    /// Returns true if there are messages for a neighbour.
    #[must_use]
    pub fn has_messages(&self, key: EdgeKey) -> bool {
        let has_any = |own: &OwnEdge| !own.messages.is_empty() || (own.has_compared && !own.unsent.is_empty());
        self.own_edges.get(&key).is_some_and(|own| own.is_up && has_any(own))
    }

    /// Returns the next messages for an edge, at most `max`.
    pub fn take_messages(&mut self, key: EdgeKey, max: usize) -> Vec<LinkMessage> {
        let Some(own) = self.own_edges.get_mut(&key).filter(|own| own.is_up) else { return Vec::new() };
        let mut out = std::mem::take(&mut own.messages);
        let has_compared = own.has_compared;
        while has_compared && out.len() < max {
            let Some(item) = self.own_edges.get_mut(&key).and_then(|own| own.unsent.pop_first()) else { break };
            if self.is_listed(key, item) {
                continue;
            }
            // The record may have been forgotten since it was marked.
            if let Some(record) = self.record_of(item) {
                out.push(LinkMessage::Record(record));
            }
        }
        out
    }

    /// Returns the current record of an item.
    fn record_of(&self, item: Item) -> Option<LinkRecord> {
        Some(match item {
            Item::Key(broker) => LinkRecord::Key(self.keys.get(&broker)?.clone()),
            Item::State(index) => {
                let edge = self.edges.get(index)?;
                LinkRecord::State { edge: edge.name.clone(), state: edge.state.clone()? }
            }
            Item::Observer(broker) => LinkRecord::Observer(self.observers.get(&broker)?.clone()),
            Item::Home(broker) => LinkRecord::Home(self.homes.get(&broker)?.clone()),
            Item::Silence(index, by) => LinkRecord::Silence(self.edges.get(index)?.notice(by)?.notice.clone()),
        })
    }

    /// Handles a message from an edge.
    ///
    /// # Errors
    /// The reason for a refusal. Nothing has changed then.
    pub(crate) fn on_message(&mut self, key: EdgeKey, message: LinkMessage) -> Result<(), LinkError> {
        if !self.own_edges.get(&key).is_some_and(|own| own.is_up) {
            return Ok(());
        }
        match message {
            LinkMessage::Neighbour(message) => self.on_neighbour_message(key, message),
            LinkMessage::Record(LinkRecord::Key(link_key)) => self.on_key(key, link_key),
            LinkMessage::Record(LinkRecord::State { edge, state }) => self.on_state(key, &edge, state),
            LinkMessage::Record(LinkRecord::Observer(record)) => self.on_observer(key, record),
            LinkMessage::Record(LinkRecord::Home(record)) => self.on_home(key, record),
            LinkMessage::Record(LinkRecord::Silence(notice)) => self.on_notice(key, notice),
        }
    }

    /// Handles a link key. The key of a newer incarnation voids the records of earlier ones, and is flooded.
    fn on_key(&mut self, from: EdgeKey, link_key: LinkKey) -> Result<(), LinkError> {
        let broker = self.brokers.index(&link_key.node).ok_or(LinkError::Unknown)?;
        let known = self.incarnation_of(broker);
        if link_key.incarnation == known {
            return self.on_known_key(from, broker, link_key);
        }
        if link_key.incarnation < known {
            // The peer has an older key, so it gets the known one.
            let is_duplicate = false;
            self.on_known_record(from, Item::Key(broker), is_duplicate);
            return Ok(());
        }

        self.check_date(link_key.incarnation)?;
        self.verify_key(&link_key)?;
        // Checked after the signature, so that a forged key cannot make this broker begin another incarnation.
        if broker == self.own {
            let incarnation = link_key.incarnation;
            return Err(if self.crypto.is_own(&link_key) {
                LinkError::LaterIncarnation(incarnation)
            } else {
                LinkError::OwnName
            });
        }

        // States that were signed in an earlier incarnation are void.
        for edge in &mut self.edges {
            if edge.is_signed_by(broker, |incarnation| incarnation < link_key.incarnation) {
                edge.state = None;
            }
        }
        self.keys.insert(broker, link_key);
        self.forget_observer(broker);
        self.homes.remove(&broker);
        self.changes.edges = true;
        self.changes.keys.insert(broker);
        self.flood(Item::Key(broker), Some(from));
        Ok(())
    }

    /// Handles the state of an edge. Only a newer state is verified and flooded, so the flooding terminates.
    fn on_state(&mut self, from: EdgeKey, name: &Label, state: LinkState) -> Result<(), LinkError> {
        let index = *self.names.get(name).ok_or(LinkError::Unknown)?;
        let edge = self.edges.get(index).ok_or(LinkError::Unknown)?;
        self.check_date(state.order().0)?;
        if let Some(known) = &edge.state
            && state.order() <= known.order()
        {
            let is_duplicate = state.order() == known.order();
            self.on_known_record(from, Item::State(index), is_duplicate);
            return Ok(());
        }

        self.verify(edge, &state)?;
        self.adopt(index, state, Some(from));
        self.contradict(index);
        Ok(())
    }

    /// Notes that the peer has sent a duplicate of the known record, or an older one. After an older one, the known
    /// record is queued for the peer.
    fn on_known_record(&mut self, from: EdgeKey, item: Item, is_duplicate: bool) {
        let Some(own) = self.own_edges.get_mut(&from) else { return };
        if is_duplicate {
            own.unsent.remove(&item);
        } else {
            own.unsent.insert(item);
        }
    }

    /// Checks the signatures of a state: those of both ends if the edge is up, and that of one end if it is down.
    fn verify(&self, edge: &FabricEdge, state: &LinkState) -> Result<(), LinkError> {
        let check = |end: usize, consent: &Consent, epoch: u64, statement: LinkStatement| {
            let broker = *edge.ends.get(end).ok_or(LinkError::Range)?;
            let key = self.keys.get(&broker).ok_or(LinkError::NoKey)?;
            if key.incarnation != consent.incarnation {
                return Err(LinkError::NoKey);
            }
            let bytes = statement.signed_bytes(&self.fabric, &edge.name, epoch, consent.incarnation);
            if self.crypto.verify(&key.key, &bytes, &consent.signature) { Ok(()) } else { Err(LinkError::Signature) }
        };
        match state {
            LinkState::Up { cost, .. } if *cost == 0 || *cost > LINK_COST_MAX => Err(LinkError::Range),
            LinkState::Up { epoch, revision, cost, ends: [a, b] } => {
                check(0, a, *epoch, LinkStatement::Cost { revision: *revision, cost: *cost })?;
                check(1, b, *epoch, LinkStatement::Up)
            }
            LinkState::Down { epoch, by, end } => check(*by, end, *epoch, LinkStatement::Down),
        }
    }

    /// Adopts a verified or own state, and passes it on.
    fn adopt(&mut self, index: usize, state: LinkState, from: Option<EdgeKey>) {
        if let LinkState::Up { epoch, .. } = state {
            self.note_up();
            for own in self.own_edges.values_mut().filter(|own| own.index == index && own.epoch == Some(epoch)) {
                own.proposal_timer.note_agreement();
            }
        }
        if let Some(edge) = self.edges.get_mut(index) {
            edge.state = Some(state);
            self.changes.edges = true;
            self.flood(Item::State(index), from);
        }
    }

    /// Queues an item for every neighbour with a bridge, except the one that it came `from`.
    fn flood(&mut self, item: Item, from: Option<EdgeKey>) {
        for (key, own) in &mut self.own_edges {
            if own.is_up && Some(*key) != from {
                own.unsent.insert(item);
            }
        }
    }
}

fn edges_of(head: &Head, brokers: &Brokers) -> Vec<FabricEdge> {
    let numbered = head.edges.iter().filter_map(|edge| {
        let ends = [brokers.index(&edge.a)?, brokers.index(&edge.b)?];
        Some(FabricEdge { name: edge.name.clone(), ends, state: None, notices: [None, None] })
    });
    numbered.collect()
}

#[cfg(test)]
pub(crate) mod tests;
