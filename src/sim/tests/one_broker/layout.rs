//! Draws a mesh of regions and sites, and says which documented difference applies between two of its brokers.

use glocal_core::name::NodeId;

use crate::graph::Ends;
use crate::plan::Plan;
use crate::random::Random;

/// Rows of the manual's table of differences.
const AT_THIN_BROKER: &str = "a reply at a site or behind a metered edge";
const ACROSS_BORDER: &str = "a reply across the border of a confined region";
pub(super) const GROUP_SHARES: &str = "members of a queue group in several regions";
pub(super) const FIRST_MEMBER: &str = "a queue group's member at a broker without other subscribers";
/// The rows that excuse an observation.
pub(super) const EXCUSES: [&str; 4] = [AT_THIN_BROKER, ACROSS_BORDER, GROUP_SHARES, FIRST_MEMBER];
/// The other rows. Scripts follow their remedies, so they need no excuse.
pub(super) const AVOIDED: [&str; 9] = [
    "a request without responders",
    "a reply to a caller behind a metered edge",
    "a burst of `live` jobs for a member behind a slow link",
    "an outage of more than 30 s, or 5 s in `live` and `tele`",
    "a subscription that a third party waits for",
    "a subscription while its route changes",
    "an inbox in a payload",
    "a response of a store",
    "`live` and `tele` during a restart",
];

#[derive(Debug)]
pub(super) struct Layout {
    /// Region of each broker. A region has one or two brokers, with consecutive numbers.
    pub(super) regions: Vec<usize>,
    edges: Vec<Ends>,
    /// For each edge, its delay in microseconds, and its rate in kbit/s if it is slow.
    pub(super) links: Vec<(u64, Option<usize>)>,
    sites: Vec<usize>,
    confines_sites: bool,
}

impl Layout {
    pub(super) fn draw(random: &mut Random) -> Self {
        let mut layout = Self {
            regions: Vec::new(),
            edges: Vec::new(),
            links: Vec::new(),
            sites: Vec::new(),
            confines_sites: random.chance(40),
        };
        let full_regions = random.between(2, 3);
        let mut full_brokers = 0;
        for region in 0..full_regions + random.below(3) {
            let first = layout.regions.len();
            for broker in first..first + random.between(1, 2) {
                layout.regions.push(region);
                if broker > first {
                    layout.join([first, broker], (0, None));
                }
                if region > 0 && (broker == first || random.chance(50)) {
                    let rate = random.chance(40).then(|| random.between(128, 2_000));
                    let link = (random.below(15_000) as u64, rate);
                    layout.join([random.below(full_brokers), broker], link);
                }
            }
            if region < full_regions {
                full_brokers = layout.regions.len();
            } else {
                layout.sites.push(first);
            }
        }
        layout
    }

    /// Returns a hub, with the first edge to a region and the second one to a site.
    pub(super) fn star_with_site(confines_sites: bool) -> Self {
        Self {
            regions: vec![0, 1, 2],
            edges: vec![[0, 1], [0, 2]],
            links: vec![(0, None); 2],
            sites: vec![2],
            confines_sites,
        }
    }

    fn join(&mut self, ends: Ends, link: (u64, Option<usize>)) {
        self.edges.push(ends);
        self.links.push(link);
    }

    pub(super) fn plan(&self) -> Plan {
        let mut plan = Plan::fixed(&self.edges, &[1]);
        let name = |(broker, region): (usize, &usize)| NodeId::parse(&format!("r{region}/b{broker}")).unwrap();
        plan.nodes = self.regions.iter().enumerate().map(name).collect();
        plan.sites.clone_from(&self.sites);
        plan.confines_sites = self.confines_sites;
        for (edge, (delay_micros, _)) in plan.edges.iter_mut().zip(&self.links) {
            edge.delay_micros = *delay_micros;
        }
        plan
    }

    /// Returns the other broker of a broker's region, or the broker itself if it is alone.
    pub(super) fn mate(&self, broker: usize) -> usize {
        (0..self.regions.len()).find(|other| *other != broker && self.share_region(broker, *other)).unwrap_or(broker)
    }

    pub(super) fn share_region(&self, one: usize, other: usize) -> bool {
        self.regions[one] == self.regions[other]
    }

    fn is_site(&self, broker: usize) -> bool {
        self.sites.iter().any(|site| self.share_region(*site, broker))
    }

    /// Returns the reason why a reply that does not follow the route of its request may be lost.
    pub(super) fn exception_without_route(&self, replier: usize, caller: usize) -> Option<&'static str> {
        self.exception_of_forwarding(&[replier, caller])
            .or_else(|| (self.is_site(replier) && !self.share_region(replier, caller)).then_some(AT_THIN_BROKER))
    }

    /// Returns the reason why even a direct reply may be lost: it can reach a confined region at another border.
    pub(super) fn exception_of_request(&self, caller: usize, service: usize) -> Option<&'static str> {
        let is_border = |[a, b]: &&Ends| self.share_region(*a, caller) != self.share_region(*b, caller);
        let has_two_borders = self.edges.iter().filter(is_border).count() > 1;
        self.exception_of_forwarding(&[caller, service]).filter(|_| self.is_site(caller) && has_two_borders)
    }

    /// Returns the reason why a request that passes these brokers may not inherit its route.
    pub(super) fn exception_of_forwarding(&self, brokers: &[usize]) -> Option<&'static str> {
        let is_one_region = brokers.iter().all(|broker| self.share_region(*broker, brokers[0]));
        let has_confined = self.confines_sites && brokers.iter().any(|broker| self.is_site(*broker));
        (has_confined && !is_one_region).then_some(ACROSS_BORDER)
    }
}
