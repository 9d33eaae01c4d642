//! Quoting and escaping, so that users' text is never a command to a shell or a terminal.

use std::fmt::Write as _;

/// Returns true if a terminal would interpret the character instead of showing it: the controls C0, DEL and C1, the
/// controls for the direction of writing, and line separators. Joiners are printable, because scripts and emoji need
/// them.
#[must_use]
pub fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{206f}')
}

/// Converts bytes to one line for a terminal. Escapes unprintable characters and invalid UTF-8, and nothing else.
#[must_use]
pub fn printable(bytes: &[u8]) -> String {
    escape(bytes, &[])
}

/// Like [`printable`], but keeps line feeds and tabs.
#[must_use]
pub fn printable_lines(bytes: &[u8]) -> String {
    escape(bytes, &['\n', '\t'])
}

fn escape(bytes: &[u8], kept: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_unprintable(c) && !kept.contains(&c) {
                text.extend(c.escape_default());
            } else {
                text.push(c);
            }
        }
        for byte in chunk.invalid() {
            // Writing to a string never fails.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

/// Escapes the unprintable characters that JSON allows in strings. The value of the document stays the same.
#[must_use]
pub fn printable_json(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        // In valid JSON, characters below the space occur only as white space between values, where an escape is not
        // allowed.
        if c >= ' ' && is_unprintable(c) {
            let _ = write!(text, "\\u{:04x}", u32::from(c));
        } else {
            text.push(c);
        }
    }
    text
}

/// Returns one word that a POSIX shell reads as exactly these bytes. Plain words stay as they are.
///
/// The word is safe for a terminal, too: `printf` produces the unprintable characters. Only line feeds stay, because a
/// shell removes them from the output of a command.
#[must_use]
pub fn shell_word(bytes: impl AsRef<[u8]>) -> String {
    let bytes = bytes.as_ref();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-./:,@+".contains(byte);
    if !bytes.is_empty() && bytes.iter().all(is_plain) {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    let mut word = String::from("'");
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c == '\'' {
                // Nothing can be escaped inside single quotes, so they are closed and opened again.
                word.push_str(r"'\''");
            } else if c != '\n' && is_unprintable(c) {
                push_printf(&mut word, c.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                word.push(c);
            }
        }
        if !chunk.invalid().is_empty() {
            push_printf(&mut word, chunk.invalid());
        }
    }
    word.push('\'');
    word
}

/// Appends a command substitution that prints the bytes, closing the word's single quotes around it.
fn push_printf(word: &mut String, bytes: &[u8]) {
    word.push_str("'\"$(printf '");
    for byte in bytes {
        // POSIX gives `printf` octal escapes only.
        let _ = write!(word, "\\{byte:03o}");
    }
    word.push_str("')\"'");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_character_controls_the_terminal() {
        let hostile = "a\u{1b}[2J\u{9b}2J\u{7f}\u{202e}\u{2066}\u{2028}\0\r\n\t";
        assert_eq!(printable(hostile.as_bytes()), r"a\u{1b}[2J\u{9b}2J\u{7f}\u{202e}\u{2066}\u{2028}\u{0}\r\n\t");
        assert_eq!(printable_lines(b"a\r\n\tb\x9b"), "a\\r\n\tb\\x9b");
        assert_eq!(printable_json("{\n\"a\":\"\u{9b}\u{202e}ü\"}"), "{\n\"a\":\"\\u009b\\u202eü\"}");
    }

    #[test]
    fn ordinary_text_stays() {
        let text = "grüße 'שלום' \\n \"👩\u{200d}💻\" می\u{200c}خواهم";
        assert_eq!(printable(text.as_bytes()), text);
    }

    #[test]
    fn words_are_quoted_only_if_a_shell_would_interpret_them() {
        assert_eq!(shell_word("/tmp/orders-1.log"), "/tmp/orders-1.log");
        assert_eq!(shell_word(""), "''");
        assert_eq!(shell_word("x;id"), "'x;id'");
        assert_eq!(shell_word("o'brien"), r"'o'\''brien'");
        assert_eq!(shell_word("a\u{9b}"), r#"'a'"$(printf '\302\233')"''"#);
    }
}
