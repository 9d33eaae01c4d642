//! `glocal start`: starts the broker that `glocal init` or `glocal join` has set up on this machine.

use std::process::ExitCode;

use crate::shared::machine::installation::DirArgs;
use crate::shared::machine::state_dir::sudo_or;
use crate::shared::terminal::failure::WithHint as _;

const EXAMPLES: &str = "\
Examples:
  glocal start                  the broker of 'glocal init' or 'glocal join'
  glocal start --dir plant      the broker in another directory

If you are root and the package's service is installed, the command starts that service. Otherwise
the broker runs in the background until 'glocal stop', and logs to 'broker.log' in its directory.
'glocal run' keeps a broker in the foreground. If the broker is already running, the exit code is 0.";

/// Arguments of `glocal start`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(flatten)]
    installation: DirArgs,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let installation = args.installation.installation()?;
    if !installation.config().exists() {
        let error = anyhow::anyhow!("there is no broker in '{}'", installation.dir.display());
        let hint = "pass its directory as --dir; 'glocal init' and 'glocal join' set one up, and 'glocal restore' brings one back";
        return Err(error).hint(sudo_or(hint));
    }
    installation.start(false, true)
}
