//! Finds the problems of the other brokers at the *controller*, to which they report. Equal problems of many brokers
//! are one entry.
//!
//! A broker's own words appear only in a cause and under its own name, never in a command.

use std::collections::BTreeMap;

use glocal_core::outcome::ClientNames;
use glocal_protocol::brokers::{BrokerState, BrokerStatus};
use glocal_protocol::health::{self, Reason};
use glocal_protocol::problems::builder::{Step, counted};
use glocal_protocol::problems::{Level, Problem, Summary};

use super::facts::{ControllerRelation, Facts};
use super::mesh::explain;

/// Reported problems that share one entry.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Likeness<'r> {
    is_critical: bool,
    is_of_silent: bool,
    reason: Reason,
    tenant: Option<&'r str>,
    /// The text, if the reason is not known.
    text: Option<&'r str>,
    /// Number of earlier problems of the same broker that are alike.
    position: usize,
}

pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    let all =
        |is_wanted: &dyn Fn(&BrokerStatus) -> bool| Vec::from_iter(facts.brokers.iter().filter(|of| is_wanted(of)));
    let mut found = Vec::new();
    found.extend(silent(&all(&|of| of.state == BrokerState::Silent && !of.is_away())));
    found.extend(cut_off(facts, &all(&|of| of.state == BrokerState::CutOff && !of.is_away())));
    found.extend(awaited(facts, &all(&|of| of.state == BrokerState::Awaited)));
    found.extend(away(facts, &all(&|of| of.state != BrokerState::Awaited && of.is_away())));
    found.extend(reported(&facts.brokers));
    found.extend(cut_reports(&all(&|of| of.omitted > 0)));
    found
}

fn silent(brokers: &[&BrokerStatus]) -> Option<Problem> {
    let first = brokers.first()?;
    let cause = "It has stopped contacting this controller, so its state is unknown, and it may miss changes. Check \
                 that it runs and can reach the controller's port.";
    let problem = entry(brokers, Level::Critical, Reason::BrokerSilent, ["is silent", "are silent"], cause);
    let since_s = brokers.iter().map(|of| of.last_call_s).min().flatten();
    let since = since_s.map_or_else(|| "since its start".to_owned(), |s| format!("for {}", span(s)));
    let text = match brokers {
        [_] => format!("{} is silent: it has not called this controller {since}", first.broker),
        _ => format!("{}; they have not called this controller {since}", problem.title),
    };
    Some(problem.text(text + "; run 'glocal status' there").since(since_s))
}

/// Returns a duration of some minutes or more in words.
fn span(seconds: u64) -> String {
    match seconds {
        ..7_200 => counted(seconds / 60, "minute"),
        7_200..172_800 => counted(seconds / 3_600, "hour"),
        _ => counted(seconds / 86_400, "day"),
    }
}

fn cut_off(facts: &Facts, brokers: &[&BrokerStatus]) -> Option<Problem> {
    let first = &brokers.first()?.broker;
    let edge = facts.mesh.own_edges.iter().find(|edge| edge.peer == *first).filter(|_| brokers.len() == 1);
    let detail = edge.and_then(|edge| edge.outage.as_ref()).map(|outage| explain(facts, outage));
    let detail = detail.as_deref().unwrap_or("'glocal edges' shows the cause.");
    let cause = format!("No path of working edges leads there, so messages wait or are refused. {detail}");
    let problem = entry(brokers, Level::Critical, Reason::BrokerCutOff, ["is cut off", "are cut off"], &cause);
    Some(Problem { command: facts.ask("edges").command, place: None, ..problem })
}

fn away(facts: &Facts, brokers: &[&BrokerStatus]) -> Option<Problem> {
    brokers.first()?;
    let cause = "The state there is not known. This becomes critical when the grace period ends.";
    let problem = entry(brokers, Level::Note, Reason::BrokerAway, ["is away", "are away"], cause);
    Some(Problem { command: facts.ask("status").command, place: None, ..problem })
}

