//! Records the work that a store has refused for lack of room, for the operator's list of problems.
//!
//! The check that refuses notes the cause, because only it knows if the client was within its share. The end of the
//! operation adds the client's name. Nothing here is stored, so after a start the next refusal shows a cause again.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::hash::fnv1a;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::{PROBLEM_LASTING_MS, PROBLEM_RECENT_MS};
use glocal_core::outcome::{ClientNames, RefusedClients, StoreResource};
use glocal_core::time::Time;

use super::ledger::{AccountId, Resource};
use crate::keeper::state::catalog::Stream;
use crate::keeper::{Keeper, Operation, StreamId};

/// Number of a store's records of refusals from which on further full streams of the tenant share one.
const REFUSAL_RECORDS_MAX: usize = 32;
/// Free part of a quota below which it counts as full, in bytes: the size of a large reading. In a small quota, it is
/// one percent.
const QUOTA_FULL_BYTES: u64 = 4_096;

/// Recent refusals of one cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusalReport {
    /// The thing that was lacking.
    pub room: StoreResource,
    /// True if the clients were within their shares, and no limit of their own has refused them.
    pub is_within_share: bool,
    /// True if the same work would probably be refused now.
    pub is_lasting: bool,
    /// The stream that the work was for, if it is known.
    pub stream: Option<String>,
    /// The clients. The store's own work, such as a copy, has none.
    pub clients: ClientNames,
    /// Time since the last refusal, in milliseconds.
    pub idle_ms: u64,
}

/// Recent refusals of one tenant.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Refusals {
    records: BTreeMap<Cause, Record>,
    /// Cause that the running step of an operation has noted.
    noted: Option<Cause>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cause {
    room: StoreResource,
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
    /// Begins the step of an operation. Earlier refusals were of the store's own work.
    #[inline]
    pub(in crate::keeper) const fn begin(&mut self) {
        self.noted = None;
    }

    fn note(&mut self, mut cause: Cause, now: Time) -> &mut Record {
        if self.records.len() >= REFUSAL_RECORDS_MAX && !self.records.contains_key(&cause) {
            cause.stream = None;
        }
        self.noted = Some(cause);
        let record = self.records.entry(cause).or_default();
        record.at = now;
        record
    }
}

impl Keeper {
    /// Notes that a stream, the quota or the disk has no room for a message of this size.
    #[cold]
    pub(in crate::keeper) fn note_no_capacity(&mut self, stream: StreamId, bytes: u64, error: &ApiError) {
        let Some(room) = capacity_of(error) else { return };
        // As in the ledger, no share is larger than half of a limit.
        let is_within_share =
            room == StoreResource::Disk || (room == StoreResource::Quota && bytes <= self.quota.bytes / 2);
        self.refusals.note(Cause { room, is_within_share, stream: Some(stream) }, self.now).bytes = bytes;
    }

    /// Counts and notes that the ledger has refused an account.
    pub(in crate::keeper) fn refuse_account(&mut self, account: AccountId, room: StoreResource, is_within_share: bool) {
        self.ledger.refuse(account);
        self.refusals.note(Cause { room, is_within_share, stream: None }, self.now);
    }

    /// Notes that a site has refused a greedy name, see [`super::backlog`].
    pub(in crate::keeper) fn refuse_greedy(&mut self, stream: StreamId) {
        self.refusals
            .note(Cause { room: StoreResource::Backlog, is_within_share: false, stream: Some(stream) }, self.now);
    }

    /// Returns true if an account, with `bytes` more, has no more than its share of a limit.
    pub(in crate::keeper) fn is_within_share(
        &self,
        account: AccountId,
        resource: Resource,
        bytes: u64,
        limit: u64,
    ) -> bool {
        self.ledger.is_modest(account, resource, bytes, 0, limit)
    }

    /// Notes the error of a refused operation, unless its check has done so.
    pub(in crate::keeper) fn note_error(&mut self, error: &ApiError) {
        let Some(room) = capacity_of(error).filter(|_| self.refusals.noted.is_none()) else { return };
        let (room, is_within_share) = match room {
            StoreResource::Disk if self.is_full => (room, true),
            // The request has asked for more than the tenant may have, such as a stream above the quota.
            StoreResource::Disk | StoreResource::Quota => (StoreResource::Request, false),
            _ => (room, false),
        };
        self.refusals.note(Cause { room, is_within_share, stream: None }, self.now);
    }

    /// Ends the step of an operation. Adds its sender to the record of a refusal, if there was one.
    #[inline]
    pub(in crate::keeper) fn note_refused_client(&mut self, operation: &Operation) {
        let Some(cause) = self.refusals.noted.take() else { return };
        let name = operation.permissions.author().name();
        if let Some(record) = self.refusals.records.get_mut(&cause)
            && !name.is_empty()
            && !operation.permissions.comes_from_store()
        {
            record.clients.note(fnv1a(name.bytes()), || name.to_owned(), self.now);
        }
    }

    /// Returns the refusals within [`PROBLEM_RECENT_MS`], and forgets earlier ones.
    pub(crate) fn survey_refusals(&mut self, now: Time) -> Vec<RefusalReport> {
        let free_bytes = self.free_bytes();
        let streams = self.refusals.records.keys().filter_map(|cause| cause.stream);
        let rolling =
            BTreeSet::from_iter(streams.filter(|id| self.catalog.stream(*id).is_ok_and(|one| self.rolls(one))));
        let Self { refusals, catalog, is_full, .. } = self;
        refusals.records.retain(|_, record| now < record.at.plus_millis(PROBLEM_RECENT_MS));
        let report = |(cause, record): (&Cause, &mut Record)| {
            let idle_ms = now.micros_since(record.at) / 1000;
            let is_lasting = match cause.room {
                StoreResource::Quota => {
                    record.bytes > free_bytes && !cause.stream.is_some_and(|id| rolling.contains(&id))
                }
                StoreResource::Disk => *is_full,
                _ => idle_ms < PROBLEM_LASTING_MS,
            };
            let stream = cause.stream.and_then(|id| catalog.stream(id).ok());
            RefusalReport {
                room: cause.room,
                is_within_share: cause.is_within_share,
                is_lasting,
                stream: stream.map(|stream| stream.row.config.name.clone()),
                clients: record.clients.recent(now),
                idle_ms,
            }
        };
        refusals.records.iter_mut().map(report).collect()
    }

    /// Returns true if the quota has no room for a usual message. A stream that deletes its oldest messages still takes
    /// new ones then, and so does the reserve of a site's modest writers. With these, only a refusal tells.
    pub(in crate::keeper) fn is_out_of_capacity(&self) -> bool {
        let usual_bytes = QUOTA_FULL_BYTES.min(self.quota.bytes / 100);
        let takes_more = |stream: &Stream| stream.is_over(1, usual_bytes) || self.rolls(stream);
        let has_reserve = self.refusals.records.keys().any(|cause| cause.room == StoreResource::Backlog);
        self.free_bytes() < usual_bytes
            && !has_reserve
            && !self.catalog.streams.values().any(|stream| takes_more(stream))
    }

    fn free_bytes(&self) -> u64 {
        self.quota.bytes.saturating_sub(self.used_bytes())
    }
}

fn capacity_of(error: &ApiError) -> Option<StoreResource> {
    StoreResource::of_error(ErrorKind::of(error.code, error.err_code)?)
}
