//! The request with which a command at the controller asks another broker for a report, and its responses.

use serde::{Deserialize, Serialize};

/// A question for another broker. The command repeats it with the same id until it is answered or refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remote {
    /// `<region>/<name>` of the broker.
    pub broker: String,
    /// Random number that the command has chosen.
    pub id: u64,
    /// The wanted report.
    pub query: Query,
}

/// The controller's response to a [`Remote`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Progress {
    /// There is no answer yet, for the reason in this text.
    Waiting(String),
    /// The broker's answer, which should be the JSON that its own socket would give. It is wrapped in a string, so that
    /// a hostile broker cannot speak in the controller's name.
    Answered(String),
}

/// All that the controller's operator can ask of another broker. Unlike the requests of the local socket, none changes
/// anything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Query {
    /// Its status, for one tenant or for all.
    Status(Option<String>),
    /// Its edges, for one tenant or for all.
    Edges(Option<String>),
    /// Its routes, for one tenant or for all.
    Routes(Option<String>),
    /// So many of the last lines of its log.
    Log(usize),
}
