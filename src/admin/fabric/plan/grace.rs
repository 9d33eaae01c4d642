//! Reads the plan's setting `grace_period`: how long a broker may be unreachable before `glocal status` reports it.

use std::collections::BTreeMap;

use glocal_core::access::bundle::GracePeriods;
use glocal_core::name::TenantId;
use glocal_settings::Reader;
use glocal_settings::units::SECOND;

use super::{Away, Plan, tenants_of};

/// Name of the setting, at the top level and in a `[[node]]`.
pub const GRACE_PERIOD: &str = "grace_period";

const DAY_S: u32 = 86_400;

/// Returns the period of the fabric or of one broker, in seconds.
pub(super) fn read_grace_period(table: &Reader<'_>) -> Option<u32> {
    table.duration(GRACE_PERIOD, SECOND, 0..=Away::LONGEST.days() * DAY_S)
}

/// Refuses periods in which a broker's certificate or bundle could expire unnoticed.
pub(super) fn check_grace_periods(root: &Reader<'_>, plan: &Plan) {
    check_length(root, plan.grace_period_s, plan);
    let tables = root.tables("node");
    // Tables and brokers have the same order only if every table was valid.
    if tables.len() != plan.nodes.len() {
        return;
    }
    for (table, node) in tables.iter().zip(&plan.nodes) {
        let Some(seconds) = node.grace_period_s else { continue };
        check_length(table, seconds, plan);
        if tenants_of(plan, &node.id).is_empty() {
            table.at_key(GRACE_PERIOD).warn("has no effect until this broker has a tenant");
        }
    }
}

fn check_length(table: &Reader<'_>, seconds: u32, plan: &Plan) {
    /// Period that is always allowed, in seconds, because even the shortest lifetime of one day outlasts it.
    const ALWAYS_SAFE_S: u32 = 3_600;
    let needed_days = seconds.div_ceil(DAY_S);
    let allowed_days = plan.days_away();
    if seconds > ALWAYS_SAFE_S && needed_days > allowed_days {
        table.at_key(GRACE_PERIOD).report(format!(
            "is longer than the {allowed_days} days that certificates and the bundle outlast; shorten it, or set away_days \
             to at least {needed_days}, as 'glocal fabric away {needed_days}' does"
        ));
    }
}

impl Plan {
    /// Returns the grace periods for the section of each tenant.
    pub(crate) fn grace_periods_by_tenant(&self) -> BTreeMap<&TenantId, GracePeriods> {
        let common = GracePeriods { fabric_s: self.grace_period_s, ..GracePeriods::default() };
        let mut all: BTreeMap<_, _> = self.tenants.iter().map(|tenant| (&tenant.id, common.clone())).collect();
        for node in &self.nodes {
            let Some(seconds) = node.grace_period_s else { continue };
            for tenant in tenants_of(self, &node.id) {
                if let Some(periods) = all.get_mut(&tenant) {
                    periods.brokers_s.insert(node.id.to_string(), seconds);
                }
            }
        }
        all
    }
}

/// Returns a period in the largest unit that divides it, as a plan writes it.
#[must_use]
pub fn period_text(seconds: u32) -> String {
    let units = [(DAY_S, "d"), (3_600, "h"), (60, "m")];
    let exact = units.into_iter().find(|(length, _)| seconds > 0 && seconds.is_multiple_of(*length));
    let (length, unit) = exact.unwrap_or((1, "s"));
    format!("{}{unit}", seconds / length)
}
