//! `glocal bench idle`: measures the broker's memory and CPU cost of idle sessions.

use std::process::ExitCode;
use std::time::Duration;

use glocal_load::mesh::sessions::Idle;
use serde_json::json;

use super::advised;
use super::link::LinkArgs;
use super::progress::Progress;
use super::report::{self, ReportArgs, check_process, runtime};
use crate::shared::terminal::failure::{WithHint as _, usage};
use crate::shared::terminal::units::seconds;

/// Maximum number of sessions of one measurement: each takes a file descriptor, and a port at each end.
const BENCH_SESSIONS_MAX: u32 = 50_000;

const EXAMPLES: &str = "\
Examples:
  glocal bench idle --sessions 5000 --pid $(pidof glocal)
  glocal bench idle --sessions 100 --hold 60 --json

With --pid, on Linux, the command measures the growth of the broker's resident memory, and its CPU
time while the sessions are idle. Restart the broker before each run, because it reuses memory, and
give it no other load.
Many sessions need a high 'ulimit -n' for both processes.";

const HINT: &str = "the broker, the tenant or 'ulimit -n' may allow fewer sessions";
/// Number of threads that open and hold the sessions.
const LOAD_THREADS: usize = 2;

/// Arguments of `glocal bench idle`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Number of sessions.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=i64::from(BENCH_SESSIONS_MAX)))]
    sessions: u32,
    /// Time to keep the sessions open, such as 30s.
    #[arg(long, value_name = "DURATION", default_value = "10", value_parser = seconds)]
    hold: Duration,
    /// The broker's process on this machine.
    #[arg(long, value_name = "PID")]
    pid: Option<u32>,
    #[command(flatten)]
    report: ReportArgs,
    #[command(flatten)]
    link: LinkArgs,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    if args.hold.is_zero() {
        return Err(usage("--hold 0 measures nothing", "choose at least one second"));
    }
    if let Some(pid) = args.pid {
        check_process(pid)?;
    }
    let endpoint = args.link.endpoint()?;
    let runtime = runtime("load", LOAD_THREADS)?;
    let mut progress = Progress::start(args.report.progress);
    let figures = runtime
        .block_on(Idle::measure(&endpoint, args.sessions, args.hold, args.pid, &mut progress.callback()))
        .map_err(advised)
        .hint(HINT)?;
    progress.end();
    runtime.shutdown_background();
    print_results(args, &figures)
}

fn print_results(args: &Args, figures: &Idle) -> anyhow::Result<ExitCode> {
    const MICROS_PER_SECOND: f64 = 1e6;

    let sessions = figures.opened.max(1) as f64;
    let growth = figures.resident.map(|(before, after)| after as f64 - before as f64);
    let per_session = growth.map(|growth| growth / sessions);
    let cpu = figures.cpu_s.map(|seconds| seconds / args.hold.as_secs_f64() / sessions * MICROS_PER_SECOND);
    let json = json!({
        "mode": "idle", "protocol": args.link.protocol, "sessions": figures.opened, "lost": figures.lost,
        "opened_in_s": figures.opened_in_s, "held_s": args.hold.as_secs_f64(),
        "resident_before_bytes": figures.resident.map(|(before, _)| before),
        "resident_after_bytes": figures.resident.map(|(_, after)| after),
        "resident_per_session_bytes": per_session, "cpu_us_per_session_per_s": cpu,
    });
    let mut lines = vec![format!(
        "{} sessions opened in {:.3} s and held for {} s, {} lost",
        figures.opened,
        figures.opened_in_s,
        args.hold.as_secs_f64(),
        figures.lost
    )];
    if let (Some((before, after)), Some(per_session)) = (figures.resident, per_session) {
        let mib = |bytes: u64| bytes as f64 / (1024.0 * 1024.0);
        lines.push(format!(
            "  the broker's memory grew from {:.1} to {:.1} MiB: {per_session:.0} bytes a session",
            mib(before),
            mib(after)
        ));
    }
    if let Some(cpu) = cpu {
        lines.push(format!("  it used {cpu:.2} µs of CPU a session and second"));
    }
    report::print(args.report, &json, &lines)
}
