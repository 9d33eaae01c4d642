//! `glocal sessions`: lists the busiest tenants, agents and sessions.

pub(super) mod survey;
pub(super) mod view;

use std::process::ExitCode;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use glocal_core::limits::USAGE_ROWS_MAX;
use glocal_engine::inquiry::usage::{Query, Sort};

use super::connect::block_on;
use super::inquire::{Common, Prefer, warn_of};
use super::output::{self, Out, complain};
use super::status::further_table;
use survey::{Survey, Surveyor};
use view::List;

const EXAMPLES: &str = "\
Examples:
  glocal sessions                              all tenants of the broker on this machine
  glocal sessions --context admin              all brokers of an administrator's tenant
  glocal sessions --sort backlog               the clients that do not read
  glocal sessions --json | jq '.agents[0] | {agent, per_s}'

Rates are those of the last second, which the command waits for. Superusers can ask about every tenant.
Brokers that do not answer are named on standard error, and under 'silent' in JSON.";

/// Arguments of `glocal sessions`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(flatten)]
    order: Order,
    #[command(flatten)]
    common: Common,
}

/// Flags for the order and the length of the lists.
#[derive(Debug, clap::Args)]
pub(super) struct Order {
    /// Column by which the lists are sorted. 'messages' includes refused ones.
    #[arg(long, default_value = "messages")]
    #[arg(value_parser = PossibleValuesParser::new(Sort::ALL.map(Sort::as_str)).try_map(|name| name.parse::<Sort>()))]
    sort: Sort,
    /// Number of rows in each list; 10 by default, or as many as fill the screen of 'top'.
    #[arg(short = 'n', long, value_name = "ROWS", value_parser = clap::value_parser!(u16).range(1..=USAGE_ROWS_MAX as i64))]
    limit: Option<u16>,
}

impl Order {
    /// Returns the query, with `rows` unless a flag gives their number.
    pub(super) fn query(&self, rows: Option<u16>) -> Query {
        Query { sort: self.sort, limit: self.limit.or(rows).map_or(Query::default().limit, usize::from) }
    }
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

/// Prints a survey as JSON or as tables.
pub(super) fn print(survey: &Survey, common: &Common) -> anyhow::Result<ExitCode> {
    let printed = output::print(common.json, &serde_json::to_value(survey)?, |out| show(out, survey, common));
    warn_of(&survey.silent);
    if survey.more_tenants > 0 {
        complain("note", &format!("{} quieter tenants were not asked; name one with --tenant", survey.more_tenants));
    }
    printed
}

fn show(out: &mut Out, survey: &Survey, common: &Common) -> anyhow::Result<()> {
    out.line(&view::summary(survey))?;
    for list in List::ALL {
        let rows: Vec<_> = list.rows(&survey.report).iter().map(|row| list.cells(row)).collect();
        further_table(out, &list.header(), &rows)?;
    }
    let revoke = survey.report.agents.first().and_then(|row| view::revoke_command(row, common));
    let disconnect = survey.report.sessions.first().and_then(|row| view::disconnect_command(row, common));
    if revoke.is_some() || disconnect.is_some() {
        out.line("")?;
    }
    out.lines(disconnect.map(|command| format!("to end the first session:   {command}")))?;
    out.lines(revoke.map(|command| format!("to revoke the first agent:  {command}")))
}
