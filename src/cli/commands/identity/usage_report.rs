//! `glocal usage`: reports how much each tenant has sent, received and stored in a month, or in a range of days.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use glocal_core::limits::USAGE_DAYS_MAX;
use glocal_core::name::NodeId;
use glocal_core::usage::{Day, GroupBy};
use glocal_enroll::{Chain, api};
use glocal_fabric::apply::now;
use glocal_fabric::words::join_first_few;
use glocal_node::usage::{Question, Report, ReportRow, report};
use glocal_protocol::Request;
use glocal_protocol::brokers::{BrokerState, BrokerStatus};
use glocal_protocol::status::Status;
use serde_json::{Value, json};

use crate::shared::control::actor::{Actor, ActorArgs, call};
use crate::shared::control::controller::tenant_id;
use crate::shared::machine::socket;
use crate::shared::machine::state_dir::sudo_or;
use crate::shared::terminal::failure::{WithHint as _, usage};
use crate::shared::terminal::output::{Out, complain};
use crate::shared::terminal::spreadsheet::cell;

const EXAMPLES: &str = "\
Examples:
  glocal usage                                       this month so far
  glocal usage --month 2026-11 --csv > november.csv
  glocal usage --from 2026-11-01 --to 2026-11-07 --by day
  glocal usage --by edge --tenant acme               bytes on each edge
  glocal usage --here                                only this machine's broker; needs no controller

On the controller's machine, you see all tenants. Elsewhere, or with --context, you see your own
tenant, as its administrator. Days are in UTC. Today's figures are about a minute old. A warning
lists the brokers that are unreachable.

Exit codes: 0 all past days are complete, 1 days are missing or marked as incomplete, or the report
has failed, 2 wrong usage.";

/// Maximum number of gaps that the warnings list.
const GAPS_SHOWN: usize = 20;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Part {
    Broker,
    Day,
    Edge,
}

/// Arguments of `glocal usage`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Month, such as 2026-11, or 'last'; the current one by default.
    #[arg(long, value_name = "MONTH", value_parser = month, conflicts_with_all = ["from", "to"])]
    month: Option<Day>,
    /// First day, such as 2026-11-01.
    #[arg(long, value_name = "DAY", value_parser = day)]
    from: Option<Day>,
    /// Last day; today by default.
    #[arg(long, value_name = "DAY", value_parser = day, requires = "from")]
    to: Option<Day>,
    /// Breaks down each tenant's usage.
    #[arg(long, value_enum, value_name = "PART")]
    by: Option<Part>,
    /// Shows only this tenant.
    #[arg(long)]
    tenant: Option<String>,
    /// Reads only the usage records of this machine's broker, without the controller's data on tenants and brokers.
    #[arg(long)]
    here: bool,
    /// Prints CSV, for a spreadsheet.
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    actor: ActorArgs,
}

fn day(text: &str) -> Result<Day, String> {
    Day::parse(text).ok_or_else(|| "a day of the calendar is needed, such as 2026-11-30".to_owned())
}

/// Parses a month, and returns one of its days.
fn month(text: &str) -> Result<Day, String> {
    if text == "last" {
        let (first_of_this_month, _) = Day::of(now()).month();
        return Ok(Day(first_of_this_month.0 - 1));
    }
    Day::parse(&format!("{text}-01")).ok_or_else(|| "a month is needed, such as 2026-11, or 'last'".to_owned())
}

impl Args {
    fn days(&self) -> anyhow::Result<(Day, Day)> {
        let today = Day::of(now());
        let (from, to) = match self.from {
            Some(from) => (from, self.to.unwrap_or(today)),
            None => self.month.unwrap_or(today).month(),
        };
        if usize::try_from(to.0 - from.0).is_ok_and(|days| days < USAGE_DAYS_MAX) {
            return Ok((from, to));
        }
        Err(usage(
            format!("from {from} to {to} is no range of 1 to {USAGE_DAYS_MAX} days"),
            "check --from and --to; the first day comes first",
        ))
    }

