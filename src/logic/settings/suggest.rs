//! Suggestions for misspelled words.

/// Maximum number of characters that are compared. It limits the work for a long text.
const SUGGEST_CHARS_MAX: usize = 64;

/// Returns the most similar word, if it is similar enough. A swap of two neighbouring characters counts as one edit.
#[must_use]
pub fn suggest<'w>(text: &str, words: impl Iterator<Item = &'w str>) -> Option<&'w str> {
    let text: String = text.chars().take(SUGGEST_CHARS_MAX).flat_map(char::to_lowercase).collect();
    let (edits, nearest) = words.map(|word| (strsim::osa_distance(&text, word), word)).min()?;
    // One edit is always tolerated, and one more for every five characters.
    let edits_max = 1 + nearest.len() / 5;
    if edits <= edits_max { Some(nearest) } else { None }
}
