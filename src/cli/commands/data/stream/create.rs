//! `glocal stream create`: creates the missing parts of a stream or work queue. The command is idempotent.
//!
//! Creating a queue takes three requests. If one fails, the command rolls back the earlier ones.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use glocal_client::StreamInfo;
use glocal_client::{ConsumerConfig, ConsumerInfo, ErrorKind, StreamConfig, StreamError};
use glocal_core::limits::{DUPLICATE_WINDOW_NS_MAX, DUPLICATE_WINDOW_NS_MIN};
use glocal_tenant::names::name;
use glocal_tenant::site_mark;
use glocal_tenant::steps::{consumer_loss, limit_losses};
use glocal_tenant::stream_settings::{
    ConsumerSettings, Limits, StreamSettings, consumer_defaults, dead_letter_stream, is_unlimited_collector,
};
use serde::Serialize;
use serde_json::{Value, json};

use super::filters::warn_of_filters_outside_stream;
use super::report::{origins, subjects};
use crate::shared::messages::topic;
use crate::shared::streams::at_sites;
use crate::shared::streams::copies::{warn_of_changed_sources, warn_of_origins};
use crate::shared::streams::flags::Flags;
use crate::shared::streams::home::{Home, refuse_old_store};
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::input::require_consent;
use crate::shared::terminal::output::complain;

const EXAMPLES: &str = "\
Examples:
  glocal stream create orders --queue           a work queue on 'orders' and 'orders.>'
  glocal stream create mails --queue --lease 1s,10s,1m   each delivery gets more time
  glocal stream create events --max-age 7d      a log of the last week
  glocal stream create events --consumer audit  adds a reader to this log
  glocal stream create intake --sender          records who has written each message
  glocal stream create events --max-age 30d --update   changes one setting
  glocal stream create telemetry --topic '+/telemetry'   stores MQTT topics
  glocal stream create readings --at-sites      each site stores its own, and the home collects them
  glocal stream create readings --site plant    a log that the site keeps itself
  glocal stream create readings --source readings@plant   collects it at the home
  glocal stream create readings --source 'readings@*'   collects it from every site
  glocal stream create hot --source 'readings@plant=readings.oven.>'
  glocal stream create jobs --queue --no-consumer --site plant   a queue for a source to collect
  glocal stream create plans --site plant --mirror plans@home

A work queue deletes acknowledged messages, and refuses new ones when it is full. It comes with the
consumer 'workers' and the stream '<STREAM>-dead' for dead letters. A full log deletes its oldest
messages. Scheduled messages wait under '<STREAM>-scheduled.>'.

Replication catches up automatically after an outage. The origin of a source or a mirror need not
exist yet. An origin without '@SITE' is in the same store as the new stream. 'glocal stream info'
shows the state of replication.";

/// Arguments of `glocal stream create`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// Name of the stream.
    #[arg(value_parser = name)]
    stream: String,
    /// Changes the given settings if the stream or consumer exists.
    #[arg(long)]
    update: bool,
    /// Does not ask before --update lowers a limit, which can delete messages.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    given: Flags<StreamSettings>,
    /// With --queue: creates no consumer. A source can collect only the jobs that no consumer takes.
    #[arg(long, requires = "queue", conflicts_with_all = ["consumer", "filter", "filter-topic", "lease", "deliveries", "ordered", "sync"])]
    no_consumer: bool,
    #[command(flatten)]
    sites: at_sites::Args,
    #[command(flatten)]
    reader: Flags<ConsumerSettings>,
}

/// Stream or consumer that the command has created, updated or found unchanged.
struct Part {
    stream: String,
    /// Response of the home.
    info: Value,
    /// Line for the user.
    line: String,
    change: Change,
}

enum Change {
    None,
    Created,
    /// The configuration before the update.
    Updated(Box<StreamConfig>),
    /// A consumer was created or updated. Workers may have used it since.
    Consumer,
}

