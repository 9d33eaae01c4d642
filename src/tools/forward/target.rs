//! The writing side of a forward to a tenant: publishes the queued messages at the receiver, many at a time, and
//! acknowledges each confirmed one at the source.
//!
//! After a failure, the target restarts with only the first unconfirmed message. The window grows by one with each
//! confirmation, as in TCP's slow start. A receiver that refuses messages therefore gets one for each attempt, and a
//! slow link is not flooded.

mod bypass;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use glocal_client::{Client, ErrorKind, RequestError, Stored, Storing, StreamError, Streams};
use glocal_core::jetstream::forward::Cause;
use glocal_core::limits::{CLIENT_IN_FLIGHT_DEFAULT, REPLICATION_WINDOW_BYTES_MAX};
use tokio::time::{Instant, sleep, timeout_at};

use self::bypass::Bypass;
use crate::end::{End, NO_DEADLINE, RetryBackoff};
use crate::log::{Log, Notice, Side};
use crate::queue::{HOLD_TIME_MAX, IDLE_TIMEOUT, LEASE, Queue};
use crate::refusal;

/// Timeout for a response, excluding the transfer time of the message. See [`response_timeout`].
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Slowest link on which a large message gets its confirmation in time if the broker reports no progress, in bytes per
/// second.
const SLOW_LINK_BYTES_PER_S: usize = 16 * 1024;
/// Delay of a confirmation, beyond two round trips, at which the target stops sending. A store that has lost messages
/// in a crash must not get later ones after its restart.
const CONFIRMATION_DELAY_MAX: Duration = Duration::from_millis(200);
/// Interval at which the queue is checked for old messages while the receiver is not connected.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The side of a forward that publishes.
pub(crate) struct Target<'f> {
    end: &'f End<'f>,
    queue: &'f Queue,
    log: &'f Log<'f>,
    notice: Notice<'f>,
    pauses: RetryBackoff,
    bypass: Bypass<'f>,
    /// True if the receiver's stream accepts a time to live; `None` until it has responded to a message with one.
    accepts_ttl: Option<bool>,
}

/// The publishes in flight. They correspond to the first messages of the queue, in order.
struct Flight {
    streams: Streams,
    sent: VecDeque<Sent>,
    bytes: usize,
    /// Shortest response time so far.
    round_trip: Option<Duration>,
    answered_at: Instant,
}

/// One publish whose response is outstanding.
struct Sent {
    /// An error if the message could not be sent.
    storing: Result<Storing, StreamError>,
    bytes: usize,
    at: Instant,
    /// True for the first message with a time to live. Nothing is sent until its response arrives, so a refusal cannot
    /// reorder messages.
    is_probe: bool,
    /// True if the subject has undecided messages. The message is then alone in flight, because its response determines
    /// how the next one is handled.
    is_alone: bool,
}

impl<'f> Target<'f> {
    pub(crate) fn new(end: &'f End<'f>, queue: &'f Queue, log: &'f Log<'f>) -> Self {
        let notice = log.notice(Side::Receiver, format!("{} stores messages again", end.title()));
        Self {
            end,
            queue,
            log,
            notice,
            pauses: RetryBackoff::default(),
            bypass: Bypass::new(queue, log),
            accepts_ttl: None,
        }
    }

    /// Publishes the queued messages. After each failure, pauses and starts again with a window of one message.
    pub(crate) async fn run(mut self) -> Infallible {
        loop {
            let client = self.connect().await;
            self.log.record_size_limit(Side::Receiver, client.whoami().max_payload.into());
            let mut flight = Flight::new(&client);
            self.queue.set_window(1);
            let error = self.send_all(&client, &mut flight).await;
            self.queue.set_window(0);
            self.collect_responses(flight).await;
            if error == StreamError::Request(RequestError::Timeout) {
                // The connection may be dead, and must not deliver its messages between later ones.
                client.close().await;
            }
            self.pauses.pause().await;
        }
    }

