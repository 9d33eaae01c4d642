//! Serves JetStream direct gets for several messages: either a range that starts at a sequence, or the last message of
//! each subject.
//!
//! The job collects the messages, and its last step sends them all. An error therefore never follows a partial
//! response, and the last messages of several subjects form a consistent snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::jetstream::ApiError;
use glocal_core::limits::DIRECT_GET_BYTES_MAX;
use glocal_core::name::RawFilter;

use super::get::{BatchPosition, GetRequest, time_ns};
use super::latest::{Latest, are_literal};
use super::search::optional_filter;
use super::walk::Walk;
use crate::keeper::publishing::messages::READ_AHEAD;
use crate::keeper::{Address, Answer, Keeper, Operation, Owner, Permissions, Progress, StepError, StreamId, done};
use crate::key::Kind;
use crate::limits::{COMMIT_QUANTUM_BYTES, CONFIG_FILTERS_MAX};
use crate::rows::Stored;

/// Maximum number of messages in the response to one direct get, and of the filters in its `multi_last`.
const DIRECT_GET_MESSAGES_MAX: usize = 1024;

/// Number of messages that one step reads.
const STEP_MESSAGES: usize = 64;
const NO_RESULTS: &str = "404 No Results";
const TOO_MANY_RESULTS: &str = "413 Too Many Results";

/// State of a direct get for several messages, including the messages that have been read so far.
#[derive(Debug)]
pub(in crate::keeper) struct BatchGet {
    stream: StreamId,
    filters: Arc<[RawFilter]>,
    /// Lowest sequence that is yet to be read.
    next: u64,
    /// Highest sequence that the request allows.
    up_to: Option<u64>,
    messages_max: usize,
    /// Size at which the batch is full.
    bytes_max: usize,
    messages: BTreeMap<u64, Stored>,
    bytes: usize,
}

/// Result of a get.
enum Outcome {
    /// The response consists of the batch's messages. `pending` is the number of further matches.
    Messages { pending: u64 },
    /// The response is only a status.
    Status(&'static str),
}

impl BatchGet {
    fn is_full(&self) -> bool {
        self.messages.len() >= self.messages_max || self.bytes >= self.bytes_max
    }

    fn add(&mut self, seq: u64, message: Stored) {
        self.bytes += content_bytes(&message);
        self.messages.insert(seq, message);
    }
}

impl Keeper {
    /// Serves a direct get with `batch` or `multi_last`.
    pub(in crate::keeper) fn get_batch(
        &mut self,
        name: &str,
        query: &GetRequest,
        to: Address,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        let stream = self.catalog.stream_id(name)?;
        let job = self.job();
        job.set_search_owner(Owner::Stream(stream));
        job.may_step_aside = true;
        let mut batch = match job.take_state::<BatchGet>() {
            Some(batch) => batch,
            None => done!(self.begin_batch(stream, query, &*operation.permissions)?),
        };

        let permissions = &*operation.permissions;
        let result = if query.multi_last.is_empty() {
            self.collect_next(&mut batch, permissions)
        } else {
            self.collect_latest(&mut batch, query, permissions)
        };
        match result {
            Ok(Progress::Done(Outcome::Messages { pending })) => self.send_batch(name, query, to, batch, pending)?,
            Ok(Progress::Done(Outcome::Status(status))) => {
                self.output.answers.push(Answer::status(to, status).unordered());
            }
            Ok(Progress::More) | Err(_) => {
                self.job().put_state(batch);
                return result.map(|_| Progress::More);
            }
        }
        Ok(Progress::Done(()))
    }

