//! The parts of an edge's [cost](glocal_core::mesh::cost), as reports show them.

use std::fmt;

use glocal_core::mesh::cost;
use serde::{Deserialize, Serialize};

/// Additions to the cost of an edge, as one of its ends sees them. The cost is their sum, plus 1 for the hop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CostParts {
    /// Addition for the round-trip time.
    pub distance: u32,
    /// The setting `metric`.
    pub metric: u32,
    /// Addition for the lowest stated rate.
    pub rate: u32,
    /// Addition for a TCP tunnel.
    pub tunnel: u32,
    /// Addition for a drain of this broker.
    pub drain: u32,
    /// Penalty for packet loss.
    pub loss: u32,
    /// Penalty for repeated failures.
    pub flapping: u32,
    /// Amount by which the peer's additions exceed this end's.
    pub peer: u32,
    /// Recent loss of the packets that this end sends, in thousandths. Loss by congestion or in an outage does not
    /// count.
    pub loss_permille: u32,
    /// Seconds until the penalties expire if no further fault occurs; absent without a penalty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub penalty_left_s: Option<u64>,
}

impl CostParts {
    /// Returns the additions with their names.
    #[must_use]
    pub const fn named(&self) -> [(&'static str, u32); 8] {
        [
            ("distance", self.distance),
            ("metric", self.metric),
            ("rate", self.rate),
            ("tunnel", self.tunnel),
            ("drain", self.drain),
            ("loss", self.loss),
            ("flapping", self.flapping),
            ("peer", self.peer),
        ]
    }

    /// Returns the packet loss as a percentage, such as `2.5`.
    #[must_use]
    pub fn loss_percent(&self) -> String {
        format!("{}.{}", self.loss_permille / 10, self.loss_permille % 10)
    }
}

impl From<cost::CostParts> for CostParts {
    fn from(parts: cost::CostParts) -> Self {
        let cost::CostParts { distance, stated, tunnel, loss, flapping, peer, loss_permille, penalty_left_ms } = parts;
        Self {
            distance,
            metric: stated.metric,
            rate: stated.rate_cost(),
            tunnel,
            drain: stated.drain_cost(),
            loss,
            flapping,
            peer,
            loss_permille,
            penalty_left_s: penalty_left_ms.map(|millis| millis.div_ceil(1000)),
        }
    }
}

/// Writes the sum, such as `hop 1 + rate 205`.
impl fmt::Display for CostParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("hop 1")?;
        for (name, addition) in self.named().into_iter().filter(|(_, addition)| *addition > 0) {
            write!(f, " + {name} {addition}")?;
        }
        Ok(())
    }
}
