//! Validates the rules that involve several settings, and assembles the checked configuration.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use glocal_client::dial::Proxy;
use glocal_core::access::bundle::LineRate;
use glocal_core::access::sink::Sink;
use glocal_core::listener::{Listener, Ports, Transport};
use glocal_core::mesh::stated_path::StatedPath;
use glocal_core::name::{HostPort, Label, NameError, NodeId, OwnedName, TenantId};
use glocal_core::quota::rate::RateCeilings;
use glocal_settings::{Findings, join};

use super::glob::TenantSet;
use super::table::Table;
use super::value::EdgeAddress;
use super::{
    BundleSigning, ClientAuth, Config, ConfigErrors, ControllerConfig, EdgeConfig, EdgeMode, Loaded, Location,
    LogFormat, NodeRole, Note, Problem, StreamStore, TenantCertificate,
};

/// Cresco's default for `global_controller_port`.
const CRESCO_DISCOVERY_PORT: u16 = 32_005;

/// Checks the rules across settings, and assembles the configuration.
///
/// # Errors
/// The problems of all settings and of the rules.
pub(super) fn build(table: &Table, findings: &Findings<'_>, notes: Vec<Note>) -> Result<Loaded, ConfigErrors> {
    let file = findings.file();
    let mut rules = Rules { table, findings, notes };
    let role = rules.role();
    let clients = rules.clients();
    let edges = rules.edges();
    let uplink = rules.uplink();
    let proxy = rules.proxy();
    rules.check_name_settings();
    rules.check_shared_names();
    rules.check_ports();
    rules.check_signing();
    rules.check_stream_store();
    rules.check_controller();
    let problems = findings.take_errors();
    let mut notes = rules.notes;
    notes.sort_by(|a, b| a.problem.cmp(&b.problem));
    if !problems.is_empty() {
        return Err(ConfigErrors::sorted(problems));
    }
    match assemble(file, table, role, clients, uplink, proxy, edges) {
        Some(config) => Ok(Loaded { config, notes }),
        // This is unreachable, because every missing or bad value was reported. If there is a bug, refuse the
        // configuration.
        None => Err(ConfigErrors::one(Problem::new(Location::file(file), "", "cannot be assembled"))),
    }
}

/// Checks that involve several settings. Errors go to `findings`, and warnings to `notes`. A method that returns a
/// value returns `None` if that value is absent or if an error was reported.
struct Rules<'a> {
    table: &'a Table,
    findings: &'a Findings<'a>,
    notes: Vec<Note>,
}

