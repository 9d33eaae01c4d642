//! The controller's HTTP server on `enroll_port`, for enrolment, renewals and the requests of brokers and
//! administrators.
//!
//! The server runs on its own thread, so a flood of requests uses at most one core, and takes no time slice from any
//! session.
//!
//! A connection carries one request, except that each broker may keep one connection open for its polls and one for its
//! usage records. Until the peer is authenticated as a broker or an administrator, the connection holds a slot in the
//! pool of handshakes, and is subject to the handshake timeout. All disk access goes through the [`queues`].

mod administrators;
mod agents;
mod brokers;
mod call;
mod client_addresses;
mod est;
mod fetches;
mod health;
mod offers;
mod questions;
mod queues;
mod returns;
mod usage;

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use glocal_core::limits::{FETCH_WAIT_SECONDS, HANDSHAKE_MS_MAX, TCP_HANDSHAKE_BYTES};
use glocal_core::name::{HostPort, NodeId};
use glocal_enroll::api;
use glocal_fabric::Plan;
use glocal_fabric::apply::APPLIED_PLAN;
use glocal_http::{check_plain_head, dated};
use glocal_net::handshakes::{HandshakeSlot, Handshakes};
use glocal_net::sockets;
use glocal_node::accept::single_port;
use glocal_node::context::Context;
use glocal_node::trust::tls;
use glocal_os::clock::unix_now;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use self::call::{Call, Caller, Response};
use self::queues::{Queue, Queues};
use crate::Directory;
use crate::directory::reports;
use crate::issuer::{Issuer, Refusal};
use crate::limits::ENROLL_CONNECTIONS_MAX;

/// Maximum time after its start for which a controller waits for a neighbour's bundle, in seconds. The controller's own
/// bundle may have been restored from a backup.
const CONTROLLER_SETTLE_SECONDS: u64 = 60;
/// Maximum size of a request head on `enroll_port`, in bytes. This is the minimum that the HTTP library allows.
const ENROLL_HEAD_BYTES_MAX: usize = 8 * 1024;

/// Number of threads for blocking disk access. One thread can list tokens while another enrols.
const DISK_THREADS: usize = 4;
/// Number of disk threads that may list all tokens concurrently. The other threads stay free for enrolments and
/// renewals.
const LISTING_THREADS: usize = 2;
/// Timeout for the request of an authenticated peer. It includes the download of a large bundle.
const KNOWN_PEER_TIMEOUT: Duration = Duration::from_secs(FETCH_WAIT_SECONDS + 40);
/// Time after which a new bridge is assumed to have delivered its peer's bundle head, in microseconds.
const HEAD_ARRIVAL_MICROS: u64 = 1_000_000;

/// State of a running controller.
#[derive(Debug)]
pub(crate) struct Controller {
    pub(crate) context: Context,
    pub(crate) directory: Directory,
    plan: Mutex<KnownPlan>,
    is_settled: AtomicBool,
    /// True if a broker may have a leaf key for which no apply has encrypted the keys of its sealed tenants.
    pub(crate) has_new_leaf: AtomicBool,
    /// Earlier addresses of the controller, as found in the certificates of brokers and clients. The plan keeps earlier
    /// hosts, but not an earlier forwarded port, which the sites' enrolment proxies must still accept.
    pub(crate) former_addresses: Mutex<Vec<HostPort>>,
    fetches: fetches::Fetches,
    /// Brokers whose last usage records named a tenant that they do not serve.
    foreign_usage: Mutex<std::collections::BTreeSet<NodeId>>,
    /// Connection of each broker's latest usage request.
    usage_callers: Mutex<std::collections::BTreeMap<NodeId, Weak<Caller>>>,
    authorities: est::Authorities,
    queues: Queues,
    listings: Arc<Semaphore>,
}

/// The last plan that was read.
#[derive(Debug)]
struct KnownPlan {
    /// Inode and modification time of the plan's file. Every apply replaces the file.
    stamp: Option<(u64, std::time::SystemTime)>,
    plan: Arc<Plan>,
}

impl Controller {
    pub(crate) fn new(context: Context, directory: Directory, plan: Plan) -> Self {
        // A broker that has never joined cannot have a newer bundle.
        let may_know_more = |peer: &NodeId| {
            let has_reported = reports::read(&directory, peer).is_some();
            plan.node(peer).is_some_and(|node| has_reported || !node.join || reports::is_unknown(&directory, node))
        };
        let has_neighbour = context.edges.list().iter().any(|status| may_know_more(status.edge().peer()));
        Self {
            context,
            directory,
            plan: Mutex::new(KnownPlan { stamp: None, plan: Arc::new(plan) }),
            is_settled: AtomicBool::new(!has_neighbour),
            foreign_usage: Mutex::default(),
            usage_callers: Mutex::default(),
            // The controller may have stopped between a join and the apply.
            has_new_leaf: AtomicBool::new(true),
            former_addresses: Mutex::default(),
            fetches: fetches::Fetches::default(),
            authorities: est::Authorities::default(),
            queues: Queues::default(),
            listings: Arc::new(Semaphore::new(LISTING_THREADS)),
        }
    }

