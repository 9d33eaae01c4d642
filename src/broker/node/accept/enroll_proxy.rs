//! Serves `enroll_proxy_port`: an HTTP proxy (`CONNECT`, RFC 9110, section 9.3.6) for devices that reach this broker,
//! but not the controller. TLS runs from end to end, so this broker sees no token, and cannot impersonate the
//! controller.
//!
//! Callers are not authenticated, so the port must lead to enrolment and nowhere else:
//!
//! - It dials only the address at which this broker itself calls the controller. The requested target only has to be
//!   one of the controller's addresses, so a device keeps working with a former one.
//! - The controller's port also serves sessions and tunnels, and may be behind an ingress that routes by server name.
//!   So nothing is forwarded before a TLS hello has arrived that requests HTTP from the requested host.
//! - Each connection has a timeout and a slot in a small pool, and [`budget`] limits the traffic per address and day.

mod budget;
mod request;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use glocal_client::dial;
use glocal_core::limits::HANDSHAKE_MS_MAX;
use glocal_core::name::HostPort;
use glocal_net::handshakes::{HandshakeSlot, Handshakes};
use glocal_net::hello;
use parking_lot::Mutex;
use rustls::server::ClientHello;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};

use self::budget::{Budget, Exceeded};
use super::next_connection;
use crate::context::Context;
use crate::context::controller::enroll_proxy::Outcome;

/// Maximum number of open connections. The controller attributes them all to this broker's address, so they must leave
/// capacity for this broker's own calls.
const CONNECTIONS_MAX: usize = 32;
/// Timeout for each of three steps: the request, the dial and the TLS hello.
const STEP_TIMEOUT: Duration = Duration::from_millis(HANDSHAKE_MS_MAX);
/// Timeout for the exchange with the controller. The controller's own timeout for unverified clients is shorter.
const RELAY_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of one read, in bytes.
const READ_BYTES: usize = 4 * 1024;
/// Protocols that HTTP clients offer in their hellos.
const HTTP_PROTOCOLS: [&[u8]; 3] = [b"http/1.1", b"http/1.0", b"h2"];
/// Key of the status warning that a budget is used up.
const WARNING_KEY: &str = "enroll proxy";
/// Interval at which an idle port checks whether the status warning can be cleared.
const WARNING_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Serves the port until the node stops.
pub(crate) async fn serve(context: Context, listener: TcpListener) {
    let budget = Arc::new(Mutex::new(Budget::new(context.clock.now())));
    let pool = Handshakes::new(context.clock);
    loop {
        let next =
            tokio::time::timeout(WARNING_CHECK_INTERVAL, next_connection(&context, &listener, &context.stop)).await;
        update_warning(&context, &budget);
        let Ok(next) = next else { continue };
        let Some((stream, remote)) = next else { return };
        // The per-address limit is checked first, so that a flood from one address evicts no other connection.
        let Some(caller) = Caller::enter(&context, &budget, remote.ip()) else {
            context.controller.enroll_proxy.count(Outcome::Limited);
            continue;
        };
        match pool.enter(remote, CONNECTIONS_MAX).await {
            Some(place) => drop(tokio::spawn(caller.serve(stream, place))),
            None => context.controller.enroll_proxy.count(Outcome::Limited),
        }
    }
}

fn update_warning(context: &Context, budget: &Mutex<Budget>) {
    let exceeded = budget.lock().exceeded(context.config().enroll_proxy_daily_bytes, context.clock.now());
    let warning = exceeded.map(|exceeded| {
        let victims = match exceeded {
            Exceeded::Day => "all devices, because it has passed".to_owned(),
            Exceeded::Address(address) => format!("{address}, because that address has used a quarter of"),
        };
        format!("enroll_proxy_port refuses {victims} enroll_proxy_daily_bytes; stop the flood, or raise that setting")
    });
    context.controller.enrolment.set_warning(WARNING_KEY, warning);
}

/// An open connection, which counts against its address until it is dropped.
struct Caller {
    context: Context,
    budget: Arc<Mutex<Budget>>,
    address: IpAddr,
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.budget.lock().close(self.address);
    }
}

impl Caller {
    /// Returns `None` if the address has too many connections.
    fn enter(context: &Context, budget: &Arc<Mutex<Budget>>, address: IpAddr) -> Option<Self> {
        if !budget.lock().open(address) {
            return None;
        }
        Some(Self { context: context.clone(), budget: Arc::clone(budget), address })
    }

