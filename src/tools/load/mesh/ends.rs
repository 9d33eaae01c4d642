//! Checks the publisher and the subscriber before a benchmark: both belong to one tenant, the payload fits, and a first
//! message arrives.

use std::time::{Duration, Instant};

use super::{Feed, Link};

/// Timeout for the first message. The subscription must first propagate across the mesh.
pub const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two tries of the first message.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Silence after which no further copy of the first message is expected.
const SILENCE: Duration = Duration::from_millis(20);

/// Reason why a measurement cannot start. All other errors come from the client library, or are plain text.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The two ends belong to different tenants, so no message can arrive.
    #[error("the publisher is of tenant {from} and its subscriber of tenant {to}")]
    Tenants {
        /// Tenant of the publisher.
        from: String,
        /// Tenant of the subscriber.
        to: String,
    },
    /// The fabric does not carry payloads of this size.
    #[error("{flag} {size} is larger than the fabric's {max} bytes per message")]
    TooLarge {
        /// Option that names the size.
        flag: &'static str,
        /// Payload, in bytes.
        size: usize,
        /// Largest payload of the fabric, in bytes.
        max: usize,
    },
    /// Nothing has arrived.
    #[error("nothing arrives at the subscriber within {} s ({refused} refused)", FIRST_MESSAGE_TIMEOUT.as_secs())]
    Silent {
        /// Messages that the broker refused.
        refused: u64,
    },
    /// There is no session with a NATS server.
    #[error("NATS at {host}:{port}")]
    Nats {
        /// Host of the server.
        host: String,
        /// Port of the server.
        port: u16,
        /// The error.
        source: anyhow::Error,
    },
}

/// Checks that both ends are of one tenant.
pub fn check_same_tenant(publisher: &Link, subscriber: &Link) -> Result<(), LoadError> {
    match (publisher.tenant(), subscriber.tenant()) {
        (Some(from), Some(to)) if from != to => Err(LoadError::Tenants { from, to }),
        _ => Ok(()),
    }
}

/// Checks that the fabric carries payloads of this size.
pub fn check_payload_size(link: &Link, size: usize, flag: &'static str) -> Result<(), LoadError> {
    let max = link.payload_max();
    if size <= max { Ok(()) } else { Err(LoadError::TooLarge { flag, size, max }) }
}

/// Publishes until a message arrives, and then drains the messages that are still in transit.
pub async fn await_first_message(link: &Link, feed: &mut Feed, subject: &str, size: usize) -> anyhow::Result<()> {
    let deadline = Instant::now() + FIRST_MESSAGE_TIMEOUT;
    let payload = vec![0; size];
    loop {
        link.publish(subject, &payload).await?;
        match tokio::time::timeout(RETRY_INTERVAL, feed.next()).await {
            Ok(Some(_)) => break,
            Ok(None) => anyhow::bail!("the subscription has ended"),
            Err(_) if Instant::now() > deadline => return Err(nothing_arrived(link).into()),
            Err(_) => {}
        }
    }
    while tokio::time::timeout(SILENCE, feed.next()).await.is_ok_and(|message| message.is_some()) {}
    Ok(())
}

/// Returns the error for a publisher whose messages do not arrive.
pub fn nothing_arrived(link: &Link) -> LoadError {
    LoadError::Silent { refused: link.counts().refused }
}
