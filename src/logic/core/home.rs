//! Reserved subjects and queue groups that route JetStream traffic to a tenant's *home*, the broker that stores its
//! streams.
//!
//! The bundle names the home, so requests for it need no subscription, and no subscription attracts them. Only the
//! subjects of streams are announced like subscriptions, in a reserved queue group. They count only if the bundle's
//! home announces them.
//!
//! A [site](crate::site) uses the same groups. It never announces its subjects, so it stores only the messages that
//! enter there.

use std::sync::LazyLock;

use crate::limits::HOME_MESSAGE_OVERHEAD_BYTES;
use crate::mqtt::ESCAPED_DOLLAR;
pub use crate::name::prefix::{ACK_PREFIX, API_PREFIX, FLOW_PREFIX, STREAMS_PREFIX};
use crate::name::{INBOX_TOKEN, QueueGroup, REPLY_TOKEN, RawFilter, RawName, is_special};
use crate::site::{Addressed, home_form};

/// Beginning of the names of pulls. `<stream>.<consumer>` follows.
pub const PULL_PREFIX: &str = "$JS.API.CONSUMER.MSG.NEXT.";

/// Name of the flow-control message that gives the home credit. Its payload is the number of bytes that have left the
/// session's window.
pub const CREDIT_SUBJECT: &str = "$JS.FC.CREDIT";

/// Beginning of the names that end the pulls with the same reply subject. `<stream>.<consumer>` follows.
pub const END_PREFIX: &str = "$JS.FC.END.";

/// Name under which a session listens to a deliver subject, which is the reply subject. The payload is its queue group.
pub const LISTEN_SUBJECT: &str = "$JS.FC.LISTEN";

/// Name that ends the listener with the same reply subject and payload.
pub const LEAVE_SUBJECT: &str = "$JS.FC.LEAVE";

/// Header of a pull with the number of bytes that the home may send to its session without credit.
pub const WINDOW_HEADER: &str = "Glocal-Window";

/// Header of a request. With the value `nats`, its answer has only the keys that nats-server has, too.
pub const KEYS_HEADER: &str = "Glocal-Keys";

/// Header of a publish with the subjects of acknowledgements that are stored together with it.
pub const ACKS_HEADER: &str = "Glocal-Acks";

/// Header with the id of the atomic batch to which a message belongs.
pub const BATCH_ID_HEADER: &str = "Nats-Batch-Id";

/// Header with the place of a message in its atomic batch, from 1.
pub const BATCH_SEQUENCE_HEADER: &str = "Nats-Batch-Sequence";

/// Header that ends an atomic batch. With the value `1` its message is stored, and with `eob` it is not.
pub const BATCH_COMMIT_HEADER: &str = "Nats-Batch-Commit";

/// Beginning of the names of a store's advisories. A stream can store those of its own store, but no publish of a
/// client.
pub const EVENT_PREFIX: &str = "$JS.EVENT.";

/// Header of an update whose body is a JSON merge patch. Its value is `true`.
pub const MERGE_HEADER: &str = "Glocal-Merge";

/// Header of a request whose body is a set of changes to streams and consumers. Its value is `check` or `make`.
pub const CHANGES_HEADER: &str = "Glocal-Changes";

/// Header of a publish with the name of the only store that may take it: a site, or `home`.
pub const EXPECTED_SITE_HEADER: &str = "Glocal-Expected-Site";

/// Header of a copied message with each `stream@site` that it has passed. Stores remove it from the publishes of
/// clients.
pub const PATH_HEADER: &str = "Glocal-Path";

/// Header of a copied message with its stream and sequence at the origin. Stores remove it from the publishes of
/// clients.
pub const SOURCE_HEADER: &str = "Nats-Stream-Source";

/// First header of a dead letter, with the subject of the message in it.
pub const DEAD_SUBJECT_HEADER: &str = "Glocal-Dead-Subject";

/// Returns the part of a window that a delivery takes. `bytes` is the size of its subject, reply subject, headers and
/// payload.
#[must_use]
pub const fn window_bytes(bytes: u64) -> u64 {
    bytes + HOME_MESSAGE_OVERHEAD_BYTES as u64
}

/// Returns true if only a store reads a name, or all names of a filter: requests, acknowledgements, flow control, and
/// [names that address a store](crate::site).
#[inline]
#[must_use]
pub fn is_for_home(name: &str) -> bool {
    let Some(rest) = name.strip_prefix(STREAMS_PREFIX) else { return false };
    ["API.", "ACK.", "FC."].iter().any(|of| rest.starts_with(of)) || Addressed::parse(name).is_some()
}

/// Returns true if a store answers the messages of a name, and does not keep them.
#[must_use]
pub fn is_request(name: &str) -> bool {
    is_for_home(name) && !Addressed::parse(name).is_some_and(|addressed| addressed.is_publish())
}

/// Returns true if only a session's broker may write a name. A client that gave itself credit or a window could fill
/// its session, and block its whole tenant on its broker.
#[must_use]
pub fn is_of_broker(name: RawName<'_>) -> bool {
    matches!(&*home_form(name.as_str()), CREDIT_SUBJECT | LISTEN_SUBJECT | LEAVE_SUBJECT)
}

/// Explains why a filter misses a subject, if one of the two is the other with `.>`. In MQTT, `a/#` also matches `a`,
/// so users expect that.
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

/// Returns true if a stream could store a name.
#[must_use]
pub fn may_be_stored(name: RawName<'_>) -> bool {
    !name.as_str().starts_with(STREAMS_PREFIX) && !matches!(name.tokens().next(), Some(REPLY_TOKEN | INBOX_TOKEN))
}

/// Returns true if a stream's subject with a leading `*` leaves out a name, or all names of a filter: those of the
/// broker, of replies and of buckets, and as in MQTT the topics that begin with `$`.
#[must_use]
pub fn escapes_wildcard(text: &str) -> bool {
    is_special(text) || text.starts_with(ESCAPED_DOLLAR)
}

/// Returns true if a stream's subject takes a name.
#[must_use]
pub fn subject_takes(subject: &RawFilter, name: RawName<'_>) -> bool {
    subject.matches(name) && !leaves_out(subject, name.as_str())
}

/// Returns true if a stream's subject takes some name that a filter matches.
#[must_use]
pub fn subject_overlaps(subject: &RawFilter, filter: &RawFilter) -> bool {
    subject.overlaps(filter) && !leaves_out(subject, filter.as_str())
}

/// Returns true if two subjects of streams take a common name.
#[must_use]
pub fn subjects_collide(one: &RawFilter, other: &RawFilter) -> bool {
    subject_overlaps(one, other) && !leaves_out(other, one.as_str())
}

fn leaves_out(subject: &RawFilter, text: &str) -> bool {
    subject.tokens().next() == Some("*") && escapes_wildcard(text)
}

/// Returns the queue group in which a home announces the deliver subjects of push consumers. Clients cannot join it,
/// and it attracts no messages.
pub fn push_group() -> &'static QueueGroup {
    static GROUP: LazyLock<QueueGroup> = LazyLock::new(|| QueueGroup::reserved("$JS.PUSH"));
    &GROUP
}

/// Reason why a home gets a message. Each has a queue group that clients cannot join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HomeGroup {
    /// `$JS`: the home stores the message, or answers it.
    Serves,
    /// `$JS.UNKNOWN`: the home cannot read the tenant's streams, so their subjects are unknown. It gets the requests
    /// that have no other responder, and refuses them.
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
