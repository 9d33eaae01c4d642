use crate::rehearsal::{check_locally, find_order, rehearsal};
use glocal_fabric::plan::parse_tenant_file;

use super::*;

fn steps(held: &HomeState, text: &str) -> Steps {
    Steps::between(held, &parse_tenant_file(text, "acme.toml", Declared::read).unwrap().1)
}

/// Returns what a home has after these files.
fn after(texts: &[&str]) -> HomeState {
    let limits = json!({ "bytes": 1 << 30, "streams": 4, "consumers": 3 });
    let mut held = HomeState { usage: json!({ "limits": limits }), ..HomeState::default() };
    for text in texts {
        let Steps { streams, consumers, .. } = steps(&held, text);
        held = HomeState { streams, consumers, ..held };
        // The home fills in this default.
        for config in held.streams.values_mut() {
            config.duplicate_window.get_or_insert(config.max_age.unwrap_or(MINUTES).min(MINUTES));
        }
    }
    held
}

fn lines(held: &HomeState, text: &str) -> Vec<String> {
    steps(held, text).steps.into_iter().flat_map(|step| step.lines).collect()
}

const MINUTES: std::time::Duration = std::time::Duration::from_secs(120);
const QUEUE: &str = "[[stream]]\nname = 'a'\ntopics = ['x/#']\nqueue = true\nat_sites = true\nmax_age = '7d'\n\
                     [[consumer]]\nstream = 'a'\nname = 'w'\nlease = ['1s', '1m']\n";

#[test]
fn a_second_apply_has_no_steps_and_omitted_keys_stay() {
    let held = after(&[QUEUE]);
    assert_eq!(held.streams.keys().collect::<Vec<_>>(), ["a", "a-dead"]);
    for text in [QUEUE, "[[stream]]\nname = 'a'\nsubjects = ['x.>', 'x']\n"] {
        let again = steps(&held, text);
        assert!(again.steps.is_empty() && again.mistakes.is_empty() && again.marked == ["a"], "{again:?}");
    }
}

#[test]
fn only_lower_limits_and_removed_subjects_are_losses() {
    let held = after(&[QUEUE]);
    let losses = |keys: &str| steps(&held, &format!("[[stream]]\nname = 'a'\n{keys}")).steps[0].losses.len();
    for (keys, count) in [
        ("max_age = '8d'", 0),
        ("max_age = 0", 0),
        ("topics = ['x/#', 'y']", 0),
        ("max_age = '6d'", 1),
        ("max_bytes = '1 MiB'", 1),
        ("topics = ['x/1']", 2),
    ] {
        assert_eq!(losses(keys), count, "{keys}");
    }
}

#[test]
fn a_consumer_without_subjects_follows_its_stream_and_keeps_the_jobs_that_wait() {
    let moved = QUEUE.replace("'x/#'", "'scan/+'");
    let line = r#"~ consumer a/w: subjects: ["x", "x.>"] -> ["scan.*", "x", "x.>"]"#;
    assert_eq!(lines(&after(&[QUEUE]), &moved)[1], line);
    assert!(lines(&after(&[QUEUE, &moved]), &moved).is_empty());

    // A file without the consumer changes only the stream.
    let without = "[[stream]]\nname = 'a'\ntopics = ['scan/+']";
    assert_eq!(steps(&after(&[QUEUE]), without).warnings, ["no consumer of the queue a takes the jobs of scan.*"]);
    assert_eq!(lines(&after(&[QUEUE, without]), &moved), [line]);
}

#[test]
fn the_duplicate_window_follows_the_age_both_ways() {
    let aged = |age: &str| format!("[[stream]]\nname = 'a'\nmax_age = '{age}'");
    let held = after(&[&aged("30s"), &aged("7d")]);
    assert_eq!(held.streams["a"].duplicate_window, Some(MINUTES));
    assert_eq!(lines(&held, &aged("1s")), [r#"~ stream a: max_age: "7d" -> "1s""#]);
}

#[test]
fn mistakes_have_their_lines_before_any_step() {
    let held = after(&[QUEUE]);
    for (text, mistake) in [
        ("[[stream]]\nname = 'b'\ntopics = ['x/1']", "'x.1' overlaps 'x.>' of the stream a"),
        ("[[stream]]\nname = 'a'\nqueue = false", "retention"),
        ("[[stream]]\nname = 'inbox'", "cannot be stored"),
        ("[[stream]]\nname = 'b'\nsources = ['a@nowhere']", "nowhere"),
        ("[[bucket]]\nname = 'b'\nmax_bytes = '2 GiB'", "quota"),
        ("[[bucket]]\nname = 'b'\nttl = '1ms'", "100ms"),
        ("[[consumer]]\nname = 'c'\nstream = 'b'", "no stream 'b'"),
        ("[[consumer]]\nname = 'c'\nstream = 'a'\ntopics = ['y']", "matches no subject"),
        ("[[consumer]]\nname = 'c'\nstream = 'a'\ntopics = ['x']", "subjects of its own"),
    ] {
        let steps = steps(&held, &format!("\n{text}"));
        let refused = || {
            check_locally(&mut rehearsal(&held, Vec::new()).unwrap(), &steps.steps)
                .unwrap()
                .require_success(&steps.steps)
                .unwrap_err()
                .problems()[0]
                .clone()
        };
        let found = steps.mistakes.first().cloned().unwrap_or_else(refused).to_string();
        assert!(found.starts_with("acme.toml:2") && found.contains(mistake), "{found}");
    }
    for text in [
        "max_age = 30",
        "max_age = '30'",
        "max_age = '1e3'",
        "max_age = '1.000 days'",
        "max_bytes = '1.500 MB'",
        "topics = []",
        "at_site = true",
        "[[stream]]\nname = 'a'",
        "[[stream]]\nname = 'KV_a'",
    ] {
        assert!(parse_tenant_file(&format!("[[stream]]\nname = 'a'\n{text}"), "f", Declared::read).is_err(), "{text}");
    }
}

#[test]
fn a_topic_with_a_space_at_its_end_gets_a_warning() {
    let rule = "[[rule]]\neffect = 'deny'\naccess = 'read'\ntopic = 'r/a '";
    for text in ["[[stream]]\nname = 'a'\ntopics = ['r/a ']", "[[stream]]\nname = 'a'\ntopics = ['r\u{a0}/a']", rule] {
        assert_eq!(parse_tenant_file(text, "f", Declared::read).unwrap().0.warnings.len(), 1, "{text}");
    }
}

#[test]
fn an_earlier_home_gets_the_steps_in_an_order_that_works() {
    let file =
        |a: &str, b: &str| format!("[[stream]]\nname = 'a'\nsubjects = {a}\n[[stream]]\nname = 'b'\nsubjects = {b}\n");
    let held = after(&[&file("['1']", "['2', '3']")]);
    let order = |text: &str| find_order(&mut rehearsal(&held, Vec::new()).unwrap(), &steps(&held, text).steps).ok();
    assert_eq!(order(&file("['1', '2']\nmax_age = '1d'", "['3']")), Some(vec![1, 0]));
    assert_eq!(order(&file("['2']", "['1']")), None);
}
