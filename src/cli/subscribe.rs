//! `glocal sub`: subscribes and prints messages.

use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use glocal_client::{Client, Message, Sealer, Subscription};
use glocal_core::limits::COMMAND_MERGE_MAX;
use tokio::sync::mpsc;

use super::WithHint as _;
use super::connect::{ConnectArgs, block_on, interrupted, narrate};
use super::failure::new_path;
use super::message::{Form, Received, print, report_ready};
use super::output::Out;
use super::sealing::OpenArgs;
use super::units::seconds;

const EXAMPLES: &str = "\
Examples:
  glocal sub 'orders.>'                         prints 'subject payload' lines
  glocal sub 'orders.*' 'stock.>' --count 10    exits after ten messages
  glocal sub jobs --queue workers               each message goes to one of the group
  glocal sub 'orders.>' --json | jq -r .payload
  glocal sub alarms --count 1 --timeout 5       exit code 1 without a message within 5 s
  glocal sub 'orders.>' --open                  only messages that are sealed for you

A line 'subscribed' on standard error says that the broker has confirmed: a message published
from then on is printed. After Ctrl-C or SIGTERM, the command still prints what the broker has
sent, for at most a second.";

/// Time for the messages that are on their way when a signal comes.
const DRAIN: Duration = Duration::from_secs(1);

/// Arguments of `glocal sub`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Filters: '*' matches one token, a final '>' one or more; 'T.<tenant>.<class>.…' names a tenant and class.
    #[arg(required = true, value_name = "FILTER")]
    filters: Vec<String>,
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
    /// Prints the unchanged payloads, each followed by a line end.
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
    let (sender, mut messages) = mpsc::channel(COMMAND_MERGE_MAX);
    super::output::warn_of_topics(args.filters.iter().map(String::as_str));
    for filter in &args.filters {
        let subscription = client.subscribe(filter, args.queue.as_deref()).await;
        let subscription = subscription.hint("'glocal whoami' shows the identity that the broker sees")?;
        tokio::spawn(forward(subscription, sender.clone()));
    }
    drop(sender);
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
                // The broker counts these messages as delivered, and a queue group gives them to nobody else.
                let _ = tokio::time::timeout(DRAIN, async { tokio::join!(client.drain(), printed) }).await;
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

/// Forwards messages, and then the broker's refusal if that has ended the subscription.
async fn forward(mut subscription: Subscription, sender: mpsc::Sender<anyhow::Result<Message>>) {
    while let Some(message) = subscription.next().await {
        if sender.send(Ok(message)).await.is_err() {
            return;
        }
    }
    if let Some(denied) = subscription.denied() {
        let _ = sender.send(Err(denied.into())).await;
    }
}

async fn print_until(
    messages: &mut mpsc::Receiver<anyhow::Result<Message>>,
    sealer: Option<&Sealer>,
    count: Option<u64>,
    form: Form,
    seen: &mut u64,
) -> anyhow::Result<ExitCode> {
    let mut out = Out::new();
    while count.is_none_or(|count| *seen < count) {
        // Opening can be slower than messages arrive. Signals and the time-out must still be seen.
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
        let Some(received) = Received::accept(message?, sealer) else { continue };
        print(&mut out, &received, form)?;
        *seen += 1;
    }
    out.finish()
}

/// Waits for `timeout`, or forever if there is none.
pub(crate) async fn sleep_or_never(timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => tokio::time::sleep(timeout).await,
        None => std::future::pending().await,
    }
}
