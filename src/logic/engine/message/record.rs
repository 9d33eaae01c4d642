//! Encodes *records*, the intermediate form in which messages wait in the send queues (*lanes*) of an MQTT session.
//!
//! A packet depends on the moment at which it is sent: on a free packet id, on the time that the message has waited,
//! and on the connection that has resumed the session. So publishers write records, and the session's own machine turns
//! them into packets.
//!
//! Layout, with sizes in bytes and big-endian numbers:
//!
//! ```text
//! lengths of payload (4), reply subject (2), headers (2), name (2), subscription identifiers (2)
//! QoS (1), retain and flags (1), subscription identifiers
//! length of the queue group (2) and its name, only for a shared subscription
//! name, reply subject, headers, payload
//! ```

use bytes::{Buf as _, BufMut, BytesMut};
use glocal_wire::mqtt::{Options, Qos, names};

use crate::limits::MQTT_NARROWED_MAX;

/// Size of the block of subscription numbers for one MQTT topic filter. A filter needs several, because `a/#` is two
/// subject filters, and the allow rules can split each of these. A block begins at a multiple of this size.
pub(crate) const SIDS_PER_FILTER: u32 = 128;
const _: () = assert!(2 * MQTT_NARROWED_MAX <= SIDS_PER_FILTER as usize);

/// Size of an encoded [`Tag`].
const TAG_BYTES: usize = 7;

/// Options and identifier of a subscription, as its tag. The subscription for takeover messages has an empty tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag {
    pub(crate) options: Options,
    /// Subscription identifier, or 0.
    pub(crate) id: u32,
    /// True if the filter begins with `$`.
    pub(crate) has_dollar: bool,
    /// True for a shared subscription that gets the messages of the reliable classes from the session store.
    pub(crate) has_stored_jobs: bool,
}

impl Tag {
    /// The options come first, where [`glocal_core::queue::session::Subscription::is_lossy`] reads them.
    pub(crate) const fn encode(self) -> [u8; TAG_BYTES] {
        let [a, b, c, d] = self.id.to_be_bytes();
        [self.options.to_byte(), self.has_dollar as u8, self.has_stored_jobs as u8, a, b, c, d]
    }

    pub(crate) fn decode(tag: &[u8]) -> Option<Self> {
        let [options, has_dollar, has_stored_jobs, id @ ..] = <[u8; TAG_BYTES]>::try_from(tag).ok()?;
        Some(Self {
            options: Options::from_byte(options)?,
            id: u32::from_be_bytes(id),
            has_dollar: has_dollar != 0,
            has_stored_jobs: has_stored_jobs != 0,
        })
    }

    /// Returns true if the subscription gets a name that its filter matches. In MQTT, a leading wildcard skips topics
    /// with `$`.
    #[inline]
    pub(crate) fn takes(self, name: &[u8]) -> bool {
        self.has_dollar || !names::has_dollar(name)
    }
}

/// Retain flag of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Retain {
    Never = 0,
    AsPublished = 1,
    Always = 2,
}

/// Shared subscription that has got a message with QoS 1 or 2. Another member can take the message instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share<'r> {
    /// Name of its queue group.
    pub(crate) group: &'r [u8],
    /// True if this broker has written the sender into the headers.
    pub(crate) has_sender: bool,
}

/// Flags beside [`Retain`] in a record's head. With the first, the name of a group follows the identifiers.
const IS_SHARED: u8 = 0x80;
const HAS_SENDER: u8 = 0x40;
const IS_EARLY: u8 = 0x20;

/// Message for all matching subscriptions of one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record<'r> {
    /// Quality of the delivery.
    pub(crate) qos: Qos,
    pub(crate) retain: Retain,
    pub(crate) share: Option<Share<'r>>,
    /// True for the live copy of a message that another store has queued for the session.
    pub(crate) is_early: bool,
    /// Subscription identifiers, four bytes each.
    pub(crate) ids: &'r [u8],
    pub(crate) name: &'r [u8],
    pub(crate) reply: &'r [u8],
    pub(crate) headers: &'r [u8],
    pub(crate) payload: &'r [u8],
}

/// Size of the lengths of reply subject, headers and payload. A [`RecordTemplate`] has what follows them.
const VARYING_BYTES: usize = 8;

/// Size of the fixed part of a record: the varying lengths, the lengths of name and identifiers, QoS and flags.
const FIXED_BYTES: usize = VARYING_BYTES + 2 * size_of::<u16>() + 2 * size_of::<u8>();

