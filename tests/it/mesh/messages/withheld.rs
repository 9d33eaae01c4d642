//! Messages that a read rule withholds from a subscriber with a wide filter.
//!
//! tier: complete

use glocal_client::{Class, Client, Publish, Subscription};

use crate::support::fabric::{Fabric, Shape};
use crate::support::node::{Mesh, Process, REGION_A, metric};
use crate::support::{eventually, message};

const RULE: &str =
    "\n[[rule]]\ntenant = 'tenantA'\nagent = 'andy'\neffect = 'deny'\naccess = 'read'\nfilter = '*.secret'\n";
const WITHHELD: &str = "glocal_withheld_total";
const LABELS: [&str; 2] = ["tenant=\"tenantA\"", "reason=\"deny-list\""];
/// Messages in a row. All but the first ones use prepared copies.
const MANY: u64 = 10;

fn fabric() -> Fabric {
    Fabric::shaped(&Shape { more: RULE, ..Shape::default() })
}

/// Publishes secrets, and then a message that `reader` must get as its next one.
async fn send(client: &Client, class: Class, prefix: &str, reader: &mut Subscription) {
    let publish = |name| Publish { class: Some(class), ..Publish::new(format!("{prefix}.{name}"), "x") };
    for _ in 0..MANY {
        client.publish_with(publish("secret")).await.unwrap();
    }
    client.publish_with(publish("open")).await.unwrap();
    assert_eq!(message(reader).await.subject(), format!("{prefix}.open"));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_withheld_message_is_counted_once_at_the_subscribers_broker() {
    let fabric = fabric();
    let mesh = Mesh::start(&fabric).await;
    let andy = fabric.client(mesh.a.at(), "andy").await;
    let mut plain = andy.subscribe("plain.*", None).await.unwrap();
    let mut member = andy.subscribe("group.*", Some("workers")).await.unwrap();
    mesh.b.knows_way_to(&mesh.a, "tenantA").await;
    mesh.b.knows_filters("tenantA", 2).await;
    let mut expected = 0;
    for (broker, agent) in [(&mesh.a, "alice"), (&mesh.b, "anna")] {
        let publisher = fabric.client(broker.at(), agent).await;
        for class in Class::ALL {
            send(&publisher, class, "plain", &mut plain).await;
            send(&publisher, class, "group", &mut member).await;
            expected += 2 * MANY;
            assert_eq!(mesh.a.metric(WITHHELD, &LABELS).await, expected, "{agent} {class}");
        }
    }
    assert_eq!(mesh.b.metric(WITHHELD, &[]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_another_member_misses_nothing_and_the_log_names_a_withheld_message() {
    let fabric = fabric();
    let node = Process::start(&fabric, REGION_A);
    let mut members = Vec::new();
    // The search finds the member that may read after one that may not, and before one.
    for agent in ["andy", "alice", "andy"] {
        let client = fabric.client(&node.at, agent).await;
        members.push(client.subscribe("group.*", Some("workers")).await.unwrap());
    }
    let alice = fabric.client(&node.at, "alice").await;
    alice.publish("group.secret", "x").await.unwrap();
    message(&mut members[1]).await;
    assert_eq!(metric(node.at.ops.unwrap(), WITHHELD, &[]), 0);

    let mut plain = fabric.client(&node.at, "andy").await.subscribe("plain.*", None).await.unwrap();
    send(&alice, Class::Live, "plain", &mut plain).await;
    let logged = async || node.log().lines().find(|line| line.contains("withheld 'plain.secret'")).map(str::to_owned);
    let line = eventually("the log line", logged).await;
    assert!(line.contains("agent=andy") && line.contains("deny-list"), "{line}");
}
