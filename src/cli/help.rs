//! The list of commands in `glocal --help`, grouped by task. clap itself prints only one list.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::{Arg, Command};

/// Headings with their commands. The first group is enough for a new user's first hour.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    ("Commands for the first hour", &["demo", "dev", "init", "sub", "pub", "token", "join", "status", "stop", "start"]),
    (
        "Commands for requests and stored data",
        &["request", "reply", "stream", "kv", "object", "export", "import", "forward", "seal", "open"],
    ),
    ("Commands for a move from NATS or Mosquitto", &["migrate", "proxy"]),
    ("Commands for your identity and tenant", &["whoami", "context", "renew", "tenant", "enrol", "clients", "usage"]),
    ("Commands for operators", &["fabric", "revoke", "backup", "restore", "run", "check", "reload", "pki"]),
    (
        "Commands for whoever is on call",
        &["page", "edges", "routes", "sessions", "top", "trace", "disconnect", "bench"],
    ),
    ("Commands for your shell", &["completions", "man"]),
];

/// Commands that share the flags of a change of the fabric, but never need the root's key.
const WITHOUT_ROOT_KEY: [&str; 10] = [
    "revoke",
    "token list",
    "token delete",
    "fabric tenants",
    "fabric remove",
    "fabric away",
    "fabric seal",
    "fabric add tenant",
    "fabric add edge",
    "fabric add site",
];
/// Commands that share those flags, but send nothing to the brokers. Each refuses `--wait` when it runs.
const WITHOUT_WAIT: [&str; 3] = ["token list", "token delete", "fabric tenants"];

/// Changes the flag `id` of the subcommand at `path`, a space-separated list of names such as "token list".
fn change_flag(command: Command, path: &str, id: &str, change: fn(Arg) -> Arg) -> Command {
    if path.is_empty() {
        return command.mut_args(|arg| if arg.get_id() == id { change(arg) } else { arg });
    }
    let (name, rest) = path.split_once(' ').unwrap_or((path, ""));
    command.mut_subcommands(|below| if below.get_name() == name { change_flag(below, rest, id, change) } else { below })
}

fn refuse_root_key(flag: Arg) -> Arg {
    flag.hide(true).value_parser(|_: &str| Err::<PathBuf, _>("this command does not need the root's key; leave it out"))
}

/// Returns the command with grouped subcommands in its help, and without the shared flags that a subcommand refuses.
pub(super) fn grouped(mut command: Command) -> Command {
    for path in WITHOUT_ROOT_KEY {
        command = change_flag(command, path, "root_key", refuse_root_key);
    }
    for path in WITHOUT_WAIT {
        command = change_flag(command, path, "wait", |flag| flag.hide(true));
    }
    let header = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();
    let width = command.get_subcommands().map(|each| each.get_name().len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        // A build may lack `bench`.
        for subcommand in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let _ =
                writeln!(template, "  {literal}{:width$}{literal:#}  {}", subcommand.get_name(), summary(subcommand));
        }
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

fn summary(command: &Command) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    command.get_visible_aliases().fold(about, |text, alias| format!("{text} [alias: {alias}]"))
}

#[cfg(test)]
#[cfg(feature = "bench")]
mod reference;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_listed_once() {
        let mut command = crate::command(env!("CARGO_PKG_VERSION"));
        let names: Vec<_> = command.get_subcommands().map(|each| each.get_name().to_owned()).collect();
        let help = command.render_help().to_string();
        for name in &names {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "add '{name}' to one of the GROUPS");
        }
        let is_known = |name: &&str| *name == "bench" || names.iter().any(|known| known == name);
        assert!(GROUPS.iter().all(|(_, group)| group.iter().all(is_known)));
        assert!(help.lines().all(|line| line.len() <= 100), "{help}");
    }

    #[test]
    fn a_command_refuses_a_root_key_that_it_does_not_need() {
        let parse = |line: &str| crate::command(env!("CARGO_PKG_VERSION")).try_get_matches_from(line.split(' '));
        assert!(parse("glocal fabric renew-ca --root-key k").is_ok());
        let refusal = parse("glocal token list --root-key k").unwrap_err().to_string();
        assert!(refusal.contains("does not need the root's key"), "{refusal}");
    }

    /// The help is 100 columns wide, and would wrap a longer example in the middle of its comment.
    #[test]
    fn no_example_is_wrapped() {
        let mut commands = vec![crate::command(env!("CARGO_PKG_VERSION"))];
        while let Some(command) = commands.pop() {
            let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for example in text.lines().filter(|line| line.starts_with("  ")) {
                assert!(example.chars().count() <= 100, "{example}");
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }

    /// Words that the manual has replaced, and names of the bundle's parts.
    const AVOIDED: [&str; 7] = ["agent", "node", "mesh", "section", "head", "re-signer", "resigner"];
    /// Commands for fabrics with copied files. They may name the re-signer.
    const FOR_COPIED_FILES: [&str; 2] = ["glocal fabric apply", "glocal fabric adopt"];

    #[test]
    fn the_help_has_one_word_for_each_thing() {
        let mut root = crate::command(env!("CARGO_PKG_VERSION"));
        root.build();
        let mut breaches = Vec::new();
        let mut commands = vec![("glocal".to_owned(), root)];
        while let Some((title, mut command)) = commands.pop() {
            let is_allowed = |word: &str| word.ends_with("signer") && FOR_COPIED_FILES.contains(&title.as_str());
            for line in command.render_long_help().to_string().lines() {
                if avoided_words(line).any(|word| !is_allowed(word)) {
                    breaches.push(format!("{title}: {}", line.trim()));
                }
            }
            let below = command.get_subcommands().filter(|below| below.get_name() != "help");
            commands.extend(below.map(|below| (format!("{title} {}", below.get_name()), below.clone())));
        }
        assert!(breaches.is_empty(), "write client, broker, fabric, rules or controller:\n{}", breaches.join("\n"));
    }

    #[test]
    fn flags_and_file_names_are_no_words() {
        let found = |line| avoided_words(line).collect::<Vec<_>>();
        assert_eq!(found("Agents of a node's mesh, <region>/<agent>."), ["agent", "node", "mesh", "agent"]);
        assert!(found("--agent a --node b node.toml agents/a.pem [[node]] is_agent | jq .agent | head").is_empty());
    }

    fn avoided_words(line: &str) -> impl Iterator<Item = &'static str> {
        // A pipe in an example leads to other programs.
        let own = line.split(" | ").next().unwrap_or(line);
        let words = own.split(|c: char| c.is_whitespace() || "<>|(),;:'\"`".contains(c));
        words.filter_map(|word| {
            let word = word.trim_end_matches('.').trim_end_matches('s');
            AVOIDED.into_iter().find(|avoided| word.eq_ignore_ascii_case(avoided))
        })
    }
}
