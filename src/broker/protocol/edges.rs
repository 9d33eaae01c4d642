//! JSON types of the report for `glocal edges`: a broker's links to other brokers (*edges*), and its unacknowledged
//! messages.

use serde::{Deserialize, Serialize};

use crate::cost::CostParts;

/// Brokers that a tenant cannot reach, because an edge on the path does not carry that tenant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Unreachable {
    /// Id of the tenant.
    pub tenant: String,
    /// Names of the brokers.
    pub brokers: Vec<String>,
    /// Human-readable explanation.
    pub cause: String,
}

/// Edges of one broker, and its unacknowledged messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Edges {
    /// Name of the broker.
    pub node: String,
    /// Brokers to which a tenant has no path from here, although no edge is down.
    #[serde(default)]
    pub unreachable: Vec<Unreachable>,
    /// The broker's edges, sorted by name.
    pub edges: Vec<Edge>,
    /// The broker's edges in the bundle that its configuration omits.
    #[serde(default)]
    pub disabled: Vec<Disabled>,
    /// The broker's unacknowledged messages of the classes `ctrl` and `bulk`.
    pub windows: Vec<Window>,
    /// Directions of the broker's line that have a stated rate.
    #[serde(default)]
    pub lines: Vec<Line>,
}

/// One direction of the line that a broker's edges share.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Line {
    /// `uplink` or `downlink`.
    pub direction: String,
    /// Rate of the line, with packet headers.
    pub rate_bits_per_s: u64,
    /// True if the broker has found the rate by itself. Otherwise the plan states it.
    #[serde(default)]
    pub is_found: bool,
    /// Recent rate of all packets of the edges, with their headers; absent in a report for one tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_bits_per_s: Option<u64>,
    /// Names of the edges on the line, sorted.
    pub edges: Vec<String>,
    /// Always empty. The commands of release 0.11.0 cannot read a line without this field.
    #[serde(default)]
    pub ignored_by: Vec<String>,
    /// Shares of the tenants, sorted by tenant. A line with many tenants omits the idle ones.
    pub shares: Vec<LineShare>,
}

/// Share of one tenant in one direction of a line. Both rates include the headers of packets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LineShare {
    /// Tenant id.
    pub tenant: String,
    /// Weight of the tenant.
    pub weight: u32,
    /// The tenant's part of the rate while all tenants of the line have a backlog.
    pub guaranteed_bits_per_s: u64,
    /// Rate that the line has recently granted to the tenant.
    pub achieved_bits_per_s: u64,
}

/// State of an edge's bridge. The status has these fields, too.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Bridge {
    /// Name of the edge.
    pub name: String,
    /// Broker at the other end.
    pub peer: String,
    /// `up`, `connecting`, or the code of the failure: `unreachable`, `wrong-ca`, `not-in-bundle`, `wrong-name`, …
    pub state: String,
    /// Description of the failure.
    pub detail: String,
    /// Seconds in this state.
    pub since_s: u64,
    /// Address of the peer.
    pub remote: String,
    /// True if this side dialled.
    pub dialled: bool,
    /// `shared` or `dedicated`.
    pub mode: String,
    /// Smoothed round-trip time in microseconds.
    pub rtt_us: u64,
    /// Frames from the peer that the edge does not allow.
    pub refused: u64,
    /// Attempts to dial.
    pub dials: u64,
    /// `udp`, `tcp` or `tcp-proxy`; absent while the edge is down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transport: Option<String>,
    /// True if the bridge is up with the timing of a metered edge; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub metered: bool,
}

