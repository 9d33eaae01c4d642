//! Pulls and acknowledges messages for `glocal stream pull`. The worker extends their *leases*, the deadlines for
//! acknowledgements, while the output is blocked. It retransmits acknowledgements across a restart of the store.

use std::cell::Cell;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::future::{Either, join_all, select};
use glocal_client::{Acknowledgement, BatchSize, Pulled, RequestError, StreamError, Streams};
use serde_json::Value;

use super::consumer::Consumer;
use crate::shared::streams::home::Home;
use crate::shared::terminal::output::complain;

/// Minimum time after which an acknowledgement is retransmitted. A home that crashes does not respond, and a duplicate
/// is harmless.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Retransmission timeout as a multiple of the last round-trip time.
const TIMEOUT_ROUND_TRIPS: u32 = 4;
/// Number of times that a lease is extended within its length, so that a lost extension does no harm.
const EXTENSIONS_PER_LEASE: u32 = 4;
/// Size of the first pull, before the speed of the path is known.
const FIRST_BATCH: usize = 8;
/// Size of the largest pull: a second of small messages at 10 Mbit/s.
pub(super) const BATCH_MAX: usize = 1_000;
/// Lower and upper limit of the target time in which the messages of one pull should arrive.
const PULL_DURATION_MIN: Duration = Duration::from_secs(2);
const PULL_DURATION_MAX: Duration = Duration::from_secs(12);

/// Worker of one consumer.
pub(super) struct Worker<'w> {
    home: &'w Home,
    consumer: &'w Consumer,
    /// True if the worker waits for a home that is unavailable.
    waits_for_home: bool,
    /// Number of messages that arrive well within their lease.
    timely: Cell<BatchSize>,
    /// Retransmission timeout of an acknowledgement. It adapts to the round-trip time.
    patience: Cell<Duration>,
}

impl<'w> Worker<'w> {
    pub(super) fn new(home: &'w Home, consumer: &'w Consumer, waits_for_home: bool) -> Self {
        // A pull should take two fifths of the lease, which leaves time to print and acknowledge its messages.
        let duration = lease(consumer).map_or(PULL_DURATION_MAX, |lease| lease * 2 / 5);
        let duration = duration.clamp(PULL_DURATION_MIN, PULL_DURATION_MAX);
        let allowed = consumer.info.json().pointer("/config/max_batch").and_then(Value::as_u64);
        let allowed = allowed.and_then(|max| usize::try_from(max).ok()).filter(|max| *max > 0);
        let timely = BatchSize::new(FIRST_BATCH, allowed.unwrap_or(BATCH_MAX).min(BATCH_MAX), duration);
        Self { home, consumer, waits_for_home, timely: Cell::new(timely), patience: Cell::new(TIMEOUT) }
    }

    /// Same as [`Self::take`], but limits the batch to the number of messages that arrive well within a lease.
    pub(super) async fn take_timely(&self, size: usize, wait: Duration) -> anyhow::Result<Vec<Pulled>> {
        let mut timely = self.timely.get();
        let requested_at = Instant::now();
        let batch = self.take(size.min(timely.messages()), wait).await?;
        timely.note(batch.len(), requested_at.elapsed());
        self.timely.set(timely);
        Ok(batch)
    }

    /// Takes the next batch as [`Self::take_timely`] does, while `processing` works on the current one. So the path to
    /// the store is not idle meanwhile. Returns no batch if the caller must pull again.
    pub(super) async fn take_during<T>(
        &self,
        processing: impl Future<Output = T>,
        size: usize,
        wait: Duration,
    ) -> (T, Option<anyhow::Result<Vec<Pulled>>>) {
        let taking = pin!(self.take_timely(size, wait));
        let processing = pin!(processing);
        let (taken, processing) = match select(processing, taking).await {
            Either::Left((processed, taking)) => return (processed, Some(taking.await)),
            Either::Right(taken_first) => taken_first,
        };
        match taken {
            Ok(batch) if !batch.is_empty() => {
                let printed = Cell::new(0);
                let processed = tokio::select! {
                    processed = processing => processed,
                    never = self.prolong(&batch, &printed), if lease(self.consumer).is_some() => match never {},
                };
                (processed, Some(Ok(batch)))
            }
            // The consumer may hold messages back until the current ones are acknowledged, so this is not the end.
            Ok(_) => (processing.await, None),
            Err(error) => (processing.await, Some(Err(error))),
        }
    }

