//! Handles the purges that clients send to the mirror of a key-value bucket or object store. It forwards them to the
//! replicated stream (the *origin*), or refuses them.
//!
//! The mirror would never receive purged messages again, so it deletes nothing at a client's request. NATS clients
//! purge single subjects at the store from which they read: the chunks of a deleted or replaced object, or a deleted
//! key. The mirror forwards such a purge to its origin, and later applies the deletion like any other. It refuses all
//! other purges and deletions.

use std::collections::VecDeque;

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::SiteName;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Plan, Source};
use crate::config::{Transform, parse_literal_subject, read_json};
use crate::keeper::bounds::retention::Deletion;
use crate::keeper::copies::host::{Copies, CopiesView, Parts};
use crate::keeper::gate::name_of;
use crate::keeper::requests::advisory::reason_text;
use crate::keeper::requests::answers::error_json;
use crate::keeper::requests::strict::check_body;
use crate::keeper::{Address, Answer, CopyState, Operation, Owner, SourceId, StreamId};
use crate::limits::MIRROR_PURGES_MAX;
use crate::protocol::{Mode, Request, RequestPurpose, parse_refusal};

/// Estimated memory of a waiting purge with the longest reply subject, in bytes.
const WAITING_BYTES: u64 = 1536;
/// Number of waiting purges that are searched for the cost of one visit.
const PURGES_PER_VISIT: usize = 8;

/// Purges that wait for their origins, oldest first.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Purges(VecDeque<Waiting>);

#[derive(Debug)]
struct Waiting {
    /// Mirror, and number of the request.
    key: (SourceId, u64),
    /// Store of the origin.
    store: String,
    client: Address,
}

/// Response of an origin to a successful purge.
#[derive(Deserialize)]
struct Purged {
    purged: u64,
}

impl Purges {
    pub(in crate::keeper) fn bytes(&self) -> u64 {
        self.0.len() as u64 * WAITING_BYTES
    }
}

impl Copies<'_> {
    /// Forwards a purge to the origin, if the stream `name` mirrors a bucket and forwarding is safe. Returns true if
    /// the purge was forwarded.
    pub(in crate::keeper) fn forward_purge(&mut self, name: &str, operation: &Operation) -> Result<bool, ApiError> {
        let Ok(stream) = self.catalog().stream_id(name) else { return Ok(false) };
        let Some((id, source)) = self.sources().of(stream).next() else { return Ok(false) };
        let Some(plan) = source.plan.as_deref() else { return Ok(false) };
        if plan.mode != Mode::Bucket {
            return Ok(false);
        }
        check_body(&["STREAM", "PURGE", name], &operation.payload)?;
        let Deletion { filter, seq, keep } = read_json(&operation.payload)?;
        let store = source.store(self.sites()).to_owned();
        if seq != 0 || !may_forward(plan, &store, &filter) || self.catalog().stream(stream)?.row.config.deny_purge {
            return Ok(false);
        }
        self.check_contact(source)?;

        let number = self.next_request_number();
        let creator = name_of(&*operation.permissions).to_owned();
        let request =
            Request { number, creator, filters: vec![filter], ..self.request_of(id, RequestPurpose::Purge { keep })? };
        self.send_to_origin(id, &request)?;
        if let Some(client) = operation.reply.clone() {
            self.sources_mut().purges.0.push_back(Waiting { key: (id, number), store, client });
        }
        if self.sources().purges.0.len() > MIRROR_PURGES_MAX
            && let Some(oldest) = self.sources_mut().purges.0.pop_front()
        {
            self.give_up_purge(oldest);
        }
        Ok(true)
    }

    /// Refuses a purge while the origin is unreachable, or before the mirror has received its first batch.
    fn check_contact(&self, source: &Source) -> Result<(), ApiError> {
        let is_silent = source.fault.as_ref().is_some_and(|fault| fault.state == CopyState::Unreachable);
        if !is_silent
            && source.row.position.is_some()
            && !self.sources().unreachable.contains(source.store(self.sites()))
        {
            return Ok(());
        }
        let origin = source.origin_name(self.sites());
        let reason = format!("nothing was purged: this mirror has no contact with its origin '{origin}'");
        Err(ApiError::new(ErrorKind::Unavailable, reason))
    }

    /// Forwards the response of the store `from` to the client. Returns false if no purge waits for that response.
    pub(super) fn on_purge_response(&mut self, from: &str, key: (SourceId, u64), payload: &[u8]) -> bool {
        let Parts { cache, sources, .. } = self.parts();
        let purges = &mut sources.purges.0;
        cache.visit(purges.len() / PURGES_PER_VISIT);
        let index = purges.iter().position(|waiting| waiting.key == key && waiting.store == from);
        let Some(waiting) = index.and_then(|index| purges.remove(index)) else { return false };
        if let Some(error) = parse_refusal(payload) {
            let description = format!("the origin at '{from}' answers: {}", reason_text(error.description.as_bytes()));
            self.end_purge(waiting, json!({ "error": error_json(&ApiError { description, ..error }) }));
        } else if let Ok(Purged { purged }) = serde_json::from_slice(payload) {
            self.end_purge(waiting, json!({ "success": true, "purged": purged }));
        } else {
            self.give_up_purge(waiting);
        }
        true
    }

    /// Fails the waiting purges for a store that is unreachable.
    pub(super) fn give_up_purges(&mut self, store: &str) {
        for waiting in std::mem::take(&mut self.sources_mut().purges.0) {
            if waiting.store == store {
                self.give_up_purge(waiting);
            } else {
                self.sources_mut().purges.0.push_back(waiting);
            }
        }
    }

    fn give_up_purge(&mut self, waiting: Waiting) {
        let reason = format!("the mirror's origin at '{}' has not answered, and may have purged or not", waiting.store);
        self.end_purge(waiting, json!({ "error": error_json(&ApiError::new(ErrorKind::Unavailable, reason)) }));
    }

    fn end_purge(&mut self, waiting: Waiting, content: Value) {
        self.send(Answer::typed(waiting.client, "STREAM.PURGE", content));
        // The home sends responses only after a step, so schedule one.
        self.wake(Owner::Source(waiting.key.0), self.now());
    }
}

impl CopiesView<'_> {
    /// Refuses a deletion in the mirror of a bucket or object store.
    pub(in crate::keeper) fn check_not_bucket_mirror(&self, stream: StreamId) -> Result<(), ApiError> {
        let config = &self.catalog.stream(stream)?.row.config;
        let Some(origin) = &config.mirror else { return Ok(()) };
        if origin.bucket_subjects().is_none() {
            return Ok(());
        }
        let store = origin.store().unwrap_or(self.sites.own_name());
        let reason = format!(
            "'{}' is a mirror, and would lack these messages for good: delete them in its origin '{}@{store}'",
            config.name, origin.name
        );
        Err(ApiError::new(ErrorKind::CannotPurge, reason))
    }
}

/// Returns true if a purge with this filter means the same at the origin, which is in `store`.
fn may_forward(plan: &Plan, store: &str, filter: &str) -> bool {
    // NATS clients cannot write the description of an object to another site, and purge the object's chunks even if
    // that write has failed.
    let reaches_origin = store == SiteName::HOME || !filter.starts_with("$O.");
    let is_copied = parse_literal_subject(filter)
        .is_some_and(|subject| plan.transforms.iter().any(|rule| rule.from.matches(subject)));
    reaches_origin && is_copied && !plan.transforms.iter().any(Transform::renames)
}
