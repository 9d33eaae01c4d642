//! Runs one tenant's own QUIC connection between two brokers, once it is admitted. It carries that tenant's messages in
//! both directions, and checks the peer's certificate again at intervals.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::keys::TenantKey;
use glocal_core::name::TenantId;
use glocal_engine::bridge::lane_reader::{Carries, Incoming};
use glocal_engine::shared::link::Link;
use glocal_net::congestion::Window;
use glocal_os::clock::unix_now;
use glocal_wire::control::{Control, TenantAttached};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::bridge::carrier::Carrier;
use crate::bridge::control_stream::{ControlStream, RECHECK_MS, recheck_due};
use crate::bridge::ended::{Ended, close, closed, refined};
use crate::bridge::path::Path;
use crate::bridge::reader;
use crate::bridge::standing;
use crate::bridge::writer::without_window;
use crate::context::Context;
use crate::context::edges::attach::queues::{TenantQueues, Writes};
use crate::context::edges::attach::{Admission, AttachPoint, AttachRefusal, Event};
use crate::context::edges::status::{ConnectionState, EdgeStatus, Failure};
use crate::trust::{PeerChain, Usage};

/// A tenant's connection that is attached to a bridge, on either broker.
pub(super) struct Attached {
    pub(super) connection: quinn::Connection,
    pub(super) carrier: Carrier,
    pub(super) chain: PeerChain,
    /// True if the peer uses a certificate of the tenant.
    pub(super) under_tenant: bool,
    pub(super) tenant: TenantKey,
    pub(super) id: TenantId,
    /// Number of the connection, from its attach frame.
    pub(super) number: u64,
}

/// Bridge to which a tenant's connection belongs.
#[derive(Clone)]
pub(super) struct Bridge {
    pub(super) context: Context,
    pub(super) status: Arc<EdgeStatus>,
    pub(super) link: Arc<Link>,
    pub(super) point: AttachPoint,
}

/// Checks the peer's certificate, which must be either the bridge's certificate or a certificate of the tenant. Returns
/// true in the second case.
///
/// # Errors
/// The reason for the refusal.
pub(super) fn check_certificate(bridge: &Bridge, chain: &PeerChain, tenant: &TenantId) -> Result<bool, Ended> {
    let usage = if bridge.point.dialled { Usage::Server } else { Usage::Client };
    let trust = bridge.context.trust();
    let now = unix_now();
    let refused = |reason: glocal_core::deny::Deny| Ended::new(Failure::Refused, reason.template());
    let is_own = bridge.point.key.is_some() && chain.leaf_key() == bridge.point.key;
    let principal = if is_own {
        standing::check(&bridge.context, &bridge.status, chain, usage).map_err(refused)?
    } else {
        trust.retain_tenant_leaf(chain.certificates(), usage, now).map_err(refused)?
    };
    if principal.node() != Some(bridge.link.edge().peer()) {
        return Err(Ended::new(Failure::WrongName, "the certificate is of another broker than the bridge's"));
    }
    if !is_own && principal.tenant() != tenant {
        return Err(Ended::new(Failure::Refused, AttachRefusal::Certificate.text()));
    }
    Ok(!is_own)
}

/// Carries the tenant's lanes until something ends the connection. After that, no data of this connection is read or
/// sent.
pub(super) async fn serve(
    bridge: &Bridge,
    attached: Attached,
    mut control: ControlStream,
    admission: Admission,
) -> Ended {
    let Attached { connection, tenant, number, .. } = &attached;
    let tenant = *tenant;
    let number = *number;
    let Bridge { context, status, link, point } = bridge;
    let shared = Arc::clone(&context.shared);
    let edge = Arc::clone(link.edge());
    let peer = Arc::clone(&point.peer);
    let incoming = Arc::new(Incoming::new(shared, edge, peer, Carries::One(tenant)));
    let (opened, opening) = oneshot::channel();
    // The single stream of this connection carries no probes. The write timeout detects a peer that does not read.
    let (path, _) = Path::new(connection, 1, context.config().bridge_grace_ms, link.edge().pace());
    let path = Arc::new(path);
    let mut readers = JoinSet::new();
    let ended = match control.writer.send(&TenantAttached { number }.into()).await {
        Ok(()) => tokio::select! {
            biased;
            () = admission.cancel.cancelled() => Ended::new(Failure::Closed, "closed by this broker: replaced, no longer \
             allowed, or without its bridge"),
            ended = path.watch(context, status, |measured| status.update_tenant(tenant, |state| measured.apply(state))) => ended,
            ended = converse(bridge, &attached, &mut control, &admission, opened) => ended,
            ended = reader::run(context, connection, &incoming, &path, &mut readers) => ended,
            ended = write(connection, link, tenant, opening) => ended,
            reason = connection.closed() => closed(&reason),
        },
        Err(ended) => ended,
    };

    // All readers must have stopped before the bridge gets the event, because it then admits the successor.
    point.queues.close(link, tenant);
    readers.shutdown().await;
    let ended = attached.carrier.explain(refined(connection, ended));
    close(connection, &ended);
    record_end(bridge, tenant, &attached.id, &ended);
    drop(admission);
    point.send(Event::Ended(tenant, number)).await;
    ended
}

