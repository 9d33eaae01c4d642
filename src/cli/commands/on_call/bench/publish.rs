//! `glocal bench pub`: publishes at a rate, or as fast as the system accepts messages.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_core::limits::BENCH_FLOW_MESSAGES_MAX;
use glocal_core::name::Class;
use glocal_load::latency::Latency;
use glocal_load::mesh::stream::Stream;
use glocal_load::mesh::{ConnectionPurpose, Counts, Link, check_payload_size};
use glocal_load::spread::per_second;
use serde_json::json;

use super::link::LinkArgs;
use super::progress::Progress;
use super::report::{self, ReportArgs, runtime};
use crate::shared::messages::message;
use crate::shared::terminal::failure::{usage, with_hint};
use crate::shared::terminal::units::{self, seconds};

const EXAMPLES: &str = "\
Examples:
  glocal bench pub --count 1000000                      as fast as the broker accepts them
  glocal bench pub --rate 20000/s --duration 30 --publishers 4
  glocal bench pub --class bulk --size 64KiB --json

Each payload begins with its number and its scheduled time, which 'glocal bench sub' reads.";

/// Duration of a run without --count and --duration.
const DURATION_DEFAULT: Duration = Duration::from_secs(10);
/// Maximum time for acknowledgements after the last message.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `glocal bench pub`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The subject.
    #[arg(default_value = "bench.pub")]
    subject: String,
    /// Bytes of each payload.
    #[arg(long, value_name = "BYTES", default_value = "256", value_parser = report::size_with_header)]
    size: usize,
    /// Messages of all publishers together.
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=u64::from(BENCH_FLOW_MESSAGES_MAX)))]
    count: Option<u64>,
    /// Time to publish; 10s when there is no --count.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    duration: Option<Duration>,
    /// Messages per second of all publishers together; by default as fast as the system accepts them.
    #[arg(long, value_name = "N/s", value_parser = units::rate)]
    rate: Option<f64>,
    /// Publishers, each with a connection of its own.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    publishers: u16,
    /// The class.
    #[arg(long, value_name = "CLASS", default_value = "live", value_parser = message::class)]
    class: Class,
    /// Threads of the connections.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: u16,
    #[command(flatten)]
    report: ReportArgs,
    #[command(flatten)]
    link: LinkArgs,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    if args.duration.is_some_and(|duration| duration.is_zero()) {
        return Err(usage("--duration 0 measures nothing", "choose at least one second"));
    }
    let endpoint = args.link.endpoint()?;
    let runtime = runtime("load", usize::from(args.threads))?;
    let mut links = Vec::new();
    for _ in 0..args.publishers {
        let link = runtime.block_on(endpoint.connect(ConnectionPurpose::without_reconnect(args.class)))?;
        check_payload_size(&link, args.size, "--size")?;
        links.push(link);
    }
    let mut progress = Progress::start(args.report.progress);
    let start = Instant::now();
    let stream = Stream {
        subject: args.subject.clone(),
        size: args.size,
        count: args.count,
        duration: if args.count.is_some() { args.duration } else { Some(args.duration.unwrap_or(DURATION_DEFAULT)) },
        rate: args.rate,
    };
    let late = stream.publish(&runtime, &links, start, &mut progress.callback())?;
    runtime.block_on(async {
        for link in &links {
            link.flush(FLUSH_TIMEOUT).await.context("the broker did not confirm the messages")?;
        }
        anyhow::Ok(())
    })?;
    let took = start.elapsed().as_secs_f64();
    progress.end();
    let counts = links.iter().map(Link::counts).fold(Counts::default(), Counts::plus);
    runtime.block_on(async {
        for link in &links {
            link.close().await;
        }
    });
    runtime.shutdown_background();
    if counts.refused >= counts.published {
        let all = anyhow::anyhow!("all {} messages were refused", counts.published);
        return Err(with_hint(all, "'glocal pub' to the same subject says why"));
    }
    print_results(args, &counts, took, &late)
}

/// Prints the totals. `took` is in seconds, and `late` has the delay of each message after its scheduled time.
fn print_results(args: &Args, counts: &Counts, took: f64, late: &Latency) -> anyhow::Result<ExitCode> {
    let rate = report::rate_per_s(counts.published, took);
    let bytes = rate * args.size as f64;
    let json = json!({
        "mode": "pub", "protocol": args.link.protocol, "class": args.class.as_str(), "size_bytes": args.size,
        "publishers": args.publishers, "rate_per_s": args.rate, "seconds": took,
        "published": counts.published, "refused": counts.refused, "unacknowledged": counts.unacknowledged,
        "messages_per_s": rate, "bytes_per_s": bytes, "taken_after_due": args.rate.map(|_| late.json()),
    });
    let mut lines = vec![format!(
        "published {} messages of {} B in {took:.3} s: {}, {}",
        counts.published,
        args.size,
        per_second(rate, "msg"),
        per_second(bytes, "B")
    )];
    if counts.refused + counts.unacknowledged > 0 {
        lines.push(format!("  {} refused, {} without an acknowledgement", counts.refused, counts.unacknowledged));
    }
    if args.rate.is_some() {
        lines.push(format!("  taken by the connection after each was due: {}", late.line()));
    }
    report::print(args.report, &json, &lines)
}
