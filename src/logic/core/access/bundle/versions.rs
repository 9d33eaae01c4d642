//! Assigns version numbers to bundles. The operator's versions must not collide with those of the *re-signer*, the
//! broker that renews the signature.
//!
//! The operator and the re-signer both sign bundles, and the operator does not know the re-signer's last version. They
//! therefore use different numbers. The re-signer adds 1 to the version in force. The operator signs version 1 first,
//! and then multiples of [`BUNDLE_VERSION_STEP`]: after 1000000 the re-signer signs 1000001, 1000002 and so on, and the
//! operator signs 2000000.

use super::Bundle;
use crate::limits::{BUNDLE_VERSION_STEP, TENANT_CHANGES_MS_MIN};
use crate::time::UnixTime;

/// Returns the operator's next version, or `None` if there is no higher one.
///
/// The result exceeds the version of `last` (the operator's previous bundle), the version `above`, and all versions
/// that a re-signer can have derived from them. The clock can only widen the gap, so the gap is at least half a step
/// even with a wrong clock.
#[must_use]
pub fn operator_version(last: Option<&Bundle>, above: u64, now: UnixTime) -> Option<u64> {
    let known = last.map_or(0, |bundle| bundle.head().version).max(above);
    if known == 0 {
        return Some(1);
    }
    let changes = last.map_or(0, |bundle| tenant_changes_max(bundle, now));
    let highest_in_use = known.checked_add(BUNDLE_VERSION_STEP / 2)?.checked_add(changes)?;
    (highest_in_use / BUNDLE_VERSION_STEP + 1).checked_mul(BUNDLE_VERSION_STEP)
}

/// Returns true if [`operator_version`] can return this version. A re-signer may have used any other version, too.
#[must_use]
pub const fn is_operator_version(version: u64) -> bool {
    version == 1 || version.is_multiple_of(BUNDLE_VERSION_STEP)
}

/// Returns the largest number of versions that a re-signer can have signed for administrators since `bundle` was
/// issued.
fn tenant_changes_max(bundle: &Bundle, now: UnixTime) -> u64 {
    if bundle.sections().all(|section| section.administrators.agents.is_empty()) {
        return 0;
    }
    let seconds = u64::try_from(now.0.saturating_sub(bundle.head().issued.0)).unwrap_or(0);
    seconds.saturating_mul(1000) / TENANT_CHANGES_MS_MIN
}
