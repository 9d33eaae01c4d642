//! Decides when a session ends while its broker shuts down.
//!
//! The session first gets its share of `lame_duck_ms`, in which its client may move to another broker. Then it loses its
//! subscriptions, so that its queue stops growing, and new jobs go to other members. It stays open while its client
//! reads that queue, because the publishers may have acknowledgements for these messages. When it closes, the jobs
//! that are left pass to other members.

use glocal_config::Config;
use glocal_core::limits::{RELIABLE_TICK_MS, SLOW_CONSUMER_MS_MAX};
use glocal_core::time::Time;
use glocal_engine::deliver::drain::patience_ms;
use glocal_engine::driver::Members;

/// Next step of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Continue,
    Unsubscribe,
    Close,
}

/// Progress of one session's shutdown.
#[derive(Debug)]
pub(super) struct Shutdown {
    /// Time of the next call of [`Self::step`].
    pub(super) due_at: Time,
    pub(super) ends_at: Time,
    /// Earlier end for a member of a queue group, which needs time to pass its jobs on.
    member_ends_at: Time,
    pub(super) members: Members,
    /// Time at which the client last read something. It is `None` while the session has its subscriptions.
    read_at: Option<Time>,
}

impl Shutdown {
    pub(super) fn begin(config: &Config, session: u64, now: Time) -> Self {
        Self {
            due_at: now.plus_millis(delay_ms(config.lame_duck_ms, session)),
            ends_at: now.plus_millis(config.lame_duck_ms + patience_ms(config.drain_ms)),
            member_ends_at: now.plus_millis(config.lame_duck_ms + patience_ms(patience_ms(config.drain_ms))),
            members: Members::default(),
            read_at: None,
        }
    }

    /// Returns the step at the time [`Self::due_at`]. `has_read` is true if the client has read since the last call.
    pub(super) fn step(&mut self, has_backlog: bool, has_read: bool, now: Time) -> Step {
        self.due_at = now.plus_millis(RELIABLE_TICK_MS);
        let Some(read_at) = &mut self.read_at else {
            // Publishers may still use the old routing table, so even an empty queue gets one more check.
            self.read_at = Some(now);
            return Step::Unsubscribe;
        };
        if has_read {
            *read_at = now;
        }
        let ends_at = if self.members.is_empty() { self.ends_at } else { self.member_ends_at };
        let waits_until = read_at.plus_millis(SLOW_CONSUMER_MS_MAX).min(ends_at);
        if has_backlog && now < waits_until { Step::Continue } else { Step::Close }
    }
}

/// Returns the time after which a session loses its subscriptions, in milliseconds: between half and all of
/// `lame_duck_ms`. This prevents all clients from connecting to one neighbour at once.
const fn delay_ms(lame_duck_ms: u64, session: u64) -> u64 {
    let half = lame_duck_ms / 2;
    // Knuth's multiplicative hash spreads consecutive session numbers evenly. The shift drops its low bits, which have
    // a pattern.
    half + (session.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 11) % (lame_duck_ms - half + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time at which a session with a backlog closes, if its client reads until `reads_until_ms`.
    fn closes_at_ms(reads_until_ms: u64) -> u64 {
        let (ends_at, member_ends_at, members) = (Time::from_millis(18_000), Time(0), Members::default());
        let mut shutdown = Shutdown { due_at: Time(0), ends_at, member_ends_at, members, read_at: None };
        assert_eq!(shutdown.step(false, false, Time(0)), Step::Unsubscribe);
        loop {
            let now = shutdown.due_at;
            if shutdown.step(true, now.as_millis() <= reads_until_ms, now) == Step::Close {
                return now.as_millis();
            }
        }
    }

    #[test]
    fn a_backlog_delays_the_end_only_while_the_client_reads() {
        assert_eq!([0, 7_000, 60_000].map(closes_at_ms), [5_000, 12_000, 18_000]);
    }

    #[test]
    fn a_leaving_node_lets_its_clients_go_over_half_of_its_time() {
        let times: Vec<u64> = (1..=1000).map(|session| delay_ms(2000, session)).collect();
        assert!(times.iter().all(|t| (1000..=2000).contains(t)));
        for tenth in 0..10 {
            let from = 1000 + tenth * 100;
            let share = times.iter().filter(|t| (from..from + 100).contains(*t)).count();
            assert!((50..150).contains(&share), "{share} of 1000 in one tenth");
        }
        assert_eq!(delay_ms(0, 7), 0);
    }
}