    /// Connects to the receiver. Meanwhile drops messages that have waited too long, and reports a lasting outage.
    async fn connect(&self) -> Client {
        let began = Instant::now();
        let abandon = async {
            loop {
                self.queue.abandon_after(HOLD_TIME_MAX);
                sleep(OUTAGE_CHECK_INTERVAL).await;
                if began.elapsed() >= LEASE {
                    self.log.set_note(Some(Cause::Unreachable.into()));
                }
            }
        };
        tokio::select! {
            biased;
            never = abandon => never,
            client = self.end.client() => client,
        }
    }

    /// Sends messages until one fails, or the connection closes. The failed message is then the first of the queue, and
    /// no longer in flight.
    async fn send_all(&mut self, client: &Client, flight: &mut Flight) -> StreamError {
        loop {
            if flight.sent.is_empty() {
                self.bypass.prepare().await;
            }
            if !self.bypass.must_rewind() {
                flight.fill(client, self.queue, self.accepts_ttl).await;
            }
            // With a message in flight, the timer is its timeout. Without one, it withdraws a reported wait.
            let awaited = flight.awaited();
            let overdue = async {
                match awaited {
                    Some((since, timeout)) => client.stalled(since, timeout).await,
                    None if self.log.note().is_some() => sleep(IDLE_TIMEOUT).await,
                    None => std::future::pending().await,
                }
            };
            let answer = tokio::select! {
                biased;
                answer = flight.first_answer() => answer,
                () = self.queue.added() => continue,
                () = client.closed() => Err(RequestError::Disconnected.into()),
                () = overdue => {
                    if awaited.is_none() {
                        self.clear_failure();
                        continue;
                    }
                    Err(RequestError::Timeout.into())
                }
            };
            if answer.is_ok() && flight.sent.front().is_some_and(|first| first.is_probe) {
                self.accepts_ttl = Some(true);
            }
            flight.pop();
            if let Err(error) = self.settle(0, answer).await
                && !self.handle_first_failure(client, &error).await
            {
                return error;
            }
            self.pauses.reset();
            self.queue.set_window((self.queue.window() + 1).min(CLIENT_IN_FLIGHT_DEFAULT));
        }
    }

    /// Reports the failure of the first message. Returns true if it has left the queue, so that later ones can be
    /// tried.
    async fn handle_first_failure(&mut self, client: &Client, error: &StreamError) -> bool {
        if error.kind() == Some(ErrorKind::NoTtl) {
            self.accepts_ttl = Some(false);
            self.log.warn_of_lost_ttl();
            return false;
        }
        if !client.is_connected() {
            // The next attempt to connect reports why the connection was closed.
            self.bypass.record_outage();
            return false;
        }
        let subject = self.queue.first_subject();
        let (cause, problem) = refusal::explain_wait(self.log.host, client, &subject, error);
        self.notice.report_wait(&format!("{} does not store '{subject}'", self.end.title()), &problem);
        self.log.set_note(Some(cause.into()));
        if cause == Cause::Unreachable {
            self.bypass.record_outage();
        }
        let has_left = cause == Cause::Refused && self.bypass.remove_refused_first(&problem).await;
        if has_left {
            self.clear_failure();
        }
        has_left
    }

    fn clear_failure(&self) {
        if !self.bypass.has_undecided() {
            self.log.set_note(None);
            self.notice.report_resumed();
        }
    }

    /// Collects the responses to the messages after a failed one. Messages that were stored must be acknowledged now,
    /// because a retry after the duplicate window would store them twice.
    async fn collect_responses(&mut self, flight: Flight) {
        let deadline = Instant::now() + flight.late_after();
        // The failed message stays at the front of the queue, and so does each further one that fails.
        let mut index = 1;
        for mut sent in flight.sent {
            let answer = timeout_at(deadline, sent.answer()).await.unwrap_or(Err(RequestError::Timeout.into()));
            if self.settle(index, answer).await.is_err() {
                index += 1;
            }
        }
    }

