//! Tracks *interest*: the subject filters that a tenant's subscribers have at each broker. The broker with the
//! subscribers is the *origin* of its list of filters.
//!
//! Local filters are reference-counted, so ten thousand equal subscriptions are one entry. Other brokers receive the
//! list only on request: a broker with a publisher of the tenant pulls the list of each origin, and then receives its
//! changes ([`stream`] at the origin, `pulled` at the requesting broker). All other brokers receive one bit per
//! tenant and origin: whether it has any subscriber ([`presence`]).
//!
//! - The first subscriber is announced at once, and the loss of the last one after a second.
//! - A pulled list is kept up to date until a minute after the tenant's last publisher has gone.
//! - If a whole list is sent again, the old one stays in use until the new one is complete. Both are in the table, each
//!   entry has the number of its list, and searches ignore all lists but the current one. So one list replaces the
//!   other at once, however long they are. The old entries are removed later, a few in each turn.
//! - A broker without a publisher pulls the list of the tenant's home alone, if a subscriber may listen to a push
//!   consumer.
//! - A reply inbox is an entry of the list, but causes no presence. A broker whose clients reply to other brokers also
//!   pulls the lists of the brokers without presence whose [inboxes](super::inboxes) it may get.
//! - Each new presence record of a home makes all brokers of the tenant pull its list for a minute. They remember the
//!   subjects of its streams, so that they can inform publishers during an outage.
//! - The list of an unreachable origin stays for a day, also without a publisher.
//! - An origin whose list is not complete is *unsynced*. It gets every message of the tenant, and matches the filters
//!   itself. This serves plain subscribers, but not queue groups. The same holds for advisories of a tenant that has no
//!   publisher here.
//! - An unsynced origin is only *outdated* if its list lacks nothing but new subscriptions, as after an outage.
//!   Messages that match no entry are then *speculative*, and their amount is limited.
//! - A late renewal never makes an origin unsynced, because more traffic would delay the response further.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::inboxes::is_inbox;
use crate::hash::fnv1a;
use crate::home::{HomeGroup, push_group};
use crate::limits::INTEREST_RESERVED_BYTES;
use crate::name::{ClassSet, QueueGroup, RawFilter};
use crate::quota::memory::{Account, Reserved};

mod members;
pub mod presence;
pub(crate) mod pulled;
pub mod stream;
mod views;

pub use members::Members;
pub(crate) use views::Visibility;

/// Entry of an interest list: all subscriptions with the same filter, classes and queue group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Interest {
    /// The filter.
    pub filter: RawFilter,
    /// The requested classes.
    pub classes: ClassSet,
    /// The queue group, or `None` for plain subscribers.
    pub queue: Option<QueueGroup>,
    /// True if only observers subscribe.
    pub observer: bool,
}

/// Upper bound on the size of an entry in a frame besides its filter and queue group, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 16;

impl Interest {
    /// Returns a hash that is the same on every broker: FNV-1a, then mixed so that sums of hashes differ, too.
    pub fn digest(&self) -> u64 {
        let queue = self.queue.as_ref().map_or("", QueueGroup::as_str).bytes();
        // The byte 0xff separates the filter from the other fields, because it never occurs in UTF-8.
        let tail = [0xff, self.classes.bits(), u8::from(self.queue.is_some()), u8::from(self.observer)];
        let bytes = self.filter.as_str().bytes().chain(tail).chain(queue);
        mix(fnv1a(bytes))
    }

    /// Returns true if the entry announces the deliver subject of a push consumer.
    pub(crate) fn is_deliver_subject(&self) -> bool {
        self.queue.as_ref() == Some(push_group())
    }

    /// Returns true if the entry announces a [reply inbox](super::inboxes), which not every broker gets.
    pub(crate) fn is_inbox(&self) -> bool {
        is_inbox(self.filter.as_str()) && self.classes == ClassSet::ALL && !self.observer && !self.is_deliver_subject()
    }

