//! Templates of data frames: the common parts of messages with the same name, sender and target are encoded once.

use bytes::BytesMut;
use glocal_core::name::Class;

use super::{DataHead, FLAG_SEQ, FLAG_TTL, PREFIX_BYTES, Prefix, SEQ_BYTES, TailLengths};
use crate::EncodeError;
use crate::layout::FrameLimits;
use crate::layout::{DataKind, LEN_BYTES};

/// Offset of the flags in the prefix.
const FLAGS_AT: usize = 5;
/// Offset of the headers' length in the prefix.
const HEADERS_LEN_AT: usize = 12;

/// Template of data frames without reply subject and time to live. Only the sequence number, the headers and the
/// payload vary.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DataTemplate {
    /// Prefix, sequence number, extensions and name.
    head: Box<[u8]>,
}

impl DataTemplate {
    /// Makes a template for frames with this head, these extensions and this name. If `head` has a sequence number, the
    /// frames have one; its value is ignored.
    ///
    /// # Errors
    /// [`EncodeError::PartTooLong`] or [`EncodeError::BadHead`].
    pub fn new(head: DataHead, ext: &[u8], name: &[u8]) -> Result<Self, EncodeError> {
        let mut out = BytesMut::new();
        let head = DataHead { ttl_ms: None, ..head };
        head.encode_prefix_into(&mut out, ext, &TailLengths { name: name.len(), ..TailLengths::default() })?;
        out.extend_from_slice(name);
        Ok(Self { head: Box::from(&*out) })
    }

    /// Appends one frame and returns its length in bytes. The caller must have checked the limits of headers and
    /// payload.
    #[inline(always)]
    pub fn write_into(&self, out: &mut BytesMut, seq: u64, headers: &[u8], payload: &[u8]) -> usize {
        let start = out.len();
        let bytes = self.head.len() + headers.len() + payload.len();
        debug_assert!(u16::try_from(headers.len()).is_ok() && u32::try_from(bytes).is_ok(), "checked on receipt");
        #[expect(clippy::cast_possible_truncation, reason = "within its limit, see above")]
        let len = (bytes - LEN_BYTES) as u32;
        #[expect(clippy::cast_possible_truncation, reason = "within its limit, see above")]
        let headers_len = headers.len() as u16;
        out.reserve(bytes);
        out.extend_from_slice(&self.head);
        // The template was encoded without headers and payload, so patch the lengths and the sequence number in `out`.
        let head = out.get_mut(start..).unwrap_or_default();
        if let Some((prefix, rest)) = head.split_first_chunk_mut::<PREFIX_BYTES>() {
            prefix[..LEN_BYTES].copy_from_slice(&len.to_le_bytes());
            prefix[HEADERS_LEN_AT..HEADERS_LEN_AT + 2].copy_from_slice(&headers_len.to_le_bytes());
            if prefix[FLAGS_AT] & FLAG_SEQ != 0
                && let Some(number) = rest.first_chunk_mut::<SEQ_BYTES>()
            {
                *number = seq.to_le_bytes();
            }
        }
        if !headers.is_empty() {
            out.extend_from_slice(headers);
        }
        out.extend_from_slice(payload);
        bytes
    }
}

/// A complete relayed frame without reply subject and time to live. [`Self::prefix_fields`] and [`Self::ext_and_name`]
/// determine its route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlainRelay<'a> {
    /// Kind, class, hops and the lengths of extensions and name.
    pub prefix_fields: u64,
    /// Extensions and name.
    pub ext_and_name: &'a [u8],
    /// Sequence number.
    pub seq: u64,
    /// Header block.
    pub headers: &'a [u8],
    /// Payload.
    pub payload: &'a [u8],
    /// Length of the frame in bytes.
    pub frame_bytes: usize,
}

impl<'a> PlainRelay<'a> {
    /// Splits the first frame of `bytes`. Returns `None` if the frame is incomplete, malformed or not plain. Does not
    /// validate extensions and name: the caller must have decoded a frame with the same ones before.
    #[inline]
    #[must_use]
    pub fn split(bytes: &'a [u8], limits: &FrameLimits) -> Option<Self> {
        let (prefix, rest) = bytes.split_first_chunk::<PREFIX_BYTES>()?;
        let [_, _, _, _, kind, flags, class, hops, n0, n1, r0, r1, _, _, e0, e1] = *prefix;
        if flags & (FLAG_SEQ | FLAG_TTL) != FLAG_SEQ || r0 | r1 != 0 {
            return None;
        }
        let Prefix { frame_bytes, payload_bytes, headers_bytes, name_bytes, ext_bytes, .. } =
            Prefix::read(prefix).ok().filter(|prefix| limits.has_capacity_for(prefix.payload_bytes))?;
        let (seq, rest) = rest.split_first_chunk::<SEQ_BYTES>()?;
        let (ext_and_name, rest) = rest.split_at_checked(ext_bytes + name_bytes)?;
        let (headers, rest) = rest.split_at_checked(headers_bytes)?;
        let payload = rest.get(..payload_bytes)?;
        // The lengths of the frame and of its headers are left out, because they vary between messages of one sender
        // and name.
        let prefix_fields = u64::from_le_bytes([kind, class, hops, n0, n1, e0, e1, 0]);
        Some(Self { prefix_fields, ext_and_name, seq: u64::from_le_bytes(*seq), headers, payload, frame_bytes })
    }
}

/// A complete publish without extensions, reply subject, time to live and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlainPublish<'a> {
    /// Class, if any.
    pub class: Option<Class>,
    /// Name; its grammar is not checked.
    pub name: &'a [u8],
    /// Header block.
    pub headers: &'a [u8],
    /// Payload.
    pub payload: &'a [u8],
    /// Length of the frame in bytes.
    pub frame_bytes: usize,
}

