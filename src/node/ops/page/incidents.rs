//! Tracks recent drops and refusals for the operators' web page. The broker's counters only grow, so this finds out when they grew.

use std::collections::BTreeMap;

use glocal_core::count::Drop as DropReason;
use glocal_core::deny::Deny;
use glocal_core::keys::TenantKey;
use glocal_core::limits::PAGE_HISTORY_MS;
use glocal_core::name::Class;
use glocal_core::time::Time;

/// Kind of events that should not happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum IncidentKind {
    Dropped(Class, DropReason),
    Denied(Deny),
    Certificate(Deny),
    Connections,
    BridgeFaults,
    FailedCommits,
    LostPublishes,
    DamagedRows,
}

/// Recent events of one source in all tenants.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Summary {
    pub(super) events: u64,
    /// Time of the last sample that found new events.
    pub(super) last: Time,
    /// Number of tenants with events.
    pub(super) tenants: u64,
    /// Tenant with most events, if the source has tenants.
    pub(super) leader: Option<TenantKey>,
    leader_events: u64,
}

/// Events of one counter without a pause of [`PAGE_HISTORY_MS`].
#[derive(Clone, Copy, Debug, Default)]
struct Incident {
    events: u64,
    last: Time,
    /// Value of the counter at the time `last`.
    counted: u64,
}

/// Latest incident of each counter that is not zero. These are as many as the series of the same counters in `/metrics`.
#[derive(Debug, Default)]
pub(super) struct Incidents(BTreeMap<(IncidentKind, Option<TenantKey>), Incident>);

impl Incidents {
    /// Notes the value of a counter.
    pub(super) fn note(&mut self, source: IncidentKind, tenant: Option<TenantKey>, counted: u64, now: Time) {
        if counted == 0 {
            return;
        }
        let incident = self.0.entry((source, tenant)).or_default();
        if counted > incident.counted {
            let earlier = if incident.is_recent(now) { incident.events } else { 0 };
            *incident = Incident { events: earlier + (counted - incident.counted), last: now, counted };
        }
    }

    /// Returns the sources with recent events. One cause often hits many tenants, so they are summed up.
    pub(super) fn recent(&self, now: Time) -> BTreeMap<IncidentKind, Summary> {
        let mut summaries = BTreeMap::<_, Summary>::new();
        for ((source, tenant), incident) in self.0.iter().filter(|(_, incident)| incident.is_recent(now)) {
            let summary = summaries.entry(*source).or_default();
            summary.events += incident.events;
            summary.last = summary.last.max(incident.last);
            summary.tenants += 1;
            if incident.events > summary.leader_events {
                summary.leader = *tenant;
                summary.leader_events = incident.events;
            }
        }
        summaries
    }
}

impl Incident {
    fn is_recent(&self, now: Time) -> bool {
        now < self.last.plus_millis(PAGE_HISTORY_MS)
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
            incidents.recent(now).values().map(|summary| summary.events).collect::<Vec<_>>()
        };
        assert!(events(0, 0).is_empty());
        assert_eq!(events(3, 1000), [3]);
        assert_eq!(events(5, 2000), [5]);
        assert_eq!(events(5, 1999 + PAGE_HISTORY_MS), [5]);
        assert!(events(5, 2000 + PAGE_HISTORY_MS).is_empty());
        assert_eq!(events(6, 3000 + PAGE_HISTORY_MS), [1]);
    }

    #[test]
    fn tenants_with_one_cause_are_one_problem_that_names_the_worst() {
        let mut incidents = Incidents::default();
        let source = IncidentKind::Dropped(Class::Live, DropReason::NoRoute);
        for (tenant, counted) in [(0, 2), (1, 9), (2, 4)] {
            incidents.note(source, Some(TenantKey(tenant)), counted, Time(tenant.into()));
        }
        let Summary { events, last, tenants, leader, .. } = incidents.recent(Time(2))[&source];
        assert_eq!((events, last, tenants, leader), (15, Time(2), 3, Some(TenantKey(1))));
    }
}
