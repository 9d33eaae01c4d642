//! Dials one tenant's own QUIC connection to another broker, and dials again whenever it is down. This runs at the
//! broker that dialled the *bridge*, their main connection.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use glocal_core::keys::TenantKey;
use glocal_core::limits::HANDSHAKE_MS_MAX;
use glocal_core::name::TenantId;
use glocal_engine::bridge::redial::Redial;
use glocal_net::quic_driver::Runtime;
use glocal_net::sockets::endpoint;
use glocal_os::clock::unix_now;
use glocal_os::random::rand_u64;
use glocal_wire::control::{Control, TenantAttach};
use tokio_util::sync::CancellationToken;

use super::codes;
use super::serve::{Attached, Bridge, check_certificate, record_end, serve};
use crate::bridge::carrier::Carrier;
use crate::bridge::control_stream::ControlStream;
use crate::bridge::dial::{connect_udp, tunnel};
use crate::bridge::ended::{Ended, close};
use crate::context::edges::attach::AttachRefusal;
use crate::context::edges::status::Failure;
use crate::trust::PeerChain;
use crate::trust::tls::pace::Timers;
use crate::trust::tls::{bridge_endpoint_config, tenant_client_config};

/// Number of the next dial of a tenant's connection. It counts from the start of the node.
static NEXT_DIAL_NUMBER: AtomicU64 = AtomicU64::new(1);

/// Dials the tenant's connection again whenever it is down, until `cancel`.
pub(super) async fn keep_connected(bridge: Bridge, tenant: TenantKey, cancel: CancellationToken) {
    let tenants = bridge.context.shared.tenants();
    let Some(id) = tenants.by_key(tenant).map(|held| held.id().clone()) else { return };
    let clock = bridge.context.clock;
    let mut redial = Redial::default();
    loop {
        let before = clock.now();
        let dialled = tokio::select! {
            biased;
            () = cancel.cancelled() => return,
            dialled = dial(&bridge, tenant, &id) => dialled,
        };
        // Cancellation is not checked from here on. An admitted connection closes through its own token, after its
        // readers have stopped.
        let attached = match dialled {
            Ok((attached, control)) => match bridge.point.admit(tenant, attached.number).await {
                Ok(admission) => Ok((attached, control, admission)),
                Err(AttachRefusal::NoBridge) => Err(Ended::new(Failure::Closed, "the bridge has ended")),
                Err(refusal) => Err(Ended::new(Failure::Refused, refusal.text())),
            },
            Err(ended) => Err(ended),
        };
        match attached {
            Ok((attached, control, admission)) => drop(serve(&bridge, attached, control, admission).await),
            Err(ended) => record_end(&bridge, tenant, &id, &ended),
        }
        redial.on_closed(false, clock.now().micros_since(before) / 1000);
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(redial.pause_ms(rand_u64()))) => {}
            () = cancel.cancelled() => return,
        }
    }
}

/// Opens one connection, and attaches it at the peer.
async fn dial(bridge: &Bridge, tenant: TenantKey, id: &TenantId) -> Result<(Attached, ControlStream), Ended> {
    let (connection, carrier) = connect_for(bridge, id).await?;
    let timeout = Duration::from_millis(HANDSHAKE_MS_MAX);
    let exchanged = tokio::time::timeout(timeout, exchange_hello(bridge, &connection, &carrier, tenant, id)).await;
    let ended = match exchanged {
        Ok(Ok(attached)) => return Ok(attached),
        Ok(Err(ended)) => ended,
        Err(_) => Ended::new(Failure::Silent, "no answer in time"),
    };
    let ended = carrier.explain(ended);
    close(&connection, &ended);
    Err(ended)
}

/// Checks the peer's certificate, sends the attach frame, and waits for the peer's confirmation.
async fn exchange_hello(
    bridge: &Bridge,
    connection: &quinn::Connection,
    carrier: &Carrier,
    tenant: TenantKey,
    id: &TenantId,
) -> Result<(Attached, ControlStream), Ended> {
    let chain = PeerChain::of_quic(connection);
    let under_tenant = check_certificate(bridge, &chain, id)?;
    let mut control = ControlStream::open(connection).await?;
    let number = NEXT_DIAL_NUMBER.fetch_add(1, Ordering::Relaxed);
    let attach = TenantAttach {
        edge: bridge.link.edge().name().to_string(),
        incarnation: bridge.point.dial.incarnation,
        dial: bridge.point.dial.number,
        number,
        tenant: codes::tenant_code(&bridge.link, connection, id.as_str())?,
        proof: codes::proof(&bridge.point, &bridge.link, connection)?,
    };
    control.writer.send(&attach.into()).await?;
    match control.reader.receive().await? {
        Control::TenantAttached(body) if body.number == number => {}
        Control::BridgeError(error) => {
            return Err(Ended::new(Failure::Refused, format!("{}: {}", error.code, error.text)));
        }
        other => return Err(Ended::new(Failure::Fault, format!("{} instead of an answer", other.name()))),
    }
    control.hello_done();
    let (connection, carrier) = (connection.clone(), carrier.clone());
    Ok((Attached { connection, carrier, chain, under_tenant, tenant, id: id.clone(), number }, control))
}

/// Connects from a separate port, so that routers between the brokers can distinguish the tenants' connections. Uses
/// the bridge's transport, and the tenant's certificate if one is configured.
async fn connect_for(bridge: &Bridge, id: &TenantId) -> Result<(quinn::Connection, Carrier), Ended> {
    let Bridge { context, link, point, .. } = bridge;
    let config = context.config();
    let trust = context.trust();
    let configured = config.edges.iter().find(|edge| edge.name == *link.edge().name());
    let certificate = configured.and_then(|edge| edge.certificate_of(id));
    let leaf = match certificate.map(|certificate| trust.tenant_leaf(certificate, unix_now())).transpose() {
        Ok(leaf) => leaf,
        Err(error) => return Err(Ended::new(Failure::Refused, format!("our own certificate: {error}"))),
    };
    let identity = leaf.as_ref().unwrap_or_else(|| trust.identity());
    let refused = |error: &dyn std::fmt::Display| Ended::new(Failure::Refused, error);
    let client = tenant_client_config(&context.trust, link.edge().peer().clone(), id.clone(), identity);
    let client = client.map_err(|error| refused(&error))?;
    let name = codes::server_name(point, link, id.as_str())
        .ok_or_else(|| Ended::new(Failure::Handshake, "the bridge exports no key"))?;
    let has_rare_acks = context.config().path_of(link.edge().name()).is_asymmetric();
    let timers = Timers { pace: link.edge().pace(), has_rare_acks };
    if let Some(address) = &point.tunnel {
        return tunnel::connect(context, link.edge().peer(), address, client, &name, timers).await;
    }
    let local = context.bridges.endpoint.local_addr().map_err(|error| refused(&error))?;
    let from = endpoint(SocketAddr::new(local.ip(), 0), None, bridge_endpoint_config(), Runtime::Bridges)
        .map_err(|error| refused(&error))?;
    Ok((connect_udp(&from, client, point.connection.remote_address(), &name, timers, "").await?, Carrier::UDP))
}
