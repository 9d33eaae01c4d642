//! MQTT sessions at one broker. Those with stores and with several brokers are tested beside acknowledged delivery.

use std::sync::Arc;

use glocal_core::access::bundle::{AgentRule, Section};
use glocal_core::access::naming::NamingMode;
use glocal_core::count::Drop as DropReason;
use glocal_core::limits::SLOW_CONSUMER_MS_MAX;
use glocal_core::name::Class;

use super::testing::{Device, Hello, V3, V5};
use super::{DisconnectKind, MqttEnd};
use crate::fixtures::filter;
use crate::limits::{MQTT_NARROWED_MAX, SHARED_PAYLOAD_BYTES_MIN};
use crate::testing::{Got, Node, messages, publish, subscribe};

const NONE: [&str; 0] = [];
const KEPT: Hello<'_> = Hello { is_clean: false, id: "kept", ..V3 };

fn node() -> Node {
    let mut node = Node::new(1);
    node.end_startup();
    node
}

fn drops(node: &Node, class: Class, reason: DropReason) -> u64 {
    node.tenant("tenantA").counters().class(class).drops(reason)
}

fn add_rule(node: &Node, deny: bool, write: bool, names: &str) {
    let mut section = Section::clone(&node.tenant("tenantA").section());
    let rule = AgentRule { region: None, agent: None, deny, write, filter: filter(names), fleet: Default::default() };
    section.rules.push(rule.for_fleet(false));
    node.shared.tenants().renew([Arc::new(section)]).unwrap();
    node.name_as(NamingMode::Namespaced);
}

#[test]
fn devices_and_other_clients_share_the_names_of_their_tenant_and_no_others() {
    let node = &mut node();
    node.name_as(NamingMode::Transition);
    let mut device = Device::with(node, V3, &[("#", 1)]);
    let mut foreign = Device::with(node, Hello { tenant: "tenantB", ..V3 }, &[("#", 1), ("T/tenantA/#", 1)]);
    let mut native = node.client("tenantA", "bob");
    native.say(node, subscribe(1, ">"));
    let large = format!("big={}", "x".repeat(SHARED_PAYLOAD_BYTES_MIN));
    // Later messages of a topic use prepared copies.
    for message in ["a/b=1", "a/b=2", "a/b=3", "T/tenantB/live/x=4", "region-a_bob=5", &large] {
        assert_eq!(device.publish(node, message, 0, 0), [message]);
    }
    assert_eq!(messages(&native.read()), ["a.b=1", "a.b=2", "a.b=3", "%54.tenantB.live.x=4", "region-a_bob=5", &large]);

    for (class, name) in
        [(Class::Tele, "t"), (Class::Bulk, "spBv1//0.x"), (Class::Live, "a+b"), (Class::Live, "$KV.b.k")]
    {
        native.send(node, &publish(Some(class), None, name, "", b"?"));
    }
    assert_eq!(device.read(node), ["t=?", "spBv1.0/x=? q1 #1"]);
    assert_eq!((drops(node, Class::Live, DropReason::NoTopic), foreign.read(node)), (1, vec![]));
}

#[test]
fn qos_2_is_published_once_and_overlapping_subscriptions_get_one_message() {
    let node = &mut node();
    let mut reader = Device::with(node, V5, &[("b", 0)]);
    reader.subscribe(node, "a/#", 1, b"\x0b\x07");
    reader.subscribe(node, "+", 2, b"\x0b\x07");
    let mut writer = Device::with(node, V3, &[]);
    for _ in 0..2 {
        assert_eq!(writer.publish(node, "a=1", 2, 9), ["PUBREC #9"]);
    }
    assert_eq!(writer.send(node, b"\x62\x02\0\x09"), ["PUBCOMP #9"]);
    assert_eq!(reader.read(node), [r"a=1 q2 #1 [\x0b\x07\x0b\x07]"]);
    assert_eq!(reader.send(node, b"\x50\x02\0\x01\x70\x02\0\x01\x50\x02\0\x01"), ["PUBREL #1", "PUBREL #1 92"]);

    assert_eq!([reader.unsubscribe(node, "+"), reader.unsubscribe(node, "+")].concat(), ["UNSUBACK 00", "UNSUBACK 11"]);
    assert_eq!(
        [writer.publish(node, "a/x=2", 2, 9), writer.publish(node, "b=3", 1, 1)].concat(),
        ["PUBREC #9", "PUBACK #1"]
    );
    assert_eq!(reader.read(node), [r"a/x=2 q1 #2 [\x0b\x07]", "b=3"], "the lanes are merged by arrival");
}

