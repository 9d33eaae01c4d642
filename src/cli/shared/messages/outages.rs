//! Error messages for publishes and requests that could not reach a broker because of a network partition, which the
//! client library calls a *cut*.

use anyhow::anyhow;
use glocal_client::{Client, Denied, Unreached, UnreachedTotals};
use glocal_core::deny::Deny;

use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::counted;

const HINT: &str = "try again when the edge is up; at a broker, 'glocal edges' shows why it is down";

/// Returns true if a publish failed because of a partition. This is not a policy refusal, and the broker accepts
/// further messages.
pub(crate) fn is_partition(denied: &Denied) -> bool {
    denied.code == Deny::Unreachable.code()
}

/// Returns the error for a request without responders, if a partition caused it. `about` names the missing responder.
pub(crate) fn unanswered(client: &Client, about: &str) -> Option<anyhow::Error> {
    let cut = client.take_cut_of_last_request()?;
    Some(with_hint(anyhow!("{about}: {}", cut.cause()), HINT))
}

/// Returns the line that `pub --ack` prints for a message that did not reach every broker, without its subject.
pub(crate) fn outcome(unreached: &Unreached, success: &str) -> String {
    let word = if unreached.is_failure() { "failed" } else { success };
    format!("{word} unreachable={}", unreached.brokers)
}

/// Returns an error if any of the `sent` messages has failed.
pub(crate) fn check(totals: &UnreachedTotals, sent: u64) -> anyhow::Result<()> {
    if totals.failed == 0 {
        return Ok(());
    }
    let Some(last) = &totals.last else { return Ok(()) };
    let error = match sent {
        1 => anyhow!("{last}"),
        _ => anyhow!("{} of {} failed: {last}", totals.failed, counted(sent, "message")),
    };
    Err(with_hint(error, HINT))
}
