//! Adds the records of all brokers, and finds the days whose figures are incomplete.

use std::collections::BTreeMap;

use hashbrown::HashMap;

use super::record::{Line, body, heading_in};
use super::sizes::{DaySizes, Sizes, raise};
use super::{Counts, Day, Heading, RecordEnd};
use crate::time::UnixTime;

/// Division of a tenant's usage into rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum By {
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
    /// True if this tenant was removed. A present one may have the same id.
    pub is_removed: bool,
    /// Name of the broker, day or edge; empty for the whole.
    pub part: String,
    /// The figures.
    pub counts: Counts,
    /// Bytes of messages on edges.
    pub edge_bytes: u64,
    /// Stored bytes on the day with most.
    pub peak_stored_bytes: u64,
    /// Sum of the stored bytes of all days.
    pub stored_byte_days: u64,
}

/// Reason why a day's figures may be too low.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GapKind {
    /// The broker has not sent all its records. They may still come.
    Missing,
    /// The broker has lost counts, or a record is damaged.
    Marked,
}

/// Days in a row on which one broker's figures may be too low.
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

/// Numbers for names, so that a row of a record allocates nothing.
#[derive(Debug, Default)]
struct Names(HashMap<String, usize>);

impl Names {
    fn number(&mut self, name: &str) -> usize {
        let next = self.0.len();
        *self.0.entry_ref(name).or_insert(next)
    }
}

/// Sums of records, which must come in the order of their days.
#[derive(Debug, Default)]
pub struct Summary {
    by: By,
    /// The only tenant that is shown. It does not see a removed one with its id.
    only: Option<String>,
    removals: BTreeMap<String, UnixTime>,
    names: Names,
    sums: Vec<Sum>,
    /// Index in `sums`, by tenant, removal and part.
    places: HashMap<(usize, bool, usize), usize>,
    day: Day,
    /// Stored sizes on that day, by broker.
    sizes: HashMap<usize, DaySizes>,
    today: Option<Day>,
    headings: BTreeMap<String, BTreeMap<Day, Vec<Heading>>>,
}

impl Summary {
    /// Begins a summary. `removals` has the time at which each tenant was last removed.
    #[must_use]
    pub fn new(by: By, only: Option<String>, removals: BTreeMap<String, UnixTime>) -> Self {
        Self { by, only, removals, ..Self::default() }
    }

    /// Leaves out the stored sizes of days that have not come yet. Only a wrong clock writes them.
    pub const fn set_today(&mut self, today: Day) {
        self.today = Some(today);
    }

    /// Adds the whole text of a record. A damaged one marks its day. Returns true if it has a row that is shown.
    pub fn add(&mut self, broker: &str, day: Day, text: &str) -> bool {
        if day != self.day {
            self.end_day();
            self.day = day;
        }
        let part = match self.by {
            By::Broker => broker.to_owned(),
            By::Day => day.to_string(),
            By::Tenant | By::Edge => String::new(),
        };
        let part = (self.names.number(&part), part.as_str());
        let (mut heading, mut is_whole, mut is_shown) = (None, true, false);
        let mut sizes = Sizes::new();
        for line in body(text).unwrap_or_default().lines() {
            if let Some(found) = heading_in(line) {
                heading = Some(found);
            } else if self.only.as_ref().is_none_or(|only| line.split(' ').next() == Some(only)) {
                let line = Line::parse(line);
                is_whole &= line.is_some();
                is_shown |= line.is_some_and(|line| self.add_line(&line, part, &mut sizes));
            }
        }
        let heading =
            heading.filter(|_| is_whole).unwrap_or(Heading { ending: RecordEnd::Killed, ..Heading::default() });
        if self.today.is_none_or(|today| day <= today) {
            self.sizes.entry(self.names.number(broker)).or_default().add(heading, sizes);
        }
        self.headings.entry(broker.to_owned()).or_default().entry(day).or_default().push(heading);
        is_shown
    }

    fn add_line(&mut self, line: &Line<'_>, part: (usize, &str), sizes: &mut Sizes) -> bool {
        let is_removed = self.removals.get(line.tenant).is_some_and(|removal| line.since < removal.0);
        if is_removed && self.only.is_some() {
            return false;
        }
        if self.by == By::Edge {
            for (edge, bytes) in &line.edges {
                let part = (self.names.number(edge), *edge);
                let place = self.place(line.tenant, is_removed, part);
                self.sums.get_mut(place).into_iter().for_each(|sum| grow(&mut sum.edge_bytes, *bytes));
            }
            return true;
        }
        let place = self.place(line.tenant, is_removed, part);
        if let Some(sum) = self.sums.get_mut(place) {
            sum.counts.iter_mut().zip(line.counts).for_each(|(count, more)| grow(count, more));
            line.edges.iter().for_each(|(_, bytes)| grow(&mut sum.edge_bytes, *bytes));
        }
        if let Some((store, bytes)) = line.stored {
            raise(sizes, [((place, self.names.number(store)), bytes)]);
        }
        true
    }

    fn place(&mut self, tenant: &str, is_removed: bool, (number, part): (usize, &str)) -> usize {
        *self.places.entry((self.names.number(tenant), is_removed, number)).or_insert_with(|| {
            self.sums.push(Sum { tenant: tenant.to_owned(), is_removed, part: part.to_owned(), ..Sum::default() });
            self.sums.len() - 1
        })
    }

    fn end_day(&mut self) {
        // Both brokers of a cell may report the same store.
        let mut stores = Sizes::new();
        for (_, sizes) in self.sizes.drain() {
            raise(&mut stores, sizes.chosen());
        }
        let mut stored = HashMap::<usize, u64>::new();
        for ((place, _), bytes) in stores {
            grow(stored.entry(place).or_default(), bytes);
        }
        for (place, bytes) in stored {
            let Some(sum) = self.sums.get_mut(place) else { continue };
            sum.peak_stored_bytes = sum.peak_stored_bytes.max(bytes);
            grow(&mut sum.stored_byte_days, bytes);
        }
    }

    /// Returns the gaps of a broker that should have records for all these days. `latest` is the day of its newest
    /// record.
    pub fn gaps(&self, broker: &str, days: impl Iterator<Item = Day>, latest: Option<Day>, today: Day) -> Vec<Gap> {
        let mut gaps: Vec<Gap> = Vec::new();
        for day in days {
            let headings = self.headings.get(broker).and_then(|days| days.get(&day)).map_or(&[][..], Vec::as_slice);
            let Some(kind) = judge(headings, day >= today, latest > Some(day)) else { continue };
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

/// A stolen broker can report any number.
const fn grow(sum: &mut u64, more: u64) {
    *sum = sum.saturating_add(more);
}

fn judge(headings: &[Heading], is_today: bool, has_later: bool) -> Option<GapKind> {
    let count = |ending| headings.iter().filter(|heading| heading.ending == ending).count();
    // A restored broker does not know the days that it has run through, but the controller may have their records.
    let is_unknown = count(RecordEnd::Unknown) > 0 && count(RecordEnd::Midnight) == 0;
    let open = count(RecordEnd::Open);
    let is_abandoned = open > 1 || (open == 1 && has_later && !is_today);
    if is_unknown || is_abandoned || count(RecordEnd::Killed) > 0 || headings.iter().any(|heading| heading.follows_loss)
    {
        return Some(GapKind::Marked);
    }
    (headings.is_empty() || (open == 1 && !is_today)).then_some(GapKind::Missing)
}
