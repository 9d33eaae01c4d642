//! Paths and JSON documents of the controller's HTTP API, except those of EST (RFC 7030). `docs/reference/enrolment.md`
//! describes them.
//!
//! Readers ignore unknown fields, except in `NewToken`, so a later release can add fields.

mod ports;

use std::collections::BTreeMap;

use glocal_core::listener::Ports;
use serde::{Deserialize, Serialize};

/// Route that describes the token whose secret is the request's password.
pub const TOKEN: &str = "/glocal/v1/token";
/// Route of a broker's bundle and addresses.
pub const NODE: &str = "/glocal/v1/node";
/// Route of a broker's report of its problems.
pub const HEALTH: &str = "/glocal/v1/health";
/// Route of the brokers that an agent should dial. An agent behind a proxy adds the query `via=proxy`.
pub const BROKERS: &str = "/glocal/v1/brokers";
/// Route of the certificates of an agent. `/<region>/<name>` follows it.
pub const AGENTS: &str = "/glocal/v1/agents";
/// Route of the tokens of an administrator's tenant.
pub const TOKENS: &str = "/glocal/v1/tokens";
/// Route of the enrolled clients of an administrator's tenant.
pub const CLIENTS: &str = "/glocal/v1/clients";
/// Route of the clients that one administrator has enrolled. Its query is `region=<region>&name=<name>`. Without a
/// query, the response only describes the gaps in the controller's records.
pub const ENROLLED: &str = "/glocal/v1/enrolled";
/// Route of signed requests about a tenant's section.
pub const TENANT: &str = "/glocal/v1/tenant";
/// Route of the regions and the outdated brokers of an administrator's tenant. Its query is
/// `version=<version of the bundle>`.
pub const REACH: &str = "/glocal/v1/reach";
/// Route of the effects of `confine_sites` on the brokers of an administrator's tenant.
pub const CONFINEMENT: &str = "/glocal/v1/confinement";
/// Route of the usage of an administrator's tenant. Its query is
/// `from=<day>&to=<day>&by=<tenant, broker, day or edge>`.
pub const USAGE: &str = "/glocal/v1/usage";
/// Route of a broker's usage records. Its query is `from=<day>`.
pub const BROKER_USAGE: &str = "/glocal/v1/node/usage";
/// Route to which a broker posts a bundle file that has newer content than the controller's. The response is true if
/// the controller did not have that content yet.
pub const RETURNS: &str = "/glocal/v1/returns";
/// Route of a broker's response to a [`QUESTION_HEADER`]. Its query is `id=<id of the query>`.
pub const ANSWER: &str = "/glocal/v1/node/answer";

/// Header in a response of [`NODE`] that carries an operator's query for the broker: `<id> <JSON in base64>`.
pub const QUESTION_HEADER: &str = "glocal-question";
/// Header in a response of `cacerts` with the controller's current address, if the caller's certificate names a
/// different one.
pub const MOVED_HEADER: &str = "glocal-moved-to";

/// Response of [`REACH`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    /// Regions of the tenant.
    pub regions: Vec<String>,
    /// Brokers of the tenant that have not confirmed the version.
    pub pending: Vec<String>,
    /// Revoked brokers of the tenant. They receive no new bundles, but may still be running.
    #[serde(default)]
    pub revoked: Vec<String>,
    /// Administrators of the tenant that are not revoked, as `<region>/<name>`.
    pub administrators: Vec<String>,
    /// Regions that have a site of the tenant, but not its home.
    pub site_regions: Vec<String>,
    /// Region of each of the tenant's sites.
    pub sites: BTreeMap<String, String>,
}

/// Response of [`ENROLLED`]. Client identities have the form `<tenant>/<region>/<name>`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolled {
    /// Clients with a key that the administrator's tokens have enrolled, and that is not revoked.
    pub names: Vec<String>,
    /// Other clients with a valid or renewable key, whose enroller is missing from the controller's records.
    pub unknown: Vec<String>,
    /// Set after the controller was restored from a backup: the time, in RFC 3339, until which unrecorded clients may
    /// still connect or renew.
    pub unrecorded_until: Option<String>,
    /// True if the tenant has its own CA. The controller has no record of that CA's clients.
    pub has_own_ca: bool,
}

/// Response of [`TOKEN`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purpose {
    /// True if the token is for a broker.
    pub broker: bool,
    /// `<region>/<name>` of a broker, or `<tenant>/<region>/<name>` of an agent. The name may end with `*`.
    pub name: String,
}

