//! Defines the ids of streams, consumers and sources, and of the other parts of a tenant that can own background work.

use crate::key::{Key, Kind};

/// Number of a stream. Streams and consumers of a tenant share one counter, which begins at 1 and never repeats a
/// number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keeper) struct StreamId(pub(in crate::keeper) u32);

impl StreamId {
    /// Returns the stream to which a row belongs.
    pub(in crate::keeper) const fn of(key: Key) -> Self {
        Self(key.stream)
    }

    /// Returns the key of one of the stream's rows.
    pub(in crate::keeper) const fn key(self, kind: Kind, a: u64, b: u64) -> Key {
        Key::new(kind, self.0, a, b)
    }
}

/// Number of a consumer, with its stream. The consumers of one stream are adjacent in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keeper) struct ConsumerId {
    pub(in crate::keeper) stream: StreamId,
    pub(in crate::keeper) number: u32,
}

impl ConsumerId {
    /// Returns the consumer to which a row belongs. Returns `None` if no consumer can have this key.
    pub(in crate::keeper) fn of(key: Key) -> Option<Self> {
        Some(Self { stream: StreamId::of(key), number: key.a.try_into().ok()? })
    }

    /// Returns the key of one of the consumer's rows.
    pub(in crate::keeper) fn key(self, kind: Kind, block: u64) -> Key {
        self.stream.key(kind, self.number.into(), block)
    }
}

/// Number of a source or mirror, with its stream. The number comes from the same counter as those of streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keeper) struct SourceId {
    pub(in crate::keeper) stream: StreamId,
    pub(in crate::keeper) number: u32,
}

impl SourceId {
    /// Returns the source or mirror to which a row belongs. Returns `None` if the key is not valid for one.
    pub(in crate::keeper) fn of(key: Key) -> Option<Self> {
        let number: u32 = key.a.try_into().ok()?;
        if number == 0 || key.b != 0 {
            return None;
        }
        Some(Self { stream: StreamId::of(key), number })
    }

    /// Returns the pseudo-source that owns the work of updating a stream's sources when the list of sites changes.
    pub(in crate::keeper) const fn planner(stream: StreamId) -> Self {
        Self { stream, number: 0 }
    }

    pub(in crate::keeper) fn key(self) -> Key {
        self.stream.key(Kind::Source, self.number.into(), 0)
    }
}

/// Part of a tenant that can have timed work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keeper) enum Owner {
    /// The tenant itself, which frees memory.
    Tenant,
    Stream(StreamId),
    Consumer(ConsumerId),
    Source(SourceId),
    /// The store of MQTT sessions, see [`crate::keeper::sessions`].
    Sessions,
    /// The streams that exist at every site, see [`crate::keeper::copies::definitions`].
    Definitions,
    /// The republished messages that the tenant's rate limit delays, see [`crate::keeper::publishing::republish`].
    Outbox,
    /// The requests that have stepped aside, see [`super::aside`].
    LongRequests,
}
