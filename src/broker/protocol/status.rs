//! JSON types of the report for `glocal status`: the state of one broker.

use serde::{Deserialize, Serialize};

use crate::brokers::BrokerStatus;
use crate::bundle::{AwaitedSection, RefusedBundle};
use crate::certificates::EndingCertificates;
use crate::edges::Bridge;
use crate::last_backup::LastBackup;
use crate::problems::{Problem, Summary};

/// State of one broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// Name of the broker.
    pub node: String,
    /// `global`, `region` or `agent`.
    pub role: String,
    /// Name of the fabric.
    pub fabric: String,
    /// Version of the binary.
    pub version: String,
    /// Number that grows with every start.
    pub incarnation: u64,
    /// Seconds since the start.
    pub uptime_s: u64,
    /// True while the broker shuts down gracefully.
    pub lame_duck: bool,
    /// The broker's problems, the most severe first.
    pub problems: Vec<Problem>,
    /// Number of problems that `problems` omits.
    pub problems_omitted: usize,
    /// At a controller, the numbers of brokers by their states. Absent in a report for one tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<Summary>,
    /// Bundle in force.
    pub bundle: BundleStatus,
    /// Files that were refused, and a bundle that could not be stored. The broker retries them. Empty in a report for
    /// one tenant.
    #[serde(default)]
    pub pending: Vec<String>,
    /// Advice if the broker's certificate is not valid yet, expires soon, or has expired.
    pub certificate: Option<String>,
    /// Problems of the controller, or of the connection to it. Empty in a report for one tenant.
    #[serde(default)]
    pub enrolment: Vec<String>,
    /// Names that two running brokers use. Empty in a report for one tenant.
    #[serde(default)]
    pub duplicates: Vec<String>,
    /// True while a controller waits for a neighbour's bundle after its start.
    #[serde(default)]
    pub settling: bool,
    /// A line for each tenant whose streams this home cannot serve, as in `/readyz`.
    #[serde(default)]
    pub refused_streams: Vec<String>,
    /// A line for each sign that stored messages are missing, while the home serves the others.
    #[serde(default)]
    pub stream_warnings: Vec<String>,
    /// True while the embedded store cannot be used, because its files are damaged, unreadable or of a later release.
    #[serde(default)]
    pub store_failed: bool,
    /// True while the store refuses messages because its disk is full.
    #[serde(default)]
    pub disk_full: bool,
    /// Number of damaged rows that the store has found since the broker's start. Absent if there are none, and in a
    /// report for one tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damaged_rows: Option<u64>,
    /// A line for each queue of MQTT messages for another store that has recently dropped messages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropping_queues: Vec<String>,
    /// A line for each limit of stored MQTT sessions that is nearly reached, and for a client that was recently refused
    /// storage.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub session_shortages: Vec<String>,
    /// Streams that this site lacks although the home still expects them, as `<tenant>/<stream>`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expected_streams: Vec<String>,
    /// Sites that are known to have no MQTT message for this home, as `<tenant>/<site>`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drained_sites: Vec<String>,
    /// State of the drain, if the plan drains this broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
    /// The last backup. Absent in a report for one tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<LastBackup>,
    /// At a controller, the other brokers. Absent in a report for one tenant, because their problems can name any
    /// tenant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub brokers: Vec<BrokerStatus>,
    /// `null` unless the broker has `stream_store`.
    pub cell: Option<Cell>,
    /// A line for each tenant whose streams are still here, although this broker is neither its home nor a site.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_streams: Vec<String>,
    /// The most urgent local sources and mirrors that are not `current`. Absent if the store has not responded in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_copies: Option<Vec<WaitingCopy>>,
    /// Forecast of how long the site can operate without its link. Absent unless the broker is a site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outlook: Option<Outlook>,
    /// A line for each refusal of the operating system that makes this broker slower, with the next step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub system_advice: Vec<String>,
    /// A line for each tenant whose devices at this site publish for a stream of the home, with the next step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub device_advice: Vec<String>,
    /// Tenants whose client certificates expire soon, the most urgent first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ending_certificates: Vec<EndingCertificates>,
    /// Number of sessions.
    pub sessions: usize,
    /// Number of MQTT sessions without a connection, which `sessions` leaves out. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sessions_parked: Option<usize>,
    /// Queued bytes that count against the memory limits. A report for one tenant counts only that tenant's bytes.
    pub memory_used_bytes: usize,
    /// Limit of queued bytes for the broker.
    pub memory_bytes_max: usize,
    /// Limit of queued bytes for one tenant.
    pub tenant_memory_bytes_max: usize,
    /// Subscriptions of local sessions.
    pub subscriptions: usize,
    /// Edges of this broker, followed by configured edges that the bundle does not contain.
    pub edges: Vec<EdgeSummary>,
    /// Tenants that have been active on this broker.
    pub tenants: Vec<TenantStatus>,
}

/// State of the bundle in force.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BundleStatus {
    /// Epoch of its key.
    pub epoch: u64,
    /// Version within the epoch.
    pub version: u64,
    /// Expiry time, in seconds since 1970.
    pub expires: i64,
    /// `fresh`, `ageing`, `grace` or `dead`.
    pub state: String,
    /// Tenants that await their newer sections.
    #[serde(default)]
    pub awaited: Vec<AwaitedSection>,
    /// Bundles from the file or from neighbours that are not in force.
    #[serde(default)]
    pub refused: Vec<RefusedBundle>,
    /// Tenants with changes by their administrators that this bundle lacks.
    #[serde(default)]
    pub undone: Vec<String>,
    /// Revocations in force.
    pub revocations: Vec<Revoked>,
}

