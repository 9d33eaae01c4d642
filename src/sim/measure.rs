//! Implements `glocal-sim --filters`, which measures the time and memory that many subscription filters cost, with the
//! real clock and memory of the process. It prints the results, then one line for each performance goal, and fails if a
//! goal is missed.

use std::fs;
use std::process::ExitCode;
use std::time::Instant;

use glocal_sim::filters::mesh::{self, Figures};
use glocal_sim::filters::node::{self, Load};
use glocal_sim::filters::{Gauge, Hits};
use glocal_sim::oracle::Violation;

use crate::Options;

/// Number of filters of a tenant that is measured beside other tenants.
const OWN_FILTERS: u64 = 1_000;
/// Maximum memory of a filter at its subscriber's broker, including a share of the session, in bytes.
const ORIGIN_BYTES_MAX: u64 = 450;
/// Maximum memory of a filter at a broker that has pulled it, in bytes.
const PULLER_BYTES_MAX: u64 = 250;
/// Maximum median time of a match, in nanoseconds.
const MATCH_NANOS_MAX: u64 = 1_000;
/// Minimum number of subscriptions per second of CPU time, on a core that shares its memory with a busy one.
const SUBSCRIBED_PER_SECOND_MIN: u64 = 50_000;
/// Maximum time for the second half of the subscriptions, in percent of the first half. A higher value means that the
/// cost grows with their number.
const SECOND_HALF_PERCENT_MAX: u64 = 200;
/// Maximum cost of a match and of a filter beside other tenants, in percent of the cost alone.
const BESIDE_PERCENT_MAX: u64 = 130;
/// Maximum memory for the same filters the second time, in percent of the first time.
const AGAIN_PERCENT_MAX: u64 = 115;
/// Maximum size of one filter in a pulled list, in bytes: the filter's text plus 32 bytes of overhead.
const PULL_BYTES_MAX: u64 = 72;
/// Maximum traffic for one more filter and its acknowledgement at the receiving broker, in bytes.
const ADDED_BYTES_MAX: u64 = 256;
/// File that begins with the CPU time of this process, in nanoseconds.
const SCHEDSTAT: &str = "/proc/self/schedstat";

/// Gauge of this process, with the time at which it was created.
struct Process(Instant);