    /// Returns the dimension by which the usage is broken down, and the name of its column.
    const fn breakdown(&self) -> (GroupBy, &'static str) {
        match self.by {
            None => (GroupBy::Tenant, "tenant"),
            Some(Part::Broker) => (GroupBy::Broker, "broker"),
            Some(Part::Day) => (GroupBy::Day, "day"),
            Some(Part::Edge) => (GroupBy::Edge, "edge"),
        }
    }
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let report = fetch(args)?;
    let (by, part) = args.breakdown();
    let mut out = Out::new();
    if args.json {
        out.json(&document(&report, part))?;
    } else {
        let columns = Report::columns(by);
        let header = ["tenant"].into_iter().chain(args.by.map(|_| part)).chain(columns.iter().copied());
        let rows = report.rows.iter().map(|row| cells(row, by, &columns, args.csv));
        if args.csv {
            out.lines(
                [header.map(str::to_owned).collect()].into_iter().chain(rows).map(|cells: Vec<_>| cells.join(",")),
            )?;
        } else {
            let header = Vec::from_iter(header.map(|name| name.replace("_messages", "").to_uppercase()));
            out.table(&Vec::from_iter(header.iter().map(String::as_str)), &Vec::from_iter(rows))?;
        }
    }
    out.flush()?;
    print_notes(&report);
    Ok(if report.gaps.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Gets the report from this machine's broker, from the controller's API, or from the controller's files.
fn fetch(args: &Args) -> anyhow::Result<Report> {
    let (from, to) = args.days()?;
    let (by, part) = args.breakdown();
    if args.here {
        return read_local(args, from, to, by);
    }
    match args.actor.actor()? {
        Actor::Administrator(options) => {
            let own = Chain::of(&options).map(|chain| chain.name().tenant.to_string());
            if let Some(wanted) = &args.tenant
                && let Ok(own) = own
                && *wanted != own
            {
                let text = format!("this context is of '{own}', and cannot see the usage of '{wanted}'");
                return Err(usage(text, "the operator sees all tenants, on the controller's machine"));
            }
            let path = format!("{}?from={from}&to={to}&by={part}", api::USAGE);
            call(&options, async |controller| controller.get(&path).await)
        }
        Actor::Operator(control) => control.installation.as_owner(|| {
            let is_silent = unreachable_predicate(&control.installation.socket());
            control.decide(|issuer| {
                let usage = |only| issuer.usage(&control.installation.dir, (from, to), by, only, &is_silent);
                let mut report = usage(None)?;
                if let Some(name) = &args.tenant {
                    // A removed tenant still gets its last bill.
                    let has_rows = report.rows.iter().any(|row| row.tenant == *name);
                    let id = if has_rows { name.clone() } else { tenant_id(issuer.plan, name)?.to_string() };
                    report.rows.retain(|row| row.tenant == id);
                    // Query again for this tenant alone, so that gaps at other tenants' brokers are not reported.
                    let is_removed = report.rows.iter().any(|row| row.removed);
                    if !is_removed && let Some(tenant) = issuer.plan.tenant(&id) {
                        report = usage(Some(&tenant.id))?;
                    }
                }
                Ok(report)
            })
        }),
    }
}

/// Builds the report from the usage records of this machine's broker alone.
fn read_local(args: &Args, from: Day, to: Day, by: GroupBy) -> anyhow::Result<Report> {
    let installation = args.actor.installation()?;
    let broker = installation
        .configured_node()?
        .with_context(|| format!("there is no broker in '{}'", installation.dir.display()))
        .hint(sudo_or("name its directory with --dir"))?;
    let question = Question {
        from,
        to,
        today: Day::of(now()),
        by,
        only: args.tenant.clone(),
        removals: BTreeMap::new(),
        expected: BTreeSet::from([broker.clone()]),
        planned: None,
    };
    let state_dir = installation.state_dir()?;
    report(&state_dir, &broker, question).with_context(|| state_dir.display().to_string())
}

/// Returns a predicate that is true for a broker that the controller on this socket cannot reach. If the controller is
/// not running, the predicate is true for all brokers.
fn unreachable_predicate(socket: &Path) -> impl Fn(&NodeId) -> bool + use<> {
    let status = socket::ask::<Status>(socket, &Request::Status(None)).ok();
    move |broker| {
        let is_unreachable = |entry: &BrokerStatus| {
            entry.broker == broker.to_string() && matches!(entry.state, BrokerState::Silent | BrokerState::CutOff)
        };
        status.as_ref().is_none_or(|status| status.brokers.iter().any(is_unreachable))
    }
}

fn document(report: &Report, part: &str) -> Value {
    let mut document = json!(report);
    let rows = document.get_mut("rows").and_then(Value::as_array_mut).into_iter().flatten();
    for row in rows.filter_map(Value::as_object_mut) {
        if let Some(name) = row.remove("part") {
            row.insert(part.to_owned(), name);
        }
    }
    document
}

fn cells(row: &ReportRow, by: GroupBy, columns: &[&str], is_csv: bool) -> Vec<String> {
    let text = |name: &str| if is_csv { cell(name) } else { name.to_owned() };
    let tenant = text(&format!("{}{}", row.tenant, if row.removed { " (removed)" } else { "" }));
    let part = match by {
        GroupBy::Tenant => None,
        // A day is not escaped, so that a spreadsheet can treat it as a date.
        GroupBy::Day => Day::parse(&row.part).map(|day| day.to_string()),
        GroupBy::Broker | GroupBy::Edge => Some(text(&row.part)),
    };
    let figures = columns.iter().map(|name| row.figures.get(*name).copied().unwrap_or(0).to_string());
    [tenant].into_iter().chain(part).chain(figures).collect()
}

/// Prints the period of the report, and a warning for each gap in its data.
fn print_notes(report: &Report) {
    let Report { from, to, .. } = report;
    let state = if report.rows.is_empty() { "nothing was counted" } else { "usage" };
    let ongoing =
        if report.ongoing { "; today is not over, and has what the brokers have reported so far" } else { "" };
    let since = report.counted_since.as_ref().map(|day| format!("; the records begin on {day}")).unwrap_or_default();
    complain("note", &format!("{state} from {from} to {to} in UTC{since}{ongoing}"));
    if !report.silent.is_empty() {
        let brokers = join_first_few(report.silent.iter().cloned());
        complain("warning", &format!("today lacks the latest counts of brokers that are out of reach: {brokers}"));
    }
    for gap in report.gaps.iter().take(GAPS_SHOWN) {
        let days = if gap.from == gap.to { gap.from.clone() } else { format!("{} to {}", gap.from, gap.to) };
        let (kind, cause) = if gap.removed {
            ("marked", "was removed before it had sent its last counts, so its figures may be too low")
        } else if gap.marked {
            ("marked", "was killed or restored, so its figures may be too low")
        } else {
            ("missing", "has not sent all its records; it is off or cut off")
        };
        complain("warning", &format!("{days} {kind}: {} {cause}", gap.broker));
    }
    if let Some(more @ 1..) = report.gaps.len().checked_sub(GAPS_SHOWN) {
        complain("warning", &format!("{more} more gaps; --json lists all"));
    }
}
