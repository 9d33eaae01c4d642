//! Parses the message headers that instruct a stream, such as `Nats-TTL` and `Nats-Rollup`. This is their only parser,
//! so the authorisation in `gate` checks the same values that take effect.

use glocal_core::home::{
    ACKS_HEADER, BATCH_COMMIT_HEADER, BATCH_ID_HEADER, BATCH_SEQUENCE_HEADER, DEAD_SUBJECT_HEADER, PATH_HEADER,
};
use glocal_core::jetstream::ApiError;
use glocal_core::mqtt::RESPONSE_HEADER;

/// Heartbeat header that makes NATS clients publish to the subject in its value. In a stored message, it would let the
/// writer publish with the permissions of each reader.
pub(in crate::keeper) const STALLED: &str = "Nats-Consumer-Stalled";
/// Prefixes of the headers that request an action from the store or from a reader. A publish is refused if it has a
/// matching header that is not a [`Header`], because ignoring a condition could cause a lost update.
const REQUEST_PREFIXES: [&str; 7] =
    ["Nats-Expected-", "Nats-Schedule-", "Nats-Batch-", "Nats-Incr", "Nats-Required-Api-Level", ACKS_HEADER, STALLED];

/// Defines [`Header`] from a table of variants and names.
macro_rules! headers {
    ($($variant:ident = $name:expr,)*) => {
        /// Header that instructs a stream. `gate` does not compile until it defines the permissions for a new variant.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(in crate::keeper) enum Header {
            $($variant,)*
        }

        impl Header {
            const ALL: &[Self] = &[$(Self::$variant,)*];

            pub(in crate::keeper) const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

headers! {
    MessageId = "Nats-Msg-Id",
    ExpectedStream = "Nats-Expected-Stream",
    ExpectedSequence = "Nats-Expected-Last-Sequence",
    ExpectedId = "Nats-Expected-Last-Msg-Id",
    ExpectedSubjectSequence = "Nats-Expected-Last-Subject-Sequence",
    ExpectedSubject = "Nats-Expected-Last-Subject-Sequence-Subject",
    Rollup = "Nats-Rollup",
    Ttl = "Nats-TTL",
    Increment = "Nats-Incr",
    Schedule = "Nats-Schedule",
    ScheduleTarget = "Nats-Schedule-Target",
    ScheduleTtl = "Nats-Schedule-TTL",
    ScheduleZone = "Nats-Schedule-Time-Zone",
    ScheduleNext = "Nats-Schedule-Next",
    Scheduler = "Nats-Scheduler",
    BatchId = BATCH_ID_HEADER,
    BatchSequence = BATCH_SEQUENCE_HEADER,
    BatchCommit = BATCH_COMMIT_HEADER,
    Acks = ACKS_HEADER,
    DeadSubject = DEAD_SUBJECT_HEADER,
    DeadStream = "Glocal-Dead-Stream",
    DeadSender = "Glocal-Dead-Sender",
    DeadRedrive = "Glocal-Dead-Redrive",
    Response = RESPONSE_HEADER,
    Path = PATH_HEADER,
}

impl Header {
    fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.iter().copied().find(|header| header.name().as_bytes() == name)
    }

    const fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// Values of the [`Header`]s in one header block. The first line with each name counts, and an empty value has no
/// effect.
#[derive(Debug)]
pub(in crate::keeper) struct Directives<'b> {
    block: &'b [u8],
    values: [&'b [u8]; Header::ALL.len()],
    /// One bit for each header that has a line.
    seen: u32,
    /// True if a line matches [`REQUEST_PREFIXES`], but is not a [`Header`].
    has_unsupported: bool,
}

impl<'b> Directives<'b> {
    pub(in crate::keeper) fn parse(block: &'b [u8]) -> Self {
        let mut parsed = Self { block, values: [&[]; Header::ALL.len()], seen: 0, has_unsupported: false };
        for (name, value) in lines(block) {
            let Some(header) = Header::named(name) else {
                parsed.has_unsupported |= is_request(name, value);
                continue;
            };
            let is_first_line = parsed.seen & header.bit() == 0;
            if is_first_line && let Some(first) = parsed.values.get_mut(header as usize) {
                *first = value;
            }
            parsed.seen |= header.bit();
        }
        parsed
    }

    /// Returns the headers that have a line, even an empty one.
    pub(in crate::keeper) fn present(&self) -> impl Iterator<Item = Header> + use<> {
        let seen = self.seen;
        let candidates = if seen == 0 { &[] } else { Header::ALL };
        candidates.iter().copied().filter(move |header| seen & header.bit() != 0)
    }

    /// Returns true if a header has a line, even an empty one.
    pub(in crate::keeper) const fn has_line(&self, header: Header) -> bool {
        self.seen & header.bit() != 0
    }

    /// Returns the bytes of a value without leading spaces. NATS clients may send values that are not UTF-8.
    pub(in crate::keeper) fn raw(&self, header: Header) -> Option<&'b [u8]> {
        self.values.get(header as usize).copied().filter(|value| !value.is_empty())
    }

    /// Returns a value without the spaces around it.
    pub(in crate::keeper) fn text(&self, header: Header) -> Option<&'b str> {
        self.raw(header).and_then(text_of)
    }

    /// Returns the values of all lines of a header.
    pub(in crate::keeper) fn texts(&self, header: Header) -> impl Iterator<Item = &'b str> + use<'b> {
        let block = if self.has_line(header) { self.block } else { &[] };
        lines(block).filter(move |(name, _)| *name == header.name().as_bytes()).filter_map(|(_, value)| text_of(value))
    }

    /// Refuses any unsupported request header whose name starts with `prefix`.
    pub(in crate::keeper) fn check_supported(&self, prefix: &str) -> Result<(), ApiError> {
        if !self.has_unsupported {
            return Ok(());
        }
        let mut requests = lines(self.block).filter(|(name, value)| is_request(name, value));
        match requests.find(|(name, _)| name.starts_with(prefix.as_bytes()) && Header::named(name).is_none()) {
            Some((name, _)) => Err(ApiError::unsupported_header(&String::from_utf8_lossy(name))),
            None => Ok(()),
        }
    }
}

