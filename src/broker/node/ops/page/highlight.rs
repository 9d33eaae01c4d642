//! Finds the brokers and edges that may carry the tenant that is selected on the dashboard's map.

use glocal_core::mesh::reachability::{Graph, brokers_of, edges_of};
use serde_json::{Value, json};

use super::table::{Query, smallest_by};
use crate::context::Context;

/// Number of tenants that the map offers. The operator selects another one by searching for its id.
const CHOICES_MAX: usize = 200;

/// Returns the ids of the tenants that can be selected.
pub(super) fn choices(context: &Context, query: &Query) -> Value {
    let tenants = context.shared.tenants();
    let mut ids = smallest_by(tenants.iter().map(|tenant| tenant.id().as_str()), CHOICES_MAX, Ord::cmp);
    for named in [query.tenant.as_str(), query.find.as_str()] {
        if tenants.by_id(named).is_some() && !ids.contains(&named) {
            ids.insert(0, named);
        }
    }
    json!(ids)
}

/// Returns the tenant's brokers and edges according to the bundle, or `null` if this broker has no such tenant.
/// `without_path` lists the tenant's brokers that the bundle does not connect to this broker.
pub(super) fn of_tenant(context: &Context, tenant: &str) -> Value {
    let trust = context.trust();
    let bundle = trust.bundle();
    let Some(section) = bundle.section(tenant) else { return Value::Null };
    let own = &context.shared.node;
    let mut brokers = brokers_of(bundle.head(), section);
    // The relays of a sealed tenant have none of its sessions, but they carry it.
    brokers.extend(edges_of(bundle.head(), section).flat_map(|edge| [&edge.a, &edge.b]));
    let reachable = Graph::of_tenant(bundle.head(), section).reachable_from(own);
    // A controller also knows tenants that it does not carry. It needs no path to their brokers.
    let is_carried = brokers.contains(own);
    let without_path: Vec<String> =
        if is_carried { brokers.difference(&reachable).map(ToString::to_string).collect() } else { Vec::new() };
    json!({
        "tenant": tenant,
        "brokers": Vec::from_iter(brokers.iter().map(ToString::to_string)),
        "edges": Vec::from_iter(section.edges.iter().map(ToString::to_string)),
    "without_path": without_path,
    })
}
