//! Detects and refuses brokers of the old release ccba7be, which cannot keep a connection (*bridge*) with later
//! releases.
//!
//! An outdated broker sends the same hello as later releases. It is recognised by a retired frame that it sends as soon
//! as the bridge is up. This broker then remembers the peer's *incarnation*, a number that grows with each start, and
//! refuses its hellos, so that the bridge does not flap. An upgrade restarts the peer with a new incarnation.

use glocal_wire::FrameError;
use glocal_wire::control::{BridgeError, RETIRED_PROBE_KIND};

use super::ended::Ended;
use crate::context::edges::status::Failure;

/// Returns the reason for closing a bridge to an outdated peer.
pub(super) fn outdated_peer() -> Ended {
    Ended::new(Failure::Version, "the peer's release is too old for a bridge to this one: upgrade glocal on the peer")
}

/// Returns the error frame for an outdated peer. Its text is addressed to the peer's operator.
pub(super) fn notice() -> BridgeError {
    let text = "version: this release is too old for a bridge to the peer: upgrade glocal on this broker";
    BridgeError { code: Failure::Version.code().to_owned(), text: text.to_owned() }
}

/// Converts the error of a frame on the control stream.
pub(super) fn of_bad_frame(error: &FrameError) -> Ended {
    match error {
        FrameError::UnknownKind(RETIRED_PROBE_KIND) => outdated_peer(),
        _ => Ended::new(Failure::Fault, error),
    }
}
