//! Chooses the hosts of other brokers that a broker's certificate names, so that NATS clients can fail over to it.
//! `glocal_pki::neighbours` explains why.
//!
//! With these names, a stolen broker can pose as its neighbours to NATS and MQTT clients. So a broker gets only the
//! names of brokers whose clients it may serve anyway.

use std::collections::BTreeSet;
use std::net::IpAddr;

use glocal_core::listener::Listener;
use glocal_core::name::HostPort;

use super::{NodePlan, Plan, TenantPlan};
use crate::pki::LeafKind;

/// Maximum number of neighbours' hosts in one certificate. Link state carries the certificate to every broker.
const NEIGHBOUR_HOSTS_MAX: usize = 8;

impl Plan {
    /// Returns the hosts for the certificate of a broker.
    pub fn leaf_kind(&self, node: &NodePlan) -> LeafKind {
        LeafKind::Node { hosts: node.hosts.clone(), neighbours: self.neighbour_hosts(node) }
    }

    /// Returns the hosts of other brokers that the certificate of `node` names, in ascending order.
    pub fn neighbour_hosts(&self, node: &NodePlan) -> Vec<String> {
        let has_ip_address = nats_addresses(node).any(|address| address.host().parse::<IpAddr>().is_ok());
        if !has_ip_address || self.is_site(node) {
            return Vec::new();
        }
        let neighbours = self.nodes.iter().filter(|other| other.id.region() == node.id.region());
        let addresses = neighbours.filter(|other| self.may_replace(node, other)).flat_map(nats_addresses);
        let hosts: BTreeSet<String> = addresses.map(|address| canonical(address.host())).collect();
        let is_own = |host: &String| node.hosts.iter().any(|own| canonical(own) == *host);
        hosts.into_iter().filter(|host| !is_own(host)).take(NEIGHBOUR_HOSTS_MAX).collect()
    }

    /// Returns true if `node` may serve each client of `other`.
    fn may_replace(&self, node: &NodePlan, other: &NodePlan) -> bool {
        let may_serve = |broker: &NodePlan, tenant: &TenantPlan| {
            self.serves(broker, tenant) && (tenant.sealed_at.is_empty() || tenant.sealed_at.contains(&broker.id))
        };
        !self.is_site(other) && self.tenants.iter().all(|tenant| may_serve(node, tenant) || !may_serve(other, tenant))
    }

    fn is_site(&self, node: &NodePlan) -> bool {
        let mut sites = self.tenants.iter().flat_map(|tenant| &tenant.sites);
        sites.any(|site| site.terms.home.contains(&node.id))
    }
}

fn nats_addresses(node: &NodePlan) -> impl Iterator<Item = HostPort> {
    [Listener::Nats, Listener::NatsWs].into_iter().filter_map(|listener| node.client_address(listener))
}

/// Returns the one spelling of a host that verifiers regard as equal to all its others.
fn canonical(host: &str) -> String {
    host.parse::<IpAddr>().map_or_else(|_| host.to_ascii_lowercase(), |address| address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the neighbours' hosts of the brokers `r/a` and `r/b`, which have these hosts. `r/b` has `more_of_b`.
    fn hosts_of([a, b]: [&str; 2], more_of_b: &str, more_of_tenant: &str) -> Vec<Vec<String>> {
        let text = format!(
            "fabric = 'f'\noperator = 'o'\nregion = [{{ name = 'r' }}]\n\
             [[node]]\nname = 'r/a'\nrole = 'region'\nhosts = ['{a}']\nnats_port = 4222\n\
             [[node]]\nname = 'r/b'\nrole = 'region'\nhosts = ['{b}']\nnats_port = 4222\n{more_of_b}\n\
             [[edge]]\nname = 'e'\ndial = 'r/b'\naccept = 'r/a'\ntenants = ['t']\n\
             [[tenant]]\nid = 'u'\nregions = ['r']\n\
             [[tenant]]\nid = 't'\nregions = ['r']\n{more_of_tenant}"
        );
        let plan = Plan::parse(&text, "plan").unwrap();
        plan.nodes.iter().map(|node| plan.neighbour_hosts(node)).collect()
    }

    #[test]
    fn only_a_broker_with_an_address_names_its_neighbours_and_only_those_that_it_may_replace() {
        const A: &str = "192.0.2.1";
        const B: &str = "192.0.2.2";
        assert_eq!(hosts_of([A, B], "", ""), [[B], [A]]);
        assert_eq!(hosts_of(["A.example", B], "", ""), [vec![], vec!["a.example"]]);
        assert_eq!(hosts_of([A, B], "tenants = ['t']", ""), [vec![B], vec![]]);
        assert_eq!(hosts_of([A, B], "", "sealed_at = ['r/a']"), [vec![B], vec![]]);
        let with_site = "home = 'r/a'\n[[tenant.site]]\nname = 's'\nbroker = 'r/b'";
        assert!(hosts_of([A, B], "", with_site).iter().all(Vec::is_empty));
    }
}
