//! JSON types of a broker's list of problems, for `glocal status` and the dashboard.

pub mod builder;

use std::fmt;

use serde::{Deserialize, Serialize};

use self::builder::counted;
use crate::health::{Kind, Reason};

/// Severity of a problem, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Messages are lost, or clients cannot work.
    Critical,
    /// A critical failure is imminent or has recently occurred, or a client has hit its own limit.
    Warning,
    /// No action is needed.
    Note,
}

/// A condition that needs the operator's attention.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Problem {
    /// Severity of the problem.
    pub level: Level,
    /// Part of the system that the problem concerns.
    pub kind: Kind,
    /// Reason from the catalogue.
    pub reason: Reason,
    /// The affected tenant.
    pub tenant: Option<String>,
    /// The affected stream.
    pub stream: Option<String>,
    /// The affected clients, as `<region>/<name>`.
    pub clients: Vec<String>,
    /// Number of further clients, as far as the broker knows them.
    pub clients_omitted: usize,
    /// At a controller, the other brokers that are affected. Empty for a problem of this broker.
    pub brokers: Vec<String>,
    /// Cause and remedy in one line. Its figures rarely change, because each change triggers a report to the
    /// controller.
    pub text: String,
    /// Headline for the dashboard.
    pub title: String,
    /// Explanation for the dashboard.
    pub cause: String,
    /// Next command, as a line for a shell.
    pub command: String,
    /// Machine or identity that the command needs, unless it is for the operator of this broker.
    pub place: Option<String>,
    /// Duration of a state, in seconds.
    pub since_s: Option<u64>,
    /// Age of the last event, in seconds.
    pub last_s: Option<u64>,
}

/// Numbers of a fabric's brokers by their states, with the controller. Each broker counts once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// All brokers.
    pub brokers: usize,
    /// Brokers without a problem.
    pub ok: usize,
    /// Brokers that have stopped calling.
    pub silent: usize,
    /// Brokers that the mesh does not reach, and that are not silent yet.
    pub cut_off: usize,
    /// Brokers that are silent, cut off or awaited within their grace periods.
    #[serde(default)]
    pub away: usize,
    /// Brokers with a critical problem.
    pub critical: usize,
    /// Brokers with warnings only.
    pub warning: usize,
    /// Brokers that have not sent a report since the controller started.
    pub awaited: usize,
    /// Brokers that send no reports: they have not joined, are revoked, or have copied files.
    pub unwatched: usize,
}

/// Shows for example `101 brokers: 93 ok, 7 silent, 1 critical`.
impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} ok", counted(self.brokers as u64, "broker"), self.ok)?;
        let others = [
            (self.silent, "silent"),
            (self.cut_off, "cut off"),
            (self.critical, "critical"),
            (self.warning, "with warnings"),
            (self.away, "away"),
            (self.awaited, "awaited"),
            (self.unwatched, "not watched"),
        ];
        others.into_iter().filter(|(count, _)| *count > 0).try_for_each(|(count, state)| write!(f, ", {count} {state}"))
    }
}
