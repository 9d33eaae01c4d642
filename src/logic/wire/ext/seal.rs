//! Encodes and decodes the extension [`SEAL`](super::SEAL), which has the key id, counter and authentication tag of a
//! data frame that is encrypted between brokers. Relays forward it without reading it.
//!
//! ```text
//! key id [8] · salt [16] · counter u64 · addressees, each: member u8 · incarnation u64 · digest of groups [16] · tag [16]
//! ```

use glocal_core::access::bundle::TenantKeyId;
use glocal_core::seal::{Digest, Salt, Tag};
use smallvec::{Array, SmallVec};

/// Target for which the origin has sealed a frame. No other broker accepts the frame, nor does a later incarnation of
/// the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addressee {
    /// Position of the broker among the members of the tenant key.
    pub member: u8,
    /// Incarnation of the broker.
    pub incarnation: u64,
    /// Digest of the queue groups that the broker serves; zeros if there are none.
    pub groups: Digest,
}

impl Addressee {
    /// Length of an encoded addressee.
    pub const BYTES: usize = 1 + size_of::<u64>() + size_of::<Digest>();

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (member, rest) = bytes.split_first()?;
        let (incarnation, groups) = rest.split_first_chunk()?;
        Some(Self { member: *member, incarnation: u64::from_le_bytes(*incarnation), groups: groups.try_into().ok()? })
    }
}

/// Borrowed view of a seal. Nothing in it is authentic before its tag is verified.
#[derive(Clone, Copy, Debug)]
pub struct Seal<'a> {
    /// Id of the tenant key.
    pub key_id: TenantKeyId,
    /// Salt of the origin's derived key.
    pub salt: Salt,
    /// Nonce of the frame.
    pub counter: u64,
    /// Authentication tag.
    pub tag: Tag,
    /// All bytes before the tag. The associated data begins with them.
    pub covered: &'a [u8],
    addressees: &'a [u8],
}

impl<'a> Seal<'a> {
    /// Appends a seal without its tag.
    pub fn begin<A: Array<Item = u8>>(
        out: &mut SmallVec<A>,
        key_id: TenantKeyId,
        salt: &Salt,
        counter: u64,
        addressees: &[Addressee],
    ) {
        out.extend_from_slice(&key_id.0);
        out.extend_from_slice(salt);
        out.extend_from_slice(&counter.to_le_bytes());
        for Addressee { member, incarnation, groups } in addressees {
            out.push(*member);
            out.extend_from_slice(&incarnation.to_le_bytes());
            out.extend_from_slice(groups);
        }
    }

    /// Decodes a seal. Returns `None` if it has a wrong length.
    #[must_use]
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (covered, tag) = bytes.split_last_chunk()?;
        let (key_id, rest) = covered.split_first_chunk()?;
        let (salt, rest) = rest.split_first_chunk()?;
        let (counter, addressees) = rest.split_first_chunk()?;
        let key_id = TenantKeyId(*key_id);
        let seal = Self { key_id, salt: *salt, counter: u64::from_le_bytes(*counter), tag: *tag, covered, addressees };
        if addressees.len().is_multiple_of(Addressee::BYTES) { Some(seal) } else { None }
    }

    /// Returns the entry of one member.
    #[must_use]
    pub fn addressee(&self, member: u8) -> Option<Addressee> {
        let mut all = self.addressees.chunks_exact(Addressee::BYTES).filter_map(Addressee::decode);
        all.find(|addressee| addressee.member == member)
    }
}
