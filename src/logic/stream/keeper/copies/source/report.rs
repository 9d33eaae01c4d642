//! Reports the replication state of sources and mirrors to clients and operators. It reads no rows.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::SiteName;
use glocal_core::site::api_prefix;
use glocal_core::time::Time;
use serde_json::{Value, json};

use super::requests::SILENCE_MS;
use super::{Fault, Plan, Run, Source};
use crate::config::External;
use crate::keeper::copies::host::CopiesView;
use crate::keeper::requests::answers::{error_json, merged};
use crate::keeper::{SourceId, StreamId};
use crate::protocol::{Mode, consumer_name};

/// State of a source or mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyState {
    /// The copy had all messages of its origin at the last contact.
    Current,
    /// Like `Current`, but the last contact is some time ago, because the edge is metered. An outage may be undetected.
    Quiet,
    /// The copy is catching up.
    Copying,
    /// The copy waits for its first response.
    Connecting,
    /// There is no route to the origin's store, or that store does not respond.
    Unreachable,
    /// The origin or its site does not exist.
    Missing,
    /// A limit of its stream, the tenant's quota or the disk refuses the next message.
    Full,
    /// The origin or the copy's own store refuses replication, usually because the creator has lost a permission.
    Refused,
    /// The origin is a mirror of the copy's own stream.
    Loop,
    /// A row is damaged, or the origin sends no usable batch, or a message that must not be stored.
    Failed,
}

impl CopyState {
    /// Every state, in the order of [`CopySums::by_state`].
    pub const ALL: [Self; 10] = [
        Self::Current,
        Self::Quiet,
        Self::Copying,
        Self::Connecting,
        Self::Unreachable,
        Self::Missing,
        Self::Full,
        Self::Refused,
        Self::Loop,
        Self::Failed,
    ];

    /// Returns the name of the state in reports for clients and operators.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Quiet => "quiet",
            Self::Copying => "copying",
            Self::Connecting => "connecting",
            Self::Unreachable => "unreachable",
            Self::Missing => "missing",
            Self::Full => "full",
            Self::Refused => "refused",
            Self::Loop => "loop",
            Self::Failed => "failed",
        }
    }

    /// Returns true if no fault blocks replication.
    #[must_use]
    pub const fn is_healthy(self) -> bool {
        matches!(self, Self::Current | Self::Quiet | Self::Copying | Self::Connecting)
    }
}

/// State of one source or mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyReport {
    /// Name of the replicating stream.
    pub stream: String,
    /// Name of the origin.
    pub origin: String,
    /// Store of the origin, or `None` for the home.
    pub site: Option<SiteName>,
    /// True for a mirror.
    pub is_mirror: bool,
    /// True if its stream exists at every site.
    pub is_at_sites: bool,
    /// State.
    pub state: CopyState,
    /// Cause of a state that is not healthy.
    pub error: Option<String>,
    /// Messages that the origin had left for the copy at the last contact.
    pub lag: u64,
    /// Time since the last contact in milliseconds, or `None` if there was none since the tenant was opened.
    pub silent_ms: Option<u64>,
    /// Messages that the copy will never receive.
    pub missed: u64,
    /// Further deleted messages for which the origin could not determine whether they matched the filters.
    pub maybe_missed: u64,
    /// Number of times that the origin was restored or replaced.
    pub restarts: u64,
}

impl CopyReport {
    /// Returns a key that sorts the most urgent copy first.
    #[must_use]
    pub const fn urgency(&self) -> Reverse<(CopyState, u64, u64, u64)> {
        Reverse((self.state, self.missed, self.maybe_missed, self.lag))
    }
}

/// Figures of all copies of a tenant whose origins are in one store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopySums {
    /// Number of copies.
    pub copies: u64,
    /// Number of copies that are not healthy.
    pub failing: u64,
    /// Number of copies in each state of [`CopyState::ALL`].
    pub by_state: [u64; CopyState::ALL.len()],
    /// Sum of the lags.
    pub lag: u64,
    /// Longest time without contact in milliseconds. It restarts when the tenant is opened.
    pub silent_ms: u64,
    /// Total number of replicated messages.
    pub copied: u64,
    /// Total number of missed messages.
    pub missed: u64,
    /// Further messages that may have been missed.
    pub maybe_missed: u64,
    /// Messages that are in a quarantine now.
    pub quarantined: u64,
    /// Total number of restarts.
    pub restarts: u64,
}

