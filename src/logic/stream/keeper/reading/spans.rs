//! Writes and invalidates the summaries that speed up searches in a stream, see [`crate::summary`].
//!
//! A *span* is a fixed range of sequences, and each span can have one summary.
//!
//! - A large stream writes the summary of each full span. A search rewrites summaries that are missing or damaged.
//! - In a log, messages are deleted at the front, and other deletions are rare. Each other deletion lowers the counts
//!   in its summary.
//! - Queues and streams with a limit per subject constantly delete at any position. They do not update their summaries,
//!   but record up to which span the counts are too high. An inexact summary still shows that a span has no match.
//! - An inexact summary is deleted as soon as one block of its span is empty, so no summary outlives its span.

use glocal_core::jetstream::ApiError;
use siphasher::sip128::SipHasher13;

use crate::config::Retention;
use crate::keeper::state::cache::READ_BYTES_PER_COST;
use crate::keeper::{Cache, Keeper, StepError, StreamId};
use crate::key::{Key, Kind};
use crate::limits::UNSUMMARIZED_MESSAGES_MAX;
use crate::rows::{Entry, Summarized};
use crate::summary::{self, SPAN, SpanSubjects, Summary};

/// Minimum number of messages that a span needs to get a summary.
const SPAN_MESSAGES_MIN: usize = 64;
/// Work for one token of a new summary, in visits.
const TOKEN_VISITS: usize = 3;

/// State of one stream's summaries, valid for one step.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Spans {
    pub(in crate::keeper) stream: StreamId,
    /// First sequence of the stream.
    pub(in crate::keeper) first: u64,
    /// No span from this one on has a summary.
    pub(in crate::keeper) end: u64,
    pub(in crate::keeper) hasher: SipHasher13,
    /// First span whose counts no deletion has made inexact.
    counted_from: u64,
    /// True if deletions lower the counts.
    is_log: bool,
    may_write: bool,
}

impl Spans {
    pub(in crate::keeper) const fn key(&self, span: u64) -> Key {
        self.stream.key(Kind::Summary, span, 0)
    }

    /// Returns the first span that no deletion at the front has reached.
    const fn first_intact_span(&self) -> u64 {
        self.first / SPAN + 1
    }

    /// Returns true if the counts in the summary of a span are exact, provided that it has one.
    pub(in crate::keeper) fn has_exact_counts(&self, span: u64) -> bool {
        (self.counted_from.max(self.first_intact_span())..self.end).contains(&span)
    }

    /// Writes the summary of a full span. Returns false if the span gets no summary.
    pub(in crate::keeper) fn summarize(&self, cache: &mut Cache, span: u64) -> Result<bool, StepError> {
        if !self.may_write || span < self.first_intact_span() {
            return Ok(false);
        }
        let last = (span + 1) * SPAN - 1;
        let mut entries: Vec<&Entry> = Vec::new();
        loop {
            let from = entries.last().map_or(span * SPAN, |entry| entry.seq + 1);
            match cache.entries(self.stream, from, last) {
                Ok([]) => break,
                Ok(block) => entries.extend(block),
                // A scan reports the damage when it reaches this block.
                Err(StepError::Refused(_)) => return Ok(false),
                Err(missing) => return Err(missing),
            }
        }

        let span_subjects = if entries.len() < SPAN_MESSAGES_MIN { None } else { SpanSubjects::of(&entries) };
        let visited = entries.len() + TOKEN_VISITS * span_subjects.as_ref().map_or(0, SpanSubjects::token_count);
        let value = span_subjects.map(|span_subjects| span_subjects.encode(self.hasher));
        cache.visit(visited);
        let Some(value) = value else { return Ok(false) };
        cache.put(self.key(span), Some(value));
        Ok(true)
    }
}

impl Keeper {
    pub(in crate::keeper) fn spans(&self, id: StreamId) -> Result<Spans, ApiError> {
        let stream = self.catalog.stream(id)?;
        let config = &stream.row.config;
        Ok(Spans {
            stream: id,
            first: stream.state.first,
            end: stream.row.summarized.end,
            hasher: self.catalog.hasher(),
            counted_from: stream.row.summarized.counted_from,
            is_log: config.retention == Retention::Limits && config.max_msgs_per_subject <= 0,
            // The remaining space of a full disk is reserved for acknowledgements and deletions.
            may_write: !self.is_full,
        })
    }

    fn summarized_mut(&mut self, stream: StreamId) -> Result<&mut Summarized, ApiError> {
        self.cache.touch(stream.key(Kind::Stream, 0, 0));
        Ok(&mut self.catalog.stream_mut(stream)?.row.summarized)
    }

    /// Writes the summary of the next full span. Returns false if no span needs one.
    pub(in crate::keeper) fn summarize_next(&mut self, stream: StreamId) -> Result<bool, StepError> {
        let state = self.state(stream)?;
        if state.messages <= UNSUMMARIZED_MESSAGES_MAX || self.is_full {
            return Ok(false);
        }
        let spans = self.spans(stream)?;
        let next = spans.end.max(spans.first_intact_span());
        let filled = (state.last + 1) / SPAN;
        if next >= filled {
            return Ok(false);
        }

        // One step skips a gap of any length.
        let span = match self.cache.entries(stream, next * SPAN, filled * SPAN - 1) {
            Ok(entries) => entries.first().map_or(filled - 1, |entry| entry.seq / SPAN),
            Err(StepError::Refused(_)) => next,
            Err(missing) => return Err(missing),
        };
        spans.summarize(&mut self.cache, span)?;
        self.summarized_mut(stream)?.end = span + 1;
        Ok(true)
    }

    /// Reads the row that [`Self::uncount`] needs.
    pub(in crate::keeper) fn prepare_uncount(&self, stream: StreamId, seq: u64) -> Result<(), StepError> {
        let spans = self.spans(stream)?;
        let span = seq / SPAN;
        let key = spans.key(span);
        if spans.is_log
            && spans.has_exact_counts(span)
            && let Err(missing @ StepError::Missing(_)) = self.cache.value(key, key.next())
        {
            return Err(missing);
        }
        Ok(())
    }

    /// Updates or invalidates the summary of a span after an entry was deleted from the index.
    pub(in crate::keeper) fn uncount(&mut self, stream: StreamId, entry: &Entry) -> Result<(), ApiError> {
        let spans = self.spans(stream)?;
        let span = entry.seq / SPAN;
        let key = spans.key(span);
        if span >= spans.end {
            return Ok(());
        }

        if spans.has_exact_counts(span) {
            if spans.is_log {
                self.lower_counts(key, entry);
                return Ok(());
            }
            self.summarized_mut(stream)?.counted_from = span + 1;
        }
        // The summary is inexact now. Delete it with the first block that becomes empty.
        if self.cache.block(stream, entry.seq).is_ok_and(<[Entry]>::is_empty) {
            self.cache.put(key, None);
        }
        Ok(())
    }

    /// Takes a message out of a summary. Deletes the summary instead if it is damaged, or has too few messages left.
    fn lower_counts(&mut self, key: Key, entry: &Entry) {
        let value = match self.cache.value(key, key.next()) {
            Ok(None) => return,
            Ok(Some(value)) => summary::without_message(value, &entry.subject),
            Err(_) => None,
        };
        self.cache.cost += value.as_ref().map_or(0, Vec::len) as u64 / READ_BYTES_PER_COST;
        let is_useful =
            |value: &Vec<u8>| Summary::decode(value).is_some_and(|left| left.messages >= SPAN_MESSAGES_MIN as u64);
        self.cache.put(key, value.filter(is_useful));
    }
}
