//! Reports about a node, for `glocal status`, `glocal edges` and `glocal routes`. [`glocal_protocol`] has their types.
//! A report for one tenant contains no other tenants.

mod edges;
mod lines;
mod paths;
mod routes;
mod shares;
mod status;

use std::sync::Arc;

use glocal_core::name::Label;
use glocal_core::policy::{Administer, Permit};
use glocal_core::tenant::Tenant;
use glocal_engine::bridge::handshake::mode;
use glocal_protocol::edges::Bridge;

use crate::context::Context;
use crate::context::edges::status::EdgeStatus;

pub(super) use self::edges::edges;
pub(super) use self::lines::lines;
pub(super) use self::routes::routes;
pub(super) use self::shares::shares;
pub(super) use self::status::{status, uncollected};

/// Returns a predicate for the tenants that an edge should carry: those that the bundle and this broker's configuration
/// allow.
pub(super) fn planned_tenants(context: &Context, edge: &Label) -> impl Fn(&Tenant) -> bool + use<> {
    let trust = context.trust();
    let configured = context.config().edges.iter().find(|entry| entry.name == *edge).map(|entry| entry.tenants.clone());
    let edge = edge.clone();
    move |tenant: &Tenant| {
        trust.bundle().edge_allows(&edge, tenant.id().as_str())
            && configured.as_ref().is_none_or(|globs| globs.matches(tenant.id()))
    }
}

/// Returns the tenants that a report may contain.
fn permitted_tenants(context: &Context, permit: &Permit<Administer<'_>>) -> Vec<Arc<Tenant>> {
    let only = permit.tenant().map(|tenant| tenant.key());
    context.shared.tenants().iter().filter(|tenant| only.is_none_or(|only| only == tenant.key())).cloned().collect()
}

fn bridge_report(context: &Context, status: &EdgeStatus) -> Bridge {
    let edge = status.edge();
    let state = status.state();
    Bridge {
        name: edge.name().to_string(),
        peer: edge.peer().to_string(),
        state: state.code().to_owned(),
        detail: state.detail,
        since_s: context.clock.now().micros_since(state.since) / 1_000_000,
        remote: state.remote,
        dialled: state.dialled,
        mode: mode(edge.is_dedicated()).to_owned(),
        rtt_us: state.rtt_micros,
        refused: edge.refused.value(),
        dials: status.dials.value(),
        transport: state.transport.map(|transport| transport.code().to_owned()),
        metered: state.up && edge.is_metered(),
    }
}

/// Returns the ids of the tenants for which `is_included` returns true.
fn tenant_ids(tenants: &[Arc<Tenant>], is_included: impl Fn(&Tenant) -> bool) -> Vec<String> {
    tenants.iter().filter(|tenant| is_included(tenant)).map(|tenant| tenant.id().to_string()).collect()
}
