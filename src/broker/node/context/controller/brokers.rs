//! Tracks the last call and the last health report of every other broker at the *controller*, the broker that manages
//! the fabric. At any other broker, the list is empty.
//!
//! This state is kept only in memory, so that no broker can keep the controller's disk busy. After a restart, the
//! controller's directory shows which brokers have called before. They send their reports again, or count as silent.

use std::collections::BTreeMap;

use glocal_core::limits::METERED_CALL_SECONDS;
use glocal_core::name::NodeId;
use glocal_core::time::Time;
use glocal_protocol::brokers::{BrokerState, BrokerStatus};
use glocal_protocol::health::{Health, Problem, Reason};
use glocal_wire::control::OLDEST_PEER_RELEASE;
use parking_lot::Mutex;

use super::clock::Skew;
use crate::limits::BROKER_SILENT_SECONDS;

/// The brokers of the plan, without the controller.
#[derive(Debug, Default)]
pub struct Brokers(Mutex<BTreeMap<NodeId, TrackedBroker>>);

#[derive(Debug)]
struct TrackedBroker {
    /// State according to the controller's directory alone.
    planned: BrokerState,
    /// Start of the broker's last call since the controller started.
    called: Option<Time>,
    /// Last time at which the mesh reached the broker. It is set only while the broker rests between calls, because it
    /// has a metered edge.
    reached: Option<Time>,
    /// True if the plan has paths to the broker, but none works.
    is_lost: bool,
    /// True if the broker's release is too old for a bridge to this one.
    is_too_old: bool,
    /// Remaining grace period for the broker's current or last outage, in seconds.
    grace_left_s: Option<u64>,
    /// Grace period for the broker's first report, in seconds.
    report_grace_s: u32,
    /// Start of the broker's first call since the controller started.
    first_called: Option<Time>,
    /// Clock skew that the broker has stated in a call since its last report.
    skew: Option<Skew>,
    /// The broker's last health report, with its time of arrival.
    health: Option<(Time, Health)>,
}

impl Brokers {
    /// Replaces the list of brokers. Each comes with its state according to the controller's directory, which is
    /// [`BrokerState::Awaited`] if the broker has ever called.
    pub fn follow_plan(&self, planned: Vec<(NodeId, BrokerState)>) {
        let mut all = self.0.lock();
        let mut before = std::mem::take(&mut *all);
        for (node, planned) in planned {
            // A revoked broker loses its history.
            let earlier = if planned == BrokerState::Revoked { None } else { before.remove(&node) };
            all.insert(node, TrackedBroker { planned, ..earlier.unwrap_or(TrackedBroker::NEW) });
        }
    }

    /// Records a call of a running broker that the bundle admits.
    pub fn note_call(&self, node: &NodeId, now: Time) {
        let mut all = self.0.lock();
        let known = all.entry(node.clone()).or_insert(TrackedBroker::NEW);
        known.called = Some(now);
        known.first_called.get_or_insert(now);
        known.reached = None;
    }

    /// Notes that a broker *rests* after its present call: it suspends its long polling, because it has a metered edge.
    pub fn note_rest(&self, node: &NodeId, now: Time) {
        if let Some(known) = self.0.lock().get_mut(node) {
            known.reached = Some(now);
        }
    }

    /// Records the brokers that the mesh reaches. For a resting broker, this counts as a call until its next call is
    /// due.
    pub fn note_reached(&self, is_reached: impl Fn(&NodeId) -> bool, now: Time) {
        for (node, known) in self.0.lock().iter_mut() {
            let rests = known.called.is_some_and(|called| now < called.plus_millis(METERED_CALL_SECONDS * 1000));
            if rests
                && is_reached(node)
                && let Some(reached) = &mut known.reached
            {
                *reached = now;
            }
        }
    }

    /// Notes the brokers to which the plan has a path, but none that works.
    pub(crate) fn note_lost(&self, is_lost: impl Fn(&str) -> bool) {
        for (node, known) in self.0.lock().iter_mut() {
            known.is_lost = is_lost(&node.to_string());
        }
    }

    /// Notes the brokers whose release is too old for a bridge to this one.
    pub fn note_too_old(&self, is_too_old: impl Fn(&NodeId) -> bool) {
        for (node, known) in self.0.lock().iter_mut() {
            known.is_too_old = known.planned != BrokerState::Revoked && is_too_old(node);
        }
    }

    /// Records the remaining grace period of each broker's outage. `fabric_s` is the fabric's grace period, which also
    /// covers the wait for a first report.
    pub(crate) fn note_grace(&self, left_s: impl Fn(&str) -> Option<u64>, fabric_s: u32) {
        for (node, known) in self.0.lock().iter_mut() {
            known.grace_left_s = left_s(&node.to_string());
            known.report_grace_s = fabric_s;
        }
    }

