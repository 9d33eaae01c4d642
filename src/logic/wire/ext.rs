//! Decodes the extensions of data frames: optional fields, such as a message's sender and target brokers. They are a
//! list of `type u8 · len u16 · value`, little-endian.
//!
//! [`ExtBlock`] is validated once, when its frame is decoded. The same pass fills the typed [`ExtFields`]. Each
//! extension appears at most once, and only in its kinds of frames. A client therefore cannot set an origin, a target
//! or a sender. Unknown types from [`SKIPPABLE_MIN`] on are skipped, lower ones are refused.

use glocal_core::limits::{QUEUE_GROUP_BYTES_MAX, TARGETS_MAX};
use glocal_core::name::RawName;

mod builder;
mod list;
mod seal;

pub use builder::{ExtBuilder, TargetsBuilder};
pub use list::{List, U32List, U64List};
pub use seal::{Addressee, Seal};

use crate::FrameError;
use crate::layout::DataKind;
use crate::limits::NODE_ID_BYTES_MAX;

/// Target brokers. For each target, the queue groups in which it delivers to one member. RELAY only.
pub const TARGETS: u8 = 1;
/// Handle (u32) of the broker at which the message entered. RELAY only.
pub const ORIGIN: u8 = 2;
/// Incarnation (u64) of the origin. RELAY only.
pub const INCARNATION: u8 = 3;
/// For each target (u32 each, in the order of the targets): distance back to the previous message that the target may
/// still lack, 0 for none. RELAY only.
pub const STEPS: u8 = 4;
/// Handle (u32) of the sender, verified by the publisher's broker. RELAY only.
pub const SENDER: u8 = 5;
/// Token (u64) by which the origin recognizes replies. RELAY only.
pub const REPLY_TOKEN: u8 = 6;
/// 1 if another subscriber may have received this message before (u8, 0 or 1). RELAY and DELIVER.
pub const REDELIVERED: u8 = 7;
/// In RELAY, the [`Seal`] of encrypted headers and payload. The other kinds accept it, but brokers ignore it there.
pub const SEAL: u8 = 8;
/// Numbers (u32 each) of the session's subscriptions that match. DELIVER only.
pub const SUBS: u8 = 9;
/// Sender as text: `<region>/<agent>`, or a tenant for a granted message. DELIVER only.
pub const SENDER_TEXT: u8 = 10;
/// 1 if this copy is only for members of queue groups (u8, 0 or 1). Plain subscribers get a separate copy. RELAY only.
pub const GROUPS_ONLY: u8 = 11;
/// Lowest type that receivers skip when they do not know it.
pub const SKIPPABLE_MIN: u8 = 64;
/// For each target (u64 each, in the order of the targets): the incarnation for which the message is meant, or 0 if it
/// is unknown to the origin. A restarted broker thus never accepts copies for its earlier incarnation. RELAY only.
pub const INCARNATIONS: u8 = 65;
/// Subject of a stored message, which the client sees instead of the reply subject of its pull. RELAY and DELIVER. In
/// RELAY it marks every response of a home, and is empty if the response has no subject of its own.
pub const SHOWN: u8 = 66;
/// Name of the broker of the first requester, in a request that a client has forwarded. It is outside the seal, and is
/// read only in RELAY.
pub const REQUESTER: u8 = 67;

/// Length of the type and length fields that precede each value.
const ENTRY_BYTES: usize = 3;
/// Length of the handle and the number of groups before the groups of each target.
const TARGET_HEAD_BYTES: usize = 5;

/// Returns the extensions that a frame of `kind` may have, one bit per type.
const fn allowed(kind: DataKind) -> u16 {
    match kind {
        DataKind::Publish => 1 << SEAL,
        DataKind::Deliver => 1 << REDELIVERED | 1 << SEAL | 1 << SUBS | 1 << SENDER_TEXT,
        DataKind::Relay => {
            1 << TARGETS
                | 1 << ORIGIN
                | 1 << INCARNATION
                | 1 << STEPS
                | 1 << SENDER
                | 1 << REPLY_TOKEN
                | 1 << REDELIVERED
                | 1 << SEAL
                | 1 << GROUPS_ONLY
        }
    }
}

/// Returns the length of each complete extension in `bytes`, including the three bytes before its value.
pub(crate) fn entry_lengths(mut bytes: &[u8]) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let (_, value, rest) = take_entry(bytes)?;
        bytes = rest;
        Some(ENTRY_BYTES + value.len())
    })
}

/// Validated extensions of one data frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExtBlock<'a> {
    bytes: &'a [u8],
    fields: ExtFields<'a>,
}

impl<'a> ExtBlock<'a> {
    /// Validates the extensions of a frame of `kind`.
    ///
    /// # Errors
    /// Any [`FrameError`] about extensions and targets.
    #[inline]
    pub fn parse(kind: DataKind, bytes: &'a [u8]) -> Result<Self, FrameError> {
        // Most publishes have no extensions.
        if bytes.is_empty() {
            Ok(Self { bytes, fields: ExtFields::default() })
        } else {
            Self::parse_entries(kind, bytes)
        }
    }

