//! Numbers of streams and consumers, and the owners of timed work.

use crate::key::{Key, Kind};

/// Number of a stream. Streams and consumers of a tenant share one counter, which begins at 1 and never repeats a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId(pub(super) u32);

impl StreamId {
    /// Returns the stream to which a row belongs.
    pub(super) const fn of(key: Key) -> Self {
        Self(key.stream)
    }

    /// Returns the key of one of the stream's rows.
    pub(super) const fn key(self, kind: Kind, a: u64, b: u64) -> Key {
        Key::new(kind, self.0, a, b)
    }
}

/// Number of a consumer, with its stream. The consumers of one stream are adjacent in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConsumerId {
    pub(super) stream: StreamId,
    pub(super) number: u32,
}

impl ConsumerId {
    /// Returns the consumer to which a row belongs. Returns `None` if no consumer can have this key.
    pub(super) fn of(key: Key) -> Option<Self> {
        Some(Self { stream: StreamId::of(key), number: key.a.try_into().ok()? })
    }

    /// Returns the key of one of the consumer's rows.
    pub(super) fn key(self, kind: Kind, block: u64) -> Key {
        self.stream.key(kind, self.number.into(), block)
    }
}

/// Part of a tenant that can have timed work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// The tenant itself, which frees memory.
    Tenant,
    Stream(StreamId),
    Consumer(ConsumerId),
    /// The requests that have stepped aside, see [`super::aside`].
    LongRequests,
}
