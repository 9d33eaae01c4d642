//! Derives a command's flags, the settings of the tenant file, and the display of a configuration from one table. Each
//! setting is a single [`Row`], so it has the same meaning and the same checks in all three.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::names::name;
use crate::origins::origin;
use glocal_client::Source;
use glocal_core::name::RawFilter;
use glocal_fabric::words::quoted;
use glocal_settings::human::duration_ns;
use glocal_settings::units::{SECOND, UnitError, check_grouping, exact_size, parse_duration, parse_size};
use glocal_settings::{At, RawValue, Reader as Table, ValueError};
use glocal_wire::mqtt::names::{filters_of, space_warning, topic_warning};

/// Largest limit that the API can express.
pub(crate) const API_LIMIT_MAX: u64 = i64::MAX.unsigned_abs();

/// Word for a count without a limit.
pub(crate) const UNLIMITED: &str = "unlimited";

/// Keys of one table of the file, each with its value in TOML, or `None` for the default.
pub type Keys = Vec<(&'static str, Option<String>)>;

/// Settings that a user has given.
pub trait Settings: Default {
    /// Configuration that the settings change.
    type Config;

    /// Returns the table, in the order of the help and of the file.
    fn rows() -> Vec<Row<Self>>;

    /// Reads a table of the file, and reports its mistakes there.
    fn read(table: &Table<'_>) -> Self {
        let mut given = Self::default();
        for row in Self::rows() {
            if let Some(key) = row.key {
                row.form.read(table, key, &mut given);
            }
        }
        given
    }

    /// Describes a configuration by the keys of the file.
    fn keys(config: &Self::Config) -> Keys {
        Self::rows().into_iter().filter_map(|row| Some((row.key?, row.show?(config)))).collect()
    }
}

/// Kind of a setting's value, with the function that stores it.
pub enum Form<S> {
    /// On or off.
    Switch(fn(&mut S, bool)),
    /// A count within a range.
    Count(RangeInclusive<u64>, fn(&mut S, u64)),
    /// A count up to the given maximum, or [`UNLIMITED`], which is passed to the function as 0.
    Limit(u64, fn(&mut S, u64)),
    /// A number of bytes.
    Size(fn(&mut S, u64)),
    /// A duration.
    Period(fn(&mut S, Duration)),
    /// One duration above 0, or a list of them.
    Leases(fn(&mut S, Vec<Duration>)),
    /// Any text.
    Text(fn(&mut S, String)),
    /// Name of a stream or consumer.
    Name(fn(&mut S, String)),
    /// One of these words.
    Word(&'static [&'static str], fn(&mut S, String)),
    /// Filters of subjects.
    Subjects(fn(&mut S, Vec<String>)),
    /// Filters of MQTT, which are stored as subjects.
    Topics(fn(&mut S, Vec<String>)),
    /// The origin of a mirror.
    Origin(fn(&mut S, Source)),
    /// The origins of sources.
    Origins(fn(&mut S, Vec<Source>)),
}

type Show<C> = fn(&C) -> Option<String>;

/// One setting.
pub struct Row<S: Settings> {
    /// Kind of the setting's value.
    pub form: Form<S>,
    key: Option<&'static str>,
    /// The setting's flag in commands.
    pub flag: Option<Flag>,
    /// Flag that stands for `false`, or for an empty list.
    pub off: Option<Flag>,
    show: Option<Show<S::Config>>,
    /// True if only some of the table's commands have this setting. For example, `kv` has settings that `object` lacks.
    pub is_special: bool,
}

/// Description of a flag.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flag {
    /// Long name, which is also its id.
    pub name: &'static str,
    /// Text in `--help`.
    pub help: &'static str,
    /// Short name.
    pub short: Option<char>,
    /// Placeholder for the value, if it differs from that of the row's form.
    pub value_name: Option<&'static str>,
    /// Heading in `--help`.
    pub heading: Option<&'static str>,
    /// Names of the flags that conflict with this flag.
    pub conflicts: &'static [&'static str],
}

impl<S: Settings> Row<S> {
    /// Returns a row that has neither a key nor a flag yet.
    pub const fn new(form: Form<S>) -> Self {
        Self { form, key: None, flag: None, off: None, show: None, is_special: false }
    }

    /// Sets the setting's key in the tenant's file.
    pub fn key(self, key: &'static str) -> Self {
        Self { key: Some(key), ..self }
    }

    /// Sets the function that returns the key's value in TOML, or `None` for the default.
    pub(crate) fn shown(self, show: Show<S::Config>) -> Self {
        Self { show: Some(show), ..self }
    }

