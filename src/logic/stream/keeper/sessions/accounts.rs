//! Memory accounting for the MQTT session store: admits new allocations against the ledger, and rebuilds the accounts
//! from the sessions.

use glocal_core::outcome::StoreResource;

use super::clients::PACKET_ID_BYTES;
use super::entry::Item;
use super::filters::{Demand, OwnDemand, WANT_BYTES, filter_bytes};
use super::subscriptions::bytes_of;
use super::unused::UnusedFilter;
use super::{Number, Sessions};
use crate::keeper::bounds::ledger::{AccountId, Ledger, Resource};
use crate::keeper::{Keeper, Progress};
use crate::limits::{MQTT_STEP_ITEMS_MAX, MQTT_STORED_FILTER_BYTES};

/// Maximum number of unused filters that one admission evicts. This frees enough memory for the largest request, and
/// maintenance evicts the rest.
const EVICTIONS_MAX: usize = 4 * MQTT_STEP_ITEMS_MAX;
/// The margin of [`Sessions::has_ample_memory`] is at most the memory limit divided by this number.
const AMPLE_MARGIN_DIVISOR: u64 = 8;
/// Upper limit of that margin, in bytes.
const AMPLE_MARGIN_BYTES_MAX: u64 = 64 * 1024;

/// Returns the client identity in a session key: `<region>/<agent>`, or the uid of a certificate without these parts.
pub(super) fn name_in_key(key: &str) -> &str {
    let owner = key.split_once(' ').map_or(key, |(owner, _client_id)| owner);
    owner.split_once('/').map_or(owner, |(_tenant, name)| name)
}

impl Keeper {
    /// Returns the memory use up to which optional data is admitted: three quarters of the limit.
    fn optional_bytes_max(&self) -> u64 {
        self.memory_bytes_max / 4 * 3
    }

    /// Returns true if the session store has no memory left for optional data.
    pub(super) fn is_short_of_memory(&self) -> bool {
        self.ledger.total(Resource::Memory) > self.optional_bytes_max()
    }

    /// Returns true if an account may allocate `bytes` for optional data.
    pub(super) fn has_spare_memory(&self, account: AccountId, bytes: u64) -> bool {
        self.ledger.admits(account, Resource::Memory, bytes, self.optional_bytes_max())
    }

    /// Returns true if an account may allocate `bytes` more.
    pub(super) fn has_memory_for(&self, account: AccountId, bytes: u64) -> bool {
        self.ledger.admits(account, Resource::Memory, bytes, self.memory_bytes_max)
    }
}

impl Sessions {
    /// Runs one step of the clean-up that must precede a request for memory, so that obsolete filters do not cause a
    /// refusal.
    ///
    /// The subscriptions of ended sessions are removed first. Each peer therefore learns of their removal before it
    /// must admit a new filter.
    pub(super) fn reclaim_memory(&mut self, keeper: &mut Keeper) -> Progress {
        if let Some(number) = self.maintenance.dismantling.pop_first() {
            self.dismantle_client(keeper, number);
            return Progress::More;
        }
        // After the limit was lowered, more filters may need to be evicted than one call of `admit` evicts.
        if keeper.ledger.total(Resource::Memory) <= keeper.memory_bytes_max {
            return Progress::Done(());
        }
        let Some(unused) = self.filters.unused.first_of_largest().cloned() else { return Progress::Done(()) };
        self.evict_unused(keeper, unused);
        Progress::More
    }

    /// Returns true if an account may allocate `bytes`, and evicts unused filters for that if needed. Counts a refusal.
    pub(super) fn admit(&mut self, keeper: &mut Keeper, account: AccountId, bytes: u64) -> bool {
        for _ in 0..EVICTIONS_MAX {
            if keeper.has_memory_for(account, bytes) {
                return true;
            }
            let Some(first) = self.eviction_candidate(keeper, account).cloned() else { break };
            self.evict_unused(keeper, first);
        }
        let is_within_share = keeper.is_within_share(account, Resource::Memory, bytes, keeper.memory_bytes_max);
        keeper.refuse_account(account, StoreResource::SessionMemory, is_within_share);
        false
    }

