//! Implements JetStream's fast batches, in which one acknowledgement covers many publishes.
//!
//! Each message is stored independently. Its reply subject ends with `<id>.<flow>.<ok|fail>.<number>.<action>.$FI`. The
//! home acknowledges every `flow` messages after their commit, and reports gaps and refusals. With `fail`, the first
//! gap or refusal closes the batch.

use std::collections::BTreeMap;

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::time::Time;
use serde_json::{Value, json};

use super::atomic::BatchKey;
use super::directives::Directives;
use super::publish::{BatchEnd, Receipt};
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::requests::answers::error_json;
use crate::keeper::{Keeper, Operation, Owner, Progress, StepError, StreamId, done};
use crate::limits::{BATCH_ID_BYTES_MAX, BATCH_IDLE_MS_MAX};

/// Maximum number of open fast batches of one stream, as in nats-server.
const FAST_BATCHES_MAX: usize = 1000;
/// Maximum number of messages of a fast batch between two confirmations, as in nats-server.
const FAST_BATCH_FLOW_MAX: u64 = 500;

/// Number of messages between two confirmations if the reply subject has no valid `flow`.
const FAST_BATCH_FLOW_DEFAULT: u64 = 10;
/// Suffix of the reply subject that marks a message of a fast batch.
const SUFFIX: &str = ".$FI";
/// Estimated memory of an open batch, in bytes.
const BATCH_BYTES: u64 = 128;

/// Open batches of a tenant.
#[derive(Debug, Default)]
pub(in crate::keeper) struct FastBatches(BTreeMap<BatchKey, FastBatch>);

#[derive(Clone, Debug)]
struct FastBatch {
    publisher: AccountId,
    /// Number of messages between two confirmations.
    flow: u64,
    allows_gaps: bool,
    /// Number of the last message that has arrived.
    last: u64,
    /// Number in the last confirmation.
    confirmed: u64,
    /// Result of the last message that was stored.
    receipt: Receipt,
    /// Time at which the batch is dropped unless another message arrives.
    ends_at: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Append,
    AppendAndEnd,
    End,
    /// The publisher requests a retransmission of the last confirmation.
    Ping,
}

/// Contents of a reply subject.
#[derive(Clone, Copy, Debug)]
struct Reply<'r> {
    id: &'r str,
    flow: u64,
    allows_gaps: bool,
    number: u64,
    action: Action,
}

impl FastBatch {
    /// Records that the message `number` is stored. A duplicate's receipt is kept only if the batch has no other.
    #[inline]
    fn record_stored(&mut self, number: u64, receipt: Receipt) {
        self.last = number;
        if !receipt.is_duplicate || self.receipt.seq == 0 {
            self.receipt = receipt;
        }
    }
}

impl FastBatches {
    pub(in crate::keeper) fn bytes(&self) -> u64 {
        self.0.len() as u64 * BATCH_BYTES
    }
}

impl Operation {
    pub(in crate::keeper) fn is_in_fast_batch(&self) -> bool {
        self.reply.as_ref().is_some_and(|to| to.inbox.ends_with(SUFFIX))
    }
}

impl<'r> Reply<'r> {
    fn parse(subject: &'r str) -> Option<Self> {
        let mut tokens = subject.strip_suffix(SUFFIX)?.rsplit('.');
        let action = tokens.next()?;
        let number = tokens.next()?.parse().ok().filter(|number| (1..u64::MAX).contains(number))?;
        // The action codes are 0 (start), 1 (append), 2 (last message), 3 (end without a message) and 4 (ping).
        let action = match (action, number) {
            ("0", 1) | ("1", 2..) => Action::Append,
            ("2", _) => Action::AppendAndEnd,
            ("3", 2..) => Action::End,
            ("4", _) => Action::Ping,
            _ => return None,
        };
        let allows_gaps = match tokens.next()? {
            "ok" => true,
            "fail" => false,
            _ => return None,
        };
        let flow = match tokens.next()?.parse::<u64>() {
            Ok(flow) if flow > 0 => flow.min(FAST_BATCH_FLOW_MAX),
            _ => FAST_BATCH_FLOW_DEFAULT,
        };
        let id = tokens.next()?;
        // At least one token of the inbox must precede the id.
        tokens.next()?;
        Some(Self { id, flow, allows_gaps, number, action })
    }
}

