//! Sockets for one IP family or for both.
//!
//! The address `::` means all addresses of this machine, including IPv4. On a machine without IPv6, it means `0.0.0.0`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;

use super::quic_driver::Runtime;

/// Requested size of socket buffers on UDP ports, in bytes: the defaults drop datagrams in bursts.
const UDP_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// Maximum number of connections that wait to be accepted. This is the default of Linux. Above it, a client retries
/// after a second.
const BACKLOG: i32 = 4_096;

/// Opens a TCP port.
///
/// # Errors
/// The system's error.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = bind(address, Type::STREAM)?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

/// Returns advice to append to the message of an error in opening a port, or an empty text.
#[must_use]
pub fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            " (a port below 1024 needs CAP_NET_BIND_SERVICE: start the broker as its systemd service, or choose a higher port)"
        }
        _ => "",
    }
}

/// Opens a UDP port.
///
/// # Errors
/// The system's error.
fn udp(address: SocketAddr) -> io::Result<UdpSocket> {
    bind(address, Type::DGRAM).map(Into::into)
}

/// Opens a QUIC endpoint with socket buffers that can hold a burst.
pub fn endpoint(
    address: SocketAddr,
    server: Option<quinn::ServerConfig>,
    config: quinn::EndpointConfig,
    runtime: Runtime,
) -> io::Result<quinn::Endpoint> {
    let socket = udp(address)?;
    let buffers = socket2::SockRef::from(&socket);
    // The system may grant less. quinn then loses more packets in a burst.
    let _ = buffers.set_recv_buffer_size(UDP_BUFFER_BYTES);
    let _ = buffers.set_send_buffer_size(UDP_BUFFER_BYTES);
    if let Ok(granted) = buffers.recv_buffer_size()
        && granted < UDP_BUFFER_BYTES
    {
        log_small_buffer(granted);
    }
    quinn::Endpoint::new(config, server, socket, Arc::new(runtime))
}

/// Logs that the system has granted a smaller buffer. The message appears only once, because each dial of a dedicated
/// edge opens an endpoint. It is not a warning, because most systems grant less by default.
fn log_small_buffer(granted: usize) {
    static LOGGED: std::sync::Once = std::sync::Once::new();
    LOGGED.call_once(|| {
        tracing::info!(
            "UDP ports have buffers of only {granted} bytes, so bursts lose packets; for fast links, set the sysctls \
             net.core.rmem_max and net.core.wmem_max to {UDP_BUFFER_BYTES}, and restart the broker"
        );
    });
}

fn bind(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let is_unspecified = address.ip() == Ipv6Addr::UNSPECIFIED;
    match bind_one(address, kind) {
        // Fall back to IPv4 on a machine without IPv6.
        Err(error) if is_unspecified && error.kind() != io::ErrorKind::AddrInUse => {
            bind_one(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), address.port()), kind)
        }
        bound => bound,
    }
}

fn bind_one(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        socket.set_only_v6(false)?;
    }
    if kind == Type::STREAM {
        // A restarted broker can then reuse its port while old connections are still closing.
        socket.set_reuse_address(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Returns a message if a socket bound to `own` cannot send to `remote` because of their IP families.
pub fn family_mismatch(own: IpAddr, remote: IpAddr) -> Option<String> {
    let (allowed, needed) = match (own.to_canonical(), remote.to_canonical()) {
        (IpAddr::V4(_), IpAddr::V6(_)) => ("IPv4", "IPv6"),
        (IpAddr::V6(own), IpAddr::V4(_)) if !own.is_unspecified() => ("IPv6", "IPv4"),
        _ => return None,
    };
    Some(format!(
        "{remote} is an {needed} address, and listen_address = \"{own}\" allows {allowed} only: \"::\" allows both"
    ))
}

/// Returns the reason if a socket at `own` is bound to loopback, and so cannot send UDP to `remote` on another machine.
#[must_use]
pub fn beyond_loopback(own: IpAddr, remote: IpAddr) -> Option<String> {
    if !own.to_canonical().is_loopback() {
        return None;
    }

    // Binding to an address of another machine fails with `AddrNotAvailable`.
    let probe = std::net::UdpSocket::bind((remote, 0));
    let is_other_machine = probe.is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable);
    if !is_other_machine {
        return None;
    }
    Some(format!("listen_address = \"{own}\" lets no UDP reach {remote}: set it to \"::\" in node.toml, and restart"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_on_loopback_reaches_no_other_machine() {
        let reason = |own: &str, remote: &str| beyond_loopback(own.parse().unwrap(), remote.parse().unwrap());
        assert!(reason("127.0.0.1", "192.0.2.1").unwrap().contains("listen_address"));
        assert_eq!([reason("127.0.0.1", "127.0.0.1"), reason("0.0.0.0", "192.0.2.1")], [None, None]);
    }

    #[tokio::test]
    async fn one_port_serves_both_families() {
        let listener = listen("[::]:0".parse().unwrap()).unwrap();
        let port = listener.local_addr().unwrap().port();
        for host in ["127.0.0.1", "::1"] {
            // Machines without IPv6 have one family only.
            if UdpSocket::bind((host, 0)).is_ok() {
                tokio::net::TcpStream::connect((host, port)).await.unwrap();
                listener.accept().await.unwrap();
            }
        }
    }

    #[test]
    fn only_a_lack_of_permission_gets_advice() {
        assert!(advice(&io::Error::from_raw_os_error(13)).contains("CAP_NET_BIND_SERVICE"));
        assert_eq!(advice(&io::ErrorKind::AddrInUse.into()), "");
    }

    #[test]
    fn families_that_do_not_fit_are_named() {
        let family_mismatch = |own: &str, remote: &str| family_mismatch(own.parse().unwrap(), remote.parse().unwrap());
        assert_eq!(
            family_mismatch("0.0.0.0", "::1").unwrap(),
            "::1 is an IPv6 address, and listen_address = \"0.0.0.0\" allows IPv4 only: \"::\" allows both"
        );
        assert!(family_mismatch("::1", "127.0.0.1").unwrap().contains("allows IPv6 only"));
        for (own, remote) in [("::", "127.0.0.1"), ("::", "::1"), ("0.0.0.0", "::ffff:10.0.0.1"), ("::1", "::2")] {
            assert_eq!(family_mismatch(own, remote), None);
        }
    }
}
