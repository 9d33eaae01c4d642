//! Edges: configured connections to other brokers, each with the tenants that it may carry.
//!
//! An edge carries the tenants that are in this side's configuration, in the peer's configuration and in the bundle.
//! The sender checks this set before it queues a message, and the receiver before it routes one. Each side has its own
//! copy. The copies differ for a moment when the bundle changes on a live bridge. Meanwhile a side accepts the tenants
//! that both ends allow, and sends only those that the peer is known to accept.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};

use arc_swap::ArcSwap;

use super::cost::StatedCost;
use crate::count::{Counter, Drop};
use crate::guard::{Guard, off};
use crate::keys::TenantKey;
use crate::limits::NARROWING_MS_MAX;
use crate::name::{Class, Label, NodeId};
use crate::time::Time;

/// Timing of a bridge: how much traffic it spends on finding faults early.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pace {
    /// Routes leave a lost bridge after a second.
    #[default]
    Fast,
    /// An edge without a detour, or on a thin line. Messages leave as soon as on a fast one, but idle exchanges are
    /// rarer.
    Calm,
    /// The link is paid by the byte.
    Metered,
}

/// Set of tenants of this node, as a bit set. It does not distinguish the two keys of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TenantSet(Vec<u64>);

/// Number of tenants in one word of a [`TenantSet`].
const WORD_BITS: u32 = u64::BITS;

impl TenantSet {
    /// Adds a tenant.
    pub fn insert(&mut self, key: TenantKey) {
        let (word, bit) = Self::word_and_bit(key);
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        if let Some(slot) = self.0.get_mut(word) {
            *slot |= bit;
        }
    }

    /// Returns true if the tenant is in the set.
    #[must_use]
    pub fn contains(&self, key: TenantKey) -> bool {
        let (word, bit) = Self::word_and_bit(key);
        self.0.get(word).is_some_and(|slot| slot & bit != 0)
    }

    /// Returns the tenants, in the order of their numbers.
    pub fn iter(&self) -> impl Iterator<Item = TenantKey> + '_ {
        self.0.iter().zip(0u32..).flat_map(|(slot, word)| {
            (0..WORD_BITS)
                .filter(move |bit| slot & (1u64 << bit) != 0)
                .map(move |bit| TenantKey(word * WORD_BITS + bit))
        })
    }

    /// Returns the number of tenants in the set.
    pub fn len(&self) -> usize {
        self.0.iter().map(|slot| slot.count_ones() as usize).sum()
    }

    /// Returns true if the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|slot| *slot == 0)
    }

    /// Returns the tenants that are in this set and not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        let others = other.0.iter().copied().chain(std::iter::repeat(0));
        Self(self.0.iter().zip(others).map(|(mine, other)| mine & !other).collect())
    }

    /// Returns the tenants that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(mine, other)| mine & other).collect())
    }

    fn word_and_bit(key: TenantKey) -> (usize, u64) {
        let key = key.own();
        ((key.0 / WORD_BITS) as usize, 1u64 << (key.0 % WORD_BITS))
    }
}

impl FromIterator<TenantKey> for TenantSet {
    fn from_iter<I: IntoIterator<Item = TenantKey>>(keys: I) -> Self {
        let mut set = Self::default();
        for key in keys {
            set.insert(key);
        }
        set
    }
}

/// Node-local number of an edge. It is never sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EdgeKey(pub u32);

/// State of one edge for routing: the broker at its other end, and the tenants that it carries now.
#[derive(Debug)]
pub struct Edge {
    key: EdgeKey,
    name: Label,
    peer: NodeId,
    stated_cost: ArcSwap<StatedCost>,
    /// True if each tenant has a connection of its own.
    dedicated: AtomicBool,
    /// A [`Pace`].
    pace: AtomicU8,
    /// Tenants whose messages may be sent. Empty while the edge is down.
    effective: ArcSwap<TenantSet>,
    /// Tenants whose messages are accepted from the peer. Empty while the edge is down.
    accepted: ArcSwap<TenantSet>,
    /// Number of changes of the two sets. It is incremented after the sets are stored.
    version: AtomicU64,
    /// End of the time in which the two ends may have different bundles, by the clock of this node.
    grace_until: AtomicU64,
    /// Largest payload that both ends accept, in bytes.
    max_payload_bytes: AtomicU32,
    up: AtomicBool,
    retired: AtomicBool,
    /// Number of bridges that have ended.
    ended_bridges: AtomicU64,
    /// Number of slices and lanes that were skipped on receipt, because the edge may not carry their tenants.
    pub refused: Counter,
}

