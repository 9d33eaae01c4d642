//! Maximum throughput from one publisher to one subscriber. A window limits the messages in flight.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use glocal_wire::nats::CLASS_HEADER;

use crate::client::{BUFFER_BYTES, Client, Dialer, SILENCE};
use crate::counter::Counter;
use crate::options::Pair;

pub(crate) const SUBJECT: &str = "bench.subject.00000000";
/// Filter for all subjects. They differ from [`SUBJECT`] in their digits.
const SUBJECTS: &str = "bench.subject.*";
const DIGITS: usize = 8;
const TRACE_HEADERS: &[u8] =
    b"traceparent: 00-5f2c81d7a94e43b6bc17e3a8d9426f1e-9d41c7a25be3f816-01\r\ntracestate: vendor=9d41c7a25be3f816\r\n";
/// Maximum number of bytes in flight.
const WINDOW_BYTES: u64 = 4 * 1024 * 1024;
/// Maximum number of messages in flight.
const WINDOW_MESSAGES: u64 = 20_000;

pub(crate) fn run(pair: &Pair) -> Result<()> {
    let dialer = Dialer::new(&pair.target)?;
    let at = pair.target.subscribe_at.as_deref().unwrap_or(&pair.target.server);
    let mut subscriber = dialer.connect(at).context("the subscriber")?;
    subscriber.subscribe(if pair.subjects > 1 { SUBJECTS } else { SUBJECT }, 1, false)?;
    let mut publisher = dialer.connect(&pair.target.server).context("the publisher")?;
    let payload = vec![b'x'; pair.size];
    let lines = header_lines(pair);
    let message = if lines.is_empty() {
        dialer.protocol.message(SUBJECT, b"", &payload)?
    } else {
        dialer.protocol.message_with_headers(SUBJECT, &lines, &payload)?
    };
    let message_bytes = await_path(&mut publisher, &mut subscriber, &message)?;
    let mut counter = Counter::new(dialer.protocol, message_bytes, BUFFER_BYTES);

    let progress = Progress::default();
    let (release, held) = mpsc::channel::<()>();
    let measured = pair.target.measure();
    let report = std::thread::scope(|scope| {
        let publisher = &mut publisher;
        let message = &message;
        let progress = &progress;
        let sending = scope.spawn(move || {
            let sent = publish(publisher, message, pair, progress);
            progress.failed.fetch_or(sent.is_err(), Ordering::Release);
            // The CPU time of ended threads is not counted.
            let _ = held.recv();
            sent
        });
        let received = receive(&mut subscriber, &mut counter, pair.count, progress);
        progress.failed.fetch_or(received.is_err(), Ordering::Release);
        let report = measured.end(pair.count);
        drop(release);
        sending.join().map_err(|_| anyhow!("the publisher has failed"))?.and(received).map(|()| report)
    })?;
    report.with("size", pair.size).print()
}

fn header_lines(pair: &Pair) -> Vec<u8> {
    let mut lines = Vec::new();
    if pair.traced {
        lines.extend_from_slice(TRACE_HEADERS);
    }
    if pair.bulk {
        lines.extend_from_slice(CLASS_HEADER);
        lines.extend_from_slice(b": bulk\r\n");
    }
    lines
}

#[derive(Debug, Default)]
struct Progress {
    received: AtomicU64,
    failed: AtomicBool,
}

/// Publishes until a message arrives, and waits for the remaining ones. Returns the length of a message at the
/// subscriber.
pub(crate) fn await_path(publisher: &mut Client, subscriber: &mut Client, message: &[u8]) -> Result<usize> {
    let began = Instant::now();
    let mut found = None;
    while found.is_none() {
        ensure!(began.elapsed() < SILENCE, "nothing arrives");
        publisher.send(message)?;
        found = subscriber.message_within(Duration::from_millis(200))?;
    }
    while subscriber.message_within(Duration::from_millis(100))?.is_some() {}
    found.ok_or_else(|| anyhow!("nothing arrives"))
}

fn publish(publisher: &mut Client, one: &[u8], pair: &Pair, progress: &Progress) -> Result<()> {
    let count = pair.count;
    let per_write = (BUFFER_BYTES / one.len()).max(1) as u64;
    let window = (WINDOW_BYTES / one.len() as u64).clamp(per_write, WINDOW_MESSAGES.max(per_write));
    let mut batch: Vec<u8> = one.repeat(usize::try_from(per_write)?);
    // The rest of the subject has another spelling in MQTT.
    let digits = one.windows(DIGITS).position(|part| part == [b'0'; DIGITS]).context("no subject")?;
    let mut sent = 0;
    let mut seen = 0;
    let mut moved = Instant::now();
    while sent < count {
        let now = progress.received.load(Ordering::Acquire);
        if now != seen {
            seen = now;
            moved = Instant::now();
        }
        ensure!(!progress.failed.load(Ordering::Acquire), "the subscriber has failed");
        ensure!(moved.elapsed() < SILENCE, "nothing has arrived for {SILENCE:?}: {now} of {sent}");
        if sent - now + per_write > window {
            std::thread::sleep(Duration::from_micros(50));
            continue;
        }
        let messages = per_write.min(count - sent);
        if pair.subjects > 1 {
            for (number, message) in (sent..).zip(batch.chunks_mut(one.len())) {
                write_number(&mut message[digits..digits + DIGITS], number % pair.subjects);
            }
        }
        publisher.send(&batch[..usize::try_from(messages)? * one.len()])?;
        sent += messages;
    }
    Ok(())
}

fn write_number(digits: &mut [u8], mut number: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789"[(number % 10) as usize];
        number /= 10;
    }
}

fn receive(subscriber: &mut Client, counter: &mut Counter, count: u64, progress: &Progress) -> Result<()> {
    let mut moved = Instant::now();
    while counter.received < count {
        ensure!(!progress.failed.load(Ordering::Acquire), "the publisher has failed");
        let has_read = counter.read(&mut subscriber.stream)?;
        // The broker's pings alone would keep the socket from timing out after a loss.
        if progress.received.swap(counter.received, Ordering::Release) < counter.received {
            moved = Instant::now();
        }
        ensure!(has_read && moved.elapsed() < SILENCE, "nothing comes any more: {} of {count}", counter.received);
    }
    ensure!(counter.received == count, "{} messages arrived, not {count}", counter.received);
    Ok(())
}
