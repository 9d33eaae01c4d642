//! Paths and JSON documents of the controller's HTTP API, except those of EST (RFC 7030). `docs/reference/enrolment.md`
//! describes them.
//!
//! Readers ignore unknown fields, except in `NewToken`, so a later release can add some.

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
/// query, the answer only says which clients the controller cannot know.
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
/// Route of a broker's records of usage. Its query is `from=<day>`.
pub const BROKER_USAGE: &str = "/glocal/v1/node/usage";
/// `POST` of a broker with a bundle file that has more than the controller's. The answer is true if it was news.
pub const RETURNS: &str = "/glocal/v1/returns";
/// Route of a broker's answer to a [`QUESTION_HEADER`]. Its query is `id=<id of the question>`.
pub const ANSWER: &str = "/glocal/v1/node/answer";

/// Header in a response of [`NODE`] with an operator's question for the broker: `<id> <JSON in base64>`.
pub const QUESTION_HEADER: &str = "glocal-question";
/// Header in a response of `cacerts` with the controller's present address, if the caller's certificate names another
/// one.
pub const MOVED_HEADER: &str = "glocal-moved-to";

/// Answer of [`REACH`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    /// Regions of the tenant.
    pub regions: Vec<String>,
    /// Brokers of the tenant that have not confirmed the version.
    pub pending: Vec<String>,
    /// Revoked brokers of the tenant. They get no version, but may still run.
    #[serde(default)]
    pub revoked: Vec<String>,
    /// Administrators of the tenant that are not revoked, as `<region>/<name>`. Releases before 0.9.0 do not list them.
    #[serde(default)]
    pub administrators: Vec<String>,
    /// Regions that have a site of the tenant, but not its home. Releases before 0.9.0 do not list them.
    #[serde(default)]
    pub site_regions: Vec<String>,
    /// Region of each of its sites. Releases before 0.9.0 do not list them.
    #[serde(default)]
    pub sites: BTreeMap<String, String>,
}

/// Answer of [`ENROLLED`]. Names have the form `<tenant>/<region>/<name>`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolled {
    /// Clients with a key that the administrator's tokens have enrolled, and that is not revoked.
    pub names: Vec<String>,
    /// Other clients with a key that works or can renew, and whose enroller the controller does not know.
    pub unknown: Vec<String>,
    /// After a restore, the time until which clients may work or renew that the controller has no record of, in the
    /// form of RFC 3339.
    pub unrecorded_until: Option<String>,
    /// True if the tenant has a CA of its own. The controller knows none of its clients.
    pub has_own_ca: bool,
}

/// Answer of [`TOKEN`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purpose {
    /// True if the token is for a broker.
    pub broker: bool,
    /// `<region>/<name>` of a broker, or `<tenant>/<region>/<name>` of an agent. The name may end with `*`.
    pub name: String,
}

/// Answer of [`NODE`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFiles {
    /// Value that changes whenever another field does, except `has_run`, `patch` and `is_confirmed`. With it, the next
    /// request waits for a change.
    pub tag: String,
    /// Bundle file with the broker's sections, in base64.
    pub bundle: String,
    /// The same file as a patch against the one that the request's `holds` names, in base64. `bundle` is then empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub patch: Option<String>,
    /// True if the request has shown that the broker has all this already, so that it need not call again to confirm
    /// it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_confirmed: bool,
    /// Addresses of the edges that the broker dials, by the edge's name.
    pub addresses: BTreeMap<String, String>,
    /// TCP addresses at which the peers of these edges accept tunnels. They have a field of their own, because 0.5.0
    /// would dial them over UDP.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tunnels: BTreeMap<String, String>,
    /// Hosts that its certificate should have.
    pub hosts: Vec<String>,
    /// Present address of the controller, if the broker's certificate names another one. The broker should renew there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
    /// Addresses of the controller that devices may ask for at the broker's `enroll_proxy_port`, if the plan gives it
    /// one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxy_targets: Vec<String>,
    /// Longest cut that its certificate should outlast, in days, if the plan sets one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away_days: Option<u32>,
    /// True if a broker of this name may have run before. Only answers to a request without `version` have it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_run: bool,
    /// Incarnation of a controller that has the route [`HEALTH`]. Another value means that it has lost the broker's
    /// report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_to: Option<u64>,
    /// Settings for its first configuration.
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
    /// Ports, each in a field with the key of its listener. Those that only a controller opens are left out.
    #[serde(flatten, with = "ports")]
    pub ports: Ports,
    /// Address of metrics and health, or `off`.
    pub ops_listen: String,
}

/// Answer of [`BROKERS`]. All addresses are `<host>:<port>`.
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

/// Answer of [`AGENTS`].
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

/// Terms that few tokens have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    /// Validity of its certificates and of their renewals, in days, in place of the plan's `leaf_days`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub days: Option<u32>,
    /// True if each use may choose the letters that replace the `*`, with its whole name at the end of the path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub chosen_names: bool,
}

/// An entry in the answer of [`CLIENTS`]. It describes the certificate that the client has got last. Times have the
/// form of RFC 3339.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientInfo {
    /// `<tenant>/<region>/<name>`.
    pub name: String,
    /// `valid`, `ending`, `expired`, `future` or `revoked`; `unknown` while a restored controller lacks the tenant's
    /// newest rules.
    pub state: String,
    /// End of the certificate, or of its region's CA if that is sooner.
    pub expires: String,
    /// Time of the last renewal; `None` if there was none since the client has joined.
    pub renewed: Option<String>,
    /// In a tenant with rules for fleets: `read`, `write` or `read and write`, if no rule confines the client in that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfined: Option<String>,
    /// A client of another region to which `{agent}` gives the same names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub twin: Option<String>,
    /// Other keys of this name that are not revoked. They work, or can still renew.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_keys: Vec<EarlierKey>,
}

/// A key with which a name has joined before it joined again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierKey {
    /// Beginning of its id, in hex digits.
    pub key: String,
    /// State of its certificate, as in [`ClientInfo`].
    pub state: String,
    /// End of its certificate.
    pub expires: String,
}

/// A token without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenInfo {
    /// Public id.
    pub id: String,
    /// Kind and name of the certificates that it gives.
    #[serde(flatten)]
    pub purpose: Purpose,
    /// `open`, `used`, `expired` or `revoked`.
    pub state: String,
    /// End of validity, in the form of RFC 3339.
    pub expires: String,
    /// Number of keys that it can enrol in all.
    pub uses: u32,
    /// Names that it has enrolled.
    pub enrolled: Vec<String>,
    /// Administrator that has made it, `<region>/<name>`; `None` for the operator.
    pub by: Option<String>,
    /// Its further terms.
    #[serde(flatten)]
    pub extras: Extras,
}

/// Answer to a [`NewToken`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatedToken {
    /// The token with its secret.
    pub token: String,
    /// Its description.
    #[serde(flatten)]
    pub info: TokenInfo,
    /// Doubts about its name, for people. The field is left out if there are none.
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
