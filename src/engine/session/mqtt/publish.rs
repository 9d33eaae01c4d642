//! `PUBLISH` of a client.

use glocal_core::deny::{Access, Deny};
use glocal_core::limits::{
    HEADERS_BYTES_MAX, MQTT_RECEIVE_MAX, MQTT_TOPIC_ALIASES_MAX, RAW_BYTES_MAX, WORK_DECISION, WORK_KEPT,
};
use glocal_core::mqtt::{RESPONSE_HEADER, RETAIN_REQUEST, Retained};
use glocal_core::time::Time;
use glocal_wire::mqtt::headers::Facts;
use glocal_wire::mqtt::names::name_into;
use glocal_wire::mqtt::{Code, MqttError, Publish, Qos, Version, headers, id};

use super::end::{MqttEnd, Refusal, code_of};
use super::message::{Extras, Message, Untranslated, translate};
use super::state::State;
use crate::message::asked::Asked;
use crate::message::{Body, Full};
use crate::session::client::{Effects, Outgoing, Published, Unpublished};

/// Text for a client of MQTT 5 that retains although `CONNACK` has said that it cannot.
pub(super) const NO_RETAINING: &str = "retained messages need a home for the tenant's streams, of a release with MQTT";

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
    /// Publishes a message without answer, flag and property, if its copies are prepared. Returns false otherwise.
    #[inline]
    pub(super) fn publish_plain(&mut self, publish: &Publish<'_>, now: Time, effects: &mut Effects) -> bool {
        let body = Body { payload: publish.payload, ..Body::default() };
        publish.qos == Qos::Zero
            && !publish.retain
            && publish.properties.is_empty()
            && name_into(publish.topic, &mut self.name).is_ok()
            && self.client.offer_plain(&self.identity, None, &self.name, body, now, effects)
    }

    /// Returns false if the packet must be repeated later.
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
            if self.answers.is_full() {
                // The answer that makes room wakes the session.
                effects.wait(None);
                return Ok(false);
            }
            self.check_window(&publish)?;
            let logged_topic = if self.peer.version == Version::V3 { publish.topic } else { "" };
            number = self.answers.begin(self.sent(&publish, now), logged_topic, now);
            if number.is_none() {
                return self.write_answers(effects).map(|()| true);
            }
        }

        match self.attempt_packet(&publish, number, now, effects)? {
            Attempt::Published(published) => self.answers.accept(number, published.pending, published.is_at_home, now),
            Attempt::Refused(refusal) => self.answers.reject(number, refusal),
            Attempt::Waits(until) => {
                effects.wait(until);
                return Ok(false);
            }
            Attempt::Later => return Ok(false),
        }
        if number.is_some() {
            // A note that the message has missed its stream may be there already, and must precede the answer.
            self.take_notes(now, effects);
            self.write_answers(effects)?;
        }
        Ok(true)
    }

    /// Returns the topic for which a packet has only an alias.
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
        if self.peer.version == Version::V5 && publish.qos == Qos::Two && self.answers.is_over_window(publish.id) {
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
        if retain && self.peer.version == Version::V5 && !self.retains(now) {
            return Err(MqttEnd::refused(Code::RetainNotSupported, NO_RETAINING));
        }
        let mut name = std::mem::take(&mut self.name);
        let attempt = match translate(publish, &mut name) {
            Ok(extras) => {
                self.attempt(&Message { name: &name, extras: &extras, payload, qos, retain }, number, now, effects)
            }
            Err(Untranslated::Broken(error)) => return Err(error.into()),
            Err(Untranslated::Denied(reason)) => {
                // An invalid publish also takes tokens from the rate limiter.
                let message = Message { name: b"", extras: &Extras::default(), payload, qos, retain };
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

    fn retains(&self, now: Time) -> bool {
        self.identity.shared.devices.retains(self.client.tenant(), now)
    }

    /// Publishes a message, and retains it if it asks for that. With a `number`, notes report the results.
    pub(super) fn attempt(
        &mut self,
        message: &Message<'_>,
        number: Option<u64>,
        now: Time,
        effects: &mut Effects,
    ) -> Attempt {
        let done = self.answers.done(number);
        let outgoing = Outgoing { done, ..message.outgoing(number) };
        // The home gets its copy first. So a subscription that misses the live message finds the retained one.
        if message.retain && !self.is_retained && !done.retaining {
            if let Err(unpublished) = self.client.pay(&outgoing, now) {
                return self.unpublished(unpublished, message.name, now, effects);
            }
            effects.batch.work.add(WORK_DECISION + WORK_KEPT);
            if self.identity.check_publish(&outgoing).is_ok() && self.retain(message, number, now, effects).is_err() {
                return Attempt::Waits(None);
            }
            self.is_retained = true;
        }
        let attempt = match self.client.offer(&self.identity, &outgoing, now, effects) {
            Ok(published) => Attempt::Published(published),
            Err(unpublished) => self.unpublished(unpublished, message.name, now, effects),
        };
        self.is_retained &= matches!(attempt, Attempt::Waits(_) | Attempt::Later);
        attempt
    }

    /// Asks the home to retain a message. Without a home in reach, that is only counted.
    fn retain(
        &mut self,
        message: &Message<'_>,
        number: Option<u64>,
        now: Time,
        effects: &mut Effects,
    ) -> Result<(), Full> {
        let Extras { reply, headers } = message.extras;
        let mut block = headers.clone();
        headers::add_qos(&mut block, message.qos);
        if let Some(seconds) = Facts::read(headers).expiry {
            headers::add(&mut block, b"Nats-TTL", seconds.max(1).to_string().as_bytes());
        }
        if !reply.is_empty() {
            headers::add(&mut block, RESPONSE_HEADER.as_bytes(), reply);
        }
        let name = std::str::from_utf8(message.name).unwrap_or_default();
        let retained = Retained { name, headers: &block, payload: message.payload, age_seconds: 0 };
        if retained.page_bytes() > self.identity.shared.max_payload_bytes as usize || block.len() > HEADERS_BYTES_MAX {
            self.count_not_retained(1);
            let text = "the message is too large with its topic and properties".to_owned();
            self.refuse_retaining(number.unwrap_or(0), Refusal { code: Code::QuotaExceeded, text });
            return Ok(());
        }

        let mut request = Vec::with_capacity(retained.page_bytes());
        retained.encode_into(&mut request);
        let reply = Asked::Retain(number.unwrap_or(0)).reply_subject();
        let device = self.client.device(&self.identity);
        if self.retains(now) && device.ask_home(RETAIN_REQUEST, &reply, &request, now, &mut effects.batch)? {
            self.answers.await_retaining(number);
        } else {
            self.count_not_retained(1);
        }
        Ok(())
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
