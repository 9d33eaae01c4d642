//! [`Client`], the handle through which an application connects, publishes and subscribes.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use glocal_wire::control::{Control, Ping};
use tokio::sync::{broadcast, oneshot};
use tokio_util::sync::CancellationToken;

use crate::connection::supervise;
use crate::error::{ConnectError, FlushError};
use crate::establish::establish;
use crate::options::ConnectOptions;
use crate::outbox::PushError;
use crate::progress::{Deadline, expiry, within};
use crate::state::{Event, Inner, Session, Statistics};
use crate::sync::lock;

/// Maximum number of outstanding pings of one client.
const CLIENT_PINGS_MAX: usize = 4_096;

/// One client of a mesh. Clones share one connection. When the last clone, subscription and message is dropped, the
/// client sends its buffered messages and closes the connection; [`Client::close`] waits for that.
#[derive(Clone)]
pub struct Client(Arc<Handle>);

/// Closes the connection when the last clone is dropped.
struct Handle {
    inner: Arc<Inner>,
    closing: CancellationToken,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

impl Client {
    /// Tries each broker once until one accepts the session. Needs a tokio runtime.
    ///
    /// # Errors
    /// [`ConnectError`], which names the file or address; [`ConnectError::Exhausted`] if several addresses failed.
    pub async fn connect(options: ConnectOptions) -> Result<Self, ConnectError> {
        let established = establish(&options).await?;
        let inner = Arc::new(Inner::new(options, established.session.clone()));
        inner.go_online(&established.session);
        // The task gets the state but no handle, so that dropping the last handle stops it.
        tokio::spawn(supervise(Arc::clone(&inner), established));
        Ok(Self::of(inner))
    }

    /// Returns the first handle of a client.
    pub(crate) fn of(inner: Arc<Inner>) -> Self {
        let closing = inner.closing.clone();
        Self(Arc::new(Handle { inner, closing }))
    }

    pub(crate) fn inner(&self) -> &Inner {
        &self.0.inner
    }

    /// Returns the session, with the identity that the broker assigned to this client. While the client is
    /// disconnected, returns the last session.
    #[must_use]
    pub fn whoami(&self) -> Arc<Session> {
        Arc::clone(&lock(&self.inner().state).session)
    }

    /// Returns the options with which this client has connected.
    #[must_use]
    pub fn options(&self) -> &ConnectOptions {
        &self.inner().options
    }

    /// Returns the counters of this client.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        let counters = &self.inner().counters;
        Statistics {
            published: counters.published.load(Ordering::Relaxed),
            acknowledged: counters.acknowledged.load(Ordering::Relaxed),
            unacknowledged: counters.unacknowledged.load(Ordering::Relaxed),
            denied: counters.denied.load(Ordering::Relaxed),
            delivered: counters.delivered.load(Ordering::Relaxed),
            dropped: counters.dropped.load(Ordering::Relaxed),
            reconnects: counters.reconnects.load(Ordering::Relaxed),
        }
    }

