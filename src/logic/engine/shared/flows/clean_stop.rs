//! The positions at which a broker's earlier incarnations have stopped to accept messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Record of one clean stop. This is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CleanStop {
    /// Incarnation that has stopped.
    pub incarnation: u64,
    /// Last delivered message of each flow, by `<tenant> <own or granted> <class> <origin>`.
    pub(crate) delivered: BTreeMap<String, LastDelivered>,
}

/// Message of another broker. A later message compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LastDelivered {
    /// Incarnation of the origin.
    pub(crate) incarnation: u64,
    pub(crate) seq: u64,
}