    /// Pulls up to `size` messages. The batch is empty if the home is unavailable, or has no message within `wait`.
    pub(super) async fn take(&self, size: usize, wait: Duration) -> anyhow::Result<Vec<Pulled>> {
        let mut batch = Vec::new();
        let pulled = async {
            let mut pull = self.home.streams.pull(&self.consumer.stream, &self.consumer.name, size, wait).await?;
            while let Some(pulled) = pull.next().await? {
                batch.push(pulled);
            }
            // A pull without a response is a timeout. Only the store's response shows that the consumer has no message.
            if pull.is_unanswered() { Err(StreamError::from(RequestError::Timeout)) } else { Ok(()) }
        };
        match self.home.with_spinner(pulled).await {
            Ok(()) => self.home.note_response(),
            // Messages that have arrived are leased, so they are printed first. The next pull gets the error again.
            Err(_) if !batch.is_empty() => {}
            Err(error) => self.home.wait_for_retry(&self.consumer.title, error).await?,
        }
        Ok(batch)
    }

    /// Acknowledges a delivery, and waits until the home has stored the acknowledgement.
    pub(super) async fn answer(&self, pulled: &Pulled, how: Acknowledgement<'_>) -> anyhow::Result<()> {
        loop {
            let timeout = self.patience.get();
            let streams = if self.waits_for_home { self.impatient() } else { self.home.streams.clone() };
            let sent_at = Instant::now();
            match streams.acknowledge(pulled, how).await {
                Ok(()) => {
                    self.set_timeout(TIMEOUT_ROUND_TRIPS * sent_at.elapsed());
                    self.home.note_response();
                    return Ok(());
                }
                Err(StreamError::Stale) if self.waits_for_home => {
                    complain("warning", &format!("message {}: {}", pulled.seq, StreamError::Stale));
                    return Ok(());
                }
                Err(error) => {
                    if error == RequestError::Timeout.into() {
                        // Back off exponentially.
                        self.set_timeout(2 * timeout);
                    }
                    self.home.wait_for_retry(&self.consumer.title, error).await?;
                }
            }
        }
    }

    /// Extends the leases of the messages from the index `printed` on, until the future is dropped.
    pub(super) async fn prolong(&self, batch: &[Pulled], printed: &Cell<usize>) -> std::convert::Infallible {
        let streams = self.impatient();
        loop {
            tokio::time::sleep(lease(self.consumer).unwrap_or_default() / EXTENSIONS_PER_LEASE).await;
            let waiting = batch.iter().skip(printed.get());
            // Errors are ignored here. If a lease has expired anyway, the final acknowledgement reports it.
            join_all(waiting.map(|pulled| streams.acknowledge(pulled, Acknowledgement::InProgress))).await;
        }
    }

    /// Negatively acknowledges messages that no reader has read, so that other workers get them at once.
    pub(super) async fn give_back(&self, unread: &[Pulled]) {
        let streams = self.impatient();
        // After a failure, the message is redelivered when its lease expires.
        join_all(unread.iter().map(|pulled| streams.acknowledge(pulled, Acknowledgement::Retry(Duration::ZERO)))).await;
    }

    /// Returns a handle whose requests time out after the current retransmission timeout.
    fn impatient(&self) -> Streams {
        self.home.streams.with_timeout(self.patience.get())
    }

    fn set_timeout(&self, patience: Duration) {
        self.patience.set(patience.min(self.home.timeout).max(TIMEOUT));
    }
}

/// Returns the shortest time that a delivery is leased.
fn lease(consumer: &Consumer) -> Option<Duration> {
    let config = &consumer.info.config;
    config.backoff.iter().copied().min().or(config.ack_wait)
}
