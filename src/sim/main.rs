//! `glocal-sim`: runs seeds until an invariant is violated, or replays one seed.
//!
//! - `glocal-sim [--seed S] [--seeds N] [--steps M] [--keep-going] [--json] [--story]` runs seeds. `--story` prints the
//!   events of one seed.
//! - `glocal-sim --converge BROKERS [--tenants T] [--seed S] [--json]` measures how a large fabric learns of changed
//!   edges and of a crashed broker.
//! - `glocal-sim --filters FILTERS [--tenants T] [--beside | --brokers B]` measures many filters: on one broker, for a
//!   tenant beside other tenants, or in a mesh of `B` brokers.
//!
//! Exit codes: 0 success, 1 violated invariant, 2 usage.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "printing is what a command does")]

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use glocal_sim::oracle::Violation;
use glocal_sim::random::Random;
use glocal_sim::run::{STEPS_DEFAULT, run, run_logged};
use glocal_sim::stats::Stats;
use glocal_sim::{bundles, converge, graph};

const USAGE: &str = "usage: glocal-sim [--seed S] [--seeds N] [--steps M] [--keep-going] [--json] [--story]
       glocal-sim --converge BROKERS [--tenants T] [--seed S] [--json]
       glocal-sim --filters FILTERS [--tenants T] [--beside | --brokers B [--publishing T] [--seed S]]";
/// Number of seeds that run if neither `--seed` nor `--seeds` is given.
const SEEDS_DEFAULT: u64 = 100;
/// Maximum value of a size option, such as `--steps` or `--brokers`.
const SIZE_OPTION_MAX: usize = 1_000_000;
const TENANTS_DEFAULT: usize = 100;
/// Default number of tenants with publishers in a mesh with many filters.
const PUBLISHING_DEFAULT: usize = 100;
/// Number of brokers in each ring of a ring of rings.
const RING: usize = 20;
/// Number of edges per broker in a random graph.
const DEGREE: usize = 4;
/// Minimum interval between two updates of the progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Change of a large fabric whose cost is measured.
#[derive(Clone, Copy)]
enum Change {
    AllEdgesUp,
    EdgeDown,
    EdgeUp,
    BrokerCrash,
}

#[derive(Debug)]
struct Options {
    seed: u64,
    seeds: u64,
    steps: usize,
    keep_going: bool,
    json: bool,
    story: bool,
    converge: usize,
    tenants: usize,
    filters: u64,
    brokers: usize,
    publishing: usize,
    beside: bool,
}

mod measure;

