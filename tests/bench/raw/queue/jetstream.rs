//! The queue as the stream `JOBS` with the consumer `workers`.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf as _, BytesMut};
use clap::Args;
use glocal_load::report::Measurement;
use glocal_wire::nats::client::{ServerNext, ServerOp, encode_pub_into, next_server_op};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::link::{Agent, Link, Tenants};
use super::{Ledger, WINDOW};
use crate::wire::{NATS_CONNECT, NATS_LIMITS};

/// Number of tenants that create their streams at the same time.
const CREATORS_MAX: usize = 64;
/// Inbox of a tenant's first connection.
pub(super) const INBOX: &str = "_INBOX.first";

#[derive(Debug, Args)]
pub(crate) struct CreateStreams {
    #[command(flatten)]
    tenants: Tenants,
    /// Streams of each tenant.
    #[arg(long, default_value_t = 1)]
    streams: usize,
    /// Beginning of their names.
    #[arg(long, default_value = "idle")]
    prefix: String,
    /// Filters of each stream.
    #[arg(long, default_value_t = 1)]
    filters: usize,
    /// Length of each stream's description.
    #[arg(long, default_value_t = 0)]
    description_bytes: usize,
}

/// Creates streams, and reports as `count` how many the tenants have afterwards.
pub(crate) async fn create_streams(options: CreateStreams) -> Result<()> {
    let authority = options.tenants.authority()?;
    let create = |number| {
        let name = format!("{}{number}", options.prefix);
        let subjects: Vec<_> = (0..options.filters).map(|filter| format!("{name}-{filter}.>")).collect();
        let config = json!({"name": name, "subjects": subjects, "description": "x".repeat(options.description_bytes)});
        (format!("STREAM.CREATE.{name}"), config.to_string())
    };
    let requests: Rc<[_]> = (0..options.streams).map(create).collect();
    let mut tenants = options.tenants.numbers();
    let mut creators = JoinSet::new();
    let mut streams = 0;
    let measured = Measurement::begin("nats", &[]);
    loop {
        for tenant in tenants.by_ref().take(CREATORS_MAX - creators.len()) {
            let agent = authority.agent(tenant)?;
            let requests = Rc::clone(&requests);
            creators.spawn_local(async move {
                let mut link = connect(&agent, INBOX).await?;
                ask(&mut link, &requests).await?;
                ask(&mut link, &[("INFO", "")]).await?["streams"].as_u64().context("INFO has no number of streams")
            });
        }
        let Some(created) = creators.join_next().await else { return measured.end(streams).print() };
        streams += created??;
    }
}

