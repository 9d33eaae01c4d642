//! Brokers in this process or in separate processes.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;

use glocal_config::Config;
use glocal_core::name::NodeId;
use glocal_node::context::edges::status::EdgeStatus;
use glocal_node::control_queue::Inspection;
use glocal_node::{Listening, Node};
use serde_json::Value;

use super::fabric::Fabric;
use super::{TIMEOUT, eventually, eventually_blocking, tunnel};

pub(crate) const GLOBAL: &str = "global/broker-g";
pub(crate) const REGION_A: &str = "region-a/broker-a";
pub(crate) const REGION_B: &str = "region-b/broker-b";

/// Settings for clients of NATS that begin with TLS. The broker sends no INFO in clear while a busy machine delays
/// them.
pub(crate) const NATS_TLS_FIRST: [(&str, &str); 2] = [("nats_port", "0"), ("nats_tls_first_ms", "1500")];

/// Naming mode of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Namespaced,
    Flat,
    Transition,
    Strict,
}

impl Mode {
    pub(crate) const ALL: [Self; 4] = [Self::Namespaced, Self::Flat, Self::Transition, Self::Strict];

    /// Returns the setting that selects the mode.
    pub(crate) const fn define(self) -> (&'static str, &'static str) {
        match self {
            Self::Namespaced => ("tenant_namespacing", "true"),
            Self::Flat => ("tenant_namespacing", "false"),
            Self::Transition => ("transition", "true"),
            Self::Strict => ("strict", "true"),
        }
    }

    /// Returns a name that tenantA may use in this mode.
    pub(crate) fn own(self, name: &str) -> String {
        if self == Self::Flat { format!("tenantA.{name}") } else { name.to_owned() }
    }
}

/// Adds the naming mode in `MESH_NAMING_MODE` to the settings of a broker, unless they have one. See `run/long.sh`.
fn with_mode(define: &[(&str, &str)]) -> Vec<(String, String)> {
    let has_mode = define.iter().any(|(key, _)| Mode::ALL.iter().any(|mode| mode.define().0 == *key));
    let mode = std::env::var("MESH_NAMING_MODE").ok().filter(|_| !has_mode);
    let owned = define.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    // A broker that returns to its bridge port also returns to its single port.
    let bridge_port = define.iter().find(|(key, _)| *key == "bridge_port").and_then(|(_, port)| port.parse().ok());
    let single = bridge_port.and_then(|port: u16| tunnel::instead_of(([127, 0, 0, 1], port).into()));
    let single = single.map(|single| ("single_port".to_owned(), single.port().to_string()));
    owned.chain(mode.map(|key| (key, "true".to_owned()))).chain(single).collect()
}

pub(crate) struct Local(pub(crate) Node);

impl Local {
    pub(crate) async fn start(fabric: &Fabric, node: &str) -> Self {
        Self::start_with(fabric, node, &[]).await
    }

    pub(crate) async fn start_in(mode: Mode, fabric: &Fabric, node: &str) -> Self {
        Self::start_with(fabric, node, &[mode.define()]).await
    }

    pub(crate) async fn start_with(fabric: &Fabric, node: &str, define: &[(&str, &str)]) -> Self {
        Self::run(&fabric.config(node), define).await
    }

    /// Starts a broker from a configuration file.
    pub(crate) async fn run(file: &Path, define: &[(&str, &str)]) -> Self {
        let define = with_mode(define);
        let loaded = Config::load(file, &define, []).unwrap_or_else(|error| panic!("{error}"));
        let prepared = glocal_node::prepare(loaded.config).unwrap_or_else(|error| panic!("{error}"));
        let node = Node::start(prepared).await.unwrap_or_else(|error| panic!("{error}"));
        tunnel::note(node.listening());
        Self(node)
    }

    pub(crate) fn at(&self) -> &Listening {
        self.0.listening()
    }

    pub(crate) fn edge(&self, name: &str) -> std::sync::Arc<EdgeStatus> {
        self.0.context().edges.list().into_iter().find(|s| s.edge().name().as_str() == name).unwrap()
    }

    pub(crate) async fn up(&self, edge: &str) {
        eventually(&format!("{}: bridge {edge}", self.at().node), async || {
            self.edge(edge).edge().is_up().then_some(())
        })
        .await;
    }

    /// Returns the first edge of a tenant's path to another broker, and the known incarnation of that broker.
    pub(crate) fn way_to(&self, other: &NodeId, tenant: &str) -> Option<(String, u64)> {
        let shared = &self.0.context().shared;
        let target = shared.brokers().index(other)?;
        let routes = Arc::clone(shared.tenant(tenant)?.table().routes());
        routes.hop(target).map(|hop| (hop.edge.name().to_string(), routes.incarnation(target)))
    }

    /// Waits until this broker has a route to the current incarnation of another one. An edge that is up does not imply
    /// this yet.
    pub(crate) async fn knows_way_to(&self, other: &Self, tenant: &str) {
        let what = format!("{}: a way to {} for {tenant}", self.at().node, other.at().node);
        let there = &other.0.context().shared;
        eventually(&what, async || {
            self.way_to(&there.node, tenant).filter(|(_, incarnation)| *incarnation == there.incarnation())
        })
        .await;
    }

