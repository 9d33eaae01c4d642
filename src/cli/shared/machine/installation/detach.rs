//! Starts a broker as a background process, on machines without the package's system service.
//!
//! The command waits for a line on the broker's standard output. It therefore succeeds only when all ports are open,
//! and detects a failed start or a long wait for the controller.

use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::Context as _;

use super::{Installation, quoted};
use crate::shared::terminal::failure::WithHint as _;
use crate::shared::terminal::output::note;

/// Name of the log in the broker's directory.
const LOG: &str = "broker.log";
/// Maximum wait for the start. A broker with expired files waits for its controller without a limit.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// Line that a broker prints while it waits for its controller. An empty line means that the broker is ready.
const WAITING: &str = "waiting";

/// Spawns `broker`, a prepared `glocal run` command, and returns when the broker is ready.
pub(super) fn start(installation: &Installation, mut broker: Command) -> anyhow::Result<()> {
    let path = installation.dir.join(LOG);
    let log_name = quoted(&path);
    let stop = format!("glocal stop{}", installation.flag());
    let open = || Ok(OpenOptions::new().create(true).read(true).append(true).mode(glocal_files::SECRET).open(&path)?);
    let mut log = installation.as_owner(open).with_context(|| format!("cannot write {log_name}"))?;
    let earlier_bytes = log.metadata()?.len();

    broker.arg("--report-ready").arg("--rotate-log").arg(&path);
    broker.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log.try_clone()?);
    let mut child = broker.spawn().context("cannot start the broker")?;
    let pipe = child.stdout.take().context("the broker has no standard output")?;
    // A thread reads the pipe, so that the wait for a line can time out.
    let (sender, receiver) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        BufReader::new(pipe).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });

    let mut line = receiver.recv_timeout(START_TIMEOUT);
    if line.as_deref() == Ok(WAITING) {
        installation.refuse_waiting()?;
        // `refuse_waiting` succeeded, so the broker has just stopped waiting. Its next line reports readiness.
        line = receiver.recv_timeout(START_TIMEOUT);
    }
    if line == Err(mpsc::RecvTimeoutError::Timeout) {
        installation.refuse_waiting()?;
        let error = anyhow::anyhow!("the broker is not ready after {} s, and keeps trying", START_TIMEOUT.as_secs());
        return Err(error).hint(format!(
            "'glocal status{}' and {log_name} show the reason; '{stop}' stops the broker",
            installation.flag()
        ));
    }
    // The pipe has closed without a line, so the broker has exited. Its log has the reason.
    if line.is_err() {
        let status = child.wait()?;
        let mut text = text_from(&mut log, earlier_bytes)?;
        // The log may have been rotated during startup. Its last lines are then in a new file.
        let mut newest = installation.as_owner(open)?;
        if newest.metadata()?.ino() != log.metadata()?.ino() {
            text += &text_from(&mut newest, 0)?;
        }
        note(text.trim_end());
        anyhow::bail!("the broker has ended during its start ({status})");
    }
    note(&format!("The broker runs in the background, and logs to {log_name}. '{stop}' stops it."));
    Ok(())
}

fn text_from(log: &mut File, offset: u64) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    log.seek(SeekFrom::Start(offset))?;
    log.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Notifies the parent command that this broker is ready.
pub(crate) fn report_ready() {
    report("");
}

/// Notifies the parent command that this broker is waiting for its controller.
pub(crate) fn report_waiting() {
    report(WAITING);
}

/// Detaches this broker from its terminal, and sends a line to the parent command.
fn report(line: &str) {
    // Before this call, Ctrl-C stops both processes. The call fails only if the broker has already detached.
    let _ = rustix::process::setsid();
    // Ignore a write error, because the parent command may have timed out and exited.
    let _ = writeln!(std::io::stdout(), "{line}");
}
