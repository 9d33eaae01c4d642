//! Adds the records of all brokers, and finds the days whose figures are incomplete.

use std::collections::BTreeMap;

use hashbrown::HashMap;

use super::record::{Line, body, parse_heading};
use super::sizes::{DaySizes, Sizes, raise_peaks};
use super::{Counts, Day, Heading, RecordEnd};
use crate::time::UnixTime;

/// Division of a tenant's usage into rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum GroupBy {
    #[default]
    Tenant,
    Broker,
    Day,
    Edge,
}

/// Usage of one tenant, or a part of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sum {
    /// Tenant id.
    pub tenant: String,
    /// True if this tenant was removed. A current tenant may have the same id.
    pub is_removed: bool,
    /// Name of the broker, day or edge; empty for the tenant's total.
    pub part: String,
    /// The figures.
    pub counts: Counts,
    /// Bytes of messages on edges.
    pub edge_bytes: u64,
    /// Highest stored bytes of any day.
    pub peak_stored_bytes: u64,
    /// Sum of the stored bytes of all days.
    pub stored_byte_days: u64,
}

/// Reason why a day's figures may be too low.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GapKind {
    /// The broker has not sent all its records. They may still arrive.
    Missing,
    /// The broker has lost counts, or a record is damaged.
    Marked,
}

/// Consecutive days on which one broker's figures may be too low.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// Name of the broker.
    pub broker: String,
    /// The reason.
    pub kind: GapKind,
    /// First day.
    pub from: Day,
    /// Last day.
    pub to: Day,
}

/// Interns names as numbers, so that adding a row of a record allocates nothing.
#[derive(Debug, Default)]
struct Names(HashMap<String, usize>);

impl Names {
    fn number(&mut self, name: &str) -> usize {
        let next = self.0.len();
        *self.0.entry_ref(name).or_insert(next)
    }
}

/// Value of [`Sum::part`], with its number in [`Names`].
#[derive(Clone, Copy)]
struct Part<'n> {
    number: usize,
    name: &'n str,
}

/// Sums of records, which must be added in the order of their days.
#[derive(Debug, Default)]
pub struct Summary {
    by: GroupBy,
    /// The only tenant that is shown. The usage of a removed tenant with the same id is hidden from it.
    only_tenant: Option<String>,
    removals: BTreeMap<String, UnixTime>,
    names: Names,
    sums: Vec<Sum>,
    /// Index in `sums`, by tenant, removal and part.
    sum_indexes: HashMap<(usize, bool, usize), usize>,
    day: Day,
    /// Stored sizes on `day`, by broker.
    sizes: HashMap<usize, DaySizes>,
    today: Option<Day>,
    headings: BTreeMap<String, BTreeMap<Day, Vec<Heading>>>,
}

impl Summary {
    /// Begins a summary. `removals` has the time at which each tenant was last removed.
    #[must_use]
    pub fn new(by: GroupBy, only_tenant: Option<String>, removals: BTreeMap<String, UnixTime>) -> Self {
        Self { by, only_tenant, removals, ..Self::default() }
    }

    /// Omits the stored sizes of future days, which only a wrong clock can produce.
    pub const fn set_today(&mut self, today: Day) {
        self.today = Some(today);
    }

    /// Adds the whole text of a record. A damaged record marks its day as incomplete. Returns true if the record has a
    /// row that is shown.
    pub fn add(&mut self, broker: &str, day: Day, text: &str) -> bool {
        if day != self.day {
            self.end_day();
            self.day = day;
        }
        let part_name = match self.by {
            GroupBy::Broker => broker.to_owned(),
            GroupBy::Day => day.to_string(),
            GroupBy::Tenant | GroupBy::Edge => String::new(),
        };
        let part = Part { number: self.names.number(&part_name), name: &part_name };

        let mut heading = None;
        let mut is_intact = true;
        let mut is_shown = false;
        let mut sizes = Sizes::new();
        for line in body(text).unwrap_or_default().lines() {
            if let Some(found) = parse_heading(line) {
                heading = Some(found);
            } else if self.only_tenant.as_ref().is_none_or(|only| line.split(' ').next() == Some(only)) {
                match Line::parse(line) {
                    Some(line) => is_shown |= self.add_line(&line, part, &mut sizes),
                    None => is_intact = false,
                }
            }
        }

        // A damaged record counts like that of a killed broker, because both may lack counts.
        let heading = match heading {
            Some(heading) if is_intact => heading,
            _ => Heading { ending: RecordEnd::Killed, ..Heading::default() },
        };
        if self.today.is_none_or(|today| day <= today) {
            self.sizes.entry(self.names.number(broker)).or_default().add(heading, sizes);
        }
        self.headings.entry(broker.to_owned()).or_default().entry(day).or_default().push(heading);
        is_shown
    }

