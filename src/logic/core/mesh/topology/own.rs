//! Runs the link-state protocol for this broker's own *edges*, its configured links to neighbours. A *bridge* is an
//! edge's connection.
//!
//! For each new bridge, the two brokers agree on an *epoch*, a sequence number that orders the announcements about the
//! edge. The broker with the lesser name announces the edge's cost, and either announces its failure. Neighbours also
//! compare digests of their link state periodically.

use std::collections::BTreeSet;

use super::{
    Consent, Digest, Item, LinkError, LinkMessage, LinkRecord, LinkState, LinkStatement, NeighbourMessage,
    ProposalTimer, Topology,
};
use crate::limits::{LINK_COST_HOLD_MS, LINK_COST_MAX, LINK_DIGEST_MS, LINK_REVIEW_MS};
use crate::mesh::edge::{EdgeKey, Pace};
use crate::mesh::metered::LastDigest;
use crate::mesh::routes::{self, BrokerIndex, RouteEdge};
use crate::time::Time;

/// Index of the end with the lesser name, which announces the edge's cost.
const LESSER_END: usize = 0;
/// Index of the end with the greater name, which signs an epoch first.
const GREATER_END: usize = 1;

impl Topology {
    /// Notes the transport of an edge's next bridge.
    pub fn set_tunnelled(&mut self, key: EdgeKey, is_tunnelled: bool) {
        if let Some(own) = self.own_edges.get_mut(&key) {
            own.is_tunnelled = is_tunnelled;
        }
    }

    /// Notes the pace of an edge's next bridge.
    pub(crate) fn set_pace(&mut self, key: EdgeKey, pace: Pace) {
        if let Some(own) = self.own_edges.get_mut(&key) {
            own.pace = pace;
            own.last_digest = if pace == Pace::Metered { Some(LastDigest::default()) } else { None };
        }
    }

    /// Returns the brokers that this one reaches over edges that are up, whatever tenants these carry.
    #[must_use]
    pub fn reached(&self) -> BTreeSet<BrokerIndex> {
        let links =
            self.edges().filter_map(|(_, [a, b], cost)| Some(RouteEdge { cost: cost?, ..RouteEdge::between([a, b]) }));
        routes::connected_brokers(self.brokers.len(), self.own, &links.collect::<Vec<_>>())
    }

    /// Notes that a bridge came up on an edge of this broker.
    pub fn edge_up(&mut self, key: EdgeKey) {
        self.update_metric(key);
        let own_key = self.keys.get(&self.own).cloned();
        let is_answer = false;
        let comparison = self.comparison_messages(is_answer);
        let Some(proposed) = self.next_epoch(key) else { return };
        let Some(own) = self.own_edges.get_mut(&key) else { return };
        own.is_up = true;
        own.is_silent = false;
        own.notice_held_until = Time(0);
        own.first_epoch = None;
        own.proposal_timer = ProposalTimer::new(own.pace);
        own.epoch = None;
        own.proposed = proposed;
        own.quality.restart();
        own.inventory.clear();
        own.has_compared = false;
        own.up_since = self.ticked_at;
        own.unsent.clear();

        // The key goes first, because the peer needs it to verify this broker's signatures.
        own.messages = own_key.map(|key| LinkMessage::Record(LinkRecord::Key(key))).into_iter().collect();
        own.messages.push(LinkMessage::Neighbour(NeighbourMessage::Propose { epoch: proposed, metric: own.metric }));
        own.messages.extend(comparison);
        self.introduce_homes(key);
        self.changes.edges = true;
    }

    /// Notes that the bridge of an edge of this broker is gone.
    pub fn edge_down(&mut self, key: EdgeKey) {
        let Some(own) = self.own_edges.get_mut(&key).filter(|own| own.is_up) else { return };
        own.is_up = false;
        own.first_epoch = None;
        own.epoch = None;
        own.unsent.clear();
        own.messages.clear();
        let index = own.index;
        self.changes.edges = true;
        self.contradict(index);
    }

    /// Does periodic work: checks certificates, announces changed costs, proposes epochs again, and compares digests
    /// with neighbours. Must be called about once a second. `unix_ms` is the wall clock in milliseconds since 1970.
    pub fn tick(&mut self, now: Time, unix_ms: u64) {
        self.unix_ms = unix_ms;
        self.ticked_at = now;
        self.review_notices();
        if now >= self.reviewed_at.plus_millis(LINK_REVIEW_MS) {
            self.reviewed_at = now;
            self.review();
        }
        let keys: Vec<EdgeKey> = self.own_edges.iter().filter(|(_, own)| own.is_up).map(|(key, _)| *key).collect();
        for key in keys {
            self.update_metric(key);
            self.announce_load(key);
            self.announce_cost(key, now);
            self.announce_silence(key);
            self.propose_again(key);
        }
        if self.compared_at.is_none_or(|last| now >= last.plus_millis(LINK_DIGEST_MS)) {
            self.compared_at = Some(now);
            self.compare(now);
        }
    }

