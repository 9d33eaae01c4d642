//! Simulates how brokers spread new bundles. A bundle has a *head* for all brokers, and a *section* for each tenant.
//!
//! The brokers are joined by control streams with delay. The fabric signs newer versions at random times, operators
//! install them on some brokers, and malicious peers send false bundles.
//!
//! Each bridge runs the engine's own [`Gossip`] and [`Allowance`]. Messages are tokens of a tenant. The oracle knows
//! every section that was ever signed, and checks these invariants:
//!
//! - A section crosses an edge only if it or an earlier version names this edge, and both configurations allow the
//!   tenant.
//! - An end accepts only tokens that its own bundle and configuration allow. It refuses a token only if its allowed set
//!   shrank before the sender could have been notified.
//! - A tenant of both the older and the newer bundle stays on the mesh (`steady.rs`).
//! - Once the simulation is idle, all brokers use the newest bundle, and both ends of every edge carry exactly the
//!   tenants they allow (`check.rs`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::bundle::{EncodedSection, HeadRelation, HeldBundle, SignedHead};
use glocal_core::keys::TenantKey;
use glocal_core::mesh::edge::TenantSet;
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_core::time::Time;
use glocal_engine::bridge::allowance::Allowance;
use glocal_engine::bridge::gossip::Gossip;
use glocal_engine::bridge::handshake::{Mac, PeerSet};
use glocal_wire::bundle::{Envelope, decode_head, decode_section};
use glocal_wire::control::{AllowedApplied, AllowedSet, BundleNotice, BundlePart, Control, SectionOffer};

use crate::graph::pair;
use crate::oracle::{Violation, ensure};
use crate::random::{Random, Trace};

mod check;
mod operators;
mod signing;
mod steady;

/// Maximum delay of a frame, in milliseconds.
const DELAY_MS_MAX: usize = 120;
/// Number of random events for each seed.
const STEPS: usize = 400;
/// Length of a step without events, in milliseconds.
const IDLE_STEP_MS: u64 = 100;
/// Idle steps in which the last bundle reaches all brokers.
const STEPS_AFTER_LAST_BUNDLE: usize = 400;
/// Idle steps in which all ends agree after their configurations have changed.
const STEPS_AFTER_RECONFIGURATION: usize = 150;
/// Idle steps between the installations of two brokers' own files.
const STEPS_BETWEEN_FILES: usize = 5;
/// Idle steps after the last of these installations.
const STEPS_AFTER_FILES: usize = 100;
/// Time beyond a round trip for which a sender may still use an outdated allowed set, in milliseconds.
const NOTIFICATION_MARGIN_MS: u64 = 200;

/// Statistics of one seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Statistics {
    /// Signed bundles.
    pub signed: u64,
    /// Sections that crossed an edge.
    pub sections: u64,
    /// Accepted tokens.
    pub tokens: u64,
    /// False frames sent by malicious peers.
    pub lies: u64,
}

#[derive(Debug)]
struct End {
    gossip: Gossip,
    allowance: Allowance,
    /// Tenants in force. A change takes effect at once here; in a node the control plane must process it first.
    sends: TenantSet,
    accepts: TenantSet,
    /// Time at which each tenant was last removed from `accepts`.
    narrowed: BTreeMap<TenantKey, Time>,
    /// Control frames in transit to this end, with their arrival times.
    control: VecDeque<(Time, Control)>,
    /// Tokens in transit to this end: arrival time, send time and tenant.
    tokens: VecDeque<(Time, Time, TenantKey)>,
}

#[derive(Debug)]
struct Edge {
    name: Label,
    ends: [usize; 2],
    configured: [BTreeSet<usize>; 2],
    bridge: [End; 2],
}

impl Edge {
    const fn node(&self, side: usize) -> usize {
        let [a, b] = self.ends;
        if side == 0 { a } else { b }
    }
}

