//! Background tasks of the controller. They update its list of brokers, warn about holders that still use an earlier
//! controller address, and log the changes that local commands have made.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use glocal_core::name::NodeId;
use glocal_fabric::plan::NodePlan;
use glocal_protocol::brokers::BrokerState;

use crate::directory::reports::{self, Membership};
use crate::issuer::{Dependant, Issuer};
use crate::server::Controller;

const BROKERS_POLL_INTERVAL: Duration = Duration::from_secs(5);
const RECORDS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Ratio of the pause to the time that a search of all certificates takes. So a large fabric is searched less often.
const SEARCH_PAUSE_FACTOR: u32 = 20;

/// Logs the changes of local commands until the node stops.
pub(crate) async fn log_changes(controller: Arc<Controller>) {
    let context = &controller.context;
    while !context.stop.is_cancelled() {
        let failure = controller.decide(|issuer| Ok(issuer.directory.log_records().err())).await.unwrap_or_default();
        let warning = failure.map(|error| format!("a change is not logged: {error}; repair or delete this file"));
        context.controller.enrolment.set_warning("record", warning);
        context.stop.run_until_cancelled(tokio::time::sleep(RECORDS_POLL_INTERVAL)).await;
    }
}

/// Warns about the brokers and clients that still depend on an earlier address of the controller, until the node stops.
pub(crate) async fn watch_move(controller: Arc<Controller>) {
    let context = &controller.context;
    let mut checked = None;
    while !context.stop.is_cancelled() {
        let mut pause = BROKERS_POLL_INTERVAL;
        let plan = controller.plan();
        let addresses = (plan.controller_address(), plan.controller_addresses());
        // The search reads every client's file. Once it finds no holder, it is repeated only if the plan's addresses
        // change.
        if checked.as_ref() != Some(&addresses) {
            let began = Instant::now();
            let behind = controller.decide(|issuer| issuer.left_behind()).await;
            pause = pause.max(began.elapsed() * SEARCH_PAUSE_FACTOR);
            checked = if behind.as_ref().is_ok_and(Vec::is_empty) { Some(addresses) } else { None };
            if let Ok(behind) = behind {
                record_former_addresses(&controller, &behind);
                context.controller.enrolment.set_warning("move", move_warning(&behind));
            }
        }
        context.stop.run_until_cancelled(tokio::time::sleep(pause)).await;
    }
}

fn record_former_addresses(controller: &Controller, behind: &[Dependant]) {
    let mut former = controller.former_addresses.lock();
    for Dependant { address, .. } in behind {
        if !former.contains(address) {
            former.push(address.clone());
        }
    }
}

fn move_warning(behind: &[Dependant]) -> Option<String> {
    if behind.is_empty() {
        return None;
    }
    Some(format!(
        "the controller has moved, but {}. Keep the earlier address working until they have renewed at the new one. \
             Brokers do that by themselves, and clients with 'glocal renew'. If it is gone, see docs/operate/remote-sites.md",
        Dependant::describe(behind)
    ))
}

/// Keeps the list of brokers up to date until the node stops. Logs each broker that becomes silent, or calls again.
pub(crate) async fn watch_brokers(controller: Arc<Controller>) {
    let context = &controller.context;
    let mut silent = BTreeSet::new();
    while !context.stop.is_cancelled() {
        let found = controller.decide(|issuer| Ok((too_old_brokers(&issuer), planned_brokers(issuer)))).await;
        if let Ok((too_old, planned)) = found {
            context.controller.brokers.follow_plan(planned);
            context.controller.brokers.note_too_old(|node| too_old.contains(node));
        }
        context.controller.questions.drop_abandoned(context.clock.now());
        let reached = context.control.reached().await;
        context.controller.brokers.note_reached(|node| reached.contains_key(node), context.clock.now());
        let before = std::mem::take(&mut silent);
        for status in context.controller.brokers.list(context.clock.now()) {
            let was_silent = before.contains(&status.broker);
            if status.state == BrokerState::Silent {
                if !was_silent {
                    tracing::warn!(broker = status.broker, "a broker has stopped calling the controller");
                }
                silent.insert(status.broker);
            } else if was_silent && status.last_call_s.is_some() {
                tracing::info!(broker = status.broker, "a silent broker calls the controller again");
            }
        }
        context.stop.run_until_cancelled(tokio::time::sleep(BROKERS_POLL_INTERVAL)).await;
    }
}

/// Returns the brokers whose last report shows a release that is too old. The reports are files, so a restarted
/// controller also knows such a broker while that broker is away.
fn too_old_brokers(issuer: &Issuer<'_>) -> BTreeSet<NodeId> {
    let is_too_old = |node: &&NodeId| reports::read(issuer.directory, node).is_some_and(|report| report.is_too_old());
    issuer.plan.nodes.iter().map(|node| &node.id).filter(is_too_old).cloned().collect()
}

/// Returns all brokers except the controller, with the states that the directory records for them.
fn planned_brokers(Issuer { directory, plan, bundle, .. }: Issuer<'_>) -> Vec<(NodeId, BrokerState)> {
    let state = |node: &NodePlan| match reports::membership(directory, plan, bundle, node) {
        // A revocation in the plan does not delete the broker's report.
        Membership::Reported(_) if reports::has_revoked_certificate(directory, bundle, &node.id) => {
            BrokerState::Revoked
        }
        Membership::Reported(_) => BrokerState::Awaited,
        Membership::Silent => BrokerState::NeverCalled,
        Membership::Revoked => BrokerState::Revoked,
        Membership::NotJoined => BrokerState::NotJoined,
    };
    plan.nodes.iter().filter(|node| !node.is_controller()).map(|node| (node.id.clone(), state(node))).collect()
}
