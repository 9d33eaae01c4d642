//! Measures request-reply latency, at a fixed rate (open loop) or with a fixed number of requests in flight (closed
//! loop).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::{FIRST_MESSAGE_TIMEOUT, Feed, Link, Outcomes, with_progress};
use crate::Progress;
use crate::latency::Latency;
use crate::pace::Schedule;

/// Time between two tries of the first request.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Time between two reports of progress.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which an open loop checks whether its last requests have completed.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Sender of identical requests. Clones share their results.
#[derive(Clone, Debug)]
pub struct Requester {
    link: Link,
    subject: String,
    payload: Bytes,
    timeout: Duration,
    completed: Arc<AtomicU64>,
    results: Arc<Mutex<Outcomes>>,
}

impl Requester {
    /// Prepares requests of `size` bytes, and retries until the first reply, because interest must first cross the
    /// mesh.
    pub async fn start(link: Link, subject: String, size: usize, timeout: Duration) -> anyhow::Result<Self> {
        let payload = Bytes::from(vec![super::FILLER; size]);
        let deadline = Instant::now() + FIRST_MESSAGE_TIMEOUT;
        while let Err(error) = link.request(&subject, payload.clone(), timeout).await {
            if Instant::now() > deadline {
                return Err(error.context(format!("no service answers '{subject}'")));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(Self { link, subject, payload, timeout, completed: Arc::default(), results: Arc::default() })
    }

    /// Sends one request. Its latency is measured from `due`.
    async fn send_request(&self, due: Instant) {
        let answered = self.link.request(&self.subject, self.payload.clone(), self.timeout).await;
        self.results().add(answered, due.elapsed());
        self.completed.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the results so far.
    pub fn results(&self) -> MutexGuard<'_, Outcomes> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends `count` requests when they are due, without waiting for responses. Then waits until all have completed.
    /// Returns how late this thread woke.
    pub fn open_loop(&self, runtime: &Runtime, schedule: Schedule, count: u64, progress: Progress<'_>) -> Latency {
        let mut late = Latency::default();
        let mut reported_at = Instant::now();
        for number in 0..count {
            let due = schedule.due(number);
            if let Some(woke) = schedule.wait(number) {
                late.record_duration(woke);
            }
            let requester = self.clone();
            runtime.spawn(async move { requester.send_request(due).await });
            if reported_at.elapsed() > REPORT_INTERVAL {
                progress("requesting", number, count);
                reported_at = Instant::now();
            }
        }
        // This loop terminates, because each request gets a response or times out.
        while self.completed.load(Ordering::Relaxed) < count {
            std::thread::sleep(POLL_INTERVAL);
        }
        late
    }

    /// Sends `count` requests with `in_flight` of them at a time. Stops early at `until`.
    pub async fn closed_loop(
        &self,
        in_flight: u16,
        count: u64,
        until: Option<Instant>,
        progress: Progress<'_>,
    ) -> anyhow::Result<()> {
        let begun = Arc::<AtomicU64>::default();
        let mut tasks = JoinSet::new();
        for _ in 0..in_flight {
            let requester = self.clone();
            let begun = Arc::clone(&begun);
            tasks.spawn(async move {
                while until.is_none_or(|until| Instant::now() < until) && begun.fetch_add(1, Ordering::Relaxed) < count
                {
                    requester.send_request(Instant::now()).await;
                }
            });
        }
        let all = async {
            while let Some(ended) = tasks.join_next().await {
                ended?;
            }
            anyhow::Ok(())
        };
        with_progress(progress, "requesting", (&self.completed, count), all).await
    }

    /// Closes the connection.
    pub async fn close(&self) {
        self.link.close().await;
    }
}

/// Responds to every request by echoing its payload, until the connection closes.
pub async fn respond(responder: Link, mut requests: Feed) {
    while let Some(request) = requests.next().await {
        if responder.echo(request).await.is_err() {
            return;
        }
    }
}
