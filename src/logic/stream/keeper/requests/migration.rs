//! Handles the `MIGRATE` requests, with which an administrator imports streams from a nats-server or an export, with
//! their sequences and times.
//!
//! A migrating stream is *closed* until `MIGRATE.OPEN`. Clients find neither its name nor its subjects, and its
//! retention rules delete nothing, because all deletions come from the other server. An open stream never closes again,
//! so no client can forge the sequence or the time of a message in a stream that accepts publishes.
//!
//! | request | effect |
//! | --- | --- |
//! | `CHECK` | lists the settings that would be refused or changed, and changes nothing |
//! | `BEGIN` | creates or reconfigures the closed stream, and deletes the consumers of an earlier attempt |
//! | `STORE`, `HOLD` | see [`crate::protocol::MigrationBatch`] |
//! | `CONSUMER` | creates a consumer at a given position |
//! | `UNFINISHED` | restores the open messages that this consumer has at its origin |
//! | `OPEN` | opens the stream |
//!
//! The stream of retained messages is never closed. `STORE` adds the values of an export to that stream as if they were
//! replicated from another store.

mod batches;
mod check;
mod places;

use bytes::Bytes;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::mqtt::RETAINED_STREAM;
use glocal_core::name::RawFilter;
use serde::Deserialize;
use serde_json::{Map, Value, json};

pub(in crate::keeper) use self::batches::Unpacking;
pub(in crate::keeper) use self::places::Reopening;
use self::places::{Position, Unfinished};
use super::advisory::Action;
use super::answers::merged;
use super::consumers::check_reach;
use super::draft::Draft;
use super::streams::read_config;
use crate::clock;
use crate::config::{Retention, StreamConfig, limit, read_json};
use crate::keeper::publishing::mapping::mapping_agent;
use crate::keeper::reading::search::check_filters;
use crate::keeper::state::catalog::config_bytes;
use crate::keeper::{Keeper, Operation, Owner, Progress, StepError, StreamId, done};
use crate::limits::FIRST_SEQUENCE_MAX;
use crate::rows::{Import, Migration, StreamRow};

/// Maximum length of the text that identifies the stream on the other server, in bytes. The text is a timestamp.
const MIGRATION_ORIGIN_BYTES_MAX: usize = 128;

/// Body of all requests but `STORE` and `HOLD`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Request {
    /// Text that distinguishes the stream on the other server from an earlier stream with the same name.
    origin: String,
    config: Map<String, Value>,
    import: Option<Import>,
    consumer: Option<Map<String, Value>>,
    /// The consumer starts at the first message that has at least this sequence and at least `start_time`.
    start_seq: u64,
    start_time: Option<String>,
    /// Exact position of an exported consumer. It overrides `start_seq`.
    position: Option<Position>,
    /// Name of the consumer to which `UNFINISHED` adds the open messages in `unfinished`.
    name: String,
    unfinished: Vec<Unfinished>,
    /// Last sequence of the stream, whose time is `last_time`. The message itself may have been deleted.
    last_seq: u64,
    last_time: Option<String>,
}

impl Keeper {
    /// Serves `MIGRATE.<action>.<name>`, and returns the body of the response.
    pub(in crate::keeper) fn migrate(
        &mut self,
        action: &str,
        name: &str,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        if !operation.permissions.is_administrator() {
            let reason = "only an administrator of the tenant may migrate or import streams";
            return Err(ApiError::new(ErrorKind::NotPermitted, reason).into());
        }
        // Only some actions have a JSON body, and only some need an existing stream, so both errors are deferred.
        let request = || read_json::<Request>(&operation.payload);
        let is_retained = name == RETAINED_STREAM;
        let target = if is_retained { self.catalog.stream_id(name) } else { self.catalog.closed_id(name) };

        // `BEGIN` and `OPEN` respond with the stream's information. The other actions return their own responses.
        let stream = match action {
            "CHECK" => return self.check_migration(name, &request()?, operation),
            "BEGIN" if is_retained && request()?.import.is_some() => self.begin_retained_import()?,
            "BEGIN" => done!(self.begin_migration(name, &request()?, operation)?),
            "HOLD" => return Ok(Progress::Done(self.hold_payload(target?, operation)?)),
            "STORE" => return self.unpack(target?, operation),
            "CONSUMER" | "UNFINISHED" if is_retained => return Err(ApiError::bad_request().into()),
            "CONSUMER" => return self.place_consumer(target?, &request()?, operation),
            "UNFINISHED" => return self.add_unfinished(target?, &request()?),
            "OPEN" if is_retained => target?,
            "OPEN" => done!(self.open_migrated(target?, &request()?)?),
            _ => return Err(ApiError::bad_request().into()),
        };
        let migration = json!({ "migration": self.catalog.stream(stream)?.row.migration });
        Ok(Progress::Done(merged(self.stream_info(stream, Value::Null)?, migration)))
    }

