//! Pulls and acknowledges messages for `glocal stream pull`. It extends their *leases*, the deadlines for acknowledgements, while
//! the output is blocked, and repeats acknowledgements across a restart of the store.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use glocal_client::{Acknowledgement, Pulled, RequestError, StreamError, Streams};

use super::consumer::Consumer;
use super::home::Home;
use crate::output::complain;

/// Time after which an acknowledgement is repeated. A home that crashes does not answer, and a repetition is harmless.
const PATIENCE: Duration = Duration::from_secs(1);

/// Worker of one consumer.
pub(super) struct Worker<'w> {
    home: &'w Home,
    consumer: &'w Consumer,
    /// True if the worker waits for a home that is away.
    waits_for_home: bool,
}

impl<'w> Worker<'w> {
    pub(super) const fn new(home: &'w Home, consumer: &'w Consumer, waits_for_home: bool) -> Self {
        Self { home, consumer, waits_for_home }
    }

    /// Returns the shortest time that a delivery is leased.
    pub(super) fn lease(&self) -> Duration {
        let config = &self.consumer.info.config;
        config.backoff.iter().copied().min().or(config.ack_wait).unwrap_or_default()
    }

    /// Takes up to `size` messages. Returns none if the home is away, or has none within `wait`.
    pub(super) async fn take(&self, size: usize, wait: Duration) -> anyhow::Result<Vec<Pulled>> {
        let mut batch = Vec::new();
        let pulled = async {
            let mut pull = self.home.streams.pull(&self.consumer.stream, &self.consumer.name, size, wait).await?;
            while let Some(pulled) = pull.next().await? {
                batch.push(pulled);
            }
            // An unanswered pull is a time-out. Only the store's answer shows that the consumer has no message.
            if pull.is_unanswered() { Err(StreamError::from(RequestError::Timeout)) } else { Ok(()) }
        };
        match pulled.await {
            Ok(()) => self.home.note_answer(),
            // Messages that have arrived are leased, so they are printed first. The next pull meets the error again.
            Err(_) if !batch.is_empty() => {}
            Err(error) => self.home.outlast(&self.consumer.title, error).await?,
        }
        Ok(batch)
    }

    /// Answers a delivery, and waits until the home has stored the answer.
    pub(super) async fn answer(&self, pulled: &Pulled, how: Acknowledgement<'_>) -> anyhow::Result<()> {
        let streams = if self.waits_for_home { self.impatient() } else { self.home.streams.clone() };
        loop {
            match streams.acknowledge(pulled, how).await {
                Ok(()) => {
                    self.home.note_answer();
                    return Ok(());
                }
                Err(StreamError::Stale) if self.waits_for_home => {
                    complain("warning", &format!("message {}: {}", pulled.seq, StreamError::Stale));
                    return Ok(());
                }
                Err(error) => self.home.outlast(&self.consumer.title, error).await?,
            }
        }
    }

    /// Prolongs the leases of the messages from the index `printed` on, until it is dropped.
    pub(super) async fn prolong(&self, batch: &[Pulled], printed: &Cell<usize>) -> std::convert::Infallible {
        let streams = self.impatient();
        loop {
            tokio::time::sleep(self.lease() / 4).await;
            let waiting = batch.iter().skip(printed.get());
            // Errors are ignored here. If a lease has ended anyway, the final acknowledgement reports it.
            join_all(waiting.map(|pulled| streams.acknowledge(pulled, Acknowledgement::InProgress))).await;
        }
    }

    /// Returns messages that no reader has taken, so that other workers get them at once.
    pub(super) async fn give_back(&self, unread: &[Pulled]) {
        let streams = self.impatient();
        // After a failure, the message returns at the end of its lease.
        join_all(unread.iter().map(|pulled| streams.acknowledge(pulled, Acknowledgement::Retry(Duration::ZERO)))).await;
    }

    fn impatient(&self) -> Streams {
        self.home.streams.with_timeout(PATIENCE)
    }
}
