//! Resolves the host names of brokers to IP addresses.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use tokio::sync::oneshot;

/// Resolves a host with the system's resolver. The lookup runs on a dedicated thread instead of the runtime's blocking
/// pool, because a runtime waits for its blocking threads at shutdown.
pub(crate) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let host = host.to_owned();
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("name lookup".to_owned()).spawn(move || {
        // The receiver is gone if the client has already connected to another address.
        let _ = sender.send((host, port).to_socket_addrs());
    })?;
    Ok(receiver.await.map_err(io::Error::other)??.collect())
}
