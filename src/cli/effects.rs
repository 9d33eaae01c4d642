//! Classifies every command by its effect. The effect decides what a closed standard output means, and whether the
//! command needs the user's consent.
//!
//! For a command that only prints data, a closed pipe is a normal reason to exit. A command that changes state must not
//! stop halfway and still report success. `docs/reference/exit-codes.md` documents both rules.

use clap::ArgMatches;

use self::Effect::{Asks, Changes, Messages, Prints, PrintsSecret, Runs};
use crate::shared::terminal::output::OnClosedPipe;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// Changes nothing in a fabric.
    Prints,
    /// Runs a broker, a proxy or a flow of messages, until it is stopped or done.
    Runs,
    /// Prints the messages that it takes, and gives the others back if its reader leaves.
    Messages,
    /// Changes state, but deletes only what its arguments name one by one, and widens no client's access.
    Changes,
    /// Makes one new credential, and prints the only copy of its secret.
    PrintsSecret,
    /// Can delete stored or queued messages, or widen who may read or write. It then asks at a terminal, and needs
    /// `--yes` in a script.
    Asks,
}

/// All commands. A comment gives the reason where a command might seem to need consent, but does not ask.
const COMMANDS: &[(&str, Effect)] = &[
    // --keep names the number of backups to keep, and deletes older ones only after a verified new one.
    ("backup", Changes),
    ("bench", Runs),
    ("check", Prints),
    ("clients", Prints),
    ("completions", Prints),
    ("context add", Changes),
    ("context list", Prints),
    // The key and the certificate stay.
    ("context remove", Changes),
    ("context show", Prints),
    ("context use", Changes),
    ("context validate", Prints),
    ("demo", Runs),
    ("dev", Runs),
    ("disconnect", Asks),
    ("edges", Prints),
    // Its purpose is a credential for each named device. --replace revokes only the keys of these devices.
    ("enrol", Changes),
    ("export", Changes),
    ("fabric add broker", PrintsSecret),
    // Its purpose is to carry the named tenants between two brokers, which gives no client a permission.
    ("fabric add edge", Changes),
    ("fabric add site", Asks),
    ("fabric add tenant", Asks),
    ("fabric adopt", Changes),
    // With --out, it only writes files, which the operator then copies to the brokers.
    ("fabric apply", Asks),
    // It changes lifetimes, but no permission.
    ("fabric away", Changes),
    ("fabric diff", Prints),
    ("fabric plan", Prints),
    // It edits the plan, which takes effect only through 'fabric apply'.
    ("fabric recover", Changes),
    ("fabric rekey", Asks),
    ("fabric remove", Asks),
    ("fabric renew-ca", Changes),
    ("fabric seal", Asks),
    ("fabric show", Prints),
    ("fabric sign", Changes),
    ("fabric tenants", Prints),
    // It acknowledges a message only after the target has stored it. --update changes only its own consumer.
    ("forward", Runs),
    // It refuses a stream, a key-value bucket or an object that exists, and replaces no newer retained value.
    ("import", Changes),
    ("init", Changes),
    ("join", Changes),
    ("kv compact", Asks),
    ("kv create", Asks),
    ("kv delete", Asks),
    ("kv get", Prints),
    ("kv history", Prints),
    ("kv info", Prints),
    ("kv keys", Prints),
    ("kv list", Prints),
    // It deletes one named key.
    ("kv purge", Changes),
    // It replaces the value of one named key.
    ("kv put", Changes),
    ("kv watch", Prints),
    ("man", Changes),
    // It changes nothing at the NATS server, and refuses a stream that exists in the tenant.
    ("migrate", Changes),
    ("object compact", Asks),
    ("object create", Asks),
    ("object delete", Asks),
    ("object get", Prints),
    ("object info", Prints),
    ("object list", Prints),
    // It deletes only chunks that belong to no object.
    ("object prune", Changes),
    // It replaces one named object.
    ("object put", Changes),
    ("open", Prints),
    ("page", Prints),
    // Its purpose is one new credential.
    ("pki issue", Changes),
    ("pki show", Prints),
    ("pki verify", Prints),
    // Its flags name the port and the identity that it offers.
    ("proxy", Runs),
    ("proxy add-login", PrintsSecret),
    ("proxy remove-login", Changes),
    ("pub", Changes),
    // It reads the files that the operator has already edited or signed.
    ("reload", Changes),
    ("renew", Changes),
    ("reply", Runs),
    ("request", Messages),
    // It refuses a directory that has a broker.
    ("restore", Changes),
    // The revocation of one named holder must work at once, and does not ask.
    ("revoke", Asks),
    ("routes", Prints),
    ("run", Runs),
    ("seal", Prints),
    ("sessions", Prints),
    ("start", Changes),
    ("status", Prints),
    // Stored messages stay.
    ("stop", Changes),
    ("stream check", Prints),
    // It deletes nothing, and a later import is still possible.
    ("stream confirm", Changes),
    ("stream create", Asks),
    ("stream dead", Prints),
    ("stream delete", Asks),
    ("stream erase", Asks),
    // --close keeps the streams on the disk.
    ("stream export", Changes),
    ("stream get", Prints),
    ("stream handover", Changes),
    ("stream import", Asks),
    ("stream info", Prints),
    ("stream init", Changes),
    ("stream list", Prints),
    ("stream metrics", Prints),
    ("stream pause", Changes),
    // It finishes only the jobs that it prints.
    ("stream pull", Messages),
    ("stream purge", Asks),
    ("stream put", Changes),
    // It moves messages, and deletes none.
    ("stream redrive", Changes),
    // It keeps the old key if a row cannot be read.
    ("stream rotate", Changes),
    ("stream schedules", Prints),
    ("stream seek", Asks),
    ("stream usage", Prints),
    ("sub", Prints),
    ("tenant apply", Asks),
    ("tenant diff", Prints),
    ("tenant example", Prints),
    ("tenant show", Prints),
    ("token create", PrintsSecret),
    ("token delete", Changes),
    ("token list", Prints),
    ("top", Prints),
    ("trace", Prints),
    ("usage", Prints),
    ("whoami", Prints),
];

