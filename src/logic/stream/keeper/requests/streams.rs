//! Handles the JetStream API requests that create, update, inspect, list and delete streams.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::sync::Arc;

use glocal_core::home::subject_overlaps;
use glocal_core::jetstream::{AT_SITES_KEY, ApiError, ErrorKind, QUARANTINE_KEY, SCHEDULES_KEY};
use glocal_core::name::RawFilter;
use serde_json::{Map, Value, json};

use super::advisory::Action;
use super::answers::{Page, merged};
use super::api::Query;
use super::draft::Draft;
use super::patch::{patch_in, patched_stream};
use crate::clock::format_rfc3339;
use crate::config::{StreamConfig, limit, list_ignored, read_json, unknown_metadata, unknown_settings};
use crate::keeper::gate::{check_direct_mirror, listed_for};
use crate::keeper::publishing::mapping::mapping_agent;
use crate::keeper::reading::search::{Search, check_filters, check_subject, optional_filter};
use crate::keeper::retained::check_configurable;
use crate::keeper::state::catalog::{Stream, config_bytes};
use crate::keeper::{Keeper, Operation, Owner, Permissions, Progress, RemovalKind, StepError, StreamId, done};
use crate::key::Kind;
use crate::limits::{COMMIT_QUANTUM_BYTES, CONFIG_FILTERS_MAX, SUBJECT_LIST_BYTES_MAX};
use crate::rows::{Entry, StateRow, StreamRow};

/// Number of subject filters that a tenant may have in total, per stream of its quota. The total is limited because a
/// publish may be compared with every filter.
const FILTERS_PER_STREAM: usize = 8;

/// Maximum number of messages for which `num_subjects` is counted in a stream that has no subject rows.
const COUNTED_MESSAGES_MAX: u64 = 16_384;

/// Maximum number of names on one page of `STREAM.NAMES`.
const NAMES_PAGE_MAX: usize = 1024;
/// Maximum number of descriptions on one page of `STREAM.LIST`.
const LIST_PAGE_MAX: usize = 256;
/// Estimated memory of one counted subject besides its text, in bytes.
const COUNTED_SUBJECT_BYTES: u64 = 64;
/// Share of a page that is allowed for each sequence in the list of deleted messages, in bytes.
const DELETED_SEQUENCE_BYTES: usize = 64;
/// Maximum number of closed streams that a list names.
const CLOSED_NAMES_MAX: usize = 64;

/// Work of matching one subject filter for a list of streams, in visits (see `Cache::visit`).
const LISTED_FILTER_VISITS: usize = 4;
/// Maximum number of bytes that a JSON escape adds to one byte of text.
const ESCAPE_BYTES_MAX: usize = 5;
/// Size of the quotes, the colon, the comma and the largest count around a subject in JSON, in bytes.
const ITEM_OVERHEAD_BYTES: usize = 24;
/// Number of messages of each subject.
type SubjectCounts = BTreeMap<Arc<str>, u64>;

/// Progress of a request for the information about a stream.
#[derive(Debug, Default)]
pub(in crate::keeper) struct StreamDescription {
    /// True if the response includes a count of the subjects.
    counts_subjects: bool,
}

/// One page of a stream's subjects.
struct SubjectPage {
    /// Number of messages of each subject on the page.
    counts: Map<String, Value>,
    /// The keys `total`, `offset` and `limit` of the response.
    range: Value,
}

impl SubjectPage {
    fn empty() -> Self {
        Self { counts: Map::new(), range: json!({ "total": 0, "offset": 0, "limit": 0 }) }
    }
}
impl Keeper {
    pub(in crate::keeper) fn create_stream(
        &mut self,
        name: &str,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let (config, filters) = read_config(name, &operation.payload)?;
        let stream_id = match self.find_identical_stream(&config)? {
            Some(stream_id) => stream_id,
            None => {
                let permissions = &*operation.permissions;
                let mapped_by = done!(self.check_stream_creation(&Draft::default(), &config, &filters, permissions)?);
                self.insert_stream(
                    StreamRow { mapped_by, ..StreamRow::new(config, self.clock.ns) },
                    filters,
                    permissions,
                )?
            }
        };
        Ok(Progress::Done(merged(self.configuration_response(stream_id, operation)?, json!({ "did_create": true }))))
    }