impl Gauge for Process {
    fn nanos(&self) -> u64 {
        u64::try_from(self.0.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn cpu_nanos(&self) -> u64 {
        let text = fs::read_to_string(SCHEDSTAT).unwrap_or_default();
        text.split_whitespace().next().and_then(|nanos| nanos.parse().ok()).unwrap_or(0)
    }

    fn resident_bytes(&self) -> u64 {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or(0) * 1024
    }
}

/// Results of the performance goals.
#[derive(Default)]
struct Goals {
    lines: Vec<String>,
    /// True if a goal was missed.
    has_missed: bool,
}

impl Goals {
    fn record(&mut self, name: &str, measured: u64, bound: u64, met: bool) {
        self.has_missed |= !met;
        self.lines.push(format!("goal {name} {measured} {bound} {}", if met { "ok" } else { "short" }));
    }

    fn at_most(&mut self, name: &str, measured: u64, bound: u64) {
        self.record(name, measured, bound, measured <= bound);
    }

    fn at_least(&mut self, name: &str, measured: u64, bound: u64) {
        self.record(name, measured, bound, measured >= bound);
    }
}

/// Measures filters on one broker, or in a mesh if there are several brokers.
pub(crate) fn filters(options: &Options) -> ExitCode {
    let gauge = Process(Instant::now());
    // Zeros would meet every goal.
    if gauge.resident_bytes() == 0 || fs::metadata(SCHEDSTAT).is_err() {
        println!("broken: /proc does not show the memory and the CPU time of this process");
        return ExitCode::FAILURE;
    }
    let mut goals = Goals::default();
    let measured = if options.brokers > 1 {
        measure_mesh(&gauge, options, &mut goals)
    } else if options.beside {
        measure_beside_others(&gauge, options, &mut goals)
    } else {
        measure_one_broker(&gauge, options, &mut goals)
    };
    for line in &goals.lines {
        println!("{line}");
    }
    match measured {
        Err(violation) => {
            println!("broken: {violation}");
            ExitCode::FAILURE
        }
        Ok(()) if goals.has_missed => ExitCode::FAILURE,
        Ok(()) => ExitCode::SUCCESS,
    }
}

fn measure_one_broker(gauge: &Process, options: &Options, goals: &mut Goals) -> Result<(), Violation> {
    let load = node::load(gauge, options.tenants, options.filters)?;
    let Load { filters, per_second, bytes_each, second_half_percent, ended_per_second, .. } = load;
    println!("one broker: {filters} filters of {} tenants", options.tenants);
    println!(
        "  subscribed: {per_second}/s of CPU, the second half in {second_half_percent} % of the time of the first"
    );
    println!("  memory of a filter: {bytes_each} bytes");
    for ((hits, [median, p99]), [own, _]) in Hits::ALL.into_iter().zip(load.matches).zip(load.own_matches) {
        let name = hits.as_str();
        println!("  a name that hits {name}: {own} ns in one tenant; {median} ns, p99 {p99} ns in random ones");
    }
    println!("  unsubscribed: {ended_per_second}/s of CPU; {} bytes each are not given back", load.left_each);
    println!("  the same filters again: {} % of the memory", load.again_percent);
    goals.at_least("node.subscribed_per_s", per_second, SUBSCRIBED_PER_SECOND_MIN);
    goals.at_most("node.second_half_percent", second_half_percent, SECOND_HALF_PERCENT_MAX);
    goals.at_most("node.bytes_per_filter", bytes_each, ORIGIN_BYTES_MAX);
    for (hits, [median, _]) in Hits::ALL.into_iter().zip(load.own_matches) {
        goals.at_most(&format!("node.match_{}_ns", hits.as_str()), median, MATCH_NANOS_MAX);
    }
    goals.at_most("node.memory_again_percent", load.again_percent, AGAIN_PERCENT_MAX);
    Ok(())
}

fn measure_beside_others(gauge: &Process, options: &Options, goals: &mut Goals) -> Result<(), Violation> {
    let others = options.tenants - 1;
    let filters = options.filters;
    let beside = node::beside(gauge, others, OWN_FILTERS, filters)?;
    let [alone, many, large] = beside.matches;
    let [bytes_alone, bytes_many, bytes_large] = beside.bytes_each;
    println!("one tenant with {OWN_FILTERS} filters, alone / beside {others} like it / beside one with {filters}:");
    println!("  a match: {alone} / {many} / {large} ns");
    println!("  memory of a filter: {bytes_alone} / {bytes_many} / {bytes_large} bytes");
    let [match_percent, memory_percent] = beside.percents();
    goals.at_most("beside.match_percent", match_percent, BESIDE_PERCENT_MAX);
    goals.at_most("beside.memory_percent", memory_percent, BESIDE_PERCENT_MAX);
    Ok(())
}

fn measure_mesh(gauge: &Process, options: &Options, goals: &mut Goals) -> Result<(), Violation> {
    let Options { brokers, tenants, publishing, filters, seed, .. } = *options;
    let figures = mesh::figures(gauge, (brokers, tenants, publishing), filters, seed)?;
    let held = gauge.resident_bytes();
    // This step must follow all memory measurements, because it leaves memory allocated.
    let few = mesh::presence_of_few(brokers, tenants, seed)?;
    let Figures { filters, pairs, origin_bytes_each, puller_bytes_each, presence, pulled, pull, added, .. } = figures;
    println!(
        "{brokers} brokers: {filters} filters of {tenants} tenants, {} at each of {pairs} places",
        filters / pairs
    );
    println!(
        "  memory of a filter: {origin_bytes_each} bytes where it is wanted, {puller_bytes_each} where it was pulled"
    );
    println!(
        "  presence: {} bytes on all edges in {} ms, {} for each place and edge that carries it; the same with one filter at each place: {} bytes; memory: {} bytes for each place on each broker",
        presence.bytes,
        presence.millis,
        presence.bytes / pairs / presence.hops.max(1),
        few.bytes,
        figures.presence_bytes_each,
    );
    println!(
        "  a first pull: {pulled} filters of {publishing} tenants, {} bytes each where they arrive, {} on all edges; in sync after {} ms",
        pull.arrived / pulled.max(1),
        pull.bytes / pulled.max(1),
        figures.in_sync_millis,
    );
    println!(
        "  one more filter: {} bytes with its answers on {} directions of edges, {} of them where it arrives; all told after {} ms",
        added.bytes, added.hops, added.arrived, added.millis,
    );
    println!("  memory of the process: {} MiB", held >> 20);
    goals.at_most("mesh.origin_bytes_per_filter", origin_bytes_each, ORIGIN_BYTES_MAX);
    goals.at_most("mesh.puller_bytes_per_filter", puller_bytes_each, PULLER_BYTES_MAX);
    goals.record("mesh.presence_bytes", presence.bytes, few.bytes, presence.bytes == few.bytes);
    goals.at_most("mesh.pulled_bytes_per_filter", pull.arrived / pulled.max(1), PULL_BYTES_MAX);
    goals.at_most("mesh.added_bytes", added.arrived, ADDED_BYTES_MAX);
    Ok(())
}
