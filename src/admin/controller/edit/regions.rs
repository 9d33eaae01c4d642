//! Removes a region from the *plan*, the file that describes a fabric.

use glocal_core::name::{Label, NodeId};
use glocal_fabric::words::join_first_few;
use toml_edit::Item;

use super::{Draft, EditError, tables};

impl Draft {
    /// Removes a region with its brokers, sites, clients, administrators and rules. Also removes the region from all
    /// tenants.
    ///
    /// # Errors
    /// [`EditError`] for an unknown region, and for one with the controller, a home or a member of a sealed tenant.
    pub fn remove_region(&mut self, region: &Label) -> Result<(), EditError> {
        if !self.before.regions.contains(region) {
            let known = join_first_few(self.before.regions.iter());
            return Err(EditError(format!("there is no region '{region}'; the regions are: {known}")));
        }
        let brokers = self.before.nodes.iter().map(|node| node.id.clone()).filter(|id| id.region() == region);
        for broker in brokers.collect::<Vec<NodeId>>() {
            let sites = self
                .before
                .tenants
                .iter()
                .filter_map(|tenant| Some((tenant.id.clone(), tenant.site_at(&broker)?.name.clone())));
            for (tenant, site) in sites.collect::<Vec<_>>() {
                self.remove_site(&tenant, &site)?;
            }
            self.remove_broker_without_sites(&broker)?;
        }

        let name = region.as_str();
        for (kind, key) in [("region", "name"), ("agent", "region"), ("rule", "region"), ("revocation", "region")] {
            self.remove(kind, key, name);
        }
        let is_of_region = |entry: &str| entry.split('/').next() == Some(name);
        for table in tables(&mut self.document, "tenant") {
            for key in ["regions", "administrators"] {
                let Some(list) = table.get_mut(key).and_then(Item::as_array_mut) else { continue };
                if list.iter().filter_map(|entry| entry.as_str()).any(is_of_region) {
                    list.retain(|entry| !entry.as_str().is_some_and(is_of_region));
                    list.fmt();
                }
            }
        }
        Ok(())
    }
}
