//! Converts *remarks*, whose texts other components of the broker supply, into problems with a severity, a title and a
//! command.

use glocal_core::text::shell_word;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::{Level, Problem};

use super::facts::{Facts, Remark};

pub(super) fn find(facts: &Facts) -> impl Iterator<Item = Problem> {
    facts.remarks.iter().map(|remark| describe(facts, remark))
}

fn describe(facts: &Facts, remark: &Remark) -> Problem {
    let Remark { reason, tenant, clients, text, is_over } = remark;
    let (level, title) = level_and_title(*reason);
    let level = if *is_over { Level::Warning } else { level };
    let line = match reason {
        Reason::FileRefused => format!("refused, and tried again: {text}"),
        Reason::StreamsRefused => format!("not available: {text}"),
        Reason::StreamExpected => format!(
            "the home still expects the stream {text}, but this site lacks it, so its messages may be stored nowhere; create it here \
             with --site, or at the home with --at-sites --update"
        ),
        _ => text.clone(),
    };
    let words = match (reason, tenant) {
        (Reason::FileRefused, _) => "reload".to_owned(),
        (Reason::SessionCapacity, Some(tenant)) => format!("sessions --sort backlog --tenant {}", shell_word(tenant)),
        _ => "status".to_owned(),
    };
    let problem = Problem::new(level, *reason, title, &line, facts.glocal_command(&words));
    Problem { tenant: tenant.clone(), ..problem.text(line).clients(clients) }
}

/// Returns the severity and the title of a remark with this reason.
const fn level_and_title(reason: Reason) -> (Level, &'static str) {
    use Level::{Critical, Warning};
    match reason {
        Reason::Duplicate => (Critical, "Two brokers have one name"),
        Reason::StreamsMissing => (Critical, "Stored messages are missing"),
        Reason::StreamsRefused => (Critical, "A tenant cannot use its streams"),
        Reason::StreamExpected => (Critical, "This site lacks a stream that its home collects"),
        Reason::QueueDrops => (Critical, "The queue for another store drops acknowledged messages"),
        Reason::ProxyFailing => (Critical, "Devices cannot connect through a proxy"),
        Reason::ProxyStopped => (Warning, "A proxy does not run"),
        Reason::ProxyFlawed => (Warning, "A proxy has a problem"),
        Reason::FileRefused => (Warning, "A file is not in force"),
        Reason::BackupUnknown => (Warning, "The age of the last backup is not known"),
        Reason::Enrolment => (Warning, "Enrolment or renewal has a problem"),
        Reason::Rekey => (Warning, "A rekey is under way"),
        Reason::RootKey => (Warning, "The root's key is on this machine"),
        Reason::PortClosed => (Warning, "A port of the plan is closed"),
        Reason::PortUnplanned => (Critical, "The plan lacks this broker's MQTT port"),
        Reason::RestartAwaited => (Warning, "A change needs a restart"),
        Reason::System => (Warning, "The system slows this broker"),
        Reason::StreamsLeft => (Warning, "The store has streams that it no longer serves"),
        Reason::SiteGap => (Warning, "A home and a site disagree about a stream"),
        Reason::CopyStopped => (Warning, "Replication has stopped"),
        Reason::SessionCapacity => (Warning, "The store of MQTT sessions is short of space"),
        Reason::FarTopics => (Warning, "Devices publish for a stream that this site lacks"),
        Reason::DeviceFailing => (Warning, "A device cannot stay connected"),
        _ => (Warning, "This broker has a problem"),
    }
}
