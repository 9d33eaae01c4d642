//! The queue over HTTP. Each connection has one request at a time, as with ordinary clients.

use std::cell::Cell;
use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf as _, BytesMut};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::link::{Agent, Link};
use super::{Ledger, WINDOW};

/// Messages that are due, and that no connection has taken yet.
pub(super) struct Unsent {
    count: Semaphore,
    first: Cell<usize>,
}

#[derive(Deserialize)]
struct Job {
    data: String,
    ack: String,
}

impl Unsent {
    pub(super) const fn new() -> Self {
        Self { count: Semaphore::const_new(0), first: Cell::new(0) }
    }

    async fn take(&self) -> Result<usize> {
        self.count.acquire().await?.forget();
        Ok(self.first.replace(self.first.get() + 1))
    }
}

/// Creates the queue, starts its publishers and workers, and returns a connection for [`remove`].
pub(super) async fn prepare(agent: &Agent, ledger: &Rc<Ledger>, tasks: &mut JoinSet<Result<()>>) -> Result<Link> {
    let mut link = agent.connect(b"", None).await?;
    let stream = format!(r#"{{"subjects":["jobs.>"],{}}}"#, ledger.options.config);
    request(&mut link, "PUT /v1/streams/JOBS", "", &stream).await?;
    let consumer = json!({"max_ack_pending": WINDOW}).to_string();
    request(&mut link, "PUT /v1/streams/JOBS/consumers/workers", "", &consumer).await?;
    for _ in 0..ledger.options.publishers.unwrap_or(ledger.options.workers).max(1) {
        tasks.spawn_local(send(agent.connect(b"", None).await?, Rc::clone(ledger)));
    }
    for _ in 0..ledger.options.workers {
        tasks.spawn_local(work(agent.connect(b"", None).await?, Rc::clone(ledger)));
    }
    Ok(link)
}

/// Gives each message to the connections when it is due.
pub(super) async fn publish(ledger: &Ledger) -> Result<()> {
    let began = Instant::now();
    while let Some(due) = ledger.due(began).await? {
        ledger.unsent.count.add_permits(due.len());
    }
    Ok(())
}

/// Deletes the queue and returns the number of messages that it had.
pub(super) async fn remove(link: &mut Link) -> Result<u64> {
    let info: Value = serde_json::from_slice(&request(link, "GET /v1/streams/JOBS", "", "").await?)?;
    request(link, "DELETE /v1/streams/JOBS", "", "").await?;
    info["state"]["messages"].as_u64().context("the stream has no number of messages")
}

async fn send(mut link: Link, ledger: Rc<Ledger>) -> Result<()> {
    loop {
        let number = ledger.unsent.take().await?;
        let target = format!("POST /v1/publish/jobs.{}", number % ledger.options.subjects);
        let id = if ledger.options.ids { format!("Nats-Msg-Id: {number}\r\n") } else { String::new() };
        request(&mut link, &target, &id, &ledger.payload(number)).await?;
        ledger.stored(number);
    }
}

async fn work(mut link: Link, ledger: Rc<Ledger>) -> Result<()> {
    let next = format!("POST /v1/streams/JOBS/consumers/workers/next?batch={}&wait_ms=1000", ledger.options.batch);
    loop {
        let body = request(&mut link, &next, "", "").await?;
        if body.is_empty() {
            continue;
        }
        let mut numbers = Vec::new();
        let mut acks = Vec::new();
        for job in serde_json::from_slice::<Vec<Job>>(&body)? {
            numbers.push(ledger.delivered(&STANDARD.decode(job.data)?)?);
            acks.push(json!({"ack": job.ack}));
        }
        let answers = request(&mut link, "POST /v1/acks", "", &Value::from(acks).to_string()).await?;
        ensure!(!str::from_utf8(&answers)?.contains("stale"), "an acknowledgement is stale");
        numbers.into_iter().for_each(|number| ledger.finish(number));
    }
}

/// Returns the body of the answer. Fails unless its status is a success.
async fn request(link: &mut Link, target: &str, headers: &str, body: &str) -> Result<BytesMut> {
    let length = body.len();
    write!(link.output, "{target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n{headers}\r\n{body}")?;
    let head_bytes = loop {
        match link.input.windows(4).position(|window| window == b"\r\n\r\n") {
            Some(end) => break end + 4,
            None => link.exchange().await?,
        }
    };
    let head = str::from_utf8(&link.input[..head_bytes])?.to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0").parse()?;
    link.input.advance(head_bytes);
    while link.input.len() < length {
        link.exchange().await?;
    }
    let answer = link.input.split_to(length);
    ensure!(head.starts_with("http/1.1 2"), "{target} was answered with {}", answer.escape_ascii());
    Ok(answer)
}
