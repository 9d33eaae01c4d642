//! Updates a *plan* that was restored from a backup, so that it matches the newest bundle.
//!
//! Only the settings that differ are written, so comments and patterns are preserved. A bundle lacks the roles, ports
//! and hosts of brokers, the direction of edges, and the real names of tenants. [`Recovered::to_check`] lists each
//! guess.

use std::collections::BTreeSet;

use glocal_core::access::bundle::{Bundle, EdgeEntry, Head, NodeEntry, Section, TenantAnswer, TrafficByEnd};
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_fabric::plan::{NodeRole, render_part};
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, value};

use self::settings::{own_ca_file, regions_of, site_table, tenant_settings};
use super::{CaFile, Draft, NewBroker, append, describe_broker, set_value};

mod settings;

/// Result of [`Draft::recover`].
#[derive(Debug, Default)]
pub struct Recovered {
    /// Certificates of tenants' own CAs, which the plan now names.
    pub own_cas: Vec<CaFile>,
    /// Descriptions of the settings that no bundle contains, which the operator must check.
    pub to_check: Vec<String>,
}

impl Draft {
    /// Replays the changes between the `signed` bundle of the plan's last apply and the `newest` bundle. `removed`
    /// names the tenants and brokers that have been removed since that apply.
    pub fn recover(&mut self, signed: &Bundle, newest: &Bundle, removed: &[String]) -> Recovered {
        let mut recovered = Recovered::default();
        for name in removed {
            match TenantId::parse_namespace(name) {
                Ok(tenant) => self.remove_tenant(&tenant),
                Err(_) => self.remove("node", "name", name),
            }
        }
        self.recover_head(signed.head(), newest.head(), &mut recovered);
        self.recover_regions(newest);
        for entry in &newest.head().nodes {
            self.recover_broker(entry, signed, newest, &mut recovered);
        }
        for section in newest.sections() {
            self.recover_tenant(signed.section(section.tenant.as_str()), section, &mut recovered);
        }
        let is_gone = |name: &&Label| newest.head().edges.iter().all(|entry| entry.name != **name);
        for name in signed.head().edges.iter().map(|entry| &entry.name).filter(is_gone) {
            self.remove("edge", "name", name.as_str());
        }
        let traffic = newest.edge_traffic();
        for entry in &newest.head().edges {
            self.recover_edge(entry, newest, &traffic, &mut recovered);
        }
        self.recover_drains(&signed.edge_traffic(), &traffic);
        self.recover_lines(&signed.lines(), &newest.lines());
        self.recover_grace_periods(signed, newest);
        recovered
    }

    fn recover_head(&mut self, signed: &Head, newest: &Head, recovered: &mut Recovered) {
        const SECONDS_PER_DAY: i64 = 86_400;
        if signed.max_payload_bytes != newest.max_payload_bytes {
            set_value(&mut self.document, "max_payload", i64::from(newest.max_payload_bytes));
        }
        if signed.superusers != newest.superusers {
            set_value(&mut self.document, "superusers", texts(&newest.superusers));
        }
        let [old_days, days] = [signed, newest].map(|head| (head.expires.0 - head.issued.0) / SECONDS_PER_DAY);
        if old_days != days {
            recovered.to_check.push(format!("the rules now last {days} days: set away_days or bundle_days again"));
        }
    }

    fn recover_regions(&mut self, newest: &Bundle) {
        let mut regions: BTreeSet<_> = newest.head().nodes.iter().map(|entry| entry.node.region()).collect();
        regions.extend(newest.sections().flat_map(|section| regions_of(section)));
        for region in regions.into_iter().filter(|region| !self.before.regions.contains(region)) {
            append(&mut self.document, "region").insert("name", value(region.as_str()));
        }
    }

    fn recover_broker(&mut self, entry: &NodeEntry, signed: &Bundle, newest: &Bundle, recovered: &mut Recovered) {
        let id = &entry.node;
        let planned = self.before.node(id).cloned();
        if planned.is_none() {
            self.add_recovered_broker(entry);
            recovered.to_check.push(format!("broker {id}: its role, hosts and ports, such as mqtt_port"));
        } else if signed.node(id).is_some_and(|known| known.clients != entry.clients) {
            recovered.to_check.push(format!("broker {id}: its hosts or ports have changed{}", entry.clients));
        }

        // The controller serves all tenants.
        if !planned.as_ref().is_some_and(|node| node.is_controller()) {
            self.recover_served_tenants(id, planned.as_ref(), newest);
        }
    }

