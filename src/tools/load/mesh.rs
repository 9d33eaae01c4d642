//! Connects benchmarks to Glocal brokers, in the native protocol or in that of NATS. The submodules have the
//! measurements.

mod ends;
pub mod flood;
mod nats;
pub mod pair;
pub mod request;
pub mod sessions;
pub mod stream;

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use glocal_client::{Client, ConnectOptions, Message, Publish, Subscribe, Subscription};
use glocal_core::limits::CLIENT_IN_FLIGHT_DEFAULT;
use glocal_core::name::Class;

pub use self::ends::{
    FIRST_MESSAGE_TIMEOUT, LoadError, await_first_message, check_payload_size, check_same_tenant, nothing_arrived,
};
use self::nats::{Item, NatsFeed, NatsLink};
use crate::Progress;
use crate::latency::Latency;

/// Number of messages that a subscription buffers. It is large, because drops would be mistaken for losses in the mesh.
const BENCH_BUFFER_MESSAGES: usize = 1_000_000;
/// Number of bytes that a subscription buffers.
const BENCH_BUFFER_BYTES: usize = 256 * 1024 * 1024;
/// Time between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Byte with which benchmarks fill their payloads.
const FILLER: u8 = b'.';

/// Broker, and the identity to connect with.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// Name for error messages.
    pub name: String,
    /// Addresses and certificates.
    pub options: ConnectOptions,
    /// True for the NATS text protocol over mutual TLS; the addresses are then those of NATS ports.
    pub is_nats: bool,
}

/// Purpose of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionPurpose {
    /// Class of published messages.
    pub class: Class,
    /// True if a lost connection is dialled again.
    pub reconnect: bool,
    /// Maximum number of unacknowledged publishes.
    pub window: usize,
}

impl ConnectionPurpose {
    /// Returns settings without reconnects, so that a lost connection aborts the measurement.
    pub const fn without_reconnect(class: Class) -> Self {
        Self { class, reconnect: false, window: CLIENT_IN_FLIGHT_DEFAULT }
    }
}

impl Endpoint {
    /// Returns the options of the client library.
    fn options(&self, purpose: ConnectionPurpose) -> ConnectOptions {
        let mut options = self.options.clone();
        options.client_name = concat!("glocal-bench/", env!("CARGO_PKG_VERSION")).to_owned();
        options.default_class = purpose.class;
        options.reconnect.enabled = purpose.reconnect;
        options.in_flight_max = purpose.window;
        // Messages that this side drops would look like losses of the mesh, so the buffers are large.
        options.buffering.messages_max = BENCH_BUFFER_MESSAGES;
        options.buffering.bytes_max = BENCH_BUFFER_BYTES;
        options
    }

    /// Connects.
    pub async fn connect(&self, purpose: ConnectionPurpose) -> anyhow::Result<Link> {
        let options = self.options(purpose);
        Ok(if self.is_nats {
            Link::Nats(NatsLink::connect(options, purpose).await?)
        } else {
            Link::Native(Client::connect(options).await?)
        })
    }
}

/// Counters of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Messages put into the connection's send buffer.
    pub published: u64,
    /// Refusals by the broker.
    pub refused: u64,
    /// Messages that the client dropped because its buffers were full.
    pub dropped: u64,
    /// Acknowledgements that were lost with a connection.
    pub unacknowledged: u64,
    /// Connections after the first.
    pub reconnects: u64,
}

impl Counts {
    /// Returns the sum of both.
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// Returns the difference to earlier counters.
    pub fn minus(self, before: Self) -> Self {
        self.combine(before, u64::saturating_sub)
    }

    fn combine(self, other: Self, of: fn(u64, u64) -> u64) -> Self {
        Self {
            published: of(self.published, other.published),
            refused: of(self.refused, other.refused),
            dropped: of(self.dropped, other.dropped),
            unacknowledged: of(self.unacknowledged, other.unacknowledged),
            reconnects: of(self.reconnects, other.reconnects),
        }
    }
}

/// Results of operations of one kind, such as requests or handshakes.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// Time that each successful operation took.
    pub latency: Latency,
    /// Operations that failed.
    pub failed: u64,
    /// The first error.
    pub failure: Option<anyhow::Error>,
}

impl Outcomes {
    /// Adds the result of an operation.
    fn add<T>(&mut self, result: anyhow::Result<T>, took: Duration) {
        match result {
            Ok(_) => self.latency.record_duration(took),
            Err(error) => {
                self.failed += 1;
                self.failure.get_or_insert(error);
            }
        }
    }

    /// Returns the number of operations that have succeeded or failed.
    pub fn completed(&self) -> u64 {
        self.latency.count() + self.failed
    }
}

/// One connection.
#[derive(Clone, Debug)]
pub enum Link {
    /// The native protocol.
    Native(Client),
    /// The NATS text protocol.
    Nats(NatsLink),
}

impl Link {
    /// Returns the tenant that the broker has authenticated, if the protocol reports it.
    pub fn tenant(&self) -> Option<String> {
        match self {
            Self::Native(client) => Some(client.whoami().tenant.clone()),
            Self::Nats(_) => None,
        }
    }

