//! Reports how the tenants share an edge, for `glocal edges` and the dashboard.

use glocal_core::keys::TenantKey;
use glocal_core::mesh::edge::Edge;
use glocal_engine::shared::link::TenantLoad;
use glocal_protocol::edges::Share;

use crate::context::Context;

/// Maximum number of tenants for which an edge or a line also lists idle tenants. More would hide the busy ones.
pub(super) const IDLE_TENANTS_MAX: usize = 16;

/// Returns the shares of an edge, sorted by tenant. With `only`, it reveals nothing about other tenants.
pub(in crate::ops) fn shares(context: &Context, edge: &Edge, only: Option<TenantKey>) -> Vec<Share> {
    let Some(link) = context.shared.link(edge.key()) else { return Vec::new() };
    let is_wanted = |key: &TenantKey| only.is_none_or(|only| only == *key);
    let mut loads = link.inbox().with(|lanes| lanes.loads(is_wanted, context.clock.now()));
    let carried = edge.effective();
    if only.is_some() || carried.len() <= IDLE_TENANTS_MAX {
        for key in carried.iter().filter(is_wanted) {
            loads.entry(key).or_default();
        }
    }

    let tenants = context.shared.tenants();
    let share = |(key, load): (TenantKey, TenantLoad)| {
        let tenant = tenants.by_key(key)?;
        Some(Share {
            tenant: tenant.id().to_string(),
            weight: tenant.section().weight,
            bytes_per_s: load.bytes_per_s,
            // Two decimals are enough for display.
            messages_per_s: (load.messages_per_s * 100.0).round() / 100.0,
            delay_ms: load.delay_ms,
            retransmitted_bytes: load.retransmitted_bytes,
        })
    };
    let mut shares: Vec<_> = loads.into_iter().filter_map(share).collect();
    shares.sort_by(|one, other| one.tenant.cmp(&other.tenant));
    shares
}
