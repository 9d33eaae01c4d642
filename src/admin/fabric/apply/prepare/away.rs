//! Finds the certificates and bundles that would expire while a broker is offline for `away_days`.

use glocal_core::access::bundle::{Bundle, Head};
use glocal_core::access::identity::LeafName;
use glocal_core::time::UnixTime;

use super::Work;
use crate::inspect::date;
use crate::own_ca;
use crate::pki::DAY_SECONDS;

impl Work<'_> {
    /// Returns true if a bundle may stay, as far as its validity goes. The re-signer repeats that validity for ever.
    pub(super) fn has_planned_validity(&self, head: &Head) -> bool {
        let validity = head.expires.0.saturating_sub(head.issued.0);
        let planned = i64::from(self.plan.bundle_days) * DAY_SECONDS;
        // 'glocal fabric sign --days' may have shortened it on purpose.
        validity == planned || (validity < planned && self.plan.away.is_none())
    }

    /// Returns true if a leaf can end in a cut.
    pub(super) fn is_short_lived(&self, name: &LeafName) -> bool {
        let Some(away) = self.plan.away else { return false };
        // A renewal that keeps the first start of validity looks longer than it is.
        let ends_in_cut = name.not_after.0 - self.now.0 < i64::from(away.days()) * DAY_SECONDS;
        away.outlasts(name.not_before, name.not_after) || ends_in_cut
    }

    /// Warns of a CA or a bundle key that ends before all holders of certificates have got its successor.
    pub(super) fn warn_of_end_in_cut(&mut self, what: &str, ends: UnixTime) {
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

    /// Does the same for the own CAs of tenants.
    pub(super) fn warn_of_own_cas_in_cut(&mut self, bundle: &Bundle) {
        for section in bundle.sections() {
            if let Some(last) = own_ca::certificates(section).iter().map(|ca| ca.not_after).max() {
                self.warn_of_end_in_cut(&format!("the own CA of tenant '{}'", section.tenant), last);
            }
        }
    }
}