impl Rules<'_> {
    /// Returns the location of a setting. If the setting is not given, returns the line in which its table begins.
    fn place(&self, table: &Table, key: &str) -> Location {
        table.source_of(key).cloned().unwrap_or_else(|| Location::line(self.findings.file(), table.line))
    }

    fn report(&mut self, key: &str, message: impl Into<String>) {
        self.report_in(self.table, "", key, message);
    }

    fn report_in(&mut self, table: &Table, path: &str, key: &str, message: impl Into<String>) {
        self.findings.report(Problem::new(self.place(table, key), join(path, key), message));
    }

    fn warn(&mut self, key: &str, message: impl Into<String>) {
        let problem = Problem::new(self.place(self.table, key), key, message);
        self.notes.push(Note { is_warning: true, problem });
    }

    /// Returns the broker's role. Exactly one of the three settings must be true.
    fn role(&mut self) -> Option<NodeRole> {
        const ROLES: [(&str, NodeRole); 3] =
            [("is_global", NodeRole::Global), ("is_region", NodeRole::Region), ("is_agent", NodeRole::Agent)];
        let mut chosen = Vec::new();
        for (key, role) in ROLES {
            // A value that is not boolean was reported already. Further messages would not help.
            if self.table.get(key)? {
                chosen.push((key, role));
            }
        }
        match chosen.as_slice() {
            [] => {
                self.report("is_region", "one of is_global, is_region and is_agent must be true; none is");
                None
            }
            [(_, role)] => Some(*role),
            [(first, _), .., (last, _)] => {
                let message =
                    format!("only one of is_global, is_region and is_agent may be true; {first} and {last} are");
                self.report(last, message);
                None
            }
        }
    }

    /// Returns how clients authenticate. `anonymous_tenant` must be given exactly if certificates are optional.
    fn clients(&mut self) -> Option<ClientAuth> {
        let required = self.table.get("broker_require_client_auth")?;
        let tenant: Option<TenantId> = self.table.get("anonymous_tenant");
        let given = self.table.source_of("anonymous_tenant").is_some();
        match (required, tenant) {
            (true, _) if given => {
                let message = "has no effect while broker_require_client_auth is true; remove it, or set \
                               broker_require_client_auth = false";
                self.report("anonymous_tenant", message);
                None
            }
            (true, _) => Some(ClientAuth::Required),
            (false, None) => {
                if !given {
                    let message = "false needs anonymous_tenant, the tenant of clients without a certificate";
                    self.report("broker_require_client_auth", message);
                }
                None
            }
            (false, Some(tenant)) => {
                let superusers: Option<Vec<TenantId>> = self.table.get("broker_superuser_tenants");
                if superusers.is_some_and(|list| list.contains(&tenant)) {
                    let message =
                        format!("\"{tenant}\" is in broker_superuser_tenants; anonymous clients cannot be superusers");
                    self.report("anonymous_tenant", message);
                }
                self.check_anonymous_sinks(&tenant);
                let message = format!("clients without a certificate are admitted as tenant \"{tenant}\"");
                self.warn("anonymous_tenant", message);
                Some(ClientAuth::AnonymousAs(tenant))
            }
        }
    }

    /// Refuses sinks that include anonymous clients only through a wildcard, because the operator could overlook that
    /// they do.
    fn check_anonymous_sinks(&mut self, tenant: &TenantId) {
        let sinks: Vec<Sink> = self.table.get("broker_cross_tenant_sinks").unwrap_or_default();
        let is_hidden = |sink: &&Sink| {
            sink.source() != tenant.as_str() && [true, false].iter().any(|write| sink.allows(tenant.as_str(), *write))
        };
        for sink in sinks.iter().filter(is_hidden) {
            let message = format!(
                "\"{sink}\" includes the anonymous_tenant \"{tenant}\", so clients without a certificate would get \
                 this right; write a sink for each tenant that needs it"
            );
            self.report("broker_cross_tenant_sinks", message);
        }
    }

    /// Checks the settings that determine the form of names and ids.
    fn check_name_settings(&mut self) {
        if self.table.get("tenant_id_form") == Some("opaque") {
            let text =
                "'glocal fabric add tenant NAME --opaque' hides a tenant's name; \"opaque\" is not yet supported";
            let problem = Problem::new(self.place(self.table, "tenant_id_form"), "tenant_id_form", text);
            self.findings.report(problem.unsupported());
        }
        if self.table.get("strict") == Some(true) {
            for (key, value) in [("transition", true), ("tenant_namespacing", false)] {
                if self.table.get(key) == Some(value) {
                    let message = format!("refuses the flat names that {key} = {value} accepts; remove one of the two");
                    self.report("strict", message);
                }
            }
        }
        if self.table.get("broker_security_enabled") == Some(false) {
            let message = "false: the tenant's own rules and the owners of inboxes are not checked";
            self.warn("broker_security_enabled", message);
        }
    }

    /// Refuses shared names below other shared names, because removing the lower name would not stop it from being
    /// shared.
    fn check_shared_names(&mut self) {
        let names: Vec<OwnedName> = self.table.get("broker_shared_destinations").unwrap_or_default();
        let texts: HashSet<&str> = names.iter().map(|name| name.name().as_str()).collect();
        for text in names.iter().map(|name| name.name().as_str()) {
            let mut parents = text.match_indices('.').filter_map(|(at, _)| text.get(..at));
            if let Some(parent) = parents.find(|parent| texts.contains(parent)) {
                let message = format!("\"{text}\" is below \"{parent}\", which includes it; remove it");
                self.report("broker_shared_destinations", message);
            }
        }
    }

    /// Checks each `[[edges]]` table, and returns the edges that are complete.
    fn edges(&mut self) -> Option<Vec<EdgeConfig>> {
        let tables = self.table.get::<Vec<Table>>("edges")?;
        let this_broker = own_id(self.table);
        let mut names: Vec<(Label, usize)> = Vec::new();
        let mut edges = Vec::new();
        for (index, table) in tables.iter().enumerate() {
            let path = format!("edges[{index}]");
            if let Some(name) = table.get::<Label>("name") {
                if let Some((_, line)) = names.iter().find(|(earlier, _)| *earlier == name) {
                    let message = format!("\"{name}\" is the name of the edge on line {line}, too");
                    self.report_in(table, &path, "name", message);
                }
                names.push((name, table.line));
            }
            if this_broker.is_some() && table.get("peer") == this_broker {
                self.report_in(table, &path, "peer", "is this broker itself");
            }
            if let Some(lane) = table.get::<u64>("lane_bytes")
                && let Some(queue) = table.get::<u64>("queue_bytes")
                && queue < lane
            {
                self.report_in(table, &path, "queue_bytes", format!("must be at least lane_bytes, which is {lane}"));
            }
            self.check_certificates(table, &path);
            // A missing or bad value was reported already.
            if let Some(edge) = edge(table) {
                edges.push(edge);
            }
        }
        Some(edges)
    }

    /// Checks the certificates of an edge. Certificates need a dedicated edge, and each tenant may have at most one.
    fn check_certificates(&mut self, table: &Table, path: &str) {
        let certificates: Vec<Table> = table.get("certificates").unwrap_or_default();
        let allowed = table.get("tenants").map(TenantSet::new);
        if !certificates.is_empty() && table.get("mode") == Some("shared") {
            let message = "has no effect while mode is \"shared\": one connection carries all tenants";
            self.report_in(table, path, "certificates", message);
        }
        let mut seen: Vec<TenantId> = Vec::new();
        for (index, certificate) in certificates.iter().enumerate() {
            let path = format!("{}[{index}]", join(path, "certificates"));
            let Some(tenant) = certificate.get::<TenantId>("tenant") else { continue };
            if seen.contains(&tenant) {
                self.report_in(certificate, &path, "tenant", format!("\"{tenant}\" has a certificate already"));
            }
            if allowed.as_ref().is_some_and(|allowed| !allowed.matches(&tenant)) {
                self.report_in(certificate, &path, "tenant", format!("\"{tenant}\" is not among the edge's tenants"));
            }
            seen.push(tenant);
        }
    }

    /// Returns the address of the global broker, if one is given. It stands in for the addresses of exactly one edge.
    fn uplink(&mut self) -> Option<HostPort> {
        let host_key = "global_controller_host";
        let port_key = "global_controller_port";
        if self.table.source_of(host_key).is_none() {
            if self.table.source_of(port_key).is_some() {
                self.report(port_key, "needs global_controller_host");
            }
            return None;
        }
        if self.table.get("is_global") == Some(true) {
            let message = "has no effect on a global; set the addresses of the edge to the other global instead";
            self.report(host_key, message);
        }
        if let Some(tables) = self.table.get::<Vec<Table>>("edges") {
            let is_bare =
                |table: &&Table| table.get::<Vec<EdgeAddress>>("addresses").is_some_and(|list| list.is_empty());
            let bare = tables.iter().filter(is_bare).count();
            if self.table.source_of("edges").is_some() && bare != 1 {
                let message = format!(
                    "applies to exactly one [[edges]] entry without addresses, but there are {bare}; set the \
                     addresses of each edge"
                );
                self.report(host_key, message);
            }
        }
        let port: u16 = self.table.integer(port_key)?;
        if port == CRESCO_DISCOVERY_PORT {
            let message = format!("{port} is Cresco's discovery port; here, give the bridge_port of the global broker");
            self.warn(port_key, message);
        }
        HostPort::new(&self.table.get::<String>(host_key)?, port).ok()
    }

    /// Returns the proxy with its password file and its exceptions.
    fn proxy(&mut self) -> Option<Proxy> {
        const PASSWORD: &str = "proxy_password_file";
        for key in [PASSWORD, "no_proxy"] {
            if self.table.source_of(key).is_some() && self.table.source_of("proxy").is_none() {
                self.report(key, "needs proxy, too");
            }
        }
        let exceptions: String = self.table.get("no_proxy").unwrap_or_default();
        // This is only a warning, because `join` copies `NO_PROXY`, which may use the syntax of other applications.
        if let Err(error) = Proxy::check_exceptions(&exceptions) {
            self.warn("no_proxy", error.to_string());
        }
        let proxy = self.table.get::<Proxy>("proxy")?.except(&exceptions);
        let Some(file) = self.table.get::<PathBuf>(PASSWORD) else { return Some(proxy) };
        let with_password = proxy.password_file(file).ok();
        if with_password.is_none() {
            self.report(PASSWORD, "needs a user in proxy, as in http://user@proxy.example:3128");
        }
        with_password
    }

    /// Checks that the signing key and its certificate are given together.
    fn check_signing(&mut self) {
        let key = "bundle_signing_key";
        let certificate = "bundle_signing_certificate";
        match (self.table.source_of(key).is_some(), self.table.source_of(certificate).is_some()) {
            (true, false) => self.report(key, format!("needs {certificate}, too")),
            (false, true) => self.report(certificate, format!("needs {key}, too")),
            _ => {}
        }
    }

    /// Checks that the database of a cell comes with its CA and with credentials, and that none of these is given
    /// alone.
    fn check_stream_store(&mut self) {
        const STORE: &str = "stream_store";
        const PASSWORD: &str = "stream_store_password_file";
        const CERTIFICATE: &str = "stream_store_client_certificate";
        const KEY: &str = "stream_store_client_key_file";
        let table = self.table;
        let is_given = |key| table.source_of(key).is_some();
        let files = ["stream_store_ca", PASSWORD, CERTIFICATE, KEY].map(|file| (file, STORE));
        for (key, needed) in
            [(STORE, "stream_store_ca"), (CERTIFICATE, KEY), (KEY, CERTIFICATE)].into_iter().chain(files)
        {
            if is_given(key) && !is_given(needed) {
                self.report(key, format!("needs {needed}, too"));
            }
        }
        if is_given(STORE) && ![PASSWORD, CERTIFICATE, KEY].into_iter().any(is_given) {
            self.report(STORE, format!("needs {PASSWORD}, too, or {CERTIFICATE} with its key"));
        }
    }

    /// Checks that a controller has its port, its directory and a key for bundles.
    fn check_controller(&mut self) {
        if let Some(Err(_)) = hub_address(self.table) {
            self.report("hub_address", "is not <host>:<port>, such as hq.example:32020");
        }
        let is_given = |key| self.table.source_of(key).is_some();
        if !is_given("enroll_port") {
            if is_given("fabric_dir") {
                self.report("fabric_dir", "needs enroll_port, too");
            }
        } else if !is_given("fabric_dir") {
            self.report("enroll_port", "needs fabric_dir, too");
        } else if !is_given("bundle_signing_key") {
            self.report("enroll_port", "needs bundle_signing_key, because the controller is the re-signer");
        } else if self.table.get("security_regional_ca") == Some(false) {
            self.report("enroll_port", "enrols with the CAs of regions, which security_regional_ca = false forbids");
        }
    }

    /// Checks that listeners of one transport use different ports. Warns if `ops_listen` is not on loopback.
    fn check_ports(&mut self) {
        let table = self.table;
        let is_given = |listener: Listener| table.source_of(listener.key()).is_some();
        // An invalid value was already reported. It is treated as port 0, which conflicts with no other port.
        let ports = Ports::from_fn(|listener| table.integer(listener.key()).or(Some(0)));
        for (listener, port) in ports.fixed() {
            let Some(earlier) = ports.conflict(listener) else { continue };
            // Report the error at a setting that the operator has written, and not at a default.
            let (blamed, other) = if is_given(listener) { (listener, earlier) } else { (earlier, listener) };
            self.report(blamed.key(), format!("{port} is {}, too; both are {}", other.key(), listener.transport()));
        }
        if let Some(Some(ops)) = table.get::<Option<SocketAddr>>("ops_listen") {
            self.check_ops_listen(ops, &ports);
        }
    }

    /// Checks that no TCP listener has the address and port of `ops_listen`. Warns if `ops_listen` is not on
    /// loopback.
    fn check_ops_listen(&mut self, ops: SocketAddr, ports: &Ports) {
        let same_port =
            ports.fixed().find(|(listener, port)| listener.transport() == Transport::Tcp && *port == ops.port());
        if let (Some((other, number)), Some(ip)) = (same_port, self.table.get::<IpAddr>("listen_address")) {
            let other = other.key();
            let addresses_overlap = ip.is_unspecified() || ops.ip().is_unspecified() || ip == ops.ip();
            if addresses_overlap {
                let key = if self.table.source_of("ops_listen").is_some() { "ops_listen" } else { other };
                self.report(key, format!("port {number} is of both ops_listen and {other}; both are TCP"));
            }
        }

        if !ops.ip().is_loopback() {
            let message = format!("{ops} is not loopback: metrics and health are served there without authentication");
            self.warn("ops_listen", message);
        }
    }
}

