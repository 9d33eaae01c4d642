//! The usage record of one broker for one part of a day, and its text format. `docs/internals/formats.md` has the
//! layout.
//!
//! A later line replaces an earlier line of the same tenant. So a broker appends only the tenants that have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::{Counts, Day};
use crate::format::{self, NewerFormat};
use crate::limits::USAGE_PAUSE_DAYS_MAX;

const MAGIC: &str = "glocal-usage ";
const VERSION: u64 = 1;
/// Longest name of a tenant, store or edge that a record may have, in bytes.
const NAME_BYTES_MAX: usize = 200;

/// Reason why a record was closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecordEnd {
    /// The broker is still adding to the record.
    #[default]
    Open,
    /// The broker has run until the next day.
    Midnight,
    /// The broker was stopped, or was off all day.
    Stopped,
    /// The broker was killed or restored, so its last counts are missing.
    Killed,
    /// The day lies between a killed record and the next start. After a restore, the broker may have run on that day.
    Unknown,
}

const ENDINGS: [(RecordEnd, &str); 5] = [
    (RecordEnd::Open, "open"),
    (RecordEnd::Midnight, "midnight"),
    (RecordEnd::Stopped, "stopped"),
    (RecordEnd::Killed, "killed"),
    (RecordEnd::Unknown, "unknown"),
];

/// Metadata of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Heading {
    /// Day that the record covers.
    pub day: Day,
    /// Random number that distinguishes the records of one day.
    pub id: u32,
    /// True if the broker's previous record was killed.
    pub follows_loss: bool,
    /// Number of changes to the record.
    pub revision: u64,
    /// Reason why the record was closed.
    pub ending: RecordEnd,
}

impl Heading {
    /// Returns the record's name, which is unique among the records of a broker.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}.{:08x}", self.day, self.id)
    }

    fn line(&self) -> String {
        let ending = match ENDINGS.iter().find(|(ending, _)| *ending == self.ending) {
            Some((_, word)) => *word,
            None => "",
        };
        format!("= {} {:08x} {} {} {ending}\n", self.day, self.id, u8::from(self.follows_loss), self.revision)
    }

    fn parse(line: &str) -> Option<Self> {
        let [day, id, follows_loss, revision, ending] = Vec::from_iter(line.split(' '))[..] else { return None };
        Some(Self {
            day: Day::parse(day)?,
            id: u32::from_str_radix(id, 16).ok()?,
            follows_loss: follows_loss == "1",
            revision: revision.parse().ok()?,
            ending: ENDINGS.iter().find(|(_, word)| *word == ending)?.0,
        })
    }
}

/// Usage of one tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row {
    /// The figures.
    pub counts: Counts,
    /// Name of the tenant's store at this broker, with its highest size in bytes.
    pub stored: Option<(String, u64)>,
    /// Bytes of messages that this broker has sent over each edge.
    pub edges: BTreeMap<String, u64>,
}

/// A parsed row that borrows from the record's text.
pub(super) struct Line<'t> {
    pub(super) tenant: &'t str,
    /// Time that distinguishes tenants with the same id, see [`Key`].
    pub(super) since: i64,
    pub(super) counts: Counts,
    pub(super) stored: Option<(&'t str, u64)>,
    pub(super) edges: Vec<(&'t str, u64)>,
}

impl<'t> Line<'t> {
    pub(super) fn parse(text: &'t str) -> Option<Self> {
        let mut words = text.split(' ');
        let tenant = valid_name(words.next()?)?;
        let since = words.next()?.parse().ok()?;
        let mut counts = Counts::default();
        for count in &mut counts {
            *count = words.next()?.parse().ok()?;
        }
        let pair =
            |word: &'t str| word.split_once('=').and_then(|(key, bytes)| Some((valid_name(key)?, bytes.parse().ok()?)));
        let stored = match words.next()? {
            "-" => None,
            word => Some(pair(word)?),
        };
        Some(Self { tenant, since, counts, stored, edges: words.map(pair).collect::<Option<_>>()? })
    }
}

/// Returns the word if it is a valid name of a tenant, store or edge.
fn valid_name(word: &str) -> Option<&str> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_graphic());
    if is_valid { Some(word) } else { None }
}

