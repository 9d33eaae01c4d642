//! `glocal request`: sends a request and prints the replies, or measures the latency of many requests.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use glocal_client::{Client, Replies, RequestError, Sealed, Sealer};

use crate::shared::connection::connect::ConnectArgs;
use crate::shared::messages::message::{Form, MessageArgs, Received, print};
use crate::shared::messages::sealing::{Sealing, ToArgs, require_opening_key, warn_refused};
use crate::shared::messages::{grants, outages};
use crate::shared::terminal::failure::{may_have_arrived, outcome_unknown, with_hint};
use crate::shared::terminal::output::{self, Out};
use crate::shared::terminal::runtime::block_on;
use crate::shared::terminal::units::seconds;

const EXAMPLES: &str = "\
Examples:
  glocal request time.now                       prints the first reply
  glocal request time.now '' --timeout 0.5      exit code 1 without a reply within 0.5 s
  glocal request jobs.status all --replies 5    prints up to five replies
  glocal request echo ping --repeat 1000        prints how long replies took
  glocal request door open --to lab/anna        sealed; only anna's sealed reply counts

The error 'no service answers' means that nobody receives the request. After a timeout, a service
may have received it. In ctrl and bulk, the request may also wait in a queue, such as that of a
stored MQTT session, and arrive later.

Exit codes: 0 a reply arrived, 1 no reply arrived, 2 wrong usage.";

/// Arguments of `glocal request`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Subject of the request.
    subject: String,
    /// Payload of the request.
    #[arg(default_value = "")]
    payload: String,
    /// Maximum time to wait for replies, such as 500ms; a number alone means seconds.
    #[arg(short, long, value_name = "DURATION", default_value = "5", value_parser = seconds)]
    timeout: Duration,
    /// Maximum number of replies to print; one is sufficient for success.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    replies: u64,
    /// Sends this number of requests, one after the other, and prints their latency instead of the replies.
    #[arg(long, value_name = "N", conflicts_with = "replies", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    repeat: Option<u64>,
    /// Prints one JSON object per reply.
    #[arg(long)]
    json: bool,
    /// Prints the unchanged replies, each followed by a newline.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    message: MessageArgs,
    #[command(flatten)]
    to: ToArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    block_on(async move {
        let client = args.connect.connect(false).await?;
        let result = print_replies_or_latency(&client, &args).await;
        client.close().await;
        result
    })
}

async fn print_replies_or_latency(client: &Client, args: &Args) -> anyhow::Result<ExitCode> {
    let sealing = args.to.sealing(client.options()).await?;
    if let Some(sealing) = &sealing {
        require_opening_key(&sealing.sealer)?;
    }
    match args.repeat {
        Some(count) => measure(client, args, sealing.as_ref(), count).await,
        None => print_replies(client, args, sealing.as_ref()).await,
    }
}

/// A request that waits for its replies.
struct Request<'s> {
    replies: Replies,
    sealed: Option<(&'s Sealer, Sealed)>,
    sent: Instant,
    timeout: Duration,
}

impl<'s> Request<'s> {
    async fn send(client: &Client, args: &Args, sealing: Option<&'s Sealing>) -> anyhow::Result<Self> {
        let mut publish = args.message.publish(&args.subject, args.payload.clone().into_bytes())?;
        let mut replies_max = usize::try_from(args.replies).unwrap_or(usize::MAX);
        let mut sealed = None;
        if let Some(sealing) = sealing {
            let request = sealing.seal_for(client, &args.subject, &publish.payload).await?;
            publish.payload = request.envelope();
            // A reply that fails verification must not count against the limit and displace a genuine reply.
            replies_max = usize::MAX;
            sealed = Some((&sealing.sealer, request));
        }
        let replies = client
            .request_many(publish, replies_max, args.timeout)
            .await
            .map_err(|error| explain_error(client, args, error))?;
        Ok(Self { replies, sealed, sent: Instant::now(), timeout: args.timeout })
    }

    /// Explains why no reply has arrived.
    fn failure(&self, client: &Client, args: &Args, error: RequestError) -> anyhow::Error {
        if !may_have_arrived(&error) || !self.replies.may_be_queued() {
            return explain_error(client, args, error);
        }
        let cut = self.replies.unreached().map(|outage| format!(", and {}", outage.cause())).unwrap_or_default();
        let cause =
            format!("{error}{cut}; it may wait in a queue, such as that of a stored MQTT session, and arrive later");
        let foreign = grants::owner(client, &args.subject).map(|owner| grants::timeout_hint(owner, &args.subject));
        let hint = "retry only if the request is safe to process twice; for a slow service, set a longer --timeout";
        outcome_unknown("the request", cause, foreign.as_deref().unwrap_or(hint))
    }

