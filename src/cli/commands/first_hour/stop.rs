//! `glocal stop`: stops the broker of this machine, and waits until it has exited.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process};

use crate::shared::machine::installation::{DirArgs, Installation};
use crate::shared::machine::state_dir::sudo_or;
use crate::shared::terminal::failure::WithHint as _;
use crate::shared::terminal::output::note;
use crate::shared::terminal::runtime::block_on;

const EXAMPLES: &str = "\
Examples:
  glocal stop                  the broker of 'glocal init' or 'glocal join'
  glocal stop --dir plant      the broker in another directory

The broker asks its clients to disconnect, as after SIGTERM. Its files stay, for 'glocal start'.
If the broker is not running, the exit code is 0.";

/// Timeout for the broker's exit, which takes at most `lame_duck_ms` and `drain_ms`.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for a broker that is starting or exiting, and therefore has no socket.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// File that each start of a broker writes.
const INCARNATION: &str = "incarnation";

/// Arguments of `glocal stop`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(flatten)]
    installation: DirArgs,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let installation = args.installation.installation()?;
    installation.stop_service()?;
    if let Some(pid) = block_on(process_of(&installation))? {
        let number = pid.as_raw_nonzero();
        // The signal is sent as the directory's owner. That user controls where the socket leads, and must not be able
        // to make root terminate other users' processes.
        installation
            .as_owner(|| Ok(kill_process(pid, Signal::TERM)?))
            .with_context(|| format!("the owner of '{}' cannot stop the process {number}", installation.dir.display()))
            .hint(format!("if it is the broker, run 'kill {number}'"))?;
        wait_for_exit(pid)?;
    }
    note(&format!("The broker in '{}' is stopped.", installation.dir.display()));
    if installation.config().exists() {
        note(&format!("'glocal start{}' starts it again.", installation.flag()));
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the process of the broker, or `None` if it is stopped.
async fn process_of(installation: &Installation) -> anyhow::Result<Option<Pid>> {
    let dir = installation.dir.display();
    let deadline = Instant::now() + SOCKET_TIMEOUT;
    loop {
        if let Some(pid) = listening_process(installation).await? {
            return Ok(Some(pid));
        }
        if !is_locked(&installation.dir) {
            break;
        }
        if Instant::now() > deadline {
            let error = anyhow::anyhow!("a process holds the lock of '{dir}', but has no socket there");
            return Err(error).hint("if the socket was deleted, stop the process 'glocal run' with 'kill'");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // Without this check, a wrong directory would be mistaken for a stopped broker.
    let has_run = installation.dir.join(INCARNATION).metadata();
    has_run.with_context(|| format!("no broker has run in '{dir}'")).hint(sudo_or("pass its directory as --dir"))?;
    Ok(None)
}

/// Returns true if a broker holds the lock of its directory. A broker takes the lock before it opens its socket, and
/// releases it after closing the socket.
fn is_locked(dir: &Path) -> bool {
    File::open(dir).is_ok_and(|directory| matches!(directory.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Returns the process that listens on the operators' socket. Unlike a PID file, the socket cannot be stale.
async fn listening_process(installation: &Installation) -> anyhow::Result<Option<Pid>> {
    let dir = installation.dir.display();
    let stream = match glocal_os::socket::connect_async(&installation.socket()).await {
        Ok(stream) => stream,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => return Ok(None),
        Err(error) => {
            let error = anyhow::Error::new(error).context(format!("cannot reach the broker in '{dir}'"));
            return Err(error).hint("run the command as the broker's user, or as root");
        }
    };
    let pid = stream.peer_cred()?.pid().and_then(Pid::from_raw);
    pid.map(Some).context("the broker runs in another container").hint("stop that container")
}

fn wait_for_exit(pid: Pid) -> anyhow::Result<()> {
    let pid = pid.as_raw_nonzero();
    let deadline = Instant::now() + STOP_TIMEOUT;
    while let Ok(status) = std::fs::read_to_string(format!("/proc/{pid}/status")) {
        // A process remains a zombie until its parent reaps it. Its files are closed once its last thread has exited.
        if status.contains("\nState:\tZ") && status.contains("\nThreads:\t1\n") {
            break;
        }
        if Instant::now() > deadline {
            let error = anyhow::anyhow!("the broker still runs after {} s", STOP_TIMEOUT.as_secs());
            return Err(error).hint(format!("'kill {pid}' stops it at once"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
