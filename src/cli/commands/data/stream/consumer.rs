//! `glocal stream seek` and `pause` move and pause a stream's consumer. This module also has the arguments with which
//! commands select a consumer.

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use anyhow::anyhow;
use glocal_client::{ConsumerInfo, Retention};
use glocal_core::text::shell_word;
use glocal_settings::human::{DURATION_NS_MAX, duration_ns, show_period};
use glocal_tenant::names::name;
use serde_json::{Value, json};

use crate::shared::streams::home::Home;
use crate::shared::terminal::failure::{usage, with_hint};
use crate::shared::terminal::input::require_consent;
use crate::shared::terminal::output::counted;

/// Shortest pause that must still be in effect when the store responds. A shorter one may expire during the request.
const VERIFIED_PAUSE_MIN: Duration = Duration::from_secs(10);

/// Arguments that select a consumer.
#[derive(Debug, clap::Args)]
pub(super) struct ConsumerArgs {
    /// Name of the stream.
    #[arg(value_parser = name)]
    pub(super) stream: String,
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
    pub(super) info: ConsumerInfo,
}

impl ConsumerArgs {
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
                let hint = format!(
                    "'glocal stream get' reads without a consumer; to create one: \
                     glocal stream create {word} --consumer NAME"
                );
                return Err(with_hint(anyhow!("stream {stream} has no consumer"), hint));
            }
            all => {
                let message = format!("stream {stream} has several consumers: {}", all.join(", "));
                return Err(usage(message, "choose one with --consumer"));
            }
        };
        let title = format!("{stream}/{name}");
        let info = home.with_retry(&title, || home.streams.consumer_info(&stream, &name)).await?;
        Ok(Consumer { stream, name, title, info })
    }
}

/// Arguments of `glocal stream seek`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream seek events 1 --consumer audit    reads the whole log again
  glocal stream seek orders                       goes back to the first unacknowledged message

All leases of the consumer are cancelled.")]
pub(super) struct Seek {
    #[command(flatten)]
    choice: ConsumerArgs,
    /// Sequence number of the next message; by default the first one that is not acknowledged.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    sequence: Option<u64>,
    /// Does not ask before it skips messages that a stream with interest retention then deletes.
    #[arg(short, long)]
    yes: bool,
}

/// Runs `glocal stream seek`.
pub(super) async fn seek(home: &Home, args: Seek) -> anyhow::Result<ExitCode> {
    let Consumer { stream, name, title, info } = args.choice.find(home).await?;
    let skips = args.sequence.is_some_and(|sequence| sequence - 1 > info.ack_floor.stream_seq);
    // A worker may lack the permission to read the stream's settings. It must then assume the worst.
    if skips && home.optional_stream_info(&stream).await.is_none_or(|info| info.config.retention == Retention::Interest)
    {
        require_consent(&[format!("{stream} can delete the messages that {name} skips")], args.yes)?;
    }
    let info = home.with_retry(&title, || home.streams.seek_consumer(&stream, &name, args.sequence)).await?;
    let next = info.reset_seq.unwrap_or(0);
    let pending = counted(info.num_pending, "message");
    home.print_result(info.json(), &format!("{title} continues at message {next}, with {pending} pending"))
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
    choice: ConsumerArgs,
    /// Length of the pause, such as 10m.
    #[arg(long = "for", value_name = "DURATION", value_parser = duration_ns)]
    length: Option<u64>,
    /// Resumes the deliveries.
    #[arg(long, conflicts_with = "length")]
    resume: bool,
}

/// Runs `glocal stream pause`.
pub(super) async fn pause(home: &Home, args: Pause) -> anyhow::Result<ExitCode> {
    let Consumer { stream, name, title, .. } = args.choice.find(home).await?;
    let length = Duration::from_nanos(args.length.unwrap_or(DURATION_NS_MAX));
    let until = if args.resume { None } else { Some(SystemTime::now() + length) };
    let response = home.with_retry(&title, || home.streams.pause_consumer(&stream, &name, until)).await?;
    // The end of a pause is an absolute time. If this machine's clock is behind, the home considers the pause expired.
    let must_be_paused = args.length.is_some() && length >= VERIFIED_PAUSE_MIN;
    if must_be_paused && response.pause_remaining.is_none() {
        let error =
            anyhow!("{title} is not paused, because the clock of {} is past the end of the pause", home.store());
        return Err(with_hint(error, "correct the clock that is wrong, or pause without --for"));
    }
    home.print_result(response.json(), &format!("{title} is {}", state(response.pause_remaining)))
}

/// Describes the state of a consumer, given the remaining time of its pause. An indefinite pause is stored as a
/// century.
pub(super) fn state(pause: Option<Duration>) -> String {
    match pause {
        None => "active".to_owned(),
        Some(rest) if rest > Duration::from_nanos(DURATION_NS_MAX / 2) => "paused".to_owned(),
        Some(rest) => format!("paused for {}", show_period(rest)),
    }
}
