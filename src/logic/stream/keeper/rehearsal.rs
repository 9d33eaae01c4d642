//! Dry-runs changes of streams and consumers on a keeper without a store. A command uses this *rehearsal* when the home
//! cannot check a set of changes, because the set is too large or the client has only read permission.
//!
//! The checks are the same as at the home, but ignore the client's permissions and the stored messages.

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

/// Permissions that allow everything.
struct AllowAll;

impl Permissions for AllowAll {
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
    /// Returns an empty home. The caller must subtract the shares of MQTT from `quota`.
    #[must_use]
    pub fn new(quota: Quota, sites: Sites) -> Self {
        let mut rehearsal = Self { keeper: Keeper::new(quota, 0) };
        rehearsal.run(None);
        rehearsal.keeper.set_sites(sites);
        rehearsal.keeper.writers.terms.retained_percent = 0;
        rehearsal
    }

    /// Adds a stream with the configuration that the home has reported. No limit applies to it.
    ///
    /// # Errors
    /// Fails if the configuration has a setting that this release does not support.
    pub fn add_stream(&mut self, config: &Value) -> Result<(), ApiError> {
        let (config, filters) = StreamConfig::read(config.to_string().as_bytes())?;
        let id = self.keeper.put_new_stream(StreamRow::new(config, 0), filters)?;
        self.keeper.copies().plan_sources(id, None)
    }

    /// Adds a consumer with the configuration that the home has reported.
    ///
    /// # Errors
    /// Fails if the stream does not exist, or if the configuration has a setting that this release does not support.
    pub fn add_consumer(&mut self, stream: &str, config: &Map<String, Value>) -> Result<(), ApiError> {
        let catalog = &mut self.keeper.catalog;
        let id = ConsumerId { stream: catalog.stream_id(stream)?, number: catalog.next_number()? };
        let config = ConsumerConfig::read(config)?.complete(&catalog.stream(id.stream)?.row.config)?;
        let filters = config.filters()?;
        let row = ConsumerRow { config, created_ns: 0, copy: None, letters_by: None, forward: None };
        self.keeper.put_consumer(Consumer::new(id, row, filters, Time::default()));
        Ok(())
    }

    /// Executes an API request, and returns its response. `request` is the subject after `$JS.API.`.
    pub fn ask(&mut self, request: &str, body: String) -> Value {
        self.send(request, Bytes::new(), body)
    }

    /// Checks a set of changes, and returns the response. `request` is the subject of the first change.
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
            permissions: Arc::new(AllowAll),
            mqtt: None,
        }));
        let answers = std::mem::take(&mut self.keeper.output).answers;
        let answer = answers.iter().find(|answer| matches!(answer.target, Target::Requester { .. }));
        answer.and_then(|answer| serde_json::from_slice(&answer.payload).ok()).unwrap_or_default()
    }

    /// Runs steps until the keeper is idle. The clock does not advance, and the store has no rows.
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
