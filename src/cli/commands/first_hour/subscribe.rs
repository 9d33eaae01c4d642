//! `glocal sub`: subscribes and prints messages.

use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use glocal_client::{Client, Message, Sealer, SubscribeError, Subscription};
use glocal_core::name::RawFilter;
use glocal_wire::mqtt::names::is_hidden;
use tokio::sync::mpsc;

use crate::shared::connection::connect::{ConnectArgs, narrate};
use crate::shared::messages::message::{Form, Received, print, report_ready};
use crate::shared::messages::sealing::OpenArgs;
use crate::shared::messages::topic::{self, Topics};
use crate::shared::terminal::failure::{WithHint as _, new_path};
use crate::shared::terminal::output::Out;
use crate::shared::terminal::runtime::{block_on, interrupted, sleep_or_never};
use crate::shared::terminal::units::seconds;

/// Capacity of the channel from the command's subscriptions to its printer, in messages. It is enough to batch writes.
const COMMAND_MERGE_MAX: usize = 1_024;

const EXAMPLES: &str = "\
Examples:
  glocal sub 'orders.>'                         prints 'subject payload' lines
  glocal sub 'orders.*' 'stock.>' --count 10    exits after ten messages
  glocal sub jobs --queue workers               each message goes to one of the group
  glocal sub 'orders.>' --json | jq -r .payload
  glocal sub alarms --count 1 --timeout 5       exit code 1 without a message within 5 s
  glocal sub 'orders.>' --open                  only messages that are sealed for you
  glocal sub --topic 'spBv1.0/+/DCMD/#'         an MQTT filter; prints 'topic payload' lines

The line 'subscribed' on standard error means that the broker has confirmed the subscriptions: a
message published from then on is printed. After Ctrl-C or SIGTERM, the command still prints what
the broker has sent, for at most a second.";

const WHOAMI_HINT: &str = "'glocal whoami' shows the identity that the broker sees";

/// Received message, with its topic if an MQTT filter has matched it.
type Arrival = anyhow::Result<(Message, Option<String>)>;

/// Time for which messages in flight are still printed after a signal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `glocal sub`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Filters: '*' matches one token, a final '>' one or more; 'T.<tenant>.<class>.…' names a tenant and class.
    #[arg(required_unless_present = "topic", value_name = "FILTER")]
    filters: Vec<String>,
    /// MQTT topic filter, with '+' and '#'; repeat for more.
    #[arg(long, value_name = "FILTER", value_parser = topic::filter)]
    topic: Vec<Topics>,
    /// Queue group to join.
    #[arg(short, long, value_name = "GROUP")]
    queue: Option<String>,
    /// Exits after this number of messages.
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exits after this time, such as 5s; with --count, this is a failure.
    #[arg(short, long, value_name = "DURATION", value_parser = seconds)]
    timeout: Option<Duration>,
    /// Prints one JSON object per message.
    #[arg(long)]
    json: bool,
    /// Prints the unchanged payloads, each followed by a newline.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    /// Writes this file after the broker has confirmed the subscriptions.
    #[arg(long, value_name = "PATH", value_parser = new_path)]
    ready_file: Option<PathBuf>,
    #[command(flatten)]
    open: OpenArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    block_on(async move {
        let client = args.connect.connect(true).await?;
        let result = receive(&client, &args).await;
        client.close().await;
        result
    })
}