/// One revocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoked {
    /// Tenant of the agents; `null` for brokers.
    pub tenant: Option<String>,
    /// Certificates that it covers.
    #[serde(flatten)]
    pub scope: Scope,
}

/// Certificates that a revocation covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Scope {
    /// One certificate.
    Serial {
        /// Key id of its CA.
        issuer: String,
        /// Serial number in hexadecimal.
        serial: String,
    },
    /// All certificates of an identity that were issued before a time.
    IssuedBefore {
        /// Region of the identity.
        region: String,
        /// Last part of the identity; `null` for all identities in the region.
        agent: Option<String>,
        /// Seconds since 1970.
        before: i64,
    },
    /// A scope that a later release has added.
    Unknown {},
}

/// State of a broker in its cell. The dashboard shows the same data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cell {
    /// `active` or `standby`.
    pub role: String,
    /// Term, while this broker is active.
    pub term: Option<u64>,
    /// Broker that the database names as active.
    pub active: Option<String>,
    /// True if this broker is active and its lease holds.
    pub answers: bool,
    /// True if no tenant names this broker as its home.
    pub spare: bool,
    /// Number of times that this broker has become active.
    pub takeovers: u64,
    /// The role in words.
    pub summary: String,
    /// Reason why this broker cannot serve the streams, or could not take them over.
    pub problem: Option<String>,
}

/// Source or mirror whose replication has stopped, or lags behind its origin.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WaitingCopy {
    /// Tenant id.
    pub tenant: String,
    /// Name of the stream that receives the replicated messages.
    pub stream: String,
    /// Name of the origin.
    pub origin: String,
    /// Site of the origin, or `home`.
    pub site: String,
    /// State of the replication, such as `copying` or `full`.
    pub state: String,
    /// Reason why replication has stopped; `null` while it is connecting or running.
    pub cause: Option<String>,
    /// Number of messages that remained to be replicated at the last contact with the origin.
    pub lag: u64,
}

/// Forecast of how long a site can operate without its link. The metrics and the dashboard show the same data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outlook {
    /// Time until which the broker accepts new sessions without a renewal, in seconds since 1970.
    pub new_sessions_until: i64,
    /// The limit that expires at `new_sessions_until`: `bundle` or `certificate`.
    pub limited_by: String,
    /// Time until which existing sessions can stay open, in seconds since 1970.
    pub open_sessions_until: i64,
    /// Bytes that the store can add before its disk counts as full; `null` while it has no files.
    pub disk_room_bytes: Option<u64>,
    /// Seconds until the disk is full at the store's current growth; `null` without growth or without a measurement.
    pub disk_lasts_s: Option<u64>,
    /// True once the growth was measured for five minutes.
    pub settled: bool,
    /// The sites on this broker, beginning with the one that will exhaust its quota first.
    pub sites: Vec<SiteOutlook>,
}

/// Storage of one tenant's site.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SiteOutlook {
    /// Tenant id.
    pub tenant: String,
    /// Name of the site.
    pub site: String,
    /// Size of the stored messages; `null` while the streams are not available.
    pub stored_bytes: Option<u64>,
    /// Limit of `stored_bytes`.
    pub quota_bytes: u64,
    /// Current growth of `stored_bytes`; `null` if it was not measured yet.
    pub growth_bytes_per_hour: Option<u64>,
    /// Seconds until the quota is used up at this growth; `null` without growth.
    pub quota_lasts_s: Option<u64>,
    /// True once the growth was measured for five minutes.
    pub settled: bool,
}

/// Summary of one edge.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct EdgeSummary {
    /// State of its bridge.
    #[serde(flatten)]
    pub bridge: Bridge,
    /// True if the edge is up.
    pub up: bool,
    /// Tenants that the edge carries now.
    pub tenants: Vec<String>,
    /// Tenants that the edge should carry; empty while it is up.
    #[serde(default)]
    pub cut_off: Vec<String>,
    /// Queued bytes of all tenants.
    pub queued_bytes: usize,
}

/// State of one tenant at this broker.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TenantStatus {
    /// Tenant id.
    pub tenant: String,
    /// Filters in the tenant's table, local and remote.
    pub filters: usize,
    /// Filters from other brokers. They are known while a local session publishes.
    pub remote_filters: usize,
    /// Other brokers with subscribers.
    pub present: usize,
    /// Refused operations.
    pub denied: u64,
    /// `member`, `relay` or `no-key`; `null` if the tenant is not sealed.
    pub sealed: Option<String>,
    /// Rate limits for the tenant and its sessions, from bundle and configuration.
    pub limits: String,
    /// Weight of the tenant on every edge.
    pub weight: u32,
    /// Weights of its classes on edges, and its caps.
    pub edge_terms: String,
    /// Queued bytes that are charged to the tenant.
    pub memory_used_bytes: usize,
    /// Limit of `memory_used_bytes`: the lower of the limits in the bundle and in the configuration.
    pub memory_bytes_max: usize,
    /// Classes whose counters are not all zero.
    pub classes: Vec<ClassCounts>,
}

/// Counters of one class of a tenant.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClassCounts {
    /// Name of the class.
    pub class: String,
    /// Messages accepted from local clients.
    pub published: u64,
    /// Copies written to local sessions.
    pub delivered: u64,
    /// Copies made for other brokers, also if a lane has lost them.
    pub relayed_out: u64,
    /// Copies received from other brokers.
    pub relayed_in: u64,
    /// Copies lost here: the drops, except copies that are sent again.
    pub dropped: u64,
    /// Code of each reason for drops, with their number.
    pub drops: Vec<(String, u64)>,
}

/// State of a broker that the plan drains for maintenance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// True if no route between other brokers passes through this broker any more.
    pub may_stop: bool,
    /// Tenants that have no other path.
    pub in_transit: Vec<String>,
}
