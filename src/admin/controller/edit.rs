//! Edits the *plan*, the TOML file that describes a fabric, for commands that add or remove brokers, tenants and links.
//! Edits keep the file's comments and order, and repeating an edit changes nothing.
//!
//! A new tenant always gets an explicit `home`, the broker that stores its streams. A plan that gets a controller gets
//! an explicit `resigner`, the broker that signs the rules, and names its existing homes. Both settings are made
//! explicit because their defaults depend on the plan's brokers.

use glocal_core::access::bundle::{Bundle, Home, Site};
use glocal_core::listener::{Listener, PORT_DEFAULT};
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_fabric::Plan;
use glocal_fabric::plan::{Away, NodeRole, TenantPlan, loopback};
use glocal_fabric::words::join_first_few;
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, Value, value};

pub use self::config::controller_config;
pub use self::own_cas::{CaFile, with_own_cas};
pub use self::recover::Recovered;
pub use self::removals::{dropped_cas, dropped_grants, removals};
pub use self::stores::NewSite;
use crate::names::edge_name;

mod config;
mod grace;
mod own_cas;
mod recover;
mod regions;
mod removals;
mod served;
mod stores;
mod traffic;

/// Port that NATS clients expect.
pub const NATS_PORT_DEFAULT: u16 = 4222;

/// Reason why a plan cannot be changed as requested, with the next step.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct EditError(String);

/// The text of a plan that is being edited. The text is validated only when it is applied.
#[derive(Debug)]
pub struct Draft {
    document: DocumentMut,
    /// The plan before the change.
    before: Plan,
}

/// A broker for a plan.
#[derive(Clone, Debug)]
pub struct NewBroker {
    /// Region and name.
    pub id: NodeId,
    /// Host names and addresses that other machines dial. Empty for loopback.
    pub hosts: Vec<String>,
    /// Port of clients over TCP and of bridges over UDP. Clients over QUIC get the next one.
    pub port: Option<u16>,
    /// Port of NATS clients.
    pub nats_port: Option<u16>,
    /// Port of NATS clients over WebSocket.
    pub nats_ws_port: Option<u16>,
    /// Port of HTTP clients.
    pub http_port: Option<u16>,
    /// Port of MQTT clients.
    pub mqtt_port: Option<u16>,
    /// TCP port of tunnels, native clients and enrolment together.
    pub single_port: Option<u16>,
    /// TCP port of the proxy through which devices reach the controller.
    pub enroll_proxy_port: Option<u16>,
}

impl NewBroker {
    /// Returns the port that the command has set for a listener. The plan's validation rejects a port above 65535.
    fn port_of(&self, listener: Listener) -> Option<i64> {
        match listener {
            Listener::Native | Listener::Bridge => self.port.map(i64::from),
            Listener::Quic => self.port.map(|port| i64::from(port) + 1),
            Listener::Nats => self.nats_port.map(i64::from),
            Listener::NatsWs => self.nats_ws_port.map(i64::from),
            Listener::Http => self.http_port.map(i64::from),
            Listener::Mqtt => self.mqtt_port.map(i64::from),
            Listener::Single => self.single_port.map(i64::from),
            Listener::EnrollProxy => self.enroll_proxy_port.map(i64::from),
            Listener::Enroll => None,
        }
    }
}

/// A tenant for a plan.
#[derive(Clone, Debug)]
pub struct NewTenant {
    /// Id in certificates.
    pub id: TenantId,
    /// Real name, if the id is opaque.
    pub name: Option<String>,
    /// Regions of its agents.
    pub regions: Vec<Label>,
    /// Brokers of these regions that serve the tenant. If empty, all brokers of its newly added regions serve it.
    pub brokers: Vec<NodeId>,
    /// Agents that may change its rules and make tokens.
    pub administrators: Vec<NodeId>,
    /// Broker that stores its streams; by default the controller, or another broker of its regions.
    pub home: Option<NodeId>,
    /// File of its own CA, relative to the plan.
    pub ca: Option<String>,
}

