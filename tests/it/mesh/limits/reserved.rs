//! Clients that open as many sessions and subscriptions as possible. Their tenant's memory limits them, and other
//! tenants are not affected.
//!
//! tier: complete

use std::time::{Duration, Instant};

use bytes::BytesMut;
use glocal_core::limits::RAW_BYTES_MAX;
use glocal_core::name::Class;
use glocal_wire::control::{Control, Ping, Subscribe};

use crate::support::fabric::Fabric;
use crate::support::node::{Process, REGION_A, metric};
use crate::support::peer::{NATIVE, Peer, frame, publish, tls_of};
use crate::support::{bounds, eventually, eventually_blocking, message, resident, soon};

const MIB: u64 = 1024 * 1024;
const NODE_BYTES: u64 = 64 * MIB;

async fn connect(fabric: &Fabric, node: &Process) -> Peer {
    Peer::tcp(node.at.native_tcp, tls_of(fabric, Some(&fabric.agent("alice")), NATIVE)).await.unwrap()
}

/// Requests `count` subscriptions with the longest names. Returns the number of successful ones, and the code of the
/// first refusal.
async fn subscribe_many(peer: &mut Peer, count: u32) -> (u32, Option<String>) {
    let mut frames = BytesMut::new();
    let mut made = 0;
    let mut refusal = None;
    for sid in 0..count {
        let filter = format!("n{sid:0>width$}", width = RAW_BYTES_MAX - 1);
        frames.unsplit(frame(Subscribe { sid, filter, queue: None, local_only: false }));
        if sid % 100 == 99 {
            frames.unsplit(frame(Ping { token: 1 }));
            peer.send_bytes(&frames.split()).await.unwrap();
            loop {
                match peer.control().await {
                    Control::Subscribed(_) => made += 1,
                    Control::Denied(denied) => refusal = refusal.or(Some(denied.code)),
                    Control::Pong(_) => break,
                    other => panic!("{other:?}"),
                }
            }
        }
    }
    (made, refusal)
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_and_subscriptions_take_no_more_than_their_tenants_memory() {
    let fabric = Fabric::new();
    let node = Process::start_with(&fabric, REGION_A, &[("memory_bytes", &NODE_BYTES.to_string())], &[]);
    let ops = node.at.ops.unwrap();
    let bob = fabric.client(&node.at, "bob").await;
    let mut of_bob = bob.subscribe("steady", None).await.unwrap();
    let before = resident(node.child.id());
    let mut greedy = connect(&fabric, &node).await;
    greedy.hello().await.unwrap();
    let (made, refusal) = subscribe_many(&mut greedy, 20_000).await;
    let grown = resident(node.child.id()) - before;
    println!("{made} subscriptions of 1 KiB, {} MiB resident", grown / MIB);
    assert_eq!(refusal.as_deref(), Some("memory"));
    assert!(made > 1_000, "{made} subscriptions");
    bounds::check!(grown < NODE_BYTES / 2, "{made} subscriptions, {} MiB", grown / MIB);
    // New sessions are refused as well. Existing ones continue.
    let refused = async {
        loop {
            let mut peer = connect(&fabric, &node).await;
            if peer.hello().await.is_err() {
                return peer;
            }
            // The session stays open until the node stops.
            std::mem::forget(peer);
        }
    };
    drop(soon("a session to be refused", refused).await);
    greedy.publish(Class::Live, format!("n{:0>width$}", 7, width = RAW_BYTES_MAX - 1).as_bytes(), b"", b"m").await;
    assert_eq!(greedy.message().await.1, b"m");
    // Another tenant still has room for sessions and subscriptions.
    let began = Instant::now();
    let bert = fabric.client(&node.at, "bob").await;
    let mut of_bert = bert.subscribe("steady", None).await.unwrap();
    bert.publish("steady", b"m".to_vec()).await.unwrap();
    assert_eq!((message(&mut of_bert).await.payload(), message(&mut of_bob).await.payload()), (&b"m"[..], &b"m"[..]));
    println!("a new session and subscription beside it took {:?}", began.elapsed());
    let denied = |reason| tokio::task::block_in_place(|| metric(ops, "glocal_denied_total", &["tenantA", reason]));
    assert!(denied("\"memory\"") > 1);
    drop(greedy);
    tokio::task::block_in_place(|| {
        eventually_blocking("the memory of the session that has ended", || {
            (metric(ops, "glocal_tenant_memory_reserved_bytes", &["tenantA"]) < MIB).then_some(())
        });
    });
    let mut next = connect(&fabric, &node).await;
    next.hello().await.unwrap();
    assert!(matches!(next.subscribe(1, "again").await, Control::Subscribed(_)));
}

/// Sends a large message without its last byte over QUIC. The broker has no room for most of these messages and does
/// not read them.
async fn begin(mut peer: Peer) -> Peer {
    let whole = publish(Class::Tele, b"large", b"", &vec![7; 1 << 20]);
    // Bytes beyond the flow-control windows are not sent.
    let _ = tokio::time::timeout(Duration::from_secs(2), peer.send_bytes(&whole[..whole.len() - 1])).await;
    peer
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_bytes_of_quic_sessions_are_charged_to_their_tenant() {
    let fabric = Fabric::new();
    let node = Process::start_with(&fabric, REGION_A, &[("memory_bytes", &NODE_BYTES.to_string())], &[]);
    let before = resident(node.child.id());
    let mut most = 0;
    // All sessions open before the first one sends. Otherwise their number depends on how many messages are charged by
    // then.
    let tls = tls_of(&fabric, Some(&fabric.agent("alice")), NATIVE);
    let mut admitted = Vec::new();
    for _ in 0..150 {
        let mut peer = Peer::quic(node.at.native_quic, tls.clone()).await.unwrap();
        if peer.hello().await.is_ok() {
            admitted.push(peer);
        }
    }
    let open = admitted.len();
    let sessions: Vec<_> = admitted.into_iter().map(|peer| tokio::spawn(begin(peer))).collect();
    eventually("the sessions to have sent", async || {
        most = most.max(resident(node.child.id()).saturating_sub(before));
        sessions.iter().all(tokio::task::JoinHandle::is_finished).then_some(())
    })
    .await;
    for session in sessions {
        session.await.unwrap();
    }
    println!("{open} sessions, {} MiB more resident", most / MIB);
    // One identity may reserve half as much as its tenant.
    assert!((25..60).contains(&open), "{open} sessions");
    bounds::check!(most < NODE_BYTES, "{} MiB", most / MIB);
}
