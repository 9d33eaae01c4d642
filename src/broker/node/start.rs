//! Prepares the start of a broker: reads and checks all its files before the first port is opened. Each error names its
//! file or setting.

mod check;
mod edges;
mod error;
pub(crate) mod older_file;
pub(crate) mod stored;

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use glocal_config::{ClientAuth, Config, EdgeConfig, EdgeMode, Location, Note, Problem};
use glocal_core::access::bundle::{Bundle, Head, Section};
use glocal_core::access::naming::Naming;
use glocal_core::control::Control;
use glocal_core::limits::PACKET_BYTES_DEFAULT;
use glocal_core::listener::Listener;
use glocal_core::mesh::edge::{Edge, EdgeKey};
use glocal_core::mesh::stated_path::StatedPath;
use glocal_core::name::TenantId;
use glocal_core::policy::Policy;
use glocal_core::queue::sched::{Direction, HdwrrConfig};
use glocal_core::quota::rate::TokenBucket;
use glocal_core::tenant::Tenants;
use glocal_core::time::UnixTime;
use glocal_engine::driver::Driver;
use glocal_engine::shared::Shared;
use glocal_engine::shared::link::{LineRates, Link};
use glocal_os::clock::{Clock, unix_now};
use glocal_os::live::Live;

use crate::context::reloader::{Files, Reloader};
use crate::state_dir::{self, StateLock};
use crate::trust::{
    self, BundleSigner, CredentialError, Flaw, NamedPem, NodeIdentity, NodeLinkCrypto, Roots, Trust, TrustOptions,
};

pub use check::{Findings, check_files};
pub(crate) use edges::{remarks, with_known_edges};
pub use error::StartError;
pub use stored::signers;

/// Burst of a shaped edge, in milliseconds of its rate: twice the size of one write. A larger burst would queue in the
/// link, where it delays all later packets.
const EDGE_BURST_MS: u64 = 1;

/// Node that has read all its files but not opened any port.
#[derive(Debug)]
pub struct Prepared {
    /// Configuration, with its edges completed from the bundle.
    pub config: Arc<Config>,
    /// Current trust epoch.
    pub trust: Live<Trust>,
    /// Shared state of the engine.
    pub shared: Arc<Shared>,
    /// Driver of the control plane, which the control task runs.
    pub driver: Driver,
    /// Clock of the node.
    pub clock: Clock,
    /// Reloader of bundle and configuration.
    pub reloader: Reloader,
    /// Lock that keeps other brokers away from the state directory.
    pub lock: StateLock,
}

/// Reads and checks all files of a node.
///
/// # Errors
/// The first error, with its file and setting.
pub fn prepare(config: Config) -> Result<Prepared, StartError> {
    // The state of the files is recorded before they are read, so that a change during the start causes a reload.
    let mut files = Files::default();
    files.check_for_changes(&config);

    let now = unix_now();
    let roots = roots(&config, now)?;
    let identity = identity(&config)?;
    let (holding, findings) = stored::newest_with_findings(&config, &roots, now)?;
    if let ClientAuth::AnonymousAs(tenant) = &config.clients {
        tracing::warn!(%tenant, "clients without a certificate are accepted as tenant '{tenant}' (anonymous_tenant)");
    }
    let bundle = Arc::clone(holding.bundle());
    let signer = signer(&config, &roots, bundle.head())?;
    let trust = first_trust(&config, roots, &bundle, identity, now)?;
    let trust = Live::new(Arc::new(trust));
    let raw = Arc::new(config.clone());
    let config = with_known_edges(config, &bundle);
    log_remarks(&config);
    check_tenant_leaves(&config, now)?;
    check_shared(&config, &bundle)?;
    check::check_ready_file(&config)?;

    // Nothing is written before the lock is held, because another broker may use the directory.
    let lock = state_dir::prepare(&config.state_dir)?;
    if !holding.earlier().is_empty()
        && let Err(error) = state_dir::with_reserve(&config.state_dir, || stored::store(&config, &holding))
    {
        tracing::warn!("{}: {error}: the list of awaited rules will be lost at a restart", config.state_dir.display());
    }
    if let Err(error) = crate::context::home::missing_streams::detect(&config, &bundle) {
        tracing::warn!("{}: the list of missing streams cannot be kept: {error}", config.state_dir.display());
    }
    let clean_stops = state_dir::stops_file::read(&config.state_dir);
    let incarnation = state_dir::next_incarnation(&config.state_dir)?;

    let clock = Clock::start();
    let (shared, driver) = assemble(&config, &trust, incarnation, clock)?;
    *shared.reliable.clean_stops.write() = clean_stops;
    let reloader = Reloader::new(raw, holding, &shared, files, signer);
    findings.hand_to(&reloader, clock.now());
    Ok(Prepared { config: Arc::new(config), trust, shared, driver, clock, reloader, lock })
}

