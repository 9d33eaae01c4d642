//! The trait that the state machine of each client protocol implements, so that one I/O loop in the broker can serve
//! all protocols.
//!
//! A machine does no I/O and reads no clock (sans-I/O). The caller passes it input and the time, and carries out the
//! [`Effects`] that it collects. The caller keeps the input that the machine has not consumed, and passes it again. So
//! a machine can postpone an operation simply by not consuming it.

use std::fmt;
use std::sync::Arc;

use bytes::BytesMut;
use glocal_core::access::identity::Principal;
use glocal_core::deny::Deny;
use glocal_core::limits::HANDSHAKE_MS_MAX;
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::work::Work;
use glocal_core::time::Time;

use crate::session::client::Effects;

/// Reason to end a session that did not break its protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// Catalogued reason: expired certificate, revocation, shutdown of this node.
    Deny(Deny),
    /// The client did not answer probes.
    Silent,
    /// The client did not complete the handshake in time.
    Late,
}

/// Protocol machine of one client session.
pub trait Machine: Send {
    /// Protocol error that ends a session.
    type End: fmt::Display + fmt::Debug + Send + Sync;

    /// Returns the session's number.
    fn id(&self) -> u64;

    /// Returns the authenticated principal of the client.
    fn principal(&self) -> &Arc<Principal>;

    /// Returns the session's handle with its outgoing queue, once the handshake is complete.
    fn handle(&self) -> Option<&Arc<SessionHandle>>;

    /// Returns the time limit for the handshake in milliseconds.
    fn handshake_timeout_ms(&self) -> u64 {
        HANDSHAKE_MS_MAX
    }

    /// Appends the greeting of a protocol in which the server speaks first.
    fn greet(&mut self, _out: &mut BytesMut) {}

    /// Processes the complete operations at the front of `buffer` and returns their length in bytes.
    ///
    /// # Errors
    /// The reason to end the session. `effects` holds the results of earlier operations.
    fn on_bytes(&mut self, buffer: &[u8], now: Time, effects: &mut Effects) -> Result<usize, Self::End>;

    /// Does the work for the session's pulls, and returns the time of the next call. The caller must also call it when
    /// commands have taken effect, when the session is woken or has credit, and after it has closed the session's
    /// inbox.
    fn tend(&mut self, now: Time, effects: &mut Effects) -> Option<Time>;

    /// Frees the caches of a session that has ended. Returns true if this needs another turn.
    fn forget(&mut self, work: &mut Work) -> bool;

    /// Returns true if messages have left the session's lanes, and would be lost unless the client gets them.
    fn holds_messages(&self) -> bool {
        false
    }

    /// Appends a probe.
    fn probe(&self, number: u64, out: &mut BytesMut);

    /// Appends the announcement that the node shuts down in `grace_ms`.
    fn write_shutdown(&self, grace_ms: u32, out: &mut BytesMut);

    /// Appends the error message for a protocol error of the client.
    fn write_error(&self, end: &Self::End, out: &mut BytesMut);

    /// Appends the message that the node ends the session for `reason`.
    fn write_close(&self, reason: CloseReason, out: &mut BytesMut);
}
