//! `glocal stream pull`: takes messages from a consumer. A message is acknowledged only after it is printed.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use futures_util::future::join_all;
use glocal_client::{Acknowledgement, Pulled};
use glocal_core::limits::COMMAND_BATCH_MAX;
use glocal_core::text::shell_word;

use super::consumer::{Choice, Consumer, state};
use super::get::Entry;
use super::home::{Home, at, number};
use super::units::{duration, show_duration};
use crate::cli::failure::with_hint;
use crate::cli::output::{Out, complain, stderr_is_terminal};

const EXAMPLES: &str = "\
Examples:
  glocal stream pull orders --ack                   prints 'sequence subject payload' of one message
  glocal stream pull orders --ack --count 100       up to 100 messages
  glocal stream pull orders --ack --follow --json   all messages, also future ones
  glocal stream pull orders --nak --delay 1m        gives the message back for later
  glocal stream pull orders --term 'no such table'  makes it a dead letter

Without --ack, --nak or --term, the message is delivered again when its lease is over, and the
delivery counts. 'glocal stream get' only looks. Without any message, the exit code is 1.";

/// Arguments of `glocal stream pull`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[command(flatten)]
    choice: Choice,
    /// Acknowledges each message after printing it.
    #[arg(long, group = "answer")]
    ack: bool,
    /// Gives each message back for another delivery.
    #[arg(long, group = "answer")]
    nak: bool,
    /// Time before the next delivery, with --nak.
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "nak", conflicts_with_all = ["ack", "term"])]
    delay: Option<u64>,
    /// Gives each message up. In a work queue, it becomes a dead letter.
    #[arg(long, value_name = "REASON", group = "answer")]
    term: Option<String>,
    /// Maximum number of messages.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Time to wait for the next message.
    #[arg(short, long, value_name = "DURATION", default_value = "1s", value_parser = duration)]
    wait: u64,
    /// Takes messages until it is interrupted.
    #[arg(short, long, conflicts_with_all = ["count", "wait"])]
    follow: bool,
    /// Prints the unchanged payloads. A line end follows each, unless you ask for one message.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
}

/// Runs the command.
pub(super) async fn run(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let consumer = args.choice.find(home).await?;
    let advised = |error| home.advised(&consumer.title, error);
    let retry = Acknowledgement::Retry(Duration::from_nanos(args.delay.unwrap_or(0)));
    let answer = args.term.as_deref().map(Acknowledgement::Terminate);
    let answer = answer.or(args.ack.then_some(Acknowledgement::Done)).or(args.nak.then_some(retry));
    let has_leases = at(&consumer.info, "/config/ack_policy") != "none";
    let wanted = if args.follow { usize::MAX } else { args.count as usize };
    let raw_end = args.raw.then_some(if wanted == 1 { "" } else { "\n" });
    let (mut out, mut taken) = (Out::new(), 0);
    while taken < wanted {
        let (size, wait) = ((wanted - taken).min(COMMAND_BATCH_MAX), Duration::from_nanos(args.wait));
        let mut pull = home.streams.pull(&consumer.stream, &consumer.name, size, wait).await.map_err(advised)?;
        let mut batch = Vec::new();
        while let Some(pulled) = pull.next().await.map_err(advised)? {
            entry(&pulled).print(&mut out, home.json, raw_end)?;
            batch.push(pulled);
        }
        if let Some(answer) = answer.filter(|_| has_leases) {
            let results = join_all(batch.iter().map(|pulled| home.streams.acknowledge(pulled, answer))).await;
            results.into_iter().try_for_each(|result| result.map_err(advised))?;
        }
        taken += batch.len();
        // Another pull would get the messages that were just given back, and use up their deliveries.
        if !args.follow && (batch.is_empty() || args.nak) {
            break;
        }
    }
    if taken == 0 {
        return Err(nothing(&consumer, args.wait));
    }
    if answer.is_none() && has_leases && stderr_is_terminal() {
        complain("note", "without --ack, a message is delivered again when its lease is over");
    }
    out.finish()
}

fn entry(Pulled { message, seq, deliveries }: &Pulled) -> Entry {
    Entry {
        seq: *seq,
        subject: message.subject().to_owned(),
        headers: message.headers(),
        payload: message.payload().to_vec(),
        facts: vec![("deliveries", (*deliveries).into()), ("reply", message.reply().into())],
    }
}

/// Returns the error for a pull without messages.
fn nothing(Consumer { title, stream, name, info }: &Consumer, wait_ns: u64) -> anyhow::Error {
    if at(info, "/paused") == true {
        let hint = format!(
            "to end the pause: glocal stream pause {} --consumer {} --resume",
            shell_word(stream),
            shell_word(name)
        );
        return with_hint(anyhow!("{title} is {}", state(info)), hint);
    }
    let hint = match number(info, "/num_ack_pending") {
        0 => "wait longer with --wait or --follow".to_owned(),
        open => format!("messages that are leased or delayed: {open}; wait longer with --wait or --follow"),
    };
    with_hint(anyhow!("{title} had no message within {}", show_duration(wait_ns)), hint)
}
