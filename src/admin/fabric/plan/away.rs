//! Derives the minimum lifetimes of certificates and of the bundle from the plan's `away_days` setting: the longest
//! network partition that a broker and its clients must outlast.
//!
//! A partition can begin at the worst moment, just before a renewal. The re-signer renews the bundle when half of its
//! validity is left. The holder of a certificate renews it when at least three tenths are left. In both cases, the
//! remaining validity must be as long as the partition.

use glocal_core::limits::{BUNDLE_GRACE_SECONDS, LONG_LIFE_DAYS_MAX, VALIDITY_DAYS_MAX};
use glocal_core::time::UnixTime;
use glocal_settings::Reader;
use glocal_settings::units::DAY;

use super::{BUNDLE_DAYS_DEFAULT, LEAF_DAYS_DEFAULT, Plan};
use crate::pki::DAY_SECONDS;

const KEY: &str = "away_days";
/// Margin for late renewals, and for the renewals after the partition, in days.
const MARGIN_DAYS: u32 = 1;

/// Number of days for which a broker may be partitioned from the fabric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Away(u32);

const _: () = assert!(Away::LONGEST.leaf_days() <= VALIDITY_DAYS_MAX);

impl Away {
    /// The longest supported partition. It needs certificates close to the longest validity that a plan may set.
    pub const LONGEST: Self = Self(240);

    /// Returns `None` for 0, and above [`Self::LONGEST`].
    #[must_use]
    pub fn new(days: u32) -> Option<Self> {
        if (1..=Self::LONGEST.0).contains(&days) { Some(Self(days)) } else { None }
    }

    /// Returns the length of the partition, in days.
    #[must_use]
    pub const fn days(self) -> u32 {
        self.0
    }

    /// Returns the minimum validity of the bundle, in days.
    #[must_use]
    pub const fn bundle_days(self) -> u32 {
        (self.0 + MARGIN_DAYS) * 2
    }

    /// Returns the minimum validity of a certificate, in days.
    #[must_use]
    pub const fn leaf_days(self) -> u32 {
        ((self.0 + MARGIN_DAYS) * 10).div_ceil(3)
    }

    /// Returns true if a certificate with these dates can expire during a partition, even though its holder renews it
    /// on time.
    #[must_use]
    pub fn can_expire_during_partition(self, not_before: UnixTime, not_after: UnixTime) -> bool {
        // Round to the nearest day, because a certificate that follows a revocation starts slightly later than usual.
        let days = (not_after.0.saturating_sub(not_before.0) + DAY_SECONDS / 2) / DAY_SECONDS;
        days < i64::from(self.leaf_days())
    }
}

impl Plan {
    /// Returns the longest partition that the bundle and certificates outlast, in days, with or without `away_days`.
    pub fn days_away(&self) -> u32 {
        let possible = (self.bundle_days / 2).min(self.leaf_days * 3 / 10);
        match self.away {
            Some(away) => away.days(),
            None => possible.saturating_sub(MARGIN_DAYS),
        }
    }

    /// Returns the longest time for which a partitioned broker serves a revoked agent, in days. The partition can begin
    /// just after a renewal of the bundle, and sessions outlast the bundle by its grace period.
    pub fn days_revoked(&self) -> u32 {
        let grace = u32::try_from(BUNDLE_GRACE_SECONDS / DAY_SECONDS).unwrap_or(1);
        (self.bundle_days + grace).min(self.leaf_days_max)
    }

    /// Describes the longest supported partition, and the delay of revocations that it causes.
    pub fn away_lines(&self) -> [String; 2] {
        let Self { bundle_days, leaf_days, .. } = self;
        [
            format!(
                "a broker may be cut off for {} days: the bundle lasts {bundle_days} days, and certificates {leaf_days}",
                self.days_away()
            ),
            format!(
                "the price: a broker that is cut off serves a revoked client until it is back, for up to {} days",
                self.days_revoked()
            ),
        ]
    }
}

/// The settings of a plan that determine the lifetimes of certificates and of the bundle.
pub(super) struct Lifetimes {
    pub(super) away: Option<Away>,
    pub(super) leaf_days: u32,
    pub(super) leaf_days_max: u32,
    pub(super) bundle_days: u32,
}

pub(super) fn read_lifetimes(root: &Reader<'_>, has_resigner: bool) -> Lifetimes {
    let away = root.duration(KEY, DAY, 1..=Away::LONGEST.0).map(Away);
    if away.is_some() && !has_resigner {
        root.at_key(KEY).warn("without a resigner, it holds only if you sign the bundle again at half of its validity");
    }
    let read = |key, default: u32, needed: fn(Away) -> u32| {
        let given = root.duration(key, DAY, 1..=VALIDITY_DAYS_MAX);
        let Some(away) = away else { return given.unwrap_or(default) };
        let least = needed(away);
        if given.is_some_and(|given| given < least) {
            root.at_key(key).report(format!(
                "is too short for {KEY} = {}, because a cut can begin just before a renewal; set at least {least}, or \
                 remove the key",
                away.0
            ));
        }
        given.unwrap_or(default.max(least))
    };
    let leaf_days = read("leaf_days", LEAF_DAYS_DEFAULT, Away::leaf_days);
    let leaf_days_max = root.duration("leaf_days_max", DAY, 1..=LONG_LIFE_DAYS_MAX);
    Lifetimes {
        away,
        leaf_days,
        leaf_days_max: leaf_days_max.unwrap_or(0).max(leaf_days),
        bundle_days: read("bundle_days", BUNDLE_DAYS_DEFAULT, Away::bundle_days),
    }
}
