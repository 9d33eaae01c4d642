//! QUIC settings for the [`Pace`] of a bridge. A calm edge has rarer keep-alives. A metered one has very rare ones, and no path MTU
//! discovery.
//!
//! quinn fixes the timers of a connection before its handshake, when the accepter does not know the edge yet. So the dialler asks
//! for these timers with a mark in the connection id of its first packet. The handshake authenticates that id (RFC 9000,
//! section 7.3). An accepter that does not know the mark keeps its own keep-alives, which show both ends that the other one lives.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::limits::{
    CALM_ACCEPTER_KEEP_ALIVE_MS, CALM_KEEP_ALIVE_MS, METERED_ACCEPTER_KEEP_ALIVE_MS, METERED_IDLE_MS_MAX,
    METERED_KEEP_ALIVE_MS,
};
use glocal_core::mesh::edge::Pace;
use quinn::{ConnectionId, TransportConfig};

use super::{TlsError, bridge_transport, tunnel_transport};
use crate::os::random::rand_u64;

/// Beginnings of the connection id. Eight random bytes follow.
const CALM_MARK: &[u8] = b"calmedg1";
const METERED_MARK: &[u8] = b"metered1";

/// Transport of a connection's packets.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Way {
    Udp,
    Tunnel,
}

/// Changes the settings of a dial to those of a pace.
pub(crate) fn ask(config: &mut quinn::ClientConfig, way: Way, pace: Pace) -> Result<(), TlsError> {
    let mut transport = match way {
        Way::Udp => bridge_transport()?,
        Way::Tunnel => tunnel_transport()?,
    };
    let mark = match pace {
        Pace::Fast => None,
        Pace::Calm => {
            calm(&mut transport, CALM_KEEP_ALIVE_MS);
            Some(CALM_MARK)
        }
        Pace::Metered => {
            meter(&mut transport, METERED_KEEP_ALIVE_MS)?;
            Some(METERED_MARK)
        }
    };
    config.transport_config(Arc::new(transport));
    if let Some(mark) = mark {
        let marked = move || ConnectionId::new(&[mark, &rand_u64().to_le_bytes()].concat());
        config.initial_dst_cid_provider(Arc::new(marked));
    }
    Ok(())
}

/// Changes the accepter's settings for a connection to those that its dialler asks for.
pub(crate) fn answer(transport: &mut TransportConfig, incoming: &quinn::Incoming) -> Result<(), TlsError> {
    let id = incoming.orig_dst_cid();
    if id.starts_with(CALM_MARK) {
        calm(transport, CALM_ACCEPTER_KEEP_ALIVE_MS);
    } else if id.starts_with(METERED_MARK) {
        meter(transport, METERED_ACCEPTER_KEEP_ALIVE_MS)?;
    }
    Ok(())
}

fn calm(transport: &mut TransportConfig, keep_alive_ms: u64) {
    transport.keep_alive_interval(Some(Duration::from_millis(keep_alive_ms)));
}

fn meter(transport: &mut TransportConfig, keep_alive_ms: u64) -> Result<(), TlsError> {
    // A probe for a larger packet is not repeated, so its loss would look like a silent peer.
    transport
        .mtu_discovery_config(None)
        .keep_alive_interval(Some(Duration::from_millis(keep_alive_ms)))
        .max_idle_timeout(Some(Duration::from_millis(METERED_IDLE_MS_MAX).try_into()?));
    Ok(())
}
