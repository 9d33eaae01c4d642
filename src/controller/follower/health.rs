//! A broker's reports of its problems to its controller. It sends one only if the controller's copy is out of date, so a broker
//! without news causes no traffic. Its open request for the bundle shows that it still runs.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use glocal_core::limits::{HEALTH_LOOK_MS_MIN, HEALTH_REWORDING_MS_MIN};
use glocal_core::time::Time;
use glocal_enroll::api::{self, NodeFiles};
use glocal_enroll::{Controller, EnrollError};
use glocal_node::context::Context;
use glocal_node::controller::health::Health;
use glocal_node::ops::problems;

const LOOK: Duration = Duration::from_millis(HEALTH_LOOK_MS_MIN);
const PAUSE_MAX: Duration = Duration::from_millis(glocal_core::limits::HEALTH_LOOK_MS_MAX);
/// Ratio of the pause to the time that a health check takes. So a broker with many tenants checks less often.
const PAUSE_FACTOR: u32 = 50;

/// A report with its circumstances.
#[derive(Clone)]
struct Report {
    health: Health,
    /// Time of the last backup. Its age changes every second.
    backup: Option<i64>,
    /// Incarnation of the controller that gets it.
    receiver: u64,
    made: Time,
}

/// Notes the result of a request for the bundle. It tells whether the controller takes reports, and whether it has restarted.
pub(super) fn note_answer(context: &Context, answer: &Result<Option<NodeFiles>, EnrollError>) {
    let receiver = match answer {
        Ok(None) => return,
        Ok(Some(files)) => files.health_to.unwrap_or(0),
        Err(_) => 0,
    };
    context.controller.enrolment.health_to.store(receiver, Ordering::Relaxed);
}

/// Sends reports for ever.
pub(super) async fn keep_reporting(context: &Context) {
    let mut sent: Option<Report> = None;
    let mut pause = super::LOOK;
    loop {
        tokio::time::sleep(pause).await;
        let receiver = context.controller.enrolment.health_to.load(Ordering::Relaxed);
        let began = Instant::now();
        let looked = if receiver == 0 { None } else { problems::health(context).await };
        let Some((health, backup)) = looked else {
            (sent, pause) = (None, super::LOOK);
            context.controller.enrolment.set_warning("health", None);
            continue;
        };
        let usual = (began.elapsed() * PAUSE_FACTOR).clamp(LOOK, PAUSE_MAX);
        let report = Report { health, backup, receiver, made: context.clock.now() };
        if sent.as_ref().is_some_and(|sent| !report.is_news_after(sent)) {
            pause = usual;
            continue;
        }
        let failure = send(context, &report.health).await.err();
        // A report without an answer may have arrived, so the next one is sent in any case.
        (sent, pause) = if failure.is_none() { (Some(report), usual) } else { (None, (pause * 2).min(PAUSE_MAX)) };
        let warning = failure.map(|error| format!("the controller misses the reports of this broker: {error}"));
        context.controller.enrolment.set_warning("health", warning);
    }
}

impl Report {
    fn is_news_after(&self, sent: &Self) -> bool {
        let kinds = |of: &Self| of.health.problems.iter().map(|one| (one.kind, one.critical)).collect::<Vec<_>>();
        let has_other_words =
            self.health.problems != sent.health.problems || self.health.omitted != sent.health.omitted;
        self.receiver != sent.receiver
            || self.backup != sent.backup
            || kinds(self) != kinds(sent)
            || (has_other_words && self.made >= sent.made.plus_millis(HEALTH_REWORDING_MS_MIN))
    }
}

async fn send(context: &Context, health: &Health) -> Result<(), EnrollError> {
    let options = super::credentials(&context.config(), context.trust().roots())?;
    Controller::of(&options)?.post::<serde::de::IgnoredAny>(api::HEALTH, health).await.map(drop)
}

#[cfg(test)]
mod tests {
    use glocal_node::controller::health::{Kind, Problem};

    use super::*;

    #[test]
    fn a_growing_age_is_no_news_and_other_words_wait() {
        let report = |kind, text: &str, millis| {
            let problems = vec![Problem { kind, critical: false, text: text.to_owned() }];
            let health = Health { problems, backup_age_s: Some(millis / 1000), ..Health::default() };
            Report { health, backup: Some(0), receiver: 1, made: Time::from_millis(millis) }
        };
        let sent = report(Kind::Queue, "1 dropped", 0);
        assert!(!report(Kind::Queue, "1 dropped", 9 * HEALTH_REWORDING_MS_MIN).is_news_after(&sent));
        assert!(!report(Kind::Queue, "2 dropped", HEALTH_REWORDING_MS_MIN - 1).is_news_after(&sent));
        assert!(report(Kind::Queue, "2 dropped", HEALTH_REWORDING_MS_MIN).is_news_after(&sent));
        assert!(report(Kind::Disk, "1 dropped", 1).is_news_after(&sent));
        assert!(Report { receiver: 2, ..sent.clone() }.is_news_after(&sent));
        assert!(Report { backup: Some(1), ..sent.clone() }.is_news_after(&sent));
    }
}
