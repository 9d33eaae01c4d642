//! Finds the certificates and bundles that would expire while a broker is offline for `away_days`.

use glocal_core::access::bundle::{Bundle, Head};
use glocal_core::access::identity::LeafName;
use glocal_core::time::UnixTime;

use super::Work;
use crate::inspect::date;
use crate::own_ca;
use crate::pki::DAY_SECONDS;

impl Work<'_> {
    /// Returns true if a bundle's validity period fits the plan. The re-signer reuses that period for every renewal.
    pub(super) fn has_planned_validity(&self, head: &Head) -> bool {
        let validity = head.expires.0.saturating_sub(head.issued.0);
        let planned = i64::from(self.plan.bundle_days) * DAY_SECONDS;
        // 'glocal fabric sign --days' may have shortened the period on purpose.
        validity == planned || (validity < planned && self.plan.away.is_none())
    }

    /// Returns true if a leaf could expire during an outage of `away_days`.
    pub(super) fn is_short_lived(&self, name: &LeafName) -> bool {
        let Some(away) = self.plan.away else { return false };
        // The remaining time is checked too, because a renewal that keeps the first start of validity overstates the
        // lifetime.
        let expires_in_outage = name.not_after.0 - self.now.0 < i64::from(away.days()) * DAY_SECONDS;
        away.can_expire_during_partition(name.not_before, name.not_after) || expires_in_outage
    }

    /// Warns about a CA or a bundle key that expires before all certificate holders have received its successor.
    pub(super) fn warn_of_expiry_in_outage(&mut self, what: &str, ends: UnixTime) {
        let Some(away) = self.plan.away else { return };
        let leaf_days = self.plan.leaf_days;
        if ends.0 - self.now.0 < i64::from(leaf_days) * DAY_SECONDS {
            self.warnings.push(format!(
                "{what} ends at {}, also for a broker that is cut off; for away_days = {}, replace it {leaf_days} days before",
                date(ends),
                away.days()
            ));
        }
    }

    /// Calls [`Self::warn_of_expiry_in_outage`] for the own CAs of each tenant.
    pub(super) fn warn_of_own_cas_in_outage(&mut self, bundle: &Bundle) {
        for section in bundle.sections() {
            if let Some(last) = own_ca::certificates(section).iter().map(|ca| ca.not_after).max() {
                self.warn_of_expiry_in_outage(&format!("the own CA of tenant '{}'", section.tenant), last);
            }
        }
    }
}
