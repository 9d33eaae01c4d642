//! Renewal of a broker's certificate while the broker runs.
//!
//! tier: complete

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use glocal_client::{Publish, Subscription};
use glocal_core::name::{Class, Label, TenantId};
use glocal_core::time::UnixTime;
use glocal_fabric::pki::{self, LeafKind, LeafRequest};
use glocal_os::clock::unix_now;
use rustls_pki_types::CertificateDer;

use crate::support::fabric::{Credential, Fabric};
use crate::support::node::{GLOBAL, Local, Mesh, Process, REGION_A, REGION_B, http};
use crate::support::peer::{BRIDGE, NATIVE, quic, server_name, tls_of};
use crate::support::{eventually, soon};

const EDGE_A: &str = "global-region-a";
/// Lifetime of the old certificate in seconds. Three brokers must start and connect in this time, even on a busy
/// machine.
const OLD_SECONDS: i64 = 12;

/// Issues a certificate with a new key for region a's broker, which expires in `seconds`.
fn renewed(fabric: &Fabric, seconds: i64) -> Credential {
    let hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    fabric.short_lived("region-a", "operator", "broker-a", LeafKind::node(hosts), seconds)
}

/// Returns the certificates that a broker presents on its TLS port, its QUIC port and its bridge port.
async fn presented(fabric: &Fabric, node: &Local) -> [CertificateDer<'static>; 3] {
    let leaf = |chain: &[CertificateDer<'static>]| chain[0].clone();
    let over_quic = async |at: SocketAddr, credential: &Credential, alpn: &[u8]| {
        let connection = quic(at, tls_of(fabric, Some(credential), alpn)).await.unwrap();
        leaf(&connection.peer_identity().unwrap().downcast::<Vec<CertificateDer<'static>>>().unwrap())
    };
    let agent = fabric.agent("alice");
    let tcp = tokio::net::TcpStream::connect(node.at().native_tcp).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(tls_of(fabric, Some(&agent), NATIVE)));
    let tls = connector.connect(server_name(), tcp).await.unwrap();
    [
        leaf(tls.get_ref().1.peer_certificates().unwrap()),
        over_quic(node.at().native_quic, &agent, NATIVE).await,
        over_quic(node.at().bridge, &fabric.node_credential(GLOBAL), BRIDGE).await,
    ]
}

async fn payload(subscription: &mut Subscription) -> String {
    let message = soon("a message", subscription.next()).await.unwrap();
    String::from_utf8(message.payload().to_vec()).unwrap()
}

/// The broker presents the new certificate, and sessions stay open. Another broker that starts after the old
/// certificate has expired accepts link state signed under the new one.
#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_certificate_takes_the_old_ones_place_without_a_restart() {
    let fabric = Fabric::new();
    let old = renewed(&fabric, OLD_SECONDS);
    old.install(&fabric, REGION_A);
    let expires = UnixTime(unix_now().0 + OLD_SECONDS);
    let Mesh { global, a, b } = Mesh::start(&fabric).await;
    assert_eq!(presented(&fabric, &a).await, [(); 3].map(|()| old.chain[0].clone()));
    let alice = fabric.client(a.at(), "alice").await;
    let andy = fabric.client(a.at(), "andy").await;
    let mut own = andy.subscribe("own", None).await.unwrap();

    // The broker detects the new files without a request.
    let new = renewed(&fabric, 3_600);
    let (incarnation, ups) = (a.0.context().shared.incarnation(), a.edge(EDGE_A).ups.value());
    new.install(&fabric, REGION_A);
    eventually("a new bridge", async || (a.edge(EDGE_A).ups.value() > ups).then_some(())).await;
    assert_eq!(presented(&fabric, &a).await, [(); 3].map(|()| new.chain[0].clone()));
    let until = a.metric("glocal_certificate_expires_seconds", &[]).await;
    assert!(until > u64::try_from(expires.0).unwrap() + 3_000, "{until}");

    b.0.leave().await;
    eventually("the old certificate to expire", async || (unix_now() > expires).then_some(())).await;
    let b = Local::start(&fabric, REGION_B).await;
    for node in [&a, &global] {
        node.up(EDGE_A).await;
    }
    b.knows_way_to(&a, "tenantA").await;
    let anna = fabric.client(b.at(), "anna").await;
    let mut news = anna.subscribe("news", None).await.unwrap();
    a.knows_filters("tenantA", 1).await;
    let publish = Publish { class: Some(Class::Ctrl), ack: true, ..Publish::new("news", "by the new one") };
    alice.publish_with(publish).await.unwrap();
    assert_eq!(payload(&mut news).await, "by the new one");
    alice.publish("own", "still here").await.unwrap();
    assert_eq!(payload(&mut own).await, "still here");
    assert_eq!((alice.statistics().reconnects, andy.statistics().reconnects), (0, 0), "no session has noticed");
    assert_eq!(a.0.context().shared.incarnation(), incarnation, "the broker keeps its link key");
    assert_eq!(a.metric("glocal_lives_exceeded_total", &[]).await, 0, "nobody knew of a later one");
    assert_eq!(global.metric("glocal_duplicate_nodes_total", &[]).await, 0);
}

