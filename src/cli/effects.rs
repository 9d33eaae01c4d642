//! Decides what a closed standard output means for each command.
//!
//! For a command that only prints data, a closed pipe is a normal reason to exit. A command that changes state must not
//! stop halfway and still report success. `docs/reference/exit-codes.md` documents the behaviour of each command.

use clap::ArgMatches;

use crate::shared::terminal::output::OnClosedPipe;

/// Commands that continue after the pipe is closed, because their output only describes their work.
const CONTINUING_COMMANDS: &[&str] = &[
    "backup",
    "context add",
    "context remove",
    "context use",
    "disconnect",
    "enrol",
    "export",
    "fabric add",
    "fabric adopt",
    "fabric apply",
    "fabric away",
    "fabric recover",
    "fabric rekey",
    "fabric remove",
    "fabric renew-ca",
    "fabric seal",
    "fabric sign",
    "import",
    "init",
    "join",
    "kv compact",
    "kv create",
    "kv delete",
    "kv purge",
    "kv put",
    "man",
    "migrate",
    "object compact",
    "object create",
    "object delete",
    "object prune",
    "object put",
    "pki issue",
    "proxy remove-login",
    "pub",
    "reload",
    "renew",
    "restore",
    "revoke",
    "start",
    "stop",
    "stream confirm",
    "stream create",
    "stream delete",
    "stream erase",
    "stream export",
    "stream handover",
    "stream import",
    "stream init",
    "stream pause",
    "stream purge",
    "stream put",
    "stream redrive",
    "stream rotate",
    "stream seek",
    "tenant apply",
    "token delete",
];
/// Commands that fail if the pipe is closed, because they print the only copy of a secret.
const FAILING_COMMANDS: &[&str] = &["fabric add broker", "proxy add-login", "token create"];

/// Returns the behaviour of the command that these arguments name.
pub(super) fn on_closed_pipe(matches: &ArgMatches) -> OnClosedPipe {
    let levels = std::iter::successors(matches.subcommand(), |(_, below)| below.subcommand());
    let words: Vec<_> = levels.map(|(name, _)| name).collect();
    of_words(&words)
}

fn of_words(words: &[&str]) -> OnClosedPipe {
    let is_among = |list: &[&str]| list.iter().any(|name| words.starts_with(&Vec::from_iter(name.split(' '))));
    if is_among(FAILING_COMMANDS) {
        OnClosedPipe::Fail
    } else if is_among(CONTINUING_COMMANDS) {
        OnClosedPipe::GoOn
    } else {
        OnClosedPipe::End
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_command_that_the_manual_lists_as_changing_ends_with_its_reader() {
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/exit-codes.md"))
            .unwrap();
        let table = page.split("\n## ").find(|part| part.starts_with("Commands that change something")).unwrap();
        let cells = table.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
        let listed: Vec<_> =
            cells.flat_map(|cell| cell.split('`').step_by(2)).filter(|name| !name.is_empty()).collect();
        for name in &listed {
            // These two print the messages that they take, and give the others back.
            let takes_messages = ["stream pull", "request"].contains(name);
            assert_eq!(of_words(&Vec::from_iter(name.split(' '))) == OnClosedPipe::End, takes_messages, "{name}");
        }
        for name in CONTINUING_COMMANDS.iter().chain(FAILING_COMMANDS) {
            assert!(listed.iter().any(|row| row.starts_with(name)), "the manual lacks {name}");
        }
    }
}
