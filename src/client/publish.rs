//! Publishing: encodes messages into the send buffer and waits for their acknowledgements.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use glocal_core::home::STREAMS_PREFIX;
use glocal_core::name::{Class, Destination};
use glocal_wire::EncodeError;
use glocal_wire::control::FEATURE_UNREACHED;
use glocal_wire::data::{DataHead, DataKind};
use tokio::sync::{SemaphorePermit, oneshot};
use tokio::time::Instant;

use crate::Client;
use crate::error::{FlushError, PublishError};
use crate::message::{Publish, Published};
use crate::outbox::PushError;
use crate::progress::{Deadline, expiry, within};
use crate::state::{Inner, Pending, PublishOutcome, increment};
use crate::sync::lock;
use crate::unreached::Unreached;
use crate::window::PACED_BYTES_MIN;

/// Time without progress after which a publish stops waiting for the window.
const WINDOW_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A publish before it is encoded into the send buffer.
pub(crate) struct Outgoing<'a> {
    pub(crate) subject: &'a str,
    pub(crate) reply: &'a str,
    pub(crate) headers: &'a str,
    pub(crate) payload: &'a [u8],
    pub(crate) class: Option<Class>,
    pub(crate) ttl: Option<Duration>,
    /// Sequence number that the broker uses in acknowledgements and refusals. `ctrl` and `bulk` always have one.
    pub(crate) number: Option<u64>,
    /// True if the caller gets the outcome from the replies.
    pub(crate) is_request: bool,
    /// Receives the broker's acknowledgement or refusal.
    pub(crate) waiter: Option<oneshot::Sender<PublishOutcome>>,
}

impl Client {
    /// Publishes a payload in the client's default class. Returns when the message is in the send buffer. Waits while
    /// the buffer is full or there is no connection.
    ///
    /// # Errors
    /// [`PublishError`]. A refusal by the broker arrives later as [`crate::Event::Denied`].
    pub async fn publish(&self, subject: &str, payload: impl AsRef<[u8]>) -> Result<(), PublishError> {
        let outgoing = Outgoing::new(subject, payload.as_ref());
        send(self.inner(), outgoing).await
    }

    /// Publishes a message. With [`Publish::ack`], returns after the broker's acknowledgement. Otherwise returns once
    /// the message is in the send buffer. In `ctrl` and `bulk`, the call applies backpressure: it waits while too many
    /// publishes are unacknowledged.
    ///
    /// # Errors
    /// [`PublishError`]. Without `ack`, a refusal by the broker arrives later as [`crate::Event::Denied`]. If an outage
    /// keeps the message from its stream or from all its subscribers, the error is [`PublishError::Denied`] with the
    /// code `unreachable`.
    pub async fn publish_with(&self, publish: Publish) -> Result<Published, PublishError> {
        match self.publish_reporting(&publish).await? {
            (_, Some(unreached)) if unreached.is_failure() => {
                Err(PublishError::Denied(unreached.denied(&publish.subject)))
            }
            (published, _) => Ok(published),
        }
    }

    /// Waits until the path has capacity for a publish. Call it before each of many large messages in `ctrl` or `bulk`,
    /// so that the broker refuses none as `congested` on a slow path.
    pub async fn pace(&self, publish: &Publish) {
        let inner = self.inner();
        let bytes = publish.payload.len();
        if bytes < PACED_BYTES_MIN {
            return;
        }
        // Requests for a store travel in `ctrl`, whatever their class.
        let is_bulk = publish.class == Some(Class::Bulk) && !publish.subject.starts_with(STREAMS_PREFIX);
        loop {
            let freed = inner.window_freed.notified();
            if lock(&inner.state).window.admits(bytes, is_bulk) {
                return;
            }
            if Deadline::sliding(WINDOW_STALL_TIMEOUT).wait(inner, freed).await.is_err() {
                lock(&inner.state).window.is_stalled = true;
            }
        }
    }

    /// Publishes like [`Self::publish_with`]. With [`Publish::ack`], also returns the brokers that the message missed
    /// because of an outage. The caller must decide whether the publish has failed, for example with
    /// [`Unreached::is_failure`].
    ///
    /// # Errors
    /// [`PublishError`].
    pub async fn publish_reporting(&self, publish: &Publish) -> Result<(Published, Option<Unreached>), PublishError> {
        let headers = publish.headers.encode();
        let reply = publish.reply.as_deref().unwrap_or_default();
        let mut outgoing = Outgoing {
            reply,
            headers: &headers,
            class: publish.class,
            ttl: publish.ttl,
            ..Outgoing::new(&publish.subject, &publish.payload)
        };
        let inner = self.inner();
        if !publish.ack {
            return send(inner, outgoing).await.map(|()| (Published::Buffered, None));
        }
        let number = inner.allocate_number();
        let is_reliable = outgoing.is_reliable(inner);
        let (waiter, outcome) = oneshot::channel();
        outgoing.number = Some(number);
        outgoing.waiter = Some(waiter);
        // The guard removes the pending entry even if this future is dropped.
        let _guard = PendingGuard { inner, number, is_reliable };
        send(inner, outgoing).await?;

        // Outside the reliable classes, only a broker that reports outages acknowledges, and only a publish without a
        // reply subject.
        let expects_ack = is_reliable || (reply.is_empty() && self.whoami().features & FEATURE_UNREACHED != 0);
        if expects_ack {
            let (targets, unreached) = within(inner, inner.options.timeouts.answer, outcome)
                .await
                .map_err(|_| PublishError::Timeout)?
                .map_err(|_| PublishError::Closed)??;
            let published = if is_reliable { Published::Acknowledged { targets } } else { Published::Accepted };
            return Ok((published, unreached));
        }

        self.outcome_after_flush(number, outcome).await
    }

