//! Applies MQTT's `SUBSCRIBE` and `UNSUBSCRIBE` to sessions in the store. It passes the changed filters on to the tenant's other
//! stores and to the broker's routing table.

use glocal_core::limits::{MQTT_STEP_ITEMS_MAX, MQTT_STORED_FILTER_BYTES};
use glocal_core::mqtt::stored::{Attachment, Event, Notice, Subscription};
use glocal_core::name::RawFilter;

use super::entry::{Item, Want};
use super::filters::{Holders, Own, Summary};
use super::{Number, Sessions};
use crate::keeper::{Keeper, Progress};

impl Sessions {
    /// Makes one step of a `SUBSCRIBE`.
    pub(super) fn subscribe(
        &mut self,
        keeper: &mut Keeper,
        attachment: Attachment,
        added: &[(Subscription, bool)],
    ) -> Progress {
        let Some(&number) = self.attached.get(&attachment) else { return Progress::Done(()) };
        let (part, progress) = self.next_part(keeper, added);
        for (subscription, needs_values) in part {
            let id = keeper.catalog.hash(&*subscription.text).low;
            let Some(client) = self.clients.get(&number) else { continue };
            let old = client.subscriptions.get(&id);
            let has_room = self.has_memory(keeper, bytes_of(subscription)) && !(keeper.is_full && client.is_persistent);
            if old.is_none() && !has_room {
                continue;
            }
            if old.is_none_or(|old| **old != *subscription) {
                self.replace_subscription(keeper, number, id, Some(subscription));
            }
            if *needs_values {
                self.begin_scan(keeper, number, id, &subscription.filters);
            }
        }
        if progress == Progress::Done(())
            && let Some(client) = self.clients.get(&number)
        {
            let texts = added.iter().map(|(subscription, _)| &subscription.text);
            let refused = texts.filter(|text| !client.subscriptions.contains_key(&keeper.catalog.hash(&***text).low));
            let refused = refused.cloned().collect();
            self.answer_client(keeper, number, Event::Subscribed(refused));
        }
        progress
    }

    /// Makes one step of an `UNSUBSCRIBE`.
    pub(super) fn unsubscribe(&mut self, keeper: &mut Keeper, attachment: Attachment, texts: &[Box<str>]) -> Progress {
        let Some(&number) = self.attached.get(&attachment) else { return Progress::Done(()) };
        let (part, progress) = self.next_part(keeper, texts);
        for text in part {
            let id = keeper.catalog.hash(&**text).low;
            self.replace_subscription(keeper, number, id, None);
            self.end_scan(number, id);
        }
        if progress == Progress::Done(()) {
            self.answer_client(keeper, number, Event::Subscribed(Vec::new()));
        }
        progress
    }

