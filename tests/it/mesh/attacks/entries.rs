//! All entry points for reading and writing, each with a test that access to another tenant is denied (case RB-23). The
//! lists are compared with the sources and types, so a new entry point fails here until it has a row.
//!
//! tier: complete

use std::collections::BTreeSet;

use bytes::BytesMut;
use glocal_client::Subscription;
use glocal_core::name::Class;
use glocal_node::Listening;
use glocal_wire::control::{
    AnnounceBroker, AnnounceSender, Control, Delivered, EdgeExclusion, ForgetHandles, InterestPull, InterestSum,
    InterestUpdate, LossQuery, LossReport, Memberless, Overflowed, Ping, Presence, PresenceEnd, PresenceSum, Subscribe,
    Undelivered, Unsendable, Unserved, Unsubscribe,
};
use glocal_wire::data::{DataHead, DataKind};
use glocal_wire::nats::{NatsLimits, Next, Op, next_op};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::bridge::{Hostile, Opening, announce, relay, routed};
use crate::support::fabric::{Fabric, Shape};
use crate::support::node::{GLOBAL, Local, NATS_TLS_FIRST, REGION_A, ask};
use crate::support::peer::{NATIVE, Peer, frame, publish, server_name, tls_of};
use crate::support::{arrived, eventually, message, soon};
use crate::tidy::{every_test, text};

const EDGE: &str = "global-region-a";

/// Place where a control frame is valid. It determines the test that denies the frame elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// Sent by clients. Tested by [`clients`].
    Client,
    /// Sent to clients, or before a session. From a client it ends the session; `states.rs` tests this for every kind.
    Told,
    /// On a bridge's control stream. It belongs to no tenant, except for sections, which
    /// `a_section_crosses_only_edges_it_names` tests.
    Stream,
    /// First frame on a tenant's own connection beside a bridge. `mesh/attacks/dedicated_hostile.rs` tests it for
    /// forbidden tenants.
    Connection,
    /// In a lane, for that lane's tenant. Tested by [`lanes`].
    Lane,
    /// Routed control message: in a lane, inside `Routed`. Tested by [`lanes`].
    Letter,
}

const FRAMES: &[(u8, Place)] = &[
    (0x01, Place::Told),
    (0x02, Place::Told),
    (0x03, Place::Client),
    (0x04, Place::Told),
    (0x05, Place::Client),
    (0x06, Place::Told),
    (0x07, Place::Told),
    (0x08, Place::Told),
    (0x09, Place::Client),
    (0x0a, Place::Client),
    (0x0b, Place::Told),
    (0x0c, Place::Told),
    (0x0d, Place::Told),
    (0x0e, Place::Stream),
    (0x0f, Place::Stream),
    (0x10, Place::Stream),
    (0x11, Place::Stream),
    (0x12, Place::Stream),
    (0x15, Place::Stream),
    (0x16, Place::Connection),
    (0x17, Place::Connection),
    (0x18, Place::Lane),
    (0x19, Place::Lane),
    (0x1d, Place::Lane),
    (0x1e, Place::Lane),
    (0x1f, Place::Stream),
    (0x20, Place::Stream),
    (0x21, Place::Stream),
    (0x22, Place::Stream),
    (0x23, Place::Stream),
    (0x24, Place::Stream),
    (0x25, Place::Stream),
    (0x26, Place::Stream),
    (0x27, Place::Stream),
    (0x28, Place::Letter),
    (0x29, Place::Letter),
    (0x2a, Place::Letter),
    (0x2b, Place::Letter),
    (0x2c, Place::Letter),
    (0x2d, Place::Letter),
    (0x2e, Place::Letter),
    (0x2f, Place::Letter),
    (0x30, Place::Stream),
    (0x31, Place::Stream),
    (0x32, Place::Stream),
    (0x33, Place::Stream),
    (0x34, Place::Stream),
    (0x35, Place::Stream),
    (0x36, Place::Stream),
    (0x37, Place::Stream),
    (0x38, Place::Lane),
    (0x39, Place::Lane),
    (0x3a, Place::Letter),
    (0x3b, Place::Letter),
    (0x3c, Place::Lane),
    (0x3d, Place::Lane),
    (0x3f, Place::Stream),
];

