//! Counts the messages of a forward, and formats its events as text lines and as JSON.
//!
//! The receiver controls the texts of its refusals, so this module limits their length and their rate.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::time::Duration;

use glocal_core::jetstream::forward::Note;
use glocal_core::name::RawFilter;
use glocal_wire::mqtt::names::topic_warning;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::host::{Host, Problem};
use crate::losses::LossCounts;

/// Interval between progress lines during a backlog.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Rate limit of a notice: the average interval between two printed causes.
const CAUSE_INTERVAL: Duration = Duration::from_secs(10);
/// Burst allowance of that rate limit, expressed as a time.
const CAUSE_BURST: Duration = Duration::from_secs(100);
/// Maximum size of the headers that the first forward and the receiver's broker add to a message, in bytes.
const ADDED_BYTES: u64 = 256;
/// Length at which a cause is truncated, in characters.
const CAUSE_CHARS_MAX: usize = 500;

/// End of a forward that an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Source,
    Receiver,
}

/// Counters and output of the command.
pub(crate) struct Log<'h> {
    pub(crate) host: &'h dyn Host,
    /// True if the consumer has no dead-letter subject. A message that is given up then stays in its log.
    lacks_dead_letters: Cell<bool>,
    /// Reason for the current wait, for the store.
    note: Cell<Option<Note>>,
    note_changed: Notify,
    /// Number of refused messages that were still pending at the end.
    undecided: Cell<u64>,
    forwarded: Cell<u64>,
    duplicates: Cell<u64>,
    skipped: Cell<u64>,
    dead: Cell<u64>,
    missed: Cell<u64>,
    maybe_missed: Cell<u64>,
    /// Earliest time at which the next loss is reported in a separate line.
    next_loss_report: Cell<Option<Instant>>,
    /// Size of the largest message that the stream can hold, in bytes. It is cleared after the comparison with
    /// `receiver_bytes`, so that the user is warned only once.
    largest_bytes: Cell<Option<u64>>,
    /// `max_payload` of the receiver.
    receiver_bytes: Cell<Option<u64>>,
    /// Number of messages that the consumer had yet to deliver at its last delivery.
    backlog: Cell<u64>,
    /// Reasons for skips that were already reported.
    explained: RefCell<Vec<&'static str>>,
}

/// Reports once why one side waits, and again when it continues.
pub(crate) struct Notice<'l> {
    log: &'l Log<'l>,
    side: Side,
    /// Line for the end of the wait.
    resume_line: String,
    /// Event that was last reported; `None` if no wait is reported.
    last_reported: RefCell<Option<Value>>,
    /// State of the rate limit. Each printed cause advances this time by [`CAUSE_INTERVAL`].
    rate_limit_time: Cell<Instant>,
}

impl<'h> Log<'h> {
    pub(crate) fn new(host: &'h dyn Host) -> Self {
        Self {
            host,
            lacks_dead_letters: Cell::default(),
            note: Cell::default(),
            note_changed: Notify::new(),
            undecided: Cell::default(),
            forwarded: Cell::default(),
            duplicates: Cell::default(),
            skipped: Cell::default(),
            dead: Cell::default(),
            missed: Cell::default(),
            maybe_missed: Cell::default(),
            next_loss_report: Cell::default(),
            largest_bytes: Cell::default(),
            receiver_bytes: Cell::default(),
            backlog: Cell::default(),
            explained: RefCell::default(),
        }
    }

