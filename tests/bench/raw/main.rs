//! Raw load for one broker, or for two with a link between them. It uses blocking sockets under mutual TLS and writes
//! the protocol's bytes itself, so that it costs less than the broker. `run/bench/peers.sh` compares brokers with it.
//! The modes of `run/bench/streams.sh` are in `queue`; they serve many connections from one thread.
//!
//! Every mode prints one line of JSON: the results, the CPU time of each broker named with `--broker` and of the load
//! program, and how busy the load program kept its core. Message rates are meaningful only while that is below 0.9;
//! otherwise compare the CPU time per message. No mode makes a broker drop messages, since a window limits those in
//! flight.

#![allow(
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a load program is a test, and prints figures"
)]

mod beside;
mod client;
mod connect;
mod counter;
mod fanout;
mod options;
mod pair;
mod queue;
mod relay;
mod request;
mod tls;
mod wire;

use std::process::ExitCode;

use clap::Parser;
use options::{Mode, Options};

fn main() -> ExitCode {
    match run(Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: Options) -> anyhow::Result<()> {
    match options.mode {
        Mode::Pair(pair) => pair::run(&pair),
        Mode::Request(request) => request::run(&request),
        Mode::Connect(connect) => connect::run(&connect),
        Mode::Idle(idle) => connect::idle(&idle),
        Mode::Fanout(fanout) => fanout::run(&fanout),
        Mode::Relay(relay) => relay::run(&relay),
        Mode::FloodAndVictim(options) => beside::run(&options),
        Mode::Flood(flood) => beside::run_flood(&flood),
        Mode::Queue(options) => queue::block_on(queue::run(options)),
        Mode::Rates(options) => queue::block_on(queue::rates(options)),
        Mode::CreateStreams(options) => queue::block_on(queue::create_streams(options)),
        Mode::Background(options) => queue::block_on(queue::background(options)),
        Mode::Searches(options) => queue::block_on(queue::searches(options)),
    }
}
