//! `glocal bench pair`: measures the maximum throughput from one publisher to one subscriber.

use std::process::ExitCode;

use anyhow::Context as _;
use glocal_core::name::Class;
use glocal_load::mesh::pair::{Figures, Pair};
use glocal_load::mesh::{ConnectionPurpose, check_payload_size, check_same_tenant};
use serde_json::json;

use super::link::LinkArgs;
use super::progress::Progress;
use super::report::{self, CpuArgs, ReportArgs, runtime};
use crate::shared::connection::context_store;
use crate::shared::messages::message;

const EXAMPLES: &str = "\
Examples:
  glocal bench pair                                     on one broker
  glocal bench pair --context here --to there --size 16 --size 256 --size 1KiB
  glocal bench pair --broker-pid broker=$(pidof glocal) --rounds 5 --json

Each round sends --messages of each size in turn. The first round does not count. The output shows
the median and the spread of the other rounds.";

/// Maximum number of bytes in flight, so that a full window fits the lane of any class.
const WINDOW_BYTES: usize = 1024 * 1024;

/// Arguments of `glocal bench pair`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The saved context of the subscriber; by default it connects as the publisher does.
    #[arg(long, value_name = "CONTEXT", value_parser = context_store::name)]
    to: Option<String>,
    /// Bytes of each payload; repeat for several sizes, which take turns.
    #[arg(long = "size", value_name = "BYTES", default_value = "256", value_parser = report::size)]
    sizes: Vec<usize>,
    /// Messages of one size in one round.
    #[arg(long, value_name = "N", default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..))]
    messages: u64,
    /// Number of rounds.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Maximum number of messages in flight; fewer when they are large.
    #[arg(long, value_name = "N", default_value_t = 4_096, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    window: u32,
    /// The class.
    #[arg(long, value_name = "CLASS", default_value = "live", value_parser = message::class)]
    class: Class,
    /// Threads of both connections.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: u16,
    #[command(flatten)]
    report: ReportArgs,
    #[command(flatten)]
    cpu: CpuArgs,
    #[command(flatten)]
    link: LinkArgs,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    args.cpu.check()?;
    let from = args.link.endpoint()?;
    let to = args.link.saved_or_default(args.to.as_deref())?;
    let runtime = runtime("load", usize::from(args.threads))?;
    let mut progress = Progress::start(args.report.progress);
    let (figures, nodes) = runtime.block_on(async {
        let purpose = ConnectionPurpose::without_reconnect(args.class);
        let subscriber = to.connect(purpose).await.context("the subscriber")?;
        let publisher = from.connect(purpose).await.context("the publisher")?;
        check_same_tenant(&publisher, &subscriber)?;
        let largest = args.sizes.iter().copied().max().unwrap_or_default();
        check_payload_size(&publisher, largest, "--size")?;
        let nodes = (publisher.node(), subscriber.node());
        let pair = Pair {
            sizes: args.sizes.clone(),
            messages: args.messages,
            rounds: args.rounds,
            window: args.window,
            window_bytes: WINDOW_BYTES,
        };
        let figures = pair.measure(&publisher, &subscriber, &args.cpu.brokers, &mut progress.callback()).await?;
        publisher.close().await;
        subscriber.close().await;
        anyhow::Ok((figures, nodes))
    })?;
    progress.end();
    runtime.shutdown_background();
    print_results(args, &figures, &nodes)
}

fn print_results(args: &Args, figures: &[Figures], (from, to): &(String, String)) -> anyhow::Result<ExitCode> {
    let json = json!({
        "mode": "pair", "protocol": args.link.protocol, "class": args.class.as_str(), "from": from, "to": to,
        "messages": args.messages, "rounds": args.rounds, "window": args.window,
        "sizes": figures.iter().map(Figures::json).collect::<Vec<_>>(),
    });
    let mut lines = vec![format!(
        "{from} → {to}: {} rounds of {} messages in {}, medians with least and greatest",
        args.rounds,
        args.messages,
        args.class.as_str()
    )];
    lines.extend(figures.iter().flat_map(Figures::lines));
    report::print(args.report, &json, &lines)
}
