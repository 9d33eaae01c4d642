//! Turns the measurements of this broker's own edges into their [metrics and costs](crate::mesh::cost).
//!
//! A broker sees only its own queues, but a flood in either direction delays the round trip. So neighbours tell each
//! other their [`Load`] when it changes.

use std::collections::BTreeMap;

use super::{LinkMessage, LinkState, NeighbourMessage, OwnEdge, Topology};
use crate::limits::{LINK_COST_MAX, TUNNEL_METRIC};
use crate::mesh::cost::distance::Distance;
use crate::mesh::cost::loss::Loss;
use crate::mesh::cost::penalty::Penalties;
use crate::mesh::cost::{CostParts, PathReport};
use crate::mesh::edge::EdgeKey;
use crate::mesh::routes::{self, BrokerIndex, RouteEdge};
use crate::name::Label;
use crate::time::Time;

/// Time for which a queue affects the samples after it has gone, in milliseconds. A smoothed round trip falls slowly.
const LOAD_MS: u64 = 10_000;
/// Time after a silence in which its losses and its backlog are still reported, in milliseconds.
const SILENCE_AFTERMATH_MS: u64 = 2_000;

/// Load at one end of an edge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Load {
    /// No queue.
    #[default]
    Idle,
    /// Another edge of the broker is congested. The two edges may share a line.
    Nearby,
    /// This edge has a standing queue.
    Saturated,
}

/// Measurements of one edge, and their effects.
#[derive(Debug, Default)]
pub(super) struct Quality {
    pub(super) distance: Distance,
    loss: Loss,
    penalties: Penalties,
    /// Time until which this end counts as saturated.
    saturated_until: Time,
    /// Time until which the edge counts as congested: under load, and with a queue in the network.
    congested_until: Time,
    /// Time until which measurements show a past silence.
    disturbed_until: Time,
    pub(super) peer_load: Load,
    /// Load that the peer knows of.
    announced_load: Load,
    /// True if the bundle has another path between the ends. It is `None` until a decision needs it.
    pub(super) has_alternative: Option<bool>,
}

impl Quality {
    /// Forgets the measurements of the previous bridge. Losses and penalties belong to the link, and stay.
    pub(super) fn restart(&mut self) {
        self.distance.restart();
        self.loss.discard_waiting();
        self.peer_load = Load::Idle;
        self.announced_load = Load::Idle;
    }

    fn is_saturated_at_an_end(&self, now: Time) -> bool {
        now < self.saturated_until || self.peer_load == Load::Saturated
    }
}

impl Topology {
    /// Notes that messages have been waiting for an edge of this broker. Must be called about once a second while that
    /// lasts.
    pub fn note_saturation(&mut self, key: EdgeKey) {
        let now = self.ticked_at;
        if let Some(own) = self.own_edges.get_mut(&key).filter(|own| own.is_measurable(now)) {
            own.quality.saturated_until = now.plus_millis(LOAD_MS);
        }
    }

    /// Notes the measurements of an edge of this broker.
    pub fn measured(&mut self, key: EdgeKey, report: PathReport) {
        let now = self.ticked_at;
        let Some(own) = self.own_edges.get_mut(&key).filter(|own| own.is_measurable(now)) else { return };
        let quality = &mut own.quality;
        let is_saturated = quality.is_saturated_at_an_end(now);
        let is_under_load = is_saturated || quality.peer_load == Load::Nearby || now < self.congested_until;
        let is_burst = report
            .fastest_micros
            .is_some_and(|fastest| fastest < report.rtt_micros && quality.distance.is_confirmed_by(fastest));
        quality.distance.add(report.rtt_micros, is_under_load || is_burst);

        if is_under_load && quality.distance.shows_queue() {
            quality.congested_until = now.plus_millis(LOAD_MS);
            quality.loss.discard_waiting();
            // Nearby load does not count here, or two neighbours would keep each other congested for ever.
            if is_saturated {
                self.congested_until = quality.congested_until;
            }
            return;
        }
        quality.loss.add(report, is_saturated, now);
        quality.penalties.note_loss(&quality.loss, now);
    }

    /// Notes that an edge of this broker has fallen silent, or that its bridge broke without a silence.
    pub fn note_failure(&mut self, key: EdgeKey) {
        let now = self.ticked_at;
        // A silent bridge that ends has failed once.
        let Some(own) = self.own_edges.get_mut(&key).filter(|own| own.is_up && !own.is_silent) else { return };
        own.quality.loss.discard_waiting();
        if now >= own.quality.congested_until {
            own.quality.penalties.note_failure(now);
        }
        self.update_metric(key);
        self.announce_cost(key, now);
    }

    /// Returns the parts of the cost of each edge of this broker.
    #[must_use]
    pub fn cost_parts(&self) -> BTreeMap<&Label, CostParts> {
        self.own_edges.values().map(|own| (&own.name, self.parts_of(own))).collect()
    }

