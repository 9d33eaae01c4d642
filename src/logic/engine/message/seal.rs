//! Encrypts (*seals*) and decrypts (*opens*) one message between brokers, so that the brokers that relay it cannot read
//! it.
//!
//! This is authenticated encryption with associated data (AEAD). Headers and payload are encrypted. The tag also covers
//! the other fields that a target uses, with two exceptions: [`Message::inherited`] (see [`append_associated_data`]),
//! and the order of `ctrl` and `bulk` (`Step::back`), with which a relay can only cause a loss. Tenant, origin and lane
//! select the derived key. Names stand for handles, because handles change at each hop.

use glocal_core::count::Drop as DropReason;
use glocal_core::name::{NodeId, QueueGroup};
use glocal_core::seal::{Digest, Key, Lane, Sealer};
use glocal_core::time::Time;
use glocal_wire::control::AnnounceSender;
use glocal_wire::ext::{Addressee, Seal};
use smallvec::SmallVec;

use crate::message::Message;

/// Encoded seal or associated data. Usual ones need no allocation.
pub(crate) type SealBuffer = SmallVec<[u8; 512]>;

/// Encrypts `text`, which is a copy of the message's headers and payload, and returns the seal. Returns `None` if the
/// cryptographic library fails.
pub(crate) fn seal(key: &Key, message: &Message<'_>, addressees: &[Addressee], text: &mut [u8]) -> Option<SealBuffer> {
    // The associated data counts against the key's limit, too. Its usual size is close enough.
    let Sealer { salt, counter, cipher } = key.sealer(lane(message), text.len() + size_of::<SealBuffer>())?;
    let mut bytes = SealBuffer::new();
    Seal::begin(&mut bytes, key.id(), &salt, counter, addressees);
    let covered = bytes.len();
    append_associated_data(&mut bytes, message);
    let tag = cipher.seal(counter, &bytes, text)?;
    bytes.truncate(covered);
    bytes.extend_from_slice(&tag);
    Some(bytes)
}

/// This broker as a target of a sealed message.
pub(crate) struct Target<'t> {
    pub(crate) node: &'t NodeId,
    /// Queue groups that the frame names for this broker.
    pub(crate) groups: &'t [QueueGroup],
}

/// Decrypts `text`, which is a copy of the message's headers and payload. Returns the incarnation of the target for
/// which the origin has sealed it. A frame opens only once.
///
/// # Errors
/// The reason to drop the message.
pub(crate) fn open(
    message: &Message<'_>,
    origin: &NodeId,
    target: &Target<'_>,
    text: &mut [u8],
    now: Time,
) -> Result<u64, DropReason> {
    let seal = message.seal.and_then(Seal::parse).ok_or(DropReason::BadSeal)?;
    let keys = message.tenant.seal().keys();
    let key = keys.as_ref().and_then(|keys| keys.find(seal.key_id, now)).ok_or(DropReason::NoKey)?;
    let groups = digest(key, target.groups.iter());
    let addressee = key.member_index(target.node).and_then(|member| seal.addressee(member));
    let addressee = addressee.filter(|addressee| addressee.groups == groups).ok_or(DropReason::BadSeal)?;

    let mut associated = SealBuffer::from_slice(seal.covered);
    append_associated_data(&mut associated, message);
    let position = (message.incarnation, seal.counter);
    key.open(origin, lane(message), seal.salt, position, |cipher| {
        cipher.open(seal.counter, &associated, &seal.tag, text)
    })?;
    Ok(addressee.incarnation)
}

/// Returns the digest of a target's queue groups.
pub(crate) fn digest<'g>(key: &Key, groups: impl Iterator<Item = &'g QueueGroup>) -> Digest {
    let mut bytes = SealBuffer::new();
    for group in groups {
        put_name(&mut bytes, group.as_str().as_bytes());
    }
    if bytes.is_empty() { Digest::default() } else { key.digest(&bytes) }
}

fn lane(message: &Message<'_>) -> Lane {
    Lane { class: message.destination.class(), is_granted: message.tenant.key().is_granted() }
}

/// Appends the fields of a message to the bytes of its seal. The length of those bytes comes last, so that no two
/// different frames have the same associated data.
fn append_associated_data(out: &mut SealBuffer, message: &Message<'_>) {
    // No `..`: a new field must be added here, or be left out on purpose.
    let Message {
        tenant: _,
        hops: _,
        seal: _,
        // It is outside the seal. A forged one only adds a member of the tenant to the targets of a reply.
        inherited: _,
        destination,
        reply,
        headers,
        payload,
        ttl_ms,
        sender,
        incarnation,
        seq,
        reply_token,
        redelivered,
        groups_only,
        shown,
    } = message;
    let AnnounceSender { handle: _, session, tenant, region, agent, uid } = &sender.info;
    let seal_bytes = out.len() as u64;

    let flags = [
        *redelivered,
        *groups_only,
        ttl_ms.is_some(),
        reply_token.is_some(),
        shown.is_some(),
        region.is_some(),
        agent.is_some(),
    ];
    out.extend_from_slice(&flags.map(u8::from));
    let numbers = [
        *incarnation,
        *seq,
        *session,
        ttl_ms.unwrap_or(0).into(),
        reply_token.unwrap_or(0),
        headers.len() as u64,
        payload.len() as u64,
    ];
    out.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    put_name(out, destination.raw().as_str().as_bytes());
    put_name(out, reply);
    for text in [*shown, Some(tenant), region.as_deref(), agent.as_deref(), Some(uid)] {
        put_name(out, text.unwrap_or_default().as_bytes());
    }
    out.extend_from_slice(&seal_bytes.to_le_bytes());
}

/// Appends a name after its length. The limits of frames keep all names below 64 KiB.
fn put_name(out: &mut SealBuffer, name: &[u8]) {
    out.extend_from_slice(&u16::try_from(name.len()).unwrap_or(u16::MAX).to_le_bytes());
    out.extend_from_slice(name);
}
