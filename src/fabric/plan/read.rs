//! Reader of a plan's tables, key by key. It reports all mistakes at once, each with its line and key.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use glocal_core::time::UnixTime;
use glocal_settings::units::{UnitError, parse_duration_in, parse_size, parse_size_per_second, parse_time};
use glocal_settings::{Entry, Place, Problem, Raw, RawValue, join, shown, suggest};

use super::names::Remarks;

/// Mistakes found so far.
#[derive(Debug)]
pub(super) struct Problems<'f> {
    pub(super) file: &'f Path,
    pub(super) list: RefCell<Vec<Problem>>,
    pub(super) remarks: RefCell<Remarks>,
}

/// A value with its position in the plan. Mistakes are reported at this position.
#[derive(Clone, Debug)]
pub(super) struct At<'a, T = ()> {
    pub(super) value: T,
    line: usize,
    key: String,
    problems: &'a Problems<'a>,
}

impl<'a, T> At<'a, T> {
    /// Returns another value with the same position.
    pub(super) fn with<U>(&self, value: U) -> At<'a, U> {
        At { value, line: self.line, key: self.key.clone(), problems: self.problems }
    }

    /// Reports a mistake.
    pub(super) fn report(&self, text: impl Into<String>) {
        self.problems.list.borrow_mut().push(self.problem(text));
    }

    /// Returns a message with this position.
    pub(super) fn problem(&self, text: impl Into<String>) -> Problem {
        Problem::new(Place::line(self.problems.file, self.line), self.key.clone(), text)
    }

    /// Returns the findings about the whole plan that are not errors by themselves.
    pub(super) fn remarks(&self) -> RefMut<'a, Remarks> {
        self.problems.remarks.borrow_mut()
    }

    /// Reports a mistake about a key of the table at this position.
    pub(super) fn report_key(&self, key: &str, text: impl Into<String>) {
        At { key: join(&self.key, key), ..self.with(()) }.report(text);
    }

    /// Parses the value. Reports a failure.
    pub(super) fn parse<U, E: fmt::Display>(self, parse: impl FnOnce(&T) -> Result<U, E>) -> Option<At<'a, U>> {
        parse(&self.value).map(|value| self.with(value)).map_err(|error| self.report(error.to_string())).ok()
    }
}

impl<'a> At<'a, &'a RawValue> {
    /// Returns the value as another type. Reports a value that does not have it.
    fn typed<U>(self, wanted: &str, get: impl FnOnce(&'a RawValue) -> Option<U>) -> Option<At<'a, U>> {
        self.parse(|value| get(value).ok_or_else(|| format!("expected {wanted}, found {}", value.describe(false))))
    }

    /// Like [`Self::typed`], for values with units. Reports the meanings of an ambiguous one.
    fn measured<U>(self, wanted: &str, get: impl FnOnce(&RawValue) -> Result<U, UnitError>) -> Option<At<'a, U>> {
        self.parse(|value| {
            let found = value.describe(false);
            get(value).map_err(|error| match error {
                UnitError::Malformed => format!("expected {wanted}, found {found}"),
                UnitError::Ambiguous(reason) => format!("{found} {reason}"),
            })
        })
    }

    fn string(self) -> Option<At<'a, String>> {
        self.typed("a string", |value| value.text().map(str::to_owned))
    }

    fn table(self, wanted: &str) -> Option<Reader<'a>> {
        let table = self.typed(wanted, |value| match value {
            RawValue::Table(entries) => Some(entries.as_slice()),
            _ => None,
        });
        table.map(|table| Reader { at: table.with(()), entries: table.value, known: RefCell::default() })
    }

    fn list(self, wanted: &str) -> Option<impl Iterator<Item = Self>> {
        let list = self.typed(wanted, |value| match value {
            RawValue::List(items) => Some(items),
            _ => None,
        })?;
        let items = list.value.iter().enumerate();
        Some(items.map(move |(index, Raw { line, value })| At {
            value,
            line: *line,
            key: format!("{}[{index}]", list.key),
            problems: list.problems,
        }))
    }
}

/// Reader of one table. Keys that the caller never requests are mistakes.
pub(super) struct Reader<'a> {
    /// Position of the table, also for missing keys.
    pub(super) at: At<'a>,
    entries: &'a [Entry],
    known: RefCell<BTreeSet<&'static str>>,
}

impl<'a> Reader<'a> {
    /// Returns the reader of the file itself.
    pub(super) fn root(entries: &'a [Entry], problems: &'a Problems<'a>) -> Self {
        let at = At { value: (), line: 1, key: String::new(), problems };
        Self { at, entries, known: RefCell::default() }
    }

