//! Parses and checks the tables `[[tenant.site]]` in a fabric's plan. A *site* is an additional store for a tenant's
//! streams, on one broker.

use std::collections::BTreeSet;

use glocal_core::access::bundle::Site;
use glocal_core::limits::SITES_MAX;
use glocal_core::name::{NodeId, SiteName};
use glocal_settings::{At, Reader};

use super::names::{ReadName as _, node_name, site_name};
use super::omitted::Quotas;
use super::{NodePlan, Plan, TenantPlan};
use crate::plan::values::known_node;
use crate::plan::values::{OFF, insert_unique, read_tables};

impl TenantPlan {
    /// Returns true if the tenant stores streams at brokers other than its home.
    pub const fn has_sites(&self) -> bool {
        !self.sites.is_empty()
    }

    /// Returns the tenant's site with this name.
    pub fn site(&self, name: &SiteName) -> Option<&Site> {
        self.sites.iter().find(|site| site.name == *name)
    }

    /// Returns the tenant's site on a broker.
    pub fn site_at(&self, broker: &NodeId) -> Option<&Site> {
        self.sites.iter().find(|site| site.terms.home.contains(broker))
    }
}

/// Reads a tenant's sites, sorted by name. Also returns the `broker` setting of each valid table.
pub(super) fn read_sites<'a>(tenant: &Reader<'a>, nodes: &[NodePlan]) -> (Vec<Site>, Vec<At<'a, NodeId>>) {
    // Sites need an explicit home. A default home depends on the directory, so the plan alone could not be checked
    // against it.
    let has_home = tenant.value("home").is_some_and(|at| at.value.text() != Some(OFF));
    let mut names = BTreeSet::new();
    let mut brokers = BTreeSet::new();
    let read = read_tables(tenant, "site", SITES_MAX, |table| {
        let name = table.required("name").and_then(|text| text.parse(|text| site_name(text)));
        let name = name.filter(|name| insert_unique(name, &mut names, "site"));
        let broker = table.required("broker").and_then(|text| text.name(node_name));
        let quotas = Quotas::read(table);
        if !has_home {
            table.at.report("a site needs a home; set home of its tenant to the broker that stores the other streams");
        }
        let broker = broker.filter(|broker| known_node(broker, nodes).is_some())?;
        if !brokers.insert(broker.value.clone()) {
            broker.report(format!("broker '{}' is already a site of this tenant; choose another broker", broker.value));
            return None;
        }
        let site = name.map(|name| Site { name: name.value, terms: quotas.terms_at(broker.value.clone().into()) });
        Some((site, broker))
    });
    let (sites, brokers): (Vec<_>, Vec<_>) = read.into_iter().unzip();
    let mut sites: Vec<Site> = sites.into_iter().flatten().collect();
    sites.sort_by(|x, y| x.name.cmp(&y.name));
    (sites, brokers)
}

/// Reports the brokers that cannot be sites. `named` lists the site brokers of each tenant.
pub(super) fn check_sites(plan: &Plan, named: &[Vec<At<'_, NodeId>>]) {
    for (tenant, brokers) in plan.tenants.iter().zip(named) {
        for at in brokers {
            for text in mistakes(plan, tenant, &at.value) {
                at.report_reference(text);
            }
        }
    }
}

/// Returns the reasons why a broker cannot be a site. The apply checks its path to the home, because only a new site
/// needs one.
fn mistakes(plan: &Plan, tenant: &TenantPlan, broker: &NodeId) -> Vec<String> {
    let id = &tenant.id;
    let Some(node) = plan.node(broker) else { return Vec::new() };
    if tenant.home_brokers().contains(broker) {
        return vec![format!(
            "broker '{broker}' is the home of tenant '{id}', and a broker has one store of a tenant; choose another broker"
        )];
    }
    let mut mistakes = Vec::new();
    if plan.home_at(broker).is_cell() {
        mistakes
            .push(format!("broker '{broker}' is in a cell, but a site has the embedded store; choose another broker"));
    }
    if !plan.serves(node, tenant) {
        let repair = edge_repair(plan, tenant, broker, tenant.home_brokers().first().unwrap_or(broker));
        mistakes.push(format!("broker '{broker}' does not serve tenant '{id}'; {repair}"));
    }
    if !tenant.may_decrypt_at(broker) {
        mistakes
            .push(format!("broker '{broker}' would store payloads of the sealed tenant '{id}'; add it to sealed_at"));
    }
    mistakes
}

fn edge_repair(plan: &Plan, tenant: &TenantPlan, broker: &NodeId, home: &NodeId) -> String {
    if plan.controller().is_some() {
        format!("'glocal fabric add edge {broker} {home} --tenants {}' connects it", tenant.id)
    } else {
        "add the tenant to the edges that lead from there to its home".to_owned()
    }
}
