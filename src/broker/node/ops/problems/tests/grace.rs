//! Each effect of an outage waits for the grace period, and no loss does.

use super::*;

const PLANT: &str = "plant/b1";

fn is_critical(facts: &Facts) -> bool {
    levels(facts).iter().any(|(level, _)| *level == Level::Critical)
}

fn allow_absence(facts: &mut Facts) {
    facts.grace.away.insert(PLANT.to_owned(), 30);
    for broker in &mut facts.brokers {
        broker.grace_left_s = Some(30);
    }
    for owner in facts.store.owners.values_mut() {
        owner.away_stores = [None, SiteName::parse("plant").ok()].into();
    }
}

#[test]
fn no_observer_has_a_problem_with_a_broker_within_its_period() {
    let lost = |standing, has_edge: bool, state: Option<BrokerState>| {
        let mut facts = running(standing);
        facts.mesh.lost.insert(PLANT.to_owned());
        facts.mesh.own_edges.extend(has_edge.then(|| cut_edge(PLANT)));
        facts.brokers.extend(state.map(|state| broker(PLANT, state, vec![])));
        facts
    };
    let mut site = home(|_| ());
    site.store.owners.get_mut(&ACME).unwrap().lost_stores.insert(None, vec![PLANT.to_owned()]);
    for mut facts in [
        lost(ControllerRelation::Controller, true, Some(BrokerState::CutOff)),
        lost(ControllerRelation::Controller, false, Some(BrokerState::Silent)),
        lost(ControllerRelation::Controller, true, Some(BrokerState::NeverCalled)),
        lost(ControllerRelation::Follower { reaches_controller: false }, true, None),
        lost(ControllerRelation::Alone, true, None),
        lost(ControllerRelation::Alone, false, None),
        home(|survey| survey.copies.push((ACME, copy(CopyState::Unreachable, true, 9_000_000)))),
        site,
    ] {
        assert!(is_critical(&facts), "{facts:?}");
        allow_absence(&mut facts);
        assert_eq!(levels(&facts), []);
    }
}

#[test]
fn refusals_and_a_dedicated_connection_are_critical_when_the_period_is_over() {
    for (lasted_ms, expected) in [(59_999, Level::Warning), (60_000, Level::Critical)] {
        let mut facts = running(ControllerRelation::Alone);
        facts.grace.fabric_ms = 60_000;
        facts.incidents.push(Incident { lasted_ms, ..Incident::new(IncidentKind::Denied(Deny::Unreachable), 1, 0) });
        let failed = vec![("acme".to_owned(), Outage { since_ms: lasted_ms, ..Outage::default() })];
        facts.mesh.own_edges.push(OwnEdge { failed, ..OwnEdge::default() });
        assert_eq!(levels(&facts), [(expected, Reason::ConnectionDown), (expected, Reason::Refused)]);
        facts.incidents[0].is_home_away = true;
        assert!(levels(&facts).contains(&(Level::Warning, Reason::Refused)));
    }
}

#[test]
fn failed_commits_are_critical_when_the_period_of_the_database_is_over() {
    let mut facts = running(ControllerRelation::Alone);
    facts.incidents.push(Incident::new(IncidentKind::FailedCommits, 1, 0));
    assert_eq!(levels(&facts), [(Level::Critical, Reason::CommitsFailed)]);
    facts.grace.away.insert(crate::context::problems::absences::DATABASE.to_owned(), 30);
    assert_eq!(levels(&facts), [(Level::Warning, Reason::CommitsFailed)]);
}

#[test]
fn a_loss_is_critical_within_the_period() {
    let missed = CopyReport { missed: 7, ..copy(CopyState::Unreachable, true, 0) };
    let mut facts = home(|survey| survey.copies.push((ACME, missed)));
    facts.grace.fabric_ms = 60_000;
    facts.store.missed_ms = vec![Some(0)];
    facts.remarks.push(Remark::new(Reason::QueueDrops, None, String::new()));
    facts.incidents.push(Incident::new(IncidentKind::Dropped(Class::Ctrl, DropReason::TargetGone), 1, 0));
    allow_absence(&mut facts);
    let losses = [Reason::QueueDrops, Reason::CopyMissed, Reason::Dropped];
    assert_eq!(levels(&facts), losses.map(|reason| (Level::Critical, reason)));
}