/// Returns the names and values of the `Nats-` and `Glocal-` headers.
fn lines(block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    // The first line holds the protocol version and the status, not a header.
    let all = block.split(|byte| *byte == b'\n').skip(1);
    all.filter(|line| line.starts_with(b"Nats-") || line.starts_with(b"Glocal-")).filter_map(|line| {
        let (name, rest) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        let value = rest.get(1..)?;
        Some((name, value.strip_suffix(b"\r").unwrap_or(value).trim_ascii_start()))
    })
}

fn is_request(name: &[u8], value: &[u8]) -> bool {
    text_of(value).is_some() && REQUEST_PREFIXES.iter().any(|start| name.starts_with(start.as_bytes()))
}

/// Returns a trimmed value, or `None` if it is empty. Invalid UTF-8 must be refused rather than ignored, so it yields a
/// placeholder that is neither a number nor a subject.
fn text_of(value: &[u8]) -> Option<&str> {
    let text = str::from_utf8(value).map_or("not UTF-8", str::trim);
    if text.is_empty() { None } else { Some(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_of_a_header_counts() {
        let block = b"NATS/1.0\r\nNats-Msg-Id:  M\xfcller \r\nNats-Rollup: \r\nNats-Rollup: all\r\nnats-ttl: 1\r\n\r\n";
        let directives = Directives::parse(block);
        assert_eq!(directives.raw(Header::MessageId), Some(&b"M\xfcller "[..]));
        assert_eq!(directives.text(Header::MessageId), Some("not UTF-8"));
        assert_eq!(directives.text(Header::Rollup), None);
        assert_eq!(directives.texts(Header::Rollup).collect::<Vec<_>>(), ["all"]);
        assert_eq!(directives.present().collect::<Vec<_>>(), [Header::MessageId, Header::Rollup]);
    }

    #[test]
    fn an_unknown_request_is_refused_by_name() {
        let directives = Directives::parse(b"NATS/1.0\r\nNats-Batch-X:\r\nNats-Expected-Rain: yes\r\n\r\n");
        assert!(directives.check_supported("").unwrap_err().description.contains("Nats-Expected-Rain"));
        assert!(directives.check_supported("Nats-Batch-").is_ok());
    }
}