    /// Records the clock skew that a broker states in a call. A health report might never show it, because a report
    /// needs a new handshake, which the skew can break.
    pub fn note_skew(&self, node: &NodeId, skew: Option<Skew>) {
        if let Some(known) = self.0.lock().get_mut(node) {
            known.skew = skew;
        }
    }

    /// Notes the report of a broker that the bundle admits.
    pub fn note_health(&self, node: NodeId, health: Health, now: Time) {
        let health = Some((now, health.bounded()));
        let mut all = self.0.lock();
        let known = all.entry(node).or_insert(TrackedBroker::NEW);
        known.health = health;
        known.skew = None;
    }

    /// Returns the state of one broker. If it rests, the result also has the seconds until its next call.
    pub(crate) fn find(&self, node: &NodeId, now: Time) -> Option<(BrokerStatus, Option<u64>)> {
        let all = self.0.lock();
        let known = all.get(node)?;
        let next_call_s = match (known.reached, known.called) {
            (Some(_), Some(called)) => {
                let rested_s = now.micros_since(called) / 1_000_000;
                Some(METERED_CALL_SECONDS.saturating_sub(rested_s))
            }
            _ => None,
        };
        Some((known.status(node, now), next_call_s))
    }

    /// Returns all brokers, by name.
    pub fn list(&self, now: Time) -> Vec<BrokerStatus> {
        self.0.lock().iter().map(|(node, known)| known.status(node, now)).collect()
    }
}

impl TrackedBroker {
    const NEW: Self = Self {
        planned: BrokerState::Awaited,
        called: None,
        reached: None,
        is_lost: false,
        is_too_old: false,
        grace_left_s: None,
        report_grace_s: 0,
        first_called: None,
        skew: None,
        health: None,
    };

    fn status(&self, node: &NodeId, now: Time) -> BrokerStatus {
        let since = |time: Time| now.micros_since(time) / 1_000_000;
        // The default time is the controller's start, so a broker that has not called is late from then on.
        let is_late = since(self.reached.or(self.called).unwrap_or_default()) >= BROKER_SILENT_SECONDS;
        let health = self.health.as_ref().map(|(_, health)| health);
        let problems = self.problems(is_late);
        let state = self.state(is_late, &problems);

        // An outage has its own grace period. Without an outage, an awaited broker has that for its first report.
        let report_left_s = u64::from(self.report_grace_s).saturating_sub(since(self.first_called.unwrap_or_default()));
        let grace_left_s = match state {
            BrokerState::Awaited if self.grace_left_s.is_none() && report_left_s > 0 => Some(report_left_s),
            BrokerState::Silent | BrokerState::CutOff | BrokerState::Awaited => self.grace_left_s,
            _ => None,
        };
        let backup_age = |(at, health): &(Time, Health)| Some(health.backup_age_s?.saturating_add(since(*at)));
        BrokerStatus {
            broker: node.to_string(),
            state,
            grace_left_s,
            last_call_s: self.called.map(since),
            release: health.map(|health| health.release),
            backup_age_s: self.health.as_ref().and_then(backup_age),
            problems,
            omitted: health.map_or(0, |health| health.omitted),
        }
    }

    /// Returns the broker's state. An outage takes precedence over the last report, which may be out of date.
    fn state(&self, is_late: bool, problems: &[Problem]) -> BrokerState {
        let is_expected = self.called.is_some() || self.planned == BrokerState::Awaited;
        if is_expected && is_late {
            BrokerState::Silent
        } else if is_expected && self.is_lost {
            BrokerState::CutOff
        } else if self.health.is_some() {
            if problems.is_empty() { BrokerState::Ok } else { BrokerState::Problems }
        } else if self.called.is_some() {
            BrokerState::Awaited
        } else {
            self.planned
        }
    }

