//! Builds the TLS and QUIC configurations of listeners and diallers. They stay valid when roots or rules change,
//! because their verifiers always use the current ones.
//!
//! Only TLS 1.3 is used, with one provider that prefers post-quantum key exchange. The only exception is `mqtt_tls12`.
//! Resumption and early data are disabled, because a ticket would outlive a revocation. Windows, streams and migration
//! of QUIC are always set explicitly.
//!
//! Clients over QUIC and diallers of bridges may change their address, for example behind a NAT that has lost its
//! mapping. Only a new packet under the connection's keys migrates the connection, and QUIC validates the new path
//! before it sends much data there (RFC 9000, section 9).

pub(crate) mod pace;

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use glocal_core::deny::Deny;
use glocal_core::limits::{
    BRIDGE_DATAGRAM_BYTES_MAX, BRIDGE_STREAMS, HANDSHAKES_MAX, KEEP_ALIVE_MS, LOSS_OVERTAKING_PACKETS,
    LOSS_ROUND_TRIP_EIGHTHS, SEND_WINDOW_BYTES_BASE, SESSION_PING_MS,
};
use glocal_core::name::{NodeId, TenantId};
use glocal_net::congestion::{Controllers, PathControllers};
use glocal_net::read_ahead::RECORD_CIPHER_BYTES;
use glocal_net::tunnel::TUNNEL_PACKET_BYTES_MAX;
use glocal_os::live::Live;
use quinn::crypto::rustls::{NoInitialCipherSuite, QuicClientConfig, QuicServerConfig};
use quinn::{MtuDiscoveryConfig, TransportConfig, VarInt};
use quinn_proto::HashedConnectionIdGenerator;
use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ConfigBuilder, WantsVerifier};

use super::database::DatabaseVerifier;
use super::provider::provider_with_tls12;
use super::verifier::{Expected, PeerVerifier};
use super::{NodeIdentity, ServerCertificates, Trust};
use crate::limits::{
    BRIDGE_IDLE_MS_MAX, BRIDGE_STREAM_WINDOW_BYTES, BRIDGE_WINDOW_BYTES, NATIVE_SEND_WINDOW_BYTES_MIN,
    NATIVE_WINDOW_BYTES, NATIVE_WINDOW_BYTES_MIN, SESSION_PINGS_SUSPECT,
};

pub use super::provider::provider;

/// Maximum number of bytes that are buffered for an unaccepted QUIC connection.
const INCOMING_BYTES_MAX: u64 = 64 * 1024;
/// Maximum number of bytes that are buffered for all unaccepted connections of a port. Clients retransmit the packets
/// that are dropped beyond it.
const INCOMING_TOTAL_BYTES_MAX: u64 = 2 * 1024 * 1024;
/// Round-trip time that a bridge assumes until it has measured one, in milliseconds. A dial then retransmits its first
/// packet after 0.3, 0.9 and 2.1 s, and finds a restarted peer within 1.2 s.
const BRIDGE_RTT_MS_INITIAL: u64 = 100;

/// ALPN of native sessions, over TLS/TCP and QUIC.
pub const ALPN_NATIVE: &[u8] = b"glocal/1";
/// ALPN of NATS sessions that `glocal proxy` opens at the ports of native ones.
pub const ALPN_NATS: &[u8] = b"glocal-nats/1";
/// ALPN of HTTP. HTTP clients may also send no ALPN.
pub const ALPN_HTTP: &[u8] = b"http/1.1";
/// ALPN of bridges.
pub const ALPN_BRIDGE: &[u8] = b"glocal-bridge/1";
/// ALPN of tunnels, which carry a bridge over TCP.
pub const ALPN_TUNNEL: &[u8] = b"glocal-tunnel/1";
/// Server name for dialling bridges, which the API of QUIC requires. It is neither sent nor compared.
pub const BRIDGE_SERVER_NAME: &str = "bridge.glocal";

