//! Validates the `sources` and `mirror` in a stream's configuration, and creates or removes the replication state (a
//! *copy*) for each stream that they name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::home::ACK_PREFIX;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::RawName;
use glocal_core::site::{ALL_SITES, site_form};

use super::{Fault, Plan, SOURCE_BYTES, Source};
use crate::config::{Origin, StreamConfig, Transform};
use crate::keeper::copies::host::{Copies, Parts};
use crate::keeper::gate::name_of;
use crate::keeper::requests::draft::Draft;
use crate::keeper::state::catalog::Catalog;
use crate::keeper::{CopyState, Owner, Permissions, Sites, SourceId, StreamId};
use crate::limits::STREAM_SOURCES_MAX;
use crate::protocol::{Mode, RequestPurpose, Start, consumer_name};
use crate::rows::{OriginKey, SourceRow};

/// Cost of building and looking up the key of one copy, in visited items.
const KEY_VISITS: usize = 8;
/// Cost of following one origin in the search for a cycle, in visited items.
const ORIGIN_VISITS: usize = 4;
/// Number of pairs of rules that are compared for the cost of one visit.
const RULE_PAIRS_PER_VISIT: usize = 4;
/// Number of copies that are counted for the cost of one visit.
const COUNTED_PER_VISIT: usize = 8;

/// Entry of a configuration, with the keys of its rows.
struct ConfiguredSource {
    plan: Arc<Plan>,
    keys: Vec<OriginKey>,
}

