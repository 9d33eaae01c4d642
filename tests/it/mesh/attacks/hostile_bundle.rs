//! Broker with a valid certificate that sends false bundles (attack 22). They are verified, refused and counted. Parts
//! that were not requested close the bridge.
//!
//! tier: complete

use glocal_core::limits::BUNDLE_VERSION_STEP as STEP;
use glocal_engine::limits::ALLOWED_UPDATES_PER_MINUTE_MAX;
use glocal_wire::bundle::Envelope;
use glocal_wire::control::{AllowedUpdate, BundleNotice, BundlePart};

use crate::support::bridge::{Hostile, Opening};
use crate::support::eventually;
use crate::support::fabric::{Fabric, Shape};
use crate::support::node::{GLOBAL, Local, REGION_A};
use crate::support::peer::frame;

const EDGE: &str = "global-region-a";
const REGION: Opening<'static> = Opening { node: REGION_A, edge: EDGE, tenants: &["tenantA"] };

/// Starts the global broker, and opens a bridge to it as hostile region a.
pub(crate) async fn attacked(fabric: &Fabric) -> (Local, Hostile) {
    let global = Local::start(fabric, GLOBAL).await;
    let hostile = Hostile::open(fabric, GLOBAL, global.at().bridge, &REGION).await;
    global.up(EDGE).await;
    (global, hostile)
}

fn digest(bytes: &[u8]) -> [u8; 32] {
    aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes).as_ref().try_into().unwrap()
}

/// Returns the signed head for the global broker in its wire form, and its digest.
pub(crate) fn head_of(fabric: &Fabric) -> (Vec<u8>, [u8; 32]) {
    let file = std::fs::read(fabric.node_dir(GLOBAL).join("bundle.glocal")).unwrap();
    let envelope = Envelope { sections: Vec::new(), ..Envelope::decode(&file).unwrap() };
    let digest = digest(&envelope.head);
    (envelope.encode().unwrap(), digest)
}

/// Announces `version` as the version in use, and sends `bytes` as its head without waiting for the request.
pub(crate) async fn tell(hostile: &Hostile, version: u64, digest: [u8; 32], bytes: Vec<u8>) {
    hostile.control.send(frame(BundleNotice { epoch: 1, version, digest }).freeze()).await.unwrap();
    let total = u32::try_from(bytes.len()).unwrap();
    for (part, offset) in bytes.chunks(1000).zip((0u32..).step_by(1000)) {
        let body = BundlePart { digest, total, offset, bytes: part.to_vec() };
        hostile.control.send(frame(body).freeze()).await.unwrap();
    }
}

pub(crate) async fn refused(global: &Local, reason: &str) {
    global.counts("glocal_bundle_refused_total", &[&format!("reason=\"{reason}\"")], 1).await;
}

/// RB-21: signed heads with an older version, from another issuer, or with a version that already exists.
#[tokio::test(flavor = "multi_thread")]
async fn older_forged_and_equivocating_heads_are_refused_by_name_and_change_nothing() {
    let fabric = Fabric::new();
    let (first, first_digest) = head_of(&fabric);
    let twin = fabric.fork();
    twin.edit_plan(|text| text + "\n[[tenant]]\nid = \"more\"\nregions = []\n");
    fabric.reshape(&Shape { edge_tenants: ["\"*\"", "\"tenantA\""], ..Shape::default() });
    let (global, hostile) = attacked(&fabric).await;
    let bundle = || global.0.context().shared.bundle();
    assert_eq!(bundle(), (1, STEP));
    // Invented head with the highest version.
    tell(&hostile, u64::MAX, [7; 32], vec![9; 5000]).await;
    refused(&global, "malformed").await;
    // Valid old head, announced as a newer one.
    tell(&hostile, STEP + 1, first_digest, first).await;
    refused(&global, "older").await;
    // Valid head with another signature.
    let (genuine, _) = head_of(&fabric);
    let mut forged = Envelope::decode(&genuine).unwrap();
    forged.signature = vec![1; 64];
    let forged_digest = [8; 32];
    tell(&hostile, STEP + 2, forged_digest, forged.encode().unwrap()).await;
    refused(&global, "signature").await;
    assert_eq!(global.metric("glocal_bundle_alarms_total", &[]).await, 0);
    // Two valid heads with the same version. The first is kept, and an alarm is raised.
    let (other, other_digest) = head_of(&twin);
    tell(&hostile, STEP, other_digest, other).await;
    refused(&global, "equivocation").await;
    global.counts("glocal_bundle_alarms_total", &[], 1).await;
    assert_eq!(global.metric("glocal_bundle_alarms_total", &[]).await, 1);
    assert_eq!(bundle(), (1, STEP));
    assert!(global.edge(EDGE).edge().is_up(), "a rumour is no fault");
    assert!(global.0.context().shared.tenants().by_id("more").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn unrequested_parts_and_endless_changes_cost_the_bridge() {
    let fabric = Fabric::new();
    let (global, hostile) = attacked(&fabric).await;
    let part = BundlePart { digest: [5; 32], total: 1 << 20, offset: 0, bytes: vec![0; 1000] };
    hostile.control.send(frame(part).freeze()).await.unwrap();
    assert_eq!(hostile.closed().await, "fault");
    eventually("the bridge to go", async || (!global.edge(EDGE).edge().is_up()).then_some(())).await;
    let hostile = Hostile::open_as(&fabric, GLOBAL, global.at().bridge, &REGION, 2).await;
    global.up(EDGE).await;
    for generation in 0..=u64::from(ALLOWED_UPDATES_PER_MINUTE_MAX) {
        let macs = vec![[u8::try_from(generation % 200).unwrap(); 16]];
        let update = AllowedUpdate { generation, epoch: 1, version: 1, macs, last: true };
        // The connection may be closed before the last frame.
        let _ = hostile.control.send(frame(update).freeze()).await;
    }
    assert_eq!(hostile.closed().await, "handshake");
    assert_eq!(global.edge(EDGE).edge().effective().len(), 0);
}
