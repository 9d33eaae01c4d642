//! Deduplicates publishes by their message id, and limits the scope of each id: the senders whose messages it can turn
//! into duplicates.
//!
//! A duplicate is acknowledged but not stored, so the first sender of an id can suppress a later message. The scope of
//! an id must therefore not exceed its sender's write permission.
//!
//! | sender | its id counts for |
//! | --- | --- |
//! | agent that may write all subjects of the stream | all agents of the tenant |
//! | other agent of the tenant | messages of the tenant with the same subject, and the agent's own messages |
//! | agent of another tenant | agents of this other tenant |
//!
//! A transform can map several published subjects to one stored subject. For an agent that may not write them all, "the
//! same subject" then means the published subject.

use std::num::NonZero;

use glocal_core::access::bundle::Extent;
use glocal_core::jetstream::ApiError;
use glocal_core::mqtt::RETAINED_PREFIX;
use glocal_core::name::RawFilter;
use siphasher::sip128::SipHasher13;

use super::directives::{Directives, Header};
use super::ids::{ID_BYTES, Id};
use crate::keeper::bounds::ledger::{AccountId, Resource};
use crate::keeper::gate::Publish;
use crate::keeper::state::catalog::Hash;
use crate::keeper::{Author, Keeper, Permissions, StepError, StreamId};

/// Hashes of one sender's message id, one for each scope.
///
/// - `all` has the scope of the whole tenant.
/// - `subject` has the scope of the stored subject.
/// - `name` has the scope of the published subject, if the stream has a transform.
/// - `claimed` equals `subject` or `name`, depending on which of them the sender may write.
///
/// The variants are the three kinds of senders in the module's table, in the same order.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) enum ScopedId {
    Wide { all: Hash, subject: Hash, name: Option<Hash> },
    Narrow { all: Hash, subject: Hash, name: Option<Hash>, claimed: Hash, agent: Hash },
    Guest { all: Hash, tenant: Hash },
}

impl Keeper {
    /// Returns the id of a publish, if it has one.
    pub(in crate::keeper) fn id_of(&self, publish: &Publish<'_>) -> Result<Option<ScopedId>, ApiError> {
        // An id applies only to the topic's own stream. The retained messages of different topics may share an id.
        match publish.directives().raw(Header::MessageId) {
            Some(id) if !publish.subject().starts_with(RETAINED_PREFIX) => self.scoped_id(id, publish).map(Some),
            _ => Ok(None),
        }
    }

    fn scoped_id(&self, id: &[u8], publish: &Publish<'_>) -> Result<ScopedId, ApiError> {
        let permissions = publish.permissions();
        let all = self.catalog.hash(id);
        // Each scope has its own hash key, so a crafted id cannot collide with an id of another scope.
        let within = |kind: &str, name: &str| {
            let key = self.catalog.hash([kind, " ", name].concat());
            let (high, low) = SipHasher13::new_with_keys(key.high, key.low).hash(id).as_u64();
            Hash { high, low }
        };
        let agent = match permissions.author() {
            Author::Guest(tenant) => return Ok(ScopedId::Guest { all, tenant: within("tenant", tenant) }),
            Author::Agent(agent) => agent,
        };
        let subject = within("subject", publish.subject());
        let stream = self.catalog.stream(publish.stream())?;
        let name = stream.subject_transform().map(|_| within("name", publish.name()));
        if stream.subjects().iter().all(|filter| permissions.writes_all(filter)) {
            return Ok(ScopedId::Wide { all, subject, name });
        }
        let claimed = if self.joins_others(publish)? { name.unwrap_or(subject) } else { subject };
        Ok(ScopedId::Narrow { all, subject, name, claimed, agent: within("agent", agent) })
    }

    /// Returns the sequence of the original message if a publish is a duplicate.
    pub(in crate::keeper) fn duplicate_of(
        &self,
        stream: StreamId,
        id: ScopedId,
        permissions: &dyn Permissions,
    ) -> Result<Option<u64>, StepError> {
        let window_ns = self.catalog.stream(stream)?.row.config.duplicate_window;
        let latest = self.latest_use(stream, id, permissions)?;
        Ok(latest.filter(|used| self.clock.ns - self.clock.age_start_ns(used.ns) < window_ns).map(|used| used.seq))
    }