    /// Creates a reporter for the waits of one side. It prints `relief` when a wait ends.
    pub(crate) fn notice(&self, side: Side, resume_line: String) -> Notice<'_> {
        Notice {
            log: self,
            side,
            resume_line,
            last_reported: RefCell::new(None),
            rate_limit_time: Cell::new(Instant::now()),
        }
    }

    pub(crate) const fn note(&self) -> Option<Note> {
        self.note.get()
    }

    pub(crate) fn set_note(&self, note: Option<Note>) {
        if self.note.replace(note) != note {
            self.note_changed.notify_one();
        }
    }

    pub(crate) async fn note_changed(&self) {
        self.note_changed.notified().await;
    }

    /// Warns about filters in MQTT syntax. They are valid, but match nothing that a device has published. Returns the
    /// first of these filters.
    pub(crate) fn warn_of_topics(&self, filters: &[RawFilter]) -> Option<String> {
        let is_topic = |text: &&str| (text.contains('/') && !text.contains('.')) || topic_warning(text).is_some();
        let topics: Vec<_> = filters.iter().map(RawFilter::as_str).filter(is_topic).collect();
        for filter in &topics {
            let line = format!("--filter takes names with dots, so '{filter}' matches no topic of MQTT; use --topic");
            self.emit("warning", &line, json!({ "event": "warning", "filter": filter, "cause": line }));
        }
        topics.first().map(|filter| (*filter).to_owned())
    }

    /// Records the maximum message size of the source or of the receiver. Once both are known, warns if the source's
    /// largest message would exceed the receiver's limit.
    pub(crate) fn record_size_limit(&self, side: Side, bytes: u64) {
        match side {
            Side::Source => self.largest_bytes.set(Some(bytes)),
            Side::Receiver => self.receiver_bytes.set(Some(bytes)),
        }
        let (Some(largest), Some(max_payload)) = (self.largest_bytes.get(), self.receiver_bytes.get()) else { return };
        self.largest_bytes.take();
        let safe = max_payload.saturating_sub(ADDED_BYTES);
        if largest > safe {
            let line = format!(
                "messages above {safe} bytes may become dead letters: with the forward's headers, they exceed the receiver's \
                 max_payload of {max_payload}"
            );
            self.emit("warning", &line, json!({ "event": "warning", "size": safe, "cause": line }));
        }
    }

    pub(crate) fn warn_of_lost_ttl(&self) {
        self.warn("the receiver's stream allows no time to live, so it keeps such messages as long as all others");
    }

    pub(crate) fn warn(&self, line: &str) {
        self.emit("warning", line, json!({ "event": "warning", "cause": line }));
    }

    /// Counts messages that the stream deleted before they were forwarded.
    pub(crate) fn count_losses(&self, lost: LossCounts) {
        self.missed.set(self.missed.get() + lost.missed);
        self.maybe_missed.set(self.maybe_missed.get() + lost.maybe_missed);
        let now = Instant::now();
        if lost == LossCounts::default() || self.next_loss_report.get().is_some_and(|time| now < time) {
            return;
        }
        self.next_loss_report.set(Some(now + PROGRESS_INTERVAL));
        let line = format!("the stream has deleted messages before they crossed: {}", self.losses().join(", "));
        self.emit("warning", &line, self.counters("missed"));
    }

    /// Returns true if a message has not reached the receiver, or may not have.
    pub(crate) fn has_losses(&self) -> bool {
        self.dead.get() + self.undecided.get() + self.missed.get() + self.maybe_missed.get() > 0
    }

    fn losses(&self) -> Vec<String> {
        let counts = [
            (self.missed.get(), "missed"),
            (self.maybe_missed.get(), "maybe missed"),
            (self.undecided.get(), "refused and still pending"),
        ];
        counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, kind)| format!("{count} {kind}")).collect()
    }

    /// Reports that the consumer is ready. `stream` and `receiver` are descriptions for the user.
    pub(crate) fn report_started(
        &self,
        stream: &str,
        consumer: &str,
        receiver: &str,
        table: Option<&str>,
        backlog: u64,
    ) {
        self.backlog.set(backlog);
        let waiting = counted(backlog, "message");
        let into = table.map(|table| format!(", table {table}")).unwrap_or_default();
        let line = format!("forwarding {stream} to {receiver}{into}; the consumer {consumer} has {waiting} to send");
        self.emit(
            "note",
            &line,
            json!({ "event": "started", "consumer": consumer, "table": table, "backlog": backlog }),
        );
    }

    pub(crate) fn set_lacks_dead_letters(&self, lacks_letters: bool) {
        self.lacks_dead_letters.set(lacks_letters);
    }

    pub(crate) fn set_backlog(&self, backlog: u64) {
        self.backlog.set(backlog);
    }

    pub(crate) fn count_forwarded(&self, is_duplicate: bool) {
        let counter = if is_duplicate { &self.duplicates } else { &self.forwarded };
        counter.set(counter.get() + 1);
    }

    /// Counts a message that is not forwarded, and reports the first one for each reason.
    pub(crate) fn count_skipped(&self, seq: u64, reason: &'static str) {
        self.skipped.set(self.skipped.get() + 1);
        if self.explained.borrow().contains(&reason) {
            return;
        }
        self.explained.borrow_mut().push(reason);
        let line = format!("message {seq} is skipped, and so are later ones of its kind: {reason}");
        self.emit("note", &line, json!({ "event": "skipped", "seq": seq, "reason": reason }));
    }

    pub(crate) fn count_dead(&self, seq: u64, reason: &str) {
        self.dead.set(self.dead.get() + 1);
        let fate =
            if self.lacks_dead_letters.get() { "is left out, and stays in its stream" } else { "is a dead letter" };
        let line = format!("message {seq} {fate}: {reason}");
        self.emit("warning", &line, json!({ "event": "dead", "seq": seq, "reason": reason }));
    }

    /// Shows the counters periodically, while the command processes a backlog.
    pub(crate) async fn show_progress(&self) -> Infallible {
        loop {
            let before = self.forwarded.get();
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            if self.backlog.get() > 0 && self.forwarded.get() > before {
                let line = format!("{}; {} more wait", self.summary(), self.backlog.get());
                self.emit("note", &line, self.counters("progress"));
            }
        }
    }

    /// Reports the final counters. The `unconfirmed` and `undecided` messages were delivered, and remain pending for
    /// the next run.
    pub(crate) fn report_stopped(&self, unconfirmed: usize, undecided: usize) {
        self.undecided.set(undecided as u64);
        self.backlog.set(self.backlog.get() + (unconfirmed + undecided) as u64);
        let mut event = self.counters("stopped");
        if let Some(members) = event.as_object_mut() {
            members.insert("undecided".to_owned(), undecided.into());
        }
        self.emit("note", &self.summary(), event);
    }

    fn summary(&self) -> String {
        let mut line = format!("forwarded {}", counted(self.forwarded.get(), "message"));
        let dead = if self.lacks_dead_letters.get() { "refusal" } else { "dead letter" };
        for (counter, noun) in [(&self.duplicates, "duplicate"), (&self.skipped, "skip"), (&self.dead, dead)] {
            if counter.get() > 0 {
                line = format!("{line}, {}", counted(counter.get(), noun));
            }
        }
        [vec![line], self.losses()].concat().join(", ")
    }

    fn counters(&self, event: &str) -> Value {
        json!({
            "event": event,
            "forwarded": self.forwarded.get(),
            "duplicates": self.duplicates.get(),
            "skipped": self.skipped.get(),
            "dead": self.dead.get(),
            "missed": self.missed.get(),
            "maybe_missed": self.maybe_missed.get(),
            "backlog": self.backlog.get(),
        })
    }

    fn emit(&self, kind: &str, line: &str, event: Value) {
        self.host.tell(kind, line, &event);
    }
}