impl<'r> Record<'r> {
    /// Returns the size of the whole record in bytes.
    pub(crate) const fn bytes(&self) -> usize {
        let share_bytes = if let Some(share) = &self.share { size_of::<u16>() + share.group.len() } else { 0 };
        FIXED_BYTES
            + share_bytes
            + self.ids.len()
            + self.name.len()
            + self.reply.len()
            + self.headers.len()
            + self.payload.len()
    }

    /// Appends all that precedes name, reply subject, headers and payload.
    pub(crate) fn encode_head_into(&self, out: &mut impl BufMut) {
        put_varying(out, self.reply, self.headers, self.payload);
        out.put_u16(short_len(self.name));
        out.put_u16(short_len(self.ids));
        let flags = match self.share {
            Some(Share { has_sender: true, .. }) => IS_SHARED | HAS_SENDER,
            Some(_) => IS_SHARED,
            None => 0,
        };
        let early = if self.is_early { IS_EARLY } else { 0 };
        out.put_slice(&[self.qos as u8, self.retain as u8 | flags | early]);
        out.put_slice(self.ids);
        if let Some(Share { group, .. }) = self.share {
            out.put_u16(short_len(group));
            out.put_slice(group);
        }
    }

    pub(crate) fn encode_into(&self, out: &mut impl BufMut) {
        self.encode_head_into(out);
        for part in [self.name, self.reply, self.headers, self.payload] {
            out.put_slice(part);
        }
    }

    /// Takes a record from the front of `rest`. If `tail` is not empty, `rest` has only the head, and `tail` the other
    /// parts.
    #[inline]
    pub(crate) fn take(rest: &mut &'r [u8], mut tail: &'r [u8]) -> Option<Self> {
        let mut fixed = rest.split_off(..FIXED_BYTES)?;
        let payload_bytes = fixed.get_u32() as usize;
        let [reply_bytes, header_bytes, name_bytes, id_bytes] = [(); 4].map(|()| usize::from(fixed.get_u16()));
        let qos = Qos::from_bits(fixed.get_u8())?;
        let flags = fixed.get_u8();
        let retain = usize::from(flags & !(IS_SHARED | HAS_SENDER | IS_EARLY));
        let retain = *[Retain::Never, Retain::AsPublished, Retain::Always].get(retain)?;
        let ids = rest.split_off(..id_bytes)?;
        let mut share = None;
        if flags & IS_SHARED != 0 {
            let group_bytes = usize::from(rest.try_get_u16().ok()?);
            share = Some(Share { group: rest.split_off(..group_bytes)?, has_sender: flags & HAS_SENDER != 0 });
        }
        let body = if tail.is_empty() { rest } else { &mut tail };
        let name = body.split_off(..name_bytes)?;
        let reply = body.split_off(..reply_bytes)?;
        let headers = body.split_off(..header_bytes)?;
        let payload = body.split_off(..payload_bytes)?;
        Some(Self { qos, retain, share, is_early: flags & IS_EARLY != 0, ids, name, reply, headers, payload })
    }
}

/// Record without headers and payload, for messages without a reply subject.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RecordTemplate(Box<[u8]>);

impl RecordTemplate {
    pub(crate) fn new(record: &Record<'_>) -> Self {
        let mut bytes = Vec::new();
        Record { reply: b"", headers: b"", payload: b"", ..*record }.encode_into(&mut bytes);
        Self(bytes.get(VARYING_BYTES..).unwrap_or_default().into())
    }

    /// Appends a record and returns its size in bytes. Not inlined, so that it costs the other protocols nothing.
    #[inline(never)]
    pub(crate) fn write_into(&self, out: &mut BytesMut, headers: &[u8], payload: &[u8]) -> usize {
        let bytes = VARYING_BYTES + self.0.len() + headers.len() + payload.len();
        out.reserve(bytes);
        put_varying(out, b"", headers, payload);
        for part in [&self.0, headers, payload] {
            out.extend_from_slice(part);
        }
        bytes
    }
}

/// Appends the lengths of payload, reply subject and headers in one write.
#[inline]
fn put_varying(out: &mut impl BufMut, reply: &[u8], headers: &[u8], payload: &[u8]) {
    let payload_bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    out.put_u64(u64::from(payload_bytes) << 32 | u64::from(short_len(reply)) << 16 | u64::from(short_len(headers)));
}

/// Returns the length of a part whose limit is below 64 KiB.
#[inline]
fn short_len(part: &[u8]) -> u16 {
    u16::try_from(part.len()).unwrap_or(u16::MAX)
}
