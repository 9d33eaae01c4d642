//! Choice of a consumer, and the commands `glocal stream seek` and `pause`.

use std::process::ExitCode;

use anyhow::anyhow;
use glocal_core::text::shell_word;
use serde_json::{Value, json};

use super::home::{Home, name, number};
use super::units::{CENTURY, duration, from_now, show_duration};
use crate::cli::failure::with_hint;
use crate::cli::output::counted;
use crate::cli::usage;

/// Arguments that select a consumer.
#[derive(Debug, clap::Args)]
pub(super) struct Choice {
    /// Name of the stream.
    #[arg(value_parser = name)]
    stream: String,
    /// Name of the consumer; needed only if the stream has several.
    #[arg(short, long, value_name = "NAME", value_parser = name)]
    consumer: Option<String>,
}

/// A consumer that exists.
pub(super) struct Consumer {
    pub(super) stream: String,
    pub(super) name: String,
    /// `<stream>/<name>`, for users.
    pub(super) title: String,
    /// Answer to `CONSUMER.INFO`.
    pub(super) info: Value,
}

impl Choice {
    /// Returns the named consumer, or the only one of the stream.
    pub(super) async fn find(&self, home: &Home) -> anyhow::Result<Consumer> {
        let stream = self.stream.clone();
        let names = match &self.consumer {
            Some(name) => vec![json!(name)],
            None => home.list(&stream, &format!("CONSUMER.NAMES.{stream}"), "consumers").await?,
        };
        let name = match names.iter().filter_map(Value::as_str).collect::<Vec<_>>().as_slice() {
            [one] => (*one).to_owned(),
            [] => {
                let word = shell_word(&stream);
                let hint =
                    format!("'glocal stream get' needs none; to make one: glocal stream create {word} --consumer NAME");
                return Err(with_hint(anyhow!("stream {stream} has no consumer"), hint));
            }
            all => {
                let message = format!("stream {stream} has several consumers: {}", all.join(", "));
                return Err(usage(message, "choose one with --consumer"));
            }
        };
        let mut consumer = Consumer { title: format!("{stream}/{name}"), stream, name, info: Value::Null };
        consumer.info = consumer.ask(home, "INFO", Value::Null).await?;
        Ok(consumer)
    }
}

impl Consumer {
    /// Sends the request `CONSUMER.<action>` about this consumer.
    pub(super) async fn ask(&self, home: &Home, action: &str, body: Value) -> anyhow::Result<Value> {
        home.ask(&self.title, &format!("CONSUMER.{action}.{}.{}", self.stream, self.name), body).await
    }
}

/// Arguments of `glocal stream seek`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream seek events 1 --consumer audit    reads the whole log again
  glocal stream seek orders                       goes back to the first unacknowledged message

All leases of the consumer end.")]
pub(super) struct Seek {
    #[command(flatten)]
    choice: Choice,
    /// Sequence of the next message; by default the first one that is not acknowledged.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    sequence: Option<u64>,
}

/// Runs `glocal stream seek`.
pub(super) async fn seek(home: &Home, args: Seek) -> anyhow::Result<ExitCode> {
    let consumer = args.choice.find(home).await?;
    let answer = consumer.ask(home, "RESET", json!({ "seq": args.sequence })).await?;
    let next = number(&answer, "/reset_seq");
    let pending = counted(number(&answer, "/num_pending"), "message");
    home.say(&answer, &format!("{} continues at message {next}, with {pending} pending", consumer.title))
}

/// Arguments of `glocal stream pause`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream pause orders --for 10m
  glocal stream pause orders              until you resume it
  glocal stream pause orders --resume

The stream still stores messages, and workers can still acknowledge theirs.")]
pub(super) struct Pause {
    #[command(flatten)]
    choice: Choice,
    /// Length of the pause, such as 10m.
    #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
    length: Option<u64>,
    /// Ends the pause.
    #[arg(long, conflicts_with = "length")]
    resume: bool,
}

/// Runs `glocal stream pause`.
pub(super) async fn pause(home: &Home, args: Pause) -> anyhow::Result<ExitCode> {
    let consumer = args.choice.find(home).await?;
    let until = (!args.resume).then(|| from_now(args.length.unwrap_or(CENTURY))).transpose()?;
    let answer = consumer.ask(home, "PAUSE", json!({ "pause_until": until })).await?;
    home.say(&answer, &format!("{} is {}", consumer.title, state(&answer)))
}

/// Describes the pause in an answer about a consumer.
pub(super) fn state(answer: &Value) -> String {
    match number(answer, "/pause_remaining") {
        0 => "active".to_owned(),
        ns if ns > CENTURY / 2 => "paused".to_owned(),
        ns => format!("paused for {}", show_duration(ns)),
    }
}
