//! Compilation of the configuration: a file, the environment and `-D` overrides become one checked [`Config`].
//!
//! Compilation is pure, and reports every error at once as `file:line: key: message`. Unknown and duplicate keys are
//! refused at every depth. Precedence: `-D key=value`, then `GLOCAL_<KEY>`, then `CRESCO_<KEY>`, then the file, then
//! the default in [`KEYS`]. `docs/reference/configuration.md` is generated from the same table. No error, note or
//! `Debug` text contains a secret. Local configuration can only narrow the rules of the signed bundle, with two
//! exceptions that concern this broker alone: `broker_shared_destinations` and `broker_cross_tenant_sinks`.

mod assemble;
mod convert;
mod cresco;
mod docs;
mod fetched;
mod glob;
mod keys;
mod kubernetes;
pub mod limits;
pub mod memory;
pub mod named;
mod schema;
mod table;
mod value;
mod walk;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use glocal_client::dial::Proxy;
use glocal_core::access::bundle::LineRate;
use glocal_core::access::naming::NamingMode;
use glocal_core::access::sink::Sink;
use glocal_core::limits::CONFIG_BYTES_MAX;
use glocal_core::listener::{Listener, Ports};
use glocal_core::mesh::cost::StatedCost;
use glocal_core::mesh::stated_path::StatedPath;
use glocal_core::name::{HostPort, Label, NodeId, OwnedName, TenantId};
use glocal_core::quota::rate::RateCeilings;

pub use docs::markdown;
pub use fetched::{ADDRESSES, RENEWED_CERTIFICATE, TUNNELS};
pub use glob::{TenantGlob, TenantSet};
pub use glocal_settings::{ConfigErrors, Location, Problem};
pub use keys::{KEYS, OTHER_VARIABLES};
pub use named::{NamedPaths, named};
pub use schema::{Key, Kind, Presence};
pub use value::{Secret, SecretSource};

/// Name of the operators' socket in `state_dir`.
pub const SOCKET: &str = "glocal.sock";

