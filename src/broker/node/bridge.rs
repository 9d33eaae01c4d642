//! Runs a *bridge*: the live QUIC connection between two brokers that the configuration links by an *edge*. Both the
//! dialling and the accepting broker use this code.
//!
//! The ALPN, the certificate and the configured edge decide the type of a connection. A bridge is up only after both
//! ends have exchanged hellos and the sets of tenants that they allow. From then on, both ends check every *lane*, the
//! traffic of one tenant and class, against the *effective set*: the tenants that the signed bundle and both ends
//! allow.

mod accept;
mod allowed;
mod carrier;
mod control_stream;
mod conversation;
mod dedicated;
mod dial;
mod duplicate;
mod ended;
mod follow;
mod lines;
mod path;
mod race;
mod reader;
pub mod runtime;
mod standing;
mod writer;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use glocal_core::access::identity::Principal;
use glocal_core::limits::{DEAD_ROUND_TRIPS, DIAL_MS_MAX, HANDSHAKE_MS_MAX};
use glocal_core::mesh::edge::{EdgeKey, Pace, TenantSet};
use glocal_engine::bridge::allowance::Allowance;
use glocal_engine::bridge::handshake::{HandshakeError, check_hello, hello};
use glocal_engine::bridge::lane_reader::{Carries, Incoming};
use glocal_engine::bridge::lane_writer::LaneWriter;
use glocal_engine::driver::{Command, Outcome};
use glocal_engine::shared::link::Link;
use glocal_os::handoff::Handoff;
use glocal_wire::control::{BridgeError, BridgeHello, FEATURE_CALM, FEATURE_DEDICATED, FEATURE_METERED, Ready};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::allowed::exchange_allowed;
use self::carrier::Carrier;
use self::control_stream::{ControlStream, LAST_FRAME_TIMEOUT};
use self::conversation::Conversation;
use self::dedicated::TenantConnections;
use self::ended::{Ended, close, closed, refined};
use self::follow::Follower;
use self::path::Path;
use crate::context::Context;
use crate::context::edges::attach::DialId;
use crate::context::edges::status::{ConnectionState, EdgeStatus, Failure, Holder};
use crate::trust::tls::pace::Timers;
use crate::trust::{PeerChain, Usage};

pub(crate) use accept::{TunnelServer, serve};
pub(crate) use dial::start_diallers;
pub(crate) use lines::start_lines;

/// Connection that is not a bridge yet.
struct Candidate {
    connection: quinn::Connection,
    carrier: Carrier,
    principal: Arc<Principal>,
    chain: PeerChain,
    /// `None` if the peer dialled.
    dialled: Option<Dialled>,
}

/// Dial by this node.
#[derive(Clone, Copy)]
struct Dialled {
    edge: EdgeKey,
    number: u64,
    /// Timers that this node has requested for the connection.
    requested_timers: Timers,
}

impl Candidate {
    /// Returns the timeout for the peer's hello, which applies again to its allowed set. The dialler can retry, so its
    /// timeout is shorter, and grows with the round-trip time.
    fn handshake_timeout(&self) -> Duration {
        let longest = Duration::from_millis(HANDSHAKE_MS_MAX);
        if self.dialled.is_none() {
            return longest;
        }
        let round_trips = u32::try_from(DEAD_ROUND_TRIPS).unwrap_or(u32::MAX);
        self.connection.rtt().saturating_mul(round_trips).clamp(Duration::from_millis(DIAL_MS_MAX), longest)
    }
}

