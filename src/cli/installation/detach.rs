//! Starts a broker as a background process, on machines without the package's system service.
//!
//! The command waits for one byte on the broker's standard output. So it returns only when all ports are open, and learns at once of
//! a failed start.

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::Context as _;

use super::{Installation, quoted};
use crate::WithHint as _;
use crate::output::note;

/// Name of the log in the broker's directory.
const LOG: &str = "broker.log";
/// Maximum wait for the start. A broker with expired files waits for its controller without a limit.
const START_TIMEOUT: Duration = Duration::from_secs(90);

/// Starts `glocal run` as `broker` describes it, and returns when it is ready.
pub(super) fn start(installation: &Installation, mut broker: Command) -> anyhow::Result<()> {
    let path = installation.dir.join(LOG);
    let log_name = quoted(&path);
    let stop = format!("glocal stop{}", installation.flag());
    let open = || Ok(OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(&path)?);
    let mut log = installation.as_owner(open).with_context(|| format!("cannot write {log_name}"))?;
    let earlier_bytes = log.metadata()?.len();

    broker.arg("--report-ready").arg("--rotate-log").arg(&path);
    broker.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log.try_clone()?);
    let mut child = broker.spawn().context("cannot start the broker")?;
    let mut pipe = child.stdout.take().context("the broker has no standard output")?;
    let (sender, receiver) = mpsc::sync_channel(1);
    std::thread::spawn(move || sender.send(pipe.read_exact(&mut [0]).is_ok()));

    let Ok(is_ready) = receiver.recv_timeout(START_TIMEOUT) else {
        let error = anyhow::anyhow!("the broker is not ready after {} s, and keeps trying", START_TIMEOUT.as_secs());
        return Err(error).hint(format!(
            "'glocal status{}' and {log_name} have the reason; '{stop}' ends the broker",
            installation.flag()
        ));
    };
    if !is_ready {
        let status = child.wait()?;
        let mut text = text_from(&mut log, earlier_bytes)?;
        // The start may have filled the file, and then its last lines are in a new one.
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

/// Makes this broker leave its terminal, and tells the command that has started it that it is ready.
pub(crate) fn report_ready() {
    // Until here, Ctrl-C ends both processes. The call fails only for the leader of a process group, which `start` does not make.
    let _ = rustix::process::setsid();
    // The command may have given up.
    let _ = std::io::stdout().write_all(b"\n");
}
