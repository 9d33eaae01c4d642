//! Retains and queues the wills of MQTT connections, including those that a crashed broker has left in the rows of its
//! sessions.
//!
//! A will is never retransmitted, so the store never refuses one. Each will becomes a [`Debt`], which the store pays
//! before any later message: at once, or when the disk has free space again. The commit that queues a will also removes
//! it from the row of its session.
//!
//! While the disk is full, the client may reconnect and retain another message for the topic. The store refuses that
//! message, so the pending will would show the device as offline although it is connected. The refused message
//! therefore replaces the will.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::count::Drop as DropReason;
use glocal_core::jetstream::ErrorKind;
use glocal_core::limits::MQTT_STORE_RETRY_MS;
use glocal_core::mqtt::class_of;
use glocal_core::mqtt::message::{Mark, Message, Writer, marked};
use glocal_core::mqtt::stored::{Publish, StoredReceivers};
use glocal_core::time::Time;

use super::authors::identity_in;
use super::debts::{Debt, Duty, Slot};
use super::entry::Audience;
use super::fan_out::FanOut;
use super::publish::queued_answer;
use super::table::{Outcome, Value};
use super::{Number, Sessions, ignore_refusal};
use crate::clock::NANOS_PER_MILLI;
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::{Answer, Keeper, MissingRows, Operation, Progress, Target, done};

/// Source of a fan-out that no session of this store has sent.
const NO_SOURCE: Number = 0;
/// Work of one step of a debt, in visits (see `Cache::visit`).
const DEBT_VISITS: usize = 8;

/// Result of paying a debt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Payment {
    /// The debt has had its effect, or has become obsolete.
    Complete,
    /// A limit has kept the message out of the retained table, which still has the previous value.
    NotRetained,
}
/// Marks a will that was accepted, and whose acknowledgement is sent once the store has caught up.
#[derive(Debug, Default)]
pub(in crate::keeper) struct AcceptedWill;

impl Sessions {
    /// Runs one step of publishing the will of a connection at this broker. The store has caught up before each step.
    pub(super) fn accept_will(
        &mut self,
        keeper: &mut Keeper,
        publish: &Publish,
        connection: u32,
        operation: &Operation,
    ) -> Progress {
        let is_accepted = keeper.job.as_deref().is_some_and(|job| job.find_state::<AcceptedWill>().is_some());
        let (key, will) = match (&publish.key, Message::decode(&publish.message)) {
            (Some(key), Some(will)) if !is_accepted => (key, will),
            _ => {
                if let Some(to) = operation.reply.clone() {
                    keeper.output.answers.push(queued_answer(to, None));
                }
                return Progress::Done(());
            }
        };
        // After a reset, the store assumes that all connections are dead, and may already have published this will.
        let client = self.by_key.get(key).and_then(|number| self.clients.get(number));
        let is_published = client.is_some_and(|client| client.published_will == Some(connection));
        let will_of = (Arc::clone(key), connection);
        if !is_published && !self.debts.has_inherited(&will_of) {
            let [here, elsewhere] = match [publish.here, publish.elsewhere] {
                // The subscribers of such a will get its live copy, so the store only passes on the retained value.
                [StoredReceivers::None, _] if will.writer.is_some() => [Audience::Value, Audience::Silent],
                receivers => receivers.map(Audience::of),
            };
            let ns = keeper.clock.ns_at(publish.sent_at);
            let fan_out = FanOut::new(publish.message.clone(), ns, here, elsewhere, NO_SOURCE);
            self.owe_will(keeper, &will, will_of, &FanOut { jobs: publish.jobs.clone(), ..fan_out });
        }
        keeper.job().put_state(AcceptedWill);
        Progress::More
    }

    /// Publishes the will of a connection that was open when the store was last restarted or reset.
    pub(super) fn publish_will(&mut self, keeper: &mut Keeper, number: Number) {
        let Some(client) = self.clients.get_mut(&number) else { return };
        let Some(stored) = client.will.as_mut() else { return };
        stored.due = None;
        let (key, stored) = (Arc::clone(&client.key), stored.clone());
        let will =
            Message::decode(&stored.will.message).filter(|will| keeper.author_may_publish(will, stored.connected_ns));
        // Even after a routine revocation, the will could overwrite the state of the device's successor.
        let Some(will) = will.filter(|_| !keeper.is_revoked(&client.credential)) else {
            keeper.count_dropped(DropReason::Revoked, 1);
            return self.end_will(keeper, &key, stored.connection);
        };
        client.published_will = Some(stored.connection);
        let will_of = (key, stored.connection);
        if self.debts.has_inherited(&will_of) {
            return;
        }
        let ns = keeper.clock.ns;
        let age_ms = ns.saturating_sub(stored.connected_ns) / NANOS_PER_MILLI;
        let message = Message { writer: will.writer.map(|writer| Writer { age_ms, ..writer }), ..will }.encode();
        let fan_out = FanOut::new(message.into(), ns, Audience::All, Audience::All, NO_SOURCE);
        self.owe_will(keeper, &will, will_of, &fan_out);

        // Streams, other protocols and other brokers get a live copy.
        let live = Answer::new(Target::Republished(will.name.into()), Bytes::copy_from_slice(will.payload));
        let headers = marked(will.headers, Mark { receivers: StoredReceivers::All, session: 0, id: 0 }).into();
        keeper.output.answers.push(Answer { headers, ..live });
    }

