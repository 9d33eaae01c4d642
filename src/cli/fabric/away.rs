//! `glocal fabric away`: shows or sets for how many days a broker may be disconnected from the fabric before its certificate or its
//! signed rules expire.

use std::process::ExitCode;

use glocal_controller::directory::agents;
use glocal_fabric::Plan;
use glocal_fabric::apply::now;
use glocal_fabric::plan::Away;
use glocal_fabric::words::some;
use serde_json::{Value, json};

use super::running::Common;
use crate::control::Control;
use crate::{output, units};

const EXAMPLES: &str = "\
Examples:
  glocal fabric away             shows the longest cut, and its price
  glocal fabric away 60 --wait   brokers may be cut off for 60 days
  glocal fabric away --off       returns to the default

The bundle and all new certificates then last long enough, even if a cut begins just before their
renewal. Brokers renew at once.
Clients do so at their usual time, or with 'glocal renew --force'. The price: no revocation reaches
a broker that is cut off.
With copied files, set 'away_days' in the plan, and use 'glocal fabric apply --out DIR --renew'.";

/// Arguments of `glocal fabric away`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// Longest cut, from 1 to 240 days. Without it or --off, nothing changes.
    #[arg(value_name = "DAYS", value_parser = units::away)]
    away: Option<Away>,
    /// Removes the setting. Certificates that exist keep their dates.
    #[arg(long, conflicts_with = "away")]
    off: bool,
    #[command(flatten)]
    common: Common,
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let control = args.common.change.control()?;
    control.installation.as_owner(|| {
        if args.away.is_none() && !args.off {
            args.common.change.wait.refuse()?;
            let (lines, document) = describe(&control, &control.directory.applied()?)?;
            return output::print(args.common.json, &document, |out| out.lines(&lines));
        }
        let changed = control.edit(|draft| {
            draft.set_away(args.away);
            Ok(())
        })?;
        let (lines, document) = describe(&control, &changed.plan)?;
        control.conclude(&changed, &lines, document, args.common.json)
    })
}

fn describe(control: &Control, plan: &Plan) -> anyhow::Result<(Vec<String>, Value)> {
    let short = agents::short_lived(&control.directory, plan, now())?;
    let mut lines = plan.away_lines().to_vec();
    if !short.is_empty() {
        lines.push(format!(
            "these clients can expire sooner, until their next renewal or 'glocal renew --force': {}",
            some(short.iter())
        ));
    }
    let document = json!({
        "away_days": plan.days_away(),
        "bundle_days": plan.bundle_days,
        "leaf_days": plan.leaf_days,
        "revoked_days": plan.days_revoked(),
        "short_lived_agents": short,
    });
    Ok((lines, document))
}