/// Creates the queue, starts its workers, and returns the publisher's connection.
pub(super) async fn prepare(agent: &Agent, ledger: &Rc<Ledger>, workers: &mut JoinSet<Result<()>>) -> Result<Link> {
    let mut link = connect(agent, INBOX).await?;
    let stream = format!(r#"{{"name":"JOBS","subjects":["jobs.>"],{}}}"#, ledger.options.config);
    ask(&mut link, &[("STREAM.CREATE.JOBS", &*stream)]).await?;
    let config = json!({"durable_name": "workers", "ack_policy": "explicit", "max_ack_pending": WINDOW});
    let consumer = json!({"stream_name": "JOBS", "config": config}).to_string();
    ask(&mut link, &[("CONSUMER.CREATE.JOBS.workers", &*consumer)]).await?;
    for worker in 0..ledger.options.workers {
        let inbox = format!("_INBOX.{worker}");
        workers.spawn_local(work(connect(agent, &inbox).await?, inbox, Rc::clone(ledger)));
    }
    Ok(link)
}

/// Publishes all messages and waits for their answers, which arrive in order.
pub(super) async fn publish(link: &mut Link, ledger: &Ledger) -> Result<()> {
    let began = Instant::now();
    let mut answered = 0;
    let mut is_publishing = true;
    while is_publishing || answered < ledger.published() {
        let answers = receive(link, |_, payload, _| {
            let answer = str::from_utf8(payload)?;
            ensure!(!answer.contains("error") && !answer.contains("duplicate"), "a publish was answered with {answer}");
            ledger.stored(answered);
            answered += 1;
            Ok(())
        });
        let due = tokio::select! {
            biased;
            received = answers => received.map(|()| Some(0..0))?,
            due = ledger.due(began), if is_publishing => due?,
        };
        is_publishing &= due.is_some();
        for number in due.unwrap_or_default() {
            let payload = ledger.payload(number);
            let subject = number % ledger.options.subjects;
            let size = payload.len();
            if ledger.options.ids {
                let head = format!("NATS/1.0\r\nNats-Msg-Id: {number}\r\n\r\n");
                write!(link.output, "HPUB jobs.{subject} {INBOX} {} {}\r\n{head}", head.len(), head.len() + size)?;
            } else {
                write!(link.output, "PUB jobs.{subject} {INBOX} {size}\r\n")?;
            }
            write!(link.output, "{payload}\r\n")?;
        }
    }
    Ok(())
}

/// Deletes the queue and returns the number of messages that it had.
pub(super) async fn remove(link: &mut Link) -> Result<u64> {
    let info = ask(link, &[("STREAM.INFO.JOBS", "")]).await?;
    ask(link, &[("STREAM.DELETE.JOBS", "")]).await?;
    info["state"]["messages"].as_u64().context("the stream has no number of messages")
}

/// Pulls and acknowledges. Of the messages that arrive together, only the last acknowledgement asks for an answer.
async fn work(mut link: Link, inbox: String, ledger: Rc<Ledger>) -> Result<()> {
    let request = format!(r#"{{"batch":{}}}"#, ledger.options.batch);
    let mut expected = 0;
    let mut unanswered = VecDeque::<Vec<usize>>::new();
    loop {
        if expected == 0 {
            let subject = b"$JS.API.CONSUMER.MSG.NEXT.JOBS.workers";
            encode_pub_into(&mut link.output, subject, inbox.as_bytes(), request.as_bytes())?;
            expected = ledger.options.batch;
        }
        let mut arrived = Vec::new();
        let mut last_reply = Vec::new();
        receive(&mut link, |reply, payload, output| {
            if reply.is_empty() {
                let numbers = unanswered.pop_front().context("an answer without an acknowledgement")?;
                numbers.into_iter().for_each(|number| ledger.finish(number));
                return Ok(());
            }
            if !arrived.is_empty() {
                encode_pub_into(output, &last_reply, b"", b"")?;
            }
            reply.clone_into(&mut last_reply);
            arrived.push(ledger.delivered(payload)?);
            Ok(())
        })
        .await?;
        if !arrived.is_empty() {
            encode_pub_into(&mut link.output, &last_reply, inbox.as_bytes(), b"")?;
            expected = expected.checked_sub(arrived.len()).context("more messages than were pulled")?;
            unanswered.push_back(arrived);
        }
    }
}

pub(super) async fn connect(agent: &Agent, inbox: &str) -> Result<Link> {
    let mut link = agent.connect(b"", Some(b'\n')).await?;
    link.output.extend_from_slice(NATS_CONNECT);
    write!(link.output, "SUB {inbox} 1\r\n")?;
    Ok(link)
}

/// Sends requests at once and returns the last answer. Fails if one is refused.
pub(super) async fn ask<T: AsRef<str>>(link: &mut Link, requests: &[(T, T)]) -> Result<Value> {
    for (request, body) in requests {
        let subject = format!("$JS.API.{}", request.as_ref());
        encode_pub_into(&mut link.output, subject.as_bytes(), INBOX.as_bytes(), body.as_ref().as_bytes())?;
    }
    let mut answered = 0;
    let mut last = Value::Null;
    while answered < requests.len() {
        receive(link, |_, payload, _| {
            (answered, last) = (answered + 1, serde_json::from_slice(payload)?);
            ensure!(last.get("error").is_none(), "a request was answered with {last}");
            Ok(())
        })
        .await?;
    }
    Ok(last)
}

/// Waits for input, and calls `take` with the reply subject and payload of each message, and the output. A status is an
/// error.
pub(super) async fn receive(
    link: &mut Link,
    mut take: impl FnMut(&[u8], &[u8], &mut BytesMut) -> Result<()>,
) -> Result<()> {
    link.exchange().await?;
    while !link.input.is_empty()
        && let ServerNext::Op { op, bytes } = next_server_op(&link.input, &NATS_LIMITS)?
    {
        match op {
            ServerOp::Msg { reply, headers, payload, .. } if !headers.starts_with(b"NATS/1.0 ") => {
                take(reply, payload, &mut link.output)?;
            }
            ServerOp::Msg { headers: text, .. } | ServerOp::Err(text) => bail!("refused: {}", text.escape_ascii()),
            ServerOp::Ping => link.output.extend_from_slice(b"PONG\r\n"),
            ServerOp::Info(_) | ServerOp::Ok | ServerOp::Pong => {}
        }
        link.input.advance(bytes);
    }
    Ok(())
}
