//! Requests and events between an MQTT connection and the session store of its own broker.
//!
//! A *session store* is the part of a tenant's store that keeps persistent sessions, their queues and the retained
//! messages. Both ends are in one process, so no client and no other broker can make a [`Request`].

use std::sync::Arc;

use bytes::Bytes;

use super::message::Message;
pub use super::message::StoredReceivers;
use crate::count::Drop as DropReason;
use crate::jetstream::ApiError;
use crate::name::{Class, RawFilter};
use crate::time::Time;

/// Subject of the requests whose refusal their sender can act on.
pub const REFUSABLE_SUBJECT: &str = "$JS.API.GLOCAL.MQTT.SESSION";

/// Subject of the other requests. They wait for a slow store, and are repeated after a failed commit.
pub const PATIENT_SUBJECT: &str = "$JS.MQTT.SESSION";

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
    /// This broker has none. Sessions are in memory, and retained messages at the home.
    #[default]
    Off,
    /// Its sessions are not known yet, so publishers must wait.
    Opening,
    /// It works.
    Open,
    /// It can queue nothing now. Clients without a stored session go on without it.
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
    /// Nobody wants the name.
    pub const NONE: Self = Self(0);
    /// A persistent session at this store wants it with QoS 1 or 2.
    pub const HERE: Self = Self(1);
    /// An MQTT session at another store wants it.
    pub const PEER: Self = Self(2);
    /// A persistent session at another store wants it with QoS 1 or 2.
    pub const PERSISTENT_AT_PEER: Self = Self(4);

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
    /// Filters of the names that it matches and that the client may read. One with a leading wildcard is last, if there
    /// is any. A shared subscription has none: it stays live.
    pub filters: Box<[RawFilter]>,
    /// Byte of options, as in a `SUBSCRIBE` of MQTT 5.
    pub options: u8,
    /// Subscription identifier, or 0.
    pub id: u32,
    /// True if the messages get the header with their sender.
    pub wants_sender: bool,
}

impl Subscription {
    /// Returns the highest QoS of its messages.
    pub const fn qos(&self) -> u8 {
        self.options & 3
    }

    /// Returns true for No Local.
    pub const fn skips_own(&self) -> bool {
        self.options & 4 != 0
    }

    /// Returns true for Retain As Published.
    pub const fn keeps_retain_flag(&self) -> bool {
        self.options & 8 != 0
    }

    /// Returns the Retain Handling: 0 for always, 1 for a new subscription, 2 for never.
    pub const fn retain_handling(&self) -> u8 {
        self.options >> 4 & 3
    }
}

/// Subscription that a [`Request::Subscribe`] adds or replaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSubscription {
    /// Filter and options.
    pub subscription: Subscription,
    /// True if the client needs the retained messages that match.
    pub needs_values: bool,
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
    /// Number that tells this connection from others with the same key.
    pub connection: u32,
    /// True if an earlier session must end.
    pub is_clean: bool,
    /// Time for which the session outlives the connection.
    pub expiry_seconds: u32,
    /// Will, which the store publishes if the broker is killed.
    pub will: Option<Will>,
    /// Time until which the session takes the live copies from other brokers, so that the store must not queue these
    /// for it.
    pub live_until: Time,
}

/// Packet id of a publish with QoS 2, and the facts that tell its repeat from a new message with the same id.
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
    /// Receivers at this store.
    pub here: StoredReceivers,
    /// Receivers at other stores.
    pub elsewhere: StoredReceivers,
    /// Key of the publisher's session, if it speaks MQTT.
    pub key: Option<Arc<str>>,
    /// Present if the message has QoS 2 and the session is persistent. The store knows its repeat until the release of
    /// the id.
    pub packet_id: Option<OpenId>,
    /// True if it is a live copy from another broker.
    pub is_arrival: bool,
    /// Time of the request.
    pub sent_at: Time,
    /// Time of the publisher's oldest unanswered message before this one. If the store may have failed to queue that
    /// one, it refuses this one, too, so that their repeats keep their order.
    pub follows_since: Option<Time>,
}

/// Answer to a publish that is in all its queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Enqueued {
    /// Reason why the message is not retained, although it asks for that.
    pub unretained: Option<Box<ApiError>>,
}