/// Returns the plan of a new fabric with one broker, which is its controller.
#[must_use]
pub fn first_plan(fabric: &Label, broker: &NewBroker, enroll_port: u16, tenants: &[NewTenant]) -> String {
    let mut document = DocumentMut::new();
    document.insert("fabric", value(fabric.as_str()));
    document.insert("operator", value("operator"));
    document.insert("resigner", value(broker.id.to_string()));
    // Zigbee2MQTT retains a list of its devices, which exceeds the default limit at 150 devices.
    document.insert("max_payload", value("2 MiB"));
    append(&mut document, "region").insert("name", value(broker.id.region().as_str()));
    let node = append(&mut document, "node");
    describe_broker(node, broker, NodeRole::Global);
    node.insert(Listener::Enroll.key(), value(i64::from(enroll_port)));
    for tenant in tenants {
        let home = tenant.home.as_ref().unwrap_or(&broker.id).clone().into();
        describe_tenant(append(&mut document, "tenant"), tenant, Some(&home));
    }
    format!(
        "# The plan of this fabric. Commands such as 'glocal fabric add' change it, and keep your comments.\n\
         # After a change by hand, run 'glocal fabric apply'.\n\n{document}"
    )
}

impl Draft {
    /// Begins a change of a plan that was parsed from `text`.
    ///
    /// # Errors
    /// [`EditError`] if the text is not TOML.
    pub fn new(text: &str, before: Plan) -> Result<Self, EditError> {
        let mut document: DocumentMut = text.parse().map_err(|error| EditError(format!("the plan: {error}")))?;
        // Tables cannot be appended to an inline array, so convert each one to an array of tables.
        for key in ["region", "node", "tenant", "edge", "agent", "grant", "rule", "revocation"] {
            if document.get(key).is_some_and(Item::is_array)
                && let Some(Ok(tables)) = document.remove(key).map(Item::into_array_of_tables)
            {
                document.insert(key, Item::ArrayOfTables(tables));
            }
        }
        Ok(Self { document, before })
    }

    /// Returns the plan before the change.
    pub const fn before(&self) -> &Plan {
        &self.before
    }

    /// Returns the changed text.
    pub fn text(&self) -> String {
        self.document.to_string()
    }

    /// Sets or removes the longest outage during which the bundle and certificates stay valid.
    pub fn set_away(&mut self, away: Option<Away>) {
        match away {
            Some(away) => set_value(&mut self.document, "away_days", i64::from(away.days())),
            None => drop(self.document.remove("away_days")),
        }
    }

    /// Gives a listener of the controller a public address.
    pub fn set_controller_address(&mut self, listener: Listener, address: &glocal_core::name::HostPort) {
        let Some(key) = listener.address_key() else { return };
        for table in tables(&mut self.document, "node").filter(|table| table.contains_key(Listener::Enroll.key())) {
            extend(table, "hosts", [address.host()]);
            table.insert(key, value(address.to_string()));
        }
    }

    /// Makes a broker the controller. Also writes the homes of the last `bundle` into the plan, because they may have
    /// been defaults.
    pub fn make_controller(&mut self, node: &NodeId, enroll_port: u16, bundle: &Bundle) {
        for table in tables(&mut self.document, "tenant").filter(|table| !table.contains_key("home")) {
            let section = table.get("id").and_then(Item::as_str).and_then(|id| bundle.section(id));
            if let Some(terms) = section.and_then(|section| section.streams.as_ref()) {
                table.insert("home", home_value(&terms.home));
            }
        }
        self.document.insert("resigner", value(node.to_string()));
        if let Some(table) = self.find("node", "name", &node.to_string()) {
            table.insert(Listener::Enroll.key(), value(i64::from(enroll_port)));
        }
    }

    /// Adds a broker that will join, with its region and an edge to `via`. The broker serves only `tenants`. If the
    /// broker already exists, sets the given values, and adds the given tenants with an edge.
    ///
    /// # Errors
    /// [`EditError`] for the controller itself, and for unknown names.
    pub fn add_broker(
        &mut self,
        broker: &NewBroker,
        tenants: &[TenantId],
        via: Option<&NodeId>,
    ) -> Result<(), EditError> {
        let controller = self.controller()?;
        if broker.id == controller {
            return Err(EditError(format!("{controller} is the controller, which needs no token")));
        }
        let region = broker.id.region();
        if !self.before.regions.contains(region) {
            append(&mut self.document, "region").insert("name", value(region.as_str()));
        }
        let is_new = self.before.node(&broker.id).is_none();
        if is_new {
            let table = append(&mut self.document, "node");
            describe_broker(table, broker, NodeRole::Region);
            extend(table, "tenants", tenants.iter().map(TenantId::as_str));
        }
        if let Some(table) = self.find("node", "name", &broker.id.to_string()) {
            set_given(table, broker);
            table.insert("join", value(true));
        }
        self.serve(&broker.id, tenants);
        let has_region =
            |id: &TenantId| self.before.tenant(id.as_str()).is_some_and(|known| known.regions.contains(region));
        if !tenants.iter().all(has_region) {
            self.exclude_other_brokers(region, &[broker.id.clone()].into());
        }
        for tenant in tenants {
            if let Some(table) = self.find("tenant", "id", tenant.as_str()) {
                extend(table, "regions", [region.as_str()]);
            }
        }
        if is_new || !tenants.is_empty() {
            let via = via.unwrap_or(&controller);
            self.known_broker(via)?;
            self.connect(&broker.id, via, tenants);
        }
        Ok(())
    }