/// One edge in detail.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Edge {
    /// State of its bridge.
    #[serde(flatten)]
    pub bridge: Bridge,
    /// Tenants' connections, sorted by tenant. Empty unless the bridge of a dedicated edge is up.
    pub connections: Vec<Connection>,
    /// Cost of the edge, as both ends have announced it; `null` if they have not.
    pub cost: Option<u32>,
    /// Explanation of the cost, with the packet loss.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost_parts: Option<CostParts>,
    /// Value that the plan or this side's configuration adds to the cost.
    pub metric: u32,
    /// Limit for the data that this side sends; absent without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_bits_per_s: Option<u64>,
    /// Limit for the data that this side sends for each tenant; absent without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_rate_bits_per_s: Option<u64>,
    /// Traffic to the peer, sorted by tenant. An edge with many tenants omits the idle ones.
    #[serde(default)]
    pub shares: Vec<Share>,
    /// Tenants that may cross it.
    pub tenants: Allowed,
    /// Sum of the bytes in `lanes`.
    pub queued_bytes: usize,
    /// Lanes with queued frames.
    pub lanes: Vec<Lane>,
    /// Frames to the peer that were lost here since the start.
    pub drops: Vec<Loss>,
    /// Bridges that came up.
    pub ups: u64,
}

/// Edge that the broker does not use, because its configuration lists only others.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Disabled {
    /// Name of the edge.
    pub name: String,
    /// Broker at the other end.
    pub peer: String,
}

/// Traffic of one tenant towards the peer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Share {
    /// Tenant id.
    pub tenant: String,
    /// Weight of the tenant in the scheduler.
    pub weight: u32,
    /// Recent rate of the tenant's messages, including their headers.
    pub bytes_per_s: u64,
    /// Recent number of the tenant's messages per second.
    pub messages_per_s: f64,
    /// Age of the tenant's oldest queued frame.
    pub delay_ms: u64,
    /// Payload bytes that this broker has retransmitted as their origin, since the start.
    pub retransmitted_bytes: u64,
}

/// Tenants of an edge, by the party that allows them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Allowed {
    /// Names and prefixes in this side's configuration. For one tenant, those that match it.
    pub configured: Vec<String>,
    /// Tenants that the bundle allows.
    pub bundle: Vec<String>,
    /// Tenants that the peer does not allow or has not agreed to yet; empty while the edge is down.
    pub not_by_peer: Vec<String>,
    /// Tenants that the edge carries now.
    pub effective: Vec<String>,
}

/// Connection of one tenant on a dedicated edge.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Connection {
    /// Tenant id.
    pub tenant: String,
    /// One of the codes of [`Bridge::state`].
    pub state: String,
    /// Description of the failure.
    pub detail: String,
    /// Seconds in this state.
    pub since_s: u64,
    /// Address of the peer.
    pub remote: String,
    /// Certificate of the peer: `node` or `tenant`; `null` while the connection is down.
    pub certificate: Option<String>,
    /// Smoothed round-trip time in microseconds.
    pub rtt_us: u64,
    /// Number of times that the connection came up since the bridge is up.
    pub ups: u64,
}

/// Queue of one tenant and class towards the peer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lane {
    /// Tenant id.
    pub tenant: String,
    /// Name of the class.
    pub class: String,
    /// Queued bytes.
    pub bytes: usize,
    /// True for messages that agents of other tenants have published under a grant.
    #[serde(default)]
    pub granted: bool,
    /// True if the frames wait because the class or the tenant is above a cap.
    pub above_cap: bool,
}

/// Lost frames of one tenant, class and reason.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Loss {
    /// Tenant id.
    pub tenant: String,
    /// Name of the class.
    pub class: String,
    /// Code of the reason.
    pub reason: String,
    /// Number of frames.
    pub frames: u64,
}

/// Unacknowledged messages of one tenant and class to one broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Window {
    /// Tenant id.
    pub tenant: String,
    /// Name of the class.
    pub class: String,
    /// True for messages that agents of other tenants have published under a grant.
    #[serde(default)]
    pub granted: bool,
    /// Broker that sends.
    pub origin: String,
    /// Broker that acknowledges.
    pub target: String,
    /// Next edge on the route; `null` if there is no route.
    pub edge: Option<String>,
    /// Sent bytes without acknowledgement.
    pub in_flight_bytes: usize,
    /// Limit of `in_flight_bytes`.
    pub window_bytes: usize,
    /// Messages without acknowledgement, including unsent ones.
    pub unacknowledged: usize,
    /// Size of the unacknowledged messages.
    pub unacknowledged_bytes: usize,
    /// Age of the oldest unacknowledged message.
    pub oldest_ms: u64,
}