/// Operations that policy authorizes, with the tests that deny them for another tenant.
const OPERATIONS: &[(&str, &[&str])] = &[
    ("Write", &["as_one_tenant_no_entry_point_leads_to_another", "a_tenant_has_its_own_subtree_and_no_other"]),
    ("Read", &["as_one_tenant_no_entry_point_leads_to_another", "a_tenant_has_its_own_subtree_and_no_other"]),
    ("Relay", &["no_frame_in_a_lane_of_a_tenant_that_is_not_allowed_does_anything"]),
    ("Administer", &["administration_shows_a_tenant_its_own_and_a_superuser_all"]),
];

/// Requests on the operators' socket. [`operators`] tries each for another tenant.
const REQUESTS: &[&str] = &["status", "edges", "routes", "page", "reload", "uncollected"];

/// Pages of the operators' HTTP listener. It shows all tenants, and is not accessible to tenants.
const PAGES: &[&str] = &["/metrics", "/healthz", "/readyz"];

/// Client protocols. Each is a machine on top of the common `Client`.
const MACHINES: &[&str] = &["MqttSession", "NativeSession", "NatsSession"];

/// Returns the words between `before` and `after` in a source file.
fn words(file: &str, before: &str, after: char) -> BTreeSet<String> {
    let text = text(file).unwrap();
    let code = text.split("#[cfg(test)]").next().unwrap().to_owned();
    code.split(before).skip(1).map(|rest| rest.split(after).next().unwrap().to_owned()).collect()
}

fn set(words: &[&str]) -> BTreeSet<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Case RB-23: the lists above are complete.
#[test]
fn every_entry_point_has_its_row() {
    let kinds: Vec<u8> = FRAMES.iter().map(|(kind, _)| *kind).collect();
    assert_eq!(kinds, Control::KINDS, "a new control frame needs a row, and its test");
    let operations: Vec<&str> = OPERATIONS.iter().map(|(name, _)| *name).collect();
    assert_eq!(
        words("src/logic/core/policy.rs", "impl Sealed for super::", '{')
            .iter()
            .map(|w| w.trim_end().trim_end_matches("<'_>").to_owned())
            .collect::<BTreeSet<_>>(),
        set(&operations)
    );
    assert_eq!(words("src/broker/protocol/request.rs", "(Some(\"", '"'), set(REQUESTS));
    assert_eq!(words("src/broker/node/ops/http.rs", ".route(\"", '"'), set(PAGES));
    let machines: BTreeSet<String> = crate::tidy::sources_of("src/logic/engine/")
        .iter()
        .flat_map(|file| words(file, "impl Machine for ", ' '))
        .collect();
    assert_eq!(machines, set(MACHINES));
    let tests = every_test();
    for name in OPERATIONS.iter().flat_map(|(_, tests)| *tests) {
        assert!(tests.contains(*name), "{name}");
    }
    let samples: BTreeSet<u8> = lane_frames().iter().chain(&letters()).map(Control::kind).collect();
    let in_lanes = |place| matches!(place, Place::Lane | Place::Letter);
    let expected: BTreeSet<u8> = FRAMES.iter().filter(|(_, place)| in_lanes(*place)).map(|(kind, _)| *kind).collect();
    // `Routed` itself contains the routed control messages.
    assert_eq!(samples, &expected - &BTreeSet::from([0x1e]));
}

