//! Rates of one connection on the log `RATES`: publishes with a number of them in flight, or a worker that awaits each
//! answer.
//!
//! The run fails if a request is refused, or if the stream does not have exactly the answered messages at the end.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use glocal_load::cpu::named_process;
use glocal_load::report::Measurement;
use glocal_wire::nats::client::encode_pub_into;
use serde_json::json;

use super::jetstream::{INBOX, ask, connect, receive};
use super::link::{Link, Tenants};

/// Number of publishes in flight while the stream is filled for a worker.
const FILL_WINDOW: usize = 1000;

#[derive(Debug, Args)]
pub(crate) struct Rates {
    #[command(flatten)]
    tenants: Tenants,
    /// Broker to read the CPU time of, `<name>=<pid>`.
    #[arg(long = "broker", value_parser = named_process)]
    brokers: Vec<(String, u32)>,
    /// Seconds after which the measurement ends.
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Number of messages after which it ends.
    #[arg(long, default_value_t = usize::MAX)]
    count: usize,
    /// Size of each payload in bytes.
    #[arg(long, default_value_t = 100)]
    size: usize,
    /// Number of publishes in flight. With 1, the client awaits each one.
    #[arg(long, default_value = "1")]
    window: NonZeroUsize,
    /// Number of subjects, which the messages have in turn.
    #[arg(long, default_value = "100")]
    subjects: NonZeroUsize,
    /// Value of the consumers' metadata `glocal.sync`.
    #[arg(long, default_value = "all")]
    sync: String,
    /// Durable consumers, each with a filter of its own. Only the first matches.
    #[arg(long, default_value_t = 0)]
    consumers: usize,
    /// Stores the messages first, and measures a worker that awaits each fetch and each acknowledgement.
    #[arg(long, requires = "count", requires = "consumers")]
    work: bool,
    /// Stores nothing, and measures round trips: each `PING` awaits its `PONG`.
    #[arg(long, conflicts_with = "work")]
    pings: bool,
}

pub(crate) async fn rates(options: Rates) -> Result<()> {
    let agent = options.tenants.authority()?.agent(options.tenants.numbers().start)?;
    let link = &mut connect(&agent, INBOX).await?;
    create(link, &options).await?;

    let mut stored = 0;
    if options.work {
        stored = publish(link, &options, FILL_WINDOW, Duration::MAX).await?;
    }
    let length = Duration::from_secs_f64(options.seconds);
    let measured = Measurement::begin("nats", &options.brokers);
    let count = if options.work {
        work(link, stored, length).await?
    } else if options.pings {
        ping(link, length).await?
    } else {
        stored = publish(link, &options, options.window.get(), length).await?;
        stored
    };
    let report = measured.end(count as u64);

    link.be_patient();
    let info = ask(link, &[("STREAM.INFO.RATES", "")]).await?;
    let messages = info["state"]["messages"].as_u64().context("the stream has no number of messages")?;
    ensure!(messages == stored as u64, "the stream has {messages} messages, but {stored} were answered");
    ask(link, &[("STREAM.DELETE.RATES", "")]).await?;
    report.print()
}

async fn create(link: &mut Link, options: &Rates) -> Result<()> {
    ask(link, &[("STREAM.CREATE.RATES", r#"{"name":"RATES","subjects":["rates.>"]}"#)]).await?;
    for number in 0..options.consumers {
        let name = format!("c{number}");
        let config = json!({
            "durable_name": name,
            "ack_policy": "explicit",
            "filter_subject": format!("rates.{number}.*"),
            "metadata": {"glocal.sync": options.sync},
        });
        let body = json!({"stream_name": "RATES", "config": config});
        ask(link, &[(format!("CONSUMER.CREATE.RATES.{name}"), body.to_string())]).await?;
    }
    Ok(())
}

/// Publishes for a time, and returns the number of stored messages.
async fn publish(link: &mut Link, options: &Rates, window: usize, length: Duration) -> Result<usize> {
    let payload = vec![b'x'; options.size];
    let subjects: Vec<_> = (0..options.subjects.get()).map(|number| format!("rates.0.{number}")).collect();
    let began = Instant::now();
    let mut sent = 0;
    let mut answered = 0;
    loop {
        let end = if began.elapsed() < length { options.count.min(answered + window) } else { sent };
        while sent < end {
            encode_pub_into(&mut link.output, subjects[sent % subjects.len()].as_bytes(), INBOX.as_bytes(), &payload)?;
            sent += 1;
        }
        if answered == sent {
            return Ok(answered);
        }
        receive(link, |_, answer, _| {
            ensure!(answer.starts_with(br#"{"stream""#), "a publish was answered with {}", answer.escape_ascii());
            answered += 1;
            Ok(())
        })
        .await?;
    }
}

/// Fetches and acknowledges messages one by one, and returns their number.
async fn work(link: &mut Link, stored: usize, length: Duration) -> Result<usize> {
    let began = Instant::now();
    let mut finished = 0;
    while finished < stored && began.elapsed() < length {
        let acknowledge_at = exchange(link, b"$JS.API.CONSUMER.MSG.NEXT.RATES.c0", br#"{"batch":1}"#).await?;
        exchange(link, &acknowledge_at, b"+ACK").await?;
        finished += 1;
    }
    Ok(finished)
}

/// Makes round trips for a time, and returns their number.
async fn ping(link: &mut Link, length: Duration) -> Result<usize> {
    let began = Instant::now();
    let mut count = 0;
    while began.elapsed() < length {
        link.output.extend_from_slice(b"PING\r\n");
        while !link.input.windows(4).any(|word| word == b"PONG") {
            link.exchange().await?;
        }
        link.input.clear();
        count += 1;
    }
    Ok(count)
}

/// Sends one request, and returns the reply subject of its answer.
async fn exchange(link: &mut Link, subject: &[u8], payload: &[u8]) -> Result<Vec<u8>> {
    encode_pub_into(&mut link.output, subject, INBOX.as_bytes(), payload)?;
    let mut answer = None;
    loop {
        receive(link, |reply, _, _| {
            answer = Some(reply.to_vec());
            Ok(())
        })
        .await?;
        if let Some(reply) = answer {
            return Ok(reply);
        }
    }
}
