//! `glocal stream list`, `info`, `usage` and `metrics`. Tables have rounded sizes and times; JSON has the exact ones.

use std::process::ExitCode;
use std::time::SystemTime;

use glocal_client::{ConsumerConfig, ConsumerInfo, Retention, Source, StreamConfig, StreamInfo};
use glocal_core::jetstream::SYNC_KEY;
use glocal_core::sender::SENDER_KEY;
use glocal_settings::human::{show_duration, show_period, show_size};
use glocal_tenant::names::name;
use glocal_tenant::origins::show_origin;
use glocal_tenant::site_mark;
use glocal_tenant::stream_settings::quarantine_bytes;
use serde_json::{Value, json};

use super::consumer::state;
use crate::shared::streams::home::{Home, at, number};
use crate::shared::streams::listing::{closed_line, print_list, print_rows, warn_of_closed};
use crate::shared::streams::site_data::SiteData;
use crate::shared::streams::{at_sites, copies};
use crate::shared::terminal::fields::{cells, text, without_nulls};
use crate::shared::terminal::output::{self, Out, counted, escape, print_further_table};
use crate::shared::terminal::units::show_time;

/// Arguments of `glocal stream list`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  glocal stream list\n  glocal stream list --json | jq -r .config.name")]
pub(super) struct List {}

/// Runs `glocal stream list`.
pub(super) async fn list(home: &Home, _: List) -> anyhow::Result<ExitCode> {
    let streams = home.with_retry("streams", || home.streams.list_streams()).await?;
    let row = |StreamInfo { config, state, .. }: &StreamInfo| {
        vec![
            escape(config.name.as_bytes()),
            kind(config),
            state.messages.to_string(),
            show_size(state.bytes),
            state.consumer_count.to_string(),
            own_subjects(config),
        ]
    };
    let header = ["STREAM", "KIND", "MESSAGES", "SIZE", "CONSUMERS", "SUBJECTS"];
    print_rows(home, streams.iter().map(StreamInfo::json), &header, streams.iter().map(row), &no_streams(home))?;
    let mut out = Out::new();
    if home.json {
        warn_of_closed(home).await?;
    } else {
        copies::print_all(&mut out, &streams)?;
        out.lines(closed_line(home).await?)?;
    }
    out.finish()
}

fn no_streams(home: &Home) -> String {
    format!("{}; 'glocal stream create NAME{}' makes one", home.with_site_name("no streams"), home.site_flag())
}

/// Arguments of `glocal stream info`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream info orders
  glocal stream info orders --json | jq '.consumers[].num_pending'
  glocal stream info readings --json | jq '.sources[] | {site, data}'

PENDING messages were never delivered. OPEN messages are delivered and not acknowledged.
For a source or a mirror, LAG is the number of messages that were waiting at the last CONTACT.
MISSED messages were deleted before they were replicated. RESTARTS counts how often replication has
started over, such as after a restore.
The command also queries each site. A full site is 'refusing', and a site that does not report its
state is 'unknown'.")]
pub(super) struct Info {
    /// Name of the stream.
    #[arg(value_parser = name)]
    stream: String,
}

/// Runs `glocal stream info`.
pub(super) async fn info(home: &Home, Info { stream }: Info) -> anyhow::Result<ExitCode> {
    let info = home.with_retry(&stream, || home.streams.stream_info(&stream)).await?;
    let consumers = home.with_retry(&stream, || home.streams.list_consumers(&stream)).await?;
    let facts = fact_rows(home, &info, &consumers);
    let data = SiteData::of(home, &info).await;
    let response = info.json();
    let all = without_nulls(json!({
        "site": home.site(),
        "sources": data.added_to(&info, "sources"),
        "mirror": response.get("mirror"),
        "sites": data.added_to(&info, "sites"),
        "quarantine": response.pointer("/state/glocal_quarantine"),
        "config": response.get("config"),
        "created": response.get("created"),
        "state": response.get("state"),
        "consumers": consumers.iter().map(ConsumerInfo::json).collect::<Vec<_>>(),
    }));
    output::print(home.json, &all, |out| {
        out.table(&["", ""], &facts)?;
        at_sites::print(out, &info, &data)?;
        copies::print(out, info.copies(), &data)?;
        let header = ["CONSUMER", "PENDING", "OPEN", "PULLS", "LEASE", "DELIVERIES", "STATE", "SUBJECTS"];
        print_further_table(out, &header, &consumers.iter().map(consumer_row).collect::<Vec<_>>())
    })
}

/// Returns the settings and the state of a stream as rows of name and value. Facts that do not apply are omitted.
fn fact_rows(home: &Home, info: &StreamInfo, consumers: &[ConsumerInfo]) -> Vec<Vec<String>> {
    let StreamInfo { config, state, .. } = info;
    let position = |seq: u64, time: Option<SystemTime>| match time {
        Some(time) if state.messages > 0 => Some(format!("{seq} at {}", show_time(time))),
        _ => None,
    };
    let facts = [
        ("kind", Some(kind(config))),
        ("site", home.site().map(str::to_owned)),
        ("subjects", Some(own_subjects(config))),
        ("at-sites", site_mark::is_marked(config).then(|| "yes".to_owned())),
        ("sources", origins(&config.sources)),
        ("mirror", origins(config.mirror.as_slice())),
        ("messages", Some(state.messages.to_string())),
        ("size", Some(show_size(state.bytes))),
        ("first", position(state.first_seq, state.first_ts)),
        ("last", position(state.last_seq, state.last_ts)),
        ("max-messages", config.max_msgs.map(|max| max.to_string())),
        ("max-bytes", config.max_bytes.map(show_size)),
        ("max-age", config.max_age.map(show_period)),
        ("quarantine", quarantine_bytes(config).map(|bytes| format!("up to {} for each site", show_size(bytes)))),
        ("set-aside", quarantined(info)),
        ("senders", config.metadata.get(SENDER_KEY).filter(|value| *value == "true").map(|_| "stored".to_owned())),
        ("ordered", consumer_names_where(consumers, |config| config.max_ack_pending_per_subject.is_some())),
        ("sync-acks", consumer_names_where(consumers, |config| has_sync(config, "acks"))),
        ("sync-none", consumer_names_where(consumers, |config| has_sync(config, "none"))),
    ];
    facts.into_iter().filter_map(|(key, value)| Some(vec![key.to_owned(), value?])).collect()
}

