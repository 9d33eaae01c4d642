//! Requests and events between an MQTT connection and the session store of its own broker.
//!
//! A *session store* is the part of a tenant's store that keeps persistent sessions, their queues and the retained
//! messages. Both ends are in one process, so no client and no other broker can make a [`Request`].

use std::sync::Arc;

use bytes::Bytes;

use super::message::Message;
pub use super::message::StoredReceivers;
use super::share::ShareId;
use crate::count::Drop as DropReason;
use crate::jetstream::ApiError;
use crate::name::{Class, RawFilter};
use crate::time::Time;

/// Subject of the requests that the store may refuse, because their sender can handle a refusal.
pub const REFUSABLE_SUBJECT: &str = "$JS.API.GLOCAL.MQTT.SESSION";

/// Subject of all other requests. They wait for a slow store, and are retried after a failed commit.
pub const UNREFUSABLE_SUBJECT: &str = "$JS.MQTT.SESSION";

/// Number of packet ids for the entries of a queue. The higher ids are for messages that are not stored.
pub const STORED_PACKET_IDS: u16 = 32_767;

/// Returns the packet id of an entry. It is the same after a restart, as QoS 2 requires.
#[must_use]
pub fn packet_id(seq: u64) -> u16 {
    u16::try_from(seq % u64::from(STORED_PACKET_IDS)).unwrap_or(0) + 1
}

/// State of a tenant's session store on this broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoreState {
    /// This broker has no session store, or has not opened it, because no MQTT client has ever connected.
    #[default]
    Off,
    /// The store has not loaded its sessions yet, so publishers must wait.
    Opening,
    /// The store is working.
    Open,
    /// The store currently cannot queue messages. Clients without a stored session continue without the store.
    Degraded,
}

impl StoreState {
    /// All states, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Off, Self::Opening, Self::Open, Self::Degraded];
}

/// Interest of a session store in a name or filter, as a set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interest(pub u8);

impl Interest {
    /// No session subscribes to the subject.
    pub const NONE: Self = Self(0);
    /// A persistent session at this store subscribes with QoS 1 or 2.
    pub const HERE: Self = Self(1);
    /// An MQTT session at another store subscribes.
    pub const PEER: Self = Self(2);
    /// A persistent session at another store subscribes with QoS 1 or 2.
    pub const PERSISTENT_AT_PEER: Self = Self(4);
    /// Only for the filter of a [share](super::share): one of its members is connected. [`Self::HERE`] and
    /// [`Self::PEER`] then say where the members are.
    pub const CONNECTED: Self = Self(8);
    /// Another store gets all topics, and so makes the jobs for the shares that this store does not know.
    pub const ALL_AT_PEER: Self = Self(16);

    /// Returns true if the sets have a common member.
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns the union of two sets.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// One period in which a connection uses the session store. Requests and events of earlier periods are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attachment {
    /// Number of the session at its broker.
    pub session: u64,
    /// Number of the period within that session.
    pub attempt: u32,
}

/// Subscription of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// Filter as the client wrote it.
    pub text: Box<str>,
    /// Filters for the subjects that the subscription matches and that the client may read. A filter with a leading
    /// wildcard is last. Those of a shared subscription have [its prefix](ShareId::prefixed). It has none if it
    /// receives only live copies.
    pub filters: Box<[RawFilter]>,
    /// Byte of options, as in a `SUBSCRIBE` of MQTT 5.
    pub options: u8,
    /// Subscription identifier, or 0.
    pub id: u32,
    /// True if the messages get the header with their sender.
    pub wants_sender: bool,
}

// Fields of `Subscription::options`, as defined in MQTT 5.0, section 3.8.3.1.
const QOS_MASK: u8 = 0b11;
const NO_LOCAL: u8 = 1 << 2;
const RETAIN_AS_PUBLISHED: u8 = 1 << 3;
const RETAIN_HANDLING_SHIFT: u32 = 4;
const RETAIN_HANDLING_MASK: u8 = 0b11;

impl Subscription {
    /// Returns the highest QoS of its messages.
    pub const fn qos(&self) -> u8 {
        self.options & QOS_MASK
    }

    /// Returns true for No Local.
    pub const fn skips_own(&self) -> bool {
        self.options & NO_LOCAL != 0
    }

    /// Returns true for Retain As Published.
    pub const fn keeps_retain_flag(&self) -> bool {
        self.options & RETAIN_AS_PUBLISHED != 0
    }

    /// Returns the Retain Handling: 0 for always, 1 for a new subscription, 2 for never.
    pub const fn retain_handling(&self) -> u8 {
        (self.options >> RETAIN_HANDLING_SHIFT) & RETAIN_HANDLING_MASK
    }
}

