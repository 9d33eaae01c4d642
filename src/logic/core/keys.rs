//! Small numeric ids of tenants. They are valid only inside this process, and are never sent to other brokers.

use crate::name::Class;

/// Node-local number of a tenant. It is never sent.
///
/// A tenant has two keys: one for its own messages, and one for *granted* messages, which agents of other tenants
/// publish into it under a grant. On edges, each key has its own lanes, share and acknowledgements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TenantKey(pub u32);

impl TenantKey {
    /// Bit that is set in the key for granted messages.
    const GRANTED: u32 = 1 << 31;

    /// Returns the tenant's key for its own messages.
    #[must_use]
    pub const fn own(self) -> Self {
        Self(self.0 & !Self::GRANTED)
    }

    /// Returns the tenant's key for granted messages.
    #[must_use]
    pub const fn granted(self) -> Self {
        Self(self.0 | Self::GRANTED)
    }

    /// Returns true for a key of granted messages.
    pub const fn is_granted(self) -> bool {
        self.0 & Self::GRANTED != 0
    }

    /// Returns both keys of the tenant.
    pub const fn both(self) -> [Self; 2] {
        [self.own(), self.granted()]
    }

    /// Returns the keys of the tenant's lanes on an edge: each class, for its own and for granted messages.
    pub fn lanes(self) -> impl Iterator<Item = (Self, Class)> {
        self.both().into_iter().flat_map(|key| Class::ALL.map(|class| (key, class)))
    }
}