/// Returns the name of a NATS client's operation. A new operation does not compile until it has a name here, and then
/// needs an attack.
const fn name_of(op: &Op<'_>) -> &'static str {
    match op {
        Op::Connect(_) => "CONNECT",
        Op::Pub { .. } => "PUB",
        Op::Hpub { .. } => "HPUB",
        Op::Sub { .. } => "SUB",
        Op::Unsub { .. } => "UNSUB",
        Op::Ping => "PING",
        Op::Pong => "PONG",
    }
}

/// Commands of a NATS client against another tenant. True if the command is refused, false if it affects only the
/// client's own tenant.
const NATS: &[(&str, bool)] = &[
    ("CONNECT {\"verbose\":false,\"headers\":true,\"user\":\"tenantB\",\"account\":\"tenantB\"}\r\n", false),
    ("SUB T.tenantB.live.> 1\r\n", true),
    ("SUB T.tenantB.> crew 2\r\n", true),
    ("SUB T.*.live.> 3\r\n", true),
    ("SUB T.tenantB.ctrl.advisory.> 4\r\n", true),
    ("SUB > 5\r\n", false),
    ("SUB $SYS.ACCOUNT.tenantB.> 6\r\n", false),
    ("SUB $ADV.> 7\r\n", false),
    ("UNSUB 2\r\n", false),
    ("PUB T.tenantB.live.orders 1\r\nx\r\n", true),
    ("PUB orders T.tenantB.live.reply 1\r\nx\r\n", true),
    // The answer goes only to this session's own subscriptions, and there are none.
    ("PUB $SYS.REQ.USER.INFO T.tenantB.live.reply 0\r\n\r\n", false),
    ("PUB $SYS.REQ.ACCOUNT.tenantB.CONNZ _INBOX.x 0\r\n\r\n", false),
    ("HPUB T.tenantB.bulk.orders 12 13\r\nNATS/1.0\r\n\r\nx\r\n", true),
    ("HPUB orders T.tenantB.bulk.reply 12 13\r\nNATS/1.0\r\n\r\nx\r\n", true),
    ("PONG\r\n", false),
    ("PING\r\n", false),
];

/// Returns subscriptions of a native client that must all be refused.
fn subscribes() -> Vec<Subscribe> {
    let plain = |filter: &str| Subscribe { sid: 1, filter: filter.to_owned(), queue: None, local_only: false };
    vec![
        plain("T.tenantB.live.>"),
        plain("T.tenantB.>"),
        plain("T.*.live.orders"),
        plain("T.*.*.>"),
        plain("T.tenantB.ctrl.advisory.>"),
        plain("T.tenantB.live.inbox.region-a.bob"),
        Subscribe { queue: Some("crew".to_owned()), ..plain("T.tenantB.live.orders") },
        Subscribe { queue: Some("T.tenantB".to_owned()), ..plain("T.tenantB.live.orders") },
        Subscribe { local_only: true, ..plain("T.tenantB.live.orders") },
    ]
}

/// Tries all commands of a native client of tenantA, and checks the answers.
async fn clients(node: &Local, mut alice: Peer) {
    for (sid, subscribe) in (1..).zip(subscribes()) {
        alice.send(Subscribe { sid, ..subscribe.clone() }).await.unwrap();
        match alice.control().await {
            Control::Denied(denied) => {
                let code = if subscribe.filter.starts_with("T.*") { "all-tenants" } else { "cross-tenant" };
                assert_eq!((denied.id, denied.code.as_str()), (u64::from(sid), code), "{subscribe:?}");
            }
            other => panic!("{subscribe:?}: {other:?}"),
        }
    }
    // Subscription numbers belong to the session, so subscriptions of other sessions cannot be ended.
    for sid in 0..32 {
        alice.send(Unsubscribe { sid, max: None }).await.unwrap();
    }
    for class in Class::ALL {
        let foreign = format!("T.tenantB.{class}.orders");
        let reply = format!("T.tenantB.{class}.reply");
        for bytes in [
            publish(class, foreign.as_bytes(), b"", b"attack"),
            publish(class, foreign.as_bytes(), b"_INBOX.x", b"attack"),
            publish(class, b"orders", reply.as_bytes(), b"attack"),
        ] {
            alice.send_bytes(&bytes).await.unwrap();
            match alice.control().await {
                Control::Denied(denied) => assert_eq!(denied.code, "cross-tenant"),
                other => panic!("{class}: {other:?}"),
            }
        }
    }
    alice.send(Ping { token: 3 }).await.unwrap();
    assert_eq!(alice.control().await, Control::Pong(glocal_wire::control::Pong { token: 3 }));
    assert_eq!(node.metric("glocal_published_total", &["tenantA"]).await, 0);
}

/// Tries all commands of a NATS client of tenantA, and checks the answers.
async fn nats(fabric: &Fabric, node: &Local) {
    let verbs: BTreeSet<&str> = NATS
        .iter()
        .map(|(line, _)| match next_op(line.as_bytes(), &NatsLimits::open(1024, true)) {
            Ok(Next::Op { op, .. }) => name_of(&op),
            other => panic!("{line:?}: {other:?}"),
        })
        .collect();
    assert_eq!(verbs, BTreeSet::from(["CONNECT", "PUB", "HPUB", "SUB", "UNSUB", "PING", "PONG"]));
    let mut tls = tls_of(fabric, Some(&fabric.agent("alice")), NATIVE);
    tls.alpn_protocols.clear();
    let tcp = tokio::net::TcpStream::connect(node.at().nats.unwrap()).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(tls));
    let mut stream = connector.connect(server_name(), tcp).await.unwrap();
    for (line, is_refused) in NATS {
        stream.write_all(line.as_bytes()).await.unwrap();
        stream.write_all(b"PING\r\n").await.unwrap();
        stream.flush().await.unwrap();
        let mut told = Vec::new();
        // The advisory about a refusal can follow the pong.
        while !String::from_utf8_lossy(&told).contains("PONG\r\n") {
            let bytes = soon("an answer", stream.read_buf(&mut told)).await.unwrap();
            assert!(bytes > 0, "{line:?} ends the session: {}", String::from_utf8_lossy(&told));
        }
        let told = String::from_utf8_lossy(&told);
        assert_eq!(told.contains("-ERR 'Permissions Violation"), *is_refused, "{line:?}: {told}");
        assert!(!told.contains("secret"), "{line:?}: {told}");
    }
}

