//! `docs/reference/exit-codes.md` classifies each command of the help, and `tests/README.md` names a test for each
//! promise.

use std::collections::BTreeSet;

use super::cases::rows;
use super::{report, text};

const PAGE: &str = "docs/reference/exit-codes.md";
const TABLES: [&str; 2] = ["\n## Commands that change something\n", "\n## Commands that print a list or a total\n"];

fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Returns the commands of the index, which a test of the command line keeps equal to the help.
fn commands() -> Vec<String> {
    let mut commands = Vec::new();
    for line in text("docs/reference/commands.md").unwrap().lines().filter_map(|line| line.strip_prefix("- `glocal ")) {
        let (name, about) = line.split_once('`').unwrap();
        match about.split_once("Subcommands:") {
            Some((_, below)) => commands.extend(quoted(below).map(|below| format!("{name} {below}"))),
            None => commands.push(name.to_owned()),
        }
    }
    commands
}

/// Returns the entries in the first cells of a table. An entry is a command, perhaps with arguments.
fn entries(document: &str, heading: &str) -> BTreeSet<String> {
    rows(document, heading).iter().flat_map(|(cell, _)| quoted(cell)).map(str::to_owned).collect()
}

fn promised(page: &str) -> BTreeSet<String> {
    TABLES.iter().flat_map(|heading| entries(page, heading)).collect()
}

#[test]
fn each_command_changes_something_or_prints_a_list_or_does_neither() {
    let page = text(PAGE).unwrap();
    let others: Vec<_> = quoted(page.split_once("\n## Other commands\n").unwrap().1).collect();
    let (commands, promised) = (commands(), promised(&page));
    assert!(commands.len() > 50, "{commands:?}");
    let begins = |long: &str, short: &str| format!("{long} ").starts_with(&format!("{short} "));

    let mut breaches = Vec::new();
    for command in &commands {
        let has_promise = promised.iter().any(|entry| begins(entry, command));
        // `bench` stands for all its subcommands, and `proxy` also has a job of its own.
        let is_other = others.iter().any(|entry| begins(command, entry) && *entry != "proxy");
        if has_promise == is_other {
            breaches.push(format!("{PAGE}: '{command}' needs either a promise, or a place among the other commands"));
        }
    }
    for entry in promised.iter().map(String::as_str).chain(others.iter().copied()) {
        if !commands.iter().any(|command| begins(entry, command) || begins(command, entry)) {
            breaches.push(format!("{PAGE}: there is no command '{entry}'"));
        }
    }
    report("each command is classified", &breaches);
}

#[test]
fn each_promise_has_a_test() {
    let tests = text("tests/README.md").unwrap();
    assert_eq!(entries(&tests, "\n## Promises\n"), promised(&text(PAGE).unwrap()));
    let bare = rows(&tests, "\n## Promises\n").into_iter().filter(|(_, cell)| quoted(cell).next().is_none());
    report("each row names a test", &Vec::from_iter(bare.map(|(commands, _)| commands)));
}
