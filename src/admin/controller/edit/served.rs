//! Edits the `tenants` setting of brokers in the *plan*, the file that describes a fabric. The setting limits a broker
//! to the tenants that the operator has listed for it.

use std::collections::BTreeSet;

use glocal_core::name::{Label, NodeId, TenantId};
use glocal_fabric::plan::NodePlan;

use super::{Draft, EditError, NewTenant, extend};

const TENANTS_KEY: &str = "tenants";

impl Draft {
    /// Adds tenants to a broker's list. A broker without a list serves all tenants of its region anyway.
    pub(super) fn serve(&mut self, node: &NodeId, tenants: &[TenantId]) {
        let Some(listed) = self.before.node(node).and_then(|node| node.tenants.clone()) else { return };
        if let Some(table) = self.find("node", "name", &node.to_string()) {
            extend(table, TENANTS_KEY, tenants.iter().filter(|id| !listed.contains(*id)).map(TenantId::as_str));
        }
    }

    /// Prevents a region's brokers from serving a tenant that is being added to the region, except for the `chosen`
    /// brokers and the controller. Each affected broker without a `tenants` list gets a list of its current tenants.
    pub(super) fn exclude_other_brokers(&mut self, region: &Label, chosen: &BTreeSet<NodeId>) {
        let serves_all =
            |node: &&NodePlan| node.id.region() == region && node.tenants.is_none() && !node.is_controller();
        let affected = self.before.nodes.iter().filter(serves_all).filter(|node| !chosen.contains(&node.id));
        let names: Vec<_> = affected.map(|node| node.id.to_string()).collect();
        let present: Vec<_> = self
            .before
            .tenants
            .iter()
            .filter(|tenant| tenant.regions.contains(region))
            .map(|tenant| tenant.id.clone())
            .collect();
        for name in names {
            if let Some(table) = self.find("node", "name", &name) {
                extend(table, TENANTS_KEY, present.iter().map(TenantId::as_str));
            }
        }
    }

    /// Assigns a tenant to the brokers that it names, or to all brokers of its new regions if it names none, and to its
    /// `home`. Returns all brokers that serve the tenant afterwards.
    pub(super) fn choose_brokers(
        &mut self,
        tenant: &NewTenant,
        home: &[NodeId],
    ) -> Result<BTreeSet<NodeId>, EditError> {
        let known = self.before.tenant(tenant.id.as_str()).cloned();
        let had_region = |region: &Label| known.as_ref().is_some_and(|known| known.regions.contains(region));
        let has_region = |region: &Label| had_region(region) || tenant.regions.contains(region);
        for broker in &tenant.brokers {
            self.known_broker(broker)?;
            if !has_region(broker.region()) {
                let text = format!("{broker} is in no region of '{}'; add {} to --regions", tenant.id, broker.region());
                return Err(EditError(text));
            }
        }
        let is_chosen = |node: &&NodePlan| {
            let is_default = tenant.brokers.is_empty() && !had_region(node.id.region());
            let is_named = tenant.brokers.contains(&node.id) || home.contains(&node.id);
            has_region(node.id.region()) && (is_default || is_named || node.is_controller())
        };
        let mut chosen: BTreeSet<_> = self.before.nodes.iter().filter(is_chosen).map(|node| node.id.clone()).collect();
        for broker in &chosen {
            self.serve(broker, std::slice::from_ref(&tenant.id));
        }
        // Brokers that already serve the tenant keep doing so. All others in its new regions must not start to.
        let served = |node: &&NodePlan| known.as_ref().is_some_and(|known| self.before.serves(node, known));
        chosen.extend(self.before.nodes.iter().filter(served).map(|node| node.id.clone()));
        for region in tenant.regions.iter().filter(|region| !had_region(region)) {
            self.exclude_other_brokers(region, &chosen);
        }
        Ok(chosen)
    }
}
