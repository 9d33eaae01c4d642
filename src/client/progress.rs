//! Timeouts that measure the time without progress, so that a slow path does not make a transfer fail.
//!
//! Progress is a response to an earlier operation, a part of a large frame, or the broker's report that messages are in
//! transit. A wait that lasts longer than a second sends pings, and the broker sends its transit report before each
//! pong. A dead broker or store causes no progress, so the timeout then expires like a fixed timeout.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use glocal_core::limits::TRANSIT_WAIT_MS_MAX;
use glocal_wire::control::{Control, FEATURE_TRANSIT, Ping};
use tokio::time::{Instant, timeout_at};

use crate::Client;
use crate::options::DEFAULT_TIMEOUT;
use crate::state::Inner;
use crate::sync::lock;

/// Interval at which a wait checks for progress. It is also the minimum interval between pings, across all waits.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Deadline of a wait. It is either fixed, or *sliding*: extended by each sign of progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    at: Instant,
    /// Time that the wait continues after progress; `None` for a fixed deadline.
    extension: Option<Duration>,
    /// Time at which the wait began or last saw a response. Transit reports alone extend the deadline only for a
    /// limited time after this.
    responded_at: Instant,
    /// True if responses to earlier operations count as progress.
    counts_responses: bool,
}

/// A [`Deadline`] has passed.
#[derive(Debug)]
pub(crate) struct Expired;

impl Deadline {
    pub(crate) fn fixed(timeout: Duration) -> Self {
        Self { extension: None, ..Self::sliding(timeout) }
    }

    pub(crate) fn sliding(timeout: Duration) -> Self {
        Self::sliding_from(Instant::now(), timeout)
    }

    fn sliding_from(start: Instant, timeout: Duration) -> Self {
        Self {
            at: saturating_add(start, timeout),
            extension: Some(timeout),
            responded_at: start,
            counts_responses: true,
        }
    }

    /// Returns the deadline for a value of [`crate::Timeouts`]. Only the default slides.
    pub(crate) fn from_configured(timeout: Duration) -> Self {
        if timeout == DEFAULT_TIMEOUT { Self::sliding(timeout) } else { Self::fixed(timeout) }
    }

    /// Returns a deadline that responses do not extend. It suits a series of attempts, each of which may get a refusal.
    pub(crate) const fn only_in_transit(self) -> Self {
        Self { counts_responses: false, ..self }
    }

    /// Postpones the deadline by `idle`, a period in which no response is expected.
    pub(crate) fn delayed(self, idle: Duration) -> Self {
        Self { at: saturating_add(self.at, idle), responded_at: saturating_add(self.responded_at, idle), ..self }
    }

    /// Extends the deadline to at least `timeout` from now.
    pub(crate) fn renew(&mut self, timeout: Duration) {
        self.responded_at = Instant::now();
        self.at = self.at.max(saturating_add(self.responded_at, timeout));
    }

    /// Waits for a future until the deadline.
    pub(crate) async fn wait<F: Future>(&mut self, inner: &Inner, future: F) -> Result<F::Output, Expired> {
        let mut future = pin!(future);
        // Only responses to earlier operations count as progress. On a busy connection, responses to later ones would
        // extend the wait forever.
        let first_later = inner.next_number.load(Ordering::Relaxed);
        loop {
            if let Ok(output) = timeout_at(self.wakes_at(), &mut future).await {
                return Ok(output);
            }
            self.slide(inner, first_later);
            if Instant::now() >= self.at {
                return Err(Expired);
            }
            request_transit_report(inner);
        }
    }

    fn wakes_at(&self) -> Instant {
        match self.extension {
            Some(_) => self.at.min(Instant::now().max(self.responded_at) + POLL_INTERVAL),
            None => self.at,
        }
    }

    /// Extends a sliding deadline by the progress so far. `first_later` is the number of the first operation that began
    /// after the wait.
    fn slide(&mut self, inner: &Inner, first_later: u64) {
        let Some(extension) = self.extension else { return };
        let progress = lock(&inner.state).progress;
        if self.counts_responses
            && let Some((number, time)) = progress.response
            && number < first_later
        {
            self.responded_at = self.responded_at.max(time);
        }
        let latest = self.responded_at + Duration::from_millis(TRANSIT_WAIT_MS_MAX);
        let moved_at = match progress.in_transit_at {
            Some(time) => time.clamp(self.responded_at, latest),
            None => self.responded_at,
        };
        self.at = self.at.max(saturating_add(moved_at, extension));
    }
}

