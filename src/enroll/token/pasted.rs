//! Cleans up an enrolment token that a person has pasted. It removes quotes, the markup of mail and chat clients, line
//! breaks and invisible characters.

/// Pasted text with white space and markup removed.
pub(super) struct Pasted {
    pub(super) text: String,
    /// Positions in `text` at which white space or markup was removed, in ascending order.
    gaps: Vec<usize>,
}

impl Pasted {
    /// Removes only characters that cannot occur in a token. All others are kept, so a damaged address never turns into
    /// a different valid one.
    pub(super) fn new(original: &str) -> Self {
        let mut text = String::new();
        let mut gaps = Vec::new();
        for character in original.chars() {
            match character {
                _ if is_invisible(character) => {}
                _ if character.is_whitespace() || is_markup(character) => gaps.push(text.len()),
                // Editors replace hyphens by dashes.
                '\u{2010}'..='\u{2013}' | '\u{2212}' => text.push('-'),
                _ => text.push(character),
            }
        }
        Self { text, gaps }
    }

    /// Returns true if no word continues at this position.
    pub(super) fn is_end_of_word(&self, at: usize) -> bool {
        self.gaps.binary_search(&at).is_ok() || !self.text.as_bytes().get(at).is_some_and(u8::is_ascii_alphanumeric)
    }
}

/// Returns true for soft hyphens, zero-width spaces, and marks of the writing direction.
const fn is_invisible(character: char) -> bool {
    matches!(character, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// Returns true for quotes, for markup at the start or end of a wrapped line, and for the Unicode replacement
/// character.
const fn is_markup(character: char) -> bool {
    let is_quote = matches!(character, '"' | '\'' | '`' | '\u{2018}'..='\u{201f}' | '«' | '»');
    is_quote || matches!(character, '>' | '|' | '│' | '\\' | '#' | '*' | '\u{fffd}')
}
