//! Connects the replication code (the *copies*: sources and mirrors) to the keeper. This file lists everything that the
//! copies can access, which the compiler enforces because the `keeper` field is private to this file.
//!
//! The keeper and the copies call each other within one step. For example, a definition creates a stream, and the new
//! stream schedules its sources. [`Copies`] therefore borrows the keeper, which owns all state. The session store, in
//! contrast, owns its state.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::mesh::edge::Pace;
use glocal_core::name::{RawFilter, SiteName};
use glocal_core::time::Time;
use serde_json::Value;

use super::definitions::{Definitions, Gap};
use super::quarantine::QuarantineReport;
use super::source::{CopySurvey, Sources};
use crate::clock::Clock;
use crate::keeper::bounds::expiry::Ttl;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::gate::{Admission, Locked, QuarantineTurn, Stop};
use crate::keeper::lend::{lend, lend_fields};
use crate::keeper::publishing::room::{Allowance, Shape};
use crate::keeper::reading::spans::Spans;
use crate::keeper::requests::changes::ChangeSet;
use crate::keeper::state::catalog::{Catalog, Stream};
use crate::keeper::{
    Address, Agenda, Answer, Cache, ConsumerId, Job, Keeper, Operation, Owner, Permissions, Progress, Quota,
    RemovalKind, Sites, SourceId, StepError, StreamId,
};
use crate::key::Key;
use crate::protocol::Request;
use crate::rows::{Entry, Pending, StateRow, Stored, StreamRow};

/// Sources, mirrors, their origins and the definitions of one tenant, during one call of its keeper.
pub(in crate::keeper) struct Copies<'k> {
    keeper: &'k mut Keeper,
}

/// Fields of the keeper that the copies use, for statements that borrow several of them at once.
pub(super) struct Parts<'k> {
    pub(super) catalog: &'k mut Catalog,
    pub(super) cache: &'k mut Cache,
    pub(super) agenda: &'k mut Agenda,
    pub(super) sources: &'k mut Sources,
    pub(super) definitions: &'k mut Definitions,
    pub(super) answers: &'k mut Vec<Answer>,
    pub(super) sites: &'k Sites,
    pub(super) clock: &'k Clock,
    pub(super) now: Time,
}

/// Read-only view of the replication state. It reads no rows.
pub(in crate::keeper) struct CopiesView<'k> {
    pub(super) catalog: &'k Catalog,
    pub(super) sources: &'k Sources,
    pub(super) definitions: &'k Definitions,
    pub(super) sites: &'k Sites,
    pub(super) clock: &'k Clock,
    pub(super) now: Time,
}

impl Keeper {
    pub(in crate::keeper) const fn copies(&mut self) -> Copies<'_> {
        Copies { keeper: self }
    }

    pub(in crate::keeper) const fn copies_view(&self) -> CopiesView<'_> {
        let Self { catalog, sources, definitions, sites, clock, now, .. } = self;
        CopiesView { catalog, sources, definitions, sites, clock, now: *now }
    }

    /// Sets the identity of the keeper's own store and the tenant's sites.
    pub(crate) fn set_sites(&mut self, sites: Sites) {
        if self.sites == sites {
            return;
        }
        let before = std::mem::replace(&mut self.sites, sites);
        self.copies().follow_sites(&before);
    }

    /// Records whether a store is reachable.
    pub(crate) fn set_reachable(&mut self, site: Option<&SiteName>, is_reachable: bool) {
        self.set_peer_reachable(site, is_reachable);
        self.copies().set_reachable(site, is_reachable);
    }

    /// Records the pace of the first edge on the route to a store.
    pub(crate) fn set_pace(&mut self, site: Option<&SiteName>, pace: Pace) {
        self.copies().set_pace(site, pace);
    }

    /// Handles a message that the store `from` has sent to the reply key of a peer session, a claim, a source or a
    /// mirror.
    pub(crate) fn copied(&mut self, from: Option<&SiteName>, key: &str, headers: &[u8], payload: Bytes) {
        if self.handle_peer_response(from, key, &payload) || self.on_claim_response(from, key, &payload) {
            return;
        }
        self.copies().on_reply(from, key, headers, payload);
    }

    /// Returns the totals of all sources and mirrors, and the `max` most urgent of them.
    pub(crate) fn survey_copies(&self, max: usize, now: Time) -> CopySurvey {
        self.copies_view().survey_copies(max, now)
    }

    /// Returns at most `max` gaps.
    pub(crate) fn survey_gaps(&self, max: usize, now: Time) -> Vec<Gap> {
        self.copies_view().survey_gaps(max, now)
    }

    /// Returns the `max` streams with the most quarantined messages.
    pub(crate) fn survey_quarantines(&self, max: usize) -> Vec<QuarantineReport> {
        self.copies_view().survey_quarantines(max)
    }

    /// Returns the number of sources and mirrors.
    pub(crate) fn copy_count(&self) -> usize {
        self.sources.all.len()
    }
}

