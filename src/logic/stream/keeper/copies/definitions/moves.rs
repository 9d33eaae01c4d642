//! Moves subjects between the streams of a site atomically, although each stream has its own definition.
//!
//! A stream is *moving* from a change of its subjects until all sites have confirmed the change. Its definition
//! includes the definitions of the other moving streams that the site has not confirmed, its *companions*. The site
//! applies them as one set of changes, so a subject is never without a stream there.

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::SiteName;
use glocal_core::site::is_bucket_subject;

use crate::config::{StreamConfig, parse_literal_subject};
use crate::keeper::copies::host::Copies;
use crate::keeper::requests::changes::{Change, ChangeKind, ChangeSet, Purpose};
use crate::keeper::{Operation, Progress, StepError, StreamId, done};
use crate::key::Kind;
use crate::limits::MOVING_STREAMS_MAX;
use crate::protocol::Definition;
use crate::rows::Defined;

impl Copies<'_> {
    /// At the home: records that the subjects of a marked stream have changed. `old` is its previous configuration.
    pub(super) fn note_move(&mut self, id: StreamId, old: Option<&StreamConfig>) -> Result<(), ApiError> {
        let stream = self.catalog().stream(id)?;
        if self.sites().all.is_empty() || stream.row.config.is_bucket() {
            return Ok(());
        }
        let is_moving = match old.filter(|old| old.is_at_sites()) {
            Some(old) => old.subjects != stream.row.config.subjects,
            // A new stream is part of a move only if it may take over subjects from a moving stream.
            None => self.catalog().marked.iter().any(|other| self.is_moving(*other)),
        };
        if is_moving {
            self.visit(self.catalog().marked.len());
            self.catalog_mut().stream_mut(id)?.row.defined.get_or_insert_default().moving = Some(Vec::new());
        }
        Ok(())
    }

    fn defined(&self, id: StreamId) -> Option<&Defined> {
        self.catalog().stream(id).ok()?.row.defined.as_deref()
    }

    fn is_moving(&self, id: StreamId) -> bool {
        self.defined(id).is_some_and(|defined| defined.moving.is_some())
    }

    /// Returns the stream `id` and, if it is moving, the other moving streams that a site has not confirmed.
    pub(super) fn moving_with(&mut self, id: StreamId, site: &SiteName) -> Vec<StreamId> {
        if !self.is_moving(id) {
            return vec![id];
        }
        self.visit(self.catalog().marked.len());
        let is_lacking = |other| self.defined(other).is_some_and(|defined| !defined.confirmed.contains(site.as_str()));
        let others = self.catalog().marked.iter().copied().filter(|other| *other != id);
        let others = others.filter(|other| self.is_moving(*other) && is_lacking(*other));
        [id].into_iter().chain(others).take(MOVING_STREAMS_MAX).collect()
    }

    /// At a site: applies a definition together with its companions. Definitions that the site would refuse are
    /// skipped, because each is also sent in its own request, whose response gives the reason.
    pub(super) fn apply_with_companions(
        &mut self,
        name: &str,
        definition: &Definition,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        if definition.companions.is_empty() {
            return Ok(Progress::Done(()));
        }
        let companions = definition.companions.iter().map(|(other, companion)| (other.as_str(), companion));
        let all: Vec<_> = companions.filter(|(other, _)| *other != name).chain([(name, definition)]).collect();
        if self.job().find_state::<Box<ChangeSet>>().is_none() {
            let changes =
                all.iter().filter_map(|(name, definition)| self.change_for(name, definition, operation)).collect();
            self.job().put_state(Box::new(ChangeSet::new(changes, Purpose::Define)));
            self.grant_claim();
        }
        let made: Vec<_> = done!(self.continue_changes()?).made_streams().map(str::to_owned).collect();
        for (name, definition) in all.iter().filter(|(name, _)| made.iter().any(|other| other == name)) {
            self.note_applied(name, definition.changed_ns)?;
        }
        Ok(Progress::Done(()))
    }

    /// Returns the change for a definition, or `None` if the site already has its settings or refuses it.
    fn change_for(&mut self, name: &str, definition: &Definition, operation: &Operation) -> Option<Change> {
        let wanted = self.read_definition(name, definition).ok()?.ok()?;
        if wanted.is_same {
            return None;
        }
        let permissions = self.author_permissions(name, &definition.author, operation).ok()?;
        let kind = if wanted.exists { ChangeKind::Update } else { ChangeKind::Creation };
        Some(Change { stream: name.to_owned(), kind, operation: wanted.request(permissions, operation) })
    }

    /// At a site: refuses a publish whose subject has moved to a stream of the home while the message was in flight.
    /// Otherwise an MQTT client would get an acknowledgement for a message that no store has.
    pub(in crate::keeper) fn check_not_moved(&mut self, subject: &str) -> Result<(), ApiError> {
        if self.site().is_none() || is_bucket_subject(subject) {
            return Ok(());
        }
        let Some(name) = parse_literal_subject(subject) else { return Ok(()) };
        let of_home = self.subjects_of_home();
        self.visit(of_home.len());
        if of_home.iter().any(|filter| filter.matches(name)) {
            return Err(ApiError::new(ErrorKind::Unavailable, "the subject has just moved to the home: send it again"));
        }
        Ok(())
    }

    /// At a site: stores the time of the definition that was applied to a stream.
    pub(super) fn note_applied(&mut self, name: &str, changed_ns: u64) -> Result<(), ApiError> {
        let id = self.catalog().stream_id(name)?;
        if changed_ns > self.defined(id).map_or(0, |defined| defined.changed_ns) {
            self.catalog_mut().stream_mut(id)?.row.defined =
                Some(Box::new(Defined { changed_ns, ..Defined::default() }));
            self.touch(id.key(Kind::Stream, 0, 0));
        }
        Ok(())
    }
}