#[derive(Debug)]
struct World {
    random: Random,
    now: Time,
    tenants: Vec<TenantId>,
    nodes: Vec<NodeId>,
    holdings: Vec<HeldBundle>,
    revisions: Vec<u64>,
    edges: Vec<Edge>,
    /// All signed heads, by digest.
    heads: BTreeMap<[u8; 32], SignedHead>,
    sections: BTreeMap<[u8; 32], EncodedSection>,
    /// For each tenant, all edges that a past or present section names.
    named_edges: BTreeMap<usize, BTreeSet<Label>>,
    newest: SignedHead,
    /// Seconds by which the brokers' wall clocks have jumped ahead; `None` if they never jump in this simulation.
    clock_jump_s: Option<i64>,
    outdated: steady::Outdated,
    statistics: Statistics,
}

/// Runs one seed.
///
/// # Errors
/// Returns the first violated invariant.
pub fn run(seed: u64) -> Result<Statistics, Violation> {
    let mut world = World::draw(seed).ok_or_else(|| Violation("the world of bundles cannot be drawn".to_owned()))?;
    for _ in 0..STEPS {
        world.act()?;
        world.pump()?;
    }
    // One more version repairs all effects of false frames and of second heads with the same version.
    let is_twin = false;
    world.sign(is_twin);
    let first = world.random.below(world.nodes.len());
    world.install_file(first, first);
    world.run_idle(STEPS_AFTER_LAST_BUNDLE)?;
    let mut all_have_own_file = false;
    world.check(all_have_own_file)?;

    world.allow_all();
    world.run_idle(STEPS_AFTER_RECONFIGURATION)?;
    world.check(all_have_own_file)?;

    // Every broker now gets its own file.
    for offset in 0..world.nodes.len() {
        let node = (first + offset) % world.nodes.len();
        world.install_file(node, node);
        world.run_idle(STEPS_BETWEEN_FILES)?;
    }
    all_have_own_file = true;
    world.run_idle(STEPS_AFTER_FILES)?;
    world.check(all_have_own_file)?;
    Ok(world.statistics)
}

/// Returns a fast, non-cryptographic stand-in for a 32-byte digest.
fn digest(bytes: &[u8]) -> [u8; 32] {
    let mut out = [0; 32];
    for (part, salt) in out.chunks_mut(8).zip(0u64..) {
        let mut trace = Trace::default();
        trace.number(salt);
        trace.bytes(bytes);
        part.copy_from_slice(&trace.hash().to_le_bytes());
    }
    out
}

/// Returns the fabric's simulated signature of `bytes`. Malicious peers never call this function.
fn signature(bytes: &[u8]) -> Bytes {
    let mut out = digest(b"the bundle key").to_vec();
    out.extend(digest(bytes));
    Bytes::from(out)
}

fn mac(edge: &Label, tenant: &TenantId) -> Mac {
    let hash = digest(format!("{edge} {tenant}").as_bytes());
    hash.first_chunk::<16>().copied().unwrap_or_default()
}

fn tenant_key(tenant: usize) -> TenantKey {
    TenantKey(u32::try_from(tenant).unwrap_or(u32::MAX))
}

impl World {
    fn draw(seed: u64) -> Option<Self> {
        let mut random = Random::new(seed ^ 0x62_756e_646c_6573);
        let count = random.between(2, 5);
        let nodes: Vec<NodeId> = (0..count).filter_map(|n| NodeId::parse(&format!("r{n}/n{n}")).ok()).collect();
        let tenants: Vec<TenantId> =
            (0..random.between(1, 4)).filter_map(|n| TenantId::parse(&format!("tenant{n}")).ok()).collect();
        // A tree, and sometimes one more edge.
        let mut ends: Vec<[usize; 2]> = (1..count).map(|node| [random.below(node), node]).collect();
        if count > 2 && random.chance(50) {
            ends.push([0, count - 1]);
        }
        let mut world = Self {
            now: Time::from_millis(1),
            holdings: Vec::new(),
            revisions: vec![1; count],
            edges: Vec::new(),
            heads: BTreeMap::new(),
            sections: BTreeMap::new(),
            named_edges: BTreeMap::new(),
            newest: Self::head(&nodes, &ends, 0, &[])?,
            clock_jump_s: if random.chance(25) { Some(0) } else { None },
            outdated: steady::Outdated::default(),
            statistics: Statistics::default(),
            random,
            tenants,
            nodes,
        };
        world.sign_for(&ends)?;
        let all: Vec<EncodedSection> = world.newest_sections();
        for node in 0..count {
            // Each broker starts with the sections that its edges may carry.
            let is_carried = |piece: &&EncodedSection| {
                ends.iter()
                    .enumerate()
                    .any(|(edge, ends)| ends.contains(&node) && piece.section.edges.contains(&edge_name(edge)))
            };
            let sections = all.iter().filter(is_carried).cloned().collect();
            world.holdings.push(HeldBundle::new(world.newest.clone(), sections).ok()?);
        }
        for (number, ends) in ends.into_iter().enumerate() {
            let every = 0..world.tenants.len();
            let configured = [0, 1].map(|_| every.clone().filter(|n| *n == 0 || world.random.chance(85)).collect());
            let bridge = [0, 1].map(|_| End::new(edge_name(number), world.now));
            world.edges.push(Edge { name: edge_name(number), ends, configured, bridge });
            world.connect(number);
        }
        Some(world)
    }

