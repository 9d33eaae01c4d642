//! Simple scanner for Rust sources. It separates code from comments and strings, production code from tests, and finds
//! the ends of functions.
//!
//! It knows comments, strings and braces, but no grammar. Masked text keeps the length and lines of the source, so
//! offsets and line numbers stay the same.

use std::collections::BTreeSet;
use std::ops::Range;

pub(crate) struct Source {
    /// Path from the root of the repository.
    pub(crate) file: String,
    /// Original text.
    pub(crate) text: String,
    /// Text with blanks for comments, strings and `#[cfg(test)]` items. Completely blank for files of test modules.
    pub(crate) production: String,
}

impl Source {
    /// Returns the line number of an offset, from 1.
    pub(crate) fn line(&self, offset: usize) -> usize {
        1 + self.text.as_bytes()[..offset].iter().filter(|b| **b == b'\n').count()
    }

    /// Returns the strings of the production code, each with the range that it takes in the text.
    pub(crate) fn strings(&self) -> Vec<(Range<usize>, &str)> {
        let (bytes, production) = (self.text.as_bytes(), self.production.as_bytes());
        let mut strings = Vec::new();
        let (mut at, mut is_production) = (0, false);
        while at < bytes.len() {
            let Some(end) = end_of_opaque(bytes, at) else {
                // A string belongs to the same item as the code before it.
                if !bytes[at].is_ascii_whitespace() {
                    is_production = production[at] == bytes[at];
                }
                at += word_length(bytes, at).max(1);
                continue;
            };
            let contents = self.text[at..end].split_once('"').and_then(|(_, rest)| rest.rsplit_once('"'));
            if let Some((contents, _)) = contents.filter(|_| is_production && bytes[at] != b'/') {
                strings.push((at..end, contents));
            }
            at = end;
        }
        strings
    }
}

/// Returns all Rust files in `src/` and `tests/`.
pub(crate) fn sources() -> Vec<Source> {
    let mut sources = Vec::new();
    let mut test_modules = BTreeSet::new();
    for file in super::files() {
        if !file.ends_with(".rs") || !(file.starts_with("src/") || file.starts_with("tests/")) {
            continue;
        }
        let text = super::text(&file).expect("sources are UTF-8");
        let masked = mask(&text);
        let (production, modules) = without_tests(&masked);
        let home = home_of_modules(&file);
        test_modules.extend(modules.iter().map(|module| format!("{home}{module}")));
        sources.push(Source { file, text, production });
    }
    for source in &mut sources {
        let path = source.file.trim_end_matches(".rs").trim_end_matches("/mod");
        let in_test = test_modules.iter().any(|m| path == m || path.starts_with(&format!("{m}/")));
        if in_test || source.file.starts_with("tests/") {
            source.production = blank(&source.production);
        }
    }
    sources
}

/// Returns the directory of a file's out-of-line modules: beside `lib.rs` and `main.rs`, below all other files.
fn home_of_modules(file: &str) -> String {
    let (directory, name) = file.rsplit_once('/').unwrap_or(("", file));
    match name {
        "lib.rs" | "main.rs" | "mod.rs" => format!("{directory}/"),
        _ => format!("{}/", file.trim_end_matches(".rs")),
    }
}

fn blank(text: &str) -> String {
    String::from_utf8(text.bytes().map(|b| if b == b'\n' { b } else { b' ' }).collect()).unwrap()
}

/// Replaces comments and the contents of quotes by blanks.
pub(crate) fn mask(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = bytes.to_vec();
    let mut at = 0;
    while at < bytes.len() {
        let end = end_of_opaque(bytes, at);
        if let Some(end) = end {
            for byte in &mut out[at..end] {
                if *byte != b'\n' {
                    *byte = b' ';
                }
            }
        }
        // Skips a whole word at once, so that the `r` of `for"` does not start a raw string.
        at = end.unwrap_or_else(|| at + word_length(bytes, at).max(1));
    }
    String::from_utf8(out).expect("whole characters are blanked")
}

/// Returns the end of the comment, string or character that begins at `at`.
fn end_of_opaque(bytes: &[u8], at: usize) -> Option<usize> {
    let rest = &bytes[at..];
    if rest.starts_with(b"//") {
        return Some(at + rest.iter().position(|b| *b == b'\n').unwrap_or(rest.len()));
    }
    if rest.starts_with(b"/*") {
        return Some(at + block_comment_length(rest));
    }
    let prefix = word_length(bytes, at);
    if matches!(&rest[..prefix], b"" | b"b" | b"c" | b"r" | b"br" | b"cr") {
        let raw = rest[..prefix].ends_with(b"r");
        let hashes = rest[prefix..].iter().take_while(|b| **b == b'#').count();
        if raw && rest.get(prefix + hashes) == Some(&b'"') {
            let close = [b"\"".as_slice(), &b"#".repeat(hashes)].concat();
            let body = &rest[prefix + hashes + 1..];
            let length = body.windows(close.len()).position(|w| w == close).map_or(body.len(), |p| p + close.len());
            return Some(at + prefix + hashes + 1 + length);
        }
        if !raw && rest.get(prefix) == Some(&b'"') {
            return Some(at + prefix + quoted_length(&rest[prefix..], b'"'));
        }
        if matches!(&rest[..prefix], b"" | b"b") && rest.get(prefix) == Some(&b'\'') {
            return character_length(&rest[prefix..]).map(|length| at + prefix + length);
        }
    }
    None
}

