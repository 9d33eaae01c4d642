//! Keeps the queues of MQTT sessions within their limits. The largest users lose messages first.
//!
//! - **Between queues, the receiver is charged.** If all queues together are too large, the largest accounts shrink to
//!   a common level. Within each of these accounts, the longest queues shrink to a common level.
//! - **Within a queue, the largest authors lose** their oldest entries, see [`Authors::is_large`].
//!
//! A site's queue for the home is not trimmed, see [`super::admission`].
//!
//! Entries in flight are never dropped. Entries that were sent to an earlier connection count only towards the limit of
//! all queues.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::count::Drop as DropReason;
use glocal_core::mqtt::class_of;
use glocal_core::name::Class;

use super::authors::Authors;
use super::entry::{ForClient, ForPeer, Item};
use super::queues::{Amount, Queue, ReadEntry};
use super::{Number, Sessions};
use crate::keeper::bounds::ledger::{AccountId, Resource, fair_level};
use crate::keeper::writers::percent_of;
use crate::keeper::{Keeper, MissingRows};
use crate::limits::MQTT_STEP_ITEMS_MAX;

/// A queue keeps its counts by author even when memory is short, if its entries are at least this many times as large
/// as the counts. Counting again would cost more than the memory is worth.
const KEPT_COUNT_RATIO: u64 = 256;

/// All queues together are trimmed below their limit by the limit divided by this number.
const TOTAL_MARGIN_DIVISOR: u64 = 32;
/// One queue is trimmed below its limit by the limit divided by this number.
const BACKLOG_MARGIN_DIVISOR: u64 = 256;
/// Work of reading one entry, in visits (see `Cache::visit`).
const ENTRY_VISITS: usize = 8;
/// Index of the last pass over a queue that spares last values. A peer's queue gets one more pass.
const LAST_SPARING_PASS: u8 = 1;
/// Size to which one queue must shrink.
#[derive(Clone, Copy, Debug)]
struct Plan {
    /// Limit of the queue's unsent entries.
    backlog: Amount,
    /// Limit of all the queue's entries, in bytes. It applies only while all queues together are too large, and the
    /// queue's account is above the common level.
    bytes: u64,
    /// Number of times that the search has reached the end of the queue.
    passes: u8,
}

/// Limit that a queue exceeds.
#[derive(Clone, Copy, Debug)]
struct Excess {
    /// First sequence that may be dropped.
    from: u64,
    limit: Amount,
}
/// State of the trimming of all queues.
#[derive(Debug, Default)]
pub(super) struct Trimming {
    plans: BTreeMap<Number, Plan>,
    /// Size to which the largest accounts must shrink.
    level_bytes: u64,
    /// Total size up to which no new trimming starts. It is above the limit if entries that cannot be dropped have
    /// exceeded the limit.
    tolerated_bytes: u64,
    /// Queues whose authors are counted in the background.
    pub(super) uncounted: BTreeSet<Number>,
}

impl Plan {
    const NONE: Self = Self { backlog: Amount::UNLIMITED, bytes: u64::MAX, passes: 0 };
}

impl Trimming {
    pub(super) fn is_due(&self) -> bool {
        !self.plans.is_empty()
    }
}

impl Sessions {
    /// Returns the limit of all queues together, in bytes.
    pub(in crate::keeper) fn queues_bytes_max(&self, keeper: &Keeper) -> u64 {
        percent_of(keeper.quota.bytes, self.terms.queues_percent)
    }

    /// Returns the total size of the queues that may be trimmed, and its limit, in bytes.
    fn trimmable_bytes(&self, keeper: &Keeper) -> (u64, u64) {
        let for_home = self.home_queue(keeper).and_then(|home| self.queues.get(home));
        let spared_bytes = for_home.map_or(0, |queue| queue.size.bytes);
        let bytes_max = self.queues_bytes_max(keeper);
        let total_bytes = keeper.ledger.total(Resource::Queued);
        (total_bytes.saturating_sub(spared_bytes), bytes_max - spared_bytes.min(bytes_max / 2))
    }

