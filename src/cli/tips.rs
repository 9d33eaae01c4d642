//! Names the right command after a plausible guess, such as `glocal logs` or a verb of the `nats` command. clap itself
//! only suggests commands that are spelt alike.
//!
//! A guess that means exactly one command is an alias of that command instead.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Guesses, each with its tip. `|` separates the alternatives of a word. The first row that matches is used.
const TIPS: &[(&str, &str)] = &[
    ("version", "'glocal --version' prints the version"),
    ("log|logs", "'glocal status --log 100' prints the last lines of a running broker's log"),
    ("restart", "run 'glocal stop', and then 'glocal start'"),
    ("server|broker|brokers", "'glocal status' shows brokers; 'glocal init' and 'glocal token create' add them"),
    ("account", "'glocal whoami' shows your tenant, and 'glocal stream usage' its quotas"),
    ("client", "'glocal clients' lists clients; 'glocal token create' adds one, and 'glocal revoke' removes one"),
    ("tenants", LIST_TENANTS),
    ("tenant ls|list", LIST_TENANTS),
    ("tenant add|create", "the operator adds a tenant with 'glocal fabric add tenant NAME'"),
    ("tenant rm|remove|del|delete", "the operator removes a tenant with 'glocal fabric remove tenant NAME'"),
    ("rtt|latency", "'glocal bench request' measures round trips"),
    ("consumer|con add|create", "'glocal stream create STREAM --consumer NAME' adds a consumer"),
    ("consumer|con next|sub", "'glocal stream pull STREAM --consumer NAME --ack' takes the next message"),
    ("consumer|con rm|del|delete", "'glocal stream delete STREAM --consumer NAME' deletes a consumer"),
    ("consumer|con pause", "'glocal stream pause STREAM --consumer NAME --for 10m' pauses a consumer"),
    ("consumer|con resume", "'glocal stream pause STREAM --consumer NAME --resume' resumes a consumer"),
    (
        "consumer|consumers|con",
        "'glocal stream info STREAM' lists consumers, and 'glocal stream create STREAM --consumer NAME' adds one",
    ),
    ("stream edit|update", "'glocal stream create STREAM --update' changes the settings that you pass"),
    ("stream report|state|subjects", "'glocal stream list' shows all streams, and 'glocal stream info STREAM' one"),
    ("stream rmm", "'glocal stream delete STREAM --message 7' deletes one message"),
    ("stream backup|restore", "'glocal export DIR' saves your streams, and 'glocal import DIR' restores them"),
    ("kv edit", "'glocal kv create BUCKET --update' changes the settings that you pass"),
    ("kv update", "'glocal kv put BUCKET KEY VALUE --revision 7' writes only if the key has that revision"),
    ("kv list", "'glocal kv list' lists the buckets, and 'glocal kv keys BUCKET' the keys of one"),
    ("object edit", "'glocal object create BUCKET --update' changes the settings that you pass"),
    ("context edit", "'glocal context add NAME --force' replaces a context"),
];

const LIST_TENANTS: &str = "'glocal fabric tenants' lists the tenants, and 'glocal whoami' shows yours";

/// Replaces the suggestions of a usage error by a tip, if the `arguments` are a known guess.
pub(super) fn add(mut error: clap::Error, root: &Command, arguments: &[OsString]) -> clap::Error {
    let words = words_of(root, arguments);
    // A real command is a guess only if it got a word that it does not take, as in `kv ls BUCKET`.
    let is_flag = matches!(error.get(ContextKind::InvalidArg), Some(ContextValue::String(arg)) if arg.starts_with('-'));
    let is_guess = match error.kind() {
        ErrorKind::InvalidSubcommand => true,
        ErrorKind::UnknownArgument => !is_flag,
        _ => false,
    };
    if is_guess && let Some((_, tip)) = TIPS.iter().find(|(guess, _)| begins_with(&words, guess)) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*tip).into()]));
    }
    error
}

/// Returns the words of a command line without flags, and with names in place of aliases.
fn words_of(root: &Command, arguments: &[OsString]) -> Vec<String> {
    let mut words = Vec::new();
    let mut parent = Some(root);
    for word in arguments.iter().filter_map(|word| word.to_str()) {
        if word.starts_with('-') || word == "help" {
            continue;
        }
        parent = parent.and_then(|parent| parent.find_subcommand(word));
        words.push(parent.map_or(word, Command::get_name).to_owned());
    }
    words
}

fn begins_with(words: &[String], guess: &str) -> bool {
    let mut words = words.iter();
    guess.split(' ').all(|choices| words.next().is_some_and(|word| choices.split('|').any(|choice| choice == word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<clap::ArgMatches, clap::Error> {
        let mut root = crate::command(env!("CARGO_PKG_VERSION"));
        let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        root.try_get_matches_from_mut(&arguments).map_err(|error| add(error, &root, &arguments[1..]))
    }

    #[test]
    fn an_alias_means_its_command() {
        for (guess, meant) in [
            ("dashboard", "page"),
            ("req a b", "request a b"),
            ("str add s", "stream create s"),
            ("stream ls", "stream list"),
            ("stream view s", "stream get s"),
            ("stream rm s", "stream delete s"),
            ("kv add b", "kv create b"),
            ("kv del b k", "kv delete b k"),
            ("kv status b", "kv info b"),
            ("obj ls", "object list"),
            ("ctx select a", "context use a"),
            ("token add --client a/b/c", "token create --agent a/b/c"),
            ("revoke --client a/b/c", "revoke --agent a/b/c"),
            ("trace a --client b/c", "trace a --as b/c"),
        ] {
            let [guessed, meant] = [guess, meant].map(|line| {
                let matches = parse(&format!("glocal {line}")).unwrap();
                format!("{:?}", <crate::Cli as clap::FromArgMatches>::from_arg_matches(&matches).unwrap())
            });
            assert_eq!(guessed, meant, "{guess}");
        }
    }

    #[test]
    fn each_guess_gets_its_tip_and_no_other() {
        for (guess, tip) in TIPS {
            let (first, second) = guess.split_once(' ').unwrap_or((guess, "x"));
            for (first, second) in first.split('|').flat_map(|first| second.split('|').map(move |word| (first, word))) {
                let error = parse(&format!("glocal {first} {second} x")).unwrap_err();
                let text = error.to_string();
                assert!(text.contains(tip) && text.matches("tip:").count() == 1, "{first} {second}: {text}");
                assert_eq!(error.exit_code(), 2);
            }
        }
        for line in ["glocal -v logs", "glocal help logs", "glocal str edit s", "glocal kv ls config"] {
            assert!(parse(line).unwrap_err().to_string().contains("tip: 'glocal "), "{line}");
        }
    }

    #[test]
    fn each_tip_names_real_commands() {
        let quoted = TIPS.iter().flat_map(|(_, tip)| tip.split('\'')).filter(|part| part.starts_with("glocal "));
        for line in quoted.filter(|line| cfg!(feature = "bench") || !line.contains("bench")) {
            let kind = parse(line).err().map(|error| error.kind());
            assert!(
                matches!(kind, None | Some(ErrorKind::DisplayVersion | ErrorKind::MissingRequiredArgument)),
                "{line}"
            );
        }
    }

    #[test]
    fn a_typing_error_keeps_its_suggestion() {
        assert!(parse("glocal stauts").unwrap_err().to_string().contains("'status'"));
        assert!(parse("glocal kv list --jsno").unwrap_err().to_string().contains("'--json'"));
    }
}
