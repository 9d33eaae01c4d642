//! The plan of a fabric: one readable file, `fabric.toml`, with the regions, brokers, tenants, agents and edges.
//!
//! [`Plan::parse`] reports all errors at once, each with its line and the path of its setting. Unknown and duplicate
//! settings are errors at every depth, and every name that is used must be declared. A [`Plan`] is always valid. This
//! module does not access files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

pub use self::served::{sections_of, tenants_of};
use glocal_core::access::bundle::{AgentRule, EdgeTerms, Grant, LineRate, MqttTerms, Site, StreamTerms};
use glocal_core::listener::{Listener, Ports};
use glocal_core::name::{HostPort, Label, NodeId, TenantId};
use glocal_core::quota::rate::RateLimits;
use glocal_core::time::UnixTime;
use glocal_settings::{ConfigErrors, Problem};

mod away;
mod ca;
mod controller;
mod gaps;
mod grace;
mod homes;
mod lines;
mod mqtt;
mod names;
mod neighbours;
mod omitted;
mod parse;
mod part;
mod public;
mod purpose;
mod reach;
mod rules;
mod sealed;
mod served;
mod shared_port;
mod sites;
mod splits;
mod topology;
mod traffic;
mod values;

pub use away::Away;
pub use ca::CaPlan;
pub use glocal_settings::units::exact_size;
pub use grace::{GRACE_PERIOD, period_text};
pub(crate) use homes::home_as_toml;
pub use names::{BadName, label_name, node_name, site_name, tenant_name};
pub use omitted::Omitted;
pub use part::{PartFile, parse_part, parse_tenant_file, render_part};
pub use public::PublicAddresses;
pub use purpose::{Purpose, Target};
pub use traffic::TrafficPlan;
pub use values::{loopback, without_final_dot};

/// Default validity of leaves, in days.
pub const LEAF_DAYS_DEFAULT: u32 = 90;
/// Default validity of the bundle, in days.
pub const BUNDLE_DAYS_DEFAULT: u32 = 30;
/// Default port of metrics and health, for a broker with the default `broker_port`.
pub const OPS_PORT_DEFAULT: u16 = 32080;
/// Port of the controller's enrolment, unless its operator chooses another.
pub const ENROLL_PORT_DEFAULT: u16 = 32020;

/// A valid plan.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Name of the fabric.
    pub fabric: Label,
    /// Organisation in the certificates of brokers.
    pub operator: TenantId,
    /// Tenants with agents that may read all messages.
    pub superusers: Vec<TenantId>,
    /// Maximum payload size, in bytes.
    pub max_payload_bytes: u32,
    /// Validity of leaves, in days.
    pub leaf_days: u32,
    /// Maximum validity that a token can set for a client, in days. It is at least `leaf_days`.
    pub leaf_days_max: u32,
    /// Validity of the bundle, in days.
    pub bundle_days: u32,
    /// Longest network partition that certificates and the bundle must outlast, if the operator has chosen one.
    pub away: Option<Away>,
    /// Time for which a broker may be unreachable before it is reported as a problem, in seconds.
    pub grace_period_s: u32,
    /// Broker that renews the bundle's signature by itself.
    pub resigner: Option<NodeId>,
    /// True if the plan has no `resigner` setting.
    pub resigner_is_default: bool,
    /// Regions. Each has its own CA.
    pub regions: Vec<Label>,
    /// Brokers.
    pub nodes: Vec<NodePlan>,
    /// Tenants.
    pub tenants: Vec<TenantPlan>,
    /// Agents with a certificate.
    pub agents: Vec<AgentPlan>,
    /// Edges between brokers.
    pub edges: Vec<EdgePlan>,
    /// Permissions for other tenants, each paired with the tenant that grants it.
    pub grants: Vec<(TenantId, Grant)>,
    /// Rules of tenants for their own agents, each paired with its tenant.
    pub rules: Vec<(TenantId, AgentRule)>,
    /// Revoked certificates.
    pub revocations: Vec<RevocationPlan>,
    /// Settings that the plan omits.
    pub omitted: Omitted,
    /// Valid settings that are probably mistakes, each with its line and key.
    pub warnings: Vec<Problem>,
}