    /// Returns the stream of retained messages for an import.
    fn begin_retained_import(&mut self) -> Result<StreamId, ApiError> {
        // The home would treat a value that exists only at a site as deleted.
        if self.site().is_some() {
            return Err(ApiError::new(ErrorKind::BadRequest, "only the home imports retained values"));
        }
        self.ensure_retained_stream()
    }

    /// Returns the stream that earlier requests have created for this origin, whether it is closed or open.
    fn find_migrated(&self, name: &str, origin: &str) -> Result<Option<StreamId>, ApiError> {
        let Some(stream) = self.catalog.any_id(name) else { return Ok(None) };
        let reason = match &self.catalog.stream(stream)?.row.migration {
            Some(migration) if migration.origin == origin => return Ok(Some(stream)),
            Some(_) => "the stream with this name was migrated from another stream",
            None => "the tenant has a stream with this name",
        };
        Err(ApiError::new(ErrorKind::StreamExists, format!("{reason}: delete it with 'glocal stream delete'")))
    }

    /// Serves `BEGIN`. A stream that is already open stays unchanged.
    fn begin_migration(
        &mut self,
        name: &str,
        request: &Request,
        operation: &Operation,
    ) -> Result<Progress<StreamId>, StepError> {
        if request.origin.len() > MIGRATION_ORIGIN_BYTES_MAX {
            return Err(ApiError::bad_request().into());
        }
        let known = self.find_migrated(name, &request.origin)?;
        if let Some(stream) = known
            && !self.catalog.stream(stream)?.row.is_closed()
        {
            return Ok(Progress::Done(stream));
        }
        let (config, filters) = read_migrated(name, &request.config)?;
        let mapped_by = done!(self.check_migrator(&config, &filters, operation)?);
        let Some(stream) = known else {
            done!(self.check_new_stream(&Draft::default(), &config, &filters, &*operation.permissions)?);
            let migration =
                Migration { origin: request.origin.clone(), opened_at: None, served_ns: 0, import: request.import };
            let row =
                StreamRow { migration: Some(Box::new(migration)), mapped_by, ..StreamRow::new(config, self.clock.ns) };
            return Ok(Progress::Done(self.put_new_stream(row, filters)?));
        };

        // An earlier attempt may have created consumers, and stopped before `OPEN`. Their positions are out of date.
        let consumer = self.catalog.consumers_of(stream).next().map(|consumer| consumer.id);
        if let Some(consumer) = consumer {
            self.delete_consumer(consumer)?;
            return Ok(Progress::More);
        }
        self.reconfigure_closed(stream, config, filters, mapped_by)?;
        Ok(Progress::Done(stream))
    }

    /// Checks that the sender may give a stream these subjects and mappings. Returns the agent of the mappings.
    fn check_migrator(
        &mut self,
        config: &StreamConfig,
        filters: &[RawFilter],
        operation: &Operation,
    ) -> Result<Progress<Option<Box<str>>>, StepError> {
        done!(self.check_claim(&config.name, config.subjects_in(filters), &*operation.permissions)?);
        check_filters(&*operation.permissions, filters)?;
        Ok(Progress::Done(mapping_agent(config, filters, None, &*operation.permissions)?))
    }

    /// Applies a configuration that has changed on the other server to the closed stream.
    fn reconfigure_closed(
        &mut self,
        id: StreamId,
        config: StreamConfig,
        filters: Vec<RawFilter>,
        mapped_by: Option<Box<str>>,
    ) -> Result<(), ApiError> {
        let was = &self.catalog.stream(id)?.row.config;
        if *was == config {
            return Ok(());
        }
        was.check_update(&config)?;
        self.check_replicas(&config, was.replicas())?;
        self.check_max_bytes(&config, limit(was.max_bytes))?;
        self.check_config(&config, config_bytes(was))?;
        let mut stream = self.catalog.remove_stream(id)?;
        stream.row.config = config;
        stream.row.mapped_by = mapped_by;
        stream.filters = filters.into();
        self.put_stream(id, stream);
        Ok(())
    }

