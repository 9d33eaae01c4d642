//! Parsers for Glocal's settings files: a broker's configuration and the *plan* (the description of all brokers and
//! tenants) in TOML, and the `key=value` files of Cresco, Glocal's predecessor.
//!
//! The parsers turn the text of a file into an owned tree with line numbers. They collect all errors, so that the
//! caller can report them at once. An error about a duplicate key contains that key. A [`Reader`] takes validated
//! values from the tree, key by key. This crate does not access files.

mod at;
mod encoding;
mod findings;
mod format;
pub mod human;
mod pairs;
mod problem;
mod reader;
mod suggest;
pub mod units;

use std::ops::RangeInclusive;
use std::path::Path;

use toml::de::{DeTable, DeValue};

pub use at::{At, ValueError};
pub use encoding::decode;
pub use findings::Findings;
pub use pairs::{has_pairs, parse_pairs};
pub use problem::{ConfigErrors, Location, Problem};
pub use reader::Reader;
pub use suggest::suggest;
use units::UnitError;

/// Unchecked value with its line number.
#[derive(Clone, Debug)]
pub struct Raw {
    /// Line number, from 1; 0 for a value from another source.
    pub line: usize,
    /// The value.
    pub value: RawValue,
}

/// Unchecked value.
#[derive(Clone, Debug)]
pub enum RawValue {
    /// A boolean.
    Bool(bool),
    /// `None` if the integer does not fit 128 bits.
    Integer(Option<i128>),
    /// A string.
    Text(String),
    /// Text from the environment, from `-D` or from a `key=value` line. These sources have no types.
    Loose(String),
    /// A date, a time or both without quotes, in the form of RFC 3339.
    Datetime(String),
    /// A float. No key has this type.
    Float,
    /// An array.
    List(Vec<Raw>),
    /// A table, in the order of the file.
    Table(Vec<Entry>),
}

impl RawValue {
    /// Returns the text of a string.
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) | Self::Loose(text) => Some(text),
            _ => None,
        }
    }

    /// Returns a boolean.
    pub fn boolean(&self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(*value),
            Self::Loose(text) if text == "1" || text.eq_ignore_ascii_case("true") => Some(true),
            Self::Loose(text) if text == "0" || text.eq_ignore_ascii_case("false") => Some(false),
            _ => None,
        }
    }

    /// Returns true for a list that begins with a table.
    pub fn is_list_of_tables(&self) -> bool {
        matches!(self, Self::List(items) if matches!(items.first(), Some(Raw { value: Self::Table(_), .. })))
    }

    /// Returns an integer within a range.
    #[must_use]
    pub fn integer(&self, range: &RangeInclusive<u64>) -> Option<u64> {
        let value = match self {
            Self::Integer(value) => u64::try_from((*value)?).ok()?,
            Self::Loose(text) if text.bytes().all(|b| b.is_ascii_digit()) => text.parse().ok()?,
            _ => return None,
        };
        range.contains(&value).then_some(value)
    }

    /// Returns a number within a range, from an integer or from a text with a unit.
    ///
    /// # Errors
    /// The error of `parse`, or [`UnitError::Malformed`] for another type or a number out of range.
    pub fn quantity(
        &self,
        range: &RangeInclusive<u64>,
        parse: impl FnOnce(&str) -> Result<u64, UnitError>,
    ) -> Result<u64, UnitError> {
        let number = match self.text() {
            Some(text) => Some(parse(text)?).filter(|number| range.contains(number)),
            None => self.integer(range),
        };
        number.ok_or(UnitError::Malformed)
    }

    /// Describes the value for an error message. For a secret string or integer, only the type is given.
    #[must_use]
    pub fn describe(&self, secret: bool) -> String {
        match self {
            Self::Text(_) | Self::Loose(_) if secret => "a string that is not shown".to_owned(),
            Self::Bool(value) => format!("{value}"),
            Self::Integer(Some(value)) if !secret => format!("the integer {value}"),
            Self::Integer(_) => "an integer".to_owned(),
            Self::Text(text) => format!("the string \"{}\"", shown(text)),
            Self::Loose(text) => format!("\"{}\"", shown(text)),
            Self::Datetime(_) => "a date".to_owned(),
            Self::Float => "a float".to_owned(),
            Self::List(_) => "a list".to_owned(),
            Self::Table(_) => "a table".to_owned(),
        }
    }
}

