//! A tenant's bandwidth caps and the weights of its message classes, which apply on every connection between brokers.
//! The fabric's signed rules define them.

use std::fmt;

use crate::limits::{CLASS_WEIGHT_MAX, EDGE_CAP_BYTES_MIN, RATE_BYTES_MAX};
use crate::name::Class;

/// Weights of a tenant's classes, and its bandwidth caps on each edge. Lists are indexed by class.
///
/// Weights divide the tenant's own share among its classes, both on an edge and towards one session. Each edge has its
/// own caps. They count the bytes of frames without the headers of slices and packets; `None` means no cap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EdgeTerms {
    /// Weights of the classes within the tenant, at least 1.
    pub class_weights: [u32; 4],
    /// Bytes per second of all classes together.
    pub bytes_per_s: Option<u64>,
    /// Bytes per second of each class.
    pub class_bytes_per_s: [Option<u64>; 4],
}

impl EdgeTerms {
    /// No caps. `live` and `ctrl` have more weight than `tele`, and `tele` more than `bulk`. Every class gets a share.
    pub const DEFAULT: Self = Self { class_weights: [4, 4, 2, 1], bytes_per_s: None, class_bytes_per_s: [None; 4] };

    /// Returns true if there is any cap.
    pub(crate) fn is_capped(&self) -> bool {
        self.bytes_per_s.is_some() || self.class_bytes_per_s.iter().any(Option::is_some)
    }

    /// Returns these terms with a cap of at most `bytes_per_s` for all classes together; `None` changes nothing.
    #[must_use]
    pub fn narrowed(self, bytes_per_s: Option<u64>) -> Self {
        Self { bytes_per_s: self.bytes_per_s.into_iter().chain(bytes_per_s).min(), ..self }
    }

    /// Returns these terms with caps divided by `divisor`.
    #[must_use]
    pub(crate) fn divided(self, divisor: u32) -> Self {
        let part = |cap: u64| cap / u64::from(divisor.max(1));
        let class_bytes_per_s = self.class_bytes_per_s.map(|cap| cap.map(part));
        Self { bytes_per_s: self.bytes_per_s.map(part), class_bytes_per_s, ..self }
    }

    /// Returns true if every value is within its range. A cap cannot be zero: a tenant that may not use an edge is not
    /// allowed on it.
    pub(crate) fn is_valid(&self) -> bool {
        let mut caps = self.class_bytes_per_s.iter().chain([&self.bytes_per_s]).flatten();
        self.class_weights.iter().all(|weight| (1..=CLASS_WEIGHT_MAX).contains(weight))
            && caps.all(|cap| (EDGE_CAP_BYTES_MIN..=RATE_BYTES_MAX).contains(cap))
    }
}

impl Default for EdgeTerms {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl fmt::Display for EdgeTerms {
    /// Writes the differences from the default, or `default` if there are none.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if self.class_weights != Self::DEFAULT.class_weights {
            let weights = Class::ALL.iter().zip(self.class_weights);
            let weights: Vec<_> = weights.map(|(class, weight)| format!("{class} {weight}")).collect();
            parts.push(format!("weights {}", weights.join(", ")));
        }
        parts.extend(self.bytes_per_s.map(|cap| format!("at most {cap} bytes/s")));
        for (class, cap) in Class::ALL.iter().zip(self.class_bytes_per_s) {
            parts.extend(cap.map(|cap| format!("{class} at most {cap} bytes/s")));
        }
        if parts.is_empty() {
            return f.write_str("default");
        }
        f.write_str(&parts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_are_printed_as_text() {
        assert_eq!(EdgeTerms::DEFAULT.to_string(), "default");
        let terms = EdgeTerms {
            class_weights: [1, 2, 3, 4],
            bytes_per_s: Some(100_000),
            class_bytes_per_s: [None, None, None, Some(20_000)],
        };
        let text = "weights live 1, ctrl 2, tele 3, bulk 4; at most 100000 bytes/s; bulk at most 20000 bytes/s";
        assert_eq!(terms.to_string(), text);
        assert!(terms.is_capped() && !EdgeTerms::DEFAULT.is_capped());
    }

    #[test]
    fn narrowing_never_widens() {
        let capped = |cap| EdgeTerms { bytes_per_s: cap, ..EdgeTerms::DEFAULT };
        for (own, other, both) in [(None, None, None), (None, Some(3), Some(3)), (Some(2), None, Some(2))] {
            assert_eq!(capped(own).narrowed(other), capped(both));
        }
        assert_eq!(capped(Some(2)).narrowed(Some(3)), capped(Some(2)));
        assert_eq!(capped(Some(3)).narrowed(Some(2)), capped(Some(2)));
    }

    #[test]
    fn values_out_of_range_are_reported() {
        assert!(EdgeTerms::DEFAULT.is_valid());
        let of = |change: fn(&mut EdgeTerms)| {
            let mut terms = EdgeTerms::DEFAULT;
            change(&mut terms);
            terms.is_valid()
        };
        assert!(of(|t| t.class_weights = [CLASS_WEIGHT_MAX; 4]));
        assert!(!of(|t| t.class_weights[3] = 0) && !of(|t| t.class_weights[0] = CLASS_WEIGHT_MAX + 1));
        assert!(of(|t| t.bytes_per_s = Some(EDGE_CAP_BYTES_MIN)));
        assert!(of(|t| t.class_bytes_per_s[1] = Some(RATE_BYTES_MAX)));
        assert!(!of(|t| t.bytes_per_s = Some(EDGE_CAP_BYTES_MIN - 1)));
        assert!(!of(|t| t.class_bytes_per_s[1] = Some(RATE_BYTES_MAX + 1)));
    }
}
