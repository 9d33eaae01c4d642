//! `glocal pub`: publishes an argument, a file, standard input or its lines.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_client::{Client, Event, Publish, PublishError, Published, Unreached};
use indicatif::{ProgressBar, ProgressStyle};
use tokio::io::{BufReader, Stdin};
use tokio::sync::broadcast;

use crate::shared::connection::connect::ConnectArgs;
use crate::shared::messages::message::MessageArgs;
use crate::shared::messages::sealing::ToArgs;
use crate::shared::messages::{outages, topic};
use crate::shared::terminal::failure::{outcome_unknown, usage, with_hint};
use crate::shared::terminal::input::read_payload;
use crate::shared::terminal::lines::Lines;
use crate::shared::terminal::output::{Out, complain, escape, note, stderr_is_terminal};
use crate::shared::terminal::runtime::block_on;
use crate::shared::terminal::units::rate;

// clap interprets `{n}` as a line break. An empty style inside prevents this.
const EXAMPLES: &str = "\
Examples:
  glocal pub orders.new 'one coffee'
  echo 'from a pipe' | glocal pub orders.new         all of standard input is the payload
  tail -f log | glocal pub logs.web --lines          one message per line
  glocal pub logs.web --lines --raw < log            also empty lines, and every byte of each line
  glocal pub images.new --file cat.png --class bulk --ack
  glocal pub load.test 'message {{\x1b[0mn}}' --count 100000 --rate 20000/s
  glocal pub --topic orders/press-7 'speed 40'       an MQTT topic
  glocal pub orders.new hi -H trace=42 --reply orders.answers
  glocal pub orders.new hi --to lab/anna             only anna can read it, with 'sub --open'

'{{\x1b[0mn}}' in subject and payload is the message's number when --count is given. The command waits
until the broker has accepted all messages. If it refuses one, the exit code is 1.

If a broker is unreachable, the reachable subscribers still get every message. The exit code is 1 if
a message has missed its stream or all its subscribers. Otherwise the command prints a warning.";

const MAY_ARRIVE: &str =
    "messages that were sent may have arrived, or may still arrive; publishing them again can deliver them twice";

/// Number of messages between two checks for refusals.
const REFUSAL_CHECK_MESSAGES: u64 = 256;

/// Number of recent warnings that are remembered, so that they are not printed again.
const WARNINGS_KEPT: usize = 8;

/// Payload size from which each message updates the progress bar, in bytes.
const PROGRESS_PAYLOAD_BYTES_MIN: usize = 1024;
/// Rate below which refusals are checked and the output is flushed after every message, in messages per second.
const SLOW_RATE: f64 = 1000.0;
/// Longest time without progress while the last acknowledgements are outstanding.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which the progress bar is updated while the command waits for those acknowledgements.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `glocal pub`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Subject of the messages; left out with --topic.
    #[arg(required_unless_present = "topic")]
    subject: Option<String>,
    /// Payload; standard input by default.
    payload: Option<String>,
    /// MQTT topic, in place of the subject.
    #[arg(long, value_name = "TOPIC", value_parser = topic::name, conflicts_with = "payload")]
    topic: Option<String>,
    /// Publishes the contents of a file.
    #[arg(short, long, value_name = "PATH", conflicts_with_all = ["payload", "lines"])]
    file: Option<PathBuf>,
    /// Publishes each non-empty line of standard input, and strips a byte order mark and CR.
    #[arg(short, long, conflicts_with_all = ["payload", "count"])]
    lines: bool,
    /// With --lines: keeps empty lines, and every byte except the line feeds.
    #[arg(long, requires = "lines", conflicts_with_all = ["payload", "file", "count"])]
    raw: bool,
    /// Number of messages to publish.
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Maximum number of messages per second, such as 100 or 100/s.
    #[arg(long, value_name = "N/s", value_parser = rate)]
    rate: Option<f64>,
    /// Subject for replies.
    #[arg(long, value_name = "SUBJECT")]
    reply: Option<String>,
    /// Waits for the acknowledgement of each message and prints it.
    #[arg(long)]
    ack: bool,
    /// Prints a JSON object with totals.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    message: MessageArgs,
    #[command(flatten)]
    to: ToArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Args {
    /// With `--topic`, moves the first positional argument to the payload, and uses the topic as the subject.
    fn apply_topic(&mut self) -> anyhow::Result<()> {
        let Some(name) = self.topic.take() else {
            topic::warn_of(&self.subject, "--topic");
            return Ok(());
        };
        self.payload = self.subject.replace(name);
        if self.payload.is_some() && (self.file.is_some() || self.lines) {
            return Err(usage("--topic replaces the subject", "leave the subject out"));
        }
        Ok(())
    }

    fn subject(&self) -> &str {
        self.subject.as_deref().unwrap_or_default()
    }

    /// Returns true if the command may publish more than one message.
    fn is_series(&self) -> bool {
        self.lines || self.count.is_some_and(|count| count > 1)
    }
}

