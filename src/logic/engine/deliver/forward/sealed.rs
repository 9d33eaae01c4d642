//! Encrypts the copies of a message for other brokers if its tenant is *sealed*, which means that only chosen brokers
//! may read its payloads.
//!
//! This happens at the broker at which the message enters. Each frame is sealed for its own targets, also when it is
//! retransmitted.

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::mesh::routes::Routes;
use glocal_core::seal::Key;
use glocal_wire::ext::Addressee;
use smallvec::SmallVec;

use super::targets_per_frame;
use crate::deliver::batch::Batch;
use crate::limits::WORK_SEAL;
use crate::message::{Message, TargetGroups, seal};
use crate::shared::Shared;
use crate::shared::link::Link;

/// Copy of headers and payload. Small ones need no allocation.
type Text = SmallVec<[u8; 2048]>;

/// Collects sealed copies for the members among `targets`. Returns the number of reached targets, without observers.
#[inline(never)]
pub(super) fn relay(
    shared: &Shared,
    routes: &Routes,
    link: &Arc<Link>,
    targets: &[TargetGroups<'_>],
    message: &Message<'_>,
    batch: &mut Batch,
) -> usize {
    // A plaintext message of another broker gets here if its tenant was sealed a moment ago. It must not get this
    // broker's seal.
    if message.sender.origin() != shared.own {
        message.counters().dropped(DropReason::Unsealed, targets.len() as u64);
        return 0;
    }
    let keys = message.tenant.seal().keys();
    let Some(key) = keys.as_ref().and_then(|keys| keys.current()) else {
        message.counters().dropped(DropReason::NoKey, targets.len() as u64);
        return 0;
    };

    let brokers = shared.brokers();
    let mut members: SmallVec<[TargetGroups<'_>; 2]> = SmallVec::new();
    let mut addressees: SmallVec<[Addressee; 2]> = SmallVec::new();
    for target in targets {
        let Some(member) = brokers.name(target.broker).and_then(|name| key.member_index(name)) else {
            batch.refuse(std::slice::from_ref(target), message, DropReason::SealedElsewhere);
            continue;
        };
        let is_reliable = message.destination.class().is_reliable();
        let incarnation = if is_reliable { target.step.incarnation } else { routes.incarnation(target.broker) };
        addressees.push(Addressee { member, incarnation, groups: seal::digest(key, target.groups.iter().copied()) });
        members.push(target.clone());
    }

    let mut reached = 0;
    let mut members = members.as_slice();
    let mut addressees = addressees.as_slice();
    while !members.is_empty() {
        let count = targets_per_frame(members, Addressee::BYTES);
        let (chunk, other_members) = members.split_at(count);
        let (chunk_addressees, other_addressees) = addressees.split_at(count);
        members = other_members;
        addressees = other_addressees;
        if collect(key, link, chunk, chunk_addressees, message, batch) {
            reached += chunk.iter().filter(|target| target.counts).count();
        }
    }
    reached
}

/// Collects one sealed frame. Returns false if the cryptographic library fails.
fn collect(
    key: &Key,
    link: &Arc<Link>,
    targets: &[TargetGroups<'_>],
    addressees: &[Addressee],
    message: &Message<'_>,
    batch: &mut Batch,
) -> bool {
    let mut text = Text::new();
    text.reserve_exact(message.headers.len() + message.payload.len());
    text.extend_from_slice(message.headers);
    text.extend_from_slice(message.payload);
    batch.work.add(WORK_SEAL);
    // The bytes are processed twice: they are copied, and then encrypted.
    batch.work.add_bytes(2 * text.len());
    let Some(seal) = seal::seal(key, message, addressees, &mut text) else {
        message.counters().dropped(DropReason::NoKey, targets.len() as u64);
        return false;
    };

    let (headers, payload) = text.split_at(message.headers.len());
    // Copies of a large message share its bytes. This frame must neither reuse plaintext nor leave ciphertext.
    batch.scratch.begin();
    batch.relay(link, targets, &Message { headers, payload, seal: Some(&seal), ..*message });
    batch.scratch.begin();
    true
}
