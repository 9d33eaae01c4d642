//! Finds the brokers that a network partition makes unreachable for a tenant, each with the failed connection on the
//! path to it.

use std::collections::BTreeMap;

use super::BrokerIndex;
use crate::limits::OUTAGE_REMEMBERED_MS;
use crate::name::Label;
use crate::time::Time;

/// Edge that may carry the tenants, whether it is up or not.
pub(crate) type PlannedEdge<'e> = (&'e Label, [BrokerIndex; 2]);

#[derive(Clone, Debug)]
struct Outage {
    /// Edge that is down between the reached brokers and this one.
    edge: Label,
    /// Start of the outage. It is `None` until [`Cuts::continue_from`] has set it.
    since: Option<Time>,
    /// True until the outage has lasted for [`OUTAGE_REMEMBERED_MS`].
    is_remembered: bool,
}

impl Outage {
    fn has_expired(&self, now: Time) -> bool {
        self.since.is_some_and(|since| now >= since.plus_millis(OUTAGE_REMEMBERED_MS))
    }
}

/// Brokers that a partition makes unreachable.
#[derive(Debug, Default)]
pub struct Outages(BTreeMap<BrokerIndex, Outage>);

impl Outages {
    /// Finds the brokers behind the edges that lead away from the reached ones.
    pub(crate) fn find<'e>(
        edges: impl Iterator<Item = PlannedEdge<'e>>,
        is_reached: impl Fn(BrokerIndex) -> bool,
    ) -> Self {
        let mut borders = Vec::new();
        let mut neighbours: BTreeMap<BrokerIndex, Vec<BrokerIndex>> = BTreeMap::new();
        for (name, [a, b]) in edges {
            match (is_reached(a), is_reached(b)) {
                (true, true) => {}
                (true, false) => borders.push((name, b)),
                (false, true) => borders.push((name, a)),
                (false, false) => {
                    neighbours.entry(a).or_default().push(b);
                    neighbours.entry(b).or_default().push(a);
                }
            }
        }

        // The search is breadth first, so each broker gets the edge that is nearest to it.
        let mut outages = BTreeMap::new();
        let mut next = std::collections::VecDeque::from(borders);
        while let Some((edge, broker)) = next.pop_front() {
            if outages.contains_key(&broker) {
                continue;
            }
            outages.insert(broker, Outage { edge: edge.clone(), since: None, is_remembered: true });
            next.extend(neighbours.get(&broker).into_iter().flatten().map(|behind| (edge, *behind)));
        }
        Self(outages)
    }

    /// Takes over the times at which the outages began. New outages begin `now`.
    pub(super) fn continue_from(&mut self, before: &Self, now: Time) {
        for (broker, outage) in &mut self.0 {
            let earlier = before.0.get(broker).and_then(|outage| outage.since);
            outage.since = [outage.since, earlier, Some(now)].into_iter().flatten().min();
            outage.is_remembered = !outage.has_expired(now);
        }
    }

    /// Returns true if no broker is cut off.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the edge that is down on the path to `broker`, if that broker is cut off.
    #[must_use]
    pub fn edge(&self, broker: BrokerIndex) -> Option<&Label> {
        self.0.get(&broker).map(|outage| &outage.edge)
    }

    /// Returns true if `broker` is cut off, and its subscribers still count.
    #[must_use]
    pub fn remembers(&self, broker: BrokerIndex) -> bool {
        self.0.get(&broker).is_some_and(|outage| outage.is_remembered)
    }

    /// Returns true if it is time to forget the subscribers of a broker.
    pub(super) fn is_outdated(&self, now: Time) -> bool {
        self.0.values().any(|outage| outage.is_remembered && outage.has_expired(now))
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.visible().eq(other.visible())
    }

    /// Returns the fields that affect routing, which are all but the start times.
    fn visible(&self) -> impl Iterator<Item = (BrokerIndex, &Label, bool)> {
        self.0.iter().map(|(broker, outage)| (*broker, &outage.edge, outage.is_remembered))
    }
}
