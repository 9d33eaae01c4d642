//! Connects the edges of a broker to its *line*, the link that they share. The plan states its rate, or a
//! [`LineSearch`] finds it.
//!
//! Each direction has one [`Line`] scheduler. The lanes of this broker request credit on the uplink. The lanes of its
//! peers request credit on the downlink, with frames on the control streams. One task for each direction issues the
//! grants.
//!
//! A task may lock a line while it holds an edge, but never an edge while it holds a line.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use glocal_core::keys::TenantKey;
use glocal_core::mesh::edge::EdgeKey;
use glocal_core::queue::inbox::{Inbox, Lanes};
use glocal_core::queue::sched::{Direction, LaneCredit, Line, Weights};
use glocal_core::tenant::Tenants;
use glocal_core::time::Time;

use super::Shared;
use super::link::meter::Meter;

mod search;

pub use search::LineSearch;

/// Maximum number of grants that are issued while a line's lock is held.
const GRANTS_PER_LOCK_MAX: usize = 256;

/// Both directions of a broker's line.
#[derive(Debug)]
pub struct Lines {
    directions: [Inbox<MeteredLine>; 2],
    congested: Inbox<CongestedEdges>,
    is_searching: AtomicBool,
}

/// Congested edges by direction.
#[derive(Debug, Default)]
struct CongestedEdges([BTreeSet<EdgeKey>; 2]);

impl Lanes for CongestedEdges {
    /// One edge alone shares no line, so it needs no search.
    fn is_empty(&self) -> bool {
        self.0.iter().all(|edges| edges.len() < 2)
    }
}

#[derive(Debug, Default)]
struct MeteredLine {
    line: Line,
    /// Granted bytes of each tenant.
    granted: Meter,
    /// Bytes on the wire. A meter counts by tenant, so all are counted under the key [`ALL_TENANTS`].
    wire: Meter,
    /// Capacity that the search has found, in bytes per second with packet headers.
    found_rate: Option<u64>,
    /// See [`Lines::is_unfair`].
    is_unfair: bool,
}

/// Arbitrary key under which the wire meter counts all traffic.
const ALL_TENANTS: TenantKey = TenantKey(0);

impl MeteredLine {
    fn binding_found_rate(&self) -> Option<u64> {
        self.found_rate.filter(|found| self.line.rate().is_none_or(|stated| *found < stated))
    }
}

impl Lanes for MeteredLine {
    fn is_empty(&self) -> bool {
        self.line.is_empty()
    }
}

/// Recent load of one direction of a line.
#[derive(Clone, Debug)]
pub struct LineLoad {
    /// Rate in bytes per second, with packet headers.
    pub rate: u64,
    /// True if the search has found the rate. Otherwise the plan states it.
    pub is_found: bool,
    /// Rate of all packets with their headers, in bytes per second.
    pub wire_bytes_per_s: u64,
    /// Granted bytes per second, with packet headers, of each tenant that has had a recent grant.
    pub tenants: BTreeMap<TenantKey, u64>,
}

impl Default for Lines {
    fn default() -> Self {
        Self {
            directions: Direction::ALL.map(|_| Inbox::new(MeteredLine::default())),
            congested: Inbox::new(CongestedEdges::default()),
            is_searching: AtomicBool::new(false),
        }
    }
}

impl Lines {
    /// Sets the stated rate of a direction in bytes per second.
    pub fn set_rate(&self, direction: Direction, bytes_per_s: Option<u64>, now: Time) {
        self.inbox(direction).with(|state| state.line.set_rate(bytes_per_s, now));
    }

    /// Returns the load of a direction, or `None` if its rate is unknown.
    pub fn load(&self, direction: Direction) -> Option<LineLoad> {
        self.inbox(direction).with(|state| {
            let found_rate = state.binding_found_rate();
            let (rate, is_found) = (found_rate.or(state.line.rate())?, found_rate.is_some());
            let wire_bytes_per_s = state.wire.loads(|_| true).values().map(|load| load.bytes_per_s).sum();
            let loads = state.granted.loads(|_| true).into_iter();
            let tenants = loads.map(|(tenant, load)| (tenant, load.bytes_per_s)).collect();
            Some(LineLoad { rate, is_found, wire_bytes_per_s, tenants })
        })
    }