impl Notice<'_> {
    /// Reports the cause of a wait, unless it is already reported. The caller retries, so a cause that the rate limit
    /// suppresses is printed later.
    pub(crate) fn report_wait(&self, about: &str, problem: &Problem) {
        let cause = shortened(&format!("{about}: {problem}"));
        let event = json!({ "event": "waiting", "side": self.side.name(), "cause": cause, "hint": problem.hint });
        let now = Instant::now();
        if self.last_reported.borrow().as_ref() == Some(&event) || self.rate_limit_time.get() > now + CAUSE_BURST {
            return;
        }
        self.rate_limit_time.set(self.rate_limit_time.get().max(now) + CAUSE_INTERVAL);
        self.last_reported.replace(Some(event.clone()));
        self.log.emit("waiting", &cause, event);
    }

    /// Returns true if a wait is currently reported.
    pub(crate) fn is_waiting(&self) -> bool {
        self.last_reported.borrow().is_some()
    }

    /// Reports that the wait is over, if the wait was reported.
    pub(crate) fn report_resumed(&self) {
        if self.last_reported.take().is_some() {
            self.log.emit("note", &self.resume_line, json!({ "event": "continuing", "side": self.side.name() }));
        }
    }
}

impl Side {
    const fn name(self) -> &'static str {
        match self {
            Self::Source => "source",
            Self::Receiver => "receiver",
        }
    }
}

/// Returns a number and a noun in the matching form, such as `2 messages`.
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Truncates a text that may contain the receiver's error message.
pub(crate) fn shortened(text: &str) -> String {
    match text.char_indices().nth(CAUSE_CHARS_MAX).and_then(|(end, _)| text.get(..end)) {
        Some(beginning) => format!("{beginning}…"),
        None => text.to_owned(),
    }
}
