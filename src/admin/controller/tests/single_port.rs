//! The addresses in tokens, certificates and answers to brokers, with and without a single port.

use super::*;
use crate::directory::{addresses_of, tunnels_of};
use crate::edit::removals;

impl Fabric {
    fn replace(&self, old: &str, new: &str) {
        let text = self.directory.lock_for_change().unwrap().draft().unwrap().text();
        assert!(text.contains(old), "{text}");
        self.apply(&text.replace(old, new)).unwrap();
    }
}

fn controller_in(chain: &Chain) -> String {
    chain.controller().unwrap().to_string()
}

#[test]
fn new_certificates_name_the_single_port_and_renewals_keep_their_port() {
    let fabric = Fabric::new();
    let (early_key, late_key) = (key(), key());
    let early = fabric.enrol(0, &fabric.token("acme/hq/early"), &early_key).unwrap();
    let without = fabric.directory.applied().unwrap();
    fabric.replace("enroll_port", "single_port = 443\nenroll_port");
    let with = fabric.directory.applied().unwrap();
    assert_eq!(removals(&without, &with), [""; 0]);
    assert_eq!(removals(&with, &without), ["the controller's address hq.example:443, at which certificates renew"]);

    let token = fabric.token("acme/hq/late");
    assert_eq!(token.controller.to_string(), "hq.example:443");
    let late = fabric.enrol(0, &token, &late_key).unwrap();
    assert_eq!(controller_in(&late), "hq.example:443");
    assert_eq!(controller_in(&fabric.renew(0, &late, &late_key).unwrap()), "hq.example:443");
    assert_eq!(controller_in(&fabric.renew(0, &early, &early_key).unwrap()), "hq.example:32020");

    let moved = glocal_fabric::Plan::parse(
        &fabric.directory.lock_for_change().unwrap().draft().unwrap().text().replace("hq.example", "new"),
        "p",
    );
    assert_eq!(
        moved.unwrap().renewed_controller_address(early.controller().as_ref()).unwrap().to_string(),
        "new:32020"
    );
}

#[test]
fn tunnels_have_a_list_of_their_own_and_only_where_the_peer_accepts_them() {
    let fabric = Fabric::new();
    let add = |broker: NewBroker, via: &str| {
        fabric.edit(|draft| draft.add_broker(&broker, &[id("acme")], Some(&node(via))).unwrap()).unwrap();
    };
    add(NewBroker { single_port: Some(443), ..broker("hq/a", "a.example") }, "hq/broker");
    add(broker("hq/b", "b.example"), "hq/a");
    add(broker("hq/c", "c.example"), "hq/b");
    let dialled = |name: &str| {
        let plan = fabric.directory.applied().unwrap();
        let lists = [addresses_of(&plan, &node(name)), tunnels_of(&plan, &node(name), None)];
        lists.map(|list| list.into_values().collect::<String>())
    };
    assert_eq!(dialled("hq/a"), ["hq.example:32010", "hq.example:32020"]);
    assert_eq!(dialled("hq/b"), ["a.example:32010", "a.example:443"]);
    assert_eq!(dialled("hq/c"), ["b.example:32010", ""]);

    // A site that has joined earlier may allow only the port in its certificate.
    let earlier = fabric.directory.applied().unwrap().controller_address();
    fabric.replace("enroll_port", "single_port = 8443\nenroll_port");
    assert_eq!(dialled("hq/a"), ["hq.example:32010", "hq.example:8443"]);
    let kept = tunnels_of(&fabric.directory.applied().unwrap(), &node("hq/a"), earlier.as_ref());
    assert_eq!(kept.into_values().collect::<String>(), "hq.example:32020");

    fabric.replace("dial = \"hq/a\"", "dial = \"hq/a\"\naddress = \"private:1\"");
    assert_eq!(dialled("hq/a"), ["private:1", ""]);
    fabric.replace("private:1", "tcp://gate:443");
    assert_eq!(dialled("hq/a"), ["", "gate:443"]);
}
