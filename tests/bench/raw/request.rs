//! Requests one after the other between two connections.

use std::sync::mpsc;
use std::time::Instant;

use anyhow::{Context, Result, anyhow};
use glocal_load::latency::{Latency, micros};
use glocal_load::report::Report;

use crate::client::{Client, Dialer};
use crate::options::Request;
use crate::pair::await_path;
use crate::wire::{Seen, answers};

const SUBJECT: &str = "bench.request";
/// Requests before counting begins.
const WARM_UP: u64 = 500;

pub(crate) fn run(request: &Request) -> Result<()> {
    let dialer = Dialer::new(&request.target)?;
    let at = request.target.subscribe_at.as_deref().unwrap_or(&request.target.server);
    let mut responder = dialer.connect(at).context("the responder")?;
    responder.subscribe(SUBJECT, 1, false)?;
    let mut requester = dialer.connect(&request.target.server).context("the requester")?;
    let inbox = answers(&requester.inbox)?;
    requester.subscribe(&inbox, 1, true)?;
    let payload = vec![b'x'; request.size];
    let question = dialer.protocol.message(SUBJECT, inbox.as_bytes(), &payload)?;
    let answer = dialer.protocol.message(&inbox, b"", &payload)?;

    if request.target.subscribe_at.is_some() {
        // Each subscription must reach the other broker first.
        await_path(&mut requester, &mut responder, &question)?;
        await_path(&mut responder, &mut requester, &answer)?;
    }

    let (release, held) = mpsc::channel::<()>();
    let (report, times) = std::thread::scope(|scope| {
        let responder = &mut responder;
        let answer = &answer;
        let answering = scope.spawn(move || {
            let answered = respond(responder, answer, WARM_UP + request.count);
            // The CPU time of ended threads is not counted.
            let _ = held.recv();
            answered
        });
        let asked = ask_all(&mut requester, &question, request);
        drop(release);
        answering.join().map_err(|_| anyhow!("the responder has failed"))?.and(asked)
    })?;
    report
        .with("size", request.size)
        .with("p50_us", micros(times.quantile_ns(0.5)))
        .with("p99_us", micros(times.quantile_ns(0.99)))
        .with("max_us", micros(times.max_ns()))
        .print()
}

fn ask_all(requester: &mut Client, question: &[u8], request: &Request) -> Result<(Report, Latency)> {
    for _ in 0..WARM_UP {
        ask(requester, question)?;
    }
    let mut times = Latency::default();
    let measured = request.target.measure();
    for _ in 0..request.count {
        let asked = Instant::now();
        ask(requester, question)?;
        times.record_duration(asked.elapsed());
    }
    Ok((measured.end(request.count), times))
}

fn ask(requester: &mut Client, question: &[u8]) -> Result<()> {
    requester.send(question)?;
    while !requester.receive(|seen| matches!(seen, Seen::Message(_)))? {}
    Ok(())
}

fn respond(responder: &mut Client, answer: &[u8], count: u64) -> Result<()> {
    for _ in 0..count {
        while !responder.receive(|seen| matches!(seen, Seen::Message(_)))? {}
        responder.send(answer)?;
    }
    Ok(())
}
