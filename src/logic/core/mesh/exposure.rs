//! Finds the brokers that stay trusted for a whole tenant although it has `confine_sites`. The setting confines only
//! regions with a site of that tenant, so a broker that is only another tenant's site is not confined for it.

use std::collections::{BTreeMap, BTreeSet};

use super::reachability::{Graph, brokers_of, lost_paths};
use crate::access::bundle::{Head, Section};
use crate::name::{Label, NodeId, TenantId};
use crate::text::first_few;

/// Maximum number of brokers in one sentence.
const LISTED_BROKERS_MAX: usize = 20;

/// The unconfined brokers of a tenant outside the region of its home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exposure {
    tenant: TenantId,
    /// Brokers that a site would confine without further effects.
    leaves: BTreeSet<NodeId>,
    /// Brokers of the regions on which the paths of others depend.
    relays: BTreeSet<NodeId>,
}

impl Exposure {
    /// Returns the unconfined brokers for which `is_chosen` returns true. A tenant without `confine_sites` or without a
    /// home has none.
    pub fn of(head: &Head, section: &Section, is_chosen: impl Fn(&NodeId) -> bool) -> Self {
        let mut exposure = Self { tenant: section.tenant.clone(), leaves: BTreeSet::new(), relays: BTreeSet::new() };
        let Some(terms) = &section.streams else { return exposure };
        if !section.confines_sites() {
            return exposure;
        }

        let graph = Graph::of_tenant(head, section);
        let brokers = brokers_of(head, section);
        let confined = section.confined_regions();

        // Group the tenant's unconfined brokers by region, except those in a region of the home.
        let mut regions: BTreeMap<&Label, Vec<&NodeId>> = BTreeMap::new();
        for &broker in &brokers {
            let region = broker.region();
            let is_at_home = terms.home.brokers().iter().any(|home| home.region() == region);
            let has_edge = graph.neighbours(broker).next().is_some();
            if has_edge && !is_at_home && !confined.contains(region) {
                regions.entry(region).or_default().push(broker);
            }
        }
        regions.retain(|_, members| members.iter().any(|broker| is_chosen(broker)));

        // A region is a relay if confining it would break a path. That needs at least two edges out of the region.
        for (region, members) in regions {
            let neighbours = members.iter().flat_map(|broker| graph.neighbours(*broker));
            let exits = neighbours.filter(|other| other.region() != region).count();
            let is_relay = exits > 1 && {
                let with_site = graph.clone().confining(&confined.iter().copied().chain([region]).collect());
                !lost_paths(section, &brokers, &graph, &with_site).is_empty()
            };
            let list = if is_relay { &mut exposure.relays } else { &mut exposure.leaves };
            list.extend(members.into_iter().filter(|broker| is_chosen(broker)).cloned());
        }
        exposure
    }

    /// Returns true if a broker is among the unconfined ones.
    #[must_use]
    pub fn contains(&self, broker: &NodeId) -> bool {
        self.leaves.contains(broker) || self.relays.contains(broker)
    }

    /// Returns the warning about the brokers that could be confined, with the command that does it.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let first = self.leaves.first()?;
        let tenant = &self.tenant;
        let brokers = first_few(self.leaves.iter(), LISTED_BROKERS_MAX);
        Some(format!(
            "confine_sites of '{tenant}' does not confine {brokers}, so a thief there could act for the whole tenant. \
             Only a region with a site of '{tenant}' is confined; unless it must relay for others, the operator can run \
             'glocal fabric add site {tenant} {first}'"
        ))
    }

    /// Returns the note about the relays, which must stay unconfined.
    #[must_use]
    pub fn note(&self) -> Option<String> {
        if self.relays.is_empty() {
            return None;
        }
        let brokers = first_few(self.relays.iter(), LISTED_BROKERS_MAX);
        Some(format!(
            "confine_sites of '{}' does not confine its relays, which stay trusted for the whole tenant: {brokers}",
            self.tenant
        ))
    }
}