/// Runs a connection as a bridge until it ends.
async fn run(context: &Context, candidate: Candidate, accepted: Option<(ControlStream, BridgeHello)>) -> Ended {
    let own_incarnation = context.shared.incarnation();
    let hello =
        tokio::time::timeout(candidate.handshake_timeout(), exchange_hello(context, &candidate, accepted)).await;
    let introduction = match hello.unwrap_or_else(|_| Err(Ended::new(Failure::Silent, "no hello in time"))) {
        Ok(introduction) => introduction,
        Err(ended) => {
            close(&candidate.connection, &ended);
            return candidate.carrier.explain(ended);
        }
    };
    let edge = introduction.edge;
    // The future is large. Boxing it keeps the futures of all callers small.
    let ended = Box::pin(hold_edge(context, &candidate, introduction, own_incarnation)).await;
    if ended.failure == Failure::Clock {
        context.bridges.later_incarnation.note_refused(own_incarnation);
    }
    close(&candidate.connection, &ended);
    candidate.carrier.explain(Ended { edge: Some(edge), ..ended })
}

/// Runs the bridge of a known edge, unless another bridge keeps the edge. This broker's hello carried
/// `own_incarnation`, or a newer one.
async fn hold_edge(context: &Context, candidate: &Candidate, introduction: Hellos, own_incarnation: u64) -> Ended {
    let Some(status) = context.edges.get(introduction.edge) else {
        return Ended::new(Failure::Handshake, "no such edge");
    };
    let status = &status;
    let (cancel, number) = match take_edge(context, status, candidate, &introduction) {
        Ok(taken) => taken,
        Err(ended) => return ended,
    };
    // The previous bridge of the edge was cancelled. It releases the lock `turn` when it has ended.
    let turn = tokio::select! {
        biased;
        () = cancel.cancelled() => None,
        turn = status.turn.lock() => Some(turn),
    };
    let ended = match turn {
        // The hello may carry the old incarnation. The peer uses the greater of the incarnations in the hello and in
        // the link key, which is the old one if this broker's clock was ahead.
        Some(_) if context.shared.incarnation() != own_incarnation => {
            Ended::new(Failure::Closed, "this broker has begun a new incarnation during the handshake")
        }
        Some(_turn) => Box::pin(serve_bridge(context, status, candidate, introduction, cancel)).await,
        None => replaced(),
    };
    // A newer bridge may hold the edge by now, and must keep it.
    status.holder.lock().take_if(|holder| holder.number == number);
    ended
}

fn replaced() -> Ended {
    Ended::new(Failure::Closed, "replaced by a newer bridge, or the broker is shutting down")
}

/// Results of the exchange of hellos.
struct Hellos {
    edge: EdgeKey,
    control: ControlStream,
    peer: BridgeHello,
    /// True if both ends have agreed that each tenant has a connection of its own.
    is_dedicated: bool,
    /// Pace that the dialler has requested.
    pace: Pace,
}

/// Exchanges hellos. The dialler sends first. On the accepting side, `accepted` contains the dialler's hello.
async fn exchange_hello(
    context: &Context,
    candidate: &Candidate,
    accepted: Option<(ControlStream, BridgeHello)>,
) -> Result<Hellos, Ended> {
    let shared = &context.shared;
    let peer_node = candidate.principal.node().ok_or_else(|| Ended::new(Failure::WrongName, "no broker name"))?;
    let connection = &candidate.connection;
    let (mut control, edge, peer) = if let Some(Dialled { edge, number, requested_timers }) = candidate.dialled {
        let link = shared.link(edge).ok_or(HandshakeError::Edge)?;
        let mut control = ControlStream::open(connection).await?;
        control.writer.send(&with_pace(hello(shared, link.edge(), number), requested_timers.pace).into()).await?;
        let peer = control.hello().await?;
        let checked = check_hello(shared, &peer, peer_node);
        if let Err(error @ HandshakeError::TooOld(_)) = &checked {
            refuse_old_accepter(connection, &control, error).await;
        }
        if checked? != edge {
            return Err(HandshakeError::Edge.into());
        }
        (control, edge, peer)
    } else {
        let (mut control, peer) = accepted.ok_or_else(|| Ended::new(Failure::Fault, "no hello"))?;
        let edge = match check_hello(shared, &peer, peer_node) {
            Ok(edge) => edge,
            Err(error) => {
                // Tell the dialler the reason.
                let body = BridgeError { code: error.code().to_owned(), text: error.to_string() };
                control.writer.send_last(&body.into()).await;
                return Err(error.into());
            }
        };
        let link = shared.link(edge).ok_or(HandshakeError::Edge)?;
        let own = with_pace(hello(shared, link.edge(), peer.dial), pace_of(&peer));
        control.writer.send(&own.into()).await?;
        (control, edge, peer)
    };
    control.hello_done();
    let is_dedicated = peer.features & FEATURE_DEDICATED != 0;
    let pace = candidate.dialled.map_or(pace_of(&peer), |dialled| dialled.requested_timers.pace);
    Ok(Hellos { edge, control, peer, is_dedicated, pace })
}