#[test]
fn another_message_with_an_unreleased_id_is_new() {
    let node = &mut node();
    let mut reader = Device::with(node, V3, &[("a", 0)]);
    let mut writer = Device::with(node, V5, &[]);
    writer.publish(node, "a=1", 2, 9);
    writer.repeat(node, "a=2", 2, 9);
    writer.repeat(node, "a=2", 2, 9);
    assert_eq!(writer.publish_with(node, "a=2", 2, 9, b"\x26\0\x01k\0\0"), ["PUBREC #9"]);
    assert_eq!(reader.read(node), ["a=1", "a=2", "a=2"]);
}

#[test]
fn properties_aliases_and_requests_pass_between_protocols() {
    let node = &mut node();
    let mut device = Device::with(node, V5, &[("a", 0), ("quiet", 4)]);
    let mut native = node.client("tenantA", "bob");
    native.say(node, subscribe(1, "_INBOX.r"));
    let sent = b"\x02\0\0\0\x09\x08\0\x03r/s\x09\0\x01\xff\x26\0\x01k\0\x01v";
    let with_alias = [&sent[..], b"\x23\0\x02"].concat();
    assert_eq!(device.publish_with(node, "a=1", 0, 0, &with_alias), [format!("a=1 [{}]", sent.escape_ascii())]);
    assert_eq!(device.publish_with(node, "=2", 0, 0, b"\x23\0\x02"), ["a=2"]);
    assert_eq!(device.publish(node, "quiet=own", 0, 0), NONE);

    native.send(node, &publish(None, None, "quiet", "_INBOX.r", b"?"));
    assert_eq!(device.read(node), [r"quiet=? [\x08\x00\x08_INBOX/r]"]);
    device.publish(node, "_INBOX/r=answer", 0, 0);
    assert!(matches!(&native.read()[..], [Got::Message { sender, .. }] if sender == "region-a/alice"));
    assert_eq!(device.publish_with(node, "=3", 0, 0, b"\x23\0\x0b"), ["DISCONNECT 94"]);
}

#[test]
fn a_bridge_gets_no_echo_and_a_shared_subscription_each_message_once() {
    let node = &mut node();
    let mut bridge = Device::with(node, Hello { level: 0x84, ..V3 }, &[("#", 0)]);
    let mut members = ["one", "two"].map(|id| Device::with(node, Hello { id, ..V5 }, &[("$share/g/a/#", 0)]));
    for message in ["a=1", "a=2", "a/b=3", "a/b=4"] {
        assert_eq!(bridge.publish(node, message, 0, 0), NONE);
    }
    assert_eq!(members.each_mut().map(|member| member.read(node).len()), [2, 2]);
    // This tenant has no home.
    Device::with(node, Hello { id: "other", ..V3 }, &[]).publish(node, "!c=5", 0, 0);
    assert_eq!((bridge.read(node), drops(node, Class::Ctrl, DropReason::NotRetained)), (vec!["!c=5".to_owned()], 1));
    assert_eq!(members[0].publish(node, "!c=6", 0, 0), ["DISCONNECT 9a"]);
}

#[test]
fn a_member_that_skips_topics_with_a_dollar_takes_none_from_its_group() {
    let node = &mut node();
    let mut members = [("all", "$share/g/#"), ("cloud", "$share/g/$aws/#")]
        .map(|(id, filter)| Device::with(node, Hello { id, ..V5 }, &[(filter, 0)]));
    let mut sensor = Device::with(node, V3, &[]);
    for message in ["$aws/x=1", "$aws/x=2", "$aws/x=3", "$aws/x=4"] {
        sensor.publish(node, message, 0, 0);
    }
    assert_eq!(members.each_mut().map(|member| member.read(node).len()), [0, 4]);
}

#[test]
fn a_refusal_is_never_acknowledged() {
    let node = &mut node();
    add_rule(node, false, true, "open.>");
    add_rule(node, false, false, "open.>");
    let mut new = Device::with(node, V5, &[("open/#", 1)]);
    assert_eq!(
        [new.subscribe(node, "shut/#", 1, b""), new.subscribe(node, "$SYS/#", 1, b"")].concat(),
        ["SUBACK 87"; 2]
    );
    assert_eq!(
        [new.publish(node, "shut=1", 2, 1), new.publish(node, "$JS/API/INFO=", 1, 2)].concat(),
        ["PUBREC #1 87", "PUBACK #2 87"]
    );
    assert_eq!(new.publish_with(node, "open/a=1", 1, 3, b"\x08\0\x04shut"), ["PUBACK #3 87"]);
    assert_eq!(new.publish_with(node, "open/a=1", 1, 4, b"\x26\0\x06Nats-X\0\0"), ["PUBACK #4 83"]);
    assert_eq!(new.publish(node, "open/a=2", 2, 1), ["PUBREC #1", "open/a=2 q1 #1"], "the id of a refusal is free");

    let mut old = Device::with(node, V3, &[]);
    assert_eq!(old.subscribe(node, "shut/#", 1, b""), ["SUBACK 80"]);
    assert_eq!((old.publish(node, "shut=1", 0, 0), old.end.is_some()), (vec![], false));
    assert_eq!((old.publish(node, "shut=1", 1, 1), old.session.is_over()), (vec![], true));
    assert_eq!(Device::open(node, Hello { will: Some(("shut", b"")), ..V3 }).read(node), ["CONNACK 00 05"]);
    assert_eq!(Device::open(node, Hello { id: "", ..KEPT }).read(node), ["CONNACK 00 02"]);
    assert_eq!(new.publish(node, "open/+=1", 0, 0), ["DISCONNECT 82"]);
}

