//! Encodes the entries in the queues of MQTT sessions. Each is the value of one row, and begins with the time of its
//! message.
//!
//! The rest of an entry for a peer travels unchanged, see [`super::peers`].

use bytes::Bytes;
use glocal_core::mqtt::class_of;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::stored::StoredReceivers;
use glocal_core::name::{Class, RawFilter};

use crate::codec::{Read, Write as _};
use crate::keeper::bounds::ledger::AccountId;

/// Sessions that get a message, and the way in which they get it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    Nobody,
    /// See [`StoredReceivers::Persistent`].
    Persistent,
    /// See [`StoredReceivers::All`].
    All,
    /// The message is no news, but the present value of its topic. Subscribers get it with the retain flag if it
    /// changes the table.
    Value,
    /// A retained value that subscribers also get by direct routing (its *live* copy). A store gives it only to those
    /// that may have missed that copy: to [new subscriptions](super::newcomers), and to all if it has waited in a
    /// peer's queue.
    Silent,
}

/// Demand of a store for the messages of a filter. Each variant includes the messages of those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DemandLevel {
    #[default]
    Nothing,
    /// Only the last retained message of each topic. The filter has no subscriber now.
    Values,
    /// The messages of MQTT clients, as far as the link has room.
    Lossy,
    /// All messages of MQTT clients.
    Reliable,
    /// Also those of other protocols.
    Persistent,
}

/// Condition under which a slow link drops a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    Never,
    /// It has QoS 0.
    Plain,
    /// Only subscriptions with QoS 0 want it.
    Lossy,
}

impl Audience {
    pub(super) const ALL: [Self; 5] = [Self::Nobody, Self::Persistent, Self::All, Self::Value, Self::Silent];

    pub(super) const fn of(takers: StoredReceivers) -> Self {
        match takers {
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
pub(super) fn variant<T: Copy>(read: &mut Read<'_>, all: &[T]) -> Option<T> {
    all.get(usize::try_from(read.number()?).ok()?).copied()
}

pub(super) fn filter(read: &mut Read<'_>) -> Option<RawFilter> {
    RawFilter::parse(read.bytes()?).ok()
}

/// Entry for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ForClient {
    pub(super) ns: u64,
    pub(super) qos: u8,
    pub(super) is_retained: bool,
    pub(super) wants_sender: bool,
    pub(super) ids: Bytes,
    pub(super) message: Bytes,
}

impl ForClient {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(12 + self.ids.len() + self.message.len());
        let flags = self.qos | u8::from(self.is_retained) << 2 | u8::from(self.wants_sender) << 3;
        out.number(self.ns).number(flags.into()).bytes(&self.ids).extend_from_slice(&self.message);
        out
    }

    pub(super) fn decode(value: &Bytes) -> Option<Self> {
        let mut read = Read(value);
        let ns = read.number()?;
        let flags = u8::try_from(read.number()?).ok()?;
        let ids = value.slice_ref(read.bytes()?);
        let message = value.slice_ref(read.0);
        Some(Self { ns, qos: flags & 3, is_retained: flags & 4 != 0, wants_sender: flags & 8 != 0, ids, message })
    }
}

/// Contents of an entry for a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Item {
    /// Only [`ForPeer::seen`] counts. An item of a later release reads as this one.
    Nothing,
    Message(Audience, Loss, Bytes),
    Want(WantChange),
    /// Digest of all demands of the sender. A receiver that has other ones answers with [`Self::AskList`].
    Check(u64),
    AskList,
    /// The sender has no demands but those that follow, up to [`Self::ListEnd`].
    ListBegin,
    ListEnd,
    /// The home has no retained messages for this filter but those that follow, up to [`Self::ValuesEnd`].
    ValuesBegin(RawFilter),
    ValuesEnd(RawFilter),
    /// The home's rows are from a backup, which lacks the entries of the last so many milliseconds.
    Restored(u64),
    /// The home has no room for a filter without subscribers, and sends its retained messages no longer.
    Unfollowed(RawFilter),
}

/// New demand of a store for a filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WantChange {
    pub(super) filter: RawFilter,
    pub(super) want: DemandLevel,
    /// True if the store needs the filter's retained messages.
    pub(super) needs_values: bool,
    /// Name that pays for the filter. It is `None` if several names hold it, or if the store is of release 0.7.0. The
    /// store itself then pays.
    pub(super) payer: Option<AccountId>,
}

impl Item {
    /// Returns the class in which the loss of the item is counted, or `None` if it is no message.
    pub(super) fn class(&self) -> Option<Class> {
        let Self::Message(_, loss, message) = self else { return None };
        Some(loss.class(Message::decode(message).map_or(1, |message| message.qos)))
    }
}

/// Entry for a peer, without its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ForPeer {
    /// Position of the sender in the opposite queue when it made the entry.
    pub(super) seen: u64,
    pub(super) item: Item,
}

impl ForPeer {
    /// Returns the value of the entry's row.
    pub(super) fn encode(&self, ns: u64) -> Vec<u8> {
        let mut out = Vec::new();
        out.number(ns).number(self.seen);
        match &self.item {
            Item::Nothing => out.number(0),
            Item::Message(audience, loss, message) => {
                out.reserve_exact(3 + message.len());
                out.number(1).number(*audience as u64).number(*loss as u64).extend_from_slice(message);
                &mut out
            }
            Item::Want(WantChange { filter, want, needs_values, payer }) => {
                out.number(2).bytes(filter.as_str().as_bytes()).number(*want as u64).number((*needs_values).into());
                if let Some(AccountId(payer)) = payer { out.number(*payer) } else { &mut out }
            }
            Item::Check(digest) => out.number(3).number(*digest),
            Item::AskList => out.number(4),
            Item::ListBegin => out.number(5),
            Item::ListEnd => out.number(6),
            Item::ValuesBegin(filter) => out.number(7).bytes(filter.as_str().as_bytes()),
            Item::ValuesEnd(filter) => out.number(8).bytes(filter.as_str().as_bytes()),
            Item::Restored(lost_ms) => out.number(9).number(*lost_ms),
            Item::Unfollowed(filter) => out.number(20).bytes(filter.as_str().as_bytes()),
        };
        out
    }

    /// Returns the part that travels.
    pub(super) fn body(&self) -> Bytes {
        Self::split(&self.encode(0).into()).map(|(_, body)| body).unwrap_or_default()
    }

    /// Splits the value of a row into its time and the part that travels.
    pub(super) fn split(value: &Bytes) -> Option<(u64, Bytes)> {
        let mut read = Read(value);
        Some((read.number()?, value.slice_ref(read.0)))
    }

    /// Reads the part that travels.
    pub(super) fn decode(body: &Bytes) -> Option<Self> {
        let read = &mut Read(body);
        let seen = read.number()?;
        let item = match read.number()? {
            1 => Item::Message(variant(read, &Audience::ALL)?, variant(read, &Loss::ALL)?, body.slice_ref(read.0)),
            2 => Item::Want(WantChange {
                filter: filter(read)?,
                want: variant(read, &DemandLevel::ALL)?,
                needs_values: read.number()? != 0,
                payer: read.number().map(AccountId),
            }),
            3 => Item::Check(read.number()?),
            4 => Item::AskList,
            5 => Item::ListBegin,
            6 => Item::ListEnd,
            7 => Item::ValuesBegin(filter(read)?),
            8 => Item::ValuesEnd(filter(read)?),
            9 => Item::Restored(read.number()?),
            20 => Item::Unfollowed(filter(read)?),
            _ => Item::Nothing,
        };
        Some(Self { seen, item })
    }
}