/// Level of a broker in the hierarchy, highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeRole {
    /// Connects regions.
    Global,
    /// Serves one region.
    Region,
    /// A leaf broker below a region.
    Agent,
}

impl NodeRole {
    /// Returns the word used in plans.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Global => "global",
            Self::Region => "region",
            Self::Agent => "agent",
        }
    }
}

/// One broker.
#[derive(Clone, Debug)]
pub struct NodePlan {
    /// Node id.
    pub id: NodeId,
    /// Level in the hierarchy.
    pub role: NodeRole,
    /// DNS names and IP addresses that clients and peers dial, for its certificate.
    pub hosts: Vec<String>,
    /// Address of its listeners.
    pub listen: IpAddr,
    /// Ports of its listeners.
    pub ports: Ports,
    /// Address of metrics and health.
    pub ops_listen: String,
    /// Public addresses that other machines dial instead of `ports`.
    pub public: PublicAddresses,
    /// True if the broker generates its own key, and gets its files from the controller.
    pub join: bool,
    /// The broker's own grace period in seconds, which overrides the fabric's.
    pub grace_period_s: Option<u32>,
    /// Rates of the line that its edges share.
    pub line: LineRate,
    /// True if routes should avoid the broker, so that it can be stopped.
    pub is_drained: bool,
    /// Tenants of its region that the broker serves; `None` for all. The broker also serves the tenants on its edges.
    pub tenants: Option<BTreeSet<TenantId>>,
    /// Configuration settings for the database of the broker's cell, and for the master key of its streams.
    pub store: BTreeMap<&'static str, String>,
}

impl NodePlan {
    /// Returns the name of its directory under `nodes/`.
    pub fn directory(&self) -> String {
        format!("{}-{}", self.id.region(), self.id.agent())
    }

    /// Returns true if this broker is the controller, which enrols brokers and agents.
    pub fn is_controller(&self) -> bool {
        self.ports.get(Listener::Enroll).is_some()
    }

    /// Returns the first of `hosts` that other machines can dial, otherwise the first one.
    fn host(&self) -> Option<&String> {
        self.hosts.iter().min_by_key(|host| loopback(host).is_some())
    }

    /// Returns the address at which clients reach one of its listeners. Without a public address, the host is the
    /// listen address if the certificate contains it, otherwise the first one that other machines can dial. Returns
    /// `None` if the port is not fixed.
    pub fn client_address(&self, listener: Listener) -> Option<HostPort> {
        if let Some(public) = self.public.get(&listener) {
            return Some(public.clone());
        }
        let listen = self.listen.to_string();
        let host = self.hosts.iter().find(|host| **host == listen).or_else(|| self.host())?;
        HostPort::new(host, self.ports.get(listener)?).ok()
    }
}

/// One tenant.
#[derive(Clone, Debug)]
pub struct TenantPlan {
    /// Tenant id, the `O=` of its agents.
    pub id: TenantId,
    /// Real name of a tenant with an opaque id. It never enters a bundle, a certificate or a configuration.
    pub name: Option<String>,
    /// Weight of its share of every edge.
    pub weight: u32,
    /// Regions in which it may have agents.
    pub regions: Vec<Label>,
    /// CAs that may issue the tenant's agents. Empty without the `ca` setting, which means the CAs of its regions.
    pub ca: Vec<CaPlan>,
    /// True if only the agent itself may subscribe to its reply subjects.
    pub owner_only_replies: bool,
    /// True if clients without allow rules may do nothing. [`Plan::rules`] includes the rules that enforce this.
    pub is_closed: bool,
    /// Agents that may change the tenant's own part of the bundle, `<region>/<agent>`.
    pub administrators: Vec<NodeId>,
    /// Maximum number of sessions on one node; 0 means only the node's limit.
    pub sessions_max: u32,
    /// Rate limits of the tenant and of each of its sessions on one node.
    pub limits: RateLimits,
    /// Weights of its classes and its maximum rates on each edge.
    pub terms: EdgeTerms,
    /// Maximum memory of all its sessions on one node, in bytes; `None` means only the node's limit.
    pub memory_bytes: Option<u64>,
    /// Home and quotas of the tenant's streams. The generation is always 1 here, and an apply sets the real one.
    pub streams: Option<StreamTerms>,
    /// Additional stores, sorted by name. An apply also sets their generations.
    pub sites: Vec<Site>,
    /// Brokers that may see its payloads, in ascending order. Empty if the tenant is not sealed.
    pub sealed_at: Vec<NodeId>,
    /// Limits of its MQTT sessions and retained messages at each store.
    pub mqtt: MqttTerms,
    /// True if replication between the tenant's stores is compressed, as are the heads of its messages on metered
    /// edges. `None` means true, unless the tenant is sealed.
    pub compress: Option<bool>,
    /// True if the tenant's sites have only the permissions of their own clients, regardless of the tenant file.
    pub confines_sites: bool,
}

