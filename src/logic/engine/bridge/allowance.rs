//! Renegotiates which tenants a *bridge*, the live connection between two brokers, may carry when the signed rules or
//! the configuration change at either end.
//!
//! After a change, an end sends its set of allowed tenants again: as message authentication codes (MACs) under a key of
//! the connection, with a generation number. An end accepts the tenants in both sets, and sends for those of them that
//! the peer has confirmed. So a new tenant's messages are never sent before the other end accepts them, and a removed
//! tenant is refused at once.

use std::collections::{HashSet, VecDeque};

use glocal_core::keys::TenantKey;
use glocal_core::mesh::edge::TenantSet;
use glocal_core::time::Time;
use glocal_wire::control::{AllowedApplied, AllowedSet, AllowedUpdate};

use crate::bridge::handshake::{HandshakeError, Mac, PeerSet, split_into_frames};
use crate::limits::{ALLOWED_UPDATES_MAX, ALLOWED_UPDATES_PER_MINUTE_MAX};

const MINUTE_MS: u64 = 60_000;

/// Allowed sets of both ends of a bridge.
#[derive(Debug)]
pub struct Allowance {
    own: Vec<(TenantKey, Mac)>,
    /// Grows with each change of this end's bundle or configuration.
    revision: u64,
    /// Number of this end's latest set. The set of the handshake has the number 0.
    generation: u64,
    /// Sets that the peer has not confirmed yet, with their generations, oldest first.
    unconfirmed: VecDeque<(u64, HashSet<Mac>)>,
    /// Latest set of this end that the peer has confirmed.
    confirmed: HashSet<Mac>,
    peer: PeerSet,
    /// Next set of the peer, of which some frames are missing.
    arriving: Option<Arriving>,
    /// Number of the peer's updates since `window_start`, for a fixed-window rate limit.
    updates: u32,
    /// Start of the current window of that limit.
    window_start: Time,
}

/// Incomplete set of the peer.
#[derive(Debug)]
struct Arriving {
    generation: u64,
    set: PeerSet,
}

/// Complete update of the peer's set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrived {
    /// Generation to confirm with [`AllowedApplied`], once this end applies the set.
    pub generation: u64,
    /// Epoch and version of the peer's bundle.
    pub bundle: (u64, u64),
}

impl Allowance {
    /// Returns the sets that the handshake has settled. `revision` belongs to `own`.
    #[must_use]
    pub fn agreed(own: Vec<(TenantKey, Mac)>, peer: PeerSet, revision: u64, now: Time) -> Self {
        let confirmed = own.iter().map(|(_, mac)| *mac).collect();
        Self {
            own,
            revision,
            generation: 0,
            unconfirmed: VecDeque::new(),
            confirmed,
            peer,
            arriving: None,
            updates: 0,
            window_start: now,
        }
    }

    /// Returns the tenants that this end accepts: those that both ends allow.
    pub fn accepted_tenants(&self) -> TenantSet {
        self.own.iter().filter(|(_, mac)| self.peer.macs.contains(mac)).map(|(key, _)| *key).collect()
    }

    /// Returns the tenants for which this end may send: accepted ones that the peer has confirmed.
    pub fn sendable_tenants(&self) -> TenantSet {
        let sent = |mac: &Mac| self.peer.macs.contains(mac) && self.confirmed.contains(mac);
        self.own.iter().filter(|(_, mac)| sent(mac)).map(|(key, _)| *key).collect()
    }

    /// Returns the revision of this end's set.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Replaces this end's set and returns the frames for the peer, or none if the revision is the same. They must be
    /// sent after this end has applied the set. They also name the `bundle`, so that the peer can repeat records that
    /// this end could not use before.
    pub fn change(&mut self, own: Vec<(TenantKey, Mac)>, bundle: (u64, u64), revision: u64) -> Vec<AllowedUpdate> {
        if self.revision == revision {
            return Vec::new();
        }
        let set = own.iter().map(|(_, mac)| *mac).collect::<HashSet<_>>();
        self.own = own;
        self.revision = revision;
        self.generation += 1;
        if self.unconfirmed.len() >= ALLOWED_UPDATES_MAX {
            // The peer does not respond. Its last confirmed set stays in force.
            self.unconfirmed.pop_front();
        }
        let macs = set.iter().copied().collect();
        self.unconfirmed.push_back((self.generation, set));
        let generation = self.generation;
        let (epoch, version) = bundle;
        split_into_frames(macs, |macs, last| AllowedUpdate { generation, epoch, version, macs, last })
    }

    /// Takes one frame of the peer's set. Returns the update after the last frame; then the accepted tenants have
    /// changed.
    ///
    /// # Errors
    /// [`HandshakeError::TooManyTenants`], and [`HandshakeError::TooManyUpdates`] if the set changes too often.
    pub fn on_update(&mut self, frame: AllowedUpdate, now: Time) -> Result<Option<Arrived>, HandshakeError> {
        let AllowedUpdate { generation, epoch, version, macs, last } = frame;
        // Frames of another generation replace an incomplete set.
        if self.arriving.as_ref().is_some_and(|arriving| arriving.generation != generation) {
            self.arriving = None;
        }
        let arriving = self.arriving.get_or_insert_with(|| Arriving { generation, set: PeerSet::default() });
        arriving.set.add(AllowedSet { macs, last })?;
        if !last {
            return Ok(None);
        }

        if now >= self.window_start.plus_millis(MINUTE_MS) {
            self.window_start = now;
            self.updates = 0;
        }
        self.updates += 1;
        if self.updates > ALLOWED_UPDATES_PER_MINUTE_MAX {
            return Err(HandshakeError::TooManyUpdates);
        }
        self.peer = self.arriving.take().map(|arriving| arriving.set).unwrap_or_default();
        Ok(Some(Arrived { generation, bundle: (epoch, version) }))
    }

    /// Notes that the peer applies the set of this generation. Returns true if that is a change.
    pub fn on_applied(&mut self, frame: &AllowedApplied) -> bool {
        let mut is_changed = false;
        while self.unconfirmed.front().is_some_and(|(generation, _)| *generation <= frame.generation) {
            if let Some((generation, set)) = self.unconfirmed.pop_front()
                && generation == frame.generation
            {
                self.confirmed = set;
                is_changed = true;
            }
        }
        is_changed
    }
}

#[cfg(test)]
mod tests;
