//! Tests of the list of problems, with facts as values.

mod grace;

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::deny::Deny;
use glocal_core::keys::TenantKey;
use glocal_core::limits::PROBLEM_ONGOING_MS;
use glocal_core::name::{Class, SiteName};
use glocal_core::outcome::{ClientNames, StoreResource};
use glocal_protocol::brokers::{BrokerState, BrokerStatus};
use glocal_protocol::health::{HEALTH_PROBLEMS_MAX, Reason};
use glocal_stream::home::Survey;
use glocal_stream::keeper::{Backlog, CopyReport, CopyState, Queue, QueueState, RefusalReport};

use super::facts::{ControllerRelation, Incident, MeteredRoute, Outage, OwnEdge, Remark, SlowPath, TenantStore};
use super::*;
use crate::context::edges::status::Failure;
use crate::context::problems::incidents::IncidentKind;

const ACME: TenantKey = TenantKey(0);
const BETA: TenantKey = TenantKey(1);

fn running(controller_relation: ControllerRelation) -> Facts {
    Facts { controller_relation, uptime_ms: 3_600_000, directory: "state".to_owned(), ..Facts::default() }
}

/// Returns a home of `acme` and `beta` with this survey.
fn home(change: impl FnOnce(&mut Survey)) -> Facts {
    let mut facts = running(ControllerRelation::Controller);
    let mut survey = Survey::default();
    change(&mut survey);
    facts.store.survey = Arc::new(survey);
    let owner = |tenant: &str| TenantStore { tenant: tenant.to_owned(), ..TenantStore::default() };
    facts.store.owners = [(ACME, owner("acme")), (BETA, owner("beta"))].into();
    facts
}

fn levels(facts: &Facts) -> Vec<(Level, Reason)> {
    find(facts).problems.iter().map(|problem| (problem.level, problem.reason)).collect()
}

fn names(names: &[&str]) -> ClientNames {
    names.iter().map(ToString::to_string).collect()
}

fn refusal(resource: StoreResource, is_within_share: bool, stream: &str, client: &str) -> RefusalReport {
    RefusalReport {
        resource,
        is_within_share,
        is_lasting: true,
        stream: Some(stream.into()),
        clients: names(&[client]),
        idle_ms: 0,
    }
}

fn copy(state: CopyState, is_at_sites: bool, silent_ms: u64) -> CopyReport {
    CopyReport {
        stream: "readings".into(),
        origin: "readings".into(),
        site: SiteName::parse("plant").ok(),
        is_mirror: false,
        is_at_sites,
        state,
        error: (!state.is_healthy()).then(|| "cause".to_owned()),
        lag: 0,
        silent_ms: Some(silent_ms),
        missed: 0,
        maybe_missed: 0,
        restarts: 0,
    }
}

fn broker(name: &str, state: BrokerState, problems: Vec<health::Problem>) -> BrokerStatus {
    let broker = name.to_owned();
    BrokerStatus {
        broker,
        state,
        grace_left_s: None,
        last_call_s: Some(300),
        release: None,
        backup_age_s: None,
        problems,
        omitted: 0,
    }
}

fn report_of(reason: Reason, critical: bool, tenant: &str, text: String) -> health::Problem {
    health::Problem { kind: reason.kind(), critical, text, reason, tenant: Some(tenant.to_owned()) }
}

fn cut_edge(peer: &str) -> OwnEdge {
    let outage = Outage { failure: Some(Failure::Unreachable), ..Outage::default() };
    OwnEdge { name: format!("to-{peer}"), peer: peer.to_owned(), outage: Some(outage), ..OwnEdge::default() }
}

#[test]
fn a_refusal_for_room_is_critical_while_it_lasts_and_a_limit_of_the_owner_is_a_warning() {
    let of = |refusal: RefusalReport| find(&home(|survey| survey.refusals.push((ACME, refusal)))).problems.remove(0);
    let full = refusal(StoreResource::Quota, true, "readings", "plant/press");
    let problem = of(full.clone());
    assert_eq!(
        (problem.level, problem.reason, &problem.clients[..]),
        (Level::Critical, Reason::QuotaFull, &["plant/press".to_owned()][..])
    );
    assert!(
        problem.text.starts_with("the home of acme refuses messages of readings, for plant/press. Its quota is full.")
    );
    assert_eq!(of(RefusalReport { is_lasting: false, ..full }).level, Level::Warning);

    let markers = of(refusal(StoreResource::Stream, false, "KV_config", "hq/alice"));
    assert_eq!((markers.level, &*markers.command), (Level::Warning, "glocal kv compact --context CONTEXT config"));
}