/// Runs the command.
pub(crate) fn run(mut args: Args) -> anyhow::Result<ExitCode> {
    args.apply_topic()?;
    block_on(async move {
        let client = args.connect.connect(false).await?;
        let mut events = Events {
            receiver: client.events(),
            goodbye: None,
            recent_warnings: Vec::new(),
            is_series: args.is_series(),
        };
        let result = publish_all(&client, &args, &mut events).await;
        client.close().await;
        result
    })
}

/// Publishes all messages, waits until the broker has confirmed them, and prints the totals.
async fn publish_all(client: &Client, args: &Args, events: &mut Events) -> anyhow::Result<ExitCode> {
    let sealing = args.to.sealing(client.options()).await?;
    let mut source = Messages::open(args, client.whoami().max_payload as usize).await?;
    let progress = progress_bar(args);
    let mut out = Out::new();
    let start = Instant::now();
    let mut sent = 0u64;
    let mut targets_min = None;
    while let Some(mut publish) = source.next(args).await? {
        pace(start, sent, args.rate).await;
        let subject = publish.subject.clone();
        if let Some(sealing) = &sealing {
            publish.payload = sealing.seal_for(client, &subject, &publish.payload).await?.envelope();
        }
        client.pace(&publish).await;
        match client.publish_reporting(&publish).await {
            Ok((published, unreached)) => {
                if let Published::Acknowledged { targets } = published {
                    targets_min = Some(targets.min(targets_min.unwrap_or(targets)));
                }
                if args.ack && !args.json {
                    out.line(&acknowledgement(&subject, published, unreached.as_ref()))?;
                }
            }
            Err(PublishError::Denied(denied)) => return Err(refused(denied)),
            Err(error @ (PublishError::Timeout | PublishError::Disconnected | PublishError::Closed)) => {
                events.check_refusals()?;
                return Err(outcome_unknown(&format!("message {}", sent + 1), events.cause(&error), MAY_ARRIVE));
            }
            Err(error) => {
                events.check_refusals()?;
                return Err(error).with_context(|| format!("message {} was not published", sent + 1));
            }
        }
        sent += 1;
        // Progress, refusals and output are handled in batches, unless messages are large or slow, or an event is
        // waiting.
        if publish.payload.len() >= PROGRESS_PAYLOAD_BYTES_MIN {
            progress.set_position(sent);
        }
        if sent.is_multiple_of(REFUSAL_CHECK_MESSAGES)
            || !events.receiver.is_empty()
            || args.rate.is_some_and(|rate| rate < SLOW_RATE)
        {
            events.check_refusals()?;
            progress.set_position(sent);
            out.flush()?;
        }
    }
    let confirmed = tokio::select! {
        confirmed = confirm(client) => confirmed,
        never = show_acknowledged(client, &progress) => match never {},
    };
    // A refusal is reported first, because the broker's reason is more informative than a missing confirmation.
    events.check_refusals()?;
    confirmed?;
    progress.finish_and_clear();
    report(client, args, out, Totals { sent, targets_min, elapsed: start.elapsed() })
}

/// Waits until the broker has accepted all messages.
async fn confirm(client: &Client) -> anyhow::Result<()> {
    let flushed = client.flush().await;
    flushed.map_err(|error| outcome_unknown("the broker did not confirm the messages", error, MAY_ARRIVE))?;
    let acknowledged = client.acknowledged_patiently(ACKNOWLEDGEMENT_TIMEOUT).await;
    acknowledged.map_err(|error| outcome_unknown("messages are without an acknowledgement", error, MAY_ARRIVE))
}

