//! Counts the messages that are lost between two brokers, end to end, in the classes without acknowledgements: `live`
//! and `tele`.
//!
//! A crashing broker or a failing bridge loses the messages that it holds, and a crashed broker also loses its
//! counters. So the origin counts the copies that it queues for each target. Periodically it sends a query through the
//! same lanes, behind these copies, and the target responds with the number of copies that have arrived. Copies that
//! are missing in two consecutive responses are lost. They are counted once, wherever they were lost. [`Sent`] is the
//! origin's state, and [`Counts`] is the target's.
//!
//! A copy that its target drops as late does not count as arrived. A stalled bridge can hold a copy for longer than the
//! origin waits, so only this rule makes the count independent of timing.
//!
//! A target that stops cleanly sends a last response unasked, because its next incarnation counts from zero.
//!
//! A query can wait for hours in a slow lane. So a missing response proves a loss only if the target is unreachable.
//!
//! Loss reports never modify or delay a message. Each copy costs one addition at the origin and one at the target.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::count::Counter;
use crate::limits::{LOSS_REPORT_AGAIN_MS, LOSS_REPORT_GIVE_UP_MS, LOSS_REPORT_MS};
use crate::mesh::routes::BrokerIndex;
use crate::name::Class;
use crate::time::Time;

/// Classes without acknowledgements.
pub const CLASSES: [Class; 2] = [Class::Live, Class::Tele];

/// Interval between queries after [`LOSS_REPORT_GIVE_UP_MS`] without a response, in milliseconds. It is long because
/// the earlier queries are probably still in a lane.
const UNANSWERED_INTERVAL_MS: u64 = 30_000;

/// Copies for one target broker.
#[derive(Debug, Default)]
pub struct Sent {
    copies: u64,
    /// Incarnation of the target in its last response; zero before the first one.
    incarnation: u64,
    /// Copies that arrived at earlier incarnations of the target.
    arrived_earlier: u64,
    arrived: u64,
    lost: u64,
    /// Copies that were missing in the last response and do not count as lost yet.
    missing: u64,
    /// Number of copies that the last response covers.
    covered: u64,
    /// Time of the last query.
    queried_at: Time,
    /// Time of the first query since the last response.
    unanswered_since: Option<Time>,
}

impl Sent {
    /// Counts `copies` that are queued in a lane, ahead of the next query.
    pub const fn add(&mut self, copies: u64) {
        self.copies += copies;
    }

    /// Returns true if every copy is known to have arrived or to be lost.
    pub const fn is_settled(&self) -> bool {
        self.outstanding() == 0
    }

    /// Returns the number of copies that are neither known to have arrived nor lost.
    const fn outstanding(&self) -> u64 {
        self.copies.saturating_sub(self.arrived.saturating_add(self.lost))
    }

    /// Returns the numbers of all copies, of those known to have arrived, and of lost ones.
    pub const fn totals(&self) -> (u64, u64, u64) {
        (self.copies, self.arrived, self.lost)
    }

    /// Returns true if the next query is due. The interval is shorter while copies are missing.
    #[must_use]
    pub fn is_due(&self, now: Time) -> bool {
        let pause = if self.is_overdue(now) {
            UNANSWERED_INTERVAL_MS
        } else if self.missing > 0 {
            LOSS_REPORT_AGAIN_MS
        } else {
            LOSS_REPORT_MS
        };
        !self.is_settled() && now.0 >= self.queried_at.plus_millis(pause).0
    }

    fn is_overdue(&self, now: Time) -> bool {
        self.unanswered_since.is_some_and(|since| now >= since.plus_millis(LOSS_REPORT_GIVE_UP_MS))
    }

    /// Records a query, and returns the number of copies so far. Must be called under the lock of the lane in which the
    /// query is queued.
    pub fn record_query(&mut self, now: Time) -> u64 {
        self.queried_at = now;
        self.unanswered_since.get_or_insert(now);
        self.copies
    }

