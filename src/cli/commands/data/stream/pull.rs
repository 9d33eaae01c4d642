//! `glocal stream pull`: takes messages from a consumer. A message is acknowledged only after it is printed.
//!
//! With `--follow` into a pipe, a message counts as printed when the reader has read its last byte. The pipe holds only
//! one message at a time, because a reader such as `head -1` reads all available bytes, and discards those that it does
//! not need.

use std::cell::Cell;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use glocal_client::{AckPolicy, Acknowledgement, Pulled};
use glocal_core::limits::COMMAND_BATCH_MAX;
use glocal_core::text::shell_word;
use glocal_settings::human::{duration_ns, show_duration};
use tokio::sync::mpsc;

use super::consumer::{Consumer, ConsumerArgs, state};
use super::get::{Entry, ensure_none_refused, origin_fact};
use super::pipe::Pipe;
use super::worker::{BATCH_MAX, Worker};
use crate::shared::messages::sealing::OpenArgs;
use crate::shared::streams::home::Home;
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::{Out, PipeClosed, complain, stderr_is_terminal};

const EXAMPLES: &str = "\
Examples:
  glocal stream pull orders --ack                   prints 'sequence subject payload' of one message
  glocal stream pull orders --ack --count 100       up to 100 messages
  glocal stream pull orders --ack --follow --json   all messages, also future ones
  glocal stream pull orders --nak --delay 1m        gives the message back for later
  glocal stream pull orders --term 'no such table'  makes it a dead letter

Without --ack, --nak or --term, the message is delivered again when its lease expires, and this
delivery counts towards the limit. 'glocal stream get' reads without consuming.
If no message arrives, the exit code is 1. With --open, a message that cannot be opened stays
unacknowledged, and the exit code is also 1.

Leases are extended while the output waits for a slow reader. Use --follow to feed a worker through
a pipe: the command acknowledges or rejects a message only after the worker has read it, and gives
back the rest when the pipe closes. It also waits for a home that is down, and for a broker that
restarts.";

/// The next batch may be larger only if the current one was printed within this time.
const QUICK_BATCH: Duration = Duration::from_millis(20);

/// Arguments of `glocal stream pull`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[command(flatten)]
    choice: ConsumerArgs,
    /// Acknowledges each message after printing it.
    #[arg(long, group = "answer")]
    ack: bool,
    /// Gives each message back for another delivery.
    #[arg(long, group = "answer")]
    nak: bool,
    /// Time before the next delivery, with --nak.
    #[arg(long, value_name = "DURATION", value_parser = duration_ns, requires = "nak", conflicts_with_all = ["ack", "term"])]
    delay: Option<u64>,
    /// Terminates the delivery of each message. In a work queue, the message becomes a dead letter.
    #[arg(long, value_name = "REASON", group = "answer")]
    term: Option<String>,
    /// Maximum number of messages.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Time to wait for the next message.
    #[arg(short, long, value_name = "DURATION", default_value = "1s", value_parser = duration_ns)]
    wait: u64,
    /// Takes messages until it is interrupted.
    #[arg(short, long, conflicts_with_all = ["count", "wait"])]
    follow: bool,
    /// Prints the unchanged payloads. A newline follows each, unless you ask for one message.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    open: OpenArgs,
}

impl Args {
    pub(super) const fn follows(&self) -> bool {
        self.follow
    }

    /// Returns the acknowledgement that the flags request for each message.
    fn answer(&self) -> Option<Acknowledgement<'_>> {
        if let Some(reason) = &self.term {
            Some(Acknowledgement::Terminate(reason))
        } else if self.ack {
            Some(Acknowledgement::Done)
        } else if self.nak {
            Some(Acknowledgement::Retry(Duration::from_nanos(self.delay.unwrap_or(0))))
        } else {
            None
        }
    }
}

/// Runs the command.
pub(super) async fn run(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let sealer = args.open.opener(home.client.options())?;
    let consumer = args.choice.find(home).await?;
    let worker = Worker::new(home, &consumer, args.follow);
    let has_leases = consumer.info.config.ack_policy != AckPolicy::None;
    let acknowledgement = if has_leases { args.answer() } else { None };
    let wanted = if args.follow { usize::MAX } else { args.count as usize };
    let pipe = Pipe::of_stdout();
    let form = Form {
        is_json: home.json,
        raw_end: args.raw.then_some(if wanted == 1 { "" } else { "\n" }),
        // Without --follow, the parent process may wait for the command to exit before it reads.
        awaited: if args.follow && acknowledgement.is_some() { pipe } else { None },
    };

    // A returned message has used up one of its deliveries, so --follow prefetches few for a reader that may exit.
    let mut size = if args.follow { 1 } else { BATCH_MAX };
    let wait = Duration::from_nanos(args.wait);
    let mut prefetched = None;
    let mut taken = 0;
    while taken < wanted {
        if prefetched.is_none() && pipe.is_some_and(Pipe::is_closed) {
            return Err(PipeClosed.into());
        }
        let batch = match prefetched.take() {
            Some(batch) => batch?,
            None if args.nak && !args.follow => worker.take(wanted.min(COMMAND_BATCH_MAX), wait).await?,
            None => worker.take_timely(size.min(wanted - taken), wait).await?,
        };
        taken += batch.len();
        // A refused message is not acknowledged. It is redelivered after its lease, perhaps to a worker that has its
        // key.
        let accept = |pulled: &Pulled| Some((pulled.clone(), entry(pulled).accept(sealer.as_ref())?));
        let (accepted, entries): (Vec<_>, Vec<_>) = batch.iter().filter_map(accept).unzip();
        let processing = process(&worker, &accepted, entries, form, acknowledgement);
        let prefetches = !args.follow && !args.nak && !wait.is_zero() && !batch.is_empty() && taken < wanted;
        let printed;
        (printed, prefetched) = if prefetches {
            worker.take_during(processing, wanted - taken, wait).await
        } else {
            (processing.await, None)
        };
        let printed = printed?;
        if has_leases && printed.result.is_err() {
            worker.give_back(accepted.get(printed.count..).unwrap_or_default()).await;
            if let Some(Ok(unprinted)) = &prefetched {
                worker.give_back(unprinted).await;
            }
        }
        printed.result?;
        if args.follow {
            size = next_size(size, batch.len(), printed.duration);
        }
        // After --nak, another pull would get the messages that were just given back, and use up their deliveries.
        if !args.follow && (batch.is_empty() || args.nak) {
            break;
        }
    }

    ensure_none_refused(sealer.as_ref())?;
    if taken == 0 {
        return Err(nothing(&consumer, args.wait));
    }
    if acknowledgement.is_none() && has_leases && stderr_is_terminal() {
        complain("note", "without --ack, a message is delivered again when its lease is over");
    }
    Ok(ExitCode::SUCCESS)
}