/// Subscription that a [`Request::Subscribe`] adds or replaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSubscription {
    /// Filter and options.
    pub subscription: Subscription,
    /// True if the client needs the retained messages that match.
    pub needs_retained: bool,
}

/// Will of a persistent session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Will {
    /// An encoded [`Message`].
    pub message: Bytes,
    /// Will Delay Interval.
    pub delay_seconds: u32,
}

/// Contents of [`Request::Open`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Open {
    /// Agent and client id.
    pub key: Arc<str>,
    /// An encoded [`crate::access::identity::Credential`] of the client.
    pub credential: Bytes,
    /// Number that distinguishes this connection from others with the same key.
    pub connection: u32,
    /// True if an existing session must be discarded (Clean Start).
    pub is_clean: bool,
    /// Time for which the session outlives the connection.
    pub expiry_seconds: u32,
    /// Will, which the store publishes if the broker is killed.
    pub will: Option<Will>,
}

/// Packet id of a publish with QoS 2, and the fields that distinguish a retransmission from a new message with the same
/// id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenId {
    /// Packet id.
    pub id: u16,
    /// Hash of the message's contents. It is never 0.
    pub fingerprint: u64,
    /// True if the client may have sent the message before.
    pub is_duplicate: bool,
}

/// Contents of [`Request::Publish`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// An encoded [`Message`].
    pub message: Bytes,
    /// Receivers at this store. A retained message without any is only written to the tables of the stores.
    pub here: StoredReceivers,
    /// Receivers at other stores.
    pub elsewhere: StoredReceivers,
    /// Shares of which one persistent member gets the message.
    pub jobs: Box<[ShareId]>,
    /// Key of the publisher's session, if the publisher is an MQTT client.
    pub key: Option<Arc<str>>,
    /// Present if the message has QoS 2 and the session is persistent. The store detects retransmissions until the id
    /// is released.
    pub packet_id: Option<OpenId>,
    /// Time of the request.
    pub sent_at: Time,
    /// Time of the publisher's oldest earlier message that has no response yet. If the store may have failed to queue
    /// that message, it also refuses this one, so that their retransmissions stay in order.
    pub follows_since: Option<Time>,
}

/// Response to a publish that is in all its queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Enqueued {
    /// Reason why the message was not retained despite its retain flag.
    pub unretained: Option<Box<ApiError>>,
}

/// Contents of [`Request::End`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    /// Number by which the broker finds the requester.
    pub ticket: u64,
    /// Client whose sessions are deleted: the part of an [`Open::key`] before its first space.
    pub owner: Box<str>,
    /// Client id of the session; `None` for all.
    pub client_id: Option<Box<str>>,
    /// Name of the requester, for the log.
    pub by: Box<str>,
}

/// Contents of [`Notice::Ended`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ended {
    /// Number of sessions.
    pub sessions: u64,
    /// Number of messages in their queues.
    pub messages: u64,
}

/// Request to a session store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Begins or resumes a session. The response is [`Event::Opened`] or [`Event::Detached`].
    Open(Attachment, Open),
    /// Adds or replaces subscriptions. The response is [`Event::Subscribed`].
    Subscribe(Attachment, Vec<NewSubscription>),
    /// Removes subscriptions. The response is [`Event::Subscribed`].
    Unsubscribe {
        /// Attachment of the requesting connection.
        attachment: Attachment,
        /// [`Subscription::text`] of each subscription.
        texts: Vec<Box<str>>,
    },
    /// Reports the client's acknowledgements of deliveries.
    Acknowledge(Attachment, Vec<Acknowledgement>),
    /// Detaches a connection from the store.
    Close {
        /// Attachment to close.
        attachment: Attachment,
        /// Time after which the session expires.
        expiry_seconds: u32,
    },
    /// Deletes the session with this key, unless it has a connection.
    Discard(Arc<str>),
    /// Deletes persistent sessions for an operator or an administrator. The response is [`Notice::Ended`].
    End(Arc<End>),
    /// Deletes the void or unwanted will of a session and a connection.
    EndWill {
        /// [`Open::key`] of the session.
        key: Arc<str>,
        /// [`Open::connection`] of the connection.
        connection: u32,
    },
    /// Queues a message for its receivers, and retains it if it has the retain flag. The response is [`Enqueued`]. A
    /// refusal is sent to the reply subject, as for any other request.
    Publish(Publish),
    /// Like [`Self::Publish`], but for the will of a connection. The stored will is deleted in the same commit. The
    /// store never refuses a will: if it is full, it responds at once and queues the will later. A retained will
    /// without receivers here has reached all connected subscribers as a live copy.
    Will {
        /// Message of the will, and its receivers.
        publish: Publish,
        /// [`Open::connection`] of the connection.
        connection: u32,
    },
    /// Frees the packet id of a publish of a session.
    Release {
        /// [`Open::key`] of the session.
        key: Arc<str>,
        /// Packet id of the publish.
        packet_id: u16,
        /// Receiver of the response [`Event::Released`]. With `None`, there is no response.
        attachment: Option<Attachment>,
    },
}

