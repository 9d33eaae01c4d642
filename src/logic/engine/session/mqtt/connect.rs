//! Handles the MQTT `CONNECT` packet: checks it, registers the client id, and responds with `CONNACK`.

use std::sync::Arc;

use glocal_core::deny::{Access, Deny};
use glocal_core::limits::MQTT_CLIENT_ID_BYTES_MAX;
use glocal_core::name::Class;
use glocal_core::queue::session::Dialect;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::mqtt::{Code, Connect, Limits, Next, Packet, PropertyWriter, Publish, Version, id, next_packet};

use super::MqttSession;
use super::end::{MqttEnd, code_of};
use super::message::{Untranslated, Will};
use super::state::{Greeting, Phase, Registration, State, Takeover};
use super::terms::ConnectOptions;
use crate::limits::{MQTT_RECEIVE_MAX, MQTT_TOPIC_ALIASES_MAX, WORK_SUBSCRIPTION};
use crate::session::client::{Client, Effects, Identity};
use crate::shared::devices::{SessionKey, TakeoverRequest};

/// Interval at which a new connection checks whether the older connection has released its session, in milliseconds.
const MQTT_TAKEOVER_POLL_MS: u64 = 5;

impl MqttSession {
    /// Processes the `CONNECT` at the front of `buffer`. Returns its length, or 0 if it must be passed again.
    pub(super) fn take_connect(&mut self, buffer: &[u8], now: Time, effects: &mut Effects) -> Result<usize, MqttEnd> {
        self.detect_version(buffer);
        match next_packet(buffer, &self.limits())? {
            Next::Packet { packet: Packet::Connect(connect), bytes } => {
                effects.batch.work.add(WORK_SUBSCRIPTION);
                effects.batch.work.add_bytes(bytes);
                Ok(if self.on_connect(&connect, now, effects)? { bytes } else { 0 })
            }
            Next::Need(bytes) | Next::Packet { bytes, .. } => {
                effects.needs = bytes;
                Ok(0)
            }
        }
    }

    fn limits(&self) -> Limits {
        Limits { version: None, is_v31: false, payload_bytes_max: self.identity.shared.max_payload_bytes }
    }

    /// Validates a `CONNECT`, and opens or resumes its session. Returns false while another connection has the session,
    /// or while the session store is not available yet.
    fn on_connect(&mut self, connect: &Connect<'_>, now: Time, effects: &mut Effects) -> Result<bool, MqttEnd> {
        let tenant = self.identity.tenant();
        let expiry_seconds_max = tenant.as_ref().map_or(0, |tenant| tenant.section().mqtt().session_seconds);
        self.options = ConnectOptions::of(connect, expiry_seconds_max);
        let tenant = tenant.ok_or_else(|| self.refusal(Deny::UnknownTenant))?;
        check(connect)?;
        if connect.is_proxied() {
            check_proxied(&self.identity)?;
        }
        if !self.admit(&tenant, now)? {
            effects.wait(Some(now.plus_millis(MQTT_TAKEOVER_POLL_MS)));
            return Ok(false);
        }
        let retains = tenant.section().streams.is_some();
        if connect.version == Version::V5 && !retains && connect.will.is_some_and(|will| will.retain) {
            return Err(MqttEnd::refused(Code::RetainNotSupported, super::publish::NO_RETAINING));
        }
        let will = connect.will.map(|will| self.check_will(&will, &tenant, now, effects)).transpose()?;

        let assigned = if connect.client_id.is_empty() { Some(format!("auto-{:016x}", self.random)) } else { None };
        let client_id = assigned.as_deref().unwrap_or(connect.client_id);
        let Some((mut state, is_present)) = self.register_client_id(client_id, connect.is_clean, tenant, now) else {
            effects.wait(Some(now.plus_millis(MQTT_TAKEOVER_POLL_MS)));
            return Ok(false);
        };
        state.options = self.options;
        state.expect_retransmissions(connect, now);
        // In MQTT 3.1.1, the client never learns an id that the broker has assigned, so it cannot reconnect with that
        // id.
        let can_return = assigned.is_none() || connect.version == Version::V5;
        let subscribed = if can_return && !is_present { state.subscribe_to_takeovers(effects) } else { Ok(()) };
        let takeover =
            if assigned.is_none() && state.prepare_takeover(effects) { Takeover::Unasked } else { Takeover::Done };
        let properties = self.connack_properties(connect, assigned.as_deref(), retains);
        state.begin_connection(self.random, will.is_some(), now);
        let opens_clean = Some(connect.is_clean);
        state.phase = Phase::Greeting(Box::new(Greeting { is_present, properties, will, takeover, opens_clean }));
        state.is_discarded = subscribed.is_err();
        state.handle().set_parked(false);
        self.handle = Some(Arc::clone(state.handle()));
        self.state = Some(state);

        // The error is returned only now, so that the session ends in the ordinary way.
        subscribed.map_err(|reason| self.refusal(reason))?;
        Ok(true)
    }

