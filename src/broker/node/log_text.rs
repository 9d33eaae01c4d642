//! Prepares an error's text for the log. Parts of such a text can come from a peer.

use glocal_core::deny::Escaped;

/// Maximum number of clauses into which a text is split. It limits the length of the result.
const CLAUSES_MAX: usize = 5;

/// Returns the text with its control characters escaped, and each clause truncated. The log line must not put it in
/// quotes.
pub(crate) fn escape(text: &str) -> String {
    // Escaping truncates long texts, and the cause is in the last clause. So each clause is escaped separately.
    let clauses: Vec<_> = text.splitn(CLAUSES_MAX, ": ").map(|clause| Escaped(clause.as_bytes()).to_string()).collect();
    // No quotes surround the text, so an apostrophe is harmless.
    clauses.join(": ").replace("\\u{27}", "'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn apostrophes_stay_and_control_characters_do_not() {
        assert_eq!(escape("edge 'a': no\nline"), "edge 'a': no\\u{a}line");
    }

    #[test]
    fn a_long_clause_does_not_hide_the_cause() {
        assert!(escape(&format!("{}: the cause", "x".repeat(10_000))).ends_with("(10000 bytes): the cause"));
    }
}
