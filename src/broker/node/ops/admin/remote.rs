//! Forwards an operator's query (*question*) from the controller to another broker. This module decides how long the
//! operator should wait, and explains a missing response.

use std::time::Duration;

use glocal_core::name::NodeId;
use glocal_core::time::Time;
use glocal_protocol::brokers::{BrokerState, BrokerStatus};
use glocal_protocol::remote::{Progress, Remote};
use glocal_protocol::{Refusal, RefusalCode};

use crate::context::Context;
use crate::context::controller::questions::Stage;

/// Maximum time for which one request on the socket is held open. The operator's command then polls again.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Time in which a running broker calls, in milliseconds: its longest pause after a failed call, a dial and a
/// handshake.
const CALL_TIMEOUT_MS: u64 = 30_000;
/// Time that a broker has for its response, in milliseconds. A whole log takes over half a minute at 64 kbit/s.
const RESPONSE_TIMEOUT_MS: u64 = 90_000;

/// Queues a question or keeps it open, and waits up to [`POLL_TIMEOUT`] for its response.
pub(super) async fn ask(context: &Context, question: &Remote) -> Result<Progress, Refusal> {
    if context.config().controller.is_none() {
        return Err("only the controller can ask other brokers; run this command on its machine".to_owned().into());
    }
    let broker = NodeId::parse(&question.broker).map_err(|error| format!("the broker's name is wrong: {error}"))?;
    if broker == context.shared.node {
        return Err(format!("{broker} is the controller itself; leave out --broker").into());
    }
    let questions = &context.controller.questions;
    let mut changes = questions.subscribe();
    let deadline = tokio::time::Instant::now() + POLL_TIMEOUT;
    loop {
        let is_reached = context.control.reached().await.contains_key(&broker);
        let progress =
            step(context, &broker, question, is_reached).inspect_err(|_| questions.withdraw(&broker, question.id))?;
        if matches!(progress, Progress::Answered(_))
            || tokio::time::timeout_at(deadline, changes.changed()).await.is_err()
        {
            return Ok(progress);
        }
    }
}

/// Queues or polls a question once, and returns its progress. `is_reached` is true if the mesh has a path to the
/// broker.
fn step(context: &Context, broker: &NodeId, question: &Remote, is_reached: bool) -> Result<Progress, Refusal> {
    let now = context.clock.now();
    let Some((status, rest_s)) = context.controller.brokers.find(broker, now) else {
        return Err(format!("the fabric has no broker {broker}; 'glocal status --all' lists its brokers").into());
    };
    check_state(&status)?;
    let edges = context.edges.list();
    let bridge = edges.iter().find(|edge| edge.edge().peer() == broker && edge.edge().is_up());
    let stage = context.controller.questions.ask(broker, question.id, &question.query, now);
    if stage == Stage::New {
        tracing::info!(target: crate::audit::TARGET, %broker, query = ?question.query, "the operator asks a broker");
        if rest_s.is_some()
            && let Some(bridge) = bridge
        {
            bridge.wake_peer.notify_one();
        }
    }
    // Only a neighbour can be woken. A broker that has lost its path stops resting by itself.
    let unwakeable_rest_s = if bridge.is_none() && is_reached { rest_s } else { None };
    progress(broker, stage, unwakeable_rest_s, now)
}

/// Refuses to query a broker that cannot respond.
fn check_state(status: &BrokerStatus) -> Result<(), Refusal> {
    let broker = &status.broker;
    let unreachable =
        |why: &str| Err(Refusal::new(RefusalCode::Unreachable, format!("{broker} is unreachable: {why}")));
    match status.state {
        BrokerState::Silent => unreachable("it has stopped calling the controller"),
        BrokerState::NeverCalled => unreachable("it has never called the controller"),
        BrokerState::NotJoined => unreachable("it has not joined"),
        BrokerState::Revoked => unreachable("it is revoked"),
        BrokerState::Ok | BrokerState::Problems | BrokerState::CutOff | BrokerState::Awaited | BrokerState::Unknown => {
            Ok(())
        }
    }
}

/// Converts the stage of a question to the progress that the operator sees, or to a refusal after a timeout.
///
/// `rest_s` is the time until the next call of a resting broker that cannot be woken. The wait for such a broker ends
/// only when it counts as silent.
fn progress(broker: &NodeId, stage: Stage, rest_s: Option<u64>, now: Time) -> Result<Progress, Refusal> {
    let late = |what: &str, millis: u64| {
        Refusal::new(RefusalCode::Unreachable, format!("{broker} is unreachable: {what} within {} s", millis / 1000))
    };
    let reason = match (stage, rest_s) {
        (Stage::Answered(text), _) => return Ok(Progress::Answered(text)),
        (Stage::Behind, _) => format!("{broker} first answers another command"),
        (Stage::Delivered(at), _) if now >= at.plus_millis(RESPONSE_TIMEOUT_MS) => {
            return Err(late("it has not answered", RESPONSE_TIMEOUT_MS));
        }
        (Stage::Delivered(_), _) => format!("{broker} has got the question, and its answer has not arrived yet"),
        (Stage::New | Stage::Queued(_), Some(rest_s)) => format!(
            "{broker} is metered and behind a relay, so it gets the question with its next call, in at most {} min",
            rest_s / 60 + 1
        ),
        (Stage::Queued(at), None) if now >= at.plus_millis(CALL_TIMEOUT_MS) => {
            return Err(late("it has not called", CALL_TIMEOUT_MS));
        }
        (Stage::New | Stage::Queued(_), None) => format!("{broker} has not fetched the question yet"),
    };
    Ok(Progress::Waiting(reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::controller::brokers::Brokers;

    #[test]
    fn a_silent_broker_is_unreachable() {
        let broker = NodeId::parse("north/b1").unwrap();
        let brokers = Brokers::default();
        brokers.note_call(&broker, Time(0));
        let code = |seconds: u64| {
            let (status, _) = brokers.find(&broker, Time::from_millis(seconds * 1000)).unwrap();
            check_state(&status).err().and_then(|refusal| refusal.code)
        };
        assert_eq!(code(1), None);
        assert_eq!(code(1_000), Some(RefusalCode::Unreachable));
    }

    #[test]
    fn only_a_resting_broker_behind_a_relay_may_take_long() {
        let broker = NodeId::parse("north/b1").unwrap();
        let at = |stage, rest_s, millis| progress(&broker, stage, rest_s, Time::from_millis(millis));
        assert!(at(Stage::Queued(Time(0)), None, CALL_TIMEOUT_MS - 1).is_ok());
        assert!(at(Stage::Queued(Time(0)), None, CALL_TIMEOUT_MS).is_err());
        let resting = at(Stage::Queued(Time(0)), Some(700), CALL_TIMEOUT_MS);
        assert!(matches!(resting, Ok(Progress::Waiting(reason)) if reason.ends_with("at most 12 min")));
        assert!(at(Stage::Delivered(Time(0)), Some(700), RESPONSE_TIMEOUT_MS - 1).is_ok());
        assert!(at(Stage::Delivered(Time(0)), Some(700), RESPONSE_TIMEOUT_MS).is_err());
    }
}