/// One agent with a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentPlan {
    /// Agent name, the `CN=`.
    pub name: Label,
    /// Region, the `OU=`.
    pub region: Label,
    /// Tenant, the `O=`.
    pub tenant: TenantId,
}

/// One edge.
#[derive(Clone, Debug)]
pub struct EdgePlan {
    /// Name of the edge.
    pub name: Label,
    /// Broker that dials.
    pub dial: NodeId,
    /// Broker that accepts.
    pub accept: NodeId,
    /// Address of the accepting broker, `host:port`. For an edge that is only a tunnel, it is `tcp://host:port`.
    pub address: String,
    /// Tenants as written in the plan: ids, or globs with `*`.
    pub patterns: Vec<String>,
    /// Tenants that may cross the edge, in the order of the plan.
    pub tenants: Vec<TenantId>,
    /// True if the link is billed by the byte.
    pub is_metered: bool,
    /// True if the edge does not share the lines of its two brokers.
    pub has_own_line: bool,
    /// Rates and metric.
    pub traffic: TrafficPlan,
}

/// A revocation of certificates of one tenant. For the operator, it applies to brokers.
#[derive(Clone, Debug)]
pub struct RevocationPlan {
    /// Tenant or operator.
    pub tenant: TenantId,
    /// Region of the issuing CA.
    pub region: Label,
    /// Revoked certificates.
    pub what: Revoked,
}

/// Selection of revoked certificates.
#[derive(Clone, Debug)]
pub enum Revoked {
    /// One certificate by its serial number, without leading zeros.
    Serial(Vec<u8>),
    /// All certificates of one agent or of the whole region that were issued before a date.
    IssuedBefore {
        /// Agent; `None` means all agents.
        agent: Option<Label>,
        /// Date.
        before: UnixTime,
    },
}

impl Plan {
    /// Parses and checks a plan. Error messages contain `file` as its name, and paths in the plan are relative to it.
    ///
    /// # Errors
    /// [`ConfigErrors`] with all mistakes, each with its line and key.
    pub fn parse(text: &str, file: &str) -> Result<Self, ConfigErrors> {
        parse::parse(text, Path::new(file), rules::PlanOrigin::New)
    }

    /// Parses a plan that has already been applied, possibly by an earlier release. Placeholders without effect cause
    /// only warnings in this case.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn parse_applied(text: &str, file: &str) -> Result<Self, ConfigErrors> {
        parse::parse(text, Path::new(file), rules::PlanOrigin::Applied)
    }

    /// Returns a broker by its id.
    pub fn node(&self, id: &NodeId) -> Option<&NodePlan> {
        self.nodes.iter().find(|node| node.id == *id)
    }

    /// Returns a tenant by its id or its real name.
    pub fn tenant(&self, name: &str) -> Option<&TenantPlan> {
        self.tenants.iter().find(|tenant| tenant.id.as_str() == name || tenant.name.as_deref() == Some(name))
    }

    /// Returns the broker that enrols others and renews their certificates.
    pub fn controller(&self) -> Option<&NodePlan> {
        self.nodes.iter().find(|node| node.is_controller())
    }

    /// Returns the edges of a broker, in the order of the plan.
    pub fn edges_of<'a>(&'a self, node: &'a NodeId) -> impl Iterator<Item = &'a EdgePlan> {
        self.edges.iter().filter(move |edge| edge.dial == *node || edge.accept == *node)
    }
}

#[cfg(test)]
mod tests;
