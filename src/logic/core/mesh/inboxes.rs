//! Decides which brokers learn of each other's *reply inboxes*, the subscriptions on which clients wait for replies.
//!
//! A reply first follows the [route](crate::delivery::replies) of its request. That route is missing or wrong if a
//! client has reconnected elsewhere, or has passed its inbox on in a payload. So inboxes are also announced as
//! interest.
//!
//! Inboxes are created and removed with every connection, and a fabric can have a thousand sites on metered links. To
//! limit this traffic, brokers are of two kinds. A *thin* broker gets only the inboxes of its own region. A *full*
//! broker gets all inboxes, except those of confined regions.

use std::collections::{BTreeMap, BTreeSet};

use super::routes::{BrokerIndex, Brokers, Routes};
use crate::access::bundle::Section;
use crate::call::is_reply_subject;
use crate::limits::{INBOX_WAIT_MS, INBOX_WAIT_MS_MIN};
use crate::name::{Label, NodeId, REPLY_TOKEN};

/// Returns true for the name or filter of a reply inbox: `_INBOX` and a literal second token. The replies to
/// [calls](crate::call) need no inbox, because their names contain their broker.
#[inline]
#[must_use]
pub fn is_inbox(text: &str) -> bool {
    let Some(rest) = text.strip_prefix(REPLY_TOKEN).and_then(|rest| rest.strip_prefix('.')) else { return false };
    let is_wildcard = matches!(rest.as_bytes(), [b'*' | b'>'] | [b'*', b'.', ..]);
    !is_wildcard && !is_reply_subject(text)
}

/// The brokers with which the local broker exchanges the inboxes of one tenant. All brokers derive their scopes from
/// the same signed section.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct InboxScope {
    /// True if this broker is thin.
    pub(crate) is_thin: bool,
    /// Brokers that receive the local inboxes.
    pub(crate) readers: BTreeSet<BrokerIndex>,
    /// Brokers that the local broker follows for their inboxes, even if they have no other subscribers.
    pub(crate) origins: BTreeSet<BrokerIndex>,
}

impl InboxScope {
    /// Returns the scope of the broker `own`. `edges` are those of the tenant, with their ends.
    pub(crate) fn new(
        section: &Section,
        brokers: &Brokers,
        own: BrokerIndex,
        edges: &[(&Label, [BrokerIndex; 2])],
    ) -> Self {
        let mut scope = Self::default();
        let Some(own_name) = brokers.name(own) else { return scope };
        let site_regions: BTreeSet<&Label> = section.distant_sites().map(|(_, region)| region).collect();
        let confines_sites = section.confines_sites();
        let metered_leaves = metered_leaves(section, edges);
        let is_confined = |name: &NodeId| confines_sites && site_regions.contains(name.region());
        let is_metered_leaf =
            |broker: BrokerIndex, name: &NodeId| metered_leaves.contains(&broker) && !is_home(section, name);
        scope.is_thin = site_regions.contains(own_name.region()) || is_metered_leaf(own, own_name);

        for other in edges.iter().flat_map(|(_, ends)| *ends).filter(|end| *end != own) {
            let Some(name) = brokers.name(other) else { continue };
            let is_same_region = name.region() == own_name.region();
            let is_metered = is_metered_leaf(other, name);
            let is_thin = site_regions.contains(name.region()) || is_metered;
            // Across regions, only a full broker gets inboxes, and only those of an unconfined broker.
            if is_same_region || (!is_thin && !is_confined(own_name)) {
                scope.readers.insert(other);
            }
            // Metered leaves are not followed, because lease renewals would cause traffic even if they have no client.
            if !is_metered && (is_same_region || (!scope.is_thin && !is_confined(name))) {
                scope.origins.insert(other);
            }
        }
        scope
    }
}

/// Returns true if `broker` belongs to the tenant's home.
fn is_home(section: &Section, broker: &NodeId) -> bool {
    section.streams.as_ref().is_some_and(|terms| terms.home.contains(broker))
}

/// Returns the brokers that have only metered edges. The centre of a star of such edges is excluded. It is recognised
/// by having more neighbours than one of its neighbours.
fn metered_leaves(section: &Section, edges: &[(&Label, [BrokerIndex; 2])]) -> BTreeSet<BrokerIndex> {
    let metered: BTreeSet<&str> = section.metered_edges().collect();
    let mut neighbours: BTreeMap<BrokerIndex, BTreeSet<BrokerIndex>> = BTreeMap::new();
    for &(_, [a, b]) in edges {
        neighbours.entry(a).or_default().insert(b);
        neighbours.entry(b).or_default().insert(a);
    }
    let degree = |broker: BrokerIndex| neighbours.get(&broker).map_or(0, BTreeSet::len);

    let mut leaves: BTreeSet<BrokerIndex> = neighbours.keys().copied().collect();
    for &(name, [a, b]) in edges {
        for (end, peer) in [(a, b), (b, a)] {
            if !metered.contains(name.as_str()) || degree(end) > degree(peer) {
                leaves.remove(&end);
            }
        }
    }
    leaves
}

