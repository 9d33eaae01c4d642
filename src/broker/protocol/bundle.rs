//! JSON types about a broker's bundle: the result of a reload, and the updates that are refused or awaited.

use std::fmt;

use glocal_core::time::UnixTime;
use serde::{Deserialize, Serialize};

/// Result of a reload.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReloadReport {
    /// Descriptions of the changes.
    pub changed: Vec<String>,
    /// Epoch and version of the current bundle.
    pub bundle: (u64, u64),
    /// Descriptions of refused updates, which have no effect.
    pub refused: Vec<String>,
    /// Descriptions of refusals that only another file can resolve. They are not retried.
    #[serde(skip)]
    pub outdated: Vec<String>,
    /// Changed settings that need a restart. If there are any, no other change of the configuration is applied.
    pub restart: Vec<String>,
    /// Warnings about the edges of the configuration in force.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl ReloadReport {
    /// Returns true if nothing was refused, and no setting waits for a restart.
    pub fn is_fully_applied(&self) -> bool {
        self.refused.is_empty() && self.restart.is_empty()
    }
}

/// Tenant that awaits its newer section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedSection {
    /// Tenant id.
    pub tenant: String,
    /// Neighbours that carry the tenant and may forward the section. Any broker can also read it from its own bundle
    /// file.
    pub from: Vec<String>,
    /// Time at which the old section expires, in seconds since 1970.
    pub until: i64,
    /// False if the old section has expired, so that this broker refuses the tenant.
    pub in_force: bool,
}

impl fmt::Display for AwaitedSection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.in_force { "in force until" } else { "refused since" };
        write!(f, "{} (from {}; {state} {})", self.tenant, sources(&self.from), UnixTime(self.until))
    }
}

/// Lists the possible sources of a section.
#[must_use]
pub fn sources(neighbours: &[String]) -> String {
    let neighbours = neighbours.iter().map(String::as_str);
    neighbours.chain(["this broker's bundle file"]).collect::<Vec<_>>().join(" or ")
}

/// Last refusal of one source, for `glocal status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedBundle {
    /// Path of the bundle file, or name of a neighbour.
    pub from: String,
    /// Code of the reason.
    pub reason: String,
    /// Description of the error.
    pub detail: String,
}

impl fmt::Display for RefusedBundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, reason, detail } = self;
        if detail.is_empty() { write!(f, "{from}: {reason}") } else { write!(f, "{from}: {reason}: {detail}") }
    }
}
