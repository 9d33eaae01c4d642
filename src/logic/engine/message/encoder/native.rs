//! Encodes deliveries and responses in Glocal's native client protocol. One frame names all matching subscriptions of a
//! session.

use std::borrow::Cow;

use bytes::BytesMut;
use glocal_core::access::identity::Role;
use glocal_core::queue::session::SessionHandle;
use glocal_wire::control::Control;
use glocal_wire::data::{DataHead, DataKind, DataTemplate};
use glocal_wire::ext::ExtBuilder;

use super::{Delivery, Encoded, Encoder, Scratch, Template, append, push_response};
use crate::limits::DELIVERY_SUBS_MAX;
use crate::message::Message;

pub(super) struct Native;

impl Encoder for Native {
    fn frame_subs_max(&self) -> usize {
        DELIVERY_SUBS_MAX
    }

    fn turn_subs_max(&self) -> usize {
        DELIVERY_SUBS_MAX
    }

    fn encode(&self, delivery: &Delivery<'_, '_>, chunk: &mut BytesMut, scratch: &mut Scratch) -> Option<Encoded> {
        write_ext(&mut scratch.ext, delivery);
        let message = delivery.message;
        match message.destination.text(delivery.form) {
            Cow::Borrowed(_) => scratch.encode(chunk, head(message), message, None),
            Cow::Owned(name) => scratch.encode(chunk, head(message), message, Some(&name)),
        }
    }

    fn template(&self, delivery: &Delivery<'_, '_>) -> Option<Template> {
        let mut ext = ExtBuilder::new();
        let destination = &delivery.message.destination;
        write_ext(&mut ext, delivery);
        let name = destination.text(delivery.form);
        DataTemplate::new(head(delivery.message), ext.bytes().ok()?, name.as_bytes()).ok().map(Template::Data)
    }

    fn answer(&self, session: &SessionHandle, answer: &Control) {
        push_response(session, |out| append(out, answer));
    }

    fn no_responders(&self, _subject: &[u8]) -> Option<BytesMut> {
        None
    }
}

const fn head(message: &Message<'_>) -> DataHead {
    DataHead { ttl_ms: message.ttl_ms, ..DataHead::new(DataKind::Deliver, Some(message.destination.class())) }
}

fn write_ext(ext: &mut ExtBuilder, delivery: &Delivery<'_, '_>) {
    let Delivery { session, subs, message, .. } = *delivery;
    ext.clear();
    ext.subs(subs.iter().map(|sub| sub.sid())).sender_text(message.sender.text(viewer(session, message)));
    ext.redelivered(message.redelivered).shown(message.shown.filter(|shown| !shown.is_empty()));
}

/// Returns the tenant that decides how the sender's name is shown: the session's own, or that of the message for a
/// superuser.
fn viewer<'m>(session: &'m SessionHandle, message: &'m Message<'_>) -> &'m str {
    match session.principal().role() {
        Role::Tenant | Role::Unchecked => session.principal().tenant().as_str(),
        Role::Superuser | Role::Internal | Role::Node => message.tenant.id().as_str(),
    }
}
