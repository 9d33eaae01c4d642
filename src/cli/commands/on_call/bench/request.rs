//! `glocal bench request`: measures the latency of replies, at a fixed rate (open loop) or with a fixed number of
//! requests in flight (closed loop).

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_core::limits::BENCH_FLOW_MESSAGES_MAX;
use glocal_core::name::Class;
use glocal_load::latency::{Latency, micros};
use glocal_load::mesh::request::{Requester, respond};
use glocal_load::mesh::{ConnectionPurpose, Outcomes, check_payload_size, check_same_tenant, run_number};
use glocal_load::pace::Schedule;
use glocal_load::spread::{cpu_json, cpu_lines, per_second};
use glocal_load::watch::{Watch, is_starved, late_line};
use serde_json::json;

use super::link::LinkArgs;
use super::progress::Progress;
use super::report::{self, CpuArgs, ReportArgs, runtime};
use crate::shared::connection::context_store;
use crate::shared::messages::message;
use crate::shared::terminal::failure::WithHint as _;
use crate::shared::terminal::units::{self, seconds};

const EXAMPLES: &str = "\
Examples:
  glocal bench request --rate 1000/s --duration 30   open loop, its own responder at the same broker
  glocal bench request --context here --to there --requests 10000
  glocal bench request --subject time.now --in-flight 16 --json

With --rate, latencies count from the scheduled time of the request. Without --subject, the command
replies to its own requests.";

/// Duration of a run without --requests and --duration.
const DURATION_DEFAULT: Duration = Duration::from_secs(10);

/// Arguments of `glocal bench request`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The saved context of the responder; by default it connects as the requester does.
    #[arg(long, value_name = "CONTEXT", value_parser = context_store::name)]
    to: Option<String>,
    /// Sends requests to the existing responders of this subject, and starts no responder of its own.
    #[arg(long, value_name = "SUBJECT", conflicts_with = "to")]
    subject: Option<String>,
    /// Bytes of each request, and of each reply from the command's own responder.
    #[arg(long, value_name = "BYTES", default_value = "256", value_parser = report::size)]
    size: usize,
    /// Number of requests.
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=u64::from(BENCH_FLOW_MESSAGES_MAX)))]
    requests: Option<u64>,
    /// Time to send requests; 10s without --requests.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    duration: Option<Duration>,
    /// Requests per second, even if earlier ones have no reply yet.
    #[arg(long, value_name = "N/s", value_parser = units::rate, conflicts_with = "in_flight")]
    rate: Option<f64>,
    /// Requests in flight; each reply starts the next request.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Time to wait for a reply, such as 500ms.
    #[arg(long, value_name = "DURATION", default_value = "5", value_parser = seconds)]
    timeout: Duration,
    /// The class.
    #[arg(long, value_name = "CLASS", default_value = "live", value_parser = message::class)]
    class: Class,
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
    let requesting = runtime("ask", 1)?;
    let responding = runtime("answer", 1)?;
    let link =
        requesting.block_on(from.connect(ConnectionPurpose::without_reconnect(args.class))).context("the requester")?;
    check_payload_size(&link, args.size, "--size")?;
    let subject = args.subject.clone().unwrap_or_else(|| format!("bench.request.{:x}", run_number()));
    if args.subject.is_none() {
        let responder = responding
            .block_on(to.connect(ConnectionPurpose::without_reconnect(args.class)))
            .context("the responder")?;
        check_same_tenant(&link, &responder)?;
        let feed = responding.block_on(responder.subscribe(&subject)).context("the responder")?;
        responding.spawn(respond(responder, feed));
    }
    let requester = requesting
        .block_on(Requester::start(link, subject, args.size, args.timeout))
        .hint("start one with 'glocal reply', or leave out --subject")?;

    let mut progress = Progress::start(args.report.progress);
    let watch = Watch::start();
    let cpu = args.cpu.read();
    let start = Instant::now();
    let duration =
        if args.requests.is_some() { args.duration } else { Some(args.duration.unwrap_or(DURATION_DEFAULT)) };
    let ticks_late = if let Some(rate) = args.rate {
        let schedule = Schedule::new(start, rate);
        let within = duration.map_or(u64::MAX, |duration| schedule.count_within(duration));
        let count = within.min(args.requests.unwrap_or(u64::MAX));
        requester.open_loop(&requesting, schedule, count, &mut progress.callback())
    } else {
        let count = args.requests.unwrap_or(u64::from(BENCH_FLOW_MESSAGES_MAX));
        let until = duration.and_then(|duration| start.checked_add(duration));
        requesting.block_on(requester.closed_loop(args.in_flight, count, until, &mut progress.callback()))?;
        Latency::default()
    };

    let took = start.elapsed().as_secs_f64();
    let requests = requester.results().completed();
    let tool_late = watch.take();
    let cpu = [cpu.per_million(requests)];
    progress.end();
    requesting.block_on(requester.close());
    requesting.shutdown_background();
    responding.shutdown_background();
    print_results(args, &mut requester.results(), took, &cpu, &ticks_late, &tool_late)
}

/// Prints the totals. `ticks_late` has the delays with which scheduled requests were sent, and `tool_late` has the
/// delays that the tool measured in itself.
fn print_results(
    args: &Args,
    results: &mut Outcomes,
    took: f64,
    cpu: &[Vec<(String, f64)>],
    ticks_late: &Latency,
    tool_late: &Latency,
) -> anyhow::Result<ExitCode> {
    let requests = results.completed();
    let failed = results.failed;
    if results.latency.count() == 0
        && let Some(error) = results.failure.take()
    {
        return Err(error.context("no request was answered"));
    }
    let latency = &results.latency;
    let answered_per_s = report::rate_per_s(latency.count(), took);
    // An open-loop result is unreliable if the tool itself was too late, for lack of CPU time.
    let starved = args.rate.is_some() && (is_starved(tool_late, latency) || is_starved(ticks_late, latency));
    let in_flight = if args.rate.is_none() { Some(args.in_flight) } else { None };
    let json = json!({
        "mode": "request", "protocol": args.link.protocol, "class": args.class.as_str(),
        "size_bytes": args.size, "rate_per_s": args.rate, "in_flight": in_flight,
        "requests": requests, "answered": latency.count(), "failed": failed, "seconds": took,
        "answered_per_s": answered_per_s, "latency": latency.json(),
        "ticks_late_p99_us": micros(ticks_late.quantile_ns(0.99)),
        "tool_late_p99_us": micros(tool_late.quantile_ns(0.99)), "tool_starved": starved,
        "cpu_s_per_million": cpu_json(cpu),
    });
    let mut lines = vec![
        format!(
            "{requests} requests of {} B in {took:.3} s: {}, {failed} failed",
            args.size,
            per_second(answered_per_s, "replies")
        ),
        format!("  {}", latency.line()),
    ];
    lines.extend(latency.plot());
    if args.rate.is_some() {
        lines.push(late_line("for its requests", ticks_late, tool_late, starved));
    }
    lines.extend(cpu_lines(cpu, "a million requests"));
    report::print(args.report, &json, &lines)
}