    /// Returns the group and the filter if the entry is for a home.
    fn of_home(&self) -> Option<(HomeGroup, RawFilter)> {
        Some((HomeGroup::of(self.queue.as_ref()?)?, self.filter.clone()))
    }

    /// Returns the memory that the entry takes at a broker that has pulled it, in bytes.
    pub fn held_bytes(&self) -> usize {
        INTEREST_RESERVED_BYTES + self.filter.as_str().len()
    }

    /// Returns the largest size of the entry in a frame, in bytes.
    pub(crate) fn frame_bytes_max(&self) -> usize {
        self.filter.as_str().len() + self.queue.as_ref().map_or(0, |queue| queue.as_str().len()) + ENTRY_OVERHEAD_BYTES
    }
}

/// The finalizer of `MurmurHash3`.
const fn mix(mut hash: u64) -> u64 {
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}

/// Checksum of a list. It does not depend on the order of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum {
    /// Sum of the digests of all entries.
    pub digest: u64,
    /// Number of entries.
    pub count: u64,
}

impl Sum {
    const fn add(&mut self, digest: u64) {
        self.digest = self.digest.wrapping_add(digest);
        self.count = self.count.wrapping_add(1);
    }

    const fn remove(&mut self, digest: u64) {
        self.digest = self.digest.wrapping_sub(digest);
        self.count = self.count.wrapping_sub(1);
    }
}

/// Change of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// True if the entry was added, or has another number of members.
    pub add: bool,
    /// The entry.
    pub interest: Interest,
    /// The number of members of its queue group.
    pub members: Members,
}

impl Change {
    /// Returns true if the change concerns the subjects of streams. Their home waits until other brokers have it.
    pub(crate) fn is_stream_subject(&self) -> bool {
        self.interest.queue.as_ref().and_then(HomeGroup::of).is_some()
    }

    /// Returns the largest size of the change in a frame, in bytes. A frame repeats an entry for each step of members.
    pub(crate) fn frame_bytes_max(&self) -> usize {
        self.interest.frame_bytes_max() * usize::from(self.members.step())
    }
}

/// This broker's own interest for one tenant.
#[derive(Debug, Default)]
pub(crate) struct LocalInterest {
    sum: Sum,
    /// Checksum of the entries that are no reply inboxes.
    sum_without_inboxes: Sum,
    /// Number of subscribers of each entry. It is never zero: an entry is removed with its last subscriber.
    counts: BTreeMap<Interest, u32>,
    /// Number of entries with several members of a queue group.
    large_groups: usize,
}

impl LocalInterest {
    /// Counts one more subscriber. Returns the change of the list, if there is one: a new entry, or another step of
    /// members.
    pub(crate) fn add(&mut self, interest: Interest) -> Option<Change> {
        let count = self.counts.entry(interest.clone()).or_default();
        *count += 1;
        let before = members(&interest, *count - 1);
        let members = members(&interest, *count);
        if *count == 1 {
            let digest = interest.digest();
            self.sum.add(digest);
            if !interest.is_inbox() {
                self.sum_without_inboxes.add(digest);
            }
        } else if before == members {
            return None;
        } else if before == Members::ONE {
            self.large_groups += 1;
        }
        Some(Change { add: true, interest, members })
    }

    /// Counts one subscriber less. Returns the change of the list, if there is one: a removed entry, or another step of
    /// members.
    pub(crate) fn remove(&mut self, interest: Interest) -> Option<Change> {
        let count = self.counts.get_mut(&interest)?;
        *count -= 1;
        let before = members(&interest, *count + 1);
        let members = members(&interest, *count);
        if *count == 0 {
            self.counts.remove(&interest);
            let digest = interest.digest();
            self.sum.remove(digest);
            if !interest.is_inbox() {
                self.sum_without_inboxes.remove(digest);
            }
            return Some(Change { add: false, interest, members });
        }
        if before == members {
            return None;
        }
        if members == Members::ONE {
            self.large_groups -= 1;
        }
        Some(Change { add: true, interest, members })
    }

