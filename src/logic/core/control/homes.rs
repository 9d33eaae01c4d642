//! Finds the brokers that store a tenant's streams, and whether they are reachable.

use super::mesh::Mesh;
use crate::home_broker::HomeBroker;
use crate::keys::TenantKey;
use crate::mesh::routes::BrokerIndex;

/// Returns the brokers of a tenant's home, except the local broker.
pub(super) fn remote_homes(mesh: &Mesh, tenant: TenantKey) -> Vec<BrokerIndex> {
    let Some(tenant) = mesh.tables.tenants.by_key(tenant) else { return Vec::new() };
    let section = tenant.section();
    let names = section.streams.iter().flat_map(|terms| terms.home.brokers());
    let brokers = names.filter_map(|name| mesh.topology.brokers().index(name));
    brokers.filter(|broker| *broker != mesh.topology.own()).collect()
}

/// Returns the brokers of a tenant's sites, except the local broker.
pub(super) fn remote_sites(mesh: &Mesh, tenant: TenantKey) -> Vec<BrokerIndex> {
    let Some(tenant) = mesh.tables.tenants.by_key(tenant) else { return Vec::new() };
    let section = tenant.section();
    let brokers = section.sites().iter().filter_map(|site| mesh.topology.brokers().index(site.broker()?));
    brokers.filter(|broker| *broker != mesh.topology.own()).collect()
}

/// Returns true if the tenant has sites, and `broker` does not belong to the tenant's home. The list of sites is not
/// searched, because a new site may announce a deliver subject before the local bundle lists it.
pub(super) fn may_be_site(mesh: &Mesh, tenant: TenantKey, broker: BrokerIndex) -> bool {
    let Some(section) = mesh.tables.tenants.by_key(tenant).map(|tenant| tenant.section()) else { return false };
    if section.sites().is_empty() {
        return false;
    }
    let Some(terms) = section.streams.as_ref() else { return false };
    mesh.topology.brokers().name(broker).is_some_and(|name| !terms.home.contains(name))
}

/// Returns the broker that serves a tenant's home by the newest routes.
pub(super) fn find_home_broker(mesh: &Mesh, tenant: TenantKey) -> Option<HomeBroker> {
    let section = mesh.tables.tenants.by_key(tenant)?.section();
    HomeBroker::find(&section.streams.as_ref()?.home, mesh.topology.brokers(), &mesh.tables.routes(tenant))
}

/// Returns true if a broker of a tenant's cell is reachable, but none is active. Any subject may then belong to a
/// stream.
pub(super) fn awaits_takeover(mesh: &Mesh, tenant: TenantKey, home_broker: Option<HomeBroker>) -> bool {
    let is_reached = |broker| broker == mesh.topology.own() || mesh.tables.routes(tenant).hop(broker).is_some();
    home_broker.is_some_and(|home_broker| home_broker.is_standby() && is_reached(home_broker.broker))
}

/// Returns the broker that currently stores the tenant's streams, if it is remote and reachable.
pub(super) fn active_remote_home(mesh: &Mesh, tenant: TenantKey) -> Option<BrokerIndex> {
    let home_broker = find_home_broker(mesh, tenant)?;
    let is_serving = !home_broker.is_standby() && mesh.tables.routes(tenant).hop(home_broker.broker).is_some();
    if is_serving { Some(home_broker.broker) } else { None }
}

/// Returns true if an edge that is down separates this broker from the tenant's home.
pub(super) fn is_partitioned_from_home(mesh: &Mesh, tenant: TenantKey) -> bool {
    find_home_broker(mesh, tenant)
        .is_some_and(|home_broker| mesh.tables.routes(tenant).outages().edge(home_broker.broker).is_some())
}
