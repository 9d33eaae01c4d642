//! Ensures that revoking an identity permanently covers all its keys, even across a restore or with a wrong clock.
//!
//! A revocation covers the certificates whose validity *starts* before its time. A renewed certificate must therefore
//! not start after a revocation that the controller has not received yet. Likewise, a new revocation must cover every
//! certificate that the controller has recorded.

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
            Holder::Broker(_) => reports::presented_start(self.directory, place),
            Holder::Agent(tenant, _) => self.directory.latest_start(tenant, place),
        };
        starts::revocation_of(place, latest_start, self.now)
    }

    /// Refuses a key that was enrolled before its identity was revoked, regardless of the dates of its current
    /// certificate.
    pub(super) fn check_key(&self, leaf: &LeafName, key: KeyId) -> Result<(), Refusal> {
        let Some(before) = self.bundle.revoked_by_name_before(leaf) else { return Ok(()) };
        let was_revoked = tokens::first_leaf(self.directory, key).is_some_and(|first| first.not_before < before);
        if was_revoked { Err(Refusal::of_certificate(Deny::CertRevoked)) } else { Ok(()) }
    }

    /// Returns the start of validity for a renewed certificate. `issued` is the start of the old certificate, or 0 if
    /// its issue time is unknown.
    pub(super) fn start_of_renewal(&self, holder: &Holder, issued: UnixTime) -> UnixTime {
        if issued > UnixTime(0) && self.may_lack_revocation(holder) {
            return issued;
        }
        // A revocation that is still in transit to the controller is less than five minutes old.
        issued.max(UnixTime(self.now.0 - BACKDATE_SECONDS))
    }

    /// Returns true if a broker that has not called since a restore may hold a revocation of this holder.
    fn may_lack_revocation(&self, holder: &Holder) -> bool {
        let may_hold = |node: &NodePlan| match holder {
            Holder::Broker(_) => true,
            Holder::Agent(tenant, _) => {
                self.plan.tenant(tenant.as_str()).is_none_or(|planned| self.plan.serves(node, planned))
            }
        };
        let has_unplanned = self.bundle.head().nodes.iter().any(|entry| self.plan.node(&entry.node).is_none());
        has_unplanned || self.directory.unheard(self.plan).any(may_hold)
    }
}
