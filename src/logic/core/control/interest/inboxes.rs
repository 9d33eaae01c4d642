//! Follows brokers without presence for their [reply inboxes](crate::mesh::inboxes).
//!
//! Following begins with the first reply to a remote inbox, so a broker whose clients only publish causes the sites no
//! traffic. It stops together with all other following, a minute after the last publisher has closed.

use super::{Following, Interests, Purpose};
use crate::control::mesh::Mesh;
use crate::control::presence::Presences;
use crate::keys::TenantKey;
use crate::mesh::inboxes::InboxWait;
use crate::mesh::routes::BrokerIndex;

impl Following {
    /// Returns the brokers that must be followed for their inboxes.
    pub(super) fn inbox_origins(&self, mesh: &Mesh, tenant: TenantKey) -> Vec<BrokerIndex> {
        if self.replies_since.is_none() {
            return Vec::new();
        }
        let routes = mesh.tables.routes(tenant);
        mesh.inbox_scope(tenant).origins.iter().copied().filter(|origin| routes.is_routed_or_missed(*origin)).collect()
    }
}

impl Interests {
    /// Records that a publisher of a tenant replies to a remote inbox.
    pub(in crate::control) fn reply_from(&mut self, mesh: &mut Mesh, presences: &Presences, tenant: TenantKey) {
        if let Some(following) = self.tenants.get_mut(&tenant).and_then(|state| state.following.as_mut())
            && following.follows_all
            && following.replies_since.is_none()
        {
            following.replies_since = Some(mesh.now);
            self.refresh(mesh, presences, tenant);
        }
    }

    /// Returns true if brokers without presence are followed for their inboxes.
    #[must_use]
    pub fn is_following_inboxes(&self, tenant: TenantKey) -> bool {
        self.following(tenant).is_some_and(|following| following.replies_since.is_some())
    }

    /// Returns true if the inboxes of each reachable broker are known, or were awaited for long enough.
    pub(in crate::control) fn are_inboxes_ready(&self, mesh: &Mesh, tenant: TenantKey, wait: InboxWait) -> bool {
        let Some(following) = self.following(tenant) else { return true };
        let Some(since) = following.replies_since else { return true };
        let routes = mesh.tables.routes(tenant);
        following.origins.iter().all(|(origin, followed)| {
            let is_awaited = followed.is_reachable && followed.purpose == Purpose::Inboxes;
            !is_awaited
                || followed.pulled.is_complete()
                || mesh.now >= since.plus_millis(wait.limit_ms(*origin, &routes))
        })
    }
}
