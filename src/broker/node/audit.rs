//! The audit log, or *record of changes*: log lines that say who has changed what.
//!
//! The lines have the target [`TARGET`], which `log_level` does not suppress. A client cannot hide a change in a flood
//! of other changes: beyond the limits, lines are joined or summarised, and each still names its author.

use std::collections::BTreeMap;

use glocal_core::name::TenantId;
use glocal_core::text::printable;
use glocal_core::time::UnixTime;
use glocal_os::clock::unix_now;
use glocal_stream::keeper::{Removal, RemovalKind};
use parking_lot::Mutex;

use crate::limits::REMOVAL_LINES_MAX;

/// Maximum number of log lines for one change. A larger change has several items in each line.
const CHANGE_LINES_MAX: usize = 100;

/// The `tracing` target of audit lines.
pub const TARGET: &str = "glocal::changes";

/// Logs the items of a change that `by` has made at the time `at`. Returns the number of lines.
pub fn log(by: &str, at: UnixTime, items: &[String]) -> usize {
    let by = printable(by.as_bytes());
    let lines = items.chunks(items.len().div_ceil(CHANGE_LINES_MAX).max(1));
    let count = lines.len();
    for line in lines {
        let what = printable(line.join("; ").as_bytes());
        tracing::info!(target: TARGET, parent: None, by, %at, "change: {what}");
    }
    count
}

/// Logs a change of one item, with the current time.
pub fn log_now(by: &str, what: String) {
    log(by, unix_now(), &[what]);
}

/// Deletions and purges of streams since the last summary, by tenant.
#[derive(Debug, Default)]
pub struct Removals(Mutex<BTreeMap<TenantId, Recent>>);

/// Removals of one tenant in the current interval.
#[derive(Debug, Default)]
struct Recent {
    logged: usize,
    /// Sums of the removals that got no log line of their own, by client and stream. `None` stands for the streams that
    /// exceed the limit.
    sums: BTreeMap<(String, Option<String>), Sum>,
}

#[derive(Debug, Default)]
struct Sum {
    deletions: u64,
    purges: u64,
}

impl Removals {
    /// Logs a committed removal, or keeps it for the next summary.
    pub(crate) fn record(&self, tenant: &TenantId, removal: Removal) {
        let single = self.0.lock().entry(tenant.clone()).or_default().admit_or_sum(removal);
        if let Some(removal) = single {
            log_now(&removal.by, describe(tenant, &removal));
        }
    }

    /// Logs the sums, and begins the next interval.
    pub(crate) fn summarise(&self) {
        let all = std::mem::take(&mut *self.0.lock());
        for (tenant, recent) in all {
            for ((by, stream), Sum { deletions, purges }) in recent.sums {
                let streams = match stream {
                    Some(name) => format!("stream {name}"),
                    None => "further streams".to_owned(),
                };
                log_now(&by, format!("{streams} of {tenant}: {deletions} deletions and {purges} purges more"));
            }
        }
    }
}

impl Recent {
    /// Returns the removal if it gets a line of its own. Otherwise adds it to a sum.
    fn admit_or_sum(&mut self, removal: Removal) -> Option<Removal> {
        if self.logged < REMOVAL_LINES_MAX {
            self.logged += 1;
            return Some(removal);
        }
        let mut key = (removal.by, Some(removal.stream));
        if self.sums.len() >= REMOVAL_LINES_MAX && !self.sums.contains_key(&key) {
            key.1 = None;
        }
        let sum = self.sums.entry(key).or_default();
        match removal.kind {
            RemovalKind::Deletion { .. } => sum.deletions += 1,
            RemovalKind::Purge { .. } | RemovalKind::Rollup => sum.purges += 1,
        }
        None
    }
}

fn describe(tenant: &TenantId, Removal { stream, kind, .. }: &Removal) -> String {
    match kind {
        RemovalKind::Deletion { messages } => format!("deleted stream {stream} of {tenant} with {messages} messages"),
        RemovalKind::Purge { filter, messages } => {
            let under = if filter.is_empty() { String::new() } else { format!(" under {filter}") };
            format!("purged stream {stream} of {tenant}: {messages} messages{under}")
        }
        RemovalKind::Rollup => format!("purged stream {stream} of {tenant} by a publish with Nats-Rollup: all"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_purges_has_a_limit_and_hides_nobody() {
        let mut recent = Recent::default();
        let purge = |number| Removal { stream: format!("s{number}"), by: "flood".into(), kind: RemovalKind::Rollup };
        assert_eq!((0..10_000).filter_map(|number| recent.admit_or_sum(purge(number))).count(), REMOVAL_LINES_MAX);
        let deletion = Removal { by: "other".into(), kind: RemovalKind::Deletion { messages: 1 }, ..purge(0) };
        assert_eq!(recent.admit_or_sum(deletion), None);

        assert_eq!(recent.sums.len(), REMOVAL_LINES_MAX + 2);
        assert_eq!(recent.sums[&("other".to_owned(), None)].deletions, 1);
        assert_eq!(recent.sums.values().map(|sum| sum.purges).sum::<u64>(), 10_000 - REMOVAL_LINES_MAX as u64);
    }

    #[test]
    fn a_large_change_has_a_limited_number_of_lines() {
        let lines = [0, 3, 10_000].map(|items| log("me", UnixTime(0), &vec![String::new(); items]));
        assert_eq!(lines, [0, 3, CHANGE_LINES_MAX]);
    }
}
