//! Internal subjects that MQTT sessions use besides their topics, and the encoding in which they exchange retained
//! messages with the *home*, the broker that stores their tenant's streams.
//!
//! The retained message of the name `a.b` is stored as `$MQTT.retained.a.b`. A tenant's rules see such a name without
//! the prefix, in every protocol. Otherwise a denied name could be read or forged through the stream.

use std::borrow::Cow;
use std::sync::LazyLock;

use bytes::{Buf as _, BufMut as _};

use crate::hash::fnv1a;
use crate::name::{Class, INBOX_TOKEN, Label, QueueGroup, RawFilter};

pub mod expiry;
pub mod message;
pub mod stored;

/// Name of the stream with a tenant's retained messages.
pub const RETAINED_STREAM: &str = "MQTT_retained";

/// Prefix of the subjects in [`RETAINED_STREAM`].
pub const RETAINED_PREFIX: &str = "$MQTT.retained.";

/// Request that stores or deletes a retained message. Its payload is one [`Retained`], and may end with a
/// [`message::Provenance`].
pub const RETAIN_REQUEST: &str = "$JS.API.GLOCAL.MQTT.RETAIN";

/// Request for a [`Page`]. Its payload is a [`PageRequest`].
pub const PAGE_REQUEST: &str = "$JS.API.GLOCAL.MQTT.PAGE";

/// Number of filters that a [`PageRequest`] can have. Homes ignore further ones.
pub const PAGE_FILTERS: usize = 2;

/// Prefix of the reply subjects on which a store responds to an MQTT session. They need no subscription.
pub const REPLY_PREFIX: &str = "$MQTT.answer.";

/// Header of a retained message with the name of its response topic. Streams do not store reply subjects.
pub const RESPONSE_HEADER: &str = "Glocal-Mqtt-Response";

/// Header with the QoS of a message.
pub const QOS_HEADER: &str = "Glocal-Mqtt-Qos";

/// Header of a message that was published with the retain flag.
pub const RETAIN_HEADER: &str = "Glocal-Mqtt-Retain";

/// Header with the Message Expiry Interval, in seconds.
pub const EXPIRY_HEADER: &str = "Glocal-Mqtt-Expiry";

/// Prefix of the subject for a topic that begins with `$`. In MQTT, a filter that begins with a wildcard does not match
/// such a topic.
pub const ESCAPED_DOLLAR: &str = "%24";

/// First token of MQTT's internal subjects. It is also the token below an agent's inbox in a [`session_name`].
const MQTT_TOKEN: &str = "$MQTT";

/// Returns the class in which a delivery with this QoS is counted.
#[must_use]
pub const fn class_of(qos: u8) -> Class {
    if qos == 0 { Class::Live } else { Class::Ctrl }
}

/// Returns the name against which access rules are matched: without `RETAINED_PREFIX`.
#[inline]
#[must_use]
pub fn name_for_rules(name: &str) -> &str {
    name.strip_prefix(RETAINED_PREFIX).unwrap_or(name)
}

/// Returns the filter against which access rules are matched. A filter for retained messages loses its prefix, unless
/// the rest begins with `$`, which the subject of a topic never does.
#[must_use]
pub fn filter_for_rules(filter: &RawFilter) -> Cow<'_, RawFilter> {
    if filter.tokens().next() == Some(MQTT_TOKEN)
        && let Some(names) = retained_names(filter)
        && !names.as_str().starts_with('$')
    {
        return Cow::Owned(names);
    }
    Cow::Borrowed(filter)
}

/// Returns a filter for all names whose retained messages `filter` matches, or `None` if it matches none.
#[must_use]
pub fn retained_names(filter: &RawFilter) -> Option<RawFilter> {
    let mut tokens = filter.as_str().splitn(3, '.');
    let rest = match (tokens.next()?, tokens.next(), tokens.next()) {
        (">", ..) | (MQTT_TOKEN | "*", Some(">"), _) => ">",
        (MQTT_TOKEN | "*", Some("retained" | "*"), Some(rest)) => rest,
        _ => return None,
    };
    // A rest that begins with the token `T` is not a valid raw filter. The reader then needs permission for all
    // subjects.
    RawFilter::parse(rest.as_bytes()).or_else(|_| RawFilter::parse(b">")).ok()
}

/// Returns the name on which the sessions of one agent and client id find each other across brokers.
#[must_use]
pub fn session_name(region: &Label, agent: &Label, client_id: &str) -> String {
    format!("{INBOX_TOKEN}.{region}.{agent}.{MQTT_TOKEN}.{:016x}", fnv1a(client_id.bytes()))
}

/// Returns true for a [`session_name`]. Its owner may read it regardless of the tenant's rules.
#[must_use]
pub fn is_session_name(name: &str) -> bool {
    let mut tokens = name.split('.');
    let is_literal = |token: Option<&str>| token.is_some_and(|token| token != "*" && token != ">");
    tokens.next() == Some(INBOX_TOKEN)
        && is_literal(tokens.next())
        && is_literal(tokens.next())
        && tokens.next() == Some(MQTT_TOKEN)
        && is_literal(tokens.next())
        && tokens.next().is_none()
}

/// Returns the queue group in which a session subscribes to its [`session_name`]. Clients cannot join it.
pub fn session_group() -> &'static QueueGroup {
    static GROUP: LazyLock<QueueGroup> = LazyLock::new(|| QueueGroup::reserved("$MQTT.SESSION"));
    &GROUP
}

