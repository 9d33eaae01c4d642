//! Connects the consumers to the keeper. This file lists everything that the consumers can access, which the compiler
//! enforces because the `keeper` field is private to this file.
//!
//! The keeper and the consumers call each other within one step. For example, an acknowledgement deletes a message, and
//! the deletion withdraws it from the other consumers. [`Consumers`] therefore borrows the keeper, which owns all
//! state.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::jetstream::ApiError;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::time::Time;
use serde_json::Value;

use super::flow::Flow;
use super::listeners::Listeners;
use super::pull::Pull;
use crate::clock::Clock;
use crate::keeper::gate::{Admission, Locked, Stop};
use crate::keeper::lend::{lend, lend_fields};
use crate::keeper::publishing::room::Allowance;
use crate::keeper::reading::spans::Spans;
use crate::keeper::requests::advisory::Event;
use crate::keeper::requests::answers::Page;
use crate::keeper::steps::job::Scope;
use crate::keeper::{
    AcknowledgedDelivery, Address, Agenda, Answer, Budget, Cache, Catalog, ConsumerId, Job, Keeper, Output, Owner,
    Permissions, Progress, Sites, StepError, StreamId,
};
use crate::rows::{Entry, Open, StateRow, Stored};

/// Consumers of one tenant with their pulls and listeners, during one call of its keeper.
pub(in crate::keeper) struct Consumers<'k> {
    keeper: &'k mut Keeper,
}

/// Fields of the keeper that the consumers use, for statements that borrow several of them at once.
pub(super) struct Parts<'k> {
    pub(super) catalog: &'k mut Catalog,
    pub(super) cache: &'k mut Cache,
    pub(super) agenda: &'k mut Agenda,
    pub(super) listeners: &'k mut Listeners,
    pub(super) flow: &'k mut Flow,
    pub(super) budget: &'k mut Budget,
    pub(super) output: &'k mut Output,
    pub(super) clock: &'k Clock,
    pub(super) now: Time,
}

impl Keeper {
    pub(in crate::keeper) const fn consumers(&mut self) -> Consumers<'_> {
        Consumers { keeper: self }
    }

    /// Cancels the pulls of a requester that has disconnected, and the delivery with the reply subject `reply`.
    pub(crate) fn undelivered(&mut self, to: &Address, reply: &str) {
        self.consumers().undelivered(to, reply);
    }

    /// Stops or resumes deliveries to a broker.
    pub(crate) fn set_congested(&mut self, origin: BrokerIndex, is_congested: bool) {
        self.consumers().set_congested(origin, is_congested);
    }

    /// Stops or resumes deliveries to one address.
    pub(crate) fn set_backlogged(&mut self, to: Address, is_backlogged: bool) {
        self.consumers().set_backlogged(to, is_backlogged);
    }

    /// Makes the next step cancel the pulls from a lost broker.
    pub(crate) fn lose_origin(&mut self, origin: BrokerIndex) {
        self.consumers().lose_origin(origin);
    }

    /// Returns the subjects that the home must announce (true) or withdraw (false) since the last call.
    pub(crate) fn take_deliver_subjects(&mut self) -> Vec<(Arc<str>, bool)> {
        self.consumers().take_deliver_subjects()
    }
}