impl Copies<'_> {
    /// Schedules the work that follows a change of the sites. The sources for all sites are updated in later steps.
    pub(in crate::keeper::copies) fn follow_sites(&mut self, before: &Sites) {
        if self.sites().confinement.is_some() {
            self.stop_newly_confined_runs(before);
        }
        self.drop_batches_of_revoked(before);
        self.plan_definitions();
        for stream in self.catalog().replicating_streams() {
            self.wake(Owner::Source(SourceId::planner(stream)), self.now());
        }
    }

    /// Drops the unstored batches of brokers that were just revoked. A quarantine would otherwise attribute them to the
    /// brokers' successors.
    fn drop_batches_of_revoked(&mut self, before: &Sites) {
        let has_changed =
            |site: &str| before.brokers.get(site).is_some_and(|old| Some(old) != self.sites().brokers.get(site));
        let outdated = self.sources().all.iter().filter(|(_, source)| has_changed(&source.row.origin.store));
        for id in outdated.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.pause_source(id, self.now());
        }
    }

    /// Checks the origins in a request against the tenant's stores and streams, and against the permissions of the
    /// sender. `old` is the stream that the request updates.
    pub(in crate::keeper) fn check_origins(
        &mut self,
        draft: &Draft,
        config: &StreamConfig,
        old: Option<StreamId>,
        permissions: &dyn Permissions,
    ) -> Result<(), ApiError> {
        if !config.is_replica() {
            return Ok(());
        }
        let before = old.into_iter().flat_map(|id| self.configured_sources(id));
        let known: BTreeSet<_> = before.map(|source| &source.row.origin).collect();
        let mut keys = BTreeSet::new();
        for origin in config.origins() {
            let is_new = !known.contains(&self.key_of(origin, origin.store()));
            if is_new {
                if let Some(store) = origin.store()
                    && store != ALL_SITES
                    && !self.sites().has(store)
                {
                    return Err(ApiError::unknown_site(store));
                }
                self.check_creator(config, origin, permissions)?;
                if let Some(store) = origin.store() {
                    self.sites().check_origin_would_serve(config, store, permissions)?;
                }
            }
            for key in self.keys_of(config, origin) {
                if !keys.insert(key) {
                    return Err(ApiError::duplicate_source());
                }
            }
        }
        if keys.iter().filter(|key| key.store != ALL_SITES).count() > STREAM_SOURCES_MAX {
            let reason = format!("a stream has at most {STREAM_SOURCES_MAX} origins, and each site of '*' is one");
            return Err(ApiError::stream_config(reason));
        }
        let added_bytes = self.added_source_bytes(config, old);
        if added_bytes > 0 {
            self.check_memory(added_bytes)?;
        }
        self.visit(KEY_VISITS * keys.len());
        self.check_duplicates(config, old)?;
        self.check_loop(draft, config)
    }

    /// Returns the memory that the copies of a configuration take in addition to those of the stream `old`, in bytes.
    pub(in crate::keeper) fn added_source_bytes(&self, config: &StreamConfig, old: Option<StreamId>) -> u64 {
        let wanted: usize = config.origins().map(|origin| self.keys_of(config, origin).len()).sum();
        wanted.saturating_sub(old.map_or(0, |id| self.configured_sources(id).count())) as u64 * SOURCE_BYTES
    }

    /// Returns the copies of a stream, without the former ones that only keep a position.
    fn configured_sources(&self, stream: StreamId) -> impl Iterator<Item = &Source> {
        self.sources().of(stream).map(|(_, source)| source).filter(|source| source.plan.is_some())
    }

    /// Refuses a new entry that would store duplicates of the messages of another entry, or of an entry that it
    /// replaces.
    fn check_duplicates(&mut self, config: &StreamConfig, old: Option<StreamId>) -> Result<(), ApiError> {
        let before = match old {
            Some(id) => self.plans(id)?,
            None => Vec::new(),
        };
        let has_copied = |earlier: &&ConfiguredSource| {
            let mut sources = old.into_iter().flat_map(|id| self.sources().of(id)).map(|(_, source)| source);
            sources.any(|source| {
                source.row.copied > 0 && source.plan.as_ref().is_some_and(|plan| plan.index == earlier.plan.index)
            })
        };
        let used: Vec<_> = before.iter().filter(has_copied).map(|earlier| &earlier.plan).collect();
        let mut entries = Vec::new();
        for origin in config.origins() {
            entries.push((origin, origin.transforms()?));
        }
        let rule_count: usize = entries.iter().map(|(_, rules)| rules.len()).sum();
        self.visit(rule_count.pow(2) / RULE_PAIRS_PER_VISIT);

        let own = self.sites().own_name();
        for (index, (origin, rules)) in entries.iter().enumerate() {
            if before.iter().any(|earlier| earlier.plan.origin == **origin) {
                continue;
            }
            let duplicates = |other: &Origin, others: &[Transform]| {
                origin.shares_stream(other, own)
                    && rules.iter().any(|rule| others.iter().any(|other_rule| other_rule.may_duplicate(rule)))
            };
            let mut siblings = entries.iter().enumerate().filter(|(other, _)| *other != index);
            if siblings.any(|(_, (other, others))| duplicates(other, others)) {
                let reason = format!(
                    "source filters can not overlap: two sources would store the same messages of '{}'",
                    origin.name
                );
                return Err(ApiError::new(ErrorKind::SourceFiltersOverlap, reason));
            }
            let mut replaced = used.iter().filter(|plan| plan.origin.rules_hash() != origin.rules_hash());
            if origin.start() == Start::First && replaced.any(|plan| duplicates(&plan.origin, &plan.transforms)) {
                return Err(ApiError::stream_config(format!(
                    "with another filter, the source '{}' would copy its messages again: keep it, and add a source for the \
                     further subjects; or give it a start sequence or time; or remove it in an update of its own first",
                    origin.name
                )));
            }
        }
        Ok(())
    }

    /// Checks that an agent could replicate the messages itself. The origin repeats this check for as long as the copy
    /// exists.
    fn check_creator(
        &self,
        config: &StreamConfig,
        origin: &Origin,
        permissions: &dyn Permissions,
    ) -> Result<(), ApiError> {
        let refusal = |lack: String| {
            let reason = format!("permission denied: a copy of '{}' needs the right to {lack}", origin.name);
            Err(ApiError::new(ErrorKind::NotPermitted, reason))
        };
        for transform in origin.transforms()? {
            let hint = if transform.from.as_str() == ">" { ", or a filter" } else { "" };
            if !permissions.may_read(&transform.from) {
                return refusal(format!("read '{}'{hint}", transform.from));
            }
            if !permissions.writes_all(&transform.to) {
                return refusal(format!("write '{}'{hint}", transform.to));
            }
        }
        let consumer = consumer_name(self.sites().own_name(), &config.name, origin.rules_hash());
        let creation = format!("$JS.API.CONSUMER.CREATE.{}.{consumer}", origin.name);
        // The numbers are arbitrary: they only give the subject the shape of an acknowledgement.
        let acknowledgement = format!("{ACK_PREFIX}{}.{consumer}.1.1.1.1.0", origin.name);
        // A rule can exclude an agent from one site. For a source with all sites, that site alone refuses replication.
        let store = origin.store().or_else(|| self.site()).filter(|store| *store != ALL_SITES);
        let at_store = store.map(|store| site_form(store, &creation));
        for subject in [creation, acknowledgement].into_iter().chain(at_store) {
            if !RawName::parse(subject.as_bytes()).is_ok_and(|name| permissions.may_write(name)) {
                return refusal(format!("write '{subject}'"));
            }
        }
        Ok(())
    }

    /// Refuses a stream that replicates itself, or that would close a cycle of unfiltered copies within this store. A
    /// store cannot see the configurations of other stores, so other cycles are detected in the messages, see `path`.
    fn check_loop(&mut self, draft: &Draft, config: &StreamConfig) -> Result<(), ApiError> {
        let Parts { catalog, cache, sites, .. } = self.parts();
        let own = sites.own_name();
        let is_local = |origin: &&Origin| origin.store().is_none_or(|store| store == own);
        let is_whole = |origin: &&Origin| origin.rules().all(|(filter, _)| filter == ">");
        if config.origins().filter(is_local).any(|origin| origin.name == config.name) {
            let reason = format!("detected cycle: '{}@{own}' would copy itself; name another site", config.name);
            return Err(ApiError::new(ErrorKind::CopyLoop, reason));
        }
        let mut seen = BTreeSet::new();
        let mut open = vec![config];
        while let Some(copy) = open.pop() {
            for origin in copy.origins().filter(is_local).filter(is_whole) {
                cache.visit(ORIGIN_VISITS);
                if origin.name == config.name {
                    let reason = format!("detected cycle: '{}' already copies '{}'", copy.name, config.name);
                    return Err(ApiError::new(ErrorKind::CopyLoop, reason));
                }
                if let Ok(stream) = draft.usable_stream(catalog, &origin.name)
                    && seen.insert(&origin.name)
                {
                    open.push(&stream.row.config);
                }
            }
        }
        Ok(())
    }

    fn key_of(&self, origin: &Origin, store: Option<&str>) -> OriginKey {
        let store = store.filter(|store| *store != self.sites().own_name()).unwrap_or_default();
        OriginKey { stream: origin.name.clone(), selection: origin.rules_hash(), store: store.to_owned() }
    }

    /// Returns the keys of the rows for one entry. For a source with all sites, the template comes first, and the
    /// stream itself is omitted.
    fn keys_of(&self, config: &StreamConfig, origin: &Origin) -> Vec<OriginKey> {
        let mut keys = vec![self.key_of(origin, origin.store())];
        if origin.is_for_all_sites() {
            let of_sites = self.sites().all.iter().map(|site| self.key_of(origin, Some(site.as_str())));
            keys.extend(of_sites.filter(|key| !key.store.is_empty() || origin.name != config.name));
        }
        keys
    }

    /// Creates the copies that a stream's configuration requires, and stops all others. `creator` is the sender of
    /// the request that has changed the configuration.
    pub(in crate::keeper) fn plan_sources(
        &mut self,
        stream: StreamId,
        creator: Option<&dyn Permissions>,
    ) -> Result<(), ApiError> {
        let mut old: BTreeMap<_, _> =
            self.sources().of(stream).map(|(id, source)| (source.row.origin.clone(), id)).collect();
        let mut placed = BTreeSet::new();
        // Without a request, the plans may be missing only because the store has just opened.
        let is_former = |source: &Source| creator.is_some() && source.plan.is_none();
        for ConfiguredSource { plan, keys } in self.plans(stream)? {
            self.visit(KEY_VISITS * keys.len());
            let first = keys.first().and_then(|key| old.get(key)).and_then(|id| self.sources().all.get(id));
            // If the row of an entry is missing, the origin refuses the copy until an update gives it a creator.
            let creator = match first {
                Some(first) if !is_former(first) => first.row.creator.clone(),
                _ => creator.map(name_of).unwrap_or_default().to_owned(),
            };
            let mut template = None;
            for key in keys {
                // An earlier entry has already claimed this copy.
                if !placed.insert(key.clone()) {
                    continue;
                }
                let mut known = old.remove(&key);
                if let Some(id) = known
                    && is_former(self.sources().source(id)?)
                {
                    known = self.resume_source(id, &plan, &creator)?;
                }
                let id = match known {
                    Some(id) => id,
                    None if template.is_some() && !self.has_capacity_for_site(stream, template) => continue,
                    None => self.add_source(stream, key, creator.clone())?,
                };
                let source = self.sources_mut().source_mut(id)?;
                source.plan = Some(Arc::clone(&plan));
                if source.is_template() {
                    source.fault = None;
                    template = Some(id);
                }
                self.wake(Owner::Source(id), self.now());
            }
        }
        self.stop_sources(stream, old.into_values().collect())
    }

    /// Stops copies that are no longer configured, or whose site has left. The newest ones keep their positions, so
    /// that an entry or a site that returns stores no message twice.
    fn stop_sources(&mut self, stream: StreamId, ids: BTreeSet<SourceId>) -> Result<(), ApiError> {
        let is_deleted = self.catalog().stream(stream)?.row.is_deleted;
        let mut kept = 0;
        for id in ids.into_iter().rev() {
            self.visit(1);
            if is_deleted || kept == STREAM_SOURCES_MAX || self.sources().source(id)?.row.position.is_none() {
                self.end_source(id);
                continue;
            }
            kept += 1;
            self.release_origin(id);
            self.sources_mut().source_mut(id)?.plan = None;
            self.pause_source(id, self.now());
        }
        Ok(())
    }

    /// Continues a former copy under a new creator. If the entry states where to start, the copy is deleted instead,
    /// and the result is `None`.
    fn resume_source(&mut self, id: SourceId, plan: &Plan, creator: &str) -> Result<Option<SourceId>, ApiError> {
        if plan.origin.start() != Start::First {
            self.end_source(id);
            return Ok(None);
        }
        creator.clone_into(&mut self.source_row_mut(id)?.creator);
        self.sources_mut().source_mut(id)?.fault = None;
        Ok(Some(id))
    }

    /// Returns the entries of a stream. A deleted stream has none.
    fn plans(&self, stream: StreamId) -> Result<Vec<ConfiguredSource>, ApiError> {
        let row = &self.catalog().stream(stream)?.row;
        if row.is_deleted {
            return Ok(Vec::new());
        }
        let mut entries = Vec::new();
        for (index, origin) in row.config.origins().enumerate() {
            let mode = match row.config.mirror {
                None => Mode::Source,
                Some(_) if origin.bucket_subjects().is_some() => Mode::Bucket,
                Some(_) => Mode::Mirror,
            };
            let plan = Plan { index, origin: origin.clone(), transforms: origin.transforms()?, mode };
            entries.push(ConfiguredSource { plan: Arc::new(plan), keys: self.keys_of(&row.config, origin) });
        }
        Ok(entries)
    }

    /// Returns true if a stream can replicate from one more site. Otherwise records the reason in its entry's template.
    fn has_capacity_for_site(&mut self, stream: StreamId, template: Option<SourceId>) -> bool {
        let count = self.configured_sources(stream).filter(|source| !source.is_template()).count();
        self.visit(count / COUNTED_PER_VISIT);
        if count < STREAM_SOURCES_MAX && self.has_memory() {
            return true;
        }
        if let Some(template) = template.and_then(|id| self.sources_mut().all.get_mut(&id)) {
            let reason = format!(
                "some sites are not copied: a stream has at most {STREAM_SOURCES_MAX} origins, and they need the \
                 tenant's memory; make room, and update the stream"
            );
            let error = ApiError::new(ErrorKind::ResourceLimits, reason);
            template.fault = Some(Fault { state: CopyState::Full, error });
        }
        false
    }

    fn add_source(&mut self, stream: StreamId, origin: OriginKey, creator: String) -> Result<SourceId, ApiError> {
        let now = self.now();
        let id = SourceId { stream, number: self.catalog_mut().next_number()? };
        let row = SourceRow { origin, creator, ..SourceRow::default() };
        self.sources_mut().all.insert(id, Box::new(Source::new(row, now)));
        self.touch(id.key());
        Ok(id)
    }

    /// Deletes a copy with its position.
    fn end_source(&mut self, id: SourceId) {
        self.release_origin(id);
        self.sources_mut().remove(id);
        self.touch(id.key());
        self.agenda_mut().set(Owner::Source(id), None);
    }

    /// Sends the origin of a running copy a single request to delete the consumer.
    fn release_origin(&mut self, id: SourceId) {
        if self.sources().source(id).is_ok_and(|source| source.plan.is_some() && !source.is_template()) {
            // The error is ignored, because a site that has left the bundle cannot be notified.
            let _ = self.send_request(id, RequestPurpose::End);
        }
    }

    /// Makes the sender of an update the creator of a stream's refused copies, where it has the necessary permissions.
    /// Other copies keep their creator, so that an update by a short-lived agent does not stop them later.
    pub(in crate::keeper) fn adopt_refused(
        &mut self,
        stream: StreamId,
        permissions: &dyn Permissions,
    ) -> Result<(), ApiError> {
        let config = &self.catalog().stream(stream)?.row.config;
        // The origins of a stream at every site may not have noticed yet that its creator has lost its permissions.
        let has_lost_permissions = |source: &Source| {
            if !config.is_at_sites() {
                return false;
            }
            let Some(plan) = &source.plan else { return false };
            let creator = permissions.of_agent(&source.row.creator);
            creator.is_some_and(|creator| self.check_creator(config, &plan.origin, &*creator).is_err())
        };
        let creator_lost_permissions = self.configured_sources(stream).next().is_some_and(has_lost_permissions);
        let is_refused = |source: &Source| {
            creator_lost_permissions || source.fault.as_ref().is_some_and(|fault| fault.state == CopyState::Refused)
        };
        let refused = self.sources().of(stream).filter(|(_, source)| is_refused(source));
        let mut plans: BTreeMap<_, _> =
            refused.filter_map(|(_, source)| source.plan.as_ref()).map(|plan| (plan.index, Arc::clone(plan))).collect();
        plans.retain(|_, plan| self.check_creator(config, &plan.origin, permissions).is_ok());

        for id in self.sources().ids_of(stream) {
            self.visit(1);
            let source = self.sources_mut().source_mut(id)?;
            if source.plan.as_ref().is_some_and(|plan| plans.contains_key(&plan.index)) {
                source.fault.take_if(|fault| fault.state == CopyState::Refused);
                name_of(permissions).clone_into(&mut self.source_row_mut(id)?.creator);
                self.pause_source(id, self.now());
            }
        }
        Ok(())
    }
}

impl Catalog {
    /// Returns the streams that have sources or are mirrors.
    pub(in crate::keeper) fn replicating_streams(&self) -> Vec<StreamId> {
        let streams = self.streams.iter().filter(|(_, stream)| !stream.row.is_deleted);
        streams.filter(|(_, stream)| stream.row.config.is_replica()).map(|(id, _)| *id).collect()
    }
}