#[test]
fn a_wide_filter_gets_the_topics_of_its_clients_rules_once() {
    let node = &mut node();
    let mut writer = Device::with(node, Hello { agent: "app", ..V3 }, &[]);
    for names in ["orders.{agent}", "hall.*.{agent}", "hall.a.*", "hall.a.b", "_INBOX.>", "%24aws.>", "shut.x"] {
        add_rule(node, false, false, names);
    }
    add_rule(node, true, false, "shut.>");
    let mut all = Device::with(node, V5, &[]);
    assert_eq!(all.subscribe(node, "#", 0, b"\x0b\x07"), ["SUBACK 00"]);
    let mut own = Device::with(node, Hello { agent: "bob", ..V3 }, &[("orders/bob/#", 0)]);
    for topic in ["orders/alice", "orders/bob", "hall/a/alice", "hall/b/bob", "$aws/x", "shut/x"] {
        writer.publish(node, &format!("{topic}="), 0, 0);
    }
    assert_eq!(all.read(node), [r"orders/alice= [\x0b\x07]", r"hall/a/alice= [\x0b\x07]"]);
    assert_eq!(own.read(node), ["orders/bob="]);

    let routed = |node: &Node| {
        let mut filters = Vec::new();
        node.tenant("tenantA").table().walk(|filter, _| {
            filters.extend((!filter.starts_with("inbox.")).then(|| filter.to_owned()));
            std::ops::ControlFlow::Continue(())
        });
        filters.sort_unstable();
        filters
    };
    assert_eq!(routed(node), ["hall.*.alice", "hall.a.*", "orders.alice", "orders.bob"]);
    all.unsubscribe(node, "#");
    assert_eq!(routed(node), ["orders.bob"]);

    assert_eq!(all.subscribe(node, "shut/+", 0, b""), ["SUBACK 87"]);
    for number in 0..=MQTT_NARROWED_MAX {
        add_rule(node, false, false, &format!("many.{number}"));
    }
    assert_eq!(
        [all.subscribe(node, "many/+", 0, b""), all.subscribe(node, "many/7", 0, b"")].concat(),
        ["SUBACK 97", "SUBACK 00"]
    );
}

#[test]
fn the_members_of_a_wide_share_get_only_their_own_topics_and_miss_none() {
    let node = &mut node();
    add_rule(node, false, false, "orders.{agent}");
    let mut members = ["one", "two"].map(|agent| Device::with(node, Hello { agent, ..V3 }, &[("$share/g/#", 0)]));
    let mut writer = Device::with(node, V3, &[]);
    for message in ["orders/one=1", "orders/one=2", "orders/two=3", "orders/two=4"] {
        writer.publish(node, message, 0, 0);
    }
    let read = members.each_mut().map(|member| member.read(node));
    assert_eq!(read, [["orders/one=1", "orders/one=2"], ["orders/two=3", "orders/two=4"]]);
}

#[test]
fn a_publisher_of_qos_1_waits_for_its_rate() {
    let node = &mut node();
    let mut device = Device::with(node, V3, &[]);
    node.limit_messages("tenantA", 2);
    let answers =
        |node: &mut Node, device: &mut Device| (1..=4).flat_map(|id| device.publish(node, "a=1", 1, id)).count();
    let at_once = answers(node, &mut device);
    assert!((1..4).contains(&at_once), "{at_once}");
    let later = (0..4).map(|_| {
        node.now = node.now.plus_millis(500);
        device.read(node).len()
    });
    assert_eq!(at_once + later.sum::<usize>(), 4);
}

