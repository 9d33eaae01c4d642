//! The port for NATS applications, which all share one client identity.
//!
//! When the broker closes an application's session, the proxy closes its connection too. NATS clients then reconnect
//! and renew their subscriptions. The proxy dials any broker that responds, with the current certificate.

mod greeting;
mod relay;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::oneshot;

pub use self::relay::{Relay, needs_login};
use crate::ACCEPT_PAUSE;

/// Maximum number of clients that have not sent `CONNECT`. The oldest one is evicted, so unauthenticated connections
/// cannot lock clients out.
const PROXY_GREETINGS_MAX: usize = 256;

/// Serves the clients of a port.
pub async fn serve(listener: TcpListener, relay: Arc<Relay>) -> Infallible {
    // One entry for each client that has not sent `CONNECT`. Dropping an entry evicts its client.
    let mut places: VecDeque<oneshot::Sender<()>> = VecDeque::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                relay.count_refusal(&format!("no connection can be accepted: {error}"));
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        places.retain(|place| !place.is_closed());
        if places.len() == PROXY_GREETINGS_MAX {
            places.pop_front();
        }
        let (place, eviction) = oneshot::channel();
        places.push_back(place);
        tokio::spawn(Arc::clone(&relay).serve(stream, eviction));
    }
}
