//! Recounts the messages of each consumer from those of its stream.

use std::collections::BTreeMap;

use bytes::Bytes;
use glocal_core::time::Time;

use super::Findings;
use super::streams::Messages;
use crate::clock::Clock;
use crate::keeper::Keeper;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::state::catalog::matches;
use crate::key::{Key, Kind};
use crate::rows::{Entry, Open, PENDING_BLOCK, Pending, Phase, PositionRow, decode_open, decode_pending};

impl Keeper {
    pub(super) fn audit_consumers(&self, streams: &Messages, rows: &BTreeMap<Key, Bytes>, findings: &mut Findings) {
        for (id, consumer) in &self.catalog.consumers {
            let entries = streams.of(id.stream);
            let stored = if consumer.is_transient { None } else { audit_rows(consumer, rows, findings) };
            audit_pending(consumer, stored, entries, findings);
            self.audit_open(consumer, entries, findings);
            consumer.audit(findings);
        }
    }

    /// Checks that the stream has the open and chosen messages, and that their deletion would reach the consumer.
    fn audit_open(&self, consumer: &Consumer, entries: &[Entry], findings: &mut Findings) {
        let id = consumer.id;
        for &seq in consumer.open().keys().chain(&consumer.chosen.sequences) {
            let entry = entries.binary_search_by_key(&seq, |entry| entry.seq).ok().and_then(|index| entries.get(index));
            let is_passed = entry.is_some() && seq <= consumer.position.looked;
            findings.require(format_args!("the unfinished message {seq} of {id:?} exists, and was passed"), is_passed);

            // An heir is a consumer whose former filters matched the message.
            let is_heir = || self.catalog.routes.heirs(id.stream, seq).any(|heir| heir == id);
            let is_reached = entry.is_none_or(|entry| matches(&consumer.filters, &entry.subject) || is_heir());
            findings.require(format_args!("a deletion of the message {seq} reaches {id:?}"), is_reached);
        }
        let are_disjoint = consumer.chosen.sequences.iter().all(|seq| !consumer.open().contains_key(seq));
        findings.require(format_args!("no chosen message of {id:?} is open"), are_disjoint);
    }
}

/// Compares the position and the open messages with their rows. Returns the backlog that a restart would load.
fn audit_rows(consumer: &Consumer, rows: &BTreeMap<Key, Bytes>, findings: &mut Findings) -> Option<Pending> {
    let id = consumer.id;
    let blocks = rows.range(id.key(Kind::Open, 0)..=id.key(Kind::Open, u64::MAX));
    let decode = |value| decode_open(value, &Clock::default(), |_| Time::default());
    let stored = blocks.filter_map(|(key, value)| findings.decoded(*key, decode(value))).flatten();
    let stored: Vec<_> = stored.map(|(seq, open)| (seq, without_deadline(open))).collect();
    let open = consumer.open().iter().map(|(seq, open)| (*seq, without_deadline(*open))).collect();
    findings.compare(format_args!("open messages of {id:?}"), open, stored);

    let key = id.key(Kind::Position, 0);
    let position = findings.decoded(key, rows.get(&key).and_then(|value| PositionRow::decode(value)))?;
    let kept = PositionRow { pending: position.pending, ..consumer.position };
    findings.compare(format_args!("position of {id:?}"), kept, position);

    // The backlog is in a row that several consumers share. Without that row, the position has the count.
    let key = id.stream.key(Kind::Pending, (id.number / PENDING_BLOCK).into(), 0);
    let Some(value) = rows.get(&key) else { return Some(Pending { messages: position.pending, from: 0 }) };
    let block = findings.decoded(key, decode_pending(value))?;
    Some(block.into_iter().find(|(number, _)| *number == id.number).unwrap_or_default().1)
}

/// Returns an open message with the deadline of its phase cleared. Deadlines cannot be compared: a row stores none for
/// a lease, and uses a different clock for a delay.
const fn without_deadline(open: Open) -> Open {
    let phase = match open.phase {
        Phase::Leased(_) => Phase::Leased(Time::IMMEDIATELY),
        Phase::Delayed(_) => Phase::Delayed(Time::IMMEDIATELY),
        phase => phase,
    };
    Open { phase, ..open }
}

/// Recounts the backlog in memory, the `stored` backlog, and the messages that a replication run has yet to send.
fn audit_pending(consumer: &Consumer, stored: Option<Pending>, entries: &[Entry], findings: &mut Findings) {
    let id = consumer.id;
    let matching_after = |seq| {
        let (_, later) = entries.split_at(entries.partition_point(|entry| entry.seq <= seq));
        later.iter().filter(|entry| matches(&consumer.filters, &entry.subject))
    };
    let mut pending = matching_after(consumer.position.looked).peekable();
    let first = pending.peek().map(|entry| entry.seq);
    let count = pending.count() as u64;
    for (place, backlog) in [("memory", Some(consumer.backlog())), ("rows", stored)] {
        let Some(backlog) = backlog else { continue };
        findings.compare(format_args!("pending messages of {id:?} in {place}"), backlog.messages, count);
        let finds_first = first.is_none_or(|seq| backlog.from <= seq);
        findings.require(format_args!("the search of {id:?} in {place} passes over no match"), finds_first);
    }
    if let Some((through, unsent)) = consumer.unsent() {
        findings.compare(format_args!("unsent messages of {id:?}"), unsent, matching_after(through).count() as u64);
    }
}
