//! Fetches the [subjects of a tenant's streams](super::super::stream_subjects) from its *home*, the broker that stores
//! them. A *survey* is a temporary subscription to the home's list of filters, which contains these subjects.
//!
//! A home announces its presence again when its subjects change, and each such record starts a survey. So all brokers
//! of the tenant learn the subjects, and a tenant whose streams do not change causes no traffic.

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
        // A broker that restarts during a partition receives the home's old presence record from its neighbours. The
        // subjects on disk are at least as recent as that record.
        if active_remote_home(mesh, tenant).is_none() && self.stream_subjects.postpone(tenant) {
            return;
        }
        let following =
            self.tenants.entry(tenant).or_default().following.get_or_insert_with(|| Following::of_home(mesh.now));
        following.idle_since = mesh.now;
        // Once the home's list is complete, the home sends its changes without a further request.
        let home = active_remote_home(mesh, tenant).and_then(|home| following.origins.get(&home));
        if !home.is_some_and(|home| home.pulled.is_complete()) {
            self.stream_subjects.mark_outdated(&mut mesh.tables, tenant);
        }
    }

    /// Resumes a survey that has not produced a list, if the home is now reachable. The caller must refresh the tenant.
    pub(super) fn survey_reached_home(&mut self, mesh: &mut Mesh, tenant: TenantKey) {
        if active_remote_home(mesh, tenant).is_none() {
            return;
        }
        if self.stream_subjects.take_postponed(tenant) || self.stream_subjects.may_be_outdated(tenant) {
            self.begin_survey(mesh, tenant);
        } else if !self.stream_subjects.has(tenant) {
            // A home without streams sends no presence record. A home with streams will send one, which starts a
            // survey.
            self.stream_subjects.replace(&mut mesh.tables, tenant, std::iter::empty());
        }
    }

    /// Records the stream subjects in the complete list of `origin`, if `origin` is the tenant's home.
    pub(super) fn note_stream_subjects(&mut self, mesh: &mut Mesh, tenant: TenantKey, origin: BrokerIndex) {
        if active_remote_home(mesh, tenant) != Some(origin) {
            return;
        }
        let following = self.tenants.get(&tenant).and_then(|state| state.following.as_ref());
        let list = following.and_then(|following| following.origins.get(&origin)).map(|home| home.pulled.list());
        match list.and_then(|list| list.stream_subjects()) {
            Some(subjects) => self.stream_subjects.replace(&mut mesh.tables, tenant, subjects),
            None => self.stream_subjects.mark_outdated(&mut mesh.tables, tenant),
        }
    }
}

/// Returns true if the tenant is sealed, and can have no session here.
fn only_relays(mesh: &Mesh, tenant: TenantKey) -> bool {
    mesh.tables.tenants.by_key(tenant).is_some_and(|tenant| tenant.seal().check_write() == Err(Deny::SealedElsewhere))
}

impl Control {
    /// Restores the subjects of a tenant's streams that an earlier run has stored, unless newer ones are known.
    pub fn restore_stream_subjects(&mut self, tenant: &TenantId, subjects: &Subjects) {
        let Some(key) = self.mesh.tables.tenants.by_id(tenant.as_str()).map(|tenant| tenant.key()) else { return };
        if !self.interest.stream_subjects.has(key) && !remote_homes(&self.mesh, key).is_empty() {
            self.interest.stream_subjects.replace(&mut self.mesh.tables, key, subjects.iter());
        }
    }

    /// Returns the changes to persist since the last call. `None` means that the tenant's stored entry must be removed.
    pub fn take_stream_subjects(&mut self) -> Vec<(TenantId, Option<Subjects>)> {
        let local_name = self.mesh.topology.brokers().name(self.mesh.topology.own());
        let mut changes = Vec::new();
        for (key, subjects) in self.interest.stream_subjects.take_changes() {
            let Some(tenant) = self.mesh.tables.tenants.by_key(key) else { continue };
            // A broker of the home stores the subjects encrypted, so it must not also write them in plain text.
            let section = tenant.section();
            let home = section.streams.as_ref().map(|terms| &terms.home);
            let is_in_home = home.zip(local_name).is_some_and(|(home, name)| home.contains(name));
            let subjects = if is_in_home { None } else { subjects };
            changes.push((tenant.id().clone(), subjects));
        }
        changes
    }
}
