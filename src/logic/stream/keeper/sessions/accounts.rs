//! Connects the store of MQTT sessions to the ledger: it asks for memory, and derives the accounts from the sessions.

use glocal_core::outcome::StoreResource;

use super::clients::PACKET_ID_BYTES;
use super::entry::Item;
use super::filters::{Demand, OwnDemand, WANT_BYTES, filter_bytes};
use super::subscriptions::bytes_of;
use super::unused::UnusedFilter;
use super::{Number, Sessions};
use crate::keeper::bounds::ledger::{AccountId, Ledger, Resource};
use crate::keeper::{Keeper, Progress};
use crate::limits::{MQTT_PAGE_BYTES, MQTT_STEP_ITEMS_MAX, MQTT_STORED_FILTER_BYTES};

/// Returns the name in the key of a session: `<region>/<agent>`, or the uid of a certificate without these.
pub(super) fn name_in_key(key: &str) -> &str {
    let owner = key.split_once(' ').map_or(key, |(owner, _client_id)| owner);
    owner.split_once('/').map_or(owner, |(_tenant, name)| name)
}

impl Keeper {
    /// Returns true if the session store has used up three quarters of its memory.
    pub(super) fn is_short_of_memory(&self) -> bool {
        self.ledger.total(Resource::Memory) > self.memory_bytes_max / 4 * 3
    }

    /// Returns true if an account may have memory for something that the store can do without. Such things leave a
    /// quarter free.
    pub(super) fn has_spare_memory(&self, account: AccountId, bytes: u64) -> bool {
        self.ledger.admits(account, Resource::Memory, bytes, self.memory_bytes_max / 4 * 3)
    }

    /// Returns true if an account may have more memory.
    pub(super) fn has_memory_for(&self, account: AccountId, bytes: u64) -> bool {
        self.ledger.admits(account, Resource::Memory, bytes, self.memory_bytes_max)
    }
}

impl Sessions {
    /// Makes one step of the work that must precede a request for memory, so that filters of the past do not refuse it.
    ///
    /// The subscriptions of ended sessions go first. So each peer, too, learns of their end before it must admit a new
    /// filter.
    pub(super) fn make_way(&mut self, keeper: &mut Keeper) -> Progress {
        if let Some(number) = self.maintenance.dismantling.pop_first() {
            self.dismantle_client(keeper, number);
            return Progress::More;
        }
        // A limit that has fallen can need more filters than one admission ends.
        let is_over = keeper.ledger.total(Resource::Memory) > keeper.memory_bytes_max;
        let Some(unused) = self.filters.unused.first_of_largest().filter(|_| is_over).cloned() else {
            return Progress::Done(());
        };
        self.end_unused(keeper, unused);
        Progress::More
    }

    /// Returns true if an account may have more memory. Unused filters make room for it. A refusal is counted.
    pub(super) fn admit(&mut self, keeper: &mut Keeper, account: AccountId, bytes: u64) -> bool {
        // So many filters make room for the largest request. Maintenance ends the others.
        for _ in 0..4 * MQTT_STEP_ITEMS_MAX {
            if keeper.has_memory_for(account, bytes) {
                return true;
            }
            let Some(first) = self.unused_to_end(keeper, account).cloned() else { break };
            self.end_unused(keeper, first);
        }
        let is_within_share = keeper.is_within_share(account, Resource::Memory, bytes, keeper.memory_bytes_max);
        keeper.refuse_account(account, StoreResource::SessionMemory, is_within_share);
        false
    }

    /// Returns the unused filter that gives way to an account. A name within its share keeps its own until memory is
    /// short.
    fn unused_to_end(&self, keeper: &Keeper, account: AccountId) -> Option<&UnusedFilter> {
        let unused = &self.filters.unused;
        let may_lose = |payer: &AccountId| {
            keeper.is_short_of_memory() || !keeper.is_within_share(*payer, Resource::Memory, 0, keeper.memory_bytes_max)
        };
        unused.first_of(account).or_else(|| unused.first_of(unused.largest_payer().filter(may_lose)?))
    }

    /// Returns true if a name could double the memory that it uses, so that it will not be refused again at once.
    pub(super) fn has_ample_memory(&self, keeper: &Keeper, account: AccountId) -> bool {
        let unused_bytes = self.filters.unused.count_of(account) as u64 * MQTT_STORED_FILTER_BYTES;
        let used_bytes = keeper.ledger.held(account, Resource::Memory).saturating_sub(unused_bytes);
        // The unused filters of other names leave a quarter free, and its own give way to the new ones.
        let margin_bytes = (keeper.memory_bytes_max / 8).min(MQTT_PAGE_BYTES as u64);
        let more_bytes = (used_bytes + margin_bytes).saturating_sub(unused_bytes);
        more_bytes == 0 || keeper.has_memory_for(account, more_bytes)
    }

    /// Stops following the retained messages of a filter, here or at a site.
    pub(super) fn end_unused(&mut self, keeper: &mut Keeper, UnusedFilter { peer, filter, .. }: UnusedFilter) {
        let Some(site) = peer else {
            return self.change_filter(keeper, &filter, |holders| holders.own = OwnDemand::default());
        };
        self.set_want(keeper, &filter, Demand { peer: site, ..Demand::default() });
        self.append_item(keeper, site, Item::Unfollowed(filter));
    }

    /// Returns the account of a session. That of one which has ended before the start is nobody.
    pub(super) fn account_of(&self, number: Number) -> AccountId {
        let of_peer = || self.peers.get(&number).map(|peer| peer.account);
        self.clients.get(&number).map(|client| client.account).or_else(of_peer).unwrap_or(AccountId::NOBODY)
    }

    /// Derives the accounts from the rows that the start has read.
    pub(super) fn open_accounts(&mut self, keeper: &mut Keeper) {
        for number in self.queues.all().map(|(number, _)| number).collect::<Vec<_>>() {
            let account = self.account_of(number);
            self.queues.get_mut(number).into_iter().for_each(|queue| queue.account = account);
        }
        self.charge_all(&mut keeper.ledger);
        keeper.writers.sessions = Some(self.terms);
    }

    /// Charges everything that the sessions hold to a ledger that has none of it.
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
