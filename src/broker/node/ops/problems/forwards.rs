//! Finds the problems of *forwards*, running `glocal forward` commands: stalls, messages that retention has deleted
//! before they were forwarded, and dead letters.
//!
//! Only the store's own counters make a problem critical. The forward's note adds the cause, or an early warning.

use glocal_core::jetstream::forward::{Cause, Note};
use glocal_core::limits::{PROBLEM_ONGOING_MS, PROBLEM_RECENT_MS};
use glocal_core::text::shell_word;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::builder::{Step, counted};
use glocal_protocol::problems::{Level, Problem};
use glocal_stream::keeper::{ForwardReport, Queue};

use super::facts::{Facts, TenantStore};

struct Forward<'f> {
    owner: &'f TenantStore,
    queue: &'f Queue,
    report: ForwardReport,
}

pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    let store = &facts.store;
    store.owned(&store.survey.queues).flat_map(|(owner, queue)| of_queue(owner, queue)).collect()
}

fn of_queue(owner: &TenantStore, queue: &Queue) -> Vec<Problem> {
    let Some(report) = queue.backlog.forward else { return Vec::new() };
    let forward = Forward { owner, queue, report };
    let found = [forward.missed(), forward.stalled(), forward.dead_letters()];
    found.into_iter().flatten().map(|problem| problem.tenant(&owner.tenant).stream(&queue.stream)).collect()
}

impl Forward<'_> {
    fn missed(&self) -> Option<Problem> {
        let ForwardReport { missed, missed_idle_ms, note, .. } = self.report;
        if missed == 0 {
            return None;
        }
        let level = Level::critical_if(missed_idle_ms < PROBLEM_RECENT_MS);
        let explanation = note.map(|note| format!(" {}", explain(note))).unwrap_or_default();
        let cause = format!(
            "The stream's limits deleted them before the receiver had confirmed them.{explanation} Raise the limits to \
             cover the longest outage."
        );
        let step = self.owner.command("stream info", Some(&self.queue.stream));
        let problem = Problem::new(level, Reason::ForwardMissed, self.sentence("has lost messages"), cause, step);
        Some(
            problem
                .title(self.sentence(&format!("has lost {}", counted(missed, "message"))))
                .last_event(missed_idle_ms),
        )
    }

    fn stalled(&self) -> Option<Problem> {
        let ForwardReport { waiting_ms, is_stalled, note, .. } = self.report;
        let has_waited = waiting_ms >= PROBLEM_ONGOING_MS;
        let cause = match note {
            Some(note) => format!("{} Its log has the details.", explain(note)),
            None if has_waited => {
                "It reports no cause, so check that 'glocal forward' runs and can read the stream. If it \
                                   was stopped on purpose, pause or delete its consumer."
                    .to_owned()
            }
            None => return None,
        };
        let is_unreadable = note.is_some_and(|note| note.cause == Cause::Unreadable);
        let state =
            self.sentence(if has_waited || is_unreadable { "makes no progress" } else { "waits for its receiver" });
        let title = format!("{state}, with a backlog of {}", counted(self.queue.backlog.messages(), "message"));
        let step = self.owner.command("stream metrics", None);
        let problem = Problem::new(Level::critical_if(is_stalled), Reason::ForwardStalled, state, cause, step);
        let since_s = if has_waited { Some(waiting_ms / 1000) } else { None };
        Some(problem.title(title).since(since_s))
    }

    fn dead_letters(&self) -> Option<Problem> {
        let ForwardReport { dead, refused_with, .. } = self.report;
        if dead == 0 {
            return None;
        }
        let code = refused_with.map(|code| format!(" The last refusal had SQLSTATE {code}.")).unwrap_or_default();
        let cause = format!(
            "Its log has the reasons.{code} Remove the cause, and send them again before the stream's limits delete them."
        );
        let state = self.sentence("has set messages aside");
        let problem = Problem::new(Level::Warning, Reason::ForwardDeadLetters, state, cause, self.resend());
        Some(problem.title(self.sentence(&format!("has set {} aside", counted(dead, "message")))))
    }

    /// Returns the command that sends all dead letters again.
    fn resend(&self) -> Step {
        let Queue { stream, consumer, .. } = self.queue;
        let step =
            |verb| self.owner.command(&format!("stream {verb} --consumer={}", shell_word(consumer)), Some(stream));
        let Some(seq) = self.report.unlisted_from else { return step("redrive") };
        let Step { command, place, advice } = step("seek");
        Step { command: format!("{command} {seq}"), place, advice: advice.map(|advice| format!("{advice} {seq}")) }
    }

    /// Returns a sentence whose subject is this forward.
    fn sentence(&self, predicate: &str) -> String {
        format!("Forward {}/{} of {} {predicate}", self.queue.stream, self.queue.consumer, self.owner.tenant)
    }
}

fn explain(note: Note) -> String {
    let cause = match note.cause {
        Cause::Unreachable => "it has no working connection to its receiver",
        Cause::Login => "the database refuses its login",
        Cause::Unwritable => "its receiver is full, locked, read-only or overloaded",
        Cause::Table => "its table is missing or unsuitable, or its role lacks a privilege",
        Cause::Refused => "its receiver refuses messages",
        Cause::Unreadable => {
            "it may not read its next message. If that has a subject or topic that was removed from the stream, add it \
             again until the backlog is gone, or delete the message"
        }
    };
    let code = note.sqlstate.map(|code| format!(" (SQLSTATE {code})")).unwrap_or_default();
    format!("The forward reports that {cause}{code}.")
}

#[cfg(test)]
mod tests {
    use glocal_stream::keeper::{Backlog, QueueState};

    use super::*;

    fn problem(report: ForwardReport) -> Option<Problem> {
        let forward = Some(report);
        let backlog =
            Backlog { pending: 1, unacknowledged: 0, dead: 0, pulls: 0, waiting_ms: 0, state: QueueState::Ok, forward };
        let queue = Queue { stream: "readings".into(), consumer: "f".into(), serves_replication: false, backlog };
        of_queue(&TenantStore::default(), &queue).pop()
    }

    #[test]
    fn only_stalls_and_recent_losses_are_critical() {
        let healthy = ForwardReport::default();
        for (report, level) in [
            (healthy, None),
            (ForwardReport { note: Some(Cause::Login.into()), ..healthy }, Some(Level::Warning)),
            (ForwardReport { dead: 80, ..healthy }, Some(Level::Warning)),
            (ForwardReport { waiting_ms: 60_000, ..healthy }, Some(Level::Warning)),
            (ForwardReport { waiting_ms: 120_000, is_stalled: true, ..healthy }, Some(Level::Critical)),
            (ForwardReport { missed: 1, ..healthy }, Some(Level::Critical)),
            (ForwardReport { missed: 1, missed_idle_ms: PROBLEM_RECENT_MS, ..healthy }, Some(Level::Warning)),
        ] {
            assert_eq!(problem(report).map(|problem| problem.level), level, "{report:?}");
        }
    }

    #[test]
    fn the_command_reaches_all_dead_letters() {
        let command = |unlisted_from| {
            problem(ForwardReport { dead: 1, unlisted_from, ..ForwardReport::default() }).unwrap().command
        };
        assert_eq!(command(None), "glocal stream redrive --consumer=f --context CONTEXT readings");
        assert_eq!(command(Some(7)), "glocal stream seek --consumer=f --context CONTEXT readings 7");
    }
}
