//! `glocal stream put`: stores an argument, a file, standard input or its lines.

use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use glocal_client::Stored;
use glocal_client::{ErrorKind, Publish, RequestError, Storing, StreamError};
use glocal_core::limits::COMMAND_BATCH_MAX;
use glocal_core::text::shell_word;
use glocal_settings::human::duration_ns;
use glocal_tenant::names::schedules_prefix;
use serde_json::json;
use tokio::io::BufReader;
use tokio::sync::{Notify, mpsc};

use crate::shared::messages::grants;
use crate::shared::messages::message::header;
use crate::shared::messages::sealing::ToArgs;
use crate::shared::streams::home::Home;
use crate::shared::terminal::failure::{may_have_arrived, outcome_unknown, with_hint};
use crate::shared::terminal::fields::without_nulls;
use crate::shared::terminal::input::read_payload;
use crate::shared::terminal::lines::Lines;
use crate::shared::terminal::units::{from_now, time};

const EXAMPLES: &str = "\
Examples:
  glocal stream put orders.new 'one coffee'
  glocal stream put orders.new 'one coffee' --id 4711     a duplicate is not stored again
  glocal stream put orders.new tea --to lab/anna          only anna can read it
  glocal stream put orders.new --lines < orders.txt       one message per line
  glocal stream put orders.new --lines --raw < log        also empty lines, and every byte
  glocal stream put orders.remind 'table 4' --in 10m      is delivered in ten minutes
  glocal stream put orders.count now --every 1h --schedule orders-scheduled.count
  glocal stream purge orders --subject orders-scheduled.count     cancels this schedule
  glocal stream put readings.oven 210 --site plant        is stored at this site, or nowhere

Each printed line confirms that one message is on disk. If your broker is a site with a stream for
the subject, the message is on the site's disk. Otherwise it is on the home's disk.";

/// Arguments of `glocal stream put`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// Subject of the message. It selects the stream.
    subject: String,
    /// Payload; standard input by default.
    payload: Option<String>,
    /// Stores the contents of a file.
    #[arg(short, long, value_name = "PATH", conflicts_with_all = ["payload", "lines"])]
    file: Option<PathBuf>,
    /// Stores each non-empty line of standard input, and strips a byte order mark and CR.
    #[arg(short, long, conflicts_with_all = ["payload", "schedule"])]
    lines: bool,
    /// With --lines: keeps empty lines, and every byte except the line feeds.
    #[arg(long, requires = "lines", conflicts_with_all = ["payload", "file", "schedule"])]
    raw: bool,
    /// Message id, by which the stream detects duplicates. With --lines, the line number is appended.
    #[arg(long)]
    id: Option<String>,
    /// Header of the message; repeat for more.
    #[arg(short = 'H', long, value_name = "NAME=VALUE", value_parser = header)]
    header: Vec<(String, String)>,
    /// Schedules the message after a delay, such as 10m.
    #[arg(long = "in", value_name = "DURATION", value_parser = duration_ns, group = "when")]
    delay: Option<u64>,
    /// Schedules the message at a time, such as 2030-01-31T08:00:00Z. A date alone means its start in UTC.
    #[arg(long, value_name = "TIME", value_parser = time, group = "when")]
    at: Option<String>,
    /// Schedules the message repeatedly, at this interval.
    #[arg(long, value_name = "DURATION", value_parser = duration_ns, group = "when")]
    every: Option<u64>,
    /// Subject under which the schedule is stored; an earlier schedule there is replaced. The default is a new subject.
    #[arg(long, value_name = "SUBJECT", requires = "when")]
    schedule: Option<String>,
    #[command(flatten)]
    to: ToArgs,
}

