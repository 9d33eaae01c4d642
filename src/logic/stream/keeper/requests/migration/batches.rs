//! Handles `MIGRATE.STORE`, which applies a batch from a nats-server to a stream that is being migrated. Each step
//! applies one message or deletion.

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::HEADERS_BYTES_MAX;
use serde_json::{Value, json};

use crate::keeper::bounds::expiry::Ttl;
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::publishing::directives::{Directives, Header};
use crate::keeper::{Keeper, Operation, Permissions, Progress, StepError, StreamId, done};
use crate::key::Kind;
use crate::limits::FIRST_SEQUENCE_MAX;
use crate::protocol::{Message, MigrationBatch};
use crate::rows::{Entry, Stored};

/// Progress in a batch.
#[derive(Debug)]
pub(in crate::keeper) struct Unpacking {
    stream: StreamId,
    batch: MigrationBatch,
    /// Number of the batch's deleted ranges that have been applied.
    ranges_done: usize,
    /// Number of the batch's messages that have been applied.
    messages_done: usize,
}

impl Keeper {
    /// Buffers the payload of the next batch's first message.
    pub(super) fn hold_payload(&mut self, stream: StreamId, operation: &Operation) -> Result<Value, ApiError> {
        self.held_payload = operation.payload.clone();
        self.migration_ack(stream)
    }

    /// Runs one step of a `STORE` request.
    pub(super) fn unpack(&mut self, stream: StreamId, operation: &Operation) -> Result<Progress<Value>, StepError> {
        let mut unpacking = match self.job().take_state::<Box<Unpacking>>() {
            Some(unpacking) if unpacking.stream == stream => unpacking,
            // The stream was deleted and created again while this request was set aside.
            Some(_) => return Err(ApiError::stream_not_found().into()),
            None => Box::new(Unpacking {
                stream,
                batch: self.read_migration_batch(stream, operation)?,
                ranges_done: 0,
                messages_done: 0,
            }),
        };
        let result = self.unpack_next(&mut unpacking, &*operation.permissions);
        let job = self.job();
        // A later batch must not overtake the messages of this one.
        job.may_step_aside = unpacking.batch.messages.is_empty();
        job.put_state(unpacking);
        done!(result?);
        Ok(Progress::Done(self.migration_ack(stream)?))
    }

    /// Returns a response in the format of a publish acknowledgement.
    fn migration_ack(&self, stream: StreamId) -> Result<Value, ApiError> {
        let stream = self.catalog.stream(stream)?;
        Ok(json!({ "stream": stream.row.config.name, "seq": stream.state.last }))
    }

    /// Decodes a batch, and attaches the payload that `HOLD` has buffered.
    fn read_migration_batch(&mut self, stream: StreamId, operation: &Operation) -> Result<MigrationBatch, ApiError> {
        self.cache.cost += operation.payload.len() as u64;
        let mut batch = MigrationBatch::decode(&operation.payload).ok_or_else(ApiError::bad_request)?;
        let last = self.state(stream)?.last;
        // Retained values get new sequences, and an import deletes none.
        if self.is_retained_stream(stream) {
            batch.deleted.clear();
        } else if last < batch.after {
            return Err(ApiError::wrong_last_sequence(last));
        }
        // `held` is the checksum of the buffered payload, or 0 if the batch has all its payloads.
        if batch.held != 0 {
            let payload = std::mem::take(&mut self.held_payload);
            self.cache.cost += payload.len() as u64;
            // A restart has lost the payload, or another migration has replaced it.
            if MigrationBatch::checksum(&payload) != batch.held {
                return Err(ApiError::unavailable());
            }
            batch.messages.first_mut().ok_or_else(ApiError::bad_request)?.payload = payload;
        }
        Ok(batch)
    }

    /// Applies the next deletion or message. Messages that an earlier attempt has stored are skipped.
    fn unpack_next(&mut self, unpacking: &mut Unpacking, permissions: &dyn Permissions) -> Result<Progress, StepError> {
        let stream = unpacking.stream;
        if let Some(range) = unpacking.batch.deleted.get(unpacking.ranges_done) {
            done!(self.copies().delete_range(stream, range)?);
            unpacking.ranges_done += 1;
            return Ok(Progress::More);
        }
        let Some(message) = unpacking.batch.messages.get(unpacking.messages_done) else {
            return Ok(Progress::Done(()));
        };
        if self.is_retained_stream(stream) {
            done!(self.import_value(message, permissions).map_err(|error| with_sequence(message, error))?);
        } else if message.seq > self.state(stream)?.last {
            self.store_migrated(stream, message, permissions).map_err(|error| with_sequence(message, error))?;
        }
        unpacking.messages_done += 1;
        Ok(Progress::More)
    }

    /// Stores a message with its original sequence and time. The other server has already applied the message's
    /// conditions and roll-up, and the limits of the stream.
    fn store_migrated(
        &mut self,
        stream: StreamId,
        message: &Message,
        permissions: &dyn Permissions,
    ) -> Result<(), StepError> {
        if message.seq > FIRST_SEQUENCE_MAX {
            return Err(ApiError::new(ErrorKind::BadRequest, "its sequence is too large").into());
        }
        let config = &self.catalog.stream(stream)?.row.config;
        let directives = Directives::parse(&message.headers);
        let is_schedule = config.allow_msg_schedules && directives.raw(Header::Schedule).is_some();
        let ttl = if is_schedule { None } else { Ttl::of_replicated(&directives, config) };
        // The time 0 is reserved to mean "no message".
        let ns = message.ns.max(1);
        let due_ns = if is_schedule { self.resumed_schedule(stream, &directives, ns)? } else { 0 };

        let Message { subject, headers, payload, .. } = message.clone();
        let target = if is_schedule { directives.text(Header::ScheduleTarget) } else { None };
        let admission = self.admit_migrated(stream, Stored { subject, ns, headers, payload }, target, permissions)?;
        self.check_quota(admission.message())?;
        let id = self.recent_id(stream, &directives, ns)?;

        self.copies().leave_hole(stream, message.seq)?;
        self.append_expiring(&admission, Entry { due_ns, ..Entry::default() }, ttl)?;
        if is_schedule {
            self.sign_schedule(stream.key(Kind::Schedule, due_ns, message.seq), permissions);
        }
        if let Some(id) = id {
            self.remember_id(stream, id, message.seq, ns, AccountId::NOBODY);
        }
        Ok(())
    }

    fn check_quota(&self, message: &Stored) -> Result<(), ApiError> {
        // Payload and headers are limited separately, because stores add headers even to a message of the maximum size:
        // its sender, its origin or the details of a dead letter.
        if message.payload.len() > self.quota.payload_bytes as usize || message.headers.len() > HEADERS_BYTES_MAX {
            Err(ApiError::message_too_large())
        } else if self.catalog.tenant.bytes + message.size() > self.quota.bytes {
            let reason = format!("the tenant's quota of {} bytes is used up", self.quota.bytes);
            Err(ApiError::new(ErrorKind::ResourceLimits, reason))
        } else if self.is_full {
            Err(ApiError::no_storage())
        } else {
            Ok(())
        }
    }
}

/// Adds the sequence of a message to its refusal.
fn with_sequence(message: &Message, error: StepError) -> StepError {
    let StepError::Refused(error) = error else { return error };
    ApiError { description: format!("{} (message {})", error.description, message.seq), ..error }.into()
}
