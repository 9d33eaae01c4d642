//! Parses and checks a tenant's `sealed_at` setting in a fabric's plan. The setting names the only brokers that may
//! decrypt the tenant's payloads.

use glocal_core::limits::SEAL_MEMBERS_MAX;
use glocal_core::name::NodeId;
use glocal_settings::Reader;

use super::names::{ReadName as _, node_name};
use super::{NodePlan, Plan, TenantPlan};
use crate::plan::tenants_of;
use crate::plan::values::distinct;
use crate::plan::values::known_node;

const KEY: &str = "sealed_at";

impl TenantPlan {
    /// Returns true if only some brokers may see the tenant's payloads.
    pub const fn is_sealed(&self) -> bool {
        !self.sealed_at.is_empty()
    }

    /// Returns true if a broker may see the tenant's payloads.
    pub fn may_decrypt_at(&self, node: &NodeId) -> bool {
        !self.is_sealed() || self.sealed_at.contains(node)
    }
}

pub(super) fn read_sealed_at(table: &Reader<'_>, nodes: &[NodePlan]) -> Vec<NodeId> {
    let Some(entries) = table.strings(KEY) else { return Vec::new() };
    // An empty list must not mean that all brokers see the payloads.
    if entries.is_empty() {
        table.at_key(KEY).report("list the brokers that may see the tenant's payloads, or remove the key");
    }
    if entries.len() > SEAL_MEMBERS_MAX {
        table.at_key(KEY).report(format!("lists more than {SEAL_MEMBERS_MAX} brokers"));
    }
    let names = entries.into_iter().filter_map(|text| text.name(node_name));
    let known: Vec<_> = names.filter(|name| known_node(name, nodes).is_some()).collect();
    let mut members = distinct(&known, "member");
    members.sort_unstable();
    members
}

/// Reports members that cannot serve their tenant, and brokers that must be members.
pub(super) fn check_sealed(root: &Reader<'_>, plan: &Plan) {
    for table in root.tables("tenant").iter().filter(|table| table.value(KEY).is_some()) {
        let id = table.value("id").and_then(|id| id.value.text());
        let tenant = plan.tenants.iter().find(|tenant| Some(tenant.id.as_str()) == id);
        for text in tenant.map(|tenant| mistakes(plan, tenant)).unwrap_or_default() {
            table.at_key(KEY).report_reference(text);
        }
    }
}

fn mistakes(plan: &Plan, tenant: &TenantPlan) -> Vec<String> {
    let id = &tenant.id;
    if id.is_shared() {
        return vec!["shared names cannot be sealed; remove the key".to_owned()];
    }
    let not_serving = tenant.sealed_at.iter().filter(|member| !tenants_of(plan, member).contains(id));
    let mut mistakes: Vec<String> = not_serving
        .map(|member| format!("broker '{member}' does not carry tenant '{id}'; add the tenant to one of its edges"))
        .collect();
    for home in tenant.home_brokers().iter().filter(|home| !tenant.may_decrypt_at(home)) {
        mistakes
            .push(format!("lacks '{home}', the home of the tenant's streams; add it, or first make a member the home"));
    }
    let needs_resigner = !tenant.administrators.is_empty() && plan.controller().is_none();
    if needs_resigner
        && let Some(resigner) = &plan.resigner
        && !tenant.may_decrypt_at(resigner)
    {
        mistakes.push(format!(
            "lacks '{resigner}', which signs the rules and must read the requests of the tenant's administrators; add it, or name a \
             member as resigner"
        ));
    }
    mistakes
}
