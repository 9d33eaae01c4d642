//! Lists the parts of a fabric that would be removed by a new version of its *plan*, the file that describes it.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::{Bundle, Site};
use glocal_core::access::identity::KeyId;
use glocal_core::name::TenantId;
use glocal_fabric::diff::grant_text;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::plan::{CaPlan, TenantPlan};
use glocal_fabric::words::join_first_few;
use glocal_fabric::{Plan, own_ca};

/// Returns a description of each item that the `old` plan has and the `new` plan lacks.
#[must_use]
pub fn removals(old: &Plan, new: &Plan) -> Vec<String> {
    let remaining: Remaining<'_> = new.tenants.iter().map(|tenant| (&tenant.id, tenant)).collect();
    let mut lost = from_tenants(old, &remaining);
    lost.extend(old.nodes.iter().filter(|node| new.node(&node.id).is_none()).map(|node| format!("broker {}", node.id)));
    for agent in old.agents.iter().filter(|agent| remaining.contains_key(&agent.tenant) && !new.agents.contains(agent))
    {
        let name = format!("{}/{}/{}", agent.tenant, agent.region, agent.name);
        lost.push(format!("client {name} from the plan only: it renews its certificate until 'glocal revoke'"));
    }
    lost.extend(from_brokers(old, new, &remaining));
    lost.extend(from_edges(old, new, &remaining));
    lost.extend(from_controller(old, new));
    lost
}

/// The tenants of the new plan.
type Remaining<'p> = BTreeMap<&'p TenantId, &'p TenantPlan>;

/// Describes the removed tenants, and the losses of the remaining ones.
fn from_tenants(old: &Plan, tenants: &Remaining<'_>) -> Vec<String> {
    let mut lost = Vec::new();
    for tenant in &old.tenants {
        let id = &tenant.id;
        let Some(next) = tenants.get(id) else {
            lost.push(format!("tenant {id}"));
            if old.superusers.contains(id) {
                lost.push(format!("superuser {id}"));
            }
            continue;
        };
        for region in tenant.regions.iter().filter(|region| !next.regions.contains(region)) {
            lost.push(format!("region {region} of tenant {id}"));
        }
        if tenant.has_region_cas() && !next.has_region_cas() {
            lost.push(format!("the region CAs of tenant {id}, with their clients and all tokens"));
        }
        for administrator in tenant.administrators.iter().filter(|name| !next.administrators.contains(name)) {
            lost.push(format!("administrator {administrator} of tenant {id}, with its tokens"));
        }
        if let Some(terms) = &tenant.streams
            && next.streams.as_ref().is_none_or(|next| !next.home.shares_store_with(&terms.home))
        {
            lost.push(format!("home {} of tenant {id}", terms.home));
        }
        for Site { name, terms } in &tenant.sites {
            if next.site(name).is_none_or(|next| next.terms.home != terms.home) {
                lost.push(format!("site {name} of tenant {id} on {}", terms.home));
            }
        }
        if tenant.is_sealed() && !next.is_sealed() {
            lost.push(format!("the sealing of tenant {id}: every broker on the way could read its payloads"));
        }
    }
    lost
}

/// Describes the tenants and hosts that the remaining brokers lose.
fn from_brokers(old: &Plan, new: &Plan, tenants: &Remaining<'_>) -> Vec<String> {
    let mut lost = Vec::new();
    for node in &old.nodes {
        let Some(next) = new.node(&node.id) else { continue };
        let is_dropped = |tenant: &&TenantPlan| {
            let stays = tenants.get(&tenant.id).filter(|tenant| tenant.regions.contains(node.id.region()));
            node.is_site_of(tenant) && stays.is_some_and(|tenant| !new.serves(next, tenant))
        };
        let dropped = join_first_few(old.tenants.iter().filter(is_dropped).map(|tenant| &tenant.id));
        if !dropped.is_empty() {
            lost.push(format!("{dropped} from broker {}", node.id));
        }
        for host in node.hosts.iter().filter(|host| !next.hosts.contains(host)) {
            lost.push(format!("host {host} of broker {}, which its clients may dial", node.id));
        }
    }
    lost
}

/// Describes the removed edges, and the tenants that the remaining edges no longer carry.
fn from_edges(old: &Plan, new: &Plan, tenants: &Remaining<'_>) -> Vec<String> {
    let mut lost = Vec::new();
    for edge in &old.edges {
        let Some(next) = new.edges.iter().find(|next| next.name == edge.name) else {
            lost.push(format!("edge {}", edge.name));
            continue;
        };
        let carried: BTreeSet<_> = next.tenants.iter().collect();
        let dropped =
            join_first_few(edge.tenants.iter().filter(|id| tenants.contains_key(id) && !carried.contains(id)));
        if !dropped.is_empty() {
            lost.push(format!("{dropped} from edge {}", edge.name));
        }
    }
    lost
}

/// Describes the addresses that the controller loses.
fn from_controller(old: &Plan, new: &Plan) -> Vec<String> {
    let mut lost = Vec::new();
    let before = old.controller().map(|node| node.shared_addresses()).unwrap_or_default();
    // An address that is no longer the preferred one keeps working.
    let after = new.controller_addresses();
    for address in before.iter().filter(|address| !after.contains(address)) {
        lost.push(format!("the controller's address {address}, at which certificates renew"));
    }
    lost
}

/// Describes the grants from remaining tenants to the tenants that the `new` plan removes. The grants are read from the
/// `bundle`, because the plan lacks the grants that administrators have made.
#[must_use]
pub fn dropped_grants(bundle: &Bundle, new: &Plan) -> Vec<String> {
    let staying: BTreeSet<_> = new.tenants.iter().map(|tenant| &tenant.id).collect();
    let mut lost = Vec::new();
    for section in bundle.sections().filter(|section| staying.contains(&section.tenant)) {
        let given = section.grants.iter().filter(|grant| bundle.section(grant.tenant.as_str()).is_some());
        let ended = given.filter(|grant| !staying.contains(&grant.tenant));
        lost.extend(ended.map(|grant| grant_text(&section.tenant, grant)));
    }
    lost
}

/// Describes the tenants' own CAs that the `bundle` has and the `new` plan lacks. CAs are compared by key, because a
/// CA's file can be renamed or overwritten.
#[must_use]
pub fn dropped_cas(bundle: &Bundle, new: &Plan) -> Vec<String> {
    let mut lost = Vec::new();
    for tenant in &new.tenants {
        let id = &tenant.id;
        let Some((section, keys)) = bundle.section(id.as_str()).zip(own_keys(tenant)) else { continue };
        for ca in own_ca::certificates(section).iter().filter(|ca| !keys.contains(&ca.key_id)) {
            lost.push(format!("own CA '{}' of tenant {id}, with its clients and their tokens", own_ca::subject(ca)));
        }
    }
    lost
}

/// Returns the keys of a tenant's own CAs, or `None` if a file cannot be read. The apply then fails, and names the
/// file.
fn own_keys(tenant: &TenantPlan) -> Option<Vec<KeyId>> {
    let mut keys = Vec::new();
    for entry in &tenant.ca {
        if let CaPlan::File(path) = entry {
            keys.extend(read_certificates(path).ok()?.iter().filter_map(glocal_pki::key_of));
        }
    }
    Some(keys)
}
