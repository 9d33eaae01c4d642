//! Reports the streams that have set replicated messages aside. Nothing is lost or held up, so this is only a warning.

use glocal_core::text::shell_word;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::builder::counted;
use glocal_protocol::problems::{Level, Problem};
use glocal_stream::keeper::QuarantineReport;

use super::facts::{Facts, TenantStore};

/// Number of sites that a problem names.
const SITES_NAMED_MAX: usize = 3;

pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    facts.store.owned(&facts.store.survey.quarantines).map(|(owner, report)| of_stream(owner, report)).collect()
}

fn of_stream(owner: &TenantStore, report: &QuarantineReport) -> Problem {
    let named = Vec::from_iter(report.sites.keys().take(SITES_NAMED_MAX).map(String::as_str)).join(", ");
    let others = if report.sites.len() > SITES_NAMED_MAX { " and other sites" } else { "" };
    let state = |messages: &str| {
        format!("Stream {} of {} has {messages} from {named}{others} in quarantine", report.stream, owner.tenant)
    };
    let stream = shell_word(&report.stream);
    let cause = format!(
        "The stream has refused them, and readers do not get them. Remove the cause and release them with \
         'glocal stream redrive {stream} --quarantine', or discard them with 'glocal stream purge {stream} --quarantine'."
    );
    let step = owner.command("stream dead --quarantine", Some(&report.stream));
    let problem = Problem::new(Level::Warning, Reason::Quarantined, state("messages"), cause, step);
    problem.title(state(&counted(report.messages(), "message"))).tenant(&owner.tenant).stream(&report.stream)
}