impl Keeper {
    /// Handles one message of a fast batch: stores it, reports any gap or refusal, and sends a confirmation if one is
    /// due.
    pub(in crate::keeper) fn publish_fast(
        &mut self,
        stream: StreamId,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        let reply = self.read_reply(stream, operation)?;
        let key = self.batch_key(stream, reply.id, operation)?;
        // A step can be retried, so it changes a clone, which replaces the open batch only at the end.
        let mut batch = self.fast_batch(stream, key, reply, AccountId::of_sender(&*operation.permissions))?;
        let message = match operation.without_api_level() {
            Ok(message) => message,
            Err(error) => {
                self.fast_batches.0.remove(&key);
                return Err(error.into());
            }
        };
        let directives = Directives::parse(&message.headers);

        // A ping carries the number of the last message that was sent, so it also reveals the loss of that message.
        let next = if reply.action == Action::Ping { reply.number.max(batch.last) + 1 } else { reply.number };
        let has_gap = next > batch.last + 1;
        let continues = next == batch.last + 1 || (has_gap && batch.allows_gaps);
        let has_message = continues && matches!(reply.action, Action::Append | Action::AppendAndEnd);
        let mut outcome = None;
        if has_message {
            outcome = match self.store(stream, &directives, &message) {
                Ok(progress) => Some(Ok(done!(progress))),
                Err(StepError::Refused(error)) => Some(Err(error)),
                Err(missing) => return Err(missing),
            };
        }

        // The step can no longer be retried. The batch is put back below if it stays open.
        self.fast_batches.0.remove(&key);
        if has_gap {
            self.report(operation, &json!({ "type": "gap", "last_seq": batch.last + 1, "seq": next }));
        }
        // The first confirmation tells the publisher that the batch is open.
        if reply.number == 1 && reply.action == Action::Append && continues {
            self.report_progress(operation, &batch);
        }
        if continues {
            batch.last = next - 1;
        }
        let mut ends_batch = !continues || matches!(reply.action, Action::AppendAndEnd | Action::End);
        match outcome {
            Some(Ok(receipt)) => batch.record_stored(next, receipt),
            // The refusal of the first message is an ordinary error, because the batch never opens.
            Some(Err(error)) if next == 1 && !batch.allows_gaps => return Err(error.into()),
            Some(Err(error)) => {
                self.report(operation, &json!({ "type": "err", "seq": next, "error": error_json(&error) }));
                ends_batch |= !batch.allows_gaps;
                if !ends_batch {
                    batch.last = next;
                }
            }
            None => {}
        }

        if ends_batch {
            self.confirm(stream, &batch.receipt, Some(BatchEnd { id: reply.id, count: batch.last }), operation)?;
        } else {
            self.keep_fast_batch(key, batch, reply.action, operation);
        }
        Ok(Progress::Done(()))
    }

    /// Keeps a batch open for its next message, and sends a confirmation if one is due or requested.
    #[inline]
    fn keep_fast_batch(&mut self, key: BatchKey, mut batch: FastBatch, action: Action, operation: &Operation) {
        let periods = (batch.last - batch.confirmed) / batch.flow;
        batch.confirmed += periods * batch.flow;
        if periods > 0 || action == Action::Ping {
            self.report_progress(operation, &batch);
        }
        self.agenda.wake(Owner::Tenant, batch.ends_at);
        self.fast_batches.0.insert(key, batch);
    }

    fn read_reply<'o>(&self, stream: StreamId, operation: &'o Operation) -> Result<Reply<'o>, ApiError> {
        if !self.catalog.stream(stream)?.row.config.allow_batched {
            return Err(ErrorKind::NoFastBatches.into());
        }
        let reply =
            operation.reply.as_ref().and_then(|to| Reply::parse(&to.inbox)).ok_or(ErrorKind::InvalidFastReply)?;
        if reply.id.len() > BATCH_ID_BYTES_MAX { Err(ErrorKind::InvalidFastId.into()) } else { Ok(reply) }
    }

    /// Returns the open batch of a message, or a new one.
    fn fast_batch(
        &mut self,
        stream: StreamId,
        key: BatchKey,
        reply: Reply<'_>,
        publisher: AccountId,
    ) -> Result<FastBatch, ApiError> {
        let ends_at = self.now.plus_millis(BATCH_IDLE_MS_MAX);
        if let Some(batch) = self.fast_batches.0.get(&key) {
            return Ok(FastBatch { ends_at, ..batch.clone() });
        }
        if reply.number != 1 {
            return Err(ErrorKind::UnknownFastBatch.into());
        }
        // As with atomic batches, each client may have one beyond the limit.
        let mut open = self.fast_batches.0.range(BatchKey::all_of(stream));
        let count = open.clone().count();
        self.cache.visit(count);
        if count >= FAST_BATCHES_MAX && open.any(|(_, batch)| batch.publisher == publisher) {
            return Err(ErrorKind::TooManyFastBatches.into());
        }
        self.check_publisher_memory(publisher, BATCH_BYTES)?;
        let Reply { flow, allows_gaps, .. } = reply;
        Ok(FastBatch { publisher, flow, allows_gaps, last: 0, confirmed: 0, receipt: Receipt::default(), ends_at })
    }

    fn report_progress(&mut self, operation: &Operation, batch: &FastBatch) {
        self.report(operation, &json!({ "type": "ack", "seq": batch.confirmed, "msgs": batch.flow }));
    }

    fn report(&mut self, operation: &Operation, report: &Value) {
        self.answer(operation, report.to_string().into());
    }

    /// Drops the batches that have timed out. Returns the earliest deadline of the remaining batches.
    pub(in crate::keeper) fn forget_idle_fast_batches(&mut self) -> Option<Time> {
        let batches = &mut self.fast_batches.0;
        self.cache.visit(batches.len());
        batches.retain(|_, batch| batch.ends_at > self.now);
        batches.values().map(|batch| batch.ends_at).min()
    }
}
