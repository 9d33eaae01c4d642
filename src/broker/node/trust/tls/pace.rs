//! QUIC settings for the [`Pace`] of a bridge. A calm edge sends keep-alives less often. A metered edge sends them very
//! rarely, and has no path MTU discovery. An asymmetric edge sends fewer acknowledgements, with QUIC's ACK frequency
//! extension.
//!
//! quinn fixes the timers of a connection before its handshake, when the accepting broker does not know the edge yet.
//! The dialler therefore requests the timers with a mark in the connection id of its first packet. The handshake
//! authenticates that id (RFC 9000, section 7.3). A broker that does not know the mark keeps its default keep-alives,
//! which still show both ends that the other is alive.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::limits::{
    CALM_ACCEPTER_KEEP_ALIVE_MS, CALM_KEEP_ALIVE_MS, METERED_ACCEPTER_KEEP_ALIVE_MS, METERED_IDLE_MS_MAX,
    METERED_KEEP_ALIVE_MS,
};
use glocal_core::mesh::edge::Pace;
use glocal_core::mesh::stated_path::{PACKETS_PER_RARE_ACK, RARE_ACK_DELAY_MICROS};
use glocal_os::random::rand_u64;
use quinn::{AckFrequencyConfig, ConnectionId, TransportConfig};

use super::{TlsError, bridge_transport, tunnel_transport};

/// Prefixes of the connection id, one for each pace. Eight random bytes follow.
const CALM_MARK: &[u8] = b"calmedg1";
const METERED_MARK: &[u8] = b"metered1";
const FAST_MARK: &[u8] = b"fastedg1";
/// Suffix of the connection id, after the random bytes, that requests rare acknowledgements.
const RARE_ACKS_MARK: &[u8] = b"ack1";

/// Timers of a connection, which cannot change after its dial.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timers {
    pub(crate) pace: Pace,
    pub(crate) has_rare_acks: bool,
}

/// Transport of a connection's packets.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PacketTransport {
    Udp,
    Tunnel,
}

/// Applies the timers to the configuration of a dial, and marks its connection id so that the peer applies them, too.
pub(crate) fn request_timers(
    config: &mut quinn::ClientConfig,
    packets: PacketTransport,
    timers: Timers,
) -> Result<(), TlsError> {
    let mut transport = match packets {
        PacketTransport::Udp => bridge_transport()?,
        PacketTransport::Tunnel => tunnel_transport()?,
    };
    let mark = match timers.pace {
        Pace::Fast if timers.has_rare_acks => Some(FAST_MARK),
        Pace::Fast => None,
        Pace::Calm => {
            set_calm_timers(&mut transport, CALM_KEEP_ALIVE_MS);
            Some(CALM_MARK)
        }
        Pace::Metered => {
            set_metered_timers(&mut transport, METERED_KEEP_ALIVE_MS)?;
            Some(METERED_MARK)
        }
    };
    if timers.has_rare_acks {
        ask_for_rare_acks(&mut transport);
    }
    config.transport_config(Arc::new(transport));
    if let Some(mark) = mark {
        let suffix = if timers.has_rare_acks { RARE_ACKS_MARK } else { &[] };
        let marked = move || ConnectionId::new(&[mark, &rand_u64().to_le_bytes(), suffix].concat());
        config.initial_dst_cid_provider(Arc::new(marked));
    }
    Ok(())
}

/// Applies the timers that the dialler's connection id requests to an incoming connection.
pub(crate) fn apply_requested_timers(
    transport: &mut TransportConfig,
    incoming: &quinn::Incoming,
) -> Result<(), TlsError> {
    let id = incoming.orig_dst_cid();
    if id.starts_with(CALM_MARK) {
        set_calm_timers(transport, CALM_ACCEPTER_KEEP_ALIVE_MS);
    } else if id.starts_with(METERED_MARK) {
        set_metered_timers(transport, METERED_ACCEPTER_KEEP_ALIVE_MS)?;
    }
    if id.ends_with(RARE_ACKS_MARK) {
        ask_for_rare_acks(transport);
    }
    Ok(())
}

/// Requests that the peer acknowledge this end's packets less often.
fn ask_for_rare_acks(transport: &mut TransportConfig) {
    let mut frequency = AckFrequencyConfig::default();
    frequency
        .ack_eliciting_threshold((PACKETS_PER_RARE_ACK - 1).into())
        .max_ack_delay(Some(Duration::from_micros(RARE_ACK_DELAY_MICROS)));
    transport.ack_frequency_config(Some(frequency));
}

fn set_calm_timers(transport: &mut TransportConfig, keep_alive_ms: u64) {
    transport.keep_alive_interval(Some(Duration::from_millis(keep_alive_ms)));
}

fn set_metered_timers(transport: &mut TransportConfig, keep_alive_ms: u64) -> Result<(), TlsError> {
    // MTU discovery is disabled, because its probes are not retransmitted, and a lost one would look like a silent
    // peer.
    transport
        .mtu_discovery_config(None)
        .keep_alive_interval(Some(Duration::from_millis(keep_alive_ms)))
        .max_idle_timeout(Some(Duration::from_millis(METERED_IDLE_MS_MAX).try_into()?));
    Ok(())
}
