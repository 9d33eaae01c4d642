//! Handles the HTTP request with which a broker gives a bundle back to a controller that was restored.
//!
//! The bundle proves itself by its signature. So a stolen broker can only remind the controller of what the fabric has
//! signed.

use std::time::Duration;

use glocal_node::trust::read_bundle;
use glocal_os::clock::unix_now;

use super::call::{Call, Response, json};
use super::queues::Queue;
use crate::directory::ChangeError;
use crate::issuer::Refusal;

/// Largest bundle that a broker gives back to a restored controller, in bytes. The controller holds one of each broker
/// in memory.
const RETURNED_BUNDLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Pause before the controller reads such a bundle, in milliseconds. Each makes it read its own, so a broker must not
/// send many.
const RETURNED_BUNDLE_PAUSE_MS: u64 = 500;

/// Takes what a bundle has beyond the one in force. Answers with true if that was anything.
pub(super) async fn take(mut call: Call) -> Result<Response, Refusal> {
    let node = call.broker().map_err(Refusal::of_certificate)?;
    // The turn comes before the body, so the controller holds one body of each broker.
    let _turn = call.controller.queues.turn(Queue::Returns(node.clone())).await?;
    call.peer.known.cancel();
    tokio::time::sleep(Duration::from_millis(RETURNED_BUNDLE_PAUSE_MS)).await;
    let body = call.body(RETURNED_BUNDLE_BYTES_MAX).await?;

    let context = &call.controller.context;
    let trust = context.trust();
    let in_force = trust.bundle().head();
    let file = read_bundle(&body, trust.configured_roots(), in_force.version, unix_now());
    let mut is_news = false;
    if let Ok(file) = file {
        let offered = context.reloader.offer(context, file.signed, file.pieces, false, &node.to_string()).await;
        is_news = offered.unwrap_or(false);
    }

    let kept = call.controller.decide(move |issuer| {
        let directory = issuer.directory.on_behalf_of(format!("broker {node}"));
        let kept = directory.turn().map_err(ChangeError::from).and_then(|turn| turn.keep_revocations(Some(&body)));
        kept.map_err(|error| {
            tracing::warn!("the revocations that {node} has given back are not in force: {error}");
            Refusal::NotReady("it cannot sign the revocations of this broker again; its log has the cause".to_owned())
        })
    });
    if kept.await? {
        context.reloader.reload(context).await;
        is_news |= context.trust().bundle().head().version > in_force.version;
    }
    Ok(json(&is_news))
}