    /// Sends idle neighbours the digest, and all home records again. One may have refused a record while it had another
    /// bundle.
    fn compare(&mut self, now: Time) {
        let digest = self.digest(false);
        // While records spread, digests differ without a loss, and each comparison costs kilobytes.
        let is_settled = self.compared_root == digest.root;
        self.compared_root = digest.root;

        for own in self.own_edges.values_mut().filter(|own| own.is_up) {
            if own.unsent.is_empty() {
                // Only a metered bridge has a `last_digest`.
                if let Some(last) = &mut own.last_digest {
                    if !is_settled && !last.is_overdue(now) {
                        continue;
                    }
                    if !last.take_due(digest.root, now) {
                        continue;
                    }
                }
                let message = NeighbourMessage::Digest { digest: digest.clone(), answer: false };
                own.messages.push(LinkMessage::Neighbour(message));
            }
            own.unsent.extend(self.homes.keys().copied().map(Item::Home));
        }
    }

    /// Sends a message to the neighbour on an edge that is up.
    pub fn send_to_neighbour(&mut self, key: EdgeKey, message: NeighbourMessage) {
        if let Some(own) = self.own_edges.get_mut(&key).filter(|own| own.is_up) {
            own.messages.push(LinkMessage::Neighbour(message));
        }
    }

    pub(super) fn on_neighbour_message(&mut self, key: EdgeKey, message: NeighbourMessage) -> Result<(), LinkError> {
        match message {
            NeighbourMessage::Propose { epoch, metric } => self.on_propose(key, epoch, metric),
            NeighbourMessage::Agree { epoch, end } => self.on_agree(key, epoch, end),
            NeighbourMessage::Load(load) => {
                if let Some(own) = self.own_edges.get_mut(&key) {
                    own.quality.peer_load = load;
                }
                Ok(())
            }
            // `Control` handles this message before it reaches the topology.
            NeighbourMessage::Presence { .. } => Ok(()),
            NeighbourMessage::Inventory { hashes } => {
                self.on_inventory(key, hashes);
                Ok(())
            }
            NeighbourMessage::Digest { digest, answer } => {
                self.on_digest(key, &digest, answer);
                Ok(())
            }
        }
    }

    /// Compares a neighbour's digest with this broker's records, and queues the records that differ.
    fn on_digest(&mut self, key: EdgeKey, digest: &Digest, is_answer: bool) {
        let Some(own) = self.own_edges.get_mut(&key) else { return };
        let is_first = !own.has_compared;
        own.has_compared = true;
        if digest.root == self.digest(false).root {
            return;
        }

        let has_buckets = !digest.buckets.is_empty();
        let mut differing = if has_buckets { self.differing_items(digest) } else { Vec::new() };
        self.omit_premature(key, &mut differing);
        if is_first {
            // This key was the first message of the bridge, and has crossed the digest.
            differing.retain(|item| *item != Item::Key(self.own));
        }

        // A response gets no further response, so the exchange ends.
        let is_digest =
            |message: &LinkMessage| matches!(message, LinkMessage::Neighbour(NeighbourMessage::Digest { .. }));
        let is_asking = self.own_edges.get(&key).is_some_and(|own| own.messages.iter().any(is_digest));
        let comparison = if is_answer || is_asking { None } else { Some(self.comparison_messages(has_buckets)) };

        let Some(own) = self.own_edges.get_mut(&key) else { return };
        own.unsent.extend(differing);
        if let Some(last_digest) = &mut own.last_digest {
            last_digest.forget();
        }
        if let Some(comparison) = comparison {
            own.messages.extend(comparison);
        }
    }

    /// Handles a proposed epoch. Both ends take the greater of their proposals, and the greater end signs it first.
    fn on_propose(&mut self, key: EdgeKey, epoch: u64, metric: u32) -> Result<(), LinkError> {
        self.check_date(epoch)?;
        let Some(own) = self.own_edges.get_mut(&key) else { return Ok(()) };
        let metric = metric.min(LINK_COST_MAX);
        own.has_new_metric |= own.epoch.is_some() && metric != own.peer_metric;
        own.peer_metric = metric;

        let agreed = own.proposed.max(epoch);
        own.epoch = Some(agreed);
        own.first_epoch.get_or_insert(agreed);
        own.proposed = agreed;
        let end = own.end;
        let index = own.index;
        if end == GREATER_END
            && let Some(consent) = self.consent(index, agreed, LinkStatement::Up)
            && let Some(own) = self.own_edges.get_mut(&key)
        {
            own.messages.push(LinkMessage::Neighbour(NeighbourMessage::Agree { epoch: agreed, end: consent }));
        }
        Ok(())
    }

    /// At the lesser end, adds the own signature to the consent of the peer, and announces the edge as up.
    fn on_agree(&mut self, key: EdgeKey, epoch: u64, theirs: Consent) -> Result<(), LinkError> {
        let Some(own) = self.own_edges.get(&key).filter(|own| own.end == LESSER_END && own.epoch == Some(epoch)) else {
            return Ok(());
        };
        let index = own.index;
        let cost = own.cost();
        let Some(ours) = self.consent(index, epoch, LinkStatement::Cost { revision: 0, cost }) else { return Ok(()) };
        let state = LinkState::Up { epoch, revision: 0, cost, ends: [ours, theirs] };
        let Some(edge) = self.edges.get(index) else { return Ok(()) };
        if edge.state.as_ref().is_some_and(|known| known.order() >= state.order()) {
            return Ok(());
        }
        self.verify(edge, &state)?;
        self.adopt(index, state, None);
        Ok(())
    }

