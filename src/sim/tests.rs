//! Tests with the simulation.

use crate::oracle::filter_matches;
use crate::run::{Report, STEPS_DEFAULT, run};
use crate::stats::Stats;

mod books;
mod cell;
mod cuts;
mod mqtt;
mod one_broker;
mod sealed;
mod slow_paths;
mod stalls;
mod streams;
mod tiers;

/// Runs seeds. On a violation, panics with the seed and the command that replays it.
fn hold(seeds: std::ops::Range<u64>) {
    let mut answered = 0;
    for seed in shifted(seeds) {
        match run(seed, STEPS_DEFAULT, Stats::default()) {
            Ok(report) => answered += report.stats.answered,
            Err(violation) => panic!("seed {seed}: {violation}\nreplay: glocal-sim --seed {seed}"),
        }
    }
    assert!(answered > 0, "no call was answered");
}

fn run_short(seed: u64) -> Report {
    run(seed, 100, Stats::default()).unwrap()
}

#[test]
fn one_seed_is_one_world() {
    for seed in [3, 1_000_003] {
        let first = run_short(seed);
        let second = run_short(seed);
        assert_eq!(first.trace, second.trace);
        assert!(first.stats.received > 0 && first.stats.wire_bytes > 0);
    }
    assert_ne!(run_short(3).trace, run_short(4).trace);
}

#[test]
fn the_oracles_own_matcher_matches() {
    for (filter, name, expected) in [
        ("a.b", "a.b", true),
        ("a.*", "a.b", true),
        ("a.>", "a", false),
        ("a.>", "a.b.c", true),
        (">", "a", true),
        ("*", "a.b", false),
        ("a.b", "a.b.c", false),
        ("*.b", "a.c", false),
    ] {
        assert_eq!(filter_matches(filter, name), expected, "{filter} {name}");
    }
}

/// Returns the number of seeds. `run/long.sh models` asks for more of them.
fn seeds() -> u64 {
    std::env::var("GLOCAL_SIM_SEEDS").map_or(12, |seeds| seeds.parse().unwrap())
}

/// Moves a range of seeds by `TEST_SEED`, which `run/long.sh` chooses for each run.
fn shifted(seeds: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let first: u64 = std::env::var("TEST_SEED").map_or(0, |seed| seed.parse().unwrap());
    first + seeds.start..first + seeds.end
}

// Two tests, so that two cores can run them.
// tier: complete
#[test]
fn promises_hold_for_many_seeds() {
    hold(0..seeds() / 2);
}

// tier: complete
#[test]
fn promises_hold_for_as_many_more() {
    hold(seeds() / 2..seeds());
}

// tier: complete
#[test]
fn bundles_change_under_delays_and_lies_for_many_seeds() {
    let mut total = crate::bundles::Statistics::default();
    let count = 2 * seeds();
    for seed in shifted(0..count) {
        match crate::bundles::run(seed) {
            Ok(statistics) => {
                total.signed += statistics.signed;
                total.sections += statistics.sections;
                total.tokens += statistics.tokens;
                total.lies += statistics.lies;
            }
            Err(violation) => panic!("seed {seed} of bundles: {violation}"),
        }
    }
    assert!(total.signed > count && total.sections > count, "{total:?}");
    assert!(total.tokens > 5 * count && total.lies > count, "{total:?}");
}
