//! Makes the revocation of a name cover all its keys for good, also across a restore and with a wrong clock.
//!
//! A revocation covers the certificates that *begin* before its time. So a renewal must not begin after one that the
//! controller does not know yet, and a new revocation must not end before a certificate that the controller knows.

use glocal_core::access::bundle::Revocation;
use glocal_core::access::identity::{KeyId, LeafName};
use glocal_core::deny::Deny;
use glocal_core::time::UnixTime;
use glocal_fabric::pki::BACKDATE_SECONDS;
use glocal_fabric::plan::NodePlan;

use super::{Issuer, Refusal};
use crate::directory::{reports, starts, tokens};
use crate::names::Holder;

impl Issuer<'_> {
    /// Returns the revocation of all certificates that a holder has so far, up to the end of this second.
    #[must_use]
    pub fn revocation_of(&self, holder: &Holder) -> Revocation {
        let place = holder.place();
        let latest_start = match holder {
            Holder::Broker(_) => reports::shown_start(self.directory, place),
            Holder::Agent(tenant, _) => self.directory.latest_start(tenant, place),
        };
        starts::revocation_of(place, latest_start, self.now)
    }

    /// Refuses a key that its name had when that was revoked, whatever the dates of its present certificate are.
    pub(super) fn check_key(&self, leaf: &LeafName, key: KeyId) -> Result<(), Refusal> {
        let Some(before) = self.bundle.revoked_by_name_before(leaf) else { return Ok(()) };
        let was_revoked = tokens::first_leaf(self.directory, key).is_some_and(|first| first.not_before < before);
        if was_revoked { Err(Refusal::of_certificate(Deny::CertRevoked)) } else { Ok(()) }
    }

    /// Returns the start of validity for the successor of a certificate that was `issued` at this time, or at an
    /// unknown time 0.
    pub(super) fn start_of_renewal(&self, holder: &Holder, issued: UnixTime) -> UnixTime {
        if issued > UnixTime(0) && self.may_lack_revocation(holder) {
            return issued;
        }
        // A revocation that is still on its way to the controller is less than five minutes old.
        issued.max(UnixTime(self.now.0 - BACKDATE_SECONDS))
    }

    /// Returns true if a broker that has not called since a restore may hold a revocation of this holder.
    fn may_lack_revocation(&self, holder: &Holder) -> bool {
        let may_hold = |node: &NodePlan| match holder {
            Holder::Broker(_) => true,
            Holder::Agent(tenant, _) => self.plan.tenant(tenant.as_str()).is_none_or(|one| self.plan.serves(node, one)),
        };
        let has_unplanned = self.bundle.head().nodes.iter().any(|entry| self.plan.node(&entry.node).is_none());
        has_unplanned || self.directory.unheard(self.plan).any(may_hold)
    }
}
