//! Dials the broker at the other end of each *edge*, a configured link between two brokers. It dials again whenever the
//! connection is down, with jittered pauses between attempts.

mod addresses;
pub(super) mod tunnel;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use glocal_config::EdgeConfig;
use glocal_core::limits::{DIAL_MS_MAX, METERED_UDP_TRIAL_MS, REDIAL_MS_MAX};
use glocal_core::mesh::edge::{EdgeKey, Pace};
use glocal_core::time::Time;
use glocal_engine::bridge::redial::Redial;
use glocal_os::random::rand_u64;

use self::addresses::{Dial, Failed};
use super::ended::{Ended, refusal};
use super::{Candidate, duplicate, record_end, run};
use crate::accept::canonical;
use crate::context::Context;
use crate::context::edges::status::{EdgeStatus, Failure};
use crate::trust::tls::pace::{self, PacketTransport, Timers};

/// Starts a dialler for each edge of the node, and for each edge that a reload adds.
pub(crate) fn start_diallers(context: &Context) {
    for link in context.shared.links().iter() {
        spawn_dialler(context, link.edge().key());
    }
    context.tasks.spawn(serve_dial_requests(context.clone()));
}

async fn serve_dial_requests(context: Context) {
    while let Some(edges) = context.stop.run_until_cancelled(context.bridges.dial_requests.take()).await {
        for edge in edges {
            spawn_dialler(&context, edge);
        }
    }
}

fn spawn_dialler(context: &Context, edge: EdgeKey) {
    context.tasks.spawn_on(Box::pin(keep_dialled(context.clone(), edge)), &context.bridges.threads);
}

/// Dials an edge again whenever it is down, until the edge is removed or the node ends. The addresses come from the
/// current configuration, which may have none.
async fn keep_dialled(context: Context, edge: EdgeKey) {
    let Some(status) = context.edges.get(edge) else { return };
    let status = &*status;
    // Scripts for Cresco look for these words.
    tracing::info!(edge = %status.edge().name(), peer = %status.edge().peer(), "Starting Bridge");
    let mut changes = context.changes.subscribe();
    let mut redial = Redial::default();
    let number = status.dialler.fetch_add(1, Ordering::Relaxed) + 1;
    loop {
        let configured = dialable_config(&context, status);
        // An edge that was removed and added again during a pause has a new dialler. Two diallers would keep replacing
        // each other's bridges.
        let is_replaced = status.dialler.load(Ordering::Relaxed) != number;
        if status.edge().is_retired() || is_replaced {
            return;
        }
        let Some(configured) = configured else {
            // Wait until the configuration has an address.
            tokio::select! {
                _ = changes.changed() => continue,
                () = context.stop.cancelled() => return,
            }
        };
        let pause_ms = if status.edge().is_up() {
            // The peer has dialled the bridge that holds the edge.
            redial.on_up();
            redial.pause_ms(rand_u64())
        } else {
            attempt_and_choose_pause(&Dial::new(&context, status, &configured), &mut redial).await
        };
        let pause = Duration::from_millis(pause_ms);
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = context.stop.cancelled() => return,
        }
    }
}

/// Makes one attempt, and returns the pause before the next one, in milliseconds.
async fn attempt_and_choose_pause(dial: &Dial<'_>, redial: &mut Redial) -> u64 {
    let clock = dial.context.clock;
    let began = clock.now();
    let failure = attempt(dial, redial).await;
    let lived_ms = clock.now().micros_since(began) / 1000;
    if let Some(failure) = failure {
        redial.on_closed(failure == Failure::DuplicateNode, lived_ms);
    }
    if dial.timers.pace == Pace::Metered {
        redial.metered_pause_ms(lived_ms, rand_u64())
    } else {
        redial.pause_ms(rand_u64())
    }
}

/// Returns the configuration of an edge, if it has an address.
fn dialable_config(context: &Context, status: &EdgeStatus) -> Option<EdgeConfig> {
    let config = context.config();
    let edge = status.edge();
    config
        .edges
        .iter()
        .find(|candidate| candidate.name == *edge.name() && candidate.peer == *edge.peer() && candidate.has_address())
        .cloned()
}

/// Dials once, and runs the connection as a bridge until it closes. Returns the cause, or `None` if this broker has
/// abandoned the attempt.
async fn attempt(dial: &Dial<'_>, redial: &mut Redial) -> Option<Failure> {
    let Dial { context, status, .. } = *dial;
    let dialled = Box::pin(dial.connect(redial.prefers_tunnel(context.clock.now())));
    let dialled = context.stop.run_until_cancelled(dialled).await?;
    let Failed { ended, remote } = match dialled {
        // A late tunnel must not replace the bridge that the peer has dialled meanwhile.
        Ok(candidate) if candidate.carrier.tunnel.is_some() && status.edge().is_up() => return None,
        Ok(candidate) => run_and_follow_moves(dial, candidate, redial).await,
        Err(failed) => failed,
    };
    if !is_superseded(context, status, &ended) {
        record_end(context, status, &ended, remote);
    }
    if ended.failure == Failure::DuplicateNode && !status.edge().is_up() {
        duplicate::note_refusal(context, status);
    }
    Some(ended.failure)
}

