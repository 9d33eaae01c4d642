//! `glocal bench flood-and-victim`: measures the latency of one tenant (the *victim*) at a steady rate, first alone and
//! then while other tenants flood the fabric.
//!
//! The victim's publisher and subscriber each have a separate runtime, so that the tool's own load does not delay them.
//! The floods share a third runtime.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use glocal_core::name::Class;
use glocal_load::latency::Latency;
use glocal_load::mesh::flood::{Flood, FloodFigures, Shape};
use glocal_load::mesh::{
    ConnectionPurpose, Counts, Endpoint, FIRST_MESSAGE_TIMEOUT, Link, check_payload_size, check_same_tenant,
    nothing_arrived, run_number,
};
use glocal_load::victim::{Arrivals, Phase, Trickle, Victim};
use serde_json::{Map, Value, json};
use tokio::runtime::Runtime;

use super::link::LinkArgs;
use super::progress::Progress;
use super::report::{self, ReportArgs, runtime};
use crate::shared::connection::context_store;
use crate::shared::messages::message;
use crate::shared::terminal::failure::usage;
use crate::shared::terminal::output::complain;
use crate::shared::terminal::units::{self, seconds};

const EXAMPLES: &str = "\
Examples:
  glocal bench flood-and-victim --context a-here --to a-there --flood b-here:b-there
  glocal bench flood-and-victim --context a-here --flood b-here --flood c-here --duration 30
  glocal bench flood-and-victim --context a-here --to a-there --flood b-here:b-there \\
         --flood-class bulk --flood-size 64KiB --json | jq '.alone.p99_us, .beside.p99_us'

The connection flags, or --context, name the victim's publisher. Each phase begins with a warm-up
that is not counted.
Latencies count from the scheduled time of the message. The output says so if the tool itself was
late. The rate of a flood counts whole messages: from the last one before the phase to the last one
in it.";

/// Arguments of `glocal bench flood-and-victim`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The saved context of the victim's subscriber; by default it connects as the publisher does.
    #[arg(long, value_name = "CONTEXT", value_parser = context_store::name)]
    to: Option<String>,
    /// The saved contexts of a flooding tenant's publisher and subscriber; repeat for more tenants.
    #[arg(long, value_name = "FROM[:TO]", required = true, value_parser = from_and_to)]
    flood: Vec<(String, String)>,
    /// The victim's messages per second.
    #[arg(long, value_name = "N/s", default_value = "100", value_parser = units::rate)]
    rate: f64,
    /// Bytes of each of the victim's payloads.
    #[arg(long, value_name = "BYTES", default_value = "256", value_parser = report::size_with_header)]
    size: usize,
    /// The victim's class.
    #[arg(long, value_name = "CLASS", default_value = "live", value_parser = message::class)]
    victim_class: Class,
    /// Length of each phase, such as 1m.
    #[arg(long, value_name = "DURATION", default_value = "10", value_parser = seconds)]
    duration: Duration,
    /// Time before each phase that is not counted.
    #[arg(long, value_name = "DURATION", default_value = "1", value_parser = seconds)]
    warm_up: Duration,
    /// Time after each phase in which late messages still count, while the flood continues.
    #[arg(long, value_name = "DURATION", default_value = "10", value_parser = seconds)]
    grace: Duration,
    /// Bytes of each of a flood's payloads.
    #[arg(long, value_name = "BYTES", default_value = "1024", value_parser = report::size)]
    flood_size: usize,
    /// The floods' class.
    #[arg(long, value_name = "CLASS", default_value = "live", value_parser = message::class)]
    flood_class: Class,
    /// Publishing connections of each flooding tenant.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    flood_publishers: u16,
    /// Threads that the floods share.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    flood_threads: u16,
    #[command(flatten)]
    report: ReportArgs,
    #[command(flatten)]
    link: LinkArgs,
}

