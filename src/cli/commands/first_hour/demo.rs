//! `glocal demo`: parses the flags, handles signals, and provides the terminal. The crate `glocal-demo` runs the fabric
//! and the checks.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use glocal_demo::{Context, Folder, Format, Host, Transcript, play};
use tokio::signal::unix::{SignalKind, signal};

use crate::shared::connection::context_store::{Saved, Store};
use crate::shared::terminal::failure::{WithHint as _, new_path, usage};
use crate::shared::terminal::output::{Out, PipeClosed, stdout_is_terminal};
use crate::shared::terminal::runtime::{block_on, interrupted};

const EXAMPLES: &str = "\
Examples:
  glocal demo                    takes about ten seconds and leaves no files
  glocal demo --all              prints every check, not only the highlights
  glocal demo --keep             keeps the fabric running, and prints how to use and stop it
  glocal demo --json | jq 'select(.ok == false)'

The demo always runs all checks, and prints each one that fails. With --all and --json, an attack
has its number from the table of attacks in the manual's page on security.

Exit codes: 0 all results were as expected, 1 at least one was not, 2 wrong usage.";

/// Arguments of `glocal demo`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Prints one line for each check, instead of one screen of highlights.
    #[arg(long)]
    all: bool,

    /// Leaves the brokers running and prints commands to try.
    #[arg(long)]
    keep: bool,

    /// Prints one JSON object per step, and one with the totals.
    #[arg(long)]
    json: bool,

    /// Writes all files to this folder and keeps them. It must be empty or missing. The default is a temporary folder.
    #[arg(long, value_name = "DIR", value_parser = new_path)]
    dir: Option<PathBuf>,
}

/// Outcome of a demo that did not itself fail with an error.
enum Outcome {
    /// Every step had the expected result.
    Good,
    /// At least one step had another result.
    Unexpected,
    /// A signal arrived.
    Interrupted,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { all, keep, json, dir } = args;
    let format = match (json, all) {
        (true, _) => Format::Json,
        (false, true) => Format::Steps,
        (false, false) => Format::Screen,
    };
    let folder = open_folder(dir)?;
    let mut story = Transcript::new(Box::new(Terminal(Out::new())), format);
    let played = block_on(async {
        let mut hangup = signal(SignalKind::hangup())?;
        // On every exit, the fabric is dropped, which stops the brokers.
        tokio::select! {
            good = play(&mut story, &folder, keep) => Ok(if good? { Outcome::Good } else { Outcome::Unexpected }),
            () = interrupted() => Ok(Outcome::Interrupted),
            _ = hangup.recv() => Ok(Outcome::Interrupted),
        }
    });
    match played {
        Ok(Outcome::Good) => {
            if keep {
                let _ = folder.stay();
            }
            Ok(ExitCode::SUCCESS)
        }
        Ok(Outcome::Unexpected) => {
            // The logs are the only evidence of what went wrong.
            let path = folder.stay();
            story.note(&format!("Certificates and logs are kept in '{}'.", path.display()))?;
            Ok(ExitCode::FAILURE)
        }
        Ok(Outcome::Interrupted) => Err(anyhow::anyhow!("interrupted; the brokers are stopped")),
        // An incomplete demo proves nothing. A closed pipe is therefore an error here.
        Err(error) if error.is::<PipeClosed>() => Err(anyhow::anyhow!("standard output was closed before the end")),
        Err(error) => {
            let path = folder.stay();
            Err(error).hint(format!("certificates and logs are kept in '{}'", path.display()))
        }
    }
}

fn open_folder(dir: Option<PathBuf>) -> anyhow::Result<Folder> {
    let Some(dir) = dir else { return Folder::temporary().context("no temporary directory") };
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot make '{}'", dir.display()))?;
    let path = dir.canonicalize().with_context(|| format!("cannot find '{}'", dir.display()))?;
    // Files of an earlier run, such as ready files, would be mistaken for those of this run.
    if std::fs::read_dir(&path)?.next().is_some() {
        return Err(usage(format!("'{}' is not empty", path.display()), "choose an empty or a new directory"));
    }
    Ok(Folder::at(path))
}

/// Implementation of [`Host`] with standard output and the store of contexts.
struct Terminal(Out);

impl Host for Terminal {
    fn print(&mut self, text: &str) -> anyhow::Result<()> {
        self.0.bytes(text.as_bytes())?;
        self.0.flush()
    }

    fn has_colour(&self) -> bool {
        stdout_is_terminal() && std::env::var_os("NO_COLOR").is_none()
    }

    fn save_context(&self, dir: &Path, Context { name, server, root, cert, key }: Context) -> anyhow::Result<()> {
        let saved = Saved { server: vec![server], root, cert: Some(cert), key: Some(key), ..Saved::default() };
        Store { dir: dir.to_owned() }.save(name, &saved)?;
        Ok(())
    }
}
