//! The client library of the Glocal mesh.
//!
//! A [`Client`] has one session with one broker at a time. The session uses TLS 1.3, over TCP or QUIC, and mutual TLS
//! if the client has a certificate. Applications and the command line use a client to publish, subscribe and send
//! requests.
//!
//! [`Streams`] stores messages and reads them. It also opens buckets: a [`KeyValue`] or an [`ObjectStore`].
//!
//! A [`Sealer`] encrypts payloads so that only their recipients can read them.
//!
//! The client guarantees:
//! - It connects only to brokers of the fabric that the given root certificate belongs to.
//! - Messages of one publisher and class are sent in order.
//! - Every buffer is bounded.
//! - Subscriptions survive a lost connection.
//! - Unacknowledged publishes are reported ([`Event::Unacknowledged`]) and never silently retransmitted.
//!
//! The client makes no access decisions. It sends subjects unchanged, and returns the broker's refusals as [`Denied`].
//! It parses frames only with `glocal-wire`, and never logs payloads or keys.
//!
//! # Meaning of an acknowledgement
//! Each message has a [`Class`]. The classes `live` and `tele` have no acknowledgement beyond that of the transport. In
//! `ctrl` and `bulk`, an acknowledgement means that the message is in the memory of every target broker. If a broker
//! cannot forward such a message for 5 s, it refuses the message as `congested`, and says when to retry.
//!
//! # Example
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use glocal_client::{Client, ConnectOptions, PemSource};
//! use std::time::Duration;
//!
//! let root = PemSource::File("certs/root.pem".into());
//! let options = ConnectOptions::new(vec!["tls://broker.example:32010".parse()?], root)
//!     .identity(PemSource::File("agent.pem".into()), PemSource::File("agent.key".into()));
//! let client = Client::connect(options).await?;
//!
//! let mut orders = client.subscribe("orders.>", None).await?;
//! client.publish("orders.new", "one coffee").await?;
//! if let Some(message) = orders.next().await {
//!     println!("{}: {} bytes", message.subject(), message.payload().len());
//! }
//! let reply = client.request("time.now", "", Duration::from_secs(2)).await?;
//! # drop(reply);
//! client.drain().await?;
//! # Ok(())
//! # }
//! ```

mod address;
mod attach;
mod backlog;
mod buckets;
mod client;
mod connection;
pub mod dial;
mod error;
mod establish;
pub mod limits;
mod lookup;
mod message;
mod mqtt;
mod nats;
mod notices;
mod options;
mod origin;
mod outbox;
mod progress;
mod publish;
mod race;
mod refused_certificate;
mod request;
mod seal;
mod state;
mod stored;
mod streams;
mod subscription;
mod sync;
mod tls;
mod transport;
mod unreached;
mod window;

pub use address::{Address, AddressError, DEFAULT_QUIC_PORT, DEFAULT_TLS_PORT, Scheme};
pub use buckets::{
    BucketConfig, BucketError, BucketInfo, BucketKind, Change, Condition, Download, Entry, KeyValue, Names, ObjectInfo,
    ObjectLink, ObjectMeta, ObjectStore, Part, Upload, Watch, WatchFrom, Watched,
};
pub use client::Client;
pub use error::{
    ConnectError, Denied, FlushError, PublishError, RequestError, ServerError, StreamError, SubscribeError,
};
pub use glocal_core::headers::{HeaderError, Headers};
pub use glocal_core::jetstream::{ErrorKind, StatusLine};
pub use glocal_core::name::Class;
pub use message::{Message, Publish, Published};
#[doc(hidden)]
pub use mqtt::MqttLink;
#[doc(hidden)]
pub use nats::NatsSession;
pub use options::{Buffering, ConnectOptions, Identity, Overflow, PemSource, Reconnect, Timeouts, retired_roots_file};
pub use origin::Origin;
#[doc(hidden)]
pub use race::dial_host;
pub use request::Replies;
pub use seal::{Agent, OpenError, Opened, Recipient, SealError, Sealed, Sealer};
pub use state::{Event, Session, Statistics};
pub use stored::StoredMessage;
#[doc(hidden)]
pub use streams::BatchSize;
pub use streams::{
    AckPolicy, Acknowledgement, ConsumerConfig, ConsumerInfo, CopyInfo, DeliverPolicy, Discard, Paused, Pull, Pulled,
    Purge, Purged, Retention, SequencePair, Source, SourceError, Stored, Storing, StreamConfig, StreamInfo,
    StreamState, Streams,
};
pub use subscription::{Subscribe, Subscription};
pub use unreached::{Unreached, UnreachedTotals};

pub use glocal_wire::control::Welcome;

#[cfg(test)]
mod tests;