fn block_comment_length(rest: &[u8]) -> usize {
    let (mut depth, mut at) = (0usize, 0);
    while at < rest.len() {
        match rest.get(at..at + 2) {
            Some(b"/*") => (depth, at) = (depth + 1, at + 2),
            Some(b"*/") => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 {
            return at;
        }
    }
    rest.len()
}

fn quoted_length(rest: &[u8], quote: u8) -> usize {
    let mut at = 1;
    while at < rest.len() {
        match rest[at] {
            b'\\' => at += 2,
            byte if byte == quote => return at + 1,
            _ => at += 1,
        }
    }
    rest.len()
}

/// Returns the length of a character literal, or `None` for a lifetime.
fn character_length(rest: &[u8]) -> Option<usize> {
    if rest.get(1) == Some(&b'\\') {
        return Some(quoted_length(rest, b'\''));
    }
    let character = std::str::from_utf8(&rest[1..rest.len().min(5)]).map_or_else(
        |error| std::str::from_utf8(&rest[1..=error.valid_up_to()]).ok().and_then(|t| t.chars().next()),
        |t| t.chars().next(),
    )?;
    (rest.get(1 + character.len_utf8()) == Some(&b'\'')).then_some(2 + character.len_utf8())
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80
}

fn word_length(bytes: &[u8], at: usize) -> usize {
    bytes[at..].iter().take_while(|b| is_word(**b)).count()
}

/// Returns the offsets of `word` as a whole word.
pub(crate) fn places(text: &str, word: &str) -> Vec<usize> {
    let bytes = text.as_bytes();
    text.match_indices(word)
        .map(|(at, _)| at)
        .filter(|at| *at == 0 || !is_word(bytes[at - 1]))
        .filter(|at| bytes.get(at + word.len()).is_none_or(|b| !is_word(*b)))
        .collect()
}

/// Replaces items under `#[cfg(test)]` by blanks. Returns also the names of the out-of-line modules among them.
fn without_tests(masked: &str) -> (String, Vec<String>) {
    let mut out = masked.as_bytes().to_vec();
    let mut modules = Vec::new();
    let attributes = masked.match_indices("#[cfg(").filter(|(at, _)| {
        let condition = &masked[*at..masked[*at..].find(']').map_or(masked.len(), |end| at + end)];
        !places(condition, "test").is_empty()
            && places(condition, "not").is_empty()
            && places(condition, "any").is_empty()
    });
    for (at, _) in attributes {
        let end = end_of_item(masked.as_bytes(), at);
        let item = &masked[at..end];
        if let Some(name) = item.trim_end().strip_suffix(';').and_then(|i| i.rsplit_once("mod ")) {
            modules.push(name.1.trim().to_owned());
        }
        for byte in &mut out[at..end] {
            if *byte != b'\n' {
                *byte = b' ';
            }
        }
    }
    (String::from_utf8(out).unwrap(), modules)
}

/// Returns the end of the item that begins at `at`: after its `;`, or after its braces.
fn end_of_item(bytes: &[u8], at: usize) -> usize {
    let mut depth = 0usize;
    for (offset, byte) in bytes.iter().enumerate().skip(at) {
        match byte {
            // The item was the last field of a struct.
            b'}' if depth == 0 => return offset,
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' | b'}' => {
                depth = depth.saturating_sub(1);
                if depth == 0 && *byte == b'}' {
                    // `use a::{b};` ends with its semicolon.
                    let next = bytes[offset + 1..].iter().position(|b| !b.is_ascii_whitespace());
                    return match next {
                        Some(gap) if bytes[offset + 1 + gap] == b';' => offset + gap + 2,
                        _ => offset + 1,
                    };
                }
            }
            b';' if depth == 0 => return offset + 1,
            _ => {}
        }
    }
    bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_strings_are_blank_and_lifetimes_stay() {
        let source =
            "fn a<'x>(s: &'x str) { let c = '{'; let q = b'\\''; \"}//\"; r#\"\"}\"#; /* { /* */ */ b(); } // {";
        let masked = mask(source);
        assert_eq!(masked.len(), source.len());
        assert_eq!(masked.matches('{').count(), 1, "{masked}");
        assert_eq!(masked.matches('}').count(), 1, "{masked}");
        assert!(masked.contains("fn a<'x>(s: &'x str)") && masked.contains("b();"), "{masked}");
        assert_eq!(mask("'é' 'ß"), "     'ß");
    }

    #[test]
    fn test_items_are_left_out() {
        let source = "use a;\n#[cfg(test)]\nuse b::{c};\n#[cfg(test)]\nmod tests;\n#[cfg(not(test))]\nfn d() {}\n\
                      #[cfg(test)]\n#[allow(x)]\nmod e { fn f() {} }\nfn g() {}\n";
        let (production, modules) = without_tests(&mask(source));
        assert_eq!(modules, ["tests"]);
        let words: Vec<&str> =
            ["a", "b", "c", "d", "f", "g"].into_iter().filter(|w| !places(&production, w).is_empty()).collect();
        assert_eq!(words, ["a", "d", "g"]);
    }

    /// If the scanner replaced too much by blanks, all rules would pass.
    #[test]
    fn the_sources_are_seen() {
        let sources = sources();
        let of = |file: &str| sources.iter().find(|s| s.file == file).unwrap_or_else(|| panic!("no {file}"));
        let has = |file: &str, word: &str| !places(&of(file).production, word).is_empty();
        assert!(has("src/logic/core/policy.rs", "authorize"));
        assert!(has("src/main.rs", "main"));
        assert!(!has("src/logic/core/policy/tests.rs", "fn"));
        assert!(!has("tests/it/tidy/scan.rs", "fn"));
        let functions: usize = sources.iter().map(|source| places(&source.production, "fn").len()).sum();
        assert!(functions > 1000, "{functions}");
    }

    #[test]
    fn only_whole_words_are_found() {
        assert_eq!(places("rand operand rand_core a::rand", "rand"), [0, 26]);
    }
}
