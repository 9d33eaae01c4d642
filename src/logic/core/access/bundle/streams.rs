//! A tenant's settings for durable streams in the signed rules: its quotas, and its *home*, the broker that stores the
//! streams. Only the fabric's operator sets them.

use std::fmt;

use super::Home;
use crate::limits::{CONSUMERS_DEFAULT, STREAM_BYTES_DEFAULT, STREAMS_DEFAULT};

/// Home and quotas of a tenant's streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamTerms {
    /// Brokers that store the streams.
    pub home: Home,
    /// Starts at 1, and increases with each move to another store. A home may start empty only in generation 1, so that
    /// two brokers cannot write diverging histories.
    pub generation: u32,
    /// Maximum size of all stored messages, in bytes.
    pub stream_bytes: u64,
    /// Maximum number of streams.
    pub streams_max: u32,
    /// Maximum number of consumers.
    pub consumers_max: u32,
}

impl StreamTerms {
    /// Returns the terms of a first home, with default quotas.
    #[must_use]
    pub fn new(home: impl Into<Home>) -> Self {
        Self {
            home: home.into(),
            generation: 1,
            stream_bytes: STREAM_BYTES_DEFAULT,
            streams_max: STREAMS_DEFAULT,
            consumers_max: CONSUMERS_DEFAULT,
        }
    }

    /// Returns true if the generation and all quotas are positive. A tenant that may store nothing has no home at all.
    pub(crate) const fn is_valid(&self) -> bool {
        self.generation > 0 && self.stream_bytes > 0 && self.streams_max > 0 && self.consumers_max > 0
    }
}

impl fmt::Display for StreamTerms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { home, generation, stream_bytes, streams_max, consumers_max } = self;
        write!(f, "on {home} (generation {generation}), ")?;
        write!(f, "at most {stream_bytes} bytes, {streams_max} streams, {consumers_max} consumers")
    }
}