    /// Adds a flag.
    pub fn flag(self, name: &'static str, help: &'static str) -> Self {
        Self { flag: Some(Flag { name, help, ..Flag::default() }), ..self }
    }

    /// Changes the flag.
    pub(crate) fn edit_flag(self, change: fn(Flag) -> Flag) -> Self {
        Self { flag: self.flag.map(change), ..self }
    }

    /// Adds the flag that turns the setting off in an update.
    pub fn off_flag(self, name: &'static str, help: &'static str) -> Self {
        Self { off: Some(Flag { name, help, ..Flag::default() }), ..self }
    }

    /// Puts the flags under a heading of the help.
    pub(crate) fn heading(self, heading: &'static str) -> Self {
        let [flag, off] = [self.flag, self.off].map(|flag| flag.map(|flag| Flag { heading: Some(heading), ..flag }));
        Self { flag, off, ..self }
    }

    /// Marks a setting that only some of the table's commands have.
    pub(crate) fn special(self) -> Self {
        Self { is_special: true, ..self }
    }

    /// Returns the key of a special row.
    pub(crate) fn special_key(&self) -> Option<&'static str> {
        if self.is_special { self.key } else { None }
    }

    /// Returns the name of the flag of a key.
    pub(crate) fn flag_of(&self, key: &str) -> Option<&str> {
        if self.key == Some(key) { self.flag.map(|flag| flag.name) } else { None }
    }
}

impl<S> Form<S> {
    /// Stores the value of a key. Returns `None` if the key is missing or wrong.
    fn read(&self, table: &Table<'_>, key: &'static str, given: &mut S) -> Option<()> {
        match self {
            Self::Switch(set) => set(given, table.flag(key)?),
            Self::Count(range, set) => set(given, table.number(key, range.clone())?),
            Self::Limit(max, set) => set(given, read_limit(table.value(key)?, *max)?),
            Self::Size(set) => set(given, read_size(table.value(key)?)?),
            Self::Period(set) => set(given, read_period(table.value(key)?)?.value),
            Self::Leases(set) => set(given, read_leases(table.value(key)?)?),
            Self::Text(set) => set(given, table.string(key)?.value),
            Self::Name(set) => set(given, table.string(key)?.parse(|text| name(text))?.value),
            Self::Word(words, set) => set(given, read_word(table.string(key)?, words)?),
            Self::Subjects(set) => set(given, table.strings(key)?.into_iter().filter_map(read_subject).collect()),
            Self::Topics(set) => {
                set(given, subjects_of(&Vec::from_iter(table.strings(key)?.into_iter().filter_map(read_topics))));
            }
            Self::Origin(set) => set(given, read_origin(table.string(key)?)?),
            Self::Origins(set) => set(given, table.strings(key)?.into_iter().filter_map(read_origin).collect()),
        }
        Some(())
    }
}

/// Parses a count up to `max`, or [`UNLIMITED`] as 0.
pub fn parse_limit(text: &str, max: u64) -> Result<u64, String> {
    let count = if text == UNLIMITED { Some(0) } else { text.parse().ok() };
    count.filter(|count| *count <= max).ok_or_else(|| format!("a number up to {max} is needed, or '{UNLIMITED}'"))
}

/// Parses a duration. A number alone means seconds.
pub fn parse_period(text: &str) -> Result<Duration, String> {
    duration_ns(text).map(Duration::from_nanos)
}

/// Parses a duration above 0.
pub fn parse_lease(text: &str) -> Result<Duration, String> {
    check_lease(parse_period(text)?)
}

/// Refuses a lease of 0, which the home would replace with its default.
fn check_lease(lease: Duration) -> Result<Duration, String> {
    if lease.is_zero() { Err("a lease must be longer than 0; by default, it is 30s".to_owned()) } else { Ok(lease) }
}

/// Converts MQTT topic filters to subjects. No stream can have the subject `>`, so `#` becomes `*` and `*.>`.
pub fn subjects_of(topics: &[Vec<RawFilter>]) -> Vec<String> {
    let filters = topics.iter().flatten().map(RawFilter::as_str);
    filters.flat_map(|filter| if filter == ">" { vec!["*", "*.>"] } else { vec![filter] }).map(str::to_owned).collect()
}

fn read_limit<'a>(value: At<'a, &'a RawValue>, max: u64) -> Option<u64> {
    let limit = value.convert(&format!("a number up to {max}, or \"{UNLIMITED}\""), |value| match value {
        RawValue::Text(text) if text == UNLIMITED => Ok(0),
        _ => value.integer(&(0..=max)).ok_or(ValueError::Type),
    });
    Some(limit?.value)
}

