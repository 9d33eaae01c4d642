//! Error messages for publishes and requests that could not reach a broker because of a network partition (*cut*).

use anyhow::anyhow;
use glocal_client::{Client, Denied, Unreached, UnreachedTotals};
use glocal_core::deny::Deny;

use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::counted;

const HINT: &str = "try again when the edge is up; at a broker, 'glocal edges' shows why it is down";

/// Returns true if a publish has failed in a cut. The broker has not refused it, and takes further ones.
pub(crate) fn is_cut(denied: &Denied) -> bool {
    denied.code == Deny::Unreachable.code()
}

/// Returns the error of a request without responders, if a cut has caused it. `about` names the missing responder.
pub(crate) fn unanswered(client: &Client, about: &str) -> Option<anyhow::Error> {
    let cut = client.take_cut_of_last_request()?;
    Some(with_hint(anyhow!("{about}: {}", cut.cause()), HINT))
}

/// Returns the line of `pub --ack` about a message that has missed a broker, without its subject.
pub(crate) fn outcome(unreached: &Unreached, success: &str) -> String {
    let word = if unreached.is_failure() { "failed" } else { success };
    format!("{word} unreachable={}", unreached.brokers)
}

/// Returns an error if one of `sent` messages has failed.
pub(crate) fn check(totals: &UnreachedTotals, sent: u64) -> anyhow::Result<()> {
    let Some(last) = totals.last.as_ref().filter(|_| totals.failed > 0) else { return Ok(()) };
    let error = match sent {
        1 => anyhow!("{last}"),
        _ => anyhow!("{} of {} failed: {last}", totals.failed, counted(sent, "message")),
    };
    Err(with_hint(error, HINT))
}