impl Prepared {
    /// Sets the overrides with which the configuration was loaded. A reload applies them again.
    #[must_use]
    pub fn with_overrides(mut self, overrides: Vec<(String, String)>) -> Self {
        self.reloader.overrides = overrides;
        self
    }
}

/// Reads the configured root certificates, and their successors from rekeys.
pub(crate) fn roots(config: &Config, now: UnixTime) -> Result<Roots, StartError> {
    let successors = trust::successors::read(&config.state_dir);
    trust::load_roots_with(&config.fabric_root, &successors, now)
        .map_err(credential_error("fabric_root", "fabric_root"))
}

/// Returns the first trust epoch, which also knows the successors of the configured roots.
fn first_trust(
    config: &Config,
    roots: Roots,
    bundle: &Arc<Bundle>,
    identity: NodeIdentity,
    now: UnixTime,
) -> Result<Trust, StartError> {
    let trust = Trust::new(roots, Arc::clone(bundle), identity, trust_options(config), now);
    let trust = trust.map_err(|source| StartError::of_trust(config, source))?;
    let successors = trust::successors::read(&config.state_dir);
    Ok(trust.with_roots(trust.configured_roots(), successors).unwrap_or(trust))
}

/// Returns the local options that narrow the bundle.
pub(crate) fn trust_options(config: &Config) -> TrustOptions {
    let anonymous = match &config.clients {
        ClientAuth::Required => None,
        ClientAuth::AnonymousAs(tenant) => Some(tenant.clone()),
    };
    let superusers = config.broker_superuser_tenants.clone();
    TrustOptions { superusers, anonymous, unchecked: !config.broker_security_enabled }
}

/// Reads this node's certificate and key.
pub(crate) fn identity(config: &Config) -> Result<NodeIdentity, StartError> {
    let failed = credential_error("node_key", "node_certificate");
    let name = match config.node_key.path() {
        Some(file) => file.display().to_string(),
        None => "node_key".to_owned(),
    };
    let secret = config.node_key.read().map_err(|error| failed(Flaw::KeyUnreadable(error).of(&name)))?;
    let key = NamedPem { name: &name, pem: secret.reveal().as_bytes() };
    let certificate = config.certificate_file();
    let identity = NodeIdentity::load_with_key(&certificate, key, unix_now()).map_err(failed)?;
    if *identity.node() != config.node {
        let flaw = Flaw::Misconfigured { configured: config.node.clone(), certified: identity.node().clone() };
        return Err(failed(flaw.of(certificate.display())));
    }
    Ok(identity)
}