/// Builds the configuration from settings that have passed all checks. Fields that come from the bundle or from the
/// controller stay empty.
fn assemble(
    file: &Path,
    table: &Table,
    role: Option<NodeRole>,
    clients: Option<ClientAuth>,
    uplink: Option<HostPort>,
    proxy: Option<Proxy>,
    edges: Option<Vec<EdgeConfig>>,
) -> Option<Config> {
    let listen_address: IpAddr = table.get("listen_address")?;
    let ports = Ports::from_fn(|listener| table.integer(listener.key()));
    Some(Config {
        file: file.to_owned(),
        node: own_id(table)?,
        role: role?,
        tenant_id: table.get("tenant_id")?,
        tenant_namespacing: table.get("tenant_namespacing")?,
        transition: table.get("transition")?,
        strict: table.get("strict")?,
        broker_security_enabled: table.get("broker_security_enabled")?,
        clients: clients?,
        broker_superuser_tenants: table.get("broker_superuser_tenants"),
        broker_shared_destinations: table.get("broker_shared_destinations")?,
        broker_cross_tenant_sinks: table.get("broker_cross_tenant_sinks")?,
        broker_security_log_allow: table.get("broker_security_log_allow")?,
        security_regional_ca: table.get("security_regional_ca")?,
        controller: table
            .get("fabric_dir")
            .zip(ports.get(Listener::Enroll).map(|port| SocketAddr::new(listen_address, port)))
            .map(|(fabric_dir, listen)| ControllerConfig { fabric_dir, listen }),
        uplink,
        proxy,
        listen_address,
        ports,
        enroll_proxy_daily_bytes: table.get("enroll_proxy_daily_bytes")?,
        hub_address: hub_address(table).and_then(Result::ok),
        remote_status: table.get("remote_status")?,
        nats_tls_first_ms: table.get("nats_tls_first_ms")?,
        mqtt_tls12: table.get("mqtt_tls12")?,
        mqtt_tls12_without_ems: table.get("mqtt_tls12_without_ems")?,
        mqtt_record_bytes: table.integer("mqtt_record_bytes")?,
        stream_ignore_replicas: table.get("stream_ignore_replicas")?,
        nats_ws_allowed_origins: table.get("nats_ws_allowed_origins")?,
        http_allowed_origins: table.get("http_allowed_origins")?,
        ops_listen: table.get("ops_listen")?,
        state_dir: table.get("state_dir")?,
        fabric_root: table.get("fabric_root")?,
        bundle: table.get("bundle")?,
        bundle_min_version: table.get("bundle_min_version")?,
        node_certificate: table.get("node_certificate")?,
        node_key: table.get("node_key")?,
        bundle_signing: table
            .get("bundle_signing_key")
            .zip(table.get("bundle_signing_certificate"))
            .map(|(key, certificate)| BundleSigning { key, certificate }),
        log_format: if table.get::<&str>("log_format")? == "json" { LogFormat::Json } else { LogFormat::Text },
        log_level: table.get::<&str>("log_level")?.parse().ok()?,
        lame_duck_ms: table.get("lame_duck_ms")?,
        drain_ms: table.get("drain_ms")?,
        rates: RateCeilings {
            tenant_messages_per_s: table.get("tenant_messages_per_s"),
            tenant_bytes_per_s: table.get("tenant_bytes_per_s"),
            session_messages_per_s: table.get("session_messages_per_s"),
            session_bytes_per_s: table.get("session_bytes_per_s"),
        },
        memory_bytes: table.integer("memory_bytes"),
        tenant_memory_bytes: table.integer("tenant_memory_bytes"),
        stream_key_file: table.get("stream_key_file"),
        stream_store: stream_store(table),
        ready_file: table.get("ready_file"),
        runtime_threads: table.integer("runtime_threads")?,
        bridge_threads: table.integer("bridge_threads")?,
        bridge_grace_ms: table.get("bridge_grace_ms")?,
        busy_poll_us: table.get("busy_poll_us")?,
        edges: edges?,
        uses_edges_of_bundle: table.source_of("edges").is_none(),
        unknown_edges: Vec::new(),
        disabled_edges: Vec::new(),
        line: LineRate::default(),
        fetched_addresses: std::collections::BTreeMap::new(),
        fetched_tunnels: std::collections::BTreeMap::new(),
    })
}

