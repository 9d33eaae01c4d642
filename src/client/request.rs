//! Requests. All requests of a connection share one reply subscription, `<inbox><token>.*`. The last token of the reply
//! subject is the request's number.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use glocal_core::limits::CLIENT_REQUESTS_MAX;
use glocal_core::text::hex;

use crate::Client;
use crate::backlog::{Backlog, End};
use crate::error::RequestError;
use crate::message::{Message, Publish};
use crate::options::{Buffering, Overflow};
use crate::progress::Deadline;
use crate::publish::{Outgoing, send};
use crate::state::{Inner, OpenRequest};
use crate::subscription::{Subscribe, subscribe_entry};
use crate::sync::lock;
use crate::unreached::Unreached;

/// Receiver for the replies to one request. Once it is dropped, the client discards further replies.
pub struct Replies {
    queue: Arc<Backlog>,
    number: u64,
    subject: String,
    pub(crate) deadline: Deadline,
    remaining: usize,
    is_reliable: bool,
    client: Client,
}

impl Client {
    /// Sends a request in the client's default class and waits for the first reply.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn request(
        &self,
        subject: &str,
        payload: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Message, RequestError> {
        self.request_with(Publish::new(subject, payload), timeout).await
    }

    /// Sends a request with headers, a class or a time to live, and waits for the first reply. Replaces the reply
    /// subject.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn request_with(&self, publish: Publish, timeout: Duration) -> Result<Message, RequestError> {
        self.request_many(publish, 1, timeout).await?.next().await
    }

    /// Sends a request and returns a receiver of up to `replies_max` replies within `timeout`.
    /// [`crate::ConnectOptions::buffering`] limits its buffer.
    ///
    /// # Errors
    /// [`RequestError`] if the request cannot be sent.
    pub async fn request_many(
        &self,
        publish: Publish,
        replies_max: usize,
        timeout: Duration,
    ) -> Result<Replies, RequestError> {
        let is_for_home = false;
        self.open_request(publish, replies_max, Deadline::fixed(timeout), is_for_home).await
    }

    /// Sends a request. If `is_for_home` is true, the request fails with "no responders" when the tenant's home is
    /// unreachable.
    pub(crate) async fn open_request(
        &self,
        publish: Publish,
        replies_max: usize,
        mut deadline: Deadline,
        is_for_home: bool,
    ) -> Result<Replies, RequestError> {
        let inner = self.inner();
        let existing_prefix = lock(&inner.state).reply_prefix.clone();
        let prefix = match existing_prefix {
            Some(prefix) => prefix,
            None => deadline
                .wait(inner, Box::pin(subscribe_to_replies(inner)))
                .await
                .map_err(|_| RequestError::Timeout)??,
        };
        let number = inner.allocate_number();
        let queue = Arc::new(Backlog::new(Buffering {
            messages_max: replies_max.min(inner.options.buffering.messages_max).max(1),
            overflow: Overflow::DropNewest,
            ..inner.options.buffering.clone()
        }));
        register_request(
            inner,
            &prefix,
            number,
            OpenRequest { queue: Arc::clone(&queue), is_for_home, unreached: None },
        )?;
        // The receiver exists before the request is sent, so that its drop removes the entry after any failure.
        let is_reliable = Outgoing { class: publish.class, ..Outgoing::new(&publish.subject, &[]) }.is_reliable(inner);
        let mut replies = Replies {
            queue,
            number,
            subject: publish.subject,
            deadline,
            remaining: replies_max,
            is_reliable,
            client: self.clone(),
        };
        let headers = publish.headers.encode();
        let reply = format!("{prefix}{number}");
        let outgoing = Outgoing {
            reply: &reply,
            headers: &headers,
            class: publish.class,
            ttl: publish.ttl,
            number: Some(number),
            is_request: true,
            ..Outgoing::new(&replies.subject, &publish.payload)
        };
        let sent = replies.deadline.wait(inner, std::pin::pin!(send(inner, outgoing))).await;
        sent.map_err(|_| RequestError::Timeout)?.map_err(RequestError::Publish)?;
        Ok(replies)
    }
}

