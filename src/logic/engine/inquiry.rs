//! Serves *inquiries*: diagnostic requests to one broker about a tenant, such as for its busiest sessions or for the
//! route of a message. `docs/reference/protocol.md` describes their JSON.
//!
//! A broker responds only from its local state, and queries no other broker. The requester queries the brokers one by
//! one, and merges the responses. Each broker decides independently what the requester may see ([`InquiryRequester`]).

pub mod reach;
pub mod stored;
pub mod trace;
pub mod usage;

use std::sync::Arc;

use glocal_core::access::identity::{Principal, Role};
use glocal_core::name::NodeId;
use glocal_core::tenant::Tenant;
use serde::{Deserialize, Serialize};

/// Maximum number of sites that `glocal stream create` queries for MQTT support, for its warning.
const MQTT_WARNED_SITES_MAX: usize = 8;

/// Request of an inquiry to one broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "kebab-case")]
pub enum Question {
    /// Lists the brokers of the tenant. The response is a [`reach::Reach`].
    Brokers,
    /// Lists the busiest sessions. The response is a [`usage::Report`].
    Usage(usage::Query),
    /// Closes a session. The response is its [`usage::Row`], without figures.
    Disconnect {
        /// Number of the session.
        session: u64,
        /// The [`usage::Session::run`] that the requester has seen. The broker refuses the request if its current run
        /// differs.
        run: Option<String>,
    },
    /// Deletes stored MQTT sessions. The response is a [`stored::Ended`], and follows the commit.
    EndStored(stored::Selection),
    /// Traces the next step of a message. The response is a [`trace::Step`].
    Trace(trace::Probe),
    /// Identifies the site that the broker hosts. The response is an [`OwnSite`].
    Site,
    /// Lists the effects of `confine_sites`. The response is a [`reach::ConfinementEffects`].
    Confinement,
}

/// Response to [`Question::Site`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnSite {
    /// Name of the site; `None` if the broker is not a site of the tenant.
    pub site: Option<String>,
    /// Brokers of the tenant's first sites.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub site_brokers: Vec<String>,
    /// True if the broker has a port for MQTT.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub serves_mqtt: bool,
}

impl OwnSite {
    /// Returns the response of the broker `node`.
    #[must_use]
    pub fn of(tenant: &Tenant, node: &NodeId) -> Self {
        let section = tenant.section();
        let site = section.store_at(node).and_then(|store| store.site).map(ToString::to_string);
        let brokers = section.sites.iter().flat_map(|site| site.terms.home.brokers()).take(MQTT_WARNED_SITES_MAX);
        Self { site, site_brokers: brokers.map(ToString::to_string).collect(), serves_mqtt: false }
    }
}

/// Permission level of a requester in one tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// May trace its own messages.
    Agent,
    /// May also see and close the tenant's sessions, and trace the messages of its other agents.
    Administrator,
    /// May also see observers from other tenants. The operator of the broker has this rank.
    Superuser,
}

/// Sender of an inquiry about one tenant.
#[derive(Clone, Debug)]
pub struct InquiryRequester {
    /// Principal in the tenant, with its role on this broker.
    pub principal: Arc<Principal>,
    /// Permission level.
    pub rank: Rank,
}

impl InquiryRequester {
    /// Returns the operator of this broker. No rule of the tenant applies to it.
    #[must_use]
    pub fn operator(tenant: &Tenant) -> Self {
        Self { principal: Arc::new(Principal::operator(tenant.id().clone())), rank: Rank::Superuser }
    }

    /// Returns the requester for a sender that has `role` on this broker. Returns `None` if the sender may make no
    /// inquiry about the tenant.
    #[must_use]
    pub fn of(tenant: &Tenant, sender: &Principal, role: Role) -> Option<Self> {
        if sender.tenant() != tenant.id() {
            return if role == Role::Superuser { Some(Self::operator(tenant)) } else { None };
        }
        let rank = match role {
            Role::Superuser => Rank::Superuser,
            _ if tenant.section().is_administrator(sender) => Rank::Administrator,
            _ => Rank::Agent,
        };
        Some(Self { principal: Arc::new(sender.clone().with_role(role)), rank })
    }

    /// Returns true if the requester may make this inquiry.
    #[must_use]
    pub fn may_ask(&self, question: &Question) -> bool {
        let is_own_trace = matches!(question, Question::Trace(probe) if probe.agent.is_none());
        is_own_trace || *question == Question::Site || self.rank >= Rank::Administrator
    }
}

/// Returns `<region>/<agent>`, or `None` for a nameless principal.
fn agent_name(principal: &Principal) -> Option<String> {
    principal.named().map(|(region, agent)| format!("{region}/{agent}"))
}

/// Error in an inquiry. Its text is shown to the requester.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuestionError {
    /// The class of a trace is unknown.
    #[error("the classes are live, tele, ctrl and bulk")]
    Class,
    /// The publisher of a trace in this tenant is malformed.
    #[error("a client is written <region>/<name> or {0}/<region>/<name>")]
    Publisher(String),
    /// This name of a client is malformed.
    #[error("'{}' is neither <region>/<name> nor the uid of a certificate", .0.escape_debug())]
    Client(String),
}
