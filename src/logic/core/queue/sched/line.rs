//! Shares one direction of a *line*, a link that several edges of a broker use together. Its rate is stated, or
//! [found](super::Finder).
//!
//! The line holds no messages. Each lane requests credit for its backlog, and the line grants the requests at its rate.
//! The order is hierarchical deficit-weighted round robin, as on an edge, with a third level: first the tenant by its
//! weight, then the class by its weight, and then the edges of that class in rotation.
//!
//! A grant is charged when it is issued, and a lane requests more only as it sends. So a slow or frozen edge takes no
//! more than it can use, and the other edges get the rest. The result is weighted max-min fairness.

use std::collections::VecDeque;

use hashbrown::HashMap;
use smallvec::SmallVec;

use super::class_round::ClassRound;
use super::finder::LineSample;
use super::round::{Round, round_weight_of};
use super::shaper::{Shaper, bytes_in_micros};
use crate::keys::TenantKey;
use crate::limits::{LINE_REQUEST_BYTES_MAX, PACKET_OVERHEAD_BYTES, SPARE_LANES_MAX};
use crate::mesh::edge::EdgeKey;
use crate::name::Class;
use crate::queue::inbox::Lanes;
use crate::quota::rate::TokenBucket;
use crate::time::Time;

/// Data that fit into a packet on Ethernet, in bytes.
const PACKET_DATA_BYTES: usize = 1_380;
/// Least quantum, in bytes. Two packets share one grant and one acknowledgement.
const QUANTUM_BYTES_MIN: usize = 2 * PACKET_DATA_BYTES;
/// Time that a quantum lasts on a faster line, in microseconds. A quiet tenant waits for up to one quantum.
const QUANTUM_MICROS: u64 = 2_000;
/// Largest quantum, in bytes.
const QUANTUM_BYTES_MAX: usize = 1024 * 1024;
/// Time for which unused rate is saved, in microseconds. It covers a late wake-up on a busy machine.
const BURST_MICROS: u64 = 20_000;
/// Limit of a lane's ungranted requests, in bytes. An honest peer stays below it, even if a reset of its lane has left
/// some behind.
const WANTED_BYTES_MAX: usize = 4 * LINE_REQUEST_BYTES_MAX;

/// Direction of a line, as the broker behind it sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// From the broker to its peers.
    Uplink,
    /// From the peers to the broker.
    Downlink,
}

impl Direction {
    /// Both directions.
    pub const ALL: [Self; 2] = [Self::Uplink, Self::Downlink];

    /// Returns the name for reports and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Uplink => "uplink",
            Self::Downlink => "downlink",
        }
    }

    /// Returns the value of this direction.
    pub const fn of<T>(self, [uplink, downlink]: &[T; 2]) -> &T {
        match self {
            Self::Uplink => uplink,
            Self::Downlink => downlink,
        }
    }

    /// Returns the value of this direction, to change it.
    pub const fn of_mut<T>(self, [uplink, downlink]: &mut [T; 2]) -> &mut T {
        match self {
            Self::Uplink => uplink,
            Self::Downlink => downlink,
        }
    }
}

/// Credit that one lane of an edge requests, or is granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneCredit {
    /// Tenant of the lane.
    pub tenant: TenantKey,
    /// Class of the lane.
    pub class: Class,
    /// Bytes of the lane's frames.
    pub bytes: usize,
}

impl LaneCredit {
    /// Returns the bytes together with the headers of their packets.
    #[must_use]
    pub const fn wire_bytes(&self) -> usize {
        wire_bytes(self.bytes)
    }
}

/// Weights of a tenant and of its classes.
#[derive(Clone, Copy, Debug)]
pub struct Weights {
    /// Weight among the tenants.
    pub tenant: u32,
    /// Weights within the tenant.
    pub classes: [u32; 4],
}

/// Scheduler of one direction of a line.
#[derive(Debug, Default)]
pub struct Line {
    /// Limit of the stated rate. Without any limit, requests are granted at once.
    shaper: Option<Shaper>,
    /// Limit of the found rate. It counts only the bytes of frames.
    found: Option<TokenBucket>,
    /// Bytes of frames that were granted since the last [`Self::take_sample`].
    granted_bytes: u64,
    round: Round<TenantKey>,
    /// Members of `round`.
    tenants: HashMap<TenantKey, Requests>,
    /// Ungranted bytes of each lane. No entry is zero.
    wanted: HashMap<(TenantKey, Class, EdgeKey), usize>,
}

