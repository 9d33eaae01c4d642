//! Decodes the bytes of a settings file into text, from UTF-8, UTF-16 or Latin-1.

use std::path::Path;

use glocal_core::text;

use crate::{ConfigErrors, Location, Problem, Raw, RawValue, has_pairs, join, parse};

/// Decodes a settings file from UTF-8, UTF-16 or Latin-1, with any line endings.
///
/// Latin-1 is the encoding of Java properties files. In TOML it is only a guess, which is harmless in a comment. In a
/// value it is refused, because a wrong guess in the filter of a deny rule would allow the subjects that the rule
/// should deny.
///
/// # Errors
/// An error with the line and the encoding.
pub fn decode(bytes: &[u8], file: &Path) -> Result<String, ConfigErrors> {
    let decoded = text::decode(bytes)
        .map_err(|error| ConfigErrors::one(Problem::new(Location::line(file, error.line()), "", error.to_string())))?;
    if !decoded.has_latin1 || has_pairs(file) {
        return Ok(decoded.text);
    }
    // Lossy decoding marks each invalid byte with U+FFFD, which shows the affected values. Syntax errors are left to
    // the caller, which also parses the text.
    let marked = text::decode(String::from_utf8_lossy(bytes).as_bytes());
    let mut entries = Vec::new();
    if let Ok(marked) = marked
        && let Ok(parsed) = parse(&marked.text, file)
    {
        entries = parsed.entries;
    }
    let root = Raw { line: 1, value: RawValue::Table(entries) };
    let mut problems = Vec::new();
    report_marked(&root, "", file, &mut problems);
    if problems.is_empty() { Ok(decoded.text) } else { Err(ConfigErrors::sorted(problems)) }
}

/// Reports each string in `raw` that contains the replacement character U+FFFD.
fn report_marked(raw: &Raw, path: &str, file: &Path, problems: &mut Vec<Problem>) {
    match &raw.value {
        RawValue::Text(text) if text.contains(char::REPLACEMENT_CHARACTER) => {
            let message = "has a letter in Latin-1 or a similar encoding, which is ambiguous; save the file as UTF-8";
            problems.push(Problem::new(Location::line(file, raw.line), path, message));
        }
        RawValue::List(items) => {
            for (index, item) in items.iter().enumerate() {
                report_marked(item, &format!("{path}[{index}]"), file, problems);
            }
        }
        RawValue::Table(entries) => {
            for entry in entries {
                report_marked(&entry.raw, &join(path, &entry.key), file, problems);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(bytes: &[u8], name: &str) -> Result<String, String> {
        decode(bytes, Path::new(name)).map_err(|errors| errors.to_string())
    }

    #[test]
    fn latin1_is_read_in_comments_and_in_the_files_of_java() {
        assert_eq!(decoded(b"a = '\xc3\xbc'\nb = 1 # M\xfcller\n", "p.toml").unwrap(), "a = 'ü'\nb = 1 # Müller\n");
        assert_eq!(decoded(b"a=M\xfcller", "p.properties").unwrap(), "a=Müller");
    }

    #[test]
    fn errors_name_the_line_and_the_encoding() {
        let error = decoded(b"[[rule]]\r\nfilter = 'M\xfcller.>'\r\n", "p.toml").unwrap_err();
        assert!(error.starts_with("p.toml:2: rule[0].filter: has a letter in Latin-1"), "{error}");
        let error = decoded(b"\xff\xfea\0\n\0b", "p.toml").unwrap_err();
        assert!(error.starts_with("p.toml:2: is not valid UTF-16"), "{error}");
    }
}
