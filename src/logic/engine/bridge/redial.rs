//! Computes the exponential back-off, with jitter, before a broker reconnects to another broker. It also chooses which
//! transport to try first: UDP or a tunnel.

use glocal_core::backoff::Backoff;
use glocal_core::limits::{DIAL_MS_MAX, DUPLICATE_NODE_MS, METERED_RETRY_DIVISOR, METERED_RETRY_MS_MAX, REDIAL_MS_MAX};
use glocal_core::time::Time;

use crate::limits::{TUNNEL_FIRST_MS, TUNNEL_FIRST_MS_MAX};

/// First pause before an edge is dialled again, in milliseconds.
const REDIAL_MS_MIN: u64 = 100;
/// Lifetime below which a bridge over UDP that falls silent counts as blocked by a firewall, in milliseconds.
const UDP_SHORT_LIFE_MS: u64 = 30_000;
/// Number of such bridges in a row after which dials try the tunnel first.
const UDP_SHORT_LIVES_MAX: u32 = 3;
/// Time after which a bridge in a tunnel first tries UDP again, in milliseconds. It doubles with each trial.
const UDP_TRIAL_MS_MIN: u64 = 5_000;
/// Longest time between two such trials, in milliseconds.
const UDP_TRIAL_MS_MAX: u64 = 240_000;

/// Divisor of the pause of a metered edge: jitter shortens the pause by at most that part.
const METERED_JITTER_DIVISOR: u64 = 4;

const REDIAL_MS: Backoff<u64> = Backoff { first: REDIAL_MS_MIN, longest: REDIAL_MS_MAX };
const TUNNEL_PREFERENCE_MS: Backoff<u64> = Backoff { first: TUNNEL_FIRST_MS, longest: TUNNEL_FIRST_MS_MAX };
const UDP_TRIAL_MS: Backoff<u64> = Backoff { first: UDP_TRIAL_MS_MIN, longest: UDP_TRIAL_MS_MAX };

/// Back-off between attempts to dial one edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redial {
    pause_ms: u64,
    /// True if another broker used this broker's name in the last attempt.
    has_duplicate_name: bool,
    /// Time for which the edge has had no bridge that lasted, in milliseconds.
    failing_ms: u64,
    /// Number of bridges over UDP in a row that fell silent soon after their start.
    short_lives: u32,
    tunnel_first_until: Time,
    /// Length of the next time in which dials prefer the tunnel.
    tunnel_first_ms: u64,
}

impl Default for Redial {
    fn default() -> Self {
        Self {
            pause_ms: REDIAL_MS_MIN,
            has_duplicate_name: false,
            failing_ms: 0,
            short_lives: 0,
            tunnel_first_until: Time(0),
            tunnel_first_ms: TUNNEL_FIRST_MS,
        }
    }
}

impl Redial {
    /// Resets the back-off when the edge is up.
    pub const fn on_up(&mut self) {
        self.pause_ms = REDIAL_MS_MIN;
        self.has_duplicate_name = false;
        self.failing_ms = 0;
    }

    /// Sets the next pause after a failed attempt or a closed bridge, which lasted for `lived_ms`. The pause
    /// doubles after a quick failure. It starts again from the minimum after a long-lived bridge, and after a dial
    /// without a response, which has waited long enough. It is longest if another broker uses the same name
    /// (`duplicate`).
    pub fn on_closed(&mut self, duplicate: bool, lived_ms: u64) {
        self.has_duplicate_name = duplicate;
        self.pause_ms = if lived_ms >= DIAL_MS_MAX { REDIAL_MS_MIN } else { REDIAL_MS.after(self.pause_ms) };
    }

    /// Returns the next pause of a metered edge, after an attempt or a bridge that lasted for `lived_ms`. It grows with
    /// the length of the outage, also if the peer is silent, because each dial costs money. After a short outage, the
    /// edge reconnects as quickly as other edges.
    pub fn metered_pause_ms(&mut self, lived_ms: u64, random: u64) -> u64 {
        self.failing_ms = if lived_ms >= UDP_SHORT_LIFE_MS { 0 } else { self.failing_ms.saturating_add(lived_ms) };
        let longest_ms = (self.failing_ms / METERED_RETRY_DIVISOR).min(METERED_RETRY_MS_MAX);
        let pause_ms = self.pause_ms(random).max(longest_ms - random % (longest_ms / METERED_JITTER_DIVISOR + 1));
        self.failing_ms = self.failing_ms.saturating_add(pause_ms);
        pause_ms
    }

    /// Notes the end of a bridge over UDP. Returns true if dials begin to prefer the tunnel. That follows several
    /// short-lived bridges, because some firewalls pass a handshake and drop what follows. Only silence counts: a peer
    /// that restarts or refuses says nothing about the path.
    pub fn on_udp_closed(&mut self, fell_silent: bool, began: Time, now: Time) -> bool {
        if now >= began.plus_millis(UDP_SHORT_LIFE_MS) {
            self.short_lives = 0;
            self.tunnel_first_ms = TUNNEL_FIRST_MS;
        } else if fell_silent {
            self.short_lives += 1;
        }
        if self.short_lives < UDP_SHORT_LIVES_MAX {
            return false;
        }
        self.short_lives = 0;
        self.tunnel_first_until = now.plus_millis(self.tunnel_first_ms);
        self.tunnel_first_ms = TUNNEL_PREFERENCE_MS.after(self.tunnel_first_ms);
        true
    }

    /// Returns the time that a bridge in a tunnel waits before it tries UDP again, after `trials` that have failed.
    #[must_use]
    pub fn udp_trial_ms(&self, trials: u32, now: Time) -> u64 {
        let pause_ms = UDP_TRIAL_MS.nth(trials);
        pause_ms.max(self.tunnel_first_until.micros_since(now).div_ceil(1_000))
    }