/// Runs the command. After the first error it reads no more input, but still reports all messages that are stored.
pub(super) async fn run(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let own_site = scheduling_site(home, &args).await?;
    let home = own_site.as_ref().unwrap_or(home);
    let (sender, mut sent) = mpsc::channel(COMMAND_BATCH_MAX);
    let failed = Notify::new();
    let sending = async {
        tokio::select! {
            result = send_all(home, &args, sender) => result,
            () = failed.notified() => Ok(()),
        }
    };
    let confirming = async {
        let mut first_error = None;
        while let Some(Sent { line, subject, storing }) = sent.recv().await {
            let about = if args.lines { format!("line {line}") } else { subject.clone() };
            match storing.stored().await {
                Ok(stored) => print_confirmation(home, &args, line, &subject, &about, stored),
                Err(error) if first_error.is_none() => {
                    failed.notify_one();
                    first_error = Some(advised(home, &args, &about, &subject, error).await);
                    // The hint must not suggest `--site`, because this broker's site would have stored the message
                    // without that flag.
                    home.set_may_be_wrong_store(false);
                }
                Err(_) => {}
            }
        }
        match first_error {
            Some(error) => Err(error),
            None => Ok(()),
        }
    };
    let (read, confirmed) = tokio::join!(sending, confirming);
    confirmed?;
    read?;
    Ok(ExitCode::SUCCESS)
}

/// Prints that the message of an input line is stored under `subject`. `about` names the message for the user.
fn print_confirmation(home: &Home, args: &Args, line: u64, subject: &str, about: &str, stored: Stored) {
    let stream = stored.stream;
    let place = match &stored.site {
        Some(site) => format!("{stream} at site {site}"),
        None => stream.clone(),
    };
    let seq = stored.seq;
    let duplicate = stored.duplicate;
    let text = if duplicate {
        format!("{about} was already stored in {place} as message {seq}")
    } else if subject == args.subject {
        format!("{about} is stored in {place} as message {seq}")
    } else {
        format!("{} is scheduled under {subject}", args.subject)
    };
    let value = without_nulls(json!({
        "line": line, "subject": subject, "stream": stream, "seq": seq, "duplicate": duplicate, "site": stored.site,
    }));
    // Output errors are ignored. Otherwise a closed pipe would end the command successfully while input remains.
    let _ = home.print_result(&value, &text);
}

/// For a scheduled message, returns the site on the command's broker if that site stores the subject. A schedule
/// belongs to the store that would store its message if it were sent now.
async fn scheduling_site(home: &Home, args: &Args) -> anyhow::Result<Option<Home>> {
    if args.delay.or(args.every).is_none() && args.at.is_none() {
        return Ok(None);
    }
    let Some(site) = home.at_own_site().await else { return Ok(None) };
    match site.streams.stream_of(&args.subject).await {
        Ok(stream) => Ok(stream.map(|_| site)),
        // The tenant's rules may deny this client the API of a site.
        Err(StreamError::Request(RequestError::Denied(_))) => Ok(None),
        Err(error) => Err(site.advised(&args.subject, error)),
    }
}

/// Message that was sent, and awaits the store's acknowledgement.
struct Sent {
    /// Number of its line in the input.
    line: u64,
    subject: String,
    storing: Storing,
}

/// Sends the messages in order, and passes each to `sent`.
async fn send_all(home: &Home, args: &Args, sent: mpsc::Sender<Sent>) -> anyhow::Result<()> {
    let sealing = args.to.sealing(home.client.options()).await?;
    let at = args.delay.map(from_now).transpose()?.or_else(|| args.at.clone());
    let when = at.map(|at| format!("@at {at}")).or(args.every.map(|ns| format!("@every {}ms", ns / 1_000_000)));
    if when.is_some()
        && args.schedule.is_none()
        && let Some(owner) = grants::owner(&home.client, &args.subject)
    {
        let error = anyhow!("no grant lets you schedule messages in the streams of {owner}");
        return Err(with_hint(error, "store the message when it is due"));
    }
    // Without --schedule, each schedule gets a random subject below this prefix.
    let schedules = match (&when, &args.schedule) {
        (Some(_), None) => Some(schedules_prefix(&stream_of(home, &args.subject).await?)),
        _ => None,
    };
    let send = async |line: u64, payload: Vec<u8>| {
        let generated = schedules.as_ref().map(|token| format!("{token}.{:016x}", RandomState::new().hash_one(line)));
        let subject = args.schedule.clone().or(generated).unwrap_or_else(|| args.subject.clone());
        let id = args.id.as_ref().map(|id| if args.lines { format!("{id}-{line}") } else { id.clone() });
        let target = when.as_ref().map(|_| &args.subject);
        let builtin =
            [("Nats-Msg-Id", id.as_ref()), ("Nats-Schedule", when.as_ref()), ("Nats-Schedule-Target", target)];
        let builtin = builtin.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let mut publish = Publish::new(&subject, payload);
        if let Some(sealing) = &sealing {
            // A scheduled message is sealed for the subject on which it will appear.
            publish.payload = sealing.seal_for(&home.client, &args.subject, &publish.payload).await?.envelope();
        }
        for (name, value) in builtin.chain(args.header.iter().map(|(name, value)| (name.as_str(), value))) {
            publish.headers.add(name, value).with_context(|| format!("header '{name}'"))?;
        }
        // The channel slot is reserved first, so that no message is sent whose acknowledgement would not be reported.
        let permit = sent.reserve().await?;
        let storing = home.streams.send(publish).await.map_err(|error| home.advised(&subject, error))?;
        permit.send(Sent { line, subject, storing });
        anyhow::Ok(())
    };
    let payload_max = home.client.whoami().max_payload as usize;
    if !args.lines {
        return send(1, read_payload(args.payload.as_deref(), args.file.as_deref(), payload_max).await?).await;
    }
    let mut lines = Lines::new(BufReader::new(tokio::io::stdin()), payload_max, args.raw);
    while let Some(line) = lines.next().await? {
        send(line.number, line.payload).await?;
    }
    Ok(())
}