/// Keeps the progress bar moving while the last messages cross a slow path.
async fn show_acknowledged(client: &Client, progress: &ProgressBar) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        if let acknowledged @ 1.. = client.statistics().acknowledged {
            progress.set_position(acknowledged);
        }
    }
}

/// Results of the whole command.
struct Totals {
    sent: u64,
    /// Lowest number of targets in an acknowledgement that the command has waited for.
    targets_min: Option<u32>,
    elapsed: Duration,
}

fn report(client: &Client, args: &Args, mut out: Out, totals: Totals) -> anyhow::Result<ExitCode> {
    let Totals { sent, targets_min, elapsed } = totals;
    let statistics = client.statistics();
    let unreached = client.unreached();
    if statistics.denied > unreached.failed {
        // Events about unreachable brokers can push the event of a refusal out of the bounded channel, so the counters
        // are checked, too.
        anyhow::bail!("the broker has refused {} of the messages", statistics.denied - unreached.failed);
    }
    if statistics.unacknowledged > 0 {
        let about = format!("{} messages", statistics.unacknowledged);
        return Err(outcome_unknown(&about, "no acknowledgement", MAY_ARRIVE));
    }
    if args.json {
        out.json(&serde_json::json!({
            "published": sent,
            "acknowledged": statistics.acknowledged,
            "targets": targets_min,
            "failed": unreached.failed,
            "partial": unreached.partial,
            "unreachable": unreached.brokers,
            "seconds": elapsed.as_secs_f64(),
        }))?;
    } else if stderr_is_terminal() && unreached.failed == 0 {
        /// Lower limit of the divisor, which prevents a division by zero.
        const ELAPSED_S_MIN: f64 = 1e-6;
        let rate = sent as f64 / elapsed.as_secs_f64().max(ELAPSED_S_MIN);
        let what = if sent == 1 { "message" } else { "messages" };
        note(&format!("published {sent} {what} in {:.3} s ({rate:.0}/s)", elapsed.as_secs_f64()));
    }
    // The outage is reported before any output error, because a closed pipe counts as success.
    let finished = out.finish();
    outages::check(&unreached, sent)?;
    finished
}

fn acknowledgement(subject: &str, published: Published, unreached: Option<&Unreached>) -> String {
    let success = match published {
        Published::Acknowledged { targets } => format!("acknowledged targets={targets}"),
        Published::Accepted | Published::Buffered => "accepted".to_owned(),
    };
    let outcome = unreached.map(|unreached| outages::outcome(unreached, &success));
    format!("{} {}", escape(subject.as_bytes()), outcome.unwrap_or(success))
}

/// Events of the command's connection.
struct Events {
    receiver: broadcast::Receiver<Event>,
    /// Reason that the broker has given for closing the session.
    goodbye: Option<String>,
    /// Most recent warnings about outages that were printed.
    recent_warnings: Vec<String>,
    /// True if the command continues after a message has failed, and must therefore warn at once.
    is_series: bool,
}

impl Events {
    /// Returns the first refusal of the broker, or the loss of the connection, as an error.
    fn check_refusals(&mut self) -> anyhow::Result<()> {
        loop {
            match self.receiver.try_recv() {
                Ok(Event::Unreached(unreached)) => self.warn(unreached.to_string()),
                // The command continues, so that an outage does not stop the messages for reachable subscribers.
                Ok(Event::Denied(denied)) if outages::is_partition(&denied) => {
                    if self.is_series {
                        self.warn(denied.text);
                    }
                }
                Ok(Event::Denied(denied)) => return Err(refused(denied)),
                Ok(Event::Goodbye { text, .. }) => self.goodbye = Some(text),
                Ok(Event::Disconnected { reason }) => {
                    return Err(outcome_unknown("the connection was lost", self.cause(&reason), MAY_ARRIVE));
                }
                Ok(_) | Err(broadcast::error::TryRecvError::Lagged(_)) => {}
                Err(_) => return Ok(()),
            }
        }
    }

    /// Prints a warning, unless it is one of the last few.
    fn warn(&mut self, text: String) {
        if !self.recent_warnings.contains(&text) {
            complain("warning", &text);
            self.recent_warnings.insert(0, text);
            self.recent_warnings.truncate(WARNINGS_KEPT);
        }
    }

