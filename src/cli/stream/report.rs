//! `glocal stream list`, `info`, `usage` and `metrics`. Tables have rounded sizes and times; JSON has the exact ones.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::consumer::state;
use super::home::{Home, at, name, number};
use super::units::{show_duration, show_size};
use crate::cli::output::{self, Out, escape, note};
use crate::cli::status::{self, cells, further_table, text};

/// Arguments of `glocal stream list`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  glocal stream list\n  glocal stream list --json | jq -r .config.name")]
pub(super) struct List {}

/// Runs `glocal stream list`.
pub(super) async fn list(home: &Home, _: List) -> anyhow::Result<ExitCode> {
    let streams = home.list("streams", "STREAM.LIST", "streams").await?;
    let row = |info: &Value| {
        let name = text(at(info, "/config"), "name");
        let state = at(info, "/state");
        let size = show_size(number(state, "/bytes"));
        vec![name, kind(info), text(state, "messages"), size, text(state, "consumer_count"), subjects(info)]
    };
    let header = ["STREAM", "KIND", "MESSAGES", "SIZE", "CONSUMERS", "SUBJECTS"];
    print_list(home, &streams, &header, row, NO_STREAMS)
}

const NO_STREAMS: &str = "no streams; 'glocal stream create NAME' makes one";

/// Arguments of `glocal stream info`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream info orders
  glocal stream info orders --json | jq '.consumers[].num_pending'

PENDING messages were never delivered. OPEN messages are delivered and not acknowledged.")]
pub(super) struct Info {
    /// Name of the stream.
    #[arg(value_parser = name)]
    stream: String,
}

/// Runs `glocal stream info`.
pub(super) async fn info(home: &Home, Info { stream }: Info) -> anyhow::Result<ExitCode> {
    let info = home.ask(&stream, &format!("STREAM.INFO.{stream}"), Value::Null).await?;
    let consumers = home.list(&stream, &format!("CONSUMER.LIST.{stream}"), "consumers").await?;
    let config = at(&info, "/config");
    let state = at(&info, "/state");
    let positive = |pointer| Some(number(&info, pointer)).filter(|number| *number > 0);
    let edge =
        |seq, time| positive("/state/messages").map(|_| format!("{} at {}", text(state, seq), text(state, time)));
    let facts = [
        ("kind", Some(kind(&info))),
        ("subjects", Some(subjects(&info))),
        ("messages", Some(text(state, "messages"))),
        ("size", Some(show_size(number(state, "/bytes")))),
        ("first", edge("first_seq", "first_ts")),
        ("last", edge("last_seq", "last_ts")),
        ("max-messages", positive("/config/max_msgs").map(|max| max.to_string())),
        ("max-bytes", positive("/config/max_bytes").map(show_size)),
        ("max-age", positive("/config/max_age").map(show_duration)),
    ];
    let facts: Vec<_> = facts.into_iter().filter_map(|(key, value)| Some(vec![key.to_owned(), value?])).collect();
    let all = json!({ "config": config, "created": at(&info, "/created"), "state": state, "consumers": consumers });
    output::print(home.json, &all, |out| {
        out.table(&["", ""], &facts)?;
        let header = ["CONSUMER", "PENDING", "OPEN", "PULLS", "LEASE", "DELIVERIES", "STATE", "SUBJECTS"];
        further_table(out, &header, &consumers.iter().map(consumer_row).collect::<Vec<_>>())
    })
}

fn consumer_row(info: &Value) -> Vec<String> {
    let config = at(info, "/config");
    let later = status::list(config, "backoff").iter().skip(1).filter_map(Value::as_u64);
    let leases: Vec<_> = [number(config, "/ack_wait")].into_iter().chain(later).map(show_duration).collect();
    let deliveries = at(config, "/max_deliver").as_u64().map_or_else(|| "any".to_owned(), |max| max.to_string());
    let counts = cells(info, &["name", "num_pending", "num_ack_pending", "num_waiting"]);
    [counts, vec![leases.join(","), deliveries, state(info), subjects(info)]].concat()
}

/// Arguments of `glocal stream usage`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream usage
  glocal stream usage --json | jq '.bytes / .limits.bytes'

The last four numbers are totals since the tenant's first message.")]
pub(super) struct Usage {}

/// Runs `glocal stream usage`.
pub(super) async fn usage(home: &Home, _: Usage) -> anyhow::Result<ExitCode> {
    let usage = home.ask("usage", "USAGE", Value::Null).await?;
    let row = |key: &str| {
        let show = |amount| if key == "bytes" { show_size(amount) } else { amount.to_string() };
        let quota = at(&usage, &format!("/limits/{key}")).as_u64().map(|quota| format!(" of {}", show(quota)));
        vec![key.to_owned(), show(number(&usage, &format!("/{key}"))) + &quota.unwrap_or_default()]
    };
    let keys = ["bytes", "streams", "consumers", "messages", "published", "delivered", "acknowledged", "dead"];
    output::print(home.json, &usage, |out| out.table(&["", ""], &keys.map(row)))
}

/// Arguments of `glocal stream metrics`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream metrics
  glocal stream metrics --json | jq 'select(.consumer and .oldest_age > 60e9)'

PENDING messages were never delivered. OPEN messages are delivered and not acknowledged. HELD
messages wait for an earlier one of their subject. Ages in JSON are nanoseconds.")]
pub(super) struct Metrics {}

/// Runs `glocal stream metrics`.
pub(super) async fn metrics(home: &Home, _: Metrics) -> anyhow::Result<ExitCode> {
    let metrics = home.list("metrics", "METRICS", "metrics").await?;
    let row = |item: &Value| {
        let mut row =
            cells(item, &["stream", "consumer", "messages", "pending", "open", "held", "redelivered", "dead"]);
        for cell in row.iter_mut().filter(|cell| cell.is_empty()) {
            cell.push('-');
        }
        row.push(show_duration(number(item, "/oldest_age")));
        row
    };
    let header = ["STREAM", "CONSUMER", "MESSAGES", "PENDING", "OPEN", "HELD", "REDELIVERED", "DEAD", "OLDEST"];
    print_list(home, &metrics, &header, row, NO_STREAMS)
}

/// Prints items as JSON lines or as a table. The text `none` goes to standard error instead of an empty table.
pub(crate) fn print_list(
    home: &Home,
    items: &[Value],
    header: &[&str],
    row: impl Fn(&Value) -> Vec<String>,
    none: &str,
) -> anyhow::Result<ExitCode> {
    let mut out = Out::new();
    if home.json {
        for item in items {
            out.json(item)?;
        }
    } else if items.is_empty() {
        note(&escape(none.as_bytes()));
    } else {
        out.table(header, &items.iter().map(row).collect::<Vec<_>>())?;
    }
    out.finish()
}

fn kind(info: &Value) -> String {
    text(at(info, "/config"), "retention").replace("workqueue", "queue").replace("limits", "log")
}

/// Returns the filters of a stream or consumer, separated by spaces.
pub(super) fn subjects(info: &Value) -> String {
    let config = at(info, "/config");
    let lists = ["subjects", "filter_subjects"].into_iter().flat_map(|key| status::list(config, key));
    let all: Vec<_> = lists.chain(config.get("filter_subject")).filter_map(Value::as_str).collect();
    if all.is_empty() { ">".to_owned() } else { escape(all.join(" ").as_bytes()) }
}