/// Runs a bridge until it closes. If the edge's addresses change, a bridge to the new addresses replaces it (make
/// before break).
async fn run_and_follow_moves(dial: &Dial<'_>, candidate: Candidate, redial: &mut Redial) -> Failed {
    let Dial { context, status, .. } = *dial;
    let mut bridge = Box::pin(run_on_any_transport(context, status, candidate, *redial));
    let mut dialled = dial.configured.clone();
    let (failed, state) = loop {
        let (candidate, moved) = tokio::select! {
            ended = &mut bridge => break ended,
            found = Box::pin(dial_new_address(context, status, &dialled)) => found,
        };
        // The new bridge takes the edge only after the hellos. If it fails before that, the old bridge stays.
        let mut successor = Box::pin(run_on_any_transport(context, status, candidate, Redial::default()));
        tokio::select! {
            _ = &mut bridge => {}
            _ = &mut successor => continue,
        }
        bridge = successor;
        dialled = moved;
    };
    *redial = state;
    failed
}

/// Waits until an address of `dialled` is removed from the edge, and then dials until a current address responds.
async fn dial_new_address(context: &Context, status: &EdgeStatus, dialled: &EdgeConfig) -> (Candidate, EdgeConfig) {
    let mut changes = context.changes.subscribe();
    let mut redial = Redial::default();
    loop {
        let Some(moved) = dialable_config(context, status).filter(|edge| has_moved(dialled, edge)) else {
            // The sender lives as long as the context.
            let _ = changes.changed().await;
            continue;
        };
        let pause_ms = if status.edge().is_metered() {
            redial.metered_pause_ms(0, rand_u64())
        } else {
            redial.pause_ms(rand_u64())
        };
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let failed = match Dial::new(context, status, &moved).connect(false).await {
            Ok(candidate) => return (candidate, moved),
            Err(failed) => failed,
        };
        if status.note_failed_move(&failed.ended.detail) {
            tracing::warn!(edge = %status.edge().name(), peer = %status.edge().peer(),
                "the bridge stays at its old address, because the new one fails: {}", failed.ended.detail);
        }
        redial.on_closed(false, 0);
    }
}

/// Returns true if a bridge may be at an address that the edge no longer has.
fn has_moved(before: &EdgeConfig, now: &EdgeConfig) -> bool {
    before.addresses.iter().any(|address| !now.addresses.contains(address))
        || before.tunnels.iter().any(|address| !now.tunnels.contains(address))
}

/// Runs a bridge over either transport. Also returns the state for the next dial.
async fn run_on_any_transport(
    context: &Context,
    status: &EdgeStatus,
    candidate: Candidate,
    mut redial: Redial,
) -> (Failed, Redial) {
    let failed = if candidate.carrier.tunnel.is_some() {
        run_in_tunnel(context, status, candidate, &mut redial).await
    } else {
        run_over_udp(context, status, candidate, &mut redial).await
    };
    (failed, redial)
}

/// Runs a bridge in a tunnel, and periodically tries to replace it with a bridge over UDP. Returns when the bridge that
/// holds the edge closes.
async fn run_in_tunnel(context: &Context, status: &EdgeStatus, candidate: Candidate, redial: &mut Redial) -> Failed {
    let mut tunnelled = pin!(run_candidate(context, candidate));
    let mut trials = 0;
    loop {
        let pause = Duration::from_millis(redial.udp_trial_ms(trials, context.clock.now()));
        trials += 1;
        let found = tokio::select! {
            failed = &mut tunnelled => return failed,
            found = Box::pin(try_udp(context, status, pause)) => found,
        };
        let Some(candidate) = found else { continue };
        redial.on_tunnel_left();
        // The new bridge takes the edge only after the hellos. If it fails before that, the tunnel stays.
        let mut over_udp = Box::pin(run_over_udp(context, status, candidate, redial));
        tokio::select! {
            _ = &mut tunnelled => return over_udp.await,
            _ = &mut over_udp => {}
        }
    }
}

/// Waits for `pause`, or longer on a metered edge, and then dials over UDP once.
async fn try_udp(context: &Context, status: &EdgeStatus, pause: Duration) -> Option<Candidate> {
    tokio::time::sleep(pause).await;
    if status.edge().is_metered() {
        tokio::time::sleep(Duration::from_millis(METERED_UDP_TRIAL_MS).saturating_sub(pause)).await;
    }
    let configured = dialable_config(context, status)?;
    Dial::new(context, status, &configured).retry_udp().await
}

