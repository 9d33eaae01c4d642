//! Finds problems in replication, that is, in sources and mirrors (*copies*). The sources that collect the messages of
//! sites at the home matter most: while one has stopped, acknowledged messages pile up at its site.

use glocal_core::name::SiteName;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::builder::counted;
use glocal_protocol::problems::{Level, Problem};
use glocal_stream::keeper::{CopyReport, CopyState, Gap};

use super::facts::{ControllerRelation, Facts, TenantStore};

/// Time without contact after which replication counts as stalled, in milliseconds. An idle origin responds far more
/// often.
const STALLED_MS: u64 = 60_000;

pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    let store = &facts.store;
    let mut found = Vec::from_iter(store.owners.values().filter_map(|owner| lost_home(facts, owner)));
    for (index, (key, copy)) in store.survey.copies.iter().enumerate() {
        let Some(owner) = store.owners.get(key) else { continue };
        found.extend(stopped_or_stalled(facts, owner, copy));
        found.extend(missed(owner, copy, store.missed_ms.get(index).copied().flatten()));
        found.extend(maybe_missed(owner, copy));
    }
    found
}

/// Returns the problem of a site that cannot reach its home.
fn lost_home(facts: &Facts, owner: &TenantStore) -> Option<Problem> {
    if facts.is_starting() {
        return None;
    }
    // The key `None` stands for the home.
    let brokers = owner.lost_stores.get(&None)?.join(", ");
    let title = format!("{} cannot reach its home at {brokers}", owner.store());
    let cause = "It stores messages until its quota is full, and catches up when a bridge is back.";
    let level = if owner.away_stores.contains(&None) { Level::Note } else { Level::Critical };
    Some(Problem::new(level, Reason::HomeCutOff, title, cause, facts.glocal_command("edges")).tenant(&owner.tenant))
}

/// Returns the problem of a source or mirror that has stopped, or has had no contact for longer than a restart of its
/// origin takes.
fn stopped_or_stalled(facts: &Facts, owner: &TenantStore, copy: &CopyReport) -> Option<Problem> {
    let is_stalled = copy.silent_ms.is_some_and(|silent_ms| silent_ms >= STALLED_MS);
    let lost = owner.lost_stores.get(&copy.site);
    // The loss of the origin's broker has an entry of its own, which covers this problem.
    if lost.is_some_and(|brokers| brokers.iter().any(|broker| facts.reports_loss_of(broker))) {
        return None;
    }
    let is_silent = copy.state.is_healthy() || copy.state == CopyState::Unreachable;
    // An outage within its grace period raises no alarm.
    if is_silent && owner.away_stores.contains(&copy.site) {
        return None;
    }
    let is_overdue = copy.silent_ms.unwrap_or(facts.uptime_ms) >= STALLED_MS.max(facts.grace.fabric_ms);
    let stalled =
        ("is stalled", "It catches up by itself when the origin responds again. Check the edges on the path.");
    let (is_failure, (what, advice)) = match copy.state {
        CopyState::Quiet => return None,
        CopyState::Current | CopyState::Copying | CopyState::Connecting if !is_stalled => return None,
        CopyState::Current | CopyState::Copying | CopyState::Connecting => (false, stalled),
        // A lost broker is reported separately. If none is lost, no edge on the path carries the tenant.
        CopyState::Unreachable => (lost.is_none() && is_overdue, stalled),
        CopyState::Missing => (
            is_refused_by_site(facts, owner, copy),
            ("finds no origin", "Create the origin, or remove the source or mirror."),
        ),
        // A full quota or disk is reported separately, and the stream's own limit is meant to hold messages back.
        CopyState::Full => {
            (false, ("has no room", "Purge the stream, or raise its limit or the quota. Replication then continues."))
        }
        CopyState::Refused => {
            (true, ("is refused", "The messages wait at the origin, and are replicated when the cause is removed."))
        }
        CopyState::Loop => (true, ("copies itself", "Remove one source or mirror from the loop.")),
        CopyState::Failed => (true, ("has failed", "Run 'glocal stream check' at both ends.")),
    };
    let cause = match &copy.error {
        Some(error) => format!("Cause: {error}. {advice}"),
        None => advice.to_owned(),
    };
    let level = Level::critical_if(is_failure && is_collector(copy));
    let mut problem = new_problem(owner, copy, level, Reason::CopyStopped, what, &cause);
    if let Some(error) = &copy.error {
        problem.text = stopped(&origin(copy), &copy.stream, &owner.tenant, copy.state.code(), error);
    }
    if facts.controller_relation == ControllerRelation::Controller {
        problem.brokers = lost.cloned().unwrap_or_default();
    }
    let silent_ms = if is_silent { copy.silent_ms } else { None };
    Some(problem.since(silent_ms.map(|ms| ms / 1000)))
}

