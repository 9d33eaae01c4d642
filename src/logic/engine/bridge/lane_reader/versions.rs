//! Versions of all state that determines the route of a relayed frame. A cached route is valid while they are
//! unchanged.

use glocal_core::tenant::Tenant;

use super::Incoming;

/// Versions that a cached route is based on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Versions {
    policy_epoch: u64,
    table_generation: u64,
    /// Version of the edge's tenant sets.
    edge: u64,
}

/// Returns the current versions for the frames of a tenant on a connection.
pub(super) fn current_versions(incoming: &Incoming, tenant: &Tenant) -> Versions {
    Versions {
        policy_epoch: incoming.shared.policy_epoch(),
        table_generation: tenant.generation(),
        edge: incoming.edge.version(),
    }
}
