//! Audits the store of MQTT sessions and the ledger, see [`crate::keeper::state::audit`].
//!
//! The audit loads a second store from the rows, as a restart does, and compares the two. It then recomputes the
//! queues' counters from their entries, the indexes from the sessions, and the accounts from all of them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::entry::DemandLevel;
use super::filters::{Holders, digest_of};
use super::queues::{Amount, Queue, Slot};
use super::subscriptions::want_of;
use super::unused::Unused;
use super::{Number, Sessions};
use crate::keeper::Keeper;
use crate::keeper::bounds::ledger::{AccountId, Ledger, Resource};
use crate::keeper::state::audit::{Findings, rows_of, rows_of_kind};
use crate::key::{Key, Kind};
use crate::store::Row;

impl Keeper {
    /// Audits the sessions and all accounts. The keeper must be open, and `rows` must include all its changes.
    pub(in crate::keeper) fn audit_sessions(&self, rows: &BTreeMap<Key, Bytes>, findings: &mut Findings) {
        let mut recounted = Ledger::default();
        self.ids.charge_all(&mut recounted);
        self.atomic_batches.charge_all(&mut recounted);
        self.backlogs.charge_all(&mut recounted);
        self.recount_writers(rows, &mut recounted);
        if let Some(sessions) = &self.sessions {
            sessions.audit_rows(rows, findings);
            sessions.audit_queues(rows, findings);
            sessions.audit_filters(findings);
            sessions.audit_connections(findings);
            sessions.charge_all(&mut recounted);
        }
        self.ledger.audit(&recounted, &Resource::ALL, findings);
    }
}

impl Sessions {
    /// Checks that a restart would load the same state that is now in memory.
    fn audit_rows(&self, rows: &BTreeMap<Key, Bytes>, findings: &mut Findings) {
        let mut loaded = Self::new(self.terms);
        for (key, value) in rows_of_kind(rows, Kind::Session) {
            findings.decoded(key, loaded.load(&Row { key, value: value.clone() }));
        }
        self.compare_clients(&loaded, findings);
        self.compare_queues(&loaded, findings);
        self.compare_peers(&loaded, findings);

        let unchecked = self.peers.iter().filter(|(_, peer)| peer.recovery.unchecked_ns != 0);
        findings.compare("unchecked sites", &self.unchecked, &unchecked.map(|(number, _)| *number).collect());
    }

    /// Compares the stored fields of the persistent sessions with those in `loaded`.
    fn compare_clients(&self, loaded: &Self, findings: &mut Findings) {
        let [in_memory, stored] = [self, loaded].map(|sessions| {
            let living = sessions.clients.iter().filter(|(_, client)| client.is_persistent && !client.has_ended);
            let fields = living.map(|(number, client)| {
                (number, &client.key, client.bytes(), client.absent_ns, &client.subscriptions, &client.packet_ids)
            });
            fields.collect::<Vec<_>>()
        });
        findings.compare("persistent sessions", in_memory, stored);
    }

    /// Compares the stored counters of the queues with those in `loaded`.
    fn compare_queues(&self, loaded: &Self, findings: &mut Findings) {
        let [in_memory, stored] = [self, loaded].map(|sessions| {
            let counts = |queue: &Queue| {
                (queue.sent, queue.next, queue.size, queue.unacknowledged, queue.dropped, queue.received)
            };
            sessions.queues.all().map(|(number, queue)| (number, counts(queue))).collect::<Vec<_>>()
        });
        findings.compare("rows of queues", in_memory, stored);
    }

    /// Compares the stored fields, demands and last values of the peer sessions with those in `loaded`.
    fn compare_peers(&self, loaded: &Self, findings: &mut Findings) {
        let [in_memory, stored] = [self, loaded].map(|sessions| {
            let living = sessions.peers.iter().filter(|(_, peer)| !peer.has_ended);
            let fields = living.map(|(number, peer)| {
                let demands = peer
                    .wanted
                    .iter()
                    .map(|filter| (filter, sessions.filters.all.get(filter).map(|holders| holders.demand_of(*number))));
                let values = peer.last_values.all().map(|(seq, value)| (seq, &value.name, value.bytes, value.writer));
                let recovery = (peer.recovery.unchecked_ns, peer.recovery.owes_values);
                (number, peer.account, recovery, demands.collect::<Vec<_>>(), values.collect::<Vec<_>>())
            });
            fields.collect::<Vec<_>>()
        });
        findings.compare("peer sessions", in_memory, stored);
    }

    /// Checks each queue against its entries, and that its receiver pays for it.
    fn audit_queues(&self, rows: &BTreeMap<Key, Bytes>, findings: &mut Findings) {
        let numbers: BTreeSet<_> = rows_of_kind(rows, Kind::Queued).map(|(key, _)| key.stream).collect();
        findings.require("each entry has a queue", numbers.iter().all(|number| self.queues.has(*number)));
        for (number, queue) in self.queues.all() {
            let slots: Vec<_> =
                rows_of(rows, Kind::Queued, number).map(|(key, value)| queue.slot(key.a, value)).collect();
            audit_queue(number, queue, &slots, findings);
            let is_owned = self.clients.contains_key(&number) || self.peers.contains_key(&number);
            let is_paid = queue.size.messages == 0 || queue.account == self.account_of(number);
            let ends = self.maintenance.ended.contains(&number);
            findings.require(format_args!("the receiver pays for queue {number}"), (is_owned && is_paid) || ends);
        }
    }

