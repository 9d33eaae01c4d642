//! Subscriptions: their options, and the handle from which an application reads their messages.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use glocal_core::limits::SESSION_SUBSCRIPTIONS_MAX;
use glocal_wire::control::{self, Control};
use tokio::sync::oneshot;

use crate::Client;
use crate::backlog::{Backlog, End};
use crate::error::{Denied, FlushError, SubscribeError};
use crate::message::Message;
use crate::options::Buffering;
use crate::outbox::PushError;
use crate::progress::{expiry, within};
use crate::state::{Entry, Inner, UNLIMITED};
use crate::sync::lock;

/// Options of a new subscription; see [`Client::subscribe_with`].
#[derive(Clone, Debug, Default)]
pub struct Subscribe {
    /// Filter, either plain or qualified with a tenant and a class. `*` matches one token, and a final `>` matches one
    /// or more.
    pub filter: String,
    /// Queue group: one member in the whole mesh receives each message.
    pub queue: Option<String>,
    /// Limits of the buffer; `None` means the client's default.
    pub buffering: Option<Buffering>,
}

/// An active subscription. Dropping it unsubscribes.
pub struct Subscription {
    entry: Arc<Entry>,
    client: Client,
}

impl Client {
    /// Subscribes and waits for the broker's confirmation. Messages published after that are delivered.
    ///
    /// # Errors
    /// [`SubscribeError`].
    pub async fn subscribe(&self, filter: &str, queue: Option<&str>) -> Result<Subscription, SubscribeError> {
        let queue = queue.map(str::to_owned);
        self.subscribe_with(Subscribe { filter: filter.to_owned(), queue, buffering: None }).await
    }

    /// Subscribes as [`Client::subscribe`] does, with its own buffer limits.
    ///
    /// # Errors
    /// [`SubscribeError`].
    pub async fn subscribe_with(&self, subscribe: Subscribe) -> Result<Subscription, SubscribeError> {
        let is_for_replies = false;
        let entry = subscribe_entry(self.inner(), subscribe, is_for_replies).await?;
        Ok(Subscription { entry, client: self.clone() })
    }
}

/// Subscribes, and waits for the broker's confirmation.
pub(crate) async fn subscribe_entry(
    inner: &Inner,
    subscribe: Subscribe,
    is_for_replies: bool,
) -> Result<Arc<Entry>, SubscribeError> {
    let (waiter, confirmation) = oneshot::channel();
    let entry = Arc::new(Entry {
        sid: inner.next_sid.fetch_add(1, Ordering::Relaxed),
        filter: subscribe.filter,
        group: subscribe.queue,
        is_for_replies,
        queue: Backlog::new(subscribe.buffering.unwrap_or_else(|| inner.options.buffering.clone())),
        received: AtomicU64::new(0),
        remaining: AtomicU64::new(UNLIMITED),
        confirmation: Mutex::new(Some(waiter)),
    });
    let frame = entry.frame();
    let timeout = inner.options.timeouts.answer;
    // After a timeout, or if this future is dropped, the subscription must not remain at the broker.
    let mut undo = UnsubscribeGuard { inner, sid: entry.sid, is_armed: true };
    let pushed = inner.outbox.push(expiry(inner, timeout), |buffer| {
        let mut state = lock(&inner.state);
        if state.entries.len() >= SESSION_SUBSCRIPTIONS_MAX {
            return Err(format!("more than {SESSION_SUBSCRIPTIONS_MAX} subscriptions"));
        }
        frame.encode_into(buffer).map_err(|error| error.to_string())?;
        state.entries.insert(entry.sid, Arc::clone(&entry));
        Ok(())
    });
    pushed.await.map_err(|error| match error {
        PushError::Closed => SubscribeError::Closed,
        PushError::Timeout | PushError::Offline => SubscribeError::Timeout,
        PushError::Encode(text) => SubscribeError::Malformed(text),
    })?;
    match within(inner, timeout, confirmation).await {
        Ok(Ok(Ok(()))) => {
            undo.is_armed = false;
            Ok(entry)
        }
        Ok(Ok(Err(denied))) => Err(SubscribeError::Denied(denied)),
        Ok(Err(_)) => Err(SubscribeError::Closed),
        Err(_) => Err(SubscribeError::Timeout),
    }
}