impl Edge {
    /// Returns an edge that is down and carries no tenants.
    #[must_use]
    pub fn new(key: EdgeKey, name: Label, peer: NodeId) -> Self {
        Self {
            key,
            name,
            peer,
            stated_cost: ArcSwap::default(),
            dedicated: AtomicBool::new(false),
            pace: AtomicU8::new(Pace::Fast as u8),
            effective: ArcSwap::from_pointee(TenantSet::default()),
            accepted: ArcSwap::from_pointee(TenantSet::default()),
            version: AtomicU64::new(0),
            grace_until: AtomicU64::new(0),
            max_payload_bytes: AtomicU32::new(u32::MAX),
            up: AtomicBool::new(false),
            retired: AtomicBool::new(false),
            ended_bridges: AtomicU64::new(0),
            refused: Counter::default(),
        }
    }

    /// The node-local number.
    pub const fn key(&self) -> EdgeKey {
        self.key
    }

    /// The edge's name.
    pub const fn name(&self) -> &Label {
        &self.name
    }

    /// The broker at the other end.
    pub const fn peer(&self) -> &NodeId {
        &self.peer
    }

    /// Returns the stated additions to the measured cost.
    pub fn stated_cost(&self) -> StatedCost {
        **self.stated_cost.load()
    }

    /// Sets the stated additions to the measured cost. The control half reads them when it takes the edge.
    pub fn set_stated_cost(&self, stated: StatedCost) {
        self.stated_cost.store(Arc::new(stated));
    }

    /// Returns true if this side's configuration gives each tenant its own connection. After a change, the bridge is
    /// closed and opened again.
    pub fn is_dedicated(&self) -> bool {
        self.dedicated.load(Ordering::Acquire)
    }

    /// Sets the result of [`Self::is_dedicated`].
    pub fn set_dedicated(&self, dedicated: bool) {
        self.dedicated.store(dedicated, Ordering::Release);
    }

    /// Returns the timing on which both ends of the present or last bridge have agreed.
    pub fn pace(&self) -> Pace {
        let stored = self.pace.load(Ordering::Acquire);
        [Pace::Calm, Pace::Metered].into_iter().find(|pace| *pace as u8 == stored).unwrap_or_default()
    }

    /// Returns true if the agreed timing is that of a metered edge.
    pub fn is_metered(&self) -> bool {
        self.pace() == Pace::Metered
    }

    /// Sets the result of [`Self::pace`]. This happens before a new bridge is up at either end.
    pub fn set_pace(&self, pace: Pace) {
        self.pace.store(pace as u8, Ordering::Release);
    }

    /// Returns the largest payload that both ends accept, in bytes.
    pub fn max_payload_bytes(&self) -> usize {
        usize::try_from(self.max_payload_bytes.load(Ordering::Relaxed)).unwrap_or(usize::MAX)
    }

