//! The folder with the key and the certificate of one client.

use std::path::Path;

use glocal_client::{ConnectOptions, PemSource};
use glocal_core::text::hex;
use glocal_files::PUBLIC;

use crate::Chain;

/// File with the client's private key.
pub const KEY: &str = "agent.key";
/// File with the client certificate and its CA.
pub const CERTIFICATE: &str = "agent.pem";
/// File with the roots of the fabric.
pub const ROOT: &str = "root.pem";
/// File with the id of a key that did not belong to an administrator when the controller was last queried. It saves
/// `glocal proxy` from querying again.
pub const MARK: &str = ".device";
/// File with the URL of the HTTP proxy through which the device reaches its controller, if it needs one.
pub const PROXY: &str = "proxy.txt";

/// Returns the options with which the device in a folder connects.
#[must_use]
pub fn device_options(folder: &Path) -> ConnectOptions {
    let file = |name| PemSource::File(folder.join(name));
    ConnectOptions::new(Vec::new(), file(ROOT)).identity(file(CERTIFICATE), file(KEY))
}

/// Returns the text of [`MARK`] for a certificate.
#[must_use]
pub fn mark_of(chain: &Chain) -> String {
    chain.key().map(|key| hex(&key.0)).unwrap_or_default() + "\n"
}

/// Returns true if the folder's mark records that this certificate does not belong to an administrator.
#[must_use]
pub fn is_marked_as_device(folder: &Path, chain: &Chain) -> bool {
    std::fs::read_to_string(folder.join(MARK)).is_ok_and(|mark| mark == mark_of(chain))
}

/// Records that a certificate does not belong to an administrator. `None` removes the mark.
///
/// # Errors
/// The error of the file system.
pub fn mark_as_device(folder: &Path, chain: Option<&Chain>) -> std::io::Result<()> {
    match chain {
        Some(chain) => glocal_files::replace(&folder.join(MARK), mark_of(chain).as_bytes(), PUBLIC),
        None => glocal_files::remove(&folder.join(MARK)),
    }
}