    /// Returns the found rate of a direction in bytes per second, if it is below any stated rate.
    pub fn found_rate(&self, direction: Direction) -> Option<u64> {
        self.inbox(direction).with(|state| state.binding_found_rate())
    }

    /// Returns true if the trials keep leaving a tenant with too little of the uplink.
    pub fn is_unfair(&self) -> bool {
        self.inbox(Direction::Uplink).with(|state| state.is_unfair)
    }

    /// Waits until several edges are congested. Only the task of the [`LineSearch`] may wait.
    pub fn poll_congestion(&self, cx: &Context<'_>) -> Poll<()> {
        self.congested.poll_until(cx, |edges| !edges.is_empty())
    }

    /// Returns true while the search needs each tenant's arriving bytes.
    #[inline]
    pub(crate) fn is_searching(&self) -> bool {
        self.is_searching.load(Ordering::Relaxed)
    }

    /// Sets the directions in which an edge is congested.
    pub(crate) fn set_congested(&self, edge: EdgeKey, is_congested: [bool; 2]) {
        self.congested.push_batch(|CongestedEdges(directions)| {
            for (edges, is_congested) in directions.iter_mut().zip(is_congested) {
                if is_congested {
                    edges.insert(edge)
                } else {
                    edges.remove(&edge)
                };
            }
        });
    }

    /// Waits until a direction has requests. Only one task may wait for each direction.
    pub fn poll_requests(&self, direction: Direction, cx: &Context<'_>) -> Poll<()> {
        self.inbox(direction).poll_until(cx, |state| !state.is_empty())
    }

    pub(crate) fn request(&self, direction: Direction, edge: EdgeKey, credit: LaneCredit) {
        self.inbox(direction).push_batch(|state| state.line.request(edge, credit));
    }

    /// Charges bytes that were transferred on the wire to one direction. See [`Line::report`].
    pub(crate) fn report(&self, direction: Direction, wire_bytes: u64, now: Time) {
        self.inbox(direction).with(|state| {
            state.line.report(wire_bytes, now);
            state.wire.count_sent(ALL_TENANTS, wire_bytes, 0);
        });
    }

    /// Discards the requests of an edge whose bridge has closed.
    pub(crate) fn forget_edge(&self, edge: EdgeKey) {
        self.set_congested(edge, [false; 2]);
        for line in &self.directions {
            line.with(|state| state.line.forget_edge(edge));
        }
    }

    /// See [`Line::forgive_debts`].
    pub(crate) fn forgive_debts(&self) {
        for line in &self.directions {
            line.with(|state| state.line.forgive_debts());
        }
    }

    /// Samples the rates. Must be called about once a second.
    pub(crate) fn sample(&self, now: Time) {
        for line in &self.directions {
            line.with(|state| {
                state.granted.sample(now);
                state.wire.sample(now);
            });
        }
    }

    const fn inbox(&self, direction: Direction) -> &Inbox<MeteredLine> {
        direction.of(&self.directions)
    }
}

/// Issues the grants of one direction that are due. Returns the time of the next call, or `None` if nothing is
/// requested.
pub fn grant(shared: &Shared, direction: Direction, now: Time) -> Option<Time> {
    let tenants = shared.tenants();
    let mut grants = Vec::new();
    let ready_at = shared.lines.inbox(direction).with(|state| {
        while grants.len() < GRANTS_PER_LOCK_MAX
            && let Some((edge, credit)) = state.line.grant(now, |tenant| weights_of(&tenants, tenant))
        {
            state.granted.count_sent(credit.tenant, credit.wire_bytes() as u64, 0);
            grants.push((edge, credit));
        }
        state.line.ready_at(now)
    });
    for (edge, credit) in grants {
        let Some(link) = shared.link(edge) else { continue };
        match direction {
            Direction::Uplink => link.inbox().push_batch(|lanes| lanes.sched_mut().grant(direction, credit, now)),
            Direction::Downlink => link.credit_frames().push_batch(|frames| frames.grant(credit)),
        };
    }
    ready_at
}

/// Returns the weights of a tenant. A tenant that was removed since its request gets the lowest weights.
fn weights_of(tenants: &Tenants, key: TenantKey) -> Weights {
    let Some(tenant) = tenants.by_key(key.own()) else { return Weights { tenant: 1, classes: [1; 4] } };
    let section = tenant.section();
    Weights { tenant: section.weight, classes: section.terms.class_weights }
}
