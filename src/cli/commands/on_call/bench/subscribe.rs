//! `glocal bench sub`: counts the messages that arrive and the gaps between them, and measures their latency.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use glocal_core::name::Class;
use glocal_load::head::FlowCount;
use glocal_load::mesh::stream::Received;
use glocal_load::mesh::{ConnectionPurpose, Counts, with_progress};
use glocal_load::spread::per_second;
use serde_json::json;

use super::link::LinkArgs;
use super::progress::Progress;
use super::report::{self, ReportArgs, runtime};
use crate::shared::messages::message::report_ready;
use crate::shared::terminal::failure::new_path;
use crate::shared::terminal::runtime::{interrupted, sleep_or_never};
use crate::shared::terminal::units::seconds;

/// Number of threads that receive the messages.
const LOAD_THREADS: usize = 2;

const EXAMPLES: &str = "\
Examples:
  glocal bench sub --count 1000000                      until a million have arrived
  glocal bench sub 'bench.>' --duration 30 --json
  glocal bench sub --count 1000 --duration 10 --ready-file /tmp/ready

Payloads of 'glocal bench pub' carry numbers and timestamps. The command counts the gaps in each
publisher's numbers. Latencies are accurate only if publisher and subscriber share a clock.
The command exits at --count, after --duration or at Ctrl-C. If fewer than --count messages have
arrived, the exit code is 1.";

/// Arguments of `glocal bench sub`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The filter.
    #[arg(default_value = "bench.pub")]
    filter: String,
    /// Exits after this many messages.
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exits after this many seconds.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    duration: Option<Duration>,
    /// Writes this file when the subscription is active.
    #[arg(long, value_name = "PATH", value_parser = new_path)]
    ready_file: Option<PathBuf>,
    #[command(flatten)]
    report: ReportArgs,
    #[command(flatten)]
    link: LinkArgs,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let endpoint = args.link.endpoint()?;
    let runtime = runtime("load", LOAD_THREADS)?;
    let mut progress = Progress::start(args.report.progress);
    let (received, counts) = runtime.block_on(async {
        let link = endpoint.connect(ConnectionPurpose::without_reconnect(Class::Live)).await?;
        let mut feed = link.subscribe(&args.filter).await?;
        report_ready(args.ready_file.as_deref())?;
        let mut received = Received::default();
        let done = AtomicU64::new(0);
        let listening = async {
            tokio::select! {
                ended = received.listen(&mut feed, args.count, &done) => ended,
                () = interrupted() => Ok(()),
                () = sleep_or_never(args.duration) => Ok(()),
            }
        };
        with_progress(&mut progress.callback(), "heard", (&done, args.count.unwrap_or(u64::MAX)), listening).await?;
        let counts = link.counts();
        link.close().await;
        anyhow::Ok((received, counts))
    })?;
    progress.end();
    runtime.shutdown_background();
    print_results(args, &received, &counts)?;
    let is_complete = args.count.is_none_or(|count| received.flows.messages >= count);
    Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn print_results(args: &Args, received: &Received, counts: &Counts) -> anyhow::Result<ExitCode> {
    let flows = &received.flows;
    let seconds = received.seconds();
    let per = |value: u64| if seconds > 0.0 { value as f64 / seconds } else { 0.0 };
    let gaps = flows.sum(FlowCount::gaps);
    let doubled = flows.sum(|count| count.duplicates);
    let misordered = flows.sum(|count| count.misordered);
    let json = json!({
        "mode": "sub", "protocol": args.link.protocol, "messages": flows.messages, "bytes": flows.bytes,
        "seconds": seconds, "messages_per_s": per(flows.messages), "bytes_per_s": per(flows.bytes),
        "publishers": flows.publishers(), "gaps": gaps, "doubled": doubled, "misordered": misordered,
        "unnumbered": flows.unnumbered, "dropped_by_client": counts.dropped, "latency": flows.latency.json(),
    });
    let mut lines = vec![
        format!(
            "{} messages, {} bytes in {seconds:.3} s: {}, {}",
            flows.messages,
            flows.bytes,
            per_second(per(flows.messages), "msg"),
            per_second(per(flows.bytes), "B")
        ),
        format!(
            "  of {} publishers: {gaps} missing between the first and the last, {doubled} doubled, {misordered} out of \
             order; {} without a number, {} dropped by this tool",
            flows.publishers(),
            flows.unnumbered,
            counts.dropped
        ),
    ];
    if flows.latency.count() > 0 {
        lines.push(format!("  since each was due, by its publisher's clock: {}", flows.latency.line()));
        lines.extend(flows.latency.plot());
    }
    report::print(args.report, &json, &lines)
}