/// Lanes of one tenant that have an entry in [`Line::wanted`].
#[derive(Debug, Default)]
struct Requests {
    classes: ClassRound,
    /// Edges of each class, in the order of their turns.
    edges: [VecDeque<EdgeKey>; 4],
}

impl Requests {
    fn is_empty(&self) -> bool {
        self.edges.iter().all(VecDeque::is_empty)
    }
}

impl Line {
    /// Sets the rate in bytes per second. Requests stay.
    pub fn set_rate(&mut self, bytes_per_s: Option<u64>, now: Time) {
        if bytes_per_s != self.rate() {
            self.shaper = bytes_per_s.map(|rate| Shaper::new(TokenBucket::new(rate, burst_bytes(rate) as u64, now)));
        }
    }

    /// Sets the found rate in bytes of frames per second. A change adds no burst.
    pub fn set_found_rate(&mut self, bytes_per_s: Option<u64>, now: Time) {
        match (&mut self.found, bytes_per_s) {
            (Some(bucket), Some(rate)) => bucket.set(rate, burst_bytes(rate) as u64, now),
            (found, rate) => *found = rate.map(|rate| TokenBucket::new(rate, burst_bytes(rate) as u64, now)),
        }
    }

    /// Returns the state for the finder, with the grants since the last call.
    pub fn take_sample(&mut self) -> LineSample {
        let granted_bytes = std::mem::take(&mut self.granted_bytes);
        LineSample {
            granted_bytes,
            has_requests: !self.is_empty(),
            stated_rate: self.rate(),
            is_reverse_probing: false,
        }
    }

    /// Returns the stated rate in bytes per second.
    pub fn rate(&self) -> Option<u64> {
        self.shaper.as_ref().map(Shaper::rate)
    }

    /// Cancels the debts of all tenants. Must follow each change of their weights.
    pub const fn forgive_debts(&mut self) {
        self.round.forgive_debts();
    }

    /// Notes the bytes that a connection has had on the line since its last report, with all headers.
    pub fn report(&mut self, wire_bytes: u64, now: Time) {
        if let Some(shaper) = &mut self.shaper {
            shaper.report(wire_bytes, now);
        }
    }

    /// Adds to the request of a lane.
    pub fn request(&mut self, edge: EdgeKey, LaneCredit { tenant, class, bytes }: LaneCredit) {
        if bytes == 0 {
            return;
        }
        let requests = self.tenants.entry(tenant).or_insert_with(|| {
            self.round.join_first(tenant);
            Requests::default()
        });
        let wanted = self.wanted.entry((tenant, class, edge)).or_insert_with(|| {
            requests.classes.add(class);
            class.of_mut(&mut requests.edges).push_back(edge);
            0
        });
        *wanted = wanted.saturating_add(bytes).min(WANTED_BYTES_MAX);
    }

    /// Forgets the requests of an edge whose bridge has ended.
    pub fn forget_edge(&mut self, edge: EdgeKey) {
        for ((tenant, class, _), _) in self.wanted.extract_if(|(_, _, lane_edge), _| *lane_edge == edge) {
            if let Some(requests) = self.tenants.get_mut(&tenant) {
                class.of_mut(&mut requests.edges).retain(|other| *other != edge);
            }
        }
        self.end_round_if_empty();
    }

    /// Returns the time of the next grant, or `None` if nothing is requested.
    pub fn ready_at(&mut self, now: Time) -> Option<Time> {
        if self.wanted.is_empty() {
            return None;
        }
        let stated_micros = self.shaper.as_mut().map_or(0, |shaper| shaper.wait_micros(1, now));
        let found_micros = self.found.as_mut().map_or(0, |bucket| bucket.wait_micros(1, now));
        Some(now.plus_micros(stated_micros.max(found_micros)))
    }