/// Runs the command.
pub(super) async fn run(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    topic::warn_of(args.given.0.subjects.iter().flatten(), "--topic");
    topic::warn_of(&args.reader.0.filter, "--filter-topic");
    if args.sites.mark() == Some(true) || args.given.0.quarantine_bytes > Some(0) {
        refuse_old_store(home).await?;
    }
    if args.update && !args.yes {
        require_consent(&losses(home, &args).await?, false)?;
    }
    let mut parts = Vec::new();
    if let Err(error) = ensure_parts(home, &args, &mut parts).await {
        for part in parts.iter().rev() {
            if let Err(cause) = roll_back(home, part).await {
                complain("warning", &format!("{}, and that could not be taken back: {cause}", part.line));
            }
        }
        return Err(error);
    }
    for part in parts {
        home.print_result(&part.info, &part.line)?;
    }
    warn_of_filters_outside_stream(home, &args.stream, &args.reader.0.filter).await;
    if args.given.0.has_origins() {
        warn_of_origins(home, &args.stream).await;
    }
    args.sites.wait_and_report(home, &args.stream, args.update).await?;
    Ok(ExitCode::SUCCESS)
}

/// Describes the stored messages that the update can delete.
async fn losses(home: &Home, args: &Args) -> anyhow::Result<Vec<String>> {
    let Args { stream, given: Flags(given), reader: Flags(reader), .. } = args;
    let old = home.streams.stream_info(stream).await;
    let Some(old) = home.none_if_missing(&format!("stream {stream}"), old, ErrorKind::StreamNotFound)? else {
        return Ok(Vec::new());
    };
    let mut new = old.config.clone();
    given.limits.apply(&mut new);
    let mut losses = limit_losses(&old.config, &new);
    if !reader.filter.is_empty() {
        let name = reader.consumer.as_deref().unwrap_or("workers");
        let about = format!("consumer {name}");
        let consumer = home.streams.consumer_info(stream, name).await;
        if let Some(ConsumerInfo { config, .. }) =
            home.none_if_missing(&about, consumer, ErrorKind::ConsumerNotFound)?
        {
            let loss = consumer_loss(&old.config, &config, &reader.apply(config.clone()));
            losses.extend(loss.map(|loss| format!("{about}: {loss}")));
        }
    }
    Ok(losses)
}

/// Rolls back a part: deletes a new stream, or restores the settings of an updated one.
async fn roll_back(home: &Home, Part { stream, change, .. }: &Part) -> anyhow::Result<()> {
    match change {
        Change::None => {}
        Change::Consumer => anyhow::bail!("workers may have used it"),
        Change::Created => {
            let state = home.with_retry(stream, || home.streams.stream_info(stream)).await?.state;
            anyhow::ensure!(state.messages == 0 && state.consumer_count == 0, "it is in use already");
            home.with_retry(stream, || home.streams.delete_stream(stream)).await?;
        }
        Change::Updated(config) => {
            home.with_retry(stream, || home.streams.update_stream(config)).await?;
        }
    }
    Ok(())
}

/// Creates or updates the parts in order, and adds each one to `parts`, so that the caller can roll them back.
async fn ensure_parts(home: &Home, args: &Args, parts: &mut Vec<Part>) -> anyhow::Result<()> {
    let Args { stream, given: Flags(flags), reader: Flags(reader), .. } = args;
    let limits = &flags.limits;
    let mut given = StreamSettings { at_sites: args.sites.mark(), limits: Limits::default(), ..flags.clone() };
    let mut defaults = given.defaults(stream);
    let has_consumer = *reader != ConsumerSettings::default() || needs_workers(home, args).await;
    // A lower limit deletes messages, which cannot be rolled back. So an existing stream gets its limits last.
    let defers_limits = args.update && has_consumer;
    if defers_limits {
        limits.apply(&mut defaults);
    } else {
        given.limits = *limits;
    }

    let (part, config) = ensure_stream(home, defaults, &given, args.update).await?;
    let has_new_subjects = match &part.change {
        Change::Updated(old) => old.subjects != config.subjects,
        change => matches!(change, Change::Created),
    };
    if has_new_subjects && !site_mark::is_marked(&config) {
        warn_of_devices(home, &config).await;
    }
    parts.push(part);
    if has_consumer {
        ensure_consumer_and_dead_letters(home, args, &config, parts).await?;
    }
    if defers_limits {
        let (limited, _) =
            ensure_stream(home, config, &StreamSettings { limits: *limits, ..StreamSettings::default() }, true).await?;
        if let (Change::Updated(_), Some(first)) = (&limited.change, parts.first_mut()) {
            *first = limited;
        }
    }
    Ok(())
}