    fn parse_entries(kind: DataKind, bytes: &'a [u8]) -> Result<Self, FrameError> {
        let mut fields = ExtFields::default();
        let allowed = allowed(kind);
        let mut seen = TypeSet::default();
        let mut rest = bytes;
        while !rest.is_empty() {
            let (ext, value);
            (ext, value, rest) = take_entry(rest).ok_or(FrameError::Truncated)?;
            // Duplicates of unknown types are refused too, so that no two releases can read different values from
            // one frame.
            if !seen.insert(ext) {
                return Err(FrameError::DuplicateExt(ext));
            }

            if ext >= SKIPPABLE_MIN {
                fields.set_skippable(kind, ext, value)?;
                continue;
            }
            if !(TARGETS..=GROUPS_ONLY).contains(&ext) {
                return Err(FrameError::UnknownExt(ext));
            }
            // This check keeps a client from naming an origin, a target or a sender.
            if allowed & (1 << ext) == 0 {
                return Err(FrameError::MisplacedExt(ext));
            }
            fields.set(ext, value)?;
        }
        // Extensions may come in any order, so lists with an entry per target are compared only at the end.
        let targets = fields.targets.map_or(0, Targets::len);
        for (ext, len) in [(STEPS, fields.steps.map(List::len)), (INCARNATIONS, fields.incarnations.map(List::len))] {
            if len.is_some_and(|len| len != targets) {
                return Err(FrameError::BadExt(ext));
            }
        }
        Ok(Self { bytes, fields })
    }

    /// Returns the encoded extensions.
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the known extensions.
    pub const fn fields(&self) -> &ExtFields<'a> {
        &self.fields
    }
}

/// Set of extension types, with one bit for each of the 256 types.
#[derive(Default)]
struct TypeSet([u64; 4]);

impl TypeSet {
    /// Adds a type. Returns false if the set already had it.
    #[inline]
    fn insert(&mut self, ext: u8) -> bool {
        let Some(word) = self.0.get_mut(usize::from(ext) / u64::BITS as usize) else { return true };
        let bit = 1 << (u32::from(ext) % u64::BITS);
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}
/// Returns the type and value of the first extension, and the bytes after it.
#[inline]
fn take_entry(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[ext, low, high], rest) = bytes.split_first_chunk::<ENTRY_BYTES>()?;
    let (value, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes([low, high])))?;
    Some((ext, value, rest))
}

/// Known extensions of one data frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExtFields<'a> {
    /// See [`TARGETS`].
    pub targets: Option<Targets<'a>>,
    /// See [`ORIGIN`].
    pub origin: Option<u32>,
    /// See [`INCARNATION`].
    pub incarnation: Option<u64>,
    /// See [`STEPS`]; one entry per target.
    pub steps: Option<U32List<'a>>,
    /// See [`INCARNATIONS`]; one entry per target.
    pub incarnations: Option<U64List<'a>>,
    /// See [`SENDER`].
    pub sender: Option<u32>,
    /// See [`REPLY_TOKEN`].
    pub reply_token: Option<u64>,
    /// See [`REDELIVERED`].
    pub redelivered: bool,
    /// See [`SEAL`].
    pub seal: Option<&'a [u8]>,
    /// See [`SUBS`].
    pub subs: Option<U32List<'a>>,
    /// See [`SENDER_TEXT`].
    pub sender_text: Option<&'a str>,
    /// See [`GROUPS_ONLY`].
    pub groups_only: bool,
    /// See [`SHOWN`].
    pub shown: Option<&'a str>,
    /// See [`REQUESTER`].
    pub requester: Option<&'a str>,
}

impl<'a> ExtFields<'a> {
    /// Sets the field of an extension from [`SKIPPABLE_MIN`] on, and ignores unknown types. The known types are in this
    /// range so that releases without them still accept the frame.
    #[inline]
    fn set_skippable(&mut self, kind: DataKind, ext: u8, value: &'a [u8]) -> Result<(), FrameError> {
        match (ext, kind) {
            (INCARNATIONS, DataKind::Relay) => {
                self.incarnations = Some(U64List::parse(value).ok_or(FrameError::BadExt(ext))?);
            }
            (SHOWN, _) => self.shown = Some(parse_shown(kind, value)?),
            (REQUESTER, DataKind::Relay) => {
                self.requester = Some(parse_sender_text(value).ok_or(FrameError::BadExt(ext))?);
            }
            _ => {}
        }
        Ok(())
    }

