//! Serves several protocols on one TCP port, selected by the ALPN in each TLS ClientHello. `single_port` and the
//! controller's `enroll_port` use this module.
//!
//! The port only dispatches connections. Each service does the whole handshake itself, with its own verifier, its own
//! handshake limit and only its own protocols. A wrong dispatch therefore grants no role, and a flood of one service
//! does not use up the handshake slots of the others.

use std::time::Duration;

use glocal_core::limits::HANDSHAKE_MS_MAX;
use glocal_net::handshakes::{HandshakeSlot, Handshakes};
use glocal_net::hello::{self, HELLO_BYTES_MAX};
use tokio::net::{TcpListener, TcpStream};

use super::next_connection;
use crate::context::Context;
use crate::limits::HELLOS_MAX;
use crate::trust::tls::{ALPN_HTTP, ALPN_NATIVE, ALPN_NATS, ALPN_TUNNEL};

/// Dispatches the connections of a port until the node stops.
pub async fn serve(context: Context, listener: TcpListener) {
    let hellos = Handshakes::new(context.clock).charged_to(context.shared.tenants().memory(), HELLO_BYTES_MAX);
    while let Some((stream, remote)) = next_connection(&context, &listener, &context.stop).await {
        let slots_max = context.ports.descriptors.places().handshakes.min(HELLOS_MAX);
        match hellos.enter(remote, slots_max).await {
            Some(slot) => drop(tokio::spawn(dispatch(context.clone(), stream, slot))),
            None => context.counters.connections_refused.add(1),
        }
    }
}

/// Peeks at a connection's ClientHello, and queues the connection for the service that its ALPN selects.
async fn dispatch(context: Context, stream: TcpStream, place: Box<HandshakeSlot>) {
    let arrivals = &*context.ports.arrivals;
    let is_controller = context.config().controller.is_some();
    let queue_of = |protocol: &[u8]| match protocol {
        ALPN_TUNNEL => Some(&arrivals.tunnels),
        ALPN_NATIVE | ALPN_NATS => Some(&arrivals.sessions),
        ALPN_HTTP if is_controller => Some(&arrivals.enrolments),
        _ => None,
    };
    // Many HTTP clients send no ALPN. Either fallback service refuses unknown protocols with the proper TLS alert.
    let otherwise = if is_controller { &arrivals.enrolments } else { &arrivals.sessions };
    let sorted = async {
        let (stream, queue) = hello::peek(stream, || place.on_data(), |hello| hello.alpn()?.find_map(queue_of)).await?;
        let sent = queue.unwrap_or(otherwise).sender.send((stream, place.remote())).await;
        sent.map_err(|_| std::io::Error::other("the broker is shutting down"))
    };
    let failure = match place.step(Duration::from_millis(HANDSHAKE_MS_MAX), sorted).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(unfinished) => unfinished.to_string(),
    };
    context.counters.handshakes_failed.add(1);
    tracing::debug!(remote = %place.remote(), "handshake failed: {failure}");
}