    /// Returns the total size to which the queues are trimmed. It is below the limit, so that many messages can arrive
    /// before the next trim.
    fn trimmed_bytes(&self, keeper: &Keeper) -> u64 {
        let (_, bytes_max) = self.trimmable_bytes(keeper);
        bytes_max - bytes_max / TOTAL_MARGIN_DIVISOR
    }

    /// Plans to trim a client's queue if a new entry of `new_bytes` has made it too long.
    pub(super) fn limit_backlog(&mut self, number: Number, new_bytes: u64) {
        let limit = Amount { messages: self.terms.backlog_messages.into(), bytes: self.terms.backlog_bytes };
        let unsent = self.queues.get(number).map(Queue::unsent).unwrap_or_default();
        // A queue always accepts one message, whatever its size.
        if unsent.exceeds(limit) && unsent.messages > 1 {
            // Trim slightly below the limit, so that a full queue does not need a read for each new entry.
            let reduced = |limit: u64| limit - limit / BACKLOG_MARGIN_DIVISOR;
            let backlog = Amount { messages: reduced(limit.messages), bytes: reduced(limit.bytes).max(new_bytes) };
            self.trimming.plans.entry(number).or_insert(Plan::NONE).backlog = backlog;
        }
    }

    /// Plans to trim the queues if together they exceed their part of the quota.
    pub(super) fn limit_queues(&mut self, keeper: &mut Keeper) {
        let (total_bytes, bytes_max) = self.trimmable_bytes(keeper);
        let trimmed_bytes = self.trimmed_bytes(keeper);
        if total_bytes <= bytes_max {
            self.trimming.tolerated_bytes = 0;
            return;
        }

        // The tolerance follows the total down, so it ends one margin above the size that the last trimming has left.
        let next_tolerated_bytes = total_bytes + bytes_max - trimmed_bytes;
        self.trimming.tolerated_bytes = self.trimming.tolerated_bytes.min(next_tolerated_bytes);
        if total_bytes <= self.trimming.tolerated_bytes || self.trimming.is_due() {
            return;
        }
        self.trimming.tolerated_bytes = next_tolerated_bytes;
        self.plan_fair_trim(keeper, trimmed_bytes);
    }

    /// Plans to shrink all queues to a total of `target_bytes`, at the expense of the largest accounts.
    fn plan_fair_trim(&mut self, keeper: &mut Keeper, target_bytes: u64) {
        keeper.cache.visit(keeper.ledger.accounts().len() + self.queues.all().len());
        let spared = self.home_queue(keeper).map(|home| self.account_of(home));
        let accounts = keeper.ledger.accounts().filter(|(id, _)| Some(*id) != spared);
        let sizes = accounts.map(|(_, account)| account.held(Resource::Queued));
        let level_bytes = fair_level(sizes.collect(), target_bytes);
        self.trimming.level_bytes = level_bytes;

        let mut large_accounts: BTreeMap<AccountId, Vec<(Number, &Queue)>> = BTreeMap::new();
        for (number, queue) in self.queues.all().filter(|(_, queue)| Some(queue.account) != spared) {
            if queue.size.bytes > 0 && keeper.ledger.held(queue.account, Resource::Queued) > level_bytes {
                large_accounts.entry(queue.account).or_default().push((number, queue));
            }
        }

        // Within each large account, the longest queues shrink to a common level.
        let droppable = |queue: &Queue| queue.size.bytes.saturating_sub(queue.in_flight_bytes);
        for (account, queues) in large_accounts {
            let allowed_bytes = level_bytes.saturating_sub(keeper.ledger.held(account, Resource::InFlight));
            let queue_level = fair_level(queues.iter().map(|(_, queue)| droppable(queue)).collect(), allowed_bytes);
            for (number, queue) in queues.into_iter().filter(|(_, queue)| droppable(queue) > queue_level) {
                self.trimming.plans.insert(number, Plan { bytes: queue.in_flight_bytes + queue_level, ..Plan::NONE });
            }
        }
    }