/// Removes a subscription on drop, unless the broker has confirmed it.
struct UnsubscribeGuard<'a> {
    inner: &'a Inner,
    sid: u32,
    is_armed: bool,
}

impl Drop for UnsubscribeGuard<'_> {
    fn drop(&mut self) {
        if self.is_armed {
            remove_subscription(self.inner, self.sid);
        }
    }
}

/// Removes a subscription from the client and from the broker.
pub(crate) fn remove_subscription(inner: &Inner, sid: u32) {
    let known = lock(&inner.state).entries.remove(&sid).is_some();
    if known {
        send_unsubscribe(inner, sid, None);
    }
}

/// Cancels a subscription at the broker, immediately or after `max` messages. A failure to send is ignored, because the
/// next connection renews only the remaining subscriptions.
pub(crate) fn send_unsubscribe(inner: &Inner, sid: u32, max: Option<u64>) {
    let frame = Control::from(control::Unsubscribe { sid, max });
    let _ = inner.outbox.push_now(|buffer| frame.encode_into(buffer));
}

impl Subscription {
    /// Waits for the next message. Returns `None` once the subscription is over, because it was cancelled or refused
    /// ([`Subscription::denied`]), or because the client is closed.
    pub async fn next(&mut self) -> Option<Message> {
        self.entry.queue.next().await.ok().map(|delivery| Message::new(delivery, self.client.clone()))
    }

    /// Returns the next message if the buffer has one.
    pub fn try_next(&mut self) -> Option<Message> {
        let delivery = self.entry.queue.try_next()?.ok()?;
        Some(Message::new(delivery, self.client.clone()))
    }

    /// Returns the filter.
    #[must_use]
    pub fn filter(&self) -> &str {
        &self.entry.filter
    }

    /// Returns the queue group.
    #[must_use]
    pub fn queue(&self) -> Option<&str> {
        self.entry.group.as_deref()
    }

    /// Returns the number of messages dropped because the buffer was full.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.entry.queue.dropped()
    }

    /// Returns the number of buffered messages.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.entry.queue.len()
    }

    /// Returns the broker's refusal, if a refusal ended the subscription. A broker can refuse an active subscription
    /// after a policy change or a reconnect.
    #[must_use]
    pub fn denied(&self) -> Option<Denied> {
        match self.entry.queue.close_reason() {
            Some(End::Denied(denied)) => Some(denied),
            _ => None,
        }
    }

    /// Unsubscribes after `max` more messages.
    pub fn unsubscribe_after(&self, max: u64) {
        if max == 0 {
            return self.unsubscribe();
        }
        self.entry.remaining.store(max, Ordering::Relaxed);
        // The broker counts from the start of the subscription on this connection.
        let total = max.saturating_add(self.entry.received.load(Ordering::Relaxed));
        send_unsubscribe(self.client.inner(), self.entry.sid, Some(total));
    }

    /// Unsubscribes now. Buffered messages can still be read.
    pub fn unsubscribe(&self) {
        remove_subscription(self.client.inner(), self.entry.sid);
        self.entry.queue.close(End::Closed);
    }

    /// Unsubscribes at the broker, and waits until all messages that the broker has already sent are buffered. These
    /// messages can still be read.
    ///
    /// # Errors
    /// [`FlushError`]; the subscription has ended in any case.
    pub async fn drain(&self) -> Result<(), FlushError> {
        // Keep the entry until the pong, so that deliveries in flight still find it.
        send_unsubscribe(self.client.inner(), self.entry.sid, None);
        let result = self.client.flush().await;
        lock(&self.client.inner().state).entries.remove(&self.entry.sid);
        self.entry.queue.close(End::Closed);
        result
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.unsubscribe();
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("filter", &self.filter()).field("queue", &self.queue()).finish()
    }
}
