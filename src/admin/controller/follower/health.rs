//! Reports a broker's problems to its controller. The broker sends a report only if the controller's copy is out of
//! date, so an unchanged broker causes no traffic. Its long poll for the bundle shows that it is still running.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use glocal_core::backoff::Backoff;
use glocal_core::time::Time;
use glocal_enroll::EnrollError;
use glocal_enroll::api::{self, NodeFiles};
use glocal_node::context::Context;
use glocal_node::ops::problems::{self, Report};
use glocal_protocol::health::{Health, Problem, Reason};

/// Minimum interval between two health checks, and therefore between two reports, in milliseconds.
const HEALTH_CHECK_MS_MIN: u64 = 5_000;
/// Shortest time before a report in which only texts have changed, in milliseconds. Some texts have counts that keep
/// growing.
const HEALTH_REWORDING_MS_MIN: u64 = 300_000;
/// Minimum time before a report that only names other clients, in milliseconds. The controller must learn of a refused
/// client within two minutes.
const HEALTH_RENAMING_MS_MIN: u64 = 60_000;

const POLL_INTERVAL: Duration = Duration::from_millis(HEALTH_CHECK_MS_MIN);
const PAUSE_MAX: Duration = Duration::from_millis(crate::limits::HEALTH_CHECK_MS_MAX);
const BACKOFF: Backoff<Duration> = Backoff { first: super::POLL_INTERVAL, longest: PAUSE_MAX };
/// Ratio of the pause to the time that a health check takes. So a broker with many tenants checks less often.
const PAUSE_FACTOR: u32 = 50;
/// Value of `health_to` while no controller is known to accept reports. Other values are its incarnation.
pub(super) const NO_RECEIVER: u64 = 0;

/// A report with its receiver and creation time.
#[derive(Clone)]
struct Draft {
    report: Report,
    /// Incarnation of the controller that gets it.
    receiver: u64,
    made: Time,
}

/// Records the result of a request for the bundle. The response shows whether the controller accepts reports, and
/// whether it has restarted.
pub(super) fn record_response(context: &Context, answer: &Result<Option<NodeFiles>, EnrollError>) {
    let receiver = match answer {
        Ok(None) => return,
        Ok(Some(files)) => files.health_to.unwrap_or(NO_RECEIVER),
        Err(_) => NO_RECEIVER,
    };
    context.controller.enrolment.controller_incarnation.store(receiver, Ordering::Relaxed);
}

/// Sends reports for ever.
pub(super) async fn keep_reporting(context: &Context) {
    let mut sent: Option<Draft> = None;
    let mut pause = super::POLL_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        let receiver = context.controller.enrolment.controller_incarnation.load(Ordering::Relaxed);
        let began = Instant::now();
        let report = if receiver == NO_RECEIVER { None } else { problems::report(context).await };
        let Some(report) = report else {
            (sent, pause) = (None, super::POLL_INTERVAL);
            context.controller.enrolment.set_warning("health", None);
            continue;
        };
        let usual = (began.elapsed() * PAUSE_FACTOR).clamp(POLL_INTERVAL, PAUSE_MAX);
        let draft = Draft { report, receiver, made: context.clock.now() };
        if sent.as_ref().is_some_and(|sent| !draft.is_due_after(sent)) {
            pause = usual;
            continue;
        }
        let failure = send(context, &draft.report.health).await.err();
        // A report without a response may still have arrived, so the next report is sent unconditionally.
        (sent, pause) = if failure.is_none() { (Some(draft), usual) } else { (None, BACKOFF.after(pause)) };
        let warning = failure.map(|error| format!("the controller misses the reports of this broker: {error}"));
        context.controller.enrolment.set_warning("health", warning);
    }
}

impl Draft {
    /// Returns true if this report differs enough from the `sent` one to be sent now.
    fn is_due_after(&self, sent: &Self) -> bool {
        let (new, old) = (&self.report, &sent.report);
        let has_waited = |millis| self.made >= sent.made.plus_millis(millis);
        let has_other_words = new.health.problems != old.health.problems || new.health.omitted != old.health.omitted;
        self.receiver != sent.receiver
            || new.backup != old.backup
            || problem_kinds(&new.health) != problem_kinds(&old.health)
            || (!new.names.is_subset(&old.names) && has_waited(HEALTH_RENAMING_MS_MIN))
            || (has_other_words && has_waited(HEALTH_REWORDING_MS_MIN))
    }
}

/// Returns the severity, reason and tenant of each problem, sorted, so that reports can be compared regardless of their
/// texts.
fn problem_kinds(health: &Health) -> Vec<(bool, Reason, Option<&str>)> {
    let each =
        health.problems.iter().map(|Problem { critical, reason, tenant, .. }| (*critical, *reason, tenant.as_deref()));
    let mut subjects = Vec::from_iter(each);
    subjects.sort_unstable();
    subjects
}

async fn send(context: &Context, health: &Health) -> Result<(), EnrollError> {
    let options = super::credentials(&context.config(), context.trust().roots())?;
    super::credentials::controller(&context.config(), &options)?
        .post::<serde::de::IgnoredAny>(api::HEALTH, health)
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draft(reason: Reason, text: &str, millis: u64) -> Draft {
        let problem = Problem { kind: reason.kind(), critical: false, text: text.to_owned(), reason, tenant: None };
        let health = Health { problems: vec![problem], backup_age_s: Some(millis / 1000), ..Health::default() };
        Draft { report: Report { health, ..Report::default() }, receiver: 1, made: Time::from_millis(millis) }
    }

    #[test]
    fn a_growing_age_is_no_news_and_other_words_wait() {
        let sent = draft(Reason::QueueDrops, "1 dropped", 0);
        assert!(!draft(Reason::QueueDrops, "1 dropped", 9 * HEALTH_REWORDING_MS_MIN).is_due_after(&sent));
        assert!(!draft(Reason::QueueDrops, "2 dropped", HEALTH_REWORDING_MS_MIN - 1).is_due_after(&sent));
        assert!(draft(Reason::QueueDrops, "2 dropped", HEALTH_REWORDING_MS_MIN).is_due_after(&sent));
        assert!(draft(Reason::DiskLow, "1 dropped", 1).is_due_after(&sent));
        assert!(Draft { receiver: 2, ..sent.clone() }.is_due_after(&sent));
        let with_backup = Report { backup: Some(1), ..sent.report.clone() };
        assert!(Draft { report: with_backup, ..sent.clone() }.is_due_after(&sent));
    }

    #[test]
    fn another_tenant_is_news_at_once_and_another_client_after_a_minute() {
        let sent = draft(Reason::QuotaFull, "full", 0);
        let mut of_beta = draft(Reason::QuotaFull, "full", 1);
        of_beta.report.health.problems[0].tenant = Some("beta".to_owned());
        assert!(of_beta.is_due_after(&sent));
        let with_client = |millis| {
            let mut draft = draft(Reason::QuotaFull, "full", millis);
            draft.report.names.insert("acme plant/press".to_owned());
            draft.is_due_after(&sent)
        };
        assert_eq!([HEALTH_RENAMING_MS_MIN - 1, HEALTH_RENAMING_MS_MIN].map(with_client), [false, true]);
    }
}