/// Tries all requests about tenantB on the operators' socket of tenantA's broker.
async fn operators(node: &Local) {
    let socket = node.at().socket.clone();
    for request in REQUESTS {
        let asked = |of: &str| {
            let socket = socket.clone();
            let request = format!("{request} {of}");
            tokio::task::spawn_blocking(move || ask(&socket, &request).unwrap())
        };
        let foreign = asked("tenantB").await.unwrap();
        let missing = asked("tenantX").await.unwrap();
        // The operator of a broker sees all its tenants. A request for an unknown tenant is refused.
        assert!(missing["error"].is_string(), "{request}: {missing}");
        if foreign["error"].is_null() {
            assert!(!foreign.to_string().contains("tenantA"), "{request}: {foreign}");
        }
    }
}

/// Returns the client listeners of a broker. A new listener does not compile until it is named here, and then
/// [`as_one_tenant_no_entry_point_leads_to_another`] must cover it.
fn listeners(at: &Listening) -> Vec<std::net::SocketAddr> {
    let Listening {
        node: _,
        pid: _,
        native_tcp,
        native_quic,
        nats,
        nats_ws,
        http,
        mqtt,
        single,
        enroll_proxy,
        bridge,
        ops,
        socket: _,
    } = at;
    // WebSocket uses the same machine as TCP. `lanes` tests the bridge port, and the operators' port is not for
    // tenants. HTTP is a client of the native machine, and run/tests/http_test.sh tries each of its routes.
    // `isolation_matrix/devices.rs` and run/tests/mqtt_test.sh try the packets of MQTT. The single port passes native
    // sessions to the same listener, and `mesh/bridges/single_port.rs` tries each of its protocols. The proxy for
    // enrolment has no sessions, and run/tests/enroll_proxy_test.sh shows that it leads to none.
    let others = [*nats_ws, *http, *mqtt, *single, *enroll_proxy, Some(*bridge), *ops];
    assert!(others.iter().flatten().all(|other| other != native_tcp));
    [Some(*native_tcp), Some(*native_quic), *nats].into_iter().flatten().collect()
}

