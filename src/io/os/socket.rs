//! Opens Unix sockets whose paths have any length.
//!
//! The address of a socket holds only [`SOCKET_PATH_BYTES_MAX`] bytes. A longer path is opened as a descriptor without
//! any access (`O_PATH`), and the address names that descriptor in `/proc/self/fd`. The system still checks the
//! permissions of each directory in the path, and of the socket.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

/// Longest path of a Unix socket, in bytes: Linux has 108 with the zero at the end, BSD and macOS have 104.
const SOCKET_PATH_BYTES_MAX: usize = if cfg!(target_os = "linux") { 107 } else { 103 };

/// Connects to a socket. Blocks while the queue of its listener is full.
///
/// # Errors
/// The system's error. Its kind is the same for short and long paths.
pub fn connect(path: &Path) -> io::Result<UnixStream> {
    UnixStream::connect(Address::of(path)?.path)
}

/// Connects to a socket without blocking.
///
/// # Errors
/// As [`connect`].
pub async fn connect_async(path: &Path) -> io::Result<tokio::net::UnixStream> {
    let address = Address::of(path)?;
    tokio::net::UnixStream::connect(&address.path).await
}

/// Makes a socket, and listens on it.
///
/// # Errors
/// The system's error.
pub fn listen(path: &Path) -> io::Result<UnixListener> {
    match (path.parent(), path.file_name()) {
        (Some(directory), Some(name)) if !fits_in_address(path) => {
            UnixListener::bind(Address::of_descriptor(directory)?.path.join(name))
        }
        _ => UnixListener::bind(path),
    }
}

fn fits_in_address(path: &Path) -> bool {
    path.as_os_str().len() <= SOCKET_PATH_BYTES_MAX
}

/// Short path of a file, which is valid for as long as this value lives.
struct Address {
    path: PathBuf,
    _descriptor: Option<OwnedFd>,
}

impl Address {
    fn of(path: &Path) -> io::Result<Self> {
        if fits_in_address(path) {
            Ok(Self { path: path.to_owned(), _descriptor: None })
        } else {
            Self::of_descriptor(path)
        }
    }

    fn of_descriptor(file: &Path) -> io::Result<Self> {
        let descriptor = rustix::fs::open(file, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let path = PathBuf::from(format!("/proc/self/fd/{}", descriptor.as_raw_fd()));
        // Report a missing /proc explicitly. Callers would mistake "not found" for a broker that is not running.
        if path.symlink_metadata().is_err() {
            return Err(io::Error::other(format!(
                "a socket's path of more than {SOCKET_PATH_BYTES_MAX} bytes needs /proc; mount it, or choose a shorter directory"
            )));
        }
        Ok(Self { path, _descriptor: Some(descriptor) })
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read as _, Write as _};
    use std::os::unix::fs::FileTypeExt as _;

    use super::*;

    #[test]
    fn short_and_long_paths_connect_and_fail_alike() {
        for length in [SOCKET_PATH_BYTES_MAX, SOCKET_PATH_BYTES_MAX + 1, 250] {
            let top = tempfile::tempdir().unwrap();
            let width = length.saturating_sub(top.path().as_os_str().len() + "//a.sock".len());
            let directory = top.path().join(format!("{:width$}", "a b"));
            let path = directory.join("a.sock");
            assert_eq!(connect(&path).unwrap_err().kind(), ErrorKind::NotFound);
            assert_eq!(listen(&path).unwrap_err().kind(), ErrorKind::NotFound);

            std::fs::create_dir(&directory).unwrap();
            let listener = listen(&path).unwrap();
            assert!(path.metadata().unwrap().file_type().is_socket());
            assert_eq!(listen(&path).unwrap_err().kind(), ErrorKind::AddrInUse);
            connect(&path).unwrap().write_all(b"status").unwrap();
            let mut received = String::new();
            listener.accept().unwrap().0.read_to_string(&mut received).unwrap();
            assert_eq!(received, "status");

            let stale = directory.join("b.sock");
            std::fs::write(&stale, "").unwrap();
            assert_eq!(connect(&stale).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        }
    }
}
