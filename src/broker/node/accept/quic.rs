//! Accepts QUIC connections for the listeners of clients and brokers.

use std::time::Duration;

use glocal_net::handshakes::{HandshakeSlot, Handshakes};
use glocal_net::quic_driver::Driver;
use tokio_util::sync::CancellationToken;

use super::canonical;
use crate::context::Context;
use crate::limits::QUIC_HANDSHAKE_BYTES;

/// Maximum time for which a refused QUIC connection keeps its slot and retransmits the reason, in milliseconds.
const QUIC_REFUSAL_MS: u64 = 1_000;

/// Returns the next connection, with one of at most `slots_max` handshake slots. Returns `None` when `until` is
/// cancelled.
pub(crate) async fn next_connection(
    context: &Context,
    endpoint: &quinn::Endpoint,
    handshakes: &Handshakes,
    slots_max: usize,
    until: &CancellationToken,
) -> Option<(quinn::Incoming, Box<HandshakeSlot>)> {
    let handshakes = handshakes.charged_to(context.shared.tenants().memory(), QUIC_HANDSHAKE_BYTES);
    loop {
        let incoming = until.run_until_cancelled(endpoint.accept()).await??;
        if handshakes.held() >= handshakes.slots(slots_max) / 2 && !incoming.remote_address_validated() {
            // Require address validation, so that packets with forged source addresses cannot use up the slots.
            drop(incoming.retry());
            continue;
        }
        let Some(slot) = handshakes.enter(canonical(incoming.remote_address()), slots_max).await else {
            context.counters.connections_refused.add(1);
            incoming.refuse();
            continue;
        };
        // The first packet has arrived.
        slot.on_data();
        return Some((incoming, slot));
    }
}

/// Frees a connection whose handshake has failed. The connection first keeps its slot for a moment, and retransmits the
/// reason for the refusal. Otherwise late packets would get a stateless reset, which can hide the reason from the peer.
pub(crate) async fn free_refused(driver: Driver, slot: Box<HandshakeSlot>) {
    let _ = slot.step(Duration::from_millis(QUIC_REFUSAL_MS), driver.ended()).await;
}
