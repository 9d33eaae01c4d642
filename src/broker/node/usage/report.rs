//! Builds the usage report for a range of days from the records in a `state_dir`. The broker need not be running.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use glocal_core::name::NodeId;
use glocal_core::time::UnixTime;
use glocal_core::usage::{Day, FIGURES, GapKind, GroupBy, Record, RecordEnd, Sum, Summary};
use serde::{Deserialize, Serialize};

use super::RecordDirectory;

/// Parameters of a report.
#[derive(Clone, Debug)]
pub struct Question {
    /// First day.
    pub from: Day,
    /// Last day.
    pub to: Day,
    /// The current day.
    pub today: Day,
    /// Grouping of the rows.
    pub by: GroupBy,
    /// The only tenant that the reader may see.
    pub only: Option<String>,
    /// Time of the last removal of each tenant.
    pub removals: BTreeMap<String, UnixTime>,
    /// Brokers that should have records up to today.
    pub expected: BTreeSet<NodeId>,
    /// All brokers of the fabric, if they are known. Any other broker was removed, and sends no more records.
    pub planned: Option<BTreeSet<NodeId>>,
}

/// Usage of some days. It is the JSON of `glocal usage`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// First day.
    pub from: String,
    /// Last day.
    pub to: String,
    /// Day of the oldest record, if that is after the first day.
    pub counted_since: Option<String>,
    /// True if the last day is not over.
    pub ongoing: bool,
    /// The sums.
    pub rows: Vec<ReportRow>,
    /// Days whose figures may be too low.
    pub gaps: Vec<ReportGap>,
    /// Brokers that are unreachable now, if the days include today. Their latest counts are missing.
    #[serde(default)]
    pub silent: Vec<String>,
}

/// Usage of one tenant, or a part of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReportRow {
    /// Tenant id.
    pub tenant: String,
    /// True if this tenant was removed.
    pub removed: bool,
    /// Name of the broker, day or edge.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub part: String,
    /// The figures by their names.
    #[serde(flatten)]
    pub figures: BTreeMap<String, u64>,
}

/// Consecutive days on which one broker's figures may be too low.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReportGap {
    /// Name of the broker.
    pub broker: String,
    /// True if counts are lost. Otherwise they may still arrive.
    pub marked: bool,
    /// True if they are lost because the broker was removed before it had sent them.
    #[serde(default)]
    pub removed: bool,
    /// First day.
    pub from: String,
    /// Last day.
    pub to: String,
}

impl Report {
    /// Returns the names of the figures in its rows, in their order.
    #[must_use]
    pub fn columns(by: GroupBy) -> Vec<&'static str> {
        if by == GroupBy::Edge {
            return vec!["edge_bytes"];
        }
        [&FIGURES[..], &["edge_bytes", "peak_stored_bytes", "stored_byte_days"]].concat()
    }
}

fn row(sum: Sum, by: GroupBy) -> ReportRow {
    // A row of an edge has only the bytes on that edge.
    let mut values = Vec::new();
    if by != GroupBy::Edge {
        values.extend(sum.counts);
    }
    values.extend([sum.edge_bytes, sum.peak_stored_bytes, sum.stored_byte_days]);
    let figures = Report::columns(by).into_iter().map(str::to_owned).zip(values).collect();
    ReportRow { tenant: sum.tenant, removed: sum.is_removed, part: sum.part, figures }
}

/// The records of one broker.
struct Source {
    broker: NodeId,
    directory: RecordDirectory,
    /// Days and names of the records in the directory, oldest first.
    names: Vec<(Day, String)>,
    /// Day and text of this broker's current record.
    current: Option<(Day, String)>,
    /// Names of the unfinished copies that are known to be complete.
    closed: BTreeSet<String>,
}

impl Source {
    fn days(&self) -> impl Iterator<Item = Day> {
        self.names.iter().chain(&self.current).map(|(day, _)| *day)
    }

    /// Returns the texts of the records of one day.
    fn texts_of(&self, day: Day) -> impl Iterator<Item = String> {
        let first = self.names.partition_point(|(other, _)| *other < day);
        let of_day = self.names.iter().skip(first).take_while(move |(other, _)| *other == day);
        let current = self.current.iter().filter(move |(other, _)| *other == day).map(|(_, text)| text.clone());
        of_day.map(|(_, name)| self.text(name)).chain(current)
    }

    /// Returns the text of a record, or an empty one if it cannot be read.
    fn text(&self, name: &str) -> String {
        // An upload may have finished an open record meanwhile.
        let text = self
            .directory
            .text(name)
            .or_else(|_| self.directory.text(name.trim_end_matches(".open")))
            .unwrap_or_default();
        if !self.closed.contains(name) {
            return text;
        }
        let Ok(mut record) = Record::parse(&text) else { return text };
        record.heading.ending = RecordEnd::Stopped;
        record.text()
    }

    /// Returns true for a day between the removal of the broker and the first record of a new broker with the same
    /// name.
    fn is_absent(&self, day: Day) -> bool {
        let earlier = self.names.partition_point(|(other, _)| *other <= day);
        let Some((last_day, _)) = earlier.checked_sub(1).and_then(|last| self.names.get(last)) else { return false };
        let prefix = format!("{last_day}.");
        *last_day < day && earlier < self.names.len() && self.closed.iter().any(|name| name.starts_with(&prefix))
    }
}

