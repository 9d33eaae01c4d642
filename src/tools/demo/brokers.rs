//! The broker processes of the demo.
//!
//! Each broker is this binary, started with `run`. It has its own process group, so that Ctrl-C reaches only the demo.
//! Dropping a [`Brokers`] kills its brokers on every exit, unless `keep` was called.

use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use glocal_protocol::Refusal;
use glocal_protocol::Request;
use glocal_protocol::bundle::ReloadReport;
use glocal_protocol::client::exchange;
use glocal_protocol::status::{ClassCounts, EdgeSummary, Status};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::plan::{Fabric, GLOBAL, NODES};

/// Maximum time for a broker to start, and for its bridges to connect.
const START: Duration = Duration::from_secs(15);
/// Maximum wait for a condition in a running fabric.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks of a condition.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Contents of a broker's ready file.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Ready {
    /// Address for clients over TLS/TCP.
    pub(super) native_tcp: SocketAddr,
    /// Address for clients over QUIC.
    pub(super) native_quic: SocketAddr,
    /// Address for HTTP clients.
    pub(super) http: SocketAddr,
    /// Address for bridges.
    pub(super) bridge: SocketAddr,
    /// Address for metrics.
    pub(super) ops: SocketAddr,
    /// Socket for operators.
    pub(super) socket: PathBuf,
}

struct Process {
    node: &'static str,
    child: Child,
    log: PathBuf,
    ready_file: PathBuf,
    ready: Option<Ready>,
}

/// Processes of the brokers.
pub(super) struct Brokers {
    processes: Vec<Process>,
    keep: bool,
}

impl Drop for Brokers {
    fn drop(&mut self) {
        if self.keep {
            return;
        }
        for process in &mut self.processes {
            // Killing a process that has already exited fails. It is still reaped below.
            let _ = process.child.kill();
        }
        for process in &mut self.processes {
            let _ = process.child.wait();
        }
    }
}

impl Brokers {
    /// Starts the global broker and waits for it. Then starts the regional brokers, without waiting. Logs go to `dir`.
    pub(super) async fn start(dir: &Path, fabric: &Fabric) -> anyhow::Result<Self> {
        let mut brokers = Self { processes: Vec::new(), keep: false };
        for node in NODES {
            // The global broker gets its port from the system, so the others can be configured only when it is ready.
            if node != GLOBAL {
                let global = brokers.await_ready(GLOBAL).await.with_context(|| format!("cannot start {GLOBAL}"))?;
                fabric.point(node, global.bridge)?;
            }
            let stem = node.replace('/', "-");
            let log = dir.join(format!("{stem}.log"));
            let ready_file = dir.join(format!("{stem}.ready"));
            let child =
                spawn(&fabric.config(node), &ready_file, &log).with_context(|| format!("cannot start {node}"))?;
            brokers.processes.push(Process { node, child, log, ready_file, ready: None });
        }
        Ok(brokers)
    }

