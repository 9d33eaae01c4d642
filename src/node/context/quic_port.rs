//! Accepts QUIC connections, and accounts for those that are closed.
//!
//! QUIC keeps a closed connection for three probe timeouts (RFC 9000, section 10.2), and the peer can make them long. A peer that
//! closes each connection at once would thus fill the memory without holding a place. So a closed connection counts as an unfinished
//! handshake of its address, until quinn has freed it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use glocal_core::limits::{QUIC_CLOSED_BYTES, QUIC_HANDSHAKE_BYTES};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Context;
use super::accept::canonical;
use crate::net::handshakes::{Handshakes, Place};

/// Endpoint with the configuration of its connections.
#[derive(Debug)]
pub(crate) struct QuicPort {
    pub(crate) endpoint: quinn::Endpoint,
    pub(crate) config: quinn::ServerConfig,
}

/// Connection that has a place, and whose handshake has not begun.
#[derive(Debug)]
pub(crate) struct Arrival {
    incoming: quinn::Incoming,
    config: Arc<quinn::ServerConfig>,
}

/// Memory of a connection after it is closed.
#[derive(Debug)]
pub(crate) struct Remains {
    freed: CancellationToken,
    remote: SocketAddr,
    handshakes: Handshakes,
    places_max: usize,
}

impl QuicPort {
    /// Returns the next connection, with one of at most `places_max` places. Returns `None` when `until` is cancelled.
    pub(crate) async fn accepted(
        &self,
        context: &Context,
        handshakes: &Handshakes,
        places_max: usize,
        until: &CancellationToken,
    ) -> Option<(Arrival, Box<Place>, Remains)> {
        let handshakes = handshakes.charged_to(context.shared.tenants().memory(), QUIC_HANDSHAKE_BYTES);
        loop {
            let incoming = until.run_until_cancelled(self.endpoint.accept()).await??;
            if handshakes.held() >= handshakes.places(places_max) / 2 && !incoming.remote_address_validated() {
                // Packets with forged source addresses must not use up the places.
                drop(incoming.retry());
                continue;
            }
            let remote = canonical(incoming.remote_address());
            let Some(place) = handshakes.enter(remote, places_max).await else {
                context.counters.connections_refused.add(1);
                incoming.refuse();
                continue;
            };
            // The first packet has arrived.
            place.on_data();
            let (config, freed) = self.watched_config();
            return Some((Arrival { incoming, config }, place, Remains { freed, remote, handshakes, places_max }));
        }
    }

    /// Returns a configuration for one connection, and a token that is cancelled when the configuration is dropped. quinn has no
    /// event for the end of a closed connection, but keeps its configuration until then.
    fn watched_config(&self) -> (Arc<quinn::ServerConfig>, CancellationToken) {
        let freed = CancellationToken::new();
        let mut config = self.config.clone();
        config.time_source(Arc::new(WatchedTime { _dropped: freed.clone().drop_guard() }));
        (Arc::new(config), freed)
    }
}

/// The system's time, as a part of a configuration that can hold a guard.
struct WatchedTime {
    _dropped: DropGuard,
}

impl quinn::TimeSource for WatchedTime {
    fn now(&self) -> SystemTime {
        SystemTime::now()
    }
}

impl Arrival {
    /// Performs the handshake.
    pub(crate) async fn accept(self) -> Result<quinn::Connection, quinn::ConnectionError> {
        self.incoming.accept_with(self.config)?.await
    }
}

impl Remains {
    /// Accounts for the connection until quinn has freed it, or the shutdown begins. All its handles must have been dropped.
    pub(crate) async fn outlast(self, context: &Context) {
        let counted = async {
            // If no place is free, the pool already limits new connections from this address.
            if let Some(place) = self.handshakes.enter_free(self.remote, self.places_max) {
                place.hold_until_displaced().await;
            }
            let _memory = context.shared.tenants().memory().set_aside(QUIC_CLOSED_BYTES);
            std::future::pending::<()>().await;
        };
        context.lame_duck.run_until_cancelled(self.freed.run_until_cancelled(counted)).await;
    }
}
