//! `glocal stream schedules`: lists the scheduled messages of a tenant.

use std::process::ExitCode;

use glocal_tenant::names::name;
use serde_json::Value;

use crate::shared::streams::home::Home;
use crate::shared::streams::listing::print_list;
use crate::shared::streams::schedule_list::list;
use crate::shared::terminal::fields::{cells, text};

/// Arguments of `glocal stream schedules`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream schedules                       those of all streams
  glocal stream schedules orders --json | jq -r .target
  glocal stream delete orders --message 7       cancels the schedule with this sequence

A schedule publishes only while the rules allow its author to write to the target subject. It stops
when its author is revoked, and is then listed as revoked until you cancel or replace it.")]
pub(super) struct Args {
    /// Name of the stream; all streams by default.
    #[arg(value_parser = name)]
    stream: Option<String>,
    /// Lists only the schedules that are stored under subjects which match this filter.
    #[arg(long, value_name = "FILTER", default_value = ">")]
    subject: String,
}

/// Runs the command.
pub(super) async fn run(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let schedules = list(home, args.stream, &args.subject).await?;
    let row = |schedule: &Value| {
        let mut row = cells(schedule, &["stream", "seq", "subject", "schedule", "target", "created"]);
        let is_revoked = schedule.get("revoked") == Some(&Value::Bool(true));
        row.push(if is_revoked { "revoked".to_owned() } else { text(schedule, "next") });
        row.push(text(schedule, "author"));
        row
    };
    let header = ["STREAM", "SEQUENCE", "SUBJECT", "SCHEDULE", "TARGET", "CREATED", "NEXT", "AUTHOR"];
    print_list(home, &schedules, &header, row, "no schedules")
}
