//! Adds to the retransmission time-out the time that a large message needs on a slow link.
//!
//! Round trips of small messages say nothing about it. Without it, a time-out would send all copies again while the first one is still
//! on its way.

use crate::limits::{RELIABLE_KIB_MICROS_FIRST, RELIABLE_LARGE_BYTES, RELIABLE_TRANSFER_MS_MAX};
use crate::time::Time;

/// Estimate of the rate towards one target.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    kib_micros: Option<u64>,
    /// Time of the last acknowledgement of new copies.
    acknowledged_at: Time,
}

impl Transfer {
    /// Notes the acknowledgement of `bytes`, of which the first were accepted at the time `since`.
    pub(super) fn acknowledged(&mut self, bytes: usize, since: Time, now: Time) {
        let began = std::mem::replace(&mut self.acknowledged_at, now).max(since);
        if bytes < RELIABLE_LARGE_BYTES {
            return;
        }
        let sample = now.micros_since(began).saturating_mul(1024) / bytes as u64;
        // The estimate falls slowly, because acknowledgements come in bursts after a lost packet.
        let smoothed = self.kib_micros.map_or(0, |old| old - old / 8);
        self.kib_micros = Some(sample.max(smoothed));
    }

    /// Returns the time to add to the time-out of a copy, in microseconds: twice the expected one, as others share the link.
    pub(super) fn allowance_micros(&self, bytes: usize) -> u64 {
        if bytes < RELIABLE_LARGE_BYTES {
            return 0;
        }
        let kib_micros = self.kib_micros.unwrap_or(RELIABLE_KIB_MICROS_FIRST);
        (kib_micros.saturating_mul(2 * bytes as u64) / 1024).min(RELIABLE_TRANSFER_MS_MAX * 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::super::target::Target;
    use super::super::{FirstHop, Groups, Wanted};
    use super::*;
    use crate::mesh::edge::EdgeKey;
    use crate::mesh::routes::BrokerIndex;

    const WAY: Option<FirstHop> = Some(FirstHop { edge: EdgeKey(0), bridge: 1 });

    /// Sends ten copies at once, which are acknowledged one by one. Returns true if a time-out came in between.
    fn times_out(target: &mut Target, now: &mut Time, bytes: usize, each_ms: u64) -> bool {
        let groups = Groups::new();
        let wanted = Wanted { broker: BrokerIndex(1), groups, plain: true, counts: true, incarnation: 1, way: WAY };
        let sequences = target.newest_sent + 1..=target.newest_sent + 10;
        for seq in sequences.clone() {
            target.add(seq, bytes, &wanted, *now).unwrap();
        }
        for seq in sequences {
            *now = now.plus_millis(each_ms);
            target.look(WAY, *now);
            if target.sent == 0 {
                return true;
            }
            target.remove_through(seq, *now, &mut smallvec::SmallVec::new());
        }
        false
    }

    #[test]
    fn large_copies_get_the_time_of_a_thin_link_unless_the_way_is_known_to_be_fast() {
        // The size and the time of earlier copies, and then those of later ones.
        for (before, (bytes, each_ms), is_late) in [
            ((100, 1), (16_384, 3_500), false),
            ((100, 1), (16_384, 9_000), true),
            ((100, 1), (100, 300), true),
            ((16_384, 1), (16_384, 300), true),
            ((16_384, 5_000), (16_384, 9_000), false),
        ] {
            let (mut target, mut now) = (Target::default(), Time::default());
            assert!(!times_out(&mut target, &mut now, before.0, before.1));
            assert_eq!(times_out(&mut target, &mut now, bytes, each_ms), is_late, "{before:?} {bytes} {each_ms}");
        }
    }
}
