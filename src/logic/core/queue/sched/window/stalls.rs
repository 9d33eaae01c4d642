//! Infers packet loss from head-of-line blocking when QUIC is tunnelled over TCP. TCP hides each loss, but it delays
//! the packets behind it for about a round trip.

/// Shortest delay that counts as a stall, in microseconds. Shorter ones come from busy machines and delayed
/// acknowledgements.
const STALL_MICROS_MIN: u64 = 30_000;
/// Rounds without a stall that make up for one with it.
const ROUNDS_PER_STALL: u16 = 24;
/// Rounds that are not judged, because the sender's own queue from the start or from a lossy time is still draining.
const SETTLING_ROUNDS: u16 = 12;
/// Rounds for which a link counts as lossy. Its large window hides whether the losses have ended.
const LOSSY_ROUNDS: u16 = 400;

/// Decision whether the link below a tunnel loses packets. Numbers count rounds with a full window.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stalls {
    Settling {
        rounds_left: u16,
    },
    /// `owed` is the number of rounds without a stall that would make up for the recent ones.
    Watching {
        owed: u16,
    },
    Lossy {
        rounds_left: u16,
    },
}

impl Default for Stalls {
    fn default() -> Self {
        Self::Settling { rounds_left: SETTLING_ROUNDS }
    }
}

impl Stalls {
    pub(super) const fn is_lossy(self) -> bool {
        matches!(self, Self::Lossy { .. })
    }

    /// Applies a round. `spread_micros` is the distance between its shortest and longest round trip.
    pub(super) fn add(&mut self, spread_micros: u64, least_rtt_micros: u64) {
        // A stall delays packets by at least three quarters of a round trip.
        let has_stalled = spread_micros > (least_rtt_micros / 4 * 3).max(STALL_MICROS_MIN);
        *self = match *self {
            Self::Settling { rounds_left: 0 } => Self::Watching { owed: 0 },
            Self::Settling { rounds_left } => Self::Settling { rounds_left: rounds_left - 1 },
            Self::Watching { owed } if !has_stalled => Self::Watching { owed: owed.saturating_sub(1) },
            // Each stall adds to the debt. A stall on top of a debt of more than one stall marks the link as lossy.
            Self::Watching { owed } if owed <= ROUNDS_PER_STALL => Self::Watching { owed: owed + ROUNDS_PER_STALL },
            Self::Watching { .. } => Self::Lossy { rounds_left: LOSSY_ROUNDS },
            Self::Lossy { rounds_left: 0 } => Self::default(),
            Self::Lossy { rounds_left } => Self::Lossy { rounds_left: rounds_left - 1 },
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of rounds that count as lossy, of 2,000 rounds of 40 ms.
    fn lossy_rounds(is_held_up: impl Fn(u16) -> bool) -> usize {
        let mut stalls = Stalls::default();
        let is_lossy = |round: &u16| {
            stalls.add(if is_held_up(*round) { 45_000 } else { 5_000 }, 40_000);
            stalls.is_lossy()
        };
        (0..2_000).filter(is_lossy).count()
    }

    #[test]
    fn only_frequent_hold_ups_make_a_link_lossy_and_only_for_a_time() {
        assert_eq!(lossy_rounds(|round| round < 10 || round % 70 == 0), 0);
        assert!(lossy_rounds(|round| round % 8 == 0) > 1_750);
        assert_eq!(lossy_rounds(|round| round < 100), usize::from(LOSSY_ROUNDS) + 1);
    }
}
