//! Counts the messages that are withheld from subscriptions which match a subject, but whose clients may not read it.
//!
//! A lookup sums them once, by reason, in its result. Each message then only adds these few sums to the counters.
//!
//! A plain subscription misses every message. A queue group misses a message only if no other member can take it, and
//! then counts once.

use std::collections::BTreeMap;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::access::identity::Principal;
use crate::deny::Deny;
use crate::name::QueueGroup;

/// Copies of one message that are withheld for one reason.
#[derive(Clone, Debug)]
pub struct Withholding {
    /// Reason for withholding the copies.
    pub reason: Deny,
    /// One of the subscribers, for the log.
    pub subscriber: Arc<Principal>,
    /// Number of copies.
    pub copies: u64,
}

/// Copies that are withheld from each message with one subject.
#[derive(Debug, Default)]
pub struct Withheld {
    /// Copies for plain subscriptions, by reason.
    plain: SmallVec<[Withholding; 1]>,
    /// Copies for queue groups that have no other member in the mesh, by reason.
    unserved: SmallVec<[Withholding; 1]>,
    /// One member of each queue group that has members here who may not read the name.
    groups: BTreeMap<QueueGroup, Withholding>,
}

impl Withheld {
    /// Returns the copies for plain subscriptions.
    pub fn plain(&self) -> &[Withholding] {
        &self.plain
    }

    /// Returns the copies that are withheld from a message of a local publisher.
    pub fn at_origin(&self) -> impl Iterator<Item = &Withholding> {
        self.plain.iter().chain(&self.unserved)
    }

    /// Returns the copy for a queue group, if a member here may not read the name.
    #[must_use]
    pub fn of_group(&self, name: &QueueGroup) -> Option<&Withholding> {
        self.groups.get(name)
    }

    pub(super) fn add_plain(&mut self, copy: Withholding) {
        add(&mut self.plain, copy);
    }

    /// Adds a member of a queue group. `is_served` is true if the search has found another member already.
    pub(super) fn add_member(&mut self, name: &QueueGroup, copy: Withholding, is_served: bool) {
        if self.groups.contains_key(name) {
            return;
        }
        if !is_served {
            add(&mut self.unserved, copy.clone());
        }
        self.groups.insert(name.clone(), copy);
    }

    /// Notes that the search has found the first member of a queue group that may take the message.
    pub(super) fn mark_served(&mut self, name: &QueueGroup) {
        let Some(member) = self.groups.get(name) else { return };
        if let Some(sum) = self.unserved.iter_mut().find(|sum| sum.reason == member.reason) {
            sum.copies = sum.copies.saturating_sub(1);
        }
        self.unserved.retain(|sum| sum.copies > 0);
    }

    pub(super) fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// Frees the entry of one queue group. Returns false if there is none.
    pub(super) fn free_group(&mut self) -> bool {
        self.groups.pop_last().is_some()
    }
}

fn add(sums: &mut SmallVec<[Withholding; 1]>, copy: Withholding) {
    match sums.iter_mut().find(|sum| sum.reason == copy.reason) {
        Some(sum) => sum.copies += copy.copies,
        None => sums.push(copy),
    }
}
