//! Tracks the clients whose messages are never delivered, because they have no receiver or the rules refuse them all.
//! Both cases usually mean a mistyped topic.
//!
//! Entries belong to client identities and not to sessions, because MQTT 3.1.1 closes the connection at each refusal.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::deny::Deny;
use crate::limits::{PROBLEM_RECENT_MS, RAW_BYTES_MAX, REFUSED_CLIENTS_MAX};
use crate::time::Time;

/// Number of consecutive refusals after which a client is listed. A single mistyped command is not a problem.
const REFUSALS_MIN: u32 = 3;
/// Time for which a client with both accepted and refused publishes counts as working, in milliseconds.
const WORKING_GRACE_MS: u64 = 5 * 60 * 1000;
/// Time for which refusals accumulate, in milliseconds. Some devices publish only once an hour.
const REFUSALS_KEPT_MS: u64 = 24 * 60 * 60 * 1000;
/// Time after which another subject replaces an example that has not recurred, in milliseconds. Each change causes a
/// new health report.
const EXAMPLE_HOLD_MS: u64 = 5 * 60 * 1000;

/// A client whose messages are never delivered.
#[derive(Clone, Debug)]
pub struct FailingPublisher {
    /// The client's identity, as `<region>/<name>`.
    pub client: String,
    /// An example of the undelivered subjects, as the client wrote it.
    pub subject: Box<[u8]>,
    /// Time of the last message with this subject.
    pub at: Time,
}

/// The failing publishers of one tenant, by the hashes of their identities. Each list has at most
/// [`REFUSED_CLIENTS_MAX`].
#[derive(Debug, Default)]
pub struct FailingPublishers {
    unreceived: Mutex<BTreeMap<u64, FailingPublisher>>,
    refused: Mutex<BTreeMap<u64, Refusals>>,
    /// Number of runs of refusals that have begun. While it stays the same, accepted publishes need no lock.
    runs: AtomicU64,
}

/// Current run of refusals of one client.
#[derive(Debug)]
struct Refusals {
    example: FailingPublisher,
    /// Number of refusals since the last accepted publish.
    count: u32,
    /// Time until which the client counts as working despite its refusals.
    working_until: Time,
    /// Epoch of the policy in which the run began.
    policy_epoch: u64,
}

impl FailingPublishers {
    /// Records an acknowledged message that reached no stream and no subscriber. `name` is called only for a new
    /// client.
    pub fn note_unreceived(&self, hash: u64, name: impl FnOnce() -> String, subject: &[u8], now: Time) {
        let mut all = self.unreceived.lock();
        if let Some(known) = all.get_mut(&hash) {
            known.refresh(subject, now);
        } else if all.len() < REFUSED_CLIENTS_MAX {
            all.insert(hash, FailingPublisher::new(name(), subject, now));
        }
    }

    /// Returns the clients whose recent messages had no receiver. Forgets those for whose subject `is_repaired` returns
    /// true.
    pub fn unreceived(&self, is_repaired: impl Fn(&[u8]) -> bool, now: Time) -> Vec<FailingPublisher> {
        // The searches of `is_repaired` must not hold up publishers.
        let all = self.unreceived.lock().clone();
        let mut listed = Vec::new();
        for (hash, known) in all {
            if known.is_within(PROBLEM_RECENT_MS, now) && !is_repaired(&known.subject) {
                listed.push(known);
            } else {
                self.unreceived.lock().remove(&hash);
            }
        }
        listed
    }

