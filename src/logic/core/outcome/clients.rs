//! Tracks which clients were recently refused for one cause. Each client has one entry, so a client cannot evict
//! another.

use std::collections::BTreeMap;
use std::fmt;

use crate::limits::{PROBLEM_NAMES_BYTES_MAX, PROBLEM_RECENT_MS, REFUSED_CLIENTS_MAX};
use crate::time::Time;

/// The clients of one tenant that were refused for one cause.
#[derive(Debug, Default)]
pub struct RefusedClients {
    /// Name and last refusal, by the hash of the name.
    clients: BTreeMap<u64, (String, Time)>,
    /// Time of the last refusal that was not recorded because the map was full.
    overflowed_at: Option<Time>,
}

/// Names of the clients or brokers that a problem is about. It is shown as `a, b and 7 more`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientNames {
    /// The names, sorted.
    pub names: Vec<String>,
    /// True if an unknown number of further names is missing.
    pub is_partial: bool,
}

impl RefusedClients {
    /// Records a refusal of the client whose name has this hash. `name` is called only for a new client.
    pub fn note(&mut self, hash: u64, name: impl FnOnce() -> String, now: Time) {
        if let Some((_, at)) = self.clients.get_mut(&hash) {
            *at = now;
        } else if self.clients.len() < REFUSED_CLIENTS_MAX {
            self.clients.insert(hash, (name(), now));
        } else {
            self.overflowed_at = Some(now);
        }
    }

    /// Returns the clients that were refused within [`PROBLEM_RECENT_MS`], and forgets the others.
    pub fn recent(&mut self, now: Time) -> ClientNames {
        let is_recent = |at: Time| now < at.plus_millis(PROBLEM_RECENT_MS);
        self.clients.retain(|_, (_, at)| is_recent(*at));
        let names = self.clients.values().map(|(name, _)| name.clone());
        ClientNames { is_partial: self.overflowed_at.is_some_and(is_recent), ..names.collect() }
    }

    /// Returns the time of the latest recorded refusal.
    #[must_use]
    pub fn last(&self) -> Option<Time> {
        self.clients.values().map(|(_, at)| *at).chain(self.overflowed_at).max()
    }
}

impl ClientNames {
    /// Returns true if there is no name.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.names.is_empty()
    }
}

impl FromIterator<String> for ClientNames {
    fn from_iter<I: IntoIterator<Item = String>>(names: I) -> Self {
        let mut names = Vec::from_iter(names);
        names.sort_unstable();
        names.dedup();
        Self { names, is_partial: false }
    }
}

impl fmt::Display for ClientNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut written_bytes = 0;
        let mut rest = self.names.len();
        for name in &self.names {
            let separator = if written_bytes == 0 { "" } else { ", " };
            if written_bytes > 0 && written_bytes + separator.len() + name.len() > PROBLEM_NAMES_BYTES_MAX {
                break;
            }
            write!(f, "{separator}{name}")?;
            written_bytes += separator.len() + name.len();
            rest -= 1;
        }
        match (rest, self.is_partial) {
            (_, true) => write!(f, " and at least {} more", rest + 1),
            (0, false) => Ok(()),
            (_, false) => write!(f, " and {rest} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_refusals_takes_one_entry_and_entries_end() {
        let mut refused = RefusedClients::default();
        refused.note(1, || "plant/quiet".to_owned(), Time(0));
        for _ in 0..2 * REFUSED_CLIENTS_MAX {
            refused.note(2, || "plant/loud".to_owned(), Time::from_millis(5));
        }
        assert_eq!(refused.recent(Time::from_millis(9)).to_string(), "plant/loud, plant/quiet");
        assert_eq!(refused.recent(Time::from_millis(PROBLEM_RECENT_MS)).to_string(), "plant/loud");
        assert_eq!(refused.last(), Some(Time::from_millis(5)));
    }

    #[test]
    fn a_list_that_is_cut_says_how_many_names_it_lacks() {
        let shown = |clients: usize| {
            let mut refused = RefusedClients::default();
            for number in 0..clients {
                refused.note(number as u64, || format!("plant/press-{number:06}"), Time(0));
            }
            refused.recent(Time(0)).to_string()
        };
        assert!(shown(10).ends_with(", plant/press-000009"));
        assert!(shown(50).ends_with(", plant/press-000009 and 40 more"));
        assert!(shown(2000).ends_with(&format!(" and at least {} more", REFUSED_CLIENTS_MAX - 9)));
    }
}