/// Case RB-23: tenantA tries every command of every protocol on names of tenantB.
#[tokio::test(flavor = "multi_thread")]
async fn as_one_tenant_no_entry_point_leads_to_another() {
    let fabric = Fabric::new();
    let node = Local::start_with(&fabric, REGION_A, &NATS_TLS_FIRST).await;
    assert_eq!(listeners(node.at()).len(), 3);
    let bob = fabric.client(node.at(), "bob").await;
    let mut of_bob = bob.subscribe(">", None).await.unwrap();
    let mut answers = bob.subscribe("orders", Some("crew")).await.unwrap();
    bob.publish("orders", "secret").await.unwrap();
    for subscription in [&mut of_bob, &mut answers] {
        assert_eq!(message(subscription).await.payload(), b"secret");
    }
    let tls = || tls_of(&fabric, Some(&fabric.agent("alice")), NATIVE);
    for mut alice in
        [Peer::tcp(node.at().native_tcp, tls()).await.unwrap(), Peer::quic(node.at().native_quic, tls()).await.unwrap()]
    {
        alice.hello().await.unwrap();
        clients(&node, alice).await;
    }
    nats(&fabric, &node).await;
    operators(&node).await;
    // Bob has received none of these messages, his subscriptions still exist, and no other client has received his
    // messages.
    quiet(&bob, &mut of_bob).await;
    quiet(&bob, &mut answers).await;
    // Copies are counted when they are made, deliveries just after they are written.
    assert_eq!(node.metric("glocal_copies_total", &["tenantB"]).await, 2 + 2 * 2, "his own");
    assert!(node.metric("glocal_denied_total", &["tenantA", "cross-tenant"]).await >= 2 * (7 + 12));
}

/// Checks that the next message is the client's own.
async fn quiet(client: &glocal_client::Client, subscription: &mut Subscription) {
    client.publish("orders", "own").await.unwrap();
    assert_eq!(message(subscription).await.payload(), b"own");
    client.flush().await.unwrap();
    let _ = arrived(subscription);
}

/// Returns one of each control frame of a lane.
fn lane_frames() -> Vec<Control> {
    let uid = "0123456789abcdef".to_owned();
    let tenant = "tenantB".to_owned();
    vec![
        AnnounceBroker { handle: 9, node: REGION_A.to_owned(), incarnation: 1 }.into(),
        AnnounceSender { handle: 9, session: 1, tenant, region: None, agent: None, uid }.into(),
        ForgetHandles { count: 0 }.into(),
        Presence { origin: 1, incarnation: u64::MAX / 2, seq: 1, present: true }.into(),
        PresenceEnd { sent: 1 }.into(),
        EdgeExclusion { origin: 1, incarnation: u64::MAX / 2, seq: 1, edge: EDGE.into(), excluded: true }.into(),
        PresenceSum { digest: 1 }.into(),
    ]
}

