//! Decodes and dispatches the MQTT packets that a client sends after its `CONNECT`.

use glocal_core::time::Time;
use glocal_wire::mqtt::{Code, Limits, MqttError, Next, Packet, Step, encode, next_packet};

use super::connect::check_proxied;
use super::end::MqttEnd;
use super::outbox::Reply;
use super::state::State;
use crate::limits::{MQTT_RECEIVE_MAX, WORK_OPERATION, WORK_PING};
use crate::session::client::Effects;

impl State {
    /// Processes the complete packets at the front of `buffer`, and returns their length in bytes.
    pub(super) fn take(&mut self, buffer: &[u8], now: Time, effects: &mut Effects) -> Result<usize, MqttEnd> {
        // The commands of `CONNECT` must take effect first.
        if !effects.commands.is_empty() {
            effects.more = true;
            return Ok(0);
        }
        self.settle(now, effects)?;
        if !self.greet(now, effects) || !self.answer_deferred(now, effects) {
            return Ok(0);
        }
        if self.options.is_proxied {
            check_proxied(&self.identity)?;
        }
        let used = self.take_packets(buffer, now, effects);
        self.charge_memory();
        used
    }

    fn take_packets(&mut self, buffer: &[u8], now: Time, effects: &mut Effects) -> Result<usize, MqttEnd> {
        let limits = Limits {
            version: Some(self.options.version),
            is_v31: self.options.is_v31,
            payload_bytes_max: self.identity.shared.max_payload_bytes,
        };
        let mut used = 0;
        loop {
            let (packet, bytes) = match next_packet(buffer.get(used..).unwrap_or_default(), &limits)? {
                Next::Packet { packet, bytes } => (packet, bytes),
                Next::Need(bytes) => {
                    effects.needs = bytes;
                    return Ok(used);
                }
            };
            if effects.ends_turn() || !effects.commands.is_empty() {
                effects.more = true;
                return Ok(used);
            }
            if !self.on_packet(&packet, bytes, now, effects)? {
                return Ok(used);
            }
            used += bytes;
            if self.deferred.is_some() {
                effects.more = true;
                return Ok(used);
            }
        }
    }

    /// Processes one packet. Returns false if the caller must pass the packet again later.
    #[inline]
    fn on_packet(
        &mut self,
        packet: &Packet<'_>,
        bytes: usize,
        now: Time,
        effects: &mut Effects,
    ) -> Result<bool, MqttEnd> {
        if let Packet::Publish(publish) = packet
            && self.publish_plain(publish, now, effects)
        {
            return Ok(true);
        }
        effects.batch.work.add(WORK_OPERATION);
        effects.batch.work.add_bytes(bytes);
        if let Packet::Subscribe { filters, .. } | Packet::Unsubscribe { filters, .. } = *packet
            && !self.pay_filters(filters.count(), now, effects)
        {
            return Ok(false);
        }

        match *packet {
            Packet::Publish(publish) => return self.on_publish(publish, now, effects),
            Packet::Subscribe { id, subscription_id, filters } => {
                self.on_subscribe(id, subscription_id, filters, now, effects)?;
            }
            Packet::Unsubscribe { id, filters } => self.on_unsubscribe(id, filters, effects),
            Packet::Step { step: Step::Release, .. } if self.is_at_release_limit() => {
                // The store's next response wakes the session.
                effects.wait(None);
                return Ok(false);
            }
            Packet::Step { step, id, code } => self.on_step(step, id, code, now, effects),
            Packet::Ping => {
                if !self.client.may_command(now, effects) {
                    return Ok(false);
                }
                effects.batch.work.add(WORK_PING);
                effects.replies.extend_from_slice(&encode::PINGRESP);
            }
            Packet::Disconnect { code, session_expiry } => return Err(self.on_disconnect(code, session_expiry)),
            Packet::Connect(_) => return Err(MqttError::Violation("a second CONNECT").into()),
        }
        Ok(true)
    }

    fn is_at_release_limit(&self) -> bool {
        self.store.attached.as_ref().is_some_and(|attached| attached.releases >= MQTT_RECEIVE_MAX)
    }

    fn on_step(&mut self, step: Step, id: u16, code: u8, now: Time, effects: &mut Effects) {
        let (response, reply) = match step {
            Step::Release => (Step::Complete, self.on_release(id, now)),
            Step::Received if code < Code::FAILURE => (Step::Release, self.outbox.receive(id, &mut effects.batch.work)),
            _ => {
                self.outbox.finish(id, step, &mut effects.batch.work);
                return;
            }
        };
        if let Reply::Now(code) = reply {
            encode::step(&mut effects.replies, self.options.version, response, id, code, &[]);
        }
    }

    fn on_release(&mut self, id: u16, now: Time) -> Reply {
        let code = if self.answers.release(id) { Code::Success } else { Code::PacketIdNotFound };
        if self.release_stored(id, now) { Reply::AfterCommit } else { Reply::Now(code) }
    }

    fn on_disconnect(&mut self, code: u8, session_expiry: Option<u32>) -> MqttEnd {
        match session_expiry {
            Some(1..) if !self.options.is_persistent() => {
                return MqttError::Violation("DISCONNECT has a Session Expiry Interval, and CONNECT had none").into();
            }
            Some(seconds) => self.options.expiry_seconds = seconds.min(self.options.expiry_seconds_max),
            None => {}
        }
        if code == Code::Success as u8 {
            self.will = None;
        }
        MqttEnd::Disconnected
    }
}
