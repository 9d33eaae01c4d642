//! Stores and reads MQTT's retained messages: one for each topic, in a stream that is created at first use.
//!
//! The broker of an MQTT session sends these requests on behalf of its client, which needs no permission on `$JS`. The
//! keeper therefore checks the client's own permission to write each topic and to read each message. Rules apply to the
//! topics without their prefix, see [`glocal_core::mqtt`].

use bytes::Bytes;
use glocal_core::home::subjects_collide;
use glocal_core::jetstream::ApiError;
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::mqtt::message::Provenance;
use glocal_core::mqtt::{
    PAGE_FILTERS, Page, PageRequest, REPLY_PREFIX, RETAINED_PREFIX, RETAINED_STREAM, Retained, UnreadRange,
    name_for_rules,
};
use glocal_core::name::RawFilter;
use serde_json::json;

use super::gate::check_retained_publish;
use super::publishing::directives::Directives;
use super::publishing::headers::without;
use super::publishing::messages::READ_AHEAD;
use super::reading::walk::Walk;
use super::writers::WRITER_HEADER;
use super::{Answer, Keeper, Operation, Owner, Permissions, Progress, StepError, StreamId, done};
use crate::clock::NANOS_PER_SECOND;
use crate::config::{StreamConfig, parse_literal_subject};
use crate::limits::{COMMIT_QUANTUM_BYTES, MQTT_PAGE_BYTES};
use crate::rows::{Stored, StreamRow};

/// Page that a request has collected so far.
#[derive(Debug)]
pub(super) struct PartialPage {
    stream: StreamId,
    /// Range of sequences that remains to be searched.
    unread: UnreadRange,
    /// Encoded messages.
    messages: Vec<u8>,
}

impl Operation {
    /// Returns true if an MQTT session waits for the response. It needs a response even where NATS clients get none.
    pub(super) fn is_from_mqtt_session(&self) -> bool {
        self.reply.as_ref().is_some_and(|to| to.inbox.starts_with(REPLY_PREFIX))
    }
}

/// Refuses a client's configuration of the stream of retained messages. By adding sources, for example, an agent could
/// forge retained messages.
pub(super) fn check_configurable(name: &str) -> Result<(), ApiError> {
    if name != RETAINED_STREAM {
        return Ok(());
    }
    Err(ApiError::stream_config(format!("the broker configures '{RETAINED_STREAM}' itself: choose another name")))
}

impl Keeper {
    /// Stores a retained message, or deletes it if the payload is empty.
    pub(super) fn retain(&mut self, request: &Operation) -> Result<Progress, StepError> {
        let mut rest = &request.payload[..];
        let message = Retained::take(&mut rest).ok_or_else(ApiError::bad_request)?;
        let publish = Operation {
            subject: format!("{RETAINED_PREFIX}{}", message.name).into(),
            headers: request.payload.slice_ref(message.headers),
            payload: request.payload.slice_ref(message.payload),
            ..request.clone()
        };
        if parse_literal_subject(&publish.subject).is_none() || message.headers.len() > HEADERS_BYTES_MAX {
            return Err(ApiError::message_too_large().into());
        }
        check_retained_publish(&publish, &Directives::parse(&publish.headers))?;
        self.retain_for_broker(&message, Provenance::decode(rest), request)
    }

    /// Returns the stream of retained messages, and creates it if it is missing.
    pub(super) fn ensure_retained_stream(&mut self) -> Result<StreamId, ApiError> {
        if let Ok(stream) = self.catalog.stream_id(RETAINED_STREAM) {
            return Ok(stream);
        }
        let stream = self.create_retained_stream()?;
        self.follow_retained(self.writers.sessions.is_some());
        Ok(stream)
    }

    /// Creates the stream of retained messages in one step.
    fn create_retained_stream(&mut self) -> Result<StreamId, ApiError> {
        let (config, filters) = retained_config()?;
        if self.catalog.stream_count() >= self.quota.streams as usize {
            return Err(ApiError::too_many_streams());
        }
        self.cache.visit(self.catalog.filters.len());
        let collides = |taken: &RawFilter| filters.iter().any(|filter| subjects_collide(filter, taken));
        if self.catalog.filters.iter().any(|stored| collides(&stored.filter)) {
            return Err(ApiError::stream_config(format!("another stream has subjects below '{RETAINED_PREFIX}'")));
        }
        self.check_config(&config, 0)?;
        self.put_new_stream(StreamRow::new(config, self.clock.ns), filters)
    }

