//! Reserved subjects and queue groups that route JetStream traffic to a tenant's *home*, the broker that stores its
//! streams.
//!
//! The bundle names the home, so requests are routed to it without a subscription, and never to a subscriber. Only the
//! subjects of streams are announced like subscriptions, in a reserved queue group. Such announcements count only if
//! they originate at the home that the bundle names.
//!
//! A [site](crate::site) uses the same groups. It never announces its subjects, so it stores only the messages that
//! enter there.
//!
//! This module also names the headers of requests to a store, and decides which messages a stream's subject captures.

use std::sync::LazyLock;

use crate::limits::HOME_MESSAGE_OVERHEAD_BYTES;
use crate::mqtt::ESCAPED_DOLLAR;
pub use crate::name::prefix::{ACK_PREFIX, API_PREFIX, FLOW_PREFIX, STREAMS_PREFIX};
use crate::name::{INBOX_TOKEN, QueueGroup, REPLY_TOKEN, RawFilter, RawName, is_special};
use crate::site::{Addressed, home_form};

/// Prefix of the subjects of pull requests. `<stream>.<consumer>` follows.
pub const PULL_PREFIX: &str = "$JS.API.CONSUMER.MSG.NEXT.";

/// Subject of the flow-control message that gives the home credit. Its payload is the number of bytes that have left
/// the session's window.
pub const CREDIT_SUBJECT: &str = "$JS.FC.CREDIT";

/// Prefix of the subjects that cancel the pull requests with the same reply subject. `<stream>.<consumer>` follows.
pub const END_PREFIX: &str = "$JS.FC.END.";

/// Subject with which a session starts listening to a deliver subject. The reply subject is the deliver subject, and
/// the payload is the queue group.
pub const LISTEN_SUBJECT: &str = "$JS.FC.LISTEN";

/// Subject that removes the listener with the same reply subject and payload.
pub const LEAVE_SUBJECT: &str = "$JS.FC.LEAVE";

/// Header of a pull with the number of bytes that the home may send to its session without credit.
pub const WINDOW_HEADER: &str = "Glocal-Window";

/// Header of a request. With the value `nats`, the response has only the JSON keys that nats-server also sends.
pub const KEYS_HEADER: &str = "Glocal-Keys";

/// Header of a publish with the subjects of acknowledgements that are stored together with it.
pub const ACKS_HEADER: &str = "Glocal-Acks";

/// Header with the id of the atomic batch to which a message belongs.
pub const BATCH_ID_HEADER: &str = "Nats-Batch-Id";

/// Header with the position of a message in its atomic batch, starting at 1.
pub const BATCH_SEQUENCE_HEADER: &str = "Nats-Batch-Sequence";

/// Header that ends an atomic batch. With the value `1` its message is stored, and with `eob` it is not.
pub const BATCH_COMMIT_HEADER: &str = "Nats-Batch-Commit";

/// Prefix of the subjects of a store's advisories. A stream can store the advisories of its store, but not messages
/// that clients publish to these subjects.
pub const EVENT_PREFIX: &str = "$JS.EVENT.";

/// Header of an update whose body is a JSON merge patch. Its value is `true`.
pub const MERGE_HEADER: &str = "Glocal-Merge";

/// Header of a request whose body is a set of changes to streams and consumers. Its value is `check` or `make`.
pub const CHANGES_HEADER: &str = "Glocal-Changes";

/// Header of a publish with the name of the only store that may accept it: a site, or `home`.
pub const EXPECTED_SITE_HEADER: &str = "Glocal-Expected-Site";

/// Header of a replicated message with each `stream@site` that it has passed through. Stores remove this header from
/// the publishes of clients.
pub const PATH_HEADER: &str = "Glocal-Path";

/// Header of a replicated message with its stream and sequence at the origin. Stores remove this header from the
/// publishes of clients.
pub const SOURCE_HEADER: &str = "Nats-Stream-Source";

/// First header of a dead letter, with the subject of the original message.
pub const DEAD_SUBJECT_HEADER: &str = "Glocal-Dead-Subject";

/// Returns the number of bytes that a delivery occupies in a window. `bytes` is the size of its subject, reply subject,
/// headers and payload.
#[must_use]
pub const fn window_bytes(bytes: u64) -> u64 {
    bytes + HOME_MESSAGE_OVERHEAD_BYTES as u64
}

/// Returns true if only a store may read a subject, or all subjects of a filter: requests, acknowledgements, flow
/// control, and [subjects that address a store](crate::site).
#[inline]
#[must_use]
pub fn is_for_home(name: &str) -> bool {
    let Some(rest) = name.strip_prefix(STREAMS_PREFIX) else { return false };
    ["API.", "ACK.", "FC."].iter().any(|prefix| rest.starts_with(prefix)) || Addressed::parse(name).is_some()
}

