//! Handles an MQTT client's `PUBLISH` packet: publishes the message, and has it retained if the client asks for that.

use std::sync::Arc;

use glocal_core::access::identity::Credential;
use glocal_core::deny::{Access, Deny};
use glocal_core::hash::fnv1a;
use glocal_core::limits::RAW_BYTES_MAX;
use glocal_core::mqtt::message::{self as queued, Writer};
use glocal_core::mqtt::stored::{self, StoreState, StoredReceivers};
use glocal_core::sender;
use glocal_core::time::Time;
use glocal_wire::mqtt::names::{is_reserved, name_into};
use glocal_wire::mqtt::{Code, MqttError, Publish, Qos, Version, id};

use super::end::{MqttEnd, Refusal, code_of};
use super::message::{Extras, Message, Untranslated, Will, translate};
use super::state::State;
use crate::deliver::queued::MqttFacts;
use crate::limits::{MQTT_RECEIVE_MAX, MQTT_TOPIC_ALIASES_MAX};
use crate::message::Body;
use crate::session::client::{Effects, Outgoing, Published, Unpublished};

/// Number of initial messages of a connection that are never dropped on a slow link between stores.
const MQTT_GREETINGS_MAX: u8 = 16;

/// Error text for an MQTT 5 client that sets the retain flag although `CONNACK` reported it as unsupported.
pub(super) const NO_RETAINING: &str = "retained messages need a home for the tenant's streams";

/// Result of an attempt to publish.
#[derive(Debug)]
pub(super) enum Attempt {
    Published(Published),
    /// The refusal is counted and logged.
    Refused(Refusal),
    /// The same message must be tried again, at this time at the latest.
    Waits(Option<Time>),
    /// The same message must be tried again in the next turn.
    Later,
}

impl State {
    /// Fast path for a QoS 0 message without the retain flag and without properties. Returns false if the message does
    /// not qualify, or if its deliveries are not prepared.
    #[inline]
    pub(super) fn publish_plain(&mut self, publish: &Publish<'_>, now: Time, effects: &mut Effects) -> bool {
        let body = Body { payload: publish.payload, ..Body::default() };
        publish.qos == Qos::Zero
            && !publish.retain
            && publish.properties.is_empty()
            && name_into(publish.topic, &mut self.name).is_ok()
            && (!self.store.is_ordered || self.may_bypass_store())
            && self.client.offer_plain(&self.identity, None, &self.name, body, now, effects)
    }

    /// Returns true if the current message of QoS 0 may bypass the session store, because it need not stay in order
    /// with messages there.
    fn may_bypass_store(&mut self) -> bool {
        let is_unordered = self.store.published >= MQTT_GREETINGS_MAX && self.store.via_store.ends_at().is_none();
        self.store.state == StoreState::Off || (is_unordered && self.client.bypasses_session_store(&self.name))
    }

    /// Handles a `PUBLISH` packet. Returns false if the caller must pass the same packet again later.
    pub(super) fn on_publish(
        &mut self,
        publish: Publish<'_>,
        now: Time,
        effects: &mut Effects,
    ) -> Result<bool, MqttEnd> {
        let aliased = self.resolve_alias(&publish)?;
        let publish = Publish { topic: aliased.as_deref().unwrap_or(publish.topic), ..publish };
        let mut number = None;
        if publish.qos != Qos::Zero {
            if self.answers.is_full() || self.answers.awaits_earlier(publish.id) {
                // The acknowledgement that unblocks this packet also wakes the session.
                effects.wait(None);
                return Ok(false);
            }
            self.check_window(&publish)?;
            let logged_topic = if self.options.version == Version::V3 { publish.topic } else { "" };
            number = self.answers.open_number();
            if number.is_none() {
                number = self.answers.begin(self.sent(&publish, now), logged_topic, now);
            }
            if number.is_none() {
                // The packet is a retransmission that only needs its response.
                return self.write_answers(effects).map(|()| true);
            }
        }

        match self.attempt_packet(&publish, number, now, effects)? {
            Attempt::Published(published) => {
                self.answers.accept(number, &published, self.store.state != StoreState::Off, now);
            }
            Attempt::Refused(refusal) => self.answers.reject(number, refusal),
            Attempt::Waits(until) => {
                self.answers.pause(number, self.client.begun_copies());
                effects.wait(until);
                return Ok(false);
            }
            Attempt::Later => {
                self.answers.pause(number, self.client.begun_copies());
                return Ok(false);
            }
        }
        if number.is_some() {
            // A note that the message was not stored in its stream may already be queued. It must be handled before the
            // acknowledgement is written.
            self.take_notes(now, effects);
            self.write_answers(effects)?;
        }
        Ok(true)
    }