/// Returns the signer of bundles, if one is configured.
pub(crate) fn signer(config: &Config, roots: &Roots, head: &Head) -> Result<Option<BundleSigner>, StartError> {
    let Some(signing) = &config.bundle_signing else { return Ok(None) };
    let failed = credential_error("bundle_signing_key", "bundle_signing_certificate");
    let name = match signing.key.path() {
        Some(file) => file.display().to_string(),
        None => "the text given".to_owned(),
    };
    if let Some(file) = signing.key.path() {
        trust::check_private(file).map_err(failed)?;
    }
    let secret = signing.key.read().map_err(|error| failed(Flaw::KeyUnreadable(error).of(&name)))?;
    let key = NamedPem { name: &name, pem: secret.reveal().as_bytes() };
    // Other brokers would refuse a key of a root that the bundle does not list.
    let listed = roots.listed_in(&head.roots);
    let signer = BundleSigner::load(&signing.certificate, key, listed.as_ref().unwrap_or(roots), head, unix_now());
    signer.map(Some).map_err(failed)
}

/// Returns a function that adds the setting's name to the error of a private key or of its certificate.
fn credential_error(key: &'static str, certificate: &'static str) -> impl Fn(CredentialError) -> StartError + Copy {
    move |source| StartError::Credential { key: if source.is_of_key() { key } else { certificate }, source }
}

/// Writes remarks about the edges and the key of a completed configuration to the log.
pub(crate) fn log_remarks(config: &Config) {
    for Note { is_warning: warning, problem: what } in remarks(config).into_iter().chain(key_remark(config)) {
        if warning { tracing::warn!("{what}") } else { tracing::info!("{what}") }
    }
}

/// Returns a warning if all users can access the node's key file. It is not an error, because existing brokers already
/// run with such files.
fn key_remark(config: &Config) -> Option<Note> {
    let file = config.node_key.path()?;
    let mode = file.metadata().ok()?.permissions().mode() & 0o7777;
    if !glocal_core::access::pem::is_world_accessible(mode) {
        return None;
    }
    let message = format!(
        "{} is open to everybody (mode {mode:04o}); run chmod 600 on it, or chmod 640 if the broker reads it through a group",
        file.display()
    );
    Some(Note { is_warning: true, problem: Problem::new(Location::file(&config.file), "node_key_file", message) })
}

/// Checks that each configured certificate for a tenant's connection belongs to this node and to that tenant. The
/// bundle is checked only when the connection is made, because its tenants may change.
pub(crate) fn check_tenant_leaves(config: &Config, now: UnixTime) -> Result<(), StartError> {
    for edge in &config.edges {
        for certificate in &edge.certificates {
            let failed = |source| StartError::TenantLeaf {
                file: config.file.clone(),
                line: edge.line,
                edge: edge.name.to_string(),
                source,
            };
            trust::load_tenant_leaf(certificate, &config.node, now).map_err(failed)?;
        }
    }
    Ok(())
}

/// Returns the sections in force. If shared names are configured and the bundle has no section for them, adds one that
/// no edge carries.
pub(crate) fn sections(config: &Config, bundle: &Bundle, now: UnixTime) -> Vec<Arc<Section>> {
    let mut sections: Vec<_> = bundle.sections_at(now).collect();
    let has_shared = sections.iter().any(|section| section.tenant.is_shared());
    if !has_shared && !config.broker_shared_destinations.is_empty() {
        sections.push(Arc::new(Section::new(TenantId::shared(), [0; 32])));
    }
    sections
}

/// Returns the rules for the names that clients may use here. Also returns configured shared names that have an owner
/// in this bundle, and that are therefore not shared.
fn naming_rules(config: &Config, bundle: &Bundle) -> (Naming, Vec<String>) {
    let shared = config.broker_shared_destinations.iter().map(|name| name.name().as_str().to_owned());
    let regions = bundle.head().nodes.iter().map(|entry| entry.node.region().clone());
    let mut naming = Naming::new(config.naming_mode(), shared, regions);
    let owned = naming.remove_owned_shared_names(|id| bundle.sections().any(|section| section.tenant.as_str() == id));
    (naming, owned)
}

