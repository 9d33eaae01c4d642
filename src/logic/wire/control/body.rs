//! Bodies of the basic control frames, for clients' sessions and for *bridges* (connections between brokers):
//! handshakes, subscriptions, acknowledgements and errors.

use bincode::{Decode, Encode};

/// Maximum number of bytes that follow the first byte of a character in UTF-8.
const UTF8_CONTINUATION_BYTES_MAX: usize = 3;
/// Converts bytes of any length and encoding to text for a control field. Replaces invalid UTF-8, and truncates the
/// text to `bytes_max` at a character boundary.
#[must_use]
pub fn clip(bytes: &[u8], bytes_max: usize) -> String {
    // Decode a little more, so that a character across the limit is decoded completely and then removed.
    let head = bytes.get(..bytes_max.saturating_add(UTF8_CONTINUATION_BYTES_MAX)).unwrap_or(bytes);
    let mut text = String::from_utf8_lossy(head).into_owned();
    // Each replacement character has three bytes, so the text may be much longer than its input.
    while text.len() > bytes_max {
        text.pop();
    }
    text
}

/// First frame of a client.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Hello {
    /// Protocol versions of the client; at least one.
    pub versions: Vec<u16>,
    /// Optional features, one bit each. Unknown bits are ignored.
    pub features: u64,
    /// Name of the client application, for logs.
    pub client: String,
    /// Class of publishes without a class.
    pub default_class: u8,
    /// True if the session's own subscriptions receive its own messages.
    pub echo: bool,
}

/// Response of the broker to a `Hello`: the client's identity and the limits of the session.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Welcome {
    /// Chosen protocol version.
    pub version: u16,
    /// Features of both sides.
    pub features: u64,
    /// Node id of the broker.
    pub node: String,
    /// Number of the session at that broker.
    pub session: u64,
    /// Tenant, from the client's certificate.
    pub tenant: String,
    /// Role of the client.
    pub role: String,
    /// Region, from the client's certificate.
    pub region: Option<String>,
    /// Agent name, from the client's certificate.
    pub agent: Option<String>,
    /// First digits of the certificate's fingerprint.
    pub uid: String,
    /// Maximum payload size, in bytes.
    pub max_payload: u32,
    /// Prefix of the session's reply subjects; ends with a dot.
    pub inbox: String,
}

/// Request to subscribe.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Subscribe {
    /// Subscription number, chosen by the client.
    pub sid: u32,
    /// Filter, raw or qualified.
    pub filter: String,
    /// Queue group to join.
    pub queue: Option<String>,
    /// True if other brokers are not informed, for reply subjects.
    pub local_only: bool,
}

/// Confirmation of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Subscribed {
    /// Number of the subscription.
    pub sid: u32,
}

/// Request to unsubscribe.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Unsubscribe {
    /// Number of the subscription.
    pub sid: u32,
    /// Total number of deliveries after which the subscription ends; `None` means now.
    pub max: Option<u64>,
}

/// Refusal of an operation. The session stays open.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Denied {
    /// 0 for reading, 1 for writing.
    pub access: u8,
    /// Number of the subscription or sequence number of the publish; 0 if there is none.
    pub id: u64,
    /// Subject or filter from the client, possibly truncated.
    pub subject: String,
    /// Reason code from `docs/reference/deny-reasons.md`.
    pub code: String,
    /// Text of the reason.
    pub text: String,
    /// Time to wait before a new attempt, in milliseconds.
    pub retry_after_ms: Option<u32>,
}

/// Acknowledgement of a publish. In a reliable class, every target has the message. A client with `FEATURE_UNREACHED`
/// also gets one in `live` and `tele`, if the publish has a sequence number and no reply subject.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Ack {
    /// Sequence number of the publish.
    pub seq: u64,
    /// Number of sessions here and other brokers that have the message, without observers.
    pub targets: u32,
}

/// Notice that a request has no subscriber in the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NoResponders {
    /// Sequence number of the publish; 0 if there is none.
    pub seq: u64,
    /// Subject of the request.
    pub subject: String,
    /// Reply subject of the request.
    pub reply: String,
}

/// Notice that a publish was not delivered to some unreachable brokers. Only clients with [`super::FEATURE_UNREACHED`]
/// get it. It precedes any other response to the publish.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Unreached {
    /// Sequence number of the publish; 0 if there is none.
    pub seq: u64,
    /// Number of publishes. Only those without a sequence number share a notice.
    pub messages: u64,
    /// Number of brokers that have not received the message.
    pub brokers: u32,
    /// True if one of these brokers has the stream that stores the message.
    pub stream: bool,
    /// True if it is not known whether the named broker has a subscriber for the message.
    pub presumed: bool,
    /// True if the message was sent to the named broker, which has not acknowledged it.
    pub sent: bool,
    /// True if reachable subscribers have the message. In `ctrl` and `bulk`, the `Ack` is authoritative.
    pub delivered: bool,
    /// Name of the home, or else of one of the brokers. It is empty under a grant.
    pub broker: String,
    /// Name of the edge that is down on the route to that broker, or empty.
    pub edge: String,
}

