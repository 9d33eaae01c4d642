//! Holds the deferred work on wills of the MQTT session store, its *debts*. They are kept in memory, ordered by due
//! time.
//!
//! A debt is kept until the commit with its effect is stored, so a failed commit loses no debt. Each debt has a
//! [`Slot`], and a later debt replaces an earlier one in the same slot. A device that reconnects repeatedly therefore
//! needs memory for only one retained will.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::share::ShareId;
use glocal_core::time::Time;

use super::Number;
use super::entry::Audience;
use super::fan_out::FanOut;
use crate::keeper::Keeper;
use crate::keeper::bounds::ledger::{AccountId, Ledger, Resource};

/// Deferred wills may use at most this fraction of a tenant's memory at a store. The sessions need the rest.
const MQTT_OWED_WILLS_DIVISOR: u64 = 4;
/// Estimated memory of a deferred will without its message and its key, in bytes.
const MQTT_OWED_WILL_BYTES: u64 = 320;

/// Action that a debt requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    /// Queue the message, and retain it if it has the retain flag.
    Publish,
    /// Retain a message that a limit has kept out of the table, unless the topic has a newer value by now.
    Retain,
}

/// Identity of a debt. A new debt replaces the one with the same slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    /// Hash of the client.
    client: u64,
    /// Hash of the topic, or 0 for a will that is not retained.
    topic: u64,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// A retained will.
    Value,
    /// The will of the connection with this number, which is not retained.
    Event(u32),
}

/// Deferred action on one message.
#[derive(Clone, Debug)]
pub(super) struct Debt {
    pub(super) duty: Duty,
    pub(super) slot: Slot,
    /// Agent that pays for its memory.
    pub(super) agent: AccountId,
    /// Session key and connection number of the stored will that is deleted when the debt is paid.
    pub(super) will_of: Option<(Arc<str>, u32)>,
    /// An encoded [`Message`].
    pub(super) message: Bytes,
    /// Time of the message.
    pub(super) ns: u64,
    /// Receivers at this store.
    pub(super) here: Audience,
    /// Receivers at the other stores.
    pub(super) elsewhere: Audience,
    /// See [`FanOut::jobs`]. They count only for [`Duty::Publish`].
    pub(super) jobs: Box<[ShareId]>,
}

/// Time at which a debt is due, and its number.
type DueKey = (Time, u64);

/// Debts of one session store.
#[derive(Clone, Debug, Default)]
pub(super) struct Debts {
    /// Unpaid debts, in the order of their due times.
    open: BTreeMap<DueKey, Debt>,
    /// Key in `open` of each slot's debt.
    due_keys: BTreeMap<Slot, DueKey>,
    last_number: u64,
    /// Paid debts whose commits are not confirmed yet, each with the number of its commit.
    unconfirmed: VecDeque<(u64, DueKey, Debt)>,
    /// Wills that were kept across a failed commit. The store processes the requests of that commit again, and must not
    /// add these wills twice.
    inherited: BTreeSet<(Arc<str>, u32)>,
}

impl Slot {
    /// Returns the slot of a will of the session with this key.
    pub(super) fn of_will(keeper: &Keeper, will: &Message<'_>, key: &str, connection: u32) -> Self {
        Self::of_value(keeper, will).unwrap_or_else(|| Self {
            client: keeper.catalog.hash(key).low,
            topic: 0,
            kind: Kind::Event(connection),
        })
    }

    /// Returns the slot of a message, if it is retained.
    pub(super) fn of_value(keeper: &Keeper, message: &Message<'_>) -> Option<Self> {
        Some(Self { client: message.writer?.client, topic: keeper.catalog.hash(message.name).low, kind: Kind::Value })
    }
}

impl Debt {
    pub(super) fn new(duty: Duty, slot: Slot, agent: &str, fan_out: &FanOut) -> Self {
        let FanOut { ns, here, elsewhere, .. } = *fan_out;
        let message = fan_out.message.clone();
        Self {
            duty,
            slot,
            agent: AccountId::of(agent),
            will_of: None,
            message,
            ns,
            here,
            elsewhere,
            jobs: fan_out.jobs.clone(),
        }
    }

    pub(super) fn fan_out(&self, source: Number) -> FanOut {
        let jobs = if self.duty == Duty::Publish { self.jobs.clone() } else { Box::default() };
        FanOut { may_drop: true, jobs, ..FanOut::new(self.message.clone(), self.ns, self.here, self.elsewhere, source) }
    }

