//! Parses the `key=value` files of Cresco, Glocal's predecessor: `.ini`, and `.properties` as `java.util.Properties`
//! reads them.
//!
//! Both forms have the separators `=` and `:`, and continue a line that ends in `\`. Only `.properties` has escapes,
//! and white space as a separator. Only `.ini` has trailing comments, as in Apache Commons Configuration, which Cresco
//! uses.
//!
//! Unlike Java, this parser removes quotes around a value and trailing white space. It also refuses two ambiguous
//! forms: a duplicate key, and a trailing comment in `.properties`, which Java would add to the value.

use std::collections::BTreeMap;
use std::path::Path;

use glocal_core::text::INVALID_TEXT;

use crate::{ConfigErrors, Entry, Location, Parsed, Problem, Raw, RawValue, shown};

/// Section whose keys are settings of the node, in any letter case. Keys before the first section belong to it, too.
const GENERAL_SECTION: &str = "general";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Ini,
    Properties,
}

impl Dialect {
    fn of(file: &Path) -> Option<Self> {
        match file.extension()?.to_ascii_lowercase().to_str()? {
            "ini" => Some(Self::Ini),
            "properties" => Some(Self::Properties),
            _ => None,
        }
    }
}

/// Returns true if a file has `key=value` lines. Only the extension decides, so that a syntax error in a TOML file
/// never changes how the rest is parsed.
#[must_use]
pub fn has_pairs(file: &Path) -> bool {
    Dialect::of(file).is_some()
}

/// Parses the text of a file of `key=value` lines. Values have no types.
///
/// Each section except `[general]` becomes one key with an empty table, and its lines are skipped. A key for which
/// `is_ignored` is true gets an empty value, so that its real value can never cause an error.
///
/// # Errors
/// A newer `format`. All other errors are returned in [`Parsed::problems`].
pub fn parse_pairs(text: &str, file: &Path, is_ignored: impl Fn(&str) -> bool) -> Result<Parsed, ConfigErrors> {
    let dialect = Dialect::of(file).unwrap_or(Dialect::Ini);
    let parsed = Parsed { entries: Vec::new(), problems: Vec::new() };
    let mut parser = Parser { file, dialect, parsed, key_lines: BTreeMap::new() };
    let mut is_in_general = true;
    for Line { number, text, is_ambiguous } in logical_lines(text, dialect) {
        let is_whole_pem = dialect == Dialect::Properties && text.contains("-----END ");
        if text.contains("-----BEGIN ") && !is_whole_pem {
            // The next lines belong to the PEM text, and may be secret.
            parser.report(number, "", "contains PEM text; write it into a file, and the path of this file here");
            break;
        }
        if is_ambiguous {
            let message = "ends in '\\', which joins the next line to it; remove the '\\', or indent the next line";
            parser.report(number, "", message);
        }
        if let Some(section) = section(&text) {
            is_in_general = section.eq_ignore_ascii_case(GENERAL_SECTION);
            if section.contains(char::REPLACEMENT_CHARACTER) {
                parser.report(number, "", INVALID_TEXT);
            } else if !is_in_general {
                parser.parsed.entries.push(entry(section, number, RawValue::Table(Vec::new())));
            }
        } else if is_in_general {
            parser.add_pair(number, &text, &is_ignored);
        }
    }

    let mut parsed = parser.parsed;
    crate::format::take(&mut parsed.entries, file, &mut parsed.problems)?;
    Ok(parsed)
}

/// Collects the entries and errors of one file.
struct Parser<'f> {
    file: &'f Path,
    dialect: Dialect,
    parsed: Parsed,
    /// Line number of each key so far, to report duplicates.
    key_lines: BTreeMap<String, usize>,
}

impl Parser<'_> {
    /// Adds the `key=value` pair of a line, or reports why it is invalid.
    fn add_pair(&mut self, line: usize, text: &str, is_ignored: impl Fn(&str) -> bool) {
        let Some(Pair { key, value }) = Pair::split(text, self.dialect) else {
            self.report(line, "", "is not of the form key=value");
            return;
        };
        if key.contains(char::REPLACEMENT_CHARACTER) {
            self.report(line, key, INVALID_TEXT);
            return;
        }
        let Some(key) = unescaped(key, self.dialect) else {
            self.report(line, key, BAD_ESCAPE);
            return;
        };
        if is_ignored(&key) {
            self.parsed.entries.push(entry(&key, line, RawValue::Loose(String::new())));
            return;
        }

        let uncommented = without_comment(value);
        if uncommented != value && self.dialect == Dialect::Properties {
            self.report(line, &key, "has a comment behind its value; a comment needs a line of its own");
        }
        if let Some(first) = self.key_lines.insert(key.clone(), line) {
            self.report(line, &key, &format!("duplicate key, first given on line {first}"));
        } else if uncommented.contains(char::REPLACEMENT_CHARACTER) {
            self.report(line, &key, INVALID_TEXT);
        } else if let Some(value) = unescaped(unquoted(uncommented), self.dialect) {
            self.parsed.entries.push(entry(&key, line, RawValue::Loose(value)));
        } else {
            self.report(line, &key, BAD_ESCAPE);
        }
    }

    fn report(&mut self, line: usize, key: &str, message: &str) {
        self.parsed.problems.push(Problem::new(Location::line(self.file, line), shown(key), message));
    }
}

const BAD_ESCAPE: &str = r"has a \u without the four hex digits of a character; write \\ for a backslash";