    /// Returns the topic of a packet that carries only an alias. If the packet carries both, records the alias.
    fn resolve_alias(&mut self, publish: &Publish<'_>) -> Result<Option<Box<str>>, MqttEnd> {
        let Some(alias) = publish.properties.number(id::TOPIC_ALIAS) else { return Ok(None) };
        if !(1..=MQTT_TOPIC_ALIASES_MAX.into()).contains(&alias) || publish.topic.len() > RAW_BYTES_MAX {
            let text = format!("a topic alias is 1 to {MQTT_TOPIC_ALIASES_MAX}, for at most {RAW_BYTES_MAX} bytes");
            return Err(MqttEnd::refused(Code::TopicAliasInvalid, text));
        }
        if publish.topic.is_empty() {
            let topic = self.aliases.get(&alias).ok_or(MqttError::Violation("a topic alias has no topic"))?;
            return Ok(Some(topic.clone()));
        }
        self.aliases.insert(alias, publish.topic.into());
        Ok(None)
    }

    fn check_window(&self, publish: &Publish<'_>) -> Result<(), MqttEnd> {
        if self.options.version == Version::V5 && publish.qos == Qos::Two && self.answers.is_over_window(publish.id) {
            let text = format!("more than {MQTT_RECEIVE_MAX} messages of QoS 2 are not released");
            return Err(MqttEnd::refused(Code::ReceiveMaximumExceeded, text));
        }
        Ok(())
    }

    fn attempt_packet(
        &mut self,
        publish: &Publish<'_>,
        number: Option<u64>,
        now: Time,
        effects: &mut Effects,
    ) -> Result<Attempt, MqttEnd> {
        let Publish { qos, retain, payload, topic, .. } = *publish;
        if retain && self.options.version == Version::V5 && !self.retains() {
            return Err(MqttEnd::refused(Code::RetainNotSupported, NO_RETAINING));
        }
        let mut name = std::mem::take(&mut self.name);
        let attempt = match translate(publish, &mut name) {
            Ok(extras) => self.attempt(
                &Message { name: &name, extras: &extras, payload, qos, retain, is_will: false },
                number,
                now,
                effects,
            ),
            Err(Untranslated::Broken(error)) => return Err(error.into()),
            Err(Untranslated::Denied(reason)) => {
                // An invalid publish also takes tokens from the rate limiter.
                let message = Message { name: b"", extras: &Extras::default(), payload, qos, retain, is_will: false };
                let paid = self.client.pay(&message.outgoing(number), now);
                if paid.is_ok() {
                    self.client.done();
                    self.handle().meter().refused.add(1);
                }
                let unpublished = paid.err().unwrap_or(Unpublished::Denied(topic.as_bytes(), reason));
                self.unpublished(unpublished, topic.as_bytes(), now, effects)
            }
        };
        self.name = name;
        Ok(attempt)
    }

    fn retains(&self) -> bool {
        self.client.tenant().section().streams.is_some()
    }

    /// Publishes a message, and retains it if its retain flag is set. If `number` is given, the session later receives
    /// the results as notes with that number.
    pub(super) fn attempt(
        &mut self,
        message: &Message<'_>,
        number: Option<u64>,
        now: Time,
        effects: &mut Effects,
    ) -> Attempt {
        if !message.is_will
            && let Some(reason) = self.lacks_store()
        {
            self.client.tenant().counters().deny(Access::Write, Deny::Unreachable);
            return Attempt::Refused(Refusal { code: Code::Unspecified, text: reason.to_owned() });
        }
        let mut done = self.answers.done(number);
        let state = self.client.tenant().session_store();
        let key = if state == StoreState::Off { None } else { Some(self.key()) };
        let mqtt = key.as_ref().map(|key| self.facts(key, state, message, number, now));
        let is_stored_retained = mqtt.is_some_and(|mqtt| mqtt.writer.is_some());
        if self.store.via_store.is_full() && !is_stored_retained {
            return Attempt::Waits(self.store.via_store.ends_at());
        }
        if mqtt.is_some_and(|mqtt| mqtt.is_value_only) {
            done.session_store = false;
        }
        let outgoing = Outgoing { done, mqtt: mqtt.as_ref(), ..message.outgoing(number) };
        let attempt = match self.client.offer(&self.identity, &outgoing, now, effects) {
            Ok(published) => Attempt::Published(published),
            Err(unpublished) => self.unpublished(unpublished, message.name, now, effects),
        };
        if let Attempt::Published(published) = &attempt {
            self.update_after_publish(message, published, number, is_stored_retained, now);
        }
        attempt
    }

