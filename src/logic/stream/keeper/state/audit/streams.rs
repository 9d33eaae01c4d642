//! Checks the rows of each stream against each other. The stream's messages are the source of truth, and all other rows
//! are recomputed from them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Findings, rows_of, rows_of_kind};
use crate::check::{Outline, TENANT_KEY};
use crate::keeper::publishing::subjects::subject_key;
use crate::keeper::{Catalog, StreamId};
use crate::key::{Key, Kind};
use crate::rows::{Entry, StateRow, Stored, StreamRow, SubjectRow, TenantRow, decode_block_at};
use crate::store::Row;
use crate::summary::{SPAN, Summary};

/// Entries of the messages of each stream, without purged ones.
#[derive(Debug, Default)]
pub(super) struct Messages(BTreeMap<StreamId, Vec<Entry>>);

/// One stream, as decoded from its rows.
struct Stream<'r> {
    id: StreamId,
    state: StateRow,
    /// Entries of the index, including purged ones that are not swept yet.
    entries: Vec<Entry>,
    rows: &'r BTreeMap<Key, Bytes>,
}

impl Messages {
    pub(super) fn of(&self, stream: StreamId) -> &[Entry] {
        self.0.get(&stream).map_or(&[], Vec::as_slice)
    }
}

/// Audits the rows of all streams, and returns their messages.
pub(super) fn audit(rows: &BTreeMap<Key, Bytes>, findings: &mut Findings) -> Messages {
    let tenant = rows.get(&TENANT_KEY).and_then(|value| findings.decoded(TENANT_KEY, TenantRow::decode(value)));
    let tenant = tenant.unwrap_or_default();
    // An otherwise empty catalog provides the tenant's key for hashing subjects.
    let mut hashes = Catalog::default();
    hashes.tenant = tenant;
    audit_owners(rows, tenant, findings);

    let mut messages = Messages::default();
    for (key, value) in rows_of_kind(rows, Kind::State) {
        let Some(state) = findings.decoded(key, StateRow::decode(value)) else { continue };
        let blocks = rows_of(rows, Kind::Index, key.stream);
        let blocks = blocks.filter_map(|(key, value)| findings.decoded(key, decode_block_at(key, value)));
        let mut stream = Stream { id: StreamId::of(key), state, entries: blocks.flatten().collect(), rows };
        stream.audit_index(findings);
        stream.audit_state(findings);
        stream.audit_schedules(findings);
        stream.audit_subjects(&hashes, findings);
        stream.audit_summaries(findings);
        stream.entries.retain(|entry| entry.seq >= state.first);
        messages.0.insert(stream.id, stream.entries);
    }
    let usage = usage_of(messages.0.values().flatten());
    findings.compare("messages and bytes of the tenant", (tenant.messages, tenant.bytes), usage);
    messages
}

/// Checks that each row belongs to an existing stream or consumer, and that the tenant will not reuse their numbers.
fn audit_owners(rows: &BTreeMap<Key, Bytes>, tenant: TenantRow, findings: &mut Findings) {
    let of_catalog = Kind::ALL.into_iter().filter(|kind| kind.is_catalog()).flat_map(|kind| rows_of_kind(rows, kind));
    let of_catalog: Vec<_> = of_catalog.map(|(key, _)| Row { key, value: Bytes::new() }).collect();
    let mut outline = Outline::default();
    outline.apply(&[], &of_catalog);
    findings.compare("missing row of the catalog", outline.missing(), None);

    for Row { key, .. } in of_catalog {
        let number = if matches!(key.kind, Kind::Consumer | Kind::Source) { key.a } else { key.stream.into() };
        findings.require(format_args!("the tenant has counted the number of {key}"), number <= tenant.number.into());
    }
    // Check the first row of each stream in each kind from `Ids` to before `Session`, and skip to the next stream.
    let mut from = Key::new(Kind::Ids, 0, 0, 0);
    while let Some((&key, _)) = rows.range(from..).next().filter(|(key, _)| key.kind < Kind::Session) {
        let has_stream = rows.contains_key(&StreamId::of(key).key(Kind::Stream, 0, 0));
        findings.require(format_args!("the row {key} has a stream"), has_stream);
        from = Key::new(key.kind, key.stream.saturating_add(1), 0, 0).max(key.next());
    }
}

/// Returns the number and the size of some messages.
fn usage_of<'e>(entries: impl Iterator<Item = &'e Entry>) -> (u64, u64) {
    entries.fold((0, 0), |(messages, bytes), entry| (messages + 1, bytes + entry.bytes))
}