/// Returns true if a work queue should get the default consumer although no flag requests one. It must not get one if
/// another stream's source collects its jobs, because the consumer would prevent that.
async fn needs_workers(home: &Home, args: &Args) -> bool {
    if args.given.0.is_queue != Some(true) || args.no_consumer {
        return false;
    }
    if home.optional_stream_info(&args.stream).await.is_none() {
        return true;
    }
    // A source that collects a site's queue may not have created its consumer yet.
    if args.update && home.site().is_some() {
        return false;
    }
    let consumers = home.streams.list(&format!("CONSUMER.LIST.{}", args.stream), "consumers").await;
    let is_replication_consumer = |consumer: &Value| consumer.pointer("/config/metadata/glocal.copy").is_some();
    !consumers.is_ok_and(|consumers| consumers.iter().any(is_replication_consumer))
}

/// Creates or updates the consumer of the stream with this configuration, and the stream for its dead letters.
async fn ensure_consumer_and_dead_letters(
    home: &Home,
    args: &Args,
    config: &StreamConfig,
    parts: &mut Vec<Part>,
) -> anyhow::Result<()> {
    let Args { stream, reader: Flags(reader), .. } = args;
    let mut defaults = consumer_defaults(config, reader.consumer.as_deref().unwrap_or("workers"));
    let old = home.streams.consumer_info(stream, &defaults.name).await;
    let old = home.none_if_missing(&format!("consumer {}", defaults.name), old, ErrorKind::ConsumerNotFound)?;
    if let Some(dead) = dead_letter_stream(config, old.as_ref().map(|old| &old.config)) {
        let (part, _) = ensure_stream(home, StreamConfig::new(&dead), &StreamSettings::default(), false).await?;
        parts.push(part);
        defaults = defaults.dead_letter(dead);
    }
    parts.push(ensure_consumer(home, args, old, defaults).await?);
    Ok(())
}

/// Creates a stream, or compares the existing one with the given settings. Also returns the stream's configuration.
async fn ensure_stream(
    home: &Home,
    defaults: StreamConfig,
    given: &StreamSettings,
    may_update: bool,
) -> anyhow::Result<(Part, StreamConfig)> {
    let stream = defaults.name.clone();
    let about = format!("stream {stream}");
    let old = home.none_if_missing(&about, home.streams.stream_info(&stream).await, ErrorKind::StreamNotFound)?;
    let mut config = match &old {
        Some(info) => info.config.clone(),
        None => defaults,
    };
    given.apply(&mut config, home.site().is_none());
    if let Some(old) = &old
        && !needs_update(&about, &old.config, &config, may_update)?
    {
        return Ok((Part::unchanged(stream, &home.with_site_name(&about), old.json()), config));
    }
    given.limits.fit_window(&mut config);

    let (action, response) = match old {
        Some(_) => ("updated", home.streams.update_stream(&config).await),
        None => ("created", home.streams.create_stream(&config).await),
    };
    let info = response.map_err(|error| advised(home, &about, &config, error))?;
    warn_of_effects(&about, old.as_ref(), &config, &info);
    let line = format!("{action} {} {}", home.with_site_name(&about), describe_inputs(&info.config));
    let change = match old {
        Some(old) => Change::Updated(Box::new(old.config)),
        None => Change::Created,
    };
    Ok((Part { stream, info: info.json().clone(), line, change }, info.config))
}

/// Warns of surprising effects of creating or updating a stream with `config`. `old` is the stream before an
/// update, and `info` is the store's response.
fn warn_of_effects(about: &str, old: Option<&StreamInfo>, config: &StreamConfig, info: &StreamInfo) {
    if let Some(old) = old {
        if info.state.consumer_count > 0 && old.config.subjects != config.subjects {
            complain(
                "warning",
                "consumers keep their filters; give them new subjects with --consumer, --filter and --update",
            );
        }
        warn_of_changed_sources(old, info);
    }
    warn_of_ignored(about, &info.config.metadata);
    if is_unlimited_collector(&info.config) && old.is_none_or(|old| !is_unlimited_collector(&old.config)) {
        let risk = "collects without a limit, and at the tenant's quota all its streams and buckets refuse messages";
        complain("warning", &format!("{about} {risk}; set --max-bytes, with --update"));
    }
}

