//! Edits the rates and the metric of an edge in the plan, and the rates of lines.

use std::collections::BTreeSet;

use glocal_core::access::bundle::{StatedLines, TrafficByEnd};
use glocal_core::name::{Label, NodeId};
use glocal_core::text::BitRate;
use glocal_fabric::plan::TrafficPlan;
use toml_edit::{Table, Value};

use super::{Draft, has, set_value, tables};

impl Draft {
    /// Changes the traffic settings of the edge between two brokers. `change` sees the edge as if `first` dialled it.
    pub fn change_traffic(&mut self, first: &NodeId, second: &NodeId, change: impl FnOnce(TrafficPlan) -> TrafficPlan) {
        let [first, second] = [first, second].map(ToString::to_string);
        let dials = |table: &Table, dial, accept| has(table, "dial", dial) && has(table, "accept", accept);
        let is_between = |table: &Table| dials(table, &first, &second) || dials(table, &second, &first);
        let Some(table) = tables(&mut self.document, "edge").find(|table| is_between(table)) else { return };
        let planned = self.before.edges.iter().find(|edge| has(table, "name", edge.name.as_str()));
        let before = planned.map(|edge| edge.traffic).unwrap_or_default();
        let after = if has(table, "dial", &first) { change(before) } else { change(before.reversed()).reversed() };
        if after != before {
            write(table, after);
        }
    }

    /// Gives an edge the settings of a bundle, unless they equal the `planned` ones.
    pub(super) fn recover_traffic(&mut self, edge: &Label, planned: TrafficPlan, in_bundle: &TrafficByEnd) {
        let Some(table) = self.find("edge", "name", edge.as_str()) else { return };
        let of_end = |key: &str| {
            let broker = NodeId::parse(table.get(key)?.as_str()?).ok()?;
            in_bundle.get(&(edge.clone(), broker)).copied()
        };
        let [dial, accept] = ["dial", "accept"].map(|key| of_end(key).unwrap_or_default());
        let recovered = TrafficPlan {
            dial_rate_bits_per_s: dial.rate_bits_per_s,
            accept_rate_bits_per_s: accept.rate_bits_per_s,
            tenant_rate_bits_per_s: dial.tenant_rate_bits_per_s,
            metric: dial.metric,
        };
        if recovered != planned {
            write(table, recovered);
        }
    }

    /// Replays the changes to drained brokers between the `signed` bundle and the `newest` bundle.
    pub(super) fn recover_drains(&mut self, signed: &TrafficByEnd, newest: &TrafficByEnd) {
        let [before, after] = [signed, newest].map(|all| {
            let drained = all.iter().filter(|(_, traffic)| traffic.is_drained);
            drained.map(|((_, broker), _)| broker.to_string()).collect::<BTreeSet<_>>()
        });
        for broker in before.symmetric_difference(&after) {
            if let Some(table) = self.find("node", "name", broker) {
                set_or_remove(table, "drain", if after.contains(broker) { Some(Value::from(true)) } else { None });
            }
        }
    }

    /// Replays the changes to lines between the `signed` bundle and the `newest` bundle.
    pub(crate) fn recover_lines(&mut self, signed: &StatedLines, newest: &StatedLines) {
        for broker in signed.rates.keys().chain(newest.rates.keys()) {
            let rate = newest.rates.get(broker);
            if rate != signed.rates.get(broker)
                && let Some(table) = self.find("node", "name", &broker.to_string())
            {
                set_or_remove(table, "uplink_rate", rate_value(rate.and_then(|rate| rate.uplink_bits_per_s)));
                set_or_remove(table, "downlink_rate", rate_value(rate.and_then(|rate| rate.downlink_bits_per_s)));
            }
        }
        for edge in signed.own_edges.symmetric_difference(&newest.own_edges) {
            if let Some(table) = self.find("edge", "name", edge.as_str()) {
                let has_own_line = newest.own_edges.contains(edge);
                set_or_remove(table, "own_line", if has_own_line { Some(Value::from(true)) } else { None });
            }
        }
    }
}

/// Writes the settings in their shortest form.
fn write(table: &mut Table, traffic: TrafficPlan) {
    let is_symmetric = traffic.dial_rate_bits_per_s == traffic.accept_rate_bits_per_s;
    let (rate, dial_rate, accept_rate) = if is_symmetric {
        (traffic.dial_rate_bits_per_s, None, None)
    } else {
        (None, traffic.dial_rate_bits_per_s, traffic.accept_rate_bits_per_s)
    };
    let settings = [
        ("rate", rate_value(rate)),
        ("dial_rate", rate_value(dial_rate)),
        ("accept_rate", rate_value(accept_rate)),
        ("tenant_rate", rate_value(traffic.tenant_rate_bits_per_s)),
        ("metric", if traffic.metric > 0 { Some(Value::from(i64::from(traffic.metric))) } else { None }),
    ];
    for (key, value) in settings {
        set_or_remove(table, key, value);
    }
}

fn rate_value(bits_per_s: Option<u64>) -> Option<Value> {
    bits_per_s.map(|bits| Value::from(BitRate(bits).to_string()))
}

fn set_or_remove(table: &mut Table, key: &str, value: Option<Value>) {
    if let Some(value) = value {
        set_value(table, key, value);
    } else {
        table.remove(key);
    }
}
