//! The test of non-interference must try every verb, setting and header that a store knows.
//!
//! The words are found by their form, so they may stand in any file of `src/logic/stream` and `src/logic/core`.

use std::collections::BTreeSet;

use super::scan::{Source, places, sources};
use super::{files, report, text};

const GENERATOR: &str = "tests/interference/";

/// Words of these forms that no client can send, each with the reason.
const NOT_FOR_CLIENTS: [(&str, &str); 11] = [
    ("FC.OWN", "the mark of a rule by purpose"),
    ("FC.NOBODY", "the filter of the rule that closes a tenant"),
    ("CREATED", "an advisory"),
    ("DELETED", "an advisory"),
    ("UPDATED", "an advisory"),
    ("PINNED", "an advisory"),
    ("UNPINNED", "an advisory"),
    ("PUSH", "a reserved queue group"),
    ("UNKNOWN", "a reserved queue group"),
    ("purged", "an answer of another store"),
    ("val", "a stored sum"),
];

#[test]
fn the_test_of_interference_has_every_verb_setting_and_header() {
    let mut sources = sources();
    sources.retain(|source| source.file.starts_with("src/logic/stream/") || source.file.starts_with("src/logic/core/"));
    let tried = tried();
    let has_verb = |verb: &str| tried.iter().any(|name| format!(".{name}.").contains(&format!(".{verb}.")));
    // A name that ends with `-` stands for a family.
    let has_header = |header: &str| {
        tried
            .iter()
            .any(|name| name.eq_ignore_ascii_case(header) || (header.ends_with('-') && name.starts_with(header)))
    };
    let known_verbs = ["STREAM.MSG.GET", "STREAM.LIST", "UNPIN", "API.GLOCAL.MQTT.SESSION", "+TERM"];
    let known_settings = ["republish", "deliver_subject", "opt_start_seq", "multi_last", "glocal.dead_letter"];
    let breaches = [
        lacking(&sources, verbs, &known_verbs, has_verb),
        lacking(&sources, settings, &known_settings, |setting| tried.contains(setting)),
        lacking(&sources, headers, &["Nats-Rollup", "Glocal-Acks", "Nats-Pin-Id"], has_header),
    ];
    report(&format!("add these to {GENERATOR}vocabulary.py"), &breaches.concat());
}

/// Returns a line for each word that the generator lacks. The search must find the `known` ones, or it has gone blind.
fn lacking(
    sources: &[Source],
    search: fn(&Source) -> Vec<String>,
    known: &[&str],
    is_tried: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut found = BTreeSet::new();
    let mut breaches = Vec::new();
    for source in sources {
        for word in search(source) {
            let is_lacking = !is_tried(&word) && !NOT_FOR_CLIENTS.iter().any(|(other, _)| *other == word);
            if found.insert(word.clone()) && is_lacking {
                breaches.push(format!("{}: {word}", source.file));
            }
        }
    }
    breaches
        .extend(known.iter().filter(|word| !found.contains(**word)).map(|word| format!("the search misses {word}")));
    breaches
}

/// Returns the first word of each text in quotes in the generator.
fn tried() -> BTreeSet<String> {
    let is_generator =
        |file: &&String| ["vocabulary.py", "steps.py"].iter().any(|name| **file == format!("{GENERATOR}{name}"));
    let code: String = files().iter().filter(is_generator).filter_map(|file| text(file)).collect();
    let quoted = code.lines().flat_map(|line| line.split(['"', '\'']).skip(1));
    quoted.filter_map(|text| text.split(' ').next()).map(str::to_owned).collect()
}