    /// Waits until this broker, with a publisher of a tenant, knows `count` filters of remote subscribers.
    pub(crate) async fn knows_filters(&self, tenant: &str, count: usize) {
        self.follow_interest(tenant).await;
        self.comes_to(tenant, count, "remote filters", |inspection| &inspection.remote_filters).await;
    }

    /// Waits until this broker knows all subscribers of a tenant. Until then, a request without a responder times out.
    pub(crate) async fn knows_all_subscribers(&self, tenant: &str) {
        self.follow_interest(tenant).await;
        let what = format!("{}: all subscribers of {tenant}", self.at().node);
        let held = self.0.context().shared.tenant(tenant).unwrap();
        eventually(&what, async || held.table().in_sync().then_some(())).await;
    }

    async fn follow_interest(&self, tenant: &str) {
        let publishes = self.0.context().shared.tenant(tenant).map(|held| held.key());
        let publishes =
            publishes.map(|tenant| glocal_engine::driver::Command::PublishFrom { session: u64::MAX, tenant });
        self.0.context().control.apply(publishes.into_iter().collect()).await;
    }

    /// Waits until this broker knows `count` other brokers with subscribers of a tenant.
    pub(crate) async fn knows_present(&self, tenant: &str, count: usize) {
        self.comes_to(tenant, count, "brokers with subscribers", |inspection| &inspection.present).await;
    }

    async fn comes_to(&self, tenant: &str, count: usize, what: &str, of: impl Fn(&Inspection) -> &[(String, usize)]) {
        let what = format!("{}: {count} {what} of {tenant}", self.at().node);
        eventually(&what, async || {
            let inspection = self.0.context().control.inspect().await;
            let known = of(&inspection).iter().find(|(t, _)| t == tenant).map_or(0, |(_, n)| *n);
            (known == count).then_some(())
        })
        .await;
    }

    /// Waits until the sum of a metric's samples with all of `labels` is at least `least`.
    pub(crate) async fn counts(&self, name: &str, labels: &[&str], least: u64) {
        let what = format!("{}: {name} {labels:?} of {least}", self.at().node);
        eventually(&what, async || (self.metric(name, labels).await >= least).then_some(())).await;
    }

    /// Returns the sum of a metric's samples with all of `labels`.
    pub(crate) async fn metric(&self, name: &str, labels: &[&str]) -> u64 {
        let at = self.at().ops.unwrap();
        let name = name.to_owned();
        let labels = labels.iter().map(|l| (*l).to_owned()).collect::<Vec<_>>();
        let ask = move || {
            let labels: Vec<_> = labels.iter().map(String::as_str).collect();
            metric(at, &name, &labels)
        };
        tokio::task::spawn_blocking(ask).await.unwrap()
    }
}

/// Global broker and two regions in this process, connected by bridges.
pub(crate) struct Mesh {
    pub(crate) global: Local,
    pub(crate) a: Local,
    pub(crate) b: Local,
}

impl Mesh {
    pub(crate) async fn start(fabric: &Fabric) -> Self {
        Self::start_in(Mode::Namespaced, fabric).await
    }

    pub(crate) async fn start_in(mode: Mode, fabric: &Fabric) -> Self {
        let global = Local::start_in(mode, fabric, GLOBAL).await;
        for node in [REGION_A, REGION_B] {
            fabric.point(node, global.at().bridge);
        }
        let a = Local::start_in(mode, fabric, REGION_A).await;
        let b = Local::start_in(mode, fabric, REGION_B).await;
        let mesh = Self { global, a, b };
        mesh.up().await;
        mesh
    }

    pub(crate) async fn up(&self) {
        self.a.up("global-region-a").await;
        self.b.up("global-region-b").await;
        self.global.up("global-region-a").await;
        self.global.up("global-region-b").await;
    }
}