    /// Makes the edge between two brokers metered.
    pub fn meter_edge(&mut self, one: &NodeId, other: &NodeId) {
        let [one, other] = [one, other].map(ToString::to_string);
        let joins = |table: &Table, dial, accept| has(table, "dial", dial) && has(table, "accept", accept);
        self.meter(|table| joins(table, &one, &other) || joins(table, &other, &one));
    }

    /// Makes the edges that a broker dials metered.
    ///
    /// # Errors
    /// [`EditError`] if the broker dials no edge.
    pub fn meter_edges(&mut self, broker: &NodeId) -> Result<(), EditError> {
        let name = broker.to_string();
        if self.meter(|table| has(table, "dial", &name)) == 0 {
            return Err(EditError(format!("{broker} dials no edge; set metered = true at its edge in the plan")));
        }
        Ok(())
    }

    /// Makes the chosen edges metered, and returns their number.
    fn meter(&mut self, is_chosen: impl Fn(&Table) -> bool) -> usize {
        let mut count = 0;
        for table in tables(&mut self.document, "edge").filter(|table| is_chosen(table)) {
            set_value(table, "metered", true);
            count += 1;
        }
        count
    }

    /// Adds a tenant, or adds regions, brokers and administrators to an existing tenant. Also adds the tenant to the
    /// edges between its brokers.
    ///
    /// # Errors
    /// [`EditError`] for unknown names.
    pub fn add_tenant(&mut self, tenant: &NewTenant) -> Result<(), EditError> {
        if let Some(unknown) = tenant.regions.iter().find(|region| !self.before.regions.contains(region)) {
            return Err(EditError(format!(
                "there is no region '{unknown}', only {}; 'glocal token create --broker {unknown}/NAME' adds one",
                join_first_few(self.before.regions.iter())
            )));
        }
        let known = self.before.tenant(tenant.id.as_str()).map(|known| known.regions.clone());
        let is_new = known.is_none();
        let regions = [known.unwrap_or_default(), tenant.regions.clone()].concat();
        let named_home = tenant.home.as_ref().map(|broker| self.before.home_at(broker));
        let home = if is_new { self.first_home(tenant)? } else { named_home.clone() };
        let serving = self.choose_brokers(tenant, home.as_ref().map_or(&[][..], Home::brokers))?;
        if is_new {
            describe_tenant(append(&mut self.document, "tenant"), tenant, home.as_ref());
        } else if let Some(table) = self.find("tenant", "id", tenant.id.as_str()) {
            if let Some(home) = &named_home {
                table.insert("home", home_value(home));
            }
            // Adding the tenant's first own CA must not lock out the agents that the regions' CAs have certified.
            if tenant.ca.is_some() && !table.contains_key("ca") {
                extend(table, "ca", ["regions"]);
            }
            extend_tenant(table, tenant);
        }

        // Regions that the tenant already had may be unconnected on purpose.
        let is_given = |node: &NodeId| tenant.regions.contains(node.region()) || tenant.brokers.contains(node);
        let edges = self.before.edges.iter().filter(|edge| {
            let ends = [&edge.dial, &edge.accept];
            ends.iter().all(|end| regions.contains(end.region()) && serving.contains(*end))
                && ends.into_iter().any(is_given)
        });
        for name in edges.map(|edge| edge.name.clone()).collect::<Vec<_>>() {
            self.carry(&name, std::slice::from_ref(&tenant.id));
        }
        Ok(())
    }

