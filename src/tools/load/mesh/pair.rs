//! Measures the throughput from one publisher to one subscriber, and its CPU cost. The number of messages in flight is
//! limited (closed loop), so nothing is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::{Arrived, Feed, Link, await_first_message, run_number, with_progress};
use crate::Progress;
use crate::cpu::Cpu;
use crate::spread::{cpu_json, cpu_lines, median, min_and_max, per_second, rounds_json};

/// Maximum time that the subscriber waits for the next message.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of messages for which window permits are acquired or released at once.
const BURST: u32 = 64;
/// Smallest window, in messages. A burst is at most half of the window, and must have at least one message.
const WINDOW_MIN: u32 = 2;

/// Transfers between two connections. Each round transfers messages of each size in turn; the first round is a warm-up.
#[derive(Clone, Debug)]
pub struct Pair {
    /// Payloads, in bytes.
    pub sizes: Vec<usize>,
    /// Messages of one size in one round.
    pub messages: u64,
    /// Number of measured rounds, excluding the warm-up.
    pub rounds: u32,
    /// Maximum number of messages in flight.
    pub window: u32,
    /// Maximum number of payload bytes in flight.
    pub window_bytes: usize,
}

/// Figures of one size, round by round.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// Payload, in bytes.
    pub size: usize,
    /// Messages per second of each round.
    pub messages_per_s: Vec<f64>,
    /// Seconds of CPU of each process for a million messages.
    cpu: Vec<Vec<(String, f64)>>,
}

impl Pair {
    /// Measures all rounds, and the CPU time of this process and of `brokers`.
    pub async fn measure(
        &self,
        publisher: &Link,
        subscriber: &Link,
        brokers: &[(String, u32)],
        progress: Progress<'_>,
    ) -> anyhow::Result<Vec<Figures>> {
        let subject = format!("bench.pair.{:x}", run_number());
        let mut figures: Vec<Figures> =
            self.sizes.iter().map(|size| Figures { size: *size, ..Figures::default() }).collect();
        for round in 0..=self.rounds {
            for (index, of_size) in figures.iter_mut().enumerate() {
                // Each transfer has its own subject, so late messages are not counted in the next one.
                let subject = format!("{subject}.{round}.{index}");
                let mut feed = subscriber.subscribe(&subject).await?;
                await_first_message(publisher, &mut feed, &subject, 0).await?;
                let done = AtomicU64::new(0);
                let text = format!("round {round} of {}, {} B", self.rounds, of_size.size);
                let cpu = Cpu::read(brokers);
                let start = Instant::now();
                let transfer = self.transfer(publisher, &mut feed, (&subject, of_size.size), &done);
                with_progress(progress, &text, (&done, self.messages), transfer).await?;
                if round > 0 {
                    of_size.messages_per_s.push(self.messages as f64 / start.elapsed().as_secs_f64());
                    of_size.cpu.push(cpu.per_million(self.messages));
                }
            }
        }
        Ok(figures)
    }

    /// Publishes one round of messages from a task, and receives them here. Each arrival frees a permit of the window.
    async fn transfer(
        &self,
        publisher: &Link,
        feed: &mut Feed,
        (subject, size): (&str, usize),
        done: &AtomicU64,
    ) -> anyhow::Result<()> {
        let permits = u32::try_from(self.window_bytes / size.max(1))
            .unwrap_or(u32::MAX)
            .clamp(WINDOW_MIN, self.window.max(WINDOW_MIN));
        let burst = BURST.min(permits / 2);
        let window = Arc::new(Semaphore::new(permits as usize));
        let sending = {
            let publisher = publisher.clone();
            let window = Arc::clone(&window);
            let subject = subject.to_owned();
            let mut left = self.messages;
            tokio::spawn(async move {
                let payload = vec![super::FILLER; size];
                while left > 0 {
                    let batch = u32::try_from(left).unwrap_or(u32::MAX).min(burst);
                    window.acquire_many(batch).await?.forget();
                    for _ in 0..batch {
                        publisher.publish(&subject, &payload).await?;
                    }
                    left -= u64::from(batch);
                }
                anyhow::Ok(())
            })
        };
        let mut received = 0u64;
        while received < self.messages {
            let next = tokio::time::timeout(TIMEOUT, feed.next()).await;
            let Ok(Some(message)) = next else {
                sending.abort();
                anyhow::bail!("{} of {} messages of {size} B are missing", self.messages - received, self.messages);
            };
            let mut arrived = 1;
            check_size(&message, size)?;
            while arrived < burst
                && let Some(another) = feed.try_next()
            {
                check_size(&another, size)?;
                arrived += 1;
            }
            received += u64::from(arrived);
            done.store(received, Ordering::Relaxed);
            window.add_permits(arrived as usize);
        }
        sending.await?
    }
}

fn check_size(message: &Arrived, size: usize) -> anyhow::Result<()> {
    let bytes = message.payload().len();
    anyhow::ensure!(bytes == size, "a message of {bytes} B came instead of one of {size} B");
    Ok(())
}

impl Figures {
    /// Returns the figures as a JSON object.
    pub fn json(&self) -> Value {
        let bytes: Vec<f64> = self.messages_per_s.iter().map(|rate| rate * self.size as f64).collect();
        json!({
            "size_bytes": self.size,
            "messages_per_s": rounds_json(&self.messages_per_s),
            "bytes_per_s": rounds_json(&bytes),
            "cpu_s_per_million": cpu_json(&self.cpu),
        })
    }

    /// Returns the figures as lines of text.
    pub fn lines(&self) -> Vec<String> {
        let (least, greatest) = min_and_max(&self.messages_per_s);
        let middle = median(&self.messages_per_s);
        let mut lines = vec![format!(
            "{} B: {} ({} to {}), {}",
            self.size,
            per_second(middle, "msg"),
            per_second(least, "msg"),
            per_second(greatest, "msg"),
            per_second(middle * self.size as f64, "B")
        )];
        lines.extend(cpu_lines(&self.cpu, "a million messages"));
        lines
    }
}