/// Methods of the keeper that the consumers may call.
impl Consumers<'_> {
    lend! {
        // The store, its memory, and the current operation.
        fn is_open(&self) -> bool;
        fn has_memory(&self) -> bool;
        fn finished_bytes(&self) -> u64;
        fn job(&mut self) -> &mut Job;
        fn scope(&mut self, name: &str) -> Result<Scope, ApiError>;
        fn pause_until<T>(&mut self, time: Time) -> Result<Progress<T>, StepError>;
        fn page(&self, key: &str, page: Page, items: impl Iterator<Item = Value>) -> Value;

        // Access to messages, with permission checks.
        fn find_consumer(&self, stream: &str, name: &str, permissions: &dyn Permissions) -> Result<ConsumerId, ApiError>;
        fn message(&mut self, stream: StreamId, seq: u64, ahead: u64) -> Result<Locked, StepError>;
        fn release_to_worker(&mut self, id: ConsumerId, message: Locked, bytes: u64, is_repeat: bool)
            -> Result<Option<Stored>, ApiError>;
        fn release_to_listener(&mut self, delivery: &Answer, pull: &Pull, bytes: u64) -> Option<Answer>;
        fn admit_letter(&mut self, id: ConsumerId, message: Locked, facts: &[(&str, &str)], stays: bool)
            -> Result<Admission, ApiError>;
        fn admit_redriven(&mut self, from: StreamId, seq: u64, letter: Locked, permissions: &dyn Permissions)
            -> Result<Option<Admission>, Stop>;

        // Reading a stream.
        fn state(&self, stream: StreamId) -> Result<StateRow, ApiError>;
        fn entry(&self, stream: StreamId, seq: u64) -> Result<Option<&Entry>, StepError>;
        fn entries(&self, stream: StreamId, from: u64) -> Result<&[Entry], StepError>;
        fn spans(&self, id: StreamId) -> Result<Spans, ApiError>;
        fn rescan_chosen(&mut self, id: ConsumerId) -> Result<Progress, StepError>;

        // Storing dead letters, and returning them.
        fn check_capacity_of_moved(&mut self, stream: StreamId, message: &Stored, allowance: Allowance)
            -> Result<(), StepError>;
        fn append(&mut self, admission: &Admission, template: Entry) -> Result<u64, StepError>;
        fn note_moved(&mut self, stream: StreamId);
        fn settle(&mut self, stream_id: StreamId) -> Result<Progress, StepError>;

        // Finishing and deleting messages.
        fn prepare_finish(&mut self, id: ConsumerId, seq: u64) -> Result<bool, StepError>;
        fn finish(&mut self, id: ConsumerId, seq: u64) -> Result<(), StepError>;
        fn prepare_removal(&mut self, stream: StreamId, seq: u64) -> Result<Option<Entry>, StepError>;
        fn remove(&mut self, stream: StreamId, seq: u64) -> Result<bool, StepError>;
        fn expire_before_delivery(&mut self, stream: StreamId, seq: u64) -> Result<Progress, StepError>;
        fn give_up_damaged(&mut self, id: ConsumerId, seq: u64, open: Open) -> Result<(), StepError>;

        // Advisories, and the deletion of an unused consumer.
        fn advise(&mut self, event: Event<'_>, id: ConsumerId, seq: u64, open: Open) -> Result<(), ApiError>;
        fn advise_about_consumer(&mut self, id: ConsumerId, token: &str, kind: &str, details: Value)
            -> Result<(), ApiError>;
        fn delete_consumer(&mut self, id: ConsumerId) -> Result<(), StepError>;
    }

    /// Makes one step of a consumer that belongs to a source or mirror.
    pub(super) fn maintain_copy(&mut self, id: ConsumerId) -> Result<Progress<Option<Time>>, StepError> {
        self.keeper.copies().maintain_copy(id)
    }
}

/// Fields of the keeper that the consumers may use.
impl Consumers<'_> {
    pub(super) const fn parts(&mut self) -> Parts<'_> {
        let Keeper { catalog, cache, agenda, listeners, flow, budget, output, clock, now, .. } = self.keeper;
        Parts { catalog, cache, agenda, listeners, flow, budget, output, clock, now: *now }
    }

    lend_fields! {
        writable {
            catalog, catalog_mut: Catalog;
            cache, cache_mut: Cache;
            agenda, agenda_mut: Agenda;
            listeners, listeners_mut: Listeners;
            flow, flow_mut: Flow;
            finished, finished_mut: BTreeMap<u64, AcknowledgedDelivery>;
        }
        readable {
            output: Output;
            sites: Sites;
            clock: Clock;
        }
        copied {
            now: Time;
            undecided_since: Option<Time>;
            is_full: bool;
            memory_bytes_max: u64;
        }
    }

    /// Returns the job of the current operation if it has one, without marking the operation as begun.
    pub(super) fn begun_job(&self) -> Option<&Job> {
        self.keeper.job.as_deref()
    }

    pub(super) const fn count_refused_request(&mut self) {
        self.keeper.requests.refused += 1;
    }

    pub(super) fn wake(&mut self, owner: Owner, time: Time) {
        self.keeper.agenda.wake(owner, time);
    }

    /// Charges the cost of visiting `count` items in memory.
    pub(super) const fn visit(&mut self, count: usize) {
        self.keeper.cache.visit(count);
    }

    /// Sends a message after the commit.
    pub(super) fn send(&mut self, answer: Answer) {
        self.keeper.output.answers.push(answer);
    }
}