/// Retained message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retained<'m> {
    /// Name without [`RETAINED_PREFIX`].
    pub name: &'m str,
    /// Header block, or empty.
    pub headers: &'m [u8],
    /// Payload. An empty one deletes the message.
    pub payload: &'m [u8],
    /// Seconds since the message was stored.
    pub age_seconds: u32,
}

impl<'m> Retained<'m> {
    /// Returns the size of a [`Page`] with only this message, in bytes.
    pub const fn page_bytes(&self) -> usize {
        // The page's header has a version and two sequences. The message has its age and three lengths.
        1 + 2 * size_of::<u64>() + 4 * size_of::<u32>() + self.name.len() + self.headers.len() + self.payload.len()
    }

    /// Appends the age, and then the name, the headers and the payload, each with a length prefix.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.put_u32(self.age_seconds);
        for part in [self.name.as_bytes(), self.headers, self.payload] {
            out.put_u32(u32::try_from(part.len()).unwrap_or(u32::MAX));
            out.put_slice(part);
        }
    }

    /// Takes a message from the front of `rest`. Returns `None` if there is no complete one.
    pub fn take(rest: &mut &'m [u8]) -> Option<Self> {
        let age_seconds = rest.try_get_u32().ok()?;
        let mut part = || {
            let length = rest.try_get_u32().ok()?;
            rest.split_off(..length as usize)
        };
        Some(Self { name: std::str::from_utf8(part()?).ok()?, headers: part()?, payload: part()?, age_seconds })
    }
}

/// Range of sequences in [`RETAINED_STREAM`] that a reader has yet to see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnreadRange {
    /// First sequence.
    pub first: u64,
    /// Last sequence. Later messages reach the reader's subscription.
    pub last: u64,
}

impl UnreadRange {
    /// Range of the first request.
    pub const ALL: Self = Self { first: 1, last: u64::MAX };

    /// Returns true if nothing is left.
    pub const fn is_empty(self) -> bool {
        self.first > self.last
    }

    /// First byte of requests and pages. It distinguishes a page from an error of the home, which is JSON.
    const VERSION: u8 = 1;

    fn encode(self, rest: &[u8]) -> Vec<u8> {
        [&[Self::VERSION][..], &self.first.to_be_bytes(), &self.last.to_be_bytes(), rest].concat()
    }

    fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut rest = bytes.strip_prefix(&[Self::VERSION])?;
        let unread = Self { first: rest.try_get_u64().ok()?, last: rest.try_get_u64().ok()? };
        Some((unread, rest))
    }
}

/// Request for the next retained messages of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageRequest<'r> {
    /// Sequences to search.
    pub unread: UnreadRange,
    /// One or two filters without [`RETAINED_PREFIX`], separated by a space.
    pub filters: &'r str,
}

impl<'r> PageRequest<'r> {
    /// Returns the payload of the request.
    pub fn encode(&self) -> Vec<u8> {
        self.unread.encode(self.filters.as_bytes())
    }

    /// Reads the payload of a request.
    #[must_use]
    pub fn decode(payload: &'r [u8]) -> Option<Self> {
        let (unread, filters) = UnreadRange::decode(payload)?;
        Some(Self { unread, filters: std::str::from_utf8(filters).ok()? })
    }
}

/// Response to a [`PageRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Page<'p> {
    /// Range for the next request.
    pub unread: UnreadRange,
    /// Concatenated messages, see [`Retained::take`].
    pub messages: &'p [u8],
}

impl<'p> Page<'p> {
    /// Returns the payload of the response.
    pub fn encode(&self) -> Vec<u8> {
        self.unread.encode(self.messages)
    }

    /// Parses the payload of a response. Returns `None` for an error response.
    #[must_use]
    pub fn decode(payload: &'p [u8]) -> Option<Self> {
        UnreadRange::decode(payload).map(|(unread, messages)| Self { unread, messages })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::name::RawName;

    proptest! {
        #[test]
        fn a_filter_reaches_a_retained_message_only_if_rules_see_its_name(
            filter in r"((\$MQTT|retained|a|\*)\.){0,3}(retained|a|b|\*|>)",
            name in r"([ab]\.){0,2}[ab]",
        ) {
            let filter = RawFilter::parse(filter.as_bytes()).unwrap();
            let stored = format!("{RETAINED_PREFIX}{name}");
            let [name, stored] = [&name, &stored].map(|text| RawName::parse(text.as_bytes()).unwrap());
            prop_assert_eq!(retained_names(&filter).is_some_and(|seen| seen.matches(name)), filter.matches(stored));
        }
    }

    #[test]
    fn a_page_returns_unchanged_and_a_cut_one_has_no_message() {
        let message = Retained { name: "a.b", headers: b"h", payload: b"42", age_seconds: 7 };
        let mut messages = Vec::new();
        message.encode_into(&mut messages);
        let page = Page { unread: UnreadRange { first: 3, last: 9 }, messages: &messages };
        assert_eq!(page.encode().len(), message.page_bytes());
        assert_eq!(Page::decode(&page.encode()), Some(page));
        assert_eq!(Retained::take(&mut &messages[..]), Some(message));
        assert!((0..messages.len()).all(|end| Retained::take(&mut &messages[..end]).is_none()));
        assert_eq!(Page::decode(br#"{"error":{"code":400}}"#), None);
    }
}
