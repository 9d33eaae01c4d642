//! `glocal fabric recover`: updates the plan of a restored controller from the newer bundles that other brokers have
//! sent to it.

use std::path::PathBuf;
use std::process::ExitCode;

use serde_json::json;

use crate::shared::control::controller::{ChangeArgs, advised};
use crate::shared::machine::installation::{DirArgs, quoted};
use crate::shared::terminal::failure::new_path;
use crate::shared::terminal::output;

const EXAMPLES: &str = "\
Examples:
  glocal fabric recover                   after 'glocal restore' and 'glocal start'
  glocal fabric recover --above bundle.glocal
                                          from the file of a broker that cannot reach the controller

The command changes only plan.toml. Review its output, and then run 'glocal fabric apply'.
Revocations, and the rules that administrators have changed, are recovered automatically.";

/// Arguments of `glocal fabric recover`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// The bundle.glocal of another broker, if it is newer than the controller's.
    #[arg(long, value_name = "FILE", value_parser = new_path)]
    above: Option<PathBuf>,
    #[command(flatten)]
    installation: DirArgs,
    /// Prints one JSON document.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let control = ChangeArgs::at(args.installation.clone()).control()?;
    let above = args.above.as_deref().map(std::path::absolute).transpose()?;
    let recovery = control.installation.as_owner(|| control.turn()?.recover(above.as_deref()).map_err(advised))?;
    let plan = control.directory.plan_path();
    let document = json!({
        "plan": plan,
        "changes": recovery.changes,
        "to_check": recovery.to_check,
        "unheard": recovery.unheard,
    });
    output::print(args.json, &document, |out| {
        if !recovery.unheard.is_empty() {
            let brokers = recovery.unheard.join(", ");
            out.line(&format!("these brokers have not called since the restore, and may know more: {brokers}"))?;
        }
        if recovery.changes.is_empty() {
            return out.line("the plan lacks nothing that the controller has heard of");
        }
        out.lines(&recovery.changes)?;
        out.line(&format!("\nwrote this into {}", quoted(&plan)))?;
        if !recovery.to_check.is_empty() {
            out.line("The signed rules lack the following, so check it there:")?;
            out.lines(recovery.to_check.iter().map(|item| format!("  {item}")))?;
        }
        let above = above.iter().map(|file| format!(" --above {}", quoted(file))).collect::<String>();
        out.line(&format!("Then run: glocal fabric apply{}{above}", control.installation.flag()))
    })
}
