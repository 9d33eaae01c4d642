//! Decodes the bytes of a settings file into text.

use std::path::Path;

use glocal_core::text::{self, INVALID_TEXT};

use crate::{ConfigErrors, Entry, Location, Problem, Raw, RawValue, has_pairs, join, parse};

/// Decodes a settings file. Comments may have bytes that are not valid text, such as letters in Latin-1.
///
/// In a file of `key=value` lines, [`crate::parse_pairs`] refuses such bytes, because it knows the ignored keys.
///
/// # Errors
/// An error with the line if the file is not text, and one for each key or value of TOML that has invalid bytes.
pub fn decode(bytes: &[u8], file: &Path) -> Result<String, ConfigErrors> {
    let decoded = text::decode(bytes)
        .map_err(|error| ConfigErrors::one(Problem::new(Location::line(file, error.line), "", INVALID_TEXT)))?;
    let mut problems = Vec::new();
    // Syntax errors are left to the caller, which also parses the text.
    if decoded.is_lossy
        && !has_pairs(file)
        && let Ok(parsed) = parse(&decoded.text, file)
    {
        check_entries(&parsed.entries, "", file, &mut problems);
    }
    if problems.is_empty() { Ok(decoded.text) } else { Err(ConfigErrors::sorted(problems)) }
}

/// Reports each key and each string that contains the replacement character U+FFFD.
fn check_entries(entries: &[Entry], parent: &str, file: &Path, problems: &mut Vec<Problem>) {
    for entry in entries {
        let path = join(parent, &entry.key);
        if entry.key.contains(char::REPLACEMENT_CHARACTER) {
            problems.push(Problem::new(Location::line(file, entry.line), path, INVALID_TEXT));
        } else {
            check_value(&entry.raw, &path, file, problems);
        }
    }
}

fn check_value(raw: &Raw, path: &str, file: &Path, problems: &mut Vec<Problem>) {
    match &raw.value {
        RawValue::Text(text) if text.contains(char::REPLACEMENT_CHARACTER) => {
            problems.push(Problem::new(Location::line(file, raw.line), path, INVALID_TEXT));
        }
        RawValue::List(items) => {
            for (index, item) in items.iter().enumerate() {
                check_value(item, &format!("{path}[{index}]"), file, problems);
            }
        }
        RawValue::Table(entries) => check_entries(entries, path, file, problems),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_pairs;

    /// Returns the errors of decoding and parsing a file.
    fn errors(bytes: &[u8], name: &str) -> String {
        let file = Path::new(name);
        let parsed = decode(bytes, file).and_then(|text| {
            if has_pairs(file) { parse_pairs(&text, file, |key| key == "location") } else { parse(&text, file) }
        });
        match parsed {
            Ok(parsed) => parsed.problems.iter().map(ToString::to_string).collect(),
            Err(errors) => errors.to_string(),
        }
    }

    #[test]
    fn invalid_bytes_are_accepted_where_they_change_no_value() {
        assert_eq!(errors(b"a = '\xc3\xbc' # M\xfcller\n", "p.toml"), "");
        assert_eq!(errors(b"# M\xfcller\nlocation=K\xf6ln\na=\\ufffd", "p.properties"), "");
        assert_eq!(errors(b"a=1 ; M\xfcller\n[plugin]\nb=K\xf6ln", "p.ini"), "");
        // An exported file can have this character, if a stream's description has it.
        assert_eq!(errors("a = '\u{fffd}'".as_bytes(), "p.toml"), "");
    }

    #[test]
    fn invalid_bytes_in_a_key_or_value_are_refused_with_their_line() {
        let cases: [(&[u8], &str); 8] = [
            (b"[[rule]]\r\nfilter = ['M\xfcller.>']\r\n", "p.toml"),
            (b"[metadata]\n'Gr\xf6\xdfe' = 'x'\n", "p.toml"),
            (b"a = 1\nb =\xa02\n", "p.toml"),
            (b"a = 1\nb\0 \0=\0", "p.toml"),
            (b"\xff\xfe#\0\n\0b", "p.toml"),
            (b"a=1\nb=M\xfcller", "p.properties"),
            (b"a=1\nb\xa0=2", "p.properties"),
            (b"a=1\n[general\xa0]\nb=2", "p.ini"),
        ];
        for (bytes, name) in cases {
            let error = errors(bytes, name);
            assert!(error.starts_with(&format!("{name}:2: ")) && error.contains("save the file as UTF-8"), "{error}");
        }
    }
}