/// Tells the accepting broker that its release is too old.
///
/// The code is not `version`. After that code, the old broker would regard this one as outdated, and tell its operator
/// to upgrade the wrong broker.
async fn refuse_old_accepter(connection: &quinn::Connection, control: &ControlStream, error: &HandshakeError) {
    let body = BridgeError { code: "too-old".to_owned(), text: error.to_string() };
    if control.writer.send(&body.into()).await.is_ok() {
        // The peer writes its allowed set before it reads. If this end closed first, the peer would log only that.
        let _ = tokio::time::timeout(LAST_FRAME_TIMEOUT, connection.closed()).await;
    }
}

/// Adds the bit of a pace to a hello.
const fn with_pace(mut hello: BridgeHello, pace: Pace) -> BridgeHello {
    hello.features |= match pace {
        Pace::Fast => 0,
        Pace::Calm => FEATURE_CALM,
        Pace::Metered => FEATURE_METERED,
    };
    hello
}

const fn pace_of(hello: &BridgeHello) -> Pace {
    if hello.features & FEATURE_METERED != 0 {
        Pace::Metered
    } else if hello.features & FEATURE_CALM != 0 {
        Pace::Calm
    } else {
        Pace::Fast
    }
}

/// Makes this bridge the holder of its edge. Returns the bridge's cancellation token and its number.
///
/// If two dials overlap, the one from the node with the lesser name wins. Otherwise the newer bridge of the same key
/// replaces the older one at once. A bridge of a second broker with the same name is refused while the edge has a
/// holder.
fn take_edge(
    context: &Context,
    status: &EdgeStatus,
    candidate: &Candidate,
    introduction: &Hellos,
) -> Result<(CancellationToken, u64), Ended> {
    /// Maximum time between two dials that count as overlapping, in milliseconds.
    const OVERLAP_MS: u64 = 2_000;
    let now = context.clock.now();
    let dial = dial_id(context, candidate, introduction);
    let dialled = candidate.dialled.is_some();
    let peer_incarnation = introduction.peer.incarnation;
    let mut holder = status.holder.lock();
    if let Some(held) = holder.as_mut() {
        duplicate::check(context, status, held, candidate, peer_incarnation)?;
        // Of two dials from the same end, the later one wins. Of two crossing dials, the lesser name's wins.
        let holder_stays = if held.dialled == dialled {
            held.dial > dial
        } else {
            let own_is_lesser = context.shared.node < *status.edge().peer();
            now < held.since.plus_millis(OVERLAP_MS) && held.dialled == own_is_lesser
        };
        if holder_stays {
            return Err(Ended::new(Failure::Closed, "the edge already has a bridge"));
        }
        held.cancel.cancel();
    }
    let cancel = context.stop.child_token();
    let number = status.next_number();
    *holder = Some(Holder {
        dial,
        dialled,
        cancel: cancel.clone(),
        since: now,
        number,
        key: candidate.chain.leaf_key(),
        peer_incarnation,
        connection: candidate.connection.clone(),
        acks_when_contested: None,
    });
    Ok((cancel, number))
}

