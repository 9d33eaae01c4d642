use glocal_fabric::plan::parse_tenant_file;

use super::*;

fn steps(held: &Held, text: &str) -> Steps {
    Steps::between(held, &parse_tenant_file(text, "acme.toml", Declared::read).unwrap().1)
}

/// Returns what the home has after a file.
fn after(text: &str) -> Held {
    let mut held = Held { quota_bytes: 1 << 30, streams_max: 4, ..Held::default() };
    for step in steps(&held, text).steps {
        match step.action {
            Action::Stream(config) => drop(held.streams.insert(config.name.clone(), *config)),
            Action::Consumer { stream, config } => drop(held.consumers.insert((stream, config.name.clone()), *config)),
            Action::Bucket { .. } => {}
        }
    }
    held
}

const QUEUE: &str = "[[stream]]\nname = 'a'\ntopics = ['x/#']\nqueue = true\nat_sites = true\nmax_age = '7d'\n\
                     [[consumer]]\nstream = 'a'\nname = 'w'\nlease = ['1s', '1m']\n";

#[test]
fn a_second_apply_has_no_steps_and_omitted_keys_stay() {
    let held = after(QUEUE);
    assert_eq!(held.streams.keys().collect::<Vec<_>>(), ["a", "a-dead"]);
    for text in [QUEUE, "[[stream]]\nname = 'a'\nsubjects = ['x.>', 'x']\n"] {
        let again = steps(&held, text);
        assert!(again.steps.is_empty() && again.mistakes.is_empty() && again.marked == ["a"], "{again:?}");
    }
}

#[test]
fn only_lower_limits_and_removed_subjects_are_losses() {
    let held = after(QUEUE);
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
fn mistakes_have_their_lines_before_any_step() {
    let held = after(QUEUE);
    for (text, mistake) in [
        ("[[stream]]\nname = 'b'\ntopics = ['x/1']", "overlaps"),
        ("[[stream]]\nname = 'a'\nqueue = false", "cannot become a queue"),
        ("[[bucket]]\nname = 'b'\nmax_bytes = '2 GiB'", "quota of 1 GiB"),
        ("[[consumer]]\nname = 'c'\nstream = 'b'", "no stream 'b'"),
        ("[[consumer]]\nname = 'c'\nstream = 'a'\ntopics = ['y']", "matches no subject"),
    ] {
        let found = steps(&held, &format!("\n{text}")).mistakes[0].to_string();
        assert!(found.starts_with("acme.toml:2") && found.contains(mistake), "{found}");
    }
    for text in ["max_age = 30", "max_age = '30'", "topics = []", "at_site = true", "[[stream]]\nname = 'a'"] {
        assert!(parse_tenant_file(&format!("[[stream]]\nname = 'a'\n{text}"), "f", Declared::read).is_err(), "{text}");
    }
}
