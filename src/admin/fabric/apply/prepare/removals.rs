//! Records the tenants that are removed from a fabric's plan, so that a later tenant with the same name inherits
//! neither their certificates nor their grants. It gets their stored messages only if the operator says so.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use glocal_core::access::bundle::{Bundle, Revocation};
use glocal_core::limits::PLAN_BYTES_MAX;
use glocal_core::name::TenantId;
use glocal_core::time::UnixTime;
use glocal_files::SECRET;

use super::Work;
use super::signing::{EarlierBundles, HOMES};
use crate::bundle::{Changed, Contents};
use crate::diff::grant_text;
use crate::error::ApplyError;
use crate::plan::TenantPlan;
use crate::removed::{FILE, Removed};
use crate::stores::Stores;

impl Work<'_> {
    /// Returns the tenants that this plan adds, and whose names have had a store before.
    pub(super) fn reused_names(&self, known: &EarlierBundles) -> Vec<TenantId> {
        let Some(last) = known.last() else { return Vec::new() };
        // The file of a broker has only the sections of its own tenants.
        if known.held().is_none() && known.missing_sections() > 0 {
            return Vec::new();
        }
        // A stopped controller's bundle may be from before the removal. A newer one shows that the tenant was added
        // after the backup of this directory.
        let current: Vec<_> = known.bundles().filter(|bundle| bundle.head().version >= last.head().version).collect();
        let is_new = |id: &&TenantId| current.iter().all(|bundle| bundle.section(id.as_str()).is_none());
        let ids = self.plan.tenants.iter().map(|tenant| &tenant.id);
        ids.filter(|id| known.homes.last(id).is_some()).filter(is_new).cloned().collect()
    }

    /// Marks the stores of removed tenants, so that their successors get higher generations there. Returns true if it
    /// has done so for a tenant.
    pub(super) fn disown_stores(&mut self, known: &EarlierBundles, stores: &mut Stores) -> bool {
        let mut has_disowned = false;
        for id in self.reused_names(known) {
            // The choice of an interrupted change is not known. Its stores then wait, which exposes and deletes nothing.
            if self.options.consent.restore.contains(&id) {
                self.check_restored_home(&id, known);
            } else {
                stores.history_mut(&id).disown(|_, _| true);
                has_disowned = true;
            }
        }
        // A restored directory cannot know the choice for a name that was reused after its backup.
        let Some(held) = known.held() else { return has_disowned };
        let newer = known.bundles().filter(|bundle| bundle.head().version > held.head().version);
        for section in newer.flat_map(Bundle::sections) {
            let id = &section.tenant;
            if held.section(id.as_str()).is_none_or(|before| section.has_replaced(id, before)) {
                stores.history_mut(id).disown(|site, generation| {
                    !section.all_stores().any(|store| store.site == site && store.terms.generation == generation)
                });
            }
        }
        has_disowned
    }

    /// Refuses to restore a tenant at another home than the one that still has its streams.
    fn check_restored_home(&mut self, id: &TenantId, known: &EarlierBundles) {
        let plan = self.plan;
        let planned = plan.tenant(id.as_str()).and_then(|tenant| tenant.streams.as_ref());
        if let Some((last, planned)) = known.homes.last(id).zip(planned)
            && !last.shares_store_with(&planned.home)
            && last.brokers().iter().any(|broker| plan.node(broker).is_some())
        {
            let text = format!("the streams of '{id}' are on {last}; to restore them, make that its home (--home)");
            self.conflict(Path::new(HOMES), text);
        }
    }

    /// Reads the earlier removals, and adds those of this plan. Returns `None` after a conflict.
    pub(super) fn removed(&mut self, known: &EarlierBundles) -> Result<Option<Removed>, ApplyError> {
        let path = Path::new(FILE);
        let existing = self.read(path, PLAN_BYTES_MAX)?;
        let mut removed = match Removed::parse(existing.as_deref().unwrap_or_default()) {
            Ok(removed) => removed,
            Err(text) => return self.refuse(path, text),
        };
        // A controller records its removals before the apply.
        if self.options.running.is_some() {
            return Ok(Some(removed));
        }
        let before = known.last().into_iter().flat_map(Bundle::sections).map(|section| section.tenant.to_string());
        removed.add(before.filter(|tenant| self.plan.tenant(tenant).is_none()), self.now);
        if let Some(text) = removed.render() {
            self.put(path.to_owned(), "tenants that were removed".to_owned(), existing, text.into_bytes(), SECRET);
        }
        Ok(Some(removed))
    }

    /// Carries the changes of administrators over into the new bundle, except those that concern removed tenants.
    pub(super) fn keep_administrators_changes(
        &mut self,
        contents: &mut Contents,
        known: &EarlierBundles,
        removed: &Removed,
    ) -> Result<(), ApplyError> {
        let plan = self.plan;
        let successor = |tenant: &TenantPlan| Some((tenant.id.clone(), predecessor_removed(tenant, known, removed)?));
        let successors: BTreeMap<_, _> = plan.tenants.iter().filter_map(successor).collect();
        contents.list_successors(&successors)?;

        let mut changed = Changed::default();
        for bundle in known.bundles() {
            changed.add(bundle);
        }
        // A stopped controller has not seen the latest removals, so only the directory's newer bundle shows them.
        if let Some(held) = known.held().filter(|held| held.head().version > known.highest()) {
            changed.note_removals(held);
        }
        let is_gone =
            |name: &TenantId| removed.time_of(name.as_str()).is_some() && plan.tenant(name.as_str()).is_none();
        let kept = contents.keep_parts(&changed, is_gone)?;

        for tenant in &kept.overruled {
            self.notes.push(format!(
                "tenant '{tenant}': its administrators have changed its rules; those in the plan have no effect"
            ));
        }
        for (giver, grant) in &kept.ended {
            self.notes.push(format!("{} has ended with the removal of '{}'", grant_text(giver, grant), grant.tenant));
        }
        let was_absent = |name: &TenantId| known.last().is_some_and(|last| last.section(name.as_str()).is_none());
        let is_new = |name: &TenantId| was_absent(name) && plan.tenant(name.as_str()).is_some();
        // The new tenant may reuse the name of a tenant whose removal was not recorded.
        for (giver, grant) in kept.grants.iter().filter(|(_, grant)| is_new(&grant.tenant)) {
            self.warnings.push(format!(
                "the new tenant '{}' gets the older {}",
                grant.tenant,
                grant_text(giver, grant)
            ));
        }
        Ok(())
    }
}

