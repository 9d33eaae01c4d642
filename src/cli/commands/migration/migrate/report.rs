//! Prints the output of `glocal migrate`: the plan of a dry run, the progress, and the result.

use std::cell::Cell;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use glocal_migrate::{Event, Need, Note, NoteKind, Plan, Stage, StreamPlan, StreamResult};
use glocal_settings::human::show_size;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::{complain, counted, escape, note, print};

/// Hint for a stream whose messages may be too large for the link between two servers.
pub(super) const LINK_LIMIT_HINT: &str = "run this against the server that has the stream. Or declare with \
                                  --nats-largest-message that no message exceeds 70 % of that max_payload; if the \
                                  stream has allow_direct, the limit is max_payload minus 2 KiB";
/// Reason why the NATS server's internal streams are not migrated.
const LEFT_OUT: &str = "left out; sessions and retained messages of MQTT do not move";
/// Time between two lines of progress in a log.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Progress display: a bar on a terminal, and otherwise a line every [`LOG_PERIOD`].
#[derive(Clone)]
pub(super) struct Progress {
    bar: ProgressBar,
    logged_at: Cell<Instant>,
}

impl Progress {
    pub(super) fn new() -> Self {
        let style = ProgressStyle::with_template("{bar:30.cyan} {msg}: {human_pos} of {human_len} messages");
        let bar = ProgressBar::no_length().with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        Self { bar, logged_at: Cell::new(Instant::now()) }
    }

    pub(super) fn show(&self, Event { stream, is_comparing, done, total }: Event<'_>) {
        let work = format!("{} {}", if is_comparing { "comparing" } else { "copying" }, escape(stream.as_bytes()));
        let total = total.max(done);
        if self.bar.is_hidden() && self.logged_at.get().elapsed() >= LOG_PERIOD {
            self.logged_at.set(Instant::now());
            note(&format!("{work}: {done} of {total} messages"));
        }
        self.bar.set_length(total);
        self.bar.set_position(done);
        self.bar.set_message(work);
    }

    pub(super) fn clear(&self) {
        self.bar.finish_and_clear();
    }
}

/// Prints the result of `--dry-run`.
pub(super) fn print_plan(plan: &Plan, is_json: bool) -> anyhow::Result<ExitCode> {
    let Plan { streams, left_out, needs } = plan;
    let value = json!({ "possible": plan.is_possible(), "streams": streams, "left_out": left_out, "needs": needs });
    print(is_json, &value, |out| {
        for stream in &plan.streams {
            out.line(&summary(stream))?;
            out.lines(stream.refused.iter().map(|reason| format!("  refused: {reason}")))?;
            out.lines(stream.changed.iter().map(|setting| format!("  changed or without effect: {setting}")))?;
            out.lines(stream.notes.iter().map(note_line))?;
        }
        out.lines(left_out.iter().map(|stream| format!("{stream}: {LEFT_OUT}")))?;
        if plan.streams.is_empty() {
            out.line("no stream to move")?;
        }
        out.lines(plan.needs.iter().map(quota_line))
    })
}

fn summary(plan: &StreamPlan) -> String {
    let stage = match plan.stage {
        Stage::New => "",
        Stage::Closed => "; begun, and closed to clients",
        Stage::Open => "; has moved",
    };
    let (messages, consumers) = (counted(plan.messages, "message"), counted(plan.consumers, "consumer"));
    format!("{}: {messages}, {}, {consumers}{stage}", plan.stream, show_size(plan.bytes))
}

fn note_line(Note { kind, consumer, count }: &Note) -> String {
    let (noun, effect) = match kind {
        NoteKind::Open => ("open message", "handed out at once, also if postponed or leased; deliveries count from 1"),
        NoteKind::Repeated => ("message", "finished, given up or superseded there, and handed out here"),
        NoteKind::Pinned => ("pinned worker", "the pin ends"),
        NoteKind::Stranded => ("job", "finished or given up there; kept in the queue here, and not handed out"),
        NoteKind::Unwanted => ("message", "needed by no consumer that moves, and deleted when the stream opens"),
        NoteKind::CopyConsumers => ("consumer", "left out; made for a mirror or a source"),
        NoteKind::Readers => ("consumer", "left out; without a durable name and without acknowledgements"),
        NoteKind::ForgottenIds => {
            ("more second", "the server knows ids of deleted messages; here, a repetition is stored")
        }
        NoteKind::CancelledSchedules => ("schedule", "cancelled by a later message of the same subject, and left out"),
        NoteKind::LimitedSchedules => ("schedule", "ended there by Nats-TTL or the stream's limits, and not here"),
        NoteKind::OverdueSchedules => ("schedule", "overdue there, and perhaps cancelled; run at once here"),
        NoteKind::DoubtfulSchedules => {
            ("schedule", "run here, even if a message that is now deleted was a cancellation")
        }
    };
    let owner = consumer.as_ref().map(|name| format!("consumer {name}: ")).unwrap_or_default();
    format!("  {owner}{}: {effect}", counted(count, noun))
}