#[test]
fn receive_maximum_holds_back_only_reliable_messages_and_a_client_that_never_answers_is_given_up() {
    let node = &mut node();
    let mut reader = Device::with(node, Hello { properties: b"\x21\0\x02", ..V5 }, &[("a", 1)]);
    let mut writer = Device::with(node, V3, &[]);
    for (message, qos) in [("a=1", 1), ("a=2", 1), ("a=3", 1), ("a=4", 1)] {
        writer.publish(node, message, qos, 1);
    }
    assert_eq!(reader.read(node), ["a=1 q1 #1", "a=2 q1 #2"]);
    writer.publish(node, "a=live", 0, 0);
    assert_eq!(reader.read(node), ["a=live"]);
    assert_eq!(reader.send(node, b"\x40\x02\0\x02"), ["a=3 q1 #3"]);

    let large = format!("a={}", "x".repeat(60_000));
    assert!((0..200).any(|_| writer.publish(node, &large, 1, 1).is_empty()), "the publisher waits");
    node.now = node.now.plus_millis(SLOW_CONSUMER_MS_MAX);
    assert_eq!((reader.read(node), reader.end), (vec!["DISCONNECT 97".to_owned()], Some(MqttEnd::NotReading)));
    assert_eq!(writer.read(node), ["PUBACK #1"]);
}

#[test]
fn a_will_is_published_once_unless_it_is_withdrawn_or_forbidden() {
    let node = &mut node();
    let mut watcher = Device::with(node, Hello { agent: "bob", ..V3 }, &[("#", 0)]);
    let hello = Hello { will: Some(("will", b"")), ..V3 };
    Device::with(node, hello, &[]).send(node, b"\xe0\0");
    Device::with(node, hello, &[]).part(node, DisconnectKind::Banned);
    assert_eq!(watcher.read(node), NONE, "another agent has the same client id, and stays");

    let mut old = Device::with(node, hello, &[]);
    let mut new = Device::open(node, hello);
    assert_eq!(new.publish(node, "first=1", 1, 1), NONE, "it waits for the old session");
    assert_eq!((old.read(node), &old.end), (vec![], &Some(MqttEnd::TakenOver)));
    assert_eq!(new.read(node), ["CONNACK 00 00", "PUBACK #1"]);
    assert_eq!(watcher.read(node), ["will=gone", "first=1"]);

    add_rule(node, true, true, "will");
    new.part(node, DisconnectKind::Lost);
    assert_eq!((watcher.read(node), new.session.is_over()), (vec![], true));
}

#[test]
fn a_delayed_will_waits_for_its_client() {
    let node = &mut node();
    node.open_stub_store();
    let mut watcher = Device::with(node, V3, &[("#", 0)]);
    let hello = Hello { is_clean: false, properties: b"\x11\0\0\0\x09", will: Some(("will", b"\x18\0\0\0\x05")), ..V5 };
    let mut first = Device::with(node, hello, &[]);
    first.part(node, DisconnectKind::Lost);
    let mut second = Device::open(node, hello);
    assert_eq!((second.read(node), first.session.is_over()), (vec!["CONNACK 01 00".to_owned()], true));
    second.part(node, DisconnectKind::Lost);
    for (millis, wills, is_over) in [(4_999, 0, false), (1, 1, true)] {
        node.now = node.now.plus_millis(millis);
        second.run(node);
        assert_eq!((watcher.read(node).len(), second.session.is_over()), (wills, is_over));
    }
}

#[test]
fn a_later_allow_rule_reaches_a_narrowed_subscription() {
    let node = &mut node();
    add_rule(node, false, true, ">");
    add_rule(node, false, false, "a.1");
    let mut reader = Device::with(node, V3, &[("#", 0)]);
    let mut writer = Device::with(node, V5, &[]);
    let mut read_after_publishes = |node: &mut Node| {
        reader.run(node);
        for message in ["a/1=", "a/2=", "b="] {
            writer.publish(node, message, 0, 0);
        }
        reader.read(node)
    };
    assert_eq!(read_after_publishes(node), ["a/1="]);
    add_rule(node, false, false, "a.>");
    assert_eq!(read_after_publishes(node), ["a/1=", "a/2="]);
    add_rule(node, false, false, ">");
    assert_eq!(read_after_publishes(node), ["a/1=", "a/2=", "b="]);
}

#[test]
fn a_tenant_without_a_home_has_only_clean_sessions() {
    let node = &mut node();
    assert_eq!(Device::open(node, KEPT).read(node), ["CONNACK 00 03"]);
    assert_eq!(Device::open(node, V3).read(node), ["CONNACK 00 00"]);
}

#[test]
fn a_closed_session_leaves_no_memory_behind() {
    let node = &mut node();
    let memory = Arc::clone(node.tenant("tenantA").memory());
    let mut device = Device::with(node, V5, &[("$share/g/a", 1)]);
    device.publish(node, "a=1", 1, 1);
    device.part(node, DisconnectKind::Lost);
    drop(device);
    assert_eq!((memory.used(), memory.reserved()), (0, 0));
}