impl<'a> PlainPublish<'a> {
    /// Splits the first frame of `bytes`. Returns `None` if the frame is incomplete, malformed or not plain.
    #[inline]
    #[must_use]
    pub fn split(bytes: &'a [u8], limits: &FrameLimits) -> Option<Self> {
        let (prefix, rest) = bytes.split_first_chunk::<PREFIX_BYTES>()?;
        let [_, _, _, _, _, flags, _, _, _, _, r0, r1, _, _, e0, e1] = *prefix;
        // These bytes are tested first, so that other frames do not pay twice for the checks of the prefix.
        if flags | r0 | r1 | e0 | e1 != 0 {
            return None;
        }
        let Prefix { kind, class, frame_bytes, payload_bytes, headers_bytes, name_bytes, .. } =
            Prefix::read(prefix).ok()?;
        if kind != DataKind::Publish || !limits.has_capacity_for(payload_bytes) {
            return None;
        }
        let (name, rest) = rest.split_at_checked(name_bytes)?;
        let (headers, rest) = rest.split_at_checked(headers_bytes)?;
        Some(Self { class, name, headers, payload: rest.get(..payload_bytes)?, frame_bytes })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::data::DataFrame;
    use crate::ext::ExtBuilder;

    const LIMITS: FrameLimits = FrameLimits::open(1_000);

    fn relay_ext() -> ExtBuilder {
        let mut ext = ExtBuilder::new();
        ext.origin(1).incarnation(2).sender(3).targets().target(4);
        ext
    }

    proptest! {
        #[test]
        fn a_template_writes_the_same_bytes_as_the_encoder(
            (seq, hops, relay) in (1..u64::MAX, 1..9u8, any::<bool>()),
            name in "[a-z.]{1,40}",
            headers in prop::collection::vec(any::<u8>(), 0..300),
            payload in prop::collection::vec(any::<u8>(), 0..900),
        ) {
            let mut ext = ExtBuilder::new();
            let head = if relay {
                ext = relay_ext();
                DataHead { hops, seq: Some(0), ..DataHead::new(DataKind::Relay, Some(Class::Live)) }
            } else {
                ext.subs([7]).sender_text("r/a");
                DataHead::new(DataKind::Deliver, Some(Class::Tele))
            };
            let template = DataTemplate::new(head, ext.bytes().unwrap(), name.as_bytes()).unwrap();
            let mut written = BytesMut::new();
            let mut encoded = BytesMut::new();
            let bytes = template.write_into(&mut written, seq, &headers, &payload);
            let head = DataHead { seq: head.seq.map(|_| seq), ..head };
            head.encode_into(&mut encoded, ext.bytes().unwrap(), name.as_bytes(), b"", &headers, &payload).unwrap();
            prop_assert_eq!(&written, &encoded);
            prop_assert_eq!(bytes, written.len());
            let split = PlainRelay::split(&written, &LIMITS);
            prop_assert_eq!(split.is_some(), relay);
            if let Some(split) = split {
                let frame = DataFrame::decode(&written).unwrap();
                prop_assert_eq!((split.seq, split.frame_bytes), (seq, written.len()));
                prop_assert_eq!((split.headers, split.payload), (frame.headers, frame.payload));
                prop_assert_eq!(split.ext_and_name, [frame.ext.bytes(), frame.name].concat());
                prop_assert!((0..written.len()).all(|len| PlainRelay::split(&written[..len], &LIMITS).is_none()));
            }
        }
    }

    #[test]
    fn publishes_are_split_if_they_are_plain() {
        let split = |head: DataHead, reply: &[u8], payload: &[u8]| {
            let mut out = BytesMut::new();
            head.encode_into(&mut out, b"", b"a.b", reply, b"h", payload).unwrap();
            let split = PlainPublish::split(&out, &LIMITS)?;
            assert!((0..out.len()).all(|len| PlainPublish::split(&out[..len], &LIMITS).is_none()));
            assert_eq!((split.class, split.frame_bytes), (head.class, out.len()));
            Some([split.name, split.headers, split.payload].concat())
        };
        for class in [None, Some(Class::Tele)] {
            let plain = DataHead::new(DataKind::Publish, class);
            assert_eq!(split(plain, b"", b"xyz").unwrap(), b"a.bhxyz");
            assert!(split(plain, b"r", b"x").is_none(), "a reply subject");
            assert!(split(DataHead { ttl_ms: Some(1), ..plain }, b"", b"x").is_none(), "a time to live");
            assert!(split(DataHead { seq: Some(1), ..plain }, b"", b"x").is_none(), "a number");
            assert!(split(plain, b"", &[0; 1_001]).is_none(), "above the fabric's limit");
        }
        assert!(split(DataHead::new(DataKind::Deliver, Some(Class::Live)), b"", b"x").is_none(), "a delivery");
    }

    #[test]
    fn frames_that_are_not_plain_are_not_split() {
        let ext = relay_ext();
        let mut out = BytesMut::new();
        let plain = DataHead { hops: 1, seq: Some(5), ..DataHead::new(DataKind::Relay, Some(Class::Live)) };
        let mut split = |head: DataHead, reply: &[u8], payload: &[u8]| {
            out.clear();
            head.encode_into(&mut out, ext.bytes().unwrap(), b"a", reply, b"", payload).unwrap();
            PlainRelay::split(&out, &LIMITS).is_some()
        };
        assert!(split(plain, b"", b"x"));
        assert!(!split(plain, b"r", b"x"), "a reply subject");
        assert!(!split(DataHead { ttl_ms: Some(1), ..plain }, b"", b"x"), "a time to live");
        assert!(!split(plain, b"", &[0; 1_001]), "above the fabric's limit");
    }
}