    fn parts_of(&self, own: &OwnEdge) -> CostParts {
        let now = self.ticked_at;
        let [loss, flapping] = own.penalties(now);
        let measured = own.quality.distance.cost();
        let announced = match self.edges.get(own.index).and_then(|edge| edge.state.as_ref()) {
            Some(LinkState::Up { cost, .. }) => cost.checked_sub(own.metric.max(own.peer_metric).saturating_add(1)),
            _ => None,
        };
        // The announced distance may differ by jitter. A large remainder belongs to a metric that has just changed.
        let plausible_max = 2 * measured + 2;
        let distance = announced.filter(|announced| *announced <= plausible_max).unwrap_or(measured);
        let left_ms = own.quality.penalties.until().micros_since(now) / 1000;
        CostParts {
            distance,
            stated: own.stated,
            tunnel: own.tunnel_metric(),
            loss,
            flapping,
            peer: own.peer_metric.saturating_sub(own.metric),
            loss_permille: own.quality.loss.recent_permille(),
            penalty_left_ms: if loss + flapping > 0 { Some(left_ms) } else { None },
        }
    }

    /// Computes the metric of an edge again. The peer learns of a change from a repeated proposal, which keeps the
    /// epoch.
    pub(super) fn update_metric(&mut self, key: EdgeKey) {
        let now = self.ticked_at;
        if self.own_edges.get(&key).is_some_and(|own| now < own.quality.penalties.until()) {
            self.search_alternative(key);
        }
        let Some(own) = self.own_edges.get_mut(&key) else { return };
        let [loss, flapping] = own.penalties(now);
        let metric = own.stated.sum().saturating_add(own.tunnel_metric() + loss + flapping);
        let is_changed = own.metric != metric;
        own.metric = metric;
        if is_changed && own.is_up {
            own.has_new_metric = true;
            own.messages.push(LinkMessage::Neighbour(NeighbourMessage::Propose { epoch: own.proposed, metric }));
        }
    }

    /// Informs the peer of an edge of a changed load. Nearby load matters only where routes have a choice, so a hub
    /// does not announce it to its sites.
    pub(super) fn announce_load(&mut self, key: EdgeKey) {
        let now = self.ticked_at;
        let is_near_congestion = now < self.congested_until && self.search_alternative(key);
        let Some(own) = self.own_edges.get_mut(&key) else { return };
        let load = if now < own.quality.saturated_until {
            Load::Saturated
        } else if is_near_congestion {
            Load::Nearby
        } else {
            Load::Idle
        };
        if own.quality.announced_load != load {
            own.quality.announced_load = load;
            own.messages.push(LinkMessage::Neighbour(NeighbourMessage::Load(load)));
        }
    }

    /// Returns true if other edges of the bundle join the ends of this one. The result holds until the next bundle.
    pub(super) fn search_alternative(&mut self, key: EdgeKey) -> bool {
        let Some(own) = self.own_edges.get_mut(&key) else { return false };
        let Some(ends) = self.edges.get(own.index).map(|edge| edge.ends) else { return false };
        let others =
            || self.edges.iter().enumerate().filter(|(index, _)| *index != own.index).map(|(_, edge)| edge.ends);
        let search = || {
            // Most edges of a large fabric lead to a site with no other edge, which is cheap to find out.
            let has_other_edge = |end: &BrokerIndex| others().any(|other| other.contains(end));
            ends.iter().all(has_other_edge)
                && routes::are_connected(
                    self.brokers.len(),
                    ends,
                    &others().map(RouteEdge::between).collect::<Vec<_>>(),
                )
        };
        let has_alternative = own.quality.has_alternative.unwrap_or_else(search);
        own.quality.has_alternative = Some(has_alternative);
        has_alternative
    }
}

impl OwnEdge {
    /// Returns the cost of the edge: one for the hop, the distance, and the higher metric.
    pub(super) fn cost(&self) -> u32 {
        let metric = self.metric.max(self.peer_metric);
        1u32.saturating_add(self.quality.distance.cost()).saturating_add(metric).min(LINK_COST_MAX)
    }

    /// Notes that the peer responds again after a silence.
    pub(super) const fn end_silence(&mut self, now: Time) {
        self.quality.disturbed_until = now.plus_millis(SILENCE_AFTERMATH_MS);
    }

    fn is_measurable(&self, now: Time) -> bool {
        !self.is_silent && now >= self.quality.disturbed_until
    }

    /// Returns the penalties for loss and for flapping. An edge without an alternative has none, because they would
    /// move no route.
    pub(super) fn penalties(&self, now: Time) -> [u32; 2] {
        if self.quality.has_alternative != Some(true) {
            return [0; 2];
        }
        [self.quality.penalties.for_loss(now), self.quality.penalties.for_flapping(now)]
    }

    const fn tunnel_metric(&self) -> u32 {
        if self.is_tunnelled { TUNNEL_METRIC } else { 0 }
    }
}
