//! `glocal reply`: replies to requests with a fixed payload, with the request's payload, or with a command's output.

use std::path::PathBuf;
use std::process::{ExitCode, Stdio};

use anyhow::Context as _;
use bytes::Bytes;
use glocal_client::{Client, Sealer};
use glocal_core::sender::{SENDER_HEADER, SENDER_PREFIX};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::shared::connection::connect::{ConnectArgs, narrate};
use crate::shared::messages::message::{Form, Received, print, report_ready};
use crate::shared::messages::sealing::{OpenArgs, check_size};
use crate::shared::terminal::failure::{WithHint as _, new_path, outcome_unknown};
use crate::shared::terminal::output::{Out, complain};
use crate::shared::terminal::runtime::{block_on, interrupted};

const EXAMPLES: &str = "\
Examples:
  glocal reply health ok                        always the same reply
  glocal reply echo --echo                      the request itself
  glocal reply time.now --command date          a command's output; the request is its input
  glocal reply jobs done --queue workers        one member of the group replies
  glocal reply once hi --count 1                exits after one reply
  glocal reply door opened --open               only sealed requests; the replies are sealed, too

A --command runs in 'sh -c', with GLOCAL_SUBJECT and GLOCAL_SENDER set. Each request is printed when
its reply is sent. The line 'subscribed' on standard error means that the broker has confirmed the
subscription.
With '$SENDER.' before the subject and without --open, GLOCAL_SENDER is <tenant>/<region>/<name>.";

/// Arguments of `glocal reply`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[command(group(clap::ArgGroup::new("answer").required(true).args(["payload", "echo", "command"])))]
pub(crate) struct Args {
    /// Subject or filter of the requests.
    subject: String,
    /// Payload of the replies.
    payload: Option<String>,
    /// Replies with the request's payload.
    #[arg(long)]
    echo: bool,
    /// Replies with the output of this shell command.
    #[arg(long, value_name = "COMMAND")]
    command: Option<String>,
    /// Queue group to join.
    #[arg(short, long, value_name = "GROUP")]
    queue: Option<String>,
    /// Exits after this number of replies.
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Does not print the requests.
    #[arg(long)]
    quiet: bool,
    /// Writes this file after the broker has confirmed the subscription.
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
        let result = tokio::select! {
            result = serve(&client, &args) => result,
            () = interrupted() => Ok(ExitCode::SUCCESS),
        };
        client.close().await;
        result
    })
}

async fn serve(client: &Client, args: &Args) -> anyhow::Result<ExitCode> {
    let sealer = args.open.opener(client.options())?;
    let subscription = client.subscribe(&args.subject, args.queue.as_deref()).await;
    let mut requests = subscription.hint("'glocal whoami' shows the identity that the broker sees")?;
    report_ready(args.ready_file.as_deref())?;
    tokio::spawn(narrate(client.clone()));
    let mut out = Out::new();
    let mut replied = 0;
    while args.count.is_none_or(|count| replied < count) {
        // Yield regularly so that signals are handled, because messages can arrive faster than they are decrypted.
        tokio::task::coop::consume_budget().await;
        let Some(request) = requests.next().await else {
            return Err(match requests.denied() {
                Some(denied) => denied.into(),
                None => anyhow::anyhow!("the connection is closed"),
            });
        };
        let Some(request) = Received::accept(request, sealer.as_ref()) else { continue };
        if !args.quiet {
            print(&mut out, &request, Form::Line)?;
            out.flush()?;
        }
        if request.message.reply().is_none() {
            continue;
        }
        let payload_bytes_max = client.whoami().max_payload as usize;
        let payload = reply_payload(args, &request, payload_bytes_max).await;
        match payload.and_then(|payload| seal_like_request(client, sealer.as_ref(), &request, payload)) {
            Ok(payload) => request.message.respond(payload).await.context("cannot answer")?,
            // A bad request must not stop the service.
            Err(error) => {
                complain("warning", &format!("{error:#}"));
                continue;
            }
        }
        replied += 1;
    }
    let flushed = client.flush().await;
    flushed.map_err(|error| outcome_unknown("the last answer", error, "it may have reached the requester"))?;
    Ok(ExitCode::SUCCESS)
}

/// Seals the reply if the request was sealed.
fn seal_like_request(
    client: &Client,
    sealer: Option<&Sealer>,
    request: &Received,
    payload: Vec<u8>,
) -> anyhow::Result<Bytes> {
    let Some((sealer, opened)) = sealer.zip(request.opened.as_ref()) else { return Ok(payload.into()) };
    let envelope = sealer.seal_reply(opened, &payload).context("no answer was sent")?;
    check_size(client, &payload, &envelope).context("no answer was sent")?;
    Ok(envelope)
}

async fn reply_payload(args: &Args, request: &Received, bytes_max: usize) -> anyhow::Result<Vec<u8>> {
    match (&args.payload, &args.command) {
        (Some(payload), _) => Ok(payload.clone().into_bytes()),
        (None, Some(command)) => run_command(command, request, &sender(args, request), bytes_max).await,
        (None, None) => Ok(request.payload().to_vec()),
    }
}

/// Returns the sender for a command. The sender header is trusted only if the subscription has requested it. For a
/// sealed request, the signer is used instead, because a signature is stronger proof.
fn sender(args: &Args, request: &Received) -> String {
    let headers = request.message.headers();
    let is_verified = args.subject.starts_with(SENDER_PREFIX) && request.opened.is_none();
    let verified = if is_verified { headers.value(SENDER_HEADER) } else { None };
    verified.or_else(|| request.sender()).unwrap_or_default().to_owned()
}

/// Runs `command` with the request's payload as its input, and returns its output of at most `max` bytes.
async fn run_command(command: &str, request: &Received, sender: &str, max: usize) -> anyhow::Result<Vec<u8>> {
    let mut child = tokio::process::Command::new("sh")
        .args(["-c", command])
        .env("GLOCAL_SUBJECT", request.message.subject())
        .env("GLOCAL_SENDER", sender)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot run '{command}'"))?;
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let feed = async {
        if let Some(mut stdin) = stdin {
            // The command may ignore its input.
            let _ = stdin.write_all(request.payload()).await;
        }
    };
    let collect = async {
        let mut output = Vec::new();
        if let Some(stdout) = stdout {
            stdout.take(max as u64 + 1).read_to_end(&mut output).await?;
        }
        std::io::Result::Ok(output)
    };
    // Write and read concurrently, because the command may block on its output before it has read all input.
    let ((), output) = tokio::join!(feed, collect);
    let output = output.with_context(|| format!("cannot read from '{command}'"))?;
    anyhow::ensure!(output.len() <= max, "'{command}' printed more than {max} bytes; no answer was sent");
    let status = child.wait().await.with_context(|| format!("cannot wait for '{command}'"))?;
    anyhow::ensure!(status.success(), "'{command}' failed ({status}); no answer was sent");
    Ok(output)
}