/// Key and its value.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The key, without the path of its table.
    pub key: String,
    /// Line number of the key, from 1.
    pub line: usize,
    /// The value.
    pub raw: Raw,
}

/// Tree of a file, and the recoverable errors in it.
#[derive(Debug)]
pub struct Parsed {
    /// Top-level keys, in the order of the file.
    pub entries: Vec<Entry>,
    /// Errors about duplicate keys, and about single lines.
    pub problems: Vec<Problem>,
}

/// Parses the text of a TOML file.
///
/// # Errors
/// A newer `format`, or else all syntax errors and duplicate keys. Duplicate keys alone are returned in
/// [`Parsed::problems`].
pub fn parse(text: &str, file: &Path) -> Result<Parsed, ConfigErrors> {
    let lines = Lines::of(text);
    let (table, errors) = DeTable::parse_recoverable(text);
    let mut positions = Vec::new();
    let mut entries = convert_table(table.get_ref(), &lines, "", &mut positions);
    let mut problems = Vec::new();
    format::take(&mut entries, file, &mut problems)?;
    // The TOML parser's errors have no kinds. A duplicate key is therefore provoked here, to learn its error message in
    // any version of the parser.
    let known_duplicate = DeTable::parse("a = 0\na = 0").err();
    let mut has_syntax_error = false;
    for error in errors {
        let span = error.span().unwrap_or(0..0);
        let place = Location::line(file, lines.line(span.start));
        let is_duplicate = known_duplicate.as_ref().is_some_and(|known| known.message() == error.message());
        if !is_duplicate {
            has_syntax_error = true;
            problems.push(syntax_error(lines.text_at(text, span.start), error.message(), place));
        } else if let Some(problem) = mixed_forms_problem(text, &lines, &positions, span.start, &place) {
            // The parser adds the keys of this table to another one, so all further errors would mislead.
            return Err(ConfigErrors::one(problem));
        } else {
            problems.push(duplicate_key_problem(text, &lines, &positions, span, place));
        }
    }
    if has_syntax_error { Err(ConfigErrors::sorted(problems)) } else { Ok(Parsed { entries, problems }) }
}

/// Describes a syntax error in a line. A known cause replaces the parser's `message`.
fn syntax_error(line: &str, message: &str, place: Location) -> Problem {
    let cause = match paste_mistake(line) {
        Some(cause) => cause.to_owned(),
        None => message.replace('\n', "; "),
    };
    Problem::new(place, "", format!("not TOML: {cause}"))
}

/// Names the cause of a syntax error in a line that was pasted from a web page or a word processor.
fn paste_mistake(line: &str) -> Option<&'static str> {
    if line.starts_with("```") {
        return Some("this line is the fence of a code block in Markdown; remove it");
    }
    // One long line can have an error in each character, so only its beginning is searched.
    const SEARCHED_CHARS: usize = 128;
    // Strings and comments may contain these characters.
    let mut syntax = line.chars().take(SEARCHED_CHARS).take_while(|c| !['"', '\'', '#'].contains(c));
    syntax.find_map(|c| match c {
        '\u{a0}' | '\u{2000}'..='\u{200d}' | '\u{202f}' | '\u{3000}' => {
            Some("this line has a no-break space or a similar blank; replace it by a plain space")
        }
        '\u{2018}'..='\u{201e}' => Some("this line has typographic quotes; replace them by \""),
        char::REPLACEMENT_CHARACTER => Some(glocal_core::text::INVALID_TEXT),
        _ => None,
    })
}

/// Position of one key in the text.
struct KeyPosition {
    /// Byte offset of the key.
    offset: usize,
    name: String,
    /// Path of the key, such as `edges[0].peer`.
    path: String,
}

