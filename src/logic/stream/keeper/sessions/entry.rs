//! Encodes the entries in the queues of MQTT sessions. Each entry is the value of one row, and begins with the time of
//! its message.
//!
//! In an entry for a peer, everything after the time is sent to the peer unchanged, see [`super::peers`].

use bytes::Bytes;
use glocal_core::mqtt::class_of;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::stored::StoredReceivers;
use glocal_core::name::{Class, RawFilter};

use crate::codec::{Read, Write as _};
use crate::keeper::bounds::ledger::AccountId;

/// Bits of the QoS in the flags of a [`ForClient`].
const QOS_MASK: u8 = 0b0011;
/// Flag for [`ForClient::is_retained`].
const RETAINED_FLAG: u8 = 0b0100;
/// Flag for [`ForClient::wants_sender`].
const SENDER_FLAG: u8 = 0b1000;
/// Usual size of the numbers at the start of an encoded [`ForClient`], in bytes. It only sizes the buffer.
const CLIENT_HEAD_BYTES: usize = 12;
/// Size of the tag, the audience and the loss of an encoded [`Item::Message`], in bytes.
const MESSAGE_HEAD_BYTES: usize = 3;

/// Numbers that identify the variants of [`Item`] in rows and between stores. They must never change.
mod tag {
    pub(super) const NOTHING: u64 = 0;
    pub(super) const MESSAGE: u64 = 1;
    pub(super) const WANT: u64 = 2;
    pub(super) const CHECK: u64 = 3;
    pub(super) const ASK_LIST: u64 = 4;
    pub(super) const LIST_BEGIN: u64 = 5;
    pub(super) const LIST_END: u64 = 6;
    pub(super) const VALUES_BEGIN: u64 = 7;
    pub(super) const VALUES_END: u64 = 8;
    pub(super) const RESTORED: u64 = 9;
    pub(super) const UNFOLLOWED: u64 = 20;
}
/// Sessions that receive a message, and how it is delivered to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    Nobody,
    /// See [`StoredReceivers::Persistent`].
    Persistent,
    /// See [`StoredReceivers::All`].
    All,
    /// The message is not a new publish, but the current value of its topic. Subscribers get it with the retain flag if
    /// it changes the retained table.
    Value,
    /// A retained value that subscribers also get by direct routing (its *live* copy). A store delivers it only if it
    /// was delayed in a peer's queue, because subscribers may then have missed the live copy.
    Silent,
}

/// Demand of a store for the messages of a filter. Each variant includes the messages of those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DemandLevel {
    #[default]
    Nothing,
    /// Only the last retained message of each topic. The filter has no subscriber now.
    Values,
    /// The messages of MQTT clients, which a congested link may drop.
    Lossy,
    /// All messages of MQTT clients.
    Reliable,
    /// All messages of MQTT clients and of other protocols.
    Persistent,
}

/// Condition under which a slow link drops a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    Never,
    /// The message has QoS 0.
    Plain,
    /// Only subscriptions with QoS 0 match the message.
    Lossy,
}

impl Audience {
    pub(super) const ALL: [Self; 5] = [Self::Nobody, Self::Persistent, Self::All, Self::Value, Self::Silent];

    pub(super) const fn of(receivers: StoredReceivers) -> Self {
        match receivers {
            StoredReceivers::None => Self::Nobody,
            StoredReceivers::Persistent => Self::Persistent,
            StoredReceivers::All => Self::All,
        }
    }

    pub(super) const fn is_value(self) -> bool {
        matches!(self, Self::Value | Self::Silent)
    }
}

impl DemandLevel {
    pub(super) const ALL: [Self; 5] = [Self::Nothing, Self::Values, Self::Lossy, Self::Reliable, Self::Persistent];
}

impl Loss {
    const ALL: [Self; 3] = [Self::Never, Self::Plain, Self::Lossy];

    /// Returns the class in which the loss of a message with this QoS is counted.
    pub(super) const fn class(self, qos: u8) -> Class {
        if matches!(self, Self::Never) { class_of(qos) } else { Class::Live }
    }
}

/// Reads a variant by its position in a list.
pub(super) fn read_variant<T: Copy>(read: &mut Read<'_>, all: &[T]) -> Option<T> {
    all.get(usize::try_from(read.number()?).ok()?).copied()
}

pub(super) fn read_filter(read: &mut Read<'_>) -> Option<RawFilter> {
    RawFilter::parse(read.bytes()?).ok()
}

/// Entry for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ForClient {
    /// Time of the message.
    pub(super) ns: u64,
    pub(super) qos: u8,
    pub(super) is_retained: bool,
    pub(super) wants_sender: bool,
    /// Identifiers of the matching subscriptions, each in big-endian order.
    pub(super) ids: Bytes,
    /// An encoded [`Message`].
    pub(super) message: Bytes,
}

impl ForClient {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(CLIENT_HEAD_BYTES + self.ids.len() + self.message.len());
        let mut flags = self.qos;
        if self.is_retained {
            flags |= RETAINED_FLAG;
        }
        if self.wants_sender {
            flags |= SENDER_FLAG;
        }
        out.number(self.ns).number(flags.into()).bytes(&self.ids).extend_from_slice(&self.message);
        out
    }

    pub(super) fn decode(value: &Bytes) -> Option<Self> {
        let mut read = Read(value);
        let ns = read.number()?;
        let flags = u8::try_from(read.number()?).ok()?;
        let ids = value.slice_ref(read.bytes()?);
        let message = value.slice_ref(read.0);
        Some(Self {
            ns,
            qos: flags & QOS_MASK,
            is_retained: flags & RETAINED_FLAG != 0,
            wants_sender: flags & SENDER_FLAG != 0,
            ids,
            message,
        })
    }
}