/// Exchanges the allowed tenants, brings the edge up, and carries traffic. Takes the edge down when the bridge ends.
async fn serve_bridge(
    context: &Context,
    status: &Arc<EdgeStatus>,
    candidate: &Candidate,
    mut introduction: Hellos,
    cancel: CancellationToken,
) -> Ended {
    let edge = introduction.edge;
    let Some(link) = context.shared.link(edge) else {
        return Ended::new(Failure::Handshake, "no such edge");
    };
    link.edge().set_pace(introduction.pace);
    let exchanged = exchange_allowed(context, &link, &candidate.connection, &mut introduction.control);
    let exchanged = tokio::select! {
        biased;
        () = cancel.cancelled() => return replaced(),
        exchanged = tokio::time::timeout(candidate.handshake_timeout(), exchanged) => exchanged,
    };
    let allowance = match exchanged {
        Ok(Ok(allowance)) => allowance,
        Ok(Err(ended)) => return ended,
        Err(_) => return Ended::new(Failure::Silent, "the peer did not send its allowed tenants in time"),
    };

    let effective = allowance.accepted_tenants();
    let allowed = effective.len();
    let tenants = start_tenant_connections(context, status, &link, candidate, &introduction, &effective);
    let transport = Command::Transport { edge, is_tunnelled: candidate.carrier.tunnel.is_some() };
    let up = Command::EdgeUp { edge, effective, peer_incarnation: introduction.peer.incarnation };
    let lists = match context.control.apply(vec![transport, up]).await.last() {
        Some(Outcome::Lists(lists)) => *lists,
        _ => return Ended::new(Failure::Closed, "the broker is shutting down"),
    };

    // The edge is up from here on, so every path must reach `EdgeDown`.
    let ended = match introduction.control.writer.send(&Ready { tenants: lists }.into()).await {
        Ok(()) => {
            report_up(context, status, &link, candidate, allowed);
            let agreed = Agreed { control: introduction.control, allowance, tenants };
            carry(context, status, &link, candidate, agreed, cancel).await
        }
        Err(ended) => {
            if let Some(tenants) = tenants {
                tenants.end().await;
            }
            ended
        }
    };
    let mut commands = Vec::new();
    if ended.is_silence() || candidate.carrier.has_broken(&ended) {
        commands.push(Command::Broken { edge });
    }
    commands.push(Command::EdgeDown { edge });
    context.control.apply(commands).await;
    ended
}

/// Records in the edge's status and in the log that its bridge is up, with `tenants` in its effective set.
fn report_up(context: &Context, status: &EdgeStatus, link: &Link, candidate: &Candidate, tenants: usize) {
    let remote = candidate.connection.remote_address().to_string();
    let transport = candidate.carrier.transport;
    status.note_up(ConnectionState {
        since: context.clock.now(),
        dialled: candidate.dialled.is_some(),
        remote: remote.clone(),
        transport: Some(transport),
        ..ConnectionState::default()
    });
    tracing::info!(edge = %link.edge().name(), peer = %link.edge().peer(), %remote, tenants,
        transport = transport.code(), "bridge up: {} <-> {}", context.shared.node, link.edge().peer());
}

/// Returns the tenants' connections of a dedicated edge. From now on, each lane is held until the connection of its
/// tenant is up.
fn start_tenant_connections(
    context: &Context,
    status: &Arc<EdgeStatus>,
    link: &Arc<Link>,
    candidate: &Candidate,
    introduction: &Hellos,
    allowed: &TenantSet,
) -> Option<TenantConnections> {
    link.inbox().with(|lanes| lanes.sched_mut().gate(introduction.is_dedicated));
    if !introduction.is_dedicated {
        return None;
    }
    let dial = dial_id(context, candidate, introduction);
    let mut tenants = TenantConnections::new(context, status, link, allowed, candidate, dial);
    tenants.reconcile(allowed, allowed);
    Some(tenants)
}

