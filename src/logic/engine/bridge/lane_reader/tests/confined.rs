//! A stolen site in region-b, whose neighbour is the tenant's home. Each forbidden frame also meets a tenant without
//! `confine_sites`, where it must pass.

use glocal_core::access::bundle::{AgentRule, Fleet, Site, StreamTerms};
use glocal_core::delivery::replies::ReplyRoute;
use glocal_core::limits::REPLY_ROUTE_SHORT_MS;
use glocal_core::name::SiteName;
use glocal_wire::control::{Control, Delivered, Overflowed, Unsendable};
use glocal_wire::data::{DataHead, DataKind};
use glocal_wire::ext::ExtBuilder;

use super::*;
use crate::fixtures::{filter, label, node, section};

const TO_A: usize = 0;
const TO_B: usize = 1;

fn hub(is_confined: bool) -> Node {
    let rule = |write, names: &str| {
        AgentRule { region: None, agent: None, deny: false, write, filter: filter(names), fleet: Fleet::default() }
            .for_fleet(false)
    };
    let of_admin = |write| AgentRule { region: Some(label("region-a")), ..rule(write, ">") };
    let mut tenant = section("tenantA", &["a-global", "b-global"]);
    tenant.streams = Some(StreamTerms::new(node(NODES[0])));
    tenant.set_sites(vec![Site::new(SiteName::parse("plant").unwrap(), node(NODES[2]))]);
    tenant.rules = vec![
        rule(true, "readings.{region}.{agent}"),
        rule(true, "_INBOX.>"),
        rule(false, "orders.{region}.{agent}"),
        of_admin(true),
        of_admin(false),
    ];
    if is_confined {
        tenant.confine_sites();
    }
    let mut hub = Node::with_sections(0, [Arc::new(tenant)]);
    hub.up(TO_A, 0);
    hub.up(TO_B, 0);
    hub
}

/// Message for the broker at the other side of the hub.
#[derive(Clone, Copy, Debug)]
struct Sent<'s> {
    /// `<tenant>/<region>/<agent>`, or only the tenant for a store.
    sender: &'s str,
    name: &'s str,
    reply: &'s str,
    headers: &'s str,
    shown: Option<&'s str>,
    groups_only: bool,
    requester: Option<&'s str>,
}

const PRESS: Sent<'_> = Sent {
    sender: "tenantA/region-b/press",
    name: "readings.region-b.press",
    reply: "",
    headers: "",
    shown: None,
    groups_only: false,
    requester: None,
};
const STORE: Sent<'_> = Sent { sender: "tenantA", ..PRESS };
const ANSWER: Sent<'_> = Sent { name: "_INBOX.x", shown: Some(""), ..STORE };
const ADMIN: Sent<'_> = Sent { sender: "tenantA/region-a/admin", ..PRESS };

impl Sent<'_> {
    /// Gives it to the hub over an edge.
    fn arrives(self, hub: &mut Node, edge: usize, [origin, target]: [u32; 2], class: Class) {
        let mut names = self.sender.split('/').map(str::to_owned);
        let (tenant, region, agent) = (names.next().unwrap(), names.next(), names.next());
        let uid = if region.is_some() { "0" } else { "-" }.to_owned();
        let mut lane = announce();
        lane.unsplit(encode(&AnnounceSender { handle: SENDER, session: 1, tenant, region, agent, uid }.into()));
        let mut ext = ExtBuilder::new();
        ext.origin(origin).incarnation(7).sender(SENDER).groups_only(self.groups_only).shown(self.shown);
        if let Some(broker) = self.requester {
            ext.requester(broker);
        }
        ext.targets().target(target);
        if class.is_reliable() {
            ext.steps([0]).incarnations([7]);
        }
        let head = DataHead { hops: 1, seq: Some(1), ..DataHead::new(DataKind::Relay, Some(class)) };
        let [name, reply, headers] = [self.name, self.reply, self.headers].map(str::as_bytes);
        head.encode_into(&mut lane, ext.bytes().unwrap(), name, reply, headers, b"p").unwrap();
        let mut reader = hub.reader(edge);
        arrive(hub, &mut reader, &slice(1, Some((class, "tenantA")), &lane)).unwrap();
    }

    /// Returns true if the hub passes it on, when it comes over an edge.
    fn passes(self, hub: &mut Node, edge: usize) -> bool {
        let relayed = |hub: &Node| hub.tenant("tenantA").counters().class(Class::Ctrl).relayed_out.value();
        let (relayed_before, dropped_before) = (relayed(hub), drops(hub, "tenantA", DropReason::Confined));
        self.arrives(hub, edge, if edge == TO_B { [REGION_B, REGION_A] } else { [REGION_A, REGION_B] }, Class::Ctrl);
        let has_passed = relayed(hub) > relayed_before;
        assert_eq!(drops(hub, "tenantA", DropReason::Confined) - dropped_before, u64::from(!has_passed), "{self:?}");
        assert_eq!(hub.link(edge).edge().refused.value(), 0, "no violation of the protocol");
        has_passed
    }
}

