//! Tries changes of streams and consumers on a keeper without a store. A command uses this *rehearsal* where it cannot
//! ask the home to check a set of changes: the home has an earlier release, or the client may only read.
//!
//! The checks are the home's own. They know neither the client's rights nor the stored messages.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::home::CHANGES_HEADER;
use glocal_core::jetstream::ApiError;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{RawFilter, RawName};
use glocal_core::time::Time;
use serde_json::{Map, Value};

use super::consuming::consumer::Consumer;
use super::{Address, ConsumerId, Keeper, Operation, Permissions, Quota, Sites, Step, Target};
use crate::Now;
use crate::config::{ConsumerConfig, StreamConfig};
use crate::rows::{ConsumerRow, StreamRow};
use crate::store::Rows;

/// Copy of a home's streams and consumers, without their messages.
#[derive(Debug)]
pub struct Rehearsal {
    keeper: Keeper,
}

struct Owner;

impl Permissions for Owner {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }

    fn writes_all(&self, _: &RawFilter) -> bool {
        true
    }
}

impl Rehearsal {
    /// Returns an empty home.
    #[must_use]
    pub fn new(quota: Quota, sites: Sites) -> Self {
        let mut rehearsal = Self { keeper: Keeper::new(quota, 0) };
        rehearsal.run(None);
        rehearsal.keeper.set_sites(sites);
        rehearsal
    }

    /// Adds a stream with the configuration that the home has shown. No limit applies to it.
    ///
    /// # Errors
    /// A setting that this release does not know.
    pub fn add_stream(&mut self, config: &Value) -> Result<(), ApiError> {
        let (config, filters) = StreamConfig::read(config.to_string().as_bytes())?;
        let id = self.keeper.put_new_stream(StreamRow::new(config, 0), filters)?;
        self.keeper.copies().plan_sources(id, None)
    }

    /// The same for a consumer.
    ///
    /// # Errors
    /// Also a missing stream.
    pub fn add_consumer(&mut self, stream: &str, config: &Map<String, Value>) -> Result<(), ApiError> {
        let catalog = &mut self.keeper.catalog;
        let id = ConsumerId { stream: catalog.stream_id(stream)?, number: catalog.next_number()? };
        let config = ConsumerConfig::read(config)?.complete(&catalog.stream(id.stream)?.row.config)?;
        let filters = config.filters()?;
        let row = ConsumerRow { config, created_ns: 0, copy: None, letters_by: None, forward: None };
        self.keeper.put_consumer(Consumer::new(id, row, filters, Time::default()));
        Ok(())
    }

    /// Carries out a request of the API, and returns its answer. `request` is the subject after `$JS.API.`.
    pub fn ask(&mut self, request: &str, body: String) -> Value {
        self.send(request, Bytes::new(), body)
    }

    /// Checks a set of changes, and returns the answer. `request` is the first of them.
    pub fn check(&mut self, request: &str, body: String) -> Value {
        self.send(request, format!("NATS/1.0\r\n{CHANGES_HEADER}: check\r\n\r\n").into(), body)
    }

    fn send(&mut self, request: &str, headers: Bytes, body: String) -> Value {
        let reply = Some(Address { inbox: Arc::from("_INBOX.rehearsal"), origin: BrokerIndex(0), token: 0 });
        let subject = format!("$JS.API.{request}").into();
        self.run(Some(&Operation {
            subject,
            headers,
            payload: body.into(),
            reply,
            permissions: Arc::new(Owner),
            mqtt: None,
        }));
        let answers = std::mem::take(&mut self.keeper.output).answers;
        let answer = answers.iter().find(|answer| matches!(answer.target, Target::Requester { .. }));
        answer.and_then(|answer| serde_json::from_slice(&answer.payload).ok()).unwrap_or_default()
    }

    /// Makes steps until the keeper rests. The clock stands still, and the store has no rows.
    fn run(&mut self, mut operation: Option<&Operation>) {
        loop {
            match self.keeper.step(operation, Now { time: Time::default(), unix_ns: 1 }) {
                Step::Decided | Step::SetAside => operation = None,
                Step::Missing(range) if self.keeper.give(range, Ok(Rows::default())).is_ok() => {}
                Step::Worked => {}
                Step::Missing(_) | Step::Idle => return,
            }
        }
    }
}
