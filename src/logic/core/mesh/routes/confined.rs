//! The brokers of a tenant's [confined regions](Confinement), as one broker sees them.
//!
//! Such a region relays nothing for the tenant: a path that enters it ends there. Brokers of the same region trust each
//! other.

use std::collections::{BTreeMap, BTreeSet};

use super::{BrokerIndex, Brokers};
use crate::access::bundle::{Confinement, Region};
use crate::name::Label;

/// The confined brokers of one tenant.
#[derive(Debug, PartialEq, Eq)]
pub struct Confined {
    confinement: Confinement,
    regions: BTreeMap<BrokerIndex, Label>,
    own: BrokerIndex,
    /// If this broker is confined: the other confined regions that may read nothing that its own may write.
    unrelated: BTreeSet<Label>,
}

impl Confined {
    pub(crate) fn new(confinement: Confinement, brokers: &Brokers, own: BrokerIndex) -> Self {
        let confined = brokers.iter().filter(|(name, _)| confinement.region(name.region()).is_some());
        let regions: BTreeMap<_, _> = confined.map(|(name, index)| (index, name.region().clone())).collect();
        let mut unrelated = BTreeSet::new();
        if let Some(own) = regions.get(&own).and_then(|name| confinement.region(name)) {
            let others =
                regions.values().filter(|name| *name != own.name()).filter_map(|name| confinement.region(name));
            unrelated.extend(others.filter(|other| !own.may_reach(*other)).map(|other| other.name().clone()));
        }
        Self { confinement, regions, own, unrelated }
    }

    /// Returns the region of a broker, if that is confined and not this broker's own.
    #[must_use]
    pub fn region_of(&self, broker: BrokerIndex) -> Option<Region<'_>> {
        let name = self.regions.get(&broker).filter(|name| self.regions.get(&self.own) != Some(name))?;
        self.confinement.region(name)
    }

    /// Returns true if this broker is confined, and another one is outside its region.
    pub(super) fn is_outwards(&self, broker: BrokerIndex) -> bool {
        self.regions.get(&self.own).is_some_and(|own| self.regions.get(&broker) != Some(own))
    }

    /// Returns true if the border of a confined region lies between this broker and another one.
    #[must_use]
    pub fn is_across(&self, broker: BrokerIndex) -> bool {
        self.regions.get(&broker) != self.regions.get(&self.own)
    }

    /// Returns a confined region by its name.
    pub(crate) fn region(&self, name: &Label) -> Option<Region<'_>> {
        self.confinement.region(name)
    }

    /// Returns the region of a site, if that is confined.
    #[must_use]
    pub fn of_site(&self, site: &str) -> Option<Region<'_>> {
        self.confinement.of_site(site)
    }

    /// Returns true if no message of this broker can be for the subscribers of another one.
    pub(crate) fn is_unrelated(&self, broker: BrokerIndex) -> bool {
        self.regions.get(&broker).is_some_and(|name| self.unrelated.contains(name))
    }

    /// Returns the region of each confined broker.
    pub(crate) const fn regions(&self) -> &BTreeMap<BrokerIndex, Label> {
        &self.regions
    }

    /// Returns true if a hop can be part of a path between `start` and the origin of a message. This accepts more than
    /// [`Transit`](crate::mesh::reachability::Transit), because any edge within a region may have been down at the
    /// time.
    pub(super) fn may_have_passed(&self, start: BrokerIndex, from: BrokerIndex, to: BrokerIndex) -> bool {
        let Some(region) = self.regions.get(&from) else { return true };
        [start, to].iter().any(|broker| self.regions.get(broker) == Some(region))
    }
}
