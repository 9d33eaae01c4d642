//! Counts the entries of one queue by their *authors*, the client identities that have caused them. A full queue drops
//! the entries of its largest authors, see [`super::trim`].
//!
//! Only long queues have these counts, and the counts are not stored. The entries that a queue already has are counted
//! in steps.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use glocal_core::access::identity::{Credential, LeafName};
use glocal_core::mqtt::message::Message;
use glocal_core::time::UnixTime;

use super::entry::{ForClient, ForPeer, Item};
use super::queues::{Amount, Slot};
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::writers::writer_in;

/// Estimated memory of an empty [`Authors`], and of each author in it, in bytes.
const AUTHOR_BYTES: u64 = 64;

/// Size of one queue's entries, by author.
#[derive(Debug)]
pub(super) struct Authors {
    pub(super) sizes: BTreeMap<AccountId, Amount>,
    /// Sequences whose entries are not counted yet.
    pub(super) uncounted: Range<u64>,
    /// True if the queue belongs to a peer store, whose entries have another format than those of a client.
    is_peer_queue: bool,
    /// Name of the store's tenant.
    tenant: Box<str>,
    /// Sequence at which the next search for an entry to drop begins. Earlier searches have spared the entries before
    /// it.
    pub(super) spared_until: u64,
    /// True if the next search may drop the last retained message of a topic.
    pub(super) drops_values: bool,
}

impl Authors {
    pub(super) fn new(uncounted: Range<u64>, is_peer_queue: bool, tenant: &str) -> Self {
        let tenant = tenant.into();
        Self { sizes: BTreeMap::new(), uncounted, is_peer_queue, tenant, spared_until: 0, drops_values: false }
    }

    /// Returns the estimated memory in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        (1 + self.sizes.len() as u64) * AUTHOR_BYTES
    }

    /// Returns the author of the entry with this value.
    pub(super) fn author_of_entry(&self, value: &Bytes) -> AccountId {
        let of_encoded = |encoded: &Bytes| Some(author_of(&Message::decode(encoded)?, &self.tenant));
        let author = if self.is_peer_queue {
            match ForPeer::split(value).and_then(|(_, body)| ForPeer::decode(&body)).map(|entry| entry.item) {
                Some(Item::Message(.., message)) => of_encoded(&message),
                Some(Item::Want(change)) => change.payer,
                _ => None,
            }
        } else {
            ForClient::decode(value).and_then(|entry| of_encoded(&entry.message))
        };
        author.unwrap_or(AccountId::NOBODY)
    }

    pub(super) fn add(&mut self, slot: Slot) {
        self.sizes.entry(slot.author).or_default().add(slot.bytes);
    }

    /// Subtracts an entry from its author's count. The author and the size of a damaged entry may be wrong.
    pub(super) fn remove(&mut self, slot: Slot) {
        if self.uncounted.contains(&slot.seq) {
            return;
        }
        let Some(size) = self.sizes.get_mut(&slot.author) else { return };
        size.messages -= 1;
        size.bytes = size.bytes.saturating_sub(slot.bytes);
        if size.messages == 0 {
            self.sizes.remove(&slot.author);
        }
    }

    /// Returns true if an author holds more than three quarters of an equal share of `limit`.
    ///
    /// A queue above the limit always has a large author. Large authors hold at least a quarter of the queue, so a
    /// search soon finds one of their entries.
    pub(super) fn is_large(&self, author: AccountId, limit: Amount) -> bool {
        let count = self.sizes.len().max(1) as u64;
        let part = |limit: u64| (limit - limit / 4) / count;
        let share = Amount { messages: part(limit.messages), bytes: part(limit.bytes) };
        self.sizes.get(&author).is_some_and(|size| size.exceeds(share))
    }
}

/// Returns the account of a message's publisher. Each tenant other than `tenant` has one account for all its clients.
pub(super) fn author_of(message: &Message<'_>, tenant: &str) -> AccountId {
    if message.author.is_empty() {
        // A message from the retained table has no credential.
        return if message.writer.is_some() { writer_in(message.headers) } else { AccountId::NOBODY };
    }
    AccountId::of(&identity_in(message.author, tenant))
}

/// Returns the identity in a credential, in the form of [`crate::keeper::Author`].
pub(super) fn identity_in(credential: &[u8], own_tenant: &str) -> String {
    // The time is irrelevant, because only the name is read.
    match Credential::decode(credential, UnixTime(0)).map(|credential| credential.leaf) {
        Some(LeafName { tenant, region: Some(region), agent: Some(agent), .. }) if tenant.as_str() == own_tenant => {
            format!("{region}/{agent}")
        }
        Some(leaf) => leaf.tenant.to_string(),
        None => String::from_utf8_lossy(credential).into_owned(),
    }
}
