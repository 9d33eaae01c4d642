//! Tracks the messages that each consumer has yet to deliver: their number, and the position of the next one.
//!
//! One row holds these two figures for a block of consumers with adjacent numbers. It overrides their position rows, so
//! a publish or a deletion writes one row for up to [`PENDING_BLOCK`] consumers. Stores of earlier releases have only
//! the position rows.

use std::ops::RangeInclusive;

use glocal_core::jetstream::ApiError;

use super::host::{Consumers, Parts};
use crate::keeper::publishing::messages::DeletedBy;
use crate::keeper::reading::walk::Walk;
use crate::keeper::state::catalog::Catalog;
use crate::keeper::{ConsumerId, Owner, Progress, StepError, StreamId};
use crate::key::Key;
use crate::rows::{Entry, PENDING_BLOCK, Pending, decode_pending, encode_pending};
use crate::summary::SPAN;

/// Delay before a consumer searches for its next match after that match was deleted, in milliseconds. A limit may
/// delete many more messages in the meantime.
const LOOK_AHEAD_DELAY_MS: u64 = 1000;
/// Cost of finding and checking one consumer, in visited items.
const CONSUMER_VISITS: usize = 2;

impl Consumers<'_> {
    /// Counts a new message at the consumers that it matches, and wakes those with pulls.
    pub(in crate::keeper) fn announce(&mut self, stream: StreamId, seq: u64, subject: &str) {
        let Parts { catalog, cache, agenda, now, .. } = self.parts();
        let hasher = catalog.hasher();
        for id in catalog.routes.matching(stream, subject, hasher, cache) {
            let Some(consumer) = catalog.consumers.get_mut(&id) else { continue };
            cache.visit(CONSUMER_VISITS);
            if seq > consumer.position.looked {
                consumer.add_pending(seq, cache);
                if consumer.note_stored(seq) || !consumer.pulls.queue.is_empty() {
                    agenda.wake(Owner::Consumer(id), now);
                }
            }
        }
    }

    /// Removes a deleted message from the consumers at which it is pending or open.
    pub(in crate::keeper) fn withdraw(&mut self, stream: StreamId, entry: &Entry, is_schedule: bool, by: DeletedBy) {
        let Parts { catalog, cache, agenda, clock, now, .. } = self.parts();
        let hasher = catalog.hasher();
        let routes = &catalog.routes;
        // Heirs may have the message open although their current filters do not match it, see [`super::routes`].
        let matching = routes.matching(stream, &entry.subject, hasher, cache).map(|id| (id, true));
        let heirs = routes.heirs(stream, entry.seq).map(|id| (id, false));
        let mut finished_heirs = Vec::new();
        for (id, is_match) in matching.chain(heirs) {
            let Some(consumer) = catalog.consumers.get_mut(&id) else { continue };
            cache.visit(CONSUMER_VISITS);
            if consumer.note_deleted(entry.seq, is_schedule, cache) {
                agenda.wake(Owner::Consumer(id), now);
            }
            if by == DeletedBy::Retention {
                consumer.count_missed(entry.seq, is_match, clock.ns, cache);
            }
            if is_match && entry.seq > consumer.position.looked {
                consumer.remove_pending(cache);
                if entry.seq == consumer.next_match && consumer.position.pending > 0 && !consumer.filters.is_empty() {
                    consumer.is_seeking = true;
                    agenda.wake(Owner::Consumer(id), now.plus_millis(LOOK_AHEAD_DELAY_MS));
                }
            } else if consumer.open().contains_key(&entry.seq) || consumer.has_chosen(entry.seq) {
                consumer.update_open(entry.seq, None, cache);
                agenda.wake(Owner::Consumer(id), now);
            }
            if !is_match && consumer.open().range(..=consumer.inherited).next().is_none() {
                finished_heirs.push(id);
            }
        }
        for consumer in finished_heirs.iter().filter_map(|id| catalog.consumers.get(id)) {
            catalog.routes.disinherit(consumer);
        }
    }

    /// Returns true if a message is pending or open at a consumer other than `except`.
    pub(in crate::keeper) fn is_unfinished(
        &mut self,
        stream: StreamId,
        except: Option<ConsumerId>,
        entry: &Entry,
    ) -> bool {
        let Parts { catalog, cache, .. } = self.parts();
        let matching = catalog.routes.matching(stream, &entry.subject, catalog.hasher(), cache);
        let heirs = catalog.routes.heirs(stream, entry.seq).map(|id| (id, false));
        let mut others = matching.map(|id| (id, true)).chain(heirs).filter(|(id, _)| Some(*id) != except);
        others.any(|(id, is_match)| {
            cache.visit(CONSUMER_VISITS);
            let Ok(other) = catalog.consumer(id) else { return false };
            other.open().contains_key(&entry.seq) || (is_match && other.may_deliver(entry.seq))
        })
    }

    /// Returns the first matching message that a consumer has chosen or not reached yet. The search position is saved,
    /// so later calls repeat no part of it.
    pub(in crate::keeper) fn next_match(&mut self, id: ConsumerId) -> Result<Progress<Option<Entry>>, StepError> {
        if let Some(&seq) = self.catalog().consumer(id)?.chosen.sequences.first() {
            let entry = self.entry(id.stream, seq)?.ok_or_else(ApiError::damaged)?;
            return Ok(Progress::Done(Some(entry.clone())));
        }
        let spans = self.spans(id.stream)?;
        let last = self.state(id.stream)?.last;
        let is_full = self.is_full();
        let Parts { catalog, cache, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        if consumer.position.pending == 0 {
            consumer.is_seeking = false;
            return Ok(Progress::Done(None));
        }

        let from = consumer.next_match.max(consumer.position.looked + 1);
        let mut cursor = from;
        let result = Walk::new(spans, &consumer.filters, last).find(cache, &mut cursor);
        consumer.is_seeking = matches!(result, Ok(Progress::More) | Err(StepError::Missing(_)));
        if cursor > last {
            // Messages are pending, so a sound index cannot end here.
            return Err(ApiError::damaged().into());
        }
        consumer.next_match = cursor;
        // A short search is cheaper to repeat after a restart than to store.
        if cursor / SPAN > from / SPAN && !is_full {
            consumer.store_pending(cache);
        }
        result
    }

    /// Finds the next match of a consumer whose previous match was delivered or deleted. Otherwise a `METRICS` request
    /// might have to search for all consumers at once.
    pub(super) fn look_ahead(&mut self, id: ConsumerId) -> Result<Progress, StepError> {
        let consumer = self.catalog().consumer(id)?;
        let has_moved = consumer.next_match <= consumer.position.looked;
        if consumer.filters.is_empty() || !(has_moved || consumer.is_seeking) {
            return Ok(Progress::Done(()));
        }
        match self.next_match(id) {
            // The next pull reports the damage.
            Err(StepError::Refused(_)) => Ok(Progress::Done(())),
            result => Ok(result?.map(drop)),
        }
    }
}