    /// Processes the response of the target in `incarnation`: `received` copies have arrived, of the `copies` that were
    /// sent before the query. Returns the number of newly lost copies, or `None` if the response is inconsistent.
    pub fn on_response(&mut self, incarnation: u64, copies: u64, received: u64) -> Option<u64> {
        if copies > self.copies || received > self.copies {
            return None;
        }
        if incarnation < self.incarnation {
            return Some(0);
        }
        if incarnation > self.incarnation {
            // The target counts from zero again.
            self.incarnation = incarnation;
            self.arrived_earlier = self.arrived;
        }
        self.arrived = self.arrived.max(self.arrived_earlier.saturating_add(received)).min(self.copies);
        // The response is unasked, or was overtaken by a newer one.
        if copies < self.covered {
            return Some(0);
        }
        self.covered = copies;
        self.unanswered_since = None;
        let missing = copies.saturating_sub(self.arrived.saturating_add(self.lost));
        // Copies on another path may still arrive: only those that are missing twice are lost.
        let lost = missing.min(self.missing);
        self.lost += lost;
        self.missing = missing - lost;
        Some(lost)
    }

    /// Returns the number of copies that count as lost because an unreachable target has not responded for too long.
    pub fn give_up(&mut self, now: Time) -> u64 {
        if !self.is_overdue(now) {
            return 0;
        }
        let lost = self.outstanding();
        self.lost += lost;
        self.missing = 0;
        self.unanswered_since = None;
        lost
    }
}

/// Copies that have arrived from one incarnation of a broker, in the order of [`CLASSES`].
pub type Received = [Counter; CLASSES.len()];

/// The same counters, shared by the readers of all lanes.
pub type Counts = Arc<Received>;

/// Loss reports of one tenant on one node.
#[derive(Debug, Default)]
pub struct LossReports {
    sent: [Mutex<BTreeMap<BrokerIndex, Sent>>; CLASSES.len()],
    /// Copies that have arrived from each broker, with its incarnation.
    received: Mutex<HashMap<BrokerIndex, (u64, Counts)>>,
    /// True while the caller sends queries for this tenant.
    active: AtomicBool,
}

/// Returns the index of a class in [`CLASSES`], or `None` for a class with acknowledgements.
fn class_index(class: Class) -> Option<usize> {
    CLASSES.iter().position(|known| *known == class)
}

impl LossReports {
    /// Counts `copies` that are queued for each of `targets`. Returns true if the tenant had no outstanding copies
    /// before. The caller must then start sending queries for the tenant.
    pub fn send(&self, class: Class, targets: impl Iterator<Item = BrokerIndex>, copies: u64) -> bool {
        let Some(sent) = class_index(class).and_then(|index| self.sent.get(index)) else { return false };
        let mut sent = sent.lock();
        for target in targets {
            sent.entry(target).or_default().add(copies);
        }
        !self.active.swap(true, Ordering::Relaxed)
    }

    /// Calls `visit` with the copies of one class by target. Returns `None` for a class with acknowledgements.
    pub fn with_sent<R>(&self, class: Class, visit: impl FnOnce(&mut BTreeMap<BrokerIndex, Sent>) -> R) -> Option<R> {
        class_index(class).and_then(|index| self.sent.get(index)).map(|sent| visit(&mut sent.lock()))
    }

    /// Returns true if no copy is outstanding. The next [`Self::send`] then returns true again.
    pub fn try_deactivate(&self) -> bool {
        // The flag is cleared before the check, so that a concurrently sent copy is not missed.
        self.active.store(false, Ordering::Relaxed);
        let is_settled = self.is_settled();
        self.active.store(!is_settled, Ordering::Relaxed);
        is_settled
    }

    /// Begins another incarnation of this broker, for which other brokers count from zero. Returns the numbers of
    /// copies of the last incarnation that are not known to have arrived, in the order of [`CLASSES`].
    #[must_use]
    pub fn begin_incarnation(&self) -> [u64; CLASSES.len()] {
        self.sent.each_ref().map(|sent| std::mem::take(&mut *sent.lock()).values().map(Sent::outstanding).sum())
    }

    /// Forgets counts that refer to a later incarnation of a broker than `incarnation`, because that later incarnation
    /// never existed.
    pub fn forget_later_incarnation(&self, broker: BrokerIndex, incarnation: u64) {
        for sent in &self.sent {
            if let Some(sent) = sent.lock().get_mut(&broker).filter(|sent| sent.incarnation > incarnation) {
                sent.incarnation = 0;
            }
        }
        let mut received = self.received.lock();
        if received.get(&broker).is_some_and(|(known, _)| *known > incarnation) {
            received.remove(&broker);
        }
    }