    /// Lets time pass without new actions.
    fn run_idle(&mut self, steps: usize) -> Result<(), Violation> {
        for _ in 0..steps {
            self.now = self.now.plus_millis(IDLE_STEP_MS);
            self.pump()?;
        }
        Ok(())
    }

    /// Offers a verified head to a broker, as a node does. `complete` is true for the broker's own file, which has all
    /// its sections. Returns true if the broker accepted the head.
    fn offer(&mut self, node: usize, signed: SignedHead, pieces: Vec<EncodedSection>, complete: bool) -> bool {
        let holding = &self.holdings[node];
        let standing = holding.relation_of(&signed.head, &signed.digest);
        let has_more = standing == HeadRelation::Same && (complete || !pieces.is_empty());
        if standing != HeadRelation::Newer && !has_more {
            return false;
        }
        let Ok(next) = holding.renewed(signed, pieces, complete, self.date()) else { return false };
        self.install_bundle(node, next, complete);
        true
    }

    /// Makes `next` the broker's bundle, and updates its ends of all edges.
    fn install_bundle(&mut self, node: usize, next: HeldBundle, complete: bool) {
        self.check_next_bundle(node, &next, complete);
        self.holdings[node] = next;
        self.revisions[node] += 1;
        for edge in 0..self.edges.len() {
            self.update_end(edge, node);
        }
    }

    /// Returns the tenants that a broker's bundle and configuration allow on an edge.
    fn allowed_tenants(&self, edge: &Edge, side: usize) -> Vec<(TenantKey, Mac)> {
        let holding = edge.ends.get(side).and_then(|node| self.holdings.get(*node));
        let configured = edge.configured.get(side);
        let allowed = self.tenants.iter().enumerate().filter(|(number, tenant)| {
            configured.is_some_and(|set| set.contains(number))
                && holding.is_some_and(|holding| holding.bundle().edge_allows(&edge.name, tenant.as_str()))
        });
        allowed.map(|(number, tenant)| (tenant_key(number), mac(&edge.name, tenant))).collect()
    }

    /// Opens a new bridge: both ends exchange their allowed sets.
    fn connect(&mut self, number: usize) {
        let edge = &self.edges[number];
        let own = [0, 1].map(|side| self.allowed_tenants(edge, side));
        let revisions = edge.ends.map(|node| self.revisions[node]);
        let name = edge.name.clone();
        let now = self.now;
        let edge = &mut self.edges[number];
        let [first, second] = own;
        let macs = |set: &[(TenantKey, Mac)]| {
            let mut peer = PeerSet::default();
            let frame = AllowedSet { macs: set.iter().map(|(_, mac)| *mac).collect(), last: true };
            // This cannot fail: the set of a few tenants is below the limit.
            let _ = peer.add(frame);
            peer
        };
        let of_first = macs(&first);
        let of_second = macs(&second);
        let [a, b] = &mut edge.bridge;
        *a = End::new(name.clone(), now);
        *b = End::new(name, now);
        a.allowance = Allowance::agreed(first, of_second, revisions[0], now);
        b.allowance = Allowance::agreed(second, of_first, revisions[1], now);
        for end in [a, b] {
            end.apply(now);
        }
        for side in edge.ends {
            self.update_end(number, side);
        }
    }

