//! The short form of a bundle's version, for messages that people read. Files, JSON fields and metrics have the version
//! itself.
//!
//! The operator signs version 1, and then multiples of [`BUNDLE_VERSION_STEP`]. The re-signer counts up from each of
//! them. A *revision* shows the two counts separately:
//!
//! | version | 1 | 2 | 1000000 | 1000003 | 2000000 |
//! | --- | --- | --- | --- | --- | --- |
//! | revision | `r1` | `r1.1` | `r2` | `r2.3` | `r3` |

use std::fmt;

use glocal_core::limits::BUNDLE_VERSION_STEP;

/// A bundle's version, which is displayed as a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revision(pub u64);

impl Revision {
    /// Parses the displayed form. Returns `None` for any other text.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = text.strip_prefix('r')?;
        let (applies, renewals) = numbers.split_once('.').unwrap_or((numbers, "0"));
        let steps = applies.parse::<u64>().ok()?.checked_sub(1)?;
        let base = steps.checked_mul(BUNDLE_VERSION_STEP)?.max(1);
        let version = base.checked_add(renewals.parse().ok()?)?;
        if version / BUNDLE_VERSION_STEP == steps { Some(Self(version)) } else { None }
    }

    /// Returns the revision with its epoch, if a rekey has begun a further one.
    #[must_use]
    pub fn in_epoch(self, epoch: u64) -> String {
        if epoch > 1 { format!("{self} (epoch {epoch})") } else { self.to_string() }
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps = self.0 / BUNDLE_VERSION_STEP;
        let base = (steps * BUNDLE_VERSION_STEP).max(1);
        match self.0.saturating_sub(base) {
            0 => write!(f, "r{}", steps + 1),
            renewals => write!(f, "r{}.{renewals}", steps + 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_counts_applies_and_renewals() {
        let cases = [(1, "r1"), (2, "r1.1"), (999_999, "r1.999998"), (1_000_000, "r2"), (2_000_003, "r3.3")];
        for (version, text) in cases {
            assert_eq!(Revision(version).to_string(), text);
            assert_eq!(Revision::parse(text), Some(Revision(version)));
        }
        assert_eq!(Revision::parse(&Revision(u64::MAX).to_string()), Some(Revision(u64::MAX)));
        assert_eq!(Revision(1_000_000).in_epoch(1), "r2");
        assert_eq!(Revision(1_000_000).in_epoch(2), "r2 (epoch 2)");
    }

    #[test]
    fn other_texts_are_no_revisions() {
        for text in ["", "2", "r", "r0", "r2.", "r2.1.1", "r-1", "r2.1000000", "r18446744073709551615"] {
            assert_eq!(Revision::parse(text), None, "{text}");
        }
    }
}