/// Positions of all keys in the tree.
type Positions = Vec<KeyPosition>;

/// Describes a duplicate key, by reference to the nearest earlier key with the same name.
fn duplicate_key_problem(
    text: &str,
    lines: &Lines,
    positions: &Positions,
    span: std::ops::Range<usize>,
    place: Location,
) -> Problem {
    let name = text.get(span.clone()).unwrap_or("").trim_matches(['"', '\'']);
    let first = positions.iter().filter(|key| key.offset < span.start && key.name == name).max_by_key(|key| key.offset);
    let after_key = text.get(span.end..).unwrap_or("");
    const LIST_OF_TABLES: &str = "=[{";
    let is_list_of_tables =
        after_key.chars().filter(|c| !c.is_whitespace()).take(LIST_OF_TABLES.len()).eq(LIST_OF_TABLES.chars());
    match first {
        // An example is `tenant = [{ … }]` at the end of a plan, which duplicates the key `tenant` of the last
        // `[[agent]]`.
        Some(KeyPosition { path, .. }) if is_list_of_tables && path.contains('.') => {
            let name = shown(name);
            let message =
                format!("{name} = […] below a [[table]] repeats a key of that table; write [[{name}]] tables");
            Problem::new(place, path.clone(), message)
        }
        Some(KeyPosition { offset: at, path, .. }) => {
            Problem::new(place, path.clone(), format!("duplicate key, first given on line {}", lines.line(*at)))
        }
        None => Problem::new(place, shown(name), "duplicate key"),
    }
}

/// Describes a header `[[key]]` at `offset`, if an earlier line has given the same key as `key = […]` or `[key]`.
fn mixed_forms_problem(
    text: &str,
    lines: &Lines,
    positions: &Positions,
    offset: usize,
    place: &Location,
) -> Option<Problem> {
    let line_at = |offset| lines.text_at(text, offset).trim_start();
    let (header, _) = line_at(offset).strip_prefix("[[")?.split_once("]]")?;
    let names: Vec<&str> = header.split('.').map(|name| name.trim().trim_matches(['"', '\''])).collect();
    // A path may have indexes, as in `tenant[0].rule`, but a header has none.
    let is_same_key = |path: &str| path.split('.').filter_map(|name| name.split('[').next()).eq(names.iter().copied());
    let earlier = positions.iter().filter(|key| key.offset < offset && is_same_key(&key.path));
    let KeyPosition { offset: first, name, path } = earlier.max_by_key(|key| key.offset)?;
    let header = shown(&names.join("."));
    let other =
        if line_at(*first).starts_with('[') { format!("[{header}]") } else { format!("{} = […]", shown(name)) };
    let message = format!(
        "[[{header}]] cannot be mixed with {other} on line {}; write each entry as a [[{header}]] table",
        lines.line(*first)
    );
    Some(Problem::new(place.clone(), path.clone(), message))
}

fn convert_table(table: &DeTable<'_>, lines: &Lines, parent: &str, positions: &mut Positions) -> Vec<Entry> {
    let mut entries: Vec<(usize, Entry)> = Vec::new();
    for (key, value) in table.iter() {
        let start = key.span().start;
        let path = join(parent, key.get_ref());
        positions.push(KeyPosition { offset: start, name: key.get_ref().to_string(), path: path.clone() });
        let line = lines.line(start);
        let raw = convert_value(value.get_ref(), lines, lines.line(value.span().start), &path, positions);
        entries.push((start, Entry { key: key.get_ref().to_string(), line, raw }));
    }
    entries.sort_by_key(|(start, _)| *start);
    entries.into_iter().map(|(_, entry)| entry).collect()
}

