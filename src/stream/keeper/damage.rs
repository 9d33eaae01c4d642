//! Rows that do not decrypt or decode. Nothing is deleted because of them.
//!
//! - A damaged message becomes a dead message of each consumer that reaches it. The consumer continues.
//! - A damaged row of the index is rebuilt from its messages.
//! - A damaged summary counts as a missing one, see [`super::spans`].
//! - A damaged or missing row of the catalog keeps the tenant from opening, see [`super::persist`].
//! - The readers of any other damaged row get an error.

use std::collections::VecDeque;

use super::advisory::Event;
use super::{ConsumerId, Keeper, StepError};
use crate::key::{Key, Kind};
use crate::rows::{Entry, INDEX_BLOCK, Open, Phase, Stored};
use crate::store::{KeyRange, Row, Rows};

/// Row of the index that is being rebuilt. The keeper makes no other step meanwhile.
#[derive(Debug)]
pub(super) struct Rebuild {
    key: Key,
    /// Rows that are yet to be read: the block's messages, and then the stream's schedules.
    ranges: VecDeque<KeyRange>,
    entries: Vec<Entry>,
}

impl Rebuild {
    fn new(key: Key) -> Option<Self> {
        // The key itself may be damaged, so none of its parts is trusted.
        if key.kind != Kind::Index || key.b != 0 {
            return None;
        }
        let first = key.a.checked_mul(INDEX_BLOCK)?;
        let message = |seq| Key::new(Kind::Message, key.stream, seq, 0);
        let schedule = |ns| Key::new(Kind::Schedule, key.stream, ns, ns);
        let messages = KeyRange::new(message(first), message(first.checked_add(INDEX_BLOCK)?));
        let schedules = KeyRange::new(schedule(0), schedule(u64::MAX));
        Some(Self { key, ranges: [messages, schedules].into(), entries: Vec::new() })
    }

    pub(super) fn missing(&self) -> Option<KeyRange> {
        self.ranges.front().copied()
    }

    /// Takes the first rows of the missing range. Returns `None` if a message is damaged, too.
    fn take(&mut self, Rows { rows, rest }: Rows) -> Option<()> {
        self.ranges.pop_front();
        if let Some(rest) = rest.first() {
            self.ranges.push_front(*rest);
        }
        for Row { key, value } in rows {
            if key.kind == Kind::Message {
                let message = Stored::decode(&value)?;

                // A roll-up has long had its effect, and must not delete anything again.
                self.entries.push(Entry {
                    seq: key.a,
                    ns: message.ns,
                    bytes: message.size(),
                    subject: message.subject,
                    ..Entry::default()
                });
            } else if let Some(entry) = self.entries.iter_mut().find(|entry| entry.seq == key.b) {
                entry.due_ns = key.a;
            }
        }
        Some(())
    }
}

impl Keeper {
    /// Reports a damaged row. One of the index is rebuilt before the next step.
    pub(super) fn note_damaged(&mut self, key: Key) {
        self.output.damaged.push(key);
        if let Some(rebuild) = Rebuild::new(key) {
            self.rebuilds.push_back(rebuild);
        }
    }

    /// Passes rows to the first rebuild. Without rows, or without any message, its row stays damaged.
    pub(super) fn rebuild(&mut self, rows: Option<Rows>) {
        let Some(mut rebuild) = self.rebuilds.pop_front() else { return };
        let Some(rows) = rows else { return };
        if rebuild.take(rows).is_none() {
            return;
        }
        if rebuild.missing().is_some() {
            self.rebuilds.push_front(rebuild);
        } else if !rebuild.entries.is_empty() {
            self.cache.put_block(rebuild.key, rebuild.entries);
        }
    }

    /// Makes a damaged message a dead message of a consumer. It stays in its stream until a client deletes it.
    pub(super) fn pass_over_damaged(&mut self, id: ConsumerId, seq: u64, open: Open) -> Result<(), StepError> {
        self.set_open(id, seq, Some(Open { phase: Phase::Dead, ..open }))?;
        self.catalog.tenant.dead += 1;
        Ok(self.advise(Event::Damaged, id, seq, open)?)
    }
}
