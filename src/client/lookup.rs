//! Resolves the host names of brokers to IP addresses.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use tokio::sync::oneshot;

/// Asks the system's resolver. The lookup has a thread of its own, because a runtime waits for its blocking threads
/// when the program ends.
pub(crate) async fn by_system(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let host = host.to_owned();
    let (sender, answer) = oneshot::channel();
    std::thread::Builder::new().name("name lookup".to_owned()).spawn(move || {
        // The client may have connected to another address.
        let _ = sender.send((host, port).to_socket_addrs());
    })?;
    Ok(answer.await.map_err(io::Error::other)??.collect())
}
