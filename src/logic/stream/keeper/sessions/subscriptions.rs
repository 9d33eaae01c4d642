//! Applies MQTT's `SUBSCRIBE` and `UNSUBSCRIBE` to sessions in the store. It passes the changed filters on to the
//! tenant's other stores and to the broker's routing table.

use glocal_core::mqtt::share::is_of_share;
use glocal_core::mqtt::stored::{Attachment, Event, NewSubscription, Notice, Subscription};
use glocal_core::name::RawFilter;

use super::entry::{DemandLevel, Item, WantChange};
use super::filters::{Holders, OwnDemand, Summary, filter_bytes};
use super::jobs::{ASLEEP, CONNECTED, is_share};
use super::{Number, Sessions};
use crate::keeper::bounds::ledger::{AccountId, Resource};
use crate::keeper::{Keeper, Progress};
use crate::limits::{MQTT_STEP_ITEMS_MAX, MQTT_STORED_FILTER_BYTES};

/// Work of changing one filter, excluding its announcement to each peer, in visits (see `Cache::visit`).
const FILTER_CHANGE_VISITS: usize = 16;
/// Estimated memory of a subscription without its texts, in bytes.
const SUBSCRIPTION_BYTES: u64 = MQTT_STORED_FILTER_BYTES / 4;
/// Progress of a `SUBSCRIBE` or `UNSUBSCRIBE`.
#[derive(Debug, Default)]
pub(in crate::keeper) struct SubscriptionChange {
    /// Number of the request's items that have been applied.
    applied: usize,
}

impl Sessions {
    /// Runs one step of a `SUBSCRIBE`.
    pub(super) fn subscribe(
        &mut self,
        keeper: &mut Keeper,
        attachment: Attachment,
        added: &[NewSubscription],
    ) -> Progress {
        let Some(&number) = self.attached.get(&attachment) else { return Progress::Done(()) };
        let (part, progress) = self.next_part(keeper, added);
        for NewSubscription { subscription, needs_retained } in part {
            let id = keeper.catalog.hash(&*subscription.text).low;
            let Some(client) = self.clients.get(&number) else { continue };
            let account = client.account;
            let old = client.subscriptions.get(&id);
            let is_changed = old.is_none_or(|old| **old != *subscription);
            let lacks_disk = keeper.is_full && client.is_persistent;
            // Only a new subscription can be refused. The response below lists it.
            if old.is_none() && (lacks_disk || !self.admit(keeper, account, self.added_bytes(subscription))) {
                continue;
            }
            if is_changed {
                self.replace_subscription(keeper, number, id, Some(subscription));
            }
            if *needs_retained {
                self.begin_paid_scan(keeper, (number, account), id, &subscription.filters);
            }
        }
        if progress == Progress::Done(())
            && let Some(client) = self.clients.get(&number)
        {
            let refused = added
                .iter()
                .map(|new| &new.subscription)
                .filter(|subscription| {
                    !client.subscriptions.contains_key(&keeper.catalog.hash(&*subscription.text).low)
                })
                .map(|subscription| subscription.text.clone())
                .collect();
            self.answer_client(keeper, number, Event::Subscribed(refused));
        }
        progress
    }

    /// Returns the memory of a subscription, plus that of its filters that are not in the index yet, in bytes.
    fn added_bytes(&self, subscription: &Subscription) -> u64 {
        let new_filters = subscription.filters.iter().filter(|filter| !self.filters.all.contains_key(*filter));
        bytes_of(subscription) + new_filters.map(filter_bytes).sum::<u64>()
    }

    /// Runs one step of an `UNSUBSCRIBE`.
    pub(super) fn unsubscribe(&mut self, keeper: &mut Keeper, attachment: Attachment, texts: &[Box<str>]) -> Progress {
        let Some(&number) = self.attached.get(&attachment) else { return Progress::Done(()) };
        let (part, progress) = self.next_part(keeper, texts);
        for text in part {
            let id = keeper.catalog.hash(&**text).low;
            self.replace_subscription(keeper, number, id, None);
            self.end_scan(keeper, number, id);
        }
        if progress == Progress::Done(()) {
            self.answer_client(keeper, number, Event::Subscribed(Vec::new()));
        }
        progress
    }