/// Returns the time at which an earlier tenant of this name was removed.
///
/// A tenant that an older bundle already has again, without a record of its succession, does not count as a successor.
/// The grants for its name may have been given to the new tenant itself.
fn predecessor_removed(tenant: &TenantPlan, known: &EarlierBundles, removed: &Removed) -> Option<UnixTime> {
    let id = &tenant.id;
    let mut bundles: Vec<_> = known.bundles().collect();
    bundles.sort_by_key(|bundle| Reverse(bundle.head().version));
    let mut sections = bundles.iter().filter_map(|bundle| bundle.section(id.as_str()));
    let is_new = |time: &UnixTime| {
        // After a crash or a restore, the last bundle may still have the predecessor. That bundle then lacks the
        // revocation that the removal has caused.
        let is_of_removal = |revocation: &Revocation| matches!(revocation, Revocation::IssuedBefore { agent: None, before, .. } if before == time);
        let is_revoked = sections.clone().any(|section| section.revocations.iter().any(is_of_removal));
        let was_absent = known.last().is_none_or(|last| last.section(id.as_str()).is_none());
        was_absent || !(is_revoked || tenant.regions.is_empty())
    };
    let noted = removed.time_of(id.as_str()).filter(is_new);
    noted.or_else(|| sections.find_map(|section| section.predecessor_removed(id)))
}
