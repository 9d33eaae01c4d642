//! Signals for a command that is the first process of a container.
//!
//! Linux drops a signal to process 1 unless the process has a handler. A `join` that waits for its controller would
//! then ignore Ctrl-C and `docker stop`. This module installs handlers that terminate the command as the signal would
//! terminate any other process.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

/// Shells report termination by a signal as this number plus the signal's number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// True once the command itself waits for SIGTERM and SIGINT.
static COMMAND_HANDLES_SIGNALS: AtomicBool = AtomicBool::new(false);

/// Makes SIGTERM and SIGINT terminate this process, if it is process 1.
pub(crate) fn exit_on_signals() {
    if std::process::id() == 1
        && let Err(error) = watch()
    {
        tracing::warn!("signals cannot end this command: {error}");
    }
}

/// Lets the command finish its work after a signal.
pub(crate) fn leave_signals_to_command() {
    COMMAND_HANDLES_SIGNALS.store(true, Ordering::Relaxed);
}

fn watch() -> std::io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let (mut terminate, mut interrupt) = {
        let _runtime = runtime.enter();
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?)
    };
    let received = async move {
        tokio::select! {
            _ = terminate.recv() => SignalKind::terminate(),
            _ = interrupt.recv() => SignalKind::interrupt(),
        }
    };
    // Use a dedicated thread, because commands also block on locks and on standard input.
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let kind = runtime.block_on(received);
        if !COMMAND_HANDLES_SIGNALS.load(Ordering::Relaxed) {
            std::process::exit(SIGNAL_EXIT_BASE + kind.as_raw_value());
        }
    })?;
    Ok(())
}
