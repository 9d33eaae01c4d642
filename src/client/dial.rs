//! TCP connections, either direct or through an HTTP proxy. Sessions, tunnels and requests to a controller all use this
//! module.
//!
//! The `CONNECT` request to a proxy contains the host name (RFC 9110, section 9.3.6), because a site behind a proxy
//! often cannot resolve external names. TLS then runs end to end, so the proxy need not be trusted. The proxy's
//! password never appears in errors or in `Debug` output.

mod error;
mod exceptions;
mod foreign;
mod proxy;
mod refusal;
mod request;
#[cfg(test)]
pub(crate) mod tests;

use std::io;
use std::time::Duration;

use glocal_core::limits::HANDSHAKE_MS_MAX;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

pub use self::error::DialError;
pub use self::foreign::Foreign;
pub use self::proxy::{Proxy, ProxyError};
use crate::lookup::resolve;
use crate::race::race_targets;

/// Opens a connection, with a timeout of 10 s. The connection is direct if there is no proxy, or if the host is one of
/// the proxy's exceptions.
///
/// # Errors
/// [`DialError`], which names the cause.
pub async fn connect(host: &str, port: u16, proxy: Option<&Proxy>) -> Result<TcpStream, DialError> {
    connect_until(host, port, proxy, Instant::now() + Duration::from_millis(HANDSHAKE_MS_MAX)).await
}

pub(crate) async fn connect_until(
    host: &str,
    port: u16,
    proxy: Option<&Proxy>,
    deadline: Instant,
) -> Result<TcpStream, DialError> {
    let proxy = match proxy {
        Some(proxy) if proxy.serves(host, port) => proxy,
        _ => return connect_directly(host, port, deadline).await,
    };
    let target = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let head = request::build(proxy, host, &target)?;
    // Do not resend a password that the proxy has recently refused, because that could lock the account.
    if let Some(password) = &head.password
        && let Some(status) = proxy.last_refusal.status_for(password)
    {
        return Err(DialError::PasswordRefused { proxy: proxy.to_string(), status });
    }
    let opened = connect_directly(proxy.address().host(), proxy.address().port(), deadline).await;
    let mut stream = opened.map_err(|error| error.into_proxy_unreachable(proxy))?;
    let exchanged = timeout_at(deadline, request::exchange(&mut stream, &head, proxy, &target)).await;
    let verdict = exchanged.map_err(|_| DialError::ProxySilent { proxy: proxy.to_string(), target })?;
    if let (Err(DialError::PasswordRefused { status, .. }), Some(password)) = (&verdict, head.password) {
        proxy.last_refusal.record(password, *status);
    }
    verdict.map(|()| stream)
}

async fn connect_directly(host: &str, port: u16, deadline: Instant) -> Result<TcpStream, DialError> {
    let found = timeout_at(deadline, resolve(host, port)).await;
    let found = found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let targets = found.map_err(|cause| DialError::Resolve { host: host.to_owned(), cause })?;

    let raced = timeout_at(deadline, race_targets(targets, TcpStream::connect, |_| true)).await;
    let raced = raced.map_err(|_| DialError::Blocked { port })?;
    let stream = raced.unwrap_or_else(|| Err(io::ErrorKind::AddrNotAvailable.into()));
    let stream = stream.map_err(DialError::Unreachable)?;
    stream.set_nodelay(true).map_err(DialError::Unreachable)?;
    Ok(stream)
}