    /// Returns the items of a request for this step, and `Done` if they are the last. A step takes fewer items if there
    /// are many peers, because each item can cause an entry for every peer.
    fn next_part<'l, T>(&self, keeper: &mut Keeper, items: &'l [T]) -> (&'l [T], Progress) {
        let change = keeper.job().state::<SubscriptionChange>();
        let start = change.applied;
        change.applied = items.len().min(start + MQTT_STEP_ITEMS_MAX.div_ceil(1 + self.peers.len()));
        let progress = if change.applied == items.len() { Progress::Done(()) } else { Progress::More };
        (items.get(start..change.applied).unwrap_or_default(), progress)
    }

    /// Adds, replaces or removes the subscription of a session.
    pub(super) fn replace_subscription(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        id: u64,
        new: Option<&Subscription>,
    ) {
        let Some(client) = self.clients.get_mut(&number) else { return };
        let is_persistent = client.is_persistent;
        let is_attached = client.attachment.is_some();
        let account = client.account;
        let old = match new {
            Some(new) => client.subscriptions.insert(id, Box::new(new.clone())),
            None => client.subscriptions.remove(&id),
        };
        let old = old.as_deref();
        if is_persistent && (old.is_some() || new.is_some()) {
            keeper.store_subscription(number, id, new);
        }
        keeper.ledger.transfer(
            Resource::Memory,
            (account, old.map_or(0, bytes_of)),
            (account, new.map_or(0, bytes_of)),
        );

        // Change each filter only once, so that peers never see a temporary withdrawal.
        let mut filters: Vec<_> = old.into_iter().chain(new).flat_map(|subscription| &subscription.filters).collect();
        filters.sort_unstable();
        filters.dedup();
        for filter in filters {
            self.change_filter(keeper, filter, |holders| {
                if let Some(old) = old {
                    holders.remove((account, number, id), want_of(old, is_persistent, is_attached));
                }
                if let Some(new) = new.filter(|new| new.filters.contains(filter)) {
                    holders.add((account, number, id), want_of(new, is_persistent, is_attached));
                }
            });
        }
    }

    /// Adds a subscription that was loaded from a row, without notifying peers or the broker.
    pub(super) fn load_subscription(&mut self, number: Number, id: u64, subscription: Subscription) {
        let account = self.client_of_row(number).account;
        for filter in &subscription.filters {
            self.holders(filter).add((account, number, id), want_of(&subscription, true, false));
        }
        self.client_of_row(number).subscriptions.insert(id, Box::new(subscription));
    }

    /// Changes the holders of a filter, and announces the result to the broker and the peers.
    pub(super) fn change_filter(&mut self, keeper: &mut Keeper, filter: &RawFilter, change: impl FnOnce(&mut Holders)) {
        keeper.cache.visit(FILTER_CHANGE_VISITS + self.peers.len());
        let holders = self.holders(filter);
        let before = holders.summary();
        let charge = |holders: &Holders| (holders.payer(), if holders.is_empty() { 0 } else { filter_bytes(filter) });
        let old_charge = charge(holders);
        change(holders);
        holders.own = next_own_demand(keeper, holders);
        let after = holders.summary();
        keeper.ledger.transfer(Resource::Memory, old_charge, charge(holders));
        if holders.is_empty() {
            self.filters.all.remove(filter);
        }

        if before.own != after.own {
            self.filters.unused.replace(before.own.unused(filter), after.own.unused(filter));
            // Without sites, the demand is not stored: no peer has an announcement that a restart would have to
            // withdraw.
            if keeper.sites.has_peers() {
                keeper.store_own(filter, after.own);
            }
        }
        let interest = after.interest_in(filter);
        if before.interest_in(filter) != interest {
            keeper.notify_now(Notice::Interest(filter.clone(), interest));
        }
        self.announce_to_peers(keeper, filter, before, after);
        if is_of_share(filter) && after.has_connected() && !before.has_connected() {
            self.wake_share(keeper, filter);
        }
    }

    /// Returns the holders of a filter, which may be new.
    pub(super) fn holders(&mut self, filter: &RawFilter) -> &mut Holders {
        self.filters.all.entry(filter.clone()).or_default()
    }

    /// Queues a change of a filter's demand for each peer whose view of it has changed.
    fn announce_to_peers(&mut self, keeper: &mut Keeper, filter: &RawFilter, before: Summary, after: Summary) {
        let announced = |summary: &Summary, peer| (summary.demand_toward(peer), summary.payer_toward(peer));
        let changed = self.peers.keys().copied().filter(|peer| announced(&before, *peer) != announced(&after, *peer));
        for peer in changed.collect::<Vec<_>>() {
            let needs_values = keeper.site().is_some() && before.own.want == DemandLevel::Nothing;
            let change = after.change_for(peer, filter, needs_values);
            // A withdrawal names the demand's last payer, which then counts as the entry's author in the queue.
            let payer = if change.want == DemandLevel::Nothing { before.payer_toward(peer) } else { change.payer };
            if self.is_full_for(keeper, peer, filter.as_str().len(), || payer.unwrap_or(AccountId::NOBODY)) {
                self.peers.entry(peer).and_modify(|peer| peer.needs_check = true);
            } else {
                self.append_item(keeper, peer, Item::Want(WantChange { payer, ..change }));
            }
        }
    }
}

/// Returns the demand of this store's own clients after a change.
fn next_own_demand(keeper: &Keeper, holders: &Holders) -> OwnDemand {
    let own = holders.own;
    match holders.local_want() {
        DemandLevel::Nothing if keeper.site().is_none() || own.want == DemandLevel::Nothing => OwnDemand::default(),
        DemandLevel::Nothing if own.want == DemandLevel::Values => own,
        // The site keeps following the values, so that a sleeping device still finds them during a partition.
        DemandLevel::Nothing => OwnDemand { want: DemandLevel::Values, unused_ns: keeper.clock.ns, ..own },
        want => OwnDemand { want, unused_ns: 0, payer: holders.subscriber().unwrap_or(own.payer), ..own },
    }
}

/// Returns the demand that a subscription causes.
pub(super) fn want_of(subscription: &Subscription, is_persistent: bool, is_attached: bool) -> DemandLevel {
    if is_share(subscription) {
        return if is_attached { CONNECTED } else { ASLEEP };
    }
    match (subscription.qos(), is_persistent) {
        (0, _) => DemandLevel::Lossy,
        (_, false) => DemandLevel::Reliable,
        (_, true) => DemandLevel::Persistent,
    }
}

/// Returns the estimated memory of a subscription without the filters in the index, in bytes.
pub(super) fn bytes_of(subscription: &Subscription) -> u64 {
    let filter_bytes: usize = subscription.filters.iter().map(|filter| filter.as_str().len()).sum();
    SUBSCRIPTION_BYTES + (2 * subscription.text.len() + filter_bytes) as u64
}