/// Runs a bridge over UDP until it closes, and records its lifetime in `redial`.
async fn run_over_udp(context: &Context, status: &EdgeStatus, candidate: Candidate, redial: &mut Redial) -> Failed {
    let began = context.clock.now();
    let failed = run_candidate(context, candidate).await;
    let has_tunnel = || dialable_config(context, status).is_some_and(|edge| !edge.tunnels.is_empty());
    if redial.on_udp_closed(failed.ended.is_silence(), began, context.clock.now()) && has_tunnel() {
        tracing::warn!(edge = %status.edge().name(), peer = %status.edge().peer(),
            "bridges over UDP fall silent soon after their start, so the tunnel is tried first for an hour or more");
    }
    failed
}

async fn run_candidate(context: &Context, candidate: Candidate) -> Failed {
    let remote = Some(canonical(candidate.connection.remote_address()));
    let ended = run(context, candidate, None).await;
    Failed { ended, remote }
}

/// Returns true if this broker cannot reach a peer whose own dials arrive, for example a peer behind a firewall. The
/// peer's dials then determine the edge's reported state.
fn is_superseded(context: &Context, status: &EdgeStatus, ended: &Ended) -> bool {
    // A peer that keeps dialling tries again within `REDIAL_MS_MAX`. Twice that time allows for the attempt itself.
    let is_recent = |at: Time| context.clock.now() < at.plus_millis(2 * REDIAL_MS_MAX);
    let peer_failed_at = *status.peer_failed_at.lock();
    let peer_dials = status.holder.lock().is_some() || peer_failed_at.is_some_and(is_recent);
    peer_dials && matches!(ended.failure, Failure::Unreachable | Failure::Proxy)
}

/// Opens a connection. Returns `None` if the peer does not respond within [`DIAL_MS_MAX`].
async fn connect(
    endpoint: &quinn::Endpoint,
    config: quinn::ClientConfig,
    remote: SocketAddr,
    name: &str,
) -> Option<Result<quinn::Connection, Ended>> {
    let connecting = match endpoint.connect_with(config, remote, name) {
        Ok(connecting) => connecting,
        Err(error) => return Some(Err(Ended::new(Failure::Unreachable, error))),
    };
    let connected = tokio::time::timeout(Duration::from_millis(DIAL_MS_MAX), connecting).await.ok()?;
    Some(connected.map_err(|error| refusal(&error)))
}

/// Opens a connection over UDP. `advice` is appended to the error text if the peer does not respond.
pub(super) async fn connect_udp(
    endpoint: &quinn::Endpoint,
    mut config: quinn::ClientConfig,
    remote: SocketAddr,
    name: &str,
    timers: Timers,
    advice: &str,
) -> Result<quinn::Connection, Ended> {
    pace::request_timers(&mut config, PacketTransport::Udp, timers)
        .map_err(|error| Ended::new(Failure::Unreachable, error))?;
    connect(endpoint, config, remote, name).await.unwrap_or_else(|| {
        let text = format!(
            "no answer from UDP port {} of {}; check that the peer runs, that this is its bridge_port, and that firewalls let UDP pass{advice}",
            remote.port(),
            remote.ip()
        );
        Err(Ended::new(Failure::Unreachable, text))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_that_lost_one_peer_redial_at_spread_times() {
        // Case RB-74: of 10,000 brokers, about a twentieth dials in each twentieth of the span. Pauses are whole
        // milliseconds, so the twentieths of a short span differ in width.
        for failures in [0, 3, 20] {
            let mut redial = Redial::default();
            (0..failures).for_each(|_| redial.on_closed(false, 0));
            let half = redial.pause_ms(0);
            let bucket = |pause: u64| usize::try_from(((pause - half) * 20 / (half + 1)).min(19)).unwrap();
            let mut histogram = [0u64; 20];
            let mut widths = [0u64; 20];
            (half..=2 * half).for_each(|pause| widths[bucket(pause)] += 1);
            for _ in 0..10_000 {
                let pause = redial.pause_ms(rand_u64());
                assert!(pause >= half && pause <= 2 * half, "{pause} after {failures} failures");
                histogram[bucket(pause)] += 1;
            }
            let of_twentieth = |(count, width): (&u64, &u64)| count * (half + 1) / (20 * width);
            let even: Vec<_> = histogram.iter().zip(&widths).map(of_twentieth).collect();
            assert!(even.iter().all(|count| (350..=650).contains(count)), "{failures}: {even:?}");
        }
    }
}
