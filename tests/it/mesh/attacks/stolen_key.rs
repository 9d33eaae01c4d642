//! Stolen key of a broker. Link state signed with it becomes invalid with the certificate, at every broker and without
//! a restart. Also a broker with a wrong clock.
//!
//! tier: complete

use std::sync::Arc;

use glocal_client::Publish;
use glocal_config::Config;
use glocal_core::access::identity::leaf_name;
use glocal_core::limits::INCARNATION_AHEAD_MS_MAX;
use glocal_core::mesh::topology::{
    Consent, LinkCrypto, LinkMessage, LinkRecord, LinkState, LinkStatement, ObserverRecord,
};
use glocal_core::name::Class;
use glocal_engine::shared::link_state::to_wire;
use glocal_node::context::edges::status::Failure;
use glocal_node::trust::{NodeLinkCrypto, admit_by};
use glocal_os::clock::unix_ms;
use glocal_wire::control::{Control, EdgeExclusion, Presence};

use crate::fixtures::{label, node};
use crate::support::bridge::{Hostile, Opening, announce};
use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Local, Mesh, REGION_A};
use crate::support::peer::frame;
use crate::support::{eventually, message};

const EDGE: &str = "global-region-a";
const EVERYBODY: Opening<'static> =
    Opening { node: REGION_A, edge: EDGE, tenants: &["tenantA", "tenantB", "cresco-system"] };

/// Returns link state signed with region a's stolen key, with the highest possible incarnation and epoch.
fn lies(fabric: &Fabric, incarnation: u64) -> Vec<Control> {
    let state = ("state_dir".to_owned(), "thief".to_owned());
    let loaded = Config::load(&fabric.config(REGION_A), &[state], []).unwrap_or_else(|error| panic!("{error}"));
    let trust = glocal_node::prepare(loaded.config).unwrap_or_else(|error| panic!("{error}")).trust;
    let identity = Arc::clone(&trust.now());
    let name = label("trial");
    let edge = label(EDGE);
    let crypto =
        NodeLinkCrypto::generate(&name, identity.identity(), incarnation, admit_by(move || trust.now())).unwrap();
    let consent = |bytes: &[u8]| Consent { incarnation, signature: crypto.sign(bytes) };
    let node = node(REGION_A);
    let down = consent(&LinkStatement::Down.signed_bytes(&name, &edge, incarnation, incarnation));
    let observes = consent(&ObserverRecord::signed_bytes(&name, &node, incarnation, u64::MAX, true));
    let records = [
        LinkRecord::Key(crypto.own_key()),
        LinkRecord::State { edge, state: LinkState::Down { epoch: incarnation, by: 1, end: down } },
        LinkRecord::Observer(ObserverRecord { node, seq: u64::MAX, present: true, end: observes }),
    ];
    records.into_iter().map(|record| to_wire(LinkMessage::Record(record))).collect()
}

/// Returns the serial number of a broker's certificate in the form used in plans.
fn serial(fabric: &Fabric, node: &str) -> String {
    let leaf = leaf_name(&fabric.node_credential(node).chain[0]).unwrap();
    glocal_core::text::hex(&leaf.serial)
}

/// Returns the incarnation of region a's broker that another broker knows.
fn known_incarnation(at: &Local) -> u64 {
    let shared = &at.0.context().shared;
    let region_a = shared.brokers().index(&node(REGION_A)).unwrap();
    shared.tenant("tenantA").unwrap().table().routes().incarnation(region_a)
}