/// Methods of the keeper that the copies may call.
impl Copies<'_> {
    lend! {
        // The store, its capacity, and the current operation.
        fn site(&self) -> Option<&str>;
        fn used_bytes(&self) -> u64;
        fn capacity_bytes(&self) -> u64;
        fn has_memory(&self) -> bool;
        fn check_memory(&self, bytes: u64) -> Result<(), ApiError>;
        fn job(&mut self) -> &mut Job;
        fn resume_paused(&mut self);

        // Access to messages, with permission checks.
        fn admit_copy(&mut self, id: SourceId, message: Stored) -> Result<Admission, Stop>;
        fn message(&mut self, stream: StreamId, seq: u64, ahead: u64) -> Result<Locked, StepError>;
        fn judge_claim(&mut self, claim: &Request, operation: &Operation) -> Result<Progress, StepError>;
        fn subjects_of_home(&self) -> Arc<[RawFilter]>;

        // Reading a stream.
        fn state(&self, stream: StreamId) -> Result<StateRow, ApiError>;
        fn entry(&self, stream: StreamId, seq: u64) -> Result<Option<&Entry>, StepError>;
        fn entries(&self, stream: StreamId, from: u64) -> Result<&[Entry], StepError>;
        fn spans(&self, id: StreamId) -> Result<Spans, ApiError>;
        fn is_schedule(&self, stream: StreamId, entry: &Entry) -> Result<bool, StepError>;
        fn oldest_limited(&self, stream: StreamId) -> Result<&Entry, StepError>;
        fn find_first(&mut self, stream: StreamId, from: u64, filters: &[RawFilter], from_ns: u64)
            -> Result<Progress<Option<u64>>, StepError>;
        fn count_after(&mut self, stream: StreamId, looked: u64, filters: &[RawFilter])
            -> Result<Progress<Pending>, StepError>;

        // Storing messages.
        fn settle_for_capacity(&mut self, stream: StreamId) -> Result<Progress, StepError>;
        fn capacity_error(&mut self, stream: StreamId, shape: &Shape, allowance: Allowance)
            -> Result<Option<ApiError>, StepError>;
        fn add_copied_counter(&mut self, stream: StreamId, message: &mut Stored, origin: &str, subject_at_origin: &str)
            -> Result<Progress<bool>, StepError>;
        fn append_expiring(&mut self, admission: &Admission, template: Entry, ttl: Option<Ttl>)
            -> Result<u64, StepError>;
        fn state_mut(&mut self, stream: StreamId) -> Result<&mut StateRow, ApiError>;
        fn record_resumption(&mut self, id: StreamId) -> Result<(), ApiError>;

        // Deleting messages.
        fn remove(&mut self, stream: StreamId, seq: u64) -> Result<bool, StepError>;
        fn trim(&mut self, stream: StreamId) -> Result<(), StepError>;
        fn purge(&mut self, name: &str, operation: &Operation) -> Result<Progress<Value>, StepError>;
        fn prepare_finish(&mut self, id: ConsumerId, seq: u64) -> Result<bool, StepError>;
        fn check_from(&mut self, stream: StreamId, seq: u64) -> Result<(), ApiError>;
        fn expire_before_delivery(&mut self, stream: StreamId, seq: u64) -> Result<Progress, StepError>;

        // Streams and consumers.
        fn create_stream(&mut self, name: &str, operation: &Operation) -> Result<Progress<Value>, StepError>;
        fn update_stream(&mut self, name: &str, operation: &Operation) -> Result<Progress<Value>, StepError>;
        fn continue_changes(&mut self) -> Result<Progress<&ChangeSet>, StepError>;
        fn put_stream(&mut self, stream_id: StreamId, stream: Stream);
        fn discard_stream(&mut self, stream_id: StreamId) -> Result<(), StepError>;
        fn check_siblings(&mut self, stream: StreamId, own: Option<ConsumerId>, filters: &[RawFilter])
            -> Result<Progress, StepError>;
        fn put_consumer(&mut self, consumer: Consumer);
        fn delete_consumer(&mut self, id: ConsumerId) -> Result<(), StepError>;
        fn send_advisory(&mut self, name: &str, facts: &Value, failed: Option<ConsumerId>);

        // Quarantines.
        fn await_quarantine_turn(&mut self, id: SourceId, message: &Stored) -> Result<QuarantineTurn, Stop>;
        fn admit_released(&mut self, stream: StreamId, subject: Arc<str>, message: Locked, permissions: &dyn Permissions)
            -> Result<Admission, Stop>;
        fn release_to_request(&mut self, message: Locked, permissions: &dyn Permissions) -> Result<Stored, ApiError>;
        fn put_new_stream(&mut self, row: StreamRow, filters: Vec<RawFilter>) -> Result<StreamId, ApiError>;
        fn settle(&mut self, stream: StreamId) -> Result<Progress, StepError>;
        fn check_capacity_of_moved(&mut self, stream: StreamId, message: &Stored, allowance: Allowance)
            -> Result<(), StepError>;
        fn prepare_removal(&mut self, stream: StreamId, seq: u64) -> Result<Option<Entry>, StepError>;
        fn note_removal(&mut self, stream: &str, kind: RemovalKind, permissions: &dyn Permissions);
        fn pause_until<T>(&mut self, time: Time) -> Result<Progress<T>, StepError>;
        fn page_bytes(&self) -> usize;

        // The session store, whose peers use the same requests as replication.
        fn serve_peer(&mut self, operation: &Operation) -> Option<Result<Progress, StepError>>;
    }

    pub(super) fn unlock_for_replication(message: Locked, creator: &dyn Permissions) -> Option<Stored> {
        Keeper::unlock_for_replication(message, creator)
    }

    pub(super) fn open_push(&mut self, id: ConsumerId) {
        self.keeper.consumers().open_push(id);
    }

    pub(super) fn is_congested(&self, to: &Address) -> bool {
        self.keeper.flow.is_congested(to)
    }
}