    /// Rewrites a broker's `tenants` list if the bundle disagrees with the `planned` broker.
    fn recover_served_tenants(
        &mut self,
        id: &NodeId,
        planned: Option<&glocal_fabric::plan::NodePlan>,
        newest: &Bundle,
    ) {
        let is_local = |section: &Section| regions_of(section).contains(id.region());
        let is_served = |section: &Section| is_local(section) && !section.excluded_brokers().contains(id);
        let was_served = |tenant: &TenantId| {
            let known = self.before.tenant(tenant.as_str()).zip(planned);
            known.is_some_and(|(tenant, node)| node.is_site_of(tenant) || self.before.serves(node, tenant))
        };
        let serves_all = planned.is_some_and(|node| node.tenants.is_none());
        let needs_list = |section: &Section| {
            if is_served(section) {
                !serves_all && !was_served(&section.tenant)
            } else {
                is_local(section) && (serves_all || was_served(&section.tenant))
            }
        };
        if planned.is_none() || newest.sections().any(|section| needs_list(section)) {
            let served = self.tenants_with(newest, is_served, was_served);
            self.set_in("node", &id.to_string(), "tenants", texts(&served));
        }
    }

    fn add_recovered_broker(&mut self, entry: &NodeEntry) {
        let [nats, nats_ws] = [&entry.clients.nats, &entry.clients.nats_ws].map(Option::as_ref);
        let broker = NewBroker {
            id: entry.node.clone(),
            hosts: Vec::from_iter(nats.or(nats_ws).map(|address| address.host().to_owned())),
            port: None,
            nats_port: nats.map(|address| address.port()),
            nats_ws_port: nats_ws.map(|address| address.port()),
            http_port: None,
            mqtt_port: None,
            single_port: None,
            enroll_proxy_port: None,
        };
        let table = append(&mut self.document, "node");
        describe_broker(table, &broker, NodeRole::Region);
        if nats.is_none() {
            table.remove("nats_port");
        }
        table.insert("join", value(true));
    }

    fn recover_tenant(&mut self, signed: Option<&Section>, section: &Section, recovered: &mut Recovered) {
        let id = section.tenant.as_str();
        if self.before.tenant(id).is_none() {
            append(&mut self.document, "tenant").insert("id", value(id));
            recovered.to_check.push(format!("tenant {id}: its real name, if this id is opaque"));
        }
        // The plan's `mqtt` table sets limits for all tenants if it has a key besides `stored`.
        let inherits_limits =
            self.document.get("mqtt").and_then(Item::as_table_like).is_some_and(|mqtt| mqtt.len() > 1);
        let old = signed.map(|signed| tenant_settings(signed, inherits_limits)).unwrap_or_default();
        let new = tenant_settings(section, inherits_limits);
        let Some(table) = self.find("tenant", "id", id) else { return };
        for key in old.keys().filter(|key| !new.contains_key(*key)) {
            table.remove(key);
        }
        for (key, setting) in new {
            if old.get(key).is_none_or(|known| known.to_string() != setting.to_string()) {
                set_value(table, key, setting);
            }
        }
        if signed.map_or(&[][..], Section::sites) != section.sites() {
            let sites: ArrayOfTables = section.sites().iter().map(site_table).collect();
            table.insert("site", Item::ArrayOfTables(sites));
        }
        recovered.own_cas.extend(own_ca_file(section));

        // An apply preserves the rules that administrators have set, so the plan does not need them.
        let has_same_rules = signed.is_some_and(|signed| signed.rules_part() == section.rules_part());
        if !has_same_rules && section.administrators.revision == 0 {
            self.recover_rules(section);
        }
    }

