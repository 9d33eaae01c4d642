//! Splits subjects into their dot-separated tokens, and matches them against filters with wildcards.

use super::words::find_dot;

/// Iterator over the parts of a text between its dots, as `text.split('.')`.
#[derive(Clone, Debug)]
pub struct Tokens<'a>(Option<&'a str>);

impl<'a> Tokens<'a> {
    /// Returns the tokens of a text.
    #[must_use]
    pub const fn of(text: &'a str) -> Self {
        Self(Some(text))
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    #[inline]
    fn next(&mut self) -> Option<&'a str> {
        let (token, rest) = split_token(self.0?);
        self.0 = rest;
        Some(token)
    }
}

/// Returns the first token of a text, and the text after its dot if it has one.
#[inline]
pub(crate) fn split_token(text: &str) -> (&str, Option<&str>) {
    match find_dot(text.as_bytes()) {
        Some(dot) => (text.get(..dot).unwrap_or(text), text.get(dot + 1..)),
        None => (text, None),
    }
}

/// Returns true if the tokens of a filter match those of a name.
#[inline]
pub(crate) fn matches<'f, 'n>(filter: impl Iterator<Item = &'f str>, name: impl Iterator<Item = &'n str>) -> bool {
    tokens_match(filter, name, |_| true)
}

/// Returns true if a filter matches every name that the `other` one matches.
pub(crate) fn covers<'f, 'o>(filter: impl Iterator<Item = &'f str>, other: impl Iterator<Item = &'o str>) -> bool {
    // A `>` of the other filter may stand for several tokens, so a `*` does not cover it.
    tokens_match(filter, other, |token| token != ">")
}

/// Returns true if there can be a name that both filters match.
pub(crate) fn overlaps<'f, 'o>(
    mut filter: impl Iterator<Item = &'f str>,
    mut other: impl Iterator<Item = &'o str>,
) -> bool {
    loop {
        match (filter.next(), other.next()) {
            // A `>` needs at least one token, so `a.>` and `a` do not overlap.
            (None, None) | (Some(">"), Some(_)) | (Some(_), Some(">")) => return true,
            (Some(left), Some(right)) if left == "*" || right == "*" || left == right => {}
            _ => return false,
        }
    }
}

/// Returns true if `filter` matches the tokens `others`. A token for which `is_single` returns false may stand for
/// several tokens, so only `>` matches it.
#[inline]
fn tokens_match<'f, 'o>(
    mut filter: impl Iterator<Item = &'f str>,
    mut others: impl Iterator<Item = &'o str>,
    is_single: impl Fn(&str) -> bool,
) -> bool {
    loop {
        match (filter.next(), others.next()) {
            (Some(">"), Some(_)) | (None, None) => return true,
            (Some(pattern), Some(token)) if (pattern == "*" || pattern == token) && is_single(token) => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_those_of_a_split() {
        for text in ["", ".", "a", "a.b", ".a..b.", "ü.€.x"] {
            assert!(Tokens::of(text).eq(text.split('.')), "{text}");
        }
    }
}
