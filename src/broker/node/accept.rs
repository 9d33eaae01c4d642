//! Accepts incoming connections for the ports of clients, brokers and operators. This file has the shared code for TCP.

pub(crate) mod enroll_proxy;
pub(crate) mod quic;
pub mod single_port;

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::context::Context;

/// Pause after the system refused a connection, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Returns the next connection. Logs system errors and retries. Returns `None` when `until` is cancelled.
pub async fn next_connection(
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
                if context.may_log_unknown_peer() {
                    tracing::warn!("a connection could not be accepted: {error}");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Converts an IPv4-mapped IPv6 address to the IPv4 address.
pub(crate) fn canonical(remote: SocketAddr) -> SocketAddr {
    SocketAddr::new(remote.ip().to_canonical(), remote.port())
}