/// Checks that no shared name has an owner.
pub(crate) fn check_shared(config: &Config, bundle: &Bundle) -> Result<(), StartError> {
    let (_, owned) = naming_rules(config, bundle);
    match owned.into_iter().next() {
        Some(name) => Err(StartError::OwnedName { name }),
        None => Ok(()),
    }
}

/// Returns the policy for the tenants of a bundle, with the rules of this broker.
pub(crate) fn policy(epoch: u64, tenants: Arc<Tenants>, config: &Config, bundle: &Bundle) -> Policy {
    let (naming, owned) = naming_rules(config, bundle);
    for name in owned {
        tracing::warn!(%name, "broker_shared_destinations: '{name}' is not shared any more, because it has an owner now");
    }
    Policy::new(epoch, tenants)
        .in_region(config.node.region().clone())
        .with_naming(naming)
        .with_sinks(config.broker_cross_tenant_sinks.clone())
}

/// Creates the shared state and the driver of the control plane.
fn assemble(
    config: &Config,
    live: &Live<Trust>,
    incarnation: u64,
    clock: Clock,
) -> Result<(Arc<Shared>, Driver), StartError> {
    let trust = live.now();
    let bundle = trust.bundle();
    let tenants = Tenants::new(sections(config, bundle, unix_now()));
    let tenants =
        Arc::new(tenants.with_rate_ceilings(config.rates).with_memory_limits(glocal_config::memory::bounds(config)));
    trust.unlock(&tenants, clock.now());
    let policy = Arc::new(policy(1, Arc::clone(&tenants), config, bundle));
    let links: Vec<_> =
        config.edges.iter().zip(0..).map(|(edge, key)| link(edge, EdgeKey(key), &tenants, clock)).collect();
    let edges = links.iter().map(|link| Arc::clone(link.edge())).collect();

    let unknown = || {
        let reason = glocal_core::deny::Deny::UnknownNode;
        let source = trust::TrustError::OwnCertificate { node: config.node.clone(), reason };
        StartError::of_trust(config, source)
    };
    let in_force = live.clone();
    let admit = trust::admit_by(move || in_force.now());
    let crypto =
        NodeLinkCrypto::generate(&bundle.head().fabric, trust.identity(), incarnation, admit).map_err(|source| {
            let file = config.node_key.path().map_or_else(|| PathBuf::from("node_key"), std::path::Path::to_path_buf);
            StartError::LinkKey { file, source }
        })?;

    let control = Control::new(&config.node, incarnation, bundle.head(), tenants, edges, Box::new(crypto));
    let control = control.ok_or_else(unknown)?;
    let own = control.brokers().own().ok_or_else(unknown)?;
    let shared = Arc::new(Shared::new(
        config.node.clone(),
        own,
        incarnation,
        bundle.head(),
        policy,
        Arc::clone(control.brokers()),
        links,
        config.broker_security_log_allow,
    ));
    shape_line(&shared, config, clock);
    shared.numbers.set_secret(glocal_os::random::rand_u64());
    Ok((Arc::clone(&shared), Driver::new(control, shared)))
}

/// Creates the link of a configured edge, with its limits and rates.
pub(crate) fn link(edge: &EdgeConfig, key: EdgeKey, tenants: &Tenants, clock: Clock) -> Arc<Link> {
    let handle = Arc::new(Edge::new(key, edge.name.clone(), edge.peer.clone()));
    handle.set_stated_cost(edge.stated_cost());
    handle.set_dedicated(edge.mode == EdgeMode::Dedicated);
    let link = Link::new(handle, HdwrrConfig::default());
    shape(&link, edge, clock);
    attach_to_lines(&link, edge);
    link.inbox().with(|lanes| {
        lanes.sched_mut().charge_to(Arc::clone(tenants.memory()));
        lanes.apply_terms(tenants, clock.now());
    });
    Arc::new(link)
}