    /// Acknowledges or gives up the message at `index`. Returns the error if the message must stay for a retry.
    async fn settle(&mut self, index: usize, answer: Result<Stored, StreamError>) -> Result<(), StreamError> {
        let outcome = match answer {
            Ok(stored) => Ok(stored),
            Err(error) => match refusal::dead_letter_reason(&error) {
                Some(fault) => Err(fault),
                None => return Err(error),
            },
        };
        let Some(entry) = self.queue.remove(index) else { return Ok(()) };
        let was_undecided = self.queue.remove_undecided(&entry.lease);
        match outcome {
            Ok(stored) => {
                self.bypass.record_stored(!stored.duplicate, was_undecided);
                if index == 0 {
                    self.clear_failure();
                }
                self.log.count_forwarded(stored.duplicate);
                self.queue.note_confirmed(&entry.lease);
                entry.lease.acknowledge().await;
            }
            Err(fault) => entry.lease.give_up(&fault, self.log).await,
        }
        Ok(())
    }
}

impl Flight {
    fn new(client: &Client) -> Self {
        let streams = client.streams(NO_DEADLINE);
        Self { streams, sent: VecDeque::new(), bytes: 0, round_trip: None, answered_at: Instant::now() }
    }

    /// Sends the next messages of the queue, as far as the window allows.
    async fn fill(&mut self, client: &Client, queue: &Queue, takes_ttl: Option<bool>) {
        while self.has_capacity(queue.window())
            && let Some((publish, bytes, has_ttl)) = queue.publish_at(self.sent.len(), takes_ttl != Some(false))
        {
            let is_alone =
                queue.test_undecided(self.sent.len(), |undecided, next| undecided.first_of(next.subject).is_some());
            if is_alone && !self.sent.is_empty() {
                return;
            }
            let at = Instant::now();
            self.bytes += bytes;
            let storing = tokio::select! {
                biased;
                storing = self.streams.send(publish) => storing,
                () = client.stalled(at, response_timeout(self.bytes)) => Err(RequestError::Timeout.into()),
            };
            self.sent.push_back(Sent { storing, bytes, at, is_alone, is_probe: has_ttl && takes_ttl.is_none() });
        }
    }

    fn has_capacity(&self, window: usize) -> bool {
        let (Some(first), Some(last)) = (self.sent.front(), self.sent.back()) else { return true };
        let is_full = self.sent.len() >= window || self.bytes >= REPLICATION_WINDOW_BYTES_MAX;
        !is_full && !last.is_probe && !last.is_alone && last.storing.is_ok() && first.at.elapsed() < self.late_after()
    }

    /// Returns the time after which a confirmation is late.
    fn late_after(&self) -> Duration {
        CONFIRMATION_DELAY_MAX + 2 * self.round_trip.unwrap_or_default()
    }

    /// Returns the start of the wait for the first message's response, and its longest time without progress.
    fn awaited(&self) -> Option<(Instant, Duration)> {
        self.sent.front().map(|first| (first.at.max(self.answered_at), response_timeout(first.bytes)))
    }

    /// Waits for the response to the first message. Never completes if no message is in flight.
    async fn first_answer(&mut self) -> Result<Stored, StreamError> {
        match self.sent.front_mut() {
            Some(first) => first.answer().await,
            None => std::future::pending().await,
        }
    }

    fn pop(&mut self) {
        let Some(first) = self.sent.pop_front() else { return };
        self.bytes -= first.bytes;
        self.answered_at = Instant::now();
        let taken = self.answered_at - first.at;
        if first.storing.is_ok() && taken < RESPONSE_TIMEOUT {
            self.round_trip = Some(self.round_trip.map_or(taken, |known| known.min(taken)));
        }
    }
}

impl Sent {
    async fn answer(&mut self) -> Result<Stored, StreamError> {
        self.storing.as_mut().map_err(|error| error.clone())?.answer().await
    }
}

/// Returns the time in which the receiver must receive `bytes` bytes, and respond.
fn response_timeout(bytes: usize) -> Duration {
    RESPONSE_TIMEOUT + Duration::from_secs((bytes / SLOW_LINK_BYTES_PER_S) as u64)
}