/// Returns true if the origin's site has refused to create the stream. Any other site that lacks the stream is about to
/// create it.
fn is_refused_by_site(facts: &Facts, owner: &TenantStore, copy: &CopyReport) -> bool {
    facts.store.owned(&facts.store.survey.gaps).any(|(gap_owner, gap)| match gap {
        Gap::NotTaken { stream, site, .. } => {
            gap_owner.tenant == owner.tenant && *stream == copy.stream && Some(site) == copy.site.as_ref()
        }
        Gap::Expected(_) | Gap::Orphaned(_) => false,
    })
}

/// Returns the status line about a source or mirror that has stopped.
fn stopped(origin: &str, stream: &str, tenant: &str, state: &str, cause: &str) -> String {
    format!("not copied: {origin} into {stream} of {tenant} ({state}): {cause}")
}

/// Returns the problem of missed messages. Their count is stored, so only its growth needs attention.
fn missed(owner: &TenantStore, copy: &CopyReport, idle_ms: Option<u64>) -> Option<Problem> {
    if copy.missed == 0 {
        return None;
    }
    let level = match idle_ms {
        Some(idle_ms) if is_collector(copy) => Level::of_failure(idle_ms),
        Some(_) => Level::Warning,
        None => Level::Note,
    };
    let cause = "They were deleted before they were replicated. Raise the origin's limits to cover the longest outage.";
    let problem = new_problem(owner, copy, level, Reason::CopyMissed, "has missed messages", cause);
    let title = format!("{} has missed {}", subject(owner, copy), counted(copy.missed, "message"));
    Some(Problem { last_s: idle_ms.map(|ms| ms / 1000), ..problem.title(title) })
}

fn maybe_missed(owner: &TenantStore, copy: &CopyReport) -> Option<Problem> {
    if copy.maybe_missed == 0 {
        return None;
    }
    let what = format!("may have missed {}", counted(copy.maybe_missed, "message"));
    let cause = "The origin deleted them, and cannot tell whether they matched the filters of this source or mirror.";
    Some(new_problem(owner, copy, Level::Note, Reason::CopyMissed, &what, cause))
}

/// Returns true for a source that replicates the messages of a site to the home. Only these can be critical, because
/// any client can create other sources and mirrors, and make them fail.
const fn is_collector(copy: &CopyReport) -> bool {
    copy.is_at_sites && !copy.is_mirror
}

fn new_problem(
    owner: &TenantStore,
    copy: &CopyReport,
    level: Level,
    reason: Reason,
    what: &str,
    cause: &str,
) -> Problem {
    let title = format!("{} {what}", subject(owner, copy));
    let step = owner.command("stream info", Some(&copy.stream));
    Problem::new(level, reason, title, cause, step).tenant(&owner.tenant).stream(&copy.stream)
}

fn subject(owner: &TenantStore, copy: &CopyReport) -> String {
    let kind = if copy.is_mirror { "Mirror" } else { "Source" };
    format!("{kind} {} of stream {} of {}", origin(copy), copy.stream, owner.tenant)
}

/// Returns the origin of a source or mirror as commands name it, such as `readings@plant`.
pub(in crate::ops) fn origin(copy: &CopyReport) -> String {
    format!("{}@{}", copy.origin, SiteName::store_name(copy.site.as_ref()))
}