    /// Returns the latest use of an id that counts for a sender. It can be older than the duplicate window.
    fn latest_use(
        &self,
        stream: StreamId,
        id: ScopedId,
        permissions: &dyn Permissions,
    ) -> Result<Option<Id>, StepError> {
        let find = |hash| self.ids.find(stream, hash).copied();
        let uses = match id {
            ScopedId::Wide { all, subject, name } => [find(all), find(subject), name.and_then(find), None],
            ScopedId::Guest { all, tenant } => [find(all).filter(|used| used.is_shared), find(tenant), None, None],
            ScopedId::Narrow { all, subject, name, agent, .. } => {
                // An id with the scope of the whole tenant must not reveal a message that is hidden from this sender.
                let wide = match find(all) {
                    Some(used) if used.is_shared || used.subject_tag == Some(tag_of(subject)) => Some(used),
                    // Without a tag, the deleted message may have had this subject, and a finished job must not be
                    // stored again.
                    Some(used) if used.subject_tag.is_some() && self.entry(stream, used.seq)?.is_none() => None,
                    Some(used) if self.is_hidden(stream, used.seq, permissions)? => None,
                    used => used,
                };
                [wide, find(subject), name.and_then(find), find(agent)]
            }
        };
        Ok(uses.into_iter().flatten().max_by_key(|used| used.seq))
    }

    /// Returns true if a message is stored under a subject that an agent may neither read nor write.
    fn is_hidden(&self, stream: StreamId, seq: u64, permissions: &dyn Permissions) -> Result<bool, StepError> {
        let Some(entry) = self.entry(stream, seq)? else { return Ok(false) };
        let is_accessible =
            |subject: RawFilter| permissions.writes_all(&subject) || permissions.readable(&subject) == Extent::All;
        Ok(!RawFilter::parse(entry.subject.as_bytes()).is_ok_and(is_accessible))
    }

    /// Returns the id of a message that is migrated from another server, if the message is still within the duplicate
    /// window. The id has the scope of the whole tenant.
    pub(in crate::keeper) fn recent_id(
        &self,
        stream: StreamId,
        directives: &Directives<'_>,
        ns: u64,
    ) -> Result<Option<ScopedId>, ApiError> {
        let window_ns = self.catalog.stream(stream)?.row.config.duplicate_window;
        let Some(id) = directives.raw(Header::MessageId) else { return Ok(None) };
        if self.clock.ns.saturating_sub(ns) >= window_ns {
            return Ok(None);
        }
        let all = self.catalog.hash(id);
        // The id's memory is charged later, so check only that any is left.
        self.check_memory(0)?;
        Ok(Some(ScopedId::Wide { all, subject: all, name: None }))
    }

    /// Remembers the id of a stream's newest message, which has the time `ns`.
    pub(in crate::keeper) fn remember_id(
        &mut self,
        stream: StreamId,
        id: ScopedId,
        seq: u64,
        ns: u64,
        payer: AccountId,
    ) {
        let hashes = match id {
            ScopedId::Wide { all, .. } => [Some(all), None],
            ScopedId::Narrow { claimed, agent, .. } => [Some(claimed), Some(agent)],
            ScopedId::Guest { tenant, .. } => [Some(tenant), None],
        };
        // The id of a migrated message has no hash in the scope of its subject.
        let subject_tag = match id {
            ScopedId::Wide { all, subject, .. } if subject != all => Some(tag_of(subject)),
            _ => None,
        };
        for hash in hashes.into_iter().flatten() {
            let row = self.ids.add(stream, Id { seq, ns, hash, is_shared: false, subject_tag, payer });
            self.ledger.charge(payer, Resource::Publishes, ID_BYTES);
            self.cache.touch(row);
        }
    }

    /// Checks the publisher's expectation about the id of the last message. The id of a hidden message matches nothing.
    pub(in crate::keeper) fn check_last_id(&mut self, publish: &Publish<'_>) -> Result<(), StepError> {
        let Some(expected) = publish.directives().raw(Header::ExpectedId) else { return Ok(()) };
        let stream = publish.stream();
        let permissions = publish.permissions();
        let last = self.state(stream)?.last;
        let id = self.scoped_id(expected, publish)?;
        if self.latest_use(stream, id, permissions)?.is_some_and(|used| used.seq == last) {
            return Ok(());
        }
        // The id may be of another scope, or may have left the duplicate window, while its message is still stored.
        if self.entry(stream, last)?.is_some() && !self.is_hidden(stream, last, permissions)? {
            let message = self.message(stream, last, 1)?;
            if Directives::parse(message.headers()).raw(Header::MessageId) == Some(expected) {
                return Ok(());
            }
        }
        Err(ApiError::wrong_last_id(&String::from_utf8_lossy(expected)).into())
    }
}

/// Returns the value for [`Id::subject_tag`] from the hash of an id in the scope of its subject.
#[expect(clippy::cast_possible_truncation, reason = "a part of a keyed hash")]
fn tag_of(subject: Hash) -> NonZero<u32> {
    NonZero::<u32>::MIN | subject.low as u32
}