/// Checked configuration of one node. Relative paths are already joined to the directory of the file.
#[derive(Clone, Debug)]
pub struct Config {
    /// Path of the configuration file.
    pub file: PathBuf,
    /// `regionname` and `agentname`.
    pub node: NodeId,
    /// Role of the node, from `is_global`, `is_region` and `is_agent`.
    pub role: NodeRole,
    /// `tenant_id`: the tenant under which policy checks the requests on the operators' socket.
    pub tenant_id: TenantId,
    /// `tenant_namespacing`: false for Cresco's flat names. Without effect if `transition` is true.
    pub tenant_namespacing: bool,
    /// `transition`: flat and namespaced names are accepted together.
    pub transition: bool,
    /// `strict`: the flat names that `transition` would map are refused. Never true together with flat names.
    pub strict: bool,
    /// `broker_security_enabled`.
    pub broker_security_enabled: bool,
    /// `broker_require_client_auth` and `anonymous_tenant`.
    pub clients: ClientAuth,
    /// `broker_superuser_tenants`: if set, only tenants in both this list and the bundle's list are superusers here.
    pub broker_superuser_tenants: Option<Vec<TenantId>>,
    /// `broker_shared_destinations`: names that all tenants share, including all names below them. No entry is below
    /// another entry.
    pub broker_shared_destinations: Vec<OwnedName>,
    /// `broker_cross_tenant_sinks`: permissions for the subjects of other tenants, at this broker only.
    pub broker_cross_tenant_sinks: Vec<Sink>,
    /// `broker_security_log_allow`: also log every ALLOW.
    pub broker_security_log_allow: bool,
    /// `security_regional_ca`: false forbids `enroll_port`.
    pub security_regional_ca: bool,
    /// `fabric_dir` and `enroll_port`, if this node is the controller.
    pub controller: Option<ControllerConfig>,
    /// `global_controller_host` and `global_controller_port`: see `Config::addresses_of`.
    pub uplink: Option<HostPort>,
    /// `proxy`, with `proxy_password_file` and `no_proxy`.
    pub proxy: Option<Proxy>,
    /// `listen_address`: local address of all `ports`.
    pub listen_address: IpAddr,
    /// Ports of all listeners.
    pub ports: Ports,
    /// `enroll_proxy_daily_bytes`: bytes that `enroll_proxy_port` passes in 24 hours.
    pub enroll_proxy_daily_bytes: u64,
    /// `hub_address`: replaces the controller's address in the broker's certificate.
    pub hub_address: Option<HostPort>,
    /// `remote_status`: true if the controller's operator may read this broker's reports and log.
    pub remote_status: bool,
    /// `nats_tls_first_ms`: time that a client on `nats_port` has to begin with TLS before the broker sends INFO in
    /// clear text.
    pub nats_tls_first_ms: u64,
    /// `nats_ws_allowed_origins`: origins of web pages that may open the WebSocket.
    pub nats_ws_allowed_origins: Vec<String>,
    /// `http_allowed_origins`: origins of web pages that may use `http_port`.
    pub http_allowed_origins: Vec<String>,
    /// `mqtt_tls12`: true if `mqtt_port` also accepts TLS 1.2.
    pub mqtt_tls12: bool,
    /// `mqtt_tls12_without_ems`: true if TLS 1.2 on `mqtt_port` does not require the extended master secret.
    pub mqtt_tls12_without_ems: bool,
    /// `mqtt_record_bytes`: size of the largest TLS record that the broker sends on `mqtt_port`.
    pub mqtt_record_bytes: usize,
    /// `stream_ignore_replicas`: true if streams may request replicas, although the embedded store does not create
    /// them.
    pub stream_ignore_replicas: bool,
    /// `ops_listen`: metrics and health over HTTP; `None` if `off`.
    pub ops_listen: Option<SocketAddr>,
    /// `state_dir`: directory of the operators' socket and of the incarnation.
    pub state_dir: PathBuf,
    /// `fabric_root`: PEM of the trusted roots.
    pub fabric_root: PathBuf,
    /// `bundle`: the signed bundle.
    pub bundle: PathBuf,
    /// `bundle_min_version`: older bundles are refused.
    pub bundle_min_version: u64,
    /// `node_certificate`: PEM chain of this node, leaf first.
    pub node_certificate: PathBuf,
    /// `node_key` or `node_key_file`: PEM of the leaf's private key.
    pub node_key: SecretSource,
    /// `bundle_signing_key` or `bundle_signing_key_file`, with `bundle_signing_certificate`.
    pub bundle_signing: Option<BundleSigning>,
    /// `log_format`.
    pub log_format: LogFormat,
    /// `log_level`.
    pub log_level: tracing::Level,
    /// `lame_duck_ms`: time that clients have to disconnect at shutdown.
    pub lame_duck_ms: u64,
    /// `drain_ms`: time that other brokers have to acknowledge accepted messages, after the clients have disconnected.
    pub drain_ms: u64,
    /// `tenant_messages_per_s`, `tenant_bytes_per_s`, `session_messages_per_s` and `session_bytes_per_s`: maximum rates
    /// at which one tenant and one session may publish here.
    pub rates: RateCeilings,
    /// `memory_bytes`: memory for messages, connections and the store; by default, a part of the machine's.
    pub memory_bytes: Option<usize>,
    /// `tenant_memory_bytes`: memory for one tenant's queued messages; by default, a part of `memory_bytes`.
    pub tenant_memory_bytes: Option<usize>,
    /// `stream_key_file`: master keys of stored streams; by default, a file in `state_dir`.
    pub stream_key_file: Option<PathBuf>,
    /// `stream_store` with its files: the database of this broker's cell.
    pub stream_store: Option<StreamStore>,
    /// `ready_file`: written when all listeners are bound.
    pub ready_file: Option<PathBuf>,
    /// `runtime_threads`: worker threads; 0 means one per core.
    pub runtime_threads: usize,
    /// `bridge_threads`: threads of bridges; 0 means one for every two cores.
    pub bridge_threads: usize,
    /// `bridge_grace_ms`: additional time before the peer of a bridge is considered dead.
    pub bridge_grace_ms: u64,
    /// `busy_poll_us`: time to poll for the next input of a client; 0 means never.
    pub busy_poll_us: u64,
    /// `[[edges]]`, in file order.
    pub edges: Vec<EdgeConfig>,
    /// True if the configuration has no list of edges. The node then uses all its edges of the bundle.
    pub uses_edges_of_bundle: bool,
    /// Edges in the file that the bundle does not contain for this node; empty until the node has read a bundle.
    pub unknown_edges: Vec<EdgeConfig>,
    /// Edges of this node in the bundle that the file's list omits; empty until the node has read a bundle.
    pub disabled_edges: Vec<EdgeConfig>,
    /// Rates of the line that the edges share; empty until the node has read a bundle.
    pub line: LineRate,
    /// UDP addresses from the controller, for the edges that this node dials.
    pub fetched_addresses: BTreeMap<Label, HostPort>,
    /// Tunnel addresses from the controller, for the edges that this node dials.
    pub fetched_tunnels: BTreeMap<Label, HostPort>,
}

