//! Parses and checks a request to create or update a consumer. This module never changes a consumer.

use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;
use serde_json::{Map, Value};

use super::request::{Create, Intent};
use super::subjects::check_reach;
use crate::config::{ConsumerConfig, read_json, unknown_metadata, unknown_settings};
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::requests::draft::Draft;
use crate::keeper::requests::patch::{patch_in, patched};
use crate::keeper::state::catalog::Stream;
use crate::keeper::{ConsumerId, Keeper, Operation};
use crate::rows::ConsumerRow;

/// Consumer configuration that a request specifies.
#[derive(Debug)]
pub(in crate::keeper::requests) struct RequestedConsumer {
    pub(in crate::keeper::requests) config: ConsumerConfig,
    pub(in crate::keeper::requests) filters: Vec<RawFilter>,
    /// Existing consumer with the same name.
    pub(in crate::keeper::requests) old: Option<ConsumerId>,
    /// False if the existing consumer already has this configuration.
    pub(in crate::keeper::requests) is_changed: bool,
    /// Names of the settings that do not apply as given.
    pub(super) ignored: Vec<String>,
}

impl Keeper {
    /// Reads a request to create or update a consumer, and checks it against the stream and the sender's permissions.
    /// `name` is the stream's name. `rest` holds the consumer's name and filter, if the request's subject includes
    /// them.
    pub(in crate::keeper::requests) fn read_requested_consumer(
        &mut self,
        draft: &Draft,
        name: &str,
        rest: &[&str],
        operation: &Operation,
    ) -> Result<RequestedConsumer, ApiError> {
        let request = self.read_creation(name, rest, operation)?;
        let stream = draft.usable_stream(&self.catalog, name)?;
        if request.stream_name != name && !request.stream_name.is_empty() {
            return Err(ApiError::stream_name_differs());
        }
        if request.pedantic {
            ConsumerConfig::read(&request.config)?.check_pedantic(&stream.row.config)?;
        }
        let mut config = self.read_consumer_config(stream, &request.config, rest)?;
        let filters = config.filters()?;
        // Check the names and subjects that the consumer uses.
        let old = self.catalog.consumer_id(name, &config.name).and_then(|id| self.catalog.consumer(id)).ok();
        self.check_watcher(name, &config, old.map(|old| old.id), &*operation.permissions)?;
        self.limit_watcher_times(name, &mut config, &*operation.permissions)?;
        if let Ok(id) = self.catalog.stream_id(name) {
            self.copies_view().check_bucket_name(id, &filters)?;
        }
        let kept: &[RawFilter] = match old {
            Some(old) if draft.keeps_filters => &old.filters,
            _ => &[],
        };
        self.cache.visit(filters.len() * (filters.len() + stream.filters.len()));
        check_reach(stream, &config, &filters, kept, operation)?;

        let mut replaced = config.overridden_settings(&request.config);
        if let Some(Consumer { id, row: ConsumerRow { config: old_config, .. }, .. }) = old {
            self.catalog.check_not_of_copy(*id)?;
            // A worker that creates its consumer at every start must not cancel a pause.
            if config.pause_ns() > self.clock.ns && config.pause_ns() != old_config.pause_ns() {
                replaced.push("pause_until");
            }
            config.pause_until.clone_from(&old_config.pause_until);
        }
        let is_changed = old.is_none_or(|old| old.row.config != config);
        let old = old.map(|old| old.id);
        // Check that the request's action permits this creation or update.
        match old {
            Some(_) if is_changed && request.action == Intent::Create => return Err(ApiError::consumer_exists()),
            // The sender must also be allowed to read the old filters, or it could take over another reader's consumer.
            Some(id) if is_changed => self.consumers().check_reader(id, operation)?,
            None if request.action == Intent::Update => return Err(ApiError::consumer_missing()),
            Some(_) | None => {}
        }
        let mut ignored: Vec<_> = replaced.into_iter().map(str::to_owned).collect();
        ignored.extend(unknown_settings::<ConsumerConfig>(&request.config));
        ignored.extend(unknown_metadata(&request.config, &ConsumerConfig::METADATA));
        Ok(RequestedConsumer { config, filters, old, is_changed, ignored })
    }

    /// Reads the request to create or update a consumer. A patch is merged with the consumer's configuration.
    fn read_creation(&mut self, stream: &str, rest: &[&str], operation: &Operation) -> Result<Create, ApiError> {
        const PER_SUBJECT_KEY: &str = "max_ack_pending_per_subject";
        let mut request: Create = read_json(&operation.payload)?;
        let id = rest.first().ok_or_else(ApiError::bad_request).and_then(|name| self.catalog.consumer_id(stream, name));
        let existing = id.and_then(|id| Ok(&self.catalog.consumer(id)?.row.config));
        let Some(patch) = patch_in(operation)? else {
            if let Ok(old) = existing {
                old.drop_stale_order_key(request.config.get(PER_SUBJECT_KEY).cloned().as_ref(), &mut request.config);
            }
            return Ok(request);
        };

        // A patch needs an existing consumer.
        let old = existing?;
        let changes = patch.get("config").and_then(Value::as_object).unwrap_or(&request.config);
        let mut config = patched(old, changes);
        old.drop_stale_order_key(changes.get(PER_SUBJECT_KEY), &mut config);
        let body = Value::Object(config).to_string();
        self.cache.cost += body.len() as u64;
        // The size limit of requests also applies to the result. Otherwise, patches could grow a configuration without
        // limit.
        Ok(Create { config: read_json(body.as_bytes())?, action: Intent::Update, ..request })
    }

    /// Returns the complete configuration in a request. It must agree with the names in `rest`.
    pub(in crate::keeper) fn read_consumer_config(
        &self,
        stream: &Stream,
        settings: &Map<String, Value>,
        rest: &[&str],
    ) -> Result<ConsumerConfig, ApiError> {
        // The seed starts with a space, which no subject contains, so the generated name never reveals a subject's
        // hash. It includes the time, because the numbers of transient consumers are reused after a restart.
        let seed = format!(" {} {} {}", self.catalog.tenant.number, self.catalog.transient_number, self.clock.ns);
        let invented = format!("{:016x}", self.catalog.hash(seed).high);
        let config = ConsumerConfig::read(settings)?.with_generated_name(rest.first().copied().unwrap_or(&invented));
        if rest.first().is_some_and(|name| *name != config.given_name()) {
            return Err(ApiError::consumer_name_differs());
        }
        let config = config.complete(&stream.row.config)?;
        if rest.get(1).is_some_and(|filter| *filter != config.filter_text()) {
            return Err(ApiError::filter_differs());
        }
        Ok(config)
    }
}