    /// Returns true if a queue group has several members here. The checksum of the list does not include their number.
    pub(crate) const fn has_large_groups(&self) -> bool {
        self.large_groups > 0
    }

    /// Returns the checksum of the list.
    pub(crate) const fn sum(&self) -> Sum {
        self.sum
    }

    /// Returns the entries after `last`, or all, in order and with their members.
    pub(crate) fn entries_after(&self, last: Option<&Interest>) -> impl Iterator<Item = (&Interest, Members)> {
        let start = last.map_or(Bound::Unbounded, Bound::Excluded);
        let entries = self.counts.range::<Interest, _>((start, Bound::Unbounded));
        entries.map(|(interest, count)| (interest, members(interest, *count)))
    }
}

/// Returns the members that an entry with this number of subscribers announces.
fn members(interest: &Interest, subscribers: u32) -> Members {
    if interest.queue.is_some() { Members::of(subscribers) } else { Members::ONE }
}

/// List of another broker's entries with its checksum.
#[derive(Debug, Default)]
pub(crate) struct List {
    /// Number of the list among those of its origin.
    number: u8,
    sum: Sum,
    entries: BTreeMap<Interest, Members>,
    /// Filters of the entries that are for a home.
    of_home: BTreeSet<(HomeGroup, RawFilter)>,
    held_bytes: usize,
    /// Number of entries with several members of a queue group.
    large_groups: usize,
    /// Memory of the list, in the account of the tenant.
    memory: Option<Reserved>,
}

impl List {
    /// Returns an empty list. Its memory is charged to `account`.
    fn new(number: u8, account: Option<&Arc<Account>>) -> Self {
        Self { number, memory: account.map(|account| Reserved::new(Arc::clone(account))), ..Self::default() }
    }

    /// Reserves memory for the list and `more` bytes. Returns false if the account has no capacity.
    fn reserve(&mut self, more: usize) -> bool {
        self.memory.as_mut().is_none_or(|memory| memory.resize_in_steps(self.held_bytes + more))
    }

    /// Adds or changes an entry. Returns the previous number of members, if the entry existed.
    pub(crate) fn insert(&mut self, interest: Interest, members: Members) -> Option<Members> {
        let digest = interest.digest();
        let bytes = interest.held_bytes();
        self.of_home.extend(interest.of_home());
        let before = self.entries.insert(interest, members);
        if before.is_none() {
            self.sum.add(digest);
            self.held_bytes += bytes;
        }
        if members > Members::ONE {
            self.large_groups += 1;
        }
        if before.is_some_and(|before| before > Members::ONE) {
            self.large_groups -= 1;
        }
        before
    }

    /// Removes an entry. Returns its members, if it existed.
    pub(crate) fn remove(&mut self, interest: &Interest) -> Option<Members> {
        let members = self.entries.remove(interest)?;
        if let Some(of_home) = interest.of_home() {
            self.of_home.remove(&of_home);
        }
        self.sum.remove(interest.digest());
        self.held_bytes -= interest.held_bytes();
        if members > Members::ONE {
            self.large_groups -= 1;
        }
        Some(members)
    }

    /// Returns the subjects of the origin's streams in order, or `None` if the origin cannot read them.
    pub(crate) fn stream_subjects(&self) -> Option<impl ExactSizeIterator<Item = &RawFilter>> {
        let is_readable = self.of_home.last().is_none_or(|(group, _)| *group == HomeGroup::Serves);
        if is_readable { Some(self.of_home.iter().map(|(_, filter)| filter)) } else { None }
    }

    /// Removes and returns an entry of a list that has ended.
    pub(crate) fn pop(&mut self) -> Option<(Interest, Members)> {
        self.entries.pop_first()
    }

    /// Returns the number of the list among those of its origin.
    pub(crate) const fn number(&self) -> u8 {
        self.number
    }

    /// Returns the checksum of the list.
    pub(crate) const fn sum(&self) -> Sum {
        self.sum
    }

    /// Returns the number of entries.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns true if there are no entries.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests;