    /// Waits for the next reply that is not refused.
    async fn next(&mut self) -> Result<Received, RequestError> {
        loop {
            let message = self.replies.next().await?;
            let Some((sealer, request)) = &self.sealed else { return Ok(Received::unsealed(message)) };
            match sealer.open_reply(request, message.payload()) {
                Ok(opened) => return Ok(Received::opened(message, opened, sealer)),
                Err(error) => warn_refused(sealer, "a reply", &error),
            }
            // `replies` times out only when it is empty, and a flood of forged replies would keep it full.
            if self.sent.elapsed() > self.timeout {
                return Err(RequestError::Timeout);
            }
        }
    }
}

async fn print_replies(client: &Client, args: &Args, sealing: Option<&Sealing>) -> anyhow::Result<ExitCode> {
    let form = match (args.json, args.raw) {
        (true, _) => Form::Json,
        (_, true) => Form::Raw,
        _ => Form::Payload,
    };
    let mut request = Request::send(client, args, sealing).await?;
    let mut out = Out::new();
    for seen in 0..args.replies {
        match request.next().await {
            Ok(reply) => print(&mut out, &reply, form)?,
            // After a timeout, the command succeeds if at least one reply has arrived.
            Err(RequestError::Timeout) if seen > 0 => break,
            Err(error) => {
                out.flush()?;
                return Err(request.failure(client, args, error));
            }
        }
        out.flush()?;
    }
    Ok(ExitCode::SUCCESS)
}

fn explain_error(client: &Client, Args { subject, .. }: &Args, error: RequestError) -> anyhow::Error {
    if matches!(error, RequestError::NoResponders(_))
        && let Some(outage_error) = outages::unanswered(client, &error.to_string())
    {
        return outage_error;
    }
    if may_have_arrived(&error) {
        let foreign = grants::owner(client, subject).map(|owner| grants::timeout_hint(owner, subject));
        let hint = "a service may have received the request; if it is slow, set a longer --timeout";
        return outcome_unknown("the request", error, foreign.as_deref().unwrap_or(hint));
    }
    if let RequestError::Denied(denied) = &error
        && let Some(hint) = grants::refusal_hint(subject, denied)
    {
        return with_hint(error.into(), hint);
    }
    let hint = match &error {
        RequestError::NoResponders(_) => {
            "start a service of the same tenant with 'glocal reply'; another tenant's service has the subject \
             T.<tenant>.live.<name>"
        }
        RequestError::Denied(_) => "'glocal whoami' shows the identity that the broker sees",
        _ => return error.into(),
    };
    with_hint(error.into(), hint)
}

async fn measure(client: &Client, args: &Args, sealing: Option<&Sealing>, count: u64) -> anyhow::Result<ExitCode> {
    let mut times: Vec<Duration> = Vec::new();
    for _ in 0..count {
        let start = Instant::now();
        let mut request = Request::send(client, args, sealing).await?;
        request.next().await.map_err(|error| request.failure(client, args, error))?;
        times.push(start.elapsed());
    }
    times.sort_unstable();
    let min = quantile_us(&times, 0.0);
    let p50 = quantile_us(&times, 0.5);
    let p99 = quantile_us(&times, 0.99);
    let max = quantile_us(&times, 1.0);
    let json = serde_json::json!({"requests": count, "min_us": min, "p50_us": p50, "p99_us": p99, "max_us": max});
    output::print(args.json, &json, |out| {
        out.line(&format!("{count} requests: min {min} µs, p50 {p50} µs, p99 {p99} µs, max {max} µs"))
    })
}

/// Returns a quantile of sorted times, in microseconds. `share` is between 0 and 1.
fn quantile_us(times: &[Duration], share: f64) -> u128 {
    let last = times.len().saturating_sub(1);
    // The index is at most `last`, which an f64 represents exactly.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss)]
    let index = (last as f64 * share).round() as usize;
    times.get(index.min(last)).map_or(0, Duration::as_micros)
}