    async fn serve(self, stream: TcpStream, place: Box<HandshakeSlot>) {
        let outcome = self.relay(stream, &place).await.err().unwrap_or(Outcome::Relayed);
        self.context.controller.enroll_proxy.count(outcome);
        if outcome != Outcome::Relayed && self.context.may_log_unknown_peer() {
            tracing::warn!(remote = %place.remote(), "enroll_proxy_port refused a connection: {}", outcome.code());
        }
    }

    /// Connects the device to the controller, checks the device's TLS hello, and then forwards both directions. The
    /// error is the reason for a refusal.
    async fn relay(&self, mut stream: TcpStream, place: &HandshakeSlot) -> Result<(), Outcome> {
        let (target, mut upstream) = match self.connect(&mut stream, place).await {
            Ok(connected) => connected,
            Err(refusal) => {
                // The caller may have disconnected.
                let _ = within(place, STEP_TIMEOUT, request::respond(&mut stream, refusal)).await;
                return Err(refusal);
            }
        };
        let checked = async {
            request::respond(&mut stream, Outcome::Relayed).await?;
            let (stream, is_http) =
                hello::peek(stream, || place.on_data(), |hello| Some(is_http_for(hello, &target))).await?;
            Ok::<_, std::io::Error>((TcpStream::from_std(stream)?, is_http))
        };
        let (mut stream, is_http) = within(place, STEP_TIMEOUT, checked).await?.map_err(|_| Outcome::Malformed)?;
        if is_http != Some(true) {
            return Err(Outcome::OtherProtocol);
        }
        let (from_device, to_device) = stream.split();
        let (from_controller, to_controller) = upstream.split();
        let both = async {
            tokio::try_join!(self.forward(from_device, to_controller), self.forward(from_controller, to_device))
        };
        within(place, RELAY_TIMEOUT, both).await?.map(drop)
    }

    /// Reads and checks the request. Returns its target, and a connection to the controller.
    async fn connect(&self, stream: &mut TcpStream, place: &HandshakeSlot) -> Result<(HostPort, TcpStream), Outcome> {
        stream.set_nodelay(true).map_err(|_| Outcome::Malformed)?;
        let target = within(place, STEP_TIMEOUT, request::read(stream)).await??;
        place.on_data();
        let config = self.context.config();
        let named = self.context.trust().identity().controller();
        let controller = config.hub_address.clone().or(named).ok_or(Outcome::OtherTarget)?;
        if !self.context.controller.enroll_proxy.is_target(&target, &controller) {
            return Err(Outcome::OtherTarget);
        }
        self.charge(budget::CONNECTION_BYTES)?;
        let dial = dial::connect(controller.host(), controller.port(), config.proxy.as_ref());
        // The dial has its own timeout, which should expire first.
        let upstream = within(place, 2 * STEP_TIMEOUT, dial).await?.map_err(|_| Outcome::Unreachable)?;
        Ok((target, upstream))
    }

    /// Forwards one direction until the end of the stream. A reset is not an error, because many clients close with
    /// one.
    async fn forward(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> Result<(), Outcome> {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            self.charge(length as u64)?;
            if to.write_all(buffer.get(..length).unwrap_or_default()).await.is_err() {
                break;
            }
        }
        // The other end may have closed already.
        let _ = to.shutdown().await;
        Ok(())
    }

    fn charge(&self, bytes: u64) -> Result<(), Outcome> {
        let daily_bytes = self.context.config().enroll_proxy_daily_bytes;
        let charged = self.budget.lock().charge(self.address, bytes, daily_bytes, self.context.clock.now());
        if charged.is_err() {
            update_warning(&self.context, &self.budget);
            return Err(Outcome::Limited);
        }
        self.context.controller.enroll_proxy.bytes.add(bytes);
        Ok(())
    }
}

/// Runs a step that is aborted at its timeout, or when a new connection takes over its slot.
async fn within<T>(place: &HandshakeSlot, timeout: Duration, step: impl Future<Output = T>) -> Result<T, Outcome> {
    place.step(timeout, step).await.map_err(|_| Outcome::Limited)
}

/// Returns true if a hello offers no other protocol than HTTP, and names no other server than the target.
fn is_http_for(hello: &ClientHello<'_>, target: &HostPort) -> bool {
    let is_http = hello.alpn().into_iter().flatten().all(|protocol| HTTP_PROTOCOLS.contains(&protocol));
    let is_for_target = match hello.server_name() {
        Some(name) => name.eq_ignore_ascii_case(target.host()),
        // A hello cannot name an IP address (RFC 6066, section 3).
        None => target.host().parse::<IpAddr>().is_ok(),
    };
    is_http && is_for_target
}
