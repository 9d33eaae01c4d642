//! A running node: its ports, its tasks and its shutdown.

use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use glocal_engine::driver::Driver;
use glocal_engine::session::advisory::Advisor;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::bridge;
use crate::bridge::runtime::BridgeRuntime;
use crate::config::{ClientAuth, Config, SOCKET};
use crate::context::control_queue::{ControlQueue, control_queue};
use crate::context::edge_status::EdgeStatuses;
use crate::context::page_keys::PageKeys;
use crate::context::streams::{self, Streams};
use crate::context::turns::Turns;
use crate::context::{Changes, Context, NodeCounters};
use crate::home;
use crate::net::handshakes::Handshakes;
use crate::net::quic_driver::Runtime;
use crate::net::sockets;
use crate::ops::{admin, http, inquiry};
use crate::os::descriptors::OwnDescriptors;
use crate::os::live::Live;
use crate::os::state::{StateLock, write_atomically};
use crate::reload;
use crate::session::listener;
use crate::session::listener::carrier::Carrier;
use crate::start::{Listening, Prepared, StartError};
use crate::tasks::stream_subjects::{SubjectsFile, Unwritten};
use crate::tasks::{control_task, incarnation, log_summary, reliable_task};
use crate::trust::{ServerCertificates, Trust, tls};

/// Maximum time that tasks have to end after the stop signal.
const STOP: Duration = Duration::from_secs(2);

/// Running node with open ports.
#[derive(Debug)]
pub struct Node {
    broken: CancellationToken,
    context: Context,
    listening: Listening,
    _traces: Traces,
    _lock: StateLock,
    _bridge_runtime: BridgeRuntime,
}

/// Files by which other programs find a running node. They are removed when this is dropped, however the node ends.
#[derive(Debug)]
struct Traces {
    socket: PathBuf,
    ready_file: Option<PathBuf>,
}

impl Drop for Traces {
    fn drop(&mut self) {
        // The next node creates its own files.
        let _ = std::fs::remove_file(&self.socket);
        if let Some(file) = &self.ready_file {
            let _ = std::fs::remove_file(file);
        }
    }
}