/// Sets the limits and the rate of an edge. Limits for each tenant take effect when the edge next applies the terms of
/// the bundle, which happens after every change.
pub(crate) fn shape(link: &Link, edge: &EdgeConfig, clock: Clock) {
    link.inbox().with(|lanes| lanes.sched_mut().set_limits(edge.lane_bytes_max, edge.queue_bytes_max));
    let tenant_cap = edge.tenant_rate_bits_per_second.map(bytes_per_second);
    link.inbox().with(|lanes| lanes.set_tenant_cap(tenant_cap));
    link.inbox().with(|lanes| match edge.rate_bits_per_second {
        Some(bits) => {
            let bytes = bytes_per_second(bits);
            // After a late wake, the writer may catch up with at most this burst. The send window limits the bytes
            // below the scheduler.
            let burst = (bytes * EDGE_BURST_MS / 1000).max(2 * PACKET_BYTES_DEFAULT as u64);
            lanes.sched_mut().set_shaper(Some(TokenBucket::new(bytes, burst, clock.now())));
            lanes.sched_mut().set_rate(bytes);
        }
        None => {
            lanes.sched_mut().set_shaper(None);
            lanes.sched_mut().set_rate(u64::MAX);
        }
    });
    link.inbox().wake();
}

/// Sets the rates of the lines through which an edge passes.
pub(crate) fn attach_to_lines(link: &Link, edge: &EdgeConfig) {
    let StatedPath { own, peer } = edge.path;
    let rates = LineRates {
        uplink: own.line.uplink_bits_per_s.map(bytes_per_second),
        downlink: own.line.downlink_bits_per_s.map(bytes_per_second),
        peer_downlink: peer.line.downlink_bits_per_s.map(bytes_per_second),
        has_own_line: edge.has_own_line,
    };
    link.inbox().push_batch(|lanes| lanes.set_line_rates(rates));
}

/// Sets the rates of this broker's line.
pub(crate) fn shape_line(shared: &Shared, config: &Config, clock: Clock) {
    let rates = [config.line.uplink_bits_per_s, config.line.downlink_bits_per_s];
    for direction in Direction::ALL {
        shared.lines.set_rate(direction, direction.of(&rates).map(bytes_per_second), clock.now());
    }
}

fn bytes_per_second(bits_per_second: u64) -> u64 {
    (bits_per_second / 8).max(1)
}

/// Addresses on which a running node listens.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Listening {
    /// Node id.
    pub node: String,
    /// Process id.
    pub pid: u32,
    /// Address for clients over TLS/TCP.
    pub native_tcp: SocketAddr,
    /// Address for clients over QUIC.
    pub native_quic: SocketAddr,
    /// Address for NATS clients.
    pub nats: Option<SocketAddr>,
    /// Address for NATS clients over WebSocket.
    pub nats_ws: Option<SocketAddr>,
    /// Address for HTTP clients.
    pub http: Option<SocketAddr>,
    /// Address for MQTT clients.
    pub mqtt: Option<SocketAddr>,
    /// Address for tunnels, native sessions and enrolment.
    pub single: Option<SocketAddr>,
    /// Address of the proxy for the enrolment of devices.
    pub enroll_proxy: Option<SocketAddr>,
    /// Address for other brokers.
    pub bridge: SocketAddr,
    /// Address for operators over HTTP.
    pub ops: Option<SocketAddr>,
    /// Socket for operators on this machine.
    pub socket: PathBuf,
}

impl Listening {
    /// Returns the address of a listener, or `None` if the broker has not opened it.
    pub const fn address(&self, listener: Listener) -> Option<SocketAddr> {
        match listener {
            Listener::Native => Some(self.native_tcp),
            Listener::Quic => Some(self.native_quic),
            Listener::Bridge => Some(self.bridge),
            Listener::Nats => self.nats,
            Listener::NatsWs => self.nats_ws,
            Listener::Http => self.http,
            Listener::Mqtt => self.mqtt,
            Listener::Single => self.single,
            Listener::EnrollProxy => self.enroll_proxy,
            Listener::Enroll => None,
        }
    }
}
