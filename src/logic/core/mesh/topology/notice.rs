//! Announces that a neighbouring broker has stopped responding on a connection (*edge*) that has no detour. Such a
//! notice changes no route, but a stream store leases no job to a broker behind that edge.
//!
//! A notice is only a hint, and is in no digest. Its end may be lost, so it holds for at most [`NOTICE_MS`]. An end
//! announces at most one silence in [`LINK_RETURN_HOLD_MS`], because each notice floods the fabric.

use std::collections::BTreeSet;

use super::record::{begin_signed_bytes, put_field};
use super::{Consent, FabricEdge, Item, LinkError, LinkState, Topology};
use crate::limits::{DEAD_MS_MIN, LINK_RETURN_HOLD_MS};
use crate::mesh::edge::EdgeKey;
use crate::mesh::routes::{self, BrokerIndex, RouteEdge};
use crate::name::Label;
use crate::time::Time;

/// Time for which a notice holds, in milliseconds. By then most bridges have been closed as dead.
const NOTICE_MS: u64 = 2 * DEAD_MS_MIN;

/// Notice of one end that its peer is silent, or responds again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SilenceNotice {
    /// The edge.
    pub edge: Label,
    /// Epoch in which the edge is up.
    pub epoch: u64,
    /// The end that has signed: 0 for the lesser one.
    pub by: usize,
    /// Number that grows with each notice of this end within the epoch. An odd one begins a silence, and an even one
    /// ends it.
    pub number: u64,
    /// Its signature.
    pub end: Consent,
}

/// Notice with the time at which its silence became known here.
#[derive(Debug)]
pub(super) struct DatedNotice {
    pub(super) notice: SilenceNotice,
    since: Time,
    is_in_effect: bool,
}

impl SilenceNotice {
    /// Returns the bytes that the end signs.
    #[must_use]
    pub fn signed_bytes(fabric: &Label, edge: &Label, epoch: u64, incarnation: u64, number: u64) -> Vec<u8> {
        let mut bytes = begin_signed_bytes(b"glocal silence 1", fabric);
        put_field(&mut bytes, edge.as_str().as_bytes());
        bytes.extend([epoch, incarnation, number].map(u64::to_le_bytes).as_flattened());
        bytes
    }
}

impl FabricEdge {
    const fn epoch_if_up(&self) -> Option<u64> {
        if let Some(LinkState::Up { epoch, .. }) = self.state { Some(epoch) } else { None }
    }

    /// Returns the latest notice of one end, if it is of the present epoch.
    pub(super) fn notice(&self, by: usize) -> Option<&DatedNotice> {
        self.notices.get(by)?.as_deref().filter(|known| Some(known.notice.epoch) == self.epoch_if_up())
    }

    fn is_silent(&self) -> bool {
        (0..2).any(|by| self.notice(by).is_some_and(|known| known.is_in_effect))
    }
}

impl Topology {
    /// Returns the brokers that can be reached only over silent edges, if they may have changed since the last call.
    pub fn take_silenced(&mut self) -> Option<BTreeSet<BrokerIndex>> {
        if !std::mem::take(&mut self.changes.silences) {
            return None;
        }
        let reachable = self.reached_over(|_| true);
        let responsive = self.reached_over(|edge| !edge.is_silent());
        Some(&reachable - &responsive)
    }

    /// Returns the brokers that can be reached over the edges that are up, and for which `is_usable` returns true.
    fn reached_over(&self, is_usable: impl Fn(&FabricEdge) -> bool) -> BTreeSet<BrokerIndex> {
        let edges = self.edges.iter().filter(|edge| edge.epoch_if_up().is_some() && is_usable(edge));
        let links: Vec<_> = edges.map(|edge| RouteEdge::between(edge.ends)).collect();
        routes::connected_brokers(self.brokers.len(), self.own, &links)
    }

    fn notice(&self, index: usize, by: usize) -> Option<&DatedNotice> {
        self.edges.get(index)?.notice(by)
    }

    /// Tells all brokers that the peer of an own edge is silent, or responds again. An edge with a detour is down by
    /// now.
    pub(super) fn announce_silence(&mut self, key: EdgeKey, is_silent: bool) {
        let Some((index, by)) = self.own_edges.get(&key).map(|own| (own.index, own.end)) else { return };
        let Some(edge) = self.edges.get(index) else { return };
        let Some(epoch) = edge.epoch_if_up() else { return };
        let edge = edge.name.clone();

        let known = self.notice(index, by);
        let number = known.map_or(1, |known| known.notice.number + 1);
        let is_held_down =
            is_silent && known.is_some_and(|known| self.ticked_at < known.since.plus_millis(LINK_RETURN_HOLD_MS));
        // Notices alternate, so the state is announced already unless the next number stands for it.
        if is_held_down || is_silent != begins_silence(number) {
            return;
        }
        let bytes = SilenceNotice::signed_bytes(&self.fabric, &edge, epoch, self.incarnation, number);
        let end = Consent { incarnation: self.incarnation, signature: self.crypto.sign(&bytes) };
        // The notice is not sent over this edge, because the peer would get it only after the silence.
        self.adopt_notice(index, SilenceNotice { edge, epoch, by, number, end }, key);
    }

    pub(super) fn on_notice(&mut self, from: EdgeKey, notice: SilenceNotice) -> Result<(), LinkError> {
        let index = *self.names.get(&notice.edge).ok_or(LinkError::Unknown)?;
        let edge = self.edges.get(index).ok_or(LinkError::Unknown)?;
        let signer = *edge.ends.get(notice.by).ok_or(LinkError::Range)?;
        let is_known = self.notice(index, notice.by).is_some_and(|known| notice.number <= known.notice.number);
        if is_known || signer == self.own || edge.epoch_if_up() != Some(notice.epoch) {
            return Ok(());
        }

        let SilenceNotice { edge, epoch, number, end, .. } = &notice;
        let key = self.keys.get(&signer).filter(|key| key.incarnation == end.incarnation).ok_or(LinkError::NoKey)?;
        let bytes = SilenceNotice::signed_bytes(&self.fabric, edge, *epoch, end.incarnation, *number);
        if !self.crypto.verify(&key.key, &bytes, &end.signature) {
            return Err(LinkError::Signature);
        }
        self.adopt_notice(index, notice, from);
        Ok(())
    }

    fn adopt_notice(&mut self, index: usize, notice: SilenceNotice, from: EdgeKey) {
        let by = notice.by;
        let is_in_effect = begins_silence(notice.number);
        // The notice that ends a silence keeps its start time, from which the hold-down counts.
        let since = match self.notice(index, by) {
            Some(known) if !is_in_effect => known.since,
            _ => self.ticked_at,
        };

        let Some(slot) = self.edges.get_mut(index).and_then(|edge| edge.notices.get_mut(by)) else { return };
        *slot = Some(Box::new(DatedNotice { notice, since, is_in_effect }));
        self.changes.silences = true;
        self.flood(Item::Silence(index, by), Some(from));
    }

    /// Ends the notices whose time is over. While one holds, other edges may change the brokers behind it.
    pub(super) fn review_notices(&mut self) {
        let notices = self.edges.iter_mut().flat_map(|edge| edge.notices.iter_mut().flatten());
        for known in notices.filter(|known| known.is_in_effect) {
            known.is_in_effect = self.ticked_at < known.since.plus_millis(NOTICE_MS);
            self.changes.silences = true;
        }
    }
}

/// Returns true if the notice with this number begins a silence, and false if it ends one.
const fn begins_silence(number: u64) -> bool {
    number % 2 == 1
}
