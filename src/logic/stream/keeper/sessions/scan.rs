//! Finds and queues the retained MQTT messages for a client's new subscription, or for a new filter of a *site*, an
//! additional store of the tenant.
//!
//! A scan appends the values to the session's queue a few at a time. It skips the values that have changed since it
//! began, because the queue already has them as new messages. The last message of each topic is therefore always the
//! current one.
//!
//! The values are charged to the account that has requested the scan, within the tenant's rate limit. The account's
//! scans pause while it exceeds its rate. The row of a queue records the unfinished scans, so that they resume after a
//! restart.

use std::collections::BTreeMap;
use std::ops::Bound;

use glocal_core::mqtt::message::Message;
use glocal_core::name::RawFilter;
use glocal_core::time::Time;

use super::deliver::Offer;
use super::entry::{Audience, Item};
use super::queues::Queue;
use super::table::{Search, Value};
use super::{Number, Sessions};
use crate::codec::{Read, Write as _};
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::{Keeper, MissingRows, Progress, done};
use crate::limits::{MQTT_STEP_ITEMS_MAX, MQTT_VALUES_WAIT_MS_MAX};

/// Maximum number of scans whose positions are stored in a queue's row. Each commit of the queue writes them.
const MQTT_STORED_SCANS_MAX: usize = 16;
/// Size at which a group of a scan's entries is full, in bytes.
const GROUP_BYTES_MAX: u64 = 64 * 1024;

/// A group of values for a site takes at most the limit of all queues, divided by this number.
const GROUPS_IN_QUEUES_MIN: u64 = 16;
/// Maximum number of entries in one group, see [`ScanPacing`].
const GROUP_ENTRIES_MAX: usize = 4 * MQTT_STEP_ITEMS_MAX;
/// Work of skipping one paused payer, in visits (see `Cache::visit`).
const PAYER_VISITS: usize = 4;
/// MQTT 5 Retain Handling option that asks for no retained messages at subscription.
const RETAIN_HANDLING_NEVER: u8 = 2;
/// Payer of a scan, and its position among that payer's scans.
type ScanKey = (AccountId, u64);

/// Search for the retained messages of one subscription or filter.
#[derive(Debug)]
struct Scan {
    /// Id of the subscription, or of the site's filter.
    id: u64,
    filters: Box<[RawFilter]>,
    search: Search,
    has_begun: bool,
    /// Time until which a client at a site waits for the values of the home.
    waits_until: Time,
}

/// Scans of one session. They run one at a time, in round robin between their payers.
#[derive(Debug, Default)]
pub(super) struct Scans {
    in_order: BTreeMap<ScanKey, Scan>,
    /// Keys in `in_order`, by the id of the scan.
    keys_by_id: BTreeMap<u64, ScanKey>,
    /// Key of the scan that is running, or that has run last.
    current: ScanKey,
    last_position: u64,
    pace: ScanPacing,
}

/// Retained messages that a session has yet to get.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct OwedValues {
    /// The first scans, each as its id, its next sequence and its last sequence.
    scans: Vec<[u64; 3]>,
    /// True if any other filter of the session may lack values, too.
    has_more: bool,
}

/// Pacing of the entries that the store generates itself. Each group of these entries waits until the previous group is
/// sent, so they never crowd out messages.
#[derive(Debug, Default)]
pub(super) struct ScanPacing {
    entries: usize,
    bytes: usize,
    /// Sequence that the queue's cursor must reach first.
    resume_seq: u64,
    /// True if the group must also have left the queue first.
    awaits_confirmation: bool,
}

impl OwedValues {
    /// Appends the encoded scans to `out`, or nothing if no values are owed.
    pub(super) fn encode_into(&self, out: &mut Vec<u8>) {
        if *self != Self::default() {
            out.number(self.has_more.into());
            self.scans.iter().flatten().for_each(|number| _ = out.number(*number));
        }
    }

    pub(super) fn decode(read: &mut Read<'_>) -> Option<Self> {
        let has_more = read.number()? != 0;
        let scans = std::iter::from_fn(|| Some([read.number()?, read.number()?, read.number()?])).collect();
        Some(Self { scans, has_more })
    }
}

