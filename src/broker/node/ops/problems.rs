//! Builds the single list of a broker's problems. `glocal status`, the dashboard, the report to the *controller* (the
//! broker that manages the fabric) and the gauge `glocal_problems` only render this list.
//!
//! [`look`] gathers the broker's state as [`Facts`], and [`find`] turns these into problems without I/O. The effect
//! decides the level. A problem is critical if work that the rules allow is failing now. It is a warning if such a
//! failure is only imminent, or if a client has hit its own limit. [`glocal_core::outcome`] classifies each refusal and
//! drop.

mod brokers;
pub(crate) mod copies;
pub(crate) mod facts;
mod forwards;
mod lines;
pub(crate) mod look;
mod machine;
mod mesh;
mod order;
mod publishers;
mod quarantine;
mod refusals;
mod remarks;
mod routing;
mod storage;
#[cfg(test)]
mod tests;
mod traffic;
mod trust;

use std::collections::BTreeSet;

use glocal_protocol::health::{self, Health};
use glocal_protocol::problems::{Level, Problem, Summary};

use self::facts::Facts;
use self::look::{StoreWait, look};
use crate::context::Context;

/// Result of [`find`].
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The problems, the most severe first. Tenants are interleaved, so the list can be truncated fairly at any point.
    pub(crate) problems: Vec<Problem>,
    /// Events that need no action, such as the refusal of an unknown client. Only the dashboard shows them.
    pub(crate) notes: Vec<Problem>,
    /// At a controller, the numbers of brokers by their states.
    pub(crate) summary: Option<Summary>,
}

/// A broker's health report for its controller, with the values that show whether it has changed.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The part that is sent.
    pub health: Health,
    /// Time of the last backup. It is compared instead of the backup's age, which changes every second.
    pub backup: Option<i64>,
    /// The clients and streams that the problems concern, each prefixed with its tenant.
    pub names: BTreeSet<String>,
}

/// Returns the problems in a broker's state.
pub(crate) fn find(facts: &Facts) -> Findings {
    let mut found = Vec::new();
    found.extend(brokers::find(facts));
    found.extend(mesh::find(facts));
    found.extend(routing::find(facts));
    found.extend(trust::find(facts));
    found.extend(machine::find(facts));
    found.extend(storage::find(facts));
    found.extend(forwards::find(facts));
    found.extend(remarks::find(facts));
    found.extend(storage::advice(facts));
    found.extend(refusals::find(facts));
    found.extend(copies::find(facts));
    found.extend(quarantine::find(facts));
    found.extend(lines::find(facts));
    found.extend(traffic::find(facts));
    found.extend(publishers::find(facts));
    let (notes, problems): (_, Vec<_>) =
        order::fair(found).into_iter().partition(|problem| problem.level == Level::Note);
    Findings { summary: brokers::summarise(facts, &problems), problems, notes }
}

/// Returns this broker's report for its controller, or `None` while the broker is stopping.
pub async fn report(context: &Context) -> Option<Report> {
    let inspection = look(context, None, StoreWait::Long).await?;
    let release = [env!("CARGO_PKG_VERSION_MAJOR"), env!("CARGO_PKG_VERSION_MINOR"), env!("CARGO_PKG_VERSION_PATCH")];
    let release = release.map(|number| number.parse().unwrap_or(0));
    let backup = inspection.facts.backup.unwrap_or_default();
    let found = inspection.findings.problems;
    let problems = found.iter().map(reported).collect();
    let health = Health { release, backup_age_s: backup.age_s, problems, omitted: 0 }.bounded();
    let names = found.iter().take(health.problems.len()).flat_map(names).collect();
    Some(Report { health, backup: backup.at, names })
}

fn reported(problem: &Problem) -> health::Problem {
    health::Problem {
        kind: problem.kind,
        critical: problem.level == Level::Critical,
        text: problem.text.clone(),
        reason: problem.reason,
        tenant: problem.tenant.clone(),
    }
}

fn names(problem: &Problem) -> impl Iterator<Item = String> {
    let tenant = problem.tenant.as_deref().unwrap_or_default();
    problem.clients.iter().chain(&problem.stream).map(move |name| format!("{tenant} {name}"))
}
