//! `glocal demo`: starts a whole fabric on this machine, shows its work for two tenants, and tries attacks on it.
//!
//! Certificates, processes and sockets are real. The exit code is 0 only if every step has the expected result. No
//! process is left running without `--keep`. The demo waits for conditions with a deadline, never for a fixed time. To
//! show that a message did not arrive, it sends a marker that must arrive after it.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context as _;
use tokio::signal::unix::{SignalKind, signal};

use super::failure::new_path;
use super::output::PipeClosed;
use super::runtime::block_on;
use super::{WithHint as _, usage};

mod attacks;
mod brokers;
mod cast;
mod keep;
mod plan;
mod raw;
mod sealed;
mod shares;
mod site;
mod story;
mod streams;
mod traffic;

use brokers::{Brokers, PATIENCE, class_sum, drops};
use cast::{Cast, Traffic};
use plan::{Fabric, GLOBAL, NODES};
use story::{Story, short};

const EXAMPLES: &str = "\
Examples:
  glocal demo                    takes about ten seconds and leaves no files
  glocal demo --keep             keeps the fabric running, and prints how to use and stop it
  glocal demo --json | jq 'select(.ok == false)'

Exit codes: 0 all results were as expected, 1 at least one was not, 2 wrong usage.";

/// Arguments of `glocal demo`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Leaves the brokers running and prints commands to try.
    #[arg(long)]
    keep: bool,

    /// Prints one JSON object per step, and one with the totals.
    #[arg(long)]
    json: bool,

    /// Writes all files to this folder and keeps them. It must be empty or missing. The default is a temporary folder.
    #[arg(long, value_name = "DIR", value_parser = new_path)]
    dir: Option<PathBuf>,
}

/// End of a demo that had no error of its own.
enum Ending {
    /// Every step had the expected result.
    Good,
    /// At least one step had another result.
    Unexpected,
    /// A signal arrived.
    Interrupted,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { keep, json, dir } = args;
    let folder = Folder::new(dir)?;
    let mut story = Story::new(json);
    let played = block_on(async {
        let mut hangup = signal(SignalKind::hangup())?;
        // On every exit, the fabric is dropped, which stops the brokers.
        tokio::select! {
            good = play(&mut story, &folder, keep) => Ok(if good? { Ending::Good } else { Ending::Unexpected }),
            () = super::runtime::interrupted() => Ok(Ending::Interrupted),
            _ = hangup.recv() => Ok(Ending::Interrupted),
        }
    });
    match played {
        Ok(Ending::Good) => {
            if keep {
                folder.stay();
            }
            Ok(ExitCode::SUCCESS)
        }
        Ok(Ending::Unexpected) => {
            // The logs are the only evidence of what went wrong.
            let path = folder.stay();
            story.note(&format!("Certificates and logs are kept in '{}'.", path.display()))?;
            Ok(ExitCode::FAILURE)
        }
        Ok(Ending::Interrupted) => Err(anyhow::anyhow!("interrupted; the brokers are stopped")),
        // An incomplete demo proves nothing. A closed pipe is therefore an error here.
        Err(error) if error.is::<PipeClosed>() => Err(anyhow::anyhow!("standard output was closed before the end")),
        Err(error) => {
            let path = folder.stay();
            Err(error).hint(format!("certificates and logs are kept in '{}'", path.display()))
        }
    }
}

/// Folder for all files. A temporary folder is removed unless it is kept. A folder from the user always stays.
struct Folder {
    path: PathBuf,
    temporary: Option<tempfile::TempDir>,
}

impl Folder {
    fn new(dir: Option<PathBuf>) -> anyhow::Result<Self> {
        let Some(dir) = dir else {
            let temporary =
                tempfile::Builder::new().prefix("glocal-demo-").tempdir().context("no temporary directory")?;
            return Ok(Self { path: temporary.path().to_owned(), temporary: Some(temporary) });
        };
        std::fs::create_dir_all(&dir).with_context(|| format!("cannot make '{}'", dir.display()))?;
        let path = dir.canonicalize().with_context(|| format!("cannot find '{}'", dir.display()))?;
        // Files of an earlier run would be taken for those of this one, such as its ready files.
        if std::fs::read_dir(&path)?.next().is_some() {
            return Err(usage(format!("'{}' is not empty", path.display()), "choose an empty or a new directory"));
        }
        Ok(Self { path, temporary: None })
    }

    const fn is_temporary(&self) -> bool {
        self.temporary.is_some()
    }

    fn stay(self) -> PathBuf {
        if let Some(temporary) = self.temporary {
            let _ = temporary.keep();
        }
        self.path
    }
}

/// Runs the whole demo. Returns true if every step has the expected result.
async fn play(story: &mut Story, folder: &Folder, keep: bool) -> anyhow::Result<bool> {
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
    let cast = Cast::gather(&brokers, &fabric).await;
    let came = cast.as_ref().map(|cast| format!("{} connected, each to its own region's broker", cast.players.len()));
    story.step("clients of tenantA, tenantB, tenantC and a superuser", &came.map_err(|e| anyhow::anyhow!("{e:#}")))?;
    let Ok(cast) = cast else { return story.finish(&[]) };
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
async fn bring_up(story: &mut Story, brokers: &mut Brokers) -> anyhow::Result<bool> {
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
struct Counted {
    node: &'static str,
    published: u64,
    delivered: u64,
    relayed_in: u64,
    relayed_out: u64,
    dropped: Vec<String>,
    operations_refused: u64,
    handshakes_refused: u64,
}

impl Counted {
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
async fn books(story: &mut Story, brokers: &Brokers, cast: &Cast) -> anyhow::Result<Vec<(&'static str, u64)>> {
    let deadline = Instant::now() + PATIENCE;
    // The counters are read one after the other while the last messages may be under way, so they are read until they
    // agree.
    let (counted, traffic) = loop {
        let mut counted = Vec::new();
        for node in NODES {
            counted.push(Counted::ask(brokers, node).await?);
        }
        let traffic = cast.traffic();
        let sum = |of: fn(&Counted) -> u64| counted.iter().map(of).sum::<u64>();
        let settled = sum(|c| c.delivered) == traffic.received && sum(|c| c.relayed_in) == sum(|c| c.relayed_out);
        if settled || Instant::now() > deadline {
            break (counted, traffic);
        }
    };
    let Traffic { sent, received } = traffic;
    for node in &counted {
        story.step(&format!("glocal status: {}", node.node), &node.line())?;
    }
    let sum = |of: fn(&Counted) -> u64| counted.iter().map(of).sum::<u64>();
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