    /// Returns true if every copy is known to have arrived or to be lost.
    pub fn is_settled(&self) -> bool {
        self.sent.iter().all(|sent| sent.lock().values().all(Sent::is_settled))
    }

    /// Returns the counters for copies from one incarnation of a broker. A later incarnation starts at zero; copies of
    /// an earlier one are not counted.
    #[must_use]
    pub fn counts_of(&self, origin: BrokerIndex, incarnation: u64) -> Counts {
        let mut received = self.received.lock();
        match received.get(&origin) {
            Some((known, _)) if *known > incarnation => Arc::default(),
            Some((known, counts)) if *known == incarnation => Arc::clone(counts),
            _ => {
                let counts = Counts::default();
                received.insert(origin, (incarnation, Arc::clone(&counts)));
                counts
            }
        }
    }

    /// Returns the brokers from which copies have arrived, each with its incarnation, in their order.
    #[must_use]
    pub fn origins(&self) -> BTreeMap<BrokerIndex, u64> {
        self.received.lock().iter().map(|(origin, (incarnation, _))| (*origin, *incarnation)).collect()
    }

    /// Returns the number of copies of a class that have arrived from one incarnation of a broker.
    #[must_use]
    pub fn received(&self, class: Class, origin: BrokerIndex, incarnation: u64) -> u64 {
        let received = self.received.lock();
        match received.get(&origin) {
            Some((known, counts)) if *known == incarnation => {
                class_index(class).and_then(|index| counts.get(index)).map_or(0, Counter::value)
            }
            _ => 0,
        }
    }
}