    /// Sets the largest payload that both ends accept, in bytes. This happens before a new bridge carries messages.
    pub fn set_max_payload_bytes(&self, bytes: u32) {
        self.max_payload_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns true if a bridge is up.
    pub fn is_up(&self) -> bool {
        self.up.load(Ordering::Acquire)
    }

    /// Returns the number of bridges that have ended. Messages that an ended bridge had not delivered are lost.
    pub fn ended_bridges(&self) -> u64 {
        self.ended_bridges.load(Ordering::Acquire)
    }

    /// Returns the tenants that may be sent now. The set is empty while the edge is down.
    pub fn effective(&self) -> Arc<TenantSet> {
        self.effective.load_full()
    }

    /// Returns the number of lanes that the peer can need: for each accepted tenant and class, one for the tenant's own
    /// messages and one for granted messages.
    pub fn lanes_needed(&self) -> usize {
        2 * Class::ALL.len() * self.accepted().len()
    }

    /// Returns true if messages of the tenant may be sent. The sender checks this before it queues a message.
    #[must_use]
    pub fn may_send(&self, tenant: TenantKey) -> bool {
        self.effective.load().contains(tenant) || (self.is_up() && off(Guard::EdgeSender))
    }

    /// Returns the reason why [`Self::may_send`] refuses a message; `down` if the edge is down.
    #[must_use]
    pub fn drop_reason(&self, down: Drop) -> Drop {
        if self.is_up() { Drop::EdgeTenant } else { down }
    }

    /// Returns true if messages of the tenant are accepted. The receiver checks this before it routes a message.
    #[must_use]
    pub fn may_receive(&self, tenant: TenantKey) -> bool {
        self.accepted.load().contains(tenant) || (self.is_up() && off(Guard::EdgeReceiver))
    }

    /// Returns the tenants that are accepted from the peer now. The set is empty while the edge is down.
    pub fn accepted(&self) -> Arc<TenantSet> {
        self.accepted.load_full()
    }

    /// Returns true if the two ends may have different bundles. Frames of refused tenants are then skipped and counted,
    /// but are no protocol error.
    #[must_use]
    pub fn is_in_grace_period(&self, now: Time) -> bool {
        now.0 < self.grace_until.load(Ordering::Relaxed)
    }

    /// Begins a time of [`NARROWING_MS_MAX`] in which the two ends may have different bundles.
    pub fn begin_grace_period(&self, now: Time) {
        self.grace_until.fetch_max(now.plus_millis(NARROWING_MS_MAX).0, Ordering::Relaxed);
    }

    /// Returns true if the edge was removed from this node. Its number is not used again.
    pub fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Acquire)
    }

    /// Removes the edge from this node, or adds it again.
    pub fn set_retired(&self, retired: bool) {
        self.retired.store(retired, Ordering::Release);
    }

    /// Returns the version of the sets of tenants. Earlier results of [`Self::may_send`] and [`Self::may_receive`] are
    /// valid while it stays the same. A change stores the sets first, then the version.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Sets the tenants that the edge carries. Only the control half calls this.
    pub(crate) fn set_effective(&self, set: TenantSet, up: bool) {
        if !up {
            // The flag is cleared before the sets are emptied, so that a refused sender finds the edge down.
            self.up.store(false, Ordering::Release);
            self.ended_bridges.fetch_add(1, Ordering::AcqRel);
        }
        self.accepted.store(Arc::new(set.clone()));
        self.effective.store(Arc::new(set));
        self.grace_until.store(0, Ordering::Relaxed);
        self.up.store(up, Ordering::Release);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Changes the tenants that a live bridge carries. Only the control half calls this. Messages of removed tenants
    /// may still arrive.
    pub(crate) fn change(&self, sends: TenantSet, accepts: TenantSet, now: Time) {
        // This must come before the sets shrink, so that the peer is not blamed for messages in flight.
        self.begin_grace_period(now);
        self.effective.store(Arc::new(sends));
        self.accepted.store(Arc::new(accepts));
        self.version.fetch_add(1, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{label, node};

    #[test]
    fn sets_contain_their_members() {
        let set: TenantSet = [3, 64, 200].into_iter().map(TenantKey).collect();
        assert_eq!(set.iter().map(|k| k.0).collect::<Vec<_>>(), [3, 64, 200]);
        assert_eq!(set.len(), 3);
        assert!(!set.contains(TenantKey(4)) && !set.contains(TenantKey(9999)));
        assert!(TenantSet::default().is_empty());
    }

    #[test]
    fn sets_of_different_lengths_are_compared() {
        let small = TenantSet::from_iter([TenantKey(1)]);
        let large = TenantSet::from_iter([1, 900].map(TenantKey));
        assert_eq!(large.difference(&small).iter().collect::<Vec<_>>(), [TenantKey(900)]);
        assert!(small.difference(&large).is_empty());
        assert_eq!(large.intersection(&small).iter().collect::<Vec<_>>(), [TenantKey(1)]);
    }

    #[test]
    fn removed_tenants_are_refused_at_once_and_excused_for_a_while() {
        let edge = Edge::new(EdgeKey(0), label("e"), node("r/a"));
        let one = TenantKey(1);
        let two = TenantKey(2);
        let version = edge.version();
        edge.set_effective(TenantSet::from_iter([one, two]), true);
        assert_ne!(edge.version(), version);
        assert!(!edge.is_in_grace_period(Time(0)));
        edge.change(TenantSet::from_iter([one]), TenantSet::from_iter([one]), Time(0));
        assert!(edge.may_send(one) && !edge.may_send(two) && !edge.may_receive(two));
        assert!(edge.is_in_grace_period(Time::from_millis(NARROWING_MS_MAX - 1)));
        assert!(!edge.is_in_grace_period(Time::from_millis(NARROWING_MS_MAX)), "then it is a lie");
        edge.change(TenantSet::default(), TenantSet::default(), Time(0));
        edge.set_effective(TenantSet::default(), false);
        assert!(!edge.is_in_grace_period(Time(0)), "a bridge that has ended excuses nothing");
    }

    #[test]
    fn a_new_edge_carries_no_tenant() {
        let edge = Edge::new(EdgeKey(0), label("e"), node("r/a"));
        assert!(!edge.may_send(TenantKey(0)) && !edge.may_receive(TenantKey(0)));
    }
}
