//! `glocal reload`: makes a broker on this machine read its configuration and its bundle again.

use std::process::ExitCode;
use std::time::Duration;

use glocal_node::reload::reloadable_keys;
use serde_json::Value;

use super::output::{self, complain, escape};
use super::status::{Broker, list};

/// Returns the end of the help text.
fn examples() -> String {
    let keys: Vec<_> = reloadable_keys().collect();
    format!(
        "\
Examples:
  glocal reload --state-dir state
  glocal reload --state-dir state --json | jq .changed

The broker applies changes to these keys: {}.

Other keys need a restart: if one of them has changed, the command lists it, and no change to the configuration is
applied. A bundle is applied if it is newer and its signature is valid.

Exit codes: 0 all changes were applied, 1 some were not, 2 wrong usage.",
        keys.join(", ")
    )
}

/// Maximum time for a reload.
const DEADLINE: Duration = Duration::from_secs(30);

/// Arguments of `glocal reload`.
#[derive(Debug, clap::Args)]
#[command(after_help = examples())]
pub(crate) struct Args {
    #[command(flatten)]
    broker: Broker,

    /// Prints the answer as JSON.
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let report = args.broker.answer("reload", DEADLINE)?;
    let lines = |key: &str| -> Vec<String> {
        list(&report, key).iter().filter_map(Value::as_str).map(|line| escape(line.as_bytes())).collect()
    };
    let changed = lines("changed");
    let refused = lines("refused");
    let restart = lines("restart");
    output::print(args.json, &report, |out| match changed.as_slice() {
        [] => out.line("nothing changed"),
        changed => out.lines(changed),
    })?;
    for line in &refused {
        complain("error", line);
    }
    if !restart.is_empty() {
        let text =
            format!("these keys need a restart, so no change to the configuration was applied: {}", restart.join(", "));
        complain("error", &text);
    }
    Ok(if refused.is_empty() && restart.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