    /// Updates one end of an edge after a change at its broker.
    fn update_end(&mut self, number: usize, node: usize) {
        let edge = &self.edges[number];
        let Some(side) = edge.ends.iter().position(|end| *end == node) else { return };
        let own = self.allowed_tenants(edge, side);
        let (holding, revision) = (&self.holdings[node], self.revisions[node]);
        let bundle = (holding.signed().head.epoch, holding.signed().head.version);
        let tenants = &self.tenants;
        let now = self.now;
        let random = &mut self.random;
        let edge = &mut self.edges[number];
        let configured = edge.configured[side].clone();
        let (end, other) = pair(&mut edge.bridge, side);
        let frames = end.allowance.change(own, bundle, revision);
        if !frames.is_empty() {
            end.apply(now);
        }
        other.enqueue_frames(frames.into_iter().map(Control::from), now, random);
        end.gossip.sync_with_bundle(holding, |tenant| allows(tenants, &configured, tenant), now);
    }

    /// Advances the time, and performs one random event.
    fn act(&mut self) -> Result<(), Violation> {
        self.now = self.now.plus_micros(self.random.between(1, 60_000) as u64);
        match self.random.below(20) {
            0 => {
                self.sign(false);
                self.install_random_file();
            }
            1 => self.install_random_file(),
            2 => {
                self.sign(true);
                let twins: Vec<_> = self.heads.values().cloned().collect();
                if let Some(head) = self.random.pick(&twins).cloned() {
                    // An old head, the newest, or one of two with the same version.
                    let node = self.random.below(self.nodes.len());
                    self.offer(node, head, Vec::new(), false);
                }
            }
            3 => {
                let edge = self.random.below(self.edges.len());
                self.connect(edge);
            }
            4 | 5 => self.lie()?,
            6 => self.reconfigure(),
            7 => self.jump_clocks(),
            _ => self.send_token(),
        }
        Ok(())
    }

    /// Sends a token of a random tenant that one end may send.
    fn send_token(&mut self) {
        let number = self.random.below(self.edges.len());
        let side = self.random.below(2);
        let now = self.now;
        let delay = self.random.between(1, DELAY_MS_MAX);
        let edge = &mut self.edges[number];
        let (end, other) = pair(&mut edge.bridge, side);
        let may: Vec<_> = end.sends.iter().collect();
        if let Some(tenant) = self.random.pick(&may) {
            other.tokens.push_back((now.plus_millis(delay as u64), now, *tenant));
        }
    }

    /// Sends a false frame from a malicious peer.
    fn lie(&mut self) -> Result<(), Violation> {
        self.statistics.lies += 1;
        let number = self.random.below(self.edges.len());
        let side = self.random.below(2);
        let all: Vec<_> = self.sections.values().cloned().collect();
        let Some(piece) = self.random.pick(&all).cloned() else { return Ok(()) };
        let digests = vec![piece.digest, [self.random.byte(); 32]];
        let made_up = [self.random.byte(); 32];
        let control: Control = match self.random.below(4) {
            // A version that does not exist, with the highest number.
            0 => BundleNotice { epoch: 1, version: u64::MAX, digest: made_up }.into(),
            // The same version with other bytes.
            1 => BundleNotice { epoch: 1, version: self.newest.head.version, digest: made_up }.into(),
            // A section that the edge may not carry.
            2 => SectionOffer { digests }.into(),
            // A part that was not requested.
            _ => {
                let total = u32::try_from(piece.bytes.len()).unwrap_or(0);
                BundlePart { digest: piece.digest, total, offset: 0, bytes: piece.bytes.to_vec() }.into()
            }
        };
        let edge = &mut self.edges[number];
        let node = edge.node(side);
        let before = self.holdings.get(node).map(|holding| holding.signed().digest);
        let forged = matches!(&control, Control::BundleNotice(_));
        self.process_frame(number, side, control)?;
        if forged {
            // The peer responds to the resulting request with an unsigned head.
            let bytes = vec![self.random.byte(); 200];
            let answer = BundlePart { digest: made_up, total: 200, offset: 0, bytes };
            self.process_frame(number, side, answer.into())?;
        }
        let after = self.holdings.get(node).map(|holding| holding.signed().digest);
        ensure!(before == after, "a liar has changed the head of {node}");
        Ok(())
    }