/// Line with all its continuations, without leading white space.
struct Line {
    /// Number of its first line in the file.
    number: usize,
    text: String,
    /// True if a continuation looks like a key or a section, as after the Windows path `C:\data\`.
    is_ambiguous: bool,
}

/// Joins continued lines. Leaves out empty lines and comments, which are never continued.
fn logical_lines(text: &str, dialect: Dialect) -> Vec<Line> {
    let mut lines = Vec::new();
    let mut open: Option<Line> = None;
    for (physical, number) in text.trim_start_matches('\u{feff}').lines().zip(1..) {
        let trimmed = physical.trim_start();
        let mut line = match open.take() {
            Some(mut line) if !line.text.is_empty() => {
                line.is_ambiguous |= dialect == Dialect::Ini && looks_like_key_or_section(physical);
                line
            }
            _ if trimmed.is_empty() || trimmed.starts_with(['#', ';', '!']) => continue,
            _ => Line { number, text: String::new(), is_ambiguous: false },
        };
        let continued = match dialect {
            Dialect::Ini => trimmed.trim_end().strip_suffix('\\'),
            Dialect::Properties if ends_in_escape(trimmed) => trimmed.strip_suffix('\\'),
            Dialect::Properties => None,
        };
        line.text.push_str(continued.unwrap_or(trimmed));
        if continued.is_some() {
            open = Some(line);
        } else {
            lines.push(line);
        }
    }
    // The last line of the file may end in a backslash.
    if let Some(line) = open
        && !line.text.is_empty()
    {
        lines.push(line);
    }
    lines
}

fn looks_like_key_or_section(line: &str) -> bool {
    let after_key = line.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_' || c == '.');
    line.starts_with('[') || (after_key.len() < line.len() && after_key.trim_start().starts_with('='))
}

/// Returns true if the last character is a backslash that is not escaped itself.
fn ends_in_escape(text: &str) -> bool {
    text.chars().rev().take_while(|c| *c == '\\').count() % 2 == 1
}

/// Returns the name in a line `[name]`, which may have a trailing comment.
fn section(line: &str) -> Option<&str> {
    let (name, rest) = line.strip_prefix('[')?.split_once(']')?;
    let rest = rest.trim();
    if rest.is_empty() || rest.starts_with(['#', ';']) { Some(name.trim()) } else { None }
}

/// Key and value as they are written, with escapes and quotes.
struct Pair<'a> {
    key: &'a str,
    value: &'a str,
}

impl<'a> Pair<'a> {
    fn split(line: &'a str, dialect: Dialect) -> Option<Self> {
        if dialect == Dialect::Ini {
            return line.split_once(['=', ':']).map(|(key, value)| Self { key: key.trim(), value: value.trim() });
        }
        let (key, rest) = line.split_at(properties_key_len(line));
        let rest = rest.trim_start();
        let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start();
        let trimmed = value.trim_end();
        // An escaped trailing space is part of the value.
        let kept = if ends_in_escape(trimmed) { value.get(..=trimmed.len()).unwrap_or(value) } else { trimmed };
        Some(Self { key, value: kept })
    }
}

/// Returns the length of the key in a line of `.properties`. The key ends at the first separator that is not escaped.
fn properties_key_len(line: &str) -> usize {
    let mut is_escaped = false;
    for (index, c) in line.char_indices() {
        if !is_escaped && (c == '=' || c == ':' || c.is_whitespace()) {
            return index;
        }
        is_escaped = !is_escaped && c == '\\';
    }
    line.len()
}

/// Replaces the escapes of `.properties`. Returns `None` for a bad `\u`.
fn unescaped(text: &str, dialect: Dialect) -> Option<String> {
    if dialect == Dialect::Ini {
        return Some(text.to_owned());
    }
    // Java writes a character beyond U+FFFF as a surrogate pair of two escapes, so the text is collected as UTF-16.
    let mut units: Vec<u16> = Vec::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let escaped = if c == '\\' { chars.next() } else { None };
        let meant = match escaped {
            Some('u') => {
                units.push(hex_unit(&mut chars)?);
                continue;
            }
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('f') => '\u{c}',
            Some(other) => other,
            None => c,
        };
        units.extend_from_slice(meant.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}

/// Parses the four hex digits of a `\u` escape into a UTF-16 code unit.
fn hex_unit(chars: &mut impl Iterator<Item = char>) -> Option<u16> {
    let mut unit: u32 = 0;
    for _ in 0..4 {
        unit = unit * 16 + chars.next()?.to_digit(16)?;
    }
    u16::try_from(unit).ok()
}

fn entry(key: &str, line: usize, value: RawValue) -> Entry {
    Entry { key: key.to_owned(), line, raw: Raw { line, value } }
}

/// Returns the text between quotes, or the whole text if it has none.
fn unquoted(value: &str) -> &str {
    ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(value)
}

/// Returns a value without its comment, which begins with `#` or `;` after white space and outside of quotes. In
/// Cresco's lists of sinks, which are recognised by their `->`, `;` separates the entries instead.
fn without_comment(value: &str) -> &str {
    for (at, mark) in value.match_indices(['#', ';']) {
        let before = value.get(..at).unwrap_or_default();
        let kept = before.trim_end();
        let is_in_quotes = kept.starts_with(['"', '\'']) && unquoted(kept) == kept;
        let is_separator = mark == ";" && kept.contains("->") && unquoted(kept) == kept;
        if kept != before && !is_in_quotes && !is_separator {
            return kept;
        }
    }
    value
}

#[cfg(test)]
mod tests;