fn from_and_to(text: &str) -> Result<(String, String), String> {
    let (from, to) = text.split_once(':').unwrap_or((text, text));
    Ok((context_store::name(from)?, context_store::name(to)?))
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    if args.duration.is_zero() {
        return Err(usage("--duration 0 measures nothing", "choose at least one second"));
    }
    let from = args.link.endpoint()?;
    let to = args.link.saved_or_default(args.to.as_deref())?;
    let floods = args
        .flood
        .iter()
        .map(|(from, to)| Ok((args.link.saved(from)?, args.link.saved(to)?)))
        .collect::<anyhow::Result<Vec<_>>>()?;
    let mut progress = Progress::start(args.report.progress);
    let ends = VictimConnections::connect(args, &from, &to)?;
    let flood_runtime = runtime("flood", usize::from(args.flood_threads))?;
    let mut publish = |payload: &[u8]| {
        ends.publishing.block_on(ends.publisher.publish(&ends.subject, payload)).context("the victim cannot publish")
    };
    let Args { rate, size, duration, warm_up, grace, .. } = *args;
    let mut victim = Victim::new(Trickle { rate, size, duration, warm_up, grace }, &ends.arrivals, &mut publish)?;
    if !victim.await_first_arrival(FIRST_MESSAGE_TIMEOUT)? {
        return Err(anyhow::Error::new(nothing_arrived(&ends.publisher)).context("the victim"));
    }
    let mut floods = flood_runtime.block_on(connect_floods(args, &floods, ends.run))?;
    warn_of_own_floods(&ends.publisher, &floods);

    // `Victim::phase` takes one reading at the start of the measured time, and one at its end.
    let mut measure = |name, floods: &[Flood]| {
        let mut readings = Vec::new();
        let phase = victim.phase(name, &mut progress.callback(), &mut || {
            readings.push((ends.counts(), floods.iter().map(Flood::read).collect::<Vec<_>>()));
            Ok(())
        })?;
        let before = readings.first().map(|(counts, _)| *counts).unwrap_or_default();
        let measured = PhaseResult { phase, counts: ends.counts().minus(before) };
        anyhow::Ok((measured, readings))
    };
    let (alone, _) = measure("alone", &[])?;
    {
        let _inside = flood_runtime.enter();
        for flood in &mut floods {
            flood.begin();
        }
    }
    let (beside, readings) = measure("beside the flood", &floods)?;
    let flooded = match readings.as_slice() {
        [(_, before), (_, after)] => {
            let pairs = before.iter().zip(after);
            floods.iter().zip(pairs).map(|(flood, (before, after))| flood.between(before, after)).collect()
        }
        _ => Vec::new(),
    };
    for flood in &mut floods {
        flood.end();
    }
    progress.end();

    let found = Measurements { alone, beside, flooded };
    let code = report::print(args.report, &found.json(args, &ends), &found.lines(args, &ends));
    flood_runtime.shutdown_background();
    ends.close();
    code
}

async fn connect_floods(args: &Args, floods: &[(Endpoint, Endpoint)], run: u64) -> anyhow::Result<Vec<Flood>> {
    let shape = shape(args);
    let mut connected = Vec::new();
    for (number, (from, to)) in floods.iter().enumerate() {
        let subject = format!("bench.flood.{run:x}.{number}");
        connected.push(Flood::connect(from, to, subject, shape).await?);
    }
    Ok(connected)
}

fn shape(args: &Args) -> Shape {
    Shape { size: args.flood_size, class: args.flood_class, publishers: usize::from(args.flood_publishers) }
}

fn warn_of_own_floods(publisher: &Link, floods: &[Flood]) {
    let victim_tenant = publisher.tenant();
    if victim_tenant.is_some() && floods.iter().any(|flood| flood.tenant() == victim_tenant) {
        complain(
            "warning",
            "a flood has the same tenant as the victim: only different tenants are isolated from each other",
        );
    }
}

/// The victim's connections.
struct VictimConnections {
    run: u64,
    publishing: Runtime,
    listening: Runtime,
    publisher: Link,
    subscriber: Link,
    subject: String,
    arrivals: Arrivals,
}

impl VictimConnections {
    fn connect(args: &Args, from: &Endpoint, to: &Endpoint) -> anyhow::Result<Self> {
        let publishing = runtime("victim-out", 1)?;
        let listening = runtime("victim-in", 1)?;
        let purpose = ConnectionPurpose::without_reconnect(args.victim_class);
        let publisher = publishing.block_on(from.connect(purpose)).context("the victim's publisher")?;
        let subscriber = listening.block_on(to.connect(purpose)).context("the victim's subscriber")?;
        check_same_tenant(&publisher, &subscriber)?;
        check_payload_size(&publisher, args.size, "--size")?;
        let run = run_number();
        let arrivals = Arrivals::start();
        let subject = format!("bench.victim.{run:x}");
        let mut feed = listening.block_on(subscriber.subscribe(&subject)).context("the victim's subscriber")?;
        let arrived = arrivals.clone();
        listening.spawn(async move {
            while let Some(message) = feed.next().await {
                arrived.add(message.payload());
            }
        });
        Ok(Self { run, publishing, listening, publisher, subscriber, subject, arrivals })
    }

