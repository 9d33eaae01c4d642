//! Runs a broker (*node*): opens its ports, starts its tasks, and shuts it down.

mod drain;
mod ports;

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use glocal_config::{ClientAuth, SOCKET};
use glocal_engine::deliver::reliable::closing::clean_stops;
use glocal_engine::driver::Driver;
use glocal_engine::session::advisory::Advisor;
use glocal_files::SECRET;
use glocal_os::descriptors::OwnDescriptors;
use glocal_os::live::Live;
use glocal_store::{is_no_space, with_reserve};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::ports::OpenPorts;
use crate::bridge::runtime::BridgeRuntime;
use crate::context::counters::NodeCounters;
use crate::context::edges::status::EdgeStatuses;
use crate::context::home::{Request, Streams};
use crate::context::page_keys::PageKeys;
use crate::context::{BridgeHandles, Changes, ClientHandles, Context, ControllerHandles, OpsHandles, PortHandles};
use crate::control_queue::{ControlQueue, control_queue};
use crate::home;
use crate::ops::problems::look::keep_inspecting;
use crate::ops::{admin, inquiry};
use crate::start::{Listening, Prepared, StartError};
use crate::state_dir::{StateLock, stops_file};
use crate::tasks::stream_subjects::{SubjectsFile, UnwrittenChanges};
use crate::tasks::{advisories, control_task, incarnation, log_summary, reliable_task};
use crate::trust::ServerCertificates;
use crate::turns::Turns;
use crate::usage::Meter;
use crate::{bridge, reload};

/// Maximum time that tasks have to end after the stop signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Running node with open ports.
#[derive(Debug)]
pub struct Node {
    broken: CancellationToken,
    context: Context,
    listening: Listening,
    meter: Meter,
    _runtime_files: RuntimeFiles,
    _lock: StateLock,
    _bridge_runtime: BridgeRuntime,
}

/// Files by which other processes find a running node. They are removed on drop, however the node stops.
#[derive(Debug)]
struct RuntimeFiles {
    socket: PathBuf,
    ready_file: Option<PathBuf>,
}

