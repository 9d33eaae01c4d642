//! Records the rates and metrics that the plan sets for edges.
//!
//! The encoding of the bundle's head cannot be extended, so each tenant's section has the settings of the tenant's
//! edges. The extension has one line of text for each end of an edge: `EDGE BROKER RATE TENANT_RATE METRIC`. The line
//! of a drained broker ends with `drained`, and its metric includes [`DRAIN_METRIC`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::lines::lower_limit;
use super::{Bundle, EDGE_TRAFFIC, Extension, Section};
use crate::limits::{DRAIN_METRIC, EDGE_RATE_BITS_MAX, EDGE_RATE_BITS_MIN};
use crate::name::{Label, NodeId};
use crate::text::BitRate;

/// Last field in the line of a drained broker.
const DRAINED: &str = "drained";

/// Traffic settings by the name of the edge and the sending broker.
pub type TrafficByEnd = BTreeMap<(Label, NodeId), EdgeTraffic>;

/// Settings for the traffic that one broker sends on one edge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EdgeTraffic {
    /// Limit for all tenants together.
    pub rate_bits_per_s: Option<u64>,
    /// Limit for each tenant.
    pub tenant_rate_bits_per_s: Option<u64>,
    /// Addition to the measured cost of the edge.
    pub metric: u32,
    /// True if routes should avoid the broker.
    pub is_drained: bool,
}

impl EdgeTraffic {
    /// Combines the settings of two sources. The lower rates and the higher metric win.
    #[must_use]
    pub fn stricter(self, other: Self) -> Self {
        Self {
            rate_bits_per_s: lower_limit(self.rate_bits_per_s, other.rate_bits_per_s),
            tenant_rate_bits_per_s: lower_limit(self.tenant_rate_bits_per_s, other.tenant_rate_bits_per_s),
            metric: self.metric.max(other.metric),
            is_drained: self.is_drained || other.is_drained,
        }
    }
}

impl fmt::Display for EdgeTraffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.rate_bits_per_s {
            Some(rate) => write!(f, "sends at most {}", BitRate(rate))?,
            None => write!(f, "sends at any rate")?,
        }
        if let Some(rate) = self.tenant_rate_bits_per_s {
            write!(f, ", each tenant at most {}", BitRate(rate))?;
        }
        if self.metric > 0 {
            write!(f, ", metric {}", self.metric)?;
        }
        if self.is_drained {
            write!(f, ", drained")?;
        }
        Ok(())
    }
}

impl Section {
    /// Returns the traffic settings of the tenant's edges.
    #[must_use]
    pub fn edge_traffic(&self) -> TrafficByEnd {
        self.extension(EDGE_TRAFFIC).map(decode_all).unwrap_or_default()
    }

    /// Stores the settings that concern the tenant's edges. Omits the extension if there are none.
    pub fn set_edge_traffic(&mut self, all: &TrafficByEnd) {
        self.extensions.retain(|extension| extension.kind != EDGE_TRAFFIC);
        let relevant = all.iter().filter(|((edge, _), _)| self.edges.contains(edge));
        let lines: Vec<_> = relevant.map(|((edge, broker), traffic)| encode(edge, broker, traffic)).collect();
        if lines.is_empty() {
            return;
        }
        self.extensions.push(Extension { kind: EDGE_TRAFFIC, critical: false, bytes: lines.join("\n").into_bytes() });
        self.extensions.sort_by_key(|extension| extension.kind);
    }
}

impl Bundle {
    /// Returns the merged traffic settings of all sections that this broker holds. While a change propagates, sections
    /// can disagree, and the stricter settings apply.
    #[must_use]
    pub fn edge_traffic(&self) -> TrafficByEnd {
        // Tenants with the same edges have the same bytes, which are parsed once.
        let extensions: BTreeSet<_> = self.sections().filter_map(|section| section.extension(EDGE_TRAFFIC)).collect();
        let mut all = TrafficByEnd::new();
        for (end, traffic) in extensions.into_iter().flat_map(decode_all) {
            let known = all.entry(end).or_default();
            *known = known.stricter(traffic);
        }
        all
    }
}