fn convert_value(value: &DeValue<'_>, lines: &Lines, line: usize, path: &str, positions: &mut Positions) -> Raw {
    let value = match value {
        DeValue::Boolean(value) => RawValue::Bool(*value),
        DeValue::Integer(value) => RawValue::Integer(i128::from_str_radix(value.as_str(), value.radix()).ok()),
        DeValue::String(value) => RawValue::Text(value.to_string()),
        DeValue::Float(_) => RawValue::Float,
        DeValue::Datetime(value) => RawValue::Datetime(value.to_string()),
        DeValue::Array(items) => {
            let mut list = Vec::new();
            for (index, item) in items.iter().enumerate() {
                let line = lines.line(item.span().start);
                list.push(convert_value(item.get_ref(), lines, line, &format!("{path}[{index}]"), positions));
            }
            RawValue::List(list)
        }
        DeValue::Table(table) => RawValue::Table(convert_table(table, lines, path, positions)),
    };
    Raw { line, value }
}

/// Returns the path of a key in a table.
#[must_use]
pub fn join(parent: &str, key: &str) -> String {
    if parent.is_empty() { shown(key) } else { format!("{parent}.{}", shown(key)) }
}

/// Escapes external text for messages, and truncates it if it is long.
#[must_use]
pub fn shown(text: &str) -> String {
    const SHOWN_CHARS_MAX: usize = 64;
    let mut shown: String = text.chars().take(SHOWN_CHARS_MAX).flat_map(char::escape_debug).collect();
    if text.chars().nth(SHOWN_CHARS_MAX).is_some() {
        shown.push('…');
    }
    shown
}

/// Offsets of the newlines of a text, which convert byte offsets to line numbers.
#[derive(Debug)]
struct Lines(Vec<usize>);

impl Lines {
    fn of(text: &str) -> Self {
        Self(text.bytes().enumerate().filter(|(_, byte)| *byte == b'\n').map(|(at, _)| at).collect())
    }

    /// Returns the line of `text` that contains an offset.
    fn text_at<'t>(&self, text: &'t str, offset: usize) -> &'t str {
        let index = self.line(offset) - 1;
        let previous_newline = index.checked_sub(1).and_then(|before| self.0.get(before));
        let start = match previous_newline {
            Some(newline) => newline + 1,
            None => 0,
        };
        let end = self.0.get(index).copied().unwrap_or(text.len());
        text.get(start..end).unwrap_or_default()
    }

    /// Returns the line number of an offset, from 1.
    fn line(&self, offset: usize) -> usize {
        self.0.partition_point(|newline| *newline < offset) + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors(text: &str) -> String {
        match parse(text, Path::new("p")) {
            Ok(parsed) => ConfigErrors::sorted(parsed.problems).to_string(),
            Err(errors) => errors.to_string(),
        }
    }

    #[test]
    fn pasted_text_has_its_cause_named() {
        assert!(errors("a = 1\nb =\u{a0}'x'\n").starts_with("p:2: not TOML: this line has a no-break space"));
        assert!(errors("a = \u{201c}x\u{201d}\n").starts_with("p:1: not TOML: this line has typographic quotes"));
        assert_eq!(errors("```toml\na = 1\n```\n").matches("Markdown").count(), 2);
        assert!(!errors("a = x # \u{201c}\n").contains("typographic"));
    }

    #[test]
    fn two_forms_of_one_list_are_named_in_one_error() {
        assert_eq!(
            errors("tenant = [{ id = 'a' }]\nagent = [{ tenant = 'a' }]\n\n[[tenant]]\nid = 'b'\n"),
            "p:4: tenant: [[tenant]] cannot be mixed with tenant = […] on line 1; write each entry as a [[tenant]] table"
        );
        let nested = errors("[[edges]]\ncertificates = []\n[[ edges.certificates ]]\n");
        assert!(
            nested.starts_with("p:3: edges[0].certificates: [[edges.certificates]] cannot be mixed with cert"),
            "{nested}"
        );
        let single = errors("[rule]\na = 1\n[[rule]]\n");
        assert!(single.starts_with("p:3: rule: [[rule]] cannot be mixed with [rule] on line 1"), "{single}");
        let appended = errors("[[agent]]\ntenant = 'a'\ntenant = [ { id = 'b' } ]\n");
        assert!(appended.ends_with("write [[tenant]] tables"), "{appended}");
    }
}