    /// Returns the items of a request for this step. Each can cause an entry for every peer.
    fn next_part<'l, T>(&self, keeper: &mut Keeper, items: &'l [T]) -> (&'l [T], Progress) {
        let job = keeper.job();
        let start = job.done;
        job.done = items.len().min(start + MQTT_STEP_ITEMS_MAX.div_ceil(1 + self.peers.len()));
        let progress = if job.done == items.len() { Progress::Done(()) } else { Progress::More };
        (items.get(start..job.done).unwrap_or_default(), progress)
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
        let old = match new {
            Some(new) => client.subscriptions.insert(id, Box::new(new.clone())),
            None => client.subscriptions.remove(&id),
        };
        let old = old.as_deref();
        if is_persistent && (old.is_some() || new.is_some()) {
            keeper.store_subscription(number, id, new);
        }
        self.memory_bytes = self.memory_bytes + new.map_or(0, bytes_of) - old.map_or(0, bytes_of);

        // One change for each filter, so that peers never learn of a gap.
        let mut filters: Vec<_> = old.into_iter().chain(new).flat_map(|subscription| &subscription.filters).collect();
        filters.sort_unstable();
        filters.dedup();
        for filter in filters {
            self.change_filter(keeper, filter, |holders| {
                if let Some(old) = old {
                    holders.remove(number, id, want_of(old, is_persistent));
                }
                if let Some(new) = new.filter(|new| new.filters.contains(filter)) {
                    holders.add(number, id, want_of(new, is_persistent));
                }
            });
        }
    }

    /// Adds a subscription that a row has. Nobody is told.
    pub(super) fn load_subscription(&mut self, number: Number, id: u64, subscription: Subscription) {
        self.memory_bytes += bytes_of(&subscription);
        for filter in &subscription.filters {
            self.holders(filter).add(number, id, want_of(&subscription, true));
        }
        self.owner(number).subscriptions.insert(id, Box::new(subscription));
    }

    /// Changes the holders of a filter, and tells those who must know the result.
    pub(super) fn change_filter(&mut self, keeper: &mut Keeper, filter: &RawFilter, change: impl FnOnce(&mut Holders)) {
        keeper.cache.visit(16 + self.peers.len());
        let holders = self.holders(filter);
        let before = holders.summary();
        change(holders);
        holders.own = next_own(keeper, holders);
        let after = holders.summary();
        if holders.is_empty() {
            self.filters.all.remove(filter);
            self.memory_bytes -= filter_bytes(filter);
        }

        if before.own != after.own {
            self.note_own(filter, before.own, after.own);
            // Without sites, no peer has been told anything that a start would have to take back.
            if !keeper.sites.all.is_empty() {
                keeper.store_own(filter, after.own);
            }
        }
        if before.interest != after.interest {
            keeper.notify_now(Notice::Interest(filter.clone(), after.interest));
        }
        self.tell_peers(keeper, filter, before, after);
    }

    /// Returns the holders of a filter, which may be new.
    pub(super) fn holders(&mut self, filter: &RawFilter) -> &mut Holders {
        self.filters.all.entry(filter.clone()).or_insert_with(|| {
            self.memory_bytes += filter_bytes(filter);
            Holders::default()
        })
    }

    /// Keeps the list of the filters without subscribers.
    pub(super) fn note_own(&mut self, filter: &RawFilter, before: Own, after: Own) {
        if let Some(ns) = before.ends_ns(filter) {
            self.filters.lingering.remove(&(ns, filter.clone()));
        }
        if let Some(ns) = after.ends_ns(filter) {
            self.filters.lingering.insert((ns, filter.clone()));
        }
    }

    fn tell_peers(&mut self, keeper: &mut Keeper, filter: &RawFilter, before: Summary, after: Summary) {
        let changed = self.peers.keys().copied().filter(|peer| before.toward(*peer) != after.toward(*peer));
        for peer in changed.collect::<Vec<_>>() {
            let needs_values = keeper.site().is_some() && before.own.want == Want::Nothing;
            self.append_item(keeper, peer, Item::Want(filter.clone(), after.toward(peer), needs_values));
        }
    }
}

/// Returns the demand of this store's own clients after a change.
fn next_own(keeper: &Keeper, holders: &Holders) -> Own {
    let own = holders.own;
    match holders.local_want() {
        Want::Nothing if keeper.site().is_none() || own.want == Want::Nothing => Own::default(),
        Want::Nothing if own.want == Want::Values => own,
        // A sleeping device finds its values in a cut only if the site has gone on following them.
        Want::Nothing => Own { want: Want::Values, unused_ns: keeper.clock.ns, ..own },
        want => Own { want, unused_ns: 0, ..own },
    }
}

const fn want_of(subscription: &Subscription, is_persistent: bool) -> Want {
    match (subscription.qos(), is_persistent) {
        (0, _) => Want::Lossy,
        (_, false) => Want::Reliable,
        (_, true) => Want::Persistent,
    }
}

/// Returns the estimated memory of a subscription without its filters, in bytes.
fn bytes_of(subscription: &Subscription) -> u64 {
    MQTT_STORED_FILTER_BYTES / 4 + 3 * subscription.text.len() as u64
}

fn filter_bytes(filter: &RawFilter) -> u64 {
    MQTT_STORED_FILTER_BYTES + 2 * filter.as_str().len() as u64
}
