//! Types with which a command at the controller requests a report from another broker, and the controller's responses.

use serde::{Deserialize, Serialize};

/// Query for another broker. The command resends it with the same id until it gets the report or a refusal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remote {
    /// `<region>/<name>` of the broker.
    pub broker: String,
    /// Random number that the command has chosen.
    pub id: u64,
    /// The requested report.
    pub query: Query,
}

/// The controller's response to a [`Remote`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Progress {
    /// The broker has not responded yet. The text gives the reason.
    Waiting(String),
    /// The broker's response, which should be the JSON that its own socket would return. The JSON is wrapped in a
    /// string, so that a hostile broker cannot impersonate the controller.
    Answered(String),
}

/// Reports that the controller's operator can request from another broker. Unlike the requests on the local socket, all
/// of them are read-only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Query {
    /// The broker's status, for one tenant or for all.
    Status(Option<String>),
    /// The broker's edges, for one tenant or for all.
    Edges(Option<String>),
    /// The broker's routes, for one tenant or for all.
    Routes(Option<String>),
    /// The given number of lines from the end of the broker's log.
    Log(usize),
    /// The messages that the removal of this tenant's site would abandon. The response is an [`Uncollected`].
    Uncollected(String),
}

/// Messages at one tenant's site that its home does not collect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uncollected {
    /// The site's broker.
    pub node: String,
    /// Upper bound on the number of such messages in streams.
    pub in_streams: u64,
    /// Names of the largest of these streams.
    pub streams: Vec<String>,
    /// Number of messages that are queued for MQTT sessions without a connection.
    pub in_sessions: u64,
    /// Number of entries in the MQTT queue for the home, or `None` if no MQTT client has ever connected.
    pub for_home: Option<u64>,
}
