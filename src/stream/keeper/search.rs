//! Searches in the index that take several steps, and the requests for single messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use glocal_core::name::RawFilter;
use serde::Deserialize;
use serde_json::{Value, json};

use super::answers::{merged, rewrite};
use super::catalog::matches;
use super::count::Count;
use super::{Answer, Cache, Keeper, Operation, Place, Rights, Stop};
use crate::clock::{self, text_of};
use crate::config::read_json;
use crate::error::ApiError;
use crate::rows::{Entry, Stored};

/// Number of comparisons in one step of a search.
pub(super) const STEP_COMPARISONS: usize = 1024;

/// Progress of an operation that takes several steps.
///
/// Each step runs the operation from its beginning. Its n-th search continues the n-th search of the step before.
#[derive(Debug, Default)]
pub(super) struct Job {
    searches: Vec<Search>,
    used: usize,
    /// Next sequence to change.
    pub(super) cursor: u64,
    /// Number of items that are done.
    pub(super) done: usize,
    /// Items of the answer so far.
    pub(super) items: Vec<Value>,
    /// Stream or consumer of the searches, see [`Self::turn_to`].
    place: Place,
    /// Stream of a change, and the last sequence that the change covers, see [`Keeper::scope`].
    pub(super) scope: Option<(u32, u64)>,
    /// True if the information about a stream counts its subjects.
    pub(super) counts_subjects: bool,
    /// True if other operations may change the streams between the remaining steps.
    pub(super) may_step_aside: bool,
    /// Cost of the steps so far.
    pub(super) cost: u64,
    pub(super) count: Option<Count>,
    /// Stream of a publish.
    pub(super) publishes_to: Option<u32>,
    /// Value of [`super::Catalog::consumer_changes`] for which `done` filters were compared.
    pub(super) consumer_changes: u64,
}

impl Job {
    pub(super) fn publishing_to(stream: u32) -> Self {
        Self { publishes_to: Some(stream), ..Self::default() }
    }

    /// Returns true if the operation relies on the result of a search, which other operations could outdate.
    pub(super) const fn has_searched(&self) -> bool {
        !self.searches.is_empty()
    }

    /// Makes the next step search again.
    fn forget_searches(&mut self) {
        self.searches.clear();
        self.used = 0;
    }

    pub(super) const fn rewind(&mut self) {
        self.used = 0;
    }

    /// Returns true if one of `filters` overlaps one of `others`. Long lists take several steps.
    pub(super) fn overlap(
        &mut self,
        filters: &[RawFilter],
        others: &[&RawFilter],
        cache: &mut Cache,
    ) -> Result<bool, Stop> {
        for filter in filters.iter().skip(self.done).take(1 + 16 * STEP_COMPARISONS / (1 + others.len())) {
            cache.visit(others.len());
            if others.iter().any(|other| other.overlaps(filter)) {
                return Ok(true);
            }
            self.done += 1;
        }
        if self.done < filters.len() { Err(Stop::More) } else { Ok(false) }
    }

    /// Notes the subject of the next searches. Returns true if it is another one than before: its searches then start anew.
    pub(super) fn turn_to(&mut self, place: Place) -> bool {
        let is_new = std::mem::replace(&mut self.place, place) != place;
        if is_new {
            self.forget_searches();
        }
        is_new
    }

    /// Adds an item to the answer. The next item has searches of its own.
    pub(super) fn push(&mut self, item: Value) {
        self.items.push(item);
        self.forget_searches();
    }
}

