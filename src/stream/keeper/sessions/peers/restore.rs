//! Reconciles retained MQTT messages between a tenant's main store (the *home*) and a further one (a *site*), after either was
//! restored from a backup.
//!
//! A store knows that it was restored when its peer confirms entries that it has no record of sending. A store that only receives
//! values can know it, too, because it answers each batch that has one with an entry of its own.
//!
//! A site sends a restored home the values that it has lost. The home takes each unless it has a newer one. Whichever end was
//! restored, the site then asks for all values of its filters.

use glocal_core::name::RawFilter;

use super::super::entry::{Item, Want};
use super::super::table::Value;
use super::super::{Number, Sessions};
use crate::keeper::Keeper;

impl Sessions {
    /// Compares the position of a peer's first request after a start with the rows.
    pub(super) fn check_restored(&mut self, keeper: &mut Keeper, number: Number, position: u64) {
        if self.queues.get(number).is_none_or(|queue| queue.next_at_start == 0) {
            return;
        }
        let queue = self.queues.change(&mut keeper.cache, number);
        if position <= std::mem::take(&mut queue.next_at_start) {
            return;
        }
        if keeper.site().is_some() {
            self.distrust_values(keeper);
            self.ask_for_values(keeper, number);
        } else {
            let lost_ms = keeper.clock.ns.saturating_sub(queue.heard_ns) / 1_000_000;
            self.append_item(keeper, number, Item::Restored(lost_ms));
        }
    }

    /// At a site, begins to return the values of the last `lost_ms` to the home.
    pub(super) fn return_values(&mut self, keeper: &mut Keeper, number: Number, lost_ms: u64) {
        self.distrust_values(keeper);
        let since_ns = keeper.clock.ns.saturating_sub(lost_ms.saturating_mul(1_000_000));
        self.peers.entry(number).and_modify(|peer| peer.returns_since_ns = since_ns);
        self.begin_scan(keeper, number, 0, &Vec::from_iter(RawFilter::parse(b">").ok()));
    }

    /// Returns true if a scan sends a value of the table to a peer. A site leaves out those that the home has, or is about to get.
    pub(in crate::keeper::sessions) fn is_lacking_at(&self, keeper: &Keeper, number: Number, value: &Value) -> bool {
        let Some(peer) = self.peers.get(&number).filter(|_| keeper.site().is_some()) else { return true };
        value.ns >= peer.returns_since_ns && peer.last_values.seq_of(&value.name).is_none()
    }

    /// Notes that the site must get the values of all its filters again, also if it stops before it has asked.
    fn distrust_values(&mut self, keeper: &mut Keeper) {
        keeper.cache.visit(self.filters.all.len());
        let own = self.filters.all.iter().filter(|(_, holders)| holders.own.want != Want::Nothing);
        for filter in own.map(|(filter, _)| filter.clone()).collect::<Vec<_>>() {
            self.change_filter(keeper, &filter, |holders| holders.own.is_synced = false);
        }
    }
}
