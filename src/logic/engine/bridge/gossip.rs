//! Spreads newer versions of the bundle between neighbouring brokers, by pull-based gossip. A bundle has a *head* for
//! all brokers, and one *section* for each tenant.
//!
//! Each connection between brokers runs one such state machine on its control stream.
//!
//! Each end announces its head. The end with the older head requests the newer one. Ends with the same head offer each
//! other the sections that may cross this edge, and request those that they lack. Heads and sections are sent as they
//! were signed, and the node verifies them. One head or section arrives at a time, and only on request.
//!
//! A section may cross an edge only if local configuration allows its tenant there, and if the section names the edge.
//! The previous version of the section counts, too.

mod patches;

use std::collections::{BTreeSet, HashSet, VecDeque};

use bytes::{Bytes, BytesMut};
use glocal_core::access::bundle::{HeldBundle, SectionDigest, SignedHead};
use glocal_core::limits::{BUNDLE_DIGESTS_MAX, BUNDLE_PART_BYTES_MAX};
use glocal_core::name::{Label, TenantId};
use glocal_core::time::Time;
use glocal_wire::bundle::Envelope;
use glocal_wire::control::{BundleGet, BundleNotice, BundlePart, Control, SectionOffer};

use crate::limits::BUNDLE_TRANSFER_MS_MAX;

/// Reason to close a bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GossipFault {
    /// A part was not requested, or is out of order.
    #[error("protocol error: a part of a bundle that was not requested")]
    Unrequested,
    /// The peer has more open requests than one end may have.
    #[error("protocol error: more than {BUNDLE_DIGESTS_MAX} parts of a bundle requested at once")]
    TooMany,
}

/// Requested head or section that has arrived completely. It is not verified yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// Digest by which it was requested.
    pub digest: [u8; 32],
    /// True for a head, which is a bundle file without sections. False for a section.
    pub is_head: bool,
    /// Its bytes.
    pub bytes: Bytes,
}

#[derive(Debug)]
struct Arriving {
    digest: [u8; 32],
    total: usize,
    bytes: BytesMut,
}

#[derive(Debug)]
struct Sending {
    digest: [u8; 32],
    bytes: Bytes,
    offset: usize,
}

/// State of the exchange over one bridge.
#[derive(Debug)]
pub struct Gossip {
    edge: Label,
    /// Digest of the head that this end has last announced.
    announced: Option<[u8; 32]>,
    /// Sections that were offered to the peer since its head last changed.
    offered: HashSet<SectionDigest>,
    /// Latest announcement of the peer's head.
    peer: Option<BundleNotice>,
    /// Rejected head of the peer, and the time at which it may be requested again.
    rejected: Option<([u8; 32], Time)>,
    /// Offered sections that this end lacks, and must still request.
    wanted: BTreeSet<SectionDigest>,
    /// Sections of the peer that this end's configuration does not allow on the edge.
    declined: BTreeSet<SectionDigest>,
    /// Requested sections that have not arrived.
    requested: HashSet<[u8; 32]>,
    requested_head: Option<[u8; 32]>,
    /// Digests whose requests have timed out. A busy peer still responds to each of them.
    overdue: HashSet<[u8; 32]>,
    /// Time of the last progress of the open requests.
    last_progress: Time,
    arriving: Option<Arriving>,
    /// Open requests of the peer, at most [`BUNDLE_DIGESTS_MAX`].
    requests: VecDeque<[u8; 32]>,
    sending: Option<Sending>,
    outbox: VecDeque<Control>,
    patches: patches::Patches,
    /// Number of requests for sections that this edge may not carry.
    pub refused: u64,
}

impl Gossip {
    /// Returns the state for a new bridge of `edge`.
    #[must_use]
    pub fn new(edge: Label, now: Time) -> Self {
        Self {
            edge,
            announced: None,
            offered: HashSet::new(),
            peer: None,
            rejected: None,
            wanted: BTreeSet::new(),
            declined: BTreeSet::new(),
            requested: HashSet::new(),
            requested_head: None,
            overdue: HashSet::new(),
            last_progress: now,
            arriving: None,
            requests: VecDeque::new(),
            sending: None,
            outbox: VecDeque::new(),
            patches: patches::Patches::default(),
            refused: 0,
        }
    }

    /// Queues the announcements, offers and requests that follow from the current bundle. Must be called when the
    /// bridge is up, after every change, and after a notice. `is_allowed` returns true for tenants that local
    /// configuration allows on the edge.
    pub fn sync_with_bundle(&mut self, holding: &HeldBundle, is_allowed: impl Fn(&TenantId) -> bool, now: Time) {
        let signed = holding.signed();
        if self.announced != Some(signed.digest) {
            self.announced = Some(signed.digest);
            self.patches.requested.clear();
            let notice = BundleNotice { epoch: signed.head.epoch, version: signed.head.version, digest: signed.digest };
            self.outbox.push_back(notice.into());
        }

        self.wanted.retain(|digest| holding.wants(digest));
        self.declined.retain(|digest| holding.wants(digest));
        if self.has_same_head(holding) {
            let mut fresh = Vec::new();
            for digest in holding.offers(&self.edge, is_allowed) {
                if self.offered.insert(digest) {
                    fresh.push(digest);
                }
            }
            for digests in fresh.chunks(BUNDLE_DIGESTS_MAX) {
                self.outbox.push_back(SectionOffer { digests: digests.to_vec() }.into());
            }
        }
        self.tick(holding, now);
    }

