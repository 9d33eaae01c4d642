//! `glocal fabric away`: shows or sets for how many days a broker may be disconnected from the fabric before its
//! certificate or its signed rules expire, and for how long its absence raises no alarm.

use std::collections::BTreeMap;
use std::process::ExitCode;

use glocal_controller::directory::agents;
use glocal_core::name::NodeId;
use glocal_fabric::Plan;
use glocal_fabric::apply::now;
use glocal_fabric::plan::{Away, node_name, period_text};
use glocal_fabric::words::join_first_few;
use serde_json::{Value, json};

use super::running::Common;
use crate::shared::control::controller::Control;
use crate::shared::terminal::{output, units};

const EXAMPLES: &str = "\
Examples:
  glocal fabric away             shows the longest allowed outage, and the trade-off
  glocal fabric away 60 --wait   brokers may be disconnected for 60 days
  glocal fabric away --off       returns to the default
  glocal fabric away --grace-period 5m
                                 shorter outages do not fail 'glocal status --check'
  glocal fabric away 30 --grace-period '3 weeks' --broker ship/b1
                                 this ship may be at sea for three weeks without an alarm

The bundle and all new certificates then stay valid for long enough, even if an outage begins just
before their renewal. Brokers renew at once. Clients renew at their usual time, or with 'glocal
renew --force'.
The trade-off: revocations do not reach a broker while it is disconnected.
With copied files, set 'away_days' in the plan, and use 'glocal fabric apply --out DIR --renew'.";

/// Arguments of `glocal fabric away`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[command(group = clap::ArgGroup::new("period").args(["grace_period", "off"]))]
pub(super) struct Args {
    /// Longest allowed outage, from 1 to 240 days. It applies to all brokers.
    #[arg(value_name = "DAYS", value_parser = units::away)]
    away: Option<Away>,
    /// Removes the setting, or with --broker that broker's own grace period. Existing certificates keep their dates.
    #[arg(long, conflicts_with = "away")]
    off: bool,
    /// Time for which a broker may be unreachable before that is reported as a problem; at most DAYS.
    #[arg(long, value_name = "DURATION", value_parser = units::grace_period)]
    grace_period: Option<u32>,
    /// Changes the grace period of only this broker.
    #[arg(long, value_name = "REGION/NAME", value_parser = node_name, requires = "period")]
    broker: Option<NodeId>,
    #[command(flatten)]
    common: Common,
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let control = args.common.change.control()?;
    control.installation.as_owner(|| {
        if args.away.is_none() && args.grace_period.is_none() && !args.off {
            args.common.change.wait.refuse()?;
            let (lines, document) = describe(&control, &control.directory.applied()?)?;
            return output::print(args.common.json, &document, |out| out.lines(&lines));
        }
        let changed = control.edit(|draft| {
            if args.away.is_some() || (args.off && args.broker.is_none()) {
                draft.set_away(args.away);
            }
            match (&args.broker, args.grace_period) {
                (Some(broker), period) => draft.set_grace_period_of(broker, period)?,
                (None, Some(seconds)) => draft.set_grace_period(seconds),
                (None, None) => {}
            }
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
            join_first_few(short.iter())
        ));
    }
    let own_periods: BTreeMap<_, _> =
        plan.nodes.iter().filter_map(|node| Some((node.id.to_string(), node.grace_period_s?))).collect();
    lines.push(format!("grace period: {}", period_text(plan.grace_period_s)));
    lines.extend(
        own_periods.iter().map(|(broker, seconds)| format!("grace period of {broker}: {}", period_text(*seconds))),
    );
    let document = json!({
        "grace_period_s": plan.grace_period_s,
        "broker_grace_periods_s": own_periods,
        "away_days": plan.days_away(),
        "bundle_days": plan.bundle_days,
        "leaf_days": plan.leaf_days,
        "revoked_days": plan.days_revoked(),
        "short_lived_agents": short,
    });
    Ok((lines, document))
}