fn check(edge: usize, allowed: &[Sent<'_>], forbidden: &[Sent<'_>]) {
    for sent in allowed {
        assert!(sent.passes(&mut hub(true), edge), "{sent:?}");
    }
    for sent in forbidden {
        assert!(!sent.passes(&mut hub(true), edge), "{sent:?}");
        assert!(sent.passes(&mut hub(false), edge), "{sent:?}");
    }
}

#[test]
fn a_site_sends_only_what_its_clients_may() {
    let takeover = Sent { name: "inbox.region-b.press.$MQTT.00", groups_only: true, ..PRESS };
    let allowed = [
        PRESS,
        Sent { reply: "_INBOX.x", ..PRESS },
        Sent { reply: "$MQTT.answer.1", ..PRESS },
        Sent { name: "$JS.FC.CREDIT", ..PRESS },
        takeover,
    ];
    let forbidden = [
        Sent { name: "orders.region-a.press", ..PRESS },
        Sent { name: "readings.region-b.other", ..PRESS },
        Sent { name: "$JS.API.STREAM.PURGE.readings", ..PRESS },
        Sent { name: "$JS.south.API.STREAM.PURGE.readings", ..PRESS },
        Sent { name: "$KV.config.speed", ..PRESS },
        Sent { name: "$JS.FC.COPY.1", ..PRESS },
        Sent { reply: "orders.region-a.press", ..PRESS },
        Sent { name: "inbox.region-a.press.$MQTT.00", ..takeover },
        Sent { sender: "other/region-b/press", ..PRESS },
        ADMIN,
        Sent { name: "$JS.API.GLOCAL.ASK.region-a.a", ..ADMIN },
        Sent { name: "$JS.API.GLOCAL.MQTT.SESSION", ..PRESS },
    ];
    check(TO_B, &allowed, &forbidden);
}

#[test]
fn the_store_of_a_site_only_answers_and_copies_from_the_home() {
    let allowed = [
        STORE,
        Sent { name: "advisory.connect", ..STORE },
        Sent { headers: "NATS/1.0\r\nGlocal-Sender: tenantA/region-b/press\r\n\r\n", ..STORE },
        Sent { name: "$JS.home.API.GLOCAL.COPY.KV_config", reply: "$JS.FC.COPY.1", ..STORE },
        ANSWER,
        Sent { name: "$JS.FC.COPY.1", ..ANSWER },
        Sent { shown: Some("$KV.config.speed"), reply: "$JS.ACK.KV_config.C.1.2.3.4.5", ..ANSWER },
        Sent { shown: Some("readings.region-b.press"), reply: "$JS.ACK.plant._.S.C.1.2.3.4.5", ..ANSWER },
    ];
    let forbidden = [
        Sent { name: "orders.region-a.press", ..STORE },
        Sent { name: "$JS.API.STREAM.PURGE.readings", ..STORE },
        Sent { name: "$JS.south.API.GLOCAL.COPY.readings", ..STORE },
        Sent { headers: "NATS/1.0\r\nGlocal-Sender: tenantA/region-a/admin\r\n\r\n", ..STORE },
        Sent { headers: "NATS/1.0\r\nGlocal-Sender: tenantA/region-b/press\r\nglocal-sender: x\r\n\r\n", ..STORE },
        Sent { reply: "$JS.API.STREAM.PURGE.readings", ..STORE },
        Sent { name: "orders.region-a.press", ..ANSWER },
        Sent { name: "$MQTT.answer.1", ..ANSWER },
        Sent { shown: Some("orders.region-a.press"), ..ANSWER },
        Sent { reply: "$JS.ACK.S.C.1.2.3.4.5", ..ANSWER },
        Sent { reply: "$JS.south.API.STREAM.PURGE.readings", ..ANSWER },
        Sent { sender: "tenantA/region-b/press", ..ANSWER },
    ];
    check(TO_B, &allowed, &forbidden);
}

