//! Times of searches in the large log `LOG` of a tenant: `METRICS`, new consumers, and the last message of a subject.
//!
//! The log begins with one message on `log.first`, and ends with one message for each of 100 consumers. One of 997
//! messages is deleted. A run fails if a search has a wrong result.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use glocal_load::report::{Measurement, Report};
use serde_json::{Value, json};

use super::WINDOW;
use super::jetstream::{INBOX, ask, connect, receive};
use super::link::{Link, Tenants};

const CONSUMERS: u64 = 100;
const DELETED_EVERY: u64 = 997;
/// Pause before each search, after which the home has emptied its cache of rows.
const PAUSE: Duration = Duration::from_millis(1100);

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Subjects {
    /// 10 subjects.
    Few,
    /// 100,000 subjects: a token with 1,000 values, and one with 100.
    Many,
    /// 100,000 subjects: a long token with 25,000 values, and one with 4.
    Long,
}

#[derive(Debug, Args)]
pub(crate) struct Searches {
    subjects: Subjects,
    #[command(flatten)]
    tenants: Tenants,
    /// Number of messages in the log.
    #[arg(long)]
    count: u64,
    /// Creates the log and its consumers, instead of searching it.
    #[arg(long)]
    fill: bool,
}

impl Searches {
    /// Returns the two tokens after `log.` in the subject of a message between the first one and those of the
    /// consumers.
    fn tokens(&self, seq: u64) -> (u64, u64) {
        let scatter = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let random = scatter(scatter(seq) >> 20) >> 20;
        match self.subjects {
            Subjects::Few => (random % 5, random / 5 % 2),
            Subjects::Many => (random % 1000, random / 1000 % 100),
            Subjects::Long => (scatter(random % 25_000), random / 25_000 % 4),
        }
    }

    fn subject(&self, seq: u64) -> String {
        if seq == 1 {
            return "log.first".to_owned();
        }
        if seq + CONSUMERS > self.count {
            return format!("log.rare-{}", self.count - seq);
        }
        let (first, second) = self.tokens(seq);
        format!("log.{first}.{second}")
    }

    /// Returns filters, each with the sequences that it matches.
    fn filters(&self) -> [(String, Vec<u64>); 4] {
        let (first, second) = self.tokens(2);
        let matching = |fits: &dyn Fn((u64, u64)) -> bool| {
            let kept = (2..=self.count - CONSUMERS).filter(|seq| !seq.is_multiple_of(DELETED_EVERY));
            kept.filter(|seq| fits(self.tokens(*seq))).collect()
        };
        [
            ("log.first".to_owned(), vec![1]),
            (format!("log.{first}.{second}"), matching(&|tokens| tokens == (first, second))),
            (format!("log.{first}.>"), matching(&|tokens| tokens.0 == first)),
            (format!("log.*.{second}"), matching(&|tokens| tokens.1 == second)),
        ]
    }
}

/// Fills the log, or reports the time of the slowest search of each kind.
pub(crate) async fn searches(options: Searches) -> Result<()> {
    ensure!(options.count > 2 * CONSUMERS, "the log needs more than {} messages", 2 * CONSUMERS);
    let agent = options.tenants.authority()?.agent(options.tenants.numbers().start)?;
    let link = &mut connect(&agent, INBOX).await?;
    link.be_patient();
    if options.fill {
        let measured = Measurement::begin("nats", &[]);
        fill(link, &options).await?;
        return measured.end(options.count).print();
    }

    // The first request waits until the home has opened the tenant.
    ask(link, &[("INFO", "")]).await?;
    let (metrics, metrics_ms) = time(link, "METRICS", json!({})).await?;
    let figures = metrics["metrics"].as_array().into_iter().flatten();
    let waiting = figures.filter(|figures| figures["pending"] == 1 && figures["oldest_age"] != 0).count();
    ensure!(waiting as u64 == CONSUMERS, "METRICS was answered with {metrics}");

    let mut consumer_ms = 0_f64;
    let mut last_ms = 0_f64;
    for (filter, matching) in options.filters() {
        let (info, ms) = time(link, "CONSUMER.CREATE.LOG.new", consumer("new", &filter)).await?;
        ensure!(info["num_pending"] == matching.len(), "{} messages match '{filter}', but: {info}", matching.len());
        consumer_ms = consumer_ms.max(ms);
        ask(link, &[("CONSUMER.DELETE.LOG.new", "")]).await?;

        let (last, ms) = time(link, "STREAM.MSG.GET.LOG", json!({ "last_by_subj": filter })).await?;
        ensure!(last["message"]["seq"].as_u64().as_ref() == matching.last(), "the last of '{filter}' is not {last}");
        last_ms = last_ms.max(ms);
    }
    Report::new("nats").with("metrics_ms", metrics_ms).with("consumer_ms", consumer_ms).with("last_ms", last_ms).print()
}

/// Returns the answer to a request, and its time in milliseconds.
async fn time(link: &mut Link, subject: &str, body: Value) -> Result<(Value, f64)> {
    tokio::time::sleep(PAUSE).await;
    let began = Instant::now();
    let answer = ask(link, &[(subject, &*body.to_string())]).await?;
    Ok((answer, began.elapsed().as_secs_f64() * 1000.0))
}

fn consumer(name: &str, filter: &str) -> Value {
    let config = json!({ "durable_name": name, "ack_policy": "explicit", "filter_subject": filter });
    json!({ "stream_name": "LOG", "config": config })
}

async fn fill(link: &mut Link, options: &Searches) -> Result<()> {
    ask(link, &[("STREAM.CREATE.LOG", r#"{"name":"LOG","subjects":["log.>"]}"#)]).await?;
    let mut sent = 0;
    let mut answered = 0;
    while answered < options.count {
        while sent < options.count.min(answered + WINDOW as u64) {
            sent += 1;
            write!(link.output, "PUB {} {INBOX} 16\r\n{sent:016}\r\n", options.subject(sent))?;
        }
        receive(link, |_, answer, _| {
            ensure!(!answer.starts_with(br#"{"error"#), "a publish was answered with {}", answer.escape_ascii());
            answered += 1;
            Ok(())
        })
        .await?;
    }

    for number in 0..CONSUMERS {
        let body = consumer(&number.to_string(), &format!("log.rare-{number}"));
        ask(link, &[(format!("CONSUMER.CREATE.LOG.{number}"), body.to_string())]).await?;
    }
    for number in 1..=(options.count - CONSUMERS) / DELETED_EVERY {
        ask(link, &[("STREAM.MSG.DELETE.LOG", &*json!({ "seq": number * DELETED_EVERY }).to_string())]).await?;
    }
    Ok(())
}
