//! Requests for single messages.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};

use super::answers::{merged, rewrite};
use super::search::{check_subject, optional_filter};
use super::{Answer, Keeper, Operation, Owner, Progress, StepError, done};
use crate::clock::{self, text_of};
use crate::config::read_json;
use crate::error::ApiError;
use crate::rows::Stored;

/// Choice of a message.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Which {
    seq: u64,
    last_by_subj: String,
    next_by_subj: String,
    start_time: Option<String>,
    no_hdr: bool,
    /// Asks for a part of a message: as much of its headers and payload as fits into the answer, from this byte on.
    glocal_from_byte: Option<usize>,
    /// Keys that ask for several messages. One message would be a wrong answer, so they are refused.
    batch: u64,
    multi_last: Vec<String>,
}

impl Keeper {
    pub(super) fn get_message(&mut self, name: &str, operation: &Operation) -> Result<Progress<Value>, StepError> {
        let which: Which = read_json(&operation.payload)?;
        let (seq, mut message) = done!(self.choose(name, &which, operation)?);
        let mut bytes_left = None;
        if let Some(from) = which.glocal_from_byte {
            bytes_left = Some(cut(&mut message, from, self.quota.payload_bytes as usize / 2));
        }

        // Base64 makes four bytes of three.
        if (message.headers.len() + message.payload.len()) / 3 * 4 > self.quota.payload_bytes as usize {
            return Err(ApiError::message_too_large().into());
        }
        let encoded = |bytes: &[u8]| (!bytes.is_empty()).then(|| STANDARD.encode(bytes));
        let facts = json!({ "subject": &*message.subject, "seq": seq, "time": text_of(message.ns) });
        let contents = json!({ "data": encoded(&message.payload), "hdrs": encoded(&message.headers), "glocal_bytes_left": bytes_left });
        Ok(Progress::Done(json!({ "message": merged(facts, contents) })))
    }

    /// Answers with the stored message itself. `request` is the name of the stream, and perhaps a subject after it.
    pub(super) fn get_directly(&mut self, request: &str, operation: &Operation) -> Result<Progress, StepError> {
        let Some(to) = operation.reply.clone() else { return Ok(Progress::Done(())) };
        let (name, which) = match request.split_once('.') {
            Some(_) if !operation.payload.is_empty() => return Err(ApiError::bad_request().into()),
            Some((name, subject)) => (name, Which { last_by_subj: subject.to_owned(), ..Which::default() }),
            None => (request, read_json(&operation.payload)?),
        };
        if which == Which::default() {
            self.output.answers.push(Answer::status(to, "408 Empty Request").unordered());
            return Ok(Progress::Done(()));
        }

        let (seq, message) = done!(self.choose(name, &which, operation)?);
        let facts = [
            ("Nats-Stream", name),
            ("Nats-Subject", &message.subject),
            ("Nats-Sequence", &seq.to_string()),
            ("Nats-Time-Stamp", &text_of(message.ns)),
        ];
        let headers = rewrite(&message.headers, if which.no_hdr { &[] } else { &facts }, &[]);
        if headers.len() + message.payload.len() > self.quota.payload_bytes as usize {
            return Err(ApiError::message_too_large().into());
        }
        self.output.answers.push(Answer { headers, ..Answer::plain(to, message.payload) });
        Ok(Progress::Done(()))
    }

    /// Finds a message that the sender of a request may read.
    fn choose(
        &mut self,
        name: &str,
        which: &Which,
        operation: &Operation,
    ) -> Result<Progress<(u64, Stored)>, StepError> {
        let stream = self.catalog.stream_id(name)?;
        if which.batch != 0 || !which.multi_last.is_empty() {
            return Err(ApiError::several_messages().into());
        }
        let job = self.job();
        job.turn_to(Owner::Stream(stream));
        job.may_step_aside = true;

        let start_ns = match &which.start_time {
            Some(text) => Some(clock::parse(text).ok_or_else(ApiError::bad_request)?),
            None => None,
        };
        let seq = match (which.seq, start_ns, which.last_by_subj.as_str(), which.next_by_subj.as_str()) {
            (seq @ 1.., None, "", "") => self.entry(stream, seq)?.map(|entry| entry.seq),
            (0, None, last, "") => {
                // Key-value buckets allow direct reads, and read by subject all the time.
                let is_frequent = self.catalog.stream(stream)?.row.config.allow_direct;
                done!(self.last_of(stream, last, is_frequent)?)
            }
            (seq, None, "", next) => done!(self.find_first(stream, seq, &optional_filter(next)?, 0)?),
            (0, Some(start_ns), "", next) => done!(self.find_first(stream, 0, &optional_filter(next)?, start_ns)?),
            _ => return Err(ApiError::bad_request().into()),
        };
        let seq = seq.ok_or_else(ApiError::no_message)?;

        if self.entry(stream, seq)?.is_none() {
            // Without a search, the row of a subject has named the message, and that row must agree with the index.
            if !self.job().has_searched() {
                return Err(ApiError::damaged().into());
            }
            // The message was deleted after the search had found it.
            self.job().forget_searches();
            return Ok(Progress::More);
        }

        let mut message = self.message(stream, seq, 1)?;
        check_subject(&*operation.rights, &message.subject)?;
        if which.no_hdr {
            message.headers.clear();
        }
        Ok(Progress::Done((seq, message)))
    }
}

/// Keeps at most `room` bytes of a message's headers and payload, from the byte `from` on. Returns the number of later bytes.
fn cut(message: &mut Stored, mut from: usize, mut room: usize) -> usize {
    let mut left = 0;
    for part in [&mut message.headers, &mut message.payload] {
        let skipped = part.split_to(from.min(part.len()));
        from -= skipped.len();
        left += part.split_off(room.min(part.len())).len();
        room -= part.len();
    }
    left
}
