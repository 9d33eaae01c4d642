//! A tenant's limits for stored MQTT sessions and retained messages. They are in the signed rules, and only the
//! fabric's operator sets them.

use std::fmt;

use bytes::{Buf as _, BufMut as _};

use super::extensions::{RETAINED_LIMITS, STORED_MQTT};
use super::{Extension, Section};
use crate::limits::{
    MQTT_BACKLOG_BYTES_UNLIMITED, MQTT_BACKLOG_MESSAGES_UNLIMITED, MQTT_QUOTA_PERCENT_DEFAULT,
    MQTT_RETAINED_AGENT_PERCENT_DEFAULT, MQTT_SESSION_SECONDS_DEFAULT,
};

/// Limits of the stored sessions and retained messages at each store of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MqttTerms {
    /// Longest time for which a session outlives its connection.
    pub session_seconds: u32,
    /// Maximum number of messages that wait for one session.
    pub backlog_messages: u32,
    /// Maximum total size of the messages that wait for one session.
    pub backlog_bytes: u64,
    /// Share of the store's quota for all queues.
    pub queues_percent: u8,
    /// Share of the store's quota for retained messages.
    pub retained_percent: u8,
    /// Share of the retained messages' quota that one agent may use.
    pub retained_agent_percent: u8,
}

impl MqttTerms {
    /// Ignores trailing bytes, which later releases may add.
    fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            session_seconds: bytes.try_get_u32_le().ok()?,
            backlog_messages: bytes.try_get_u32_le().ok()?,
            backlog_bytes: bytes.try_get_u64_le().ok()?,
            queues_percent: bytes.try_get_u8().ok()?,
            retained_percent: bytes.try_get_u8().ok()?,
            retained_agent_percent: bytes.try_get_u8().ok()?,
        })
    }
}

impl Default for MqttTerms {
    fn default() -> Self {
        Self {
            session_seconds: MQTT_SESSION_SECONDS_DEFAULT,
            backlog_messages: MQTT_BACKLOG_MESSAGES_UNLIMITED,
            backlog_bytes: MQTT_BACKLOG_BYTES_UNLIMITED,
            queues_percent: MQTT_QUOTA_PERCENT_DEFAULT,
            retained_percent: MQTT_QUOTA_PERCENT_DEFAULT,
            retained_agent_percent: MQTT_RETAINED_AGENT_PERCENT_DEFAULT,
        }
    }
}

impl Section {
    /// Returns the limits of stored MQTT sessions and retained messages.
    #[must_use]
    pub fn mqtt(&self) -> MqttTerms {
        if let Some(terms) = self.extension(STORED_MQTT).and_then(MqttTerms::decode) {
            return terms;
        }
        match self.extension(RETAINED_LIMITS) {
            Some(&[retained_percent, retained_agent_percent, ..]) => {
                MqttTerms { retained_percent, retained_agent_percent, ..MqttTerms::default() }
            }
            _ => MqttTerms::default(),
        }
    }

    /// Returns true if the plan gives the tenant an MQTT port, or limits for MQTT.
    #[must_use]
    pub fn plans_mqtt(&self) -> bool {
        self.extension(STORED_MQTT).is_some()
    }

    /// Sets [`Self::mqtt`] and [`Self::plans_mqtt`].
    pub fn set_mqtt(&mut self, terms: MqttTerms) {
        self.extensions.retain(|extension| extension.kind != STORED_MQTT);
        let mut bytes = Vec::new();
        bytes.put_u32_le(terms.session_seconds);
        bytes.put_u32_le(terms.backlog_messages);
        bytes.put_u64_le(terms.backlog_bytes);
        bytes.put_slice(&[terms.queues_percent, terms.retained_percent, terms.retained_agent_percent]);
        self.extensions.push(Extension { kind: STORED_MQTT, critical: false, bytes });
        self.extensions.sort_by_key(|extension| extension.kind);
    }
}

impl fmt::Display for MqttTerms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { session_seconds, backlog_messages, backlog_bytes, queues_percent, retained_percent, .. } = self;
        match *session_seconds {
            u32::MAX => write!(f, "stored without a time limit")?,
            seconds => write!(f, "stored for {seconds} s")?,
        }
        match (*backlog_messages, *backlog_bytes) {
            (MQTT_BACKLOG_MESSAGES_UNLIMITED, MQTT_BACKLOG_BYTES_UNLIMITED) => {}
            (messages, MQTT_BACKLOG_BYTES_UNLIMITED) => write!(f, ", each with at most {messages} messages")?,
            (MQTT_BACKLOG_MESSAGES_UNLIMITED, bytes) => write!(f, ", each with at most {bytes} bytes")?,
            (messages, bytes) => write!(f, ", each with at most {messages} messages and {bytes} bytes")?,
        }
        write!(f, "; {queues_percent} % of the quota for queues, and {retained_percent} % for retained messages, ")?;
        write!(f, "of which {} % for one client", self.retained_agent_percent)
    }
}