fn read_size<'a>(value: At<'a, &'a RawValue>) -> Option<u64> {
    let parse = |text: &str| -> Result<u64, UnitError> { check_grouping(text).and_then(|()| parse_size(text)) };
    Some(value.convert("a size such as \"1 MiB\"", |value| Ok(value.quantity(&(0..=API_LIMIT_MAX), parse)?))?.value)
}

/// Reads a duration. A bare number would be ambiguous, so only 0 may omit the unit.
fn read_period<'a>(value: At<'a, &'a RawValue>) -> Option<At<'a, Duration>> {
    value.convert("a duration with a unit, such as \"30d\" or \"90s\"", |value| match value {
        RawValue::Integer(Some(0)) => Ok(Duration::ZERO),
        RawValue::Text(text) if text == "0" || text.trim_end().ends_with(char::is_alphabetic) => {
            // These two checks come first, because their errors explain why a text is ambiguous.
            check_grouping(text)?;
            parse_duration(text, SECOND)?;
            parse_period(text).map_err(|_| ValueError::Type)
        }
        _ => Err(ValueError::Type),
    })
}

fn read_leases<'a>(value: At<'a, &'a RawValue>) -> Option<Vec<Duration>> {
    let values =
        if matches!(value.value, RawValue::List(_)) { value.list("a list of durations")? } else { vec![value] };
    let lease = |value| Some(read_period(value)?.parse(|lease| check_lease(*lease))?.value);
    Some(values.into_iter().filter_map(lease).collect())
}

fn read_word(text: At<'_, String>, words: &[&str]) -> Option<String> {
    let known = |text: &String| Some(text.clone()).filter(|text| words.contains(&text.as_str()));
    Some(text.parse(|text| known(text).ok_or_else(|| format!("is none of {}", words.join(", "))))?.value)
}

fn read_origin(text: At<'_, String>) -> Option<Source> {
    let source = text.clone().parse(|text| origin(text))?.value;
    if let Some(warning) = topic_warning(&source.filter_subject) {
        text.warn(warning);
    }
    Some(source)
}

fn read_subject(text: At<'_, String>) -> Option<String> {
    if let Some(warning) = topic_warning(&text.value) {
        text.warn(format!("{warning}, or use the key 'topics'"));
    }
    if let Some(warning) = space_warning(&text.value) {
        text.warn(warning);
    }
    Some(text.parse(|text| RawFilter::parse(text.as_bytes()))?.value.to_string())
}

fn read_topics(text: At<'_, String>) -> Option<Vec<RawFilter>> {
    if text.value.split(['/', '.']).any(|part| matches!(part, "*" | ">")) {
        text.warn("'*' and '>' are no wildcards in a topic; write '+' and '#', or use the key 'subjects'");
    }
    if let Some(warning) = space_warning(&text.value) {
        text.warn(warning);
    }
    Some(text.parse(|text| filters_of(text))?.value)
}

/// Values in TOML, for [`Row::shown`].
pub(crate) mod show {
    use super::{Duration, exact_size, quoted};

    pub(crate) fn switch(is_set: bool) -> Option<String> {
        if is_set { Some("true".to_owned()) } else { None }
    }

    /// Formats a list. The order of its items has no meaning, so they are sorted.
    pub(crate) fn list(items: impl Iterator<Item = impl AsRef<str>>) -> Option<String> {
        let mut items: Vec<_> = items.map(|item| quoted(item.as_ref())).collect();
        items.sort_unstable();
        if items.is_empty() { None } else { Some(format!("[{}]", items.join(", "))) }
    }

    pub(crate) fn period(period: Option<Duration>) -> Option<String> {
        const SECOND: u128 = 1_000_000_000;
        const LONG: [(&str, u128); 4] =
            [("d", 86_400 * SECOND), ("h", 3600 * SECOND), ("m", 60 * SECOND), ("s", SECOND)];
        const SHORT: [(&str, u128); 3] = [("ms", 1_000_000), ("us", 1000), ("ns", 1)];
        let nanos = period.map(|period| period.as_nanos()).filter(|nanos| *nanos > 0)?;
        let (unit, factor) = LONG.into_iter().chain(SHORT).find(|(_, factor)| nanos % factor == 0)?;
        Some(format!("\"{}{unit}\"", nanos / factor))
    }

    pub(crate) fn size(bytes: Option<u64>) -> Option<String> {
        bytes.filter(|bytes| *bytes > 0).map(|bytes| quoted(&exact_size(bytes)))
    }
}
