//! Counts the connections of each client identity, so that the broker can classify a refusal at a limit. A client that
//! is refused its first connection cannot have exceeded its share. A client that already has connections may have
//! caused the shortage itself.

use glocal_core::keys::TenantKey;
use hashbrown::HashMap;
use parking_lot::Mutex;

/// A client identity: its tenant, and the hash of its name. Clients without a name share one entry.
pub(crate) type Name = (TenantKey, Option<u64>);

/// Number of admitted connections by client identity. Identities without connections have no entry.
#[derive(Debug, Default)]
pub(crate) struct Connections(Mutex<HashMap<Name, u32>>);

impl Connections {
    pub(crate) fn is_connected(&self, name: Name) -> bool {
        self.0.lock().contains_key(&name)
    }

    pub(crate) fn enter(&self, name: Name) {
        *self.0.lock().entry(name).or_default() += 1;
    }

    /// Reverses [`Self::enter`].
    pub(crate) fn leave(&self, name: Name) {
        let mut counts = self.0.lock();
        match counts.get_mut(&name) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.remove(&name),
        }
    }
}