async fn receive(client: &Client, args: &Args) -> anyhow::Result<ExitCode> {
    let sealer = args.open.opener(client.options())?;
    let mut messages = subscribe_all(client, args).await?;
    report_ready(args.ready_file.as_deref())?;
    tokio::spawn(narrate(client.clone()));

    let form = match (args.json, args.raw) {
        (true, _) => Form::Json,
        (_, true) => Form::Raw,
        _ => Form::Line,
    };
    let mut seen = 0;
    let what = {
        let mut printed = pin!(print_until(&mut messages, sealer.as_ref(), args.count, form, &mut seen));
        tokio::select! {
            result = &mut printed => return result,
            () = interrupted() => {
                // Drain, because the broker counts these messages as delivered, and a queue group does not redeliver
                // them.
                let _ = tokio::time::timeout(DRAIN_TIMEOUT, async { tokio::join!(client.drain(), printed) }).await;
                "interrupted"
            }
            () = sleep_or_never(args.timeout) => "timed out",
        }
    };
    match args.count {
        Some(count) if seen < count => anyhow::bail!("{what} after {seen} of {count} messages"),
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// Subscribes to all filters and topics, and merges their messages into one channel.
async fn subscribe_all(client: &Client, args: &Args) -> anyhow::Result<mpsc::Receiver<Arrival>> {
    let (sender, messages) = mpsc::channel(COMMAND_MERGE_MAX);
    topic::warn_of(&args.filters, "--topic");
    for filter in &args.filters {
        let subscription = client.subscribe(filter, args.queue.as_deref()).await;
        tokio::spawn(forward(subscription.hint(WHOAMI_HINT)?, None, sender.clone()));
    }
    for topics in &args.topic {
        for (subscription, filter) in subscribe_topics(client, topics, args.queue.as_deref()).await.hint(WHOAMI_HINT)? {
            tokio::spawn(forward(subscription, Some(filter), sender.clone()));
        }
    }
    Ok(messages)
}

/// Subscribes to the subject filters that correspond to one MQTT filter. As for a device, it is enough that the rules
/// allow one of them.
async fn subscribe_topics(
    client: &Client,
    Topics(filters): &Topics,
    queue: Option<&str>,
) -> Result<Vec<(Subscription, RawFilter)>, SubscribeError> {
    let mut subscriptions = Vec::new();
    let mut refusal = None;
    for filter in filters {
        match client.subscribe(filter.as_str(), queue).await {
            Ok(subscription) => subscriptions.push((subscription, filter.clone())),
            Err(error @ SubscribeError::Denied(_)) => refusal = Some(error),
            Err(error) => return Err(error),
        }
    }
    match refusal {
        Some(error) if subscriptions.is_empty() => Err(error),
        _ => Ok(subscriptions),
    }
}

/// Forwards messages to `sender`, followed by the broker's refusal if it has closed the subscription. If `topics` is
/// given, forwards only the messages that an MQTT device would receive.
async fn forward(mut subscription: Subscription, topics: Option<RawFilter>, sender: mpsc::Sender<Arrival>) {
    while let Some(message) = subscription.next().await {
        let topic = match &topics {
            Some(filter) if !is_hidden(filter, message.subject()) => topic::of_name(message.subject()),
            _ => None,
        };
        if topics.is_some() && topic.is_none() {
            continue;
        }
        if sender.send(Ok((message, topic))).await.is_err() {
            return;
        }
    }
    if let Some(denied) = subscription.denied() {
        let _ = sender.send(Err(denied.into())).await;
    }
}

/// Prints messages until `seen` reaches `count`. The caller owns `seen`, so that it can read it after a cancellation.
async fn print_until(
    messages: &mut mpsc::Receiver<Arrival>,
    sealer: Option<&Sealer>,
    count: Option<u64>,
    form: Form,
    seen: &mut u64,
) -> anyhow::Result<ExitCode> {
    let mut out = Out::new();
    while count.is_none_or(|count| *seen < count) {
        // Yield regularly so that signals and the timeout are handled, because messages can arrive faster than they are
        // decrypted.
        tokio::task::coop::consume_budget().await;
        let message = match messages.try_recv() {
            Ok(message) => message,
            Err(_) => {
                // There is no further message yet, so the printed ones are flushed.
                out.flush()?;
                match messages.recv().await {
                    Some(message) => message,
                    None => anyhow::bail!("the connection is closed"),
                }
            }
        };
        let (message, topic) = message?;
        let Some(mut received) = Received::accept(message, sealer) else { continue };
        received.topic = topic;
        print(&mut out, &received, form)?;
        *seen += 1;
    }
    out.finish()
}
