//! Decrypts the *sealed* messages that are addressed to this broker. Their first broker has encrypted them, so that
//! relays cannot read them.
//!
//! A frame that cannot be decrypted is dropped and counted. The bridge stays open, because any broker on the path may
//! have changed the frame.

use bytes::Bytes;
use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::reliable::outgoing::Step;
use glocal_core::name::QueueGroup;
use glocal_core::time::Time;

use super::LaneTurn;
use crate::limits::WORK_SEAL;
use crate::message::Message;
use crate::message::seal::{self, Target};
use crate::shared::Shared;

/// Work of a sealed frame that does not open, in units: a key may have been derived for it.
const WORK_SEAL_REFUSED: u32 = 400;

/// Returns a copy of the message's `frame` with headers and payload in clear. Returns `None` if the message is dropped.
#[inline(never)]
pub(super) fn open(
    frame: &[u8],
    message: &Message<'_>,
    groups: &[QueueGroup],
    step: Step,
    turn: &mut LaneTurn<'_>,
) -> Option<Bytes> {
    let LaneTurn { incoming, now, .. } = *turn;
    let batch = &mut turn.arrivals.batch;
    // Copies for other brokers may share the encrypted bytes. Those for sessions must not.
    batch.scratch.begin();
    batch.work.add(WORK_SEAL);
    // The bytes are processed twice: they are copied, and then decrypted.
    batch.work.add_bytes(2 * frame.len());

    let mut copy = frame.to_vec();
    let text = copy.get_mut(text_start(frame, message)..)?;
    if let Err(reason) = decrypt(&incoming.shared, message, groups, step, text, now) {
        batch.work.add(WORK_SEAL_REFUSED);
        message.tenant.note_seal_failure(message.destination.class(), reason, incoming.edge.peer(), now);
        return None;
    }
    Some(copy.into())
}

/// Returns a sealed message with the headers and the payload of its `opened` frame.
pub(super) fn decrypted_message<'m>(opened: &'m [u8], message: &Message<'m>) -> Message<'m> {
    let (_, text) = opened.split_at(text_start(opened, message));
    let (headers, payload) = text.split_at(message.headers.len());
    Message { headers, payload, seal: None, ..*message }
}

/// Returns the position of the headers in the message's frame, which ends with them and the payload.
const fn text_start(frame: &[u8], message: &Message<'_>) -> usize {
    frame.len() - message.headers.len() - message.payload.len()
}

fn decrypt(
    shared: &Shared,
    message: &Message<'_>,
    groups: &[QueueGroup],
    step: Step,
    text: &mut [u8],
    now: Time,
) -> Result<(), DropReason> {
    let brokers = shared.brokers();
    let origin = brokers.name(message.sender.origin()).ok_or(DropReason::BadSeal)?;
    let sealed_for = seal::open(message, origin, &Target { node: &shared.node, groups }, text, now)?;

    // Replay windows end with the process. So a frame counts only in the incarnation for which it was sealed.
    if message.destination.class().is_reliable() {
        // The flow compares the step with this broker's incarnation, and tells the origin if they differ.
        if sealed_for == step.incarnation { Ok(()) } else { Err(DropReason::BadSeal) }
    } else if sealed_for == shared.incarnation() {
        Ok(())
    } else {
        Err(DropReason::Late)
    }
}