#[test]
fn only_failures_of_allowed_work_are_critical_and_only_for_a_while() {
    let level = |kind, idle_ms| {
        let mut facts = running(ControllerRelation::Alone);
        facts.incidents.push(Incident { tenant: Some("acme".to_owned()), ..Incident::new(kind, 9, idle_ms) });
        let Findings { problems, notes, .. } = find(&facts);
        assert_eq!(problems.len() + notes.len(), 1);
        problems.first().map_or(Level::Note, |problem| problem.level)
    };
    for reason in Deny::ALL {
        assert_eq!(level(IncidentKind::Certificate(*reason), 0), Level::Note, "{reason}");
    }
    assert_eq!(level(IncidentKind::Connections, 0), Level::Note);
    assert_eq!(level(IncidentKind::Denied(Deny::NotInAllowList), 0), Level::Note);
    assert_eq!(level(IncidentKind::Denied(Deny::Memory), 0), Level::Warning);
    assert_eq!(level(IncidentKind::Dropped(Class::Ctrl, DropReason::ParkedFull), 0), Level::Warning);
    let owed = IncidentKind::Dropped(Class::Ctrl, DropReason::TargetGone);
    assert_eq!(
        [level(owed, PROBLEM_ONGOING_MS - 1), level(owed, PROBLEM_ONGOING_MS)],
        [Level::Critical, Level::Warning]
    );
}

#[test]
fn a_client_that_is_locked_out_is_critical_beside_the_one_that_has_taken_the_room() {
    let mut facts = running(ControllerRelation::Alone);
    facts.incidents.push(Incident {
        tenant: Some("acme".to_owned()),
        clients: names(&["plant/greedy"]),
        locked_out: Some((names(&["plant/press"]), 0)),
        ..Incident::new(IncidentKind::Denied(Deny::Memory), 1000, 0)
    });
    let found: Vec<_> =
        find(&facts).problems.into_iter().map(|problem| (problem.level, problem.clients.concat())).collect();
    assert_eq!(found, [(Level::Critical, "plant/press".to_owned()), (Level::Warning, "plant/greedy".to_owned())]);
}

#[test]
fn only_a_copy_that_collects_from_sites_can_be_critical() {
    let level =
        |copy: CopyReport| levels(&home(|survey| survey.copies.push((ACME, copy)))).first().map(|(level, _)| *level);
    assert_eq!(level(copy(CopyState::Refused, true, 0)), Some(Level::Critical));
    assert_eq!(level(copy(CopyState::Refused, false, 0)), Some(Level::Warning));
    assert_eq!(level(copy(CopyState::Unreachable, true, 59_999)), Some(Level::Warning));
    assert_eq!(level(copy(CopyState::Unreachable, true, 60_000)), Some(Level::Critical));
    assert_eq!(level(copy(CopyState::Missing, true, 0)), Some(Level::Warning));
    assert_eq!(level(copy(CopyState::Current, true, 59_999)), None);
    assert_eq!(level(copy(CopyState::Quiet, true, 500_000)), None);
}

#[test]
fn hostile_topics_stay_short_text_and_do_not_hide_the_topic_of_a_fleet() {
    let publisher = |subject: &str| glocal_core::outcome::FailingPublisher {
        client: "plant/press".to_owned(),
        subject: subject.as_bytes().into(),
        at: glocal_core::time::Time(0),
    };
    let unreceived = [&"\x1b'".repeat(200), "a", "b", "reading.p2", "reading.p1"].map(publisher).to_vec();
    let mut facts = running(ControllerRelation::Alone);
    facts.publishers.push(facts::Publishers { tenant: "acme".to_owned(), unreceived, refused: Vec::new() });
    assert_eq!(levels(&facts), [(Level::Warning, Reason::MessagesUnreceived)]);
    let text = find(&facts).problems.remove(0).text;
    assert!(text.contains("such as 'reading/p1', ") && !text.contains('\x1b') && text.len() < 300, "{text}");
}

#[test]
fn the_consumer_of_a_copy_is_no_stuck_queue() {
    let backlog = Backlog {
        pending: 2,
        unacknowledged: 0,
        dead: 0,
        pulls: 0,
        waiting_ms: 61_000,
        state: QueueState::NoWorker,
        forward: None,
    };
    let queue = Queue { stream: "readings".into(), consumer: "copy".into(), serves_replication: true, backlog };
    assert_eq!(levels(&home(|survey| survey.queues.push((ACME, queue)))), []);
}

#[test]
fn messages_that_were_missed_long_ago_are_no_problem() {
    let mut facts =
        home(|survey| survey.copies.push((ACME, CopyReport { missed: 7, ..copy(CopyState::Current, true, 0) })));
    assert_eq!((levels(&facts), find(&facts).notes.len()), (vec![], 1));
    facts.store.missed_ms = vec![Some(0)];
    assert_eq!(levels(&facts), [(Level::Critical, Reason::CopyMissed)]);
}

