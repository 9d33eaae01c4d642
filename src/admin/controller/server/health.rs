//! Receives the health reports in which brokers send their problems to the controller. The reports stay in memory, and
//! only the operator's tools show them.

use std::time::Duration;

use glocal_core::limits::HEALTH_BYTES_MAX;
use glocal_protocol::health::Health;

use super::call::{Call, Response, json};
use super::queues::Queue;
use crate::directory::served;
use crate::issuer::Refusal;

/// Delay before each report is read. The reports of one broker are serialised, so it can send at most two per second.
const READ_DELAY: Duration = Duration::from_millis(500);

/// Receives the report of the broker that the certificate names.
pub(super) async fn receive(mut call: Call) -> Result<Response, Refusal> {
    let node = call.broker().map_err(Refusal::of_certificate)?;
    // A waiting request keeps its slot in the pool of handshakes, so a flood of requests only evicts connections from
    // the same network.
    let _turn = call.controller.queues.wait_for_head(Queue::Health(node.clone())).await?;
    call.peer.authenticated.cancel();
    tokio::time::sleep(READ_DELAY).await;
    let body = call.body(HEALTH_BYTES_MAX).await?;
    // The parser's error is dropped, because it would copy the sender's input into the log.
    let mut health: Health =
        serde_json::from_slice(&body).map_err(|_| Refusal::Invalid("the report is malformed".to_owned()))?;
    let context = &call.controller.context;
    // A tenant must not learn of a broker that does not serve it, so such problems lose their tenant. The operator
    // still sees them.
    let given = served::current_tenants(&call.controller.plan(), context.trust().bundle(), &node);
    for problem in &mut health.problems {
        problem.tenant.take_if(|tenant| !given.contains(tenant));
    }
    context.controller.brokers.note_health(node, health, context.clock.now());
    Ok(json(&serde_json::Map::new()))
}