    /// Returns a receiver for all later events. The receiver does not keep the client alive, and is closed after
    /// [`Event::Closed`].
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.inner().events.subscribe()
    }

    /// Waits until the broker has processed all frames sent before: publishes are accepted or refused, subscriptions
    /// are active.
    ///
    /// # Errors
    /// [`FlushError`]. A refusal is not an error here; see [`Client::events`] and [`Client::statistics`].
    pub async fn flush(&self) -> Result<(), FlushError> {
        let inner = self.inner();
        let token = inner.allocate_number();
        let ping = Control::from(Ping { token });
        let (waiter, pong) = oneshot::channel();
        let mut waiter = Some(waiter);
        let timeout = inner.options.timeouts.answer;
        let pushed = inner.outbox.push(expiry(inner, timeout), |buffer| {
            let mut state = lock(&inner.state);
            if state.pings.len() >= CLIENT_PINGS_MAX {
                // Remove the pings of callers that have dropped their futures.
                state.pings.retain(|_, waiter| !waiter.is_closed());
            }
            if state.pings.len() >= CLIENT_PINGS_MAX {
                return Err(FlushError::Timeout);
            }
            ping.encode_into(buffer).map_err(|_| FlushError::Timeout)?;
            if let Some(waiter) = waiter.take() {
                state.pings.insert(token, waiter);
            }
            Ok(())
        });
        pushed.await.map_err(|error| match error {
            PushError::Closed => FlushError::Closed,
            PushError::Offline => FlushError::Disconnected,
            PushError::Timeout => FlushError::Timeout,
            PushError::Encode(error) => error,
        })?;
        match within(inner, timeout, pong).await {
            Ok(Ok(())) => Ok(()),
            // `go_offline` has dropped the waiter.
            Ok(Err(_)) => Err(FlushError::Disconnected),
            Err(_) => {
                lock(&inner.state).pings.remove(&token);
                Err(FlushError::Timeout)
            }
        }
    }

    /// Waits until the broker has responded to every `ctrl` and `bulk` publish. [`Statistics::unacknowledged`] counts
    /// lost acknowledgements, and [`Statistics::denied`] counts refusals.
    ///
    /// # Errors
    /// [`FlushError::Timeout`].
    pub async fn acknowledged(&self, patience: Duration) -> Result<(), FlushError> {
        self.await_acknowledgements(Deadline::fixed(patience)).await
    }

    /// Waits as [`Self::acknowledged`] does, but `patience` limits only the time without progress.
    ///
    /// # Errors
    /// [`FlushError::Timeout`].
    pub async fn acknowledged_patiently(&self, patience: Duration) -> Result<(), FlushError> {
        self.await_acknowledgements(Deadline::sliding(patience)).await
    }

    async fn await_acknowledgements(&self, mut deadline: Deadline) -> Result<(), FlushError> {
        // Each unacknowledged publish holds a permit, so all permits are free only when the broker has responded to
        // all.
        let all = self.inner().options.in_flight_max.clamp(1, tokio::sync::Semaphore::MAX_PERMITS);
        let all = u32::try_from(all).unwrap_or(u32::MAX);
        match deadline.wait(self.inner(), self.inner().in_flight.acquire_many(all)).await {
            Ok(_) => Ok(()),
            Err(_) => Err(FlushError::Timeout),
        }
    }

    /// Shuts the client down gracefully. Cancels all subscriptions, and waits until their messages are buffered and the
    /// broker has responded to all publishes. Then closes the client. Buffered messages can still be read.
    ///
    /// # Errors
    /// [`FlushError`]; the client is closed in any case.
    pub async fn drain(&self) -> Result<(), FlushError> {
        let inner = self.inner();
        // Release the state's lock before using the send buffer, because the lock order is send buffer first.
        let sids: Vec<u32> = {
            let state = lock(&inner.state);
            state.entries.values().filter(|entry| !entry.is_for_replies).map(|entry| entry.sid).collect()
        };
        for sid in sids {
            crate::subscription::send_unsubscribe(inner, sid, None);
        }
        // The pong follows all deliveries that the broker sent before it cancelled the subscriptions.
        let mut result = self.flush().await;
        if result.is_ok() {
            result = self.await_acknowledgements(Deadline::from_configured(inner.options.timeouts.answer)).await;
        }
        self.close().await;
        result
    }

    /// Sends the buffered messages and closes the connection. This closes all clones, too.
    pub async fn close(&self) {
        self.0.closing.cancel();
        self.inner().closed.cancelled().await;
    }

    /// Returns true if the client has a connection to a broker now.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        !self.is_closed() && lock(&self.inner().state).is_online
    }

    /// Returns true if the client is permanently closed, either by [`Client::close`] or because it stopped
    /// reconnecting.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.inner().closed.is_cancelled()
    }

    /// Waits until the client is permanently closed.
    pub async fn closed(&self) {
        self.inner().closed.cancelled().await;
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let session = self.whoami();
        f.debug_struct("Client").field("node", &session.node).field("session", &session.session).finish()
    }
}
