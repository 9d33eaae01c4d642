//! Prints the part of `glocal status` about backups. At the *controller*, which manages the fabric, it also prints the
//! health of the other brokers.

use glocal_fabric::words::join_first_few;
use glocal_protocol::brokers::{BrokerState, BrokerStatus};
use glocal_protocol::last_backup::LastBackup;

use super::outlook::span;

pub(super) const HEADER: &[&str] = &["BROKER", "STATE", "RELEASE", "LAST CALL", "LAST BACKUP", "PROBLEMS"];

pub(super) fn backup_line(backup: &LastBackup) -> String {
    let none = if backup.problem.is_some() { "not known" } else { "none" };
    format!("last backup: {}", backup.age_s.map_or_else(|| none.to_owned(), ago))
}

/// Returns a line for each problem that a broker reports. The main list of problems quotes only one broker for each
/// group of similar problems.
pub(super) fn lines(status: &BrokerStatus) -> impl Iterator<Item = String> {
    let verb = if status.state == BrokerState::Silent { "has last reported" } else { "reports" };
    status.problems.iter().map(move |problem| format!("{} {verb}: {}", status.broker, problem.text))
}

/// Returns a line about the unreachable brokers that are within their grace periods, sorted by the remaining time.
pub(super) fn away_line(brokers: &[BrokerStatus]) -> Option<String> {
    let mut away = Vec::from_iter(brokers.iter().filter_map(|status| Some((status.grace_left_s?, &status.broker))));
    if away.is_empty() {
        return None;
    }
    away.sort_unstable();
    let names = join_first_few(away.iter().map(|(left_s, broker)| format!("{broker} ({} left)", span(*left_s))));
    Some(format!("away within the grace period: {names}"))
}

/// Returns the cells under [`HEADER`]. A broker without a known release has not reported yet.
pub(super) fn row(status: &BrokerStatus) -> Vec<String> {
    let if_reported = |text: String| if status.release.is_some() { text } else { "-".to_owned() };
    vec![
        status.broker.clone(),
        status.state_text().to_owned(),
        if_reported(status.release_text().unwrap_or_default()),
        status.last_call_s.map_or_else(|| "-".to_owned(), ago),
        if_reported(status.backup_age_s.map_or_else(|| "none".to_owned(), ago)),
        if_reported(status.problem_count().to_string()),
    ]
}

fn ago(seconds: u64) -> String {
    format!("{} ago", span(seconds))
}