/// Response of [`NODE`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFiles {
    /// Entity tag that changes whenever another field does, except `has_run`, `patch` and `is_confirmed`. A request
    /// that passes the tag waits for a change (long polling).
    pub tag: String,
    /// Bundle file with the broker's sections, in base64.
    pub bundle: String,
    /// The bundle file as a patch against the file that the request's `holds` names, in base64. `bundle` is then empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub patch: Option<String>,
    /// True if the request has shown that the broker already has these files, so that it need not call again to confirm
    /// them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_confirmed: bool,
    /// Addresses of the edges that the broker dials, by the edge's name.
    pub addresses: BTreeMap<String, String>,
    /// TCP addresses at which the peers of these edges accept tunnels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tunnels: BTreeMap<String, String>,
    /// Hosts that the broker's certificate should contain.
    pub hosts: Vec<String>,
    /// Hosts of other brokers that its certificate should contain, for NATS clients that fail over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub neighbour_hosts: Vec<String>,
    /// Current address of the controller, if the broker's certificate names a different one. The broker should renew
    /// there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
    /// Controller addresses to which devices may connect through the broker's `enroll_proxy_port`, if the plan sets
    /// that port.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxy_targets: Vec<String>,
    /// Longest outage that the broker's certificate should outlast, in days, if the plan sets one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away_days: Option<u32>,
    /// True if a broker of this name may have run before. It is set only in responses to a request without `version`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_run: bool,
    /// Incarnation of the controller, if it supports the route [`HEALTH`]. A changed value means that the controller
    /// has restarted and lost the broker's report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_to: Option<u64>,
    /// Settings for the broker's initial configuration.
    pub settings: NodeSettings,
}

/// Settings of a broker in the plan. A broker reads them only when it joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSettings {
    /// `global`, `region` or `agent`.
    pub role: String,
    /// Organisation in the certificates of brokers.
    pub operator: String,
    /// Address of the listeners.
    pub listen: std::net::IpAddr,
    /// Ports, each in a field that is named after its listener's setting. Ports that only a controller opens are
    /// omitted.
    #[serde(flatten, with = "ports")]
    pub ports: Ports,
    /// Address of metrics and health, or `off`.
    pub ops_listen: String,
}

/// Response of [`BROKERS`]. All addresses are `<host>:<port>`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Brokers {
    /// Addresses for native clients.
    pub servers: Vec<String>,
    /// Addresses for NATS clients.
    pub nats: Vec<String>,
    /// Addresses for MQTT clients. The field is left out if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mqtt: Vec<String>,
}

/// Response of [`AGENTS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificates {
    /// One valid leaf in PEM form for each key of the agent.
    pub certificates: Vec<String>,
}

/// Request for a new token, to [`TOKENS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// `<tenant>/<region>/<name>`. The name may end with `*`.
    pub agent: String,
    /// Number of keys that the token can enrol.
    pub uses: u32,
    /// Validity, in seconds.
    pub ttl_s: u64,
    /// See [`Extras::days`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub days: Option<u32>,
    /// See [`Extras::chosen_names`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub chosen_names: bool,
}

/// Optional terms of a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    /// Validity of the token's certificates and of their renewals, in days. It overrides the plan's `leaf_days`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub days: Option<u32>,
    /// True if each enrolment may choose the text that replaces the `*`, by appending the full name to the request's
    /// path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub chosen_names: bool,
}

/// An entry in the response of [`CLIENTS`]. It describes the client's most recent certificate. Times are in RFC 3339.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientInfo {
    /// `<tenant>/<region>/<name>`.
    pub name: String,
    /// `valid`, `ending`, `expired`, `future` or `revoked`; `unknown` while a restored controller lacks the tenant's
    /// newest rules.
    pub state: String,
    /// Expiry of the certificate, or of its region's CA if that is sooner.
    pub expires: String,
    /// Time of the last renewal; `None` if there was none since the client has joined.
    pub renewed: Option<String>,
    /// The access in which no rule for fleets confines the client: `read`, `write` or `read and write`. It is set only
    /// in a tenant with such rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfined: Option<String>,
    /// A client of another region for which the placeholder `{agent}` expands to the same subjects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub twin: Option<String>,
    /// Other keys of this client identity that are not revoked, and are valid or can still be renewed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_keys: Vec<EarlierKey>,
}

/// A key from an earlier enrolment of the same client identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierKey {
    /// Prefix of the key's id, in hex digits.
    pub key: String,
    /// State of the key's certificate, as in [`ClientInfo`].
    pub state: String,
    /// Expiry of the key's certificate.
    pub expires: String,
}

/// A token without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenInfo {
    /// Public id.
    pub id: String,
    /// Kind and name of the certificates that the token issues.
    #[serde(flatten)]
    pub purpose: Purpose,
    /// `open`, `used`, `expired` or `revoked`.
    pub state: String,
    /// Expiry of the token, in RFC 3339.
    pub expires: String,
    /// Total number of keys that the token can enrol.
    pub uses: u32,
    /// Identities that the token has enrolled.
    pub enrolled: Vec<String>,
    /// Administrator that created the token, `<region>/<name>`; `None` for the operator.
    pub by: Option<String>,
    /// Optional terms of the token.
    #[serde(flatten)]
    pub extras: Extras,
}

/// Response to a [`NewToken`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatedToken {
    /// The token with its secret.
    pub token: String,
    /// Description of the token.
    #[serde(flatten)]
    pub info: TokenInfo,
    /// Human-readable warnings about the token's client identity. The field is omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl ClientInfo {
    /// Returns a client whose record cannot be read. It has no dates.
    #[must_use]
    pub fn unreadable(name: String) -> Self {
        let (state, expires) = ("unknown".to_owned(), String::new());
        Self { name, state, expires, renewed: None, earlier_keys: Vec::new(), unconfined: None, twin: None }
    }

    /// Returns true for a result of [`Self::unreadable`].
    #[must_use]
    pub const fn is_unreadable(&self) -> bool {
        self.expires.is_empty()
    }
}
