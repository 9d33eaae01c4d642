//! Cryptography for *sealed* tenants, whose payloads only certain brokers may read. It generates the tenant key, wraps
//! it for each of these brokers, and encrypts frames.
//!
//! The key of a lane (one broker's queue for one message class) comes from HKDF-SHA256. Frames use AES-256-GCM, with
//! the counter as the nonce.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf;
use glocal_core::access::bundle::{KeyCopy, Member, Sealing, TenantKeyId};
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_core::seal::{Digest, FrameCipher, Salt, Tag, TenantSecret};

use crate::wrap::{Secret, UnwrappingKey, WrapError, WrappingKey, new_secret};

/// Generates a random tenant key, and wraps it for each member that has a leaf key. The plaintext key is erased.
/// `members` must be in ascending order.
///
/// # Errors
/// The system's random number generator has failed.
pub fn generate(
    fabric: &Label,
    tenant: &TenantId,
    members: &[(NodeId, Option<WrappingKey>)],
) -> Result<Sealing, WrapError> {
    let key_id = TenantKeyId(random().ok_or(WrapError)?);
    let secret = new_secret()?;
    let mut sealing = Sealing { key_id, members: Vec::new() };
    for (node, leaf) in members {
        let copy = match leaf {
            Some(leaf) => {
                let wrapped = leaf.wrap(info(fabric, tenant, key_id, node).as_bytes(), &secret)?;
                Some(KeyCopy { public: *leaf.point(), wrapped })
            }
            None => None,
        };
        sealing.members.push(Member { node: node.clone(), copy });
    }
    Ok(sealing)
}

/// Unwraps the tenant key for the member `node`. Returns `None` if the key was not wrapped for this leaf key.
#[must_use]
pub fn unwrap(
    fabric: &Label,
    tenant: &TenantId,
    sealing: &Sealing,
    node: &NodeId,
    leaf: &UnwrappingKey,
) -> Option<Box<dyn TenantSecret>> {
    let copy = sealing.member(node)?.copy.as_ref()?;
    if copy.public != *leaf.public().point() {
        return None;
    }
    let secret = leaf.open(info(fabric, tenant, sealing.key_id, node).as_bytes(), &copy.wrapped)?;
    Some(Box::new(Unwrapped(secret)))
}

/// Returns HPKE's `info` parameter. The format is unambiguous, because no name contains a space.
fn info(fabric: &Label, tenant: &TenantId, key_id: TenantKeyId, member: &NodeId) -> String {
    format!("glocal tenant key 1 {fabric} {tenant} {:016x} {member}", u64::from_be_bytes(key_id.0))
}

fn random<const N: usize>() -> Option<[u8; N]> {
    new_secret().ok()?.first_chunk().copied()
}

struct Unwrapped(Secret);

impl fmt::Debug for Unwrapped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unwrapped").finish_non_exhaustive()
    }
}

impl TenantSecret for Unwrapped {
    fn new_salt(&self) -> Option<Salt> {
        random()
    }

    fn derive(&self, salt: &Salt, info: &[u8]) -> Option<Arc<dyn FrameCipher>> {
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(self.0.as_slice());
        let key = UnboundKey::from(extracted.expand(&[info], &AES_256_GCM).ok()?);
        Some(Arc::new(LaneKey(LessSafeKey::new(key))))
    }

    fn digest(&self, bytes: &[u8]) -> Digest {
        crate::sha256(bytes).first_chunk().copied().unwrap_or_default()
    }
}

#[derive(Debug)]
struct LaneKey(LessSafeKey);

impl FrameCipher for LaneKey {
    fn seal(&self, counter: u64, associated: &[u8], text: &mut [u8]) -> Option<Tag> {
        let tag = self.0.seal_in_place_separate_tag(nonce(counter), Aad::from(associated), text).ok()?;
        tag.as_ref().try_into().ok()
    }

    fn open(&self, counter: u64, associated: &[u8], tag: &Tag, text: &mut [u8]) -> bool {
        self.0.open_in_place_separate_tag(nonce(counter), Aad::from(associated), tag, text).is_ok()
    }
}

/// Returns a nonce that consists of the counter in little-endian order, padded with zeros.
fn nonce(counter: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes.split_at_mut(size_of::<u64>()).0.copy_from_slice(&counter.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}
