//! Tests of the receiving half of a bridge, with honest and hostile peers.

use bytes::BytesMut;
use glocal_core::control::RecordError;
use glocal_core::count::Drop as DropReason;
use glocal_wire::control::{AnnounceBroker, AnnounceSender, ForgetHandles, Ping, Presence, PresenceEnd, Ready, Routed};

use super::*;
use crate::driver::Outcome;
use crate::limits::HOPS_MAX;
use crate::testing::{
    Client, NODES, NOW, Node, Relayed, arrive, encode, in_group, messages, publish, reset, slice, subscribe,
};

mod behind;
mod chunks;
mod confined;
mod hostile;
mod prepared;

/// Handles as in [`announce`]: the brokers' indexes in [`NODES`], and two senders.
const GLOBAL: u32 = 0;
const REGION_A: u32 = 1;
const REGION_B: u32 = 2;
const SENDER: u32 = 40;
const OTHER_SENDER: u32 = 41;

fn broker(handle: u32, node: &str) -> BytesMut {
    encode(&AnnounceBroker { handle, node: node.into(), incarnation: 7 }.into())
}

fn sender(handle: u32, tenant: &str) -> BytesMut {
    let agent = Some(format!("agent{handle}"));
    let region = Some("region-b".into());
    encode(
        &AnnounceSender { handle, session: u64::from(handle), tenant: tenant.into(), region, agent, uid: "0".into() }
            .into(),
    )
}

fn announce() -> BytesMut {
    let mut out = BytesMut::new();
    for (handle, node) in (0..).zip(NODES) {
        out.unsplit(broker(handle, node));
    }
    out.unsplit(sender(SENDER, "tenantA"));
    out.unsplit(sender(OTHER_SENDER, "tenantA"));
    out
}

/// Returns a message of region-b to `targets` with the sequence number `seq`.
fn relayed<'r>(seq: u64, targets: &'r [(u32, &'r [&'r str])]) -> Relayed<'r> {
    Relayed {
        class: Class::Live,
        hops: 1,
        seq,
        origin: REGION_B,
        sender: SENDER,
        targets,
        name: "x.y",
        reply: "",
        payload: b"p",
        reply_token: Some(1),
        is_again: false,
    }
}

/// Returns region-a with its bridge to the global broker up, a subscriber to everything, and an open `live` lane of
/// tenantA.
fn region_a() -> (Node, Client, LaneReader) {
    let mut node = Node::new(1);
    node.up(0, 0);
    let mut client = node.client("tenantA", "alice");
    client.say(&mut node, subscribe(1, ">"));
    let mut reader = node.reader(0);
    arrive(&mut node, &mut reader, &slice(1, Some((Class::Live, "tenantA")), &announce())).unwrap();
    (node, client, reader)
}

/// Returns the global broker with both bridges up, and a reader of the bridge of `edge`.
fn global(edge: usize) -> (Node, LaneReader) {
    let mut node = Node::new(0);
    node.up(0, 0);
    node.up(1, 0);
    let reader = node.reader(edge);
    (node, reader)
}

fn drops(node: &Node, tenant: &str, reason: DropReason) -> u64 {
    let tenant = node.tenant(tenant);
    Class::ALL.iter().map(|class| tenant.counters().class(*class).drops(reason)).sum()
}

/// Returns the number of copies in `live` that the node reports to their origin as arrived.
fn received(node: &Node) -> u64 {
    node.tenant("tenantA").loss_reports().received(Class::Live, BrokerIndex(REGION_B), 7)
}

fn refused(node: &Node) -> u64 {
    node.link(0).edge().refused.value()
}

const OWN: &[(u32, &[&str])] = &[(REGION_A, &[])];

#[test]
fn a_message_for_this_broker_is_delivered_once_with_its_true_sender() {
    let (mut node, mut client, mut reader) = region_a();
    for seq in [1, 2, 2, 1, 5, 4] {
        arrive(&mut node, &mut reader, &slice(1, None, &relayed(seq, OWN).encode())).unwrap();
    }
    let got = client.read();
    assert_eq!(messages(&got).len(), 3, "1, 2 and 5");
    assert!(format!("{got:?}").contains("region-b/agent40"));
    assert_eq!(drops(&node, "tenantA", DropReason::Late), 3);
    assert_eq!(received(&node), 3, "the origin counts a late copy as lost");
    assert_eq!(refused(&node), 0, "late is no lie");
    let other = Relayed { sender: OTHER_SENDER, ..relayed(1, OWN) };
    arrive(&mut node, &mut reader, &slice(1, None, &other.encode())).unwrap();
    assert_eq!(messages(&client.read()).len(), 1, "numbers are per sender");
}

#[test]
fn targets_over_several_frames_of_one_message_are_all_served() {
    let (mut node, mut reader) = global(1);
    let mut client = node.client("tenantA", "alice");
    client.say(&mut node, subscribe(1, ">"));
    let frames = [REGION_A, GLOBAL, GLOBAL].map(|target| relayed(1, &[(target, &[])]).encode());
    let lane = [announce().to_vec(), frames.concat()].concat();
    arrive(&mut node, &mut reader, &slice(1, Some((Class::Live, "tenantA")), &lane)).unwrap();
    assert_eq!(messages(&client.read()), ["x.y=p"]);
    let counters = node.tenant("tenantA");
    assert_eq!(counters.counters().class(Class::Live).relayed_out.value(), 1);
    assert_eq!(drops(&node, "tenantA", DropReason::Late), 1);
}

