//! `glocal reload`: makes a broker on this machine read its configuration and its bundle again.

use std::process::ExitCode;
use std::time::Duration;

use glocal_node::reload::reloadable_keys;
use glocal_protocol::Request;
use glocal_protocol::bundle::ReloadReport;

use crate::shared::machine::report::print_lines;
use crate::shared::machine::socket::{Broker, Received};
use crate::shared::terminal::output::{self, complain};

/// Returns the end of the help text.
fn examples() -> String {
    let keys: Vec<_> = reloadable_keys().collect();
    format!(
        "\
Examples:
  glocal reload --state-dir state
  glocal reload --state-dir state --json | jq .changed

The broker applies changes to these settings: {}.

Other settings need a restart: if one of them has changed, the command lists it, and no change to
the configuration is applied. A bundle is applied if it is newer and its signature is valid.

Exit codes: 0 all changes were applied, 1 some were not, 2 wrong usage.",
        keys.join(", ")
    )
}

/// Maximum time for a reload.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `glocal reload`.
#[derive(Debug, clap::Args)]
#[command(after_help = examples())]
pub(crate) struct Args {
    #[command(flatten)]
    broker: Broker,

    /// Prints the result as JSON.
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Received::<ReloadReport> { report, json } = args.broker.ask(&Request::Reload, TIMEOUT)?;
    output::print(args.json, &json, |out| match report.changed.as_slice() {
        [] => out.line("nothing changed"),
        changed => print_lines(out, changed.iter().cloned()),
    })?;
    for line in &report.warnings {
        complain("warning", line);
    }
    for line in &report.refused {
        complain("error", line);
    }
    if !report.restart.is_empty() {
        let keys = report.restart.join(", ");
        complain("error", &format!("these keys need a restart, so no change to the configuration was applied: {keys}"));
    }
    Ok(if report.is_fully_applied() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
