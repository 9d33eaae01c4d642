//! Records the rates that the plan states for the *lines* of brokers. A line is a link that all edges of its broker
//! share, except those with a line of their own.
//!
//! Each tenant's section lists the lines of the brokers on the tenant's edges. The extension has one text entry for
//! each such broker, `line BROKER UPLINK DOWNLINK`, and one for each excepted edge, `own EDGE`. Rates are in bits per
//! second, and 0 means no limit.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{Bundle, Extension, LINES, Section};
use crate::limits::{EDGE_RATE_BITS_MAX, EDGE_RATE_BITS_MIN};
use crate::name::{Label, NodeId};
use crate::text::BitRate;

/// Stated rates of one broker's line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LineRate {
    /// Limit on the broker's total outgoing traffic.
    pub uplink_bits_per_s: Option<u64>,
    /// Limit on the broker's total incoming traffic.
    pub downlink_bits_per_s: Option<u64>,
}

impl LineRate {
    /// Returns the lower of the stated rates, or `None` if neither is stated.
    #[must_use]
    pub fn min_bits_per_s(self) -> Option<u64> {
        lower_limit(self.uplink_bits_per_s, self.downlink_bits_per_s)
    }
}

impl fmt::Display for LineRate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = |bits: Option<u64>| bits.map_or_else(|| "any rate".to_owned(), |bits| BitRate(bits).to_string());
        write!(f, "uplink {}, downlink {}", rate(self.uplink_bits_per_s), rate(self.downlink_bits_per_s))
    }
}

/// Lines of several brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatedLines {
    /// Brokers with at least one stated rate.
    pub rates: BTreeMap<NodeId, LineRate>,
    /// Edges that have a separate line, and do not use the lines of their brokers.
    pub own_edges: BTreeSet<Label>,
}

impl StatedLines {
    /// Returns the line that an edge uses at one of its ends.
    #[must_use]
    pub fn of_end(&self, edge: &Label, broker: &NodeId) -> LineRate {
        if self.own_edges.contains(edge) {
            return LineRate::default();
        }
        self.rates.get(broker).copied().unwrap_or_default()
    }

    /// Adds the entries of an extension. While a change spreads, sections can disagree, and the lower rates apply.
    fn decode(&mut self, bytes: &[u8]) {
        for entry in String::from_utf8_lossy(bytes).lines() {
            self.decode_entry(entry);
        }
    }

    /// Adds one entry, or returns `None` if it is malformed. Ignores extra fields, which a later release may add.
    fn decode_entry(&mut self, entry: &str) -> Option<()> {
        let limit = |bits: u64| match bits {
            0 => None,
            _ => Some(bits.clamp(EDGE_RATE_BITS_MIN, EDGE_RATE_BITS_MAX)),
        };
        let mut fields = entry.split(' ');
        match fields.next()? {
            "own" => {
                let edge = Label::parse(fields.next()?).ok()?;
                self.own_edges.insert(edge);
            }
            "line" => {
                let broker = NodeId::parse(fields.next()?).ok()?;
                let uplink = limit(fields.next()?.parse().ok()?);
                let downlink = limit(fields.next()?.parse().ok()?);
                let known = self.rates.entry(broker).or_default();
                known.uplink_bits_per_s = lower_limit(known.uplink_bits_per_s, uplink);
                known.downlink_bits_per_s = lower_limit(known.downlink_bits_per_s, downlink);
            }
            _ => return None,
        }
        Some(())
    }
}

impl Section {
    /// Returns the lines of the brokers on the tenant's edges.
    #[must_use]
    pub fn lines(&self) -> StatedLines {
        let mut lines = StatedLines::default();
        lines.decode(self.extension(LINES).unwrap_or_default());
        lines
    }

    /// Stores the lines of the brokers on the tenant's edges. Omits the extension if there are none.
    pub fn set_lines(&mut self, lines: &StatedLines) {
        self.extensions.retain(|extension| extension.kind != LINES);
        let rates = lines.rates.iter().map(|(broker, rate)| {
            let [uplink, downlink] = [rate.uplink_bits_per_s, rate.downlink_bits_per_s].map(|bits| bits.unwrap_or(0));
            format!("line {broker} {uplink} {downlink}")
        });
        let entries: Vec<_> = rates.chain(lines.own_edges.iter().map(|edge| format!("own {edge}"))).collect();
        if entries.is_empty() {
            return;
        }
        self.extensions.push(Extension { kind: LINES, critical: false, bytes: entries.join("\n").into_bytes() });
        self.extensions.sort_by_key(|extension| extension.kind);
    }
}

impl Bundle {
    /// Returns the merged lines of all sections that this broker holds.
    #[must_use]
    pub fn lines(&self) -> StatedLines {
        // Tenants with the same edges have the same bytes, which are parsed once.
        let extensions: BTreeSet<_> = self.sections().filter_map(|section| section.extension(LINES)).collect();
        let mut lines = StatedLines::default();
        for bytes in extensions {
            lines.decode(bytes);
        }
        lines
    }
}

/// Returns the lower of two limits, of which either may be absent.
pub(crate) fn lower_limit(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{label, node, section};

    const THIN: LineRate = LineRate { uplink_bits_per_s: Some(256_000), downlink_bits_per_s: None };

    #[test]
    fn a_section_keeps_its_lines_and_an_edge_with_its_own_line_uses_none() {
        let lines = StatedLines { rates: [(node("r/a"), THIN)].into(), own_edges: [label("f")].into() };
        let mut section = section("acme", &["e", "f"]);
        section.set_lines(&lines);
        assert_eq!(section.extension(LINES), Some(&b"line r/a 256000 0\nown f"[..]));
        assert_eq!(section.lines(), lines);
        assert_eq!(["e", "f"].map(|edge| lines.of_end(&label(edge), &node("r/a"))), [THIN, LineRate::default()]);
        section.set_lines(&StatedLines::default());
        assert_eq!(section.extension(LINES), None);
    }

    #[test]
    fn the_lower_rate_wins_and_unknown_entries_are_skipped() {
        let mut lines = StatedLines::default();
        lines.decode(b"later r/a\nline r/a 900000 1 more\nline r/b 5\nline r/a 256000 0");
        let expected = LineRate { downlink_bits_per_s: Some(EDGE_RATE_BITS_MIN), ..THIN };
        assert_eq!(lines.rates, [(node("r/a"), expected)].into());
    }
}