/// Returns the names below `$JS.`, and the keeper's strings of capitals. The pattern `["A", "B" | "C"]` gives `A`,
/// `A.B` and `A.C`.
fn verbs(source: &Source) -> Vec<String> {
    let is_word = |token: &&str| {
        let letters = token.trim_start_matches(['+', '-']);
        !letters.is_empty() && letters.bytes().all(|byte| byte.is_ascii_uppercase())
    };
    let mut verbs: Vec<String> = Vec::new();
    let (mut prefix, mut end) = (String::new(), None);
    for (range, string) in source.strings() {
        let name = string.strip_prefix("$JS.");
        let tokens: Vec<_> = name.unwrap_or(string).split_terminator('.').collect();
        let is_verb =
            source.file.starts_with("src/logic/stream/keeper") && !tokens.is_empty() && tokens.iter().all(is_word);
        if name.is_some() || !is_verb {
            let words: Vec<_> = tokens.into_iter().take_while(is_word).collect();
            // Only the store writes below `$JS.EVENT.`.
            if name.is_some() && words.first().is_some_and(|first| *first != "EVENT") {
                verbs.push(words.join("."));
            }
            end = None;
            continue;
        }
        match end.map(|end| source.production[end..range.start].trim()) {
            Some("|") => {}
            Some(gap) if gap == "," || (gap.starts_with(',') && gap.ends_with("@ (") && !gap.contains('[')) => {
                prefix = format!("{}.", verbs.last().unwrap());
            }
            _ => prefix.clear(),
        }
        verbs.push(format!("{prefix}{}", tokens.join(".")));
        end = Some(range.end);
    }
    verbs
}

/// Returns the fields of the structs that are read from requests, and the keys of metadata.
fn settings(source: &Source) -> Vec<String> {
    let is_key =
        |string: &&str| string.strip_prefix("glocal.").is_some_and(|key| !key.is_empty() && !key.contains(' '));
    let mut settings: Vec<_> = source.strings().into_iter().map(|(_, string)| string).filter(is_key).collect();
    if source.file.starts_with("src/logic/stream/config") || source.file.starts_with("src/logic/stream/keeper") {
        settings.extend(
            places(&source.production, "Deserialize").into_iter().flat_map(|at| fields(&source.production[at..])),
        );
    }
    settings.into_iter().map(str::to_owned).collect()
}

/// Returns the names of a struct's fields, if `code` begins within its `derive`.
fn fields(code: &str) -> Vec<&str> {
    let Some((head, rest)) = code.split_once('{') else { return Vec::new() };
    if head.contains(';') || places(head, "struct").is_empty() {
        return Vec::new();
    }
    let lines = rest.split('}').next().unwrap_or_default().lines();
    lines.filter_map(|line| line.split_once(": ")?.0.split_whitespace().last()).collect()
}

/// Returns the names of headers, also those within a longer string such as a status.
fn headers(source: &Source) -> Vec<String> {
    let mut headers = Vec::new();
    for (_, string) in source.strings() {
        for (at, _) in ["Nats-", "Glocal-", "KV-"].into_iter().flat_map(|start| string.match_indices(start)) {
            headers.push(
                string[at..].chars().take_while(|letter| letter.is_ascii_alphanumeric() || *letter == '-').collect(),
            );
        }
    }
    headers
}

#[test]
fn words_would_be_found() {
    let text = r#"
        // "Nats-Comment"
        #[derive(Deserialize)]
        struct Request {
            #[serde(default)]
            pub(super) depth: u64,
        }
        const A: [&str; 3] = ["NATS/1.0 409\r\nNats-New: 1", "$JS.API.NEW.{name}", "glocal.new"];
        fn f() { match tokens { ["STREAM", kind @ ("ONE" | "TWO"), _] | ["OTHER"] => {} } }
    "#;
    let source = Source {
        file: "src/logic/stream/keeper/new.rs".into(),
        text: text.into(),
        production: super::scan::mask(text),
    };
    assert_eq!(verbs(&source), ["API.NEW", "STREAM", "STREAM.ONE", "STREAM.TWO", "OTHER"]);
    assert_eq!(settings(&source), ["glocal.new", "depth"]);
    assert_eq!(headers(&source), ["Nats-New"]);
}
