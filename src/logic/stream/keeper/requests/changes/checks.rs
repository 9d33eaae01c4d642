//! Validates a set of changes: fills the draft, runs the checks of the equivalent single request for each change, and
//! finds the streams that exchange subjects. This module never changes a stream or a consumer.

use glocal_core::home::subjects_collide;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::RawFilter;

use super::{Change, ChangeKind, ChangeSet, Purpose, Rank};
use crate::config::Retention;
use crate::config::StreamConfig;
use crate::keeper::StreamId;
use crate::keeper::copies::definitions::OFFER_BYTES;
use crate::keeper::requests::draft::Draft;
use crate::keeper::requests::streams::read_config;
use crate::keeper::state::catalog::{Stream, config_bytes};
use crate::keeper::{Keeper, Progress, StepError, done};
use crate::rows::{StateRow, StreamRow};

impl Keeper {
    /// Parses a change and adds it to the draft. A change that has an effect gets a rank.
    pub(super) fn read_change(&mut self, set: &mut ChangeSet, index: usize) -> Result<(), ApiError> {
        let change = set.change(index)?;
        self.cache.cost += change.operation.payload.len() as u64;
        if set.purpose != Purpose::Define {
            change.check_permission()?;
        }
        let rank = match change.consumer() {
            Some(name) => self.draft_consumer(set, &change, name)?,
            None => self.draft_stream(set, &change)?,
        };
        if let Some(rank) = rank {
            set.ranks.insert(index, rank);
        }
        Ok(())
    }

    /// Adds a stream to the draft. Returns `None` for the creation of a stream that already exists unchanged.
    fn draft_stream(&mut self, set: &mut ChangeSet, change: &Change) -> Result<Option<Rank>, ApiError> {
        let (config, filters) = read_config(&change.stream, &change.operation.payload)?;
        self.cache.visit(filters.len() * filters.len());
        if change.kind == ChangeKind::Update {
            let id = self.catalog.stream_id(&change.stream)?;
            let released_bytes =
                self.catalog.stream(id)?.row.config.reserved_bytes().saturating_sub(config.reserved_bytes());
            set.draft.released_bytes = set.draft.released_bytes.saturating_add(released_bytes);
            set.draft.replaced.insert(id);
        } else if self.find_identical_stream(&config)?.is_some() {
            return Ok(None);
        }
        set.filter_count += filters.len();
        let stream = Stream::new(StreamRow::new(config, self.clock.ns), filters.into(), StateRow::default());
        set.draft.streams.insert(change.stream.clone(), stream);
        Ok(Some(Rank::Stream))
    }

    fn draft_consumer(&mut self, set: &mut ChangeSet, change: &Change, name: &str) -> Result<Option<Rank>, ApiError> {
        // If the consumer's stream was refused, that error is enough, so the consumer is skipped.
        let mut refused = set.refusals.keys().filter_map(|index| set.changes.get(*index));
        if refused.any(|other| other.consumer().is_none() && other.stream == change.stream) {
            return Ok(None);
        }
        let wanted = self.read_requested_consumer(&set.draft, &change.stream, &[name], &change.operation)?;
        let is_queue = set.draft.stream(&self.catalog, &change.stream)?.row.config.retention == Retention::WorkQueue;
        let rank = match wanted.old.map(|id| self.catalog.consumer(id)).transpose()? {
            None => Rank::NewConsumer,
            Some(_) if !is_queue => Rank::Reader,
            Some(old) if is_narrowed(&old.filters, &wanted.filters) => Rank::NarrowedWorkers,
            Some(_) => Rank::Workers,
        };
        set.filter_count += wanted.filters.len();
        set.draft.consumers.entry(change.stream.clone()).or_default().insert(name.to_owned(), wanted.filters);
        Ok(Some(rank))
    }

    /// Runs the checks of a change, and adds the memory that it needs to the set's total.
    pub(super) fn check_change(&mut self, set: &mut ChangeSet, index: usize) -> Result<Progress, StepError> {
        let change = set.change(index)?;
        self.cache.cost += change.operation.payload.len() as u64;
        let checked = match change.consumer() {
            Some(name) => self.check_drafted_consumer(&mut set.draft, &change, name),
            None => self.check_drafted_stream(&mut set.draft, &change),
        };
        // The result of the checks must hold until the changes are applied.
        self.job().may_step_aside = false;
        let bytes = done!(checked?);
        if bytes > 0 {
            self.check_memory(set.added_bytes + bytes)?;
        }
        set.added_bytes += bytes;
        Ok(Progress::Done(()))
    }

    /// Checks the change of a stream. Returns the additional memory that it needs, in bytes.
    fn check_drafted_stream(&mut self, draft: &mut Draft, change: &Change) -> Result<Progress<u64>, StepError> {
        let Stream { row: StreamRow { config, .. }, filters, .. } = draft.stream(&self.catalog, &change.stream)?;
        let (config, filters) = (config.clone(), filters.clone());
        let permissions = &*change.operation.permissions;
        let old = self.catalog.stream_id(&change.stream).ok();
        let checked = match old {
            Some(id) => self.check_stream_update(draft, id, &config, &filters, permissions),
            None => self.check_stream_creation(draft, &config, &filters, permissions),
        };
        let mapped_by = done!(match checked {
            Err(StepError::Refused(error)) if error.is(ErrorKind::SubjectsOverlap) => {
                return Err(self.explain_overlap(draft, &change.stream).unwrap_or(error).into());
            }
            checked => checked?,
        });
        if let Some(stream) = draft.streams.get_mut(&change.stream) {
            stream.row.mapped_by = mapped_by;
        }
        draft.added_streams += usize::from(old.is_none());
        let old_bytes = match old {
            Some(id) => self.catalog.stream(id)?.row.config.reserved_bytes(),
            None => 0,
        };
        draft.reserved_bytes += config.reserved_bytes().saturating_sub(old_bytes);

        Ok(Progress::Done(self.added_stream_bytes(&config, old)?))
    }

