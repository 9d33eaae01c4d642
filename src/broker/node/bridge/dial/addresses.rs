//! Makes one attempt to connect to another broker. It orders the transports, UDP and TCP tunnels, and races the
//! addresses of each.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use glocal_config::EdgeConfig;
use glocal_core::limits::{DIAL_HEAD_START_MS, DIAL_MS_MAX};
use glocal_core::mesh::edge::Pace;
use glocal_core::name::HostPort;
use glocal_net::sockets::{beyond_loopback, family_mismatch};
use glocal_os::clock::unix_now;

use super::{connect_udp, tunnel};
use crate::bridge::carrier::Carrier;
use crate::bridge::ended::{Ended, failure_of};
use crate::bridge::race::{race, udp_first};
use crate::bridge::{Candidate, Dialled};
use crate::context::Context;
use crate::context::edges::status::{EdgeStatus, Failure};
use crate::trust::tls::pace::Timers;
use crate::trust::tls::{BRIDGE_SERVER_NAME, bridge_client_config};
use crate::trust::{PeerChain, Usage};

/// Number of the next dial. The peer keeps the later of two bridges from one incarnation.
static NEXT_DIAL_NUMBER: AtomicU64 = AtomicU64::new(1);

const NO_TUNNEL_ADDRESS: &str = "; without UDP, set single_port at the peer, and give the edge its tcp:// address";

/// Failure of a dial, or of the bridge that the dial has opened.
pub(super) struct Failed {
    pub(super) ended: Ended,
    /// Address of the peer. `None` if the error text already names the address, or if there is none.
    pub(super) remote: Option<SocketAddr>,
}

impl From<Ended> for Failed {
    fn from(ended: Ended) -> Self {
        Self { ended, remote: None }
    }
}

/// One attempt to connect an edge that has at least one address.
#[derive(Clone, Copy)]
pub(super) struct Dial<'d> {
    pub(super) context: &'d Context,
    pub(super) status: &'d EdgeStatus,
    pub(super) configured: &'d EdgeConfig,
    pub(super) timers: Timers,
}

impl<'d> Dial<'d> {
    pub(super) fn new(context: &'d Context, status: &'d EdgeStatus, configured: &'d EdgeConfig) -> Self {
        // A site with a single edge is calm automatically, even if the plan does not say so.
        let trust = context.trust();
        let mut stores = trust.bundle().sections().filter_map(|section| section.store_at(&context.shared.node));
        let is_site = stores.any(|store| store.site.is_some());
        let pace = if trust.bundle().is_metered(status.edge().name()) {
            Pace::Metered
        } else if configured.path.is_calm() || (is_site && context.config().edges.len() == 1) {
            Pace::Calm
        } else {
            Pace::Fast
        };
        Self { context, status, configured, timers: Timers { pace, has_rare_acks: configured.path.is_asymmetric() } }
    }

    /// Returns the first connection. With a proxy or with `prefers_tunnel`, UDP is tried only when all tunnels have
    /// failed.
    pub(super) async fn connect(&self, prefers_tunnel: bool) -> Result<Candidate, Failed> {
        let EdgeConfig { addresses, tunnels, .. } = self.configured;
        if tunnels.is_empty() {
            return self.over_udp().await;
        }
        if addresses.is_empty() {
            return self.over_tunnel().await;
        }
        if prefers_tunnel || self.is_proxied() {
            return match self.over_tunnel().await {
                Ok(candidate) => Ok(candidate),
                Err(of_tunnel) => self.over_udp().await.map_err(|of_udp| combine_failures([of_udp, of_tunnel])),
            };
        }
        udp_first(|| Box::pin(self.over_udp()), self.over_tunnel(), udp_grace).await.map_err(combine_failures)
    }

    /// Dials over UDP, if that is the edge's first choice.
    pub(super) async fn retry_udp(&self) -> Option<Candidate> {
        if self.is_proxied() { None } else { self.over_udp().await.ok() }
    }

    fn is_proxied(&self) -> bool {
        let config = self.context.config();
        self.configured.tunnels.iter().any(|address| tunnel::is_proxied(&config, address))
    }

    async fn over_udp(&self) -> Result<Candidate, Failed> {
        let attempts = self.configured.addresses.iter().map(|address| self.dial_host(address)).collect();
        race(attempts).await.map_err(|failed| most_informative(failed, "no address is configured"))
    }

    /// Dials the IP addresses of one name in a race.
    async fn dial_host(&self, address: &HostPort) -> Result<Candidate, Failed> {
        let resolved = tokio::net::lookup_host((address.host(), address.port())).await;
        let resolved = resolved.map_err(|error| Ended::new(Failure::Unreachable, format!("{address}: {error}")))?;
        let attempts = resolved.map(|remote| async move {
            self.dial_ip(remote).await.map_err(|ended| Failed { ended, remote: Some(remote) })
        });
        let attempts = attempts.collect();
        race(attempts).await.map_err(|failed| most_informative(failed, "the host name has no address"))
    }