impl Scans {
    /// Chooses the scan for the next step. If all payers exceed their rate, returns the earliest time at which one may
    /// continue.
    ///
    /// A site receives the values of one filter at a time, so a scan for a site does not pause once it has begun.
    fn choose(&mut self, keeper: &mut Keeper, is_for_peer: bool) -> Result<&mut Scan, Time> {
        let (last_payer, _) = self.current;
        if self.in_order.get(&self.current).is_some_and(|scan| scan.has_begun) {
            if let Some(time) = keeper.budget.retained_paused_until(last_payer, keeper.now)
                && !is_for_peer
            {
                return Err(time);
            }
            return self.in_order.get_mut(&self.current).ok_or(keeper.now);
        }

        // Try each payer once, beginning after the last one.
        let first = self.first_key_after(last_payer).ok_or(keeper.now)?;
        let mut key = first;
        let mut earliest = Time(u64::MAX);
        while let Some(time) = keeper.budget.retained_paused_until(key.0, keeper.now) {
            keeper.cache.visit(PAYER_VISITS);
            earliest = earliest.min(time);
            key = self.first_key_after(key.0).filter(|next| *next != first).ok_or(earliest)?;
        }
        self.current = key;
        self.in_order.get_mut(&key).ok_or(keeper.now)
    }

    /// Returns the key of the next payer's first scan, and wraps around after the last payer.
    fn first_key_after(&self, payer: AccountId) -> Option<ScanKey> {
        let mut later = self.in_order.range((Bound::Excluded((payer, u64::MAX)), Bound::Unbounded));
        later.next().or_else(|| self.in_order.first_key_value()).map(|(key, _)| *key)
    }
}

impl ScanPacing {
    pub(super) const fn may_continue(&self, queue: &Queue) -> bool {
        let is_confirmed = queue.first >= self.resume_seq || queue.size.messages == 0;
        queue.cursor >= self.resume_seq && (is_confirmed || !self.awaits_confirmation)
    }

    /// Counts an entry. `next` is the sequence after it.
    ///
    /// A group ends at `group_bytes`, if that is less than a page. The queues are then so small that they would trim
    /// the groups behind those in flight, so each group waits for its confirmation.
    pub(super) fn add(&mut self, bytes: usize, next: u64, group_bytes: u64) {
        self.entries += 1;
        self.bytes += bytes;
        if self.entries >= GROUP_ENTRIES_MAX || self.bytes as u64 >= group_bytes.min(GROUP_BYTES_MAX) {
            *self = Self { resume_seq: next, awaits_confirmation: group_bytes < GROUP_BYTES_MAX, ..Self::default() };
        }
    }
}

impl Sessions {
    /// Adds a scan that the store itself needs, and that is not charged. It replaces an earlier scan with the same id.
    pub(super) fn begin_scan(&mut self, keeper: &mut Keeper, number: Number, id: u64, filters: &[RawFilter]) {
        self.begin_paid_scan(keeper, (number, AccountId::NOBODY), id, filters);
    }

    /// Same as [`Self::begin_scan`], for a scan that is charged to the account that has requested it.
    pub(super) fn begin_paid_scan(
        &mut self,
        keeper: &mut Keeper,
        (number, payer): (Number, AccountId),
        id: u64,
        filters: &[RawFilter],
    ) {
        let search = Search::new(keeper, filters);
        self.add_scan(keeper, (number, payer), id, filters, search);
    }

    fn add_scan(
        &mut self,
        keeper: &mut Keeper,
        (number, payer): (Number, AccountId),
        id: u64,
        filters: &[RawFilter],
        search: Search,
    ) {
        self.end_scan(keeper, number, id);
        // The queue's row records the scan, so it must be written again.
        if search.last > 0 && self.is_persistent(number) {
            self.queues.change(&mut keeper.cache, number);
        }
        let waits_until = keeper.now.plus_millis(MQTT_VALUES_WAIT_MS_MAX);
        let scan = Scan { id, filters: filters.into(), search, has_begun: false, waits_until };
        let scans = self.scans.entry(number).or_default();
        scans.last_position += 1;
        let place = (payer, scans.last_position);
        scans.in_order.insert(place, scan);
        scans.keys_by_id.insert(id, place);
        self.ready.insert(number);
    }