/// A renewal keeps the key, so the bridge outlasts both the renewal and the end of the certificate that has opened it.
#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_for_the_same_key_ends_no_bridge() {
    let fabric = Fabric::new();
    let key = pki::new_key().unwrap();
    let request = LeafRequest {
        tenant: TenantId::parse("operator").unwrap(),
        region: Label::parse("region-a").unwrap(),
        agent: Label::parse("broker-a").unwrap(),
        kind: LeafKind::node(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]),
        days: 1,
    };
    fabric.short_lived_for(&key, "region-a", &request, OLD_SECONDS).install(&fabric, REGION_A);
    let checked_by = UnixTime(unix_now().0 + OLD_SECONDS + 2);
    let mesh = Mesh::start(&fabric).await;
    mesh.up().await;
    let anna = fabric.client(mesh.b.at(), "anna").await;
    let mut news = anna.subscribe("news", None).await.unwrap();
    let alice = fabric.client(mesh.a.at(), "alice").await;
    mesh.a.knows_way_to(&mesh.b, "tenantA").await;
    let ups = mesh.a.edge(EDGE_A).ups.value();

    let new = fabric.short_lived_for(&key, "region-a", &request, 3_600);
    new.install(&fabric, REGION_A);
    eventually("the old certificate to expire", async || {
        alice.publish("news", "live").await.unwrap();
        assert_eq!(payload(&mut news).await, "live");
        (unix_now() > checked_by).then_some(())
    })
    .await;
    assert_eq!(presented(&fabric, &mesh.a).await, [(); 3].map(|()| new.chain[0].clone()));
    assert_eq!(mesh.a.edge(EDGE_A).ups.value(), ups);
}

/// A certificate of another broker or fabric, or an invalid one, is refused with the reason and changes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_is_not_the_brokers_own_is_refused_and_the_old_one_stays() {
    let fabric = Fabric::new();
    let a = Local::start(&fabric, REGION_A).await;
    let context = a.0.context();
    let own = fabric.node_credential(REGION_A);
    let incarnation = context.shared.incarnation();
    let other = fabric.node_credential(REGION_B);
    let expired = renewed(&fabric, -10);
    let foreign = renewed(&Fabric::new(), 3_600);
    let broken = Credential { pem: "no certificate".to_owned(), ..renewed(&fabric, 3_600) };
    let half = Credential { key_pem: own.key_pem.clone(), ..renewed(&fabric, 3_600) };
    let cases = [
        (other, "the certificate is of region-b/broker-b"),
        (expired, "expired"),
        (foreign, "the bundle does not admit this certificate as broker region-a/broker-a"),
        (broken, "node.pem"),
        (half, "node.key"),
    ];
    for (credential, why) in cases {
        credential.install(&fabric, REGION_A);
        let report = context.reloader.reload(context).await;
        let [refused] = report.refused.as_slice() else { panic!("{why}: {report:?}") };
        assert!(refused.starts_with("node_") && refused.contains(why), "'{refused}' does not say '{why}'");
        assert!(report.changed.is_empty(), "{report:?}");
        assert_eq!(presented(&fabric, &a).await, [(); 3].map(|()| own.chain[0].clone()), "{why}");
    }
    own.install(&fabric, REGION_A);
    assert!(context.reloader.reload(context).await.is_fully_applied());
    assert_eq!(context.shared.incarnation(), incarnation);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_with_an_expired_certificate_is_not_ready_and_says_why() {
    let fabric = Fabric::new();
    renewed(&fabric, OLD_SECONDS).install(&fabric, REGION_A);
    let expires = UnixTime(unix_now().0 + OLD_SECONDS);
    let broker = Process::start(&fabric, REGION_A);
    let readiness = || http(broker.at.ops.unwrap(), "/readyz").unwrap();
    eventually("the certificate to expire", async || (unix_now() > expires).then_some(())).await;
    let (code, text) = readiness();
    assert!(code == 503 && text.starts_with("certificate expired at"), "{code} {text}");
    assert!(broker.status().unwrap()["certificate"].as_str().unwrap().contains("expired at"));

    renewed(&fabric, 3_600).install(&fabric, REGION_A);
    eventually("readiness", async || (readiness().0 == 200).then_some(())).await;
}

/// A certificate that starts before its predecessor needs a new incarnation. That ends all bridges, and waits for one
/// edge after the other. A peer that reconnects meanwhile must not hold up the other edges.
#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_at_a_relay_completes_although_one_peer_reconnects_early() {
    let fabric = Fabric::new();
    let mesh = Mesh::start(&fabric).await;
    mesh.up().await;
    let relay = mesh.global.0.context();
    let edges = relay.edges.list();
    let (slow, early) = (&edges[0], &edges[1]);
    let (incarnation, ups) = (relay.shared.incarnation(), early.ups.value());

    // The test queues for the first edge's lock, and so plays a bridge that is slow to end.
    let mut turn = pin!(slow.turn.lock());
    assert!(turn.as_mut().now_or_never().is_none(), "the bridge holds the lock");
    let hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    fabric.short_lived("global", "operator", "broker-g", LeafKind::node(hosts), 3_600).install(&fabric, GLOBAL);
    let report = relay.reloader.reload(relay).await;
    assert!(report.is_fully_applied(), "{report:?}");
    let turn = soon("the first bridge to end", turn).await;
    eventually("the second peer to reconnect", async || (early.ups.value() > ups).then_some(())).await;
    drop(turn);

    eventually("the new incarnation", async || (relay.shared.incarnation() > incarnation).then_some(())).await;
    mesh.up().await;
}