    /// Returns the stream that already has this configuration, or `None` if the name is free. Creation is idempotent,
    /// because clients create their streams at every start.
    pub(super) fn find_identical_stream(&self, config: &StreamConfig) -> Result<Option<StreamId>, ApiError> {
        match self.catalog.stream_id(&config.name) {
            Ok(stream_id) if self.catalog.stream(stream_id)?.row.config == *config => Ok(Some(stream_id)),
            Ok(_) => Err(ApiError::stream_exists()),
            Err(error) if error.is(ErrorKind::StreamClosed) => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Checks a client's new stream. Returns the client identity under which its subject mappings publish.
    pub(super) fn check_stream_creation(
        &mut self,
        draft: &Draft,
        config: &StreamConfig,
        filters: &[RawFilter],
        permissions: &dyn Permissions,
    ) -> Result<Progress<Option<Box<str>>>, StepError> {
        done!(self.check_claim(&config.name, config.subjects_in(filters), permissions)?);
        if config.sealed {
            return Err(ApiError::stream_config("stream configuration for create can not be sealed").into());
        }
        self.check_reservation(draft, config, 0)?;
        done!(self.check_new_stream(draft, config, filters, permissions)?);
        Ok(Progress::Done(mapping_agent(config, filters, None, permissions)?))
    }

    /// Adds a stream that has passed its checks.
    pub(super) fn insert_stream(
        &mut self,
        row: StreamRow,
        filters: Vec<RawFilter>,
        permissions: &dyn Permissions,
    ) -> Result<StreamId, ApiError> {
        let stream_id = self.put_new_stream(row, filters)?;
        self.copies().plan_sources(stream_id, Some(permissions))?;
        self.copies().define(stream_id, None, permissions)?;
        self.advise_stream(stream_id, Action::Created)?;
        Ok(stream_id)
    }

    /// Checks a new stream against the quota, the other streams and its origins.
    pub(in crate::keeper) fn check_new_stream(
        &mut self,
        draft: &Draft,
        config: &StreamConfig,
        filters: &[RawFilter],
        permissions: &dyn Permissions,
    ) -> Result<Progress, StepError> {
        if self.catalog.stream_count() + draft.added_streams >= self.quota.streams as usize {
            return Err(ApiError::too_many_streams().into());
        }
        self.check_mark(config, None)?;
        self.check_replicas(config, 1)?;
        self.check_max_bytes(config, None)?;
        done!(self.check_subjects(draft, None, config, filters)?);
        self.check_config(config, 0)?;
        self.copies().check_origins(draft, config, None, permissions)?;
        check_direct_mirror(config, permissions)?;
        Ok(Progress::Done(()))
    }

    /// Checks the mark that declares a stream to exist at every site. `old` is the stream that the request updates.
    pub(super) fn check_mark(&self, config: &StreamConfig, old: Option<StreamId>) -> Result<(), ApiError> {
        config.check_mark(self.site().is_none())?;
        match self.copies_view().added_offer_bytes(config, old) {
            Some(bytes) => self.check_memory(bytes),
            None => Ok(()),
        }
    }

    pub(in crate::keeper) fn put_new_stream(
        &mut self,
        row: StreamRow,
        filters: Vec<RawFilter>,
    ) -> Result<StreamId, ApiError> {
        let stream_id = StreamId(self.catalog.next_number()?);
        let first = row.config.first_seq.max(1);
        let state = StateRow { first, last: first - 1, ..StateRow::default() };
        self.put_stream(stream_id, Stream::new(row, filters.into(), state));
        Ok(stream_id)
    }

    /// Returns the response to a creation or update: the stream's information, with the settings that were ignored.
    fn configuration_response(&self, stream_id: StreamId, operation: &Operation) -> Result<Value, ApiError> {
        let settings = read_json(&operation.payload)?;
        let replaced = self.catalog.stream(stream_id)?.row.config.overridden_settings(&settings);
        let info = list_ignored(self.stream_info(stream_id, Value::Null)?, replaced);
        let info = list_ignored(info, unknown_settings::<StreamConfig>(&settings));
        Ok(list_ignored(
            info,
            unknown_metadata(
                &settings,
                &[glocal_core::sender::SENDER_KEY, AT_SITES_KEY, SCHEDULES_KEY, QUARANTINE_KEY],
            ),
        ))
    }

    /// Refuses an increase of the replica count, unless the store or its operator allows it. A stream that was moved
    /// from a cell may keep its count.
    pub(in crate::keeper) fn check_replicas(&self, config: &StreamConfig, before: u32) -> Result<(), ApiError> {
        let allows_more = self.quota.is_replicated || self.quota.ignores_replicas;
        if config.replicas() > before.max(1) && !allows_more { Err(ApiError::replicas()) } else { Ok(()) }
    }

    /// Returns the names of the settings that have no effect in this store.
    pub(in crate::keeper) fn ignored_by(&self, config: &StreamConfig) -> impl Iterator<Item = &'static str> {
        let has_one_copy = config.replicas() > 1 && !self.quota.is_replicated;
        let replicas = if has_one_copy { Some("num_replicas") } else { None };
        config.ignored().chain(replicas)
    }

    /// Refuses a new or raised `max_bytes` above the tenant's quota. The stream could never reach this limit, so it
    /// would refuse new messages instead of deleting old ones. Unlike [`Self::check_reservation`], this also
    /// applies to imports and migrations.
    pub(in crate::keeper) fn check_max_bytes(
        &self,
        config: &StreamConfig,
        old_bytes: Option<u64>,
    ) -> Result<(), ApiError> {
        let allowed_bytes = self.quota.bytes.max(old_bytes.unwrap_or(0));
        if limit(config.max_bytes).is_some_and(|max| max > allowed_bytes) {
            return Err(ApiError::above_quota(self.quota.bytes));
        }
        Ok(())
    }

    pub(in crate::keeper) fn update_stream(
        &mut self,
        name: &str,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let (config, filters) = self.read_update(name, operation)?;
        let stream_id = self.catalog.stream_id(name)?;
        let permissions = &*operation.permissions;

        // The job may be set aside only after the update was applied. It must not apply the update again then, because
        // that could undo another update that has run meanwhile.
        let is_applied = self.job().may_step_aside;
        if !is_applied {
            if self.catalog.stream(stream_id)?.row.config != config {
                let mapped_by =
                    done!(self.check_stream_update(&Draft::default(), stream_id, &config, &filters, permissions)?);
                let row = StreamRow { mapped_by, ..StreamRow::new(config, self.clock.ns) };
                self.replace_stream(stream_id, row, filters, permissions)?;
                // The next steps find the new configuration, apply its limits, and send the response.
                return Ok(Progress::More);
            }
            self.adopt_stream(stream_id, &config, permissions)?;
        }

        self.job().may_step_aside = true;
        done!(self.settle(stream_id)?);
        Ok(Progress::Done(self.configuration_response(stream_id, operation)?))
    }

    /// Renews the sources, mappings and definition of a stream under the permissions of an update's sender. This
    /// happens even if the update changes no setting.
    fn adopt_stream(
        &mut self,
        stream_id: StreamId,
        config: &StreamConfig,
        permissions: &dyn Permissions,
    ) -> Result<(), StepError> {
        self.copies().plan_sources(stream_id, Some(permissions))?;
        self.copies().adopt_refused(stream_id, permissions)?;
        self.adopt_mappings(stream_id, permissions)?;
        self.check_mark(config, Some(stream_id))?;
        self.copies().define(stream_id, Some(config), permissions)?;
        Ok(())
    }

    /// Checks that a stream may get another configuration. Returns the agent of its mappings.
    pub(super) fn check_stream_update(
        &mut self,
        draft: &Draft,
        stream_id: StreamId,
        config: &StreamConfig,
        filters: &[RawFilter],
        permissions: &dyn Permissions,
    ) -> Result<Progress<Option<Box<str>>>, StepError> {
        self.check_reservation(draft, config, self.catalog.stream(stream_id)?.row.config.reserved_bytes())?;
        let old = self.catalog.stream(stream_id)?;
        let was = &old.row.config;
        was.check_update(config)?;
        self.check_mark(config, Some(stream_id))?;
        if !was.mirror_direct {
            check_direct_mirror(config, permissions)?;
        }
        self.check_replicas(config, was.replicas())?;
        if was.consumer_limits() != config.consumer_limits() {
            for consumer in self.catalog.consumers_of(stream_id) {
                self.cache.visit(1);
                consumer.row.config.check_limits(config).map_err(|error| {
                    ApiError::stream_config(format!("consumer '{}': {}", consumer.row.config.name, error.description))
                })?;
            }
        }
        self.check_config(config, config_bytes(was))?;
        if *old.filters != *filters || was.subjects != config.subjects {
            // The subjects decide which agents may manage the stream's consumers.
            check_filters(permissions, &old.filters)?;
            check_filters(permissions, filters)?;
            let is_new = |subject: &&RawFilter| !old.subjects().iter().any(|known| known.covers(subject));
            let added: Vec<_> = config.subjects_in(filters).iter().filter(is_new).cloned().collect();
            done!(self.check_claim(&config.name, &added, permissions)?);
            done!(self.check_subjects(draft, Some(stream_id), config, filters)?);
        }
        self.copies().check_origins(draft, config, Some(stream_id), permissions)?;
        Ok(Progress::Done(mapping_agent(config, filters, Some(&self.catalog.stream(stream_id)?.row), permissions)?))
    }

    /// Gives a stream the configuration and the agent of mappings in `new`, which have passed their checks.
    pub(super) fn replace_stream(
        &mut self,
        stream_id: StreamId,
        new: StreamRow,
        filters: Vec<RawFilter>,
        permissions: &dyn Permissions,
    ) -> Result<(), ApiError> {
        let mut stream = self.catalog.remove_stream(stream_id)?;
        let was = std::mem::replace(&mut stream.row.config, new.config);
        stream.row.mapped_by = new.mapped_by;
        stream.filters = filters.into();
        let config = &stream.row.config;
        // These two rules can delete any message, not only the oldest ones.
        let must_check = was.retention != config.retention || was.max_msgs_per_subject != config.max_msgs_per_subject;
        let first = stream.state.first;
        self.put_stream(stream_id, stream);
        self.copies().plan_sources(stream_id, Some(permissions))?;
        self.copies().define(stream_id, Some(&was), permissions)?;
        if must_check {
            self.check_from(stream_id, first)?;
        }
        self.advise_stream(stream_id, Action::Updated)
    }

    /// Lets an update without changes take over the mappings of an agent that has lost its permissions.
    fn adopt_mappings(&mut self, id: StreamId, permissions: &dyn Permissions) -> Result<(), ApiError> {
        let stream = self.catalog.stream_mut(id)?;
        let mapped_by = mapping_agent(&stream.row.config, &stream.filters, Some(&stream.row), permissions)?;
        if mapped_by != stream.row.mapped_by {
            stream.row.mapped_by = mapped_by;
            self.cache.touch(id.key(Kind::Stream, 0, 0));
        }
        Ok(())
    }

    /// Returns the requested configuration of an update, which may be a patch.
    fn read_update(&mut self, name: &str, operation: &Operation) -> Result<(StreamConfig, Vec<RawFilter>), ApiError> {
        let Some(patch) = patch_in(operation)? else { return read_config(name, &operation.payload) };
        let old = &self.catalog.stream(self.catalog.stream_id(name)?)?.row.config;
        let body = patched_stream(old, &patch);
        self.cache.cost += body.len() as u64;
        read_config(name, &body)
    }

    /// Checks that the subjects of a stream overlap those of no other stream. `own` is `None` for a new stream.
    pub(in crate::keeper) fn check_subjects(
        &mut self,
        draft: &Draft,
        own: Option<StreamId>,
        config: &StreamConfig,
        filters: &[RawFilter],
    ) -> Result<Progress, StepError> {
        let filters = config.subjects_in(filters);
        let others = self.catalog.filters.iter().filter(|stored| Some(stored.stream) != own);
        let others = others.filter(|stored| !draft.replaced.contains(&stored.stream)).map(|stored| &stored.filter);
        let others: Vec<_> = others.chain(draft.subjects_except(&config.name)).collect();
        // Each step has parsed the configuration again, and has compared its subjects with each other.
        self.cache.visit(filters.len() * filters.len());
        let max = (self.quota.streams as usize * FILTERS_PER_STREAM).max(CONFIG_FILTERS_MAX);
        if others.len() + filters.len() > max {
            return Err(ApiError::stream_config(format!("all streams together have at most {max} subjects")).into());
        }
        let comparison = &mut self.job.get_or_insert_default().comparison;
        // Restart the comparison if another stream's subjects have changed while this request was set aside.
        comparison.restart_if_changed(self.catalog.stream_changes);
        if done!(comparison.overlap(filters, &others, &mut self.cache)) {
            return Err(ApiError::subjects_overlap().into());
        }
        Ok(Progress::Done(()))
    }

    pub(in crate::keeper) fn put_stream(&mut self, stream_id: StreamId, stream: Stream) {
        self.catalog.insert_stream(stream_id, stream);
        self.cache.touch(stream_id.key(Kind::Stream, 0, 0));
        self.cache.touch(stream_id.key(Kind::State, 0, 0));
        self.agenda.unsettle(stream_id, 0);
        self.output.filters_changed = true;
    }

    /// Deletes a stream. Its consumers are deleted first, a few in each step.
    pub(in crate::keeper) fn delete_stream(
        &mut self,
        name: &str,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let stream_id = self.catalog.any_id(name).ok_or_else(ApiError::stream_not_found)?;
        let cost_before = self.cache.cost;
        let first_consumer = |keeper: &Self| keeper.catalog.consumers_of(stream_id).next().map(|consumer| consumer.id);
        while let Some(id) = first_consumer(self) {
            if self.cache.cost - cost_before >= COMMIT_QUANTUM_BYTES {
                return Ok(Progress::More);
            }
            self.delete_consumer(id)?;
        }
        let messages = self.catalog.stream(stream_id)?.state.messages;
        self.discard_stream(stream_id)?;
        self.advise_stream(stream_id, Action::Deleted)?;
        self.note_removal(name, RemovalKind::Deletion { messages }, &*operation.permissions);
        Ok(Progress::Done(json!({ "success": true })))
    }

    /// Deletes a stream with its consumers and sources.
    pub(in crate::keeper) fn discard_stream(&mut self, stream_id: StreamId) -> Result<(), StepError> {
        let consumers: Vec<_> = self.catalog.consumers_of(stream_id).map(|consumer| consumer.id).collect();
        for id in consumers {
            self.delete_consumer(id)?;
        }
        self.remove_all(stream_id)?;
        self.copies().discard_quarantines(stream_id)?;

        // The stream stays under its number until `maintain_stream` has deleted all its rows.
        let mut stream = self.catalog.remove_stream(stream_id)?;
        stream.row.is_deleted = true;
        self.put_stream(stream_id, stream);
        self.copies().plan_offers(stream_id);
        Ok(self.copies().plan_sources(stream_id, None)?)
    }

    pub(in crate::keeper) fn describe_stream(
        &mut self,
        name: &str,
        query: &Query,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let stream_id = self.catalog.stream_id(name)?;
        let filters = optional_filter(&query.subjects_filter)?;
        if !filters.is_empty() {
            self.check_search(stream_id, &filters, &*operation.permissions)?;
        }
        let state = self.state(stream_id)?;
        let job = self.job();
        job.may_step_aside = true;
        // Each step must make the same searches, so this is decided once, however the stream grows.
        if job.set_search_owner(Owner::Stream(stream_id)) {
            let counts_subjects = state.unrecorded == 0 && state.messages <= COUNTED_MESSAGES_MAX;
            job.put_state(StreamDescription { counts_subjects });
        }
        let counts_subjects = job.state::<StreamDescription>().counts_subjects;

        // Run the searches that the request asks for.
        let deleted = if query.deleted_details { done!(self.deleted_sequences(stream_id)?) } else { Vec::new() };
        let count =
            if counts_subjects { done!(self.count_subjects(stream_id, &[])?).map_or(0, BTreeMap::len) } else { 0 };
        let SubjectPage { counts: subjects, range } = if filters.is_empty() {
            SubjectPage::empty()
        } else {
            done!(self.subject_page(stream_id, &filters, query.offset, &*operation.permissions)?)
        };

        // A mirror never has two messages under one sequence, and its times are not those of this store.
        let reports_resumptions = query.glocal_resumed && self.catalog.stream(stream_id)?.row.config.mirror.is_none();
        let resumed = if reports_resumptions { Some(self.resumptions(stream_id)?) } else { None };
        let refusal = if query.glocal_refusal { self.refusal_for_capacity(stream_id) } else { None };
        let foreign_seq = self.catalog.stream(stream_id)?.row.foreign_seq();
        let more = json!({
            "num_subjects": NonZero::new(count),
            "subjects": if subjects.is_empty() { None } else { Some(subjects) },
            "deleted": if deleted.is_empty() { None } else { Some(deleted) },
            "glocal_resumed": resumed,
            "glocal_quarantine": self.copies_view().quarantine_info(stream_id),
            "glocal_refusal": refusal,
            "glocal_foreign_seq": if query.glocal_foreign_seq { Some(foreign_seq) } else { None },
        });
        Ok(Progress::Done(merged(self.stream_info(stream_id, more)?, range)))
    }

    /// Returns the page of the matching subjects that begins at `offset`.
    fn subject_page(
        &mut self,
        stream_id: StreamId,
        filters: &[RawFilter],
        offset: usize,
        permissions: &dyn Permissions,
    ) -> Result<Progress<SubjectPage>, StepError> {
        let page_bytes = self.page_bytes();
        let all = done!(self.count_subjects(stream_id, filters)?).ok_or_else(ApiError::too_many_subjects)?;
        // nats.js computes its offsets from the first page, so all pages have the same length.
        let largest_bytes = all.keys().map(|subject| item_bytes(subject)).max().unwrap_or(1);
        let length = (page_bytes / largest_bytes).max(1);

        let mut counts = Map::new();
        for (subject, messages) in all.iter().skip(offset).take(length) {
            check_subject(permissions, subject)?;
            counts.insert(subject.to_string(), (*messages).into());
        }

        let total = all.len();
        let range = json!({ "total": total, "offset": offset.min(total), "limit": length.min(total) });
        self.cache.visit(total);
        Ok(Progress::Done(SubjectPage { counts, range }))
    }

    /// Returns the number of messages of each matching subject, or `None` if there are too many subjects.
    fn count_subjects(
        &mut self,
        stream: StreamId,
        filters: &[RawFilter],
    ) -> Result<Progress<Option<&SubjectCounts>>, StepError> {
        let fits = |search: &Search| search.subjects_bytes <= SUBJECT_LIST_BYTES_MAX as u64;
        let count = |search: &mut Search, entry: &Entry| {
            let messages = search.subjects.entry(Arc::clone(&entry.subject)).or_default();
            if *messages == 0 {
                search.subjects_bytes += entry.subject.len() as u64 + COUNTED_SUBJECT_BYTES;
            }
            *messages += 1;
            fits(search)
        };
        let search = done!(self.search(stream, 0, filters, count)?);
        let subjects = if fits(search) { Some(&search.subjects) } else { None };
        Ok(Progress::Done(subjects))
    }

    /// Returns the first deleted sequences after the first message.
    fn deleted_sequences(&mut self, stream: StreamId) -> Result<Progress<Vec<u64>>, StepError> {
        let sequences_max = self.page_bytes() / DELETED_SEQUENCE_BYTES;
        // `found` is the sequence after the last message so far, where the next gap begins.
        let note_gap = |search: &mut Search, entry: &Entry| {
            let gap = search.found.unwrap_or(entry.seq)..entry.seq;
            search.found = Some(entry.seq + 1);
            search.sequences.extend(gap.take(sequences_max));
            search.sequences.len() < sequences_max
        };
        let search = done!(self.search(stream, 0, &[], note_gap)?);
        let last_gap = search.found.unwrap_or(search.last + 1)..=search.last;
        Ok(Progress::Done(search.sequences.iter().copied().chain(last_gap).take(sequences_max).collect()))
    }

    /// Returns one page of the streams that the sender may see, sorted by name.
    pub(in crate::keeper) fn list_streams(
        &mut self,
        names_only: bool,
        query: &Query,
        permissions: &dyn Permissions,
    ) -> Result<Value, StepError> {
        let wanted = optional_filter(&query.subject)?;
        self.cache.visit(LISTED_FILTER_VISITS * self.catalog.filters.len() + self.catalog.consumers.len());
        let streams = self.matching_streams(&wanted, permissions);

        let items = streams.iter().skip(query.offset).filter_map(|(name, stream_id)| {
            if names_only { Some(json!(name)) } else { self.stream_info(*stream_id, Value::Null).ok() }
        });
        let page_length = if names_only { NAMES_PAGE_MAX } else { LIST_PAGE_MAX };
        let page = self.page("streams", Page { total: streams.len(), offset: query.offset, limit: page_length }, items);
        Ok(if names_only { page } else { merged(page, self.closed_streams_info()) })
    }

    /// Returns the names and ids of the open streams that match the filters and that the sender may see, sorted.
    fn matching_streams(&self, filters: &[RawFilter], permissions: &dyn Permissions) -> Vec<(&String, StreamId)> {
        let matches = |stream: &Stream| {
            filters.iter().all(|filter| stream.subjects().iter().any(|subject| subject_overlaps(subject, filter)))
        };
        let open = self.catalog.streams.iter().filter(|(_, stream)| stream.row.is_visible() && !stream.row.is_closed());
        let has_match = open.clone().any(|(_, stream)| matches(stream));
        let is_listed = listed_for(permissions);

        let mut streams = Vec::new();
        for (stream_id, stream) in open {
            // Clients look for an object store by its subjects, and a mirror has none.
            let is_mirror = !has_match && filters.iter().all(|filter| stream.mirrors_bucket(filter));
            if (is_mirror || matches(stream)) && is_listed(&stream.row.config.name) {
                streams.push((&stream.row.config.name, *stream_id));
            }
        }
        streams.sort_unstable();
        streams
    }

    /// Lists the closed streams under `missing`, where nats-server lists the streams that are offline.
    fn closed_streams_info(&self) -> Value {
        let closed = self.catalog.streams.values().filter(|stream| stream.row.is_closed());
        let omitted = NonZero::new(closed.clone().count().saturating_sub(CLOSED_NAMES_MAX));
        let names: Vec<_> = closed.map(|stream| &stream.row.config.name).take(CLOSED_NAMES_MAX).collect();
        let missing = if names.is_empty() { None } else { Some(names) };
        json!({ "missing": missing, "glocal_missing_omitted": omitted })
    }

    /// Returns the information about a stream. `more` has further keys of its state.
    pub(in crate::keeper) fn stream_info(&self, stream_id: StreamId, more: Value) -> Result<Value, ApiError> {
        let Stream { row, state, .. } = self.catalog.stream(stream_id)?;
        let always = json!({
            "messages": state.messages,
            "bytes": state.bytes,
            "first_seq": if state.last == 0 { 0 } else { state.first },
            "first_ts": format_rfc3339(state.first_ns),
            "last_seq": state.last,
            "last_ts": format_rfc3339(state.last_ns),
            "consumer_count": self.catalog.consumers_of(stream_id).count(),
        });
        // A zero becomes null, which `merged` leaves out.
        let subjects = NonZero::new(state.subjects);
        let deleted = NonZero::new((state.last + 1).saturating_sub(state.first).saturating_sub(state.messages));
        let state = merged(merged(always, json!({ "num_subjects": subjects, "num_deleted": deleted })), more);
        let created = format_rfc3339(row.created_ns);
        let info =
            json!({ "config": row.config, "created": created, "state": state, "ts": format_rfc3339(self.clock.ns) });
        let info = merged(info, self.copies_view().definition_info(stream_id));
        Ok(list_ignored(merged(info, self.copies_view().copies_info(stream_id)), self.ignored_by(&row.config)))
    }
}

/// Returns the largest size of a subject with its count in JSON.
fn item_bytes(subject: &str) -> usize {
    let escapes = subject.bytes().filter(|byte| byte.is_ascii_control() || b"\"\\".contains(byte)).count();
    subject.len() + ESCAPE_BYTES_MAX * escapes + ITEM_OVERHEAD_BYTES
}

/// Parses the configuration in a request, which must have the stream name of the request's subject.
pub(in crate::keeper) fn read_config(name: &str, body: &[u8]) -> Result<(StreamConfig, Vec<RawFilter>), ApiError> {
    check_configurable(name)?;
    let (config, filters) = StreamConfig::read(body)?;
    if config.name == name { Ok((config, filters)) } else { Err(ApiError::stream_name_differs()) }
}
