//! Requests on one node and over a bridge, in turns, so that other work of the machine affects both equally.

use std::time::Duration;

use anyhow::Context as _;
use glocal_load::cpu::Cpu;
use glocal_load::latency::{Latency as Times, micros};
use glocal_load::mesh::Link;
use glocal_load::mesh::request::{Requester, respond};
use glocal_load::spread::{median, spread};

use crate::goals::Goals;
use crate::options::{Latency, Options};

/// Maximum time of one request.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(options: &Options, latency: &Latency, goals: &mut Goals) -> anyhow::Result<()> {
    let requester = Link::Native(latency.requester.connect(options).await.context("the requester")?);
    let mut askers = Vec::new();
    for (responder, subject) in [(&latency.near, "bench.near"), (&latency.far, "bench.far")] {
        let responder = Link::Native(responder.connect(options).await.context(subject)?);
        let requests = responder.subscribe(subject).await?;
        tokio::spawn(respond(responder, requests));
        let requester = Requester::start(requester.clone(), subject.to_owned(), latency.size, TIMEOUT).await?;
        ask(&requester, latency.warm_up).await?;
        askers.push(requester);
    }
    let cpu = Cpu::read(&options.brokers);
    let mut all = [Times::default(), Times::default()];
    let mut p50s = [Vec::new(), Vec::new()];
    let mut p99s = [Vec::new(), Vec::new()];
    for _ in 0..latency.rounds {
        for (index, requester) in askers.iter().enumerate() {
            let round = ask(requester, latency.requests).await?;
            p50s[index].push(micros(round.quantile_ns(0.5)));
            p99s[index].push(micros(round.quantile_ns(0.99)));
            all[index].merge(&round);
        }
    }
    println!("request/reply, {} B, {} rounds of {} of each kind, µs", latency.size, latency.rounds, latency.requests);
    for (index, name) in ["one node", "one bridge"].into_iter().enumerate() {
        println!(
            "  {name:<12} p50 {:<22} p99 {:<24} all: {}",
            spread(&p50s[index], 0),
            spread(&p99s[index], 0),
            all[index].line(),
        );
    }
    let differences: Vec<f64> = p50s[0].iter().zip(&p50s[1]).map(|(near, far)| far - near).collect();
    println!("  one bridge costs, p50: {} µs", spread(&differences, 0));
    // Seconds per million are microseconds each.
    for (name, micros) in cpu.per_million(latency.rounds * latency.requests * 2) {
        println!("  CPU of {name:<20} {micros:.1} µs a request");
    }
    goals.at_most("hop.p50_difference_us", median(&differences).round() as i64, latency.bound_us);
    Ok(())
}

/// Sends requests one after another.
async fn ask(requester: &Requester, count: u64) -> anyhow::Result<Times> {
    requester.closed_loop(1, count, None, &mut |_, _, _| {}).await?;
    let results = std::mem::take(&mut *requester.results());
    results.failure.map_or(Ok(results.latency), Err)
}
