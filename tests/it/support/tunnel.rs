//! Tunnels in tests: a dialling end that shares no code with the broker's, and the switch `MESH_TRANSPORT=tcp`.
//!
//! With the switch, every broker has a `single_port`, and whoever would dial its `bridge_port` opens a tunnel instead.
//! Links through a `UdpProxy` stay on UDP. See `run/long.sh`.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use glocal_node::Listening;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::JoinHandle;

use super::peer::server_name;

pub(crate) const TUNNEL: &[u8] = b"glocal-tunnel/1";

/// The single port of each started broker by its bridge port, if the switch is on.
static SINGLE_PORTS: Mutex<BTreeMap<u16, u16>> = Mutex::new(BTreeMap::new());

pub(crate) fn is_switched_on() -> bool {
    std::env::var("MESH_TRANSPORT").is_ok_and(|transport| transport == "tcp")
}

/// Returns a plan in which brokers have a single port, if the switch is on.
pub(crate) fn planned(plan: &str) -> String {
    let more = if is_switched_on() { "single_port = 0\n" } else { "" };
    plan.replace("bridge_port = 0\n", &format!("bridge_port = 0\n{more}"))
}

/// Notes the ports of a broker that has started.
pub(crate) fn note(at: &Listening) {
    if let Some(single) = at.single.filter(|_| is_switched_on()) {
        SINGLE_PORTS.lock().unwrap().insert(at.bridge.port(), single.port());
    }
}

/// Returns the address that replaces a broker's bridge port.
pub(crate) fn instead_of(bridge: SocketAddr) -> Option<SocketAddr> {
    SINGLE_PORTS.lock().unwrap().get(&bridge.port()).map(|port| SocketAddr::new(bridge.ip(), *port))
}

/// Returns the entry of `addresses` for a broker's bridge port.
pub(crate) fn entry(bridge: SocketAddr) -> String {
    instead_of(bridge).map_or_else(|| bridge.to_string(), |single| format!("tcp://{single}"))
}

/// Opens a tunnel. Returns a UDP address whose datagrams pass through it, and a task that ends with it.
pub(crate) async fn open(at: SocketAddr, tls: rustls::ClientConfig) -> io::Result<(SocketAddr, JoinHandle<()>)> {
    let stream = TcpStream::connect(at).await?;
    stream.set_nodelay(true)?;
    let stream = tokio_rustls::TlsConnector::from(Arc::new(tls)).connect(server_name(), stream).await?;
    let udp = UdpSocket::bind("127.0.0.1:0").await?;
    let front = udp.local_addr()?;
    let task = tokio::spawn(async move {
        let (input, output) = tokio::io::split(stream);
        tokio::select! {
            _ = down(input, &udp) => {}
            _ = up(&udp, output) => {}
        }
    });
    Ok((front, task))
}

async fn up(udp: &UdpSocket, mut output: impl tokio::io::AsyncWrite + Unpin) -> io::Result<()> {
    udp.connect(udp.peek_sender().await?).await?;
    let mut frame = [0; 2 + 1_452];
    loop {
        let length = udp.recv(&mut frame[2..]).await?;
        frame[..2].copy_from_slice(&u16::try_from(length).unwrap().to_be_bytes());
        // The broker may have closed the tunnel behind packets that are yet to be read.
        if output.write_all(&frame[..2 + length]).await.is_ok() {
            let _ = output.flush().await;
        }
    }
}

async fn down(mut input: impl tokio::io::AsyncRead + Unpin, udp: &UdpSocket) -> io::Result<()> {
    loop {
        let mut packet = vec![0; input.read_u16().await?.into()];
        input.read_exact(&mut packet).await?;
        udp.send(&packet).await?;
    }
}
