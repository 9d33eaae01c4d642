//! `glocal fabric add edge`: adds an edge to the running fabric, or changes the tenants and the rates of an existing
//! edge.

use std::process::ExitCode;

use anyhow::Context as _;
use glocal_controller::edit::Draft;
use glocal_core::limits::{EDGE_RATE_BITS_MAX, EDGE_RATE_BITS_MIN, LINK_COST_MAX};
use glocal_core::name::NodeId;
use glocal_core::text::BitRate;
use glocal_fabric::Plan;
use glocal_fabric::plan::{EdgePlan, TrafficPlan, node_name};
use glocal_fabric::words::join;
use glocal_settings::units::parse_bit_rate;
use serde_json::json;

use super::Common;
use crate::shared::control::controller::tenant_ids;
use crate::shared::terminal::failure::usage;

const EXAMPLES: &str = "\
Examples:
  glocal fabric add edge plant/b1 lab/b2 --tenants acme,beta
  glocal fabric add edge ship/b1 hq/broker --rate 2Mbit/s --dial-rate 256kbit/s
  glocal fabric add edge ship/b1 hq/broker --rate none       removes the limits of both directions

Settings that you leave out keep their values. A new rate applies without a reconnect.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Broker that dials.
    #[arg(value_parser = node_name)]
    dial: NodeId,
    /// Broker that accepts. The other one must reach its UDP port.
    #[arg(value_parser = node_name)]
    accept: NodeId,
    /// Tenants that may cross the edge; required for a new edge.
    #[arg(long, value_name = "TENANT", value_delimiter = ',', alias = "tenant")]
    tenants: Vec<String>,
    /// Keeps the edge quiet while it is idle, for a link that is billed by the byte.
    #[arg(long)]
    metered: bool,
    /// Maximum rate in each direction, such as 2Mbit/s, or 'none'. It replaces both earlier rates.
    #[arg(long, value_name = "RATE", value_parser = limit)]
    rate: Option<Limit>,
    /// Maximum rate from the first broker to the second. It overrides --rate.
    #[arg(long, value_name = "RATE", value_parser = limit)]
    dial_rate: Option<Limit>,
    /// Maximum rate from the second broker to the first. It overrides --rate.
    #[arg(long, value_name = "RATE", value_parser = limit)]
    accept_rate: Option<Limit>,
    /// Maximum rate of each tenant in each direction, or 'none'.
    #[arg(long, value_name = "RATE", value_parser = limit)]
    tenant_rate: Option<Limit>,
    /// Number that is added to the measured cost of the edge. Routes prefer a lower cost.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(..=i64::from(LINK_COST_MAX)))]
    metric: Option<u32>,
    #[command(flatten)]
    common: Common,
}

/// Value of a rate flag: bits per second, or `None` for no limit.
#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

pub(super) fn add(args: &Args) -> anyhow::Result<ExitCode> {
    let control = args.common.change.control()?;
    control.installation.as_owner(|| {
        let changed = control.edit(|draft| args.edit(draft))?;
        let edge = args.edge_in(&changed.plan).context("the plan lacks the new edge")?;
        let tenants = join(edge.tenants.iter());
        let mut done = vec![format!("edge {}: {} dials {} for {tenants}", edge.name, edge.dial, edge.address)];
        done.extend(edge.traffic_of_ends().map(|(broker, traffic)| format!("{broker} {traffic}")));
        control.conclude(&changed, &done, json!({"edge": edge.name.as_str()}), args.common.json)
    })
}

impl Args {
    fn edit(&self, draft: &mut Draft) -> anyhow::Result<()> {
        let Self { dial, accept, tenants, .. } = self;
        draft.add_edge(dial, accept, &tenant_ids(draft.before(), tenants)?)?;
        if tenants.is_empty() && self.edge_in(draft.before()).is_none() {
            return Err(usage(format!("there is no edge between {dial} and {accept}"), "to add one, pass --tenants"));
        }
        if self.metered {
            draft.meter_edge(dial, accept);
        }
        draft.change_traffic(dial, accept, |before| self.traffic(before));
        Ok(())
    }

    fn edge_in<'p>(&self, plan: &'p Plan) -> Option<&'p EdgePlan> {
        let directions = [(&self.dial, &self.accept), (&self.accept, &self.dial)];
        plan.edges.iter().find(|edge| directions.contains(&(&edge.dial, &edge.accept)))
    }

    fn traffic(&self, before: TrafficPlan) -> TrafficPlan {
        let given_or = |flag: Option<Limit>, kept: Option<u64>| match flag {
            Some(Limit(rate)) => rate,
            None => kept,
        };
        TrafficPlan {
            dial_rate_bits_per_s: given_or(self.dial_rate.or(self.rate), before.dial_rate_bits_per_s),
            accept_rate_bits_per_s: given_or(self.accept_rate.or(self.rate), before.accept_rate_bits_per_s),
            tenant_rate_bits_per_s: given_or(self.tenant_rate, before.tenant_rate_bits_per_s),
            metric: self.metric.unwrap_or(before.metric),
        }
    }
}

fn limit(text: &str) -> Result<Limit, String> {
    if text == "none" {
        return Ok(Limit(None));
    }
    let [min, max] = [EDGE_RATE_BITS_MIN, EDGE_RATE_BITS_MAX].map(BitRate);
    let expected = format!("expected a rate from {min} to {max}, or 'none'");
    let rate = parse_bit_rate(text).map_err(|error| error.reason_or(&expected))?;
    if (min.0..=max.0).contains(&rate) { Ok(Limit(Some(rate))) } else { Err(expected) }
}