    /// Queues the requests that are due. Must be called from time to time.
    pub fn tick(&mut self, holding: &HeldBundle, now: Time) {
        if now >= self.last_progress.plus_millis(BUNDLE_TRANSFER_MS_MAX) {
            if self.overdue.len() > BUNDLE_DIGESTS_MAX {
                self.overdue.clear();
            }
            self.overdue.extend(self.requested.iter().chain(&self.requested_head));
            // Missing sections are requested again if they are still needed, and a head if it is still newer.
            self.wanted.extend(self.requested.drain().filter(|digest| holding.wants(digest)));
            self.requested_head = None;
            self.arriving = None;
            self.last_progress = now;
        }
        self.request_missing(holding, now);
    }

    /// Returns true if the peer has the same head as this end.
    fn has_same_head(&self, holding: &HeldBundle) -> bool {
        self.peer.as_ref().is_some_and(|notice| notice.digest == holding.signed().digest)
    }

    /// Returns true if the peer has announced a newer bundle.
    #[must_use]
    pub fn is_behind(&self, holding: &HeldBundle) -> bool {
        let held = &holding.signed().head;
        self.peer.as_ref().is_some_and(|notice| (notice.epoch, notice.version) > (held.epoch, held.version))
    }

    /// Returns true if this end has no open request.
    pub fn has_no_open_request(&self) -> bool {
        self.requested.is_empty() && self.requested_head.is_none()
    }

    /// Handles the announcement of the peer's head.
    pub fn on_notice(&mut self, notice: BundleNotice, holding: &HeldBundle, now: Time) {
        if self.peer.as_ref().is_none_or(|known| known.digest != notice.digest) {
            // Another head lists other sections, so earlier offers no longer count.
            self.offered.clear();
            // Queued offers would otherwise accumulate for a peer that changes its head faster than it reads.
            self.outbox.retain(|control| !matches!(control, Control::SectionOffer(_)));
        }
        self.peer = Some(notice);
        self.request_missing(holding, now);
    }

    /// Handles an offer of sections.
    pub fn on_offer(&mut self, offer: &SectionOffer, holding: &HeldBundle, now: Time) {
        self.wanted.extend(offer.digests.iter().filter(|digest| holding.wants(digest)));
        self.request_missing(holding, now);
    }

    /// Queues requests of the peer.
    ///
    /// # Errors
    /// [`GossipFault::TooMany`].
    pub fn on_get(&mut self, get: BundleGet) -> Result<(), GossipFault> {
        if self.requests.len() + get.digests.len() > BUNDLE_DIGESTS_MAX {
            return Err(GossipFault::TooMany);
        }
        self.requests.extend(get.digests);
        Ok(())
    }

    /// Adds a part of a requested head or section. Returns the whole after the last part. A late response that does not
    /// fit is ignored.
    ///
    /// # Errors
    /// [`GossipFault::Unrequested`].
    pub fn on_part(&mut self, part: BundlePart, now: Time) -> Result<Option<Arrival>, GossipFault> {
        let is_overdue = self.overdue.contains(&part.digest);
        let added = self.add_part(part, now);
        if is_overdue && added.is_err() {
            return Ok(None);
        }
        added
    }

    fn add_part(&mut self, part: BundlePart, now: Time) -> Result<Option<Arrival>, GossipFault> {
        let BundlePart { digest, total, offset, bytes } = part;
        let is_head = self.requested_head == Some(digest);
        if !is_head && !self.requested.contains(&digest) {
            return Err(GossipFault::Unrequested);
        }
        if offset > 0 && self.arriving.is_none() {
            return Err(GossipFault::Unrequested);
        }

        self.last_progress = now;
        let total = total as usize;
        let offset = offset as usize;
        if total == 0 {
            // The peer no longer has it, or may not send it. A head is requested again later.
            self.close_request(&digest);
            if is_head {
                self.reject(digest, now);
            }
            return Ok(None);
        }

        let arriving = self.arriving.get_or_insert_with(|| Arriving { digest, total, bytes: BytesMut::new() });
        let in_order = arriving.digest == digest && arriving.total == total && arriving.bytes.len() == offset;
        if !in_order || bytes.is_empty() {
            return Err(GossipFault::Unrequested);
        }
        arriving.bytes.extend_from_slice(&bytes);
        if arriving.bytes.len() < total {
            return Ok(None);
        }

        let bytes = self.arriving.take().map(|whole| whole.bytes.freeze()).unwrap_or_default();
        self.close_request(&digest);
        Ok(Some(Arrival { digest, is_head, bytes }))
    }

