//! Scenarios of the NATS client protocol with async-nats, and the roles of a matrix test. See
//! `tests/clients/README.md`.

mod connections;
mod harness;
mod messages;
mod roles;
mod streams;
mod worker;

use std::future::Future;
use std::pin::Pin;

use harness::{Options, Scenario};

/// Result of a scenario. An error ends the scenario; unexpected facts do not.
pub(crate) type Outcome = Result<(), Box<dyn std::error::Error>>;
/// Scenario, or a role of a matrix test.
pub(crate) type Body = for<'a> fn(&'a mut Scenario) -> Pin<Box<dyn Future<Output = Outcome> + 'a>>;

/// Makes a table of scenarios from async functions.
macro_rules! scenarios {
    ($($name:ident),* $(,)?) => {
        &[$((stringify!($name), |s| Box::pin($name(s)))),*]
    };
}
pub(crate) use scenarios;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    if let Some(("worker", rest)) = arguments.split_first().map(|(first, rest)| (first.as_str(), rest)) {
        return worker::run(rest).await.expect("the worker");
    }
    let options = Options::parse();
    harness::watchdog(options.watchdog);
    let fine = match options.role.clone() {
        Some(role) => roles::run(&options, &role).await,
        None if options.streams => {
            harness::run_scenario(&options, "work_queue", |s| Box::pin(streams::work_queue(s)), 2 * streams::WAIT).await
        }
        None => run(&options).await,
    };
    // A thread may still wait for standard input. It must not keep the program running.
    std::process::exit(if fine { 0 } else { 1 });
}

async fn run(options: &Options) -> bool {
    let plain = messages::SCENARIOS.iter().chain(connections::SCENARIOS).map(|s| (s, harness::SCENARIO));
    let table: Vec<_> = plain.chain(connections::WITH_HARNESS.iter().map(|s| (s, harness::HARNESS))).collect();
    if options.scenario == "list" {
        table.iter().for_each(|((name, _), _)| println!("{name}"));
        return true;
    }
    let wanted: Vec<&str> = options.scenario.split(',').collect();
    if let Some(unknown) = wanted.iter().find(|w| **w != "all" && !table.iter().any(|((name, _), _)| name == *w)) {
        harness::usage(&format!("unknown scenario: {unknown}"));
    }
    let mut fine = true;
    for ((name, body), limit) in table {
        if wanted.contains(&"all") || wanted.contains(name) {
            fine &= harness::run_scenario(options, name, *body, limit).await;
        }
    }
    fine
}
