//! Tracks recent drops and refusals. The broker's counters only show totals, so this module records when they grew.

use std::collections::BTreeMap;

use glocal_core::count::Drop as DropReason;
use glocal_core::deny::Deny;
use glocal_core::keys::TenantKey;
use glocal_core::limits::{PROBLEM_ONGOING_MS, PROBLEM_RECENT_MS};
use glocal_core::name::Class;
use glocal_core::time::Time;

/// Kind of events that should not happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IncidentKind {
    Dropped(Class, DropReason),
    Denied(Deny),
    Certificate(Deny),
    Connections,
    BridgeFaults,
    FailedCommits,
    LostPublishes,
}

/// A run of events of one counter, with no gap as long as [`PROBLEM_RECENT_MS`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Events {
    pub(crate) count: u64,
    /// Time since which the events have had no pause of [`PROBLEM_ONGOING_MS`].
    pub(crate) began: Time,
    /// Time of the last check that found new events.
    pub(crate) last: Time,
    /// Value of the counter at that time.
    counter_value: u64,
}

/// Latest incident of each non-zero counter. There is one entry for each series of these counters in `/metrics`.
#[derive(Debug, Default)]
pub(crate) struct Incidents(BTreeMap<(IncidentKind, Option<TenantKey>), Events>);

impl Incidents {
    /// Notes the value of a counter.
    pub(crate) fn note(&mut self, kind: IncidentKind, tenant: Option<TenantKey>, counter_value: u64, now: Time) {
        if counter_value == 0 {
            return;
        }
        let events = self.0.entry((kind, tenant)).or_default();
        if counter_value > events.counter_value {
            let earlier = if events.are_recent(now) { events.count } else { 0 };
            let is_ongoing = events.counter_value > 0 && now < events.last.plus_millis(PROBLEM_ONGOING_MS);
            let began = if is_ongoing { events.began } else { now };
            *events =
                Events { count: earlier + (counter_value - events.counter_value), began, last: now, counter_value };
        }
    }

    /// Returns the incidents with recent events.
    pub(crate) fn recent(&self, now: Time) -> Vec<(IncidentKind, Option<TenantKey>, Events)> {
        let recent = self.0.iter().filter(|(_, events)| events.are_recent(now));
        recent.map(|(&(kind, tenant), events)| (kind, tenant, *events)).collect()
    }
}

impl Events {
    fn are_recent(&self, now: Time) -> bool {
        now < self.last.plus_millis(PROBLEM_RECENT_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incident_ends_after_a_quiet_time_and_the_next_counts_from_zero() {
        let mut incidents = Incidents::default();
        let mut events = |counted, millis| {
            let now = Time::from_millis(millis);
            incidents.note(IncidentKind::Connections, None, counted, now);
            incidents.recent(now).iter().map(|(.., events)| events.count).collect::<Vec<_>>()
        };
        assert!(events(0, 0).is_empty());
        assert_eq!(events(3, 1000), [3]);
        assert_eq!(events(5, 2000), [5]);
        assert_eq!(events(5, 1999 + PROBLEM_RECENT_MS), [5]);
        assert!(events(5, 2000 + PROBLEM_RECENT_MS).is_empty());
        assert_eq!(events(6, 3000 + PROBLEM_RECENT_MS), [1]);
    }
}