impl Catalog {
    /// Returns the value of a row of pending messages, or `None` if its block has no consumer.
    pub(in crate::keeper) fn encode_pending(&self, key: Key) -> Option<Vec<u8>> {
        let all = self.consumers.range(block_ids(key)?);
        let mut consumers = all.filter(|(_, consumer)| !consumer.is_transient).peekable();
        consumers.peek()?;
        let pending = consumers.map(|(id, consumer)| (id.number, consumer.backlog()));
        Some(encode_pending(pending.filter(|(_, pending)| pending.messages > 0)))
    }

    /// Loads a stored row of pending messages. Returns `None` if it is damaged.
    pub(in crate::keeper) fn load_pending(&mut self, key: Key, value: &[u8]) -> Option<()> {
        let stored = decode_pending(value)?;
        for (id, consumer) in self.consumers.range_mut(block_ids(key)?) {
            let pending = match stored.iter().find(|(number, _)| *number == id.number) {
                Some((_, pending)) => *pending,
                None => Pending::default(),
            };
            consumer.set_backlog(pending);
        }
        Some(())
    }
}

/// Returns the range of consumer ids that a row of pending messages covers.
fn block_ids(key: Key) -> Option<RangeInclusive<ConsumerId>> {
    let stream = StreamId::of(key);
    let first = u32::try_from(key.a).ok()?.checked_mul(PENDING_BLOCK)?;
    Some(ConsumerId { stream, number: first }..=ConsumerId { stream, number: first + (PENDING_BLOCK - 1) })
}