    /// Returns the unused filter to evict for an account: one of its own, or else one of the largest payer. A payer
    /// within its fair share keeps its filters until memory is short.
    fn eviction_candidate(&self, keeper: &Keeper, account: AccountId) -> Option<&UnusedFilter> {
        let unused = &self.filters.unused;
        if let Some(filter) = unused.first_of(account) {
            return Some(filter);
        }
        let payer = unused.largest_payer()?;
        if keeper.is_short_of_memory() || !keeper.is_within_share(payer, Resource::Memory, 0, keeper.memory_bytes_max) {
            return unused.first_of(payer);
        }
        None
    }

    /// Returns true if an account could double the memory that it uses, so that it will not be refused again at once.
    pub(super) fn has_ample_memory(&self, keeper: &Keeper, account: AccountId) -> bool {
        let unused_bytes = self.filters.unused.count_of(account) as u64 * MQTT_STORED_FILTER_BYTES;
        let used_bytes = keeper.ledger.held(account, Resource::Memory).saturating_sub(unused_bytes);
        // The unused filters of other accounts leave a quarter free, and this account's unused filters can be evicted.
        let margin_bytes = (keeper.memory_bytes_max / AMPLE_MARGIN_DIVISOR).min(AMPLE_MARGIN_BYTES_MAX);
        let more_bytes = (used_bytes + margin_bytes).saturating_sub(unused_bytes);
        more_bytes == 0 || keeper.has_memory_for(account, more_bytes)
    }

    /// Stops following the retained messages of a filter, here or at a site.
    pub(super) fn evict_unused(&mut self, keeper: &mut Keeper, UnusedFilter { peer, filter, .. }: UnusedFilter) {
        let Some(site) = peer else {
            return self.change_filter(keeper, &filter, |holders| holders.own = OwnDemand::default());
        };
        self.set_want(keeper, &filter, Demand { peer: site, ..Demand::default() });
        self.append_item(keeper, site, Item::Unfollowed(filter));
    }

    /// Returns the account of a session. A session that ended before the last restart has [`AccountId::NOBODY`].
    pub(super) fn account_of(&self, number: Number) -> AccountId {
        if let Some(client) = self.clients.get(&number) {
            return client.account;
        }
        match self.peers.get(&number) {
            Some(peer) => peer.account,
            None => AccountId::NOBODY,
        }
    }

    /// Rebuilds the accounts from the rows that were loaded at the start.
    pub(super) fn open_accounts(&mut self, keeper: &mut Keeper) {
        for number in self.queues.all().map(|(number, _)| number).collect::<Vec<_>>() {
            let account = self.account_of(number);
            if let Some(queue) = self.queues.get_mut(number) {
                queue.account = account;
            }
        }
        self.charge_all(&mut keeper.ledger);
        keeper.writers.has_sessions = true;
    }

    /// Charges everything that the sessions hold to a ledger that does not include it yet.
    pub(super) fn charge_all(&self, ledger: &mut Ledger) {
        for client in self.clients.values() {
            let subscription_bytes: u64 = client.subscriptions.values().map(|sub| bytes_of(sub)).sum();
            let id_bytes = client.packet_ids.len() as u64 * PACKET_ID_BYTES;
            ledger.charge(client.account, Resource::Memory, client.bytes() + subscription_bytes + id_bytes);
        }
        for (filter, holders) in &self.filters.all {
            ledger.charge(holders.payer(), Resource::Memory, filter_bytes(filter));
            holders.peers.iter().for_each(|demand| ledger.charge(demand.payer, Resource::Memory, WANT_BYTES));
        }
        self.debts.charge_all(ledger);
        for peer in self.peers.values() {
            peer.last_values.all().for_each(|(_, value)| value.charge(ledger));
        }
        for (_, queue) in self.queues.all() {
            ledger.charge(queue.account, Resource::Queued, queue.size.bytes);
            ledger.charge(queue.account, Resource::InFlight, queue.in_flight_bytes);
            ledger.charge(queue.account, Resource::Memory, queue.memory_bytes());
        }
    }
}