impl Drop for RuntimeFiles {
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
        Self::start_with(prepared, |_| Ok(())).await
    }

    /// Works as [`Self::start`], and calls `start_services` to start what runs on top of the node, such as the
    /// controller. The node reports that it is ready only after that call, so the report covers those services, too.
    ///
    /// # Errors
    /// The port or file that is not available, or the error of `start_services`.
    pub async fn start_with<E: From<StartError>>(
        prepared: Prepared,
        start_services: impl FnOnce(&Context) -> Result<(), E>,
    ) -> Result<Self, E> {
        let Prepared { config, trust, shared, driver, clock, reloader, lock } = prepared;
        let bridge_certificates = ServerCertificates::new(&trust);
        let bridge_runtime = BridgeRuntime::start(config.bridge_threads).map_err(StartError::Threads)?;
        let bridge_threads = bridge_runtime.handle().clone();
        let ports = OpenPorts::open(&config, &trust, &bridge_certificates, &bridge_threads)?;
        let socket_path = config.state_dir.join(SOCKET);
        let socket = admin::bind(&socket_path).map_err(|source| StartError::Listen {
            key: "state_dir",
            address: socket_path.display().to_string(),
            source,
        })?;
        let mut traces = RuntimeFiles { socket: socket_path.clone(), ready_file: None };

        let (control, queue) = control_queue();
        let (streams, requests) = Streams::new(&config);
        let context = Context {
            edges: Arc::new(EdgeStatuses::new(shared.links().iter().map(|link| Arc::clone(link.edge())))),
            config: Live::new(config),
            trust,
            reloader: Arc::new(reloader),
            changes: Changes::default(),
            advisor: Arc::new(Advisor::new(Arc::clone(&shared))),
            shared,
            streams,
            clock,
            control,
            counters: Arc::new(NodeCounters::default()),
            turns: Turns::new(tokio::runtime::Handle::current().metrics().num_workers()),
            ports: PortHandles { arrivals: Arc::default(), descriptors: OwnDescriptors::count() },
            clients: ClientHandles::default(),
            bridges: BridgeHandles {
                endpoint: ports.bridges().clone(),
                threads: bridge_threads,
                certificates: bridge_certificates,
                dial_requests: Arc::default(),
                tunnels: Arc::default(),
                later_incarnation: Arc::default(),
                duplicates: Arc::default(),
                link_state_window: Arc::default(),
            },
            controller: ControllerHandles::default(),
            ops: OpsHandles {
                page_keys: Arc::new(PageKeys::new(ports.ops_address())),
                problem_history: Arc::default(),
                removals: Arc::default(),
            },
            lame_duck: CancellationToken::new(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        let listening = ports.listening(&context, socket_path);
        let broken = start_essential_tasks(&context, driver, queue, requests).await;
        let stop_on_error = context.stop.clone().drop_guard();
        // The home has told the store by now whether a tenant names this broker.
        context.streams.store().start().map_err(StartError::Store)?;
        ports.serve(&context)?;
        let meter = Meter::start(&context);
        start_maintenance(&context);
        start_services(&context)?;
        announce(&context, &listening)?;
        traces.ready_file.clone_from(&context.config().ready_file);
        stop_on_error.disarm();

        // The start can no longer fail, so peers get no bridge from a broker that ends at once.
        bridge::start_diallers(&context);
        // Scripts also wait for a response on the operators' socket. Until now, their requests have waited in its queue.
        context.tasks.spawn(admin::serve(context.clone(), socket));
        context.tasks.spawn(inquiry::responder::serve(context.clone()));
        Ok(Self {
            broken,
            context,
            listening,
            meter,
            _runtime_files: traces,
            _lock: lock,
            _bridge_runtime: bridge_runtime,
        })
    }

    /// Returns the addresses on which the node listens.
    pub const fn listening(&self) -> &Listening {
        &self.listening
    }

    /// Returns the node's handles, for tests and embedders.
    pub const fn context(&self) -> &Context {
        &self.context
    }

    /// Returns when the node must end because its control task or its task for streams (*home*) has failed. Otherwise
    /// it never returns.
    pub async fn broken(&self) {
        self.broken.cancelled().await;
    }

    /// Shuts the node down: refuses new sessions, informs clients, hands the streams of a cell over, waits for the
    /// clients during the grace period, drains, then ends all tasks.
    pub async fn leave(self) {
        tracing::info!(grace_ms = self.context.config().lame_duck_ms, "shutting down: no new sessions");
        self.context.lame_duck.cancel();
        self.context.changes.announce();
        let began = self.context.clock.now();
        // The bridges still run, so the clients of this broker reach the successor.
        self.context.streams.store().retire().await;
        drain::run(&self.context, began).await;
        let survey = self.context.streams.survey().await;
        self.context.stop.cancel();
        self.context.changes.announce();
        self.context.tasks.close();
        if tokio::time::timeout(STOP_TIMEOUT, self.context.tasks.wait()).await.is_err() {
            tracing::warn!("some connections did not end in time");
        }
        stops_file::write(&self.context.config().state_dir, &clean_stops(&self.context.shared));
        self.meter.stop(&self.context, survey.as_ref());
        // The home may have stored removals after the last summary.
        self.context.ops.removals.summarise();
        drop(self);
        tracing::info!("stopped");
    }
}

/// Starts the control task and the home, and waits until the home has subscribed to its streams. Returns a token that
/// is cancelled if one of them fails.
async fn start_essential_tasks(
    context: &Context,
    mut driver: Driver,
    queue: ControlQueue,
    requests: mpsc::Receiver<Request>,
) -> CancellationToken {
    let broken = CancellationToken::new();
    let unwritten = Arc::<UnwrittenChanges>::default();
    if let Some(file) = SubjectsFile::restore(&context.config().state_dir, driver.control_mut()) {
        context.tasks.spawn(file.run(Arc::clone(&unwritten), context.stop.clone()));
    }
    // The control task must outlive all other tasks, because they send commands to it while they end.
    let control = control_task::run(driver, queue, context.clock, unwritten, CancellationToken::new());
    tokio::spawn(supervise("the control half", control, broken.clone()));
    context.tasks.spawn(supervise("the home of streams", home::run(context.clone(), requests), broken.clone()));
    context.streams.started().await;
    broken
}

/// Starts the tasks that maintain lines, acknowledged messages, advisories, files and the incarnation.
fn start_maintenance(context: &Context) {
    bridge::start_lines(context);
    context.tasks.spawn(reliable_task::run(context.clone()));
    context.tasks.spawn(advisories::run(context.clone()));
    context.tasks.spawn(reload::watch(context.clone()));
    context.tasks.spawn(log_summary::run(context.clone()));
    context.tasks.spawn(log_summary::write_withheld(context.clone()));
    context.tasks.spawn(incarnation::watch(context.clone()));
    context.tasks.spawn(keep_inspecting(context.clone()));
}

/// Runs a task without which the node cannot work. If it panics, the node must end.
async fn supervise(name: &'static str, task: impl Future<Output = ()> + Send + 'static, broken: CancellationToken) {
    if let Err(error) = tokio::spawn(task).await {
        tracing::error!("{name} has failed, so the broker stops: {error}");
        broken.cancel();
    }
}

/// Announces the addresses of the node in the ready file and in the log.
fn announce(context: &Context, listening: &Listening) -> Result<(), StartError> {
    if let Some(file) = &context.config().ready_file {
        let failed = |source| StartError::ReadyFile { file: file.clone(), source };
        let json = serde_json::to_vec_pretty(listening).map_err(|error| failed(std::io::Error::other(error)))?;
        match with_reserve(&context.config().state_dir, || glocal_files::replace(file, &json, SECRET)) {
            Err(error) if is_no_space(&error) => {
                tracing::warn!("ready_file: {}: {error}; it is written when there is room", file.display());
                // A leftover file of a killed broker would show the wrong addresses.
                let _ = std::fs::remove_file(file);
                context.tasks.spawn(write_later(file.clone(), json, context.stop.clone()));
            }
            result => result.map_err(failed)?,
        }
    }
    if context.config().clients == ClientAuth::Required {
        // Scripts for Cresco look for these words.
        tracing::info!("mutual-TLS ENABLED: every client and every broker needs a certificate");
    }
    let ops = match listening.ops {
        Some(address) => address.to_string(),
        None => "off".to_owned(),
    };
    tracing::info!(
        node = %listening.node, tcp = %listening.native_tcp, quic = %listening.native_quic,
        bridge = %listening.bridge, %ops, incarnation = context.shared.incarnation(),
        mqtt = listening.mqtt.map(tracing::field::display),
        "ready: {} ({}) of fabric {}", listening.node, context.config().role.as_str(), context.shared.fabric
    );
    Ok(())
}

/// Tries to write the ready file once a second, until that succeeds or the node ends.
async fn write_later(file: PathBuf, json: Vec<u8>, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(Duration::from_secs(1))).await.is_some() {
        if glocal_files::replace(&file, &json, SECRET).is_ok() {
            return;
        }
    }
}
