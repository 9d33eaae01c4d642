//! Runs `glocal demo` and checks its output.
//!
//! tier: complete

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::bounds;
use crate::tidy::text;

/// Number of lines in the complete output. Without this number, a missing line would not be noticed.
const LINES: usize = 95;
/// Attacks in the output: number in the catalogue, and number of variants.
const ATTACKS: &[(&str, usize)] = &[("1", 1), ("2", 1), ("3", 6), ("7", 3), ("8", 2), ("9", 6), ("11", 5), ("19", 2)];
/// Time limit for a debug build.
const DEADLINE: Duration = Duration::from_secs(20);

#[test]
fn every_line_of_the_demo_comes_out_as_it_must() {
    let began = Instant::now();
    let printed = output_of(&["demo", "--json"]);
    let objects: Vec<Value> = printed.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    let (totals, lines) = objects.split_last().expect("it prints something");
    let failed: Vec<&Value> = lines.iter().filter(|line| line["ok"] != true).collect();
    assert!(failed.is_empty(), "{failed:#?}");
    assert_eq!((totals["ok"].as_bool(), lines.len()), (Some(true), LINES), "{totals}");
    assert_eq!(totals["attacks"], totals["attacks_refused"]);
    let told = lines.iter().filter(|line| line["attack"] == true);
    let told: Vec<&str> = told.map(|line| line["what"].as_str().unwrap().split_whitespace().next().unwrap()).collect();
    for (number, tried) in ATTACKS {
        assert_eq!(told.iter().filter(|n| n == &number).count(), *tried, "attack {number}");
    }
    bounds::check!(began.elapsed() < DEADLINE, "it took {:?}", began.elapsed());
}

#[test]
fn the_demo_fits_one_screen_and_the_readme_shows_it() {
    let printed = output_of(&["demo"]);
    assert!(printed.lines().count() <= 30, "{printed}");
    assert!(printed.lines().all(|line| line.chars().count() <= 100), "{printed}");
    assert!(printed.contains(&format!("\n{LINES} lines in ")), "it runs every check:\n{printed}");

    let readme = text("README.md").unwrap();
    let first_line = printed.lines().next().unwrap();
    let shown =
        readme.split("```").filter_map(|block| block.strip_prefix("text\n")).find(|b| b.starts_with(first_line));
    assert_eq!(without_measurements(shown.expect("the README shows the demo")), without_measurements(&printed));

    // The shares depend on the machine, but each bar must match its number.
    let bars: Vec<&str> = printed.lines().filter(|line| line.ends_with(" %")).collect();
    assert_eq!(bars.len(), 2, "{printed}");
    for line in bars {
        let percent: usize = line.rsplit(' ').nth(1).unwrap().parse().unwrap();
        assert_eq!(line.matches('█').count(), percent.div_ceil(2), "{line}");
    }
}

#[test]
fn a_flag_makes_the_demo_print_every_check() {
    let printed = output_of(&["demo", "--all"]);
    assert_eq!(printed.lines().filter(|line| line.starts_with("  ✓ ")).count(), LINES, "{printed}");
    let summary = "messages sent,  messages delivered,  messages relayed,  operations refused,  handshakes refused\n \
                   attacks tried,  refused\n lines in  s: all results are as expected\n";
    assert!(without_measurements(&printed).ends_with(summary), "{printed}");
}

/// Runs the binary, which must succeed. Returns its standard output.
fn output_of(arguments: &[&str]) -> String {
    let demo = Command::new(env!("CARGO_BIN_EXE_glocal")).args(arguments).stdin(Stdio::null()).output().unwrap();
    let printed = String::from_utf8(demo.stdout).unwrap();
    assert!(demo.status.success(), "{}: {printed}{}", demo.status, String::from_utf8_lossy(&demo.stderr));
    printed
}

/// Removes the parts that differ between runs: numbers, the unit of a latency, and bars.
fn without_measurements(output: &str) -> String {
    output.replace(" µs", " ms").replace(|c: char| c.is_ascii_digit() || ".█░".contains(c), "")
}