fn encode(edge: &Label, broker: &NodeId, traffic: &EdgeTraffic) -> String {
    let rate = traffic.rate_bits_per_s.unwrap_or(0);
    let tenant_rate = traffic.tenant_rate_bits_per_s.unwrap_or(0);
    if traffic.is_drained {
        return format!("{edge} {broker} {rate} {tenant_rate} {} {DRAINED}", traffic.metric + DRAIN_METRIC);
    }
    format!("{edge} {broker} {rate} {tenant_rate} {}", traffic.metric)
}

fn decode_all(bytes: &[u8]) -> TrafficByEnd {
    String::from_utf8_lossy(bytes).lines().filter_map(decode).collect()
}

/// Parses one line, in which a rate of 0 means no limit. Ignores extra fields, which a later release may add.
fn decode(line: &str) -> Option<((Label, NodeId), EdgeTraffic)> {
    let limit = |bits: u64| match bits {
        0 => None,
        _ => Some(bits.clamp(EDGE_RATE_BITS_MIN, EDGE_RATE_BITS_MAX)),
    };
    let mut fields = line.split(' ');
    let edge = Label::parse(fields.next()?).ok()?;
    let broker = NodeId::parse(fields.next()?).ok()?;
    let rate_bits_per_s = limit(fields.next()?.parse().ok()?);
    let tenant_rate_bits_per_s = limit(fields.next()?.parse().ok()?);
    let encoded_metric: u32 = fields.next()?.parse().ok()?;
    let is_drained = fields.next() == Some(DRAINED);
    let metric = if is_drained { encoded_metric.saturating_sub(DRAIN_METRIC) } else { encoded_metric };
    Some(((edge, broker), EdgeTraffic { rate_bits_per_s, tenant_rate_bits_per_s, metric, is_drained }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{label, node, section};

    const SLOW: EdgeTraffic =
        EdgeTraffic { rate_bits_per_s: Some(64_000), tenant_rate_bits_per_s: None, metric: 2, is_drained: false };

    #[test]
    fn a_section_has_only_the_settings_of_its_own_edges() {
        let all = ["e", "f"].map(|edge| ((label(edge), node("r/a")), SLOW)).into();
        for (edge, expected) in [("e", Some("e r/a 64000 0 2")), ("g", None)] {
            let mut section = section("acme", &[edge]);
            section.set_edge_traffic(&all);
            assert_eq!(section.extension(EDGE_TRAFFIC), expected.map(str::as_bytes));
        }
    }

    #[test]
    fn decoded_rates_are_within_the_limits() {
        assert_eq!(decode("e r/a 1 0 2 later").unwrap().1, SLOW);
        assert_eq!(decode(&format!("e r/a {} 0 0", u64::MAX)).unwrap().1.rate_bits_per_s, Some(EDGE_RATE_BITS_MAX));
        assert_eq!(decode("e r/a 64000"), None);
    }

    #[test]
    fn a_drain_is_a_high_metric_for_earlier_releases() {
        let drained = EdgeTraffic { is_drained: true, ..SLOW };
        let line = encode(&label("e"), &node("r/a"), &drained);
        assert_eq!(line, "e r/a 64000 0 100002 drained");
        assert_eq!(decode(&line).unwrap().1, drained);
    }

    #[test]
    fn the_lower_rates_and_the_higher_metric_win() {
        let other = EdgeTraffic {
            rate_bits_per_s: Some(90_000),
            tenant_rate_bits_per_s: Some(70_000),
            metric: 5,
            is_drained: true,
        };
        let expected = EdgeTraffic { rate_bits_per_s: Some(64_000), ..other };
        assert_eq!([SLOW.stricter(other), other.stricter(SLOW)], [expected; 2]);
    }
}