/// Reason why a text is not a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// A later release has written the record.
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    /// The version line or the first heading is missing or incomplete.
    #[error("is no record of usage")]
    Damaged,
}

/// Returns the text after the line with the version.
pub(super) fn body(text: &str) -> Result<&str, RecordError> {
    let (version, rest) =
        text.strip_prefix(MAGIC).and_then(|rest| rest.split_once('\n')).ok_or(RecordError::Damaged)?;
    format::check(version.parse().map_err(|_| RecordError::Damaged)?, VERSION)?;
    Ok(rest)
}

/// Parses a line as a heading. Returns `None` for any other line.
pub(super) fn parse_heading(line: &str) -> Option<Heading> {
    Heading::parse(line.strip_prefix("= ")?)
}

/// Splits concatenated records at the lines that begin a record.
pub fn split_records(text: &str) -> impl Iterator<Item = &str> {
    let matches = text.match_indices(MAGIC).map(|(offset, _)| offset);
    let mut starts =
        matches.filter(|offset| *offset == 0 || text.as_bytes().get(offset - 1) == Some(&b'\n')).peekable();
    std::iter::from_fn(move || {
        let start = starts.next()?;
        let end = starts.peek().copied().unwrap_or(text.len());
        text.get(start..end)
    })
}

/// A tenant's id, and the time before which the bundle revokes the certificates of its regions. For a tenant that was
/// added again, this is the time of the removal. So the new tenant is counted separately from the earlier one,
/// regardless of the broker's clock.
type Key = (String, i64);

/// The usage at one broker in one part of a day.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Metadata of the record.
    pub heading: Heading,
    rows: BTreeMap<Key, Row>,
    /// Rows that have changed since the last call of [`Self::take_changes`].
    changed: BTreeSet<Key>,
}

impl Record {
    /// Begins a record.
    #[must_use]
    pub fn new(day: Day, id: u32) -> Self {
        Self { heading: Heading { day, id, ..Heading::default() }, ..Self::default() }
    }

