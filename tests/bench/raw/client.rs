//! Client connection.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::options::Target;
use crate::tls::{self, ClientStream, Wide};
use crate::wire::{Protocol, Seen};

/// Size of one write to a socket, and of one read, in bytes.
pub(crate) const BUFFER_BYTES: usize = 64 * 1024;
/// Number of new connections after which the waiting ones answer pings.
const KEEP_ALIVE_EVERY: usize = 50;
/// Silence after which a run fails.
pub(crate) const SILENCE: Duration = Duration::from_secs(20);

/// Settings for new connections.
#[derive(Clone, Debug)]
pub(crate) struct Dialer {
    pub(crate) protocol: Protocol,
    tls: Arc<ClientConfig>,
    read_bytes: usize,
}

impl Dialer {
    pub(crate) fn new(target: &Target) -> Result<Self> {
        let tls = tls::client(&target.cert, &target.key, target.protocol.alpn())?;
        Ok(Self { protocol: target.protocol, tls, read_bytes: BUFFER_BYTES })
    }

    /// Sets the size of one read. Many connections need smaller buffers.
    pub(crate) fn reading(mut self, read_bytes: usize) -> Self {
        self.read_bytes = read_bytes;
        self
    }

    /// Connects and waits for the broker's welcome.
    pub(crate) fn connect(&self, server: &str) -> Result<Client> {
        let mut tcp = TcpStream::connect(server).with_context(|| server.to_owned())?;
        tcp.set_nodelay(true)?;
        tcp.set_read_timeout(Some(SILENCE))?;
        let mut byte = [0; 1];
        // Only this line is read in clear text.
        while self.protocol.greets_in_clear() && byte != *b"\n" {
            tcp.read_exact(&mut byte)?;
        }
        let connection = ClientConnection::new(Arc::clone(&self.tls), tls::server_name()?)?;
        let mut stream = StreamOwned::new(connection, Wide::new(tcp, self.read_bytes));
        stream.conn.set_buffer_limit(Some(2 * BUFFER_BYTES));
        let mut client =
            Client { protocol: self.protocol, stream, inbox: String::new(), buffer: vec![0; 4096], at: 0, filled: 0 };
        if self.protocol.has_sessions() {
            client.send(&self.protocol.opening()?)?;
            client.await_welcome()?;
        } else {
            while client.stream.conn.is_handshaking() {
                client.stream.conn.complete_io(&mut client.stream.sock)?;
            }
        }
        Ok(client)
    }
}

/// Connection that the broker has welcomed.
pub(crate) struct Client {
    pub(crate) protocol: Protocol,
    pub(crate) stream: ClientStream,
    /// Prefix of its reply subjects; empty if the protocol has none.
    pub(crate) inbox: String,
    buffer: Vec<u8>,
    at: usize,
    filled: usize,
}

impl Client {
    /// Writes and flushes all bytes.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()?;
        Ok(())
    }

    fn await_welcome(&mut self) -> Result<()> {
        while !self.receive(|seen| matches!(seen, Seen::Welcome(_) | Seen::Confirmed))? {}
        Ok(())
    }

    /// Subscribes. Returns when the broker has confirmed it.
    pub(crate) fn subscribe(&mut self, name: &str, sid: u32, answers: bool) -> Result<()> {
        let line = self.protocol.subscribe(name, sid, answers)?;
        if !line.is_empty() {
            self.send(&line)?;
            while !self.receive(|seen| *seen == Seen::Confirmed)? {}
        }
        Ok(())
    }

    /// Waits for the next event, answers it if it is a ping, and returns the result of `wanted` for it.
    pub(crate) fn receive<T>(&mut self, wanted: impl FnOnce(&Seen<'_>) -> T) -> Result<T> {
        loop {
            if let Some((seen, bytes)) = self.protocol.next(&self.buffer[self.at..self.filled])? {
                self.at += bytes;
                if let Seen::Welcome(inbox) = &seen {
                    self.inbox.clone_from(inbox);
                }
                let told = wanted(&seen);
                if let Seen::Ping(answer) = seen {
                    self.send(&answer)?;
                }
                return Ok(told);
            }
            self.fill()?;
        }
    }

    /// Calls `heard` for every message until the connection fails. A timeout is no failure.
    pub(crate) fn listen(&mut self, mut heard: impl FnMut(&[u8])) -> Result<()> {
        loop {
            let told = self.receive(|seen| {
                if let Seen::Message(payload) = seen {
                    heard(payload);
                }
            });
            match told {
                Err(error) if is_silence(&error) => {}
                other => other?,
            }
        }
    }

    fn fill(&mut self) -> Result<()> {
        self.buffer.copy_within(self.at..self.filled, 0);
        (self.at, self.filled) = (0, self.filled - self.at);
        if self.filled == self.buffer.len() {
            self.buffer.resize(2 * self.filled, 0);
        }
        let read = self.stream.read(&mut self.buffer[self.filled..]).context("nothing came from the broker")?;
        ensure!(read > 0, "the broker has closed the connection");
        self.filled += read;
        Ok(())
    }

    /// Returns the length of the next message, or `None` if there is none within `patience`.
    pub(crate) fn message_within(&mut self, patience: Duration) -> Result<Option<usize>> {
        self.stream.sock.tcp.set_read_timeout(Some(patience))?;
        let found = self.message();
        self.stream.sock.tcp.set_read_timeout(Some(SILENCE))?;
        found
    }

    /// Reads all data that has arrived, without waiting, and answers pings. Fails if the broker has closed the
    /// connection.
    pub(crate) fn take_arrived(&mut self) -> Result<()> {
        self.stream.sock.tcp.set_nonblocking(true)?;
        while self.message()?.is_some() {}
        self.stream.sock.tcp.set_nonblocking(false)?;
        Ok(())
    }

    /// Returns the length of the next message, or `None` if no more data arrives in time.
    fn message(&mut self) -> Result<Option<usize>> {
        loop {
            if let Some((seen, bytes)) = self.protocol.next(&self.buffer[self.at..self.filled])? {
                self.at += bytes;
                match seen {
                    Seen::Message(_) => return Ok(Some(bytes)),
                    Seen::Ping(answer) => self.send(&answer)?,
                    Seen::Welcome(_) | Seen::Confirmed | Seen::Other => {}
                }
                continue;
            }
            match self.fill() {
                Ok(()) => {}
                Err(error) if is_silence(&error) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }
}

fn is_silence(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
    matches!(kind, Some(ErrorKind::WouldBlock | ErrorKind::TimedOut))
}

/// Answers pings on waiting connections from time to time, while further ones are opened.
pub(crate) fn keep_alive(clients: &mut [Client]) -> Result<()> {
    if clients.len().is_multiple_of(KEEP_ALIVE_EVERY) {
        clients.iter_mut().try_for_each(Client::take_arrived)?;
    }
    Ok(())
}
