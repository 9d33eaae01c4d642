//! Tests for the parser and the patterns of sinks.

use proptest::prelude::*;

use super::*;
use crate::name::{RawFilter, RawName};

fn sink(text: &str) -> Sink {
    Sink::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

#[test]
fn entries_have_crescos_grammar() {
    for (text, shown) in [
        ("*->T.billing.*:write", "*->T.billing.*:write"),
        ("billing->T.*", "billing->T.*:write"),
        (" acme-? -> global.event : ANY ", "acme-?->global.event:any"),
        ("a->urn:x:read", "a->urn:x:read"),
    ] {
        assert_eq!(sink(text).to_string(), shown);
        assert_eq!(sink(shown), sink(text), "the shown form is an entry, too");
    }
}

#[test]
fn errors_name_the_wrong_part() {
    let long = format!("a->{}", "b".repeat(SINK_BYTES_MAX - 3));
    assert!(Sink::parse(&long).is_ok());
    for (text, error) in [
        (format!("{long}b").as_str(), SinkError::TooLong),
        ("", SinkError::NoArrow),
        ("a=>b", SinkError::NoArrow),
        (" ->b", SinkError::NoSource),
        ("a->", SinkError::NoDestination),
        ("a-> :read", SinkError::NoDestination),
        ("T.a->b", SinkError::BadSource),
        ("a b->c", SinkError::BadSource),
        ("a->b c", SinkError::BadDestination),
        ("a->b.>", SinkError::Tail),
        ("a->b->c", SinkError::Tail),
        ("a->b:all", SinkError::UnknownAccess),
        ("a->b:", SinkError::UnknownAccess),
    ] {
        assert_eq!(Sink::parse(text), Err(error), "{text}");
    }
}

#[test]
fn access_is_only_what_the_entry_says() {
    for (text, write, read) in [("a->b", true, false), ("a->b:read", false, true), ("a->b:any", true, true)] {
        assert_eq!((sink(text).allows("a", true), sink(text).allows("a", false)), (write, read), "{text}");
        assert!(!sink(text).allows("b", true) && !sink(text).allows("b", false), "{text}");
    }
    for (source, tenant, expected) in
        [("*", "a", true), ("ac*", "acme", true), ("ac?", "acme", false), ("ac??", "acme", true)]
    {
        assert_eq!(sink(&format!("{source}->x")).allows(tenant, true), expected, "{source} {tenant}");
    }
}

#[test]
fn destinations_are_matched_as_text() {
    for (pattern, name, expected) in [
        ("T.billing.*", "T.billing.ctrl.in.x", true),
        ("T.billing.*", "T.billing2.ctrl.in", false),
        ("T.*.global.event", "T.acme.live.global.event", true),
        ("T.*.global.event", "T.acme.live.global.event.3", false),
        ("*a*b", "xaxbxab", true),
        ("*a*b", "xaxbxa", false),
        ("**", "x", true),
        ("a?c", "aéc", true),
        ("a?c", "ac", false),
        ("a", "ab", false),
    ] {
        assert_eq!(sink(&format!("t->{pattern}")).matches(name), expected, "{pattern} {name}");
    }
}

#[test]
fn only_a_star_covers_the_wildcards_of_a_filter() {
    for (pattern, filter, expected) in [
        ("T.b.*", "T.b.*.in.>", true),
        ("T.b.*", "T.*.live.in", false),
        ("T.b.ctrl.?", "T.b.ctrl.*", false),
        ("T.b.ctrl.?", "T.b.ctrl.>", false),
        ("T.b.ctrl.*x", "T.b.ctrl.*", false),
        ("T.b.ctrl.*x", "T.b.ctrl.*.x", true),
        ("T.b.ctrl.in", "T.b.ctrl.in", true),
        ("*", ">", true),
    ] {
        assert_eq!(sink(&format!("t->{pattern}")).covers(filter), expected, "{pattern} {filter}");
    }
}

#[test]
fn no_pattern_takes_exponential_time() {
    let hostile = sink(&format!("t->{}b", "*a".repeat(500)));
    assert!(!hostile.matches(&"a".repeat(1000)));
}

/// Slow definition of patterns: `*` takes no character, or one more.
fn reference(pattern: &[char], text: &[char]) -> bool {
    match (pattern, text) {
        ([], []) => true,
        (['*', rest @ ..], _) => reference(rest, text) || !text.is_empty() && reference(pattern, &text[1..]),
        ([p, rest @ ..], [c, more @ ..]) => (p == c || *p == '?') && reference(rest, more),
        _ => false,
    }
}

proptest! {
    #[test]
    fn names_agree_with_the_definition(pattern in "[ab.*?é]{1,8}", name in "[ab.é]{0,10}") {
        let (p, n): (Vec<char>, Vec<char>) = (pattern.chars().collect(), name.chars().collect());
        prop_assert_eq!(sink(&format!("t->{pattern}")).matches(&name), reference(&p, &n));
    }

    #[test]
    fn a_covered_filter_matches_only_named_names(
        pattern in "[ab.?]{0,2}\\*[ab.*?]{0,3}",
        filter in "([ab]{1,2}|\\*)(\\.([ab]{1,2}|\\*)){0,2}(\\.>)?",
        fills in proptest::collection::vec("[ab*>]{1,3}", 8),
    ) {
        let sink = sink(&format!("t->{pattern}"));
        if !sink.covers(&filter) {
            return Ok(());
        }
        let mut fills = fills.iter();
        let mut fill = || fills.next().map_or("a", String::as_str).to_owned();
        let tokens = filter.split('.').map(|token| match token {
            "*" => fill(),
            ">" => format!("{}.{}", fill(), fill()),
            token => token.to_owned(),
        });
        let name = tokens.collect::<Vec<_>>().join(".");
        let raw = RawName::parse(name.as_bytes()).unwrap();
        prop_assert!(RawFilter::parse(filter.as_bytes()).unwrap().matches(raw));
        prop_assert!(sink.matches(&name), "{sink} covers {filter}, but not {name}");
    }

    #[test]
    fn no_text_makes_the_parser_panic(text in "(?s).{0,60}|[a*?>:. -]{0,20}") {
        if let Ok(parsed) = Sink::parse(&text) {
            prop_assert_eq!(sink(&parsed.to_string()), parsed);
        }
    }
}
