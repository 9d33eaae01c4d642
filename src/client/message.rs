//! Messages: received ones and those to publish.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use glocal_core::headers::Headers;
use glocal_core::name::Class;
use glocal_wire::data::DataFrame;

use crate::Client;
use crate::error::PublishError;

/// A message to publish; see [`crate::Client::publish_with`].
#[derive(Clone, Debug, Default)]
pub struct Publish {
    /// Subject. It is either a plain subject of the client's tenant, such as `orders.new`, or a qualified subject,
    /// `T.<tenant>.<class>.<name>`.
    pub subject: String,
    /// The payload.
    pub payload: Bytes,
    /// The headers.
    pub headers: Headers,
    /// Class; `None` means the client's default. A qualified subject contains its class.
    pub class: Option<Class>,
    /// Subject for replies.
    pub reply: Option<String>,
    /// Time to live.
    pub ttl: Option<Duration>,
    /// True to wait for the broker's acknowledgement.
    pub ack: bool,
}

impl Publish {
    /// Returns a message without headers, reply subject and time to live, in the client's default class.
    pub fn new(subject: impl Into<String>, payload: impl Into<Bytes>) -> Self {
        Self { subject: subject.into(), payload: payload.into(), ..Self::default() }
    }
}

/// Result of a successful publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Published {
    /// The message is in the send buffer.
    Buffered,
    /// `ctrl` and `bulk`: the message is in the memory of the target brokers.
    Acknowledged {
        /// Number of targets that have the message: sessions at the client's broker, plus other brokers. Observers from
        /// other tenants do not count.
        targets: u32,
    },
    /// `live` and `tele`: the broker has processed the message and did not refuse it.
    Accepted,
}

/// A received message in a buffer: one allocation for all parts.
#[derive(Clone)]
pub(crate) struct Delivery {
    /// Subject, reply subject, headers, payload and sender.
    body: Bytes,
    reply_at: u32,
    headers_at: u32,
    payload_at: u32,
    sender_at: u32,
    pub(crate) class: Class,
    redelivered: bool,
    seq: Option<u64>,
}

impl Delivery {
    /// Copies a frame out of the read buffer, so that a small message never keeps a large buffer alive. Returns `None`
    /// if the subject or the reply subject is not UTF-8.
    pub(crate) fn from_frame(frame: &DataFrame<'_>) -> Option<Self> {
        std::str::from_utf8(frame.reply).ok()?;
        let fields = frame.ext.fields();
        // A pulled message is delivered to an inbox, but the application sees the subject under which it is stored.
        let subject = fields.shown.unwrap_or(std::str::from_utf8(frame.name).ok()?);
        let sender = fields.sender_text.unwrap_or_default().as_bytes();
        let lengths = frame.tail_lengths();
        let body = [subject.as_bytes(), frame.tail().get(lengths.name..)?, sender].concat();
        let reply_at = u32::try_from(subject.len()).ok()?;
        let headers_at = reply_at.checked_add(u32::try_from(lengths.reply).ok()?)?;
        let payload_at = headers_at.checked_add(u32::try_from(lengths.headers).ok()?)?;
        let sender_at = payload_at.checked_add(u32::try_from(lengths.payload).ok()?)?;
        Some(Self {
            body: Bytes::from(body),
            reply_at,
            headers_at,
            payload_at,
            sender_at,
            class: frame.class?,
            redelivered: fields.redelivered,
            seq: frame.seq,
        })
    }

    /// Returns the memory that the message occupies, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.body.len() + size_of::<Self>()
    }

    pub(crate) fn subject(&self) -> &str {
        self.text(0..self.reply_at)
    }

    fn part(&self, range: Range<u32>) -> &[u8] {
        self.body.get(range.start as usize..range.end as usize).unwrap_or_default()
    }

    fn text(&self, range: Range<u32>) -> &str {
        std::str::from_utf8(self.part(range)).unwrap_or_default()
    }
}

/// One received message.
#[derive(Clone)]
pub struct Message {
    delivery: Delivery,
    client: Client,
}

impl Message {
    pub(crate) const fn new(delivery: Delivery, client: Client) -> Self {
        Self { delivery, client }
    }

    /// Returns the subject. The subject is qualified (`T.<tenant>.<class>.<name>`) only if the subscription's filter
    /// was.
    #[must_use]
    pub fn subject(&self) -> &str {
        self.delivery.subject()
    }

    /// Returns the subject for replies.
    #[must_use]
    pub fn reply(&self) -> Option<&str> {
        let reply = self.delivery.text(self.delivery.reply_at..self.delivery.headers_at);
        if reply.is_empty() { None } else { Some(reply) }
    }

    /// Returns the headers.
    #[must_use]
    pub fn headers(&self) -> Headers {
        Headers::decode(self.header_block())
    }

    /// Returns the header block exactly as it arrived, from the line `NATS/1.0` to the empty line. The block is empty
    /// if the message has no headers. In contrast, [`Self::headers`] omits malformed lines and replaces invalid UTF-8.
    #[must_use]
    pub fn header_block(&self) -> &[u8] {
        self.delivery.part(self.delivery.headers_at..self.delivery.payload_at)
    }

    /// Returns the code and text of the status in the first line of the headers, such as `404 No Messages`.
    #[must_use]
    pub fn status(&self) -> Option<(u16, &str)> {
        let block = self.delivery.text(self.delivery.headers_at..self.delivery.payload_at);
        let status = block.lines().next()?.strip_prefix("NATS/1.0 ")?;
        let (code, text) = status.split_once(' ').unwrap_or((status, ""));
        Some((code.parse().ok()?, text))
    }

    /// Returns the payload.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        self.delivery.part(self.delivery.payload_at..self.delivery.sender_at)
    }

    /// Returns the payload as a shared buffer, without copying it.
    #[must_use]
    pub fn payload_shared(&self) -> Bytes {
        // The offsets are sums of the part lengths, so the range is valid.
        self.delivery.body.slice(self.delivery.payload_at as usize..self.delivery.sender_at as usize)
    }

    /// Returns the class.
    #[must_use]
    pub const fn class(&self) -> Class {
        self.delivery.class
    }

    /// Returns the sender, as verified by the publisher's broker. The sender is `<region>/<agent>`, or a tenant if the
    /// message was published under a grant.
    #[must_use]
    pub fn sender(&self) -> Option<&str> {
        let sender = self.delivery.text(self.delivery.sender_at..u32::try_from(self.delivery.body.len()).ok()?);
        if sender.is_empty() { None } else { Some(sender) }
    }

    /// Returns the sequence number, if the broker sent one.
    #[must_use]
    pub const fn seq(&self) -> Option<u64> {
        self.delivery.seq
    }

    /// Returns true if another member of the queue group may have received this message before.
    #[must_use]
    pub const fn is_redelivered(&self) -> bool {
        self.delivery.redelivered
    }

    /// Sends a reply in the class of this message. Does nothing if there is no reply subject.
    ///
    /// # Errors
    /// As [`crate::Client::publish_with`].
    pub async fn respond(&self, payload: impl Into<Bytes>) -> Result<(), PublishError> {
        let Some(reply) = self.reply() else { return Ok(()) };
        let publish = Publish { class: Some(self.class()), ..Publish::new(reply, payload) };
        self.client.publish_with(publish).await.map(drop)
    }
}

impl fmt::Debug for Message {
    /// Omits the payload: payloads are never logged.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message")
            .field("subject", &self.subject())
            .field("reply", &self.reply())
            .field("class", &self.class())
            .field("payload_bytes", &self.payload().len())
            .finish()
    }
}