async fn stream_of(home: &Home, subject: &str) -> anyhow::Result<String> {
    home.stream_of(subject).await?.ok_or_else(|| {
        let first = shell_word(subject.split('.').next().unwrap_or(subject));
        let hint =
            format!("'glocal stream list' shows the stored subjects; to store this one: glocal stream create {first}");
        with_hint(anyhow!("{} stores the subject '{subject}'", home.with_site_name("no stream")), hint)
    })
}

/// Explains why a message was not stored. Further requests find the cause if no store has responded.
async fn advised(home: &Home, args: &Args, about: &str, subject: &str, error: StreamError) -> anyhow::Error {
    if let StreamError::Request(error) = &error
        && let Some(advised) = advised_under_grant(home, about, subject, error)
    {
        return advised;
    }
    let is_unanswered = matches!(error, StreamError::Request(RequestError::NoResponders(_)));
    // Without --site, the error does not identify the store that has failed.
    if (is_unanswered || error.kind() == Some(ErrorKind::Unavailable))
        && let Some(site) = home.at_own_site().await
        && let Err(refusal) = site.streams.stream_of(subject).await
        && refusal.kind() == Some(ErrorKind::Unavailable)
    {
        return site.advised(about, refusal);
    }
    match error {
        _ if is_unanswered => match stream_of(home, &args.subject).await {
            Err(missing) => missing,
            Ok(stream) if subject != args.subject && matches!(home.stream_of(subject).await, Ok(None)) => {
                let error = anyhow!("stream {stream} does not store the subject '{subject}' of the schedule");
                with_hint(error, "name a subject of this stream with --schedule")
            }
            Ok(_) if home.site().is_some() => {
                let error = anyhow!("{about}: {} takes only messages that enter at its own broker", home.store());
                with_hint(error, "nothing is stored; connect to that broker with --server or --context")
            }
            Ok(_) => home.advised(about, error),
        },
        StreamError::Request(error) if may_have_arrived(&error) => {
            let hint = "the message may be stored, if a stream has this subject; with --id, a retry is safe";
            outcome_unknown(about, error, hint)
        }
        _ => home.advised(about, error),
    }
}

/// Returns the error for a subject of another tenant, whose streams the client's own home cannot look up.
fn advised_under_grant(home: &Home, about: &str, subject: &str, error: &RequestError) -> Option<anyhow::Error> {
    let owner = grants::owner(&home.client, subject)?;
    match error {
        RequestError::NoResponders(_) => {
            let error = anyhow!("{about}: the streams of {owner} are out of reach");
            Some(with_hint(error, "nothing is stored; try again later"))
        }
        RequestError::Denied(denied) => {
            Some(with_hint(anyhow!("{about}: {error}"), grants::refusal_hint(subject, denied)?))
        }
        RequestError::Timeout => Some(outcome_unknown(about, error.clone(), &grants::timeout_hint(owner, subject))),
        _ => None,
    }
}