    /// Returns the problems in the broker's last report, corrected by the grace period. Adds those that only the
    /// controller knows.
    fn problems(&self, is_silent: bool) -> Vec<Problem> {
        let mut problems = self.health.as_ref().map(|(_, health)| health.problems.clone()).unwrap_or_default();
        if self.grace_left_s.is_some() {
            for problem in &mut problems {
                // The broker times its outage by itself, and its last report may be about an earlier outage.
                let is_outage = matches!(problem.reason, Reason::EdgeDown | Reason::HomeCutOff);
                // These events are critical for a minute, and an absent broker cannot report their end.
                let is_event = matches!(problem.reason, Reason::Dropped | Reason::Refused | Reason::ConnectionsRefused);
                problem.critical &= !(is_outage || (is_event && is_silent));
            }
            problems.sort_by_key(|problem| !problem.critical);
        }
        if self.is_too_old {
            let reason = Reason::BrokerTooOld;
            let text = format!("this broker is too old, and needs release {OLDEST_PEER_RELEASE} first");
            problems.push(Problem { kind: reason.kind(), critical: false, text, reason, tenant: None });
        }
        let reason = Reason::ClockSkew;
        if let Some(skew) = self.skew
            && problems.iter().all(|problem| problem.reason != reason)
        {
            problems.push(Problem {
                kind: reason.kind(),
                critical: false,
                text: skew.to_string(),
                reason,
                tenant: None,
            });
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_millis(seconds * 1000)
    }

    #[test]
    fn only_a_broker_that_has_called_before_becomes_silent() {
        let nodes = ["a/1", "a/2", "a/3", "a/4"].map(|name| NodeId::parse(name).unwrap());
        let brokers = Brokers::default();
        let follow = |states: [BrokerState; 4]| brokers.follow_plan(nodes.iter().cloned().zip(states).collect());
        let states = |seconds| brokers.list(at(seconds)).iter().map(|one| one.state.code()).collect::<Vec<_>>();
        follow([BrokerState::Awaited, BrokerState::NeverCalled, BrokerState::NotJoined, BrokerState::Awaited]);
        brokers.note_call(&nodes[2], at(50));
        brokers.note_call(&nodes[3], at(50));
        brokers.note_health(nodes[3].clone(), Health { backup_age_s: Some(7), ..Health::default() }, at(50));
        assert_eq!(states(BROKER_SILENT_SECONDS - 1), ["awaited", "never-called", "awaited", "ok"]);
        assert_eq!(states(BROKER_SILENT_SECONDS), ["silent", "never-called", "awaited", "ok"]);
        assert_eq!(states(BROKER_SILENT_SECONDS + 50), ["silent", "never-called", "silent", "silent"]);
        assert_eq!(brokers.list(at(60))[3].backup_age_s, Some(17));
        brokers.note_lost(|_| true);
        assert_eq!(states(60), ["cut-off", "never-called", "cut-off", "cut-off"]);
        brokers.note_lost(|_| false);

        follow([BrokerState::Awaited, BrokerState::NeverCalled, BrokerState::Revoked, BrokerState::Awaited]);
        brokers.note_call(&nodes[3], at(999));
        assert_eq!(states(999), ["silent", "never-called", "revoked", "ok"]);
    }

    #[test]
    fn a_grace_period_covers_a_reported_outage_but_no_reported_loss() {
        let node = NodeId::parse("ship/b1").unwrap();
        let critical =
            |reason: Reason| Problem { kind: reason.kind(), critical: true, text: String::new(), reason, tenant: None };
        let problems = [Reason::HomeCutOff, Reason::Dropped, Reason::QueueDrops].map(critical).to_vec();
        let brokers = Brokers::default();
        brokers.note_call(&node, at(0));
        brokers.note_health(node, Health { problems, ..Health::default() }, at(0));
        let alarms = |seconds| {
            let problems = brokers.list(at(seconds)).remove(0).problems;
            Vec::from_iter(problems.iter().filter(|problem| problem.critical).map(|problem| problem.reason))
        };
        assert_eq!(alarms(1).len(), 3);
        brokers.note_grace(|_| Some(9), 60);
        assert_eq!(alarms(1), [Reason::Dropped, Reason::QueueDrops]);
        assert_eq!(alarms(BROKER_SILENT_SECONDS), [Reason::QueueDrops]);
    }

    #[test]
    fn a_broker_that_rests_is_silent_only_if_the_mesh_loses_it_or_its_next_call_is_missing() {
        let node = NodeId::parse("ship/b1").unwrap();
        let silent_after = |rests: bool, lost_at: u64| {
            let brokers = Brokers::default();
            brokers.note_call(&node, Time(0));
            if rests {
                brokers.note_rest(&node, Time(0));
            }
            (1..).find(|second| {
                let now = Time::from_millis(second * 1000);
                brokers.note_reached(|_| *second < lost_at, now);
                brokers.list(now)[0].state == BrokerState::Silent
            })
        };
        assert_eq!(silent_after(false, u64::MAX), Some(BROKER_SILENT_SECONDS));
        assert_eq!(silent_after(true, 501), Some(500 + BROKER_SILENT_SECONDS));
        assert_eq!(silent_after(true, u64::MAX), Some(METERED_CALL_SECONDS - 1 + BROKER_SILENT_SECONDS));
    }
}