/// Contents of [`Request::End`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    /// Number by which the broker finds the asker.
    pub ticket: u64,
    /// Client whose sessions end: the part of an [`Open::key`] before its first space.
    pub owner: Box<str>,
    /// Client id of the session; `None` for all.
    pub client_id: Option<Box<str>>,
    /// Name of the asker, for the log.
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
    /// Begins or resumes a session. The answer is [`Event::Opened`] or [`Event::Declined`].
    Open(Attachment, Open),
    /// Adds or replaces subscriptions. The answer is [`Event::Subscribed`].
    Subscribe(Attachment, Vec<NewSubscription>),
    /// Ends subscriptions. The answer is [`Event::Subscribed`].
    Unsubscribe {
        /// Period of the connection that asks.
        attachment: Attachment,
        /// [`Subscription::text`] of each subscription.
        texts: Vec<Box<str>>,
    },
    /// Reports the client's answers to deliveries.
    Acknowledge(Attachment, Vec<Acknowledgement>),
    /// Ends a period.
    Close {
        /// Period that ends.
        attachment: Attachment,
        /// Time for which the session stays.
        expiry_seconds: u32,
    },
    /// Ends the session with this key, unless it has a connection.
    Discard(Arc<str>),
    /// Ends persistent sessions for an operator or an administrator. The answer is [`Notice::Ended`].
    End(Arc<End>),
    /// Deletes the void or unwanted will of a session and a connection.
    EndWill {
        /// [`Open::key`] of the session.
        key: Arc<str>,
        /// [`Open::connection`] of the connection.
        connection: u32,
    },
    /// Queues a message for its receivers, and retains it if it asks for that. The answer is [`Enqueued`]. A refusal
    /// goes to the reply subject, as that of any other request does.
    Publish(Publish),
    /// The same for the will of a connection, whose stored will ends in the same commit. The store never refuses it:
    /// without room, it answers at once and queues the will later. A retained will without receivers here has reached
    /// all connected subscribers as a live copy.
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
        /// Receiver of the answer [`Event::Released`]. With `None`, there is no answer.
        attachment: Option<Attachment>,
    },
}

impl Request {
    /// Returns the subject under which the store gets the request.
    pub const fn subject(&self) -> &'static str {
        if matches!(self, Self::Open(..) | Self::Publish(_)) { REFUSABLE_SUBJECT } else { PATIENT_SUBJECT }
    }

    /// Returns true if the request must stay behind earlier publishes of its session.
    pub const fn follows_publishes(&self) -> bool {
        matches!(self, Self::Publish(_) | Self::Will { .. } | Self::EndWill { .. } | Self::Release { .. })
    }

    /// Returns true for a publish with QoS 0.
    pub fn is_unpromised(&self) -> bool {
        matches!(self, Self::Publish(publish) if Message::decode(&publish.message).is_some_and(|one| one.qos == 0))
    }

    /// Returns the approximate size of the request in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Open(_, open) => open.key.len() + open.will.as_ref().map_or(0, |will| will.message.len()),
            Self::Subscribe(_, added) => {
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
    /// The entry with this sequence needs nothing more.
    Done(u64),
    /// The client has sent `PUBREC` for the entry with this sequence. The answer is [`Event::Received`].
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
    /// True if an earlier connection may have got it.
    pub is_repeat: bool,
    /// True if the entry was queued no later than the retained values for the newest subscription.
    pub is_initial: bool,
    /// Time at which the store has made the event, which then waits for a commit.
    pub made_at: Time,
    /// Time that the message had spent in queues by then.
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
    /// Its subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// Packet ids of deliveries that need a `PUBREL`.
    pub releasing: Vec<u16>,
}

/// Event for one attachment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The session is open.
    Opened(Box<Opened>),
    /// This broker has no session store, or none yet.
    Declined,
    /// The period has ended. A persistent session is as the last commit has left it.
    Detached,
    /// A change of subscriptions is in force, except those with these texts, for which there is no room.
    Subscribed(Vec<Box<str>>),
    /// A message for the client.
    Delivery(Box<Delivery>),
    /// A retained value or its deletion, for a new subscription that may have missed the live copy. It is in no queue.
    Value(Box<Delivery>),
    /// The delivery with this packet id will not be repeated, so its `PUBREL` may leave.
    Received(u16),
    /// The packet id of a publish is free, so its `PUBCOMP` may leave.
    Released(u16),
}

/// Result of a session store for its own broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// An event for a connection.
    Event(Attachment, Event),
    /// The rows were read. The store has exactly these interests.
    Loaded(Vec<(RawFilter, Interest)>),
    /// The interest in a filter has changed.
    Interest(RawFilter, Interest),
    /// The state has changed.
    State(StoreState),
    /// Messages were dropped.
    Dropped {
        /// Class in which they count. It is `live` if nobody was promised them.
        class: Class,
        /// Reason for the drop.
        reason: DropReason,
        /// Number of messages.
        messages: u64,
    },
    /// A [`Request::End`] is committed.
    Ended(Arc<End>, Ended),
}
