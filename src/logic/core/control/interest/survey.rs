//! Fetches the [subjects of a tenant's streams](super::super::stream_subjects) from its *home*, the broker that stores
//! them. A *survey* is a temporary subscription to the home's list of filters, which contains these subjects.
//!
//! A home announces its presence again when its subjects change, and each such record begins a survey. So the subjects
//! are known at all brokers of the tenant, and a tenant whose streams stay the same causes no messages.

use super::super::homes::{active_remote_home, remote_homes};
use super::super::mesh::Mesh;
use super::super::{Control, Subjects};
use super::{Following, Interests};
use crate::deny::Deny;
use crate::keys::TenantKey;
use crate::mesh::routes::BrokerIndex;
use crate::name::TenantId;

impl Interests {
    /// Follows the tenant's home, because its subjects may have changed. The caller must refresh the tenant.
    pub(super) fn begin_survey(&mut self, mesh: &mut Mesh, tenant: TenantKey) {
        if only_relays(mesh, tenant) {
            return;
        }
        // A broker that restarts in a cut gets the home's old record from its neighbours. The stored subjects are as
        // new as that.
        if active_remote_home(mesh, tenant).is_none() && self.stream_subjects.postpone(tenant) {
            return;
        }
        let following =
            self.tenants.entry(tenant).or_default().following.get_or_insert_with(|| Following::of_home(mesh.now));
        following.idle = mesh.now;
        // The changes of a complete list arrive by themselves.
        let home = active_remote_home(mesh, tenant).and_then(|home| following.origins.get(&home));
        if !home.is_some_and(|home| home.pulled.is_complete()) {
            self.stream_subjects.doubt(&mut mesh.tables, tenant);
        }
    }

    /// Continues a survey that has ended without a list, if the home is in reach now. The caller must refresh the
    /// tenant.
    pub(super) fn survey_reached_home(&mut self, mesh: &mut Mesh, tenant: TenantKey) {
        if active_remote_home(mesh, tenant).is_none() {
            return;
        }
        if self.stream_subjects.take_postponed(tenant) || self.stream_subjects.is_doubted(tenant) {
            self.begin_survey(mesh, tenant);
        } else if !self.stream_subjects.has(tenant) {
            // A home without streams sends no presence record. One with streams sends it next.
            self.stream_subjects.replace(&mut mesh.tables, tenant, std::iter::empty());
        }
    }

    /// Remembers the subjects in the complete list of `origin`, if that is the tenant's home.
    pub(super) fn note_stream_subjects(&mut self, mesh: &mut Mesh, tenant: TenantKey, origin: BrokerIndex) {
        if active_remote_home(mesh, tenant) != Some(origin) {
            return;
        }
        let following = self.tenants.get(&tenant).and_then(|state| state.following.as_ref());
        let list = following.and_then(|following| following.origins.get(&origin)).map(|home| home.pulled.list());
        match list.and_then(|list| list.stream_subjects()) {
            Some(subjects) => self.stream_subjects.replace(&mut mesh.tables, tenant, subjects),
            None => self.stream_subjects.doubt(&mut mesh.tables, tenant),
        }
    }
}

/// Returns true if the tenant is sealed, and can have no session here.
fn only_relays(mesh: &Mesh, tenant: TenantKey) -> bool {
    mesh.tables.tenants.by_key(tenant).is_some_and(|tenant| tenant.seal().check_write() == Err(Deny::SealedElsewhere))
}

impl Control {
    /// Takes the subjects of a tenant's streams that an earlier run has stored, unless newer ones are known.
    pub fn restore_stream_subjects(&mut self, tenant: &TenantId, subjects: &Subjects) {
        let Some(key) = self.mesh.tables.tenants.by_id(tenant.as_str()).map(|tenant| tenant.key()) else { return };
        if !self.interest.stream_subjects.has(key) && !remote_homes(&self.mesh, key).is_empty() {
            self.interest.stream_subjects.replace(&mut self.mesh.tables, key, subjects.iter());
        }
    }

    /// Returns the changes to store since the last call. `None` removes a tenant: its subjects are unknown.
    pub fn take_stream_subjects(&mut self) -> Vec<(TenantId, Option<Subjects>)> {
        let own = self.mesh.topology.brokers().name(self.mesh.topology.own());
        let stored = |(key, subjects): (TenantKey, Option<Subjects>)| {
            let tenant = self.mesh.tables.tenants.by_key(key)?;
            // The brokers of a home keep the names of their streams encrypted.
            let is_of_home =
                tenant.section().streams.as_ref().zip(own).is_some_and(|(terms, own)| terms.home.contains(own));
            Some((tenant.id().clone(), subjects.filter(|_| !is_of_home)))
        };
        self.interest.stream_subjects.take_changes().into_iter().filter_map(stored).collect()
    }
}