/// Describes the inputs of a stream: its subjects, sources, mirror origin and sites.
fn describe_inputs(config: &StreamConfig) -> String {
    let subject_list =
        if config.subjects.is_empty() { None } else { Some(subjects(config.subjects.iter().map(String::as_str))) };
    let sources = Vec::from_iter(site_mark::own_sources(config).cloned());
    let everywhere = if site_mark::is_marked(config) { Some("every site".to_owned()) } else { None };
    let inputs = [
        ("for", subject_list),
        ("from", origins(&sources)),
        ("as a mirror of", origins(config.mirror.as_slice())),
        ("at", everywhere),
    ];
    let inputs = inputs.into_iter().filter_map(|(word, input)| Some(format!("{word} {}", input?)));
    inputs.collect::<Vec<_>>().join(", and ")
}

/// Creates a consumer, or compares the existing one with the given settings.
async fn ensure_consumer(
    home: &Home,
    args: &Args,
    old: Option<ConsumerInfo>,
    defaults: ConsumerConfig,
) -> anyhow::Result<Part> {
    let stream = args.stream.clone();
    let about = format!("consumer {}", defaults.name);
    let base = match &old {
        Some(info) => info.config.clone(),
        None => defaults,
    };
    let config = args.reader.0.apply(base);
    if let Some(old) = &old
        && !needs_update(&about, &old.config, &config, args.update)?
    {
        return Ok(Part::unchanged(stream, &about, old.json()));
    }

    let (action, response) = match old {
        Some(_) => ("updated", home.streams.update_consumer(&stream, &config).await),
        None => ("created", home.streams.create_consumer(&stream, &config).await),
    };
    let info = response.map_err(|error| home.advised(&about, error))?;
    warn_of_ignored(&about, &info.config.metadata);
    let line = format!("{action} {about} for {}", subjects(info.config.filters()));
    Ok(Part { stream, info: info.json().clone(), line, change: Change::Consumer })
}

/// Returns true if two configurations differ. Without `may_update`, that is an error, which names the settings.
fn needs_update<C: Serialize>(about: &str, old: &C, new: &C, may_update: bool) -> anyhow::Result<bool> {
    let (old, new) = (json!(old), json!(new));
    let keys = [&old, &new].into_iter().filter_map(Value::as_object).flat_map(serde_json::Map::keys);
    let changed: BTreeSet<&str> = keys.map(String::as_str).filter(|key| old.get(key) != new.get(key)).collect();
    if changed.is_empty() || may_update {
        return Ok(!changed.is_empty());
    }
    let error = anyhow!("{about} exists with other settings: {}", Vec::from_iter(changed).join(", "));
    Err(with_hint(error, "add --update to change them, or choose another name"))
}

/// Warns if a site's devices publish to a stream of the home, which they cannot reach during an outage.
async fn warn_of_devices(home: &Home, StreamConfig { name, subjects, .. }: &StreamConfig) {
    if home.site().is_some() || subjects.is_empty() {
        return;
    }
    let Some(site) = home.site_without_stream(subjects).await else { return };
    let risk = "a cut refuses their messages, and in MQTT 3.1.1 all later ones wait";
    let remedy = "with --at-sites --update, each site stores them, too";
    complain("warning", &format!("if MQTT devices at the site {site} publish for stream {name}, {risk}; {remedy}"));
}

fn warn_of_ignored(about: &str, metadata: &BTreeMap<String, String>) {
    if let Some(ignored) = metadata.get("glocal.ignored") {
        complain("warning", &format!("these settings of {about} do not apply as given: {}", ignored.escape_debug()));
    }
}

/// Adds a hint to the refusal of a configuration. All invalid settings cause the same kind of error, so this function
/// itself checks whether the duplicate window is the cause.
fn advised(home: &Home, about: &str, config: &StreamConfig, error: StreamError) -> anyhow::Error {
    let age = config.max_age.filter(|age| !age.is_zero()).unwrap_or(Duration::MAX);
    let allowed =
        Duration::from_nanos(DUPLICATE_WINDOW_NS_MIN)..=age.min(Duration::from_nanos(DUPLICATE_WINDOW_NS_MAX));
    let is_wrong = |window: Duration| !window.is_zero() && !allowed.is_empty() && !allowed.contains(&window);
    let blames_window =
        error.kind() == Some(ErrorKind::InvalidStreamConfig) && config.duplicate_window.is_some_and(is_wrong);
    let error = home.advised(about, error);
    if blames_window {
        with_hint(error, "set --duplicate-window, from 100ms to --max-age and at most 24h")
    } else {
        error
    }
}

impl Part {
    fn unchanged(stream: String, about: &str, info: &Value) -> Self {
        Self { stream, info: info.clone(), line: format!("{about} exists"), change: Change::None }
    }
}
