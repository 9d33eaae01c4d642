//! Translates an MQTT `PUBLISH` or will into the broker's own form of a message: subject, reply subject and headers.

use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::deny::Deny;
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::name::Class;
use glocal_core::quota::memory::{Account, IdentityClaim, Reserved};
use glocal_wire::mqtt::names::{TopicError, name_into};
use glocal_wire::mqtt::{MqttError, Publish, Qos, headers, id};

use super::site_states::is_site_state;
use crate::message::asked::WILL_NUMBER;
use crate::session::client::Outgoing;

/// Message that is ready to be published.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message<'m> {
    pub(super) name: &'m [u8],
    pub(super) extras: &'m Extras,
    pub(super) payload: &'m [u8],
    pub(super) qos: Qos,
    pub(super) retain: bool,
    pub(super) is_will: bool,
}

impl<'m> Message<'m> {
    /// Returns the message for the client core. With a `number`, its result is reported in notes, like that of a will.
    pub(super) fn outgoing(&self, number: Option<u64>) -> Outgoing<'m> {
        let Extras { reply, headers } = self.extras;
        let class = Some(if self.qos == Qos::Zero { Class::Live } else { Class::Ctrl });
        let will_number = if self.is_will && self.qos != Qos::Zero { Some(WILL_NUMBER) } else { None };
        let number = number.or(will_number);
        Outgoing { name: self.name, reply, headers, payload: self.payload, class, number, ..Outgoing::default() }
    }
}

/// Reply subject and header block of a message. Most have neither.
#[derive(Debug, Default)]
pub(super) struct Extras {
    pub(super) reply: Vec<u8>,
    pub(super) headers: Vec<u8>,
}

/// Reason why a message cannot be translated.
#[derive(Clone, Copy, Debug)]
pub(super) enum Untranslated {
    /// The client has violated the protocol, so the connection must be closed.
    Broken(MqttError),
    /// Only this message is refused.
    Denied(Deny),
}

impl From<TopicError> for Untranslated {
    fn from(error: TopicError) -> Self {
        match error {
            TopicError::Invalid => Self::Broken(MqttError::Violation("a topic is empty, or a wildcard is misplaced")),
            TopicError::Reserved => Self::Denied(Deny::ReservedTopic),
            TopicError::TooLong => Self::Denied(Deny::MalformedName),
        }
    }
}

/// Writes the subject of a message to `name`, and returns its reply subject and headers.
///
/// # Errors
/// [`Untranslated`].
pub(super) fn translate(publish: &Publish<'_>, name: &mut Vec<u8>) -> Result<Extras, Untranslated> {
    name_into(publish.topic, name)?;
    if is_site_state(name) {
        return Err(Untranslated::Denied(Deny::ReservedTopic));
    }
    let mut reply = Vec::new();
    if let Some(topic) = publish.properties.text(id::RESPONSE_TOPIC) {
        name_into(topic, &mut reply)?;
    }
    let headers = headers::of_publish(publish).map_err(|_| Untranslated::Denied(Deny::ReservedProperty))?;
    if headers.len() > HEADERS_BYTES_MAX {
        return Err(Untranslated::Denied(Deny::HeadersTooLarge));
    }
    Ok(Extras { reply, headers })
}

/// Will of a session.
#[derive(Debug)]
pub(super) struct Will {
    name: Vec<u8>,
    extras: Extras,
    payload: Box<[u8]>,
    qos: Qos,
    retain: bool,
    pub(super) delay_seconds: u32,
    _memory: Reserved,
    _claim: IdentityClaim,
}

impl Will {
    /// Copies a will, and reserves its size for its client.
    ///
    /// # Errors
    /// [`Untranslated`].
    pub(super) fn new(will: &Publish<'_>, account: &Arc<Account>, client: &Principal) -> Result<Self, Untranslated> {
        let mut name = Vec::new();
        let extras = translate(will, &mut name)?;
        let bytes = name.capacity() + extras.reply.capacity() + extras.headers.capacity() + will.payload.len();
        let mut memory = Reserved::new(Arc::clone(account));
        let claim = IdentityClaim::new(account, client.name_hash(), bytes).ok_or(Untranslated::Denied(Deny::Memory))?;
        if !memory.resize(bytes) {
            return Err(Untranslated::Denied(Deny::Memory));
        }
        let Publish { qos, retain, payload, properties, .. } = *will;
        let delay_seconds = properties.number(id::WILL_DELAY).unwrap_or(0);
        Ok(Self { name, extras, payload: payload.into(), qos, retain, delay_seconds, _memory: memory, _claim: claim })
    }

    pub(super) fn message(&self) -> Message<'_> {
        Message {
            name: &self.name,
            extras: &self.extras,
            payload: &self.payload,
            qos: self.qos,
            retain: self.retain,
            is_will: true,
        }
    }
}
