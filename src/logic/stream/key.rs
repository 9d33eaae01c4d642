//! Defines and encodes the keys of *rows*, the key-value pairs in which a tenant's streams, consumers and MQTT sessions
//! are stored.

use bytes::BufMut as _;

/// Weight of a row with a random key, in rows: a checkpoint writes a page for it alone.
const SCATTERED_ROW_WEIGHT: u64 = 16;

/// Kind of a row: the first part of its key.
///
/// Rows of one kind and stream are adjacent in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Kind {
    /// Reserved for the store's own metadata in its log, such as a tenant's encrypted data keys. No keeper uses this
    /// kind.
    Keys = 0,
    /// Usage, counters and next numbers of the tenant.
    Tenant = 1,
    /// Configuration of a stream.
    Stream = 2,
    /// Configuration of a consumer: `a` is its number.
    Consumer = 3,
    /// State of a stream: sequences, messages and bytes.
    State = 4,
    /// Position of a consumer: `a` is its number.
    Position = 5,
    /// Unfinished messages of a consumer: `a` is its number, `b` the block of sequences.
    Open = 6,
    /// Message ids of the duplicate window in a block of sequences: `a` is the block.
    Ids = 7,
    /// Time, size and subject of each message in a block of sequences: `a` is the block.
    Index = 8,
    /// Newest sequences of one subject: `a` and `b` are the keyed hash of the subject.
    Subject = 9,
    /// Subject, headers and payload of a message: `a` is its sequence.
    Message = 10,
    /// Message to be published or deleted later: `a` is the time, `b` its sequence. At the time 0, the row has the
    /// credential of a schedule's publisher.
    Schedule = 11,
    /// Counts of pending messages for a block of consecutively numbered consumers: `a` is the block.
    Pending = 12,
    /// Subjects of the messages in a span of sequences, with counts: `a` is the span.
    Summary = 13,
    /// Position of a source or mirror in its origin: `a` is its number.
    Source = 14,
    /// State of MQTT sessions. In place of a stream, the key has the number of a table.
    Session = 15,
    /// Entry in the queue of an MQTT session: `a` is its sequence. In place of a stream, the key has the number of the
    /// session.
    Queued = 16,
}

impl Kind {
    /// Every kind, in the order of its number.
    pub const ALL: [Self; 17] = [
        Self::Keys,
        Self::Tenant,
        Self::Stream,
        Self::Consumer,
        Self::State,
        Self::Position,
        Self::Open,
        Self::Ids,
        Self::Index,
        Self::Subject,
        Self::Message,
        Self::Schedule,
        Self::Pending,
        Self::Summary,
        Self::Source,
        Self::Session,
        Self::Queued,
    ];

    /// Returns the name of the kind that operators see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Tenant => "usage",
            Self::Stream => "stream",
            Self::Consumer => "consumer",
            Self::State => "state",
            Self::Position => "position",
            Self::Open => "leases",
            Self::Ids => "ids",
            Self::Index => "index",
            Self::Subject => "subject",
            Self::Message => "message",
            Self::Schedule => "schedule",
            Self::Pending => "pending",
            Self::Summary => "summary",
            Self::Source => "source",
            Self::Session => "session",
            Self::Queued => "queued",
        }
    }

    /// Returns the work that a row of this kind causes in a checkpoint, as a number of adjacent rows.
    pub const fn weight(self) -> u64 {
        if matches!(self, Self::Subject) { SCATTERED_ROW_WEIGHT } else { 1 }
    }

    /// Returns true if `a` is a sequence and `b` is 0, so that no key lies between two rows in sequence.
    pub const fn is_sequenced(self) -> bool {
        matches!(self, Self::Message | Self::Queued)
    }

    /// Returns true if a home reads all rows of this kind when it opens a tenant. It cannot serve the tenant if one of
    /// them is missing.
    pub const fn is_catalog(self) -> bool {
        (self as u8) < Self::Index as u8 || matches!(self, Self::Pending | Self::Source)
    }
}

/// Key of a row among those of its tenant. Keys contain only numbers: names, subjects and payloads are in encrypted
/// values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// Kind of the row.
    pub kind: Kind,
    /// Number of the stream, or 0 for rows of the tenant.
    pub stream: u32,
    /// First number after the stream, see [`Kind`]. 0 if the kind has none.
    pub a: u64,
    /// Second number after the stream, see [`Kind`]. 0 if the kind has none.
    pub b: u64,
}

impl Key {
    /// Length of an encoded key in bytes.
    pub const BYTES: usize = 21;

    /// Returns the key of a row.
    #[must_use]
    pub const fn new(kind: Kind, stream: u32, a: u64, b: u64) -> Self {
        Self { kind, stream, a, b }
    }

    /// Returns the next key, for the end of a range.
    #[must_use]
    pub const fn next(self) -> Self {
        match self.b.checked_add(1) {
            Some(b) => Self { b, ..self },
            None => Self { a: self.a + 1, b: 0, ..self },
        }
    }

    /// Returns the first key from this one on that a row can have. Messages, blocks and spans have no second number.
    #[must_use]
    pub const fn first_possible(self) -> Self {
        let is_numbered = matches!(self.kind, Kind::Index | Kind::Message | Kind::Summary);
        if is_numbered && self.b > 0 && self.a < u64::MAX { Self { a: self.a + 1, b: 0, ..self } } else { self }
    }

    /// Encodes the key, so that encoded keys have the same order as keys.
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut out = [0; Self::BYTES];
        let mut rest = out.as_mut_slice();
        rest.put_u8(self.kind as u8);
        rest.put_u32(self.stream);
        rest.put_u64(self.a);
        rest.put_u64(self.b);
        out
    }

    /// Decodes a key. Returns `None` for a length or kind that no key has.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[kind], rest) = bytes.split_first_chunk::<1>()?;
        let (stream, rest) = rest.split_first_chunk::<4>()?;
        let (a, rest) = rest.split_first_chunk::<8>()?;
        let b: [u8; 8] = rest.try_into().ok()?;
        Some(Self {
            kind: *Kind::ALL.get(usize::from(kind))?,
            stream: u32::from_be_bytes(*stream),
            a: u64::from_be_bytes(*a),
            b: u64::from_be_bytes(b),
        })
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "'{}' {}/{}/{}", self.kind.name(), self.stream, self.a, self.b)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_keys_have_the_order_of_keys() {
        let numbers = [0, 1, 255, 256, u64::MAX];
        let mut keys = Vec::new();
        for kind in Kind::ALL {
            for stream in [0, 1, 256, u32::MAX] {
                for a in numbers {
                    keys.extend(numbers.map(|b| Key::new(kind, stream, a, b)));
                }
            }
        }
        assert!(keys.is_sorted());
        assert!(keys.iter().map(Key::encode).is_sorted());
        assert!(keys.iter().all(|key| Key::decode(&key.encode()) == Some(*key)));
    }

    #[test]
    fn other_bytes_are_no_keys() {
        let key = Key::new(Kind::Schedule, 1, 2, 3).encode();
        assert_eq!(Key::decode(&key[..20]), None);
        assert_eq!(Key::decode(&[&key[..], &[0]].concat()), None);
        let mut unknown = key;
        unknown[0] = Kind::ALL.len().try_into().unwrap();
        assert_eq!(Key::decode(&unknown), None);
    }
}