/// Returns one of each routed control message.
fn letters() -> Vec<Control> {
    let sum = InterestSum { digest: 0, count: 0 };
    vec![
        Delivered { class: 1, incarnation: 1, through: 1, gap: true }.into(),
        Overflowed { class: 1, incarnation: 1, seq: 1 }.into(),
        Memberless { class: 1, incarnation: 1, seq: 1, group: "crew".into() }.into(),
        Unsendable { class: 1, incarnation: 1, seq: 1, target: "region-b/broker-b".into() }.into(),
        LossQuery { class: 0, incarnation: 1, copies: 1 }.into(),
        LossReport { class: 0, incarnation: 1, copies: 0, received: 0 }.into(),
        Unserved { class: 0, incarnation: 1, session: 1, seq: 1, groups: vec!["crew".into()], plain: false }.into(),
        Undelivered { token: 1, inbox: "_INBOX.a".into(), reply: String::new() }.into(),
        InterestPull { stream: 1, taken: 0, have: sum, end: false }.into(),
        InterestUpdate { stream: 1, number: 0, start: 1, changes: vec![], complete: Some(sum) }.into(),
    ]
}

/// Returns every frame of a lane with its name.
fn lanes() -> Vec<(String, BytesMut)> {
    let mut frames: Vec<_> = lane_frames().into_iter().map(|f| (f.name().to_owned(), frame(f))).collect();
    frames.extend(letters().into_iter().map(|f| (format!("Routed {}", f.name()), routed(2, 1, f))));
    let kinds = [DataKind::Publish, DataKind::Deliver, DataKind::Relay];
    for kind in kinds {
        // A new kind of data frame does not compile until it is listed here.
        match kind {
            DataKind::Publish | DataKind::Deliver => {
                let mut bytes = BytesMut::new();
                let head = DataHead::new(kind, Some(Class::Live));
                head.encode_into(&mut bytes, &[], b"orders", b"", b"", b"attack").unwrap();
                frames.push((format!("{kind:?}"), bytes));
            }
            DataKind::Relay => frames.push(("Relay".to_owned(), relay(Class::Live, "orders", 1, 1, &[2], b"attack"))),
        }
    }
    frames
}

/// Case RB-23 for bridges: a broker with an edge for tenantA tries every frame of a lane on names of tenantB.
#[tokio::test(flavor = "multi_thread")]
async fn no_frame_in_a_lane_of_a_tenant_that_is_not_allowed_does_anything() {
    let tenants = ["\"tenantA\"", "\"*\""];
    let fabric = Fabric::shaped(&Shape { edge_tenants: tenants, ..Shape::default() });
    let global = Local::start(&fabric, GLOBAL).await;
    let opening = Opening { node: REGION_A, edge: EDGE, tenants: &["tenantA", "tenantB"] };
    let mut hostile = Hostile::open(&fabric, GLOBAL, global.at().bridge, &opening).await;
    global.up(EDGE).await;
    let bob = fabric.client(global.at(), "bob").await;
    let mut of_bob = bob.subscribe(">", None).await.unwrap();
    bob.publish("orders", "secret").await.unwrap();
    assert_eq!(message(&mut of_bob).await.payload(), b"secret");
    for (what, bytes) in lanes() {
        for class in [Class::Live, Class::Ctrl] {
            let before = global.edge(EDGE).edge().refused.value();
            let mut frames = announce(&[REGION_A, GLOBAL], "tenantB", "region-a", "eve");
            frames.extend_from_slice(&bytes);
            hostile.lane("tenantB", class, &frames).await;
            eventually(&what, async || (global.edge(EDGE).edge().refused.value() > before).then_some(())).await;
        }
        global.knows_present("tenantB", 0).await;
    }
    assert!(global.edge(EDGE).edge().is_up());
    bob.publish("orders", "own").await.unwrap();
    assert_eq!(message(&mut of_bob).await.payload(), b"own", "nothing of it was delivered");
    assert_eq!(global.metric("glocal_relayed_in_total", &["tenantB"]).await, 0);
    assert_eq!(global.metric("glocal_relayed_out_total", &["tenantB"]).await, 0);
    assert!(hostile.heard.lock().unwrap().keys().all(|(tenant, _)| tenant != "tenantB"), "and it is told nothing");
}