    /// Sets the weight of a tenant, which decides its share of a congested edge.
    pub fn set_tenant_weight(&mut self, tenant: &TenantId, weight: u32) {
        if let Some(table) = self.find("tenant", "id", tenant.as_str()) {
            set_value(table, "weight", i64::from(weight));
        }
    }

    /// Returns the home of a new tenant: the named one, the controller, or its first broker.
    fn first_home(&self, tenant: &NewTenant) -> Result<Option<Home>, EditError> {
        let controller = self.controller()?;
        let is_chosen =
            |node: &&NodeId| tenant.brokers.is_empty() || tenant.brokers.contains(node) || **node == controller;
        let nearby =
            self.before.nodes.iter().map(|node| &node.id).filter(|node| tenant.regions.contains(node.region()));
        let nearest = nearby.filter(is_chosen).min_by_key(|node| **node != controller);
        Ok(tenant.home.as_ref().or(nearest).map(|broker| self.before.home_at(broker)))
    }

    /// Adds an edge, or further tenants to the edge between two brokers.
    ///
    /// # Errors
    /// [`EditError`] for unknown brokers.
    pub fn add_edge(&mut self, dial: &NodeId, accept: &NodeId, tenants: &[TenantId]) -> Result<(), EditError> {
        self.known_broker(dial)?;
        self.known_broker(accept)?;
        self.connect(dial, accept, tenants);
        Ok(())
    }

    /// Sets the members of a sealed tenant. Without members, the tenant is not sealed.
    ///
    /// # Errors
    /// [`EditError`] for unknown brokers, and if the tenant's home or one of its sites is missing.
    pub fn seal(&mut self, tenant: &TenantId, members: &[NodeId]) -> Result<(), EditError> {
        members.iter().try_for_each(|member| self.known_broker(member))?;
        let homes = self.before.tenant(tenant.as_str()).map_or(&[][..], TenantPlan::home_brokers);
        if let Some((home, first)) = homes.iter().find(|home| !members.contains(home)).zip(members.first()) {
            return Err(EditError(format!(
                "{home} stores the streams of '{tenant}', so it must be a member; add it to --at, or first move the home to \
                 a member such as {first} (docs/operate/storage.md, 'Move a home')"
            )));
        }
        let mut sites = self.before.tenant(tenant.as_str()).into_iter().flat_map(|planned| &planned.sites);
        let is_left_out = |site: &&Site| !members.iter().any(|member| site.terms.home.contains(member));
        if !members.is_empty()
            && let Some(Site { name, terms }) = sites.find(is_left_out)
        {
            return Err(EditError(format!(
                "{} is the site '{name}' of '{tenant}', so it must be a member; add it to --at, or first remove the site",
                terms.home
            )));
        }
        let Some(table) = self.find("tenant", "id", tenant.as_str()) else { return Ok(()) };
        if members.is_empty() {
            table.remove("sealed_at");
            return Ok(());
        }
        if let Some(listed) = table.get_mut("sealed_at").and_then(Item::as_array_mut) {
            listed.clear();
        }
        let names: Vec<_> = members.iter().map(NodeId::to_string).collect();
        extend(table, "sealed_at", names.iter().map(String::as_str));
        Ok(())
    }

    /// Removes a tenant with its agents, rules and grants, and takes it off all edges and brokers.
    pub fn remove_tenant(&mut self, tenant: &TenantId) {
        let id = tenant.as_str();
        let references = [
            ("tenant", "id"),
            ("agent", "tenant"),
            ("rule", "tenant"),
            ("revocation", "tenant"),
            ("grant", "from"),
            ("grant", "to"),
        ];
        for (kind, key) in references {
            self.remove(kind, key, id);
        }
        if let Some(superusers) = self.document.get_mut("superusers").and_then(Item::as_array_mut) {
            superusers.retain(|entry| entry.as_str() != Some(id));
        }
        // A pattern that matches no tenant would make the plan invalid.
        let others: Vec<_> =
            self.before.tenants.iter().map(|other| other.id.clone()).filter(|other| other != tenant).collect();
        let is_used = |pattern: &str| others.iter().any(|other| matches(pattern, other));
        for kind in ["edge", "node"] {
            for patterns in
                tables(&mut self.document, kind).filter_map(|table| table.get_mut("tenants")?.as_array_mut())
            {
                patterns.retain(|pattern| pattern.as_str().is_some_and(is_used));
                patterns.fmt();
            }
        }
    }