/// Settings of the controller, the broker that enrols other brokers and clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerConfig {
    /// `fabric_dir`: the plan, the CAs and the tokens.
    pub fabric_dir: PathBuf,
    /// `listen_address` with `enroll_port`.
    pub listen: SocketAddr,
}

/// Database of a cell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamStore {
    /// `stream_store`.
    pub url: glocal_store::DatabaseUrl,
    /// `stream_store_ca`.
    pub ca: PathBuf,
    /// `stream_store_password_file`.
    pub password_file: Option<PathBuf>,
    /// `stream_store_client_certificate`.
    pub client_certificate: Option<PathBuf>,
    /// `stream_store_client_key_file`. It is set together with the certificate.
    pub client_key_file: Option<PathBuf>,
}

/// Key and certificate with which a node signs bundles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BundleSigning {
    /// `bundle_signing_key`: PEM of the private key.
    pub key: SecretSource,
    /// `bundle_signing_certificate`: PEM of its certificate.
    pub certificate: PathBuf,
}

/// Role of a node in the tree of agents, regions and globals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeRole {
    /// `is_global = true`.
    Global,
    /// `is_region = true`.
    Region,
    /// `is_agent = true`: a leaf broker with a node certificate.
    Agent,
}

impl NodeRole {
    /// Returns the role as text, also for logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Global => "global",
            Self::Region => "region",
            Self::Agent => "agent",
        }
    }
}

/// Authentication of clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// Clients must have a certificate.
    Required,
    /// A client without a certificate belongs to this tenant, which is never a superuser. Bad certificates are still
    /// refused.
    AnonymousAs(TenantId),
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Text for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// Use of connections by the tenants of an edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EdgeMode {
    /// One connection for all tenants.
    Shared,
    /// One connection per tenant.
    Dedicated,
}

/// One `[[edges]]` entry: this node's end of an edge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EdgeConfig {
    /// `name`: name of the edge in the bundle; unique in the file.
    pub name: Label,
    /// `peer`: broker at the other end, never this node.
    pub peer: NodeId,
    /// `addresses`: UDP addresses of the peer; empty on the side that only accepts.
    pub addresses: Vec<HostPort>,
    /// The entries of `addresses` with `tcp://`.
    pub tunnels: Vec<HostPort>,
    /// `tenants`: narrows the tenants that the bundle allows on this edge.
    pub tenants: TenantSet,
    /// Ids in `tenants` that this broker's bundle lacks; empty until the node has read a bundle.
    pub unknown_tenants: Vec<TenantId>,
    /// `mode`.
    pub mode: EdgeMode,
    /// `rate`: limit for this node's data on the edge, in bits per second.
    pub rate_bits_per_second: Option<u64>,
    /// `tenant_rate`: limit for one tenant's data on the edge, in bits per second.
    pub tenant_rate_bits_per_second: Option<u64>,
    /// `metric`: added to the measured cost of the edge.
    pub metric: u32,
    /// True if the plan drains this broker.
    pub is_drained: bool,
    /// Rates and lines of both ends; empty until the node has read a bundle.
    pub path: StatedPath,
    /// True if the plan says that the edge does not use the lines of its ends.
    pub has_own_line: bool,
    /// `lane_bytes`: maximum queued bytes in one lane.
    pub lane_bytes_max: usize,
    /// `queue_bytes`: queued bytes in all lanes from which the edge is full.
    pub queue_bytes_max: usize,
    /// `certificates`: this node's certificates for connections of single tenants, at most one per tenant.
    pub certificates: Vec<TenantCertificate>,
    /// Line of the entry in the file.
    pub line: usize,
}