    async fn dial_ip(&self, remote: SocketAddr) -> Result<Candidate, Ended> {
        let config = self.begin()?;
        let endpoint = &self.context.bridges.endpoint;
        if let Ok(local) = endpoint.local_addr()
            && let Some(why) =
                family_mismatch(local.ip(), remote.ip()).or_else(|| beyond_loopback(local.ip(), remote.ip()))
        {
            return Err(Ended::new(Failure::Unreachable, why));
        }
        let advice = if self.configured.tunnels.is_empty() { NO_TUNNEL_ADDRESS } else { "" };
        let connection = connect_udp(endpoint, config, remote, BRIDGE_SERVER_NAME, self.timers, advice).await?;
        self.candidate(connection, Carrier::UDP)
    }

    async fn over_tunnel(&self) -> Result<Candidate, Failed> {
        let attempts = self.configured.tunnels.iter().map(|address| self.dial_tunnel(address)).collect();
        race(attempts).await.map_err(|failed| most_informative(failed, "no address is configured"))
    }

    async fn dial_tunnel(&self, address: &HostPort) -> Result<Candidate, Failed> {
        let config = self.begin()?;
        let peer = &self.configured.peer;
        let connected = tunnel::connect(self.context, peer, address, config, BRIDGE_SERVER_NAME, self.timers).await;
        let named = |ended: Ended| Ended::new(ended.failure, format!("tcp://{address}: {}", ended.detail));
        let (connection, carrier) = connected.map_err(named)?;
        Ok(self.candidate(connection, carrier)?)
    }

    /// Counts an attempt, and returns its QUIC configuration.
    fn begin(&self) -> Result<quinn::ClientConfig, Ended> {
        self.status.dials.add(1);
        let config = bridge_client_config(&self.context.trust, self.configured.peer.clone());
        config.map_err(|error| Ended::new(Failure::Refused, error))
    }

    fn candidate(&self, connection: quinn::Connection, carrier: Carrier) -> Result<Candidate, Ended> {
        let chain = PeerChain::of_quic(&connection);
        let identified = self.context.trust().identify_node(chain.certificates(), Usage::Server, unix_now());
        let principal = identified.map_err(|reason| Ended::new(failure_of(reason), reason.template()))?;
        let number = NEXT_DIAL_NUMBER.fetch_add(1, Ordering::Relaxed);
        let dialled = Some(Dialled { edge: self.status.edge().key(), number, requested_timers: self.timers });
        Ok(Candidate { connection, carrier, principal: Arc::new(principal), chain, dialled })
    }
}

/// Returns the time that a handshake over UDP would need on the path of this tunnel: two round trips, and one to spare.
fn udp_grace(tunnelled: &Candidate) -> Duration {
    let least = Duration::from_millis(DIAL_HEAD_START_MS);
    (3 * tunnelled.connection.rtt()).clamp(least, Duration::from_millis(DIAL_MS_MAX))
}

/// Returns the most informative failure, and the last one among equals. `otherwise` is the reason if there is none.
fn most_informative(failed: Vec<Failed>, otherwise: &str) -> Failed {
    let telling = failed.into_iter().max_by_key(|failed| rank(&failed.ended));
    telling.unwrap_or_else(|| Ended::new(Failure::Unreachable, otherwise).into())
}

/// Returns the more informative failure of the two transports. If neither got a response, the text names both.
fn combine_failures([of_udp, of_tunnel]: [Failed; 2]) -> Failed {
    if rank(&of_udp.ended) + rank(&of_tunnel.ended) > 0 {
        // A tie goes to UDP, because QUIC errors are more specific than TLS alerts.
        return most_informative(vec![of_tunnel, of_udp], "");
    }
    let ended = Ended::new(Failure::Unreachable, format!("{}; {}", of_udp.ended.detail, of_tunnel.ended.detail));
    Failed { ended, ..of_udp }
}

/// Ranks a failure by how informative it is. A response from the peer ranks highest, then one from a proxy or a TLS
/// inspector, then no response.
const fn rank(ended: &Ended) -> u8 {
    match ended.failure {
        Failure::Unreachable => 0,
        Failure::Proxy | Failure::Inspected => 1,
        _ => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(failure: Failure) -> Failed {
        Ended::new(failure, failure.code()).into()
    }

    #[test]
    fn a_silent_address_does_not_hide_the_refusal_at_another() {
        let all = [Failure::Unreachable, Failure::Refused, Failure::Unreachable].map(failed);
        assert_eq!(most_informative(all.into(), "").ended.failure, Failure::Refused);
    }

    #[test]
    fn the_transport_that_came_further_names_the_obstacle() {
        for (of_udp, of_tunnel, detail) in [
            (Failure::Unreachable, Failure::Proxy, "proxy"),
            (Failure::Unreachable, Failure::Inspected, "inspected"),
            (Failure::Expired, Failure::Proxy, "expired"),
            (Failure::WrongName, Failure::Refused, "wrong-name"),
            (Failure::Unreachable, Failure::Unreachable, "unreachable; unreachable"),
        ] {
            assert_eq!(combine_failures([of_udp, of_tunnel].map(failed)).ended.detail, detail);
        }
    }
}
