//! Draws a tiered fabric and its changes, writes its plan, and models the permissions of its clients.
//!
//! All clients of the owner may use the subject `everywhere`, and only those in the region of its home `central`.

use std::collections::BTreeSet;

use glocal_core::name::NodeId;

use crate::graph::Ends;
use crate::random::Random;

/// The owner of the subjects, the holder of its grants, and the superusers.
pub(super) const TENANTS: [&str; 3] = ["tenant0", "tenant1", "root"];
pub(super) const OWNER: usize = 0;
const PARTNER: usize = 1;
pub(super) const SUPERUSERS: usize = 2;
/// Broker of the owner's home.
pub(super) const HOME: usize = 0;

#[derive(Debug)]
pub(super) struct Layout {
    /// Brokers in the order of their names, which is also that of their tiers.
    pub(super) brokers: Vec<NodeId>,
    pub(super) edges: Vec<Ends>,
    /// Edges that do not allow the owner.
    pub(super) closed: BTreeSet<usize>,
    sites: BTreeSet<usize>,
    confines_sites: bool,
    has_grants: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    AddSite(usize),
    RemoveSite,
    ToggleConfinement,
    ToggleEdge,
    ToggleGrants,
}

impl Change {
    pub(super) const fn new_site(self) -> Option<usize> {
        if let Self::AddSite(broker) = self { Some(broker) } else { None }
    }

    /// Returns true if the change can confine a region.
    pub(super) const fn confines(self) -> bool {
        matches!(self, Self::AddSite(_) | Self::ToggleConfinement)
    }
}

impl Layout {
    pub(super) fn draw(random: &mut Random) -> Self {
        let mut brokers = Vec::new();
        let mut edges = BTreeSet::new();
        let mut above = 0..1;
        for (tier, count_max) in [("global", 2), ("relay", 3), ("site", 3)] {
            let first = brokers.len();
            let mut region = 0;
            for number in first..first + random.between(count_max - 1, count_max) {
                region += usize::from(random.chance(60));
                brokers.push(NodeId::parse(&format!("{tier}{region}/b{number}")).unwrap());
                if number == HOME {
                    continue;
                }
                edges.insert([above.start + random.below(above.len()), number]);
                if random.chance(30) {
                    edges.insert([random.below(number), number]);
                }
            }
            above = first..brokers.len();
        }
        Self {
            closed: (0..edges.len()).filter(|_| random.chance(8)).collect(),
            sites: above.filter(|_| random.chance(70)).collect(),
            confines_sites: random.chance(80),
            has_grants: random.chance(80),
            edges: edges.into_iter().collect(),
            brokers,
        }
    }

    pub(super) fn change(&mut self, random: &mut Random) -> Change {
        match random.below(10) {
            0..5 => {
                let broker = random.between(1, self.brokers.len() - 1);
                if toggle(&mut self.sites, broker) { Change::AddSite(broker) } else { Change::RemoveSite }
            }
            5..8 => {
                toggle(&mut self.closed, random.below(self.edges.len()));
                Change::ToggleEdge
            }
            8 => {
                self.confines_sites = !self.confines_sites;
                Change::ToggleConfinement
            }
            _ => {
                self.has_grants = !self.has_grants;
                Change::ToggleGrants
            }
        }
    }

    pub(super) fn number(&self, name: &str) -> usize {
        self.brokers.iter().position(|broker| broker.to_string() == name).unwrap()
    }

    pub(super) fn may_read(&self, tenant: usize, broker: usize, subject: &str) -> bool {
        let is_for_region = subject == "everywhere" || self.share_region(broker, HOME);
        match tenant {
            OWNER => is_for_region,
            PARTNER if !self.has_grants => false,
            _ => is_for_region || !self.is_confined(broker),
        }
    }

    pub(super) fn may_write(&self, tenant: usize, broker: usize, subject: &str) -> bool {
        let is_unproved = tenant == SUPERUSERS && self.is_confined(broker);
        self.may_read(tenant, broker, subject) && !is_unproved
    }

    fn is_confined(&self, broker: usize) -> bool {
        let has_site = self.sites.iter().any(|site| self.share_region(*site, broker));
        self.confines_sites && has_site && !self.share_region(broker, HOME)
    }

    fn share_region(&self, one: usize, other: usize) -> bool {
        self.brokers[one].region() == self.brokers[other].region()
    }

    /// Returns the text of the plan.
    pub(super) fn text(&self) -> String {
        let regions: BTreeSet<_> = self.brokers.iter().map(|broker| broker.region().as_str()).collect();
        let regions = Vec::from_iter(regions);
        let home = &self.brokers[HOME];
        let mut tables = vec!["fabric = 'sim'\noperator = 'ops'\nsuperusers = ['root']\nresigner = 'off'".to_owned()];
        tables.extend(regions.iter().map(|region| format!("[[region]]\nname = '{region}'")));
        for broker in &self.brokers {
            let role = if broker.region().as_str().starts_with("global") { "global" } else { "region" };
            tables
                .push(format!("[[node]]\nname = '{broker}'\nrole = '{role}'\nhosts = ['{}.example']", broker.agent()));
        }
        for (number, ends) in self.edges.iter().enumerate() {
            let [accept, dial] = ends.map(|end| &self.brokers[end]);
            let tenants = if self.closed.contains(&number) { "'tenant1'" } else { "'tenant0', 'tenant1'" };
            tables.push(format!(
                "[[edge]]\nname = 'e{number}'\ndial = '{dial}'\naccept = '{accept}'\ntenants = [{tenants}]"
            ));
        }
        for id in &TENANTS[PARTNER..] {
            tables.push(format!("[[tenant]]\nid = '{id}'\nregions = {regions:?}\nhome = 'off'"));
        }
        tables.push(format!("[[tenant]]\nid = 'tenant0'\nregions = {regions:?}\nhome = '{home}'"));
        tables.push(format!("confine_sites = {}", self.confines_sites));
        for site in &self.sites {
            tables.push(format!("[[tenant.site]]\nname = 's{site}'\nbroker = '{}'", self.brokers[*site]));
        }
        for access in ["read", "write"] {
            let rule = format!("[[rule]]\ntenant = 'tenant0'\neffect = 'allow'\naccess = '{access}'");
            tables.push(format!("{rule}\nfilter = 'everywhere'"));
            tables.push(format!("{rule}\nfilter = 'central'\nregion = '{}'", home.region()));
        }
        if self.has_grants {
            tables.push(
                "[[grant]]\nname = 'all'\nfrom = 'tenant0'\nto = 'tenant1'\naccess = 'any'\nfilter = '*'".to_owned(),
            );
        }
        tables.join("\n")
    }
}

/// Returns true if the set has the item afterwards.
fn toggle(set: &mut BTreeSet<usize>, item: usize) -> bool {
    !set.remove(&item) && set.insert(item)
}