/// Returns the records of the broker `own`, and those of all other brokers that have copies or are `expected`.
fn sources(state_dir: &Path, own: &NodeId, expected: &BTreeSet<NodeId>) -> io::Result<Vec<Source>> {
    let directory = RecordDirectory::own(state_dir);
    // The broker saves a finished record before it starts the next one. Reading `current` first therefore never misses
    // a record.
    let current = directory.current()?.and_then(Result::ok);
    let names = directory.list()?;
    let current = current.filter(|record| names.iter().all(|(_, name)| *name != record.heading.name()));
    let current = current.map(|record| (record.heading.day, record.text()));
    let mut sources = vec![Source { broker: own.clone(), directory, names, current, closed: BTreeSet::new() }];
    let others: BTreeSet<_> =
        RecordDirectory::brokers(state_dir)?.into_iter().chain(expected.iter().cloned()).collect();
    for broker in others.into_iter().filter(|broker| broker != own) {
        let directory = RecordDirectory::of(state_dir, &broker);
        sources.push(Source {
            broker,
            names: directory.list()?,
            closed: directory.closed()?,
            directory,
            current: None,
        });
    }
    Ok(sources)
}

/// Adds up the records in the `state_dir` of the broker `own`.
///
/// # Errors
/// The error of reading a directory. A record that cannot be read is not an error, but marks its day as a gap.
pub fn report(state_dir: &Path, own: &NodeId, question: Question) -> io::Result<Report> {
    let Question { from, to, today, by, only, removals, expected, planned } = question;
    let sources = sources(state_dir, own, &expected)?;
    let is_for_one_tenant = only.is_some();
    let mut summary = Summary::new(by, only, removals);
    summary.set_today(today);
    let mut contributors = BTreeSet::new();
    for day in from.through(to) {
        for source in &sources {
            for text in source.texts_of(day) {
                if summary.add(&source.broker.to_string(), day, &text) {
                    contributors.insert(&source.broker);
                }
            }
        }
    }

    // A report for one tenant must not reveal the brokers of other tenants.
    let is_visible = |source: &&Source| {
        !is_for_one_tenant || expected.contains(&source.broker) || contributors.contains(&source.broker)
    };
    let began = sources.iter().filter(is_visible).flat_map(Source::days).min().unwrap_or(today);

    // Each broker should have records from its first day to its last one, which is today if it is expected to run.
    let mut gaps = Vec::new();
    for source in sources.iter().filter(is_visible) {
        let (first, latest) = (source.days().min(), source.days().max());
        let last = if expected.contains(&source.broker) { latest.max(Some(today)) } else { latest };
        let Some(last) = last else { continue };
        let days = first.unwrap_or(began).max(from).through(last.min(to));
        // A clock that was ahead leaves records of future days.
        let days = days.filter(|day| *day <= today && !source.is_absent(*day));
        let is_removed = planned.as_ref().is_some_and(|planned| !planned.contains(&source.broker));
        gaps.extend(summary.gaps(&source.broker.to_string(), days, latest, today).into_iter().map(|gap| ReportGap {
            broker: gap.broker,
            marked: gap.kind == GapKind::Marked || is_removed,
            removed: gap.kind == GapKind::Missing && is_removed,
            from: gap.from.to_string(),
            to: gap.to.to_string(),
        }));
    }
    Ok(Report {
        from: from.to_string(),
        to: to.to_string(),
        counted_since: if began > from { Some(began.to_string()) } else { None },
        ongoing: to >= today,
        rows: summary.finish().into_iter().map(|sum| row(sum, by)).collect(),
        gaps,
        silent: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_day_of_a_removed_broker_is_whole_only_if_it_was_closed() {
        let state_dir = tempfile::tempdir().unwrap();
        let [own, gone] = ["hq/b", "plant/b"].map(|name| NodeId::parse(name).unwrap());
        let gaps = || {
            let question = Question {
                from: Day(10),
                to: Day(19),
                today: Day(20),
                by: GroupBy::Tenant,
                only: None,
                removals: BTreeMap::new(),
                expected: BTreeSet::new(),
                planned: Some(BTreeSet::from([own.clone()])),
            };
            let gaps = report(state_dir.path(), &own, question).unwrap().gaps;
            Vec::from_iter(gaps.into_iter().map(|gap| (gap.marked, gap.removed)))
        };
        let shelf = RecordDirectory::of(state_dir.path(), &gone);
        let mut record = Record::new(Day(11), 1);
        shelf.put(record.clone()).unwrap();
        assert_eq!(gaps(), [(true, true)]);

        shelf.close().unwrap();
        record.heading.revision += 1;
        shelf.put(record).unwrap();
        assert_eq!(gaps(), [], "a late upload changes nothing");

        let mut of_namesake = Record::new(Day(15), 2);
        of_namesake.heading.ending = RecordEnd::Stopped;
        shelf.put(of_namesake).unwrap();
        assert_eq!(gaps(), [], "no broker had the name in between");
    }
}
