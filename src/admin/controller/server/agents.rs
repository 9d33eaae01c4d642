//! Handles the HTTP request with which a client (*agent*) fetches the certificates of another client of its tenant.

use glocal_core::name::NodeId;
use glocal_enroll::Chain;
use glocal_enroll::api::Certificates;
use glocal_os::clock::unix_now;

use super::call::{Call, Response, json};
use super::queues::Queue;
use crate::issuer::Refusal;

/// Responds with the valid certificates of `<region>/<agent>`. The tenant comes from the caller's certificate.
pub(super) async fn certificates(call: Call, name: &str) -> Result<Response, Refusal> {
    let caller = call.controller.context.trust().identify_client(&call.peer.chain, unix_now());
    let tenant = caller.map_err(Refusal::of_certificate)?.tenant().clone();
    let agent = NodeId::parse(name).map_err(|_| Refusal::Invalid("the name is not <region>/<name>".to_owned()))?;
    // A controller restored from a backup could list keys that have been revoked since.
    call.controller.require_settled()?;
    let queue = Queue::Lookups(tenant.clone());
    let leaves = call.controller.decide_in(queue, move |issuer| issuer.certificates_of(&tenant, &agent)).await?;
    Ok(json(&Certificates { certificates: leaves.iter().map(Chain::leaf_to_pem).collect() }))
}
