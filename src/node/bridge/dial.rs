//! Keeps the bridge of one edge up, with jittered pauses between attempts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use glocal_core::limits::DIAL_MS_MAX;
use glocal_core::mesh::edge::EdgeKey;
use glocal_core::name::HostPort;
use glocal_engine::bridge::redial::Redial;

use super::ended::{Ended, failure_of, refusal};
use super::race::race;
use super::{Candidate, Dialled, duplicate, note, run};
use crate::context::Context;
use crate::context::edge_status::{EdgeStatus, Failure};
use crate::net::sockets::misfit;
use crate::os::random::rand_u64;
use crate::trust::tls::{BRIDGE_SERVER_NAME, bridge_client_config};
use crate::trust::{PeerChain, Usage, unix_now};

/// Number of the next dial. The peer keeps the later of two bridges from one incarnation.
static DIALS: AtomicU64 = AtomicU64::new(1);

/// Starts a dialler for each edge of the node, and for each edge that a reload adds.
pub(crate) fn start_diallers(context: &Context) {
    for link in context.shared.links().iter() {
        spawn_dialler(context, link.edge().key());
    }
    context.tasks.spawn(serve_dial_requests(context.clone()));
}

async fn serve_dial_requests(context: Context) {
    while let Some(edges) = context.stop.run_until_cancelled(context.dial_requests.take()).await {
        for edge in edges {
            spawn_dialler(&context, edge);
        }
    }
}

fn spawn_dialler(context: &Context, edge: EdgeKey) {
    context.tasks.spawn_on(Box::pin(keep_dialled(context.clone(), edge)), &context.bridge_threads);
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
    loop {
        let addresses = addresses(&context, status);
        if status.edge().is_retired() {
            return;
        }
        if addresses.is_empty() {
            // Wait until the configuration has an address.
            tokio::select! {
                _ = changes.changed() => continue,
                () = context.stop.cancelled() => return,
            }
        }
        if status.edge().is_up() {
            // The peer has dialled the bridge that holds the edge.
            redial.up();
        } else {
            let before = context.clock.now();
            let Attempt { ended, remote } = dial_any(&context, status, &addresses).await;
            note(&context, status, &ended, remote);
            if ended.failure == Failure::DuplicateNode && !status.edge().is_up() {
                duplicate::note_refusal(&context, status);
            }
            let lived_ms = context.clock.now().micros_since(before) / 1000;
            redial.ended(ended.failure == Failure::DuplicateNode, lived_ms);
        }
        let pause = Duration::from_millis(redial.pause_ms(rand_u64()));
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = context.stop.cancelled() => return,
        }
    }
}

fn addresses(context: &Context, status: &EdgeStatus) -> Vec<HostPort> {
    let config = context.config();
    let edge = status.edge();
    let configured = config.edges.iter().find(|e| e.name == *edge.name() && e.peer == *edge.peer());
    configured.map(|e| e.addresses.clone()).unwrap_or_default()
}

/// End of an attempt to dial, or of the bridge that it has made.
struct Attempt {
    ended: Ended,
    /// `None` if no name was resolved.
    remote: Option<SocketAddr>,
}

/// Dials the addresses in a race, and runs the first connection as a bridge until it ends.
async fn dial_any(context: &Context, status: &EdgeStatus, addresses: &[HostPort]) -> Attempt {
    let attempts = addresses.iter().map(|address| dial_host(context, status, address)).collect();
    match race(attempts).await {
        Ok((candidate, remote)) => Attempt { ended: run(context, candidate, None).await, remote: Some(remote) },
        Err(failed) => most_telling(failed, "no address is configured"),
    }
}

/// Dials the IP addresses of one name in a race.
async fn dial_host(
    context: &Context,
    status: &EdgeStatus,
    address: &HostPort,
) -> Result<(Candidate, SocketAddr), Attempt> {
    let resolved = tokio::net::lookup_host((address.host(), address.port())).await.map_err(|error| Attempt {
        ended: Ended::new(Failure::Unreachable, format!("{address}: {error}")),
        remote: None,
    })?;
    let attempts = resolved.map(|remote| async move {
        status.dials.add(1);
        match dial(context, status, remote).await {
            Ok(candidate) => Ok((candidate, remote)),
            Err(ended) => Err(Attempt { ended, remote: Some(remote) }),
        }
    });
    let attempts = attempts.collect();
    race(attempts).await.map_err(|failed| most_telling(failed, "the host name has no address"))
}

/// Returns the last failure with an answer of the peer, or else the last one. `otherwise` is the reason if there is none.
fn most_telling(failed: Vec<Attempt>, otherwise: &str) -> Attempt {
    let telling = failed.into_iter().max_by_key(|attempt| attempt.ended.failure != Failure::Unreachable);
    telling.unwrap_or_else(|| Attempt { ended: Ended::new(Failure::Unreachable, otherwise), remote: None })
}

async fn dial(context: &Context, status: &EdgeStatus, remote: SocketAddr) -> Result<Candidate, Ended> {
    let peer = status.edge().peer().clone();
    let config = bridge_client_config(&context.trust, peer).map_err(|e| Ended::new(Failure::Refused, e))?;
    if let Some(why) = context.bridges.local_addr().ok().and_then(|own| misfit(own.ip(), remote.ip())) {
        return Err(Ended::new(Failure::Unreachable, why));
    }
    let connection = connect(&context.bridges, config, remote, BRIDGE_SERVER_NAME).await?;
    let chain = PeerChain::of_quic(&connection);
    let principal = context
        .trust()
        .identify_node(chain.certificates(), Usage::Server, unix_now())
        .map_err(|reason| Ended::new(failure_of(reason), reason.template()))?;
    let dialled = Some(Dialled { edge: status.edge().key(), number: DIALS.fetch_add(1, Ordering::Relaxed) });
    Ok(Candidate { connection, principal: Arc::new(principal), chain, dialled })
}

/// Opens a connection within [`DIAL_MS_MAX`].
pub(super) async fn connect(
    endpoint: &quinn::Endpoint,
    config: quinn::ClientConfig,
    remote: SocketAddr,
    name: &str,
) -> Result<quinn::Connection, Ended> {
    let unreachable = |why: &dyn std::fmt::Display| Ended::new(Failure::Unreachable, why);
    let connecting = endpoint.connect_with(config, remote, name).map_err(|error| unreachable(&error))?;
    let connected = tokio::time::timeout(Duration::from_millis(DIAL_MS_MAX), connecting).await;
    match connected {
        Ok(Ok(connection)) => Ok(connection),
        Ok(Err(error)) => Err(refusal(&error)),
        Err(_elapsed) => Err(unreachable(&format!(
            "no answer from UDP port {} of {}; check that the peer runs, that this is its bridge_port, and that firewalls let UDP pass",
            remote.port(),
            remote.ip()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_address_does_not_hide_the_refusal_at_another() {
        let failed = [Failure::Unreachable, Failure::Refused, Failure::Unreachable];
        let failed = failed.map(|failure| Attempt { ended: Ended::new(failure, ""), remote: None });
        assert_eq!(most_telling(failed.into(), "").ended.failure, Failure::Refused);
    }

    #[test]
    fn brokers_that_lost_one_peer_redial_at_spread_times() {
        // Case RB-74: of 10,000 brokers, about a twentieth dials in each twentieth of the span. Pauses are whole
        // milliseconds, so the twentieths of a short span differ in width.
        for failures in [0, 3, 20] {
            let mut redial = Redial::default();
            (0..failures).for_each(|_| redial.ended(false, 0));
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
