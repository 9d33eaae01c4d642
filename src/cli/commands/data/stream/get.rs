//! `glocal stream get`: reads stored messages without a consumer.

use std::process::ExitCode;
use std::time::Duration;

use glocal_client::{ErrorKind, Headers, OpenError, Origin, Sealer, StoredMessage};
use glocal_core::backoff::Backoff;
use glocal_tenant::names::name;
use serde_json::{Value, json};

use super::damage;
use super::filters::warn_of_no_match;
use crate::shared::messages::message::object;
use crate::shared::messages::sealing::{OpenArgs, facts, refused, warn_refused};
use crate::shared::streams::home::{Home, is_damage};
use crate::shared::terminal::output::{Out, complain, counted, escape};
use crate::shared::terminal::units::show_time;

const EXAMPLES: &str = "\
Examples:
  glocal stream get events                                prints 'sequence subject payload' lines
  glocal stream get events --follow                       also waits for new messages
  glocal stream get events --from 100 --count 10
  glocal stream get events --last --subject events.door   the newest message of a subject
  glocal stream get readings --json | jq .origin          identity, and where and when first stored
  glocal stream get images 7 --raw > cat.png
  glocal stream get orders --open --signed-by alice.pem   only what alice has sealed for you";

/// Shortest and longest interval at which `--follow` polls for a new message.
const POLL_INTERVALS: Backoff<Duration> =
    Backoff { first: Duration::from_millis(25), longest: Duration::from_millis(400) };

/// Arguments of `glocal stream get`.
#[derive(Debug, clap::Args)]
// Here, `--from` is a sequence.
#[command(after_help = EXAMPLES, mut_arg("signed_by", |flag| flag.long("signed-by").visible_alias(None)))]
pub(super) struct Args {
    /// Name of the stream.
    #[arg(value_parser = name)]
    stream: String,
    /// Sequence number of the only message to print; all messages by default.
    #[arg(conflicts_with_all = ["subject", "last", "from", "count"])]
    sequence: Option<u64>,
    /// Prints only messages that match this filter.
    #[arg(long, value_name = "FILTER", default_value = ">")]
    subject: String,
    /// Prints only the newest message.
    #[arg(long, conflicts_with_all = ["from", "count"])]
    last: bool,
    /// First sequence number to print.
    #[arg(long, value_name = "SEQUENCE", default_value_t = 1)]
    from: u64,
    /// Maximum number of messages.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<u64>,
    /// Waits for new messages, even across restarts, until you interrupt the command.
    #[arg(short, long, conflicts_with_all = ["sequence", "last"])]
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
}

/// Runs the command.
pub(super) async fn run(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let sealer = args.open.opener(home.client.options())?;
    let selector = match args.sequence {
        Some(seq) => json!({ "seq": seq }),
        None if args.last => json!({ "last_by_subj": args.subject }),
        None => return print_range(home, &args, sealer.as_ref()).await,
    };
    print_one(home, &args, sealer.as_ref(), selector).await
}

/// Prints the message that `selector` selects. Fails if it is missing or cannot be opened.
async fn print_one(home: &Home, args: &Args, sealer: Option<&Sealer>, selector: Value) -> anyhow::Result<ExitCode> {
    let mut out = Out::new();
    let entry = Entry::read(home, &args.stream, selector).await;
    if entry.is_err() && args.last {
        warn_of_no_match(home, &args.stream, &args.subject).await;
    }
    let mut entry = entry?;
    if let Some(sealer) = sealer {
        entry.open(sealer).map_err(|error| refused(&format!("message {}", entry.seq), &error))?;
    }
    let raw_end = if args.raw { Some("") } else { None };
    entry.print(&mut out, home.json, raw_end)?;
    out.finish()
}

/// Prints the matching messages from `--from` onwards. Skips those that cannot be opened, and then fails at the end.
async fn print_range(home: &Home, args: &Args, sealer: Option<&Sealer>) -> anyhow::Result<ExitCode> {
    let mut out = Out::new();

    let separator = if args.count == Some(1) { "" } else { "\n" };
    let raw_end = if args.raw { Some(separator) } else { None };
    let mut from = args.from;
    for number in 0..args.count.unwrap_or(u64::MAX) {
        let mut entry = Entry::next(home, &args.stream, &args.subject, &mut from).await?;
        if entry.is_none() && number == 0 {
            warn_of_no_match(home, &args.stream, &args.subject).await;
        }
        if entry.is_none() && args.follow {
            entry = Some(await_next(home, args, &mut from).await?);
        }
        let Some(entry) = entry else { break };
        let Some(entry) = entry.accept(sealer) else { continue };
        entry.print(&mut out, home.json, raw_end)?;
    }
    ensure_none_refused(sealer)?;
    out.finish()
}