fn awaited(facts: &Facts, brokers: &[&BrokerStatus]) -> Option<Problem> {
    brokers.first()?;
    let cause = "The state there is not known yet. This clears within seconds after a start.";
    let problem =
        entry(brokers, Level::Warning, Reason::BrokerAwaited, ["has not reported yet", "have not reported yet"], cause);
    Some(Problem { command: facts.ask("status").command, place: None, ..problem })
}

fn cut_reports(brokers: &[&BrokerStatus]) -> Option<Problem> {
    brokers.first()?;
    let omitted: u64 = brokers.iter().map(|of| u64::from(of.omitted)).sum();
    let [one, many] = ["reports", "report"].map(|verb| format!("{verb} {omitted} more"));
    let cause = "A report contains only the most severe problems. Run 'glocal status' there.";
    Some(entry(brokers, Level::Warning, Reason::ReportCut, [&one, &many], cause))
}

fn reported(brokers: &[BrokerStatus]) -> impl Iterator<Item = Problem> {
    let mut entries = BTreeMap::<Likeness<'_>, (&health::Problem, Vec<&BrokerStatus>)>::new();
    for of in brokers {
        for problem in &of.problems {
            let mut likeness = Likeness {
                is_critical: problem.critical,
                is_of_silent: of.state == BrokerState::Silent,
                reason: problem.reason,
                tenant: problem.tenant.as_deref(),
                text: (problem.reason == Reason::Unknown).then_some(&problem.text),
                position: 0,
            };
            let has_broker =
                |known: &(_, Vec<&BrokerStatus>)| known.1.last().is_some_and(|last| last.broker == of.broker);
            while entries.get(&likeness).is_some_and(has_broker) {
                likeness.position += 1;
            }
            entries.entry(likeness).or_insert((problem, Vec::new())).1.push(of);
        }
    }
    entries.into_iter().filter_map(|(likeness, (problem, brokers))| merged(&brokers, problem, likeness.is_of_silent))
}

/// Returns the entry of brokers that report alike problems. `problem` is that of the first one.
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

/// Returns a problem about some brokers. Its title has the predicate for one of them, or that for several.
fn entry(brokers: &[&BrokerStatus], level: Level, reason: Reason, [one, many]: [&str; 2], cause: &str) -> Problem {
    let names: ClientNames = brokers.iter().map(|of| of.broker.clone()).collect();
    let (title, place) = match names.names.as_slice() {
        [broker] => (format!("Broker {broker} {one}"), format!("at {broker}")),
        all => (format!("{} brokers {many}: {names}", all.len()), "at each of them".to_owned()),
    };
    let step = Step { advice: None, ..Step::at("glocal status", place) };
    Problem { brokers: names.names, ..Problem::new(level, reason, title, cause, step) }
}

/// Returns the summary of a controller with these problems.
pub(super) fn summarise(facts: &Facts, problems: &[Problem]) -> Option<Summary> {
    if facts.standing != ControllerRelation::Controller || facts.is_for_one_tenant {
        return None;
    }
    let mut summary = Summary { brokers: 1 + facts.brokers.len(), ..Summary::default() };
    let own = problems.iter().filter(|problem| problem.brokers.is_empty());
    *count_of(&mut summary, own.map(|problem| problem.level).min()) += 1;
    for of in &facts.brokers {
        let count = match of.state {
            _ if of.is_away() && of.problems.iter().any(|problem| problem.critical) => &mut summary.critical,
            _ if of.is_away() => &mut summary.away,
            BrokerState::Ok | BrokerState::Problems => {
                count_of(&mut summary, of.problems.iter().map(|problem| Level::critical_if(problem.critical)).min())
            }
            BrokerState::Silent => &mut summary.silent,
            BrokerState::CutOff => &mut summary.cut_off,
            BrokerState::Awaited => &mut summary.awaited,
            BrokerState::NoReport
            | BrokerState::NeverCalled
            | BrokerState::NotJoined
            | BrokerState::Revoked
            | BrokerState::Unknown => &mut summary.unwatched,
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
