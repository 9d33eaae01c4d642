//! Decides which brokers of a fabric's plan serve a tenant, and parses the `tenants` setting, which limits a broker to
//! some tenants.

use std::collections::BTreeSet;

use glocal_core::listener::Listener;
use glocal_core::name::NodeId;
use glocal_settings::Reader;

use super::{NodePlan, Plan, TenantPlan};
use crate::plan::values::matching_tenants;
use glocal_core::name::TenantId;

const KEY: &str = "tenants";

impl NodePlan {
    /// Returns true if the broker is in a region of the tenant, and its `tenants` setting does not exclude the tenant.
    pub fn is_site_of(&self, tenant: &TenantPlan) -> bool {
        tenant.regions.contains(self.id.region()) && self.tenants.as_ref().is_none_or(|ids| ids.contains(&tenant.id))
    }
}

impl Plan {
    /// Returns true if a broker needs a tenant's section, see [`tenants_of`](crate::plan::tenants_of).
    pub fn serves(&self, node: &NodePlan, tenant: &TenantPlan) -> bool {
        node.is_site_of(tenant)
            || self.is_everywhere(tenant)
            || self.edges_of(&node.id).any(|edge| edge.tenants.contains(&tenant.id))
    }

    /// Returns true if a broker in the tenant's regions offers MQTT to the tenant. Only then does the tenant's section
    /// include the certificates of the region CAs, which are ten times as large as their keys.
    pub(crate) fn offers_mqtt_to(&self, tenant: &TenantPlan) -> bool {
        self.nodes.iter().any(|node| node.ports.get(Listener::Mqtt).is_some() && node.is_site_of(tenant))
    }

    /// Returns true if every broker needs the tenant's section. That applies to superusers, and to tenants without
    /// regions, which any broker may assign to clients without a certificate.
    pub(crate) fn is_everywhere(&self, tenant: &TenantPlan) -> bool {
        tenant.regions.is_empty() || self.superusers.contains(&tenant.id)
    }

    /// Returns the brokers of a tenant's regions that do not serve it.
    pub(crate) fn excluded_brokers(&self, tenant: &TenantPlan) -> BTreeSet<&NodeId> {
        let in_regions = self.nodes.iter().filter(|node| tenant.regions.contains(node.id.region()));
        in_regions.filter(|node| !self.serves(node, tenant)).map(|node| &node.id).collect()
    }
}

/// Reads the `tenants` setting of each broker that has one.
pub(super) fn read_served(root: &Reader<'_>, plan: &mut Plan) {
    let mut lists = Vec::new();
    for table in root.tables("node") {
        let Some(patterns) = table.strings(KEY) else { continue };
        let listed = matching_tenants(&patterns, &plan.tenants);
        let name = table.value("name").and_then(|name| NodeId::parse(name.value.text()?).ok());
        let Some(node) = plan.nodes.iter_mut().find(|node| Some(&node.id) == name.as_ref()) else { continue };
        if node.is_controller() {
            table.at_key(KEY).report("the controller has the rules of all tenants; remove the key");
        }
        node.tenants = Some(listed.into_iter().collect());
        lists.push((node.id.clone(), patterns));
    }
    // Check the entries in a second pass, because `Plan::serves` needs the lists that the first pass has stored.
    for (id, patterns) in lists {
        let Some(node) = plan.node(&id) else { continue };
        for pattern in patterns {
            let named = plan.tenants.iter().find(|tenant| tenant.id.as_str() == pattern.value);
            if named.is_some_and(|tenant| !plan.serves(node, tenant)) {
                let text =
                    format!("'{}' lacks the region '{}', so the entry has no effect", pattern.value, id.region());
                pattern.with(()).warn(text);
            }
        }
    }
}

/// Returns the tenants whose sections a broker needs: tenants on its edges, tenants of its region that its `tenants`
/// setting does not exclude, superusers, and tenants without regions, which any broker may assign to clients without a
/// certificate.
#[must_use]
pub fn tenants_of(plan: &Plan, node: &NodeId) -> Vec<TenantId> {
    let carried: BTreeSet<&TenantId> = plan.edges_of(node).flat_map(|edge| &edge.tenants).collect();
    let planned = plan.node(node);
    plan.tenants
        .iter()
        .filter(|tenant| {
            plan.is_everywhere(tenant)
                || planned.is_some_and(|node| node.is_site_of(tenant))
                || carried.contains(&tenant.id)
        })
        .map(|tenant| tenant.id.clone())
        .collect()
}

/// Returns the tenants with sections in a broker's bundle. The controller has all, because it issues their agents.
#[must_use]
pub fn sections_of(plan: &Plan, node: &NodeId) -> Vec<TenantId> {
    if plan.controller().is_some_and(|controller| controller.id == *node) {
        return plan.tenants.iter().map(|tenant| tenant.id.clone()).collect();
    }
    tenants_of(plan, node)
}
