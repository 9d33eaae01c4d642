//! QUIC settings for a *metered edge*, a link between brokers that is paid by the byte: rare keep-alives, and no path MTU
//! discovery.
//!
//! quinn fixes the timers of a connection before its handshake, when the accepter does not know the edge yet. So the dialler asks
//! for these timers with a mark in the connection id of its first packet. The handshake authenticates that id (RFC 9000,
//! section 7.3). An accepter that does not know the mark keeps its own keep-alives, which show both ends that the other one lives.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::limits::{METERED_ACCEPTER_KEEP_ALIVE_MS, METERED_IDLE_MS_MAX, METERED_KEEP_ALIVE_MS};
use quinn::{ConnectionId, TransportConfig};

use super::{TlsError, bridge_transport, tunnel_transport};
use crate::os::random::rand_u64;

/// Beginning of the connection id. Eight random bytes follow.
const MARK: &[u8] = b"metered1";

/// Transport of a connection's packets.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Way {
    Udp,
    Tunnel,
}

/// Changes the settings of a dial to those of a metered edge.
pub(crate) fn ask(config: &mut quinn::ClientConfig, way: Way) -> Result<(), TlsError> {
    let mut transport = match way {
        Way::Udp => bridge_transport()?,
        Way::Tunnel => tunnel_transport()?,
    };
    slow_down(&mut transport, METERED_KEEP_ALIVE_MS)?;
    let marked = || ConnectionId::new(&[MARK, &rand_u64().to_le_bytes()].concat());
    config.transport_config(Arc::new(transport)).initial_dst_cid_provider(Arc::new(marked));
    Ok(())
}

/// Changes the accepter's settings for a connection, if its dialler asks for a metered edge.
pub(crate) fn answer(transport: &mut TransportConfig, incoming: &quinn::Incoming) -> Result<(), TlsError> {
    if incoming.orig_dst_cid().starts_with(MARK) {
        slow_down(transport, METERED_ACCEPTER_KEEP_ALIVE_MS)?;
    }
    Ok(())
}

fn slow_down(transport: &mut TransportConfig, keep_alive_ms: u64) -> Result<(), TlsError> {
    // A probe for a larger packet is not repeated, so its loss would look like a silent peer.
    transport
        .mtu_discovery_config(None)
        .keep_alive_interval(Some(Duration::from_millis(keep_alive_ms)))
        .max_idle_timeout(Some(Duration::from_millis(METERED_IDLE_MS_MAX).try_into()?));
    Ok(())
}
