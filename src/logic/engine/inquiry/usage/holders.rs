//! Report rows about the limits of the stores of MQTT sessions, and about the clients that use the most of these
//! limits.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

/// Share of a limit, in percent, at which its holder is named as a cause, with a command that removes the cause.
pub const NOTABLE_PERCENT: u64 = 10;

/// Utilisation of a full store, in hundredths of a percent.
const FULL_BASIS_POINTS: u64 = 10_000;

/// Resources that one client identity or peer store uses in a store.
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
    /// The holder's largest share of any of the store's limits.
    pub percent: u8,
    /// Number of the holder's sessions at the store.
    pub sessions: u64,
    /// Number of subscriptions of these sessions.
    pub filters: u64,
    /// Memory of the sessions and subscriptions.
    pub memory_bytes: u64,
    /// Size of the holder's queues.
    pub queued_bytes: u64,
    /// Size of the holder's retained messages.
    pub retained_bytes: u64,
    /// Number of messages for the holder's sessions that were dropped at a limit.
    pub dropped: u64,
    /// Number of the holder's requests that the store has refused for lack of capacity.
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
    /// Limit of `memory_bytes`.
    pub memory_bytes_max: u64,
    /// Size of all queues.
    pub queued_bytes: u64,
    /// Limit of `queued_bytes`.
    pub queued_bytes_max: u64,
    /// Size of all retained messages.
    pub retained_bytes: u64,
    /// Limit of `retained_bytes`.
    pub retained_bytes_max: u64,
}

/// Returns true if the name of a [`Holder`] is that of a client, so that a command can use it.
#[must_use]
pub fn is_client(name: &str) -> bool {
    !name.starts_with(['@', '#'])
}

impl Holder {
    /// Returns the sort key that puts the largest holder first.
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

    /// Returns the sort key that puts the fullest store first: its highest utilisation, in hundredths of a percent.
    pub(super) fn rank(&self) -> Reverse<Option<u64>> {
        Reverse(self.limits().into_iter().map(|(used, max)| used.saturating_mul(FULL_BASIS_POINTS) / max.max(1)).max())
    }
}
