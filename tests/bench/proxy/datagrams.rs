//! Datagrams, such as those of QUIC. Each sender has its own socket towards the other side, so that answers find their
//! way back.

use std::collections::HashMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Instant;

use anyhow::Result;

use crate::line::{Line, sleep_until};

/// Size of the headers on the wire: UDP, IPv4, Ethernet.
pub(crate) const HEADS_BYTES: u64 = 8 + 20 + 14;
/// Size of the UDP and IPv4 headers, which count for the packet size.
const PACKET_HEADS_BYTES: u64 = 8 + 20;
/// Maximum size of a datagram.
const DATAGRAM_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of senders.
const SENDERS_MAX: usize = 256;
/// Maximum number of datagrams that wait in one direction.
const WAITING_MAX: usize = 64 * 1024;

/// The two directions.
#[derive(Debug)]
pub(crate) struct Ways {
    pub(crate) forward: Arc<Line>,
    pub(crate) back: Arc<Line>,
}

/// Datagram in the link.
struct Packet {
    due: Instant,
    bytes: Vec<u8>,
    out: Arc<UdpSocket>,
    /// Receiver, unless the socket is connected.
    to: Option<SocketAddr>,
}

/// Entrance of one direction for datagrams.
#[derive(Clone)]
struct Entry {
    line: Arc<Line>,
    mtu: u64,
    waiting: SyncSender<Packet>,
}

impl Entry {
    fn new(line: Arc<Line>, mtu: u64) -> Self {
        let (waiting, due) = sync_channel(WAITING_MAX);
        let leaving = Arc::clone(&line);
        thread::spawn(move || send_when_due(&due, &leaving));
        Self { line, mtu, waiting }
    }

    fn take(&self, bytes: &[u8], out: &Arc<UdpSocket>, to: Option<SocketAddr>) {
        let payload = bytes.len() as u64;
        if payload + PACKET_HEADS_BYTES > self.mtu {
            self.line.too_large();
        } else if let Some(due) = self.line.take_or_drop(bytes.len(), payload + HEADS_BYTES) {
            let packet = Packet { due, bytes: bytes.to_vec(), out: Arc::clone(out), to };
            if self.waiting.try_send(packet).is_err() {
                self.line.unheard();
            }
        }
    }
}

/// Sends the datagrams of one direction in the order of their arrival.
fn send_when_due(waiting: &Receiver<Packet>, line: &Line) {
    while let Ok(packet) = waiting.recv() {
        sleep_until(packet.due);
        let sent = match packet.to {
            Some(to) => packet.out.send_to(&packet.bytes, to),
            None => packet.out.send(&packet.bytes),
        };
        if sent.is_err() {
            line.unheard();
        }
    }
}

/// Starts the threads that carry datagrams.
pub(crate) fn start(socket: UdpSocket, to: SocketAddr, ways: Ways, mtu: u64) -> Result<()> {
    let socket = Arc::new(socket);
    let forward = Entry::new(ways.forward, mtu);
    let back = Entry::new(ways.back, mtu);
    let any = SocketAddr::new(socket.local_addr()?.ip(), 0);
    thread::spawn(move || {
        let mut senders: HashMap<SocketAddr, Arc<UdpSocket>> = HashMap::new();
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            // An error belongs to an earlier datagram that had no receiver.
            let Ok((bytes, from)) = socket.recv_from(&mut buffer) else { continue };
            let datagram = buffer.get(..bytes).unwrap_or_default();
            if let Some(out) = senders.get(&from) {
                forward.take(datagram, out, None);
                continue;
            }
            if senders.len() >= SENDERS_MAX {
                forward.line.unheard();
                continue;
            }
            let Ok(out) = UdpSocket::bind(any).and_then(|out| out.connect(to).map(|()| Arc::new(out))) else {
                forward.line.unheard();
                continue;
            };
            let answers = Arc::clone(&out);
            let home = Arc::clone(&socket);
            let back = back.clone();
            thread::spawn(move || carry_back(&answers, &home, from, &back));
            forward.take(datagram, &out, None);
            senders.insert(from, out);
        }
    });
    Ok(())
}

fn carry_back(answers: &UdpSocket, home: &Arc<UdpSocket>, to: SocketAddr, back: &Entry) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        // As above: an earlier datagram had no receiver, which may change.
        let Ok(bytes) = answers.recv(&mut buffer) else { continue };
        back.take(buffer.get(..bytes).unwrap_or_default(), home, Some(to));
    }
}
