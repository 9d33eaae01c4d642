//! Generates two pages from the help of all commands: the index `docs/reference/commands.md`, and the full reference
//! that replaces the index in the manual.

use std::fmt::Write as _;
use std::path::Path;

use clap::{Arg, Command};

use super::GROUPS;

const INTRODUCTION: &str = "\
# Commands

<!-- Made from the help texts. After a change there: UPDATE_DOCS=1 cargo test -p glocal-cli reference -->

`glocal COMMAND --help` prints the options of a command, with examples. So does `man glocal-COMMAND` with the Debian package.

The exit code is 0 for [success](exit-codes.md), 1 if something was refused or has failed, and 2 for wrong usage. An error is one line `error: …` on standard error,
often with a line `hint: …` below it. Each command takes `--help`, `--version`, and `--verbose` for more log lines.
";
const COMMON: [&str; 3] = ["help", "version", "verbose"];

#[test]
fn the_index_equals_the_help() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/commands.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&file, index()).unwrap();
    }
    let document = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        document == index(),
        "docs/reference/commands.md is not up to date: UPDATE_DOCS=1 cargo test -p glocal-cli reference"
    );
}

/// Also writes the page to the file named in `COMMANDS_PAGE`, which `run/manual.sh` sets.
#[test]
fn the_reference_has_each_command() {
    let page = reference();
    for name in GROUPS.iter().flat_map(|(_, names)| *names) {
        assert!(page.contains(&format!("\n### glocal {name}\n\n```text\n")), "{name}");
    }
    assert!(page.contains("Usage: glocal fabric add site"));
    assert_eq!(page.matches("--connect-timeout <").count(), 1, "the options of a connection stand once");
    if let Some(file) = std::env::var_os("COMMANDS_PAGE") {
        std::fs::write(file, page).unwrap();
    }
}

fn index() -> String {
    let root = crate::command(env!("CARGO_PKG_VERSION"));
    let mut page = INTRODUCTION.to_owned();
    for (heading, names) in GROUPS {
        writeln!(page, "\n## {heading}\n").unwrap();
        for name in *names {
            let command = root.find_subcommand(name).unwrap();
            let below: Vec<_> = subcommands(command).map(|below| format!("`{}`", below.get_name())).collect();
            let below = if below.is_empty() { String::new() } else { format!(" Subcommands: {}.", below.join(", ")) };
            writeln!(page, "- `glocal {name}`: {}.{below}", command.get_about().unwrap()).unwrap();
        }
    }
    page
}

fn reference() -> String {
    let mut root = crate::command(env!("CARGO_PKG_VERSION"));
    root.build();
    let publish = root.find_subcommand("pub").unwrap();
    let connection = publish.get_arguments().filter(|arg| arg.get_help_heading() == Some("Connection"));
    let connection: Vec<&Arg> = connection.collect();

    let mut page = INTRODUCTION.to_owned();
    page.push_str("\n| task | commands |\n| --- | --- |\n");
    for (heading, names) in GROUPS {
        let links: Vec<_> = names.iter().map(|name| format!("[{name}](#glocal-{name})")).collect();
        writeln!(page, "| {} | {} |", heading.trim_start_matches("Commands "), links.join(", ")).unwrap();
    }
    page.push_str("\n## Options of a connection\n\n");
    let shared =
        help(publish.clone().after_help(None::<&str>).help_template("{all-args}"), |arg| connection.contains(&arg));
    writeln!(page, "```text\n{shared}\n```").unwrap();
    for (heading, names) in GROUPS {
        writeln!(page, "\n## {heading}").unwrap();
        for name in *names {
            describe(&mut page, root.find_subcommand(name).unwrap(), &format!("glocal {name}"), &connection);
        }
    }
    page
}

fn describe(page: &mut String, command: &Command, title: &str, connection: &[&Arg]) {
    let connects = connection.iter().all(|shared| command.get_arguments().any(|arg| is_same(arg, shared)));
    let is_shared = |arg: &Arg| connects && connection.iter().any(|shared| is_same(arg, shared));
    let text = help(command.clone(), |arg| !is_shared(arg) && !COMMON.contains(&arg.get_id().as_str()));
    let level = "#".repeat(1 + title.split(' ').count());
    writeln!(page, "\n{level} {title}\n\n```text\n{text}\n```").unwrap();
    if connects {
        page.push_str("\nIt also takes the [options of a connection](#options-of-a-connection).\n");
    }
    for below in subcommands(command) {
        describe(page, below, &format!("{title} {}", below.get_name()), connection);
    }
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|below| below.get_name() != "help" && !below.is_hide_set())
}

fn is_same(a: &Arg, b: &Arg) -> bool {
    a.get_long() == b.get_long() && a.get_help() == b.get_help()
}

/// Renders the long help texts in the compact layout. The result depends on neither the terminal nor the environment.
fn help(command: Command, is_shown: impl Fn(&Arg) -> bool) -> String {
    let about = command.get_long_about().or(command.get_about()).cloned().unwrap_or_default();
    // Wrapping would break the lines of examples.
    let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let mut command = command.about(about).after_help(None::<&str>).term_width(100).mut_args(|arg| {
        let is_hidden = arg.is_hide_set() || !is_shown(&arg);
        let text = arg.get_long_help().or(arg.get_help()).cloned().unwrap_or_default();
        arg.help(text).hide(is_hidden).hide_env_values(true)
    });
    let text = format!("{}\n{examples}", command.render_help());
    Vec::from_iter(text.trim().lines().map(str::trim_end)).join("\n")
}
