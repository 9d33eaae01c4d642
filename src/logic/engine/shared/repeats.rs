//! Deduplicates the publishes that an MQTT 3.1.1 client retransmits in a new session, after the broker has disconnected
//! it.
//!
//! MQTT 3.1.1 has no negative acknowledgement, so the broker rejects a publish by closing the connection. The client
//! library Paho then retransmits its unacknowledged publishes with the DUP flag, even though it requests a clean
//! session. The broker therefore remembers for a while which receivers already have each message: subscribers, a
//! stream, the store of retained messages, or the queues of persistent sessions. The retransmission skips those
//! receivers.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::keys::TenantKey;
use glocal_core::quota::memory::Reserved;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::devices::SessionKey;
use crate::limits::{MQTT_REPEAT_MS_MAX, MQTT_REPEATS_BYTES_MAX};
use crate::message::queued::Queued;

/// Memory of one client with its key, in bytes.
const CLIENT_BYTES: usize = 768;
/// Memory of one publish, in bytes.
pub(crate) const PUBLISH_BYTES: usize = 64;

/// Receivers that already have the message of a publish. Its retransmission skips them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ServedReceivers {
    /// True if the reachable subscribers have the message.
    pub(crate) subscribers: bool,
    /// True if the stream has stored the message.
    pub(crate) store: bool,
    /// True if the session store has queued the message.
    pub(crate) session_store: bool,
    /// Sessions that ignore the live copy, and get the message from a session store. The retransmission must use the
    /// same set. Otherwise a session would get the message on both paths, or on neither.
    pub(crate) served_by_store: Queued,
    /// True if the retransmission of a message with the retain flag must retain it again, whoever else has it. A store
    /// has then refused to retain this message, or an earlier one whose retransmission could replace this value.
    pub(crate) must_retain_again: bool,
}

impl ServedReceivers {
    pub(crate) const ALL: Self = Self {
        subscribers: true,
        store: true,
        session_store: true,
        served_by_store: Queued::NOBODY,
        must_retain_again: false,
    };

    pub(crate) const fn is_all(self) -> bool {
        self.subscribers && self.store && self.session_store && !self.must_retain_again
    }

    pub(crate) const fn is_any(self) -> bool {
        self.subscribers || self.store || self.session_store
    }
}

/// Packet id of a publish, and the fingerprint of its message.
pub(crate) type PublishKey = (u16, u64);

/// Unacknowledged publishes of ended sessions: by tenant, and then by agent and the client id that the client has sent.
#[derive(Debug, Default)]
pub(crate) struct UnackedPublishes(Mutex<HashMap<TenantKey, HashMap<SessionKey, Client>>>);

#[derive(Debug)]
struct Client {
    publishes: BTreeMap<PublishKey, ServedReceivers>,
    expires_at: Time,
    memory: Reserved,
}

impl Client {
    fn bytes(&self) -> usize {
        CLIENT_BYTES + self.publishes.len() * PUBLISH_BYTES
    }
}

impl UnackedPublishes {
    /// Returns true if a client has recorded publishes. Also removes the expired records of the tenant's clients.
    pub(crate) fn has_records(&self, tenant: &Tenant, key: &SessionKey, now: Time) -> bool {
        let mut tenants = self.0.lock();
        let Some(clients) = tenants.get_mut(&tenant.key()) else { return false };
        clients.retain(|_, client| now < client.expires_at);
        let is_known = clients.contains_key(key);
        if clients.is_empty() {
            tenants.remove(&tenant.key());
        }
        is_known
    }

    /// Removes a publish, and returns the receivers that already have its message.
    pub(crate) fn take(
        &self,
        tenant: &Tenant,
        key: &SessionKey,
        publish: PublishKey,
        now: Time,
    ) -> Option<ServedReceivers> {
        let mut tenants = self.0.lock();
        let clients = tenants.get_mut(&tenant.key())?;
        let client = clients.get_mut(key).filter(|client| now < client.expires_at)?;
        let served = client.publishes.remove(&publish);
        if client.publishes.is_empty() {
            clients.remove(key);
        }
        served
    }

    /// Records the publishes of a closing session, up to the memory limit, and extends the lifetime of the client's
    /// earlier records.
    pub(crate) fn record(
        &self,
        tenant: &Tenant,
        key: &SessionKey,
        publishes: Vec<(PublishKey, ServedReceivers)>,
        now: Time,
    ) {
        let mut tenants = self.0.lock();
        let clients = tenants.entry(tenant.key()).or_default();
        let known = clients.remove(key);
        let free_bytes = MQTT_REPEATS_BYTES_MAX.saturating_sub(clients.values().map(Client::bytes).sum());
        let mut client = known.unwrap_or_else(|| Client {
            publishes: BTreeMap::new(),
            expires_at: now,
            memory: Reserved::new(Arc::clone(tenant.memory())),
        });
        client.expires_at = now.plus_millis(MQTT_REPEAT_MS_MAX);
        let publishes_max = free_bytes.saturating_sub(client.bytes()) / PUBLISH_BYTES;
        client.publishes.extend(publishes.into_iter().take(publishes_max));
        // If the tenant has no memory left, the records are dropped, and the retransmissions become duplicates.
        if !client.publishes.is_empty() && client.memory.resize(client.bytes()) {
            clients.insert(key.clone(), client);
        }
    }
}
