//! Encoders of frames for sessions and brokers.
//!
//! [`of`] returns the encoder for the protocol of a session. Frames for brokers come from [`encode_relay`].
//!
//! A small frame is written whole into its target's buffer, the *chunk*. A large frame has only its head there. The
//! rest is a reference-counted *tail*, which [`Scratch`] builds once and shares between the copies of the message.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use glocal_core::access::identity::Role;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::NameForm;
use glocal_core::queue::session::{Dialect, SessionHandle, Subscription};
use glocal_core::sender;
use glocal_wire::control::Control;
use glocal_wire::data::{DataHead, DataKind, DataTemplate, TailLengths};
use glocal_wire::ext::ExtBuilder;
use glocal_wire::nats::MsgTemplate;

use crate::limits::SHARED_PAYLOAD_BYTES_MIN;
use crate::message::record::RecordTemplate;
use crate::message::{Body, Message, Plain, TargetGroups};

mod mqtt;
mod native;
mod nats;

/// Message for some subscriptions of one session.
pub(crate) struct Delivery<'d, 'm> {
    pub(crate) session: &'d SessionHandle,
    /// Form in which the subscriptions expect names.
    pub(crate) form: NameForm,
    pub(crate) subs: &'d [&'d Arc<Subscription>],
    pub(crate) message: &'d Message<'m>,
}

/// Number of bytes that were appended to a chunk, and the shared tail that follows them.
pub(crate) type Encoded = (usize, Option<Bytes>);

/// Encoder of one protocol.
pub(crate) trait Encoder {
    /// Maximum number of subscriptions in one frame.
    fn frame_subs_max(&self) -> usize;

    /// Number of subscriptions of one session that are served before the turn may end.
    fn turn_subs_max(&self) -> usize;

    /// Appends one frame to a chunk. Returns `None` if the message cannot be encoded.
    fn encode(&self, delivery: &Delivery<'_, '_>, chunk: &mut BytesMut, scratch: &mut Scratch) -> Option<Encoded>;

    /// Encodes the parts that all plain messages like this one have in common. Returns `None` if they cannot be
    /// encoded.
    fn template(&self, delivery: &Delivery<'_, '_>) -> Option<Template>;

    /// Passes the response to an operation of the client to its session, if the protocol has such a response.
    fn answer(&self, session: &SessionHandle, answer: &Control);

    /// Returns the header block of the message that tells a requester that there are no responders. Returns `None` if
    /// the client gets a control frame instead.
    fn no_responders(&self, subject: &[u8]) -> Option<BytesMut>;
}

/// Returns the encoder for a session.
pub(crate) fn of(session: &SessionHandle) -> &'static dyn Encoder {
    match session.dialect() {
        Dialect::Native => &native::Native,
        Dialect::Mqtt => &mqtt::Mqtt,
        Dialect::Nats { headers: true } => &nats::Nats { headers: true },
        Dialect::Nats { headers: false } => &nats::Nats { headers: false },
    }
}

/// Appends a frame whose header `Glocal-Sender` names the true sender. Returns `None` if the message cannot be encoded
/// with it.
#[cold]
pub(crate) fn encode_with_sender(delivery: &Delivery<'_, '_>, chunk: &mut BytesMut) -> Option<Encoded> {
    let Delivery { session, message, .. } = *delivery;
    let reader = session.principal();
    let publisher = message.sender.principal().ok()?;
    // The owner of a grant learns who uses it. Its holder learns nothing about the owner's agents.
    let is_owner = message.tenant.key().is_granted() && reader.tenant() == message.tenant.id();
    let may_know = is_owner || reader.tenant() == publisher.tenant() || reader.role() == Role::Superuser;
    let name = if may_know { sender::value_of(publisher) } else { publisher.tenant().to_string() };
    let headers = sender::with(message.headers, &name)?;
    let message = &Message { headers: &headers, ..*message };
    of(session).encode(&Delivery { message, ..*delivery }, chunk, &mut Scratch::default())
}

/// Sends a response to a session, ahead of its messages. The session's own task closes it if too many responses wait.
pub(crate) fn answer(session: &SessionHandle, answer: &Control) {
    of(session).answer(session, answer);
}

/// Queues the frame that `write` makes ahead of a session's messages.
fn push_response(session: &SessionHandle, write: impl FnOnce(&mut BytesMut)) {
    let mut frame = BytesMut::new();
    write(&mut frame);
    let _ = session.inbox().push_batch(|lanes| lanes.push_control(frame.freeze()));
}

/// Appends a control frame of this broker. The limits of the fields ensure that it can be encoded.
pub(crate) fn append(out: &mut BytesMut, control: &Control) {
    let encoded = control.encode_into(out);
    debug_assert!(encoded.is_ok(), "own control frames are within their limits: {encoded:?}");
}

/// Encoded frame without sequence number, headers and payload.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Template {
    Data(DataTemplate),
    /// Message of the NATS protocol. The flag is true if the client reads headers.
    Msg(MsgTemplate, bool),
    Record(RecordTemplate),
}

