//! State that all incoming data streams of one connection to another broker share: the tenants that it may carry, its
//! memory use, and its refused frames.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use glocal_core::access::identity::Principal;
use glocal_core::keys::TenantKey;
use glocal_core::limits::BRIDGE_REFUSALS_MAX;
use glocal_core::mesh::edge::Edge;
use glocal_core::time::Time;

use super::BridgeFault;
use crate::limits::{BRIDGE_HELD_BYTES_MAX, BRIDGE_LANES_MAX};
use crate::shared::Shared;

/// Tenants that may have lanes on a connection, if the edge allows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carries {
    /// All tenants: the bridge of a shared edge.
    All,
    /// One tenant: its own connection beside the bridge of a dedicated edge.
    One(TenantKey),
    /// No tenant: the bridge of a dedicated edge.
    None,
}

impl Carries {
    pub(super) fn has(self, tenant: TenantKey) -> bool {
        match self {
            Self::All => true,
            Self::One(one) => one == tenant.own(),
            Self::None => false,
        }
    }
}

/// State shared by all data streams of one connection: a bridge, or the connection of one tenant.
#[derive(Debug)]
pub struct Incoming {
    /// State of this broker.
    pub shared: Arc<Shared>,
    /// Edge that the bridge belongs to.
    pub edge: Arc<Edge>,
    /// Broker at the other end.
    pub peer: Arc<Principal>,
    pub(super) carries: Carries,
    pub(super) lanes: AtomicUsize,
    /// Bytes of partial frames, waiting frames and announced handles.
    pub(super) held_bytes: AtomicUsize,
    refusals: AtomicU64,
    /// Time of the last arrival.
    pub(super) last_arrival: AtomicU64,
}

impl Incoming {
    /// Creates the state of a new connection.
    #[must_use]
    pub const fn new(shared: Arc<Shared>, edge: Arc<Edge>, peer: Arc<Principal>, carries: Carries) -> Self {
        Self {
            shared,
            edge,
            peer,
            carries,
            lanes: AtomicUsize::new(0),
            held_bytes: AtomicUsize::new(0),
            refusals: AtomicU64::new(0),
            last_arrival: AtomicU64::new(0),
        }
    }

    /// Returns true if this connection may carry lanes of the tenant.
    pub(super) fn may_receive(&self, tenant: TenantKey) -> bool {
        self.carries.has(tenant) && self.edge.may_receive(tenant)
    }

    /// Returns true if the peer may open another lane, given that `open` lanes are already open.
    pub(super) fn may_open(&self, open: usize) -> bool {
        open < BRIDGE_LANES_MAX || (self.carries == Carries::All && open < self.edge.lanes_needed())
    }

    /// Returns true if more than half of the bridge's memory limit is used.
    pub(super) fn is_memory_scarce(&self) -> bool {
        self.held_bytes.load(Ordering::Relaxed) > BRIDGE_HELD_BYTES_MAX / 2
    }

    /// Counts a refused lane, or a slice of one. A lane on the connection of another tenant always counts as a
    /// violation, because a configuration change at one end cannot explain it.
    pub(super) fn refuse_lane(&self, is_misplaced: bool) -> Result<(), BridgeFault> {
        if is_misplaced { self.count_violation() } else { self.refuse() }
    }

    /// Counts a frame or lane that the peer should not have sent. It is not a violation while the two ends may have
    /// different bundles.
    ///
    /// # Errors
    /// [`BridgeFault::Refusals`] after too many violations.
    pub fn refuse(&self) -> Result<(), BridgeFault> {
        if self.edge.is_in_grace_period(Time(self.last_arrival.load(Ordering::Relaxed))) {
            self.edge.refused.add(1);
            return Ok(());
        }
        self.count_violation()
    }

    fn count_violation(&self) -> Result<(), BridgeFault> {
        self.edge.refused.add(1);
        if self.refusals.fetch_add(1, Ordering::Relaxed) >= BRIDGE_REFUSALS_MAX {
            return Err(BridgeFault::Refusals);
        }
        Ok(())
    }
}
