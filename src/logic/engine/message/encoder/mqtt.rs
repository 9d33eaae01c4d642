//! Encodes deliveries to an MQTT session: one [record](crate::message::record) for all of its matching subscriptions.
//! Results of operations become *notes*, events for the session's state machine.

use bytes::{Bytes, BytesMut};
use glocal_core::deny::Deny;
use glocal_core::limits::MQTT_CLIENT_ID_BYTES_MAX;
use glocal_core::mqtt::stored::StoredReceivers;
use glocal_core::queue::notes::Note;
use glocal_core::queue::session::SessionHandle;
use glocal_wire::control::Control;
use glocal_wire::mqtt::headers::Facts;
use glocal_wire::mqtt::{Qos, names};
use smallvec::SmallVec;

use super::{Delivery, Encoded, Encoder, Scratch, Template};
use crate::limits::{DELIVERY_SUBS_MAX, SHARED_PAYLOAD_BYTES_MIN};
use crate::message::queued::marked_receivers;
use crate::message::record::{Record, RecordTemplate, Retain, SIDS_PER_FILTER, Share, Tag};

pub(super) struct Mqtt;

/// Encoded subscription identifiers of one record.
type Ids = SmallVec<[u8; 16]>;

impl Encoder for Mqtt {
    fn frame_subs_max(&self) -> usize {
        DELIVERY_SUBS_MAX
    }

    fn turn_subs_max(&self) -> usize {
        DELIVERY_SUBS_MAX
    }

    fn encode(&self, delivery: &Delivery<'_, '_>, chunk: &mut BytesMut, scratch: &mut Scratch) -> Option<Encoded> {
        let mut ids = Ids::new();
        let Some(record) = record(delivery, &mut ids) else {
            // No subscription wants a record, but the message may be a takeover.
            note_takeover(delivery);
            return Some((0, None));
        };
        if record.payload.len() < SHARED_PAYLOAD_BYTES_MIN {
            chunk.reserve(record.bytes());
            record.encode_into(chunk);
            return Some((record.bytes(), None));
        }
        let start = chunk.len();
        record.encode_head_into(chunk);
        Some((chunk.len() - start, Some(scratch.tail(delivery.message).0)))
    }

    fn template(&self, delivery: &Delivery<'_, '_>) -> Option<Template> {
        record(delivery, &mut Ids::new()).map(|record| Template::Record(RecordTemplate::new(&record)))
    }

    fn answer(&self, session: &SessionHandle, answer: &Control) {
        session.push_note(match answer {
            Control::Ack(ack) => Note::Delivered(ack.seq),
            Control::Unreached(notice) if notice.stream => Note::MissedStream(notice.seq),
            Control::Denied(denied) => {
                let is_limit = [Deny::Limit, Deny::Memory].iter().any(|reason| reason.code() == denied.code);
                Note::Refused { sid: u32::try_from(denied.id).unwrap_or(u32::MAX), is_limit }
            }
            _ => return,
        });
    }

    fn no_responders(&self, _subject: &[u8]) -> Option<BytesMut> {
        None
    }
}

/// Returns the record of a delivery, or `None` if no subscription takes the message. `ids` gets the subscription
/// identifiers.
fn record<'r>(delivery: &Delivery<'r, 'r>, ids: &'r mut Ids) -> Option<Record<'r>> {
    let Delivery { session, subs, message, .. } = *delivery;
    let name = message.destination.raw().as_str().as_bytes();
    if names::is_reserved(name) {
        return None;
    }

    // Overlapping subscriptions share one record, with the highest of their QoS levels.
    let is_own = message.sender.is_session(session.id());
    let mut granted = None;
    let mut retain = Retain::Never;
    let mut identified = SmallVec::<[u32; 4]>::new();
    for sub in subs {
        let Some(Tag { options, id, .. }) = Tag::decode(sub.tag()).filter(|tag| tag.takes(name)) else { continue };
        if options.no_local && is_own {
            continue;
        }
        granted = granted.max(Some(options.qos));
        if options.retain_as_published {
            retain = Retain::AsPublished;
        }
        // Several parts of a narrowed filter can match.
        let filter = sub.sid() / SIDS_PER_FILTER;
        if id != 0 && !identified.contains(&filter) {
            identified.push(filter);
            ids.extend(id.to_be_bytes());
        }
    }
    // The unreliable classes have QoS 0, and QoS 2 needs a publish with QoS 2.
    let qos = match granted? {
        _ if !message.destination.class().is_reliable() => Qos::Zero,
        Qos::Two if Facts::read(message.headers).qos != Some(Qos::Two) => Qos::One,
        granted => granted,
    };

    // Another member of a group may take over a message with QoS 1 or 2. A store redelivers its messages by itself.
    let member = if qos != Qos::Zero && message.shown.is_none() { subs.first() } else { None };
    let share =
        member.and_then(|sub| Some(Share { group: sub.queue()?.as_str().as_bytes(), has_sender: sub.wants_sender() }));
    Some(Record {
        qos,
        retain,
        share,
        is_early: marked_receivers(message) == StoredReceivers::All && subs.iter().all(|sub| sub.queue().is_none()),
        ids,
        name,
        reply: message.reply,
        headers: message.headers,
        payload: message.payload,
    })
}

/// Passes a takeover message for the session's client id to its machine, if the true sender is the same agent.
fn note_takeover(delivery: &Delivery<'_, '_>) {
    let Delivery { session, subs, message, .. } = *delivery;
    // Only the subscription for takeovers has an empty tag. The size limit keeps the note small.
    if !subs.iter().any(|sub| sub.tag().is_empty()) || message.payload.len() > 2 * MQTT_CLIENT_ID_BYTES_MAX {
        return;
    }
    let own = session.principal();
    if message.sender.principal().is_ok_and(|sender| sender.tenant() == own.tenant() && sender.named() == own.named()) {
        session.push_note(Note::Takeover {
            broker: message.sender.origin(),
            payload: Bytes::copy_from_slice(message.payload),
        });
    }
}