    /// Returns the broker's reason for closing the session, or `symptom` if the broker gave none.
    fn cause(&self, symptom: &impl ToString) -> String {
        match &self.goodbye {
            Some(text) => format!("the broker ended the session: {text}"),
            None => symptom.to_string(),
        }
    }
}

fn refused(denied: glocal_client::Denied) -> anyhow::Error {
    with_hint(denied.into(), "'glocal whoami' shows the identity that the broker sees")
}

/// Waits until message number `sent` is due.
async fn pace(start: Instant, sent: u64, rate: Option<f64>) {
    let Some(rate) = rate else { return };
    let Ok(due) = Duration::try_from_secs_f64(sent as f64 / rate) else { return };
    // Timers have a resolution of one millisecond. A message that is due earlier is sent at once.
    if due > start.elapsed() + Duration::from_millis(1) {
        tokio::time::sleep_until((start + due).into()).await;
    }
}

fn progress_bar(args: &Args) -> ProgressBar {
    if !args.is_series() || args.ack || args.json || !stderr_is_terminal() {
        return ProgressBar::hidden();
    }
    let (bar, template) = match args.count {
        Some(count) => (ProgressBar::new(count), "{bar:40.cyan} {human_pos}/{human_len}  {per_sec}  {eta} left"),
        None => (ProgressBar::new_spinner(), "{spinner} {human_pos} messages  {per_sec}"),
    };
    bar.with_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()))
}

/// Source of messages.
enum Messages {
    Repeated { subject: Template, payload: Template, done: u64, count: u64 },
    Lines(Lines<BufReader<Stdin>>),
}

impl Messages {
    async fn open(args: &Args, payload_max: usize) -> anyhow::Result<Self> {
        if args.lines {
            return Ok(Self::Lines(Lines::new(BufReader::new(tokio::io::stdin()), payload_max, args.raw)));
        }
        let numbered = args.count.is_some();
        let payload = read_payload(args.payload.as_deref(), args.file.as_deref(), payload_max).await?;
        let payload = Template::new(&payload, numbered && args.file.is_none());
        let subject = Template::new(args.subject().as_bytes(), numbered);
        Ok(Self::Repeated { subject, payload, done: 0, count: args.count.unwrap_or(1) })
    }

    async fn next(&mut self, args: &Args) -> anyhow::Result<Option<Publish>> {
        let (subject, payload) = match self {
            Self::Repeated { done, count, .. } if *done >= *count => return Ok(None),
            Self::Repeated { subject, payload, done, .. } => {
                *done += 1;
                (String::from_utf8_lossy(&subject.fill(*done)).into_owned(), payload.fill(*done))
            }
            Self::Lines(lines) => match lines.next().await? {
                Some(line) => (args.subject().to_owned(), line.payload),
                None => return Ok(None),
            },
        };
        let mut publish = args.message.publish(&subject, payload)?;
        publish.reply.clone_from(&args.reply);
        // The last message requests an acknowledgement, which shows whether the home has received it and all earlier
        // ones.
        publish.ack = args.ack || matches!(self, Self::Repeated { done, count, .. } if done == count);
        Ok(Some(publish))
    }
}

/// Text with placeholders for a number.
struct Template(Vec<Vec<u8>>);

impl Template {
    const PLACEHOLDER: &'static [u8] = b"{{n}}";

    fn new(text: &[u8], numbered: bool) -> Self {
        let mut parts = Vec::new();
        let mut rest = text;
        while numbered
            && let Some(at) = rest.windows(Self::PLACEHOLDER.len()).position(|window| window == Self::PLACEHOLDER)
            && let Some((before, after)) = rest.split_at_checked(at)
        {
            parts.push(before.to_vec());
            rest = after.get(Self::PLACEHOLDER.len()..).unwrap_or_default();
        }
        parts.push(rest.to_vec());
        Self(parts)
    }

    fn fill(&self, number: u64) -> Vec<u8> {
        self.0.join(number.to_string().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_fill_their_places_when_messages_are_counted() {
        assert_eq!(Template::new(b"a{{n}}b{{n}}", true).fill(7), b"a7b7");
        assert_eq!(Template::new(b"a{{n}}b", false).fill(7), b"a{{n}}b");
        assert_eq!(Template::new(b"", true).fill(1), b"");
        assert_eq!(Template::new(b"{{n}}", true).fill(10), b"10");
    }
}
