//! Sessions of all client protocols with the same operations. Nothing checks names on this side.

use std::collections::BTreeMap;

use bytes::{Buf, BytesMut};
use glocal_client::{Client, Publish, Scheme, Subscription};
use glocal_core::name::Class;
use glocal_node::Listening;
use glocal_wire::nats::client::{
    ClientLimits, ServerNext, ServerOp, encode_hpub_into, encode_sub_into, encode_unsub_into, next_server_op,
};
use glocal_wire::nats::{PING, PONG};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::fabric::{Credential, Fabric};
use crate::support::peer::{NATIVE, Stream, server_name, tls_of};
use crate::support::{message, soon};

const LIMITS: ClientLimits = ClientLimits { line_bytes_max: 1 << 16, payload_bytes_max: 1 << 20 };

/// Protocol of a client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Tls,
    Quic,
    Nats,
    WebSocket,
}

impl Protocol {
    pub(crate) const ALL: [Self; 4] = [Self::Tls, Self::Quic, Self::Nats, Self::WebSocket];
}

/// Session of one client. Subscriptions have numbers of the caller.
pub(crate) enum Entry {
    Native { client: Client, subscriptions: BTreeMap<u32, Subscription> },
    Nats(Nats),
}

impl Entry {
    pub(crate) async fn open(
        fabric: &Fabric,
        node: &Listening,
        protocol: Protocol,
        credential: Option<&Credential>,
    ) -> Self {
        let native = async |scheme| Self::Native {
            client: fabric.try_client(node, scheme, credential).await.unwrap(),
            subscriptions: BTreeMap::new(),
        };
        match protocol {
            Protocol::Tls => native(Scheme::Tls).await,
            Protocol::Quic => native(Scheme::Quic).await,
            Protocol::Nats => Self::Nats(Nats::open(fabric, node.nats.unwrap(), credential, false).await),
            Protocol::WebSocket => Self::Nats(Nats::open(fabric, node.nats_ws.unwrap(), credential, true).await),
        }
    }

    /// Subscribes. Returns false if the broker refuses it.
    pub(super) async fn subscribe(&mut self, number: u32, filter: &str, group: Option<&str>) -> bool {
        match self {
            Self::Native { client, subscriptions } => match client.subscribe(filter, group).await {
                Ok(subscription) => subscriptions.insert(number, subscription).is_none(),
                Err(_) => false,
            },
            Self::Nats(nats) => {
                let sid = number.to_string();
                let group = group.unwrap_or_default();
                let mut out = BytesMut::new();
                encode_sub_into(&mut out, filter.as_bytes(), group.as_bytes(), sid.as_bytes()).unwrap();
                nats.send(&out).await;
                nats.refused = false;
                nats.flush().await;
                !nats.refused
            }
        }
    }

    /// Ends a subscription. Returns the names and payloads of the messages that it has received and that were not
    /// returned before.
    pub(super) async fn end(&mut self, number: u32) -> Vec<(String, String)> {
        match self {
            Self::Native { subscriptions, .. } => {
                let mut subscription = subscriptions.remove(&number);
                std::iter::from_fn(|| subscription.as_mut()?.try_next()).map(|message| texts(&message)).collect()
            }
            Self::Nats(nats) => {
                let mut out = BytesMut::new();
                encode_unsub_into(&mut out, number.to_string().as_bytes(), None).unwrap();
                nats.send(&out).await;
                nats.heard.remove(&number).unwrap_or_default()
            }
        }
    }

    /// Returns the name and payload of the next message of a subscription.
    pub(super) async fn next(&mut self, number: u32) -> (String, String) {
        match self {
            Self::Native { subscriptions, .. } => texts(&message(subscriptions.get_mut(&number).unwrap()).await),
            Self::Nats(nats) => loop {
                if let Some(heard) = nats.heard.get_mut(&number).filter(|heard| !heard.is_empty()) {
                    return heard.remove(0);
                }
                nats.read().await;
            },
        }
    }

    pub(crate) async fn publish(&mut self, class: Class, name: &str, reply: &str, payload: &str) {
        match self {
            Self::Native { client, .. } => {
                let reply = Some(reply.to_owned()).filter(|reply| !reply.is_empty());
                let publish = Publish { class: Some(class), reply, ..Publish::new(name, payload.to_owned()) };
                client.publish_with(publish).await.unwrap();
            }
            Self::Nats(nats) => {
                let headers = format!("NATS/1.0\r\nGlocal-Class: {class}\r\n\r\n");
                let mut out = BytesMut::new();
                let name = name.as_bytes();
                let reply = reply.as_bytes();
                encode_hpub_into(&mut out, name, reply, headers.as_bytes(), payload.as_bytes()).unwrap();
                nats.send(&out).await;
            }
        }
    }

