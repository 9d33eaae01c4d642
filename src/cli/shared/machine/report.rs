//! The flags, the request and the table cells that `glocal status`, `edges` and `routes` share.

pub(crate) mod remote;

use std::process::ExitCode;

use glocal_core::name::NodeId;
use glocal_protocol::remote::Query;
use serde::de::DeserializeOwned;

use super::socket::{Broker, RESPONSE_TIMEOUT, Received};
use crate::shared::terminal::failure::usage;
use crate::shared::terminal::output::{self, Out, escape};

/// Arguments for a report: the broker, the tenant and the format.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) local: Broker,

    /// At the controller: asks this broker instead. It must allow that with 'remote_status = true'.
    #[arg(long, value_name = "REGION/NAME", value_parser = glocal_fabric::plan::node_name)]
    broker: Option<NodeId>,

    /// Shows only this tenant.
    #[arg(long)]
    tenant: Option<String>,

    /// Prints the answer as JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Requests a report about one tenant or about all. Prints it as JSON or with `show`.
pub(crate) fn run<T: DeserializeOwned>(
    args: Args,
    query: fn(Option<String>) -> Query,
    show: impl FnOnce(&mut Out, &T) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let json = args.json;
    let received: Received<T> = ask(args, query)?;
    output::print(json, &received.json, |out| show(out, &received.report))
}

pub(crate) fn ask<T: DeserializeOwned>(args: Args, query: fn(Option<String>) -> Query) -> anyhow::Result<Received<T>> {
    let tenant = args.tenant.clone();
    if tenant.as_deref().is_some_and(|t| t.split_whitespace().count() != 1) {
        return Err(usage("--tenant is not a tenant id", "use a single word, such as acme"));
    }
    args.send(query(tenant))
}

impl Args {
    pub(crate) fn send<T: DeserializeOwned>(self, query: Query) -> anyhow::Result<Received<T>> {
        match &self.broker {
            Some(broker) => remote::ask(&self.local, broker, query),
            None => self.local.ask(&query.into(), RESPONSE_TIMEOUT),
        }
    }
}

/// Returns the cell for the edge that a route begins with.
pub(crate) fn next_hop(edge: Option<&str>) -> String {
    edge.unwrap_or("no route").to_owned()
}

/// Returns the cell for a number that may be unknown.
pub(crate) fn optional(number: Option<impl ToString>) -> String {
    number.map(|number| number.to_string()).unwrap_or_default()
}

/// Converts a duration in microseconds to a table cell in milliseconds.
pub(crate) fn millis(micros: u64) -> String {
    format!("{:.2}", micros as f64 / 1000.0)
}

/// Writes lines that contain text from a broker. The text is escaped, so it cannot inject a line break.
pub(crate) fn print_lines(out: &mut Out, lines: impl IntoIterator<Item = String>) -> anyhow::Result<()> {
    out.lines(lines.into_iter().map(|line| escape(line.as_bytes())))
}

/// Returns the cell for an edge's transport.
pub(crate) fn transport(bridge: &glocal_protocol::edges::Bridge) -> String {
    let transport = bridge.transport.as_deref().unwrap_or("-");
    if bridge.metered { format!("{transport}, metered") } else { transport.to_owned() }
}