fn hub_address(table: &Table) -> Option<Result<HostPort, NameError>> {
    table.get::<String>("hub_address").map(|text| HostPort::parse(&text))
}

fn stream_store(table: &Table) -> Option<StreamStore> {
    Some(StreamStore {
        url: table.get("stream_store")?,
        ca: table.get("stream_store_ca")?,
        password_file: table.get("stream_store_password_file"),
        client_certificate: table.get("stream_store_client_certificate"),
        client_key_file: table.get("stream_store_client_key_file"),
    })
}

fn edge(table: &Table) -> Option<EdgeConfig> {
    let certificates: Vec<Table> = table.get("certificates")?;
    let entries: Vec<EdgeAddress> = table.get("addresses")?;
    let (tunnels, direct): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| entry.is_tunnel);
    Some(EdgeConfig {
        name: table.get("name")?,
        peer: table.get("peer")?,
        addresses: direct.into_iter().map(|entry| entry.address).collect(),
        tunnels: tunnels.into_iter().map(|entry| entry.address).collect(),
        tenants: TenantSet::new(table.get("tenants")?),
        mode: if table.get::<&str>("mode")? == "dedicated" { EdgeMode::Dedicated } else { EdgeMode::Shared },
        rate_bits_per_second: table.get("rate"),
        path: StatedPath::default(),
        has_own_line: false,
        is_drained: false,
        unknown_tenants: Vec::new(),
        tenant_rate_bits_per_second: table.get("tenant_rate"),
        metric: table.integer("metric")?,
        lane_bytes_max: table.integer("lane_bytes")?,
        queue_bytes_max: table.integer("queue_bytes")?,
        certificates: certificates.iter().map(certificate).collect::<Option<_>>()?,
        line: table.line,
    })
}

fn certificate(table: &Table) -> Option<TenantCertificate> {
    Some(TenantCertificate {
        tenant: table.get("tenant")?,
        certificate: table.get("certificate")?,
        key: table.get("key")?,
    })
}

fn own_id(table: &Table) -> Option<NodeId> {
    Some(NodeId::new(table.get("regionname")?, table.get("agentname")?))
}