    /// Returns the plan of the last apply. If its file is damaged, the previous one stays.
    pub(crate) fn plan(&self) -> Arc<Plan> {
        let metadata = self.directory.path(APPLIED_PLAN).metadata().ok();
        let stamp = metadata.and_then(|metadata| Some((metadata.ino(), metadata.modified().ok()?)));
        let mut known = self.plan.lock();
        if known.stamp != stamp {
            known.stamp = stamp;
            match self.directory.applied() {
                Ok(plan) => known.plan = Arc::new(plan),
                Err(error) => tracing::error!("the controller keeps its previous plan: {error}"),
            }
        }
        Arc::clone(&known.plan)
    }

    /// Returns true once a neighbour has had time to deliver a newer bundle. Before that, a controller restored from a
    /// backup could renew certificates that have been revoked since.
    pub(crate) fn is_settled(&self) -> bool {
        let now = self.context.clock.now();
        let has_heard = || {
            let mut states = self.context.edges.list().into_iter().map(|status| status.state());
            states.any(|state| state.up && now.micros_since(state.since) >= HEAD_ARRIVAL_MICROS)
        };
        if !self.is_settled.load(Ordering::Relaxed)
            && (now.as_millis() / 1000 >= CONTROLLER_SETTLE_SECONDS || has_heard())
        {
            self.is_settled.store(true, Ordering::Relaxed);
        }
        self.is_settled.load(Ordering::Relaxed)
    }

    fn require_settled(&self) -> Result<(), Refusal> {
        if self.is_settled() {
            return Ok(());
        }
        Err(Refusal::NotReady("it has just started, and waits up to a minute for a neighbour's bundle".to_owned()))
    }

    /// Runs a request's decision once it reaches the front of its queue. The next request waits until the decision has
    /// finished, even if the caller's future is dropped.
    async fn decide_in<T: Send + 'static>(
        self: &Arc<Self>,
        queue: Queue,
        decision: impl FnOnce(Issuer<'_>) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let is_listing = matches!(queue, Queue::Tokens(_));
        let turn = self.queues.wait_for_head(queue).await?;
        let thread = if is_listing { Arc::clone(&self.listings).acquire_owned().await.ok() } else { None };
        let work = self.decide(move |issuer| {
            let _held = (turn, thread);
            decision(issuer)
        });
        work.await
    }

    /// Runs a decision on a blocking thread. The decision completes even if the caller's future is dropped. Requests
    /// use [`Self::decide_in`] instead, because the backlog of the blocking threads is unbounded.
    pub(crate) async fn decide<T: Send + 'static>(
        self: &Arc<Self>,
        decision: impl FnOnce(Issuer<'_>) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let controller = Arc::clone(self);
        let work = tokio::task::spawn_blocking(move || {
            let plan = controller.plan();
            let trust = controller.context.trust();
            decision(Issuer { directory: &controller.directory, plan: &plan, bundle: trust.bundle(), now: unix_now() })
        });
        work.await.unwrap_or_else(|_| Err(Refusal::NotReady("the controller is stopping".to_owned())))
    }
}

/// Opens the port, and serves it until the node stops.
pub(crate) fn start(controller: Arc<Controller>, address: SocketAddr) -> io::Result<()> {
    let tls = TlsAcceptor::from(tls::enrolment_server_config(&controller.context.trust).map_err(io::Error::other)?);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(DISK_THREADS).build()?;
    let listened = {
        let _entered = runtime.enter();
        sockets::listen(address)
    };
    let listener = match listened {
        Ok(listener) => listener,
        Err(error) => {
            // The caller is a task, in which a runtime must not be dropped.
            runtime.shutdown_background();
            return Err(error);
        }
    };
    std::thread::Builder::new()
        .name("enrolment".to_owned())
        .spawn(move || runtime.block_on(serve(controller, listener, tls)))?;
    tracing::info!(%address, "the controller takes enrolments");
    Ok(())
}

async fn serve(controller: Arc<Controller>, listener: TcpListener, tls: TlsAcceptor) {
    let context = &controller.context;
    let handshakes = Handshakes::new(context.clock).charged_to(context.shared.tenants().memory(), TCP_HANDSHAKE_BYTES);
    // This port also accepts tunnels and sessions for the node, and the node's `single_port` also accepts enrolments.
    tokio::spawn(single_port::serve(context.clone(), listener));
    while let Some((stream, remote)) = context.ports.arrivals.enrolments.next(&context.stop).await {
        match handshakes.enter(remote, ENROLL_CONNECTIONS_MAX).await {
            Some(slot) => drop(tokio::spawn(serve_connection(Arc::clone(&controller), stream, tls.clone(), slot))),
            None => context.controller.enrolment.refused.add(1),
        }
    }
}

