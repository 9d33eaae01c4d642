//! `glocal bench`: puts load on a fabric and measures it. `glocal-load` does the work. This module parses the options
//! and prints the results.

use std::process::ExitCode;

use clap::Subcommand;
use glocal_load::mesh::LoadError;

use crate::shared::connection::connect::advice;
use crate::shared::terminal::failure::{usage, with_hint};

mod connect;
mod idle;
mod link;
mod pair;
mod progress;
mod publish;
mod report;
mod request;
mod subscribe;
mod victim;

const EXAMPLES: &str = "\
Examples:
  glocal bench pair --context here --to there           messages per second, and CPU time
  glocal bench request --rate 1000/s                    how long replies take
  glocal bench sub --duration 10                        in one terminal
  glocal bench pub --rate 20000/s                       in another
  glocal bench flood-and-victim --context a-here --to a-there --flood b-here:b-there
  glocal bench pair --protocol nats --server localhost:4222

Connection flags, environment and contexts are the same as for 'glocal pub'. Further connections
need saved contexts.
Subjects begin with 'bench.'. Results depend on the machine and its load, so alternate the runs that
you want to compare.";

/// Arguments of `glocal bench`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    mode: Mode,
}

#[derive(Debug, Subcommand)]
enum Mode {
    /// Publishes at a rate, or as fast as the broker accepts messages.
    Pub(publish::Args),
    /// Counts the messages that arrive, with gaps and latencies.
    Sub(subscribe::Args),
    /// Measures messages per second from one publisher to one subscriber, and their CPU cost.
    Pair(pair::Args),
    /// Measures how long replies take, at a rate or with a fixed number in flight.
    Request(request::Args),
    /// Measures the latency of one tenant while other tenants flood.
    FloodAndVictim(Box<victim::Args>),
    /// Measures new connections per second, and the time of a handshake.
    Connect(connect::Args),
    /// Measures the cost of idle sessions.
    Idle(idle::Args),
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let done = match args.mode {
        Mode::Pub(args) => publish::run(&args),
        Mode::Sub(args) => subscribe::run(&args),
        Mode::Pair(args) => pair::run(&args),
        Mode::Request(args) => request::run(&args),
        Mode::FloodAndVictim(args) => victim::run(&args),
        Mode::Connect(args) => connect::run(&args),
        Mode::Idle(args) => idle::run(&args),
    };
    done.map_err(advised)
}

/// Adds a hint to an error of the load generator, if one applies.
fn advised(error: anyhow::Error) -> anyhow::Error {
    let hint = match error.downcast_ref::<LoadError>() {
        Some(LoadError::Tenants { .. }) => {
            return usage(format!("{error:#}"), "both ends of a flow need certificates of one tenant");
        }
        Some(LoadError::TooLarge { .. }) => return usage(format!("{error:#}"), "choose a smaller one"),
        Some(LoadError::Silent { .. }) => {
            "check that both brokers are up, that the edges between them allow this tenant, and that it may publish \
             below 'bench.'"
        }
        Some(LoadError::Nats { .. }) => {
            "is this a port for NATS clients ('nats_port'), and does the certificate belong to this fabric?"
        }
        None => match error.downcast_ref().and_then(advice) {
            Some(hint) => hint,
            None => return error,
        },
    };
    with_hint(error, hint)
}
