//! JSON types of the list of brokers in the status of a controller.

use serde::{Deserialize, Serialize};

use crate::health::Problem;

/// State of a broker at its controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BrokerState {
    /// The broker calls the controller, and reports no problem.
    Ok,
    /// The broker calls the controller, and reports problems.
    Problems,
    /// The broker has stopped calling the controller.
    Silent,
    /// The mesh does not reach the broker, but it does not count as silent yet.
    CutOff,
    /// The broker has not sent a report since the controller started.
    Awaited,
    /// The broker has not run yet, or was set up with copied files and does not call the controller.
    NeverCalled,
    /// The broker's token is not used yet.
    NotJoined,
    /// The broker's certificate is revoked.
    Revoked,
    /// A state of a later release.
    #[serde(other)]
    Unknown,
}

/// One broker, as its controller sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BrokerStatus {
    /// Name of the broker.
    pub broker: String,
    /// State of the broker.
    pub state: BrokerState,
    /// Remaining seconds of its grace period, while it is silent, cut off or awaited within that period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_left_s: Option<u64>,
    /// Seconds since the start of its last call; `null` without one since the controller's start.
    pub last_call_s: Option<u64>,
    /// Major, minor and patch number of its release; `null` without a report.
    pub release: Option<[u16; 3]>,
    /// Seconds since its last backup; `null` without a backup or a report.
    pub backup_age_s: Option<u64>,
    /// Problems in its last report, the critical ones first.
    pub problems: Vec<Problem>,
    /// Number of problems that the report has omitted.
    pub omitted: u32,
}

impl BrokerState {
    /// Returns the state's code in JSON and in tables.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Problems => "problems",
            Self::Silent => "silent",
            Self::CutOff => "cut-off",
            Self::Awaited => "awaited",
            Self::NeverCalled => "never-called",
            Self::NotJoined => "not-joined",
            Self::Revoked => "revoked",
            Self::Unknown => "unknown",
        }
    }
}

impl BrokerStatus {
    /// Returns true if the broker is silent, cut off or awaited within its grace period.
    #[must_use]
    pub const fn is_away(&self) -> bool {
        self.grace_left_s.is_some()
    }

    /// Returns the text of the broker's state in tables.
    #[must_use]
    pub const fn state_text(&self) -> &'static str {
        if self.is_away() { "away" } else { self.state.code() }
    }

    /// Returns the broker's release, such as `0.11.0`.
    #[must_use]
    pub fn release_text(&self) -> Option<String> {
        self.release.map(|[major, minor, patch]| format!("{major}.{minor}.{patch}"))
    }

    /// Returns the number of the broker's problems, including the omitted ones.
    #[must_use]
    pub fn problem_count(&self) -> u64 {
        self.problems.len() as u64 + u64::from(self.omitted)
    }
}
