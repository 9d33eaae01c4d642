//! Keeps the bridge of one edge up, with jittered pauses between attempts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{select_all, select_ok};
use glocal_core::limits::{DIAL_HEAD_START_MS, DIAL_MS_MAX};
use glocal_core::mesh::edge::EdgeKey;
use glocal_core::name::HostPort;
use glocal_engine::bridge::redial::Redial;

use super::ended::{Ended, failure_of, refusal};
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

/// Tries the addresses one after the other, and all IP addresses of one name concurrently. Runs the first bridge that
/// comes up until it ends. An address whose name resolves slowly comes later.
async fn dial_any(context: &Context, status: &EdgeStatus, addresses: &[HostPort]) -> Attempt {
    let mut last = Attempt { ended: Ended::new(Failure::Unreachable, "no address is configured"), remote: None };
    let mut lookups: Vec<_> = addresses.iter().map(|address| Box::pin(resolve(address))).collect();
    while let Some(resolved) = next_resolved(&mut lookups).await {
        let resolved = match resolved {
            Ok(resolved) => resolved,
            Err(ended) => {
                last = Attempt { ended, remote: None };
                continue;
            }
        };
        match dial_side_by_side(context, status, resolved).await {
            Ok((candidate, remote)) => {
                let ended = run(context, candidate, None).await;
                return Attempt { ended, remote: Some(remote) };
            }
            Err(failed) => last = failed,
        }
    }
    last
}

async fn resolve(address: &HostPort) -> Result<Vec<SocketAddr>, Ended> {
    let resolved = tokio::net::lookup_host((address.host(), address.port())).await;
    resolved.map(Iterator::collect).map_err(|error| Ended::new(Failure::Unreachable, format!("{address}: {error}")))
}

/// Removes the first lookup and returns its result. If that takes longer than a head start, the other lookups begin, and the
/// one that ends first is taken.
async fn next_resolved<F: Future + Unpin>(lookups: &mut Vec<F>) -> Option<F::Output> {
    let head_start = Duration::from_millis(DIAL_HEAD_START_MS);
    let (result, index) = match tokio::time::timeout(head_start, lookups.first_mut()?).await {
        Ok(result) => (result, 0),
        Err(_) => {
            let (result, index, _) = select_all(lookups.iter_mut()).await;
            (result, index)
        }
    };
    lookups.remove(index);
    Some(result)
}

/// Tries all IP addresses of one name. Each has a head start before the next one, so an address that drops packets costs
/// little time.
async fn dial_side_by_side(
    context: &Context,
    status: &EdgeStatus,
    resolved: Vec<SocketAddr>,
) -> Result<(Candidate, SocketAddr), Attempt> {
    if resolved.is_empty() {
        return Err(Attempt { ended: Ended::new(Failure::Unreachable, "the host name has no address"), remote: None });
    }
    let attempts = resolved.into_iter().zip(0..).map(|(remote, earlier)| {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(DIAL_HEAD_START_MS * earlier)).await;
            status.dials.add(1);
            match dial(context, status, remote).await {
                Ok(candidate) => Ok((candidate, remote)),
                Err(ended) => Err(Attempt { ended, remote: Some(remote) }),
            }
        })
    });
    select_ok(attempts).await.map(|(dialled, _)| dialled)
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

    #[tokio::test]
    async fn a_name_without_an_answer_is_passed_over_and_tried_later() {
        let (answers, mut lookups): (Vec<_>, Vec<_>) = (0..3).map(|_| tokio::sync::oneshot::channel()).unzip();
        let [first, silent, last] = answers.try_into().unwrap();
        last.send("last").unwrap();
        first.send("first").unwrap();
        assert_eq!(next_resolved(&mut lookups).await, Some(Ok("first")));
        assert_eq!(next_resolved(&mut lookups).await, Some(Ok("last")));
        silent.send("late").unwrap();
        assert_eq!(next_resolved(&mut lookups).await, Some(Ok("late")));
        assert_eq!(next_resolved(&mut lookups).await, None);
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