    /// Checks a request, and turns its times into sequences.
    fn begin_batch(
        &mut self,
        stream: StreamId,
        query: &GetRequest,
        permissions: &dyn Permissions,
    ) -> Result<Progress<BatchGet>, StepError> {
        let is_ambiguous = !query.last_by_subj.is_empty()
            || (!query.next_by_subj.is_empty() && !query.multi_last.is_empty())
            || (query.seq != 0 && query.start_time.is_some())
            || (query.up_to_seq != 0 && query.up_to_time.is_some());
        if is_ambiguous || query.multi_last.len() > DIRECT_GET_MESSAGES_MAX {
            return Err(ApiError::bad_request().into());
        }
        let mut filters = optional_filter(&query.next_by_subj)?;
        for text in &query.multi_last {
            filters.push(RawFilter::parse(text.as_bytes()).map_err(|_| ApiError::bad_request())?);
        }
        if filters.len() > CONFIG_FILTERS_MAX && !are_literal(&filters) {
            return Err(ApiError::bad_request().into());
        }
        self.check_search(stream, &filters, permissions)?;
        filters.sort_unstable_by(|one, other| one.as_str().cmp(other.as_str()));

        let end = self.state(stream)?.last + 1;
        let next = match time_ns(query.start_time.as_deref())? {
            Some(ns) => done!(self.find_first(stream, 0, &[], ns)?).unwrap_or(end),
            None => query.seq.clamp(1, end),
        };
        let up_to = match time_ns(query.up_to_time.as_deref())? {
            Some(ns) => Some(done!(self.find_first(stream, 0, &[], ns)?).unwrap_or(end) - 1),
            None if query.up_to_seq == 0 => None,
            None => Some(query.up_to_seq),
        };
        let at_most = |asked: usize, max: usize| if asked == 0 { max } else { asked.min(max) };
        // A client that sets a batch size requests the rest later, so its batch can be capped at the rate limit's
        // burst.
        let burst = match self.budget.burst_messages() {
            Some(burst) if query.batch != 0 => usize::try_from(burst).ok(),
            _ => None,
        };
        Ok(Progress::Done(BatchGet {
            stream,
            filters: filters.into(),
            next,
            up_to,
            messages_max: at_most(query.batch, DIRECT_GET_MESSAGES_MAX).min(burst.unwrap_or(usize::MAX)),
            bytes_max: at_most(query.max_bytes, DIRECT_GET_BYTES_MAX),
            messages: BTreeMap::new(),
            bytes: 0,
        }))
    }

    /// Reads the matching messages in sequence until the batch is full, then counts the remaining matches.
    fn collect_next(
        &mut self,
        batch: &mut BatchGet,
        permissions: &dyn Permissions,
    ) -> Result<Progress<Outcome>, StepError> {
        let stream = batch.stream;
        let last = self.state(stream)?.last.min(batch.up_to.unwrap_or(u64::MAX));
        let filters = Arc::clone(&batch.filters);
        let walk = Walk::new(self.spans(stream)?, &filters, last);
        let cost_before = self.cache.cost;
        while !batch.is_full()
            && let Some(entry) = done!(walk.find(&mut self.cache, &mut batch.next)?)
        {
            let ahead = READ_AHEAD.min((batch.messages_max - batch.messages.len()) as u64);
            let message = self.message(stream, entry.seq, ahead)?;
            batch.add(entry.seq, self.release_to_request(message, permissions)?);
            batch.next = entry.seq + 1;
            if self.cache.cost - cost_before >= COMMIT_QUANTUM_BYTES {
                return Ok(Progress::More);
            }
        }

        let Some((&sent, _)) = batch.messages.last_key_value() else { return Err(ApiError::no_message().into()) };
        // Close the batch, so that the count does not restart with each message that arrives meanwhile.
        batch.messages_max = batch.messages.len();
        let pending = done!(self.count_after(stream, sent, &filters)?).messages;
        Ok(Progress::Done(Outcome::Messages { pending }))
    }

    /// Finds the last message of each subject, and reads as many of these messages as fit into the batch.
    fn collect_latest(
        &mut self,
        batch: &mut BatchGet,
        query: &GetRequest,
        permissions: &dyn Permissions,
    ) -> Result<Progress<Outcome>, StepError> {
        let Some(sequences) = done!(self.find_latest(batch)?) else {
            return Ok(Progress::Done(Outcome::Status(TOO_MANY_RESULTS)));
        };
        if sequences.is_empty() {
            return Ok(Progress::Done(Outcome::Status(NO_RESULTS)));
        }

        // Publishes may have replaced messages since the last step, so the batch is filled anew.
        let mut known = std::mem::take(&mut batch.messages);
        known.retain(|seq, _| sequences.binary_search(seq).is_ok());
        batch.bytes = 0;
        let result = self.read_latest(batch, &sequences, &mut known, permissions);
        if !matches!(result, Ok(Progress::Done(()))) {
            batch.messages.append(&mut known);
        }
        done!(result?);

        let pending = (sequences.len() - batch.messages.len()) as u64;
        // A client that has requested all subjects would mistake a partial response for a complete one.
        let wants_all = query.batch == 0 && query.max_bytes == 0;
        Ok(Progress::Done(if pending > 0 && wants_all {
            Outcome::Status(TOO_MANY_RESULTS)
        } else {
            Outcome::Messages { pending }
        }))
    }

