//! Gives a restored controller back what it has lost: revocations, and the newest rules of tenants.
//!
//! A controller never lifts a revocation on purpose. But it can sign a newer bundle without one, and bridges spread
//! that before this broker calls. So the broker keeps a *witness* in `state_dir`: the last bundle that had all
//! revocations it has seen.

use std::path::PathBuf;

use glocal_core::access::bundle::Bundle;
use glocal_enroll::{Controller, EnrollError, api};
use glocal_fabric::bundle;
use glocal_node::context::Context;
use glocal_wire::bundle::Envelope;

use crate::directory::{envelope_of, write};

const WITNESS: &str = "revocations.glocal";

/// Makes the bundle in force the witness, if it has gained revocations and lost none.
pub(super) fn keep_witness(context: &Context) {
    let holding = context.reloader.holding();
    let in_force = holding.bundle();
    let is_better = match read_witness(context) {
        Some((_, witness)) => in_force.revokes_more_than(&witness) && !witness.revokes_more_than(in_force),
        None => in_force.has_revocations(),
    };
    let file = is_better.then(|| envelope_of(&holding, |_| true).encode().ok()).flatten();
    if let Some(Err(error)) = file.map(|bytes| write(&witness_path(context), &bytes)) {
        tracing::warn!("this broker could not give its revocations back to a restored controller: {error}");
    }
}

/// Sends the controller those bundles of this broker that have more than its `answer`. Returns true if the controller
/// has a better answer now.
pub(super) async fn give_back(context: &Context, controller: &Controller, answer: &[u8]) -> Result<bool, EnrollError> {
    let Ok(envelope) = Envelope::decode(answer) else { return Ok(false) };
    let Ok(offered) = bundle::unverified(&envelope) else { return Ok(false) };
    let mut has_learnt = false;
    if let Some((file, _)) = read_witness(context).filter(|(_, witness)| witness.revokes_more_than(&offered))
        && let Some(is_news) = send(controller, &file).await?
    {
        has_learnt = is_news;
        // A witness that stays is only sent again.
        let _ = std::fs::remove_file(witness_path(context));
    }
    let holding = context.reloader.holding();
    if is_ahead(holding.bundle(), &offered, envelope.node.is_some()) {
        has_learnt |= send(controller, &envelope_of(&holding, |_| true)).await? == Some(true);
    }
    Ok(has_learnt)
}

/// Returns true if the bundle in force has anything that the controller lacks. An answer `is_complete` if it lacks no
/// section.
fn is_ahead(in_force: &Bundle, offered: &Bundle, is_complete: bool) -> bool {
    let [own, other] = [in_force, offered].map(Bundle::head);
    let is_as_new = (own.epoch, own.version) >= (other.epoch, other.version);
    (is_as_new && (own != other || !is_complete)) || in_force.revokes_more_than(offered)
}

/// Returns true if the bundle was news. Returns `None` if the controller does not take bundles back, as that of 0.7.0.
async fn send(controller: &Controller, file: &Envelope) -> Result<Option<bool>, EnrollError> {
    match controller.post_bytes(api::RETURNS, file.encode().unwrap_or_default()).await {
        Ok(answer) => Ok(serde_json::from_slice(&answer).ok()),
        Err(error) if error.is_transient() => Err(error),
        Err(_) => Ok(None),
    }
}

fn read_witness(context: &Context) -> Option<(Envelope, Bundle)> {
    let envelope = bundle::read(&witness_path(context)).ok()?;
    let witness = bundle::unverified(&envelope).ok()?;
    Some((envelope, witness))
}

fn witness_path(context: &Context) -> PathBuf {
    context.config().state_dir.join(WITNESS)
}
