//! The demo starts a whole fabric on this machine, shows its work for two tenants, and tries attacks on it.
//!
//! Certificates, processes and sockets are real. The demo succeeds only if every step has the expected result. No
//! process is left running unless the fabric is kept. The demo waits for conditions with a deadline, never for a fixed
//! time. To show that a message did not arrive, it sends a marker that must arrive after it.

use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::brokers::{Brokers, TIMEOUT, class_sum, drops};
use crate::cast::{DemoClients, Traffic};
use crate::plan::{Fabric, GLOBAL, NODES};
use crate::story::short;
pub use crate::story::{Format, Transcript};

mod attacks;
mod brokers;
mod cast;
mod keep;
mod plan;
mod raw;
mod screen;
mod sealed;
mod shares;
mod site;
mod story;
mod streams;
mod traffic;

/// The application that runs the demo. Its binary must have the command `run`, which starts the brokers.
pub trait Host {
    /// Writes text to the user at once. The text is already safe for a terminal.
    ///
    /// # Errors
    /// An error if the text cannot be written. The error aborts the demo.
    fn print(&mut self, text: &str) -> anyhow::Result<()>;

    /// Returns true if the text may have colours.
    fn has_colour(&self) -> bool;

    /// Saves a client's connection settings in a folder of contexts.
    ///
    /// # Errors
    /// An error if a file cannot be written.
    fn save_context(&self, dir: &Path, context: Context) -> anyhow::Result<()>;
}

/// Connection settings of one of the demo's clients.
#[derive(Debug)]
pub struct Context {
    /// Name of the client.
    pub name: &'static str,
    /// URL of its broker.
    pub server: String,
    /// File with the root certificate.
    pub root: PathBuf,
    /// File with the client certificate.
    pub cert: PathBuf,
    /// File with the private key.
    pub key: PathBuf,
}

/// Folder for all files. A temporary folder is removed unless it is kept. A folder from the user always stays.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
    temporary: Option<tempfile::TempDir>,
}

impl Folder {
    /// Makes a temporary folder.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn temporary() -> std::io::Result<Self> {
        let temporary = tempfile::Builder::new().prefix("glocal-demo-").tempdir()?;
        Ok(Self { path: temporary.path().to_owned(), temporary: Some(temporary) })
    }

    /// Uses a folder of the user. It must exist and be empty, and its path must be absolute.
    #[must_use]
    pub const fn at(path: PathBuf) -> Self {
        Self { path, temporary: None }
    }

    const fn is_temporary(&self) -> bool {
        self.temporary.is_some()
    }

    /// Keeps the folder, and returns its path.
    #[must_use]
    pub fn stay(self) -> PathBuf {
        if let Some(temporary) = self.temporary {
            let _ = temporary.keep();
        }
        self.path
    }
}

/// Runs the whole demo. Returns true if every step has the expected result.
///
/// # Errors
/// An error if the fabric cannot be made, or the host fails. Dropping the future stops the brokers.
pub async fn play(story: &mut Transcript, folder: &Folder, keep: bool) -> anyhow::Result<bool> {
    story.section("A fabric: one global and two regions, each a process, mutual TLS between all")?;
    let began = Instant::now();
    let fabric = Fabric::make(&folder.path)?;
    let made =
        format!("{} files: CAs, leaves, the signed bundle, configurations; {}", fabric.files, short(began.elapsed()));
    story.step("glocal fabric apply fabric.toml", &Ok(made))?;
    let mut brokers = Brokers::start(&folder.path, &fabric).await?;
    if !bring_up(story, &mut brokers).await? {
        return story.finish(&[]);
    }
    let cast = DemoClients::gather(&brokers, &fabric).await;
    let connected =
        cast.as_ref().map(|cast| format!("{} connected, each to its own region's broker", cast.players.len()));
    story.step(
        "clients of tenantA, tenantB, tenantC and a superuser",
        &connected.map_err(|e| anyhow::anyhow!("{e:#}")),
    )?;
    let Ok(cast) = cast else { return story.finish(&[]) };
    story.scene("Three brokers run on this machine, and tenants share them. All connections use mutual TLS.")?;
    story.draw(screen::MESH)?;
    traffic::run(story, &brokers, &cast).await?;
    attacks::run(story, &brokers, &fabric, &cast).await?;
    story.section("The counters of brokers and clients")?;
    let totals = books(story, &brokers, &cast).await?;
    // Streams come after the comparison of the counters, because their workers use connections that the cast does not
    // count.
    streams::run(story, &brokers, &fabric, &cast).await?;
    sealed::run(story, &brokers, &fabric, &cast).await?;
    shares::run(story, &brokers, &fabric, &cast).await?;
    site::run(story, &brokers, &fabric, &cast).await?;
    cast.leave().await;
    let good = story.finish(&totals)?;
    if keep && good {
        keep::hand_over(story, &mut brokers, &fabric, folder)?;
    }
    Ok(good)
}

