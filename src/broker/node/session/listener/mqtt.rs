//! Listener for MQTT clients, always with TLS. A connection has the same pump and buffers as a native one.

mod small_records;

use std::sync::Arc;
use std::time::Duration;

use glocal_core::limits::MQTT_HANDSHAKE_MS_MAX;
use glocal_engine::session::mqtt::MqttSession;
use glocal_net::handshakes::{HandshakeSlot, Handshakes};
use glocal_os::random::rand_u64;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use self::small_records::SmallRecords;
use super::{ConnectionSource, accept, tls_handshake};
use crate::context::Context;
use crate::session::device;
use crate::trust::tls::{OldestTls, TlsError, mqtt_server_config};

/// Silence after which the system probes a connection. It is longer than common keep-alives, so few devices ever get a
/// probe.
const TCP_PROBE_AFTER: Duration = Duration::from_secs(1_800);

/// Accepts MQTT clients until the shutdown begins.
pub(crate) fn start(context: &Context, listener: TcpListener, handshakes: &Handshakes) -> Result<(), TlsError> {
    let record_bytes = context.config().mqtt_record_bytes;
    let acceptor = |oldest| mqtt_server_config(&context.trust, oldest, record_bytes).map(TlsAcceptor::from);
    let strict = acceptor(OldestTls::V13)?;
    let with_tls12 = acceptor(OldestTls::V12)?;
    let without_ems = acceptor(OldestTls::V12WithoutEms)?;
    let serve = move |context: Context, stream, slot| {
        let config = context.config();
        let acceptor = match (config.mqtt_tls12, config.mqtt_tls12_without_ems) {
            (false, _) => &strict,
            (true, false) => &with_tls12,
            (true, true) => &without_ems,
        };
        handshake(context, acceptor.clone(), stream, slot)
    };
    context.tasks.spawn(accept(context.clone(), ConnectionSource::Port(listener), handshakes.clone(), serve));
    Ok(())
}

async fn handshake(context: Context, acceptor: TlsAcceptor, stream: TcpStream, slot: Box<HandshakeSlot>) {
    // An MQTT broker cannot ping, and a client may turn its keep-alive off. If this call fails, only the loss of such a
    // client goes undetected.
    let _ = SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_PROBE_AFTER));
    let timeout = Duration::from_millis(MQTT_HANDSHAKE_MS_MAX);
    let client = tls_handshake(&context, &acceptor, stream, &slot, timeout, None, |_| ()).await;
    let Some((stream, chain, principal)) = client else { return };
    let parked_sessions = Arc::clone(&context.clients.parking.parked_sessions);
    let machine =
        MqttSession::new(Arc::clone(&context.shared), parked_sessions, principal, rand_u64(), Some(slot.remote()));
    let stream = SmallRecords::new(stream, context.config().mqtt_record_bytes);
    device::run(context, stream, machine, chain, slot).await;
}