#[test]
fn a_lost_broker_is_critical_only_for_those_who_watch_it_and_for_itself() {
    let level = |standing| {
        let mut facts = running(standing);
        facts.mesh.own_edges.push(cut_edge("plant/b1"));
        facts.mesh.lost = ["plant/b1".to_owned(), "far/b1".to_owned()].into();
        levels(&facts).into_iter().map(|(level, _)| level).collect::<Vec<_>>()
    };
    assert_eq!(level(ControllerRelation::Alone), [Level::Critical; 2]);
    assert_eq!(level(ControllerRelation::Follower { reaches_controller: false }), [Level::Critical]);
    assert_eq!(level(ControllerRelation::Follower { reaches_controller: true }), [Level::Warning]);
}

#[test]
fn a_hundred_sites_with_seven_cut_off_and_one_full_begin_with_these_eight() {
    let mut facts = running(ControllerRelation::Controller);
    for number in 0..100 {
        let name = format!("s{number:02}/b1");
        let ending =
            report_of(Reason::CertificatesEnd, false, "acme", format!("certificates end soon: s{number}/press"));
        let full = report_of(Reason::QuotaFull, true, "acme", "refuses readings".to_owned());
        facts.brokers.push(match number {
            0..7 => broker(&name, BrokerState::Silent, vec![]),
            50..60 => broker(&name, BrokerState::Problems, vec![ending]),
            99 => broker(&name, BrokerState::Problems, vec![full]),
            _ => broker(&name, BrokerState::Ok, vec![]),
        });
        if number < 7 {
            facts.mesh.own_edges.push(cut_edge(&name));
            facts.mesh.lost.insert(name);
        }
    }
    let Findings { problems, summary, .. } = find(&facts);
    assert_eq!(summary.unwrap().to_string(), "101 brokers: 83 ok, 7 silent, 1 critical, 10 with warnings");
    let texts: Vec<_> = problems.iter().map(|problem| problem.text.as_str()).collect();
    assert_eq!(texts.len(), 3, "{texts:#?}");
    assert!(texts[0].starts_with("7 brokers are silent: s00/b1, s01/b1, s02/b1, s03/b1, s04/b1, s05/b1, s06/b1;"));
    assert_eq!(texts[1], "s99/b1 reports: refuses readings");
    assert!(
        texts[2].starts_with("10 brokers report this problem: s50/b1, ")
            && texts[2].ends_with("s50/b1 reports: certificates end soon: s50/press")
    );
}

#[test]
fn a_broker_with_invented_tenants_has_no_more_turns_than_another() {
    let mut facts = running(ControllerRelation::Controller);
    let invented = (0..16).map(|number| report_of(Reason::QuotaFull, true, &format!("t{number}"), "x".to_owned()));
    facts.brokers.push(broker("a/thief", BrokerState::Problems, invented.collect()));
    facts.brokers.push(broker(
        "z/b1",
        BrokerState::Problems,
        vec![report_of(Reason::CopyStopped, true, "zeta", "y".to_owned())],
    ));
    assert_eq!(find(&facts).problems[1].brokers, ["z/b1"]);
}

#[test]
fn no_tenant_cause_or_client_pushes_another_out_of_a_report() {
    let backlog = Backlog {
        pending: 2,
        unacknowledged: 1,
        dead: 0,
        pulls: 0,
        waiting_ms: 61_000,
        state: QueueState::NoWorker,
        forward: None,
    };
    let mut facts = home(|survey| {
        for number in 0..100 {
            survey.queues.push((
                ACME,
                Queue { stream: "jobs".into(), consumer: format!("w{number}"), serves_replication: false, backlog },
            ));
            survey.refusals.push((ACME, refusal(StoreResource::Stream, false, &format!("s{number}"), "plant/greedy")));
        }
        survey.refusals.push((ACME, refusal(StoreResource::Stream, false, "orders", "plant/press")));
        survey.refusals.push((BETA, refusal(StoreResource::Stream, false, "mail", "hq/bob")));
    });
    facts.remarks.push(Remark::new(Reason::StreamsMissing, None, "missing".to_owned()));
    let mut problems = find(&facts).problems;
    assert_eq!(problems[0].reason, Reason::StreamsMissing);
    problems.truncate(HEALTH_PROBLEMS_MAX);
    for client in ["plant/greedy", "plant/press", "hq/bob"] {
        assert!(problems.iter().any(|problem| problem.clients == [client]), "{client}");
    }
}