#[test]
fn groups_are_served_by_one_member_each_and_members_take_turns() {
    let (mut node, mut plain, mut reader) = region_a();
    let mut workers: Vec<_> = (0..3).map(|i| node.client("tenantA", &format!("w{i}"))).collect();
    for worker in &mut workers {
        worker.say(&mut node, in_group(1, "x.*", "w"));
    }
    let mut lane = BytesMut::new();
    for seq in 1..=9 {
        lane.unsplit(relayed(seq, &[(REGION_A, &["w", "nobody"])]).encode());
    }
    arrive(&mut node, &mut reader, &slice(1, None, &lane)).unwrap();
    let served: Vec<usize> = workers.iter_mut().map(|w| messages(&w.read()).len()).collect();
    assert_eq!(served, [3, 3, 3], "within one chunk, too");
    assert_eq!(messages(&plain.read()).len(), 9);
    assert_eq!(drops(&node, "tenantA", DropReason::NoMember), 9);
}

#[test]
fn transit_splits_the_list_and_never_sends_back() {
    let (mut node, mut reader) = global(1);
    let lane = [announce(), relayed(1, &[(REGION_A, &["g"]), (REGION_B, &[])]).encode()].concat();
    arrive(&mut node, &mut reader, &slice(1, Some((Class::Live, "tenantA")), &lane)).unwrap();
    assert_eq!(drops(&node, "tenantA", DropReason::BadTarget), 1);
    assert_eq!(node.link(1).edge().refused.value(), 1);
    node.link(0).inbox().with(|lanes| assert!(lanes.sched().backlog_bytes() > 0));
    node.link(1).inbox().with(|lanes| assert_eq!(lanes.sched().backlog_bytes(), 0));
    // TenantB may not be forwarded to region-a, even if the target list says so.
    let lane = [announce(), relayed(1, &[(REGION_A, &[])]).encode()].concat();
    node.link(0).inbox().with(|lanes| lanes.clear(&node.shared.tenants()));
    arrive(&mut node, &mut reader, &slice(2, Some((Class::Live, "tenantB")), &lane)).unwrap();
    node.link(0).inbox().with(|lanes| assert_eq!(lanes.sched().backlog_bytes(), 0));
    assert_eq!(drops(&node, "tenantB", DropReason::NoRoute), 1);
}

#[test]
fn replies_find_their_way_back_without_interest() {
    let (mut node, mut worker, mut reader) = region_a();
    let request = Relayed { reply: "_INBOX.1.r", ..relayed(1, OWN) };
    arrive(&mut node, &mut reader, &slice(1, None, &request.encode())).unwrap();
    assert_eq!(messages(&worker.read()), ["x.y=p"]);
    worker.send(&mut node, &publish(None, None, "_INBOX.1.r", "", b"answer"));
    let link = node.link(0);
    link.inbox().with(|lanes| assert!(lanes.sched().backlog_bytes() > 0, "towards region-b"));
    assert_eq!(node.tenant("tenantA").counters().class(Class::Live).relayed_out.value(), 1);
}

#[test]
fn a_maximum_reached_by_far_messages_ends_the_subscription() {
    use glocal_wire::control::Unsubscribe;
    let (mut node, mut client, mut reader) = region_a();
    client.say(&mut node, Unsubscribe { sid: 1, max: Some(2) }.into());
    for seq in 1..=4 {
        arrive(&mut node, &mut reader, &slice(1, None, &relayed(seq, OWN).encode())).unwrap();
    }
    assert_eq!(messages(&client.read()).len(), 2);
    assert_eq!(node.driver.control().subscription_count(), 0);
    assert_eq!(node.tenant("tenantA").table().filters(), 0);
}

#[test]
fn records_go_to_the_control_half_in_the_lanes_tenant() {
    let (mut node, _client, mut reader) = region_a();
    let presence = |origin| encode(&Presence { origin, incarnation: 7, seq: 1, present: true }.into());
    let lane = [announce(), presence(REGION_B), presence(REGION_A), encode(&PresenceEnd { sent: 1 }.into())].concat();
    let outcomes = arrive(&mut node, &mut reader, &slice(2, Some((Class::Ctrl, "tenantA")), &lane)).unwrap();
    let own = Outcome::RecordRefused(RecordError::Origin);
    assert_eq!(outcomes, [Outcome::Done, own, Outcome::Done], "this broker speaks for itself");
    let present = |tenant| node.driver.control().present(node.tenant(tenant).key());
    assert_eq!(present("tenantA"), [BrokerIndex(REGION_B)]);
    assert!(present("tenantB").is_empty());
}

#[test]
fn late_messages_over_another_path_are_not_delivered() {
    let (mut node, mut client, mut old) = region_a();
    let mut new = node.reader(0);
    arrive(&mut node, &mut new, &slice(1, Some((Class::Live, "tenantA")), &announce())).unwrap();
    let mut say = |node: &mut Node, reader: &mut LaneReader, seq: u64| {
        arrive(node, reader, &slice(1, None, &relayed(seq, &[(REGION_A, &[])]).encode())).unwrap();
        messages(&client.read()).len()
    };
    assert_eq!(say(&mut node, &mut old, 1), 1);
    assert_eq!(say(&mut node, &mut new, 3), 1);
    assert_eq!(say(&mut node, &mut old, 2), 0, "the old way was slower");
    assert_eq!(drops(&node, "tenantA", DropReason::Late), 1);
    assert_eq!(say(&mut node, &mut old, 4), 1);
    assert_eq!(say(&mut node, &mut new, 4), 0, "a repeat");
}