/// Request to which a broker's first reply belongs. It decides how long that reply waits for other brokers' inboxes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InboxWait {
    /// Broker from which the request came, if its route is known.
    pub requester: Option<BrokerIndex>,
    /// Age of that route, in milliseconds.
    pub age_ms: Option<u64>,
}

impl InboxWait {
    /// Returns the longest wait for the inboxes of `origin`, in milliseconds. It is short where possible, because
    /// client libraries give up on a request after as little as 500 ms.
    pub(crate) fn limit_ms(self, origin: BrokerIndex, routes: &Routes) -> u64 {
        // A caller reconnects within its region, so it may already be at another broker there.
        if let Some(requester) = self.requester
            && requester != origin
            && routes.region(requester) == routes.region(origin)
        {
            return INBOX_WAIT_MS;
        }
        // The older a request is, the more likely its caller has moved, and the less a wait matters.
        self.age_ms.unwrap_or(INBOX_WAIT_MS).clamp(INBOX_WAIT_MS_MIN, INBOX_WAIT_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::bundle::{Home, Site, StreamTerms};
    use crate::fixtures::{node, section};
    use crate::name::SiteName;

    const NAMES: [&str; 5] = ["hq/a", "north/b", "plant/c", "plant/d", "ship/e"];

    /// Returns the readers and the origins of a broker in a star around `hq/a`. `plant/c` is a site.
    fn scope(own: &str, metered: &[&str], confines: bool) -> [String; 2] {
        let brokers = Brokers::new(NAMES.map(node), &node(own));
        let labels = ["b", "c", "d", "e"].map(|name| Label::parse(name).unwrap());
        let edges: Vec<_> = labels.iter().zip(1..).map(|(name, end)| (name, [0, end].map(BrokerIndex))).collect();
        let mut section = section("acme", &[]);
        section.set_streams(Some(StreamTerms::new(Home::parse_cell("hq/a,hq/x").unwrap())));
        section.set_sites(vec![Site::new(SiteName::parse("plant").unwrap(), node("plant/c"))]);
        section.set_metered_edges(&labels.iter().filter(|name| metered.contains(&name.as_str())).collect());
        if confines {
            section.confine_sites();
        }
        let scope = InboxScope::new(&section, &brokers, brokers.own().unwrap(), &edges);
        let letter = |broker: &BrokerIndex| brokers.name(*broker).unwrap().agent().to_string();
        [scope.readers, scope.origins].map(|set| set.iter().map(letter).collect())
    }

    #[test]
    fn only_full_brokers_and_the_own_region_get_an_inbox() {
        assert_eq!(scope("hq/a", &[], false), ["be", "bcde"]);
        assert_eq!(scope("hq/a", &["e"], false), ["b", "bcd"]);
        assert_eq!(scope("hq/a", &["b", "c", "d", "e"], false), ["", ""]);
        assert_eq!(scope("plant/c", &["e"], false), ["abd", "d"]);
        assert_eq!(scope("ship/e", &["e"], false), ["ab", ""]);
    }

    #[test]
    fn no_inbox_crosses_the_border_of_a_confined_region() {
        assert_eq!(scope("hq/a", &[], true), ["be", "be"]);
        assert_eq!(scope("plant/d", &[], true), ["c", "c"]);
    }

    #[test]
    fn a_first_reply_waits_longest_for_the_other_brokers_of_its_callers_region() {
        let brokers = Brokers::new(NAMES.map(node), &node("hq/a"));
        let [north, caller, neighbour] = ["north/b", "plant/c", "plant/d"].map(|name| brokers.index(&node(name)));
        let routes = Routes::default().with_brokers(brokers.into());
        let limits = |requester, age_ms| {
            let wait = InboxWait { requester, age_ms };
            [north, caller, neighbour].map(|origin| wait.limit_ms(origin.unwrap(), &routes))
        };
        assert_eq!(limits(caller, Some(0)), [INBOX_WAIT_MS_MIN, INBOX_WAIT_MS_MIN, INBOX_WAIT_MS]);
        assert_eq!(limits(caller, Some(600)), [600, 600, INBOX_WAIT_MS]);
        assert_eq!(limits(caller, Some(60_000)), [INBOX_WAIT_MS; 3]);
        assert_eq!(limits(None, None), [INBOX_WAIT_MS; 3]);
    }

    #[test]
    fn an_inbox_has_a_literal_second_token() {
        for text in ["_INBOX.a", "_INBOX.a.*", "_INBOX.a.>", "_INBOX.*a"] {
            assert!(is_inbox(text), "{text}");
        }
        for text in ["_INBOX", "_INBOX.>", "_INBOX.*", "_INBOX.*.a", "_INBOXES.a", "a._INBOX.b", "_INBOX.$grant.>"] {
            assert!(!is_inbox(text), "{text}");
        }
    }
}
