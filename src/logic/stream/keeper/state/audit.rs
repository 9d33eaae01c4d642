//! Audits a keeper: recounts its counters, indexes and queues from the tenant's rows, and compares them with the stored
//! counts and with the keeper's memory.
//!
//! The keeper updates all these numbers incrementally, so an error would persist, and would become visible only much
//! later. An audit reads every row and changes nothing. Tests and the simulator run an audit with each commit. A
//! release build of the broker never does.
//!
//! | file | recounts |
//! | --- | --- |
//! | `streams` | the state, index, schedules, subjects and summaries of each stream, and the tenant's usage |
//! | `consumers` | pending, open and chosen messages |
//! | `catalog` | that memory and rows have the same streams, consumers, sources and message ids |
//!
//! A type with private counts or indexes has its own method `audit`. The store of MQTT sessions has `sessions::audit`.

mod catalog;
mod consumers;
mod streams;

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Display};

use bytes::Bytes;

use crate::keeper::Keeper;
use crate::key::{Key, Kind};
use crate::store::{KeyRange, Row};

/// Number of characters of a value that an audit of the keeper shows.
const AUDIT_SHOWN_CHARS_MAX: usize = 400;

/// Size of a tenant, in rows, up to which each commit is audited.
const ALWAYS_AUDITED_ROWS: u64 = 128;
/// Number of rows of a larger tenant that may be audited for each commit, on average.
const AUDITED_ROWS_PER_COMMIT: u64 = 16;
/// Cost of auditing the configuration of a stream or consumer, as an equivalent number of rows.
const CONFIG_ROWS: u64 = 16;

/// Number of messages that can be scanned for the cost of auditing one row.
const SCANNED_MESSAGES_PER_ROW: u64 = 4;
/// Difference that an audit has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mismatch {
    /// Name of the count, or the rule that is broken.
    pub(crate) what: String,
    /// Value that the keeper has, and the result of the recount. It is `None` for a broken rule.
    pub(crate) values: Option<(String, String)>,
}

/// Mismatches of an audit so far. Names are formatted only for a mismatch, so callers pass `format_args!`.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Findings(Vec<Mismatch>);

/// Spaces the audits of a large tenant, so that their cost grows with its commits, and not with its commits times its
/// rows.
#[derive(Debug, Default)]
pub(crate) struct AuditPacer {
    /// Number of commits since the last audit.
    skipped: u64,
}

impl Findings {
    /// Records a mismatch if the keeper's value `kept` differs from `recounted`.
    pub(in crate::keeper) fn compare<T: PartialEq + Debug>(&mut self, what: impl Display, kept: T, recounted: T) {
        if kept != recounted {
            let shown = |value: T| format!("{value:?}").chars().take(AUDIT_SHOWN_CHARS_MAX).collect();
            self.0.push(Mismatch { what: what.to_string(), values: Some((shown(kept), shown(recounted))) });
        }
    }

    /// Records a mismatch if a rule does not hold.
    pub(in crate::keeper) fn require(&mut self, rule: impl Display, holds: bool) {
        if !holds {
            self.0.push(Mismatch { what: rule.to_string(), values: None });
        }
    }

    /// Returns the decoded value of a row, and records a mismatch if there is none.
    pub(in crate::keeper) fn decoded<T>(&mut self, key: Key, value: Option<T>) -> Option<T> {
        self.require(format_args!("the row {key} exists and decodes"), value.is_some());
        value
    }
}

impl Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.values {
            Some((kept, recounted)) => write!(f, "{}: kept {kept}, recounted {recounted}", self.what),
            None => write!(f, "not true: {}", self.what),
        }
    }
}

