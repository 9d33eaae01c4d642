//! Verifies a QUIC connection that another broker has opened for a single tenant, and attaches it to the *bridge*, the
//! main connection to that broker.

use glocal_core::name::NodeId;
use glocal_wire::control::{BridgeError, TenantAttach};

use super::codes;
use super::serve::{Attached, Bridge, check_certificate, serve};
use crate::bridge::carrier::Carrier;
use crate::bridge::control_stream::ControlStream;
use crate::bridge::ended::{Ended, close};
use crate::context::Context;
use crate::context::edges::attach::{Admission, AttachRefusal, DialId};
use crate::context::edges::status::Failure;
use crate::trust::PeerChain;

/// Attaches a connection of the broker `peer` to the bridge that its first frame names, and runs it until it ends.
pub(in super::super) async fn accept(
    context: &Context,
    peer: &NodeId,
    connection: quinn::Connection,
    carrier: Carrier,
    chain: PeerChain,
    mut control: ControlStream,
    attach: &TenantAttach,
) {
    let bridge = match find_bridge(context, peer, attach) {
        Ok(bridge) => bridge,
        Err(refusal) => return refuse(context, peer, &connection, control, refusal).await,
    };
    match admit(&bridge, &connection, carrier.clone(), chain, attach).await {
        Ok((attached, admission)) => {
            control.hello_done();
            serve(&bridge, attached, control, admission).await;
        }
        Err(refusal) => refuse(context, peer, &connection, control, refusal).await,
    }
}

/// Counts and logs a refusal, sends the reason to the peer, and closes the connection.
async fn refuse(
    context: &Context,
    peer: &NodeId,
    connection: &quinn::Connection,
    mut control: ControlStream,
    refusal: AttachRefusal,
) {
    if let Some(counter) = context.counters.attaches_refused.get(refusal as usize) {
        counter.add(1);
    }
    tracing::warn!(%peer, remote = %connection.remote_address(), reason = refusal.code(),
        "a connection of a tenant is refused: {}", refusal.text());
    let body = BridgeError { code: refusal.code().to_owned(), text: refusal.text().to_owned() };
    control.writer.send_last(&body.into()).await;
    close(connection, &Ended::new(Failure::Refused, refusal.text()));
}

/// Finds the bridge that the frame names. It must be up, dedicated, and dialled by the peer.
fn find_bridge(context: &Context, peer: &NodeId, attach: &TenantAttach) -> Result<Bridge, AttachRefusal> {
    let statuses = context.edges.list();
    let status = statuses
        .iter()
        .find(|status| status.edge().name().as_str() == attach.edge && status.edge().peer() == peer)
        .cloned()
        .ok_or(AttachRefusal::NoBridge)?;
    let dial = DialId { incarnation: attach.incarnation, number: attach.dial };
    let point = status.attach.lock().clone().filter(|point| point.dial == dial);
    let point = point.ok_or(AttachRefusal::NoBridge)?;
    let link = context.shared.link(status.edge().key()).ok_or(AttachRefusal::NoBridge)?;
    Ok(Bridge { context: context.clone(), status, link, point })
}

/// Checks the proof first, then tenant and certificate. Then waits until the bridge admits the connection.
async fn admit(
    bridge: &Bridge,
    connection: &quinn::Connection,
    carrier: Carrier,
    chain: PeerChain,
    attach: &TenantAttach,
) -> Result<(Attached, Admission), AttachRefusal> {
    if !codes::is_valid_proof(&bridge.point, &bridge.link, connection, &attach.proof) {
        return Err(AttachRefusal::Proof);
    }
    let tenant = codes::tenant_of(&bridge.context, &bridge.link, connection, &attach.tenant);
    let tenant = tenant.ok_or(AttachRefusal::Tenant)?;
    let tenants = bridge.context.shared.tenants();
    let id = tenants.by_key(tenant).map(|held| held.id().clone()).ok_or(AttachRefusal::Tenant)?;
    let under_tenant = check_certificate(bridge, &chain, &id).map_err(|ended| {
        tracing::warn!(edge = %bridge.link.edge().name(), tenant = %id, "{}", ended.detail);
        AttachRefusal::Certificate
    })?;
    let admission = bridge.point.admit(tenant, attach.number).await?;
    let connection = connection.clone();
    Ok((Attached { connection, carrier, chain, under_tenant, tenant, id, number: attach.number }, admission))
}