    /// Returns the broker's name.
    pub fn node(&self) -> String {
        match self {
            Self::Native(client) => client.whoami().node.clone(),
            Self::Nats(link) => link.node(),
        }
    }

    /// Returns the largest payload, in bytes.
    pub fn payload_max(&self) -> usize {
        match self {
            Self::Native(client) => client.whoami().max_payload as usize,
            Self::Nats(link) => link.payload_max(),
        }
    }

    /// Publishes; waits while its send buffer, or its window, is full.
    pub async fn publish(&self, subject: &str, payload: &[u8]) -> anyhow::Result<()> {
        match self {
            Self::Native(client) => Ok(client.publish(subject, payload).await?),
            Self::Nats(link) => link.publish(subject, "", payload).await,
        }
    }

    /// Subscribes; returns when the broker has confirmed it.
    pub async fn subscribe(&self, filter: &str) -> anyhow::Result<Feed> {
        Ok(match self {
            Self::Native(client) => {
                let subscribe = Subscribe { filter: filter.to_owned(), ..Subscribe::default() };
                Feed::Native(client.subscribe_with(subscribe).await?)
            }
            Self::Nats(link) => Feed::Nats(link.subscribe(filter).await?),
        })
    }

    /// Sends a request and waits for its first reply.
    pub async fn request(&self, subject: &str, payload: Bytes, timeout: Duration) -> anyhow::Result<()> {
        match self {
            Self::Native(client) => Ok(client.request(subject, payload, timeout).await.map(drop)?),
            Self::Nats(link) => link.request(subject, &payload, timeout).await.map(drop),
        }
    }

    /// Responds to a request by echoing its payload.
    pub async fn echo(&self, request: Arrived) -> anyhow::Result<()> {
        match (self, request) {
            (Self::Native(client), Arrived::Native(message)) => {
                let Some(reply) = message.reply() else { return Ok(()) };
                let publish = Publish::new(reply, message.payload_shared());
                client.publish_with(Publish { class: Some(message.class()), ..publish }).await?;
            }
            (Self::Nats(link), Arrived::Nats(item)) if !item.reply.is_empty() => {
                link.publish(&item.reply, "", &item.payload).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Waits until the broker has received all messages, and has acknowledged those of acknowledged classes.
    pub async fn flush(&self, patience: Duration) -> anyhow::Result<()> {
        match self {
            Self::Native(client) => {
                client.flush().await?;
                Ok(client.acknowledged(patience).await?)
            }
            Self::Nats(link) => link.flush().await,
        }
    }

    /// Returns the counters.
    pub fn counts(&self) -> Counts {
        match self {
            Self::Native(client) => {
                let counted = client.statistics();
                Counts {
                    published: counted.published,
                    refused: counted.denied,
                    dropped: counted.dropped,
                    unacknowledged: counted.unacknowledged,
                    reconnects: counted.reconnects,
                }
            }
            Self::Nats(link) => link.counts(),
        }
    }

    /// Returns `true` if the connection is closed and will not reconnect.
    pub fn is_closed(&self) -> bool {
        match self {
            Self::Native(client) => client.is_closed(),
            Self::Nats(link) => link.is_closed(),
        }
    }

    /// Sends buffered messages and closes.
    pub async fn close(&self) {
        match self {
            Self::Native(client) => client.close().await,
            Self::Nats(link) => link.close().await,
        }
    }
}

/// Messages of one subscription.
#[derive(Debug)]
pub enum Feed {
    /// Over the native protocol.
    Native(Subscription),
    /// Over the NATS text protocol.
    Nats(NatsFeed),
}

/// One message.
#[derive(Clone, Debug)]
pub enum Arrived {
    /// Over the native protocol.
    Native(Message),
    /// Over the NATS text protocol.
    Nats(Item),
}

impl Arrived {
    /// Returns the payload.
    pub fn payload(&self) -> &[u8] {
        match self {
            Self::Native(message) => message.payload(),
            Self::Nats(item) => &item.payload,
        }
    }
}

impl Feed {
    /// Returns the next message, or `None` if the subscription is closed.
    pub async fn next(&mut self) -> Option<Arrived> {
        match self {
            Self::Native(subscription) => subscription.next().await.map(Arrived::Native),
            Self::Nats(feed) => feed.next().await.map(Arrived::Nats),
        }
    }

    /// Returns the next message if it has already arrived.
    pub fn try_next(&mut self) -> Option<Arrived> {
        match self {
            Self::Native(subscription) => subscription.try_next().map(Arrived::Native),
            Self::Nats(feed) => feed.try_next().map(Arrived::Nats),
        }
    }
}

/// Runs a future, and periodically reports the counter `done`, which the future increments.
pub async fn with_progress<T>(
    progress: Progress<'_>,
    text: &str,
    (done, all): (&AtomicU64, u64),
    future: impl Future<Output = T>,
) -> T {
    tokio::pin!(future);
    let mut tick = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            output = &mut future => return output,
            _ = tick.tick() => progress(text, done.load(Ordering::Relaxed), all),
        }
    }
}

/// Returns a random number, which distinguishes the subjects and flows of this run from those of other runs.
pub fn run_number() -> u64 {
    RandomState::new().build_hasher().finish()
}
