//! Serves the JetStream requests that get one stored message without a consumer. The module `batch` serves gets for
//! several messages.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;
use glocal_core::usage::Volume;
use serde::Deserialize;
use serde_json::{Value, json};

use super::search::optional_filter;
use crate::clock::{self, format_rfc3339};
use crate::config::read_json;
use crate::keeper::requests::answers::{merged, rewrite_headers};
use crate::keeper::{Address, Answer, Keeper, Operation, Owner, Progress, StepError, done};
use crate::rows::Stored;

/// Body of a get request, which selects the messages.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(in crate::keeper) struct GetRequest {
    pub(in crate::keeper) seq: u64,
    pub(in crate::keeper) last_by_subj: String,
    pub(in crate::keeper) next_by_subj: String,
    pub(in crate::keeper) start_time: Option<String>,
    no_hdr: bool,
    /// Offset for a partial read. The response has as much of the headers and payload from this byte on as fits.
    glocal_from_byte: Option<usize>,
    /// Maximum number of messages, or 0 if unset.
    pub(in crate::keeper) batch: usize,
    /// Size at which a batch is full, or 0 if unset.
    pub(in crate::keeper) max_bytes: usize,
    /// Subject filters. The response has the last message of each matching subject.
    pub(in crate::keeper) multi_last: Vec<String>,
    pub(in crate::keeper) up_to_seq: u64,
    pub(in crate::keeper) up_to_time: Option<String>,
}

/// Position of a message in a batch.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct BatchPosition {
    /// Number of later messages that match.
    pub(in crate::keeper) pending: u64,
    /// Sequence of the previous message in the batch, or 0.
    pub(in crate::keeper) previous: u64,
}

impl GetRequest {
    const fn is_batch(&self) -> bool {
        self.batch != 0 || !self.multi_last.is_empty()
    }

    const fn is_empty(&self) -> bool {
        let has_subject = !self.last_by_subj.is_empty() || !self.next_by_subj.is_empty() || !self.multi_last.is_empty();
        self.seq == 0 && self.start_time.is_none() && !has_subject
    }
}

impl Keeper {
    /// Serves `STREAM.MSG.GET`, whose response has the message in JSON.
    pub(in crate::keeper) fn get_message(
        &mut self,
        name: &str,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let query: GetRequest = read_json(&operation.payload)?;
        let (seq, mut message) = done!(self.select_message(name, &query, operation)?);
        let mut bytes_left = None;
        if let Some(from) = query.glocal_from_byte {
            // Half of the payload limit leaves space for base64 and the JSON around it.
            bytes_left = Some(trim_to_part(&mut message, from, self.quota.payload_bytes as usize / 2));
        }

        // Base64 encodes three bytes as four.
        if (message.headers.len() + message.payload.len()) / 3 * 4 > self.quota.payload_bytes as usize {
            return Err(ApiError::message_too_large().into());
        }
        // A message that is read in several parts is counted only with its last part.
        let is_last_part = bytes_left.is_none_or(|left| left == 0);
        self.fetched.add(Volume { messages: is_last_part.into(), ..Volume::of(&message.payload) });
        let encoded = |bytes: &[u8]| if bytes.is_empty() { None } else { Some(STANDARD.encode(bytes)) };
        let metadata = json!({ "subject": &*message.subject, "seq": seq, "time": format_rfc3339(message.ns) });
        let contents = json!({
            "data": encoded(&message.payload),
            "hdrs": encoded(&message.headers),
            "glocal_bytes_left": bytes_left,
        });
        Ok(Progress::Done(json!({ "message": merged(metadata, contents) })))
    }

    /// Serves a direct get, whose response is the stored message itself. `request` is the name of the stream,
    /// optionally followed by a subject.
    pub(in crate::keeper) fn get_directly(
        &mut self,
        request: &str,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        let Some(to) = operation.reply.clone() else { return Ok(Progress::Done(())) };
        let mut query: GetRequest = read_json(&operation.payload)?;
        let mut name = request;
        if let Some((stream, subject)) = request.split_once('.') {
            // A permission for this request covers one subject, so the body must not ask for other messages.
            if !query.is_empty() || query.is_batch() || query.up_to_seq != 0 || query.up_to_time.is_some() {
                return Err(ApiError::bad_request().into());
            }
            name = stream;
            subject.clone_into(&mut query.last_by_subj);
        }
        if query.is_empty() {
            self.output.answers.push(Answer::status(to, "408 Empty Request").unordered());
            return Ok(Progress::Done(()));
        }
        let mirror = self.copies().direct_mirror(name);
        let name = mirror.as_deref().unwrap_or(name);
        if query.is_batch() {
            return self.get_batch(name, &query, to, operation);
        }

        let (seq, message) = done!(self.select_message(name, &query, operation)?);
        let answer = self.direct_answer(name, &query, to, seq, message, None)?;
        self.output.answers.push(answer);
        Ok(Progress::Done(()))
    }

