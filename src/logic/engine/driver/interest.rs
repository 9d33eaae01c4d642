//! Encodes and decodes the frames with which brokers announce to each other where a tenant has subscribers
//! (*presence*), and with which filters (*interest*).

use bytes::BytesMut;
use glocal_core::control::{Message, Outgoing};
use glocal_core::mesh::interest::presence::Record;
use glocal_core::mesh::interest::stream::{Pull, Start, Update};
use glocal_core::mesh::interest::{Change, Interest, Members, Sum};
use glocal_core::name::{ClassSet, QueueGroup, RawFilter};
use glocal_wire::control as wire;

use crate::message::encoder::append;
use crate::shared::link::Handles;

/// Wire code of [`Start::Anew`].
const START_ANEW: u8 = 1;
/// Wire code of an update without a start.
const START_NONE: u8 = 0;

/// Wire code of [`Start::Kept`].
const START_KEPT: u8 = 2;

/// Returns the frame of a record for a neighbour, and the handles that it uses.
pub(crate) fn encode_record(outgoing: &Outgoing) -> (BytesMut, Handles) {
    let mut handles = Handles::default();
    let origin = outgoing.origin.0;
    let incarnation = outgoing.incarnation;
    if !matches!(outgoing.record, Record::Sum { .. } | Record::End { .. }) {
        handles.brokers.push((outgoing.origin, 0));
    }
    let control: wire::Control = match &outgoing.record {
        Record::Presence { seq, present } => {
            wire::Presence { origin, incarnation, seq: *seq, present: *present }.into()
        }
        Record::Exclusion { edge, seq, excluded } => {
            let edge = edge.as_str().to_owned();
            wire::EdgeExclusion { origin, incarnation, seq: *seq, edge, excluded: *excluded }.into()
        }
        Record::Sum { digest } => wire::PresenceSum { digest: *digest }.into(),
        Record::End { sent } => wire::PresenceEnd { sent: *sent }.into(),
    };
    let mut frame = BytesMut::new();
    append(&mut frame, &control);
    (frame, handles)
}

/// Encodes a message for a broker of the mesh.
pub(crate) fn encode_message(message: &Message) -> wire::Control {
    match message {
        Message::Pull(pull) => {
            let Pull { stream, received: taken, have, end } = *pull;
            wire::InterestPull { stream, taken, have: encode_sum(have), end }.into()
        }
        Message::Update(update) => wire::InterestUpdate {
            stream: update.stream,
            number: update.number,
            start: match update.start {
                None => START_NONE,
                Some(Start::Anew) => START_ANEW,
                Some(Start::Kept) => START_KEPT,
            },
            changes: update.changes.iter().flat_map(encode_change).collect(),
            complete: update.complete.map(encode_sum),
        }
        .into(),
    }
}

const fn encode_sum(sum: Sum) -> wire::InterestSum {
    wire::InterestSum { digest: sum.digest, count: sum.count }
}

/// Encodes a change. For an added interest, the number of equal entries encodes the number of queue group members, see
/// `Members::step`.
fn encode_change(change: &Change) -> impl Iterator<Item = wire::InterestChange> + use<> {
    let interest = &change.interest;
    let entry = wire::InterestChange {
        add: change.add,
        filter: interest.filter.as_str().to_owned(),
        classes: interest.classes.bits(),
        queue: interest.queue.as_ref().map(|queue| queue.as_str().to_owned()),
        observer: interest.observer,
    };
    std::iter::repeat_n(entry, if change.add { usize::from(change.members.step()) } else { 1 })
}

/// Decodes another broker's request for this broker's interest.
pub(crate) const fn decode_pull(body: &wire::InterestPull) -> Pull {
    let have = Sum { digest: body.have.digest, count: body.have.count };
    Pull { stream: body.stream, received: body.taken, have, end: body.end }
}

/// Decodes an update of another broker's interest. Returns `None` if an interest in it is invalid.
pub(crate) fn decode_update(body: &wire::InterestUpdate) -> Option<Update> {
    let mut changes = Vec::new();
    // The number of members is encoded as repetitions of the same entry.
    for repeated in body.changes.chunk_by(|one, next| one.add && one == next) {
        changes.push(decode_change(repeated.first()?, Members::from_step(repeated.len()))?);
    }
    Some(Update {
        stream: body.stream,
        number: body.number,
        start: match body.start {
            START_ANEW => Some(Start::Anew),
            START_KEPT => Some(Start::Kept),
            _ => None,
        },
        changes,
        complete: body.complete.map(|sum| Sum { digest: sum.digest, count: sum.count }),
    })
}

/// Decodes one change. Returns `None` if its interest is invalid.
fn decode_change(entry: &wire::InterestChange, members: Members) -> Option<Change> {
    // Observers are in no queue group.
    if entry.observer && entry.queue.is_some() {
        return None;
    }
    let interest = Interest {
        filter: RawFilter::parse(entry.filter.as_bytes()).ok()?,
        classes: ClassSet::from_bits(entry.classes)?,
        queue: entry.queue.as_deref().map(QueueGroup::parse).transpose().ok()?,
        observer: entry.observer,
    };
    Some(Change { add: entry.add, interest, members })
}
