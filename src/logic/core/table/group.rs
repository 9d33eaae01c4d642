//! Collects the members of one queue group that match a subject, and selects the brokers that share the group's
//! messages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use smallvec::SmallVec;

use crate::hash::mix;
use crate::limits::GROUP_DETOUR_COST_MAX;
use crate::mesh::routes::{BrokerIndex, Routes};
use crate::name::QueueGroup;
use crate::queue::session::Subscription;

/// Queue group with its members.
#[derive(Debug)]
pub struct GroupMatch {
    /// The group's name.
    pub name: QueueGroup,
    /// Members on this broker.
    pub locals: SmallVec<[Arc<Subscription>; 1]>,
    /// Brokers with members, nearest first, then by number.
    pub remotes: SmallVec<[RemoteMembers; 1]>,
    /// One of the unreachable brokers with members.
    pub(super) unreached_at: Option<BrokerIndex>,
    /// Position of the next message in the rotation, or zero before the first one.
    turn: AtomicU64,
}

impl GroupMatch {
    pub(super) fn new(name: QueueGroup) -> Self {
        Self { name, locals: SmallVec::new(), remotes: SmallVec::new(), unreached_at: None, turn: AtomicU64::new(0) }
    }

    /// Returns true if members are at more than one broker.
    #[must_use]
    pub fn is_spread(&self) -> bool {
        self.remotes.len() + usize::from(!self.locals.is_empty()) > 1
    }

    /// Returns true if all members are at unreachable brokers.
    pub(super) fn is_unreached(&self) -> bool {
        self.locals.is_empty() && self.remotes.is_empty()
    }

    /// Returns the position of the next message in the rotation.
    ///
    /// Each match has a separate counter, so messages to other subjects cannot skew the rotation. A match may serve
    /// only one message, so the rotation begins at a position that the hash of `seed` selects.
    pub(super) fn next_turn(&self, seed: u64) -> u64 {
        let turn = match self.turn.load(Ordering::Relaxed) {
            0 => mix(seed),
            turn => turn,
        };
        self.turn.store(turn.wrapping_add(1), Ordering::Relaxed);
        turn
    }

    /// Adds a broker with members, or further members of a known broker.
    pub(super) fn add_remote(&mut self, remote: RemoteMembers) {
        let sort_key = |entry: &RemoteMembers| (entry.cost, entry.broker);
        match self.remotes.binary_search_by_key(&sort_key(&remote), sort_key) {
            Ok(index) => {
                if let Some(known) = self.remotes.get_mut(index) {
                    known.members += remote.members;
                }
            }
            Err(index) => self.remotes.insert(index, remote),
        }
    }

    /// Marks the brokers that share the messages with the nearest members. Must be called after the last
    /// [`Self::add_remote`].
    pub(super) fn mark_candidates(&mut self, routes: &Routes) {
        if !self.is_spread() {
            return;
        }
        let Some(least_cost) = self.remotes.first().map(|remote| remote.cost) else { return };
        let nearest = self.remotes.iter().take_while(|remote| remote.cost == least_cost);
        let nearest_regions: BTreeSet<_> = nearest.map(|remote| routes.region(remote.broker)).collect();
        let own_region = routes.own_region();

        for remote in &mut self.remotes {
            let region = routes.region(remote.broker);
            let is_close_to = |cost: u32| !remote.is_metered && remote.cost - cost <= GROUP_DETOUR_COST_MAX;
            let joins_locals = is_close_to(0) && region == own_region;
            let joins_nearest = is_close_to(least_cost) && nearest_regions.contains(&region);
            remote.shares_with_locals = joins_locals;
            remote.shares_without_locals = remote.cost == least_cost || joins_nearest;
        }
    }
}

/// Broker with members of a queue group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteMembers {
    /// The broker.
    pub broker: BrokerIndex,
    /// Approximate number of members at the broker.
    pub members: u32,
    /// Cost of the path to the broker.
    pub cost: u32,
    /// True if the path is paid by the byte.
    pub(super) is_metered: bool,
    /// True if the broker is a candidate for a message that a local member could take.
    pub(super) shares_with_locals: bool,
    /// True if the broker is a candidate for a message that no local member can take.
    pub(super) shares_without_locals: bool,
}

impl RemoteMembers {
    pub(super) fn new(broker: BrokerIndex, members: u32, routes: &Routes) -> Self {
        let hop = routes.hop(broker);
        Self {
            broker,
            members,
            cost: hop.map_or(u32::MAX, |hop| hop.cost),
            is_metered: hop.is_some_and(|hop| hop.is_metered()),
            shares_with_locals: false,
            shares_without_locals: true,
        }
    }
}