impl Node {
    /// Opens the ports and starts the tasks of a prepared node. Must be called on the runtime that will run the node.
    ///
    /// # Errors
    /// The port or file that is not available.
    pub async fn start(prepared: Prepared) -> Result<Self, StartError> {
        let Prepared { config, trust, shared, driver, clock, reloader, lock } = prepared;
        let tcp = sockets::listen(config.native_tcp).map_err(listen("broker_port", config.native_tcp))?;
        let ops_listener = optional("ops_listen", config.ops_listen)?;
        let nats_listener = optional("nats_port", config.nats_tcp)?;
        let nats_ws_listener = optional("nats_ws_port", config.nats_ws)?;
        let http_listener = optional("http_port", config.http)?;
        let bridge_certificates = ServerCertificates::new(&trust);
        let bridge_runtime = BridgeRuntime::start(config.bridge_threads).map_err(StartError::Threads)?;
        let bridge_threads = bridge_runtime.handle().clone();
        let (quic, bridges) = quic_endpoints(&config, &trust, &bridge_certificates, &bridge_threads)?;
        let socket_path = config.state_dir.join(SOCKET);
        let socket = admin::bind(&socket_path).map_err(|source| StartError::Listen {
            key: "state_dir",
            address: socket_path.display().to_string(),
            source,
        })?;
        let mut traces = Traces { socket: socket_path.clone(), ready_file: None };

        let (control, queue) = control_queue();
        let (streams, requests) = Streams::new(&config);
        let context = Context {
            edges: Arc::new(EdgeStatuses::new(shared.links().iter().map(|l| Arc::clone(l.edge())))),
            config: Live::new(config),
            trust,
            reloader: Arc::new(reloader),
            dial_requests: Arc::default(),
            changes: Changes::default(),
            bridges: bridges.clone(),
            bridge_threads,
            bridge_certificates,
            advisor: Arc::new(Advisor::new(Arc::clone(&shared))),
            shared,
            streams,
            later_incarnation: Arc::default(),
            duplicates: Arc::default(),
            enrolment: Arc::default(),
            page_keys: Arc::new(PageKeys::new(ops_listener.as_ref().and_then(|l| l.local_addr().ok()))),
            clock,
            control,
            counters: Arc::new(NodeCounters::default()),
            descriptors: OwnDescriptors::count(),
            turns: Turns::new(tokio::runtime::Handle::current().metrics().num_workers()),
            busy_polls: Arc::default(),
            lame_duck: CancellationToken::new(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        let local = |result: std::io::Result<SocketAddr>, fallback| result.unwrap_or(fallback);
        let listening = Listening {
            node: context.shared.node.to_string(),
            pid: std::process::id(),
            native_tcp: local(tcp.local_addr(), context.config().native_tcp),
            native_quic: local(quic.local_addr(), context.config().native_quic),
            nats: nats_listener.as_ref().and_then(|l| l.local_addr().ok()),
            nats_ws: nats_ws_listener.as_ref().and_then(|l| l.local_addr().ok()),
            http: http_listener.as_ref().and_then(|l| l.local_addr().ok()),
            bridge: local(bridges.local_addr(), context.config().bridge),
            ops: context.page_keys.address,
            socket: socket_path,
        };
        let tls = tls::native_tcp_server_config(&context.trust)?;
        let broken = start_owners(&context, driver, queue, requests).await;
        // The home has told the store by now whether a tenant names this broker.
        context.streams.store().start().map_err(StartError::Store).inspect_err(|_| context.stop.cancel())?;
        // This is the last step that can fail. Until the tasks below run, connections wait in the queues of the ports.
        announce(&context, &listening).inspect_err(|_| context.stop.cancel())?;
        traces.ready_file.clone_from(&context.config().ready_file);

        let handshakes = Handshakes::new(clock);
        context.tasks.spawn(listener::serve_tcp(context.clone(), tcp, tls, handshakes.clone()));
        serve_nats(&context, nats_listener, nats_ws_listener, &handshakes)?;
        listener::http::start(&context, http_listener, &handshakes)?;
        context.tasks.spawn(listener::serve_quic(context.clone(), quic, handshakes));
        context.tasks.spawn_on(bridge::serve(context.clone(), bridges), &context.bridge_threads);
        start_maintenance(&context);
        context.tasks.spawn(admin::serve(context.clone(), socket));
        context.tasks.spawn(inquiry::desk::serve(context.clone()));
        if let Some(listener) = ops_listener {
            context.tasks.spawn(http::serve(context.clone(), listener));
        }
        Ok(Self { broken, context, listening, _traces: traces, _lock: lock, _bridge_runtime: bridge_runtime })
    }

    /// Returns the addresses on which the node listens.
    pub const fn listening(&self) -> &Listening {
        &self.listening
    }

    /// Returns the node's handles, for tests and embedders.
    pub const fn context(&self) -> &Context {
        &self.context
    }

    /// Returns when the node must end because its control half or its home has failed. Otherwise it never returns.
    pub async fn broken(&self) {
        self.broken.cancelled().await;
    }

    /// Shuts the node down: refuses new sessions, informs clients, hands the streams of a cell over, waits for the clients during the
    /// grace period, then ends all tasks.
    pub async fn leave(self) {
        let grace = Duration::from_millis(self.context.config().lame_duck_ms);
        tracing::info!(grace_ms = self.context.config().lame_duck_ms, "shutting down: no new sessions");
        self.context.lame_duck.cancel();
        self.context.changes.announce();
        let until = tokio::time::Instant::now() + grace + Duration::from_millis(200);
        // The bridges still run, so the clients of this broker reach the successor.
        self.context.streams.store().retire().await;
        while self.context.counters.sessions.value() > 0 && tokio::time::Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        self.context.stop.cancel();
        self.context.changes.announce();
        self.context.tasks.close();
        if tokio::time::timeout(STOP, self.context.tasks.wait()).await.is_err() {
            tracing::warn!("some connections did not end in time");
        }
        drop(self);
        tracing::info!("stopped");
    }
}

/// Starts the control half and the home, and waits until the home has subscribed to its streams. Returns a token that is cancelled
/// if one of them fails.
async fn start_owners(
    context: &Context,
    mut driver: Driver,
    queue: ControlQueue,
    requests: mpsc::Receiver<streams::Request>,
) -> CancellationToken {
    let broken = CancellationToken::new();
    let unwritten = Arc::<Unwritten>::default();
    if let Some(file) = SubjectsFile::restore(&context.config().state_dir, driver.control_mut()) {
        context.tasks.spawn(file.run(Arc::clone(&unwritten), context.stop.clone()));
    }
    // The control half must outlive all other tasks, because they send commands to it while they end.
    let control = control_task::run(driver, queue, context.clock, unwritten, CancellationToken::new());
    tokio::spawn(watch("the control half", control, broken.clone()));
    context.tasks.spawn(watch("the home of streams", home::run(context.clone(), requests), broken.clone()));
    context.streams.started().await;
    broken
}

/// Starts the tasks that maintain edges, acknowledged messages, files and the incarnation.
fn start_maintenance(context: &Context) {
    bridge::start_diallers(context);
    context.tasks.spawn(reliable_task::run(context.clone()));
    context.tasks.spawn(reload::watch(context.clone()));
    context.tasks.spawn(log_summary::run(context.clone()));
    context.tasks.spawn(log_summary::write_withheld(context.clone()));
    context.tasks.spawn(incarnation::watch(context.clone()));
}

/// Opens a port, if it is configured.
fn optional(key: &'static str, address: Option<SocketAddr>) -> Result<Option<TcpListener>, StartError> {
    match address {
        Some(address) => Ok(Some(sockets::listen(address).map_err(listen(key, address))?)),
        None => Ok(None),
    }
}

/// Starts the listeners for NATS clients that are configured.
fn serve_nats(
    context: &Context,
    tcp: Option<TcpListener>,
    websocket: Option<TcpListener>,
    handshakes: &Handshakes,
) -> Result<(), StartError> {
    let tls = tls::nats_server_config(&context.trust)?;
    let listening = |listener: &TcpListener| {
        let address = listener.local_addr().unwrap_or(context.config().native_tcp);
        glocal_engine::session::nats::Listening { host: address.ip().to_string(), port: address.port() }
    };
    for (listener, carrier) in [(tcp, Carrier::Tcp), (websocket, Carrier::WebSocket)] {
        let Some(listener) = listener else { continue };
        let listening = listening(&listener);
        let tls = Arc::clone(&tls);
        context.tasks.spawn(listener::nats::serve(
            context.clone(),
            listener,
            carrier,
            tls,
            listening,
            handshakes.clone(),
        ));
    }
    Ok(())
}

/// Runs a task without which the node cannot work. If it panics, the node must end.
async fn watch(name: &'static str, task: impl Future<Output = ()> + Send + 'static, broken: CancellationToken) {
    if let Err(error) = tokio::spawn(task).await {
        tracing::error!("{name} has failed, so the node stops: {error}");
        broken.cancel();
    }
}

fn listen(key: &'static str, address: SocketAddr) -> impl Fn(std::io::Error) -> StartError {
    move |source| StartError::Listen { key, address: address.to_string(), source }
}

/// Opens the endpoints of native sessions and of bridges.
fn quic_endpoints(
    config: &Config,
    trust: &Live<Trust>,
    certificates: &Arc<ServerCertificates>,
    bridge_threads: &tokio::runtime::Handle,
) -> Result<(quinn::Endpoint, quinn::Endpoint), StartError> {
    let open = |address, server: quinn::ServerConfig, endpoint, name, runtime| {
        let endpoint = tls::with_lasting_resets(endpoint, trust.now().identity(), name);
        sockets::endpoint(address, Some(server), endpoint, runtime)
    };
    let native = tls::native_quic_server_config(trust)?;
    let native = open(config.native_quic, native, quinn::EndpointConfig::default(), "clients", Runtime::Clients)
        .map_err(listen("quic_port", config.native_quic))?;
    let bridges = tls::bridge_server_config(trust, Arc::clone(certificates))?;
    // The endpoint belongs to the runtime in which it is created.
    let _guard = bridge_threads.enter();
    let bridges = open(config.bridge, bridges, tls::bridge_endpoint_config(), "bridges", Runtime::Bridges)
        .map_err(listen("bridge_port", config.bridge))?;
    Ok((native, bridges))
}

/// Announces the addresses of the node in the ready file and in the log.
fn announce(context: &Context, listening: &Listening) -> Result<(), StartError> {
    if let Some(file) = &context.config().ready_file {
        let failed = |source| StartError::ReadyFile { file: file.clone(), source };
        let json = serde_json::to_vec_pretty(listening).map_err(|error| failed(std::io::Error::other(error)))?;
        write_atomically(file, &json).map_err(failed)?;
    }
    if context.config().clients == ClientAuth::Required {
        // Scripts for Cresco look for these words.
        tracing::info!("mutual-TLS ENABLED: every client and every broker needs a certificate");
    }
    let ops = listening.ops.map_or_else(|| "off".to_owned(), |a| a.to_string());
    tracing::info!(
        node = %listening.node, tcp = %listening.native_tcp, quic = %listening.native_quic,
        bridge = %listening.bridge, %ops, incarnation = context.shared.incarnation(),
        "ready: {} ({}) of fabric {}", listening.node, context.config().role.as_str(), context.shared.fabric
    );
    Ok(())
}