impl Client {
    /// Returns when the client's operations have made no progress for `timeout`, counted from `since` at the earliest.
    #[doc(hidden)]
    pub async fn stalled(&self, since: Instant, timeout: Duration) {
        let _ = Deadline::sliding_from(since, timeout).wait(self.inner(), std::future::pending::<()>()).await;
    }
}

/// Waits for a future until `timeout`, a value of [`crate::Timeouts`], expires.
pub(crate) async fn within<F: Future>(inner: &Inner, timeout: Duration, future: F) -> Result<F::Output, Expired> {
    Deadline::from_configured(timeout).wait(inner, future).await
}

/// Returns when a value of [`crate::Timeouts`] has expired, counted from the first poll.
pub(crate) async fn expiry(inner: &Inner, timeout: Duration) {
    // Box the timer. Few publishes have to wait, so it should not enlarge the future of every publish.
    let _ = Box::pin(within(inner, timeout, std::future::pending::<()>())).await;
}

/// Adds a duration of any length without overflow.
fn saturating_add(time: Instant, duration: Duration) -> Instant {
    const DECADE: Duration = Duration::from_secs(3_650 * 86_400);
    time + duration.min(DECADE)
}

/// Sends a ping to request a transit report, unless another wait has just done so.
fn request_transit_report(inner: &Inner) {
    let mut state = lock(&inner.state);
    let is_due = state.progress.asked_at.is_none_or(|time| time.elapsed() >= POLL_INTERVAL);
    if !is_due || state.session.features & FEATURE_TRANSIT == 0 {
        return;
    }
    state.progress.asked_at = Some(Instant::now());
    drop(state);
    // No caller waits for the token 0. Only the report before the pong matters.
    let ping = Control::from(Ping { token: 0 });
    // Without a connection there is no progress to report.
    let _ = inner.outbox.push_now(|buffer| ping.encode_into(buffer));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{ConnectOptions, PemSource};
    use crate::state::{Progress, Session};
    use crate::tests::broker::welcome;

    /// Returns the length of a wait in seconds, if `event` happens in each of the first `seconds`.
    async fn waited(mut deadline: Deadline, seconds: u64, event: fn(&mut Progress)) -> u64 {
        let session = Session::new("localhost:1".parse().unwrap(), welcome());
        let inner = Inner::new(ConnectOptions::new(Vec::new(), PemSource::Text(String::new())), session);
        let start = Instant::now();
        let events = async {
            for _ in 0..seconds {
                tokio::time::sleep(POLL_INTERVAL).await;
                event(&mut lock(&inner.state).progress);
            }
            std::future::pending::<()>().await;
        };
        deadline.wait(&inner, events).await.unwrap_err();
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_default_timeout_counts_from_the_last_progress() {
        let default = || Deadline::from_configured(DEFAULT_TIMEOUT);
        assert_eq!(waited(default(), 0, Progress::note_transit).await, 10);
        assert_eq!(waited(default(), 100, Progress::note_transit).await, 110);
        assert_eq!(waited(default(), 900, |progress| progress.note_response(0)).await, 910);
    }

    #[tokio::test(start_paused = true)]
    async fn other_traffic_does_not_hide_a_lost_response() {
        let default = || Deadline::from_configured(DEFAULT_TIMEOUT);
        assert_eq!(waited(default(), 900, |progress| progress.note_response(5)).await, 10);
        assert_eq!(waited(default(), 900, Progress::note_transit).await, 610);
    }

    #[tokio::test(start_paused = true)]
    async fn a_chosen_timeout_is_fixed() {
        assert_eq!(waited(Deadline::from_configured(3 * POLL_INTERVAL), 100, Progress::note_transit).await, 3);
        assert_eq!(waited(Deadline::from_configured(10 * POLL_INTERVAL), 100, Progress::note_transit).await, 10);
    }
}
