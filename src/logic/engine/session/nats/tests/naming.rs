//! Tests of Cresco's names.

use glocal_core::access::naming::NamingMode;

use super::*;

#[test]
fn names_stay_the_same_in_a_flat_fabric() {
    let (mut node, mut alice) = alice();
    node.name_as(NamingMode::Flat);
    let mut bob = Nats::quiet(&mut node, "tenantA", "bob");
    let inbox = "region-a_alice";
    assert_eq!(alice.say(&mut node, &format!("SUB {inbox} 1\r\nSUB tenantA.> 2\r\nPING\r\n")), "PONG\r\n");
    for (name, sid) in [(inbox, 1), ("tenantA.orders", 2), (inbox, 1)] {
        // The second one has a cached resolution, and the third one a prepared copy.
        for _ in 0..3 {
            bob.say(&mut node, &format!("PUB {name} {inbox} 2\r\nhi\r\n"));
            assert_eq!(alice.read(), format!("MSG {name} {sid} {inbox} 2\r\nhi\r\n"));
            bob.say(&mut node, &format!("PUB {name} 2\r\nhi\r\n"));
            assert_eq!(alice.read(), format!("MSG {name} {sid} 2\r\nhi\r\n"));
        }
    }
}

#[test]
fn each_subscriber_reads_a_name_as_it_writes_it() {
    let (mut node, mut alice) = alice();
    node.name_as(NamingMode::Transition);
    let forms =
        ["region-a_alice", "inbox.region-a.alice", "T.tenantA.region-a_alice", "T.tenantA.live.inbox.region-a.alice"];
    for (sid, form) in forms.iter().enumerate() {
        assert_eq!(alice.say(&mut node, &format!("SUB {form} {sid}\r\nPING\r\n")), "PONG\r\n");
    }
    let mut bob = Nats::quiet(&mut node, "tenantA", "bob");
    for form in forms {
        bob.say(&mut node, &format!("PUB {form} 0\r\n\r\n"));
        let mut got: Vec<_> = alice.read().split_inclusive("\r\n\r\n").map(str::to_owned).collect();
        got.sort();
        let mut expected =
            forms.iter().enumerate().map(|(sid, form)| format!("MSG {form} {sid} 0\r\n\r\n")).collect::<Vec<_>>();
        expected.sort();
        assert_eq!(got, expected, "published as {form}");
    }
}