impl CopySums {
    fn add(&mut self, source: &Source, state: CopyState, maybe_missed: u64, now: Time) {
        self.copies += 1;
        self.failing += u64::from(!state.is_healthy());
        if let Some(count) = self.by_state.get_mut(state as usize) {
            *count += 1;
        }
        self.silent_ms = self.silent_ms.max(now.micros_since(source.heard_at.unwrap_or(source.since)) / 1000);
        // The sums saturate, because an origin controls some of these numbers.
        self.lag = self.lag.saturating_add(source.lag);
        self.copied = self.copied.saturating_add(source.row.copied);
        self.missed = self.missed.saturating_add(source.row.missed);
        self.maybe_missed = self.maybe_missed.saturating_add(maybe_missed);
        self.restarts = self.restarts.saturating_add(source.row.restarts);
    }
}

/// Result of [`CopiesView::survey_copies`].
#[derive(Debug, Default)]
pub(crate) struct CopySurvey {
    pub(crate) copies: Vec<CopyReport>,
    pub(crate) sums: BTreeMap<Option<SiteName>, CopySums>,
}

impl CopiesView<'_> {
    /// Returns the keys `sources` and `mirror` for the information about a stream.
    pub(in crate::keeper) fn copies_info(&self, stream: StreamId) -> Value {
        let mut copies: Vec<_> =
            self.sources.of(stream).filter_map(|(id, source)| Some((id, source, reportable(source)?.1))).collect();
        copies.sort_by_key(|&(_, source, plan)| (plan.index, &source.row.origin.store));
        match copies.as_slice() {
            [] => Value::Null,
            &[(id, source, plan)] if plan.mode != Mode::Source => json!({ "mirror": self.copy_info(id, source, plan) }),
            all => {
                let infos: Value = all.iter().map(|&(id, source, plan)| self.copy_info(id, source, plan)).collect();
                json!({ "sources": infos })
            }
        }
    }

    fn maybe_missed(&self, id: SourceId) -> u64 {
        let stream = self.catalog.stream(id.stream).ok();
        stream.and_then(|stream| stream.row.maybe_missed.get(&id.number).copied()).unwrap_or(0)
    }

    fn copy_info(&self, id: SourceId, source: &Source, plan: &Plan) -> Value {
        let (origin, store) = (&plan.origin, source.store(self.sites));
        let (state, fault) = self.copy_state(source, self.now);
        let ns_since = |time| i64::try_from(self.now.micros_since(time).saturating_mul(1000)).unwrap_or(i64::MAX);
        // An idle copy writes no row, so the time of its last contact is lost in a restart.
        let has_earlier_contact =
            source.heard_at.is_none() && (source.row.position.is_some() || source.row.restarts > 0);
        let consumer = match self.catalog.stream(id.stream) {
            Ok(stream) if !source.is_template() => {
                Some(consumer_name(self.sites.own_name(), &stream.row.config.name, source.row.origin.selection))
            }
            _ => None,
        };
        let active_before = if has_earlier_contact { Some(ns_since(source.since)) } else { None };
        let has_position = source.row.position.as_ref().is_some_and(|position| !position.is_invalidated());
        let required = json!({
            "name": origin.name,
            "lag": source.lag,
            "active": source.heard_at.map_or(-1, ns_since),
            "complete": has_position && source.lag == 0 && !source.has_expired_early,
            "site": store,
            "state": state.code(),
            "copied": source.row.copied,
            "missed": source.row.missed,
            "maybe_missed": self.maybe_missed(id),
            "looped": source.row.looped,
            "restarts": source.row.restarts,
        });
        let optional = json!({
            "active_before": active_before,
            "consumer": consumer,
            "external": origin.external.clone().map(|external| External { api: api_prefix(store), ..external }),
            "filter_subject": Some(&origin.filter_subject).filter(|filter| !filter.is_empty()),
            "subject_transforms": Some(&origin.subject_transforms).filter(|transforms| !transforms.is_empty()),
            "error": fault.map(|fault| error_json(&fault.error)),
        });
        merged(required, optional)
    }

    /// Returns the state of a copy, with its fault. A missing route takes precedence over a recorded fault.
    fn copy_state<'s>(&self, source: &'s Source, now: Time) -> (CopyState, Option<Cow<'s, Fault>>) {
        let store = source.store(self.sites);
        if self.sources.unreachable.contains(store) && self.sites.has(store) {
            let error = ApiError::new(ErrorKind::Unavailable, format!("no route leads to '{store}'"));
            return (CopyState::Unreachable, Some(Cow::Owned(Fault { state: CopyState::Unreachable, error })));
        }
        let is_long_ago = source.heard_at.is_some_and(|time| now >= time.plus_millis(SILENCE_MS));
        match &source.fault {
            Some(fault) => (fault.state, Some(Cow::Borrowed(fault))),
            // Parts of a large batch are arriving, even if no batch is complete yet.
            None if source.run().is_some_and(|run| run.assembly.bytes() > 0) => (CopyState::Copying, None),
            None if source.run().is_none_or(|run| !run.has_followed) => (CopyState::Connecting, None),
            None if source.lag > 0 || source.held_bytes() > 0 => (CopyState::Copying, None),
            None if source.has_expired_early || source.has_surplus => (CopyState::Copying, None),
            None if is_long_ago && source.run().is_some_and(Run::is_metered) => (CopyState::Quiet, None),
            None => (CopyState::Current, None),
        }
    }

    /// Returns the totals of all copies, and the `max` most urgent copies.
    pub(in crate::keeper::copies) fn survey_copies(&self, max: usize, now: Time) -> CopySurvey {
        let mut survey = CopySurvey::default();
        let mut found = Vec::new();
        for (id, source) in &self.sources.all {
            let Some((source, plan)) = reportable(source) else { continue };
            // A template only reports that some sites are omitted. That is this store's problem, so it counts here.
            let site = SiteName::parse_store(source.store(self.sites)).unwrap_or_else(|_| self.sites.own.clone());
            let (state, _) = self.copy_state(source, now);
            let maybe_missed = self.maybe_missed(*id);
            survey.sums.entry(site.clone()).or_default().add(source, state, maybe_missed, now);
            found.push((Reverse((state, source.row.missed, maybe_missed, source.lag)), *id, source, plan, site));
        }
        for (_, held, state) in self.catalog.quarantines() {
            let site = SiteName::parse_store(&held.site).unwrap_or_default();
            survey.sums.entry(site).or_default().quarantined += state.messages;
        }
        found.sort_by_key(|(urgency, ..)| *urgency);
        for (_, id, source, plan, site) in found.into_iter().take(max) {
            let Ok(stream) = self.catalog.stream(id.stream) else { continue };
            let (state, fault) = self.copy_state(source, now);
            survey.copies.push(CopyReport {
                stream: stream.row.config.name.clone(),
                origin: plan.origin.name.clone(),
                site,
                is_mirror: plan.mode != Mode::Source,
                is_at_sites: stream.row.config.is_at_sites(),
                state,
                error: fault.map(|fault| fault.error.description.clone()),
                lag: source.lag,
                silent_ms: source.heard_at.map(|time| now.micros_since(time) / 1000),
                missed: source.row.missed,
                maybe_missed: self.maybe_missed(id),
                restarts: source.row.restarts,
            });
        }
        survey
    }

    /// Returns the number of origins that the information about a stream shows.
    pub(in crate::keeper) fn origin_count(&self, stream: StreamId) -> usize {
        self.sources.of(stream).filter_map(|(_, source)| reportable(source)).count()
    }
}

/// Returns a copy with its plan, unless its site has left or it is a template without a problem.
fn reportable(source: &Source) -> Option<(&Source, &Plan)> {
    if source.is_template() && source.fault.is_none() {
        return None;
    }
    Some((source, source.plan.as_deref()?))
}