    /// Rebuilds the index of filters from the subscriptions and the demands of peers.
    fn audit_filters(&self, findings: &mut Findings) {
        let mut rebuilt: BTreeMap<_, Holders> = BTreeMap::new();
        for (number, client) in &self.clients {
            for (id, subscription) in &client.subscriptions {
                let want = want_of(subscription, client.is_persistent, client.attachment.is_some());
                for filter in &subscription.filters {
                    rebuilt.entry(filter).or_default().add((client.account, *number, *id), want);
                }
            }
        }
        // Compare each filter's holders, and collect the unused filters and the demands of each peer meanwhile.
        let mut unused = Unused::default();
        let mut of_peers: BTreeMap<Number, (BTreeSet<_>, u64)> = BTreeMap::new();
        for (filter, holders) in &self.filters.all {
            let recounted = rebuilt.remove(filter).unwrap_or_default();
            let [kept, recounted] =
                [holders, &recounted].map(|one| (Vec::from_iter(one.subscriptions()), one.local_want()));
            findings.compare(format_args!("subscriptions of {filter}"), kept, recounted);
            findings.require(format_args!("{filter} has a holder"), !holders.is_empty());
            unused.replace(None, holders.own.unused(filter));
            for demand in &holders.peers {
                findings.require(
                    format_args!("a demand for {filter} wants something"),
                    demand.want != DemandLevel::Nothing,
                );
                unused.replace(None, demand.unused(filter));
                let (wanted, digest) = of_peers.entry(demand.peer).or_default();
                wanted.insert(filter.clone());
                *digest ^= digest_of(filter, demand.want);
            }
        }
        findings.require("the index has the filters of all subscriptions", rebuilt.is_empty());
        findings.compare("unused filters", &self.filters.unused, &unused);
        for (number, peer) in &self.peers {
            let (wanted, digest) = of_peers.remove(number).unwrap_or_default();
            findings.compare(format_args!("filters of peer {number}"), (&peer.wanted, peer.digest), (&wanted, digest));
        }
        findings.require("each demand has a peer", of_peers.is_empty());
    }

    /// Checks the indexes of the sessions by key and by connection, and that only receivers have entries in flight.
    fn audit_connections(&self, findings: &mut Findings) {
        let living = || self.clients.iter().filter(|(_, client)| !client.has_ended);
        let by_key = living().map(|(number, client)| (client.key.clone(), *number)).collect();
        findings.compare("sessions by key", &self.by_key, &by_key);
        let attached = living().filter_map(|(number, client)| Some((client.attachment?, *number))).collect();
        findings.compare("attached sessions", &self.attached, &attached);
        let is_attached = |number| self.clients.get(&number).is_some_and(|client| client.attachment.is_some());
        findings.require("only attached sessions wait", self.waiting.iter().all(|(_, number)| is_attached(*number)));
        for (number, queue) in self.queues.all().filter(|(_, queue)| !queue.in_flight.is_empty()) {
            let has_receiver = is_attached(number) || self.peers.contains_key(&number);
            findings.require(
                format_args!("{} entries of queue {number} fly to somebody", queue.in_flight.len()),
                has_receiver,
            );
        }
    }
}

/// Compares the counts of a queue with its entries.
fn audit_queue(number: Number, queue: &Queue, slots: &[Slot], findings: &mut Findings) {
    let amount_of = |is_counted: &dyn Fn(&Slot) -> bool| {
        let mut amount = Amount::default();
        slots.iter().filter(|slot| is_counted(slot)).for_each(|slot| amount.add(slot.bytes));
        amount
    };
    findings.compare(format_args!("size of queue {number}"), queue.size, amount_of(&|_| true));
    findings.compare(
        format_args!("unanswered part of queue {number}"),
        queue.unacknowledged,
        amount_of(&|slot| slot.seq < queue.sent),
    );
    let in_flight = Amount { messages: queue.in_flight.len() as u64, bytes: queue.in_flight_bytes };
    findings.compare(
        format_args!("entries of queue {number} in flight"),
        in_flight,
        amount_of(&|slot| slot.seq < queue.cursor),
    );
    let is_in_range = slots.iter().all(|slot| (queue.first..queue.next).contains(&slot.seq));
    findings.require(format_args!("the entries of queue {number} are in its range"), is_in_range);

    if let Some(authors) = &queue.authors {
        let mut sizes: BTreeMap<AccountId, Amount> = BTreeMap::new();
        for slot in slots.iter().filter(|slot| !authors.uncounted.contains(&slot.seq)) {
            sizes.entry(slot.author).or_default().add(slot.bytes);
        }
        findings.compare(format_args!("authors of queue {number}"), &authors.sizes, &sizes);
    }
}
