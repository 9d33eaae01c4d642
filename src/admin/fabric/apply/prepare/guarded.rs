//! Applies the [safeguard](crate::safeguard) of closed tenants to the bundle that an apply is about to write.

use std::path::PathBuf;

use glocal_core::access::bundle::{Bundle, Section};
use glocal_core::access::identity::{LeafName, leaf_name};
use glocal_core::limits::PEM_BYTES_MAX;
use glocal_core::name::NodeId;

use super::Work;
use super::paths::SectionWithHead;
use super::signing::EarlierBundles;
use crate::pki;
use crate::safeguard::{Hazard, Hazards, Protection, is_blocked_by_rules};

impl Work<'_> {
    /// Refuses the hazards of the `next` bundle that the user has not accepted, and warns of administrators without
    /// rules.
    pub(super) fn check_hazards(
        &mut self,
        known: &EarlierBundles,
        next: &Bundle,
        revokes: bool,
    ) -> Result<(), Hazards> {
        let newest = known.bundles().max_by_key(|bundle| bundle.head().version);
        let mut hazards: Vec<_> = self.reused_names(known).into_iter().map(Hazard::ReusesName).collect();
        for section in next.sections() {
            let tenant = &section.tenant;
            // The file of a broker has only the sections of its own tenants.
            let mut earlier = newest.into_iter().chain(known.held());
            let before = earlier.find_map(|bundle| Some((bundle, bundle.section(tenant.as_str())?)));
            let before = before.filter(|(_, before)| !section.has_replaced(tenant, before));
            if !next.is_superuser(tenant.as_str()) {
                self.warn_of_lacking_rules(before.map(|(_, before)| before), section);
            }
            let earlier = before.map(|(bundle, section)| SectionWithHead { head: bundle.head(), section });
            hazards.extend(self.check_paths(earlier, SectionWithHead { head: next.head(), section }));
            let Some((bundle, before)) = before else { continue };
            let leaves = self.leaves_of_administrators(before, section);
            hazards.extend(Protection::of(bundle, before, &leaves).hazards(&Protection::of(next, section, &leaves)));
        }
        self.report_route_changes(newest, next);
        let mut consent = self.options.consent.clone();
        consent.is_urgent |= revokes && newest.is_some();
        consent.check(hazards)
    }

    /// Returns the certificates of a tenant's administrators: those that the controller has issued or, without a
    /// controller, those generated from the plan.
    fn leaves_of_administrators(&self, before: &Section, after: &Section) -> Vec<LeafName> {
        let tenant = &after.tenant;
        if let Some(running) = &self.options.running {
            return running.administrators.iter().filter(|leaf| leaf.tenant == *tenant).cloned().collect();
        }
        let planned = |place: &NodeId| {
            let path = PathBuf::from(format!("agents/{tenant}/{}@{}.pem", place.agent(), place.region()));
            // A certificate that this apply issues is not on disk yet.
            let made = self.items.iter().find(|item| item.path == path).and_then(|item| item.write.as_ref());
            let pem = match made {
                Some(write) => write.bytes.clone(),
                None => self.read(&path, PEM_BYTES_MAX).ok()??,
            };
            leaf_name(pki::certificates(&pem).ok()?.first()?).ok()
        };
        before.administrators.agents.iter().chain(&after.administrators.agents).filter_map(planned).collect()
    }

    /// Warns about each administrator that the new rules lock out of the brokers, unless it was locked out before.
    fn warn_of_lacking_rules(&mut self, before: Option<&Section>, after: &Section) {
        let is_known = |place| {
            before.is_some_and(|before| {
                before.administrators.agents.contains(place) && is_blocked_by_rules(before, place)
            })
        };
        for place in
            after.administrators.agents.iter().filter(|place| is_blocked_by_rules(after, place) && !is_known(place))
        {
            let remedy = match self.options.running {
                Some(_) => {
                    "It can give itself rules: it runs 'glocal tenant show > rules.toml', adds rules that allow it to read \
                     and to write '>', and runs 'glocal tenant apply rules.toml'"
                }
                None => {
                    "Add rules that allow it to read and to write '>' to the plan, or let another administrator apply them"
                }
            };
            let tenant = &after.tenant;
            self.warnings
                .push(format!("the rules of '{tenant}' lock its administrator {place} out of the brokers. {remedy}"));
        }
    }
}