    /// Returns the next grant with its edge, or `None` until [`Self::ready_at`].
    pub fn grant(&mut self, now: Time, weights_of: impl Fn(TenantKey) -> Weights) -> Option<(EdgeKey, LaneCredit)> {
        if self.ready_at(now)? > now {
            return None;
        }

        // The three levels choose in order: the tenant, its class, and the edge.
        let rate = self.found.as_ref().map(TokenBucket::rate).or(self.rate());
        let quantum = rate.map_or(WANTED_BYTES_MAX, quantum_bytes);
        let tenant = self.next_tenant(wire_bytes(quantum), &weights_of)?;
        let requests = self.tenants.get_mut(&tenant)?;
        let class_weights = weights_of(tenant).classes;
        let weight_of = |class: Class| (!class.of(&requests.edges).is_empty()).then_some(*class.of(&class_weights));
        let class = requests.classes.next(wire_bytes(quantum), weight_of)?.key;
        let edges = class.of_mut(&mut requests.edges);
        let edge = edges.pop_front()?;

        // A lane that wants more than one quantum goes to the back of its class's rotation.
        let wanted = self.wanted.remove(&(tenant, class, edge))?;
        let bytes = wanted.min(quantum);
        if wanted > bytes {
            self.wanted.insert((tenant, class, edge), wanted - bytes);
            edges.push_back(edge);
        }

        // A tenant pays for its own packet headers, so small messages to many edges cost no other tenant.
        let cost = wire_bytes(bytes);
        requests.classes.charge(class, cost);
        if requests.is_empty() {
            requests.classes.clear();
        }
        self.round.charge(tenant, cost);
        if let Some(shaper) = &mut self.shaper {
            shaper.charge(cost, now);
        }
        if let Some(bucket) = &mut self.found {
            bucket.charge(bytes as u64, now);
        }
        self.granted_bytes = self.granted_bytes.saturating_add(bytes as u64);
        self.end_round_if_empty();
        Some((edge, LaneCredit { tenant, class, bytes }))
    }

    fn next_tenant(&mut self, quantum: usize, weights_of: impl Fn(TenantKey) -> Weights) -> Option<TenantKey> {
        let weight_of = |tenant| {
            if self.tenants.get(&tenant)?.is_empty() {
                return None;
            }
            Some(round_weight_of(tenant, weights_of(tenant).tenant))
        };
        let mut left = SmallVec::<[TenantKey; 4]>::new();
        let turn = self.round.next(quantum, weight_of, |tenant| left.push(tenant));
        for tenant in left {
            self.tenants.remove(&tenant);
        }
        turn.map(|turn| turn.key)
    }

    /// Forgets all tenants and their debts if nothing is requested.
    fn end_round_if_empty(&mut self) {
        if self.wanted.is_empty() {
            self.round.clear(SPARE_LANES_MAX, |_| ());
            self.tenants.clear();
            self.tenants.shrink_to(SPARE_LANES_MAX);
            self.wanted.shrink_to(SPARE_LANES_MAX);
        }
    }
}

impl Lanes for Line {
    fn is_empty(&self) -> bool {
        self.wanted.is_empty()
    }
}

/// Returns the largest grant of a line with this rate, in bytes.
pub(super) fn quantum_bytes(bytes_per_s: u64) -> usize {
    let bytes = usize::try_from(bytes_in_micros(bytes_per_s, QUANTUM_MICROS)).unwrap_or(usize::MAX);
    bytes.clamp(QUANTUM_BYTES_MIN, QUANTUM_BYTES_MAX)
}

/// Returns the bytes that an idle line with this rate grants at once, besides one quantum.
pub(super) fn burst_bytes(bytes_per_s: u64) -> usize {
    let bytes = usize::try_from(bytes_in_micros(bytes_per_s, BURST_MICROS)).unwrap_or(usize::MAX);
    bytes.clamp(QUANTUM_BYTES_MIN, LINE_REQUEST_BYTES_MAX / 2)
}

/// Returns the size of granted data together with the headers of their packets.
pub const fn wire_bytes(bytes: usize) -> usize {
    bytes + bytes.div_ceil(PACKET_DATA_BYTES) * PACKET_OVERHEAD_BYTES
}