/// Polls for the next matching message. Polling needs no consumer, and therefore no additional permissions.
async fn await_next(home: &Home, args: &Args, from: &mut u64) -> anyhow::Result<Entry> {
    let mut pause = POLL_INTERVALS.first;
    let mut last_seq: Option<u64> = None;
    loop {
        if let Some(entry) = Entry::next(home, &args.stream, &args.subject, from).await? {
            return Ok(entry);
        }
        // No message up to `last_seq` matches, so the next search begins after it.
        if let Some(seq) = last_seq {
            *from = seq.saturating_add(1).max(*from);
        }
        tokio::time::sleep(pause).await;
        pause = POLL_INTERVALS.after(pause);
        // Only an idle stream is asked for its state, so that a busy one causes no additional requests.
        let info = if pause == POLL_INTERVALS.longest { home.optional_stream_info(&args.stream).await } else { None };
        last_seq = info.map(|info| info.state.last_seq);
        if let Some(seq) = last_seq
            && *from > args.from
            && seq.saturating_add(1) < *from
        {
            complain("warning", &format!("the stream has gone back to message {seq}, as after a restore"));
            *from = seq + 1;
        }
    }
}

/// Fails if a message was skipped, because the output is then incomplete.
pub(super) fn ensure_none_refused(sealer: Option<&Sealer>) -> anyhow::Result<()> {
    let count = sealer.map_or(0, Sealer::refused);
    anyhow::ensure!(count == 0, "{} could not be opened", counted(count, "message"));
    Ok(())
}

/// A stored message, ready to print.
pub(super) struct Entry {
    pub(super) seq: u64,
    pub(super) subject: String,
    pub(super) headers: Headers,
    pub(super) payload: Vec<u8>,
    /// Further members for JSON output.
    pub(super) facts: Vec<(&'static str, Value)>,
}

impl Entry {
    /// Reads the message that `which` selects.
    pub(super) async fn read(home: &Home, stream: &str, which: Value) -> anyhow::Result<Self> {
        match home.streams.message(stream, which.clone()).await {
            Ok(message) => Ok(message.into()),
            Err(error) => Err(damage::advised(home, stream, &which, error).await),
        }
    }

    /// Reads one message. Returns `None` if it is damaged.
    pub(super) async fn read_if_undamaged(home: &Home, stream: &str, seq: u64) -> anyhow::Result<Option<Self>> {
        match home.streams.message(stream, json!({ "seq": seq })).await {
            Ok(message) => Ok(Some(message.into())),
            Err(error) if is_damage(&error) => Ok(None),
            Err(error) => Err(home.advised(stream, error)),
        }
    }

    /// Reads the first matching message with a sequence of at least `from`, and advances `from` past it.
    pub(super) async fn next(home: &Home, stream: &str, filter: &str, from: &mut u64) -> anyhow::Result<Option<Self>> {
        let which = json!({ "seq": from, "next_by_subj": filter });
        let entry = loop {
            match home.streams.message(stream, which.clone()).await {
                Ok(message) => break Some(Self::from(message)),
                Err(error) if error.kind() == Some(ErrorKind::NoMessage) => break None,
                Err(error) if error.is_outage() => home.wait_for_retry(stream, error).await?,
                Err(error) => return Err(damage::advised(home, stream, &which, error).await),
            }
        };
        home.note_response();
        if let Some(entry) = &entry {
            *from = entry.seq.saturating_add(1);
        }
        Ok(entry)
    }

    /// Decrypts and verifies a sealed message, and replaces the subject and the payload with the signed ones.
    fn open(&mut self, sealer: &Sealer) -> Result<(), OpenError> {
        let opened = sealer.open_stored(None, &self.payload)?;
        self.subject = opened.subject().to_owned();
        self.payload = opened.payload().to_vec();
        self.facts.extend(facts(&opened));
        Ok(())
    }

    /// Opens the message if there is a sealer. Warns and returns `None` if it is refused.
    pub(super) fn accept(mut self, sealer: Option<&Sealer>) -> Option<Self> {
        if let Some(sealer) = sealer
            && let Err(error) = self.open(sealer)
        {
            warn_refused(sealer, &format!("message {}", self.seq), &error);
            return None;
        }
        Some(self)
    }

    /// Returns the message as a JSON object.
    pub(super) fn json(&self) -> Value {
        let facts = self.facts.iter().cloned().chain([("seq", self.seq.into())]);
        object(&self.subject, &self.headers, &self.payload, facts)
    }

    /// Prints the message and flushes the output. With `raw_end`, it prints only the payload and this text.
    pub(super) fn print(&self, out: &mut Out, is_json: bool, raw_end: Option<&str>) -> anyhow::Result<()> {
        match raw_end {
            Some(end) => out.raw(&self.payload).and_then(|()| out.bytes(end.as_bytes())),
            None if is_json => out.json(&self.json()),
            None => out.line(&format!("{} {} {}", self.seq, escape(self.subject.as_bytes()), escape(&self.payload))),
        }?;
        out.flush()
    }
}

impl From<StoredMessage> for Entry {
    fn from(StoredMessage { seq, subject, time, headers, payload, origin, .. }: StoredMessage) -> Self {
        let facts = vec![("time", show_time(time).into()), origin_fact(&origin)];
        Self { seq, subject, headers, payload: payload.into(), facts }
    }
}

/// Returns the JSON member `origin`: the message's identity, and where and when it was first stored.
pub(super) fn origin_fact(origin: &Origin) -> (&'static str, Value) {
    ("origin", origin.json())
}
