//! Publishes numbered benchmark messages from several publishers to one subject, and counts their arrivals. They are
//! sent at a fixed rate, or as fast as brokers accept them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_core::limits::BENCH_FLOW_MESSAGES_MAX;
use tokio::runtime::Runtime;

use super::{Feed, Link, run_number, with_progress};
use crate::Progress;
use crate::head::{Flows, Head};
use crate::latency::Latency;
use crate::pace::{Clock, Schedule};

/// Maximum number of messages that a subscriber takes before it updates its progress.
const BURST: usize = 256;
/// Duration of a measurement without a time limit: a year.
const UNLIMITED: Duration = Duration::from_secs(365 * 86_400);
/// Interval at which the publishers' threads are checked for completion.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Messages to publish.
#[derive(Clone, Debug)]
pub struct Stream {
    /// The subject.
    pub subject: String,
    /// Bytes of each payload.
    pub size: usize,
    /// Maximum number of messages of all publishers together.
    pub count: Option<u64>,
    /// Maximum duration.
    pub duration: Option<Duration>,
    /// Messages per second of all publishers together; `None` for as fast as brokers accept them.
    pub rate: Option<f64>,
}

/// One publisher's part.
#[derive(Clone, Debug)]
struct Part {
    link: Link,
    stream: Stream,
    flow: u16,
    /// Maximum number of messages.
    count: u64,
    /// Deadline for publishing without a rate.
    until: Instant,
    clock: Clock,
    done: Arc<AtomicU64>,
}

impl Stream {
    /// Publishes over all links, each on its own thread. With a rate, returns how long after its due time each message
    /// was accepted by its connection.
    pub fn publish(
        &self,
        runtime: &Runtime,
        links: &[Link],
        start: Instant,
        progress: Progress<'_>,
    ) -> anyhow::Result<Latency> {
        let publishers = links.len() as u64;
        let done = Arc::<AtomicU64>::default();
        let until = self.duration.and_then(|duration| start.checked_add(duration));
        let all = match (self.count, self.rate, self.duration) {
            (count, Some(rate), Some(duration)) => {
                Schedule::new(start, rate).count_within(duration).min(count.unwrap_or(u64::MAX))
            }
            (Some(count), ..) => count,
            (None, ..) => u64::from(BENCH_FLOW_MESSAGES_MAX) * publishers,
        };
        // Random flow numbers keep simultaneous measurements apart at a shared subscriber.
        let [low, high, ..] = run_number().to_le_bytes();
        let base = u16::from_le_bytes([low, high]);
        let mut threads = Vec::new();
        for (number, link) in (0..publishers).zip(links) {
            let part = Part {
                link: link.clone(),
                stream: self.clone(),
                flow: base.wrapping_add(u16::try_from(number).unwrap_or_default()),
                // The first publishers take one more message each if the total is not divisible.
                count: (all + publishers - 1 - number) / publishers,
                until: until.unwrap_or_else(|| start + UNLIMITED),
                clock: Clock::start(),
                done: Arc::clone(&done),
            };
            // The messages of all publishers are spread evenly in time.
            let schedule = self.rate.map(|rate| {
                let rate_each = rate / publishers as f64;
                Schedule::new(start + Duration::from_secs_f64(number as f64 / rate), rate_each)
            });
            let handle = runtime.handle().clone();
            threads.push(std::thread::spawn(move || match schedule {
                Some(schedule) => handle.block_on(part.paced(schedule)),
                None => handle.block_on(part.unpaced()),
            }));
        }
        runtime.block_on(with_progress(progress, "publishing", (&done, all), async {
            while threads.iter().any(|thread| !thread.is_finished()) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }));
        let mut late = Latency::default();
        for thread in threads {
            late.merge(&thread.join().map_err(|_| anyhow::anyhow!("a publisher has failed"))??);
        }
        Ok(late)
    }
}

impl Part {
    /// Publishes by the clock. This thread does nothing else.
    async fn paced(self, schedule: Schedule) -> anyhow::Result<Latency> {
        let mut late = Latency::default();
        let mut payload = vec![super::FILLER; self.stream.size];
        for number in 0..self.count {
            let due = schedule.due(number);
            schedule.wait(number);
            self.publish(&mut payload, number, due).await?;
            late.record_duration(due.elapsed());
        }
        Ok(late)
    }

    async fn unpaced(self) -> anyhow::Result<Latency> {
        let mut payload = vec![super::FILLER; self.stream.size];
        for number in 0..self.count {
            let now = Instant::now();
            if now >= self.until {
                break;
            }
            self.publish(&mut payload, number, now).await?;
        }
        Ok(Latency::default())
    }

    async fn publish(&self, payload: &mut [u8], number: u64, due: Instant) -> anyhow::Result<()> {
        let head =
            Head { flow: self.flow, number: u32::try_from(number).unwrap_or(u32::MAX), due: self.clock.at_ns(due) };
        head.write(payload);
        self.link.publish(&self.stream.subject, payload).await.with_context(|| format!("message {}", number + 1))?;
        self.done.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

/// Arrivals at a subscriber.
#[derive(Debug, Default)]
pub struct Received {
    /// Messages of each publisher.
    pub flows: Flows,
    /// Arrival of the first and of the last message.
    span: Option<(Instant, Instant)>,
}

impl Received {
    /// Receives messages until there are `count` of them. Stores their number in `done`.
    pub async fn listen(&mut self, feed: &mut Feed, count: Option<u64>, done: &AtomicU64) -> anyhow::Result<()> {
        let clock = Clock::start();
        while count.is_none_or(|count| self.flows.messages < count) {
            let Some(message) = feed.next().await else { anyhow::bail!("the subscription has ended") };
            let now = Instant::now();
            self.flows.add(message.payload(), clock.at_ns(now));
            for _ in 1..BURST {
                if count.is_some_and(|count| self.flows.messages >= count) {
                    break;
                }
                let Some(message) = feed.try_next() else { break };
                self.flows.add(message.payload(), clock.now_ns());
            }
            self.span = Some((self.span.map_or(now, |(first, _)| first), Instant::now()));
            done.store(self.flows.messages, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns the seconds from the first message to the last.
    pub fn seconds(&self) -> f64 {
        self.span.map_or(0.0, |(first, last)| (last - first).as_secs_f64())
    }
}