    /// Responds with the next page of retained messages that match the request's filters, and that the sender may read.
    pub(super) fn read_retained(&mut self, operation: &Operation) -> Result<Progress, StepError> {
        let request = PageRequest::decode(&operation.payload).ok_or_else(ApiError::bad_request)?;
        // A filter that is too long with the prefix matches no stored name.
        let prefixed = |text| RawFilter::parse(format!("{RETAINED_PREFIX}{text}").as_bytes()).ok();
        let filters: Vec<_> = request.filters.split(' ').take(PAGE_FILTERS).filter_map(prefixed).collect();
        let stream = match self.catalog.stream_id(RETAINED_STREAM) {
            Ok(stream) if !filters.is_empty() => stream,
            _ => {
                // Nothing can match. An empty range tells the session that no page follows.
                self.answer(
                    operation,
                    Page { unread: UnreadRange { first: 1, last: 0 }, messages: &[] }.encode().into(),
                );
                return Ok(Progress::Done(()));
            }
        };
        let job = self.job();
        job.set_search_owner(Owner::Stream(stream));
        let mut page = match job.take_state::<PartialPage>().filter(|page| page.stream == stream) {
            Some(page) => page,
            None => done!(self.begin_page(stream, request.unread, &filters, &*operation.permissions)?),
        };
        self.job().may_step_aside = true;

        let result = self.fill_page(&mut page, &filters, &*operation.permissions);
        if matches!(result, Ok(Progress::Done(()))) {
            self.cache.cost += page.messages.len() as u64;
            self.answer(operation, Page { unread: page.unread, messages: &page.messages }.encode().into());
        } else {
            self.job().put_state(page);
        }
        result
    }

    /// Returns an empty page, with the range of sequences to search. A single literal filter needs only one sequence.
    fn begin_page(
        &mut self,
        stream: StreamId,
        asked: UnreadRange,
        filters: &[RawFilter],
        permissions: &dyn Permissions,
    ) -> Result<Progress<PartialPage>, StepError> {
        // Until the stream is settled, a subject may still have its replaced message.
        done!(self.settle(stream)?);
        let mut unread = UnreadRange { first: asked.first.max(1), last: asked.last.min(self.state(stream)?.last) };
        if let [only] = filters
            && parse_literal_subject(only.as_str()).is_some()
        {
            // The response reveals this sequence, so a denied topic must look like a topic without a message.
            let seq = if permissions.may_read(only) { done!(self.last_of(stream, only.as_str(), true)?) } else { None };
            // No message has the sequence 0, so it makes the range empty.
            let seq = seq.unwrap_or(0);
            unread = UnreadRange { first: unread.first.max(seq), last: unread.last.min(seq) };
        }
        Ok(Progress::Done(PartialPage { stream, unread, messages: Vec::new() }))
    }

    /// Adds messages to a page until it is full, the range is exhausted, or the step has used its share of work.
    fn fill_page(
        &mut self,
        page: &mut PartialPage,
        filters: &[RawFilter],
        permissions: &dyn Permissions,
    ) -> Result<Progress, StepError> {
        let stream = page.stream;
        let walk = Walk::new(self.spans(stream)?, filters, page.unread.last.min(self.state(stream)?.last));
        let cost_before = self.cache.cost;
        while page.messages.len() < MQTT_PAGE_BYTES {
            let Some(entry) = done!(walk.find(&mut self.cache, &mut page.unread.first)?) else {
                page.unread.first = page.unread.last + 1;
                break;
            };
            let stored = self.message(stream, entry.seq, READ_AHEAD.min(page.unread.last - entry.seq + 1))?;
            // A message that the sender may not read must not even affect where a page ends.
            if let Ok(stored) = self.release_to_request(stored, permissions) {
                // Subscribers do not need the writer header, and a value of the maximum size would not fit a page with
                // it.
                let stored = Stored { headers: without(&stored.headers, &[WRITER_HEADER]), ..stored };
                let message = self.as_retained(&stored);
                let fits = page.messages.len() + message.page_bytes() <= self.quota.payload_bytes as usize;
                if !fits && !page.messages.is_empty() {
                    break;
                }
                // Other protocols can store a message that is empty, or too large for a page.
                if fits && !message.payload.is_empty() {
                    message.encode_into(&mut page.messages);
                }
            }
            page.unread.first = entry.seq + 1;
            if self.cache.cost - cost_before >= COMMIT_QUANTUM_BYTES {
                return Ok(Progress::More);
            }
        }
        Ok(Progress::Done(()))
    }

    fn as_retained<'m>(&self, stored: &'m Stored) -> Retained<'m> {
        let age_ns = self.clock.ns.saturating_sub(self.clock.age_start_ns(stored.ns));
        let age_seconds = u32::try_from(age_ns / NANOS_PER_SECOND).unwrap_or(u32::MAX);
        Retained {
            name: name_for_rules(&stored.subject),
            headers: &stored.headers,
            payload: &stored.payload,
            age_seconds,
        }
    }

    /// Sends a response to an operation, if it has a reply subject.
    pub(super) fn answer(&mut self, operation: &Operation, payload: Bytes) {
        if let Some(to) = operation.reply.clone() {
            self.output.answers.push(Answer::plain(to, payload));
        }
    }
}

fn retained_config() -> Result<(StreamConfig, Vec<RawFilter>), ApiError> {
    let config = json!({
        "name": RETAINED_STREAM,
        "description": "Retained messages of MQTT clients",
        "subjects": [format!("{RETAINED_PREFIX}>")],
        "max_msgs_per_subject": 1,
        "allow_msg_ttl": true,
    });
    StreamConfig::read(config.to_string().as_bytes())
}
