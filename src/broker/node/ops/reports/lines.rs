//! Reports how the tenants share this broker's line, for `glocal edges`, the metrics and the dashboard.

use std::collections::BTreeSet;

use glocal_core::keys::TenantKey;
use glocal_core::queue::sched::Direction;
use glocal_engine::shared::lines::LineLoad;
use glocal_protocol::edges::{Line, LineShare};

use super::shares::IDLE_TENANTS_MAX;
use crate::context::Context;

/// Returns the report of each direction whose rate is stated or found. With `only`, it reveals nothing about other tenants.
pub(in crate::ops) fn lines(context: &Context, only: Option<TenantKey>) -> Vec<Line> {
    let mut lines = Vec::new();
    for direction in Direction::ALL {
        // A found rate, and the edges on it, would reveal the traffic of other tenants.
        if let Some(load) = context.shared.lines.load(direction)
            && (only.is_none() || !load.is_found)
        {
            lines.push(line(context, direction, &load, only));
        }
    }
    lines
}

fn line(context: &Context, direction: Direction, load: &LineLoad, only: Option<TenantKey>) -> Line {
    let mut edges = Vec::new();
    let mut carried = BTreeSet::new();
    for link in context.shared.links().iter().filter(|link| !link.edge().is_retired()) {
        if !link.inbox().with(|lanes| lanes.is_on_line(direction)) {
            continue;
        }
        let edge = link.edge();
        edges.push(edge.name().to_string());
        carried.extend(edge.effective().iter());
    }
    edges.sort_unstable();
    Line {
        direction: direction.as_str().to_owned(),
        rate_bits_per_s: 8 * load.rate,
        is_found: load.is_found,
        used_bits_per_s: if only.is_none() { Some(8 * load.wire_bytes_per_s) } else { None },
        edges,
        ignored_by: Vec::new(),
        shares: shares(context, load, &carried, only),
    }
}

/// Returns the guaranteed and achieved rates of the `carried` tenants, sorted by tenant. Idle tenants are listed only
/// if there are few tenants, or if `only` selects one.
fn shares(
    context: &Context,
    load: &LineLoad,
    carried: &BTreeSet<TenantKey>,
    only: Option<TenantKey>,
) -> Vec<LineShare> {
    let all = context.shared.tenants();
    let tenants: Vec<_> = carried.iter().filter_map(|key| all.by_key(*key)).collect();
    let weight_sum: u128 = tenants.iter().map(|tenant| u128::from(tenant.section().weight)).sum();
    let mut shares = Vec::new();
    for tenant in &tenants {
        let achieved = load.tenants.get(&tenant.key());
        let is_listed = match only {
            Some(only) => only == tenant.key(),
            None => achieved.is_some() || tenants.len() <= IDLE_TENANTS_MAX,
        };
        if !is_listed {
            continue;
        }
        let weight = tenant.section().weight;
        let guaranteed = 8 * u128::from(load.rate) * u128::from(weight) / weight_sum.max(1);
        shares.push(LineShare {
            tenant: tenant.id().to_string(),
            weight,
            guaranteed_bits_per_s: u64::try_from(guaranteed).unwrap_or(u64::MAX),
            achieved_bits_per_s: 8 * achieved.copied().unwrap_or(0),
        });
    }
    shares.sort_by(|one, other| one.tenant.cmp(&other.tenant));
    shares
}