impl Replies {
    /// Returns true if the request's class is `ctrl` or `bulk`. After a timeout, such a request may still be in a
    /// queue, such as that of a stored MQTT session, and may arrive later.
    #[must_use]
    pub const fn may_be_queued(&self) -> bool {
        self.is_reliable
    }

    /// Returns the brokers that the request has not yet reached because of an outage.
    #[must_use]
    pub fn unreached(&self) -> Option<Unreached> {
        lock(&self.client.inner().state).requests.get(&self.number)?.unreached.clone()
    }

    /// Waits for the next reply.
    ///
    /// # Errors
    /// [`RequestError::Timeout`] if the time is over or all requested replies were returned, otherwise the broker's
    /// reason.
    pub async fn next(&mut self) -> Result<Message, RequestError> {
        if self.remaining == 0 {
            return Err(RequestError::Timeout);
        }
        match self.deadline.wait(self.client.inner(), self.queue.next()).await {
            Err(_) => Err(RequestError::Timeout),
            Ok(Ok(delivery)) => {
                self.remaining -= 1;
                Ok(Message::new(delivery, self.client.clone()))
            }
            Ok(Err(end)) => Err(match end {
                End::NoResponders => RequestError::NoResponders(self.subject.clone()),
                End::Denied(denied) => RequestError::Denied(denied),
                End::Closed | End::Disconnected => RequestError::Disconnected,
            }),
        }
    }
}

impl Drop for Replies {
    fn drop(&mut self) {
        lock(&self.client.inner().state).requests.remove(&self.number);
    }
}

impl fmt::Debug for Replies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replies").field("subject", &self.subject).field("remaining", &self.remaining).finish()
    }
}

/// Adds a request to the open requests. `prefix` is that of its reply subject.
fn register_request(inner: &Inner, prefix: &Arc<str>, number: u64, request: OpenRequest) -> Result<(), RequestError> {
    let mut state = lock(&inner.state);
    if state.requests.len() >= CLIENT_REQUESTS_MAX {
        return Err(RequestError::TooMany);
    }
    // The connection has changed since the prefix was read, so no subscription would receive the reply.
    if state.reply_prefix.as_ref() != Some(prefix) {
        return Err(RequestError::Disconnected);
    }
    state.requests.insert(number, request);
    Ok(())
}

/// Subscribes to the replies at the first request of a connection, and returns the prefix of their subjects.
async fn subscribe_to_replies(inner: &Inner) -> Result<Arc<str>, RequestError> {
    let _one_at_a_time = inner.reply_subscription_lock.lock().await;
    // Another request may have subscribed while this one waited.
    if let Some(prefix) = lock(&inner.state).reply_prefix.clone() {
        return Ok(prefix);
    }
    let (epoch, session) = {
        let state = lock(&inner.state);
        (state.epoch, Arc::clone(&state.session))
    };
    // Several sessions of one agent may have the same inbox prefix.
    let prefix: Arc<str> = format!("{}{}.", session.inbox, random_token()).into();
    let subscribe = Subscribe { filter: format!("{prefix}*"), queue: None, buffering: None };
    let is_for_replies = true;
    let subscribed = subscribe_entry(inner, subscribe, is_for_replies).await;
    let mut state = lock(&inner.state);
    // After a reconnect the prefix is invalid, because it belongs to the previous session.
    if state.epoch != epoch {
        return Err(RequestError::Disconnected);
    }
    subscribed.map_err(RequestError::Subscribe)?;
    state.reply_prefix = Some(Arc::clone(&prefix));
    Ok(prefix)
}

/// Returns 64 unpredictable bits as hex digits.
pub(crate) fn random_token() -> String {
    let mut bytes = [0u8; 8];
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    if provider.secure_random.fill(&mut bytes).is_err() {
        // Fall back to the seed of hash maps, which is random but not cryptographically secure.
        bytes = crate::establish::random().to_le_bytes();
    }
    hex(&bytes)
}
