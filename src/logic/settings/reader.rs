//! Reads typed values from the tables of a parsed settings file. It reports all errors at once, including unknown keys,
//! each with its location and key.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use glocal_core::time::UnixTime;

use crate::units::{parse_bit_rate, parse_duration_in, parse_size, parse_size_per_second, parse_time};
use crate::{At, Entry, Findings, Location, Raw, RawValue, ValueError, join, shown, suggest};

/// Largest number of keys that the message about an unknown key lists.
const LISTED_KEYS_MAX: usize = 40;

/// Reader of one table. Keys that the caller never requests are reported as unknown.
///
/// Another reader may read the same table after [`Reader::finish`]. With debug assertions, it panics if it requests a
/// key that the first reader did not. No valid file can contain such a key, so its name must be misspelt in the code,
/// and a check would be skipped silently.
#[derive(Debug)]
pub struct Reader<'a> {
    /// Position of the table, also for missing keys.
    pub at: At<'a>,
    entries: &'a [Entry],
    requested: RefCell<BTreeSet<&'static str>>,
}

impl<'a> Reader<'a> {
    /// Returns the reader of the file's top-level table.
    pub fn root(entries: &'a [Entry], findings: &'a Findings<'a>) -> Self {
        let at = At { value: (), line: 1, path: String::new(), source: None, findings };
        Self { at, entries, requested: RefCell::default() }
    }

    /// Returns the reader of one key from a variable or an override.
    pub fn for_override(entry: &'a Entry, source: &'a Location, findings: &'a Findings<'a>) -> Self {
        let mut reader = Self::root(std::slice::from_ref(entry), findings);
        reader.at.source = Some(source);
        reader
    }

    /// Returns a reader for a value that is a table. Reports an error for any other type.
    pub fn from_value(value: At<'a, &'a RawValue>, wanted: &str) -> Option<Self> {
        let table = value.convert(wanted, |value| match value {
            RawValue::Table(entries) => Ok(entries.as_slice()),
            _ => Err(ValueError::Type),
        })?;
        Some(Self { at: table.with(()), entries: table.value, requested: RefCell::default() })
    }

    /// Returns an unchecked value, or `None` if the key is missing.
    pub fn value(&self, key: &'static str) -> Option<At<'a, &'a RawValue>> {
        debug_assert!(
            self.at.findings.finished.borrow().get(&self.at.path).is_none_or(|known| known.contains(key)),
            "{} is not a key",
            join(&self.at.path, key)
        );
        self.requested.borrow_mut().insert(key);
        let Raw { line, value } = &self.entries.iter().find(|entry| entry.key == key)?.raw;
        Some(At { line: *line, path: join(&self.at.path, key), ..self.at.with(value) })
    }

