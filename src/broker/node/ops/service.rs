//! Notifications for a service manager such as systemd, as in sd_notify(3).
//!
//! The watchdog gets a notification only after both the control task, which runs on the threads of sessions, and the
//! threads of bridges have responded. The manager therefore restarts a broker that hangs. Edges and disks are not
//! checked, because a restart does not repair them.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use glocal_core::backoff::Backoff;

use crate::context::Context;

/// Number of notifications within the watchdog's time limit, so that a late one does not cause a restart.
const PINGS_PER_TIMEOUT: u32 = 4;
/// Time that a stop may take after `lame_duck_ms` and `drain_ms`, for the end of all tasks and the last commit.
const STOP_MARGIN: Duration = Duration::from_secs(30);

/// Extension of the manager's start timeout that a delayed start requests.
const START_EXTENSION: Duration = Duration::from_secs(60);
/// Maximum time for which a delayed start blocks the manager or a command.
pub const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before a notification is first retried.
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Socket of the service manager. It is opened at the start, because clients may later use all file descriptors.
#[derive(Debug)]
pub struct ServiceManager {
    socket: UnixDatagram,
    address: SocketAddr,
}

impl ServiceManager {
    /// Opens a socket for the address in `NOTIFY_SOCKET`: a path, or an abstract name after `@`.
    ///
    /// # Errors
    /// The system's error.
    pub fn open(address: &OsStr) -> io::Result<Self> {
        let address = match address.as_encoded_bytes() {
            #[cfg(target_os = "linux")]
            [b'@', name @ ..] => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(address)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, address })
    }

    /// Sends a state such as `STOPPING=1`. Never blocks. Logs a failure and returns false.
    pub fn notify(&self, state: &str) -> bool {
        match self.socket.send_to_addr(state.as_bytes(), &self.address) {
            Ok(_) => true,
            Err(error) => {
                tracing::warn!("NOTIFY_SOCKET: {state} was not sent: {error}");
                false
            }
        }
    }

    /// Sends a state, and retries until that succeeds. The manager's queue may be full while many services start or
    /// stop.
    async fn notify_with_retries(&self, state: &str) {
        let backoff = Backoff { first: FIRST_RETRY_PAUSE, longest: Duration::MAX };
        let mut pause = backoff.first;
        while !self.notify(state) {
            tokio::time::sleep(pause).await;
            pause = backoff.after(pause);
        }
    }

    /// Notifies the manager that the start is delayed, with the current `status` line. Never returns: drop the future
    /// when the wait is over.
    ///
    /// After [`START_TIMEOUT`], the service is reported as started, because the wait has no limit, and must block
    /// neither the boot nor a package upgrade. From then on, the watchdog is served, if `watchdog` has its timeout.
    pub async fn report_delayed_start(
        &self,
        status: impl Fn() -> String,
        watchdog: Option<Duration>,
    ) -> std::convert::Infallible {
        self.notify(&format!("EXTEND_TIMEOUT_USEC={}\nSTATUS={}", START_EXTENSION.as_micros(), status()));
        tokio::time::sleep(START_TIMEOUT).await;
        self.notify_with_retries("READY=1").await;
        loop {
            if watchdog.is_some() {
                self.notify("WATCHDOG=1");
            }
            self.notify(&format!("STATUS={}", status()));
            tokio::time::sleep(watchdog.map_or(START_TIMEOUT, |limit| limit / PINGS_PER_TIMEOUT)).await;
        }
    }

    /// Reports that the node is stopping, and requests enough time for its `waits`. The manager keeps its own timeout
    /// if that is longer.
    pub async fn report_stopping(&self, waits: Duration) {
        self.notify_with_retries("STOPPING=1").await;
        self.notify_with_retries(&format!("EXTEND_TIMEOUT_USEC={}", waits.saturating_add(STOP_MARGIN).as_micros()))
            .await;
    }

    /// Reports that the node is ready. Then serves the watchdog, if `watchdog` has its timeout, until the node stops.
    pub async fn serve(&self, context: &Context, watchdog: Option<Duration>) {
        self.notify_with_retries("READY=1").await;
        let Some(limit) = watchdog else { return };
        while context.control.is_responsive().await && context.bridges.threads.spawn(async {}).await.is_ok() {
            self.notify("WATCHDOG=1");
            tokio::time::sleep(limit / PINGS_PER_TIMEOUT).await;
        }
    }
}
