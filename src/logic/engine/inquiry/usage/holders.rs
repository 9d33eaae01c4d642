//! Rows about the limits of the stores of MQTT sessions, and about the clients that hold most of them.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

/// Part of a limit from which its holder is named as a cause, and a command is proposed against it.
pub const NOTABLE_PERCENT: u64 = 10;

/// Room that one name holds in a store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Holder {
    /// Tenant.
    pub tenant: String,
    /// Broker of the store.
    pub node: String,
    /// `<region>/<agent>` or the uid of a client, `@<store>` for another store, or `#<hash>` for an unknown writer of
    /// retained messages.
    pub name: String,
    /// Its largest part of one of the store's limits.
    pub percent: u8,
    /// Number of its sessions that the store knows.
    pub sessions: u64,
    /// Number of their subscriptions.
    pub filters: u64,
    /// Memory of both.
    pub memory_bytes: u64,
    /// Size of its queues.
    pub queued_bytes: u64,
    /// Size of its retained messages.
    pub retained_bytes: u64,
    /// Messages that limits have kept from its sessions.
    pub dropped: u64,
    /// Its requests that the store has refused for lack of room.
    pub refused: u64,
}

/// Use of the limits of one tenant's store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreUsage {
    /// Tenant.
    pub tenant: String,
    /// Broker of the store.
    pub node: String,
    /// Memory of sessions and filters.
    pub memory_bytes: u64,
    /// Its limit.
    pub memory_bytes_max: u64,
    /// Size of all queues.
    pub queued_bytes: u64,
    /// Its limit.
    pub queued_bytes_max: u64,
    /// Size of all retained messages.
    pub retained_bytes: u64,
    /// Its limit.
    pub retained_bytes_max: u64,
}

/// Returns true if the name of a [`Holder`] is that of a client, so that a command can use it.
#[must_use]
pub fn is_client(name: &str) -> bool {
    !name.starts_with(['@', '#'])
}

impl Holder {
    /// Returns the key of the order in which the largest holder comes first.
    pub(super) const fn rank(&self) -> Reverse<(u8, u64)> {
        Reverse((self.percent, self.memory_bytes.saturating_add(self.queued_bytes).saturating_add(self.retained_bytes)))
    }
}

impl StoreUsage {
    /// Returns the used bytes and the limit of the memory, the queues and the retained messages.
    #[must_use]
    pub const fn limits(&self) -> [(u64, u64); 3] {
        [
            (self.memory_bytes, self.memory_bytes_max),
            (self.queued_bytes, self.queued_bytes_max),
            (self.retained_bytes, self.retained_bytes_max),
        ]
    }

    /// Returns the key of the order in which the fullest store comes first.
    pub(super) fn rank(&self) -> Reverse<Option<u64>> {
        Reverse(self.limits().into_iter().map(|(used, max)| used.saturating_mul(10_000) / max.max(1)).max())
    }
}
