//! Placeholder for the operators' socket while the broker's start is delayed. It refuses each request with the reason
//! of the delay.
//!
//! Commands find a broker by its socket. Without a socket, `glocal stop` would miss this broker, and `glocal start`
//! would start a second one.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use glocal_config::SOCKET;
use glocal_protocol::{Refusal, RefusalCode, encode};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

use super::admin;
use crate::limits::ADMIN_REQUEST_BYTES_MAX;
use crate::start::StartError;
use crate::state_dir::{self, StateLock};

/// Timeout for one request. Requests are served sequentially, so it is well below the time for which a command waits.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause after the system has failed to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Socket and lock of a state directory. Drop them before the node starts.
#[derive(Debug)]
pub struct WaitingSocket {
    listener: UnixListener,
    path: PathBuf,
    _lock: StateLock,
}

impl WaitingSocket {
    /// Locks the directory, and opens its socket.
    ///
    /// # Errors
    /// The directory or the socket is not available, for example because another broker uses it.
    pub fn open(state_dir: &Path) -> Result<Self, StartError> {
        let lock = state_dir::prepare(state_dir)?;
        let path = state_dir.join(SOCKET);
        let failed = |source| StartError::Listen { key: "state_dir", address: path.display().to_string(), source };
        let listener = admin::bind(&path).map_err(failed)?;
        Ok(Self { listener, path, _lock: lock })
    }

    /// Refuses each request with the current `reason` for the delay. Never returns: drop the future when the wait is
    /// over.
    pub async fn serve(&self, reason: impl Fn() -> String) -> Infallible {
        loop {
            let Ok((stream, _)) = self.listener.accept().await else {
                // An error such as a lack of file descriptors would otherwise cause a busy loop.
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let refusal = Refusal::new(RefusalCode::Waiting, reason());
            // The operator may have disconnected.
            let _ = tokio::time::timeout(REQUEST_TIMEOUT, refuse(stream, &refusal)).await;
        }
    }
}

impl Drop for WaitingSocket {
    fn drop(&mut self) {
        // A failure is harmless, because the next broker replaces a leftover file.
        let _ = std::fs::remove_file(&self.path);
    }
}

async fn refuse(stream: UnixStream, refusal: &Refusal) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    // Read the request first. If the socket closed earlier, the command would get an error instead of the response.
    (&mut stream).take(ADMIN_REQUEST_BYTES_MAX).read_line(&mut String::new()).await?;
    stream.write_all(format!("{}\n", encode(refusal)).as_bytes()).await
}