#[test]
fn a_site_gets_only_what_its_clients_may_read_or_have_asked_for() {
    let to_press = Sent { name: "orders.region-b.press", ..ADMIN };
    let reply = Sent { name: "_INBOX.x", ..ADMIN };
    let allowed = [to_press, Sent { name: "$JS.plant.API.INFO", ..ADMIN }, ANSWER];
    check(TO_A, &allowed, &[Sent { name: "orders.region-a.press", ..ADMIN }, ADMIN, reply]);

    let mut hub = hub(true);
    assert!(Sent { reply: "_INBOX.x", ..PRESS }.passes(&mut hub, TO_B));
    assert!(reply.passes(&mut hub, TO_A));
}

#[test]
fn a_site_cannot_end_or_slow_the_messages_for_others() {
    let unsendable =
        |target: &str| Unsendable { class: Class::Ctrl.code(), incarnation: 7, seq: 1, target: target.to_owned() };
    let cases: [(Control, bool); 4] = [
        (Delivered { class: Class::Ctrl.code(), incarnation: 7, through: 1, gap: false }.into(), true),
        (unsendable(NODES[2]).into(), true),
        (unsendable(NODES[0]).into(), false),
        (Overflowed { class: Class::Ctrl.code(), incarnation: 7, seq: 1 }.into(), false),
    ];
    for ((control, is_allowed), is_confined) in cases.iter().flat_map(|case| [(case, true), (case, false)]) {
        let mut hub = hub(is_confined);
        let (kind, body) = control.to_body().unwrap();
        let routed = encode(&Routed { target: REGION_A, origin: REGION_B, hops: 1, kind, body }.into());
        let mut reader = hub.reader(TO_B);
        arrive(&mut hub, &mut reader, &slice(1, Some((Class::Ctrl, "tenantA")), &[announce(), routed].concat()))
            .unwrap();
        assert_eq!(drops(&hub, "tenantA", DropReason::Confined), u64::from(is_confined && !is_allowed), "{control:?}");
    }
}

#[test]
fn a_client_of_a_site_answers_only_the_requests_that_went_there() {
    let mut hub = hub(true);
    let mut admin = hub.client("tenantA", "admin");
    admin.say(&mut hub, subscribe(1, "_INBOX.>"));
    // This route leads the order to the site, as the subscription of a device would.
    let route = ReplyRoute::direct(BrokerIndex(REGION_B), 0);
    hub.tenant("tenantA").remember_reply("orders.region-b.press", route, REPLY_ROUTE_SHORT_MS, NOW);
    admin.send(&mut hub, &publish(None, None, "orders.region-b.press", "_INBOX.asked", b""));
    admin.send(&mut hub, &publish(None, None, "orders.region-a.press", "_INBOX.other", b""));

    for name in ["_INBOX.other", "_INBOX.guessed", "_INBOX.asked"] {
        Sent { name, ..PRESS }.arrives(&mut hub, TO_B, [REGION_B, GLOBAL], Class::Live);
    }
    assert_eq!(messages(&admin.read()), ["_INBOX.asked=p"]);
    assert_eq!(drops(&hub, "tenantA", DropReason::Confined), 2);
}

#[test]
fn a_reply_across_the_border_may_take_as_long_as_any_other() {
    let mut hub = hub(true);
    let mut admin = hub.client("tenantA", "admin");
    admin.say(&mut hub, subscribe(1, "readings.>"));
    Sent { reply: "_INBOX.x", ..PRESS }.arrives(&mut hub, TO_B, [REGION_B, GLOBAL], Class::Live);
    let awaited =
        [599_000, 600_000].map(|ms| hub.tenant("tenantA").replies().is_awaited("_INBOX.x", NOW.plus_millis(ms)));
    assert_eq!(awaited, [true, false]);
}

#[test]
fn no_route_is_inherited_across_the_border() {
    let from_site = Sent { reply: "_INBOX.x", requester: Some(NODES[1]), ..PRESS };
    let to_site = Sent { reply: "_INBOX.x", requester: Some(NODES[2]), ..ADMIN };
    for is_confined in [true, false] {
        for (sent, edge, origin, named) in [(from_site, TO_B, REGION_B, REGION_A), (to_site, TO_A, REGION_A, REGION_B)]
        {
            let mut hub = hub(is_confined);
            let mut admin = hub.client("tenantA", "admin");
            admin.say(&mut hub, subscribe(1, "readings.>"));
            sent.arrives(&mut hub, edge, [origin, GLOBAL], Class::Live);
            let route = hub.tenant("tenantA").replies().find("_INBOX.x", NOW).unwrap();
            assert_eq!((route.origin.0, route.inherited), (origin, (!is_confined).then_some(BrokerIndex(named))));
        }
    }
}