/// Returns the behaviour of the command that these arguments name.
pub(super) fn on_closed_pipe(matches: &ArgMatches) -> OnClosedPipe {
    let levels = std::iter::successors(matches.subcommand(), |(_, below)| below.subcommand());
    let path = levels.map(|(name, _)| name).collect::<Vec<_>>().join(" ");
    match COMMANDS.iter().find(|(name, _)| *name == path) {
        Some((_, PrintsSecret)) => OnClosedPipe::Fail,
        Some((_, Changes | Asks)) => OnClosedPipe::GoOn,
        Some((_, Prints | Runs | Messages)) | None => OnClosedPipe::End,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    /// Returns all commands that can run, by their paths. `bench` counts as one command, because a build may lack it.
    fn runnable() -> BTreeMap<String, clap::Command> {
        let mut found = BTreeMap::from([("bench".to_owned(), clap::Command::new("bench"))]);
        let mut parents = vec![(String::new(), crate::command(env!("CARGO_PKG_VERSION")))];
        while let Some((prefix, parent)) = parents.pop() {
            for command in parent.get_subcommands().filter(|command| command.get_name() != "bench") {
                let path = format!("{prefix}{}", command.get_name());
                parents.push((format!("{path} "), command.clone()));
                if !command.is_subcommand_required_set() {
                    found.insert(path, command.clone());
                }
            }
        }
        found
    }

    /// Returns the commands that the first column of the tables under a heading of the manual names.
    fn listed_under(heading: &str) -> BTreeSet<&'static str> {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/exit-codes.md");
        let page = std::fs::read_to_string(path).unwrap();
        let part = page.split("\n## ").find(|part| part.starts_with(heading)).unwrap();
        let cells = part.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
        let mut listed = BTreeSet::new();
        for entry in cells.flat_map(|cell| cell.split('`').step_by(2)).filter(|entry| !entry.is_empty()) {
            // An entry may add arguments to a command, or name a group of commands.
            let begins = |long: &str, short: &str| format!("{long} ").starts_with(&format!("{short} "));
            let names = || COMMANDS.iter().map(|(name, _)| *name);
            listed.extend(names().rfind(|name| begins(entry, name)));
            listed.extend(names().filter(|name| begins(name, entry)));
        }
        listed
    }

    fn with(effects: &[Effect]) -> BTreeSet<&'static str> {
        COMMANDS.iter().filter(|(_, effect)| effects.contains(effect)).map(|(name, _)| *name).collect()
    }

    #[test]
    fn each_command_is_classified_once() {
        let classified: Vec<_> = COMMANDS.iter().map(|(name, _)| *name).collect();
        assert_eq!(classified, runnable().keys().collect::<Vec<_>>(), "decide whether a new command needs consent");
    }

    #[test]
    fn the_commands_that_ask_have_the_flag_and_are_in_the_manual() {
        let has_flag = |command: &clap::Command| command.get_arguments().any(|flag| flag.get_long() == Some("yes"));
        let mut all = runnable();
        // It deletes one named key, and asks only at a terminal.
        all.retain(|path, command| has_flag(command) && path != "kv purge");
        assert_eq!(with(&[Asks]), all.keys().map(String::as_str).collect());
        // `tests/it/joining/consent.rs` runs each command of this table.
        assert_eq!(with(&[Asks]), listed_under("Destructive changes need consent"));
    }

    #[test]
    fn the_manual_has_the_guarantee_of_each_command_that_changes_something() {
        assert_eq!(with(&[Messages, Changes, PrintsSecret, Asks]), listed_under("Commands that change something"));
    }
}