/// Sends an HTTP request to an operators' listener. Returns status and body.
pub(crate) fn http(at: SocketAddr, path: &str) -> Option<(u16, String)> {
    let mut stream = std::net::TcpStream::connect(at).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\n\r\n").ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}

/// Returns the sum of a metric's samples with all of `labels`.
pub(crate) fn metric(at: SocketAddr, name: &str, labels: &[&str]) -> u64 {
    let (_, body) = http(at, "/metrics").unwrap();
    let samples = body.lines().filter(|line| {
        let (series, _) = line.rsplit_once(' ').unwrap_or_default();
        let (family, rest) = series.split_once('{').unwrap_or((series, ""));
        family == name && labels.iter().all(|label| rest.contains(label))
    });
    samples.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
}

/// Broker in a separate process, which is killed on drop.
pub(crate) struct Process {
    pub(crate) child: Child,
    pub(crate) at: Listening,
    log: PathBuf,
    state: PathBuf,
}

impl Process {
    pub(crate) fn start(fabric: &Fabric, node: &str) -> Self {
        Self::start_with(fabric, node, &[], &[])
    }

    pub(crate) fn start_with(fabric: &Fabric, node: &str, define: &[(&str, &str)], env: &[(&str, &str)]) -> Self {
        Self::launch(fabric, node, define, env, None, None)
    }

    /// Variant of [`Self::start_with`] with soft and hard limits of file descriptors.
    pub(crate) fn start_limited(fabric: &Fabric, node: &str, define: &[(&str, &str)], limits: [u32; 2]) -> Self {
        Self::launch(fabric, node, define, &[], Some(limits), None)
    }

    /// Variant of [`Self::start_with`] with the log written to `log` and not to a file.
    pub(crate) fn start_logging_to(
        fabric: &Fabric,
        node: &str,
        define: &[(&str, &str)],
        env: &[(&str, &str)],
        log: Stdio,
    ) -> Self {
        Self::launch(fabric, node, define, env, None, Some(log))
    }

    fn launch(
        fabric: &Fabric,
        node: &str,
        define: &[(&str, &str)],
        env: &[(&str, &str)],
        limits: Option<[u32; 2]>,
        stderr: Option<Stdio>,
    ) -> Self {
        let dir = fabric.node_dir(node);
        let ready = dir.join("ready.json");
        let log = dir.join("log");
        // A killed broker may have left this file.
        let _ = std::fs::remove_file(&ready);
        let mut command = run_command(&fabric.config(node));
        command.arg("-D").arg(format!("ready_file={}", ready.display()));
        for (key, value) in with_mode(define) {
            command.arg("-D").arg(format!("{key}={value}"));
        }
        let log_file = File::options().create(true).append(true).open(&log).unwrap();
        if let Some([soft, hard]) = limits {
            command = limited(&command, soft, hard);
        }
        let mut child = command
            .envs(env.iter().copied())
            .stdout(Stdio::null())
            .stderr(stderr.unwrap_or_else(|| log_file.into()))
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let at = eventually_blocking(&format!("{node} to be ready"), || {
            if let Some(status) = child.try_wait().unwrap() {
                panic!("{node} ended with {status}:\n{}", std::fs::read_to_string(&log).unwrap_or_default());
            }
            std::fs::read_to_string(&ready).ok().map(|text| serde_json::from_str(&text).unwrap())
        });
        tunnel::note(&at);
        Self { child, at, log, state: dir.join("state") }
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    pub(crate) fn status(&self) -> Option<Value> {
        self.ask("status")
    }

    /// Sends a request to the operators' socket.
    pub(crate) fn ask(&self, request: &str) -> Option<Value> {
        ask(&self.state.join("glocal.sock"), request)
    }

    /// Returns `up`, or the reason why an edge is down.
    pub(crate) fn edge_state(&self, edge: &str) -> String {
        let status = self.status().unwrap_or_default();
        let edges = status["edges"].as_array().cloned().unwrap_or_default();
        let found = edges.iter().find(|e| e["name"] == edge);
        found.map_or_else(String::new, |e| e["state"].as_str().unwrap_or_default().to_owned())
    }

    pub(crate) fn signal(&self, name: &str) {
        super::signal(self.child.id(), name);
    }

    /// Stops the process until the signal `CONT`. On a busy machine, its threads go on for a while after the signal is
    /// sent.
    pub(crate) fn freeze(&self) {
        self.signal("STOP");
        let is_running = |thread: &std::fs::DirEntry| {
            let stat = std::fs::read_to_string(thread.path().join("stat"));
            stat.is_ok_and(|stat| !stat.contains(") T "))
        };
        eventually_blocking("all threads to stop", || {
            let threads = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
            (!threads.flatten().any(|thread| is_running(&thread))).then_some(())
        });
    }

    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    pub(crate) fn ended(&mut self) -> ExitStatus {
        eventually_blocking("the broker to end", || self.child.try_wait().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            let last: Vec<_> = log.lines().rev().take(20).collect();
            eprintln!("--- end of the log of {}, newest first\n{}", self.at.node, last.join("\n"));
        }
    }
}

pub(crate) fn ask(socket: &Path, request: &str) -> Option<Value> {
    let mut stream = glocal_os::socket::connect(socket).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(format!("{request}\n").as_bytes()).ok()?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).ok()?;
    serde_json::from_str(&line).ok()
}

/// Returns the same command with limits of file descriptors. It runs in the same process.
fn limited(command: &Command, soft: u32, hard: u32) -> Command {
    let mut limited = Command::new("prlimit");
    limited.arg(format!("--nofile={soft}:{hard}")).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => limited.env(name, value),
            None => limited.env_remove(name),
        };
    }
    limited
}

/// Returns the path of `glocal`. `MESH_BIN` selects another binary, as for the scripts.
pub(crate) fn program() -> std::ffi::OsString {
    std::env::var_os("MESH_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_glocal").into())
}

/// Returns the command `glocal run` without any settings in its environment.
pub(crate) fn run_command(config: &Path) -> Command {
    let mut command = Command::new(program());
    let ours = std::env::vars_os().map(|(name, _)| name);
    for name in ours.filter(|n| n.to_str().is_some_and(|n| n.starts_with("GLOCAL_") || n.starts_with("CRESCO_"))) {
        command.env_remove(name);
    }
    command.arg("run").arg("-c").arg(config);
    command
}