/// Makes the TLS handshake of one connection, and serves its requests.
async fn serve_connection(controller: Arc<Controller>, stream: TcpStream, tls: TlsAcceptor, slot: Box<HandshakeSlot>) {
    let timeout = Duration::from_millis(HANDSHAKE_MS_MAX);
    let handshake = async {
        stream.set_nodelay(true)?;
        stream.peek(&mut [0]).await?;
        slot.on_data();
        let accepted = tls.accept(stream).await;
        accepted.inspect_err(|error| controller.context.trust().refusals().log_incompatible(error, slot.remote()))
    };
    let Ok(Ok(stream)) = slot.step(timeout, handshake).await else {
        return controller.context.controller.enrolment.refused.add(1);
    };
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let peer = Arc::new(Caller {
        remote: slot.remote(),
        chain,
        authenticated: CancellationToken::new(),
        replaced: CancellationToken::new(),
        kept_open: Notify::new(),
        queue_head: std::sync::OnceLock::new(),
    });
    let service = hyper::service::service_fn(|request| {
        let may_keep = [api::NODE, api::BROKER_USAGE].contains(&request.uri().path());
        let answered = route(Arc::clone(&controller), Arc::clone(&peer), request);
        let peer = &peer;
        async move {
            let mut response = answered.await;
            if may_keep && response.status().is_success() && peer.authenticated.is_cancelled() {
                peer.kept_open.notify_one();
            } else {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            // A joining machine compares its clock with the date.
            Ok::<_, std::convert::Infallible>(dated(response))
        }
    });
    let mut builder = http1::Builder::new();
    builder.max_buf_size(ENROLL_HEAD_BYTES_MAX);
    let mut http = pin!(builder.serve_connection(TokioIo::new(stream), service));

    match slot.step(timeout, peer.authenticated.run_until_cancelled(http.as_mut())).await {
        // The connection has closed normally.
        Ok(Some(Ok(()))) => {}
        // The peer is authenticated, and no longer needs its slot.
        Ok(None) => {
            drop(slot);
            // A peer that has disconnected or is too slow needs no response. A replaced request is polled once more, so
            // that it can send the reason for closing.
            let idle =
                async { while tokio::time::timeout(KNOWN_PEER_TIMEOUT, peer.kept_open.notified()).await.is_ok() {} };
            tokio::select! {
                _ = peer.replaced.run_until_cancelled(http) => {}
                () = idle => {}
            }
        }
        Ok(Some(Err(_))) | Err(_) => controller.context.controller.enrolment.refused.add(1),
    }
}

/// Passes a request to its handler. Counts and logs a refusal.
async fn route(controller: Arc<Controller>, peer: Arc<Caller>, request: Request<Incoming>) -> Response {
    if let Err(error) = check_plain_head(&request) {
        controller.context.controller.enrolment.refused.add(1);
        return call::malformed(error);
    }
    let path = request.uri().path().to_owned();
    let method = request.method().clone();
    let call = Call { controller: Arc::clone(&controller), peer: Arc::clone(&peer), request };
    let token_id = path.strip_prefix(api::TOKENS).and_then(|rest| rest.strip_prefix('/'));
    let agent = path.strip_prefix(api::AGENTS).and_then(|rest| rest.strip_prefix('/'));
    let result = match (method, path.as_str(), token_id) {
        (Method::GET, ..) if agent.is_some() => agents::certificates(call, agent.unwrap_or_default()).await,
        (Method::GET, api::TOKEN, _) => est::purpose(call).await,
        (Method::GET, api::NODE, _) => brokers::node_files(call).await,
        (Method::POST, api::HEALTH, _) => health::receive(call).await,
        (Method::POST, api::ANSWER, _) => questions::take_answer(call).await,
        (Method::POST, api::RETURNS, _) => returns::receive(call).await,
        (Method::GET, api::BROKER_USAGE, _) => usage::list(call).await,
        (Method::POST, api::BROKER_USAGE, _) => usage::receive(call).await,
        (Method::GET, api::USAGE, _) => administrators::usage(call).await,
        (Method::GET, api::BROKERS, _) => client_addresses::list(&call),
        (Method::GET, api::TOKENS, _) => administrators::list_tokens(call).await,
        (Method::POST, api::TOKENS, _) => administrators::create_token(call).await,
        (Method::DELETE, _, Some(id)) => administrators::delete_token(call, id.to_owned()).await,
        (Method::GET, api::CLIENTS, _) => administrators::list_clients(call).await,
        (Method::GET, api::ENROLLED, _) => administrators::enrolled(call).await,
        (Method::GET, api::REACH, _) => administrators::reach(call).await,
        (Method::GET, api::CONFINEMENT, _) => administrators::confinement(call).await,
        (Method::POST, api::TENANT, _) => administrators::tenant_request(call).await,
        _ => est::operation(call).await,
    };
    result.unwrap_or_else(|refusal| {
        let context = &controller.context;
        context.controller.enrolment.refused.add(1);
        if context.may_log_unknown_peer() {
            let what = match path.as_str() {
                api::NODE => "fetch",
                api::HEALTH | api::ANSWER | api::RETURNS | api::BROKER_USAGE => "report",
                _ if agent.is_some() => "lookup",
                _ if path.ends_with(glocal_enroll::est::RENEW) => "renewal",
                _ => "enrolment",
            };
            let text = glocal_core::text::printable(refusal.to_string().as_bytes());
            tracing::warn!(parent: None, remote = %peer.remote, "{what} refused: {text}");
        }
        call::refused(&refusal)
    })
}
