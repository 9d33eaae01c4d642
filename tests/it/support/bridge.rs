//! Broker with a valid certificate and a bridge that the test controls.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::{Buf, Bytes, BytesMut};
use glocal_config::Config;
use glocal_core::limits::CONTROL_BYTES_MAX;
use glocal_core::name::Class;
use glocal_node::trust::tls::{BRIDGE_SERVER_NAME, bridge_client_config, tenant_client_config};
use glocal_node::trust::{NamedPem, NodeIdentity};
use glocal_wire::control::{
    AllowedSet, AnnounceBroker, AnnounceSender, BridgeHello, Control, FEATURES_REQUIRED, PROTOCOL_VERSION,
    PathProbeAck, Presence, PresenceEnd, Ready, Routed,
};
use glocal_wire::data::{DataHead, DataKind};
use glocal_wire::ext::ExtBuilder;
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use glocal_wire::slice::{OpenHeader, SliceEvent, SliceHeader, SliceKind, SliceReader};
use tokio::io::AsyncReadExt;

use super::fabric::{Credential, Fabric};
use super::peer::{BRIDGE, frame};
use super::{TIMEOUT, soon, tunnel};
use crate::fixtures;

/// Incarnation in the hello, above that of any real broker.
const INCARNATION: u64 = u64::MAX / 2;

/// Number of received bytes by tenant and class.
pub(crate) type Lanes = Arc<Mutex<BTreeMap<(String, Class), usize>>>;
/// Received control frames of lanes, each with the lane's tenant.
pub(crate) type Said = Arc<Mutex<Vec<(String, Control)>>>;

/// Bridge that looks normal to the peer.
pub(crate) struct Hostile {
    pub(crate) connection: quinn::Connection,
    pub(crate) heard: Lanes,
    pub(crate) said: Said,
    /// Queue of bytes for the control stream.
    pub(crate) control: tokio::sync::mpsc::Sender<Bytes>,
    stream: quinn::SendStream,
    next_lane: u32,
}

/// Receiving half of a control stream, with the bytes read so far.
pub(crate) type Asks = (quinn::RecvStream, BytesMut);

/// Content of the bridge's hello and allowed set.
pub(crate) struct Opening<'a> {
    pub(crate) node: &'a str,
    pub(crate) edge: &'a str,
    /// Tenants that this side claims to allow.
    pub(crate) tenants: &'a [&'a str],
}

/// Variations of the bridge's behaviour.
pub(crate) struct Manner {
    /// Number of the dial within the broker's incarnation.
    pub(crate) dial: u64,
    /// Features beside the required ones.
    pub(crate) features: u64,
    /// True while it reads data streams.
    pub(crate) reads: Arc<AtomicBool>,
    /// Codes of its allowed set, if not those of this connection.
    pub(crate) macs: Option<Vec<[u8; 16]>>,
}

impl Default for Manner {
    fn default() -> Self {
        Self { dial: 1, features: 0, reads: Arc::new(AtomicBool::new(true)), macs: None }
    }
}

impl Hostile {
    /// Connects to the broker `peer` as `opening.node`, and exchanges hellos and allowed sets.
    pub(crate) async fn open(fabric: &Fabric, peer: &str, at: SocketAddr, opening: &Opening<'_>) -> Self {
        Self::open_as(fabric, peer, at, opening, 1).await
    }

    /// Variant of [`Self::open`] with the dial number `dial`.
    pub(crate) async fn open_as(fabric: &Fabric, peer: &str, at: SocketAddr, opening: &Opening<'_>, dial: u64) -> Self {
        Self::try_open(fabric, peer, at, opening, dial).await.expect("the bridge to come up")
    }

    /// Does the same as [`Self::open_as`]. Returns `None` if the peer closes the bridge first.
    pub(crate) async fn try_open(
        fabric: &Fabric,
        peer: &str,
        at: SocketAddr,
        opening: &Opening<'_>,
        dial: u64,
    ) -> Option<Self> {
        Self::try_open_with(fabric, peer, at, opening, Manner { dial, ..Manner::default() }).await
    }

    /// Variant of [`Self::try_open`] with a [`Manner`].
    pub(crate) async fn try_open_with(
        fabric: &Fabric,
        peer: &str,
        at: SocketAddr,
        opening: &Opening<'_>,
        Manner { dial, features, reads, macs: replayed }: Manner,
    ) -> Option<Self> {
        let connection = connect(fabric, opening.node, peer, at).await;
        let (mut send, mut receive) = connection.open_bi().await.ok()?;
        let features = features | FEATURES_REQUIRED;
        send.write_all(&frame(BridgeHello { dial, features, ..bridge_hello(opening) })).await.ok()?;
        let mut buffer = BytesMut::new();
        let Control::BridgeHello(_) = next(&mut receive, &mut buffer).await? else { return None };
        let macs = replayed.unwrap_or_else(|| macs(&connection, opening));
        send.write_all(&frame(AllowedSet { macs, last: true })).await.ok()?;
        send.write_all(&frame(Ready { tenants: 0 })).await.ok()?;
        while !matches!(next(&mut receive, &mut buffer).await?, Control::Ready(_)) {}
        Self::hold(connection, send, (receive, buffer), reads).await
    }