    /// Returns the additional memory that a stream needs with `config`, in bytes. `old` is `None` for a new stream.
    fn added_stream_bytes(&mut self, config: &StreamConfig, old: Option<StreamId>) -> Result<u64, ApiError> {
        let previous = match old {
            Some(id) => Some(&self.catalog.stream(id)?.row.config),
            None => None,
        };

        // The home keeps one offer for each site when a stream is first marked to exist at the sites.
        let was_at_sites = previous.is_some_and(|previous| previous.is_at_sites());
        let gets_offers = config.is_at_sites() && self.site().is_none() && !was_at_sites;
        let offer_bytes = if gets_offers { self.sites.all.len() as u64 * OFFER_BYTES } else { 0 };
        let growth_bytes = config_bytes(config).saturating_sub(previous.map_or(0, config_bytes));
        Ok(growth_bytes + offer_bytes + self.copies().added_source_bytes(config, old))
    }

    /// Returns an error that names the subject at which the comparison has stopped, and the stream that it overlaps.
    fn explain_overlap(&mut self, draft: &Draft, name: &str) -> Option<ApiError> {
        self.cache.visit(self.catalog.filters.len());
        let subject = draft.streams.get(name)?.subjects().get(self.job.as_ref()?.comparison.compared)?;
        let unchanged = self
            .catalog
            .streams
            .iter()
            .filter(|(id, _)| !draft.replaced.contains(id))
            .map(|(_, stream)| &**stream)
            .filter(|stream| stream.row.is_visible() && !stream.row.is_closed());
        unchanged.chain(draft.streams.values()).filter(|other| other.row.config.name != name).find_map(|other| {
            let taken = other.subjects().iter().find(|taken| subjects_collide(taken, subject))?;
            let reason = format!("'{subject}' overlaps '{taken}' of the stream {}", other.row.config.name);
            Some(ApiError::new(ErrorKind::SubjectsOverlap, reason))
        })
    }

    /// Checks the change of a consumer. Returns the additional memory that it needs, in bytes.
    fn check_drafted_consumer(
        &mut self,
        draft: &mut Draft,
        change: &Change,
        name: &str,
    ) -> Result<Progress<u64>, StepError> {
        let wanted = self.read_requested_consumer(draft, &change.stream, &[name], &change.operation)?;
        let old_bytes = match wanted.old {
            Some(_) if !wanted.is_changed => return Ok(Progress::Done(0)),
            Some(id) => {
                done!(self.check_consumer_update(draft, id, &wanted.config, &wanted.filters)?);
                config_bytes(&self.catalog.consumer(id)?.row.config)
            }
            None => {
                self.check_consumer_count(draft.added_consumers)?;
                done!(self.check_new_consumer(draft, &change.stream, &wanted.config, &wanted.filters)?);
                draft.added_consumers += 1;
                0
            }
        };
        Ok(Progress::Done(config_bytes(&wanted.config).saturating_sub(old_bytes)))
    }

    /// Marks a stream as moving if its new subjects overlap the current subjects of another updated stream.
    pub(super) fn find_taken(&mut self, set: &mut ChangeSet, index: usize) -> Result<Progress, StepError> {
        let name = set.change(index)?.stream;
        let stream_id = self.catalog.stream_id(&name).ok();
        let updated = set.draft.replaced.iter().filter(|id| Some(**id) != stream_id);
        let others: Vec<_> =
            updated.filter_map(|id| self.catalog.stream(*id).ok()).flat_map(Stream::subjects).collect();
        let wanted = set.draft.stream(&self.catalog, &name)?.subjects();
        if done!(self.job.get_or_insert_default().comparison.overlap(wanted, &others, &mut self.cache)) {
            set.moving.insert(index);
        }
        Ok(Progress::Done(()))
    }

    /// Marks a stream as moving if its current subjects overlap the new subjects of another stream.
    pub(super) fn find_given(&mut self, set: &mut ChangeSet, index: usize) -> Result<Progress, StepError> {
        let name = set.change(index)?.stream;
        let Ok(stream_id) = self.catalog.stream_id(&name) else { return Ok(Progress::Done(())) };
        let others: Vec<_> = set.draft.subjects_except(&name).collect();
        let present = self.catalog.stream(stream_id)?.subjects();
        if done!(self.job.get_or_insert_default().comparison.overlap(present, &others, &mut self.cache)) {
            set.moving.insert(index);
        }
        Ok(Progress::Done(()))
    }
}

/// Returns true if new filters match no subject that the old ones do not. An empty list matches all.
fn is_narrowed(old: &[RawFilter], new: &[RawFilter]) -> bool {
    old.is_empty() || (!new.is_empty() && new.iter().all(|filter| old.iter().any(|one| one.covers(filter))))
}
