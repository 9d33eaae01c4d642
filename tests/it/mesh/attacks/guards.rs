//! Tests of single guards: an attack is refused with the guard, and succeeds without it. A test that passes in both
//! cases would prove nothing. Only in the test build,
//! `GLOCAL_GUARDS_BUILD=1 cargo test --test it mesh::attacks::guards`.
//!
//! tier: complete

use bytes::BytesMut;
use glocal_client::{Publish, PublishError, Published, SubscribeError};
use glocal_core::name::Class;
use glocal_fabric::testing::Oddity;
use glocal_wire::control::Control;

use crate::fixtures::{label, tenant};
use crate::support::bridge::{Hostile, Opening, announce, bridge_hello, everything, next, relay};
use crate::support::fabric::{Credential, Fabric, Shape};
use crate::support::node::{GLOBAL, Process, REGION_A, metric};
use crate::support::peer::{BRIDGE, frame, quic, tls_of};
use crate::support::{arrived, eventually, message, soon};

const EDGE: &str = "global-region-a";

fn start(fabric: &Fabric, node: &str, off: &str) -> Process {
    Process::start_with(fabric, node, &[], &[("GLOCAL_GUARDS_OFF", off)])
}

fn acknowledged(subject: &str) -> Publish {
    Publish { ack: true, ..Publish::new(subject, "attack") }
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_are_separated_by_the_cross_tenant_policy() {
    let fabric = Fabric::new();
    for off in ["", "cross-tenant"] {
        let node = start(&fabric, REGION_A, off);
        let alice = fabric.client(&node.at, "alice").await;
        let bob = fabric.client(&node.at, "bob").await;
        let mut of_bob = bob.subscribe("plans", None).await.unwrap();
        let written = alice.publish_with(acknowledged("T.tenantB.live.plans")).await;
        let read = alice.subscribe("T.tenantB.live.secret", None).await;
        if off.is_empty() {
            assert!(matches!(written, Err(PublishError::Denied(_))), "{written:?}");
            assert!(matches!(read, Err(SubscribeError::Denied(_))), "{read:?}");
            bob.flush().await.unwrap();
            assert_eq!(arrived(&mut of_bob), [""; 0]);
        } else {
            assert_eq!(written.unwrap(), Published::Accepted);
            assert_eq!(message(&mut of_bob).await.payload(), b"attack", "without the guard it gets through");
            bob.publish("secret", "stolen").await.unwrap();
            assert_eq!(message(&mut read.unwrap()).await.payload(), b"stolen");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cas_are_limited_to_their_tenants_by_issuer_binding() {
    let fabric = Fabric::new();
    let eve = label("eve");
    let region = label("region-b");
    let superuser = tenant("cresco-system");
    let forge_a = fabric.forge("region-a");
    let forge_b = fabric.forge("region-b");
    // Attack 11: another region's CA issues a superuser certificate. Attack 19: the same, with a decoy in the chain.
    let leaf: Credential = forge_b.leaf_in(&superuser, &region, &eve, Oddity::None).unwrap().into();
    let decoy: Credential = forge_b.decoy(&forge_a, &superuser, &eve).unwrap().into();
    for off in ["", "issuer-binding"] {
        let node = start(&fabric, REGION_A, off);
        for credential in [&leaf, &decoy] {
            let session = fabric.try_client(&node.at, glocal_client::Scheme::Tls, Some(credential)).await;
            if off.is_empty() {
                assert!(session.is_err());
            } else {
                let who = session.unwrap().whoami();
                assert_eq!((who.tenant.as_str(), who.role.as_str()), ("cresco-system", "SUPERUSER"));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_are_identified_by_the_node_name() {
    let fabric = Fabric::new();
    // Attack 3: an agent with the OU and CN of a broker, but without its node name.
    let tenant = tenant("operator");
    let agent = label("broker-a");
    let forged: Credential = fabric.forge("region-a").leaf(&tenant, &agent, Oddity::None).unwrap().into();
    for off in ["", "node-name"] {
        let node = start(&fabric, GLOBAL, off);
        let connection = quic(node.at.bridge, tls_of(&fabric, Some(&forged), BRIDGE)).await;
        let answer = async {
            let connection = connection.ok()?;
            let (mut send, mut receive) = connection.open_bi().await.ok()?;
            let opening = Opening { node: REGION_A, edge: EDGE, tenants: &[] };
            send.write_all(&frame(bridge_hello(&opening))).await.ok()?;
            next(&mut receive, &mut BytesMut::new()).await
        };
        let answer = soon("an answer", answer).await;
        assert_eq!(matches!(answer, Some(Control::BridgeHello(_))), !off.is_empty(), "{off:?}: {answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_guard_a_composite_name_is_one_literal_name() {
    // Attack 1 cannot succeed by design, because names are never split. The guard only refuses a surprising name of the
    // own tenant.
    let fabric = Fabric::new();
    let composite = "T.tenantA.live.x,T.tenantB.live.y";
    for off in ["", "composite"] {
        let node = start(&fabric, REGION_A, off);
        let alice = fabric.client(&node.at, "alice").await;
        let bob = fabric.client(&node.at, "bob").await;
        let mut of_alice = alice.subscribe(">", None).await.unwrap();
        let mut of_bob = bob.subscribe(">", None).await.unwrap();
        let written = alice.publish_with(acknowledged(composite)).await;
        let read = alice.subscribe(composite, None).await;
        for client in [&alice, &bob] {
            client.flush().await.unwrap();
        }
        assert_eq!(arrived(&mut of_bob), [""; 0], "never another tenant's");
        if off.is_empty() {
            assert!(matches!(written, Err(PublishError::Denied(d)) if d.code == "composite-destination"));
            assert!(matches!(read, Err(SubscribeError::Denied(d)) if d.code == "composite-destination"));
        } else {
            assert_eq!(written.unwrap(), Published::Accepted);
            assert_eq!(arrived(&mut of_alice), ["x,T.tenantB.live.y"]);
            bob.publish("y", "secret").await.unwrap();
            bob.flush().await.unwrap();
            alice.flush().await.unwrap();
            assert_eq!(arrived(&mut read.unwrap()), [""; 0]);
        }
    }
}

/// Returns a fabric with an edge that allows only tenantA.
fn narrow() -> Fabric {
    Fabric::shaped(&Shape { edge_tenants: ["\"tenantA\"", "\"*\""], ..Shape::default() })
}

#[tokio::test(flavor = "multi_thread")]
async fn the_receiver_alone_stops_a_lane_that_is_not_allowed() {
    let fabric = narrow();
    for off in ["", "edge-receiver"] {
        // Attack 12, from a sender without checks.
        let global = start(&fabric, GLOBAL, off);
        let admin = fabric.client(&global.at, "admin").await;
        let mut of_b = admin.subscribe("T.tenantB.live.>", None).await.unwrap();
        let opening = Opening { node: REGION_A, edge: EDGE, tenants: &["tenantA", "tenantB"] };
        let mut hostile = Hostile::open(&fabric, GLOBAL, global.at.bridge, &opening).await;
        let mut bytes = announce(&[REGION_A, GLOBAL], "tenantB", "region-a", "eve");
        bytes.extend_from_slice(&relay(Class::Live, "plans", 1, 1, &[2], b"attack"));
        hostile.lane("tenantB", Class::Live, &bytes).await;
        let ops = global.at.ops.unwrap();
        let count = |name: &'static str, label: &'static str| metric(ops, name, &[label]);
        if off.is_empty() {
            let refused = || tokio::task::block_in_place(|| count("glocal_edge_refused_total", EDGE) > 0);
            eventually("a refusal", async || refused().then_some(())).await;
            admin.flush().await.unwrap();
            assert_eq!(arrived(&mut of_b), [""; 0]);
            assert_eq!(tokio::task::block_in_place(|| count("glocal_relayed_in_total", "tenantB")), 0);
        } else {
            let came = || tokio::task::block_in_place(|| count("glocal_relayed_in_total", "tenantB") == 1);
            eventually("the lane to be read", async || came().then_some(())).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sender_alone_stops_tenants_that_its_edge_excludes() {
    let fabric = narrow();
    for off in ["", "edge-sender", "edge-sender,edge-receiver"] {
        let global = start(&fabric, GLOBAL, off);
        let opening = Opening { node: REGION_A, edge: EDGE, tenants: &["tenantA", "tenantB"] };
        let mut far = Hostile::open(&fabric, GLOBAL, global.at.bridge, &opening).await;
        // The other end announces subscribers of both tenants.
        for tenant in ["tenantA", "tenantB"] {
            far.lane(tenant, Class::Ctrl, &everything(tenant)).await;
        }
        let clients = [fabric.client(&global.at, "alice").await, fabric.client(&global.at, "bob").await];
        let mut kept = Vec::new();
        for client in &clients {
            kept.push(client.subscribe("plans", None).await.unwrap());
        }
        let carried = |tenant: &str, class| far.heard.lock().unwrap().contains_key(&(tenant.to_owned(), class));
        eventually("tenantA's interest", async || carried("tenantA", Class::Ctrl).then_some(())).await;
        let mut number = 0;
        eventually("tenantA's messages", async || {
            for client in &clients {
                let publish = client.publish("plans", format!("{number}"));
                tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(publish)).unwrap();
                number += 1;
            }
            carried("tenantA", Class::Live).then_some(())
        })
        .await;
        for client in &clients {
            client.flush().await.unwrap();
        }
        if off.is_empty() {
            assert!(!far.heard.lock().unwrap().keys().any(|(tenant, _)| tenant == "tenantB"));
        } else {
            eventually("tenantB's interest, without the guard", async || carried("tenantB", Class::Ctrl).then_some(()))
                .await;
        }
        if off.contains("edge-receiver") {
            eventually("tenantB's messages, without both", async || carried("tenantB", Class::Live).then_some(()))
                .await;
        }
    }
}