    pub(super) fn end_scan(&mut self, keeper: &mut Keeper, number: Number, id: u64) {
        let Some(scans) = self.scans.get_mut(&number) else { return };
        let Some(place) = scans.keys_by_id.remove(&id) else { return };
        scans.in_order.remove(&place);
        let is_last = scans.in_order.is_empty();
        if is_last {
            self.scans.remove(&number);
        }
        if !self.is_persistent(number) || !self.queues.has(number) {
            return;
        }
        // Most sessions never get an entry, and need no row for a queue.
        let queue = self.queues.change(&mut keeper.cache, number);
        if is_last && queue.size.messages == 0 && queue.sent == 0 && queue.dropped == 0 {
            self.queues.forget(keeper, number);
        }
    }

    fn is_persistent(&self, number: Number) -> bool {
        self.clients.get(&number).is_some_and(|client| client.is_persistent)
    }

    /// Returns the unfinished scans to store in a queue's row. Scans for a site's new filter are omitted, because the
    /// site requests these values again.
    pub(super) fn owed_values(&self, number: Number) -> OwedValues {
        if let Some(peer) = self.peers.get(&number) {
            return OwedValues { scans: Vec::new(), has_more: peer.is_owed_values() };
        }
        let scans = match self.scans.get(&number) {
            Some(scans) if self.is_persistent(number) => scans,
            _ => return OwedValues::default(),
        };
        let first = scans.in_order.values().take(MQTT_STORED_SCANS_MAX);
        let noted = first.map(|Scan { id, search, .. }| [*id, search.cursor, search.last]).collect();
        OwedValues { scans: noted, has_more: scans.in_order.len() > MQTT_STORED_SCANS_MAX }
    }

    /// Resumes the unfinished scans that were loaded from the rows.
    pub(super) fn resume_scans(&mut self, keeper: &mut Keeper) {
        for (number, OwedValues { scans, has_more }) in std::mem::take(&mut self.loaded_scans) {
            if let Some(peer) = self.peers.get_mut(&number) {
                peer.note_lost_values();
            }
            let Some(client) = self.clients.get(&number).filter(|client| !client.has_ended) else { continue };
            let session = (number, client.account);
            // Each scan to resume, with its stored range if it has one.
            let mut resumed = Vec::new();
            for &[id, cursor, last] in &scans {
                if let Some(subscription) = client.subscriptions.get(&id) {
                    resumed.push((id, subscription.filters.clone(), Some((cursor, last))));
                }
            }
            // The row had no space for the other scans, so every other subscription starts again.
            if has_more {
                for (&id, subscription) in &client.subscriptions {
                    let is_stored = scans.iter().any(|[stored_id, ..]| *stored_id == id);
                    if !is_stored && subscription.retain_handling() != RETAIN_HANDLING_NEVER {
                        resumed.push((id, subscription.filters.clone(), None));
                    }
                }
            }

            for (id, filters, range) in resumed {
                let mut search = Search::new(keeper, &filters);
                if let Some((cursor, last)) = range {
                    search.cursor = cursor;
                    search.last = last;
                }
                self.add_scan(keeper, session, id, &filters, search);
            }
        }
    }

    pub(super) fn has_scan(&self, number: Number, id: u64) -> bool {
        self.scans.get(&number).is_some_and(|scans| scans.keys_by_id.contains_key(&id))
    }

    /// Returns true if a subscription has got no retained message from its scan yet.
    pub(super) fn awaits_scan(&self, number: Number, id: u64) -> bool {
        let scan = self.scans.get(&number).and_then(|scans| scans.in_order.get(scans.keys_by_id.get(&id)?));
        // Sequences begin at 1. A scan that was resumed after a restart has a higher cursor.
        scan.is_some_and(|scan| !scan.has_begun && scan.search.cursor <= 1)
    }

