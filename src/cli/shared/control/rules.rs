//! Formats a tenant's permissions as JSON: *rules* for its own clients, and *grants* for other tenants.

use glocal_core::access::bundle::{AgentRule, Grant};
use glocal_core::name::Label;
use glocal_fabric::inspect::date;
use serde_json::{Value, json};

/// Returns the grants as JSON.
pub(crate) fn grants_document(grants: &[Grant]) -> Vec<Value> {
    let to_json = |grant: &Grant| {
        json!({
            "name": grant.name.as_str(),
            "to": grant.tenant.as_str(),
            "access": grant.access.as_str(),
            "filter": grant.filter.as_str(),
            "expires": grant.expires.map(date),
        })
    };
    grants.iter().map(to_json).collect()
}

/// Returns the rules as JSON, except those that only encode the setting `confine_sites`.
pub(crate) fn rules_document(rules: &[AgentRule]) -> Vec<Value> {
    let to_json = |rule: &AgentRule| {
        json!({
            "agent": rule.agent_text(),
            "region": rule.region.as_ref().map(Label::as_str),
            "effect": rule.effect(),
            "access": rule.access(),
            "from": rule.grantor(),
            "filter": rule.subjects(),
        })
    };
    rules.iter().filter(|rule| !rule.is_confinement_marker()).map(to_json).collect()
}
