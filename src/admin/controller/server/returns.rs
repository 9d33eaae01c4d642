//! Handles the HTTP request with which a broker uploads a bundle to a controller that was restored from a backup.
//!
//! The bundle is authenticated by its signature. A stolen broker can therefore only replay data that the fabric has
//! signed.

use std::time::Duration;

use glocal_node::trust::read_bundle;
use glocal_os::clock::unix_now;

use super::call::{Call, Response, json};
use super::queues::Queue;
use crate::directory::ChangeError;
use crate::issuer::Refusal;

/// Maximum size of an uploaded bundle, in bytes. The controller holds at most one for each broker in memory.
const RETURNED_BUNDLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Delay before the controller reads an uploaded bundle, in milliseconds. This limits the rate of uploads, because each
/// one makes the controller read its own bundles.
const RETURNED_BUNDLE_PAUSE_MS: u64 = 500;

/// Merges the data that an uploaded bundle has in addition to the bundle in force. Responds with true if there was any.
pub(super) async fn receive(mut call: Call) -> Result<Response, Refusal> {
    let node = call.broker().map_err(Refusal::of_certificate)?;
    // Wait in the queue before reading the body, so that the controller buffers at most one body for each broker.
    let _turn = call.controller.queues.wait_for_head(Queue::Returns(node.clone())).await?;
    call.peer.authenticated.cancel();
    tokio::time::sleep(Duration::from_millis(RETURNED_BUNDLE_PAUSE_MS)).await;
    let body = call.body(RETURNED_BUNDLE_BYTES_MAX).await?;

    let context = &call.controller.context;
    let trust = context.trust();
    let in_force = trust.bundle().head();
    let file = read_bundle(&body, trust.configured_roots(), in_force.version, unix_now());
    let mut has_new_data = false;
    if let Ok(file) = file {
        let offered = context.reloader.offer(context, file.signed, file.pieces, false, &node.to_string()).await;
        has_new_data = offered.unwrap_or(false);
    }

    // Even a bundle that is not taken into force may have revocations that the controller has lost.
    let kept = call.controller.decide(move |issuer| {
        let directory = issuer.directory.on_behalf_of(format!("broker {node}"));
        let kept = directory
            .lock_for_change()
            .map_err(ChangeError::from)
            .and_then(|turn| turn.restore_lost_revocations(Some(&body)));
        kept.map_err(|error| {
            tracing::warn!("the revocations that {node} has given back are not in force: {error}");
            Refusal::NotReady("it cannot sign the revocations of this broker again; its log has the cause".to_owned())
        })
    });
    if kept.await? {
        context.reloader.reload(context).await;
        has_new_data |= context.trust().bundle().head().version > in_force.version;
    }
    Ok(json(&has_new_data))
}