fn main() -> ExitCode {
    #[cfg(glocal_guards)]
    if let Ok(names) = std::env::var("GLOCAL_GUARDS_OFF") {
        let unknown = glocal_core::guard::switch_off(&names);
        assert!(unknown.is_empty(), "no such guards: {unknown:?}");
    }
    match parse_options(std::env::args().skip(1)) {
        Ok(Some(options)) if options.story => print_story(&options),
        Ok(Some(options)) if options.filters > 0 => measure::filters(&options),
        Ok(Some(options)) if options.converge > 0 => converge(&options),
        Ok(Some(options)) => run_seeds(&options),
        Ok(None) => {
            println!("{USAGE}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("glocal-sim: {error}\n{USAGE}");
            ExitCode::from(2)
        }
    }
}

/// Runs one seed, and prints its event log.
fn print_story(options: &Options) -> ExitCode {
    let (lines, result) = run_logged(options.seed, options.steps);
    for line in &lines {
        println!("{line}");
    }
    match result {
        Ok(_) => {
            println!("all promises held");
            ExitCode::SUCCESS
        }
        Err(violation) => {
            println!("broken: {violation}");
            ExitCode::FAILURE
        }
    }
}

/// Parses the command line. Returns `None` for `--help`.
fn parse_options(mut args: impl Iterator<Item = String>) -> Result<Option<Options>, String> {
    let mut options = Options {
        seed: 0,
        seeds: 0,
        steps: STEPS_DEFAULT,
        keep_going: false,
        json: false,
        story: false,
        converge: 0,
        tenants: TENANTS_DEFAULT,
        filters: 0,
        brokers: 1,
        publishing: PUBLISHING_DEFAULT,
        beside: false,
    };
    let mut has_seed = false;
    while let Some(name) = args.next() {
        let mut number = || -> Result<u64, String> {
            let value = args.next().ok_or_else(|| format!("{name} needs a number"))?;
            value.parse().map_err(|_| format!("{name} needs a number, not '{value}'"))
        };
        match name.as_str() {
            "--seed" => {
                options.seed = number()?;
                has_seed = true;
            }
            "--seeds" => options.seeds = number()?,
            "--steps" => options.steps = size_option("--steps", number()?)?,
            "--converge" => options.converge = size_option("--converge", number()?)?.max(2 * RING),
            "--tenants" => options.tenants = size_option("--tenants", number()?)?.max(1),
            "--filters" => options.filters = number()?,
            "--brokers" => options.brokers = size_option("--brokers", number()?)?.max(1),
            "--publishing" => options.publishing = size_option("--publishing", number()?)?,
            "--beside" => options.beside = true,
            "--keep-going" => options.keep_going = true,
            "--story" => options.story = true,
            "--json" => options.json = true,
            "--help" | "-h" => return Ok(None),
            other => return Err(format!("unknown argument '{other}'")),
        }
    }
    if options.seeds == 0 {
        options.seeds = if has_seed { 1 } else { SEEDS_DEFAULT };
    }
    Ok(Some(options))
}

/// Converts the value of a size option, and rejects it above [`SIZE_OPTION_MAX`].
fn size_option(name: &str, number: u64) -> Result<usize, String> {
    match usize::try_from(number) {
        Ok(size) if size <= SIZE_OPTION_MAX => Ok(size),
        _ => Err(format!("{name} is too large")),
    }
}

fn converge(options: &Options) -> ExitCode {
    let mut random = Random::new(options.seed);
    let rings = options.converge / RING;
    let shapes = [
        ("ring of rings", rings * RING, graph::ring_of_rings(rings, RING)),
        ("random regular graph", options.converge, graph::regular(&mut random, options.converge, DEGREE)),
    ];
    for (name, nodes, edges) in shapes {
        if let Err(violation) = measure_convergence(options, &mut random, (name, nodes), edges) {
            println!("{name}: {violation}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Brings up one large fabric, takes down an edge and a broker, and prints the cost.
fn measure_convergence(
    options: &Options,
    random: &mut Random,
    (name, nodes): (&str, usize),
    edges: Vec<graph::Ends>,
) -> Result<(), Violation> {
    let count = edges.len() as u64;
    let mut mesh = converge::Mesh::build(random, nodes, edges, options.tenants)
        .ok_or_else(|| Violation("it cannot be built".to_owned()))?;
    if !options.json {
        println!("{name}: {nodes} brokers, {count} edges, {} tenants", options.tenants);
    }
    let edge = random.below(mesh.edges());
    let node = random.below(nodes);
    let degree = mesh.degree(node) as u64;
    // Each change has a limit on the link-state records that it may cause.
    let changes = [
        (Change::AllEdgesUp, "all edges up", 2 * count * count),
        (Change::EdgeDown, "an edge fails", 2 * count),
        (Change::EdgeUp, "it comes back", 2 * count),
        (Change::BrokerCrash, "a broker dies", degree * 2 * count),
    ];
    for (change, event, bound) in changes {
        let begun = Instant::now();
        let cost = match change {
            Change::AllEdgesUp => mesh.bring_up()?,
            Change::EdgeDown => mesh.switch(edge, false)?,
            Change::EdgeUp => mesh.switch(edge, true)?,
            Change::BrokerCrash => mesh.kill(node)?,
        };
        let converge::Cost { millis, records, commits } = cost;
        let cpu = begun.elapsed().as_secs_f64();
        let is_within_limit = records <= bound;
        if options.json {
            println!(
                "{{\"graph\":\"{name}\",\"brokers\":{nodes},\"edges\":{count},\"tenants\":{},\"event\":\"{event}\",\
                 \"ms\":{millis},\"records\":{records},\"bound\":{bound},\"commits\":{commits},\"cpu_seconds\":{cpu:.3}}}",
                options.tenants
            );
        } else {
            println!(
                "  {event}: {millis} ms, {records} records of at most {bound}, {commits} commits, {cpu:.2} s of CPU"
            );
        }
        if !is_within_limit {
            return Err(Violation(format!("{event}: {records} records, more than {bound}")));
        }
    }
    Ok(())
}

/// Runs the selected seeds, shows the progress on a terminal, and prints a summary.
fn run_seeds(options: &Options) -> ExitCode {
    let begun = Instant::now();
    let mut shown = Instant::now();
    let terminal = std::io::stderr().is_terminal();
    let mut total = Stats::default();
    let mut failovers = Vec::new();
    let mut done = 0u64;
    let mut broken = 0u64;
    let mut last_trace = 0;
    for seed in (options.seed..=u64::MAX).take(usize::try_from(options.seeds).unwrap_or(usize::MAX)) {
        done += 1;
        let result = run(seed, options.steps, total).and_then(|report| bundles::run(seed).map(|_| report));
        match result {
            Ok(report) => {
                total = report.stats;
                failovers.extend(report.failover);
                last_trace = report.trace;
            }
            Err(violation) => {
                broken += 1;
                print_failure(options, seed, &violation.to_string(), terminal);
                if !options.keep_going {
                    break;
                }
            }
        }
        if terminal && shown.elapsed() > PROGRESS_INTERVAL {
            shown = Instant::now();
            eprint!("\r{done} of {} seeds, {broken} broken ", options.seeds);
        }
    }
    if terminal {
        eprint!("\r\x1b[K");
    }
    failovers.sort_unstable();
    print_summary(options, &total, &failovers, (done, broken), last_trace, begun.elapsed());
    if broken == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints a violation with its seed.
fn print_failure(options: &Options, seed: u64, violation: &str, terminal: bool) {
    if terminal {
        eprint!("\r\x1b[K");
    }
    let steps = if options.steps == STEPS_DEFAULT { String::new() } else { format!(" --steps {}", options.steps) };
    if options.json {
        let text: String = violation.chars().flat_map(char::escape_default).collect();
        println!("{{\"seed\":{seed},\"violation\":\"{}\"}}", text.replace("\\'", "'").replace("\\u{", "u{"));
    } else {
        println!("seed {seed}: {violation}\nreplay: glocal-sim --seed {seed}{steps}");
    }
}

/// Prints the summary of all seeds. `counts` holds the number of seeds that ran, and the number that failed.
fn print_summary(options: &Options, total: &Stats, failovers: &[u64], counts: (u64, u64), trace: u64, took: Duration) {
    let (done, broken) = counts;
    let tries = failovers.len();
    let [p99, most] = p99_and_max_ms(failovers);
    let rate = done as f64 / took.as_secs_f64().max(0.001);
    let Stats { published, received, wire_bytes, cuts, crashes, silences, lies, kept, answered } = *total;
    if options.json {
        println!(
            "{{\"seeds\":{done},\"broken\":{broken},\"published\":{published},\"received\":{received},\
             \"wire_bytes\":{wire_bytes},\"cuts\":{cuts},\"crashes\":{crashes},\"silences\":{silences},\"lies\":{lies},\
             \"kept\":{kept},\"answered\":{answered},\
             \"failovers\":{tries},\"failover_p99_ms\":{p99:.1},\"failover_max_ms\":{most:.1},\
             \"last_trace\":\"{trace:016x}\",\"seconds\":{:.3},\"seeds_per_second\":{rate:.1}}}",
            took.as_secs_f64()
        );
    } else {
        let verdict = if broken == 0 { "all promises held" } else { "PROMISES BROKEN" };
        println!(
            "{verdict}: {done} seeds, {broken} broken; {published} published, {received} received, {wire_bytes} bytes \
             between brokers, {cuts} cuts, {crashes} crashes, {silences} silences, {lies} lies, {kept} deliveries that had to \
             be, {answered} answered calls; {tries} failovers, p99 {p99:.1} ms, longest {most:.1} ms; last trace {trace:016x}; {rate:.1} seeds/s"
        );
    }
}

/// Returns the 99th percentile and the maximum of sorted times in microseconds, converted to milliseconds.
fn p99_and_max_ms(failovers: &[u64]) -> [f64; 2] {
    let at = (failovers.len() * 99).div_ceil(100).saturating_sub(1);
    [failovers.get(at), failovers.last()].map(|micros| micros.map_or(0.0, |micros| *micros as f64 / 1000.0))
}