    /// Uses a tenant's connection beside a bridge, so that lanes can be opened on it.
    pub(crate) async fn beside(connection: quinn::Connection, answers: quinn::SendStream, asks: Asks) -> Self {
        Self::hold(connection, answers, asks, Manner::default().reads).await.expect("a stream for lanes")
    }

    /// Reads all streams and answers probes while `reads` is true.
    async fn hold(
        connection: quinn::Connection,
        answers: quinn::SendStream,
        asks: Asks,
        reads: Arc<AtomicBool>,
    ) -> Option<Self> {
        let (control, mut to_send) = tokio::sync::mpsc::channel::<Bytes>(16);
        let mut send = answers;
        tokio::spawn(async move {
            while let Some(bytes) = to_send.recv().await {
                if send.write_all(&bytes).await.is_err() {
                    return;
                }
            }
        });
        let (mut receive, mut buffer) = asks;
        tokio::spawn(async move { while next(&mut receive, &mut buffer).await.is_some() {} });
        let heard = Lanes::default();
        let said = Said::default();
        let listener = (control.clone(), reads);
        tokio::spawn(listen(connection.clone(), Arc::clone(&heard), Arc::clone(&said), listener));
        let stream = connection.open_uni().await.ok()?;
        Some(Self { connection, heard, said, control, stream, next_lane: 1 })
    }

    /// Opens a lane that begins with `frames`. Returns its number.
    pub(crate) async fn lane(&mut self, tenant: &str, class: Class, frames: &[u8]) -> u32 {
        let lane = self.next_lane;
        self.next_lane += 1;
        let open = OpenHeader { class, tenant };
        let len = u32::try_from(open.encoded_bytes() + frames.len()).unwrap();
        let mut out = BytesMut::new();
        SliceHeader { lane, len, kind: SliceKind::Open }.encode_into(&mut out).unwrap();
        open.encode_into(&mut out).unwrap();
        out.extend_from_slice(frames);
        let _ = self.stream.write_all(&out).await;
        lane
    }

    /// Sends more bytes in a lane. The peer's frames appear in `heard` and `said`.
    pub(crate) async fn data(&mut self, lane: u32, frames: &[u8]) {
        for part in frames.chunks(16 * 1024) {
            let mut out = BytesMut::new();
            let len = u32::try_from(part.len()).unwrap();
            SliceHeader { lane, len, kind: SliceKind::Data }.encode_into(&mut out).unwrap();
            out.extend_from_slice(part);
            if self.stream.write_all(&out).await.is_err() {
                return;
            }
        }
    }

    pub(crate) async fn raw(&mut self, bytes: &[u8]) {
        let _ = self.stream.write_all(bytes).await;
    }

    /// Waits until the peer closes the bridge. Returns the reason.
    pub(crate) async fn closed(&self) -> String {
        match soon("the bridge to be closed", self.connection.closed()).await {
            quinn::ConnectionError::ApplicationClosed(close) => String::from_utf8_lossy(&close.reason).into_owned(),
            other => other.to_string(),
        }
    }
}

/// Opens a QUIC server for the bridge protocol with a given certificate.
pub(crate) fn server(credential: &Credential) -> quinn::Endpoint {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(credential.chain.clone(), credential.key.clone_key())
        .unwrap();
    tls.alpn_protocols = vec![BRIDGE.to_vec()];
    let crypto = quinn::crypto::rustls::QuicServerConfig::try_from(tls).unwrap();
    let config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    quinn::Endpoint::server(config, "127.0.0.1:0".parse().unwrap()).unwrap()
}

/// Connects to a bridge port with a broker's own certificate.
pub(crate) async fn connect(fabric: &Fabric, node: &str, peer: &str, at: SocketAddr) -> quinn::Connection {
    let state = ("state_dir".to_owned(), "hostile".to_owned());
    let loaded = Config::load(&fabric.config(node), &[state], []).unwrap_or_else(|error| panic!("{error}"));
    let prepared = glocal_node::prepare(loaded.config).unwrap_or_else(|error| panic!("{error}"));
    let config = bridge_client_config(&prepared.trust, fixtures::node(peer)).unwrap();
    dial(config, way(fabric, node, at).await).await
}

