//! Formats bit rates for people.

use std::fmt;

const BITS_PER_BYTE: u64 = 8;
const SIGNIFICANT_DIGITS: u32 = 3;

/// Rate in bits per second. It is displayed in a form that settings accept, such as `1.5 Mbit/s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitRate(pub u64);

impl BitRate {
    /// Returns a measured rate, rounded to three significant digits.
    #[must_use]
    pub fn measured(bytes_per_s: u64) -> Self {
        let bits = bytes_per_s.saturating_mul(BITS_PER_BYTE);
        let digits = bits.max(1).ilog10() + 1;
        let step = 10u64.pow(digits.saturating_sub(SIGNIFICANT_DIGITS));
        Self(bits.saturating_add(step / 2) / step * step)
    }
}

impl fmt::Display for BitRate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bits = self.0 as f64;
        let prefixes = [(1e9, "G"), (1e6, "M"), (1e3, "k")];
        let (factor, prefix) = prefixes.into_iter().find(|(factor, _)| bits >= *factor).unwrap_or((1.0, ""));
        write!(f, "{} {prefix}bit/s", bits / factor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_measured_rates_are_rounded() {
        assert_eq!(BitRate(1_234_567).to_string(), "1.234567 Mbit/s");
        for (bytes_per_s, text) in [(0, "0 bit/s"), (7_990, "63.9 kbit/s"), (124_990, "1 Mbit/s")] {
            assert_eq!(BitRate::measured(bytes_per_s).to_string(), text);
        }
    }
}
