//! Records the work that a store has refused for lack of capacity, for the operator's list of problems.
//!
//! The failing check records the cause, because only that check can determine whether the client was within its share.
//! The client identity is added at the end of the operation. The records are not stored, so after a restart a cause
//! reappears with the next refusal.

use std::collections::BTreeMap;

use glocal_core::hash::fnv1a;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::{PROBLEM_ONGOING_MS, PROBLEM_RECENT_MS};
use glocal_core::outcome::{ClientNames, RefusedClients, StoreResource};
use glocal_core::time::Time;

use super::ledger::{AccountId, Resource};
use crate::keeper::{Keeper, Operation, StreamId};

/// Maximum number of refusal records with a stream. Beyond it, further full streams of the tenant share one record.
const REFUSAL_RECORDS_MAX: usize = 32;
/// Free space below which a quota counts as full, in bytes: the size of a large sensor reading. For a small quota, one
/// percent is used instead.
const QUOTA_FULL_BYTES: u64 = 4_096;

/// Recent refusals of one cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusalReport {
    /// The resource that was exhausted.
    pub resource: StoreResource,
    /// True if the clients were within their shares, and no limit of their own has refused them.
    pub is_within_share: bool,
    /// True if the same work would probably be refused now.
    pub is_lasting: bool,
    /// The stream that the work was for, if it is known.
    pub stream: Option<String>,
    /// The refused clients. Empty for the store's own work, such as replication.
    pub clients: ClientNames,
    /// Time since the last refusal, in milliseconds.
    pub idle_ms: u64,
}

/// Recent refusals of one tenant.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Refusals {
    records: BTreeMap<Cause, Record>,
    /// Cause that was recorded during the current step of an operation.
    current_cause: Option<Cause>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cause {
    resource: StoreResource,
    is_within_share: bool,
    /// The stream that the work was for.
    stream: Option<StreamId>,
}

#[derive(Debug, Default)]
struct Record {
    at: Time,
    /// Size of the last message that the quota has refused.
    bytes: u64,
    clients: RefusedClients,
}

impl Refusals {
    /// Begins the step of an operation. A cause that was recorded earlier belongs to the store's own work, and is
    /// cleared.
    #[inline]
    pub(in crate::keeper) const fn begin(&mut self) {
        self.current_cause = None;
    }

    fn note(&mut self, mut cause: Cause, now: Time) -> &mut Record {
        if self.records.len() >= REFUSAL_RECORDS_MAX && !self.records.contains_key(&cause) {
            cause.stream = None;
        }
        self.current_cause = Some(cause);
        let record = self.records.entry(cause).or_default();
        record.at = now;
        record
    }
}

impl Keeper {
    /// Records that a stream, the quota or the disk has no capacity for a message of this size.
    #[cold]
    pub(in crate::keeper) fn note_no_capacity(&mut self, stream: StreamId, bytes: u64, error: &ApiError) {
        let Some(resource) = exhausted_resource(error) else { return };
        // As in the ledger, no share is larger than half of a limit.
        let is_within_share =
            resource == StoreResource::Disk || (resource == StoreResource::Quota && bytes <= self.quota.bytes / 2);
        self.refusals.note(Cause { resource, is_within_share, stream: Some(stream) }, self.now).bytes = bytes;
    }

    /// Counts and records that the ledger has refused an account.
    pub(in crate::keeper) fn refuse_account(
        &mut self,
        account: AccountId,
        resource: StoreResource,
        is_within_share: bool,
    ) {
        self.ledger.count_refusal(account);
        self.refusals.note(Cause { resource, is_within_share, stream: None }, self.now);
    }

    /// Records that a site has refused a greedy writer, see [`super::backlog`].
    pub(in crate::keeper) fn refuse_greedy(&mut self, stream: StreamId) {
        self.refusals
            .note(Cause { resource: StoreResource::Backlog, is_within_share: false, stream: Some(stream) }, self.now);
    }

    /// Returns true if an account, with `bytes` more, has no more than its share of a limit.
    pub(in crate::keeper) fn is_within_share(
        &self,
        account: AccountId,
        resource: Resource,
        bytes: u64,
        limit: u64,
    ) -> bool {
        self.ledger.fits_share_or_free(account, resource, bytes, 0, limit)
    }

    /// Records the error of a refused operation, unless the failing check has already recorded a cause.
    pub(in crate::keeper) fn note_error(&mut self, error: &ApiError) {
        if self.refusals.current_cause.is_some() {
            return;
        }
        let Some(exhausted) = exhausted_resource(error) else { return };
        let (resource, is_within_share) = match exhausted {
            StoreResource::Disk if self.is_full => (exhausted, true),
            // The request itself exceeds the tenant's limits, for example with a stream that is larger than the quota.
            StoreResource::Disk | StoreResource::Quota => (StoreResource::Request, false),
            _ => (exhausted, false),
        };
        self.refusals.note(Cause { resource, is_within_share, stream: None }, self.now);
    }

    /// Ends the step of an operation. Adds its sender to the record of a refusal, if there was one.
    #[inline]
    pub(in crate::keeper) fn note_refused_client(&mut self, operation: &Operation) {
        let Some(cause) = self.refusals.current_cause.take() else { return };
        let name = operation.permissions.author().name();
        if let Some(record) = self.refusals.records.get_mut(&cause)
            && !name.is_empty()
            && !operation.permissions.comes_from_store()
        {
            record.clients.note(fnv1a(name.bytes()), || name.to_owned(), self.now);
        }
    }

    /// Returns the refusals within [`PROBLEM_RECENT_MS`], and removes older ones.
    pub(crate) fn survey_refusals(&mut self, now: Time) -> Vec<RefusalReport> {
        let free_bytes = self.free_bytes();
        let Self { refusals, catalog, is_full, .. } = self;
        refusals.records.retain(|_, record| now < record.at.plus_millis(PROBLEM_RECENT_MS));
        let mut reports = Vec::new();
        for (cause, record) in &mut refusals.records {
            let idle_ms = now.micros_since(record.at) / 1000;
            let is_lasting = match cause.resource {
                StoreResource::Quota => record.bytes > free_bytes,
                StoreResource::Disk => *is_full,
                _ => idle_ms < PROBLEM_ONGOING_MS,
            };
            let stream = cause.stream.and_then(|id| catalog.stream(id).ok());
            reports.push(RefusalReport {
                resource: cause.resource,
                is_within_share: cause.is_within_share,
                is_lasting,
                stream: stream.map(|stream| stream.row.config.name.clone()),
                clients: record.clients.recent(now),
                idle_ms,
            });
        }
        reports
    }

    /// Returns true if the quota has no space for a typical message. Returns false if a stream can delete its oldest
    /// messages to accept new ones, or if a site keeps a reserve for its small writers. In those cases, only an actual
    /// refusal shows the problem.
    pub(in crate::keeper) fn is_out_of_capacity(&self) -> bool {
        let usual_bytes = QUOTA_FULL_BYTES.min(self.quota.bytes / 100);
        let has_reserve = self.refusals.records.keys().any(|cause| cause.resource == StoreResource::Backlog);
        self.free_bytes() < usual_bytes
            && !has_reserve
            && !self.catalog.streams.values().any(|stream| stream.exceeds_limits(1, usual_bytes))
    }

    fn free_bytes(&self) -> u64 {
        self.quota.bytes.saturating_sub(self.used_bytes())
    }
}

/// Returns the resource whose lack caused an error, or `None` for other errors.
fn exhausted_resource(error: &ApiError) -> Option<StoreResource> {
    StoreResource::of_error(ErrorKind::of(error.code, error.err_code)?)
}
