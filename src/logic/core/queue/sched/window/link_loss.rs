//! Tells the packet loss of a bad link from that of an overrun.
//!
//! The loss of a short round varies widely around the link's own. With 5 % and 35 packets, one round in thirty loses
//! more than an eighth. So the threshold for an overrun grows with the loss that the link shows while nothing is
//! congested.

use super::round::RoundSample;

/// Loss of a round that is an overrun on a clean link, in thousandths.
const OVERRUN_PERMILLE: u64 = 125;
/// Minimum number of lost packets that makes an overrun. In a small window, fewer losses can be random.
const LOST_PACKETS_MIN: u64 = 4;
/// Most loss that counts as the link's own, in thousandths.
const LINK_PERMILLE_MAX: u64 = 100;
/// Number of rounds in the moving average.
const AVERAGED_ROUNDS: u64 = 16;

/// Loss of one connection's link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LinkLoss {
    /// Exponential moving average in thousandths, multiplied by [`AVERAGED_ROUNDS`].
    scaled_permille: u64,
    /// True in the round after an overrun. QUIC declares the last losses of that overrun only then.
    is_recovering: bool,
}

impl LinkLoss {
    /// Returns the link's own loss in thousandths.
    pub(super) fn permille(&self) -> u64 {
        (self.scaled_permille / AVERAGED_ROUNDS).min(LINK_PERMILLE_MAX)
    }

    /// Applies a round, and returns true if it has overrun the path. `is_calm` is true if the path has no queue, and
    /// the window does not probe for more. Otherwise a policer's drops would count as the link's own.
    pub(super) fn add(&mut self, round: &RoundSample, packet_bytes: u64, is_calm: bool) -> bool {
        if std::mem::take(&mut self.is_recovering) {
            return false;
        }
        let is_heavy = round.loss_permille() > OVERRUN_PERMILLE + self.permille() * 3 / 2
            && round.lost_bytes >= LOST_PACKETS_MIN * packet_bytes;
        self.is_recovering = is_heavy || round.is_marked;
        if is_calm && !self.is_recovering {
            self.scaled_permille -= self.scaled_permille / AVERAGED_ROUNDS;
            self.scaled_permille += round.loss_permille();
        }
        self.is_recovering
    }
}
