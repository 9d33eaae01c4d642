//! Accepts connections for the listeners of clients, bridges and operators.

use std::net::SocketAddr;
use std::time::Duration;

use glocal_core::limits::QUIC_HANDSHAKE_BYTES;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::Context;
use crate::net::handshakes::{Handshakes, Place};

/// Pause after the system refused a connection, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Returns the next connection. Logs errors of the system and retries. Returns `None` when `until` is cancelled.
pub async fn accepted(
    context: &Context,
    listener: &TcpListener,
    until: &CancellationToken,
) -> Option<(TcpStream, SocketAddr)> {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = until.cancelled() => return None,
        };
        match accepted {
            Ok((stream, remote)) => return Some((stream, canonical(remote))),
            Err(error) => {
                if context.logs_unknown_peer() {
                    tracing::warn!("a connection could not be accepted: {error}");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Returns the next QUIC connection, with one of at most `max` places. Returns `None` when `until` is cancelled.
pub(crate) async fn accepted_quic(
    context: &Context,
    endpoint: &quinn::Endpoint,
    handshakes: &Handshakes,
    max: usize,
    until: &CancellationToken,
) -> Option<(quinn::Incoming, Box<Place>)> {
    let handshakes = handshakes.charged_to(context.shared.tenants().memory(), QUIC_HANDSHAKE_BYTES);
    loop {
        let incoming = tokio::select! {
            incoming = endpoint.accept() => incoming?,
            () = until.cancelled() => return None,
        };
        if handshakes.held() >= handshakes.places(max) / 2 && !incoming.remote_address_validated() {
            // Packets with forged source addresses must not use up the places.
            drop(incoming.retry());
            continue;
        }
        if let Some(place) = handshakes.enter(canonical(incoming.remote_address()), max).await {
            // The first packet has arrived.
            place.on_data();
            return Some((incoming, place));
        }
        context.counters.connections_refused.add(1);
        incoming.refuse();
    }
}

/// Converts an IPv4-mapped IPv6 address to the IPv4 address.
fn canonical(remote: SocketAddr) -> SocketAddr {
    SocketAddr::new(remote.ip().to_canonical(), remote.port())
}