impl AuditPacer {
    /// Counts a commit. Returns true if it is to be audited.
    pub(crate) fn is_due(&mut self, keeper: &Keeper, rows: &BTreeMap<Key, Bytes>) -> bool {
        // The audit of each consumer scans the messages of its stream, which is cheaper than decoding them.
        let scanned = keeper.catalog.consumers.len() as u64 * keeper.catalog.tenant.messages;
        let configs = (keeper.catalog.consumers.len() + keeper.catalog.streams.len()) as u64;
        let size = rows.len() as u64 + scanned / SCANNED_MESSAGES_PER_ROW + configs * CONFIG_ROWS;
        self.skipped += 1;
        let is_due = size <= ALWAYS_AUDITED_ROWS.max(self.skipped * AUDITED_ROWS_PER_COMMIT);
        if is_due {
            self.skipped = 0;
        }
        is_due
    }
}

impl Keeper {
    /// Returns all mismatches. `rows` are all rows of the tenant, with the last result of [`Self::changes`].
    ///
    /// While the keeper opens, or has further changes, the rows are only compared with each other.
    pub(crate) fn audit(&self, rows: &BTreeMap<Key, Bytes>) -> Vec<Mismatch> {
        let mut findings = Findings::default();
        let streams = streams::audit(rows, &mut findings);
        if self.is_open() && !self.has_changes() {
            self.audit_catalog(rows, &mut findings);
            self.audit_consumers(&streams, rows, &mut findings);
            self.audit_memory(&streams, &mut findings);
            self.audit_sessions(rows, &mut findings);
        }
        findings.0
    }

    /// Panics with the mismatches of an audit, if there are any.
    #[track_caller]
    pub(crate) fn assert_sound(&self, rows: &BTreeMap<Key, Bytes>) {
        let lines: Vec<_> = self.audit(rows).iter().map(ToString::to_string).collect();
        assert!(lines.is_empty(), "the audit of the keeper has failed:\n{}", lines.join("\n"));
    }

    /// Recounts the indexes and sizes that have no rows.
    fn audit_memory(&self, streams: &streams::Messages, findings: &mut Findings) {
        // A change wakes its consumer or source, whose next step updates the tenant's totals. The totals are therefore
        // exact only when no work is due.
        let is_at_rest = !self.has_begun() && self.wakes_at().is_none_or(|time| time > self.now);
        self.catalog.audit(is_at_rest, findings);
        self.sources.audit(is_at_rest, findings);
        self.ids.audit(findings);
        self.aside.audit(findings);
        self.held_gets.audit(findings);
        self.outbox.audit(findings);
        self.atomic_batches.audit(findings);
        self.advisories.audit(findings);
        findings.compare("place at which a count has fallen below 0", self.cache.underflow, None);

        for (id, stream) in &self.catalog.streams {
            let spared = stream.spared;
            let entries = streams.of(*id).iter().take_while(|entry| entry.seq < spared.end);
            let recounted = entries.fold((0, 0), |(messages, bytes), entry| (messages + 1, bytes + entry.bytes));
            findings.compare(format_args!("spared schedules of {id:?}"), (spared.messages, spared.bytes), recounted);
        }
    }
}

/// Applies a commit to a copy of a tenant's rows.
pub(crate) fn apply_changes(rows: &mut BTreeMap<Key, Bytes>, deleted: &[KeyRange], written: &[Row]) {
    for range in deleted {
        while let Some((&key, _)) = rows.range(range.start..range.end).next() {
            rows.remove(&key);
        }
    }
    rows.extend(written.iter().map(|row| (row.key, row.value.clone())));
}

/// Returns the rows of one kind with the number of a stream, or of a table or queue of the session store.
pub(in crate::keeper) fn rows_of(
    rows: &BTreeMap<Key, Bytes>,
    kind: Kind,
    stream: u32,
) -> impl Iterator<Item = (Key, &Bytes)> {
    let range = Key::new(kind, stream, 0, 0)..=Key::new(kind, stream, u64::MAX, u64::MAX);
    rows.range(range).map(|(key, value)| (*key, value))
}

/// Returns all rows of one kind.
pub(in crate::keeper) fn rows_of_kind(rows: &BTreeMap<Key, Bytes>, kind: Kind) -> impl Iterator<Item = (Key, &Bytes)> {
    let range = Key::new(kind, 0, 0, 0)..=Key::new(kind, u32::MAX, u64::MAX, u64::MAX);
    rows.range(range).map(|(key, value)| (*key, value))
}
