//! Announces that a neighbouring broker has stopped responding on a connection (*edge*) that is still open.
//!
//! A stalled link often returns within seconds, and keeps its queued messages if the bridge stays. So a silent edge
//! stays up, and all brokers use it only as a last resort. Each tenant leaves it if the tenant has a detour, and
//! otherwise its messages wait there.
//!
//! A notice is in no digest, and its end may be lost. So it holds for at most [`NOTICE_MS`], and is repeated while the
//! silence lasts. Each notice floods the fabric, so a flapping edge announces at most one silence in
//! [`LINK_RETURN_HOLD_MS`]. If the edge has an alternative, the end of a silence waits, and otherwise its beginning.

use super::record::{begin_signed_bytes, put_field};
use super::{Consent, FabricEdge, Item, LinkError, LinkState, Topology};
use crate::limits::{DEAD_MS_MIN, LINK_RETURN_HOLD_MS};
use crate::mesh::edge::EdgeKey;
use crate::name::Label;
use crate::time::Time;

/// Time for which a notice holds, in milliseconds. By then most bridges have been closed as dead.
const NOTICE_MS: u64 = 2 * DEAD_MS_MIN;
/// Age at which the notice of a lasting silence is repeated, in milliseconds.
const NOTICE_REPEAT_MS: u64 = NOTICE_MS - 3_000;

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

/// Notice with the time at which it became known here.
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
    /// Notes that the peer of an edge of this broker has fallen silent, or responds again.
    pub fn set_silent(&mut self, key: EdgeKey, is_silent: bool) {
        if is_silent {
            self.note_failure(key);
        }
        let Some(own) = self.own_edges.get_mut(&key).filter(|own| own.is_up) else { return };
        if own.is_silent && !is_silent {
            own.end_silence(self.ticked_at);
        }
        own.is_silent = is_silent;
        self.changes.edges |= self.edges.get(own.index).is_some_and(|edge| edge.epoch_if_up().is_none());
        self.announce_silence(key);
    }

    /// Returns true if routes must avoid an edge where they can. `own` is its key if it is an edge of this broker.
    #[must_use]
    pub fn is_silent(&self, name: &Label, own: Option<EdgeKey>) -> bool {
        let Some(edge) = self.names.get(name).and_then(|index| self.edges.get(*index)) else { return false };
        if edge.epoch_if_up().is_some() {
            return edge.is_silent();
        }
        // Without an agreed epoch there is no notice, and only the two ends use the edge.
        own.and_then(|key| self.own_edges.get(&key)).is_some_and(|own| own.is_silent)
    }

    /// Notes that an edge of the fabric has come up. The brokers behind it may have missed the current notices.
    pub(super) fn note_up(&mut self) {
        for own in self.own_edges.values_mut() {
            own.has_new_audience = true;
        }
    }

    fn notice(&self, index: usize, by: usize) -> Option<&DatedNotice> {
        self.edges.get(index)?.notice(by)
    }

    /// Tells all brokers that the peer of an own edge is silent, or responds again, if a notice is due.
    pub(super) fn announce_silence(&mut self, key: EdgeKey) {
        let Some((index, by, is_silent)) = self.own_edges.get(&key).map(|own| (own.index, own.end, own.is_silent))
        else {
            return;
        };
        let Some(edge) = self.edges.get(index) else { return };
        let Some(epoch) = edge.epoch_if_up() else { return };
        let (last_number, since) = edge.notice(by).map_or((0, Time(0)), |known| (known.notice.number, known.since));
        let is_repetition = is_silent == begins_silence(last_number);
        if is_repetition && !is_silent {
            return;
        }

        let edge = edge.name.clone();
        let now = self.ticked_at;
        let has_alternative = self.search_alternative(key);
        let Some(own) = self.own_edges.get_mut(&key) else { return };
        let has_new_audience = std::mem::take(&mut own.has_new_audience) && has_alternative;
        if is_repetition {
            if !has_new_audience && now < since.plus_millis(NOTICE_REPEAT_MS) {
                return;
            }
        } else if is_silent != has_alternative {
            if now < own.notice_held_until {
                return;
            }
            own.notice_held_until = now.plus_millis(LINK_RETURN_HOLD_MS);
        }

        let number = last_number + if is_repetition { 2 } else { 1 };
        let bytes = SilenceNotice::signed_bytes(&self.fabric, &edge, epoch, self.incarnation, number);
        let end = Consent { incarnation: self.incarnation, signature: self.crypto.sign(&bytes) };
        // The peer would get the beginning of a silence only after its end, so that notice is not sent over this edge.
        let skipped = if is_silent || !has_alternative { Some(key) } else { None };
        self.adopt_notice(index, SilenceNotice { edge, epoch, by, number, end }, skipped);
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
        self.adopt_notice(index, notice, Some(from));
        Ok(())
    }

    fn adopt_notice(&mut self, index: usize, notice: SilenceNotice, from: Option<EdgeKey>) {
        let by = notice.by;
        let Some(edge) = self.edges.get_mut(index) else { return };
        let was_silent = edge.is_silent();
        let Some(slot) = edge.notices.get_mut(by) else { return };
        let is_in_effect = begins_silence(notice.number);
        *slot = Some(Box::new(DatedNotice { notice, since: self.ticked_at, is_in_effect }));
        self.changes.edges |= edge.is_silent() != was_silent;
        self.flood(Item::Silence(index, by), from);
    }

    /// Ends the notices whose time is over.
    pub(super) fn review_notices(&mut self) {
        let notices = self.edges.iter_mut().flat_map(|edge| edge.notices.iter_mut().flatten());
        for known in notices.filter(|known| known.is_in_effect) {
            known.is_in_effect = self.ticked_at < known.since.plus_millis(NOTICE_MS);
            self.changes.edges |= !known.is_in_effect;
        }
    }
}

/// Returns true if the notice with this number begins a silence, and false if it ends one.
const fn begins_silence(number: u64) -> bool {
    number % 2 == 1
}
