//! Errors are values: no decision depends on the text of an error, and JetStream's numbers stand only in their
//! catalogue.

use glocal_core::jetstream::StatusLine;

use super::{report, scan};

const CATALOGUE: &str = "src/logic/core/jetstream/";

/// Names of values that hold the text of an error.
const TEXTS: &[&str] = &["error", "reason", "description", "message", "problem"];
const SEARCHES: &[&str] = &[".contains(", ".starts_with(", ".ends_with(", ".strip_prefix(", ".strip_suffix("];

/// Files that may read the text of an error, with the reason.
const READERS: &[(&str, &str)] =
    &[("src/client/streams/refusal.rs", "reads the kind that the client itself has recorded in a description")];

#[test]
fn no_decision_depends_on_the_text_of_an_error() {
    let mut breaches = Vec::new();
    for source in scan::sources().iter().filter(|source| !READERS.iter().any(|(file, _)| *file == source.file)) {
        for at in decisions_by_text(&source.text, &source.production) {
            breaches.push(format!("{}:{}", source.file, source.line(at)));
        }
    }
    report("errors are told apart by a variant or a code, not by their text", &breaches);
}

#[test]
fn numbers_and_status_lines_of_jetstream_stand_only_in_their_catalogue() {
    let mut breaches = Vec::new();
    for source in scan::sources().iter().filter(|source| !source.file.starts_with(CATALOGUE)) {
        for (index, (text, code)) in source.text.lines().zip(source.production.lines()).enumerate() {
            if has_number(code) || has_status_line(text, code) {
                breaches.push(format!("{}:{}", source.file, index + 1));
            }
        }
    }
    report(&format!("use ErrorKind and StatusLine of {CATALOGUE}"), &breaches);
}

/// Returns the offsets at which code searches the text of an error, or compares it with a string.
fn decisions_by_text(text: &str, code: &str) -> Vec<usize> {
    let searches = SEARCHES.iter().flat_map(|search| code.match_indices(search));
    let comparisons = ["== ", "!= "].into_iter().flat_map(|sign| code.match_indices(sign));
    let with_string = comparisons.filter(|(at, sign)| text[at + sign.len()..].starts_with('"'));
    let follows_text = |at: &usize| {
        let before = code[..*at].trim_end().trim_end_matches(".as_str()");
        let name = before.rsplit(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
        TEXTS.contains(&name) || before.ends_with(".to_string()")
    };
    searches.chain(with_string).map(|(at, _)| at).filter(follows_text).collect()
}

/// Returns true if a line of code has a number in the range of JetStream's errors.
fn has_number(code: &str) -> bool {
    let mut words = code.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.any(|word| word.replace('_', "").parse().is_ok_and(|number: u32| (10_001..10_240).contains(&number)))
}

/// Returns true if a line of code has a string that ends with the text of a status line with the code 409.
fn has_status_line(text: &str, code: &str) -> bool {
    use StatusLine::{
        BatchCompleted, ConsumerDeleted, LeadershipChange, MaxBytes, MaxWaiting, PushBased, StaleDelivery,
    };
    let lines = [LeadershipChange, ConsumerDeleted, PushBased, MaxWaiting, MaxBytes, BatchCompleted, StaleDelivery];
    let is_quoted = |line: &StatusLine| {
        let words = line.line().trim_start_matches("409 ");
        text.split_once(words).is_some_and(|(_, rest)| rest.starts_with('"'))
    };
    text.contains('"') && !code.trim().is_empty() && lines.iter().any(is_quoted)
}

#[test]
fn decisions_by_text_and_stray_numbers_are_seen() {
    let is_seen = |text: &str| {
        let code = scan::mask(text);
        !decisions_by_text(text, &code).is_empty() || has_number(&code) || has_status_line(text, &code)
    };
    for line in [
        r#"10008 => 1,"#,
        r#"const FULL: u64 = 10_077;"#,
        r#"if description.contains("damaged") {"#,
        "error.to_string()\n    .ends_with(WORDS)",
        r#"failure.reason.as_str() == "revoked""#,
        r#"(409, "Leadership Change") => 1,"#,
    ] {
        assert!(is_seen(line), "{line}");
    }
    for line in [r#"f(10_000) // 10008"#, r#"reason == Deny::Rate"#, r#"errors.contains(&error)"#, r#"name == "a""#] {
        assert!(!is_seen(line), "{line}");
    }
}