    /// Rejects an arrived head. It is requested again after a while, because the reason may be gone then, such as a
    /// certificate of this node that was replaced at the same time.
    pub const fn reject(&mut self, digest: [u8; 32], now: Time) {
        self.rejected = Some((digest, now.plus_millis(BUNDLE_TRANSFER_MS_MAX)));
    }

    /// Notes that this end's configuration does not allow an arrived section on this edge.
    pub fn decline(&mut self, digest: SectionDigest) {
        self.declined.insert(digest);
    }

    /// Requests declined sections again, after this end's configuration of the edge has changed.
    pub fn retry_declined(&mut self) {
        self.wanted.append(&mut self.declined);
    }

    /// Returns the next message for the peer, with at most one part of a bundle, or `None` if there is none.
    pub fn next(&mut self, holding: &HeldBundle, is_allowed: impl Fn(&TenantId) -> bool) -> Option<Control> {
        if let Some(control) = self.outbox.pop_front() {
            return Some(control);
        }
        if self.sending.is_none() {
            let digest = self.requests.pop_front()?;
            let Some(bytes) = self.read(&digest, holding, is_allowed) else {
                // A part with the total 0 tells the peer that it will not get these bytes.
                return Some(BundlePart { digest, total: 0, offset: 0, bytes: Vec::new() }.into());
            };
            self.sending = Some(Sending { digest, bytes, offset: 0 });
        }

        let sending = self.sending.as_mut()?;
        let rest = sending.bytes.get(sending.offset..).unwrap_or_default();
        let part = rest.get(..rest.len().min(BUNDLE_PART_BYTES_MAX)).unwrap_or_default();
        let body = BundlePart {
            digest: sending.digest,
            total: u32::try_from(sending.bytes.len()).unwrap_or(u32::MAX),
            offset: u32::try_from(sending.offset).unwrap_or(u32::MAX),
            bytes: part.to_vec(),
        };
        sending.offset += part.len();
        if sending.offset >= sending.bytes.len() {
            self.sending = None;
        }
        Some(body.into())
    }

    /// Returns true if [`Self::next`] has a message.
    pub fn has_next(&self) -> bool {
        !(self.outbox.is_empty() && self.requests.is_empty() && self.sending.is_none())
    }

    /// Returns the bytes to send for a requested digest. Returns `None` if they are missing, or may not cross the edge.
    fn read(
        &mut self,
        digest: &[u8; 32],
        holding: &HeldBundle,
        is_allowed: impl Fn(&TenantId) -> bool,
    ) -> Option<Bytes> {
        let signed = holding.signed();
        if *digest == signed.digest {
            return Some(self.patched_head(*digest, head_file(signed)?));
        }

        // Checked again, because the peer may request any digest of the head, offered or not.
        let piece = holding.section(digest)?;
        if !is_allowed(&piece.section.tenant) || !holding.may_cross(&piece.section, &self.edge) {
            self.refused += 1;
            return None;
        }
        Some(self.patched_section(piece))
    }

    fn close_request(&mut self, digest: &[u8; 32]) {
        self.requested.remove(digest);
        if self.requested_head == Some(*digest) {
            self.requested_head = None;
        }
    }

    /// Requests a newer head or, if there is none, the wanted sections.
    fn request_missing(&mut self, holding: &HeldBundle, now: Time) {
        if !self.has_no_open_request() {
            return;
        }
        let Some(notice) = &self.peer else { return };
        let signed = holding.signed();
        let held = &signed.head;
        // Another head with the same version is requested, too: only its signature shows if it is forged.
        let is_due = (notice.epoch, notice.version) >= (held.epoch, held.version) && notice.digest != signed.digest;
        let is_rejected = self.rejected.is_some_and(|(digest, until)| digest == notice.digest && now < until);
        if is_due && !is_rejected {
            self.requested_head = Some(notice.digest);
            self.last_progress = now;
            self.request(vec![notice.digest]);
            return;
        }

        let digests: Vec<_> = std::iter::from_fn(|| self.wanted.pop_first()).take(BUNDLE_DIGESTS_MAX).collect();
        if digests.is_empty() {
            return;
        }
        self.requested.extend(digests.iter().copied());
        self.last_progress = now;
        self.request(digests);
    }

    /// Queues a request. An earlier one that is still queued has ended: the peer has answered it before it was sent, or
    /// it has timed out.
    fn request(&mut self, digests: Vec<[u8; 32]>) {
        self.outbox.retain(|control| !matches!(control, Control::BundleGet(_)));
        self.outbox.push_back(BundleGet { digests }.into());
    }
}

/// Returns a bundle file with a head and no sections.
fn head_file(signed: &SignedHead) -> Option<Bytes> {
    let envelope =
        Envelope::new(signed.certificate.to_vec(), signed.bytes.to_vec(), signed.signature.to_vec(), Vec::new());
    envelope.encode().ok().map(Bytes::from)
}

#[cfg(test)]
mod tests;