    /// Returns the sequences of the last messages in order, or `None` if there are too many.
    fn find_latest(&mut self, batch: &BatchGet) -> Result<Progress<Option<Vec<u64>>>, StepError> {
        let stream = batch.stream;
        let is_frequent = self.has_frequent_gets(stream)? && !self.is_full;
        if is_frequent && self.job().latest.is_none() && are_literal(&batch.filters) {
            done!(self.record_next(stream)?);
        }
        let state = self.state(stream)?;
        let last = state.last.min(batch.up_to.unwrap_or(u64::MAX));
        let spans = self.spans(stream)?;
        let begin = || Latest::new(stream, Arc::clone(&batch.filters), batch.next, state.unrecorded);
        let latest = self.job.get_or_insert_default().latest.get_or_insert_with(begin);
        let progress = latest.extend(&self.catalog, &mut self.cache, spans, last)?;
        if latest.sequences.len() > DIRECT_GET_MESSAGES_MAX {
            return Ok(Progress::Done(None));
        }
        Ok(progress.map(|()| Some(latest.sequences.iter().copied().collect())))
    }

    /// Fills a batch with the messages in `sequences`. Messages that earlier steps have read are taken from `known`.
    fn read_latest(
        &mut self,
        batch: &mut BatchGet,
        sequences: &[u64],
        known: &mut BTreeMap<u64, Stored>,
        permissions: &dyn Permissions,
    ) -> Result<Progress, StepError> {
        let stream = batch.stream;
        // Each sequence costs a lookup and an insertion.
        self.cache.visit(2 * sequences.len());
        let mut read = 0;
        for (index, &seq) in sequences.iter().enumerate() {
            if batch.is_full() {
                break;
            }
            if let Some(message) = known.remove(&seq) {
                batch.add(seq, message);
                continue;
            }
            if read == STEP_MESSAGES {
                return Ok(Progress::More);
            }
            let message = match self.message(stream, seq, 1) {
                // The cache is emptied only after a step that ends without missing rows.
                Err(StepError::Missing(_)) if read > 0 => return Ok(Progress::More),
                Err(error) => {
                    // Read the remaining messages together with this one.
                    let later = sequences.iter().take(batch.messages_max).skip(index + 1);
                    self.cache.prefetch(later.map(|seq| stream.key(Kind::Message, *seq, 0)));
                    return Err(error);
                }
                Ok(message) => message,
            };
            batch.add(seq, self.release_to_request(message, permissions)?);
            read += 1;
        }
        Ok(Progress::Done(()))
    }

    /// Sends the messages of a batch, followed by the end-of-batch status.
    fn send_batch(
        &mut self,
        name: &str,
        query: &GetRequest,
        to: Address,
        batch: BatchGet,
        later: u64,
    ) -> Result<(), ApiError> {
        let mut position = BatchPosition { pending: later + batch.messages.len() as u64, previous: 0 };
        let mut answers = Vec::new();
        for (seq, message) in batch.messages {
            position.pending -= 1;
            let answer = self.direct_answer(name, query, to.clone(), seq, message, Some(position))?;
            self.cache.cost += answer.headers.len() as u64;
            answers.push(answer);
            position.previous = seq;
        }

        let mut lines = vec![
            "204 EOB".to_owned(),
            format!("Nats-Num-Pending: {}", position.pending),
            format!("Nats-Last-Sequence: {}", position.previous),
        ];
        if !query.multi_last.is_empty() {
            let last = self.state(batch.stream)?.last;
            lines.push(format!("Nats-UpTo-Sequence: {}", batch.up_to.unwrap_or(last)));
        }
        answers.push(Answer::status(to, &lines.join("\r\n")).unordered());
        self.output.answers.append(&mut answers);
        Ok(())
    }
}

/// Returns the size with which a message counts for `max_bytes`.
fn content_bytes(message: &Stored) -> usize {
    message.subject.len() + message.headers.len() + message.payload.len()
}