/// Records why a tenant's connection ended or did not come up. Logs it if the state has changed.
pub(super) fn record_end(bridge: &Bridge, tenant: TenantKey, id: &TenantId, ended: &Ended) {
    let Bridge { context, status, link, .. } = bridge;
    status.tenant_failures.add(1);
    let now = context.clock.now();
    let is_new = status.update_tenant(tenant, |state| state.fail(ended.failure, &ended.detail, now));
    if ended.failure == Failure::Fault {
        context.counters.bridge_faults.add(1);
    }
    if is_new {
        let edge = link.edge().name();
        let peer = link.edge().peer();
        tracing::warn!(%edge, %peer, tenant = %id, state = ended.failure.code(),
            "connection of a tenant down: {}", ended.detail);
    }
}

/// Marks a connection as up, and opens its queue of writes. Call it once both ends accept the tenant's lanes.
fn open(bridge: &Bridge, attached: &Attached, admission: &Admission) -> mpsc::Receiver<Writes> {
    let Bridge { context, status, link, point } = bridge;
    let Attached { connection, under_tenant, tenant, id, .. } = attached;
    let since = context.clock.now();
    let remote = connection.remote_address().to_string();
    let under_tenant = *under_tenant;
    let edge = link.edge().name();
    let peer = link.edge().peer();
    tracing::info!(%edge, %peer, tenant = %id, %remote, under_tenant, "connection of a tenant up");
    status.tenant_ups.add(1);
    status.update_tenant(*tenant, |state| {
        *state =
            ConnectionState { up: true, since, remote, under_tenant, ups: state.ups + 1, ..ConnectionState::default() };
    });
    point.queues.open(link, *tenant, admission.cancel.clone())
}

/// Exchanges control frames until the peer breaks the protocol or is not admitted any more.
async fn converse(
    bridge: &Bridge,
    attached: &Attached,
    control: &mut ControlStream,
    admission: &Admission,
    opened: oneshot::Sender<mpsc::Receiver<Writes>>,
) -> Ended {
    let mut changes = bridge.context.changes.subscribe();
    let mut recheck = tokio::time::interval(Duration::from_millis(RECHECK_MS));
    recheck.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // `opened` hands the queue of writes to the writer, once both ends have accepted the connection.
    let mut opened = Some(opened);
    // The peer has already accepted a connection that this side dialled.
    if bridge.point.dialled
        && let Some(opened) = opened.take()
    {
        let _ = opened.send(open(bridge, attached, admission));
    }
    loop {
        let result = tokio::select! {
            received = control.reader.receive() => match received {
                Ok(Control::TenantAttached(body)) if body.number == attached.number && opened.is_some() => {
                    if let Some(opened) = opened.take() {
                        let _ = opened.send(open(bridge, attached, admission));
                    }
                    Ok(())
                }
                Ok(Control::BridgeError(error)) => Err(Ended::new(Failure::Closed, error.text)),
                Ok(other) => Err(Ended::new(Failure::Fault, format!("unexpected {}", other.name()))),
                Err(ended) => Err(ended),
            },
            () = recheck_due(&mut changes, &mut recheck) => {
                check_certificate(bridge, &attached.chain, &attached.id).map(|_| ())
            }
        };
        if let Err(ended) = result {
            return ended;
        }
    }
}

/// Writes the tenant's batches from the edge's scheduler, once both ends accept the connection. One stream carries all
/// lanes of the tenant.
async fn write(
    connection: &quinn::Connection,
    link: &Link,
    tenant: TenantKey,
    opening: oneshot::Receiver<mpsc::Receiver<Writes>>,
) -> Ended {
    let Ok(mut batches) = opening.await else { return std::future::pending().await };
    let mut stream = match connection.open_uni().await {
        Ok(stream) => stream,
        Err(error) => return closed(&error),
    };
    let Some(window) = Window::of(connection) else { return without_window() };
    while let Some(batch) = batches.recv().await {
        window.set_rate(link.inbox().with(|lanes| lanes.sched().shaped_rate()));
        window.mark_idle(false);
        for write in batch {
            if let Err(error) = window.write(&mut stream, write.parts).await {
                return error.into();
            }
        }
        let backlog = link.inbox().with(|lanes| lanes.sched().tenant_backlog(tenant));
        window.mark_idle(backlog == 0);
        TenantQueues::resume(link, tenant);
    }
    std::future::pending().await
}