    fn bytes(&self) -> u64 {
        MQTT_OWED_WILL_BYTES + (self.message.len() + self.will_of.as_ref().map_or(0, |(key, _)| key.len())) as u64
    }
}

impl Debts {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Charges all open debts to a ledger that does not include them yet.
    pub(super) fn charge_all(&self, ledger: &mut Ledger) {
        self.open.values().for_each(|debt| ledger.charge(debt.agent, Resource::OwedWills, debt.bytes()));
    }

    pub(super) fn get(&self, slot: Slot) -> Option<&Debt> {
        self.open.get(self.due_keys.get(&slot)?)
    }

    /// Returns the due time of the first debt. Nothing is due while the disk is full.
    pub(super) fn due_at(&self, keeper: &Keeper) -> Option<Time> {
        if keeper.is_full {
            return None;
        }
        let ((time, _), _) = self.open.first_key_value()?;
        Some(keeper.now.max(*time))
    }

    pub(super) fn is_due(&self, keeper: &Keeper) -> bool {
        self.due_at(keeper) == Some(keeper.now)
    }

    /// Returns the first debt, if it is due.
    pub(super) fn due(&self, keeper: &Keeper) -> Option<&Debt> {
        if self.is_due(keeper) { self.open.values().next() } else { None }
    }

    /// Adds a debt. Returns false if the debt must wait, and the ledger has no capacity for it.
    pub(super) fn add(&mut self, keeper: &mut Keeper, debt: Debt, due: Time) -> bool {
        self.cancel(keeper, debt.slot);
        let bytes_max = keeper.memory_bytes_max / MQTT_OWED_WILLS_DIVISOR;
        let must_wait = keeper.is_full || due > keeper.now;
        if must_wait && !keeper.ledger.admits(debt.agent, Resource::OwedWills, debt.bytes(), bytes_max) {
            return false;
        }
        keeper.ledger.charge(debt.agent, Resource::OwedWills, debt.bytes());
        self.last_number += 1;
        self.insert((due, self.last_number), debt);
        true
    }

    /// Closes a debt whose effect is among the changes for the next commit.
    pub(super) fn settle(&mut self, keeper: &mut Keeper, slot: Slot) {
        if let Some((place, debt)) = self.cancel(keeper, slot) {
            self.unconfirmed.push_back((keeper.cache.next_commit(), place, debt));
        }
    }

    /// Forgets the paid debts whose commits are stored.
    pub(super) fn confirm(&mut self, keeper: &Keeper) {
        let stored = self.unconfirmed.iter().take_while(|(commit, ..)| keeper.cache.has_stored(*commit)).count();
        self.unconfirmed.drain(..stored);
    }

    /// Returns the debts for a store that reloads its rows after a failed commit. Unconfirmed debts are reopened. The
    /// reload charges them to the ledger.
    pub(super) fn after_reset(&self, keeper: &Keeper) -> Self {
        let mut debts = self.clone();
        debts.confirm(keeper);
        while let Some((_, place, debt)) = debts.unconfirmed.pop_back() {
            // Reopen the debt unless a newer will has its slot. A debt with the same time only retries retaining this
            // same will, so it is replaced.
            if debts.get(debt.slot).is_none_or(|later| later.ns == debt.ns) {
                debts.remove(debt.slot);
                debts.insert(place, debt);
            }
        }
        debts.inherited = debts.open.values().filter_map(|debt| debt.will_of.clone()).collect();
        debts
    }

    /// Returns true if the store had already accepted this will before its last reset.
    pub(super) fn has_inherited(&self, will_of: &(Arc<str>, u32)) -> bool {
        self.inherited.contains(will_of)
    }

    fn insert(&mut self, place: DueKey, debt: Debt) {
        self.due_keys.insert(debt.slot, place);
        self.open.insert(place, debt);
    }

    fn remove(&mut self, slot: Slot) -> Option<(DueKey, Debt)> {
        let place = self.due_keys.remove(&slot)?;
        Some((place, self.open.remove(&place)?))
    }

    /// Removes an open debt, and credits its agent.
    pub(super) fn cancel(&mut self, keeper: &mut Keeper, slot: Slot) -> Option<(DueKey, Debt)> {
        let (place, debt) = self.remove(slot)?;
        keeper.ledger.credit(debt.agent, Resource::OwedWills, debt.bytes());
        Some((place, debt))
    }
}