impl Stream<'_> {
    /// Returns the purged entries, and the others.
    fn split(&self) -> (&[Entry], &[Entry]) {
        self.entries.split_at(self.entries.partition_point(|entry| entry.seq < self.state.first))
    }

    /// Returns the entries that are not purged.
    fn live(&self) -> &[Entry] {
        let (_, live) = self.split();
        live
    }
    fn rows_of(&self, kind: Kind) -> impl Iterator<Item = (Key, &Bytes)> {
        rows_of(self.rows, kind, self.id.0)
    }

    /// Checks that the index has one matching entry for each stored message.
    fn audit_index(&self, findings: &mut Findings) {
        let id = self.id;
        let stored = self.rows_of(Kind::Message).count();
        findings.compare(format_args!("entries in the index of {id:?}"), self.entries.len(), stored);
        for entry in &self.entries {
            let key = id.key(Kind::Message, entry.seq, 0);
            let Some(message) = findings.decoded(key, self.rows.get(&key).and_then(Stored::decode)) else { continue };
            let indexed = (&entry.subject, entry.ns, entry.bytes);
            findings.compare(format_args!("entry of {key}"), indexed, (&message.subject, message.ns, message.size()));
        }
    }

    /// Checks the counters and sequences in the stream's state against its entries.
    fn audit_state(&self, findings: &mut Findings) {
        let Self { id, state, .. } = self;
        let (purged, live) = self.split();
        let usage = (state.messages, state.bytes);
        findings.compare(format_args!("messages and bytes of {id:?}"), usage, usage_of(live.iter()));
        let first = live.first().map_or((state.last + 1, 0), |entry| (entry.seq, entry.ns));
        findings.compare(format_args!("first sequence and time of {id:?}"), (state.first, state.first_ns), first);
        let is_within_last = live.last().is_none_or(|entry| entry.seq <= state.last);
        findings.require(format_args!("{id:?} has no message after its last one"), is_within_last);

        // An `unswept` of 0 means that no sweep is pending.
        let will_be_swept = purged.first().is_none_or(|entry| (1..=entry.seq).contains(&state.unswept));
        findings.require(format_args!("the sweep of {id:?} will reach all purged messages"), will_be_swept);
    }

    /// Checks that each entry with a due time has a schedule row, and that the stream wakes in time.
    fn audit_schedules(&self, findings: &mut Findings) {
        let Self { id, state, .. } = self;
        let is_timed = |entry: &&Entry| entry.due_ns != 0;
        let timed: BTreeSet<_> = self.entries.iter().filter(is_timed).map(|entry| (entry.due_ns, entry.seq)).collect();
        // The rows at the time 0 hold credentials.
        let stored =
            self.rows_of(Kind::Schedule).filter(|(key, _)| key.a != 0).map(|(key, _)| (key.a, key.b)).collect();
        findings.compare(format_args!("schedules of {id:?}"), stored, timed);

        let next_ns = self.live().iter().filter(is_timed).map(|entry| entry.due_ns).min();
        let wakes_in_time = next_ns.is_none_or(|ns| (1..=ns).contains(&state.schedule_ns));
        findings.require(format_args!("{id:?} wakes for its next schedule"), wakes_in_time);
    }

    /// Recounts the subject rows. `hashes` provides the tenant's key for hashing subjects.
    fn audit_subjects(&self, hashes: &Catalog, findings: &mut Findings) {
        let Self { id, state, .. } = self;
        // The subject rows of a deleted stream are removed without an update of its state.
        if state.messages == 0 && state.subjects > 0 && self.row(findings).is_none_or(|row| row.is_deleted) {
            return;
        }
        let mut subjects = BTreeMap::<&str, Vec<u64>>::new();
        for entry in self.live().iter().take_while(|entry| entry.seq < state.unrecorded) {
            subjects.entry(&entry.subject).or_default().push(entry.seq);
        }
        let counts = (state.subjects, self.rows_of(Kind::Subject).count());
        let recounted = (subjects.len() as u64, subjects.len());
        findings.compare(format_args!("subjects of {id:?}, and their rows"), counts, recounted);

        for (subject, sequences) in subjects {
            let key = subject_key(hashes, *id, subject);
            let row = self.rows.get(&key).and_then(|value| SubjectRow::decode(value));
            let Some(row) = findings.decoded(key, row) else { continue };
            findings.compare(format_args!("messages of '{subject}' in {id:?}"), row.messages, sequences.len() as u64);
            let is_accurate = sequences.ends_with(&row.newest) && sequences.first().is_some_and(|seq| row.from <= *seq);
            findings.require(format_args!("{row:?} has the sequences of '{subject}' in {id:?}"), is_accurate);
        }
    }

    /// Checks that no summary has outlived its span, and that the exact summaries count their spans correctly.
    fn audit_summaries(&self, findings: &mut Findings) {
        let mut summaries = self.rows_of(Kind::Summary).peekable();
        if summaries.peek().is_none() {
            return;
        }
        let Some(row) = self.row(findings) else { return };
        for (key, value) in summaries {
            let before = |span| self.entries.partition_point(|entry| entry.seq / SPAN < span);
            let entries = self.entries.get(before(key.a)..before(key.a + 1)).unwrap_or_default();
            let is_in_use = !entries.is_empty() && key.a < row.summarized.end;
            findings.require(format_args!("the row {key} has messages, and its stream knows it"), is_in_use);

            // A damaged summary counts as a missing one.
            let Some(summary) = Summary::decode(value) else { continue };
            let is_latest = entries.iter().all(|entry| entry.ns <= summary.latest_ns);
            findings.require(format_args!("the row {key} has the latest time of its span"), is_latest);
            if key.a > self.state.first / SPAN && key.a >= row.summarized.counted_from {
                findings.compare(format_args!("messages in {key}"), summary.messages, entries.len() as u64);
            }
        }
    }

    fn row(&self, findings: &mut Findings) -> Option<StreamRow> {
        let key = self.id.key(Kind::Stream, 0, 0);
        findings.decoded(key, self.rows.get(&key).and_then(|value| serde_json::from_slice(value).ok()))
    }
}