/// Reason why a configuration cannot be created. Only a provider without support for TLS 1.3 or QUIC causes this.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// rustls refuses the configuration.
    #[error("TLS configuration")]
    Tls(#[from] rustls::Error),
    /// The provider lacks the cipher suite for QUIC's first packets.
    #[error("QUIC configuration")]
    Quic(#[from] NoInitialCipherSuite),
    /// A duration is too long for QUIC.
    #[error("QUIC idle timeout")]
    Idle(#[from] quinn::VarIntBoundsExceeded),
}

/// Refuses a connection whose negotiated protocol is missing or wrong. QUIC already does this, TLS/TCP does not.
///
/// # Errors
/// [`Deny::Protocol`].
pub fn require_alpn(negotiated: Option<&[u8]>, expected: Option<&[u8]>) -> Result<(), Deny> {
    if negotiated == expected { Ok(()) } else { Err(Deny::Protocol) }
}

/// Configures native sessions over TLS/TCP, and those of a proxy.
pub(crate) fn native_tcp_server_config(trust: &Live<Trust>) -> Result<Arc<rustls::ServerConfig>, TlsError> {
    let mut config = native_server_config(trust)?;
    config.alpn_protocols.push(ALPN_NATS.to_vec());
    Ok(Arc::new(config))
}

/// Configures NATS sessions. NATS clients do not support ALPN.
pub(crate) fn nats_server_config(trust: &Live<Trust>) -> Result<Arc<rustls::ServerConfig>, TlsError> {
    let mut config = native_server_config(trust)?;
    config.alpn_protocols.clear();
    Ok(Arc::new(config))
}

/// Oldest form of TLS that `mqtt_port` accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldestTls {
    V13,
    /// TLS 1.2 with the extended master secret, which binds the keys to the certificates of the handshake (RFC 7627).
    V12,
    /// Any TLS 1.2. The known attack on it needs resumption and renegotiation, and this server has neither.
    V12WithoutEms,
}

/// Configures MQTT sessions. Few MQTT clients name a protocol by ALPN, and those use several names, so it is ignored.
/// For TLS 1.2, rustls has only suites with ECDHE and AEAD.
pub(crate) fn mqtt_server_config(
    trust: &Live<Trust>,
    oldest: OldestTls,
    record_bytes: usize,
) -> Result<Arc<rustls::ServerConfig>, TlsError> {
    let (provider, versions) = match oldest {
        OldestTls::V13 => (provider(), vec![&TLS13]),
        OldestTls::V12 | OldestTls::V12WithoutEms => (provider_with_tls12(), vec![&TLS13, &TLS12]),
    };
    let builder = rustls::ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions)?;
    let mut config = verifying_server(builder, ServerCertificates::new(trust), trust, Expected::Device);
    config.require_ems = oldest != OldestTls::V12WithoutEms;
    // The limit of rustls includes the header of a record, but not the bytes that encryption adds.
    config.max_fragment_size = Some(record_bytes - RECORD_CIPHER_BYTES);
    Ok(Arc::new(config))
}

/// Configures sessions on `http_port`.
pub(crate) fn http_server_config(trust: &Live<Trust>) -> Result<Arc<rustls::ServerConfig>, TlsError> {
    server_config(ServerCertificates::new(trust), trust, Expected::Client, ALPN_HTTP).map(Arc::new)
}

/// Configures HTTP on `enroll_port`. The chain of a peer is **not** verified.
///
/// # Errors
/// An error if the provider lacks TLS 1.3.
pub fn enrolment_server_config(trust: &Live<Trust>) -> Result<Arc<rustls::ServerConfig>, TlsError> {
    server_config(ServerCertificates::new(trust), trust, Expected::Applicant, ALPN_HTTP).map(Arc::new)
}

/// Configures native sessions over QUIC. The client opens one bidirectional stream. The windows are minimal at first.
pub(crate) fn native_quic_server_config(trust: &Live<Trust>) -> Result<quinn::ServerConfig, TlsError> {
    let tls = native_server_config(trust)?;
    // The transport of a living client acknowledges the probes, so QUIC needs to outlast only a few of them.
    let idle_ms = SESSION_PING_MS * u64::from(SESSION_PINGS_SUSPECT + 2);
    let mut transport = transport(idle_ms)?;
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(NATIVE_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(NATIVE_WINDOW_BYTES_MIN))
        .send_window(NATIVE_SEND_WINDOW_BYTES_MIN.into());
    quic_server_config(tls, transport, Migration::Allowed)
}

/// Configures bridges that other brokers dial.
pub(crate) fn bridge_server_config(
    trust: &Live<Trust>,
    certificates: Arc<ServerCertificates>,
) -> Result<quinn::ServerConfig, TlsError> {
    let tls = server_config(certificates, trust, Expected::Dialler, ALPN_BRIDGE)?;
    // Migration is enabled for each connection separately.
    quic_server_config(tls, bridge_transport()?, Migration::Refused)
}

