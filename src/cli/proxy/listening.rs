//! What the proxy's ports for NATS and MQTT share.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;

/// Pause after a failed accept, which is mostly a lack of file descriptors.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Parses the address of a port.
pub(super) fn address(text: &str) -> Result<SocketAddr, String> {
    match text.strip_prefix("localhost:").unwrap_or(text).parse::<u16>() {
        Ok(port) => Ok((Ipv4Addr::LOCALHOST, port).into()),
        Err(_) => text
            .parse()
            .map_err(|_| "a port, or an IP address with a port such as 127.0.0.1:4222, is needed".to_owned()),
    }
}

/// Writes the file of `--ready-file`.
pub(super) fn tell_ready(file: Option<&Path>, urls: &[String]) -> anyhow::Result<()> {
    let Some(file) = file else { return Ok(()) };
    std::fs::write(file, urls.join("\n") + "\n").with_context(|| format!("cannot write '{}'", file.display()))
}