/// Counts an arrived copy, if its class is not acknowledged.
pub fn count_arrival(counts: &Received, class: Class) {
    if let Some(count) = class_index(class).and_then(|index| counts.get(index)) {
        count.add(1);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LATER: Time = Time(1);

    fn sent(copies: u64) -> Sent {
        Sent { copies, ..Sent::default() }
    }

    #[test]
    fn only_copies_missing_twice_are_lost() {
        let mut sent = sent(10);
        assert!(sent.is_due(Time::from_millis(LOSS_REPORT_MS)) && !sent.is_due(LATER));
        assert_eq!(sent.record_query(Time(7)), 10);
        assert_eq!(sent.on_response(1, 10, 8), Some(0), "they may be on another way");
        assert!(sent.is_due(Time(7).plus_millis(LOSS_REPORT_AGAIN_MS)));
        assert_eq!(sent.on_response(1, 10, 9), Some(1), "one came late, one is lost");
        assert!(sent.is_settled() && !sent.is_due(Time::from_millis(LOSS_REPORT_MS * 9)));
        sent.add(5);
        assert_eq!((sent.on_response(1, 15, 14), sent.is_settled()), (Some(0), true), "the lost one is counted once");
    }

    #[test]
    fn a_new_incarnation_of_the_target_counts_from_zero() {
        let mut sent = sent(10);
        assert_eq!(sent.on_response(1, 10, 10), Some(0));
        sent.add(10);
        assert_eq!(sent.on_response(2, 20, 4), Some(0));
        assert_eq!(sent.on_response(1, 20, 10), Some(0), "an answer of the dead");
        assert_eq!(sent.on_response(2, 20, 4), Some(6));
        assert!(sent.is_settled());
    }

    #[test]
    fn the_last_response_of_a_stopping_target_settles_what_it_has_received() {
        let mut sent = sent(10);
        assert_eq!(sent.on_response(1, 10, 10), Some(0));
        sent.add(10);
        assert_eq!(sent.on_response(1, 0, 19), Some(0));
        assert_eq!([sent.on_response(2, 20, 0), sent.on_response(2, 20, 0)], [Some(0), Some(1)]);
    }

    #[test]
    fn answers_that_cannot_be_change_nothing_and_silence_has_an_end() {
        let mut sent = sent(3);
        sent.record_query(Time(5));
        assert_eq!((sent.on_response(1, 4, 0), sent.on_response(1, 3, 4)), (None, None));
        assert_eq!(sent.give_up(Time(5).plus_millis(LOSS_REPORT_GIVE_UP_MS - 1)), 0);
        assert_eq!(sent.give_up(Time(5).plus_millis(LOSS_REPORT_GIVE_UP_MS)), 3);
        assert_eq!((sent.give_up(Time(u64::MAX)), sent.is_settled()), (0, true));
        assert_eq!(
            sent.on_response(1, 3, 3),
            Some(0),
            "they came after all: nothing is taken back, nothing counted twice"
        );
        sent.add(1);
        assert_eq!(sent.on_response(1, 4, 4), Some(0));
    }

    #[test]
    fn a_tenant_is_looked_after_while_anything_is_open() {
        let loss_reports = LossReports::default();
        let target = || std::iter::once(BrokerIndex(3));
        assert!(!loss_reports.send(Class::Ctrl, target(), 1), "these are acknowledged");
        assert!(loss_reports.send(Class::Live, target(), 2) && !loss_reports.send(Class::Tele, target(), 1));
        assert!(!loss_reports.try_deactivate());
        let answer = |class, copies| {
            loss_reports.with_sent(class, |sent| {
                sent.get_mut(&BrokerIndex(3)).and_then(|sent| sent.on_response(1, copies, copies))
            })
        };
        assert_eq!((answer(Class::Live, 2), answer(Class::Tele, 1)), (Some(Some(0)), Some(Some(0))));
        assert!(loss_reports.try_deactivate() && loss_reports.is_settled());
        assert!(loss_reports.send(Class::Live, target(), 1), "again");
    }

    #[test]
    fn open_copies_are_lost_when_another_incarnation_begins() {
        let loss_reports = LossReports::default();
        let _ = loss_reports.send(Class::Live, [BrokerIndex(3), BrokerIndex(4)].into_iter(), 2);
        let arrived =
            |sent: &mut BTreeMap<_, Sent>| sent.get_mut(&BrokerIndex(3)).and_then(|sent| sent.on_response(1, 2, 2));
        assert_eq!(loss_reports.with_sent(Class::Live, arrived).flatten(), Some(0));
        assert_eq!((loss_reports.begin_incarnation(), loss_reports.begin_incarnation()), ([2, 0], [0, 0]));
        assert!(loss_reports.is_settled());
    }

    #[test]
    fn arrivals_are_counted_by_incarnation() {
        let loss_reports = LossReports::default();
        let origin = BrokerIndex(1);
        let old = loss_reports.counts_of(origin, 1);
        let new = loss_reports.counts_of(origin, 2);
        for (counts, class) in [(&old, Class::Live), (&new, Class::Live), (&new, Class::Tele), (&new, Class::Bulk)] {
            count_arrival(counts, class);
        }
        assert_eq!(
            (loss_reports.received(Class::Live, origin, 1), loss_reports.received(Class::Live, origin, 2)),
            (0, 1)
        );
        assert_eq!(loss_reports.received(Class::Tele, origin, 2), 1);
        count_arrival(&loss_reports.counts_of(origin, 1), Class::Live);
        assert_eq!(loss_reports.received(Class::Live, origin, 2), 1, "a straggler of the earlier incarnation");
    }

    proptest! {
            /// Copies go in batches. Some are lost, and some batches take a slower path. In the end every copy has
            /// arrived or is counted as lost, once.
            #[test]
            fn every_copy_is_accounted_for_once(steps in proptest::collection::vec((0u64..20, 0u64..20, any::<bool>()), 1..40)) {
                let mut sent = Sent::default();
    let mut received = 0;
    let mut late = 0;
    let mut counted = 0;
    let mut truly = 0;
                let ask = |sent: &mut Sent, received| {
                    let copies = sent.record_query(LATER);
                    sent.on_response(1, copies, received).unwrap()
                };
                for (copies, lost, slow) in steps {
                    let lost = lost.min(copies);
                    sent.add(copies);
                    truly += lost;
                    let slower = if slow && late == 0 { copies - lost } else { 0 };
                    received += late + copies - lost - slower;
                    late = slower;
                    counted += ask(&mut sent, received);
                }
                received += late;
                counted += ask(&mut sent, received) + ask(&mut sent, received);
                prop_assert!(sent.is_settled());
                prop_assert_eq!((received + truly, counted), (sent.copies, truly));
            }
        }
}
