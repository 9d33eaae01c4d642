//! Finds and queues the retained MQTT messages for a client's new subscription, or for a new filter of a *site*, a further store of
//! the tenant.
//!
//! A scan appends them to the session's queue a few at a time. It leaves out the values that have changed since it began, because
//! the queue has those as news. So the last message of each topic is always the present one.

use std::collections::BTreeMap;

use glocal_core::limits::{MQTT_PAGE_BYTES, MQTT_STEP_ITEMS_MAX, MQTT_VALUES_WAIT_MS_MAX};
use glocal_core::mqtt::message::Message;
use glocal_core::name::RawFilter;
use glocal_core::time::Time;

use super::deliver::Offer;
use super::entry::{Audience, Item};
use super::table::{Search, Value};
use super::{Number, Sessions};
use crate::keeper::{Keeper, MissingRows, Progress, done};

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

/// Scans of one session. They run one after the other.
#[derive(Debug, Default)]
pub(super) struct Scans {
    in_order: BTreeMap<u64, Scan>,
    /// Positions in `in_order` by id.
    places: BTreeMap<u64, u64>,
    pace: Pace,
}

/// Pacing of the entries that the store makes itself. After a group of them, the next group waits until this one is sent, so they
/// never crowd out a message.
#[derive(Debug, Default)]
pub(super) struct Pace {
    entries: usize,
    bytes: usize,
    /// Sequence that the queue's cursor must reach first.
    mark: u64,
}

impl Pace {
    pub(super) const fn is_open(&self, cursor: u64) -> bool {
        cursor >= self.mark
    }

    /// Counts an entry. `next` is the sequence after it.
    pub(super) fn add(&mut self, bytes: usize, next: u64) {
        self.entries += 1;
        self.bytes += bytes;
        if self.entries >= 4 * MQTT_STEP_ITEMS_MAX || self.bytes >= MQTT_PAGE_BYTES {
            *self = Self { mark: next, ..Self::default() };
        }
    }
}

impl Sessions {
    /// Adds a scan for a session. It replaces an earlier one with the same id.
    pub(super) fn begin_scan(&mut self, keeper: &Keeper, number: Number, id: u64, filters: &[RawFilter]) {
        self.end_scan(number, id);
        let waits_until = keeper.now.plus_millis(MQTT_VALUES_WAIT_MS_MAX);
        let scan =
            Scan { id, filters: filters.into(), search: Search::new(keeper, filters), has_begun: false, waits_until };
        let scans = self.scans.entry(number).or_default();
        let place = scans.in_order.last_key_value().map_or(0, |(last, _)| last + 1);
        scans.in_order.insert(place, scan);
        scans.places.insert(id, place);
        self.ready.insert(number);
    }

    pub(super) fn end_scan(&mut self, number: Number, id: u64) {
        let Some(scans) = self.scans.get_mut(&number) else { return };
        if let Some(place) = scans.places.remove(&id) {
            scans.in_order.remove(&place);
        }
        if scans.in_order.is_empty() {
            self.scans.remove(&number);
        }
    }

    pub(super) fn has_scan(&self, number: Number, id: u64) -> bool {
        self.scans.get(&number).is_some_and(|scans| scans.places.contains_key(&id))
    }

    /// Returns true if a subscription has got no retained message from its scan yet.
    pub(super) fn awaits_scan(&self, number: Number, id: u64) -> bool {
        let scan = self.scans.get(&number).and_then(|scans| scans.in_order.get(scans.places.get(&id)?));
        scan.is_some_and(|scan| !scan.has_begun)
    }

    /// Makes one step of a session's first scan. It also returns `Done` if the scan must wait.
    pub(super) fn scan(&mut self, keeper: &mut Keeper, number: Number) -> Result<Progress, MissingRows> {
        let cursor = self.queues.get(number).map_or(0, |queue| queue.cursor);
        let is_absent = self.clients.get(&number).is_some_and(|client| client.attachment.is_none());
        let scans =
            self.scans.get_mut(&number).filter(|scans| scans.pace.is_open(cursor) && !is_absent && !keeper.is_full);
        let Some(scan) = scans.and_then(|scans| scans.in_order.values_mut().next()) else {
            return Ok(Progress::Done(()));
        };
        if !scan.has_begun {
            return Ok(self.start_scan(keeper, number));
        }

        let id = scan.id;
        let filter = scan.filters.first().cloned();
        let Some(stored) = done!(scan.search.next(keeper)?) else {
            self.end_scan(number, id);
            if let Some(filter) = filter.filter(|_| self.peers.contains_key(&number)) {
                self.append_item(keeper, number, Item::ValuesEnd(filter));
                self.ask_for_values(keeper, number);
            }
            return Ok(Progress::More);
        };
        let value = Value::of(keeper, &stored);
        if !self.is_lacking_at(keeper, number, &value) {
            return Ok(Progress::More);
        }
        if self.peers.contains_key(&number) {
            self.append_value(keeper, number, &value);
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
        if let Some(scans) = self.scans.get_mut(&number) {
            scans.pace.add(value.message.len(), next);
        }
        Ok(Progress::More)
    }

    fn start_scan(&mut self, keeper: &mut Keeper, number: Number) -> Progress {
        let is_of_peer = self.peers.contains_key(&number);
        let is_home_near = keeper.site().is_some() && self.peers.iter().any(|(home, _)| self.is_near(keeper, *home));
        let Some(scan) = self.scans.get_mut(&number).and_then(|scans| scans.in_order.values_mut().next()) else {
            return Progress::Done(());
        };
        let is_unsynced =
            |filter| self.filters.all.get::<RawFilter>(filter).is_some_and(|holders| !holders.own.is_synced);
        if is_home_near && keeper.now < scan.waits_until && scan.filters.iter().any(is_unsynced) {
            self.timers.wake(number, scan.waits_until);
            return Progress::Done(());
        }
        scan.has_begun = true;
        if let Some(filter) = scan.filters.first().filter(|_| is_of_peer).cloned() {
            // The site deletes the values that it has at this place of the queue, and does not get again.
            scan.search = Search::new(keeper, &scan.filters);
            self.append_item(keeper, number, Item::ValuesBegin(filter));
        }
        Progress::More
    }
}