    fn owe_will(&mut self, keeper: &mut Keeper, will: &Message<'_>, will_of: (Arc<str>, u32), fan_out: &FanOut) {
        let slot = Slot::of_will(keeper, will, &will_of.0, will_of.1);
        let agent = identity_in(will.author, keeper.tenant_name());
        let debt = Debt { will_of: Some(will_of), ..Debt::new(Duty::Publish, slot, &agent, fan_out) };
        self.add_debt(keeper, debt, Time::IMMEDIATELY);
    }

    /// Adds a debt. Counts a will as dropped if the debt replaces it, or if there is no memory for it.
    pub(super) fn add_debt(&mut self, keeper: &mut Keeper, debt: Debt, due: Time) {
        let replaces_will =
            self.debts.get(debt.slot).is_some_and(|old| old.duty == Duty::Publish && !old.here.is_value());
        if replaces_will {
            keeper.count_dropped(DropReason::Late, 1);
        }

        // Other duties concern a message that was already delivered or counted.
        let is_will = debt.duty == Duty::Publish;
        let class = class_of(Message::decode(&debt.message).map_or(1, |message| message.qos));
        if !self.debts.add(keeper, debt, due) && is_will {
            keeper.count_dropped_in(class, DropReason::Memory, 1);
        }
    }

    /// Replaces a client's pending will with a later retained message of the same client for the same topic. If the
    /// store accepts the message itself, the debt later finds a value that is not older, and has no effect.
    pub(super) fn supersede_will(&mut self, keeper: &mut Keeper, message: &Message<'_>, agent: &str, ns: u64) {
        let owed = Slot::of_value(keeper, message).and_then(|slot| self.debts.get(slot));
        let Some(owed) = owed.filter(|owed| owed.agent == AccountId::of(agent) && owed.ns <= ns).cloned() else {
            return;
        };
        let Some(will) = Message::decode(&owed.message) else { return };
        let message = Message { author: will.author, ..*message }.encode().into();
        let debt = Debt { duty: Duty::Retain, message, ns, here: Audience::Value, elsewhere: Audience::Silent, ..owed };
        self.add_debt(keeper, debt, keeper.now.plus_millis(MQTT_STORE_RETRY_MS));
    }

    /// Runs one step of the first debt. Returns false if no debt is due.
    pub(super) fn pay_debt(&mut self, keeper: &mut Keeper) -> Result<bool, MissingRows> {
        self.debts.confirm(keeper);
        let Some(debt) = self.debts.due(keeper).cloned() else { return Ok(false) };
        keeper.cache.visit(DEBT_VISITS);
        let Progress::Done(payment) = self.pay(keeper, &debt)? else { return Ok(true) };
        let is_refused = payment == Payment::NotRetained;
        // A will from a session's row is removed from the row in this commit. After a failed commit, the row still has
        // the will, so the debt need not be kept.
        let is_from_row =
            debt.will_of.as_ref().is_some_and(|(key, connection)| self.has_orphaned_will(key, *connection));
        if let Some((key, connection)) = &debt.will_of {
            self.end_will(keeper, key, *connection);
        }
        if is_from_row || (is_refused && debt.duty == Duty::Retain) {
            self.debts.cancel(keeper, debt.slot);
        } else {
            self.debts.settle(keeper, debt.slot);
        }
        if is_refused {
            let debt = Debt { duty: Duty::Retain, here: Audience::Value, elsewhere: Audience::Silent, ..debt };
            self.add_debt(keeper, debt, keeper.now.plus_millis(MQTT_STORE_RETRY_MS));
        }
        Ok(true)
    }

    /// Returns true if the row of a session has the will of this connection, and the store has assumed that the
    /// connection is dead.
    fn has_orphaned_will(&self, key: &str, connection: u32) -> bool {
        let Some(client) = self.by_key.get(key).and_then(|number| self.clients.get(number)) else { return false };
        client.published_will == Some(connection)
            && client.will.as_ref().is_some_and(|will| will.connection == connection)
    }

    /// Runs one step of a debt.
    fn pay(&mut self, keeper: &mut Keeper, debt: &Debt) -> Result<Progress<Payment>, MissingRows> {
        const COMPLETE: Progress<Payment> = Progress::Done(Payment::Complete);

        let Some(message) = Message::decode(&debt.message) else { return Ok(COMPLETE) };
        let source = debt.will_of.as_ref().and_then(|(key, _)| self.by_key.get(key)).copied().unwrap_or(NO_SOURCE);
        let fan_out = debt.fan_out(source);

        // A retry depends on the topic's current value.
        if debt.duty != Duty::Publish {
            let Some(read) = ignore_refusal(Value::read(keeper, message.name))? else { return Ok(COMPLETE) };
            let value = done!(read);
            // A topic without a value reports the current time, so the debt is dropped in that case, too.
            if value.ns >= debt.ns {
                return Ok(COMPLETE);
            }
        }

        if !keeper.author_may_publish(&message, debt.ns) {
            keeper.count_dropped(DropReason::Revoked, 1);
            return Ok(COMPLETE);
        }

        let outcome = done!(self.retain(keeper, &fan_out)?);
        let is_refused = matches!(&outcome, Outcome::Refused(error) if error.is(ErrorKind::ResourceLimits));
        // A will reaches its subscribers even if it is not retained. A failed retry must not deliver it again.
        if !is_refused || debt.duty == Duty::Publish {
            self.fan_out_by_outcome(keeper, fan_out, &outcome);
        }
        Ok(if is_refused { Progress::Done(Payment::NotRetained) } else { COMPLETE })
    }
}