    /// Returns the outcome of a publish that the broker does not acknowledge. Any refusal or notice precedes the
    /// pong, so a flush reveals the outcome.
    async fn outcome_after_flush(
        &self,
        number: u64,
        mut outcome: oneshot::Receiver<PublishOutcome>,
    ) -> Result<(Published, Option<Unreached>), PublishError> {
        let inner = self.inner();
        let flushed = self.flush().await;
        if flushed.is_ok() {
            inner.resolve(number, Ok(0));
        }
        match (outcome.try_recv(), flushed) {
            (Ok(Err(error)), _) => Err(error),
            (Ok(Ok((_, unreached))), Ok(())) => Ok((Published::Accepted, unreached)),
            (Err(_), Ok(())) => Ok((Published::Accepted, None)),
            (_, Err(FlushError::Timeout)) => Err(PublishError::Timeout),
            (_, Err(FlushError::Disconnected)) => Err(PublishError::Disconnected),
            (_, Err(FlushError::Closed)) => Err(PublishError::Closed),
        }
    }
}

/// Guard that removes a pending `live` or `tele` publish when dropped. Publishes in the reliable classes are removed by
/// their acknowledgements.
struct PendingGuard<'a> {
    inner: &'a Inner,
    number: u64,
    is_reliable: bool,
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        if !self.is_reliable {
            lock(&self.inner.state).pending.remove(&self.number);
        }
    }
}

impl<'a> Outgoing<'a> {
    pub(crate) const fn new(subject: &'a str, payload: &'a [u8]) -> Self {
        Self {
            subject,
            reply: "",
            headers: "",
            payload,
            class: None,
            ttl: None,
            number: None,
            is_request: false,
            waiter: None,
        }
    }

    /// Returns true if the message is in a reliable class, `ctrl` or `bulk`. The class in a qualified subject takes
    /// precedence.
    pub(crate) fn is_reliable(&self, inner: &Inner) -> bool {
        let named = if self.subject.starts_with("T.") {
            Destination::parse(self.subject.as_bytes()).ok().map(|destination| destination.class())
        } else {
            None
        };
        named.or(self.class).unwrap_or(inner.options.default_class).is_reliable()
    }

    fn encode(&self, buffer: &mut BytesMut) -> Result<(), EncodeError> {
        let head = DataHead {
            seq: self.number,
            ttl_ms: self.ttl.map(|ttl| u32::try_from(ttl.as_millis()).unwrap_or(u32::MAX)),
            ..DataHead::new(DataKind::Publish, self.class)
        };
        let name = self.subject.as_bytes();
        let reply = self.reply.as_bytes();
        let headers = self.headers.as_bytes();
        head.encode_into(buffer, &[], name, reply, headers, self.payload)
    }

    /// Records the publish as pending if it is reliable or has a waiter, and charges a large reliable one to the
    /// window.
    #[inline]
    fn record_pending(&mut self, inner: &Inner, is_reliable: bool) {
        let waiter = self.waiter.take();
        let Some(number) = self.number else { return };
        if !is_reliable && waiter.is_none() {
            return;
        }

        let bytes = self.payload.len();
        let mut state = lock(&inner.state);
        let paced = if is_reliable && bytes >= PACED_BYTES_MIN {
            let sent_at = Instant::now();
            state.window.send(bytes);
            Some((bytes, sent_at))
        } else {
            None
        };
        let is_request = self.is_request;
        state.pending.insert(number, Pending { waiter, is_reliable, is_request, unreached: None, paced });
    }
}

/// Encodes a publish into the send buffer.
pub(crate) async fn send(inner: &Inner, mut outgoing: Outgoing<'_>) -> Result<(), PublishError> {
    // Check the size here, so that the caller gets the error immediately and nothing is sent.
    let max = inner.max_payload.load(Ordering::Relaxed) as usize;
    if outgoing.payload.len() > max {
        return Err(PublishError::TooLarge { bytes: outgoing.payload.len(), max });
    }
    let timeout = inner.options.timeouts.publish;
    let is_reliable = outgoing.is_reliable(inner);
    let mut permit = None;
    if is_reliable {
        outgoing.number.get_or_insert_with(|| inner.allocate_number());
        // The fast path needs no timer.
        permit = match inner.in_flight.try_acquire() {
            Ok(permit) => Some(permit),
            Err(_) => Some(Box::pin(wait_for_permit(inner, timeout)).await?),
        };
    }
    let pushed = inner.outbox.push(expiry(inner, timeout), |buffer| {
        outgoing.encode(buffer)?;
        // Record the publish while the buffer is locked, so that its acknowledgement cannot arrive first.
        outgoing.record_pending(inner, is_reliable);
        if let Some(permit) = permit.take() {
            // The acknowledgement releases the permit.
            permit.forget();
        }
        Ok(())
    });
    pushed.await.map_err(|error: PushError<EncodeError>| match error {
        PushError::Timeout => PublishError::Timeout,
        PushError::Offline => PublishError::Disconnected,
        PushError::Closed => PublishError::Closed,
        PushError::Encode(error) => PublishError::Malformed(error.to_string()),
    })?;
    increment(&inner.counters.published);
    Ok(())
}

/// Waits until the number of unacknowledged publishes is below its limit.
async fn wait_for_permit(inner: &Inner, patience: Duration) -> Result<SemaphorePermit<'_>, PublishError> {
    let acquired = within(inner, patience, inner.in_flight.acquire()).await.map_err(|_| PublishError::Timeout)?;
    // The semaphore is never closed.
    acquired.map_err(|_| PublishError::Closed)
}
