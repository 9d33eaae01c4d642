//! Work on the large stream `BIG` of a tenant, beside which another load measures the tenant's queue.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, ValueEnum};
use glocal_load::report::Measurement;
use serde_json::{Value, json};

use super::jetstream::{INBOX, ask, connect, receive};
use super::link::{Link, Tenants};

/// Maximum size of the publishes that wait for their answers, in bytes.
const WINDOW_BYTES: usize = 1 << 20;
/// Speed of a slow reader in bytes per second.
const REPLAY_BYTES_PER_S: f64 = 2e6;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Work {
    /// Stores `--count` messages on one subject, and one more on another.
    Fill,
    /// Purges the first subject.
    Purge,
    /// Asks for `METRICS` again and again, with consumers that must search for their only message.
    Metrics,
    /// Creates and deletes a consumer with a filter, again and again.
    Consumers,
    /// Pulls all messages at once, and reads them at 2 MB/s.
    Replay,
}

#[derive(Debug, Args)]
pub(crate) struct Background {
    work: Work,
    #[command(flatten)]
    tenants: Tenants,
    /// Number of messages to store.
    #[arg(long, default_value_t = 0)]
    count: usize,
    /// Size of their payloads in bytes.
    #[arg(long, default_value_t = 16)]
    size: usize,
    /// Repeated work ends when this file exists.
    #[arg(long, default_value = "/")]
    until: PathBuf,
}

/// Does the work, and reports as `count` the number of its messages or requests.
pub(crate) async fn background(options: Background) -> Result<()> {
    let agent = options.tenants.authority()?.agent(options.tenants.numbers().start)?;
    let link = &mut connect(&agent, INBOX).await?;
    let measured = Measurement::begin("nats", &[]);
    let mut count = 0;
    match options.work {
        Work::Fill => count = fill(link, &options).await?,
        Work::Purge => {
            link.be_patient();
            let answer = request(link, "STREAM.PURGE.BIG", json!({ "filter": "big.many" })).await?;
            count = answer["purged"].as_u64().unwrap_or(0);
        }
        Work::Metrics => {
            create_consumer(link, "searches", "big.one").await?;
            while !options.until.exists() {
                request(link, "METRICS", json!({})).await?;
                count += 1;
            }
        }
        Work::Consumers => {
            while !options.until.exists() {
                create_consumer(link, "passing", "big.many").await?;
                request(link, "CONSUMER.DELETE.BIG.passing", json!({})).await?;
                count += 1;
            }
        }
        Work::Replay => count = replay(link, &options).await?,
    }
    measured.end(count).print()
}

async fn request(link: &mut Link, subject: &str, body: Value) -> Result<Value> {
    ask(link, &[(subject, &*body.to_string())]).await
}

async fn create_consumer(link: &mut Link, name: &str, filter: &str) -> Result<Value> {
    let config = json!({ "durable_name": name, "ack_policy": "none", "filter_subject": filter });
    request(link, &format!("CONSUMER.CREATE.BIG.{name}"), json!({ "stream_name": "BIG", "config": config })).await
}

async fn fill(link: &mut Link, options: &Background) -> Result<u64> {
    request(link, "STREAM.CREATE.BIG", json!({ "name": "BIG", "subjects": ["big.*"] })).await?;
    let payload = "x".repeat(options.size);
    let window = WINDOW_BYTES / (options.size + 256);
    let mut sent = 0;
    let mut answered = 0;
    while answered <= options.count {
        while sent <= options.count && sent < answered + window {
            let subject = if sent < options.count { "big.many" } else { "big.one" };
            write!(link.output, "PUB {subject} {INBOX} {}\r\n{payload}\r\n", options.size)?;
            sent += 1;
        }
        let count = |_: &[u8], answer: &[u8], _: &mut _| {
            anyhow::ensure!(
                !answer.starts_with(br#"{"error"#),
                "a publish was answered with {}",
                answer.escape_ascii()
            );
            answered += 1;
            Ok(())
        };
        receive(link, count).await?;
    }
    Ok(options.count as u64)
}

async fn replay(link: &mut Link, options: &Background) -> Result<u64> {
    create_consumer(link, "replays", "big.many").await?;
    write!(link.output, "PUB $JS.API.CONSUMER.MSG.NEXT.BIG.replays {INBOX} 7\r\n1000000\r\n")?;
    let mut messages = 0;
    while !options.until.exists() {
        let mut bytes = 0;
        let count = |_: &[u8], payload: &[u8], _: &mut _| {
            bytes += payload.len();
            messages += 1;
            Ok(())
        };
        receive(link, count).await?;
        tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / REPLAY_BYTES_PER_S)).await;
    }
    Ok(messages)
}