    /// Returns a stored message as the response to a direct get from the stream `name`.
    pub(in crate::keeper) fn direct_answer(
        &mut self,
        name: &str,
        query: &GetRequest,
        to: Address,
        seq: u64,
        message: Stored,
        position: Option<BatchPosition>,
    ) -> Result<Answer, ApiError> {
        let seq = seq.to_string();
        let time = format_rfc3339(message.ns);
        let mut added = vec![
            ("Nats-Stream", name),
            ("Nats-Subject", &message.subject),
            ("Nats-Sequence", &seq),
            ("Nats-Time-Stamp", &time),
        ];
        let numbers = position.map(|position| [position.pending.to_string(), position.previous.to_string()]);
        if let Some([pending, previous]) = &numbers {
            added.extend([("Nats-Num-Pending", pending.as_str()), ("Nats-Last-Sequence", previous)]);
        }
        // Without headers, the messages of several subjects could not be told apart.
        let omits_headers = query.no_hdr && query.multi_last.is_empty();
        let headers = if omits_headers { Bytes::new() } else { rewrite_headers(&message.headers, &added, &[]) };
        if headers.len() + message.payload.len() > self.quota.payload_bytes as usize {
            return Err(ApiError::message_too_large());
        }
        self.fetched.add(Volume::of(&message.payload));
        Ok(Answer { headers, ..Answer::plain(to, message.payload) })
    }

    /// Finds a message that the sender of a request may read.
    fn select_message(
        &mut self,
        name: &str,
        query: &GetRequest,
        operation: &Operation,
    ) -> Result<Progress<(u64, Stored)>, StepError> {
        let stream = self.catalog.stream_id(name)?;
        if query.is_batch() {
            return Err(ApiError::several_messages().into());
        }
        let job = self.job();
        job.set_search_owner(Owner::Stream(stream));
        job.may_step_aside = true;

        // A malformed filter finds nothing, or is refused below.
        let named = [&query.last_by_subj, &query.next_by_subj];
        let filters: Vec<_> = named.into_iter().filter_map(|text| RawFilter::parse(text.as_bytes()).ok()).collect();
        self.check_search(stream, &filters, &*operation.permissions)?;

        let start_ns = time_ns(query.start_time.as_deref())?;
        let seq = match (query.seq, start_ns, query.last_by_subj.as_str(), query.next_by_subj.as_str()) {
            (seq @ 1.., None, "", "") => self.entry(stream, seq)?.map(|entry| entry.seq),
            // Clients ask for an object with an empty name like this, and expect "not found".
            (0, None, last, "") if last.ends_with('.') => None,
            (0, None, last, "") => {
                let is_frequent = self.has_frequent_gets(stream)?;
                done!(self.last_of(stream, last, is_frequent)?)
            }
            (seq, None, "", next) => done!(self.find_first(stream, seq, &optional_filter(next)?, 0)?),
            (0, Some(start_ns), "", next) => done!(self.find_first(stream, 0, &optional_filter(next)?, start_ns)?),
            _ => return Err(ApiError::bad_request().into()),
        };
        let seq = seq.ok_or_else(ApiError::no_message)?;

        if self.entry(stream, seq)?.is_none() {
            // Without a search, the sequence came from the subject's row, which must agree with the index.
            if !self.job().has_searched() {
                return Err(ApiError::damaged().into());
            }
            // The message was deleted after the search had found it.
            self.job().forget_searches();
            return Ok(Progress::More);
        }

        let message = self.message(stream, seq, 1)?;
        let mut message = self.release_to_request(message, &*operation.permissions)?;
        if query.no_hdr {
            message.headers.clear();
        }
        Ok(Progress::Done((seq, message)))
    }
}

/// Parses an optional time in a request.
pub(in crate::keeper) fn time_ns(text: Option<&str>) -> Result<Option<u64>, ApiError> {
    text.map(|text| clock::parse(text).ok_or_else(ApiError::bad_request)).transpose()
}

/// Trims a message's headers and payload to at most `bytes_max` bytes, starting at the offset `from`. Returns the
/// number of bytes after that part.
fn trim_to_part(message: &mut Stored, mut from: usize, mut bytes_max: usize) -> usize {
    let mut left = 0;
    for part in [&mut message.headers, &mut message.payload] {
        let skipped = part.split_to(from.min(part.len()));
        from -= skipped.len();
        left += part.split_off(bytes_max.min(part.len())).len();
        bytes_max -= part.len();
    }
    left
}
