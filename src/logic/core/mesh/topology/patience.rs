//! Decides how long a broker waits for its neighbour to agree on an edge's epoch, before it proposes another one.
//!
//! A new proposal voids the response to the last one, and each round sends two records to all brokers. A hub that has
//! just started responds to its sites only after seconds. So an edge that is calm or metered waits long at first, and
//! doubles each later wait.

use crate::backoff::Backoff;
use crate::limits::{DEAD_ROUND_TRIPS, LINK_TIMEOUT_TICKS, LINK_TIMEOUT_TICKS_MAX};
use crate::mesh::edge::Pace;

#[derive(Clone, Copy, Debug)]
pub(super) struct ProposalTimer {
    waited_ticks: u32,
    limit_ticks: u32,
    longest_ticks: u32,
}

impl ProposalTimer {
    /// Returns the wait of a new bridge.
    pub(super) const fn new(pace: Pace) -> Self {
        let longest_ticks = match pace {
            Pace::Fast => LINK_TIMEOUT_TICKS,
            Pace::Calm | Pace::Metered => LINK_TIMEOUT_TICKS_MAX,
        };
        Self { waited_ticks: 0, limit_ticks: longest_ticks, longest_ticks }
    }

    /// Counts a tick without an agreement. Returns true if the wait is over.
    pub(super) fn tick(&mut self, rtt_micros: u64) -> bool {
        self.waited_ticks = self.waited_ticks.saturating_add(1);
        // On a saturated link, a round trip takes seconds, and each lost packet costs another one.
        let path_ticks = (rtt_micros.saturating_mul(DEAD_ROUND_TRIPS) / 1_000_000).min(LINK_TIMEOUT_TICKS_MAX.into());
        self.waited_ticks >= self.limit_ticks && u64::from(self.waited_ticks) >= path_ticks
    }

    pub(super) fn note_proposal(&mut self) {
        self.waited_ticks = 0;
        self.limit_ticks = Backoff { first: LINK_TIMEOUT_TICKS, longest: self.longest_ticks }.after(self.limit_ticks);
    }

    pub(super) const fn note_agreement(&mut self) {
        self.waited_ticks = 0;
        self.shorten();
    }

    /// Switches to the shortest wait. The time that has passed still counts.
    pub(super) const fn shorten(&mut self) {
        self.limit_ticks = LINK_TIMEOUT_TICKS;
    }
}
