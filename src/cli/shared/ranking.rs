//! The list of the busiest tenants, clients and sessions, for `glocal sessions` and `glocal top`.

pub(crate) mod holders;
pub(crate) mod remedy;
pub(crate) mod survey;
pub(crate) mod view;

use std::process::ExitCode;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use glocal_core::limits::USAGE_ROWS_MAX;
use glocal_engine::inquiry::usage::{Query, Row, Sort};

use self::survey::Survey;
use self::view::List;
use super::connection::inquire::{InquiryArgs, warn_of_unresponsive};
use super::terminal::output::{Out, complain, print_further_table, stdout_is_terminal};
use crate::shared::terminal::output;

/// Flags for the order and the length of the lists.
#[derive(Debug, clap::Args)]
pub(crate) struct OrderArgs {
    /// Column by which the lists are sorted. 'messages' includes refused ones.
    #[arg(long, default_value = "messages")]
    #[arg(value_parser = PossibleValuesParser::new(Sort::ALL.map(Sort::as_str)).try_map(|name| name.parse::<Sort>()))]
    sort: Sort,
    /// Number of rows in each list; 10 by default, or as many as fill the screen of 'top'.
    #[arg(short = 'n', long, value_name = "ROWS", value_parser = clap::value_parser!(u16).range(1..=USAGE_ROWS_MAX as i64))]
    limit: Option<u16>,
}

impl OrderArgs {
    /// Returns the query. `rows` is the number of rows if `--limit` is not given.
    pub(crate) fn query(&self, rows: Option<u16>) -> Query {
        Query { sort: self.sort, limit: self.limit.or(rows).map_or(Query::default().limit, usize::from) }
    }
}

/// Prints a survey as JSON or as tables. The exit code is a failure if a broker or a store did not respond.
pub(crate) fn print(survey: &Survey, common: &InquiryArgs) -> anyhow::Result<ExitCode> {
    let mut document = serde_json::to_value(survey)?;
    if let Some(members) = document.as_object_mut() {
        members.insert("omitted".to_owned(), serde_json::to_value(survey.report.omitted())?);
    }
    let printed = output::print(common.json, &document, |out| show(out, survey, common));
    warn_of_unresponsive(&survey.silent);
    for store in &survey.report.silent_stores {
        complain(
            "warning",
            &format!("the store of {store} has not reported its MQTT sessions; 'glocal status' there shows why"),
        );
    }
    if survey.more_tenants > 0 {
        complain("note", &format!("{} further tenants were not asked; name one with --tenant", survey.more_tenants));
    }
    let is_whole = survey.silent.is_empty() && survey.report.silent_stores.is_empty();
    printed.map(|code| if is_whole { code } else { ExitCode::FAILURE })
}

fn show(out: &mut Out, survey: &Survey, common: &InquiryArgs) -> anyhow::Result<()> {
    out.line(&view::summary(survey))?;
    let terminal = ratatui::crossterm::terminal::size().ok().filter(|(width, _)| *width > 0 && stdout_is_terminal());
    let mut hides_columns = false;
    let report = &survey.report;
    let lists = List::ALL.map(|list| (list.header(), list.rows(report).iter().map(|row| list.cells(row)).collect()));
    let stored = (view::STORED_HEADER.to_vec(), report.stored.iter().map(view::stored_cells).collect::<Vec<_>>());
    for (mut header, mut rows) in lists.into_iter().chain([stored]).chain(holders::tables(report)) {
        if let Some((width, _)) = terminal {
            hides_columns |= narrow(&mut header, &mut rows, survey.sort, width);
        }
        // Several tables of figures cannot be read without headers, even in a pipe.
        if !rows.is_empty() && !stdout_is_terminal() {
            rows.insert(0, header.iter().map(ToString::to_string).collect());
        }
        print_further_table(out, &header, &rows)?;
    }
    out.line("")?;
    out.lines(view::omitted(report))?;
    if hides_columns {
        out.line("the terminal is too narrow for all columns; --sort shows one, and --json all")?;
    }
    out.lines(holders::advice(survey, common))?;
    out.lines(advice(survey, common))
}

/// Truncates a table to the width of the terminal, because wrapped rows are unreadable. Returns true if columns were
/// omitted.
fn narrow(header: &mut Vec<&str>, rows: &mut [Vec<String>], sort: Sort, width: u16) -> bool {
    let columns = view::fitting_columns(header, rows, view::title(sort), width);
    let truncate = |row: &[String], (column, width): (usize, u16)| {
        let cell = row.get(column)?;
        let fits = cell.chars().count() <= usize::from(width);
        Some(if fits { cell.clone() } else { cell.chars().take(usize::from(width) - 1).chain(['…']).collect() })
    };
    for row in rows.iter_mut() {
        *row = columns.iter().filter_map(|column| truncate(row, *column)).collect();
    }
    let hides_columns = !rows.is_empty() && columns.len() < header.len();
    *header = columns.iter().filter_map(|(column, _)| header.get(*column).copied()).collect();
    hides_columns
}

/// Returns the lines below the tables: commands that stop the busiest session or client, or other places to look.
fn advice(survey: &Survey, common: &InquiryArgs) -> Vec<String> {
    let own = survey.own.as_ref();
    let objection = |row: &Row| remedy::objection(row, survey.sort, own);
    let (agent, session) = (survey.report.agents.first(), survey.report.sessions.first());
    let disconnect =
        session.filter(|row| objection(row).is_none()).and_then(|row| view::disconnect_command(row, common));
    let revoke = agent.filter(|row| objection(row).is_none()).and_then(|row| view::revoke_command(row, common, own));

    let mut lines = Vec::new();
    lines.extend(disconnect.map(|command| format!("to end the first session:   {command}")));
    lines.extend(revoke.map(|command| format!("to revoke the first client:  {command}")));
    if let Some(row) = session
        && row.agent.is_none()
        && objection(row).is_none()
    {
        lines.extend(view::advice_for_nameless(row).into_iter().flatten());
    }
    if lines.is_empty() { advice_without_command(survey) } else { lines }
}

/// Returns the reason why no command is suggested, and other places to look for the cause of a problem.
fn advice_without_command(survey: &Survey) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(row) = survey.report.agents.first() {
        if let Some(why) = remedy::objection(row, survey.sort, survey.own.as_ref()) {
            lines.push(format!("nothing is proposed against the first client: {why}"));
        }
        if survey.sort == Sort::Drops && row.figures.total.dropped > 0 {
            lines.push(format!("{} has lost {} messages in all", view::agent_name(row), row.figures.total.dropped));
        }
    }
    lines.push("these are the last seconds; the broker's log has refusals (DENY), and sessions that ended with drops (dropped=)".to_owned());
    lines
        .push("queues of edges are not in these lists; 'glocal trace SUBJECT' and 'glocal edges' show them".to_owned());
    lines
}