impl Template {
    /// Appends a frame to a chunk and returns its size in bytes.
    #[inline(always)]
    pub(crate) fn write_into(&self, out: &mut BytesMut, message: &Plain<'_>) -> usize {
        let Body { headers, payload, nats_tail } = message.body;
        match self {
            Self::Data(template) => template.write_into(out, message.seq, headers, payload),
            Self::Msg(template, _) if !nats_tail.is_empty() => template.write_tail_into(out, nats_tail),
            Self::Msg(template, reads_headers) => {
                template.write_into(out, if *reads_headers { headers } else { b"" }, payload)
            }
            Self::Record(template) => template.write_into(out, headers, payload),
        }
    }
}

/// Memory for the copies of one message. A large payload is copied once and shared by all of them.
#[derive(Debug, Default)]
pub(crate) struct Scratch {
    ext: ExtBuilder,
    /// Name, reply subject, headers and payload.
    tail: Option<Bytes>,
    /// Headers, payload and line end of the NATS protocol.
    nats_tail: Option<Bytes>,
    /// Payload and line end, for clients that do not read headers and for messages without them.
    nats_payload: Option<Bytes>,
}

impl Scratch {
    /// Begins another message.
    pub(crate) fn begin(&mut self) {
        self.tail = None;
        self.nats_tail = None;
        self.nats_payload = None;
    }

    /// Returns the parts of a message that are the same for every broker, in one piece.
    pub(crate) fn tail(&mut self, message: &Message<'_>) -> (Bytes, TailLengths) {
        let raw = message.destination.raw().as_str().as_bytes();
        let make = || joined(&[raw, message.reply, message.headers, message.payload]);
        let is_shared = message.payload.len() >= SHARED_PAYLOAD_BYTES_MIN;
        let tail = if is_shared { self.tail.get_or_insert_with(make).clone() } else { make() };
        let lengths = TailLengths {
            name: raw.len(),
            reply: message.reply.len(),
            headers: message.headers.len(),
            payload: message.payload.len(),
        };
        (tail, lengths)
    }

    /// Appends a data frame with the current extensions to a chunk. `name` replaces the raw name.
    fn encode(
        &mut self,
        chunk: &mut BytesMut,
        head: DataHead,
        message: &Message<'_>,
        name: Option<&str>,
    ) -> Option<Encoded> {
        let start = chunk.len();
        if name.is_none() && message.payload.len() >= SHARED_PAYLOAD_BYTES_MIN {
            let (tail, lengths) = self.tail(message);
            head.encode_prefix_into(chunk, self.ext.bytes().ok()?, &lengths).ok()?;
            return Some((chunk.len() - start, Some(tail)));
        }
        let name = name.unwrap_or(message.destination.raw().as_str()).as_bytes();
        let Message { reply, headers, payload, .. } = *message;
        head.encode_into(chunk, self.ext.bytes().ok()?, name, reply, headers, payload).ok()?;
        Some((chunk.len() - start, None))
    }
}

fn joined(parts: &[&[u8]]) -> Bytes {
    let mut out = BytesMut::with_capacity(parts.iter().map(|part| part.len()).sum());
    for part in parts {
        out.extend_from_slice(part);
    }
    out.freeze()
}

/// Appends a frame for some brokers to a chunk. Returns `None` if the message cannot be encoded.
pub(crate) fn encode_relay(
    targets: &[TargetGroups<'_>],
    message: &Message<'_>,
    chunk: &mut BytesMut,
    scratch: &mut Scratch,
) -> Option<Encoded> {
    relay_ext(&mut scratch.ext, targets, message);
    scratch.encode(chunk, relay_head(message), message, None)
}

/// Encodes the parts that all plain messages like this one have in common. Returns `None` if they cannot be encoded.
pub(crate) fn relay_template(targets: &[TargetGroups<'_>], message: &Message<'_>) -> Option<DataTemplate> {
    let mut ext = ExtBuilder::new();
    relay_ext(&mut ext, targets, message);
    DataTemplate::new(relay_head(message), ext.bytes().ok()?, message.destination.raw().as_str().as_bytes()).ok()
}

const fn relay_head(message: &Message<'_>) -> DataHead {
    let head = DataHead::new(DataKind::Relay, Some(message.destination.class()));
    DataHead { hops: message.hops, seq: Some(message.seq), ttl_ms: message.ttl_ms, ..head }
}

fn relay_ext(ext: &mut ExtBuilder, targets: &[TargetGroups<'_>], message: &Message<'_>) {
    ext.clear();
    ext.origin(message.sender.origin().0).incarnation(message.incarnation).sender(message.sender.handle());
    ext.redelivered(message.redelivered).groups_only(message.groups_only);
    if message.destination.class().is_reliable() {
        ext.steps(targets.iter().map(|target| target.step.back));
        ext.incarnations(targets.iter().map(|target| target.step.incarnation)).shown(message.shown);
    }
    if let Some(token) = message.reply_token {
        ext.reply_token(token);
    }
    if let Some(broker) = message.inherited {
        add_requester(ext, message, broker);
    }
    if let Some(seal) = message.seal {
        ext.seal(seal);
    }
    let mut builder = ext.targets();
    for target in targets {
        builder.target(target.broker.0);
        for group in &target.groups {
            builder.group(group.as_str());
        }
    }
}

#[cold]
fn add_requester(ext: &mut ExtBuilder, message: &Message<'_>, broker: BrokerIndex) {
    if let Some(name) = message.tenant.table().routes().brokers().and_then(|brokers| brokers.name(broker)) {
        ext.requester(&name.to_string());
    }
}