/// One `[[edges.certificates]]` entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantCertificate {
    /// `tenant`.
    pub tenant: TenantId,
    /// `certificate`: PEM chain, leaf first.
    pub certificate: PathBuf,
    /// `key`: PEM of the leaf's private key.
    pub key: PathBuf,
}

impl EdgeConfig {
    /// Returns the additions to the edge's cost.
    #[must_use]
    pub fn stated_cost(&self) -> StatedCost {
        StatedCost { metric: self.metric, bits_per_s: self.path.min_bits_per_s(), is_drained: self.is_drained }
    }

    /// Returns true if tenant weights have no effect on the edge: each tenant has its own connection, and no rate limit
    /// makes the tenants share a scheduler.
    #[must_use]
    pub fn ignores_weights(&self) -> bool {
        let StatedPath { own, peer } = self.path;
        let rates = [self.rate_bits_per_second, own.line.uplink_bits_per_s, peer.line.downlink_bits_per_s];
        self.mode == EdgeMode::Dedicated && rates.iter().all(Option::is_none)
    }

    /// Returns true if the edge has an address of either kind.
    pub const fn has_address(&self) -> bool {
        !self.addresses.is_empty() || !self.tunnels.is_empty()
    }

    /// Returns the configured certificate for a tenant's connection.
    pub fn certificate_of(&self, tenant: &TenantId) -> Option<&TenantCertificate> {
        self.certificates.iter().find(|certificate| certificate.tenant == *tenant)
    }
}

/// Remark about a valid configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// True if the setting weakens the node's security. The node then logs a warning at its start.
    pub is_warning: bool,
    /// Message of the remark.
    pub problem: Problem,
}

/// Result of a successful compilation.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The checked configuration.
    pub config: Config,
    /// Remarks for the operator, for example that anonymous clients are allowed.
    pub notes: Vec<Note>,
}

impl Config {
    /// Returns the rates and lines that the plan states for an edge. Returns the default for an unknown edge.
    #[must_use]
    pub fn path_of(&self, edge: &Label) -> StatedPath {
        self.edges.iter().find(|known| known.name == *edge).map(|known| known.path).unwrap_or_default()
    }

    /// Returns the naming mode. `transition` takes precedence over the other two settings.
    pub const fn naming_mode(&self) -> NamingMode {
        match (self.transition, self.tenant_namespacing, self.strict) {
            (true, ..) => NamingMode::Transition,
            (false, false, _) => NamingMode::Flat,
            (false, true, true) => NamingMode::Strict,
            (false, true, false) => NamingMode::Namespaced,
        }
    }

    /// Returns the local address of a listener. Its port is 0 if the system chooses it, or if the listener is closed.
    pub fn address(&self, listener: Listener) -> SocketAddr {
        SocketAddr::new(self.listen_address, self.ports.port_or_zero(listener))
    }

