//! Pauses before an edge is dialled again: back-off with jitter.

use glocal_core::limits::{DIAL_MS_MAX, DUPLICATE_NODE_MS, REDIAL_MS_MAX, REDIAL_MS_MIN};

/// Back-off between attempts to dial one edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redial {
    pause_ms: u64,
    duplicate: bool,
}

impl Default for Redial {
    fn default() -> Self {
        Self { pause_ms: REDIAL_MS_MIN, duplicate: false }
    }
}

impl Redial {
    /// Resets the back-off when the edge is up.
    pub const fn up(&mut self) {
        self.pause_ms = REDIAL_MS_MIN;
        self.duplicate = false;
    }

    /// Sets the next pause after a failed attempt or a closed bridge, which lasted for `lived_ms`. The pause
    /// doubles after a quick failure. It starts again from the minimum after a long-lived bridge, and after a dial
    /// without an answer, which has waited long enough. It is longest if another broker uses the same name
    /// (`duplicate`).
    pub fn ended(&mut self, duplicate: bool, lived_ms: u64) {
        self.duplicate = duplicate;
        self.pause_ms = if lived_ms >= DIAL_MS_MAX { REDIAL_MS_MIN } else { (self.pause_ms * 2).min(REDIAL_MS_MAX) };
    }

    /// Returns the next pause in milliseconds. `random` sets it between half and all of the back-off, so that brokers
    /// that lost the same peer do not reconnect at the same time. After a duplicate name it is never less than
    /// [`DUPLICATE_NODE_MS`].
    #[must_use]
    pub const fn pause_ms(&self, random: u64) -> u64 {
        if self.duplicate {
            return DUPLICATE_NODE_MS + random % (DUPLICATE_NODE_MS / 2 + 1);
        }
        self.pause_ms / 2 + random % (self.pause_ms / 2 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RB-45: the back-off doubles, has jitter, and has a maximum.
    #[test]
    fn pauses_double_up_to_a_cap_and_are_jittered() {
        let mut redial = Redial::default();
        let mut before = 0;
        for _ in 0..20 {
            redial.ended(false, 0);
            let least = redial.pause_ms(0);
            let most = redial.pause_ms(redial.pause_ms / 2);
            assert_eq!(most, 2 * least);
            assert!(most >= before && most <= REDIAL_MS_MAX);
            assert!((0..1000).map(|random| redial.pause_ms(random * 7919)).all(|p| (least..=most).contains(&p)));
            before = most;
        }
        assert_eq!(before, REDIAL_MS_MAX);
        redial.ended(false, REDIAL_MS_MAX + 1);
        assert_eq!(redial, Redial::default(), "one that lived starts afresh");
    }

    #[test]
    fn a_silent_peer_is_dialled_without_back_off() {
        let mut redial = Redial::default();
        for _ in 0..20 {
            redial.ended(false, DIAL_MS_MAX);
            assert!((0..1000).all(|random| redial.pause_ms(random) <= REDIAL_MS_MIN));
        }
    }

    /// RB-38: if two brokers have the same name, the second one waits for at least 30 s.
    #[test]
    fn a_duplicate_waits_for_half_a_minute_at_least() {
        let mut redial = Redial::default();
        redial.ended(true, 0);
        assert!((0..1000).map(|random| redial.pause_ms(random * 104_729)).all(|p| (30_000..=45_000).contains(&p)));
        redial.up();
        assert_eq!(redial, Redial::default());
    }
}
