//! Builds the web page's list of problems that need the operator's attention, each with its cause and the next command.
//!
//! Of each kind, the page lists the [`PAGE_PROBLEMS_MAX`] largest and counts the others. So one cause with a thousand victims hides no
//! other cause.

mod brokers;
mod devices;
mod fabric;
mod sites;
mod storage;
mod traffic;
mod trust;

use std::collections::BTreeSet;

use glocal_core::limits::PAGE_PROBLEMS_MAX;
use glocal_core::tenant::Tenants;
use glocal_core::text::shell_word;
use glocal_core::time::Time;
use serde::Serialize;

use super::sampler::Samples;
use super::table::first_by;
use crate::context::Context;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    /// Messages are lost, or clients cannot work.
    Critical,
    Warning,
}

#[derive(Debug, Serialize)]
struct Problem {
    level: Level,
    title: String,
    cause: String,
    /// Line for a shell. Each name in it must have passed [`shell_word`].
    command: String,
    /// Machine or identity that the command needs, unless it is for the operator of this broker.
    place: Option<String>,
    /// Duration of a state, in seconds.
    since_s: Option<u64>,
    /// Age of the last event, in seconds.
    last_s: Option<u64>,
}

/// List of problems.
#[derive(Debug, Default, Serialize)]
pub(super) struct Attention {
    problems: Vec<Problem>,
    /// Number of problems that are not listed.
    omitted: usize,
}

/// Inputs of the search for problems.
struct Inputs<'s> {
    context: &'s Context,
    tenants: &'s Tenants,
    samples: &'s Samples,
    now: Time,
    /// State directory of this broker, as a word for the shell.
    directory: String,
}

impl Attention {
    /// Returns the problems, the critical ones first. `reached` has the brokers to which this one has a path.
    pub(super) fn of(context: &Context, samples: &Samples, reached: &BTreeSet<&str>) -> Self {
        let state_dir = context.config().state_dir.clone();
        let state_dir = std::fs::canonicalize(&state_dir).unwrap_or(state_dir);
        let directory = shell_word(state_dir.as_os_str().as_encoded_bytes());
        let inputs =
            Inputs { context, tenants: &context.shared.tenants(), samples, now: context.clock.now(), directory };

        let mut attention = Self::default();
        trust::find(&inputs, &mut attention);
        fabric::find(&inputs, reached, &mut attention);
        brokers::find(&inputs, &mut attention);
        storage::find(&inputs, &mut attention);
        devices::find(&inputs, &mut attention);
        sites::find(&inputs, &mut attention);
        traffic::find(&inputs, &mut attention);
        attention.problems.sort_by_key(|problem| problem.level);
        attention
    }

    fn add(&mut self, problem: Problem) {
        self.problems.push(problem);
    }

    /// Adds problems of one kind: those with the highest keys. Only these get a text.
    fn add_largest<T, K: Ord>(&mut self, found: impl Iterator<Item = (K, T)>, describe: impl Fn(T) -> Problem) {
        let mut count = 0;
        let largest = first_by(found.inspect(|_| count += 1), PAGE_PROBLEMS_MAX, |one, other| other.0.cmp(&one.0));
        self.omitted += count - largest.len();
        self.problems.extend(largest.into_iter().map(|(_, item)| describe(item)));
    }

    /// Adds the first problems of one kind.
    fn add_first<T>(&mut self, found: impl IntoIterator<Item = T>, describe: impl Fn(T) -> Problem) {
        self.add_largest(found.into_iter().enumerate().map(|(index, item)| (std::cmp::Reverse(index), item)), describe);
    }
}

impl Problem {
    fn new(level: Level, title: impl Into<String>, cause: impl Into<String>, command: impl Into<String>) -> Self {
        Self {
            level,
            title: title.into(),
            cause: cause.into(),
            command: command.into(),
            place: None,
            since_s: None,
            last_s: None,
        }
    }

    fn place(self, place: impl Into<String>) -> Self {
        Self { place: Some(place.into()), ..self }
    }

    fn since(self, seconds: u64) -> Self {
        Self { since_s: Some(seconds), ..self }
    }
}

impl Inputs<'_> {
    /// Returns a command that asks this broker.
    fn command(&self, words: &str) -> String {
        format!("glocal {words} --dir {}", self.directory)
    }

    /// Returns a command that finds lines in this broker's log.
    fn log_search(pattern: &str) -> String {
        let pattern = shell_word(pattern);
        let file = std::fs::read_link("/proc/self/fd/2").ok().filter(|path| path.is_file());
        match file {
            Some(file) => format!("grep {pattern} {}", shell_word(file.as_os_str().as_encoded_bytes())),
            // systemd sets this if the journal gets the output.
            None if std::env::var_os("JOURNAL_STREAM").is_some() => format!("journalctl -u glocal --grep {pattern}"),
            None => format!("grep {pattern} BROKER_OUTPUT"),
        }
    }

    fn seconds_since(&self, time: Time) -> u64 {
        self.now.micros_since(time) / 1_000_000
    }
}

/// Returns for example `1 message` or `12,345 messages`.
fn counted(count: u64, thing: &str) -> String {
    let mut number = count.to_string();
    for at in (1..number.len()).rev().skip(2).step_by(3) {
        number.insert(at, ',');
    }
    format!("{number} {thing}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_problems_of_a_kind_are_listed_and_the_others_counted() {
        let mut attention = Attention::default();
        let describe = |size: u64| Problem::new(Level::Warning, size.to_string(), "", "");
        attention.add_largest((0..1000).map(|size| (size, size)), describe);
        attention.add_first([7], describe);
        let titles: Vec<_> = attention.problems.iter().map(|problem| problem.title.as_str()).collect();
        assert_eq!(titles, ["999", "998", "997", "996", "995", "7"]);
        assert_eq!(attention.omitted, 995);
    }

    #[test]
    fn counts_have_separators_and_plurals() {
        let texts = [1, 999, 1000, 1_234_567].map(|count| counted(count, "job"));
        assert_eq!(texts, ["1 job", "999 jobs", "1,000 jobs", "1,234,567 jobs"]);
    }
}
