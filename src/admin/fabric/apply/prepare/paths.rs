//! Compares a tenant's paths and confinement before and after an apply.
//!
//! A new site confines its whole region, and can therefore remove paths that the operator has not touched. That is a
//! hazard, which needs the operator's consent. A path that is lost with a removed edge or broker only causes a warning.

use std::collections::BTreeSet;

use glocal_core::access::bundle::{Head, Section, Site};
use glocal_core::mesh::exposure::Exposure;
use glocal_core::mesh::reachability::{Graph, LostPaths, blocked_by_confinement, brokers_of, lost_paths};
use glocal_core::name::{Label, NodeId};

use super::Work;
use crate::confinement;
use crate::safeguard::Hazard;

/// A tenant's section, with the head of its bundle.
#[derive(Clone, Copy)]
pub(super) struct SectionWithHead<'b> {
    pub(super) head: &'b Head,
    pub(super) section: &'b Section,
}

impl<'b> SectionWithHead<'b> {
    fn graph(self) -> Graph<&'b NodeId> {
        Graph::of_tenant(self.head, self.section)
    }

    /// Returns the brokers of the home. Each broker of a cell can become the active one.
    fn homes(self) -> &'b [NodeId] {
        self.section.streams.as_ref().map_or(&[][..], |terms| terms.home.brokers())
    }

    fn sites(self) -> impl Iterator<Item = &'b NodeId> {
        self.section.sites().iter().filter_map(Site::broker)
    }

    fn confined_regions(self) -> Vec<Label> {
        self.section.confined_regions().into_iter().cloned().collect()
    }

    fn confinement_warnings(self) -> Vec<String> {
        confinement::warnings(self.section, &self.confined_regions(), &self.section.administrators.agents)
    }
}

impl Work<'_> {
    /// Warns about lost paths and about the limits of confinement, and returns the hazards. `before` is `None` for a
    /// new tenant.
    pub(super) fn check_paths(
        &mut self,
        before: Option<SectionWithHead<'_>>,
        after: SectionWithHead<'_>,
    ) -> Vec<Hazard> {
        let (lost, side_effects) = before.map(|before| losses(before, after)).unwrap_or_default();
        self.warnings.extend(lost.iter().map(|paths| format!("this change cuts off {paths}")));
        for paths in blocked_by_confinement(after.head, after.section).iter().filter(|paths| !lost.contains(paths)) {
            self.warnings.push(format!("confine_sites cuts off {paths}; add an edge to an unconfined broker"));
        }
        if after.section.confines_sites() {
            self.report_confinement(before.filter(|before| before.section.confines_sites()), after);
        }
        let hazard = |paths: &LostPaths| Hazard::CutsOff(after.section.tenant.clone(), paths.to_string());
        side_effects.iter().map(hazard).chain(isolated_site_hazards(before, after)).collect()
    }

    /// Reports the new effects of confinement. `before` is `None` if this apply turns confinement on.
    fn report_confinement(&mut self, before: Option<SectionWithHead<'_>>, after: SectionWithHead<'_>) {
        let of_tenant = |line: String| format!("tenant {}: {line}", after.section.tenant);
        if before.is_none() {
            self.notes
                .extend(confinement::permissions(after.section, &after.confined_regions()).into_iter().map(of_tenant));
        }
        let known = before.map(SectionWithHead::confinement_warnings).unwrap_or_default();
        let new = after.confinement_warnings().into_iter().filter(|line| !known.contains(line));
        self.warnings.extend(new.map(of_tenant));

        let known = before.map(|before| Exposure::of(before.head, before.section, |_| true));
        let is_new = |broker: &NodeId| known.as_ref().is_none_or(|known| !known.contains(broker));
        let exposure = Exposure::of(after.head, after.section, is_new);
        self.warnings.extend(exposure.warning());
        self.notes.extend(exposure.note());
    }
}

/// Returns all lost paths, and the subset that is lost because regions are newly confined.
fn losses(before: SectionWithHead<'_>, after: SectionWithHead<'_>) -> (Vec<LostPaths>, Vec<LostPaths>) {
    let old = before.graph();
    let new = after.graph();
    if old == new {
        return Default::default();
    }
    let staying = &brokers_of(before.head, before.section) & &brokers_of(after.head, after.section);
    let lost = lost_paths(after.section, &staying, &old, &new);
    if lost.is_empty() {
        return Default::default();
    }
    let with_old_confinement = new.clone().confining(&before.section.confined_regions());
    let side_effects = lost_paths(after.section, &staying, &with_old_confinement, &new);
    (lost, side_effects)
}

/// Returns a hazard for each site without a path to its home, if the site or the home is new.
fn isolated_site_hazards(before: Option<SectionWithHead<'_>>, after: SectionWithHead<'_>) -> Vec<Hazard> {
    let mut hazards = Vec::new();
    if after.section.sites().is_empty() {
        return hazards;
    }
    let graph = after.graph();
    for home in after.homes() {
        let reached = graph.reachable_from(home);
        let with_same_home = before.filter(|before| before.homes().contains(home));
        let known: BTreeSet<_> = with_same_home.into_iter().flat_map(SectionWithHead::sites).collect();
        for site in after.sites().filter(|site| !reached.contains(site) && !known.contains(site)) {
            let is_confined = graph.clone().confining(&BTreeSet::new()).connects(home, site);
            let tenant = after.section.tenant.clone();
            hazards.push(Hazard::LoneSite { tenant, site: site.clone(), home: home.clone(), is_confined });
        }
    }
    hazards
}