    /// Drops some entries of the queues that are too long.
    pub(super) fn trim(&mut self, keeper: &mut Keeper) -> Result<(), MissingRows> {
        for step in 0..MQTT_STEP_ITEMS_MAX {
            let Some((&number, &plan)) = self.trimming.plans.first_key_value() else { break };
            match self.trim_next(keeper, number, plan) {
                // The cache is emptied only after a step that ends without missing rows.
                Err(_) if step > 0 => break,
                result => result?,
            }
        }
        if !self.trimming.is_due() {
            self.limit_queues(keeper);
        }
        Ok(())
    }

    /// Counts, spares or drops one entry of a queue, or completes the queue's plan.
    fn trim_next(&mut self, keeper: &mut Keeper, number: Number, plan: Plan) -> Result<(), MissingRows> {
        let Some(Excess { from, limit }) = self.excess(keeper, number, plan) else {
            self.end_plan(keeper, number);
            return Ok(());
        };
        if self.count_next_author(keeper, number)? {
            return Ok(());
        }
        let peer = self.peers.get(&number);
        let Some(queue) = self.queues.get_mut(number) else { return Ok(()) };
        let from = from.max(queue.authors.as_ref().map_or(0, |authors| authors.spared_until));
        let found = queue.read(&keeper.cache, number, from)?;
        keeper.cache.visit(ENTRY_VISITS);
        let Some(authors) = &mut queue.authors else { return Ok(()) };

        let Some(found) = found else {
            // An author that was spared may have grown since, so the queue gets a second pass. The home drops last
            // values only in a third pass.
            let may_drop_values = peer.is_some();
            let last_pass = LAST_SPARING_PASS + u8::from(may_drop_values);
            authors.spared_until = 0;
            authors.drops_values = may_drop_values && plan.passes == LAST_SPARING_PASS;
            if plan.passes == last_pass {
                self.end_plan(keeper, number);
            } else {
                self.trimming.plans.insert(number, Plan { passes: plan.passes + 1, ..plan });
            }
            return Ok(());
        };
        authors.spared_until = found.slot.seq + 1;
        let is_spared_value = !authors.drops_values && peer.is_some_and(|peer| peer.last_values.has(found.slot.seq));
        if !is_spared_value && authors.is_large(found.slot.author, limit) {
            self.drop_entry(keeper, number, &found);
        }
        Ok(())
    }

    /// Returns the limit that a queue exceeds, or `None` if the queue needs no more trimming.
    fn excess(&self, keeper: &Keeper, number: Number, plan: Plan) -> Option<Excess> {
        let queue = self.queues.get(number)?;
        let unsent = queue.unsent();
        if unsent.messages > plan.backlog.messages {
            return Some(Excess { from: queue.sent, limit: Amount { bytes: u64::MAX, ..plan.backlog } });
        }
        if unsent.bytes > plan.backlog.bytes {
            return Some(Excess { from: queue.sent, limit: Amount { messages: u64::MAX, ..plan.backlog } });
        }

        let exceeds_share = queue.size.bytes > plan.bytes
            && keeper.ledger.held(queue.account, Resource::Queued) > self.trimming.level_bytes
            && self.trimmable_bytes(keeper).0 > self.trimmed_bytes(keeper);
        if !exceeds_share {
            return None;
        }
        Some(Excess { from: queue.cursor, limit: Amount { bytes: plan.bytes, ..Amount::UNLIMITED } })
    }