/// Waits for the brokers and their bridges. Returns false if a broker does not start, or a bridge does not connect.
async fn bring_up(story: &mut Transcript, brokers: &mut Brokers) -> anyhow::Result<bool> {
    let mut good = true;
    for node in NODES {
        let ready = brokers.await_ready(node).await;
        let ready =
            ready.map(|r| format!("ready: clients {}, QUIC {}, bridges {}", r.native_tcp, r.native_quic, r.bridge));
        good &= ready.is_ok();
        story.step(&format!("glocal run {node}"), &ready)?;
    }
    if !good {
        return Ok(false);
    }
    for node in NODES.into_iter().filter(|node| *node != GLOBAL) {
        let edges = brokers.await_edges(node).await;
        let shown = edges.map(|edges| {
            let names: Vec<_> = edges.iter().map(|edge| edge.bridge.name.as_str()).collect();
            let tenants: Vec<_> = edges.iter().flat_map(|edge| &edge.tenants).map(String::as_str).collect();
            format!("{} up, for {}", names.join(", "), tenants.join(" "))
        });
        good &= shown.is_ok();
        story.step(&format!("{node} ◀─ QUIC bridge ─▶ {GLOBAL}"), &shown)?;
    }
    Ok(good)
}

/// Counters of one broker.
struct BrokerCounters {
    node: &'static str,
    published: u64,
    delivered: u64,
    relayed_in: u64,
    relayed_out: u64,
    dropped: Vec<String>,
    operations_refused: u64,
    handshakes_refused: u64,
}

impl BrokerCounters {
    async fn ask(brokers: &Brokers, node: &'static str) -> anyhow::Result<Self> {
        let status = brokers.status(node).await?;
        Ok(Self {
            node,
            published: class_sum(&status, None, |class| class.published),
            delivered: class_sum(&status, None, |class| class.delivered),
            relayed_in: class_sum(&status, None, |class| class.relayed_in),
            relayed_out: class_sum(&status, None, |class| class.relayed_out),
            dropped: drops(&status),
            operations_refused: status.tenants.iter().map(|tenant| tenant.denied).sum(),
            handshakes_refused: brokers.metric(node, "glocal_handshakes_failed", "").await?,
        })
    }

    fn line(&self) -> anyhow::Result<String> {
        let Self { published, delivered, relayed_in, relayed_out, dropped, .. } = self;
        anyhow::ensure!(dropped.is_empty(), "DROPPED {}", dropped.join(", "));
        let operations = self.operations_refused;
        let handshakes = self.handshakes_refused;
        Ok(format!(
            "published {published}, delivered {delivered}, relayed {relayed_in} in, {relayed_out} out; \
             refused {operations} operations, {handshakes} handshakes; dropped 0"
        ))
    }
}

/// Compares the counters of brokers and clients after the last message has arrived.
async fn books(
    story: &mut Transcript,
    brokers: &Brokers,
    cast: &DemoClients,
) -> anyhow::Result<Vec<(&'static str, u64)>> {
    let deadline = Instant::now() + TIMEOUT;
    // The counters are read one after the other while the last messages may be in transit, so they are read until they
    // agree.
    let (counted, traffic) = loop {
        let mut counted = Vec::new();
        for node in NODES {
            counted.push(BrokerCounters::ask(brokers, node).await?);
        }
        let traffic = cast.traffic();
        let sum = |of: fn(&BrokerCounters) -> u64| counted.iter().map(of).sum::<u64>();
        let settled = sum(|c| c.delivered) == traffic.received && sum(|c| c.relayed_in) == sum(|c| c.relayed_out);
        if settled || Instant::now() > deadline {
            break (counted, traffic);
        }
    };
    let Traffic { sent, received } = traffic;
    for node in &counted {
        story.step(&format!("glocal status: {}", node.node), &node.line())?;
    }
    let sum = |of: fn(&BrokerCounters) -> u64| counted.iter().map(of).sum::<u64>();
    let equal = |what: &str, gave: u64, got: u64| match gave == got {
        true => Ok(format!("{what}: {gave} = {got}")),
        false => Err(anyhow::anyhow!("{what}: {gave} IS NOT {got}")),
    };
    let relayed = sum(|c| c.relayed_out);
    let delivered = sum(|c| c.delivered);
    story.step("copies sent and received over bridges", &equal("copies", relayed, sum(|c| c.relayed_in)))?;
    story.step("copies delivered by brokers and received by clients", &equal("copies", delivered, received))?;
    Ok(vec![
        ("messages_sent", sent),
        ("messages_delivered", received),
        ("messages_relayed", relayed),
        ("operations_refused", sum(|c| c.operations_refused)),
        ("handshakes_refused", sum(|c| c.handshakes_refused)),
    ])
}
