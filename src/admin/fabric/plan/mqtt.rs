//! Parses the table `mqtt` in a fabric's plan, and derives the stores that its MQTT ports need.
//!
//! A broker admits a tenant's MQTT clients only if it is one of the tenant's stores. So each broker with an MQTT port
//! gets a *session store*, and each of its tenants gets a default home, with which the store exchanges messages.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::MqttTerms;
use glocal_core::listener::Listener;
use glocal_core::mesh::reachability::Graph;
use glocal_core::name::{NodeId, TenantId};
use glocal_settings::Reader;
use glocal_settings::units::SECOND;

use super::{NodePlan, Plan, TenantPlan, tenants_of};

/// Reads the `mqtt` table of a tenant or of the whole plan. Settings that it omits are those of `inherited`.
pub(super) fn read_mqtt(parent: &Reader<'_>, inherited: MqttTerms) -> MqttTerms {
    let Some(table) = parent.table("mqtt") else { return inherited };
    let percent = |key, default: u8| table.number(key, 1..=100).unwrap_or(default);
    let limits = MqttTerms {
        session_seconds: table.duration("session_expiry", SECOND, 1..=u32::MAX).unwrap_or(inherited.session_seconds),
        backlog_messages: table.number("backlog_messages", 1..=u32::MAX).unwrap_or(inherited.backlog_messages),
        backlog_bytes: table.size("backlog_bytes", 1..=i64::MAX.unsigned_abs()).unwrap_or(inherited.backlog_bytes),
        queues_percent: percent("queues_percent", inherited.queues_percent),
        retained_percent: percent("retained_percent", inherited.retained_percent),
        retained_agent_percent: percent("retained_agent_percent", inherited.retained_agent_percent),
    };
    if table.flag("stored") == Some(false) {
        table.at_key("stored").warn("has no effect, because sessions are always stored; remove the setting");
    }
    table.finish();
    limits
}

impl Plan {
    /// Returns the tenants of all brokers with an MQTT port.
    pub(crate) fn mqtt_tenants(&self) -> BTreeSet<TenantId> {
        self.nodes.iter().filter(|node| has_mqtt_port(node)).flat_map(|node| tenants_of(self, &node.id)).collect()
    }

    /// Returns the brokers that have a session store, for each tenant with any.
    #[must_use]
    pub fn session_brokers(&self) -> BTreeMap<&TenantId, Vec<&NodeId>> {
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (node, served) in self.embedded_stores(has_mqtt_port) {
            for tenant in self.tenants.iter().filter(|tenant| admits(node, &served, tenant)) {
                let is_store = tenant.home_brokers().contains(&node.id) || tenant.site_at(&node.id).is_some();
                if tenant.streams.is_some() && !is_store {
                    all.entry(&tenant.id).or_default().push(&node.id);
                }
            }
        }
        all
    }

    /// Gives a home to each tenant that omits the setting and can use an MQTT port. It is the tenant's broker with
    /// the highest role, among those that the most brokers with such a port can reach.
    pub(super) fn add_homes_for_mqtt(&mut self) {
        if self.omitted.home.is_empty() || !self.nodes.iter().any(has_mqtt_port) {
            return;
        }
        let brokers = self.embedded_stores(|_| true);
        let home_of = |tenant: &TenantPlan| {
            let quotas = self.omitted.home.get(&tenant.id).filter(|_| tenant.streams.is_none())?.quotas;
            let own = brokers.iter().filter(|(node, served)| admits(node, served, tenant)).map(|(node, _)| *node);
            let edges = self.edges.iter().filter(|edge| edge.tenants.contains(&tenant.id));
            let graph = Graph::new(edges.map(|edge| [&edge.dial, &edge.accept]));
            let mut ports: BTreeSet<_> = own.clone().filter(|node| has_mqtt_port(node)).map(|node| &node.id).collect();
            let mut best = (0, BTreeSet::new());
            while let Some(first) = ports.pop_first() {
                let mut part = graph.reachable_from(first);
                part.insert(first);
                let count = 1 + part.iter().filter(|broker| ports.remove(**broker)).count();
                if count > best.0 {
                    best = (count, part);
                }
            }
            let near = own.filter(|node| best.1.contains(&node.id));
            let home = near.min_by_key(|node| (node.role, !node.is_site_of(tenant), &node.id))?;
            Some(quotas.terms_at(home.id.clone().into()))
        };
        let homes: Vec<_> = self.tenants.iter().map(home_of).collect();
        for (tenant, home) in self.tenants.iter_mut().zip(homes) {
            tenant.streams = tenant.streams.take().or(home);
        }
    }

    /// Returns the selected brokers that are in no cell, each with its tenants.
    fn embedded_stores(&self, is_selected: impl Fn(&NodePlan) -> bool) -> Vec<(&NodePlan, BTreeSet<TenantId>)> {
        let nodes = self.nodes.iter().filter(|node| is_selected(node) && !self.home_at(&node.id).is_cell());
        nodes.map(|node| (node, tenants_of(self, &node.id).into_iter().collect())).collect()
    }
}

fn has_mqtt_port(node: &NodePlan) -> bool {
    node.ports.get(Listener::Mqtt).is_some()
}

/// Returns true if a tenant's clients can connect to a broker that has the rules of the tenants `served`.
fn admits(node: &NodePlan, served: &BTreeSet<TenantId>, tenant: &TenantPlan) -> bool {
    served.contains(&tenant.id) && !tenant.id.is_shared() && tenant.may_decrypt_at(&node.id)
}