/// Position and results of one search.
#[derive(Debug, Default)]
pub(super) struct Search {
    next: u64,
    /// Last sequence of the stream when the search began. Later messages are ignored.
    pub(super) last: u64,
    is_over: bool,
    pub(super) count: u64,
    pub(super) found: Option<u64>,
    pub(super) subjects: BTreeMap<Arc<str>, u64>,
    pub(super) sequences: Vec<u64>,
    pub(super) entries: Vec<Entry>,
}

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
    /// Returns the number of a stream that a long request changes, and the last sequence when the request began.
    pub(super) fn scope(&mut self, name: &str) -> Result<(u32, u64), ApiError> {
        let stream = self.catalog.number(name)?;
        let last = self.state(stream)?.last;
        let scope = *self.job().scope.get_or_insert((stream, last));
        // A new stream with the same name is not meant.
        if scope.0 == stream { Ok(scope) } else { Err(ApiError::stream_not_found()) }
    }

    /// Visits the messages from a sequence on that match the filters, until `visit` returns false.
    pub(super) fn search(
        &mut self,
        (stream, from): (u32, u64),
        filters: &[RawFilter],
        mut visit: impl FnMut(&mut Search, &Entry) -> bool,
    ) -> Result<&mut Search, Stop> {
        let state = self.state(stream)?;
        let job = self.job.get_or_insert_default();
        if job.used == job.searches.len() {
            job.searches.push(Search { next: from, last: state.last, ..Search::default() });
        }
        let search = job.searches.get_mut(job.used).ok_or_else(ApiError::bad_request)?;
        job.used += 1;
        let last = search.last;
        let mut compared = 0;
        while !search.is_over {
            let entries = match self.cache.entries(stream, search.next.max(state.first), search.last) {
                Ok(entries) if compared < STEP_COMPARISONS => entries,
                Err(stop) if compared == 0 => return Err(stop),
                // The cache is emptied only after a step that ends without missing rows.
                _ => return Err(Stop::More),
            };
            let mut matching = entries.iter().filter(|entry| entry.seq <= last && matches(filters, &entry.subject));
            search.is_over = entries.is_empty() || matching.any(|entry| !visit(search, entry));
            search.next = entries.last().map_or(0, |last| last.seq + 1);
            let count = entries.len() * (1 + filters.len());
            self.cache.visit(count);
            compared += count;
        }
        Ok(search)
    }

    /// Returns the first matching message that was stored at `from_ns` or later.
    pub(super) fn find_first(
        &mut self,
        start: (u32, u64),
        filters: &[RawFilter],
        from_ns: u64,
    ) -> Result<Option<u64>, Stop> {
        let search = self.search(start, filters, |search, entry| {
            search.found = (entry.ns >= from_ns).then_some(entry.seq);
            search.found.is_none()
        })?;
        Ok(search.found)
    }

    /// Returns the last matching message. Searches ever longer parts at the end of the stream.
    pub(super) fn find_last(&mut self, stream: u32, filters: &[RawFilter]) -> Result<Option<u64>, Stop> {
        let state = self.state(stream)?;
        let mut length = 1_u64;
        loop {
            length = length.saturating_mul(16);
            let from = state.last.saturating_sub(length);
            let search = self.search((stream, from), filters, |search, entry| {
                search.found = Some(entry.seq);
                true
            })?;
            if search.found.is_some() || from <= state.first {
                return Ok(search.found);
            }
        }
    }

    pub(super) fn get_message(&mut self, name: &str, operation: &Operation) -> Result<Value, Stop> {
        let which: Which = read_json(&operation.payload)?;
        let (seq, mut message) = self.choose(name, &which, operation)?;
        let mut bytes_left = None;
        if let Some(from) = which.glocal_from_byte {
            bytes_left = Some(cut(&mut message, from, self.quota.payload_bytes as usize / 2));
        }
        if (message.headers.len() + message.payload.len()) / 3 * 4 > self.quota.payload_bytes as usize {
            return Err(ApiError::message_too_large().into());
        }
        let encoded = |bytes: &[u8]| (!bytes.is_empty()).then(|| STANDARD.encode(bytes));
        let facts = json!({ "subject": &*message.subject, "seq": seq, "time": text_of(message.ns) });
        let contents = json!({ "data": encoded(&message.payload), "hdrs": encoded(&message.headers), "glocal_bytes_left": bytes_left });
        Ok(json!({ "message": merged(facts, contents) }))
    }

    /// Answers with the stored message itself. `request` is the name of the stream, and perhaps a subject after it.
    pub(super) fn get_directly(&mut self, request: &str, operation: &Operation) -> Result<(), Stop> {
        let Some(to) = operation.reply.clone() else { return Ok(()) };
        let (name, which) = match request.split_once('.') {
            Some(_) if !operation.payload.is_empty() => return Err(ApiError::bad_request().into()),
            Some((name, subject)) => (name, Which { last_by_subj: subject.to_owned(), ..Which::default() }),
            None => (request, read_json(&operation.payload)?),
        };
        if which == Which::default() {
            self.output.answers.push(Answer::status(to, "408 Empty Request").unordered());
            return Ok(());
        }
        let (seq, message) = self.choose(name, &which, operation)?;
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
        Ok(())
    }

    /// Finds a message that the sender of a request may read.
    fn choose(&mut self, name: &str, which: &Which, operation: &Operation) -> Result<(u64, Stored), Stop> {
        let stream = self.catalog.number(name)?;
        if which.batch != 0 || !which.multi_last.is_empty() {
            return Err(ApiError::several_messages().into());
        }
        let job = self.job();
        job.turn_to((stream, 0));
        job.may_step_aside = true;
        let start_ns = which.start_time.as_ref().map(|text| clock::parse(text).ok_or_else(ApiError::bad_request));
        let seq = match (which.seq, start_ns.transpose()?, which.last_by_subj.as_str(), which.next_by_subj.as_str()) {
            (seq @ 1.., None, "", "") => self.entry(stream, seq)?.map(|entry| entry.seq),
            (0, None, last, "") => self.last_of(stream, last, self.catalog.stream(stream)?.row.config.allow_direct)?,
            (seq, None, "", next) => self.find_first((stream, seq), &optional_filter(next)?, 0)?,
            (0, Some(start_ns), "", next) => self.find_first((stream, 0), &optional_filter(next)?, start_ns)?,
            _ => return Err(ApiError::bad_request().into()),
        };
        let seq = seq.ok_or_else(ApiError::no_message)?;
        if self.entry(stream, seq)?.is_none() {
            if !self.job().has_searched() {
                return Err(ApiError::damaged().into());
            }
            // The message was deleted after the search had found it.
            self.job().forget_searches();
            return Err(Stop::More);
        }
        let mut message = self.message(stream, seq, 1)?;
        check_subject(&*operation.rights, &message.subject)?;
        if which.no_hdr {
            message.headers.clear();
        }
        Ok((seq, message))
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

/// Parses the filter in a request. An empty text gives no filter, which matches everything.
pub(super) fn optional_filter(text: &str) -> Result<Vec<RawFilter>, ApiError> {
    let filter = (!text.is_empty()).then(|| RawFilter::parse(text.as_bytes()).map_err(|_| ApiError::bad_request()));
    filter.into_iter().collect()
}

/// Checks that an agent may read all messages that the filters match.
pub(super) fn check_filters(rights: &dyn Rights, filters: &[RawFilter]) -> Result<(), ApiError> {
    if filters.iter().all(|filter| rights.may_read(filter)) { Ok(()) } else { Err(ApiError::not_permitted()) }
}

/// Checks that an agent may read the messages of a subject.
pub(super) fn check_subject(rights: &dyn Rights, subject: &str) -> Result<(), ApiError> {
    check_filters(rights, &[RawFilter::parse(subject.as_bytes()).map_err(|_| ApiError::not_permitted())?])
}
