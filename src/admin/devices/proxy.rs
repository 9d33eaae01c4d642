//! Stores the URL of an HTTP proxy in a device's folder. `glocal renew` uses the proxy on a device that can reach its
//! controller only through its site.

use std::io;
use std::path::Path;

use glocal_client::ConnectOptions;
use glocal_client::dial::Proxy;
use glocal_enroll::folder::{PROXY, device_options};
use glocal_enroll::with_proxy;
use glocal_files::PUBLIC;

use crate::error::DeviceError;

/// Largest file with the URL of a proxy, in bytes.
const PROXY_FILE_BYTES_MAX: usize = 4 * 1024;

/// Saves a proxy in a folder. `None` removes the saved one.
///
/// # Errors
/// [`DeviceError::Write`].
pub fn save_proxy(folder: &Path, proxy: Option<&Proxy>) -> Result<(), DeviceError> {
    let file = folder.join(PROXY);
    let saved = match proxy {
        Some(proxy) => glocal_files::replace(&file, format!("{proxy}\n").as_bytes(), PUBLIC),
        None if file.exists() => glocal_files::remove(&file),
        None => Ok(()),
    };
    saved.map_err(|error| DeviceError::Write(file, error))
}

/// Returns the connection options for renewing the device in a folder, including its saved proxy. The proxy file may
/// have been edited by hand.
///
/// # Errors
/// The file cannot be read, or has no URL.
pub fn renewal_options(folder: &Path) -> Result<ConnectOptions, DeviceError> {
    let file = folder.join(PROXY);
    let proxy = read(&file).map_err(|error| DeviceError::Proxy(file, error))?;
    Ok(with_proxy(device_options(folder), proxy.as_ref()))
}

fn read(file: &Path) -> io::Result<Option<Proxy>> {
    let bytes = match glocal_files::read(file, PROXY_FILE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let text = glocal_core::text::decode_strict(&bytes).map_err(io::Error::other)?;
    let url = text.trim();
    if url.is_empty() {
        return Ok(None);
    }
    Proxy::parse(url).map(Some).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_proxy_is_read_in_any_editors_form_and_can_be_removed() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(PROXY);
        let url = || read(&file).unwrap().map(|proxy| proxy.to_string());
        save_proxy(folder.path(), Proxy::parse("site:32021").ok().as_ref()).unwrap();
        assert_eq!(url().unwrap(), "http://site:32021");
        std::fs::write(&file, "\u{feff} http://other:1/ \r\n\r\n").unwrap();
        assert_eq!(url().unwrap(), "http://other:1");
        std::fs::write(&file, "socks5://other:1").unwrap();
        assert!(read(&file).is_err());
        save_proxy(folder.path(), None).unwrap();
        save_proxy(folder.path(), None).unwrap();
        assert_eq!(url(), None);
    }
}