    /// Updates the session's state after a successful publish. `is_stored_retained` is true if the session
    /// store retains the message.
    fn update_after_publish(
        &mut self,
        message: &Message<'_>,
        published: &Published,
        number: Option<u64>,
        is_stored_retained: bool,
        now: Time,
    ) {
        self.store.published = self.store.published.saturating_add(1);
        self.store.is_ordered |= message.retain;
        if message.retain && !is_stored_retained {
            self.count_not_retained();
        }
        if published.is_unwanted && number.is_some() {
            self.note_unreceived(message, now);
        }
        if published.copies.queued.is_some_and(|queued| queued.here == StoredReceivers::All) {
            self.store.via_store.add(is_stored_retained, now);
        }
    }

    /// Records a message that a site acknowledges although it has no receiver, because the device will assume that the
    /// message is stored.
    fn note_unreceived(&self, message: &Message<'_>, now: Time) {
        // A retained message is kept, and the requester of a response may have left.
        if message.retain || is_reserved(message.name) {
            return;
        }
        let tenant = self.client.tenant();
        if tenant.section().store_at(&self.identity.shared.node).is_some_and(|store| store.site.is_some()) {
            let client = &self.identity.principal;
            tenant.lines().publishers.note_unreceived(client.owner_hash(), || client.short_name(), message.name, now);
        }
    }

    /// Returns the metadata that the session store needs about a message.
    fn facts<'k>(
        &self,
        key: &'k Arc<str>,
        state: StoreState,
        message: &Message<'_>,
        number: Option<u64>,
        now: Time,
    ) -> MqttFacts<'k> {
        // While the store is opening, the publish waits.
        let is_working = state != StoreState::Degraded;
        let is_retained = message.retain && !is_reserved(message.name);
        let writer = if is_retained { Some(self.writer(now)) } else { None };
        let is_for_all = is_working && (writer.is_some() || self.store.via_store.ends_at().is_some());
        let has_id = message.qos == Qos::Two && self.store.is_persistent;
        let done = self.answers.done(number);
        MqttFacts {
            key,
            qos: message.qos,
            is_will: message.is_will,
            connection: self.store.connection,
            is_greeting: self.store.published < MQTT_GREETINGS_MAX,
            writer,
            is_ordered: self.store.is_ordered || is_for_all,
            is_for_all,
            is_value_only: writer.is_some() && done.session_store && done.must_retain_again,
            packet_id: if has_id { self.answers.open_id(number) } else { None },
            earlier_receivers: if done.subscribers { Some(done.served_by_store) } else { None },
            follows_since: if number.is_some() { self.answers.unqueued_since() } else { None },
        }
    }

    fn writer(&self, now: Time) -> Writer {
        let age_ms = now.micros_since(self.store.connected_at) / 1000;
        Writer { client: fnv1a(self.key.bytes()), connection: self.store.connection, age_ms }
    }

    /// Returns a will in the form in which a session store publishes it, with the age that its connection has at the
    /// time `at`.
    pub(super) fn stored_will(&self, will: &Will, at: Time) -> stored::Will {
        let Message { name, extras, payload, qos, retain, .. } = will.message();
        let message = queued::Message {
            qos: qos as u8,
            is_will: true,
            is_greeting: false,
            writer: retain.then(|| self.writer(at)),
            id: 0,
            author: &Credential::encode(&self.identity.principal),
            name: std::str::from_utf8(name).unwrap_or_default(),
            reply: &extras.reply,
            headers: &sender::without(&extras.headers).unwrap_or_else(|| extras.headers.clone()),
            payload,
        };
        stored::Will { message: message.encode().into(), delay_seconds: will.delay_seconds }
    }

    fn unpublished(&self, unpublished: Unpublished<'_>, name: &[u8], now: Time, effects: &mut Effects) -> Attempt {
        let mut refuse = |name, reason| self.identity.refuse(Access::Write, name, reason, now, effects);
        let (reason, text) = match unpublished {
            Unpublished::Wait(until) => return Attempt::Waits(until),
            Unpublished::Later => return Attempt::Later,
            Unpublished::Denied(name, reason) => (reason, refuse(name, reason)),
            Unpublished::Over { retry_after_ms, is_reported: true } => {
                (Deny::Rate, format!("{}, try again in {retry_after_ms} ms", refuse(name, Deny::Rate)))
            }
            Unpublished::Over { .. } => (Deny::Rate, String::new()),
        };
        Attempt::Refused(Refusal { code: code_of(reason), text })
    }
}
