//! Prints the part of `glocal status` about backups. At the *controller*, which manages the fabric, it also prints the health of
//! the other brokers.

use glocal_node::controller::brokers::{BrokerState, BrokerStatus};
use glocal_node::os::last_backup::LastBackup;

use super::outlook::span;

/// Maximum number of lines with the problems of one broker.
const PROBLEMS_SHOWN: usize = 5;

pub(super) const HEADER: &[&str] = &["BROKER", "STATE", "RELEASE", "LAST CALL", "LAST BACKUP", "PROBLEMS"];

pub(super) fn backup_line(backup: &LastBackup) -> String {
    let none = if backup.problem.is_some() { "not known" } else { "none" };
    format!("last backup: {}", backup.age_s.map_or_else(|| none.to_owned(), ago))
}

/// Returns the lines about a broker that is silent, or has problems.
pub(super) fn lines(of: &BrokerStatus) -> Vec<String> {
    let broker = &of.broker;
    let mut lines = Vec::new();
    if of.state == BrokerState::Silent {
        let since = of.last_call_s.map_or_else(|| "since its start".to_owned(), |s| format!("for {}", span(s)));
        lines.push(format!("{broker} is silent: it has not called this controller {since}; run 'glocal status' there"));
    }
    let verb = if of.state == BrokerState::Silent { "has last reported" } else { "reports" };
    let shown = of.problems.iter().take(PROBLEMS_SHOWN);
    let more = of.problem_count() - shown.len() as u64;
    lines.extend(shown.map(|problem| format!("{broker} {verb}: {}", problem.text)));
    if more > 0 {
        lines.push(format!("{broker} {verb} {more} more; run 'glocal status' there"));
    }
    lines
}

pub(super) fn row(of: &BrokerStatus) -> Vec<String> {
    let if_reported = |text: String| if of.release.is_some() { text } else { "-".to_owned() };
    vec![
        of.broker.clone(),
        of.state.code().to_owned(),
        if_reported(of.release_text().unwrap_or_default()),
        of.last_call_s.map_or_else(|| "-".to_owned(), ago),
        if_reported(of.backup_age_s.map_or_else(|| "none".to_owned(), ago)),
        if_reported(of.problem_count().to_string()),
    ]
}

fn ago(seconds: u64) -> String {
    format!("{} ago", span(seconds))
}