/// Fields of the keeper that the copies may use.
impl Copies<'_> {
    pub(super) const fn parts(&mut self) -> Parts<'_> {
        let Keeper { catalog, cache, agenda, sources, definitions, output, sites, clock, now, .. } = self.keeper;
        let answers = &mut output.answers;
        Parts { catalog, cache, agenda, sources, definitions, answers, sites, clock, now: *now }
    }

    pub(super) const fn view(&self) -> CopiesView<'_> {
        self.keeper.copies_view()
    }

    lend_fields! {
        writable {
            catalog, catalog_mut: Catalog;
            cache, cache_mut: Cache;
            sources, sources_mut: Sources;
            definitions, definitions_mut: Definitions;
        }
        readable {
            sites: Sites;
            clock: Clock;
        }
        copied {
            now: Time;
            quota: Quota;
            is_full: bool;
            memory_bytes_max: u64;
        }
    }

    pub(super) const fn agenda_mut(&mut self) -> &mut Agenda {
        &mut self.keeper.agenda
    }

    pub(super) fn wake(&mut self, owner: Owner, time: Time) {
        self.keeper.agenda.wake(owner, time);
    }

    /// Adds a row of the catalog to the next commit.
    pub(super) fn touch(&mut self, key: Key) {
        self.keeper.cache.touch(key);
    }

    /// Charges the cost of visiting `count` items in memory.
    pub(super) const fn visit(&mut self, count: usize) {
        self.keeper.cache.visit(count);
    }

    /// Charges other work, see [`Keeper::take_cost`].
    pub(super) const fn charge(&mut self, cost: u64) {
        self.keeper.cache.cost += cost;
    }

    /// Sends a message after the commit.
    pub(super) fn send(&mut self, answer: Answer) {
        self.keeper.output.answers.push(answer);
    }

    pub(super) fn send_all(&mut self, answers: impl IntoIterator<Item = Answer>) {
        self.keeper.output.answers.extend(answers);
    }
}