#[test]
fn the_name_of_a_stream_cannot_change_a_command_and_a_count_cannot_change_a_text() {
    let of = |state, pending| {
        let backlog =
            Backlog { pending, unacknowledged: 1, dead: pending, pulls: 0, waiting_ms: 61_000, state, forward: None };
        let queue = Queue { stream: "-x;$(id)".into(), consumer: "w".into(), serves_replication: false, backlog };
        let mut facts = home(|survey| survey.queues.push((ACME, queue)));
        facts.store.owners.get_mut(&ACME).unwrap().site = SiteName::parse("plant").ok();
        find(&facts).problems.remove(0)
    };
    assert_eq!(of(QueueState::GivingUp, 2).command, "glocal stream dead --context CONTEXT --site plant -- '-x;$(id)'");
    let stuck = of(QueueState::NoWorker, 2);
    assert_eq!((&*stuck.title, stuck.since_s), ("Queue -x;$(id)/w of acme is stuck with 3 messages", Some(61)));
    assert_eq!(stuck.text, of(QueueState::NoWorker, 9).text);
}

#[test]
fn the_advice_for_a_store_follows_its_state_and_not_the_words_of_a_refusal() {
    let has_advice = |refusal: &str, has_failed| {
        let mut facts = running(ControllerRelation::Alone);
        facts.remarks.push(Remark::new(Reason::StreamsRefused, Some("acme"), refusal.to_owned()));
        facts.store.has_failed = has_failed;
        levels(&facts).contains(&(Level::Critical, Reason::StoreFailed))
    };
    assert!(has_advice("streams of 'acme': in other words", true));
    assert!(!has_advice("streams of 'acme': the key file /streams.redb.key is missing", false));
}

#[test]
fn congestion_is_a_warning_that_names_its_edge() {
    let mut facts = running(ControllerRelation::Follower { reaches_controller: true });
    facts.mesh.own_edges.push(OwnEdge { name: "near".into(), peer: "hq/relay".into(), ..OwnEdge::default() });
    facts.mesh.slow_paths.push(SlowPath {
        tenant: "acme".into(),
        target: "plant/b".into(),
        first_edge: "near".into(),
        further_edges: vec!["far".into()],
        waited_ms: 20_000,
    });
    assert_eq!(levels(&facts), [(Level::Warning, Reason::PathSlow)]);
    assert!(find(&facts).problems[0].text.contains("edge far is full"));

    facts.mesh.own_edges[0].filled_by = Some(("acme".into(), 20_000));
    assert_eq!(levels(&facts), [(Level::Warning, Reason::EdgeFull)]);
    assert!(find(&facts).problems[0].text.starts_with("Edge near to hq/relay is full"));

    facts.mesh.has_metered_edge = true;
    assert_eq!(levels(&facts), []);
}

#[test]
fn a_metered_route_gets_advice_on_its_metric_only_if_that_is_low() {
    for is_for_outages in [false, true] {
        let mut facts = running(ControllerRelation::Controller);
        facts.mesh.routing.metered_routes.push(MeteredRoute {
            tenant: "acme".into(),
            edge: "mobile".into(),
            unmetered: vec!["fibre".into()],
            is_displaced: true,
            is_for_outages,
        });
        assert_eq!(levels(&facts), [(Level::Warning, Reason::RouteMetered)]);
        assert_eq!(find(&facts).problems[0].text.contains("metric = 10000"), !is_for_outages);
    }
}

#[test]
fn a_line_whose_shares_stay_wrong_names_its_setting() {
    let full = |name: &str| OwnEdge {
        name: name.into(),
        filled_by: Some(("acme".into(), 20_000)),
        sent_bytes_per_s: 50_000,
        is_overrun: true,
        ..OwnEdge::default()
    };
    let cause_with = |edges: Vec<OwnEdge>, is_uplink_unfair| {
        let mut facts = running(ControllerRelation::Alone);
        (facts.mesh.own_edges, facts.mesh.is_uplink_unfair) = (edges, is_uplink_unfair);
        lines::find(&facts).map(|problem| problem.cause)
    };
    let cause = cause_with(vec![full("a"), full("b")], true).unwrap();
    assert!(cause.contains("uplink_rate") && cause.contains("800 kbit/s in total on a, b"), "{cause}");
    assert_eq!(cause_with(vec![full("a"), full("b")], false), None, "the search goes on");
    assert_eq!(cause_with(vec![full("a"), OwnEdge { is_overrun: false, ..full("b") }], true), None, "separate links");
}

#[test]
fn brokers_that_are_too_old_share_one_entry() {
    let reason = Reason::BrokerTooOld;
    let too_old = health::Problem { kind: reason.kind(), critical: false, text: String::new(), reason, tenant: None };
    let mut facts = running(ControllerRelation::Controller);
    facts.brokers = ["a/1", "a/2"].map(|name| broker(name, BrokerState::Problems, vec![too_old.clone()])).to_vec();
    facts.brokers.push(broker("a/3", BrokerState::Ok, Vec::new()));
    assert_eq!(levels(&facts), [(Level::Warning, reason)]);
    assert_eq!(find(&facts).problems[0].title, "2 brokers are too old: a/1, a/2");
}