    /// Runs one step of a session's scans. Returns `Done` if no scan is left, or if the scan must wait.
    pub(super) fn scan(&mut self, keeper: &mut Keeper, number: Number) -> Result<Progress, MissingRows> {
        if self.may_owe_values(number) {
            return Ok(Progress::Done(()));
        }
        let is_absent = self.clients.get(&number).is_some_and(|client| client.attachment.is_none());
        let Some(scans) = self.scans.get_mut(&number) else { return Ok(Progress::Done(())) };
        let must_pause = self.queues.get(number).is_some_and(|queue| !scans.pace.may_continue(queue));
        if must_pause || is_absent || keeper.is_full {
            return Ok(Progress::Done(()));
        }
        let scan = match scans.choose(keeper, self.peers.contains_key(&number)) {
            Ok(scan) => scan,
            Err(time) => {
                self.timers.set_if_earlier(number, time);
                return Ok(Progress::Done(()));
            }
        };
        if !scan.has_begun {
            return Ok(self.start_scan(keeper, number));
        }

        let id = scan.id;
        let filter = scan.filters.first().cloned();
        let Some(stored) = done!(scan.search.next(keeper)?) else {
            self.end_scan(keeper, number, id);
            if self.peers.contains_key(&number)
                && let Some(filter) = filter
            {
                self.append_item(keeper, number, Item::ValuesEnd(filter));
                self.ask_for_values(keeper, number);
            }
            return Ok(Progress::More);
        };
        let value = Value::of(keeper, &stored);
        if self.must_send_value(keeper, number, &value) {
            self.queue_scanned_value(keeper, number, id, &value);
        }
        Ok(Progress::More)
    }

    /// Queues a value that the scan `id` has found, and charges it to the scan's payer.
    fn queue_scanned_value(&mut self, keeper: &mut Keeper, number: Number, id: u64, value: &Value) {
        if self.peers.contains_key(&number) {
            self.append_value(keeper, number, value);
        } else if let Some(message) = Message::decode(&value.message) {
            let offer = Offer {
                message: &message,
                encoded: &value.message,
                ns: value.ns,
                audience: Audience::Value,
                is_own: false,
            };
            self.offer(keeper, number, &[id], offer);
        }
        self.limit_queues(keeper);
        let next = self.queues.get(number).map_or(0, |queue| queue.next);
        let is_for_site = self.peers.contains_key(&number);
        let group_bytes = if is_for_site { self.queues_bytes_max(keeper) / GROUPS_IN_QUEUES_MIN } else { u64::MAX };
        if let Some(scans) = self.scans.get_mut(&number) {
            scans.pace.add(value.message.len(), next, group_bytes);
            let (payer, _) = scans.current;
            if payer != AccountId::NOBODY {
                keeper.budget.charge_retained(payer, value.message.len() as u64, keeper.now);
            }
        }
    }

    /// Starts the current scan of a session. At a site, the scan first waits briefly for the home's values.
    fn start_scan(&mut self, keeper: &mut Keeper, number: Number) -> Progress {
        let is_of_peer = self.peers.contains_key(&number);
        let is_home_near =
            keeper.site().is_some() && self.peers.iter().any(|(home, _)| self.is_responsive(keeper, *home));
        let Some(scan) = self.scans.get_mut(&number).and_then(|scans| scans.in_order.get_mut(&scans.current)) else {
            return Progress::Done(());
        };
        let is_unsynced =
            |filter| self.filters.all.get::<RawFilter>(filter).is_some_and(|holders| !holders.own.is_synced);
        if is_home_near && keeper.now < scan.waits_until && scan.filters.iter().any(is_unsynced) {
            self.timers.set_if_earlier(number, scan.waits_until);
            return Progress::Done(());
        }
        scan.has_begun = true;
        if is_of_peer && let Some(filter) = scan.filters.first().cloned() {
            // The search restarts here, because the site deletes each value that it has at `ValuesBegin`
            // and that the scan does not send again.
            scan.search = Search::new(keeper, &scan.filters);
            self.append_item(keeper, number, Item::ValuesBegin(filter));
        }
        Progress::More
    }
}