    /// Reads and compiles one file, and adds the files from the controller.
    ///
    /// # Errors
    /// An error if the file cannot be read, is too large or is not text, or an error of [`compile`].
    pub fn load(
        file: &Path,
        overrides: &[(String, String)],
        env: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Loaded, ConfigErrors> {
        let file_error = |message: String| ConfigErrors::one(Problem::new(Location::file(file), "", message));
        let bytes = glocal_files::read(file, CONFIG_BYTES_MAX)
            .map_err(|error| file_error(format!("cannot be read: {error}")))?;
        let text = glocal_settings::decode(&bytes, file)?;
        let mut loaded = compile(&text, file, overrides, env)?;
        fetched::complete(&mut loaded.config);
        Ok(loaded)
    }

    /// Returns the addresses to dial for an edge. An edge without addresses uses the one from the controller, otherwise
    /// that of the global broker.
    pub fn addresses_of(&self, edge: &EdgeConfig) -> Vec<HostPort> {
        if edge.has_address() {
            return edge.addresses.clone();
        }
        self.fetched_addresses.get(&edge.name).or(self.uplink.as_ref()).into_iter().cloned().collect()
    }

    /// Returns the addresses of an edge's tunnels. An edge without addresses uses the one from the controller.
    pub fn tunnels_of(&self, edge: &EdgeConfig) -> Vec<HostPort> {
        if edge.has_address() {
            return edge.tunnels.clone();
        }
        self.fetched_tunnels.get(&edge.name).into_iter().cloned().collect()
    }

    /// Returns the files that must exist before a start, each with the name of its setting.
    pub fn files(&self) -> Vec<(&'static str, &Path)> {
        let mut files = vec![
            ("fabric_root", self.fabric_root.as_path()),
            ("bundle", self.bundle.as_path()),
            ("node_certificate", self.node_certificate.as_path()),
        ];
        if let SecretSource::File(path) = &self.node_key {
            files.push(("node_key", path));
        }
        for certificate in self.edges.iter().flat_map(|edge| &edge.certificates) {
            files.push(("edges.certificates.certificate", certificate.certificate.as_path()));
            files.push(("edges.certificates.key", certificate.key.as_path()));
        }
        if let Some(signing) = &self.bundle_signing {
            files.extend(signing.key.path().map(|path| ("bundle_signing_key", path)));
            files.push(("bundle_signing_certificate", signing.certificate.as_path()));
        }
        files
    }
}

/// Compiles a configuration from the text of a file. Does not look at other files, ports or the clock.
///
/// `file` is the name in error messages. Relative paths start in its directory. If it ends in `.ini` or `.properties`,
/// the text consists of Cresco's `key=value` lines, otherwise it is TOML.
///
/// # Errors
/// The errors of all sources together. For a text that should be TOML but is not, returns its syntax errors only.
pub fn compile(
    text: &str,
    file: &Path,
    overrides: &[(String, String)],
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<Loaded, ConfigErrors> {
    let parsed = parse(text, file)?;
    let findings = glocal_settings::Findings::new(file, parsed.problems);
    let (table, notes) = walk::walk(&findings, &parsed.entries, overrides, env);
    assemble::build(&table, &findings, notes)
}

fn parse(text: &str, file: &Path) -> Result<glocal_settings::Parsed, ConfigErrors> {
    if glocal_settings::has_pairs(file) {
        glocal_settings::parse_pairs(text, file, |key| cresco::ignore_reason(key).is_some())
    } else {
        glocal_settings::parse(text, file).map_err(|errors| add_format_hint(file, errors))
    }
}

/// Adds a hint to a file's syntax errors that the file name determines the format, unless the name ends in `.toml`.
fn add_format_hint(file: &Path, errors: ConfigErrors) -> ConfigErrors {
    if errors.is_newer_format() || file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml")) {
        return errors;
    }
    let hint = "is read as TOML; the name of a file with Cresco's key=value lines must end in .ini or .properties";
    let mut problems = errors.problems().to_vec();
    problems.push(Problem::new(Location::file(file), "", hint));
    ConfigErrors::sorted(problems)
}

/// Returns the environment variables of this process with prefix `GLOCAL_` or `CRESCO_`.
#[must_use]
pub fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()))
        .filter(|(name, _)| name.starts_with(walk::GLOCAL_PREFIX) || name.starts_with(walk::CRESCO_PREFIX))
        .collect()
}

#[cfg(test)]
#[path = "../../logic/core/fixtures.rs"]
#[expect(dead_code, reason = "these tests need names only")]
mod fixtures;
#[cfg(test)]
mod tests;
