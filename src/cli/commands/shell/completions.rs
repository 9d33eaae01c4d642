//! `glocal completions` and `glocal man` generate the shell completions and manual pages that a package installs with
//! the binary.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::builder::PossibleValuesParser;
use clap::{Arg, Command, CommandFactory};
use clap_complete::Shell;
use glocal_core::name::Class;

use crate::shared::terminal::output::Out;

const EXAMPLES: &str = "\
Examples:
  glocal completions bash > ~/.local/share/bash-completion/completions/glocal
  glocal completions zsh  > ~/.zfunc/_glocal
  glocal completions fish > ~/.config/fish/completions/glocal.fish";

const MAN_EXAMPLES: &str = "\
Examples:
  glocal man ./man            one page per command
  man ./man/glocal-pub.1";

/// Placeholder for the names of the saved contexts. `clap_complete` writes only fixed values, so the placeholder is
/// replaced by a command that the shell runs at each completion.
const CONTEXTS: &str = "SAVED_CONTEXTS";

/// Arguments of `glocal completions`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Name of the shell.
    shell: Shell,
}

/// Arguments of `glocal man`.
#[derive(Debug, clap::Args)]
#[command(after_help = MAN_EXAMPLES)]
pub(crate) struct ManArgs {
    /// Target folder; created if missing.
    dir: PathBuf,
}

/// Prints the completion script.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let mut out = Out::new();
    out.bytes(script(args.shell).as_bytes())?;
    out.finish()
}

fn script(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut with_values(crate::Cli::command()), "glocal", &mut script);
    let script = String::from_utf8_lossy(&script);
    // The command has no quotes, because each shell's script has it within other quotes.
    let names = "glocal context list 2>/dev/null | cut -f1";
    match shell {
        Shell::Fish => script.replace(&format!(r"{CONTEXTS}\t''"), &format!("({names})")),
        _ => script.replace(CONTEXTS, &format!("$({names})")),
    }
}

/// Lists the values of all arguments that take a class or a context. Their parsers are functions, which list none.
fn with_values(command: Command) -> Command {
    let has_value = |arg: &Arg, name: &str| arg.get_value_names().is_some_and(|names| names == [name]);
    command.mut_subcommands(with_values).mut_args(|arg| {
        if has_value(&arg, "CLASS") {
            arg.value_parser(PossibleValuesParser::new(Class::ALL.map(Class::as_str)))
        } else if has_value(&arg, "CONTEXT") || arg.get_long() == Some("context") {
            arg.value_parser([CONTEXTS])
        } else {
            arg
        }
    })
}

/// Writes one manual page per command.
pub(crate) fn man(args: &ManArgs) -> anyhow::Result<ExitCode> {
    let dir = args.dir.display();
    std::fs::create_dir_all(&args.dir).with_context(|| format!("cannot make '{dir}'"))?;
    clap_mangen::generate_to(crate::Cli::command(), &args.dir)
        .with_context(|| format!("cannot write manual pages to '{dir}'"))?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_script_keeps_the_placeholder() {
        for shell in <Shell as clap::ValueEnum>::value_variants() {
            assert!(!script(*shell).contains(CONTEXTS), "{shell}");
        }
    }

    #[test]
    fn manual_pages_are_written_for_every_command() {
        let dir = tempfile::tempdir().unwrap();
        man(&ManArgs { dir: dir.path().join("man") }).unwrap();
        for page in ["glocal.1", "glocal-pub.1", "glocal-context-add.1", "glocal-bench-flood-and-victim.1"] {
            assert!(dir.path().join("man").join(page).exists(), "{page}");
        }
    }
}
