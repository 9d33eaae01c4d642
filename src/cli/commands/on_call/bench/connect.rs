//! `glocal bench connect`: measures new connections per second, and the time from the first packet of each to the
//! broker's welcome.

use std::process::ExitCode;
use std::time::Instant;

use glocal_load::mesh::Outcomes;
use glocal_load::mesh::sessions::dial_all;
use glocal_load::spread::{cpu_json, cpu_lines, per_second};
use serde_json::json;

use super::link::LinkArgs;
use super::progress::Progress;
use super::report::{self, CpuArgs, ReportArgs, runtime};

/// Maximum number of simultaneous handshakes of one measurement.
const BENCH_CONCURRENCY_MAX: u16 = 1_024;

const EXAMPLES: &str = "\
Examples:
  glocal bench connect                                  1000 connections, eight at a time
  glocal bench connect -n 5000 --concurrency 32 --broker-pid broker=$(pidof glocal)
  glocal bench connect --protocol nats --server localhost:4222 --json

Each connection makes a full handshake with both certificates, and is closed after the broker's
welcome.
A broker may limit the connections of one tenant or of all tenants. Refused connections count as
failed.";

/// Arguments of `glocal bench connect`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Number of connections.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    connections: u32,
    /// Number of concurrent handshakes.
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=i64::from(BENCH_CONCURRENCY_MAX)))]
    concurrency: u16,
    /// Number of threads.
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
    let endpoint = args.link.endpoint()?;
    let runtime = runtime("load", usize::from(args.threads))?;
    let mut progress = Progress::start(args.report.progress);
    let cpu = args.cpu.read();
    let start = Instant::now();
    let connections = u64::from(args.connections);
    let mut dialled = runtime.block_on(dial_all(&endpoint, connections, args.concurrency, &mut progress.callback()))?;
    let took = start.elapsed().as_secs_f64();
    // Refused connections cost CPU time, too.
    let cpu = [cpu.per_million(connections)];
    progress.end();
    runtime.shutdown_background();
    // The run fails only if no connection has succeeded.
    if let Some(error) = dialled.failure.take()
        && dialled.latency.count() == 0
    {
        return Err(error);
    }
    print_results(args, &dialled, took, &cpu)
}

fn print_results(args: &Args, dialled: &Outcomes, took: f64, cpu: &[Vec<(String, f64)>]) -> anyhow::Result<ExitCode> {
    let made = dialled.latency.count();
    let rate = report::rate_per_s(made, took);
    let json = json!({
        "mode": "connect", "protocol": args.link.protocol, "concurrency": args.concurrency,
        "connections": made, "failed": dialled.failed, "seconds": took, "connections_per_s": rate,
        "handshake": dialled.latency.json(), "cpu_s_per_million": cpu_json(cpu),
    });
    let mut lines = vec![
        format!("{made} connections in {took:.3} s: {}, {} failed", per_second(rate, ""), dialled.failed),
        format!("  each took {}", dialled.latency.line()),
    ];
    lines.extend(dialled.latency.plot());
    lines.extend(cpu_lines(cpu, "a million connections"));
    report::print(args.report, &json, &lines)
}
