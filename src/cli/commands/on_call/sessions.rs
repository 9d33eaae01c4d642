//! `glocal sessions`: lists the busiest tenants, clients and sessions.

use std::process::ExitCode;

use crate::shared::connection::inquire::{InquiryArgs, Prefer};
use crate::shared::ranking::survey::Surveyor;
use crate::shared::ranking::{OrderArgs, print};
use crate::shared::terminal::runtime::block_on;

const EXAMPLES: &str = "\
Examples:
  glocal sessions                             all tenants of the broker on this machine
  glocal sessions --context admin             all brokers of an administrator's tenant
  glocal sessions --sort backlog              the slowest readers first
  glocal sessions --json | jq '.agents[0] | {agent, per_s}'
  glocal sessions --json | jq '.holders[0]'   the client that uses most of an MQTT session store

The command measures rates for one second. Superusers can query every tenant.
Brokers that do not respond are listed on standard error, and under 'silent' in JSON.
Rows beyond --limit are counted below the tables, and under 'omitted'.

Exit codes: 0 every broker and store responded, 1 at least one did not, 2 wrong usage.";

/// Arguments of `glocal sessions`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    common: InquiryArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { order, common } = args;
    let survey = block_on(async {
        let mut surveyor = Surveyor::new(common.open(Prefer::Socket, false).await?, common.tenant.clone());
        let survey = surveyor.survey(order.query(None)).await;
        surveyor.close().await;
        survey
    })?;
    print(&survey, &common)
}
