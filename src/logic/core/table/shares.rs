//! Divides the jobs of an MQTT [share](crate::mqtt::share) between its persistent members, which a store serves, and
//! the *live* members of its queue group.
//!
//! The persistent members together count as one member, and as the last choice while none of them is connected.

use hashbrown::HashMap;

use super::{GroupMatch, Match};
use crate::hash::mix;
use crate::mqtt::share::ShareId;
use crate::mqtt::stored::Interest;

/// Share with persistent members.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    /// Interest of this broker's store. It is empty if only the stand-ins of other brokers are known.
    interest: Interest,
    /// True if MQTT hides the name from the members' filter.
    is_hidden: bool,
    live_members: u64,
}

/// Shares with persistent members that match a name. Few names have any.
#[derive(Debug, Default)]
pub struct Shares(HashMap<ShareId, Share>);

impl Share {
    const FAR: Self = Self { interest: Interest::NONE, is_hidden: false, live_members: 0 };

    const fn has_stand_in(self) -> bool {
        self.interest.0 != Interest::NONE.0
    }

    /// Returns true if the message with this seed is for a persistent member.
    fn is_stored(self, seed: u64) -> bool {
        let may_be_connected = !self.has_stand_in() || self.interest.has(Interest::CONNECTED);
        self.live_members == 0 || (may_be_connected && mix(seed).is_multiple_of(self.live_members + 1))
    }
}

impl Shares {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Adds a subscription of this broker's stand-in.
    pub(super) fn add_stand_in(&mut self, id: ShareId, interest: Interest, is_hidden: bool) {
        let share = self.0.entry(id).or_insert(Share { is_hidden, ..Share::FAR });
        share.interest = share.interest.with(interest);
    }

    pub(super) fn add_far(&mut self, id: ShareId) {
        self.0.entry(id).or_insert(Share::FAR);
    }

    pub(super) fn count_live_members(&mut self, groups: &[GroupMatch]) {
        for group in groups {
            if let Some(share) = self.0.get_mut(&ShareId::of(group.name.as_str())) {
                let remote: u64 = group.remotes.iter().map(|remote| u64::from(remote.members)).sum();
                share.live_members = remote + group.locals.len() as u64;
            }
        }
    }
}

impl Match {
    fn share(&self, id: ShareId) -> Option<Share> {
        self.shares.as_ref()?.0.get(&id).copied()
    }

    /// Returns true if this broker's store stands in for the persistent members of a share.
    #[must_use]
    pub fn stands_in_for(&self, id: ShareId) -> bool {
        self.share(id).is_some_and(Share::has_stand_in)
    }

    /// Returns true if this broker's store stands in for any share that wants the name.
    #[inline]
    #[must_use]
    pub fn has_jobs(&self) -> bool {
        self.shares.is_some() && !self.jobs(None).is_empty()
    }

    /// Returns the shares for which this broker's store must get the message with this seed, in ascending order.
    /// Without a seed, live members are not considered.
    #[must_use]
    pub fn jobs(&self, seed: Option<u64>) -> Box<[ShareId]> {
        let shares = self.shares.iter().flat_map(|shares| &shares.0);
        let stored = shares.filter(|(_, share)| {
            share.has_stand_in() && !share.is_hidden && seed.is_none_or(|seed| share.is_stored(seed))
        });
        let mut jobs: Box<[_]> = stored.map(|(id, _)| *id).collect();
        jobs.sort_unstable();
        jobs
    }

    /// Returns true if a member of a queue group must get a message that this broker's store has got as these `jobs`.
    #[inline]
    #[must_use]
    pub fn needs_member(&self, group: &GroupMatch, seed: u64, jobs: &[ShareId]) -> bool {
        if self.shares.is_none() {
            return true;
        }
        let far_stand_ins = ShareId::of_stand_in(&group.name);
        let id = far_stand_ins.unwrap_or_else(|| ShareId::of(group.name.as_str()));
        match self.share(id) {
            Some(share) if share.has_stand_in() => far_stand_ins.is_none() && jobs.binary_search(&id).is_err(),
            Some(_) if self.queued.has(Interest::ALL_AT_PEER) => far_stand_ins.is_none(),
            Some(share) => share.is_stored(seed) == far_stand_ins.is_some(),
            None => true,
        }
    }
}