    /// Delivers frames that are due, and sends all pending frames.
    fn pump(&mut self) -> Result<(), Violation> {
        for node in 0..self.holdings.len() {
            let expired = self.holdings.get(node).and_then(|holding| holding.without_expired(self.date()));
            if let Some(Ok(next)) = expired {
                self.install_bundle(node, next, false);
            }
        }
        for number in 0..self.edges.len() {
            for side in 0..2 {
                while let Some(control) = self.take_due_frame(number, side) {
                    self.process_frame(number, side, control)?;
                }
                self.take_tokens(number, side)?;
                self.send_frames(number, side)?;
            }
        }
        self.check_steady()
    }

    /// Removes and returns the next control frame that has arrived at one end.
    fn take_due_frame(&mut self, number: usize, side: usize) -> Option<Control> {
        let now = self.now;
        let end = &mut self.edges[number].bridge[side];
        let (arrival, _) = end.control.front()?;
        if *arrival > now {
            return None;
        }
        end.control.pop_front().map(|(_, control)| control)
    }

    /// Sends the pending bundle frames of one end.
    fn send_frames(&mut self, number: usize, side: usize) -> Result<(), Violation> {
        loop {
            let edge = &mut self.edges[number];
            let holding = &self.holdings[edge.node(side)];
            let configured = edge.configured[side].clone();
            let tenants = &self.tenants;
            let (end, other) = pair(&mut edge.bridge, side);
            let Some(control) = end.gossip.next(holding, |tenant| allows(tenants, &configured, tenant)) else {
                return Ok(());
            };
            if let Control::BundlePart(part) = &control
                && part.total > 0
                && let Some(piece) = self.sections.get(&part.digest)
            {
                self.statistics.sections += u64::from(part.offset == 0);
                let number = self.tenants.iter().position(|tenant| *tenant == piece.section.tenant).unwrap_or(0);
                let named = self.named_edges.get(&number).is_some_and(|edges| edges.contains(&edge.name));
                ensure!(named, "a section of {} crosses {}, which no version names", piece.section.tenant, edge.name);
                ensure!(configured.contains(&number), "{} crosses {} against configuration", number, edge.name);
            }
            other.enqueue_frames(std::iter::once(control), self.now, &mut self.random);
        }
    }

    /// Processes a frame at one end, as a node does.
    fn process_frame(&mut self, number: usize, side: usize, control: Control) -> Result<(), Violation> {
        let now = self.now;
        let node = self.edges[number].node(side);
        let holding = self.holdings[node].clone();
        let edge = &mut self.edges[number];
        let (end, other) = pair(&mut edge.bridge, side);
        let mut arrival = None;
        match control {
            Control::AllowedUpdate(frame) => match end.allowance.on_update(frame, now) {
                Ok(Some(arrived)) => {
                    end.apply(now);
                    let answer = AllowedApplied { generation: arrived.generation }.into();
                    other.enqueue_frames(std::iter::once(answer), now, &mut self.random);
                }
                Ok(None) => {}
                Err(_) => self.connect(number),
            },
            Control::AllowedApplied(frame) => {
                if end.allowance.on_applied(&frame) {
                    end.apply(now);
                }
            }
            Control::BundleNotice(notice) => end.gossip.on_notice(notice, &holding, now),
            Control::SectionOffer(offer) => end.gossip.on_offer(&offer, &holding, now),
            Control::BundleGet(get) => {
                if end.gossip.on_get(get).is_err() {
                    self.connect(number);
                }
            }
            Control::BundlePart(part) => match end.gossip.on_part(part, now) {
                Ok(whole) => arrival = whole,
                Err(_) => self.connect(number),
            },
            other => return Err(Violation(format!("unexpected {}", other.name()))),
        }
        if let Some(arrival) = arrival {
            self.process_arrival(number, side, arrival.digest, arrival.is_head, arrival.bytes);
        }
        self.update_end(number, node);
        Ok(())
    }

