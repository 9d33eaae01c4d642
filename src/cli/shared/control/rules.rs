//! Formats a tenant's permissions as JSON: *rules* for its own clients, and *grants* for other tenants. It also has a
//! reminder that commands print after a revocation.

use glocal_core::access::bundle::{AgentRule, Grant};
use glocal_core::name::Label;
use glocal_fabric::inspect::date;
use serde_json::{Value, json};

/// Reminder that a client's schedules keep running after the client is revoked.
pub(crate) const SCHEDULES_STAY: &str = "schedules of revoked clients stay, and keep publishing; 'glocal stream schedules' lists them, with a context of their tenant";

/// Returns the grants as JSON.
pub(crate) fn grants_document(grants: &[Grant]) -> Vec<Value> {
    let grant = |g: &Grant| {
        json!({
            "name": g.name.as_str(), "to": g.tenant.as_str(), "access": g.access.as_str(), "filter": g.filter.as_str(),
            "expires": g.expires.map(date),
        })
    };
    grants.iter().map(grant).collect()
}

/// Returns the rules as JSON.
pub(crate) fn rules_document(rules: &[AgentRule]) -> Vec<Value> {
    let rule = |r: &AgentRule| {
        json!({
            "agent": r.agent_text(), "region": r.region.as_ref().map(Label::as_str),
            "effect": r.effect(), "access": r.access(), "filter": r.filter.as_str(),
        })
    };
    rules.iter().filter(|rule| !rule.is_confining()).map(rule).collect()
}