/// Returns true if a store handles the messages of a subject as requests, instead of storing them.
#[must_use]
pub fn is_request(name: &str) -> bool {
    is_for_home(name) && !Addressed::parse(name).is_some_and(|addressed| addressed.is_publish())
}

/// Returns true if only a session's broker may publish to a subject. A client that gave itself credit or a window could
/// fill its session's queue, and block its whole tenant on its broker.
#[must_use]
pub fn is_broker_only(name: RawName<'_>) -> bool {
    matches!(&*home_form(name.as_str()), CREDIT_SUBJECT | LISTEN_SUBJECT | LEAVE_SUBJECT)
}

/// Explains why a filter does not match a subject, if they differ only by a trailing `.>`. Users expect a match,
/// because in MQTT `a/#` also matches `a`.
#[must_use]
pub fn explain_miss(filter: &str, subject: &str) -> Option<String> {
    if filter.strip_suffix(".>") == Some(subject) {
        Some(format!("'{filter}' matches only the names below '{subject}', and not '{subject}' itself"))
    } else if subject.strip_suffix(".>") == Some(filter) {
        Some(format!("'{filter}' does not match the names below it, which are '{subject}'"))
    } else {
        None
    }
}

/// Returns true if a stream could store messages with this subject.
#[must_use]
pub fn may_be_stored(name: RawName<'_>) -> bool {
    !name.as_str().starts_with(STREAMS_PREFIX) && !matches!(name.tokens().next(), Some(REPLY_TOKEN | INBOX_TOKEN))
}

/// Returns true if a stream's subject with a leading `*` excludes this subject, or all subjects of this filter. It
/// excludes the subjects of the broker, of replies and of buckets, and as in MQTT the topics that begin with `$`.
#[must_use]
pub fn escapes_wildcard(text: &str) -> bool {
    is_special(text) || text.starts_with(ESCAPED_DOLLAR)
}

/// Returns true if a stream's subject captures messages that are published to `name`.
#[must_use]
pub fn subject_captures(subject: &RawFilter, name: RawName<'_>) -> bool {
    subject.matches(name) && !wildcard_excludes(subject, name.as_str())
}

/// Returns true if a stream's subject captures any subject that a filter matches.
#[must_use]
pub fn subject_overlaps(subject: &RawFilter, filter: &RawFilter) -> bool {
    subject.overlaps(filter) && !wildcard_excludes(subject, filter.as_str())
}

/// Returns true if two subjects of streams can capture the same message.
#[must_use]
pub fn subjects_collide(one: &RawFilter, other: &RawFilter) -> bool {
    subject_overlaps(one, other) && !wildcard_excludes(other, one.as_str())
}

fn wildcard_excludes(subject: &RawFilter, text: &str) -> bool {
    subject.tokens().next() == Some("*") && escapes_wildcard(text)
}

/// Returns the queue group in which a home announces the deliver subjects of push consumers. Clients cannot join it,
/// and no messages are routed to it.
pub fn push_group() -> &'static QueueGroup {
    static GROUP: LazyLock<QueueGroup> = LazyLock::new(|| QueueGroup::reserved("$JS.PUSH"));
    &GROUP
}

/// Reason why a home gets a message. Each has a queue group that clients cannot join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HomeGroup {
    /// `$JS`: the home stores the message, or responds to it.
    Serves,
    /// `$JS.UNKNOWN`: the home cannot read the tenant's streams, so their subjects are unknown. The home receives the
    /// requests that have no other responder, and refuses them.
    Unknown,
}

impl HomeGroup {
    const NAMES: [(Self, &str); 2] = [(Self::Serves, "$JS"), (Self::Unknown, "$JS.UNKNOWN")];

    /// Returns the meaning of a queue group, or `None` for a group of clients.
    #[must_use]
    pub fn of(group: &QueueGroup) -> Option<Self> {
        Self::NAMES.into_iter().find(|(_, name)| *name == group.as_str()).map(|(kind, _)| kind)
    }

    /// Returns the queue group.
    pub fn name(self) -> &'static QueueGroup {
        static GROUPS: LazyLock<[QueueGroup; 2]> =
            LazyLock::new(|| HomeGroup::NAMES.map(|(_, name)| QueueGroup::reserved(name)));
        let [serves, unknown] = &*GROUPS;
        if self == Self::Serves { serves } else { unknown }
    }
}