impl Request {
    /// Returns the subject under which the store gets the request.
    pub const fn subject(&self) -> &'static str {
        if matches!(self, Self::Open(..) | Self::Publish(_)) { REFUSABLE_SUBJECT } else { UNREFUSABLE_SUBJECT }
    }

    /// Returns true if the request must stay behind earlier publishes of its session.
    pub const fn follows_publishes(&self) -> bool {
        matches!(self, Self::Publish(_) | Self::Will { .. } | Self::EndWill { .. } | Self::Release { .. })
    }

    /// Returns true for a publish with QoS 0.
    pub fn is_qos0_publish(&self) -> bool {
        let Self::Publish(publish) = self else { return false };
        Message::decode(&publish.message).is_some_and(|message| message.qos == 0)
    }

    /// Returns the approximate size of the request in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Open(_, open) => open.key.len() + open.will.as_ref().map_or(0, |will| will.message.len()),
            Self::Subscribe(_, added) => {
                // The text counts three times: once for itself, and about twice for the filters that are derived from
                // it.
                added.iter().map(|new| 3 * new.subscription.text.len() + size_of::<Subscription>()).sum()
            }
            Self::Unsubscribe { texts, .. } => texts.iter().map(|text| text.len() + size_of_val(text)).sum(),
            Self::Acknowledge(_, list) => size_of_val(list.as_slice()),
            Self::Publish(publish) | Self::Will { publish, .. } => publish.message.len(),
            Self::Close { .. } | Self::Discard(_) | Self::End(_) | Self::EndWill { .. } | Self::Release { .. } => 0,
        }
    }
}

/// Step of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// The delivery of the entry with this sequence is complete.
    Done(u64),
    /// The client has sent `PUBREC` for the entry with this sequence. The response is [`Event::Received`].
    Received(u64),
    /// The client has sent `PUBCOMP` for this packet id.
    Complete(u16),
}

/// Entry of a session's queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// Sequence in the queue.
    pub seq: u64,
    /// QoS of the delivery.
    pub qos: u8,
    /// Retain flag of the delivery.
    pub is_retained: bool,
    /// True if the message gets the header with its sender.
    pub wants_sender: bool,
    /// True if an earlier connection may have received the message.
    pub is_duplicate: bool,
    /// Time at which the store created the event. The event then waits for a commit.
    pub made_at: Time,
    /// Time that the message had spent in queues at `made_at`.
    pub age_ms: u64,
    /// Subscription identifiers, four bytes each.
    pub ids: Bytes,
    /// An encoded [`Message`].
    pub message: Bytes,
}

/// Contents of [`Event::Opened`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Opened {
    /// True if the session existed.
    pub is_present: bool,
    /// True if the session is on disk.
    pub is_persistent: bool,
    /// The session's subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// Packet ids of deliveries that need a `PUBREL`.
    pub releasing: Vec<u16>,
}

/// Event for one attachment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The session is open.
    Opened(Box<Opened>),
    /// The attachment is closed. A persistent session keeps the state of the last commit.
    Detached,
    /// A change of subscriptions has taken effect, except for the subscriptions with these texts, which exceed a limit.
    Subscribed(Vec<Box<str>>),
    /// A message for the client.
    Delivery(Box<Delivery>),
    /// The delivery with this packet id will not be retransmitted, so its `PUBREL` may be sent.
    Received(u16),
    /// The packet id of a publish is free, so its `PUBCOMP` may be sent.
    Released(u16),
}

/// Result of a session store for its own broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// An event for a connection.
    Event(Attachment, Event),
    /// The store has loaded its rows, and has exactly these interests.
    Loaded(Vec<(RawFilter, Interest)>),
    /// The interest in a filter has changed.
    Interest(RawFilter, Interest),
    /// The state has changed.
    State(StoreState),
    /// Messages were dropped.
    Dropped {
        /// Class in which the drops are counted. It is `live` for messages without a delivery guarantee.
        class: Class,
        /// Reason for the drop.
        reason: DropReason,
        /// Number of messages.
        messages: u64,
    },
    /// A [`Request::End`] is committed.
    Ended(Arc<End>, Ended),
}