    /// Replaces a tenant's rules and grants in the plan with those of its section.
    fn recover_rules(&mut self, section: &Section) {
        let id = section.tenant.as_str();
        let text = render_part(&TenantAnswer { version: 0, digest: [0; 32], part: section.rules_part() });
        let part: DocumentMut = text.parse().unwrap_or_default();
        if let Some(table) = self.find("tenant", "id", id) {
            table.remove("unlisted");
            table.extend(part.get("unlisted").map(|item| ("unlisted", item.clone())));
        }
        for (kind, owner) in [("rule", "tenant"), ("grant", "from")] {
            self.remove(kind, owner, id);
            for rendered in part.get(kind).and_then(Item::as_array_of_tables).into_iter().flatten() {
                let table = append(&mut self.document, kind);
                table.insert(owner, value(id));
                table.extend(rendered.iter().map(|(key, item)| (key, item.clone())));
            }
        }
    }

    fn recover_edge(&mut self, entry: &EdgeEntry, newest: &Bundle, traffic: &TrafficByEnd, recovered: &mut Recovered) {
        let name = &entry.name;
        let planned = self.before.edges.iter().find(|edge| edge.name == *name).cloned();
        // An edge with other ends counts as a new one.
        let planned =
            planned.filter(|edge| [&edge.dial, &edge.accept].iter().all(|end| [&entry.a, &entry.b].contains(end)));
        if planned.is_none() {
            let [dial, accept] = self.direction(entry);
            self.remove("edge", "name", name.as_str());
            let keys = [("name", name.to_string()), ("dial", dial.to_string()), ("accept", accept.to_string())];
            *append(&mut self.document, "edge") = Table::from_iter(keys.map(|(key, text)| (key, value(text))));
            recovered.to_check.push(format!("edge {name}: whether {dial} dials it, and its address if it had one"));
        }
        let was_carried = |tenant: &TenantId| planned.as_ref().is_some_and(|edge| edge.tenants.contains(tenant));
        let carried = self.tenants_with(newest, |section| section.edges.contains(name), was_carried);
        if planned.as_ref().is_none_or(|edge| BTreeSet::from_iter(edge.tenants.clone()) != carried) {
            self.set_in("edge", name.as_str(), "tenants", texts(&carried));
        }
        // Only the sections of the edge's tenants have its settings, and they may not have arrived.
        if newest.sections().any(|section| section.edges.contains(name)) {
            self.recover_traffic(name, planned.as_ref().map(|edge| edge.traffic).unwrap_or_default(), traffic);
        }
        let is_metered = newest.is_metered(name);
        if is_metered != planned.is_some_and(|edge| edge.is_metered) && !carried.is_empty() {
            self.set_in("edge", name.as_str(), "metered", is_metered);
        }
    }

    /// Returns the end that probably dials, followed by the end that accepts. A joining broker dials an existing
    /// broker, usually the controller.
    fn direction<'e>(&self, entry: &'e EdgeEntry) -> [&'e NodeId; 2] {
        let mut ends = [&entry.a, &entry.b];
        ends.sort_by_key(|end| self.before.node(end).map(|node| node.is_controller()));
        ends
    }

    /// Returns the tenants whose sections satisfy `has_it`. If a tenant's section has not arrived, `had_it` decides
    /// from the plan.
    fn tenants_with(
        &self,
        newest: &Bundle,
        has_it: impl Fn(&Section) -> bool,
        had_it: impl Fn(&TenantId) -> bool,
    ) -> BTreeSet<TenantId> {
        let tables = self.document.get("tenant").and_then(Item::as_array_of_tables).into_iter().flatten();
        let ids = tables.filter_map(|table| TenantId::parse_namespace(table.get("id")?.as_str()?).ok());
        let mut all: BTreeSet<_> = ids.chain(newest.sections().map(|section| section.tenant.clone())).collect();
        all.retain(|id| match newest.section(id.as_str()) {
            Some(section) => has_it(section),
            None => had_it(id),
        });
        all
    }

    fn set_in(&mut self, kind: &str, name: &str, key: &str, new: impl Into<toml_edit::Value>) {
        if let Some(table) = self.find(kind, "name", name) {
            set_value(table, key, new);
        }
    }
}

fn texts<T: ToString>(items: impl IntoIterator<Item = T>) -> Array {
    items.into_iter().map(|item| item.to_string()).collect()
}