/// Variant of [`connect`] with a certificate of `tenant`.
pub(crate) async fn connect_for(
    fabric: &Fabric,
    node: &str,
    peer: &str,
    at: SocketAddr,
    (tenant, credential): (&str, &Credential),
) -> quinn::Connection {
    let state = ("state_dir".to_owned(), "hostile".to_owned());
    let loaded = Config::load(&fabric.config(node), &[state], []).unwrap_or_else(|error| panic!("{error}"));
    let prepared = glocal_node::prepare(loaded.config).unwrap_or_else(|error| panic!("{error}"));
    let now = glocal_os::clock::unix_now();
    let identity = NodeIdentity::from_pem(
        NamedPem { name: "leaf", pem: credential.pem.as_bytes() },
        NamedPem { name: "key", pem: credential.key_pem.as_bytes() },
        now,
    )
    .unwrap();
    let peer = fixtures::node(peer);
    let tenant = fixtures::tenant(tenant);
    dial(tenant_client_config(&prepared.trust, peer, tenant, &identity).unwrap(), way(fabric, node, at).await).await
}

/// Returns the address at which `node` reaches a bridge port: that of a tunnel, if the tests run over tunnels.
async fn way(fabric: &Fabric, node: &str, at: SocketAddr) -> SocketAddr {
    let Some(single) = tunnel::instead_of(at) else { return at };
    let tls = super::peer::tls_of(fabric, Some(&fabric.node_credential(node)), tunnel::TUNNEL);
    tunnel::open(single, tls).await.unwrap().0
}

async fn dial(config: quinn::ClientConfig, at: SocketAddr) -> quinn::Connection {
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    endpoint.connect_with(config, at, BRIDGE_SERVER_NAME).unwrap().await.unwrap()
}

pub(crate) fn bridge_hello(opening: &Opening<'_>) -> BridgeHello {
    BridgeHello {
        versions: vec![PROTOCOL_VERSION],
        features: FEATURES_REQUIRED,
        fabric: "trial".to_owned(),
        node: opening.node.to_owned(),
        incarnation: INCARNATION,
        edge: opening.edge.to_owned(),
        dial: 1,
        max_payload: 1024 * 1024,
        tenant_id_form: 0,
        bundle_epoch: 1,
        bundle_version: 1,
    }
}

/// Returns the codes of the tenants that an opening allows, for one connection and edge.
pub(crate) fn macs(connection: &quinn::Connection, opening: &Opening<'_>) -> Vec<[u8; 16]> {
    opening.tenants.iter().map(|tenant| mac(connection, opening.edge, tenant)).collect()
}

fn exported(connection: &quinn::Connection, label: &[u8], edge: &str) -> [u8; 32] {
    let mut secret = [0; 32];
    connection.export_keying_material(&mut secret, label, edge.as_bytes()).unwrap();
    secret
}

/// Returns the code of a tenant on a connection.
pub(crate) fn mac(connection: &quinn::Connection, edge: &str, tenant: &str) -> [u8; 16] {
    let secret = exported(connection, b"EXPORTER-glocal-allowed-set", edge);
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &secret);
    aws_lc_rs::hmac::sign(&key, tenant.as_bytes()).as_ref()[..16].try_into().unwrap()
}

/// Returns the proof that the holder of `bridge` also holds `connection`.
pub(crate) fn proof(bridge: &quinn::Connection, edge: &str, connection: &quinn::Connection) -> [u8; 32] {
    const LABEL: &[u8] = b"EXPORTER-glocal-tenant-connection";
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &exported(bridge, LABEL, edge));
    aws_lc_rs::hmac::sign(&key, &exported(connection, LABEL, edge)).as_ref().try_into().unwrap()
}

/// Returns the next control frame, or `None` at the end of the stream.
pub(crate) async fn next(receive: &mut quinn::RecvStream, buffer: &mut BytesMut) -> Option<Control> {
    loop {
        match next_frame(buffer, &FrameLimits::CONTROL_ONLY).unwrap() {
            Next::Control { kind, body, frame_bytes } => {
                let control = Control::decode(kind, body, CONTROL_BYTES_MAX).unwrap();
                buffer.advance(frame_bytes);
                if control.is_some() {
                    return control;
                }
            }
            Next::Data { .. } => panic!("data on the control stream"),
            Next::Need(_) => match tokio::time::timeout(TIMEOUT, receive.read_buf(buffer)).await {
                Ok(Ok(bytes)) if bytes > 0 => {}
                _ => return None,
            },
        }
    }
}