    /// Sets the field of an extension below [`SKIPPABLE_MIN`].
    fn set(&mut self, ext: u8, value: &'a [u8]) -> Result<(), FrameError> {
        let bad = FrameError::BadExt(ext);
        match ext {
            TARGETS => self.targets = Some(Targets::parse(value)?),
            ORIGIN => self.origin = Some(u32_of(value).ok_or(bad)?),
            INCARNATION => self.incarnation = Some(u64_of(value).ok_or(bad)?),
            STEPS => self.steps = Some(U32List::parse(value).ok_or(bad)?),
            SENDER => self.sender = Some(u32_of(value).ok_or(bad)?),
            REPLY_TOKEN => self.reply_token = Some(u64_of(value).ok_or(bad)?),
            REDELIVERED => self.redelivered = flag_of(value).ok_or(bad)?,
            GROUPS_ONLY => self.groups_only = flag_of(value).ok_or(bad)?,
            SEAL if !value.is_empty() => self.seal = Some(value),
            SUBS => self.subs = Some(U32List::parse(value).ok_or(bad)?),
            SENDER_TEXT => self.sender_text = Some(parse_sender_text(value).ok_or(bad)?),
            _ => return Err(bad),
        }
        Ok(())
    }
}

fn parse_shown(kind: DataKind, value: &[u8]) -> Result<&str, FrameError> {
    match (kind, value) {
        (DataKind::Publish, _) => Err(FrameError::MisplacedExt(SHOWN)),
        // Between brokers, the extension marks a response of a home, even one without a subject.
        (DataKind::Relay, []) => Ok(""),
        _ => RawName::parse(value).map(RawName::as_str).map_err(|_| FrameError::BadExt(SHOWN)),
    }
}

fn u32_of(value: &[u8]) -> Option<u32> {
    value.try_into().ok().map(u32::from_le_bytes)
}

fn u64_of(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_le_bytes)
}

const fn flag_of(value: &[u8]) -> Option<bool> {
    match value {
        [flag @ (0 | 1)] => Some(*flag == 1),
        _ => None,
    }
}

fn parse_sender_text(value: &[u8]) -> Option<&str> {
    if value.is_empty() || value.len() > NODE_ID_BYTES_MAX || !value.iter().all(u8::is_ascii_graphic) {
        return None;
    }
    std::str::from_utf8(value).ok()
}

/// Target brokers of one relayed message: `handle u32 · groups u8 · groups × (len u8 · name)` each. Never empty, at
/// most [`TARGETS_MAX`]. The lane checks the handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Targets<'a> {
    bytes: &'a [u8],
    count: usize,
}

impl<'a> Targets<'a> {
    fn parse(bytes: &'a [u8]) -> Result<Self, FrameError> {
        let mut count = 0;
        let mut rest = bytes;
        while !rest.is_empty() {
            count += 1;
            if count > TARGETS_MAX {
                return Err(FrameError::TooManyTargets);
            }
            let (&[_, _, _, _, groups], tail) =
                rest.split_first_chunk::<TARGET_HEAD_BYTES>().ok_or(FrameError::BadExt(TARGETS))?;
            rest = skip_groups(tail, groups).ok_or(FrameError::BadExt(TARGETS))?;
        }
        if count == 0 {
            return Err(FrameError::BadExt(TARGETS));
        }
        Ok(Self { bytes, count })
    }

    /// Returns the number of targets.
    #[expect(clippy::len_without_is_empty, reason = "it is never empty")]
    pub const fn len(self) -> usize {
        self.count
    }

    /// Iterates over the targets in order.
    pub fn iter(self) -> impl Iterator<Item = Target<'a>> + Clone {
        // `parse` has checked these bytes, so only their end stops the iteration.
        let mut bytes = self.bytes;
        std::iter::from_fn(move || {
            let (&[a, b, c, d, count], groups) = bytes.split_first_chunk::<TARGET_HEAD_BYTES>()?;
            bytes = (0..count).try_fold(groups, |rest, _| take_group(rest).map(|(_, rest)| rest))?;
            let groups = Groups { bytes: groups.get(..groups.len() - bytes.len())? };
            Some(Target { handle: u32::from_le_bytes([a, b, c, d]), groups })
        })
    }
}

/// Skips and checks `count` group names. Returns `None` if one is malformed.
fn skip_groups(mut bytes: &[u8], count: u8) -> Option<&[u8]> {
    for _ in 0..count {
        let (name, rest) = take_group(bytes)?;
        if name.is_empty() || name.len() > QUEUE_GROUP_BYTES_MAX {
            return None;
        }
        std::str::from_utf8(name).ok()?;
        bytes = rest;
    }
    Some(bytes)
}

fn take_group(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first()?;
    rest.split_at_checked(usize::from(*len))
}

/// One target broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target<'a> {
    /// Handle of the broker in this lane.
    pub handle: u32,
    /// Queue groups in which the broker delivers to one member. Plain subscribers receive the message, too, unless the
    /// frame has `GROUPS_ONLY`.
    pub groups: Groups<'a>,
}

/// Names of the queue groups of one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Groups<'a> {
    bytes: &'a [u8],
}

impl<'a> Groups<'a> {
    /// Returns true if there are no groups.
    pub const fn is_empty(self) -> bool {
        self.bytes.is_empty()
    }

    /// Iterates over the names in order.
    pub fn iter(self) -> impl Iterator<Item = &'a str> + Clone {
        let mut bytes = self.bytes;
        std::iter::from_fn(move || {
            let (name, rest) = take_group(bytes)?;
            bytes = rest;
            std::str::from_utf8(name).ok()
        })
    }
}

#[cfg(test)]
mod tests;
