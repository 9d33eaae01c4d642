//! Finds the problems of the other brokers at the *controller*, to which they report. Equal problems of many brokers
//! are one entry.
//!
//! Text that a broker has reported appears only in a cause and under that broker's name, never in a command.

use std::collections::BTreeMap;

use glocal_core::outcome::ClientNames;
use glocal_protocol::brokers::{BrokerState, BrokerStatus};
use glocal_protocol::health::{self, Reason};
use glocal_protocol::problems::builder::{Step, counted};
use glocal_protocol::problems::{Level, Problem, Summary};
use glocal_wire::control::OLDEST_PEER_RELEASE;

use super::facts::{ControllerRelation, Facts};
use super::mesh::explain;

/// Grouping key. Reported problems with equal keys share one entry.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey<'r> {
    is_critical: bool,
    is_from_silent_broker: bool,
    reason: Reason,
    tenant: Option<&'r str>,
    /// The text, if the reason is not known.
    text: Option<&'r str>,
    /// Number of earlier problems of the same broker with an otherwise equal key.
    position: usize,
}

pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    let select = |is_wanted: &dyn Fn(&BrokerStatus) -> bool| {
        Vec::from_iter(facts.brokers.iter().filter(|status| is_wanted(status)))
    };
    let mut found = Vec::new();
    found.extend(silent(&select(&|status| status.state == BrokerState::Silent && !status.is_away())));
    found.extend(cut_off(facts, &select(&|status| status.state == BrokerState::CutOff && !status.is_away())));
    found.extend(awaited(facts, &select(&|status| status.state == BrokerState::Awaited)));
    found.extend(away(facts, &select(&|status| status.state != BrokerState::Awaited && status.is_away())));
    found.extend(too_old(&select(&|status| status.problems.iter().any(|found| found.reason == Reason::BrokerTooOld))));
    found.extend(reported(&facts.brokers));
    found.extend(truncated_reports(&select(&|status| status.omitted > 0)));
    found
}

fn silent(brokers: &[&BrokerStatus]) -> Option<Problem> {
    let first = brokers.first()?;
    let cause = "It has stopped contacting this controller, so its state is unknown, and it may miss changes. Check \
                 that it runs and can reach the controller's port.";
    let problem = entry(brokers, Level::Critical, Reason::BrokerSilent, ["is silent", "are silent"], cause);
    let since_s = brokers.iter().map(|status| status.last_call_s).min().flatten();
    let since = match since_s {
        Some(seconds) => format!("for {}", format_duration(seconds)),
        None => "since its start".to_owned(),
    };
    let text = match brokers {
        [_] => format!("{} is silent: it has not called this controller {since}", first.broker),
        _ => format!("{}; they have not called this controller {since}", problem.title),
    };
    Some(problem.text(text + "; run 'glocal status' there").since(since_s))
}

/// Formats a duration in minutes, from two hours on in hours, and from two days on in days.
fn format_duration(seconds: u64) -> String {
    const MINUTE_S: u64 = 60;
    const HOUR_S: u64 = 60 * MINUTE_S;
    const DAY_S: u64 = 24 * HOUR_S;

    if seconds < 2 * HOUR_S {
        counted(seconds / MINUTE_S, "minute")
    } else if seconds < 2 * DAY_S {
        counted(seconds / HOUR_S, "hour")
    } else {
        counted(seconds / DAY_S, "day")
    }
}

fn cut_off(facts: &Facts, brokers: &[&BrokerStatus]) -> Option<Problem> {
    let first = &brokers.first()?.broker;
    // The state of an edge explains the outage only for a single broker.
    let edge = if brokers.len() == 1 { facts.mesh.own_edges.iter().find(|edge| edge.peer == *first) } else { None };
    let detail = edge.and_then(|edge| edge.outage.as_ref()).map(|outage| explain(facts, outage));
    let detail = detail.as_deref().unwrap_or("'glocal edges' shows the cause.");
    let cause = format!("No path of working edges leads there, so messages wait or are refused. {detail}");
    let problem = entry(brokers, Level::Critical, Reason::BrokerCutOff, ["is cut off", "are cut off"], &cause);
    Some(Problem { command: facts.glocal_command("edges").command, place: None, ..problem })
}

fn away(facts: &Facts, brokers: &[&BrokerStatus]) -> Option<Problem> {
    if brokers.is_empty() {
        return None;
    }
    let cause = "The state there is not known. This becomes critical when the grace period ends.";
    let problem = entry(brokers, Level::Note, Reason::BrokerAway, ["is away", "are away"], cause);
    Some(Problem { command: facts.glocal_command("status").command, place: None, ..problem })
}

fn awaited(facts: &Facts, brokers: &[&BrokerStatus]) -> Option<Problem> {
    if brokers.is_empty() {
        return None;
    }
    let cause = "The state there is not known yet. This clears within seconds after a start.";
    let problem =
        entry(brokers, Level::Warning, Reason::BrokerAwaited, ["has not reported yet", "have not reported yet"], cause);
    Some(Problem { command: facts.glocal_command("status").command, place: None, ..problem })
}

fn too_old(brokers: &[&BrokerStatus]) -> Option<Problem> {
    if brokers.is_empty() {
        return None;
    }
    let cause = format!(
        "It needs release {OLDEST_PEER_RELEASE} first, because later releases refuse a bridge to it. It still gets its \
         bundles."
    );
    Some(entry(brokers, Level::Warning, Reason::BrokerTooOld, ["is too old", "are too old"], &cause))
}

