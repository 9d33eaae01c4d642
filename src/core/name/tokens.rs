//! Tokens of a name. They are short, so a plain loop finds a dot faster than the searches of [`str`], which are made for long texts.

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
    match text.bytes().position(|byte| byte == b'.') {
        Some(dot) => (text.get(..dot).unwrap_or(text), text.get(dot + 1..)),
        None => (text, None),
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
