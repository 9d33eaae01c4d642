//! Encodes deliveries and responses in the NATS protocol, which needs one message for each matching subscription.

use std::borrow::Cow;

use bytes::BytesMut;
use glocal_core::name::{Class, NameForm};
use glocal_core::queue::session::SessionHandle;
use glocal_wire::control::Control;
use glocal_wire::nats::{MsgTemplate, Refusal, encode_msg_into, encode_msg_prefix_into, no_responders_headers_into};

use super::{Delivery, Encoded, Encoder, Scratch, Template, joined, push_response};
use crate::limits::SHARED_PAYLOAD_BYTES_MIN;

/// Number of copies of one message for a NATS session after which the turn may end.
const NATS_COPIES_MAX: usize = 128;

pub(super) struct Nats {
    /// True if the client reads header blocks.
    pub(super) headers: bool,
}

impl Encoder for Nats {
    fn frame_subs_max(&self) -> usize {
        1
    }

    fn turn_subs_max(&self) -> usize {
        NATS_COPIES_MAX
    }

    fn encode(&self, delivery: &Delivery<'_, '_>, chunk: &mut BytesMut, scratch: &mut Scratch) -> Option<Encoded> {
        let message = delivery.message;
        let start = chunk.len();
        let reply = message.reply;
        let payload = message.payload;
        let sid = delivery.subs.first()?.tag();
        let subject = subject(delivery);
        let headers = if self.headers { message.headers } else { b"" };
        let subject = subject.as_bytes();
        let tail = if payload.len() >= SHARED_PAYLOAD_BYTES_MIN {
            encode_msg_prefix_into(chunk, subject, sid, reply, headers.len(), payload.len()).ok()?;
            let shared = if headers.is_empty() { &mut scratch.nats_payload } else { &mut scratch.nats_tail };
            Some(shared.get_or_insert_with(|| joined(&[headers, payload, b"\r\n"])).clone())
        } else {
            encode_msg_into(chunk, subject, sid, reply, headers, payload).ok()?;
            None
        };
        Some((chunk.len() - start, tail))
    }

    fn template(&self, delivery: &Delivery<'_, '_>) -> Option<Template> {
        let template = MsgTemplate::new(subject(delivery).as_bytes(), delivery.subs.first()?.tag());
        Some(Template::Msg(template.ok()?, self.headers))
    }

    /// Sends only refusals. The session itself has sent `+OK`, if its client wants that.
    fn answer(&self, session: &SessionHandle, answer: &Control) {
        if let Control::Denied(denied) = answer {
            let subject = denied.subject.as_bytes();
            let refusal = Refusal::Subscription { subject, queue: b"", reason: &denied.text };
            push_response(session, |out| refusal.encode_into(out));
        }
    }

    fn no_responders(&self, subject: &[u8]) -> Option<BytesMut> {
        if !self.headers {
            return None;
        }
        let mut headers = BytesMut::new();
        no_responders_headers_into(&mut headers, subject);
        Some(headers)
    }
}

/// Returns the subject for a client, in the form of its filter. Advisories of its own tenant have an alias.
fn subject<'d>(delivery: &Delivery<'d, '_>) -> Cow<'d, str> {
    let Delivery { session, message, .. } = *delivery;
    if let Some(shown) = message.shown.filter(|shown| !shown.is_empty()) {
        return Cow::Borrowed(shown);
    }
    let may_have_alias = delivery.form == NameForm::Qualified
        && session.principal().tenant() == message.tenant.id()
        && message.destination.class() == Class::Ctrl;
    if may_have_alias && let Some(rest) = message.destination.raw().as_str().strip_prefix("advisory.") {
        return Cow::Owned(format!("$ADV.{rest}"));
    }
    message.destination.text(delivery.form)
}