    /// Removes a broker with its edges.
    ///
    /// # Errors
    /// [`EditError`] for the controller, a home or a site of streams, a member of a sealed tenant, and an unknown
    /// broker.
    pub fn remove_broker(&mut self, node: &NodeId) -> Result<(), EditError> {
        self.check_has_no_site(node)?;
        self.remove_broker_without_sites(node)
    }

    fn remove_broker_without_sites(&mut self, node: &NodeId) -> Result<(), EditError> {
        self.known_broker(node)?;
        if *node == self.controller()? {
            return Err(EditError(format!("{node} is the controller, and cannot be removed")));
        }
        let is_at_home = |tenant: &&TenantPlan| tenant.home_brokers().contains(node);
        let at_home = join_first_few(self.before.tenants.iter().filter(is_at_home).map(|tenant| &tenant.id));
        if !at_home.is_empty() {
            return Err(EditError(format!(
                "{node} stores the streams of {at_home}; first give them another home in the plan, or home = \"off\""
            )));
        }
        if let Some(sealed) = self.before.tenants.iter().find(|tenant| tenant.sealed_at.contains(node)) {
            let id = &sealed.id;
            return Err(EditError(format!(
                "{node} is a member of the sealed tenant '{id}'; first run 'glocal fabric seal {id} --at' with the other members"
            )));
        }
        for (kind, key) in [("node", "name"), ("edge", "dial"), ("edge", "accept")] {
            self.remove(kind, key, &node.to_string());
        }
        Ok(())
    }

    /// Removes an edge.
    ///
    /// # Errors
    /// [`EditError`] for an unknown edge.
    pub fn remove_edge(&mut self, name: &Label) -> Result<(), EditError> {
        let names = || self.before.edges.iter().map(|edge| &edge.name);
        if !names().any(|known| known == name) {
            return Err(EditError(format!("there is no edge '{name}'; the edges are: {}", join_first_few(names()))));
        }
        self.remove("edge", "name", name.as_str());
        Ok(())
    }

    fn connect(&mut self, dial: &NodeId, accept: &NodeId, tenants: &[TenantId]) {
        let is_between = |a: &NodeId, b: &NodeId| (a == dial && b == accept) || (a == accept && b == dial);
        if let Some(edge) = self.before.edges.iter().find(|edge| is_between(&edge.dial, &edge.accept)) {
            return self.carry(&edge.name.clone(), tenants);
        }
        let name = edge_name(dial, accept, |name| self.before.edges.iter().any(|edge| edge.name.as_str() == name));
        let table = append(&mut self.document, "edge");
        table.insert("name", value(name));
        table.insert("dial", value(dial.to_string()));
        table.insert("accept", value(accept.to_string()));
        extend(table, "tenants", tenants.iter().map(TenantId::as_str));
    }

    /// Adds tenants to an edge, except those that one of its patterns already matches.
    fn carry(&mut self, edge: &Label, tenants: &[TenantId]) {
        let planned = self.before.edges.iter().find(|known| known.name == *edge);
        let patterns = planned.map(|edge| edge.patterns.clone()).unwrap_or_default();
        let lacking = tenants.iter().filter(|tenant| !patterns.iter().any(|pattern| matches(pattern, tenant)));
        if let Some(table) = self.find("edge", "name", edge.as_str()) {
            extend(table, "tenants", lacking.map(TenantId::as_str));
        }
    }

    fn controller(&self) -> Result<NodeId, EditError> {
        let controller = self.before.controller().ok_or_else(|| EditError("the plan has no controller".to_owned()))?;
        Ok(controller.id.clone())
    }

    fn known_broker(&self, node: &NodeId) -> Result<(), EditError> {
        if self.before.node(node).is_some() {
            return Ok(());
        }
        let known = join_first_few(self.before.nodes.iter().map(|node| &node.id));
        Err(EditError(format!("there is no broker '{node}'; the brokers are: {known}")))
    }

    fn find(&mut self, kind: &str, key: &str, wanted: &str) -> Option<&mut Table> {
        tables(&mut self.document, kind).find(|table| has(table, key, wanted))
    }