/// Returns the problem of brokers whose reports were truncated.
fn truncated_reports(brokers: &[&BrokerStatus]) -> Option<Problem> {
    if brokers.is_empty() {
        return None;
    }
    let omitted: u64 = brokers.iter().map(|status| u64::from(status.omitted)).sum();
    let [one, many] = ["reports", "report"].map(|verb| format!("{verb} {omitted} more"));
    let cause = "A report contains only the most severe problems. Run 'glocal status' there.";
    Some(entry(brokers, Level::Warning, Reason::ReportCut, [&one, &many], cause))
}

/// Returns the problems in the brokers' reports, with equal problems merged into one entry.
fn reported(brokers: &[BrokerStatus]) -> impl Iterator<Item = Problem> {
    let mut entries = BTreeMap::<GroupKey<'_>, (&health::Problem, Vec<&BrokerStatus>)>::new();
    for status in brokers {
        for problem in status.problems.iter().filter(|problem| problem.reason != Reason::BrokerTooOld) {
            let mut key = GroupKey {
                is_critical: problem.critical,
                is_from_silent_broker: status.state == BrokerState::Silent,
                reason: problem.reason,
                tenant: problem.tenant.as_deref(),
                text: if problem.reason == Reason::Unknown { Some(problem.text.as_str()) } else { None },
                position: 0,
            };
            // An entry lists each broker once, so a broker's second problem of this kind needs another entry.
            while let Some((_, listed)) = entries.get(&key)
                && listed.last().is_some_and(|last| last.broker == status.broker)
            {
                key.position += 1;
            }
            let (_, listed) = entries.entry(key).or_insert((problem, Vec::new()));
            listed.push(status);
        }
    }
    entries.into_iter().filter_map(|(key, (problem, brokers))| merged(&brokers, problem, key.is_from_silent_broker))
}

/// Returns the entry of brokers that report equal problems. `problem` is the first broker's.
fn merged(brokers: &[&BrokerStatus], problem: &health::Problem, are_silent: bool) -> Option<Problem> {
    let verbs = if are_silent { ["has last reported", "have last reported"] } else { ["reports", "report"] };
    let [verb, plural] = verbs;
    let quote = format!("{} {verb}: {}", brokers.first()?.broker, problem.text);
    let predicates = [format!("{verb} a problem"), format!("{plural} this problem")];
    let cause = if brokers.len() == 1 { &problem.text } else { &quote };
    let entry =
        entry(brokers, Level::critical_if(problem.critical), problem.reason, [&predicates[0], &predicates[1]], cause);
    let text = if brokers.len() == 1 { quote } else { entry.text.clone() };
    Some(Problem { kind: problem.kind, tenant: problem.tenant.clone(), ..entry.text(text) })
}

/// Returns a problem about some brokers. Its title uses the predicate `one` for a single broker, and otherwise `many`.
fn entry(brokers: &[&BrokerStatus], level: Level, reason: Reason, [one, many]: [&str; 2], cause: &str) -> Problem {
    let names: ClientNames = brokers.iter().map(|status| status.broker.clone()).collect();
    let (title, place) = match names.names.as_slice() {
        [broker] => (format!("Broker {broker} {one}"), format!("at {broker}")),
        all => (format!("{} brokers {many}: {names}", all.len()), "at each of them".to_owned()),
    };
    let step = Step { advice: None, ..Step::at("glocal status", place) };
    Problem { brokers: names.names, ..Problem::new(level, reason, title, cause, step) }
}

/// Counts the fabric's brokers by state, including this one. Returns `None` unless this broker is the controller and
/// the facts cover all tenants.
pub(super) fn summarise(facts: &Facts, problems: &[Problem]) -> Option<Summary> {
    if facts.controller_relation != ControllerRelation::Controller || facts.is_for_one_tenant {
        return None;
    }
    let mut summary = Summary { brokers: 1 + facts.brokers.len(), ..Summary::default() };
    let own = problems.iter().filter(|problem| problem.brokers.is_empty());
    *count_of(&mut summary, own.map(|problem| problem.level).min()) += 1;
    for status in &facts.brokers {
        let count = match status.state {
            _ if status.is_away() && status.problems.iter().any(|problem| problem.critical) => &mut summary.critical,
            _ if status.is_away() => &mut summary.away,
            BrokerState::Ok | BrokerState::Problems => {
                count_of(&mut summary, status.problems.iter().map(|problem| Level::critical_if(problem.critical)).min())
            }
            BrokerState::Silent => &mut summary.silent,
            BrokerState::CutOff => &mut summary.cut_off,
            BrokerState::Awaited => &mut summary.awaited,
            BrokerState::NeverCalled | BrokerState::NotJoined | BrokerState::Revoked | BrokerState::Unknown => {
                &mut summary.unwatched
            }
        };
        *count += 1;
    }
    Some(summary)
}

const fn count_of(summary: &mut Summary, worst: Option<Level>) -> &mut usize {
    match worst {
        Some(Level::Critical) => &mut summary.critical,
        Some(Level::Warning) => &mut summary.warning,
        Some(Level::Note) | None => &mut summary.ok,
    }
}