/// Request for a [`Pong`] after all earlier frames have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Ping {
    /// Token that the `Pong` must repeat.
    pub token: u64,
}

/// Response to a [`Ping`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Pong {
    /// Token of the `Ping`.
    pub token: u64,
}

/// Notice that the broker will close the session.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Goodbye {
    /// Reason code.
    pub code: String,
    /// Text of the reason.
    pub text: String,
    /// Time until the broker closes, in milliseconds.
    pub grace_ms: u32,
}

/// Protocol violation of the peer. The sender closes the connection.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Error {
    /// Error code.
    pub code: String,
    /// Text of the error.
    pub text: String,
}

/// First frame of a broker on the control stream of a bridge.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BridgeHello {
    /// Protocol versions of the broker; at least one.
    pub versions: Vec<u16>,
    /// Features, one bit each. Unknown bits are ignored.
    pub features: u64,
    /// Name of the fabric.
    pub fabric: String,
    /// Node id of the broker; must match its certificate.
    pub node: String,
    /// Incarnation of the broker.
    pub incarnation: u64,
    /// Name of the bridge's edge.
    pub edge: String,
    /// Number of the dial within the incarnation; higher is newer.
    pub dial: u64,
    /// Maximum payload size, in bytes.
    pub max_payload: u32,
    /// 0 for plain tenant ids, 1 for opaque ones.
    pub tenant_id_form: u8,
    /// Epoch of the broker's bundle.
    pub bundle_epoch: u64,
    /// Version of the broker's bundle.
    pub bundle_version: u64,
}

/// Part of the sender's allowed tenants for this edge, as HMAC codes with a key from the TLS exporter.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AllowedSet {
    /// Codes of the tenants.
    pub macs: Vec<[u8; 16]>,
    /// True in the last part.
    pub last: bool,
}

/// Notice that the sender has computed the effective set of tenants, and opens lanes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Ready {
    /// Number of tenants whose full lists of interest follow. The receiver can thus tell when it is in sync, without a
    /// timeout.
    pub tenants: u32,
}

/// Protocol violation of the peer. The sender closes the bridge.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BridgeError {
    /// Error code.
    pub code: String,
    /// Text of the error.
    pub text: String,
}

/// First frame on the connection of one tenant on a dedicated edge. It names the bridge and the tenant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TenantAttach {
    /// Name of the edge.
    pub edge: String,
    /// Incarnation of the dialler, as in the `BridgeHello`.
    pub incarnation: u64,
    /// Number of the bridge's dial, as in the `BridgeHello`.
    pub dial: u64,
    /// Number of this connection's dial within the incarnation; higher is newer.
    pub number: u64,
    /// Code of the tenant, with a key from the exporter of this connection.
    pub tenant: [u8; 16],
    /// Proof that the dialler is an end of the bridge: HMAC of this connection's exporter with the bridge's exporter as
    /// key.
    pub proof: [u8; 32],
}

/// Notice that the sender accepts lanes on the tenant's connection.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TenantAttached {
    /// Number from the [`TenantAttach`].
    pub number: u64,
}

/// Handle for a broker in this lane.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AnnounceBroker {
    /// New handle.
    pub handle: u32,
    /// Node id of the broker.
    pub node: String,
    /// Incarnation of the broker.
    pub incarnation: u64,
}

/// Handle for a sender in this lane.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AnnounceSender {
    /// New handle.
    pub handle: u32,
    /// Number of the session at its broker.
    pub session: u64,
    /// Tenant of the sender.
    pub tenant: String,
    /// Region of the sender.
    pub region: Option<String>,
    /// Agent name of the sender.
    pub agent: Option<String>,
    /// First digits of the certificate's fingerprint, and its issuer, start and serial number.
    pub uid: String,
}

/// Routed control message: a control frame to a broker that need not be the neighbour, in the lane of its tenant.
/// Brokers on the path forward it towards the target without decoding the inner frame.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Routed {
    /// Handle of the target broker.
    pub target: u32,
    /// Handle of the origin broker.
    pub origin: u32,
    /// Number of brokers passed before this one.
    pub hops: u8,
    /// Kind of the inner frame.
    pub kind: u8,
    /// Body of the inner frame.
    pub body: Vec<u8>,
}

/// Invalidates all handles announced in this lane so far, because the sender has reached their maximum number.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ForgetHandles {
    /// Number of invalidated handles.
    pub count: u32,
}