    /// Processes a received head or section. A head is verified first.
    fn process_arrival(&mut self, number: usize, side: usize, asked: [u8; 32], is_head: bool, bytes: Bytes) {
        let edge = &mut self.edges[number];
        let node = edge.node(side);
        if is_head {
            let signed = verify_head(&bytes, asked);
            if !signed.is_some_and(|signed| self.offer(node, signed, Vec::new(), false)) {
                self.edges[number].bridge[side].gossip.reject(asked, self.now);
            }
            return;
        }
        let Ok(section) = decode_section(&bytes) else { return };
        let piece = EncodedSection { section: Arc::new(section), digest: digest(&bytes), bytes };
        let configured = edge.configured[side].clone();
        let is_configured = allows(&self.tenants, &configured, &piece.section.tenant);
        let holding = &self.holdings[node];
        if piece.digest != asked {
            return;
        }
        if !holding.admits(&piece, &edge.name, is_configured) {
            self.edges[number].bridge[side].gossip.decline(asked);
        } else if let Ok(next) = holding.with_sections([piece]) {
            self.install_bundle(node, next, false);
        }
    }

    /// Receives the tokens that have arrived at one end, and checks that each is accepted or refused correctly.
    fn take_tokens(&mut self, number: usize, side: usize) -> Result<(), Violation> {
        let edge = &self.edges[number];
        let own: BTreeSet<TenantKey> = self.allowed_tenants(edge, side).into_iter().map(|(key, _)| key).collect();
        let now = self.now;
        let end = &mut self.edges[number].bridge[side];
        let (due, later): (VecDeque<_>, VecDeque<_>) = end.tokens.drain(..).partition(|(at, ..)| *at <= now);
        end.tokens = later;
        for (_, sent, tenant) in due {
            if end.accepts.contains(tenant) {
                ensure!(own.contains(&tenant), "edge {number} takes {tenant:?} against its own bundle");
                self.statistics.tokens += 1;
                continue;
            }
            // A refusal is valid only if the allowed set shrank before the sender could have been notified.
            let narrowed = end.narrowed.get(&tenant).copied();
            let known_by = narrowed.map(|at| at.plus_millis(2 * DELAY_MS_MAX as u64 + NOTIFICATION_MARGIN_MS));
            ensure!(
                known_by.is_some_and(|at| sent <= at),
                "edge {number} refuses {tenant:?}, sent at {sent:?}, narrowed at {narrowed:?}"
            );
        }
        Ok(())
    }
}

impl End {
    fn new(edge: Label, now: Time) -> Self {
        Self {
            gossip: Gossip::new(edge, now),
            allowance: Allowance::agreed(Vec::new(), PeerSet::default(), 0, now),
            sends: TenantSet::default(),
            accepts: TenantSet::default(),
            narrowed: BTreeMap::new(),
            control: VecDeque::new(),
            tokens: VecDeque::new(),
        }
    }

    /// Puts both sets in force.
    fn apply(&mut self, now: Time) {
        let accepts = self.allowance.accepted_tenants();
        for tenant in self.accepts.difference(&accepts).iter() {
            self.narrowed.insert(tenant, now);
        }
        self.sends = self.allowance.sendable_tenants();
        self.accepts = accepts;
    }

    /// Queues frames for this end, in order.
    fn enqueue_frames(&mut self, frames: impl Iterator<Item = Control>, now: Time, random: &mut Random) {
        for frame in frames {
            let earliest = self.control.back().map_or(now, |(time, _)| *time);
            let at = now.plus_millis(random.between(1, DELAY_MS_MAX) as u64);
            self.control.push_back((earliest.max(at), frame));
        }
    }
}

/// Decodes a received head. Returns `None` unless it has the requested digest and the fabric's signature.
fn verify_head(bytes: &Bytes, requested: [u8; 32]) -> Option<SignedHead> {
    let envelope = Envelope::decode(bytes).ok()?;
    if digest(&envelope.head) != requested || signature(&envelope.head) != envelope.signature {
        return None;
    }
    Some(SignedHead {
        head: decode_head(&envelope.head).ok()?,
        digest: requested,
        bytes: Bytes::from(envelope.head),
        signature: Bytes::from(envelope.signature),
        certificate: Bytes::from(envelope.bundle_key_cert),
    })
}

fn edge_name(number: usize) -> Label {
    // Letters and digits are a valid label.
    Label::parse(&format!("e{number}")).unwrap_or_else(|_| unreachable!("'e' and a number are a label"))
}

fn allows(tenants: &[TenantId], configured: &BTreeSet<usize>, tenant: &TenantId) -> bool {
    tenants.iter().position(|known| known == tenant).is_some_and(|number| configured.contains(&number))
}