/// Returns the configuration of [`bridge_server_config`] for one connection, which follows its peer to a new address.
pub(crate) fn migrating_bridge_config(
    shared: &quinn::ServerConfig,
    incoming: &quinn::Incoming,
) -> Result<Arc<quinn::ServerConfig>, TlsError> {
    let mut transport = bridge_transport()?;
    pace::apply_requested_timers(&mut transport, incoming)?;
    transport.congestion_controller_factory(Arc::new(PathControllers::default()));
    let mut config = shared.clone();
    config.transport_config(Arc::new(transport)).migration(true);
    Ok(Arc::new(config))
}

/// Configures the TLS of tunnels that other brokers dial.
pub(crate) fn tunnel_server_config(trust: &Live<Trust>) -> Result<Arc<rustls::ServerConfig>, TlsError> {
    server_config(ServerCertificates::new(trust), trust, Expected::Neighbour, ALPN_TUNNEL).map(Arc::new)
}

/// Configures the TLS of a tunnel that this side dials to `expected`. The server name is sent, so that an ingress can
/// route by it.
pub(crate) fn tunnel_client_config(
    trust: &Live<Trust>,
    expected: NodeId,
) -> Result<Arc<rustls::ClientConfig>, TlsError> {
    let mut config = client_config(trust, Expected::Tunnel(expected), trust.now().identity())?;
    config.alpn_protocols = vec![ALPN_TUNNEL.to_vec()];
    config.enable_sni = true;
    Ok(Arc::new(config))
}

/// Configures a connection inside a tunnel: like a bridge, but with packets of a fixed size.
pub(crate) fn tunnel_transport() -> Result<TransportConfig, TlsError> {
    let mut transport = bridge_transport()?;
    transport.mtu_discovery_config(None).initial_mtu(TUNNEL_PACKET_BYTES_MAX).min_mtu(TUNNEL_PACKET_BYTES_MAX);
    Ok(transport)
}

/// Configures the endpoint of bridges with its maximum datagram size.
pub(crate) fn bridge_endpoint_config() -> quinn::EndpointConfig {
    let mut config = quinn::EndpointConfig::default();
    let set = config.max_udp_payload_size(BRIDGE_DATAGRAM_BYTES_MAX).map(|_| ());
    debug_assert!(set.is_ok(), "the limit lies within QUIC's: {set:?}");
    config
}

/// Lets an endpoint close the connections of the node's earlier processes with stateless resets (RFC 9000 section
/// 10.3).
///
/// Each `port` needs its own keys. Otherwise a packet that is replayed to another port would yield a valid reset for
/// its connection.
pub(crate) fn with_stateless_resets(
    mut config: quinn::EndpointConfig,
    identity: &NodeIdentity,
    port: &str,
) -> quinn::EndpointConfig {
    let reset_key = identity.derive(&format!("glocal stateless resets of {port}"));
    // quinn responds only to packets whose connection id it could have generated itself.
    let id_key = identity.derive(&format!("glocal connection ids of {port}"));
    let id_key = u64::from_le_bytes(id_key.as_ref().first_chunk().copied().unwrap_or_default());
    config
        .reset_key(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, reset_key.as_ref())))
        .cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(id_key)))
        // The default allows only 50 resets a second for all clients together. No limit is needed against
        // amplification, because a reset is smaller than the packet that causes it.
        .min_reset_interval(Duration::ZERO);
    config
}

/// Configures a bridge that this side dials to `expected`. Use it with [`BRIDGE_SERVER_NAME`].
///
/// # Errors
/// An error if the provider lacks a requirement of QUIC.
pub fn bridge_client_config(trust: &Live<Trust>, expected: NodeId) -> Result<quinn::ClientConfig, TlsError> {
    quic_client_config(bridge_client_tls(trust, expected)?)
}

/// Configures a tenant's connection that this side dials to `expected`, with the certificate of `identity`. The server
/// name is sent, so that the peer can select a certificate for the tenant.
///
/// # Errors
/// An error if the provider lacks a requirement of QUIC.
pub fn tenant_client_config(
    trust: &Live<Trust>,
    expected: NodeId,
    tenant: TenantId,
    identity: &NodeIdentity,
) -> Result<quinn::ClientConfig, TlsError> {
    let mut tls = client_config(trust, Expected::Broker(expected, Some(tenant)), identity)?;
    tls.enable_sni = true;
    quic_client_config(tls)
}

/// Configures the TLS part of [`bridge_client_config`].
pub(super) fn bridge_client_tls(trust: &Live<Trust>, expected: NodeId) -> Result<rustls::ClientConfig, TlsError> {
    client_config(trust, Expected::Broker(expected, None), trust.now().identity())
}