    fn refusal(&self, reason: Deny) -> MqttEnd {
        MqttEnd::refused(code_of(reason), reason.text(self.identity.principal.tenant().as_str()))
    }

    /// Validates a will. Refuses the connection unless the client could publish the will now.
    fn check_will(
        &self,
        publish: &Publish<'_>,
        tenant: &Tenant,
        now: Time,
        effects: &mut Effects,
    ) -> Result<Box<Will>, MqttEnd> {
        let reason = match Will::new(publish, tenant.memory(), &self.identity.principal) {
            Ok(will) => match self.identity.check_publish(&will.message().outgoing(None)) {
                Ok(()) => return Ok(Box::new(will)),
                Err(reason) => reason,
            },
            Err(Untranslated::Denied(reason)) => reason,
            Err(Untranslated::Broken(error)) => return Err(error.into()),
        };
        let text = self.identity.refuse(Access::Write, publish.topic.as_bytes(), reason, now, effects);
        Err(MqttEnd::refused(code_of(reason), format!("the will is refused: {text}")))
    }

    /// Returns a new session and false, or the resumed parked session and true. Returns `None` while the session with
    /// this client id has neither ended nor become ready to be resumed. So that session's will always precedes the
    /// messages of this connection.
    fn register_client_id(
        &mut self,
        client_id: &str,
        is_clean: bool,
        tenant: Arc<Tenant>,
        now: Time,
    ) -> Option<(Box<State>, bool)> {
        let shared = Arc::clone(&self.identity.shared);
        let key = SessionKey::new(&self.identity.principal, client_id);
        let client = Client::open(&self.identity, tenant, Dialect::Mqtt, Class::Live, true, now);
        client.handle().enable_outage_notices();
        client.handle().set_client_id(client_id);
        let claim = if is_clean { TakeoverRequest::Clean } else { TakeoverRequest::Resume };
        let Err(number) = shared.devices.enter(&key, claim, client.handle(), self.parked_index) else {
            let state =
                State::new(self.identity.clone(), client, client_id, Registration { shared, key }, self.options);
            return Some((Box::new(state), false));
        };

        let parked_state = self.parked_sessions.get(number)?;
        let mut state = parked_state.lock().take_if(|state| !is_clean && state.may_resume(now))?;
        shared.devices.resume(&key, self.parked_index);
        // Wake the old machine, so that it notices that its session was taken over.
        state.handle().inbox().wake();
        state.client.resume(&mut self.identity);
        state.identity = self.identity.clone();
        state.will = None;
        state.end = None;
        Some((state, true))
    }

    /// Returns the properties of `CONNACK`.
    fn connack_properties(&self, connect: &Connect<'_>, assigned: Option<&str>, retains: bool) -> PropertyWriter {
        let mut properties = PropertyWriter::default();
        properties.u16(id::RECEIVE_MAXIMUM, MQTT_RECEIVE_MAX);
        properties.u16(id::TOPIC_ALIAS_MAXIMUM, MQTT_TOPIC_ALIASES_MAX);
        properties.u32(id::MAXIMUM_PACKET_SIZE, u32::try_from(self.limits().publish_bytes_max()).unwrap_or(u32::MAX));
        if !retains {
            properties.u8(id::RETAIN_AVAILABLE, 0);
        }
        if connect.properties.number(id::SESSION_EXPIRY) > Some(self.options.expiry_seconds) {
            properties.u32(id::SESSION_EXPIRY, self.options.expiry_seconds);
        }
        if let Some(assigned) = assigned {
            properties.binary(id::ASSIGNED_CLIENT_ID, assigned.as_bytes());
        }
        properties
    }
}

/// Refuses an administrator behind a proxy. A password must not give an administrator's permissions, even if the client
/// became an administrator after its enrolment.
pub(super) fn check_proxied(identity: &Identity) -> Result<(), MqttEnd> {
    if identity.tenant().is_some_and(|tenant| tenant.section().is_administrator(&identity.principal)) {
        let text = "an administrator cannot log in with a password: enrol the device under another name";
        return Err(MqttEnd::refused(Code::NotAuthorized, text));
    }
    Ok(())
}

/// Refuses a `CONNECT` with an authentication method or an unusable client id.
fn check(connect: &Connect<'_>) -> Result<(), MqttEnd> {
    if connect.properties.text(id::AUTHENTICATION_METHOD).is_some() {
        return Err(MqttEnd::refused(Code::BadAuthenticationMethod, "only the certificate authenticates a client"));
    }
    if connect.client_id.len() > MQTT_CLIENT_ID_BYTES_MAX {
        let text = format!("the client id is longer than {MQTT_CLIENT_ID_BYTES_MAX} bytes");
        return Err(MqttEnd::refused(Code::ClientIdNotValid, text));
    }
    if connect.client_id.is_empty() && !connect.is_clean && connect.version == Version::V3 {
        return Err(MqttEnd::refused(Code::ClientIdNotValid, "a persistent session needs a client id"));
    }
    Ok(())
}
