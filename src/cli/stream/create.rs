//! `glocal stream create`: makes the missing parts of a stream or work queue. Repeating the command changes nothing.
//!
//! A queue takes three requests. If one fails, the command takes back the earlier ones.

use std::process::ExitCode;

use anyhow::anyhow;
use serde_json::{Value, json};

use super::home::{Home, NO_CONSUMER, NO_STREAM, at, name, number};
use super::put::schedules_of;
use super::report::subjects;
use super::units::{duration, size};
use crate::cli::failure::with_hint;
use crate::cli::output::complain;
use crate::cli::status::list;

const EXAMPLES: &str = "\
Examples:
  glocal stream create orders --queue                     a work queue on 'orders' and 'orders.>'
  glocal stream create mails --queue --lease 1s,10s,1m    each delivery gets more time
  glocal stream create events --max-age 7d                a log of the last week
  glocal stream create events --consumer audit            adds a reader to this log
  glocal stream create events --max-age 30d --update      changes one setting

A work queue deletes acknowledged messages, and refuses new ones when it is full. It comes with the
consumer 'workers' and the stream '<STREAM>-dead' for dead letters. A full log deletes its oldest
messages. Scheduled messages wait under '<STREAM>-scheduled.>'.";

/// Arguments of `glocal stream create`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// Name of the stream.
    #[arg(value_parser = name)]
    stream: String,
    /// Makes a work queue instead of a log.
    #[arg(short, long)]
    queue: bool,
    /// Changes the given settings if the stream or consumer exists.
    #[arg(long)]
    update: bool,
    /// Subjects to store; repeat for more. The default is the stream's name and all subjects below it.
    #[arg(long, value_name = "FILTER")]
    subject: Vec<String>,
    /// Maximum age of a message, such as 7d.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    max_age: Option<u64>,
    /// Maximum number of messages.
    #[arg(long, value_name = "N")]
    max_messages: Option<u64>,
    /// Maximum size of all messages, such as 100MiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_bytes: Option<u64>,
    /// Time in which a repeated message id is recognised; 2m by default.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    duplicate_window: Option<u64>,
    #[command(flatten)]
    reader: Reader,
}

#[derive(Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Consumer")]
struct Reader {
    /// Name of the consumer; 'workers' by default.
    #[arg(short, long, value_name = "NAME", value_parser = name)]
    consumer: Option<String>,
    /// Subjects that the consumer reads; repeat for more. The default is all.
    #[arg(long, value_name = "FILTER")]
    filter: Vec<String>,
    /// Time for a worker to acknowledge a message; 30s by default. A list has one time per delivery.
    #[arg(long, value_name = "DURATION", value_delimiter = ',', value_parser = lease)]
    lease: Vec<u64>,
    /// Number of deliveries after which a message is a dead letter; 5 by default.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    deliveries: Option<u32>,
    /// Delivers a message only when the one before it on its subject is done.
    #[arg(long)]
    ordered: bool,
}

/// Parses a lease. The home would take 0 for its default.
fn lease(text: &str) -> Result<u64, String> {
    match duration(text)? {
        0 => Err("a lease must be longer than 0; without --lease, it is 30s".to_owned()),
        ns => Ok(ns),
    }
}

/// Stream or consumer that the command has dealt with.
struct Part {
    stream: String,
    /// Answer of the home.
    info: Value,
    /// Line for the user.
    line: String,
    change: Change,
}

enum Change {
    None,
    Created,
    /// The configuration before the update.
    Updated(Value),
    /// A consumer was created or updated. Workers may have used it since.
    Consumer,
}