/// Returns the id of the dial that opened a connection. Both brokers compute the same id.
fn dial_id(context: &Context, candidate: &Candidate, introduction: &Hellos) -> DialId {
    match candidate.dialled {
        Some(Dialled { number, .. }) => DialId { incarnation: context.shared.incarnation(), number },
        None => DialId { incarnation: introduction.peer.incarnation, number: introduction.peer.dial },
    }
}

/// Results of a complete handshake.
struct Agreed {
    control: ControlStream,
    allowance: Allowance,
    /// `Some` on a dedicated edge.
    tenants: Option<TenantConnections>,
}

/// Carries traffic until something ends the bridge. Then ends its streams and the tenants' connections.
async fn carry(
    context: &Context,
    status: &EdgeStatus,
    link: &Arc<Link>,
    candidate: &Candidate,
    agreed: Agreed,
    cancel: CancellationToken,
) -> Ended {
    let Agreed { control, allowance, tenants } = agreed;
    let connection = &candidate.connection;
    let edge = Arc::clone(link.edge());
    // On a dedicated edge, the bridge itself carries no tenant.
    let carries = if tenants.is_some() { Carries::None } else { Carries::All };
    let incoming = Incoming::new(Arc::clone(&context.shared), edge, Arc::clone(&candidate.principal), carries);
    let incoming = Arc::new(incoming);
    let usage = if candidate.dialled.is_some() { Usage::Server } else { Usage::Client };
    let queues = tenants.as_ref().map(|tenants| Arc::clone(tenants.queues()));
    let asked = candidate.dialled.map(|dialled| dialled.requested_timers);
    let mut follower = Follower::new(context, link, connection, allowance, tenants, asked);
    let grace_ms = context.config().bridge_grace_ms;
    let (path, to_answer) = Path::new(connection, link.edge().accepted().len(), grace_ms, link.edge().pace());
    let path = Arc::new(path);
    let lane_writer = LaneWriter::new(link.edge().pace());
    // On a dedicated edge, the frames go to the tenants' connections. Otherwise they go on this connection.
    let write = async {
        match &queues {
            Some(queues) => match dedicated::pump(context, link, queues, lane_writer).await {},
            None => {
                let writer =
                    writer::run(context.clone(), connection.clone(), Arc::clone(link), Arc::clone(&path), lane_writer);
                Handoff::new(writer).await
            }
        }
    };
    let conversation = Conversation { context, status, chain: &candidate.chain, usage, path: &path };
    let mut readers = JoinSet::new();

    let ended = tokio::select! {
        biased;
        () = cancel.cancelled() => replaced(),
        ended = path.watch(context, status, |measured| status.update(|state| measured.apply(state))) => ended,
        never = path.report_silence(context, status) => match never {},
        ended = conversation.run(&mut follower, control, to_answer) => ended,
        ended = reader::run(context, connection, &incoming, &path, &mut readers) => ended,
        ended = write => ended,
        reason = connection.closed() => closed(&reason),
    };

    let ended = refined(connection, ended);
    // Close now: the peer may still receive from this end, although this end receives nothing.
    close(connection, &ended);
    // No reader may still route for this bridge when the next bridge of the edge comes up.
    readers.shutdown().await;
    follower.end().await;
    ended
}

/// Records why a bridge ended, and logs it if the state of the edge has changed.
fn record_end(context: &Context, status: &EdgeStatus, ended: &Ended, remote: Option<SocketAddr>) {
    if ended.failure == Failure::Fault {
        context.counters.bridge_faults.add(1);
    }
    if status.edge().is_up() {
        // Another bridge holds the edge, so the end of this one does not change its state.
        return;
    }
    let edge = status.edge();
    if status.note_down(ended.failure, &ended.detail, context.clock.now()) {
        let remote = match remote {
            Some(address) => format!(" at {address}"),
            None => String::new(),
        };
        tracing::warn!(edge = %edge.name(), peer = %edge.peer(), state = ended.failure.code(),
            "bridge down: {}{remote}: {}", edge.peer(), ended.detail);
    }
}