/// Form of the printed messages, as for [`Entry::print`].
#[derive(Clone, Copy)]
struct Form {
    is_json: bool,
    raw_end: Option<&'static str>,
    /// Pipe whose reader must read each message before the next one is printed.
    awaited: Option<Pipe>,
}

/// Outcome of printing a batch.
struct Printed {
    /// Number of messages that were printed completely.
    count: usize,
    duration: Duration,
    /// Error that has stopped the output.
    result: anyhow::Result<()>,
}

/// Prints messages, and acknowledges each as soon as it is printed.
async fn process(
    worker: &Worker<'_>,
    batch: &[Pulled],
    entries: Vec<Entry>,
    form: Form,
    answer: Option<Acknowledgement<'_>>,
) -> anyhow::Result<Printed> {
    // A slow reader blocks the output, so another thread prints.
    let (progress, mut results) = mpsc::channel(COMMAND_BATCH_MAX);
    let printer = tokio::task::spawn_blocking(move || print(&entries, form, &progress));
    let Some(answer) = answer else { return Ok(printer.await?) };
    let printed = Cell::new(0);
    let answers = stream::poll_fn(|cx| results.poll_recv(cx)).zip(stream::iter(batch)).map(|((), pulled)| {
        printed.set(printed.get() + 1);
        worker.answer(pulled, answer)
    });
    tokio::select! {
        answered = answers.buffer_unordered(BATCH_MAX).try_collect::<()>() => answered?,
        never = worker.prolong(batch, &printed) => match never {},
    }
    Ok(printer.await?)
}

/// Prints messages up to the first error, and reports each to `progress`.
fn print(entries: &[Entry], form: Form, progress: &mpsc::Sender<()>) -> Printed {
    let began = Instant::now();
    let mut count = 0;
    let mut out = Out::new();
    let mut print_all = || {
        for entry in entries {
            entry.print(&mut out, form.is_json, form.raw_end)?;
            if let Some(pipe) = form.awaited {
                pipe.await_empty()?;
            }
            count += 1;
            progress.blocking_send(())?;
        }
        anyhow::Ok(())
    };
    let result = print_all();
    Printed { count, duration: began.elapsed(), result }
}

/// Returns the size of the next batch. The command pulls only as many messages as its reader can keep up with, and
/// leaves the rest to other workers.
fn next_size(size: usize, taken: usize, printing: Duration) -> usize {
    if printing > QUICK_BATCH {
        let fitting = taken as u128 * QUICK_BATCH.as_micros() / printing.as_micros();
        usize::try_from(fitting).unwrap_or(1).max(1)
    } else if taken == size {
        (2 * size).min(COMMAND_BATCH_MAX)
    } else {
        size
    }
}

fn entry(pulled: &Pulled) -> Entry {
    let Pulled { message, seq, deliveries } = pulled;
    let mut facts = vec![("deliveries", (*deliveries).into()), ("reply", message.reply().into())];
    facts.extend(pulled.origin().as_ref().map(origin_fact));
    Entry {
        seq: *seq,
        subject: message.subject().to_owned(),
        headers: message.headers(),
        payload: message.payload().to_vec(),
        facts,
    }
}

/// Returns the error for a pull without messages.
fn nothing(Consumer { title, stream, name, info }: &Consumer, wait_ns: u64) -> anyhow::Error {
    if info.pause_remaining.is_some() {
        let hint = format!(
            "to end the pause: glocal stream pause {} --consumer {} --resume",
            shell_word(stream),
            shell_word(name)
        );
        return with_hint(anyhow!("{title} is {}", state(info.pause_remaining)), hint);
    }
    let hint = match info.num_ack_pending {
        0 => "wait longer with --wait or --follow".to_owned(),
        open => format!("messages that are leased or delayed: {open}; wait longer with --wait or --follow"),
    };
    with_hint(anyhow!("{title} had no message within {}", show_duration(wait_ns)), hint)
}