    /// Announces that an edge of this broker is down, if it is known as up in an epoch that has ended.
    pub(super) fn contradict(&mut self, index: usize) {
        let Some(edge) = self.edges.get(index) else { return };
        let Some(by) = edge.ends.iter().position(|broker| *broker == self.own) else { return };
        let Some(LinkState::Up { epoch, .. }) = &edge.state else { return };
        let epoch = *epoch;
        let current = self.own_edges.values().find(|own| own.index == index && own.is_up).and_then(|own| own.epoch);
        if current != Some(epoch)
            && let Some(end) = self.consent(index, epoch, LinkStatement::Down)
        {
            self.adopt(index, LinkState::Down { epoch, by, end }, None);
        }
    }

    /// Signs a statement about an edge in an epoch.
    pub(super) fn consent(&self, index: usize, epoch: u64, statement: LinkStatement) -> Option<Consent> {
        let edge = self.edges.get(index)?;
        let bytes = statement.signed_bytes(&self.fabric, &edge.name, epoch, self.incarnation);
        Some(Consent { incarnation: self.incarnation, signature: self.crypto.sign(&bytes) })
    }

    /// Returns the epoch to propose. It is later than all known ones, and than all that earlier incarnations may have
    /// used.
    fn next_epoch(&self, key: EdgeKey) -> Option<u64> {
        let own = self.own_edges.get(&key)?;
        let known = self.edges.get(own.index)?.state.as_ref().map_or(0, |state| state.order().0);
        Some(self.incarnation.max(known.saturating_add(1)).max(own.proposed.saturating_add(1)))
    }

    /// Announces a changed cost, if this is the lesser end, the difference is more than jitter, and the last
    /// announcement is old enough. A new penalty for flapping does not wait, or routes would return to the edge at the
    /// end of its silence.
    pub(super) fn announce_cost(&mut self, key: EdgeKey, now: Time) {
        let Some(own) = self.own_edges.get(&key) else { return };
        if own.end != LESSER_END || !(own.has_new_metric || own.quality.distance.is_measured()) {
            return;
        }

        let index = own.index;
        let announced = own.cost_announced;
        let cost = own.cost();
        let metric = own.metric.max(own.peer_metric);
        let state = self.edges.get(index).and_then(|edge| edge.state.clone());
        let Some(LinkState::Up { epoch, revision, cost: known, ends: [_, theirs] }) = state else { return };

        // Jitter is up to a quarter of the distance. The metric is left out, because a high one must not hide a longer
        // path.
        let exceeds_jitter = cost.abs_diff(known) > 1.max(known.saturating_sub(metric) / 4);
        let differs = exceeds_jitter || (own.has_new_metric && cost != known);
        let is_held_down = announced.is_some_and(|announced| now < announced.plus_millis(LINK_COST_HOLD_MS));
        let [_, flapping] = own.penalties(now);
        let lacks_penalty = flapping > 0 && known <= own.metric;
        if own.epoch != Some(epoch) || !differs || (is_held_down && !lacks_penalty) {
            return;
        }

        let revision = revision.saturating_add(1);
        if let Some(ours) = self.consent(index, epoch, LinkStatement::Cost { revision, cost }) {
            if let Some(own) = self.own_edges.get_mut(&key) {
                own.cost_announced = Some(now);
                own.has_new_metric = false;
            }
            self.adopt(index, LinkState::Up { epoch, revision, cost, ends: [ours, theirs] }, None);
        }
    }

    /// Proposes a later epoch if the bridge is up but its edge is not: one end has announced it as down, or the last
    /// agreement is void. The response to the last proposal may still be in flight, so a void agreement counts only
    /// after a wait.
    fn propose_again(&mut self, key: EdgeKey) {
        let Some(own) = self.own_edges.get_mut(&key).filter(|own| !own.is_silent) else { return };
        let state = self.edges.get(own.index).and_then(|edge| edge.state.as_ref());
        let is_up = matches!(state, Some(LinkState::Up { epoch, .. }) if own.epoch == Some(*epoch));
        let is_announced_down =
            matches!(state, Some(LinkState::Down { epoch, .. }) if own.epoch.is_some_and(|own| *epoch >= own));
        if is_up {
            return;
        }

        let has_waited = own.proposal_timer.tick(own.quality.distance.last_micros());
        if !is_announced_down && !has_waited {
            return;
        }
        let Some(proposed) = self.next_epoch(key) else { return };
        if let Some(own) = self.own_edges.get_mut(&key) {
            own.proposed = proposed;
            own.epoch = Some(proposed);
            own.proposal_timer.note_proposal();
            let message = NeighbourMessage::Propose { epoch: proposed, metric: own.metric };
            own.messages.push(LinkMessage::Neighbour(message));
        }
    }
}