fn quota_line(Need { key, needed, limit }: &Need) -> String {
    let show = |amount: &u64| if *key == "stream_bytes" { show_size(*amount) } else { amount.to_string() };
    format!("{key}: {} needed, {} allowed", show(needed), show(limit))
}

/// Prints notes about the streams that are skipped, and about the settings of new streams that change.
pub(super) fn print_notes(plan: &Plan) {
    if !plan.left_out.is_empty() {
        complain("note", &format!("{}: {LEFT_OUT}", plan.left_out.join(", ")));
    }
    for stream in plan.streams.iter().filter(|stream| stream.stage == Stage::New && !stream.changed.is_empty()) {
        complain("note", &format!("{}: changed or without effect: {}", stream.stream, stream.changed.join(", ")));
    }
}

/// Fails with all reasons why the migration cannot succeed.
pub(super) fn ensure_possible(plan: &Plan) -> anyhow::Result<()> {
    let mut reasons = Vec::new();
    let mut hints = Vec::new();
    for stream in &plan.streams {
        reasons.extend(
            stream.refused.iter().map(|reason| escape(format!("stream {}: {reason}", stream.stream).as_bytes())),
        );
    }
    if !reasons.is_empty() {
        hints.push("remove these causes, or leave their streams out with --skip");
    }
    if plan.streams.iter().any(|stream| stream.is_too_far) {
        hints.push(LINK_LIMIT_HINT);
    }
    let lacks: Vec<_> = plan.needs.iter().filter(|need| need.needed > need.limit).map(quota_line).collect();
    if !lacks.is_empty() {
        hints.push("ask the operator to raise the tenant's quota");
    }
    reasons.extend(lacks);
    if reasons.is_empty() { Ok(()) } else { Err(with_hint(anyhow!(reasons.join("\n")), hints.join("; "))) }
}

/// Prints the result of `--follow`.
pub(super) fn print_follow_result(copied: u64, is_json: bool) -> anyhow::Result<ExitCode> {
    let text = format!("copied {}; the streams stay closed until a run without --follow", counted(copied, "message"));
    print(is_json, &json!({ "copied": copied }), |out| out.line(&text))
}

/// Prints the result of the last pass. `closed` names the tenant's streams that are still closed.
pub(super) fn print_final_result(
    streams: &[StreamResult],
    closed: &[String],
    is_json: bool,
) -> anyhow::Result<ExitCode> {
    print(is_json, &json!({ "streams": streams, "closed": closed }), |out| {
        for moved in streams {
            out.line(&result_line(moved))?;
            if moved.cancelled_schedules > 0 {
                out.line(&format!("  left out: {}", counted(moved.cancelled_schedules, "cancelled schedule")))?;
            }
            for consumer in &moved.consumers {
                let (there, here) = (consumer.unfinished, consumer.pending);
                out.line(&format!("  consumer {}: {there} unfinished there, {here} waiting here", consumer.consumer))?;
            }
        }
        if streams.is_empty() { out.line("no stream to move") } else { Ok(()) }
    })?;
    if !closed.is_empty() {
        let names = closed.join(", ");
        complain(
            "warning",
            &format!("still closed: {names}; migrate them, or remove them with 'glocal stream delete'"),
        );
    }

    let behind = streams.iter().filter(|moved| moved.left_behind > 0).map(|moved| {
        let messages = counted(moved.left_behind, "message");
        escape(format!("stream {}: the NATS server has stored {messages} since the move", moved.stream).as_bytes())
    });
    let behind: Vec<_> = behind.collect();
    if behind.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    let hint = "a migration never changes an open stream: stop these publishers, and publish their messages again; or \
                delete the stream here, and migrate it again";
    Err(with_hint(anyhow!(behind.join("\n")), hint))
}

fn result_line(moved: &StreamResult) -> String {
    let StreamResult { stream, messages, first_seq, last_seq, .. } = moved;
    let contents = match messages {
        0 => format!("no messages, last sequence {last_seq}"),
        _ => format!("{} from {first_seq} to {last_seq}", counted(messages, "message")),
    };
    if moved.was_open {
        format!("{stream}: moved earlier; now {contents}")
    } else {
        format!("{stream}: moved; {contents} on both sides")
    }
}
