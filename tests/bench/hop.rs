//! Load for measuring a mesh: requests on one node and over a bridge, streams at a fixed rate over two hops, and the
//! maximum throughput of one broker. `run/bench/hop.sh` starts the mesh and this program.
//!
//! Every mode prints results and then lines `goal <name> <measured> <bound> ok|short`. It exits with 1 if a goal is
//! missed. Latencies are in HDR histograms, and medians are over rounds. The CPU time of this program and of each
//! broker named with `--broker` is reported.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a load program is a test"
)]

mod goals;
mod idle_sessions;
mod latency;
mod load;
mod options;
mod pair;
mod stream;
mod witness;

use std::process::ExitCode;

use clap::Parser;
use goals::Goals;
use options::{Mode, Options};

fn main() -> ExitCode {
    let options = Options::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(options.threads)
        .enable_all()
        .build()
        .expect("a runtime starts");
    match runtime.block_on(run(&options)) {
        Ok(goals) if goals.are_met() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

async fn run(options: &Options) -> anyhow::Result<Goals> {
    let mut goals = Goals::default();
    match &options.mode {
        Mode::Latency(latency) => latency::run(options, latency, &mut goals).await?,
        Mode::Stream(stream) => stream::run(options, stream, &mut goals).await?,
        Mode::IdleSessions(idle) => {
            idle_sessions::run(options, idle).await?;
            return Ok(goals);
        }
        Mode::Witness(witness) => {
            witness::run(options, witness).await?;
            return Ok(goals);
        }
        Mode::Load(load) => {
            load::run(options, load).await?;
            return Ok(goals);
        }
        Mode::Pair(pair) => pair::run(options, pair).await?,
    }
    goals.print();
    Ok(goals)
}
