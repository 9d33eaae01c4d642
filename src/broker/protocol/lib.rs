//! Protocol of the operators' Unix socket, through which commands reach a broker on the same machine. The broker and
//! the command line share these types.
//!
//! A connection carries one [`Request`] as a line of text. The broker responds with one line of JSON: the report that
//! the request names, or a [`Refusal`].
//!
//! Commands print the broker's JSON for `--json`, so the manual's fields keep their names. A new field needs
//! `#[serde(default)]`, because commands also read the last release's reports. States and reasons are strings,
//! because a later broker may have more.

pub mod backup;
pub mod brokers;
pub mod bundle;
pub mod certificates;
pub mod client;
pub mod cost;
pub mod edges;
pub mod health;
pub mod last_backup;
pub mod problems;
pub mod proxies;
pub mod remote;
mod request;
pub mod revision;
pub mod routes;
pub mod status;
pub mod streams;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;

pub use glocal_engine::inquiry::reach::ConfinementEffects;
use serde::{Deserialize, Serialize};

pub use self::request::Request;
pub use self::request::parse_question;

/// Response to a request that has failed. Inquiries over the mesh are refused in the same form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// Human-readable text.
    pub error: String,
    /// Reason, if a command acts on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<RefusalCode>,
}

/// Reason of a [`Refusal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RefusalCode {
    /// The broker does not understand the request.
    UnknownRequest,
    /// The requester's role does not allow the request.
    Role,
    /// The broker has not started yet. The text names the cause of the delay.
    Waiting,
    /// The broker's configuration does not let the controller's operator read its reports.
    NoConsent,
    /// The broker does not call the controller, or has not responded in time.
    Unreachable,
    /// A reason of a later release.
    #[serde(other)]
    Other,
}

impl Refusal {
    /// Returns a refusal with a reason that commands can act on.
    pub fn new(code: RefusalCode, error: impl Into<String>) -> Self {
        Self { error: error.into(), code: Some(code) }
    }
}

impl From<String> for Refusal {
    fn from(error: String) -> Self {
        Self { error, code: None }
    }
}

/// Response to [`Request::Log`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Log {
    /// Name of the broker.
    pub node: String,
    /// The last lines of its log since its start, the oldest first.
    pub lines: Vec<String>,
}

/// Response to [`Request::Page`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Invitation {
    /// Name of the broker.
    pub node: String,
    /// URL of the dashboard with a new key; `null` if `ops_listen` is off.
    pub url: Option<String>,
    /// Address of the listener, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// Seconds for which the key works, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid_s: Option<u64>,
}

/// Returns the JSON of a response, without a newline. Keys are sorted, so the order of a struct's fields is not part of
/// the protocol.
pub fn encode(answer: &impl Serialize) -> String {
    // Only a map whose keys are not strings can fail, and no report has one.
    serde_json::to_value(answer).unwrap_or_default().to_string()
}