    /// Returns the position of a key. For a missing key, this is the first line of the table.
    pub fn at_key(&self, key: &'static str) -> At<'a> {
        match self.value(key) {
            Some(value) => value.with(()),
            None => At { path: join(&self.at.path, key), ..self.at.clone() },
        }
    }

    /// Returns a string, or `None` if the key is missing.
    pub fn string(&self, key: &'static str) -> Option<At<'a, String>> {
        self.value(key)?.string()
    }

    /// Returns a string. Reports a missing key.
    pub fn required(&self, key: &'static str) -> Option<At<'a, String>> {
        self.require(key);
        self.string(key)
    }

    /// Returns an integer within a range.
    pub fn number<N>(&self, key: &'static str, range: RangeInclusive<N>) -> Option<N>
    where
        N: Copy + fmt::Display + Into<u64> + TryFrom<u64>,
    {
        let (min, max) = range.into_inner();
        let wanted = format!("an integer from {min} to {max}");
        let range: RangeInclusive<u64> = min.into()..=max.into();
        let number = self.value(key)?.convert(&wanted, |value| value.integer(&range).ok_or(ValueError::Type))?;
        number.value.try_into().ok()
    }

    /// Returns a boolean.
    pub fn flag(&self, key: &'static str) -> Option<bool> {
        self.value(key)?.convert("true or false", |value| value.boolean().ok_or(ValueError::Type)).map(|at| at.value)
    }

    /// Returns a size in bytes, from a number or a text such as `"1.5 MiB"` or `"10 GB"`. A rate may end in `/s`.
    pub fn size(&self, key: &'static str, range: RangeInclusive<u64>) -> Option<u64> {
        let wanted = format!("a size from {} to {} bytes, such as \"1 MiB\"", range.start(), range.end());
        let is_rate = key.ends_with("_per_s") || self.at.path.ends_with("_per_s");
        let parse = if is_rate { parse_size_per_second } else { parse_size };
        let value = self.value(key)?;
        value.warn_if_ambiguous_separator();
        let size = value.convert(&wanted, |value| Ok(value.quantity(&range, parse)?))?;
        Some(size.value)
    }

    /// Returns a rate in bits per second, from a number or a text such as `"1.5 Mbit/s"`.
    pub fn bit_rate(&self, key: &'static str, range: RangeInclusive<u64>) -> Option<u64> {
        let wanted = format!("a rate from {} to {} bits per second, such as \"2 Mbit/s\"", range.start(), range.end());
        let value = self.value(key)?;
        value.warn_if_ambiguous_separator();
        let rate = value.convert(&wanted, |value| Ok(value.quantity(&range, parse_bit_rate)?))?;
        Some(rate.value)
    }

    /// Returns a duration as a count of `unit`, from a plain count or a text such as `"2 weeks"`.
    pub fn duration<N>(&self, key: &'static str, unit: Duration, range: RangeInclusive<N>) -> Option<N>
    where
        N: Copy + Into<u64> + TryFrom<u64>,
    {
        let range = (*range.start()).into()..=(*range.end()).into();
        let wanted = format!("an integer from {} to {}, or as much time with a unit", range.start(), range.end());
        let value = self.value(key)?;
        value.warn_if_ambiguous_separator();
        let count =
            value.convert(&wanted, |value| Ok(value.quantity(&range, |text| parse_duration_in(text, unit))?))?;
        count.value.try_into().ok()
    }

    /// Returns a time, from a date or a time with a zone, each with or without quotes.
    pub fn time(&self, key: &'static str) -> Option<At<'a, UnixTime>> {
        let time = |value: &RawValue| match value {
            RawValue::Text(text) | RawValue::Datetime(text) => Ok(UnixTime(parse_time(text)?.unix_timestamp())),
            _ => Err(ValueError::Type),
        };
        self.value(key)?.convert("a date such as 2026-05-01 or a time such as 2026-05-01T08:00:00Z", time)
    }

    /// Returns a time. Reports a missing key.
    pub fn required_time(&self, key: &'static str) -> Option<At<'a, UnixTime>> {
        self.require(key);
        self.time(key)
    }

    /// Returns a list of strings, or `None` if the key is missing.
    pub fn strings(&self, key: &'static str) -> Option<Vec<At<'a, String>>> {
        Some(self.value(key)?.list("a list of strings")?.into_iter().filter_map(At::string).collect())
    }

    /// Returns the table of `key`, inline or separate, or `None` if the key is missing.
    pub fn table(&self, key: &'static str) -> Option<Self> {
        Self::from_value(self.value(key)?, "a table")
    }

    /// Returns the tables of `[[key]]`, or an empty list.
    pub fn tables(&self, key: &'static str) -> Vec<Self> {
        let wanted = format!("tables written as [[{key}]]");
        let list = self.value(key).and_then(|value| value.list(&wanted));
        list.into_iter().flatten().filter_map(|item| Self::from_value(item, &wanted)).collect()
    }

    /// Returns the entries whose keys the caller has not requested.
    pub fn unknown(&self) -> Vec<At<'a, &'a Entry>> {
        let known = self.requested.borrow();
        let mut unknown = Vec::new();
        for entry in self.entries {
            if !known.contains(entry.key.as_str()) {
                unknown.push(At { line: entry.line, path: join(&self.at.path, &entry.key), ..self.at.with(entry) });
            }
        }
        unknown
    }

    /// Returns the error message for an unknown key. It suggests a similar key, or lists all valid keys.
    pub fn describe_unknown(&self, key: &str) -> String {
        let known = Vec::from_iter(self.requested.borrow().iter().copied());
        match suggest(key, known.iter().copied()) {
            Some(near) => format!("unknown key; did you mean {near}?"),
            None if known.len() <= LISTED_KEYS_MAX => format!("unknown key; the keys here are: {}", known.join(", ")),
            None => "unknown key".to_owned(),
        }
    }

    /// Reports the keys that the caller has not requested.
    pub fn finish(&self) {
        for entry in self.unknown() {
            if !self.at.path.is_empty() && entry.value.raw.value.is_list_of_tables() {
                let key = shown(&entry.value.key);
                let text = format!(
                    "{key} = […] below a [[table]] belongs to that table; write each entry as a [[{key}]] table"
                );
                entry.report(text);
            } else {
                entry.report(self.describe_unknown(&entry.value.key));
            }
        }
        if cfg!(debug_assertions) {
            self.at.findings.finished.borrow_mut().insert(self.at.path.clone(), self.requested.borrow().clone());
        }
    }

    fn require(&self, key: &'static str) {
        if self.value(key).is_none() {
            self.at.report_key(key, "missing");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::parse;

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "node[0].lisen is not a key")]
    fn a_later_lookup_of_a_misspelt_key_panics() {
        let parsed = parse("[[node]]\n", Path::new("p")).unwrap();
        let findings = Findings::new(Path::new("p"), parsed.problems);
        let root = Reader::root(&parsed.entries, &findings);
        let first = &root.tables("node")[0];
        first.string("listen");
        first.finish();
        let later = &root.tables("node")[0];
        later.value("listen");
        later.value("lisen");
    }
}
