//! Returns to a restored controller the data that it has lost: revocations, and the newest rules of tenants.
//!
//! A controller never lifts a revocation on purpose. After a restore, however, it can sign a newer bundle that lacks a
//! revocation, and bridges spread that bundle before this broker calls. The broker therefore keeps a *witness* in
//! `state_dir`: the last bundle that contained all revocations that the broker has seen.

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
    if is_better
        && let Ok(bytes) = envelope_of(&holding, |_| true).encode()
        && let Err(error) = write(&witness_path(context), &bytes)
    {
        tracing::warn!("this broker could not give its revocations back to a restored controller: {error}");
    }
}

/// Sends the witness and the bundle in force to the controller, if they contain data that the bundle in `answer` lacks.
/// Returns true if the controller has gained data, so that the bundle must be fetched again.
pub(super) async fn return_lost_data(
    context: &Context,
    controller: &Controller,
    answer: &[u8],
) -> Result<bool, EnrollError> {
    let Ok(envelope) = Envelope::decode(answer) else { return Ok(false) };
    let Ok(offered) = bundle::unverified(&envelope) else { return Ok(false) };
    let mut has_gained = false;
    if let Some((file, _)) = read_witness(context).filter(|(_, witness)| witness.revokes_more_than(&offered))
        && let Some(gained_from_witness) = send(controller, &file).await?
    {
        has_gained = gained_from_witness;
        // The error is ignored: a leftover witness is only sent again.
        let _ = std::fs::remove_file(witness_path(context));
    }
    let holding = context.reloader.holding();
    if is_ahead(holding.bundle(), &offered, envelope.node.is_some()) {
        has_gained |= send(controller, &envelope_of(&holding, |_| true)).await? == Some(true);
    }
    Ok(has_gained)
}

/// Returns true if the bundle in force has anything that the controller lacks. `is_complete` is true if the `offered`
/// bundle has all its sections.
fn is_ahead(in_force: &Bundle, offered: &Bundle, is_complete: bool) -> bool {
    let [own, other] = [in_force, offered].map(Bundle::head);
    let is_as_new = (own.epoch, own.version) >= (other.epoch, other.version);
    (is_as_new && (own != other || !is_complete)) || in_force.revokes_more_than(offered)
}

/// Uploads a bundle, and returns true if the controller has gained data from it. Returns `None` if the controller
/// refuses the upload.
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