    /// Waits until the broker has handled all earlier operations.
    pub(crate) async fn flush(&mut self) {
        match self {
            Self::Native { client, .. } => client.flush().await.unwrap(),
            Self::Nats(nats) => nats.flush().await,
        }
    }
}

/// Returns the name and payload of a message.
pub(super) fn texts(message: &glocal_client::Message) -> (String, String) {
    (message.subject().to_owned(), String::from_utf8_lossy(message.payload()).into_owned())
}

/// Session of a NATS client, over TCP or WebSocket.
pub(crate) struct Nats {
    stream: Box<dyn Stream>,
    is_web: bool,
    /// Received bytes of WebSocket frames.
    frames: BytesMut,
    /// Received bytes of operations.
    buffer: BytesMut,
    heard: BTreeMap<u32, Vec<(String, String)>>,
    /// True if the last subscription was refused.
    refused: bool,
    pongs: usize,
}

impl Nats {
    async fn open(fabric: &Fabric, at: std::net::SocketAddr, credential: Option<&Credential>, is_web: bool) -> Self {
        let mut tls = tls_of(fabric, credential, NATIVE);
        tls.alpn_protocols.clear();
        let tcp = tokio::net::TcpStream::connect(at).await.unwrap();
        tcp.set_nodelay(true).unwrap();
        let stream = tokio_rustls::TlsConnector::from(std::sync::Arc::new(tls)).connect(server_name(), tcp).await;
        let frames = BytesMut::new();
        let buffer = BytesMut::new();
        let heard = BTreeMap::new();
        let stream = Box::new(stream.unwrap());
        let mut nats = Self { stream, is_web, frames, buffer, heard, refused: false, pongs: 0 };
        if is_web {
            nats.upgrade().await;
        }
        nats.send(b"CONNECT {\"verbose\":false,\"headers\":true,\"echo\":true}\r\n").await;
        nats.flush().await;
        nats
    }

    /// Performs the WebSocket handshake.
    async fn upgrade(&mut self) {
        let request = "GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
        self.stream.write_all(request.as_bytes()).await.unwrap();
        self.stream.flush().await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") {
            answer.push(soon("the WebSocket handshake", self.stream.read_u8()).await.unwrap());
        }
        assert!(answer.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&answer));
    }

    async fn send(&mut self, bytes: &[u8]) {
        if self.is_web {
            // One binary message with a mask of zeros.
            let mut head = vec![0x82, 0xff];
            head.extend_from_slice(&(bytes.len() as u64).to_be_bytes());
            head.extend_from_slice(&[0; 4]);
            self.stream.write_all(&head).await.unwrap();
        }
        self.stream.write_all(bytes).await.unwrap();
        self.stream.flush().await.unwrap();
    }

    async fn flush(&mut self) {
        let expected = self.pongs + 1;
        self.send(PING).await;
        while self.pongs < expected {
            self.read().await;
        }
    }

    async fn read(&mut self) {
        let into = if self.is_web { &mut self.frames } else { &mut self.buffer };
        let bytes = soon("an answer to a NATS client", self.stream.read_buf(into)).await.unwrap();
        assert!(bytes > 0, "the broker has ended the session: {}", String::from_utf8_lossy(&self.buffer));
        while let Some((head, length)) = frame(&self.frames) {
            self.frames.advance(head);
            self.buffer.extend_from_slice(&self.frames.split_to(length));
        }
        let mut pings = 0;
        while let ServerNext::Op { op, bytes } = next_server_op(&self.buffer, &LIMITS).unwrap() {
            match op {
                ServerOp::Info(_) | ServerOp::Ok => {}
                ServerOp::Err(text) => {
                    let text = String::from_utf8_lossy(text);
                    self.refused |= text.contains("for Subscription") || text == "Invalid Subject";
                }
                ServerOp::Ping => pings += 1,
                ServerOp::Pong => self.pongs += 1,
                ServerOp::Msg { subject, sid, payload, .. } => {
                    let [subject, sid, payload] =
                        [subject, sid, payload].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
                    self.heard.entry(sid.parse().unwrap()).or_default().push((subject, payload));
                }
            }
            self.buffer.advance(bytes);
        }
        for _ in 0..pings {
            self.send(PONG).await;
        }
    }
}

/// Returns the lengths of the header and the contents of a complete WebSocket frame from a server.
fn frame(bytes: &[u8]) -> Option<(usize, usize)> {
    let (head, length) = match *bytes.get(1)? {
        126 => (4, usize::from(u16::from_be_bytes(bytes.get(2..4)?.try_into().unwrap()))),
        127 => (10, usize::try_from(u64::from_be_bytes(bytes.get(2..10)?.try_into().unwrap())).unwrap()),
        length => (2, usize::from(length)),
    };
    (bytes.len() >= head + length).then_some((head, length))
}
