//! Handles the Unix signals of a broker: SIGTERM and SIGINT stop it, and SIGHUP reloads it.
//!
//! The handlers are installed before anything else, so that no signal kills a broker during startup. Signals that
//! arrive early are processed after startup.

use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Action requested by a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// SIGTERM or SIGINT.
    Leave,
    /// SIGHUP.
    Reload,
}

/// Signals that the broker logs and ignores. Without a handler, they would terminate the process.
const IGNORED: [(&str, SignalKind); 3] = [
    ("SIGUSR1", SignalKind::user_defined1()),
    ("SIGUSR2", SignalKind::user_defined2()),
    ("SIGALRM", SignalKind::alarm()),
];
/// SIGXFSZ, which is sent when a file such as the log reaches its size limit. With a handler installed, the write
/// returns an error instead of terminating the process.
const FILE_SIZE: SignalKind = SignalKind::from_raw(25);

/// Signal handlers of this process.
#[derive(Debug)]
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hang_up: Signal,
    ignored: [Signal; IGNORED.len()],
    _file_size: Signal,
}

impl Signals {
    /// Installs the signal handlers.
    ///
    /// # Errors
    /// I/O error from the operating system.
    pub(crate) fn install() -> std::io::Result<Self> {
        // Only the installation needs a runtime. Any later runtime receives the signals.
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let _runtime = runtime.enter();
        let [(_, first), (_, second), (_, third)] = IGNORED;
        Ok(Self {
            hang_up: signal(SignalKind::hangup())?,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            ignored: [signal(first)?, signal(second)?, signal(third)?],
            _file_size: signal(FILE_SIZE)?,
        })
    }

    /// Waits for a signal that requests a stop or a reload. Logs the ignored signals.
    pub(crate) async fn next(&mut self) -> Request {
        loop {
            let [first, second, third] = &mut self.ignored;
            let ignored = tokio::select! {
                _ = self.terminate.recv() => return Request::Leave,
                _ = self.interrupt.recv() => return Request::Leave,
                _ = self.hang_up.recv() => return Request::Reload,
                _ = first.recv() => 0,
                _ = second.recv() => 1,
                _ = third.recv() => 2,
            };
            let name = IGNORED.get(ignored).map_or("a signal", |(name, _)| name);
            tracing::warn!("{name} is ignored: SIGHUP reloads, SIGTERM ends the broker");
        }
    }

    /// Waits for a signal that stops the broker.
    pub(crate) async fn wait_for_stop(&mut self) {
        while self.next().await != Request::Leave {}
    }
}
