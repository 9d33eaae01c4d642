//! Adds, changes and removes a tenant's *sites*, its additional stream stores. Each site is a `[[tenant.site]]` table
//! in the *plan*, the file that describes a fabric.

use glocal_core::name::{NodeId, SiteName, TenantId};
use glocal_fabric::plan::TenantPlan;
use glocal_fabric::plan::exact_size;
use glocal_fabric::words::join_first_few;
use toml_edit::{ArrayOfTables, Item, Table, value};

use super::{Draft, EditError, has, set_value};

const SITES_KEY: &str = "site";

/// A site for a plan. A quota that is not given keeps its value, or has its default.
#[derive(Clone, Debug)]
pub struct NewSite {
    /// Name within its tenant.
    pub name: SiteName,
    /// Broker that stores its streams.
    pub broker: NodeId,
    /// Maximum size of all stored messages, in bytes.
    pub stream_bytes: Option<u64>,
    /// Maximum number of streams.
    pub streams_max: Option<u32>,
    /// Maximum number of consumers.
    pub consumers_max: Option<u32>,
}

impl Draft {
    /// Adds a site, or changes its quotas.
    ///
    /// # Errors
    /// [`EditError`] for unknown names, and for a change that would move or rename a site.
    pub fn add_site(&mut self, tenant: &TenantId, site: &NewSite) -> Result<(), EditError> {
        let NewSite { name, broker, .. } = site;
        self.known_broker(broker)?;
        let planned = self.planned(tenant)?;
        if let Some(other) = planned.site_at(broker).filter(|other| other.name != *name) {
            return Err(EditError(format!(
                "{broker} is already the site '{0}' of '{tenant}'; pass --as {0}",
                other.name
            )));
        }
        if let Some(other) = planned.site(name).filter(|other| !other.terms.home.contains(broker)) {
            return Err(EditError(format!(
                "the site '{name}' of '{tenant}' is on {}; choose another name with --as, or move the site as \
                 docs/operate/fabric.md says",
                other.terms.home
            )));
        }
        let Some(sites) = self.sites_of(tenant) else { return Ok(()) };
        if !sites.iter().any(|table| has(table, "name", name.as_str())) {
            sites.push(Table::from_iter([("name", value(name.as_str())), ("broker", value(broker.to_string()))]));
        }
        for table in sites.iter_mut().filter(|table| has(table, "name", name.as_str())) {
            set_quotas(table, site);
        }
        Ok(())
    }

    /// Removes a site. Its broker stays.
    ///
    /// # Errors
    /// [`EditError`] for unknown names.
    pub fn remove_site(&mut self, tenant: &TenantId, name: &SiteName) -> Result<(), EditError> {
        let planned = self.planned(tenant)?;
        if planned.site(name).is_none() {
            let known = join_first_few(planned.sites.iter().map(|site| &site.name));
            let others = if known.is_empty() { "it has none".to_owned() } else { format!("its sites are: {known}") };
            return Err(EditError(format!("'{tenant}' has no site '{name}'; {others}")));
        }
        if let Some(sites) = self.sites_of(tenant) {
            sites.retain(|table| !has(table, "name", name.as_str()));
        }
        Ok(())
    }

    /// Refuses to remove a broker with a site, whose messages may not have been replicated yet.
    pub(super) fn check_has_no_site(&self, broker: &NodeId) -> Result<(), EditError> {
        let mut sites = self.before.tenants.iter().filter_map(|tenant| Some((&tenant.id, tenant.site_at(broker)?)));
        let Some((tenant, site)) = sites.next() else { return Ok(()) };
        Err(EditError(format!(
            "{broker} stores the streams of the site '{0}' of '{tenant}'; when its messages are copied, first run \
             'glocal fabric remove site {tenant} {0}'",
            site.name
        )))
    }

    fn planned(&self, tenant: &TenantId) -> Result<&TenantPlan, EditError> {
        self.before.tenant(tenant.as_str()).ok_or_else(|| EditError(format!("there is no tenant '{tenant}'")))
    }

    /// Returns the tables of a tenant's sites. An inline array is first converted to an array of tables.
    fn sites_of(&mut self, tenant: &TenantId) -> Option<&mut ArrayOfTables> {
        let table = self.find("tenant", "id", tenant.as_str())?;
        if !table.get(SITES_KEY).is_some_and(Item::is_array_of_tables) {
            let listed = table.remove(SITES_KEY).and_then(|list| list.into_array_of_tables().ok());
            table.insert(SITES_KEY, Item::ArrayOfTables(listed.unwrap_or_default()));
        }
        table.get_mut(SITES_KEY)?.as_array_of_tables_mut()
    }
}

fn set_quotas(table: &mut Table, site: &NewSite) {
    if let Some(bytes) = site.stream_bytes {
        set_value(table, "stream_bytes", exact_size(bytes));
    }
    for (key, count) in [("streams_max", site.streams_max), ("consumers_max", site.consumers_max)] {
        if let Some(count) = count {
            set_value(table, key, i64::from(count));
        }
    }
}