/// Records the lanes that the peer opens, the number of their bytes, and their control frames.
async fn listen(
    connection: quinn::Connection,
    heard: Lanes,
    said: Said,
    (answers, reads): (tokio::sync::mpsc::Sender<Bytes>, Arc<AtomicBool>),
) {
    while let Ok(mut stream) = connection.accept_uni().await {
        let heard = Arc::clone(&heard);
        let said = Arc::clone(&said);
        let answers = answers.clone();
        let reads = Arc::clone(&reads);
        tokio::spawn(async move {
            let mut slices = SliceReader::new();
            let mut lanes = BTreeMap::new();
            while let Ok(Some(chunk)) = stream.read_chunk(64 * 1024, true).await {
                if !reads.load(Ordering::Relaxed) {
                    // The stream is neither read nor refused, like a reader that hangs.
                    return std::future::pending().await;
                }
                let mut bytes: Bytes = chunk.bytes;
                while let Some(event) = slices.next_event(&mut bytes).unwrap() {
                    match event {
                        SliceEvent::Open { lane, class, tenant, .. } => {
                            heard.lock().unwrap().entry((tenant.to_owned(), class)).or_default();
                            lanes.insert(lane, ((tenant.to_owned(), class), BytesMut::new()));
                        }
                        SliceEvent::Data { lane, bytes } => {
                            let (of, buffer) = lanes.get_mut(&lane).unwrap();
                            *heard.lock().unwrap().get_mut(of).unwrap() += bytes.len();
                            buffer.extend_from_slice(&bytes);
                            take_controls(&of.0, buffer, &said);
                        }
                        SliceEvent::Reset { .. } => {}
                        SliceEvent::Probe { id } => {
                            let _ = answers.send(frame(PathProbeAck { id }).freeze()).await;
                        }
                    }
                }
            }
        });
    }
}

fn take_controls(tenant: &str, buffer: &mut BytesMut, said: &Said) {
    loop {
        let bytes = match next_frame(buffer, &FrameLimits::open(1 << 23)).unwrap() {
            Next::Control { kind, body, frame_bytes } => {
                let control = Control::decode(kind, body, CONTROL_BYTES_MAX).unwrap();
                said.lock().unwrap().extend(control.map(|control| (tenant.to_owned(), control)));
                frame_bytes
            }
            Next::Data { frame_bytes, .. } => frame_bytes,
            Next::Need(_) => return,
        };
        buffer.advance(bytes);
    }
}

pub(crate) fn routed(target: u32, origin: u32, control: impl Into<Control>) -> BytesMut {
    let (kind, body) = control.into().to_body().unwrap();
    frame(Routed { target, origin, hops: 1, kind, body })
}

/// Returns the announcements of handles for a lane: `brokers` from 1 in this order, and one sender of `tenant` with
/// number 1.
pub(crate) fn announce(brokers: &[&str], tenant: &str, region: &str, agent: &str) -> BytesMut {
    let mut out = BytesMut::new();
    for (node, handle) in brokers.iter().zip(1..) {
        let body = AnnounceBroker { handle, node: (*node).to_owned(), incarnation: u64::MAX / 2 };
        Control::from(body).encode_into(&mut out).unwrap();
    }
    let sender = AnnounceSender {
        handle: 1,
        session: 1,
        tenant: tenant.to_owned(),
        region: Some(region.to_owned()),
        agent: Some(agent.to_owned()),
        uid: "0123456789abcdef".to_owned(),
    };
    Control::from(sender).encode_into(&mut out).unwrap();
    out
}

pub(crate) fn relay(class: Class, name: &str, seq: u64, origin: u32, targets: &[u32], payload: &[u8]) -> BytesMut {
    let mut ext = ExtBuilder::new();
    if !targets.is_empty() {
        let mut list = ext.targets();
        for target in targets {
            list.target(*target);
        }
    }
    ext.origin(origin).incarnation(u64::MAX / 2).sender(1);
    let head = DataHead { seq: Some(seq), hops: 1, ..DataHead::new(DataKind::Relay, Some(class)) };
    let mut out = BytesMut::new();
    head.encode_into(&mut out, ext.bytes().unwrap(), name.as_bytes(), b"", b"", payload).unwrap();
    out
}

/// Returns the announcement that the first broker of a lane has subscribers. Without a list of its filters, it receives
/// all messages.
pub(crate) fn everything(tenant: &str) -> BytesMut {
    let mut out = announce(&["region-a/broker-a", "global/broker-g"], tenant, "region-a", "eve");
    let presence = Presence { origin: 1, incarnation: u64::MAX / 2, seq: 1, present: true };
    for control in [Control::from(presence), PresenceEnd { sent: 1 }.into()] {
        control.encode_into(&mut out).unwrap();
    }
    out
}