    /// Serves `CONSUMER`: creates a consumer at the position that it had on the other server.
    fn place_consumer(
        &mut self,
        stream: StreamId,
        request: &Request,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let settings = request.consumer.as_ref().ok_or_else(ApiError::bad_request)?;
        let config = self.read_consumer_config(self.catalog.stream(stream)?, settings, &[])?;
        if self.catalog.consumers_of(stream).any(|other| other.row.config.name == config.name) {
            return Err(ApiError::consumer_exists().into());
        }
        let filters = config.filters()?;
        let closed = self.catalog.stream(stream)?;
        if closed.row.migration.as_ref().is_some_and(|migration| migration.import.is_some()) {
            // An imported stream need not match the filters: its subjects may have changed, or may come from its
            // origins.
            self.cache.visit(filters.len() * (filters.len() + closed.filters.len()));
            check_reach(closed, &config, &filters, &filters, operation)?;
        } else {
            self.check_reach(stream, &config, &filters, operation)?;
        }

        let state = self.state(stream)?;
        let start_seq = request.position.map_or(request.start_seq, |position| position.looked.saturating_add(1));
        // The upper bound keeps later sums of sequences from overflowing.
        let mut first = start_seq.clamp(state.first, 2 * FIRST_SEQUENCE_MAX.max(state.first));
        if let Some(ns) = parse_optional_time(request.start_time.as_deref())? {
            self.job().set_search_owner(Owner::Stream(stream));
            first = first.max(done!(self.find_first(stream, 0, &[], ns)?).unwrap_or(state.last + 1));
        }
        let id = done!(self.add_consumer(stream, config, filters, Some(first))?);
        if let Some(position) = request.position {
            self.continue_from(id, position)?;
        }
        self.set_dead_letter_agent(id, &*operation.permissions, true)?;
        Ok(Progress::Done(self.consumer_info(id)?))
    }

    /// Serves `OPEN`: claims the stream's subjects, and opens it to clients.
    fn open_migrated(&mut self, id: StreamId, request: &Request) -> Result<Progress<StreamId>, StepError> {
        let stream = self.catalog.stream(id)?;
        let (config, filters, state) = (stream.row.config.clone(), stream.filters.clone(), stream.state);
        if !(state.last..=FIRST_SEQUENCE_MAX).contains(&request.last_seq) {
            let reason = format!("last_seq must be from {} to {FIRST_SEQUENCE_MAX}", state.last);
            return Err(ApiError::new(ErrorKind::BadRequest, reason).into());
        }
        let last_ns = parse_optional_time(request.last_time.as_deref())?.unwrap_or(state.last_ns);
        // A closed stream reserves no subjects.
        done!(self.check_subjects(&Draft::default(), Some(id), &config, &filters)?);

        self.skip_to(id, request.last_seq, last_ns)?;
        let mut stream = self.catalog.remove_stream(id)?;
        if let Some(migration) = &mut stream.row.migration {
            migration.opened_at = Some(request.last_seq);
            migration.served_ns = last_ns.min(self.clock.ns);
        }
        self.put_stream(id, stream);
        if config.retention == Retention::Interest {
            self.check_from(id, state.first)?;
        } else {
            // The retention policy may have changed on the other server, and only the final policy applies.
            self.state_mut(id)?.unchecked = 0;
        }
        for consumer in self.catalog.consumers_of(id).map(|consumer| consumer.id).collect::<Vec<_>>() {
            self.consumers().open_push(consumer);
        }
        self.held_payload = Bytes::new();
        self.advise_stream(id, Action::Created)?;
        Ok(Progress::Done(id))
    }
}

/// Reads the configuration of a stream that comes from another server.
fn read_migrated(name: &str, settings: &Map<String, Value>) -> Result<(StreamConfig, Vec<RawFilter>), ApiError> {
    let (config, filters) = read_config(name, Value::Object(settings.clone()).to_string().as_bytes())?;
    // The replication position is not stored in the messages, so a migrated stream would replicate them again.
    if config.is_replica() {
        let reason =
            "a mirror or a stream with sources cannot be migrated: leave it out, and create it after its origins";
        return Err(ApiError::stream_config(reason));
    }
    Ok((config, filters))
}

fn parse_optional_time(text: Option<&str>) -> Result<Option<u64>, ApiError> {
    text.map(|text| clock::parse(text).ok_or_else(ApiError::bad_request)).transpose()
}