    fn remove(&mut self, kind: &str, key: &str, wanted: &str) {
        if let Some(tables) = self.document.get_mut(kind).and_then(Item::as_array_of_tables_mut) {
            tables.retain(|table| !has(table, key, wanted));
        }
    }
}

fn describe_broker(table: &mut Table, broker: &NewBroker, role: NodeRole) {
    table.insert("name", value(broker.id.to_string()));
    table.insert("role", value(role.as_str()));
    let port = broker.port.or(Some(PORT_DEFAULT));
    let nats_port = broker.nats_port.or(Some(NATS_PORT_DEFAULT));
    set_given(table, &NewBroker { port, nats_port, ..broker.clone() });
}

fn set_given(table: &mut Table, broker: &NewBroker) {
    if !broker.hosts.is_empty() {
        if let Some(hosts) = table.get_mut("hosts").and_then(Item::as_array_mut) {
            hosts.clear();
        }
        extend(table, "hosts", broker.hosts.iter().map(String::as_str));
        // Applications on the broker's own machine can then connect without DNS.
        if broker.hosts.iter().all(|host| loopback(host).is_none()) {
            extend(table, "hosts", ["localhost"]);
        }
    }
    for listener in Listener::ALL {
        if let Some(port) = broker.port_of(listener) {
            table.insert(listener.key(), value(port));
        }
    }
}

fn describe_tenant(table: &mut Table, tenant: &NewTenant, home: Option<&Home>) {
    table.insert("id", value(tenant.id.as_str()));
    if let Some(name) = &tenant.name {
        table.insert("name", value(name));
    }
    table.insert("home", home.map_or_else(|| value("off"), home_value));
    extend_tenant(table, tenant);
}

fn extend_tenant(table: &mut Table, tenant: &NewTenant) {
    extend(table, "regions", tenant.regions.iter().map(Label::as_str));
    if !tenant.administrators.is_empty() {
        let names: Vec<_> = tenant.administrators.iter().map(NodeId::to_string).collect();
        extend(table, "administrators", names.iter().map(String::as_str));
    }
    if let Some(file) = &tenant.ca {
        extend(table, "ca", [file.as_str()]);
    }
}

/// Returns true if a pattern in the `tenants` of an edge matches a tenant.
fn matches(pattern: &str, tenant: &TenantId) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => !tenant.is_shared() && tenant.as_str().starts_with(prefix),
        None => pattern == tenant.as_str(),
    }
}

fn has(table: &Table, key: &str, wanted: &str) -> bool {
    table.get(key).and_then(Item::as_str) == Some(wanted)
}

fn tables<'d>(document: &'d mut DocumentMut, kind: &str) -> impl Iterator<Item = &'d mut Table> {
    document.get_mut(kind).and_then(Item::as_array_of_tables_mut).into_iter().flat_map(ArrayOfTables::iter_mut)
}

/// Adds an empty table after the others of its kind.
#[expect(clippy::expect_used, reason = "the list and its table are made here")]
fn append<'d>(document: &'d mut DocumentMut, kind: &str) -> &'d mut Table {
    let item = document.entry(kind).or_insert(Item::None);
    if !item.is_array_of_tables() {
        *item = Item::ArrayOfTables(ArrayOfTables::new());
    }
    let tables = item.as_array_of_tables_mut().expect("a list of tables");
    tables.push(Table::new());
    tables.iter_mut().last().expect("a table")
}

/// Appends the strings that a list lacks. Creates the list if it is missing.
fn extend<'t>(table: &mut Table, key: &str, texts: impl IntoIterator<Item = &'t str>) {
    let Some(list) = table.entry(key).or_insert(value(Array::new())).as_array_mut() else { return };
    for text in texts {
        if !list.iter().any(|entry| entry.as_str() == Some(text)) {
            list.push(text);
        }
    }
}

/// Sets a key, and keeps the comments around it.
fn set_value(table: &mut Table, key: &str, new: impl Into<Value>) {
    let mut new = new.into();
    let item = table.entry(key).or_insert(Item::None);
    if let Some(old) = item.as_value() {
        new.decor_mut().clone_from(old.decor());
    }
    *item = Item::Value(new);
}

fn home_value(home: &Home) -> Item {
    match home {
        Home::Broker(broker) => value(broker.to_string()),
        Home::Cell(_) => value(home.brokers().iter().map(NodeId::to_string).collect::<Array>()),
    }
}