async fn publishes(from: &Local, to: &Local, fabric: &Fabric, agents: [&str; 2]) {
    let [sender, reader] = [fabric.client(from.at(), agents[0]).await, fabric.client(to.at(), agents[1]).await];
    let mut news = reader.subscribe("news", None).await.unwrap();
    from.knows_filters("tenantA", 1).await;
    let publish = Publish { class: Some(Class::Ctrl), ack: true, ..Publish::new("news", "again") };
    sender.publish_with(publish).await.unwrap();
    assert_eq!(message(&mut news).await.payload(), b"again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_reconnects_once_its_stolen_key_is_revoked_and_replaced() {
    let fabric = Fabric::new();
    let Mesh { global, a, b } = Mesh::start(&fabric).await;
    b.knows_way_to(&a, "tenantA").await;
    a.0.leave().await;

    let mut thief = Hostile::open(&fabric, GLOBAL, global.at().bridge, &EVERYBODY).await;
    let incarnation = unix_ms() + INCARNATION_AHEAD_MS_MAX - 60_000;
    for lie in lies(&fabric, incarnation) {
        thief.control.send(frame(lie).freeze()).await.unwrap();
    }
    let mut said = announce(&[REGION_A, GLOBAL], "tenantA", "region-a", "eve");
    let of_hello = u64::MAX / 2;
    let present = Presence { origin: 1, incarnation: of_hello, seq: u64::MAX, present: true };
    let cut = EdgeExclusion { origin: 1, incarnation: of_hello, seq: u64::MAX, edge: EDGE.to_owned(), excluded: true };
    for control in [Control::from(present), cut.into()] {
        control.encode_into(&mut said).unwrap();
    }
    thief.lane("tenantA", Class::Ctrl, &said).await;
    global.knows_present("tenantA", 1).await;
    eventually("the thief to be believed by those who are no neighbours", async || {
        (known_incarnation(&b) == incarnation).then_some(())
    })
    .await;

    // The operator revokes the certificate and issues another one. Only region a's broker is restarted.
    let revoked = serial(&fabric, REGION_A);
    for file in ["node.pem", "node.key"] {
        std::fs::remove_file(fabric.node_dir(REGION_A).join(file)).unwrap();
    }
    fabric.edit_plan(|plan| {
        plan + &format!("\n[[revocation]]\ntenant = \"operator\"\nregion = \"region-a\"\nserial = \"{revoked}\"\n")
    });
    thief.closed().await;
    for node in [&global, &b] {
        eventually("the thief's word to be forgotten", async || (known_incarnation(node) == 0).then_some(())).await;
        node.knows_present("tenantA", 0).await;
    }
    fabric.point(REGION_A, global.at().bridge);
    let a = Local::start(&fabric, REGION_A).await;
    assert!(a.0.context().shared.incarnation() < incarnation);
    a.up(EDGE).await;
    a.knows_way_to(&b, "tenantA").await;
    b.knows_way_to(&a, "tenantA").await;
    publishes(&a, &b, &fabric, ["alice", "anna"]).await;
    publishes(&b, &a, &fabric, ["anna", "alice"]).await;
    assert_eq!(global.metric("glocal_duplicate_nodes_total", &[]).await, 0);
}

/// The clock was three days ahead at the start and has been corrected since. Neighbours refuse the incarnation with a
/// reason, and the broker chooses an earlier one.
#[tokio::test(flavor = "multi_thread")]
async fn a_broker_started_with_its_clock_ahead_begins_an_earlier_incarnation() {
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    fabric.point(REGION_A, global.at().bridge);
    let state = fabric.node_dir(REGION_A).join("state");
    std::fs::create_dir_all(&state).unwrap();
    let ahead = unix_ms() + 3 * 86_400_000;
    std::fs::write(state.join("incarnation"), ahead.to_string()).unwrap();
    let a = Local::start(&fabric, REGION_A).await;
    assert!(a.0.context().shared.incarnation() > ahead);
    eventually("an earlier incarnation", async || (a.0.context().shared.incarnation() < ahead).then_some(())).await;
    a.knows_way_to(&global, "tenantA").await;
    global.knows_way_to(&a, "tenantA").await;
    for node in [&a, &global] {
        assert!(node.edge(EDGE).failures(Failure::Clock) > 0, "{}", node.at().node);
    }
}