/// Contents of an entry for a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Item {
    /// An empty item, which only carries [`ForPeer::seen`]. Unknown items of later releases are decoded as this
    /// variant.
    Nothing,
    Message(Audience, Loss, Bytes),
    Want(WantChange),
    /// Digest of all demands of the sender. A receiver with a different digest responds with [`Self::AskList`].
    Check(u64),
    /// Request for the complete list of the receiver's demands.
    AskList,
    /// Starts the complete list of the sender's demands, which [`Self::ListEnd`] closes.
    ListBegin,
    ListEnd,
    /// Starts the complete list of the home's retained messages for this filter, which [`Self::ValuesEnd`] closes.
    ValuesBegin(RawFilter),
    ValuesEnd(RawFilter),
    /// The home was restored from a backup. The value is the length of the lost period, in milliseconds.
    Restored(u64),
    /// The home has no memory for this filter without subscribers, and has stopped sending its retained messages.
    Unfollowed(RawFilter),
}

/// New demand of a store for a filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WantChange {
    pub(super) filter: RawFilter,
    pub(super) want: DemandLevel,
    /// True if the store needs the filter's retained messages.
    pub(super) needs_values: bool,
    /// Account that is charged for the filter. It is `None` if several identities hold the filter, or if an old
    /// row lacks it. The sending store is then charged.
    pub(super) payer: Option<AccountId>,
}

impl Item {
    /// Returns the class in which the loss of the item is counted, or `None` if the item is not a message.
    pub(super) fn class(&self) -> Option<Class> {
        let Self::Message(_, loss, message) = self else { return None };
        // A damaged message is counted as if it had QoS 1.
        Some(loss.class(Message::decode(message).map_or(1, |message| message.qos)))
    }
}

/// Entry for a peer, without its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ForPeer {
    /// Position of the sender in the opposite queue when it created the entry.
    pub(super) seen: u64,
    pub(super) item: Item,
}

impl ForPeer {
    /// Returns the value of the entry's row.
    pub(super) fn encode(&self, ns: u64) -> Vec<u8> {
        let mut out = Vec::new();
        out.number(ns).number(self.seen);
        match &self.item {
            Item::Nothing => out.number(tag::NOTHING),
            Item::Message(audience, loss, message) => {
                out.reserve_exact(MESSAGE_HEAD_BYTES + message.len());
                out.number(tag::MESSAGE).number(*audience as u64).number(*loss as u64).extend_from_slice(message);
                &mut out
            }
            Item::Want(WantChange { filter, want, needs_values, payer }) => {
                out.number(tag::WANT).bytes(filter.as_str().as_bytes());
                out.number(*want as u64).number((*needs_values).into());
                if let Some(AccountId(payer)) = payer { out.number(*payer) } else { &mut out }
            }
            Item::Check(digest) => out.number(tag::CHECK).number(*digest),
            Item::AskList => out.number(tag::ASK_LIST),
            Item::ListBegin => out.number(tag::LIST_BEGIN),
            Item::ListEnd => out.number(tag::LIST_END),
            Item::ValuesBegin(filter) => out.number(tag::VALUES_BEGIN).bytes(filter.as_str().as_bytes()),
            Item::ValuesEnd(filter) => out.number(tag::VALUES_END).bytes(filter.as_str().as_bytes()),
            Item::Restored(lost_ms) => out.number(tag::RESTORED).number(*lost_ms),
            Item::Unfollowed(filter) => out.number(tag::UNFOLLOWED).bytes(filter.as_str().as_bytes()),
        };
        out
    }

    /// Returns the part of the entry that is sent to the peer.
    pub(super) fn body(&self) -> Bytes {
        Self::split(&self.encode(0).into()).map(|(_, body)| body).unwrap_or_default()
    }

    /// Splits the value of a row into its time and the part that is sent to the peer.
    pub(super) fn split(value: &Bytes) -> Option<(u64, Bytes)> {
        let mut read = Read(value);
        Some((read.number()?, value.slice_ref(read.0)))
    }

    /// Decodes the part of an entry that is sent to the peer.
    pub(super) fn decode(body: &Bytes) -> Option<Self> {
        let read = &mut Read(body);
        let seen = read.number()?;
        let item = match read.number()? {
            tag::MESSAGE => Item::Message(
                read_variant(read, &Audience::ALL)?,
                read_variant(read, &Loss::ALL)?,
                body.slice_ref(read.0),
            ),
            tag::WANT => Item::Want(WantChange {
                filter: read_filter(read)?,
                want: read_variant(read, &DemandLevel::ALL)?,
                needs_values: read.number()? != 0,
                payer: read.number().map(AccountId),
            }),
            tag::CHECK => Item::Check(read.number()?),
            tag::ASK_LIST => Item::AskList,
            tag::LIST_BEGIN => Item::ListBegin,
            tag::LIST_END => Item::ListEnd,
            tag::VALUES_BEGIN => Item::ValuesBegin(read_filter(read)?),
            tag::VALUES_END => Item::ValuesEnd(read_filter(read)?),
            tag::RESTORED => Item::Restored(read.number()?),
            tag::UNFOLLOWED => Item::Unfollowed(read_filter(read)?),
            _ => Item::Nothing,
        };
        Some(Self { seen, item })
    }
}