    /// Returns the sum of both connections' counters. Only the publisher's messages count as published.
    fn counts(&self) -> Counts {
        self.publisher.counts().plus(Counts { published: 0, ..self.subscriber.counts() })
    }

    fn close(self) {
        self.publishing.block_on(self.publisher.close());
        self.listening.block_on(self.subscriber.close());
        self.publishing.shutdown_background();
        self.listening.shutdown_background();
    }
}

/// Results of one phase.
struct PhaseResult {
    phase: Phase,
    /// Counts of the victim's connections during the phase.
    counts: Counts,
}

fn phase_json(PhaseResult { phase, counts }: &PhaseResult) -> Value {
    let mut object = phase.json();
    object.insert("refused".to_owned(), counts.refused.into());
    object.insert("dropped_by_client".to_owned(), counts.dropped.into());
    Value::Object(object)
}

fn phase_lines(name: &str, PhaseResult { phase, counts }: &PhaseResult) -> Vec<String> {
    let latency = &phase.flows.latency;
    let mut lines = vec![
        format!("{name}: {}", latency.line()),
        format!(
            "  {} published, {} lost, {} doubled, {} out of order, {} refused, {} dropped by this tool",
            phase.published,
            phase.lost(),
            phase.flows.sum(|count| count.duplicates),
            phase.flows.sum(|count| count.misordered),
            counts.refused,
            counts.dropped
        ),
        phase.late_line(),
    ];
    lines.extend(latency.plot());
    lines
}

/// Results of both phases and of the floods.
struct Measurements {
    alone: PhaseResult,
    beside: PhaseResult,
    flooded: Vec<FloodFigures>,
}

impl Measurements {
    /// Returns the latency during the flood, divided by the latency without it. Returns `None` if a phase has no
    /// samples.
    fn ratio(&self, of: fn(&Latency) -> u64) -> Option<f64> {
        let alone = &self.alone.phase.flows.latency;
        let beside = &self.beside.phase.flows.latency;
        if alone.count() == 0 || beside.count() == 0 {
            return None;
        }
        Some(of(beside) as f64 / of(alone).max(1) as f64)
    }

    fn ratios(&self) -> [(&'static str, Option<f64>); 4] {
        [
            ("p50", self.ratio(|latency| latency.quantile_ns(0.5))),
            ("p99", self.ratio(|latency| latency.quantile_ns(0.99))),
            ("p999", self.ratio(|latency| latency.quantile_ns(0.999))),
            ("max", self.ratio(Latency::max_ns)),
        ]
    }

    fn json(&self, args: &Args, ends: &VictimConnections) -> Value {
        json!({
            "mode": "flood-and-victim",
            "protocol": args.link.protocol,
            "victim": {
                "tenant": ends.publisher.tenant(), "from": ends.publisher.node(), "to": ends.subscriber.node(),
                "rate_per_s": args.rate, "size_bytes": args.size, "class": args.victim_class.as_str(),
                "duration_s": args.duration.as_secs_f64(),
            },
            "alone": phase_json(&self.alone),
            "beside": phase_json(&self.beside),
            "ratio": self.ratios().into_iter().map(|(key, value)| (key.to_owned(), value.into())).collect::<Map<_, _>>(),
            "flood": FloodFigures::json_of_all(&self.flooded, &shape(args)),
            "tool_starved": self.alone.phase.is_starved() || self.beside.phase.is_starved(),
        })
    }

    fn lines(&self, args: &Args, ends: &VictimConnections) -> Vec<String> {
        let mut lines = vec![format!(
            "victim: {}/s of {} B in {} for {} s, {} → {}",
            args.rate,
            args.size,
            args.victim_class.as_str(),
            args.duration.as_secs_f64(),
            ends.publisher.node(),
            ends.subscriber.node()
        )];
        lines.extend(phase_lines("alone", &self.alone));
        lines.extend(phase_lines("beside the flood", &self.beside));
        let ratio = |(name, value): (&str, Option<f64>)| value.map(|value| format!("{name} {value:.2}"));
        let ratios: Vec<String> = self.ratios().into_iter().filter_map(ratio).collect();
        lines.push(format!("ratio: {}", ratios.join("  ")));
        lines.push(format!("flood: {} B in {}", args.flood_size, args.flood_class.as_str()));
        lines.extend(self.flooded.iter().map(|flood| format!("  {}", flood.line())));
        lines
    }
}
