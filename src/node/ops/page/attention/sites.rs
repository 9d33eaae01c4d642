//! Finds problems for the operators' web page: stalled sources and mirrors, and *sites* (a tenant's further stream stores) that run
//! out of space.

use glocal_stream::keeper::{CopyReport, CopyState};

use super::storage::{Owner, for_agent_of};
use super::{Attention, Inputs, Level, Problem, counted};
use crate::ops::outlook::SOON_S;
use crate::ops::page::streams::origin;

/// Time without contact from which a copy counts as stalled, in milliseconds. An idle origin answers far more often.
const STALLED_MS: u64 = 60_000;

pub(super) fn find(inputs: &Inputs<'_>, attention: &mut Attention) {
    let copies = &inputs.samples.survey.copies;
    // Each state has its own limit of listed problems, so that copies behind a network partition hide no refused copy.
    for state in CopyState::ALL {
        let held = copies.iter().filter(|(_, copy)| copy.state == state && is_held_up(copy));
        attention.add_first(held, |(tenant, copy)| held_up(&Owner::of(inputs, *tenant), copy));
    }
    let missed = copies.iter().filter(|(_, copy)| copy.missed > 0).map(|of| (of.1.missed, of));
    attention.add_largest(missed, |(tenant, copy)| {
        let owner = Owner::of(inputs, *tenant);
        let title = format!("{} has missed {}", subject(&owner, copy), counted(copy.missed, "message"));
        let cause =
            "They were gone before they were copied. Raise the origin's limits, so that its messages outlast a cut.";
        for_agent_of(&owner, Level::Warning, title, cause, "info", Some(&copy.stream))
    });
    let unsure = copies.iter().filter(|(_, copy)| copy.maybe_missed > 0).map(|of| (of.1.maybe_missed, of));
    attention.add_largest(unsure, |(tenant, copy)| {
        let owner = Owner::of(inputs, *tenant);
        let title = format!("{} may have missed {}", subject(&owner, copy), counted(copy.maybe_missed, "message"));
        let cause =
            "The origin deleted them while it had no count for this copy, so they may not have matched its filters.";
        for_agent_of(&owner, Level::Warning, title, cause, "info", Some(&copy.stream))
    });

    attention.add_first(inputs.context.streams.left.warnings(&inputs.context.trust(), None), |line| {
        Problem::new(Level::Warning, "The store has streams that it no longer serves", line, inputs.command("status"))
    });
    find_in_outlook(inputs, attention);
}

fn find_in_outlook(inputs: &Inputs<'_>, attention: &mut Attention) {
    let Some(outlook) = &inputs.samples.outlook else { return };
    let hours = |seconds: u64| counted(seconds.div_ceil(3600).max(1), "hour");
    let settled = outlook.sites.iter().filter(|site| site.settled);
    let ending = settled.filter_map(|site| Some((site, site.quota_lasts_s.filter(|lasts| *lasts < SOON_S)?)));
    attention.add_first(ending, |(site, lasts_s)| {
        let title = format!("Site {} of {} reaches its quota within {}", site.site, site.tenant, hours(lasts_s));
        let cause =
            "Its streams then refuse messages. Limit or purge a stream, or raise the site's stream_bytes in the plan.";
        Problem::new(Level::Warning, title, cause, inputs.command("status"))
    });
    if let Some(lasts_s) = outlook.disk_lasts_s.filter(|lasts| outlook.settled && *lasts < SOON_S) {
        let title = format!("The store fills its disk within {}", hours(lasts_s));
        let cause = "All streams then refuse messages. Free some space, or limit a stream.";
        attention.add(Problem::new(Level::Warning, title, cause, format!("df -h {}", inputs.directory)));
    }
}

/// Returns true if a copy has stopped, or has heard nothing for longer than a restart of its origin takes.
fn is_held_up(copy: &CopyReport) -> bool {
    match copy.silent_ms {
        _ if copy.state == CopyState::Quiet => false,
        Some(silent_ms) if copy.state.is_healthy() || copy.state == CopyState::Unreachable => silent_ms >= STALLED_MS,
        _ => !copy.state.is_healthy(),
    }
}

fn held_up(owner: &Owner<'_>, copy: &CopyReport) -> Problem {
    let (what, advice) = match copy.state {
        CopyState::Current | CopyState::Quiet | CopyState::Copying | CopyState::Connecting | CopyState::Unreachable => {
            ("is stalled", "It catches up by itself when the origin answers again. Look at the edges on the way.")
        }
        CopyState::Missing => ("finds no origin", "Create the origin, or remove the copy."),
        CopyState::Full => ("has no room", "Purge the stream, or raise its limit or the quota. The copy then goes on."),
        CopyState::Refused => {
            ("is refused", "Restore its creator's rights, or update the stream as a client that has them.")
        }
        CopyState::Loop => ("copies itself", "Remove one of the copies in the loop."),
        CopyState::Failed => ("has failed", "Run 'glocal stream check' at both ends."),
    };
    let title = format!("{} {what}", subject(owner, copy));
    let cause = copy.error.as_ref().map_or_else(|| advice.to_owned(), |error| format!("Cause: {error}. {advice}"));
    let problem = for_agent_of(owner, Level::Warning, title, cause, "info", Some(&copy.stream));
    let is_silent = copy.state.is_healthy() || copy.state == CopyState::Unreachable;
    Problem { since_s: copy.silent_ms.filter(|_| is_silent).map(|ms| ms / 1000), ..problem }
}

fn subject(owner: &Owner<'_>, copy: &CopyReport) -> String {
    let kind = if copy.is_mirror { "Mirror" } else { "Source" };
    format!("{kind} {} of stream {} of {}", origin(copy), copy.stream, owner.tenant)
}

#[cfg(test)]
mod tests {
    use glocal_core::name::SiteName;

    use super::*;

    #[test]
    fn a_short_cut_is_no_problem_and_a_refusal_is_one_at_once() {
        let copy = |state, silent_ms| CopyReport {
            stream: "-x;$(id)".into(),
            origin: "config".into(),
            site: None,
            is_mirror: true,
            state,
            error: None,
            lag: 0,
            silent_ms,
            missed: 0,
            maybe_missed: 0,
            restarts: 0,
        };
        let cut = [Some(59_999), Some(60_000), None].map(|ms| is_held_up(&copy(CopyState::Unreachable, ms)));
        assert_eq!(cut, [false, true, true]);
        assert!(is_held_up(&copy(CopyState::Refused, Some(0))) && !is_held_up(&copy(CopyState::Connecting, None)));
        assert!(!is_held_up(&copy(CopyState::Quiet, Some(500_000))));
        let owner = Owner { tenant: "acme", site: SiteName::parse("plant").ok() };
        let command = held_up(&owner, &copy(CopyState::Full, None)).command;
        assert_eq!(command, "glocal stream info --context CONTEXT --site plant -- '-x;$(id)'");
    }
}
