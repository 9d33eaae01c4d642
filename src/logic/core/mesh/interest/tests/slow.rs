//! Interest over a path that delays messages for seconds or minutes, but loses none.

use std::collections::VecDeque;

use super::*;
use crate::limits::{INTEREST_LISTINGS_MAX, INTEREST_PROBE_MS};
use crate::mesh::interest::pulled::Trust;

#[derive(Default)]
struct SlowPath {
    pair: Pair,
    /// Delay in each direction, in milliseconds.
    delay_ms: u64,
    queue: VecDeque<(Time, Vec<Pull>, Vec<Update>)>,
    sent_entries: usize,
}

impl SlowPath {
    fn with_filters(count: usize) -> Self {
        let mut path = Self::default();
        (0..count).for_each(|n| path.pair.change(true, &format!("n{n}")));
        path
    }

    fn pass_seconds(&mut self, seconds: u64) {
        let pair = &mut self.pair;
        for _ in 0..seconds * 10 {
            pair.pass(100);
            let arrival = pair.now.plus_millis(self.delay_ms);
            self.sent_entries += pair.updates.iter().map(|update| update.changes.len()).sum::<usize>();
            self.queue.push_back((arrival, std::mem::take(&mut pair.pulls), std::mem::take(&mut pair.updates)));
            while self.queue.front().is_some_and(|(arrival, ..)| *arrival <= pair.now) {
                let (_, pulls, updates) = self.queue.pop_front().unwrap();
                pulls.into_iter().for_each(|pull| pair.ask(pull));
                updates.into_iter().for_each(|update| pair.tell(update));
            }
        }
    }
}

#[test]
fn a_list_crosses_a_slow_path_once() {
    for delay_ms in [700, 5_000, 90_000] {
        let mut path = SlowPath { delay_ms, ..SlowPath::with_filters(1_000) };
        path.pass_seconds(600);
        path.pair.check();
        assert_eq!((path.sent_entries, path.pair.next), (1_000, 1), "{delay_ms} ms");
    }
}

#[test]
fn late_responses_never_widen_the_traffic() {
    for delay_ms in [700, 5_000, 90_000] {
        let mut path = SlowPath::with_filters(10);
        path.pass_seconds(5);
        path.delay_ms = delay_ms;
        path.pair.change(true, "new");
        for second in 0..600 {
            path.pass_seconds(1);
            let trust = path.pair.pulled.trust();
            let has_expired = delay_ms > INTEREST_LEASE_MS && trust == Trust::Unconfirmed;
            assert!(trust == Trust::Current || has_expired, "{trust:?} after {second} s with {delay_ms} ms");
        }
        path.pair.check();
        assert!(path.pair.sent < 300, "{} messages with {delay_ms} ms", path.pair.sent);
    }
}

#[test]
fn slow_pullers_do_not_keep_a_list_from_others() {
    let Pair { local, mut streams, .. } = SlowPath::with_filters(2_000).pair;
    let pull = Pull { stream: 1, received: 0, have: Sum::default(), end: false };
    let last = u32::try_from(INTEREST_LISTINGS_MAX).unwrap();
    for puller in 0..=last {
        streams.pull(BrokerIndex(puller), pull, &local, Time(0), usize::MAX);
    }
    let mut serves_last = |now| {
        streams.tick(now);
        streams.send(&local, now).iter().any(|(puller, _)| puller.0 == last)
    };
    assert!(!serves_last(Time(0)));
    assert!(serves_last(Time::from_millis(INTEREST_PROBE_MS)));
}