fn client_config(
    trust: &Live<Trust>,
    expected: Expected,
    identity: &NodeIdentity,
) -> Result<rustls::ClientConfig, TlsError> {
    let own = Arc::new(SingleCertAndKey::from(identity.certified_key()));
    let mut config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PeerVerifier { trust: trust.clone(), expected }))
        .with_client_cert_resolver(own);
    config.alpn_protocols = vec![ALPN_BRIDGE.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    config.enable_sni = false;
    Ok(config)
}

/// Configures connections to a database. `identity` is for a server that demands a client certificate.
pub(crate) fn database_client_config(
    verifier: DatabaseVerifier,
    identity: Option<rustls::sign::CertifiedKey>,
) -> Result<rustls::ClientConfig, TlsError> {
    let (provider, versions) = if verifier.leniency.allows_tls12 {
        (provider_with_tls12(), vec![&TLS13, &TLS12])
    } else {
        (provider(), vec![&TLS13])
    };
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    Ok(config)
}

fn quic_client_config(tls: rustls::ClientConfig) -> Result<quinn::ClientConfig, TlsError> {
    let mut config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
    config.transport_config(Arc::new(bridge_transport()?));
    Ok(config)
}

fn native_server_config(trust: &Live<Trust>) -> Result<rustls::ServerConfig, TlsError> {
    server_config(ServerCertificates::new(trust), trust, Expected::Client, ALPN_NATIVE)
}

fn server_config(
    certificates: Arc<ServerCertificates>,
    trust: &Live<Trust>,
    expected: Expected,
    alpn: &[u8],
) -> Result<rustls::ServerConfig, TlsError> {
    let builder = rustls::ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
    let mut config = verifying_server(builder, certificates, trust, expected);
    config.alpn_protocols = vec![alpn.to_vec()];
    Ok(config)
}

/// Completes the configuration of a server that verifies its peer in every handshake.
fn verifying_server(
    builder: ConfigBuilder<rustls::ServerConfig, WantsVerifier>,
    certificates: Arc<ServerCertificates>,
    trust: &Live<Trust>,
    expected: Expected,
) -> rustls::ServerConfig {
    let verifier = Arc::new(PeerVerifier { trust: trust.clone(), expected });
    let mut config = builder.with_client_cert_verifier(verifier).with_cert_resolver(certificates);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    config
}

/// Permission of a peer to move its connection to a new address.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Migration {
    Allowed,
    Refused,
}

fn quic_server_config(
    tls: rustls::ServerConfig,
    transport: TransportConfig,
    migration: Migration,
) -> Result<quinn::ServerConfig, TlsError> {
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls)?));
    config
        .transport_config(Arc::new(transport))
        .migration(migration == Migration::Allowed)
        .max_incoming(HANDSHAKES_MAX)
        .incoming_buffer_size(INCOMING_BYTES_MAX)
        .incoming_buffer_size_total(INCOMING_TOTAL_BYTES_MAX);
    Ok(config)
}

/// Configures all QUIC connections: no datagrams, and an idle timeout.
fn transport(idle_ms: u64) -> Result<TransportConfig, TlsError> {
    let mut transport = TransportConfig::default();
    transport
        .datagram_receive_buffer_size(None)
        .datagram_send_buffer_size(0)
        .max_idle_timeout(Some(Duration::from_millis(idle_ms).try_into()?));
    Ok(transport)
}

/// Configures bridges: one bidirectional control stream, and the data streams.
fn bridge_transport() -> Result<TransportConfig, TlsError> {
    let mut transport = transport(BRIDGE_IDLE_MS_MAX)?;
    // Larger datagrams need half as much processor time per byte. Paths that do not support them keep smaller ones.
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(BRIDGE_DATAGRAM_BYTES_MAX);
    transport
        .initial_rtt(Duration::from_millis(BRIDGE_RTT_MS_INITIAL))
        .keep_alive_interval(Some(Duration::from_millis(KEEP_ALIVE_MS)))
        .time_threshold(f32::from(LOSS_ROUND_TRIP_EIGHTHS) / 8.0)
        .packet_threshold(LOSS_OVERTAKING_PACKETS)
        .mtu_discovery_config(Some(discovery))
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(u32::try_from(BRIDGE_STREAMS).unwrap_or(u32::MAX)))
        .stream_receive_window(VarInt::from_u32(BRIDGE_STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(BRIDGE_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES_BASE)
        .congestion_controller_factory(Arc::new(Controllers));
    Ok(transport)
}