    /// Records a refused publish, if its subject is the cause. Exceeded limits are reported as separate problems.
    pub fn note_refused(
        &self,
        hash: u64,
        name: impl FnOnce() -> String,
        subject: &[u8],
        reason: Deny,
        policy_epoch: u64,
        now: Time,
    ) {
        let is_by_rule = matches!(reason, Deny::NotInAllowList | Deny::DenyList);
        let is_by_name = matches!(reason, Deny::MalformedName | Deny::ReservedTopic);
        // Client libraries send optional API requests, whose refusal is harmless.
        if !(is_by_rule || is_by_name) || subject.starts_with(b"$JS.") {
            return;
        }
        let mut all = self.refused.lock();
        match all.get_mut(&hash) {
            Some(known) if known.count > 0 => {
                known.count = known.count.saturating_add(1);
                known.example.refresh(subject, now);
            }
            known => {
                // An entry without refusals means that a publish was accepted. That counts only under the current
                // rules.
                let is_working = known.is_some_and(|known| known.policy_epoch == policy_epoch);
                if all.len() >= REFUSED_CLIENTS_MAX && !all.contains_key(&hash) {
                    return;
                }
                let working_until = if is_working { now.plus_millis(WORKING_GRACE_MS) } else { now };
                let example = FailingPublisher::new(name(), subject, now);
                all.insert(hash, Refusals { example, count: 1, working_until, policy_epoch });
                self.runs.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Records an accepted publish of the client with this hash. `seen_runs` is the session's copy of the number of
    /// runs, initially 0.
    #[inline]
    pub fn note_accepted(&self, hash: u64, seen_runs: &mut u64) {
        let runs = self.runs.load(Ordering::Relaxed);
        if runs == *seen_runs {
            return;
        }
        *seen_runs = runs;
        if let Some(known) = self.refused.lock().get_mut(&hash) {
            known.count = 0;
        }
    }

    /// Returns the clients whose recent publishes were all refused.
    pub fn refused(&self, now: Time) -> Vec<FailingPublisher> {
        let mut all = self.refused.lock();
        // A full map forgets its entries sooner, to free space for new clients.
        let kept_ms = if all.len() < REFUSED_CLIENTS_MAX { REFUSALS_KEPT_MS } else { PROBLEM_RECENT_MS };
        all.retain(|_, known| known.example.is_within(kept_ms, now));
        let mut failing = Vec::new();
        for known in all.values() {
            let is_failing = known.count >= REFUSALS_MIN && known.example.at >= known.working_until;
            if is_failing && known.example.is_within(PROBLEM_RECENT_MS, now) {
                failing.push(known.example.clone());
            }
        }
        failing
    }
}

impl FailingPublisher {
    fn new(client: String, subject: &[u8], now: Time) -> Self {
        Self { client, subject: truncated(subject).into(), at: now }
    }

    fn refresh(&mut self, subject: &[u8], now: Time) {
        if *self.subject == *truncated(subject) {
            self.at = now;
        } else if !self.is_within(EXAMPLE_HOLD_MS, now) {
            self.subject = truncated(subject).into();
            self.at = now;
        }
    }

    fn is_within(&self, millis: u64, now: Time) -> bool {
        now < self.at.plus_millis(millis)
    }
}

/// Truncates a subject to [`RAW_BYTES_MAX`], because a malformed subject can have any length.
fn truncated(subject: &[u8]) -> &[u8] {
    subject.get(..RAW_BYTES_MAX).unwrap_or(subject)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRESS: u64 = 1;
    const DRILL: u64 = 2;

    #[test]
    fn a_client_is_listed_only_while_none_of_its_publishes_is_accepted() {
        let publishers = FailingPublishers::default();
        let is_listed_after = |count, policy_epoch, millis| {
            let now = Time::from_millis(millis);
            for _ in 0..count {
                publishers.note_refused(PRESS, String::new, b"a.b", Deny::NotInAllowList, policy_epoch, now);
            }
            !publishers.refused(now).is_empty()
        };
        let mut seen_runs = 0;
        assert!(!is_listed_after(2, 1, 0));
        assert!(is_listed_after(1, 1, 0));
        publishers.note_accepted(DRILL, &mut 0);
        assert!(is_listed_after(0, 1, 0));
        publishers.note_accepted(PRESS, &mut seen_runs);
        assert!(!is_listed_after(9, 1, 0), "some of its topics work");
        assert!(is_listed_after(1, 1, WORKING_GRACE_MS));
        publishers.note_accepted(PRESS, &mut seen_runs);
        assert!(is_listed_after(3, 2, WORKING_GRACE_MS), "new rules refuse all of them");
        assert!(!is_listed_after(0, 2, WORKING_GRACE_MS + PROBLEM_RECENT_MS));
    }

    #[test]
    fn the_lists_are_limited_and_keep_their_examples() {
        let publishers = FailingPublishers::default();
        for client in 0..=REFUSED_CLIENTS_MAX as u64 {
            for subject in [b"a", b"b", b"c"] {
                publishers.note_unreceived(client, String::new, subject, Time(0));
                publishers.note_refused(client, String::new, subject, Deny::DenyList, 1, Time(0));
            }
        }
        assert_eq!(publishers.refused(Time(0)).len(), REFUSED_CLIENTS_MAX);
        assert_eq!(publishers.unreceived(|subject| subject != b"a", Time(0)).len(), REFUSED_CLIENTS_MAX);
        assert!(publishers.unreceived(|_| false, Time::from_millis(PROBLEM_RECENT_MS)).is_empty());
    }
}
