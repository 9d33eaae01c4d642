//! Accepts and authenticates the QUIC connections that other brokers dial. Each becomes a *bridge*, the connection
//! between two brokers, or an extra connection for one tenant beside a bridge.

mod tunnels;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use glocal_core::access::identity::Principal;
use glocal_core::deny::Deny;
use glocal_core::limits::HANDSHAKE_MS_MAX;
use glocal_net::handshakes::{HandshakeSlot, Handshakes};
use glocal_net::quic_driver::Driver;
use glocal_os::clock::unix_now;
use glocal_wire::control::Control;

use super::carrier::Carrier;
use super::control_stream::{ControlStream, not_a_hello};
use super::ended::{Ended, close};
use super::{Candidate, dedicated, record_end, run};
use crate::accept::{canonical, quic};
use crate::context::Context;
use crate::context::edges::status::Failure;
use crate::limits::BRIDGE_HANDSHAKES_MAX;
use crate::trust::{PeerChain, Usage, tls};

pub(crate) use self::tunnels::TunnelServer;

/// QUIC error code with which a connection is closed if its certificate is refused.
const CERTIFICATE_REFUSED: quinn::VarInt = quinn::VarInt::from_u32(1);

/// Accepts bridges until the node stops. Their handshakes have a separate limit, so that many new clients cannot keep
/// brokers out.
pub(crate) async fn serve(context: Context, endpoint: quinn::Endpoint, server: quinn::ServerConfig) {
    let handshakes = Handshakes::new(context.clock);
    let next = || quic::next_connection(&context, &endpoint, &handshakes, BRIDGE_HANDSHAKES_MAX, &context.stop);
    while let Some((incoming, place)) = next().await {
        match tls::migrating_bridge_config(&server, &incoming) {
            Ok(config) => drop(context.tasks.spawn(serve_connection(context.clone(), incoming, config, place))),
            Err(error) => count_failure(&context, place.remote(), &error),
        }
    }
}

async fn serve_connection(
    context: Context,
    incoming: quinn::Incoming,
    config: Arc<quinn::ServerConfig>,
    place: Box<HandshakeSlot>,
) {
    let driver = Driver::default();
    let Some((connection, chain, principal)) = shake_hands(&context, &driver, incoming, config, &place).await else {
        return quic::free_refused(driver, place).await;
    };
    // The connection of a single tenant outlives this task.
    driver.detach();
    Box::pin(dispatch_first_frame(&context, connection, Carrier::UDP, chain, principal, place)).await;
}

/// Completes the QUIC handshake and authenticates the peer broker. Counts and logs a failure.
async fn shake_hands(
    context: &Context,
    driver: &Driver,
    incoming: quinn::Incoming,
    config: Arc<quinn::ServerConfig>,
    place: &HandshakeSlot,
) -> Option<(quinn::Connection, PeerChain, Principal)> {
    let timeout = Duration::from_millis(HANDSHAKE_MS_MAX);
    let connection = match place.step(timeout, driver.accept(incoming, Some(config))).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => {
            count_failure(context, place.remote(), &error);
            return None;
        }
        Err(unfinished) => {
            count_failure(context, place.remote(), &unfinished);
            return None;
        }
    };
    let (chain, principal) = identify(context, &connection)?;
    Some((connection, chain, principal))
}

fn count_failure(context: &Context, remote: SocketAddr, why: &dyn std::fmt::Display) {
    context.counters.handshakes_failed.add(1);
    tracing::debug!(%remote, "bridge handshake failed: {why}");
}

/// Returns the peer's certificate chain and principal. Closes the connection if the certificate is refused.
fn identify(context: &Context, connection: &quinn::Connection) -> Option<(PeerChain, Principal)> {
    let chain = PeerChain::of_quic(connection);
    let identified = context.trust().identify_dialler(chain.certificates(), unix_now());
    match identified {
        Ok(principal) => Some((chain, principal)),
        Err(reason) => {
            refuse_certificate(context, connection, reason);
            None
        }
    }
}

fn refuse_certificate(context: &Context, connection: &quinn::Connection, reason: Deny) {
    context.counters.handshakes_failed.add(1);
    if context.may_log_unknown_peer() {
        let remote = canonical(connection.remote_address());
        tracing::warn!(%remote, reason = reason.code(), "bridge refused: {}", reason.template());
    }
    connection.close(CERTIFICATE_REFUSED, reason.code().as_bytes());
}

/// Reads the first frame of a broker's connection. The frame decides between a bridge and the connection of a single
/// tenant. Until then, the connection counts as an unfinished handshake.
async fn dispatch_first_frame(
    context: &Context,
    connection: quinn::Connection,
    carrier: Carrier,
    chain: PeerChain,
    principal: Principal,
    place: Box<HandshakeSlot>,
) {
    let remote = place.remote();
    let timeout = Duration::from_millis(HANDSHAKE_MS_MAX);
    let first = place.step(timeout, first_frame(&connection)).await;
    drop(place);
    let peer = principal.node().cloned();
    let first = first.unwrap_or_else(|unfinished| Err(Ended::new(Failure::Silent, format!("no hello: {unfinished}"))));
    let ended = match first {
        Ok((control, Control::BridgeHello(hello))) => {
            // The certificate of a single tenant cannot open a bridge.
            match context.trust().identify_node(chain.certificates(), Usage::Client, unix_now()) {
                Ok(principal) => {
                    let candidate =
                        Candidate { connection, carrier, principal: Arc::new(principal), chain, dialled: None };
                    run(context, candidate, Some((control, hello))).await
                }
                Err(reason) => refuse(&connection, Ended::new(Failure::Refused, reason.template())),
            }
        }
        Ok((control, Control::TenantAttach(attach))) => {
            let Some(peer) = peer else { return };
            return dedicated::accept(context, &peer, connection, carrier, chain, control, &attach).await;
        }
        Ok((_, other)) => refuse(&connection, not_a_hello(&other)),
        Err(ended) => refuse(&connection, carrier.explain(ended)),
    };

    // If the edge is not known yet, report the reason for any edge to this peer.
    let of_peer = || context.edges.list().into_iter().find(|status| Some(status.edge().peer()) == peer.as_ref());
    match ended.edge.and_then(|edge| context.edges.get(edge)).or_else(of_peer) {
        Some(status) => {
            *status.peer_failed_at.lock() = if ended.lacks_packets() { None } else { Some(context.clock.now()) };
            record_end(context, &status, &ended, Some(remote));
        }
        None => tracing::warn!(%remote, "bridge refused: {}", ended.detail),
    }
}

async fn first_frame(connection: &quinn::Connection) -> Result<(ControlStream, Control), Ended> {
    let mut control = ControlStream::accept(connection).await?;
    let first = control.reader.receive().await?;
    Ok((control, first))
}

fn refuse(connection: &quinn::Connection, ended: Ended) -> Ended {
    close(connection, &ended);
    ended
}