    /// Returns the directory of the file.
    pub(super) fn directory(&self) -> &'a Path {
        self.at.problems.file.parent().unwrap_or(Path::new(""))
    }

    /// Returns an unchecked value, or `None` if the key is missing.
    pub(super) fn value(&self, key: &'static str) -> Option<At<'a, &'a RawValue>> {
        self.known.borrow_mut().insert(key);
        let Raw { line, value } = &self.entries.iter().find(|entry| entry.key == key)?.raw;
        Some(At { line: *line, key: join(&self.at.key, key), ..self.at.with(value) })
    }

    /// Returns the position of a key. That of a missing key is in the first line of the table.
    pub(super) fn at_key(&self, key: &'static str) -> At<'a> {
        self.value(key).map_or_else(|| At { key: join(&self.at.key, key), ..self.at.clone() }, |value| value.with(()))
    }

    /// Returns a string, or `None` if the key is missing.
    pub(super) fn string(&self, key: &'static str) -> Option<At<'a, String>> {
        self.value(key)?.string()
    }

    /// Returns a string. Reports a missing key.
    pub(super) fn required(&self, key: &'static str) -> Option<At<'a, String>> {
        if self.value(key).is_none() {
            self.at.report_key(key, "missing");
        }
        self.string(key)
    }

    /// Returns an integer within a range.
    pub(super) fn number<N>(&self, key: &'static str, range: RangeInclusive<N>) -> Option<N>
    where
        N: Copy + fmt::Display + Into<u64> + TryFrom<u64>,
    {
        let min = *range.start();
        let max = *range.end();
        let number = |value: &RawValue| value.integer(&(min.into()..=max.into()))?.try_into().ok();
        self.value(key)?.typed(&format!("an integer from {min} to {max}"), number).map(|at| at.value)
    }

    /// Returns a boolean.
    pub(super) fn flag(&self, key: &'static str) -> Option<bool> {
        self.value(key)?.typed("true or false", RawValue::boolean).map(|at| at.value)
    }

    /// Returns a size in bytes, from a number or a text such as `"1.5 MiB"` or `"10 GB"`. A rate may end in `/s`.
    pub(super) fn size(&self, key: &'static str, range: RangeInclusive<u64>) -> Option<u64> {
        let wanted = format!("a size from {} to {} bytes, such as \"1 MiB\"", range.start(), range.end());
        let is_rate = key.ends_with("_per_s") || self.at.key.ends_with("_per_s");
        let parse = if is_rate { parse_size_per_second } else { parse_size };
        self.value(key)?.measured(&wanted, |value| value.quantity(&range, parse)).map(|at| at.value)
    }

    /// Returns a duration as a number of `unit`, from such a number or a text such as `"2 weeks"`.
    pub(super) fn duration<N>(&self, key: &'static str, unit: Duration, range: RangeInclusive<N>) -> Option<N>
    where
        N: Copy + Into<u64> + TryFrom<u64>,
    {
        let range = (*range.start()).into()..=(*range.end()).into();
        let wanted = format!("an integer from {} to {}, or as much time with a unit", range.start(), range.end());
        let count = |value: &RawValue| value.quantity(&range, |text| parse_duration_in(text, unit));
        self.value(key)?.measured(&wanted, count)?.value.try_into().ok()
    }

    /// Returns a time, from a date or a time with a zone, each with or without quotes.
    pub(super) fn time(&self, key: &'static str) -> Option<At<'a, UnixTime>> {
        let time = |value: &RawValue| match value {
            RawValue::Text(text) | RawValue::Datetime(text) => Ok(UnixTime(parse_time(text)?.unix_timestamp())),
            _ => Err(UnitError::Malformed),
        };
        self.value(key)?.measured("a date such as 2026-05-01 or a time such as 2026-05-01T08:00:00Z", time)
    }

    /// Returns a time. Reports a missing key.
    pub(super) fn required_time(&self, key: &'static str) -> Option<At<'a, UnixTime>> {
        if self.value(key).is_none() {
            self.at.report_key(key, "missing");
        }
        self.time(key)
    }

    /// Returns a list of strings, or `None` if the key is missing.
    pub(super) fn strings(&self, key: &'static str) -> Option<Vec<At<'a, String>>> {
        Some(self.value(key)?.list("a list of strings")?.filter_map(At::string).collect())
    }

    /// Returns the table of `key`, inline or separate, or `None` if the key is missing.
    pub(super) fn table(&self, key: &'static str) -> Option<Self> {
        self.value(key)?.table("a table")
    }

    /// Returns the tables of `[[key]]`, or an empty list.
    pub(super) fn tables(&self, key: &'static str) -> Vec<Self> {
        let wanted = format!("tables written as [[{key}]]");
        let list = self.value(key).and_then(|value| value.list(&wanted));
        list.into_iter().flatten().filter_map(|item| item.table(&wanted)).collect()
    }

    /// Reports the keys that the caller never requested.
    pub(super) fn finish(&self) {
        let known = self.known.borrow();
        for Entry { key, line, raw } in self.entries.iter().filter(|entry| !known.contains(entry.key.as_str())) {
            let text = match suggest(key, known.iter().copied()) {
                _ if !self.at.key.is_empty() && raw.value.is_list_of_tables() => {
                    let key = shown(key);
                    format!(
                        "{key} = […] below a [[table]] belongs to that table; write each entry as a [[{key}]] table"
                    )
                }
                Some(near) => format!("unknown key; did you mean {near}?"),
                None => {
                    format!("unknown key; the keys here are: {}", known.iter().copied().collect::<Vec<_>>().join(", "))
                }
            };
            At { line: *line, ..self.at.clone() }.report_key(key, text);
        }
    }
}
