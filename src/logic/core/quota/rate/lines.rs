//! Rate limits for log lines that many sessions cause together, and each tenant's record of its recent refusals.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::TokenBucket;
use crate::deny::Deny;
use crate::limits::{CONNECTION_LOGS_PER_SECOND, DENY_LOGS_PER_SECOND, LOG_SUMMARY_MS, WITHHELD_LOG_LINES_MAX};
use crate::outcome::{ClientNames, FailingPublishers, RefusedClients};
use crate::time::Time;

/// Limiter for log lines per second, shared by any number of callers. It counts omitted lines.
#[derive(Debug)]
pub struct LineLimit {
    bucket: Mutex<TokenBucket>,
    omitted: AtomicU64,
}

impl LineLimit {
    /// Returns a limiter for `per_second` lines per second, with a burst of the same size.
    #[must_use]
    pub fn new(per_second: u32) -> Self {
        let bucket = TokenBucket::new(per_second.into(), per_second.into(), Time(0));
        Self { bucket: Mutex::new(bucket), omitted: AtomicU64::new(0) }
    }

    /// Returns true if a line may be written now. Otherwise it is counted as omitted.
    pub fn allow(&self, now: Time) -> bool {
        let allowed = self.bucket.lock().take(1, now).is_ok();
        if !allowed {
            self.omitted.fetch_add(1, Ordering::Relaxed);
        }
        allowed
    }

    /// Returns the number of lines omitted since the last call.
    pub fn take_omitted(&self) -> u64 {
        self.omitted.swap(0, Ordering::Relaxed)
    }
}

/// Limiter for one log line in each [`LOG_SUMMARY_MS`]. It takes no lock, so it may be checked for every message.
#[derive(Debug, Default)]
pub struct RareLine {
    /// Earliest time of the next line.
    next: AtomicU64,
}

impl RareLine {
    /// Returns true if a line may be written now.
    pub fn allow(&self, now: Time) -> bool {
        let postpone = |next: u64| if now.0 >= next { Some(now.plus_millis(LOG_SUMMARY_MS).0) } else { None };
        self.next.fetch_update(Ordering::Relaxed, Ordering::Relaxed, postpone).is_ok()
    }
}

/// Buffer for the log lines of code without I/O, until the node writes them.
#[derive(Debug, Default)]
pub struct WaitingLines(Mutex<Vec<String>>);

impl WaitingLines {
    /// Adds a line, unless [`WITHHELD_LOG_LINES_MAX`] are waiting.
    pub fn push(&self, line: String) {
        let mut lines = self.0.lock();
        if lines.len() < WITHHELD_LOG_LINES_MAX {
            lines.push(line);
        }
    }

    /// Removes and returns all lines.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

/// Limits for the log lines that all sessions of one tenant cause.
#[derive(Debug)]
pub struct TenantLines {
    /// DENY lines.
    pub denials: LineLimit,
    /// ALLOW lines.
    pub allowances: LineLimit,
    /// Lines about opened and closed sessions.
    pub connections: LineLimit,
    /// Lines about messages that a rule withholds.
    pub withheld: RareLine,
    /// Lines about frames with a missing or wrong seal.
    pub seals: RareLine,
    /// Clients whose messages are never delivered.
    pub publishers: FailingPublishers,
    /// Agent and subject of the last DENY line for each reason.
    last_refusals: Mutex<BTreeMap<Deny, String>>,
    /// Clients that a limit has refused, by the reason, and by whether they were within their shares.
    refused_clients: Mutex<BTreeMap<(Deny, bool), RefusedClients>>,
}

impl TenantLines {
    /// Notes that a limit has refused the client whose name has this hash. `cause` is the reason, and whether the
    /// client was within its share.
    pub(crate) fn note_client(&self, cause: (Deny, bool), hash: u64, name: impl FnOnce() -> String, now: Time) {
        self.refused_clients.lock().entry(cause).or_default().note(hash, name, now);
    }

    /// Returns the clients that a limit has recently refused, within or above their shares, and the time of the last
    /// refusal.
    pub fn refused_clients(&self, reason: Deny, is_within_share: bool, now: Time) -> Option<(ClientNames, Time)> {
        let mut refused = self.refused_clients.lock();
        let clients = refused.get_mut(&(reason, is_within_share))?;
        let names = clients.recent(now);
        if names.is_empty() {
            return None;
        }
        Some((names, clients.last()?))
    }

    /// Records a logged refusal for the dashboard.
    pub(crate) fn note_refusal(&self, reason: Deny, text: String) {
        self.last_refusals.lock().insert(reason, text);
    }

    /// Returns the text of the last recorded refusal with this reason.
    pub fn last_refusal(&self, reason: Deny) -> Option<String> {
        self.last_refusals.lock().get(&reason).cloned()
    }
}

impl Default for TenantLines {
    fn default() -> Self {
        Self {
            denials: LineLimit::new(DENY_LOGS_PER_SECOND),
            allowances: LineLimit::new(DENY_LOGS_PER_SECOND),
            connections: LineLimit::new(CONNECTION_LOGS_PER_SECOND),
            withheld: RareLine::default(),
            seals: RareLine::default(),
            publishers: FailingPublishers::default(),
            last_refusals: Mutex::default(),
            refused_clients: Mutex::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rare_line_is_allowed_at_once_and_then_after_each_interval() {
        let line = RareLine::default();
        let times = [0, 1, LOG_SUMMARY_MS - 1, LOG_SUMMARY_MS, LOG_SUMMARY_MS + 1];
        assert_eq!(times.map(|ms| line.allow(Time::from_millis(ms))), [true, false, false, true, false]);
    }

    #[test]
    fn lines_above_the_limit_are_counted_once() {
        let limit = LineLimit::new(2);
        let allowed = (0..10).filter(|_| limit.allow(Time(5))).count();
        assert_eq!((allowed, limit.take_omitted(), limit.take_omitted()), (2, 8, 0));
        assert!(limit.allow(Time(5 + 500_000)) && !limit.allow(Time(5 + 500_001)));
    }
}