    /// Parses a record up to its last complete change. A crash can leave arbitrary bytes after that change.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn parse(text: &str) -> Result<Self, RecordError> {
        let mut heading = None;
        let mut rows = BTreeMap::new();
        // Rows count only once a heading follows them, which completes a change.
        let mut unconfirmed = Vec::new();
        for line in body(text)?.split_inclusive('\n').map_while(|line| line.strip_suffix('\n')) {
            if let Some(found) = parse_heading(line) {
                heading = Some(found);
                rows.extend(unconfirmed.drain(..));
                continue;
            }
            let Some(Line { tenant, since, counts, stored, edges }) = Line::parse(line) else { break };
            let owned = |(name, bytes): (&str, u64)| (name.to_owned(), bytes);
            let row = Row { counts, stored: stored.map(owned), edges: edges.into_iter().map(owned).collect() };
            unconfirmed.push(((tenant.to_owned(), since), row));
        }
        Ok(Self { heading: heading.ok_or(RecordError::Damaged)?, rows, changed: BTreeSet::new() })
    }

    /// Adds a sample of one tenant. `since` distinguishes the tenant from a removed one with the same id.
    pub fn add(&mut self, tenant: &str, since: i64, sample: Row) {
        let key = (tenant.to_owned(), since);
        let peak = self.rows.get(&key).and_then(|row| row.stored.as_ref()).map_or(0, |(_, bytes)| *bytes);
        let stored = sample.stored.filter(|(_, bytes)| *bytes > peak);
        if stored.is_none() && sample.counts == Counts::default() && sample.edges.is_empty() {
            return;
        }
        let row = self.rows.entry(key.clone()).or_default();
        for (count, more) in row.counts.iter_mut().zip(sample.counts) {
            *count = count.saturating_add(more);
        }
        if stored.is_some() {
            row.stored = stored;
        }
        for (edge, more) in sample.edges {
            let bytes = row.edges.entry(edge).or_default();
            *bytes = bytes.saturating_add(more);
        }
        self.changed.insert(key);
    }

    /// Returns the text to append for the changes since the last call, if there were any.
    pub fn take_changes(&mut self) -> Option<String> {
        if self.changed.is_empty() {
            return None;
        }
        self.heading.revision += 1;
        let changed = std::mem::take(&mut self.changed);
        Some(format_rows(changed.iter().filter_map(|key| self.rows.get_key_value(key))) + &self.heading.line())
    }

    /// Returns the whole text, with one line for each tenant.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{MAGIC}{VERSION}\n{}{}", format_rows(self.rows.iter()), self.heading.line())
    }

    /// Returns records for the days between this record and `next`, on which the broker was not running. The stored
    /// sizes carry over.
    pub fn fill_downtime(&self, next: Day, mut random: impl FnMut() -> u32) -> Vec<Self> {
        if next.0 - self.heading.day.0 > USAGE_PAUSE_DAYS_MAX {
            return Vec::new();
        }
        let ending = if self.heading.ending == RecordEnd::Killed { RecordEnd::Unknown } else { RecordEnd::Stopped };
        let of_day = |day| self.sizes_with_heading(Heading { day, id: random(), ending, ..Heading::default() });
        Day(self.heading.day.0 + 1).through(Day(next.0 - 1)).map(of_day).collect()
    }

    /// Returns a record with this heading that has only the stored sizes.
    #[must_use]
    pub fn sizes_with_heading(&self, heading: Heading) -> Self {
        let stored =
            |(key, row): (&Key, &Row)| Some((key.clone(), Row { stored: Some(row.stored.clone()?), ..Row::default() }));
        Self { heading, rows: self.rows.iter().filter_map(stored).collect(), changed: BTreeSet::new() }
    }

    /// Marks the stored sizes as not belonging to this day. The mark is the size 0, which no sample has.
    pub(super) fn withdraw_sizes(&mut self) {
        for (_, bytes) in self.rows.values_mut().filter_map(|row| row.stored.as_mut()) {
            *bytes = 0;
        }
        self.heading.revision += 1;
    }

    /// Removes the rows of the tenants for which `is_removed` returns true. Returns these tenants.
    pub fn remove_tenants(&mut self, is_removed: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let removed: BTreeSet<_> =
            self.rows.keys().map(|(tenant, _)| tenant).filter(|tenant| is_removed(tenant)).cloned().collect();
        self.rows.retain(|(tenant, _), _| !removed.contains(tenant));
        removed
    }

    /// Returns the more complete of two versions of a record. The version that a restored broker has closed may lack
    /// counts that the other version has.
    #[must_use]
    pub fn merged(self, other: Self) -> Self {
        let rank = |record: &Self| {
            let is_closed_cleanly = !matches!(record.heading.ending, RecordEnd::Open | RecordEnd::Killed);
            (record.heading.revision, is_closed_cleanly)
        };
        let (mut better, worse) = if rank(&other) > rank(&self) { (other, self) } else { (self, other) };
        if better.heading.ending == RecordEnd::Open && worse.heading.ending != RecordEnd::Open {
            better.heading.ending = RecordEnd::Killed;
        }
        better
    }
}

fn format_rows<'r>(rows: impl Iterator<Item = (&'r Key, &'r Row)>) -> String {
    let mut text = String::new();
    for ((tenant, since), Row { counts, stored, edges }) in rows {
        let _ = write!(text, "{tenant} {since}");
        for count in counts {
            let _ = write!(text, " {count}");
        }
        if stored.is_none() {
            text.push_str(" -");
        }
        for (name, bytes) in stored.iter().map(|(store, bytes)| (store, bytes)).chain(edges) {
            let _ = write!(text, " {name}={bytes}");
        }
        text.push('\n');
    }
    text
}
