//! Takes secrets out of the list of processes, which every user of the machine can read.
//!
//! A command with a secret among its arguments executes itself again at once. The new process gets its arguments in
//! its environment, which only its own user can read, and is listed as `glocal (hidden)`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use clap::ArgMatches;

use super::output::complain;

/// The only argument of a process whose real arguments are in its environment.
const PLACEHOLDER: &str = "(hidden)";

/// Returns the command line, with the name of the binary.
pub(crate) fn command_line() -> Vec<OsString> {
    let mut words: Vec<_> = std::env::args_os().collect();
    if are_hidden() {
        words.truncate(1);
        words.extend((1..).map(variable).map_while(std::env::var_os));
    }
    words
}

/// Executes the command again if one of its arguments is a secret. Returns only if none is, or after a failure.
pub(crate) fn hide(matches: &ArgMatches) {
    if are_hidden() || !has_secret(matches) {
        return;
    }
    let error = match std::env::current_exe() {
        Ok(program) => {
            let mut command = Command::new(program);
            withhold(&mut command);
            for (index, word) in std::env::args_os().enumerate() {
                if index == 0 {
                    command.arg0(word)
                } else {
                    command.env(variable(index), word)
                };
            }
            command.arg(PLACEHOLDER).exec()
        }
        Err(error) => error,
    };
    complain("warning", &format!("other users of this machine can read the secret in the arguments: {error}"));
}

/// Keeps this process's hidden arguments out of the environment of another program.
pub(crate) fn withhold(command: &mut Command) {
    for name in (1..).map(variable).take_while(|name| std::env::var_os(name).is_some()) {
        command.env_remove(name);
    }
}

fn are_hidden() -> bool {
    std::env::args_os().skip(1).eq([PLACEHOLDER])
}

fn variable(index: usize) -> String {
    format!("_GLOCAL_ARGUMENT_{index}")
}

fn has_secret(matches: &ArgMatches) -> bool {
    if let Some((_, matches)) = matches.subcommand() {
        return has_secret(matches);
    }
    matches.ids().any(|id| {
        let mut values = matches.try_get_raw(id.as_str()).ok().flatten().into_iter().flatten();
        values.any(|value| is_secret(id.as_str(), &value.to_string_lossy()))
    })
}

/// Returns true if this value of the argument `id` may hold a token or a password.
fn is_secret(id: &str, value: &str) -> bool {
    match id {
        // The arguments of `glocal join`.
        "token" | "words" => value != "-",
        // `glocal token delete` accepts the token itself.
        "id" => value.contains("glocal1"),
        // An HTTP proxy, and the NATS server of `glocal migrate`.
        "proxy" | "url" => value.contains('@'),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_and_logins_in_urls_are_secrets() {
        for (line, is_hidden) in [
            ("join glocal1,hq:1,hq,secret", true),
            ("join - glocal1,hq:1,hq,secret", true),
            ("join --proxy http://ann:secret@proxy:3128", true),
            ("token delete glocal1,hq:1,hq,secret", true),
            ("migrate nats://app:secret@old:4222", true),
            ("migrate nats://secret@old", true),
            ("join - --proxy http://proxy:3128", false),
            ("join --detach", false),
            ("token delete 3f9a1c07be42", false),
            ("migrate nats://old", false),
            ("pub a.b ann@example.com", false),
        ] {
            let words = std::iter::once("glocal").chain(line.split(' '));
            assert_eq!(has_secret(&crate::command("0").try_get_matches_from(words).unwrap()), is_hidden, "{line}");
        }
    }
}