    /// Waits until a broker has written its ready file.
    pub(super) async fn await_ready(&mut self, node: &'static str) -> anyhow::Result<&Ready> {
        let process = self.processes.iter_mut().find(|p| p.node == node).context("no such broker")?;
        let deadline = Instant::now() + START;
        loop {
            if let Ok(text) = std::fs::read_to_string(&process.ready_file) {
                return Ok(process.ready.insert(serde_json::from_str(&text).context("its ready file is malformed")?));
            }
            // A broker that has exited will never be ready, and its last log line has the reason.
            if let Some(status) = process.child.try_wait()? {
                let log = std::fs::read_to_string(&process.log).unwrap_or_default();
                anyhow::bail!("it ended with {status}: {}", log.lines().last().unwrap_or("no reason given"));
            }
            anyhow::ensure!(Instant::now() < deadline, "it is not ready after {} s", START.as_secs());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the addresses of a broker.
    pub(super) fn ready(&self, node: &str) -> anyhow::Result<&Ready> {
        let process = self.processes.iter().find(|p| p.node == node);
        process.and_then(|p| p.ready.as_ref()).with_context(|| format!("{node} is not running"))
    }

    /// Waits until all edges of a broker are up. Returns them.
    pub(super) async fn await_edges(&self, node: &str) -> anyhow::Result<Vec<EdgeSummary>> {
        let deadline = Instant::now() + START;
        loop {
            let edges = self.status(node).await?.edges;
            if !edges.is_empty() && edges.iter().all(|edge| edge.up) {
                return Ok(edges);
            }
            anyhow::ensure!(Instant::now() < deadline, "not every edge is up: {}", serde_json::to_value(edges)?);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a broker's status from its operators' socket.
    pub(super) async fn status(&self, node: &str) -> anyhow::Result<Status> {
        let socket = self.ready(node)?.socket.clone();
        let answer = tokio::task::spawn_blocking(move || ask(&socket, &Request::Status(None))).await?;
        answer.with_context(|| format!("{node} does not answer on its operators' socket"))
    }

    /// Makes a broker apply its configuration file.
    pub(super) async fn reload(&self, node: &str) -> anyhow::Result<()> {
        let socket = self.ready(node)?.socket.clone();
        let answer = tokio::task::spawn_blocking(move || ask::<ReloadReport>(&socket, &Request::Reload)).await?;
        let refused = answer.with_context(|| format!("{node} does not answer on its operators' socket"))?.refused;
        anyhow::ensure!(refused.is_empty(), "{node} refuses its configuration: {}", refused.join("; "));
        Ok(())
    }

    /// Waits for a line in a broker's log that contains all `words`.
    pub(super) async fn log_line(&self, node: &str, words: &[&str]) -> anyhow::Result<String> {
        let process = self.processes.iter().find(|p| p.node == node).context("no such broker")?;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let log = std::fs::read(&process.log)?;
            let log = String::from_utf8_lossy(&log);
            if let Some(line) = log.lines().find(|line| words.iter().all(|word| line.contains(word))) {
                return Ok(line.to_owned());
            }
            anyhow::ensure!(Instant::now() < deadline, "{node} logged no line with {}", words.join(" and "));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the sum of a broker's metric over all label sets that contain `label`.
    pub(super) async fn metric(&self, node: &str, name: &str, label: &str) -> anyhow::Result<u64> {
        let mut stream = TcpStream::connect(self.ready(node)?.ops).await?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        let mut sum = 0;
        for line in text.lines().filter(|line| line.starts_with(name) && line.contains(label)) {
            if let Some((_, value)) = line.rsplit_once(' ') {
                sum += value.parse::<u64>().unwrap_or(0);
            }
        }
        Ok(sum)
    }

    /// Waits until a broker's metric exceeds `before`.
    pub(super) async fn metric_above(&self, node: &str, name: &str, label: &str, before: u64) -> anyhow::Result<u64> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let now = self.metric(node, name, label).await?;
            if now > before {
                return Ok(now);
            }
            anyhow::ensure!(Instant::now() < deadline, "{node} did not count it: {name}{{{label}}} is {now}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps the brokers running after this value is dropped. Returns their process ids.
    pub(super) fn keep(&mut self) -> Vec<u32> {
        self.keep = true;
        self.processes.iter().map(|process| process.child.id()).collect()
    }
}

/// Returns the path of this binary, even if a build has replaced the file.
pub(super) fn program() -> std::io::Result<PathBuf> {
    let program = std::env::current_exe()?;
    Ok(if program.exists() { program } else { PathBuf::from("/proc/self/exe") })
}

fn spawn(config: &Path, ready_file: &Path, log: &Path) -> anyhow::Result<Child> {
    let log = File::create(log).with_context(|| format!("cannot write '{}'", log.display()))?;
    let mut command = Command::new(program()?);
    command.arg("run").arg("-c").arg(config).arg("-D").arg(format!("ready_file={}", ready_file.display()));
    // The user's environment must not change the demo. Only test builds read the variable for guards.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        let ours = text.starts_with("GLOCAL_") || text.starts_with("CRESCO_");
        if ours && text != "GLOCAL_GUARDS_OFF" {
            command.env_remove(&name);
        }
    }
    let log_too = log.try_clone()?;
    command.stdin(Stdio::null()).stdout(Stdio::from(log_too)).stderr(Stdio::from(log)).process_group(0);
    Ok(command.spawn()?)
}

/// Returns the sum of a number over the classes of one tenant, or of all tenants, in a broker's report.
pub(super) fn class_sum(status: &Status, tenant: Option<&str>, count: fn(&ClassCounts) -> u64) -> u64 {
    let tenants = status.tenants.iter().filter(|entry| tenant.is_none_or(|id| entry.tenant == id));
    tenants.flat_map(|entry| &entry.classes).map(count).sum()
}

/// Returns the drops and their reasons for each tenant and class in a broker's report.
pub(super) fn drops(status: &Status) -> Vec<String> {
    let mut drops = Vec::new();
    for tenant in &status.tenants {
        for class in tenant.classes.iter().filter(|class| class.dropped > 0) {
            let reasons = class.drops.iter().map(|(reason, count)| format!("{count} {reason}"));
            drops.push(format!("{} {} ({})", tenant.tenant, class.class, reasons.collect::<Vec<_>>().join(", ")));
        }
    }
    drops
}

/// Returns a broker's response on its operators' socket.
pub(crate) fn ask<T: DeserializeOwned>(socket: &Path, request: &Request) -> anyhow::Result<T> {
    let response = exchange(socket, request, TIMEOUT)?;
    if let Ok(refusal) = Refusal::deserialize(&response) {
        anyhow::bail!("the broker refuses: {}", refusal.error);
    }
    Ok(T::deserialize(response)?)
}