    /// Adds one tenant's row to its sum, and its stored size to `sizes`. Returns false if the row is hidden.
    fn add_line(&mut self, line: &Line<'_>, part: Part<'_>, sizes: &mut Sizes) -> bool {
        let is_removed = self.removals.get(line.tenant).is_some_and(|removal| line.since < removal.0);
        if is_removed && self.only_tenant.is_some() {
            return false;
        }

        if self.by == GroupBy::Edge {
            for (edge, bytes) in &line.edges {
                let part = Part { number: self.names.number(edge), name: edge };
                let index = self.sum_index(line.tenant, is_removed, part);
                if let Some(sum) = self.sums.get_mut(index) {
                    add_saturating(&mut sum.edge_bytes, *bytes);
                }
            }
            return true;
        }

        let index = self.sum_index(line.tenant, is_removed, part);
        if let Some(sum) = self.sums.get_mut(index) {
            sum.counts.iter_mut().zip(line.counts).for_each(|(count, more)| add_saturating(count, more));
            line.edges.iter().for_each(|(_, bytes)| add_saturating(&mut sum.edge_bytes, *bytes));
        }
        if let Some((store, bytes)) = line.stored {
            raise_peaks(sizes, [((index, self.names.number(store)), bytes)]);
        }
        true
    }

    /// Returns the index of a sum in `sums`, and creates the sum if it is new.
    fn sum_index(&mut self, tenant: &str, is_removed: bool, part: Part<'_>) -> usize {
        *self.sum_indexes.entry((self.names.number(tenant), is_removed, part.number)).or_insert_with(|| {
            self.sums.push(Sum { tenant: tenant.to_owned(), is_removed, part: part.name.to_owned(), ..Sum::default() });
            self.sums.len() - 1
        })
    }

    /// Adds the stored sizes of the current day to the sums.
    fn end_day(&mut self) {
        // Both brokers of a cell may report the same store.
        let mut stores = Sizes::new();
        for (_, sizes) in self.sizes.drain() {
            raise_peaks(&mut stores, sizes.chosen());
        }
        let mut stored = HashMap::<usize, u64>::new();
        for ((index, _), bytes) in stores {
            add_saturating(stored.entry(index).or_default(), bytes);
        }
        for (index, bytes) in stored {
            let Some(sum) = self.sums.get_mut(index) else { continue };
            sum.peak_stored_bytes = sum.peak_stored_bytes.max(bytes);
            add_saturating(&mut sum.stored_byte_days, bytes);
        }
    }

    /// Returns the gaps of a broker that should have records for all these days. `latest` is the day of its newest
    /// record.
    pub fn gaps(&self, broker: &str, days: impl Iterator<Item = Day>, latest: Option<Day>, today: Day) -> Vec<Gap> {
        let mut gaps: Vec<Gap> = Vec::new();
        for day in days {
            let headings: &[Heading] = match self.headings.get(broker).and_then(|days| days.get(&day)) {
                Some(headings) => headings.as_slice(),
                None => &[],
            };
            let Some(kind) = gap_kind(headings, day >= today, latest > Some(day)) else { continue };
            match gaps.last_mut().filter(|last| last.kind == kind && last.to.0 + 1 == day.0) {
                Some(last) => last.to = day,
                None => gaps.push(Gap { broker: broker.to_owned(), kind, from: day, to: day }),
            }
        }
        gaps
    }

    /// Returns the sums in the order of their names.
    #[must_use]
    pub fn finish(mut self) -> Vec<Sum> {
        self.end_day();
        self.sums.sort_unstable();
        self.sums
    }
}

/// Adds with saturation, because a compromised broker can report any number.
const fn add_saturating(sum: &mut u64, more: u64) {
    *sum = sum.saturating_add(more);
}

/// Returns the kind of gap that the headings of one broker and day show, if any. `has_later` is true if the broker has
/// records of later days.
fn gap_kind(headings: &[Heading], is_today: bool, has_later: bool) -> Option<GapKind> {
    let count = |ending| headings.iter().filter(|heading| heading.ending == ending).count();
    // A restored broker has no records of the days on which it ran after the backup, but the controller may have them.
    let is_unknown = count(RecordEnd::Unknown) > 0 && count(RecordEnd::Midnight) == 0;
    let open = count(RecordEnd::Open);
    // A second open record, or one that later days have overtaken, will never be closed.
    let is_abandoned = open > 1 || (open == 1 && has_later && !is_today);
    if is_unknown || is_abandoned || count(RecordEnd::Killed) > 0 || headings.iter().any(|heading| heading.follows_loss)
    {
        return Some(GapKind::Marked);
    }
    if headings.is_empty() || (open == 1 && !is_today) { Some(GapKind::Missing) } else { None }
}