/// Runs the command.
pub(super) async fn run(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let mut parts = Vec::new();
    if let Err(error) = make(home, &args, &mut parts).await {
        for part in parts.iter().rev() {
            if let Err(cause) = take_back(home, part).await {
                complain("warning", &format!("{}, and that could not be taken back: {cause}", part.line));
            }
        }
        return Err(error);
    }
    for part in parts {
        home.say(&part.info, &part.line)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Deletes a new stream, or restores the settings of an old one.
async fn take_back(home: &Home, Part { stream, change, .. }: &Part) -> anyhow::Result<()> {
    match change {
        Change::None => {}
        Change::Consumer => anyhow::bail!("workers may have used it"),
        Change::Created => {
            let info = home.ask(stream, &format!("STREAM.INFO.{stream}"), Value::Null).await?;
            let is_used = number(&info, "/state/messages") + number(&info, "/state/consumer_count") > 0;
            anyhow::ensure!(!is_used, "it is in use already");
            home.ask(stream, &format!("STREAM.DELETE.{stream}"), Value::Null).await?;
        }
        Change::Updated(config) => {
            home.ask(stream, &format!("STREAM.UPDATE.{stream}"), config.clone()).await?;
        }
    }
    Ok(())
}

/// Makes the parts one after the other, and adds each to `parts`.
async fn make(home: &Home, args: &Args, parts: &mut Vec<Part>) -> anyhow::Result<()> {
    let Args { stream, reader, .. } = args;
    let schedules = [format!("{}.>", schedules_of(stream))];
    let mut defaults = json!({
        "name": stream,
        "subjects": [stream, format!("{stream}.>"), schedules[0]],
        "discard": if args.queue { "new" } else { "old" },
        "allow_msg_schedules": true,
    });
    let mut given = json!({
        "subjects": (!args.subject.is_empty()).then(|| [args.subject.as_slice(), &schedules].concat()),
        "retention": args.queue.then_some("workqueue"),
    });
    let limits = json!({
        "max_age": args.max_age,
        "max_msgs": args.max_messages,
        "max_bytes": args.max_bytes,
        "duplicate_window": args.duplicate_window,
    });
    let has_consumer = args.queue || *reader != Reader::default();
    // A lower limit deletes messages, which cannot be taken back. So an existing stream gets its limits last.
    let defers_limits = args.update && has_consumer;
    if defers_limits {
        merge(&mut defaults, &limits);
    } else {
        merge(&mut given, &limits);
    }

    let part = ensure(home, stream, None, defaults, &given, args.update).await?;
    let config = at(&part.info, "/config").clone();
    parts.push(part);
    if has_consumer {
        make_consumer(home, args, &config, parts).await?;
    }
    if defers_limits {
        let limited = ensure(home, stream, None, config, &limits, true).await?;
        if let (Change::Updated(_), Some(first)) = (&limited.change, parts.first_mut()) {
            *first = limited;
        }
    }
    Ok(())
}

/// Makes the consumer of the stream with this configuration, and the stream for its dead letters.
async fn make_consumer(home: &Home, args: &Args, config: &Value, parts: &mut Vec<Part>) -> anyhow::Result<()> {
    let Args { stream, reader, .. } = args;
    let schedules = format!("{}.>", schedules_of(stream));
    // A log keeps dead messages in place. A redriven copy would reach its other consumers twice.
    let dead = (at(config, "/retention") == "workqueue").then(|| format!("{stream}-dead"));
    if let Some(dead) = &dead {
        parts.push(ensure(home, dead, None, json!({ "name": dead }), &Value::Null, false).await?);
    }
    let consumer = reader.consumer.as_deref().unwrap_or("workers");
    let defaults = json!({
        "durable_name": consumer,
        "ack_policy": "explicit",
        "max_deliver": 5,
        "filter_subjects": list(config, "subjects").iter().filter(|one| **one != schedules).collect::<Vec<_>>(),
        "metadata": dead.map(|dead| json!({ "glocal.dead_letter": dead })),
    });
    let given = json!({
        "filter_subjects": (!reader.filter.is_empty()).then_some(&reader.filter),
        "ack_wait": reader.lease.first(),
        "backoff": reader.lease.first().map(|_| if reader.lease.len() > 1 { reader.lease.as_slice() } else { &[] }),
        "max_deliver": reader.deliveries,
        "max_ack_pending_per_subject": reader.ordered.then_some(1),
    });
    parts.push(ensure(home, stream, Some(consumer), defaults, &given, args.update).await?);
    Ok(())
}

/// Creates a stream or consumer, or compares the existing one with the given settings.
async fn ensure(
    home: &Home,
    stream: &str,
    consumer: Option<&str>,
    defaults: Value,
    given: &Value,
    may_update: bool,
) -> anyhow::Result<Part> {
    let (about, request, missing) = match consumer {
        None => (format!("stream {stream}"), format!("STREAM.INFO.{stream}"), NO_STREAM),
        Some(name) => (format!("consumer {name}"), format!("CONSUMER.INFO.{stream}.{name}"), NO_CONSUMER),
    };
    let old = home.find(&about, &request, Value::Null, missing).await?;
    let mut config = old.as_ref().map_or(defaults, |info| at(info, "/config").clone());
    let changed = merge(&mut config, given);
    fit_window(&mut config, given);

    let (action, change) = match old {
        Some(info) if changed.is_empty() => {
            return Ok(Part { stream: stream.to_owned(), info, line: format!("{about} exists"), change: Change::None });
        }
        Some(info) if may_update => ("update", Change::Updated(at(&info, "/config").clone())),
        Some(_) => {
            let error = anyhow!("{about} exists with other settings: {}", changed.join(", "));
            return Err(with_hint(error, "add --update to change them, or choose another name"));
        }
        None => ("create", Change::Created),
    };

    let (request, body) = match consumer {
        None => (format!("STREAM.{}.{stream}", action.to_uppercase()), config),
        Some(name) => (
            format!("CONSUMER.CREATE.{stream}.{name}"),
            json!({ "stream_name": stream, "config": config, "action": action }),
        ),
    };
    let info = home.ask(&about, &request, body).await?;
    if changed.contains(&"subjects") && number(&info, "/state/consumer_count") > 0 {
        complain(
            "warning",
            "consumers keep their filters; give them new subjects with --consumer, --filter and --update",
        );
    }
    if let Some(ignored) = at(&info, "/config/metadata/glocal.ignored").as_str() {
        complain("warning", &format!("these settings of {about} do not apply as given: {}", ignored.escape_debug()));
    }
    let line = format!("{action}d {about} for {}", subjects(&info));
    let change = if consumer.is_some() { Change::Consumer } else { change };
    Ok(Part { stream: stream.to_owned(), info, line, change })
}

/// Lowers the duplicate window to the maximum age unless the user has given one, as the home does for a new stream.
fn fit_window(config: &mut Value, given: &Value) {
    let max_age = number(config, "/max_age");
    if at(given, "/duplicate_window").is_null() && max_age > 0 && number(config, "/duplicate_window") > max_age {
        merge(config, &json!({ "duplicate_window": max_age }));
    }
}

/// Copies all settings that are not null into a configuration. Returns the keys that have changed.
fn merge<'g>(config: &mut Value, given: &'g Value) -> Vec<&'g str> {
    let (Some(config), Some(given)) = (config.as_object_mut(), given.as_object()) else { return Vec::new() };
    let mut changed = Vec::new();
    for (key, value) in given.iter().filter(|(_, value)| !value.is_null()) {
        // The home omits empty lists.
        let old = config.insert(key.clone(), value.clone()).unwrap_or(json!([]));
        if old != *value {
            changed.push(key.as_str());
        }
    }
    changed
}