/// Returns the number of quarantined messages of each site in one line, or `None` if there are none.
fn quarantined(info: &StreamInfo) -> Option<String> {
    let sites = at(info.json(), "/state/glocal_quarantine").as_array()?.iter().map(|site| {
        let messages = counted(number(site, "/messages"), "message");
        format!("{messages} from {} ({})", text(site, "site"), show_size(number(site, "/bytes")))
    });
    Some(Vec::from_iter(sites).join(", "))
}

/// Returns the names of the consumers that have a setting, if there are any.
fn consumer_names_where(consumers: &[ConsumerInfo], has_it: impl Fn(&ConsumerConfig) -> bool) -> Option<String> {
    let names: Vec<_> = consumers.iter().filter(|info| has_it(&info.config)).map(|info| &*info.name).collect();
    if names.is_empty() { None } else { Some(escape(names.join(" ").as_bytes())) }
}

fn has_sync(config: &ConsumerConfig, value: &str) -> bool {
    config.metadata.get(SYNC_KEY).is_some_and(|sync| sync == value)
}

fn consumer_row(info: &ConsumerInfo) -> Vec<String> {
    let config = &info.config;
    // The first entry of `backoff` is skipped, because `ack_wait` is shown as the first lease.
    let later = config.backoff.iter().skip(1).copied();
    let leases: Vec<_> = [config.ack_wait.unwrap_or_default()].into_iter().chain(later).map(show_period).collect();
    vec![
        escape(info.name.as_bytes()),
        info.num_pending.to_string(),
        info.num_ack_pending.to_string(),
        info.num_waiting.to_string(),
        leases.join(","),
        config.max_deliver.map_or_else(|| "any".to_owned(), |max| max.to_string()),
        state(info.pause_remaining),
        subjects(config.filters()),
    ]
}

/// Arguments of `glocal stream usage`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream usage
  glocal stream usage --json | jq '.used_bytes / .limits.bytes'

The first row is everything that counts towards the quota: streams, buckets, retained messages and
the queues of MQTT sessions.
The last four numbers are totals since the tenant's first message.")]
pub(super) struct Usage {}

/// Runs `glocal stream usage`.
pub(super) async fn usage(home: &Home, _: Usage) -> anyhow::Result<ExitCode> {
    let usage = home.ask("usage", "USAGE", Value::Null).await?;
    let row = |key: &str| {
        let show = |amount| if key.ends_with("bytes") { show_size(amount) } else { amount.to_string() };
        let quota = at(&usage, &format!("/limits/{key}")).as_u64().map(|quota| format!(" of {}", show(quota)));
        let queued = if key == "bytes" { number(&usage, "/queued_bytes") } else { 0 };
        vec![key.to_owned(), show(number(&usage, &format!("/{key}")) + queued) + &quota.unwrap_or_default()]
    };
    let mqtt_keys =
        ["queued_bytes", "retained_bytes"].into_iter().filter(|key| number(&usage, &format!("/limits/{key}")) > 0);
    let mut keys = vec!["bytes"];
    keys.extend(mqtt_keys);
    keys.extend(["streams", "consumers", "messages", "published", "delivered", "acknowledged", "dead"]);
    let rows = Vec::from_iter(keys.into_iter().map(row));
    output::print(home.json, &usage, |out| out.table(&["", ""], &rows))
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
    print_list(home, &metrics, &header, row, &no_streams(home))
}

fn kind(config: &StreamConfig) -> String {
    match &config.retention {
        Retention::Limits if config.mirror.is_some() => "mirror".to_owned(),
        Retention::Limits => "log".to_owned(),
        Retention::WorkQueue => "queue".to_owned(),
        other => escape(json!(other).as_str().unwrap_or_default().as_bytes()),
    }
}

/// Returns the subjects on which a stream accepts published messages, or `-` if it has none.
fn own_subjects(config: &StreamConfig) -> String {
    if config.subjects.is_empty() { "-".to_owned() } else { subjects(config.subjects.iter().map(String::as_str)) }
}

/// Returns the origins of these sources, separated by spaces, or `None` if there are no sources.
pub(super) fn origins(sources: &[Source]) -> Option<String> {
    let all: Vec<_> = sources.iter().map(show_origin).collect();
    if all.is_empty() { None } else { Some(escape(all.join(" ").as_bytes())) }
}

/// Returns the filters of a stream or consumer, separated by spaces.
pub(super) fn subjects<'f>(filters: impl Iterator<Item = &'f str>) -> String {
    let all: Vec<_> = filters.collect();
    if all.is_empty() { ">".to_owned() } else { escape(all.join(" ").as_bytes()) }
}