    /// Removes a queue's plan. If memory is short, also drops its counts by author, see [`KEPT_COUNT_RATIO`].
    fn end_plan(&mut self, keeper: &mut Keeper, number: Number) {
        self.trimming.plans.remove(&number);
        let Some(queue) = self.queues.get_mut(number) else { return };
        let is_cheap_to_keep = queue.size.bytes >= KEPT_COUNT_RATIO * queue.memory_bytes();
        if !is_cheap_to_keep && !keeper.has_spare_memory(queue.account, 0) {
            queue.change_authors(&mut keeper.ledger, |authors| *authors = None);
        }
    }

    /// Counts the author of one more entry of a queue. Returns false if all are counted.
    fn count_next_author(&mut self, keeper: &mut Keeper, number: Number) -> Result<bool, MissingRows> {
        let Some(queue) = self.queues.get_mut(number).filter(|queue| queue.size.messages > 0) else {
            self.trimming.plans.remove(&number);
            return Ok(false);
        };
        if queue.authors.is_none() {
            let new = Authors::new(queue.first..queue.next, self.peers.contains_key(&number), keeper.tenant_name());
            queue.change_authors(&mut keeper.ledger, |authors| *authors = Some(Box::new(new)));
        }
        let uncounted = queue.authors.as_ref().map_or(0..0, |authors| authors.uncounted.clone());
        if uncounted.is_empty() {
            return Ok(false);
        }
        let slot = queue.read(&keeper.cache, number, uncounted.start)?.map(|found| found.slot);
        let slot = slot.filter(|slot| uncounted.contains(&slot.seq));
        keeper.cache.visit(ENTRY_VISITS);
        if let Some(authors) = &mut queue.authors {
            authors.uncounted.start = slot.map_or(uncounted.end, |slot| slot.seq + 1);
        }
        if let Some(slot) = slot {
            queue.count_author(&mut keeper.ledger, slot);
            queue.in_flight.entry(slot.seq).and_modify(|sent| sent.author = slot.author);
        }
        Ok(true)
    }

    /// Runs one step of counting authors in the background.
    pub(super) fn count_authors(&mut self, keeper: &mut Keeper) -> Result<(), MissingRows> {
        for step in 0..MQTT_STEP_ITEMS_MAX {
            let Some(&number) = self.trimming.uncounted.first() else { break };
            match self.count_next_author(keeper, number) {
                Ok(true) => {}
                Ok(false) => _ = self.trimming.uncounted.remove(&number),
                Err(_) if step > 0 => break,
                Err(missing) => return Err(missing),
            }
        }
        Ok(())
    }

    /// Deletes an entry because of a limit.
    fn drop_entry(&mut self, keeper: &mut Keeper, number: Number, found: &ReadEntry) {
        let Some(peer) = self.peers.get_mut(&number) else {
            let entry = ForClient::decode(&found.value);
            self.remove_undelivered(keeper, number, found.slot, entry.as_ref());
            if let Some(entry) = entry {
                self.count_loss(keeper, number, class_of(entry.qos), DropReason::ParkedFull);
            }
            return;
        };
        self.queues.remove(keeper, number, found.slot);
        let item = ForPeer::split(&found.value).and_then(|(_, body)| ForPeer::decode(&body)).map(|entry| entry.item);
        if let Some(item @ Item::Message(.., message)) = &item
            && let Some(class) = item.class()
        {
            self.note_lost_value(keeper, number, found.slot.seq, message);
            self.count_loss(keeper, number, class, DropReason::ParkedFull);
        } else {
            // The entry may have been a change of a filter, so the lists of filters must be compared.
            peer.needs_check = true;
        }
    }

    /// Counts a message that was dropped for a session because of a limit.
    pub(super) fn count_loss(&mut self, keeper: &mut Keeper, number: Number, class: Class, reason: DropReason) {
        self.queues.change(&mut keeper.cache, number).dropped += 1;
        self.peers.entry(number).and_modify(|peer| peer.lost += u64::from(class.is_reliable()));
        keeper.count_dropped_in(class, reason, 1);
    }
}