    /// Notes that a working tunnel is given up for UDP. If that bridge has a short life, the tunnel is preferred at
    /// once.
    pub const fn on_tunnel_left(&mut self) {
        self.short_lives = UDP_SHORT_LIVES_MAX - 1;
    }

    /// Returns true if a dial must try the tunnel before UDP.
    #[must_use]
    pub fn prefers_tunnel(&self, now: Time) -> bool {
        now < self.tunnel_first_until
    }

    /// Returns the next pause in milliseconds. `random` sets it between half and all of the back-off, so that brokers
    /// that lost the same peer do not reconnect at the same time. After a duplicate name it is never less than
    /// [`DUPLICATE_NODE_MS`].
    #[must_use]
    pub const fn pause_ms(&self, random: u64) -> u64 {
        if self.has_duplicate_name {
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
            redial.on_closed(false, 0);
            let least = redial.pause_ms(0);
            let most = redial.pause_ms(redial.pause_ms / 2);
            assert_eq!(most, 2 * least);
            assert!(most >= before && most <= REDIAL_MS_MAX);
            assert!((0..1000).map(|random| redial.pause_ms(random * 7919)).all(|p| (least..=most).contains(&p)));
            before = most;
        }
        assert_eq!(before, REDIAL_MS_MAX);
        redial.on_closed(false, REDIAL_MS_MAX + 1);
        assert_eq!(redial, Redial::default(), "one that lived starts afresh");
    }

    #[test]
    fn a_silent_peer_is_dialled_without_back_off() {
        let mut redial = Redial::default();
        for _ in 0..20 {
            redial.on_closed(false, DIAL_MS_MAX);
            assert!((0..1000).all(|random| redial.pause_ms(random) <= REDIAL_MS_MIN));
        }
    }

    #[test]
    fn a_metered_edge_is_dialled_rarely_in_a_long_outage_and_at_once_after_a_bridge() {
        // A silent peer, and one that refuses.
        for lived_ms in [DIAL_MS_MAX, 100] {
            let mut redial = Redial::default();
            let (mut now_ms, mut dials) = (0, 0);
            while now_ms < 86_400_000 {
                redial.on_closed(false, lived_ms);
                let pause_ms = redial.metered_pause_ms(lived_ms, dials * 7919);
                assert!(pause_ms <= if now_ms < 30_000 { REDIAL_MS_MAX } else { METERED_RETRY_MS_MAX });
                now_ms += lived_ms + pause_ms;
                dials += 1;
            }
            assert!(dials < 2_100, "{dials}");
            redial.on_closed(false, UDP_SHORT_LIFE_MS);
            assert!(redial.metered_pause_ms(UDP_SHORT_LIFE_MS, 1) <= REDIAL_MS_MIN);
        }
    }

    /// Ends bridges over UDP one after another, each with its seconds and its silence. Returns the time after the last
    /// one.
    fn live(redial: &mut Redial, lives: &[(u64, bool)]) -> Time {
        lives.iter().fold(Time(0), |began, (seconds, fell_silent)| {
            let now = began.plus_millis(seconds * 1_000);
            assert_eq!(redial.on_udp_closed(*fell_silent, began, now), redial.prefers_tunnel(now));
            redial.on_closed(false, seconds * 1_000);
            now
        })
    }

    #[test]
    fn three_short_lives_prefer_the_tunnel_for_an_hour() {
        let mut redial = Redial::default();
        let now = live(&mut redial, &[(5, true), (29, true), (1, false), (3, true)]);
        redial.on_up();
        assert!(redial.prefers_tunnel(now.plus_millis(3_599_999)));
        let later = now.plus_millis(3_600_000);
        assert!(!redial.prefers_tunnel(later));
        assert!(!redial.on_udp_closed(true, later, later), "the count begins afresh");
    }

    #[test]
    fn a_tunnel_tries_udp_within_five_minutes_and_ever_more_rarely_if_that_cuts_the_edge() {
        let mut redial = Redial::default();
        let seconds = [0, 1, 5, 6, u32::MAX].map(|trials| redial.udp_trial_ms(trials, Time(1)) / 1_000);
        assert_eq!(seconds, [5, 10, 160, 240, 240]);

        let mut now = Time(0);
        for hours in [1, 2, 4, 8, 16, 24, 24] {
            redial.on_tunnel_left();
            assert!(redial.on_udp_closed(true, now, now));
            assert_eq!(redial.udp_trial_ms(0, now), hours * 3_600_000);
            now = now.plus_millis(hours * 3_600_000);
        }
        redial.on_tunnel_left();
        let later = now.plus_millis(UDP_SHORT_LIFE_MS);
        assert!(!redial.on_udp_closed(true, now, later), "UDP has worked");
        redial.on_tunnel_left();
        assert!(redial.on_udp_closed(true, later, later));
        assert_eq!(redial.udp_trial_ms(0, later), TUNNEL_FIRST_MS);
    }

    #[test]
    fn a_long_life_or_a_peer_that_closes_leaves_udp_first() {
        for lives in [[(5, true), (5, true), (30, true), (5, true), (5, true)], [(1, false); 5]] {
            let mut redial = Redial::default();
            let now = live(&mut redial, &lives);
            assert!(!redial.prefers_tunnel(now));
        }
    }

    /// RB-38: if two brokers have the same name, the second one waits for at least 30 s.
    #[test]
    fn a_duplicate_waits_for_half_a_minute_at_least() {
        let mut redial = Redial::default();
        redial.on_closed(true, 0);
        assert!((0..1000).map(|random| redial.pause_ms(random * 104_729)).all(|p| (30_000..=45_000).contains(&p)));
        redial.on_up();
        assert_eq!(redial, Redial::default());
    }
}
