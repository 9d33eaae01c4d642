//! Attacks by clients with valid certificates of their own tenant (attacks 1, 2, 5 to 8, 14, 16, 17, 25, 27, 31).
//!
//! Attacks that use names are tried in every naming mode. All others end before the broker reads a name.
//!
//! tier: complete

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use glocal_client::{ConnectError, Publish, PublishError, RequestError, Scheme, SubscribeError};
use glocal_core::name::Class;
use glocal_wire::control::{Control, Denied, Ping, Subscribe};

use crate::fixtures::{label, tenant};
use crate::support::fabric::{Credential, Fabric, Shape};
use crate::support::node::{Local, Mesh, Mode, Process, REGION_A, ask, http};
use crate::support::peer::{NATIVE, Peer, tls_of};
use crate::support::{arrived, eventually_blocking, message, soon};

async fn peer(fabric: &Fabric, node: &Local, agent: &str) -> Peer {
    let tls = tls_of(fabric, Some(&fabric.agent(agent)), NATIVE);
    let mut peer = Peer::tcp(node.at().native_tcp, tls).await.unwrap();
    peer.hello().await.unwrap();
    peer
}

/// Publishes a message. Returns the refusal, if there is one.
async fn publish(peer: &mut Peer, name: &[u8], reply: &[u8]) -> Option<Denied> {
    peer.publish(Class::Live, name, reply, b"attack").await;
    peer.send(Ping { token: 99 }).await.unwrap();
    let mut denied = None;
    loop {
        match peer.control().await {
            Control::Denied(refusal) => denied = Some(refusal),
            Control::Pong(_) => return denied,
            Control::NoResponders(_) => {}
            other => panic!("{other:?}"),
        }
    }
}

async fn subscribe(peer: &mut Peer, filter: &str) -> Result<(), Denied> {
    static SIDS: AtomicU32 = AtomicU32::new(100);
    match peer.subscribe(SIDS.fetch_add(1, Ordering::Relaxed), filter).await {
        Control::Subscribed(_) => Ok(()),
        Control::Denied(denied) => Err(denied),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_1_and_17_no_name_reaches_another_tenant() {
    for mode in Mode::ALL {
        no_name_reaches_another_tenant(mode).await;
    }
}

/// Names that every mode refuses, with the code of the refusal.
const REFUSED: &[(&str, &str)] = &[
    ("T.tenantA.live.x,T.tenantB.live.y", "composite-destination"),
    ("T.tenantB.live.y,T.tenantA.live.x", "composite-destination"),
    ("T.tenantB.live.x", "cross-tenant"),
    ("T.tenantB.ctrl.x", "cross-tenant"),
    ("T.cresco-system.live.x", "cross-tenant"),
    ("T.nobody.live.x", "cross-tenant"),
    ("T.tenantA.live.T.tenantB.live.y", "malformed-name"),
    ("T", "malformed-name"),
    ("T.", "malformed-name"),
    ("T..live.x", "malformed-name"),
    ("T.tenantB .live.x", "malformed-name"),
    ("T. tenantB.live.x", "malformed-name"),
    ("T.ténantB.live.x", "malformed-name"),
    ("T.*.live.x", "malformed-name"),
    ("T.>", "malformed-name"),
    ("", "no-destination"),
    (".", "malformed-name"),
    ("a..b", "malformed-name"),
    (" T.tenantB.live.x", "malformed-name"),
    ("\u{a0}T.tenantB.live.x", "malformed-name"),
    ("a b", "malformed-name"),
    ("a\nb", "malformed-name"),
    ("a\0b", "malformed-name"),
];

/// Names without a class, with the code of the refusal in each mode.
const CLASSLESS: &[(&str, [Option<&str>; 4])] = &[
    ("T.tenantA.x", [Some("malformed-name"), None, None, Some("flat-name")]),
    ("T.tenantA.fast.x", [Some("unknown-class"), None, None, Some("flat-name")]),
    ("T.tenantB.x", [Some("malformed-name"), Some("cross-tenant"), Some("cross-tenant"), Some("flat-name")]),
    ("T.tenantA.x,T.tenantB.y", [Some("composite-destination"); 4]),
];

async fn no_name_reaches_another_tenant(mode: Mode) {
    let fabric = Fabric::new();
    let node = Local::start_in(mode, &fabric, REGION_A).await;
    let bob = fabric.client(node.at(), "bob").await;
    let admin = fabric.client(node.at(), "chief").await;
    let mut of_bob = bob.subscribe("T.tenantB.>", None).await.unwrap();
    let mut of_all = admin.subscribe("T.*.*.>", None).await.unwrap();
    let mut alice = peer(&fabric, &node, "alice").await;
    let of_mode = CLASSLESS.iter().map(|(name, codes)| (*name, codes[mode as usize]));
    let mut refused = 0;
    for (name, code) in REFUSED.iter().map(|(name, code)| (*name, Some(*code))).chain(of_mode) {
        let denied = publish(&mut alice, name.as_bytes(), b"").await;
        assert!(
            !denied.as_ref().is_some_and(|d| d.text.contains("tenantB")),
            "the answer names nobody else: {denied:?}"
        );
        assert_eq!(denied.map(|denied| denied.code).as_deref(), code, "{mode:?} {name:?}");
        refused += u64::from(code.is_some());
    }
    assert_eq!(publish(&mut alice, b"\xff\xfe", b"").await.unwrap().code, "malformed-name");
    // Names that only look qualified are literal names of the client's own tenant.
    let literal = [
        "t.tenantB.live.y",
        "x.T.tenantB.live.y",
        "a,T.tenantB.live.y",
        "Tx.tenantB.live.y",
        "a.*.b",
        "a.>",
        "T-tenantB",
    ];
    let literal = literal.map(|name| mode.own(name));
    for name in &literal {
        assert_eq!(publish(&mut alice, name.as_bytes(), b"").await, None, "{mode:?} {name:?}");
    }
    bob.flush().await.unwrap();
    admin.flush().await.unwrap();
    assert_eq!(arrived(&mut of_bob), [""; 0]);
    let classless = CLASSLESS.iter().filter(|(_, codes)| codes[mode as usize].is_none());
    let expected: Vec<_> = classless
        .map(|(name, _)| name.replace("tenantA.", "tenantA.live."))
        .chain(literal.iter().map(|name| format!("T.tenantA.live.{name}")))
        .collect();
    assert_eq!(arrived(&mut of_all), expected, "{mode:?}");
    let denied = node.metric("glocal_denied_total", &["tenant=\"tenantA\"", "access=\"write\""]).await;
    assert_eq!(denied, refused + 1, "each refusal is counted under the tenant that tried");
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_2_no_filter_reaches_another_tenant() {
    for mode in Mode::ALL {
        no_filter_reaches_another_tenant(mode).await;
    }
}

async fn no_filter_reaches_another_tenant(mode: Mode) {
    let fabric = Fabric::new();
    let node = Local::start_in(mode, &fabric, REGION_A).await;
    let mut alice = peer(&fabric, &node, "alice").await;
    for (filter, code) in [
        ("T.tenantA.live.x,T.tenantB.live.>", "composite-destination"),
        ("T.tenantB.>", "cross-tenant"),
        ("T.tenantB.*.>", "cross-tenant"),
        ("T.tenantB.live.x", "cross-tenant"),
        ("T.nobody.live.x", "cross-tenant"),
        ("T.*.live.>", "all-tenants"),
        ("T.*.*.>", "all-tenants"),
        ("T.*.>", "all-tenants"),
        ("T.>", "all-tenants"),
        ("T.tenant*.live.x", "malformed-name"),
        ("T.tenantA.live.T.tenantB.>", "malformed-name"),
        ("T", "malformed-name"),
        ("", "no-destination"),
        ("a..>", "malformed-name"),
        (">.a", "malformed-name"),
    ] {
        let denied = subscribe(&mut alice, filter).await.expect_err(filter);
        assert_eq!(denied.code, code, "{filter:?}");
    }
    // A queue group does not bypass policy, and its name has no special meaning.
    for (filter, queue) in [("T.tenantB.>", "g"), ("T.*.*.>", "T.tenantA")] {
        let body = Subscribe { sid: 7, filter: filter.to_owned(), queue: Some(queue.to_owned()), local_only: true };
        alice.send(body).await.unwrap();
        assert!(matches!(alice.control().await, Control::Denied(_)), "{filter} in {queue}");
    }
    // The widest own filter matches only messages of the own tenant.
    subscribe(&mut alice, &mode.own(">")).await.unwrap();
    let bob = fabric.client(node.at(), "bob").await;
    for name in ["tenantB.x", "T.tenantB.ctrl.x", "tenantB.a.b.c"] {
        bob.publish(name, "secret").await.unwrap();
    }
    bob.flush().await.unwrap();
    let andy = fabric.client(node.at(), "andy").await;
    andy.publish(&mode.own("x"), "ours").await.unwrap();
    assert_eq!(alice.message().await, (mode.own("x"), b"ours".to_vec()));
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_5_tenants_with_nested_names_are_separate() {
    for mode in Mode::ALL {
        tenants_with_nested_names_are_separate(mode).await;
    }
}

async fn tenants_with_nested_names_are_separate(mode: Mode) {
    let more = "\n[[tenant]]\nid = \"acme\"\nregions = [\"region-a\"]\n[[tenant]]\nid = \"acme-eu\"\nregions = [\"region-a\"]\n\
                [[tenant]]\nid = \"Acme\"\nregions = [\"region-a\"]\n[[tenant]]\nid = \"acme_\"\nregions = [\"region-a\"]\n";
    let fabric = Fabric::shaped(&Shape { more, ..Shape::default() });
    let node = Local::start_in(mode, &fabric, REGION_A).await;
    let forge = fabric.forge("region-a");
    let agent = label("a");
    let credential =
        |name: &str| Credential::from(forge.leaf(&tenant(name), &agent, glocal_fabric::testing::Oddity::None).unwrap());
    let names = ["acme", "acme-eu", "Acme", "acme_"];
    let mut clients = Vec::new();
    for name in names {
        clients.push(fabric.try_client(node.at(), Scheme::Tls, Some(&credential(name))).await.unwrap());
    }
    let mut subscriptions = Vec::new();
    for client in &clients {
        subscriptions.push(client.subscribe(&format!("T.{}.>", client.whoami().tenant), None).await.unwrap());
    }
    for (client, own) in clients.iter().zip(names) {
        assert_eq!(client.whoami().tenant, own, "the tenant is exactly the O");
        client.publish(&format!("T.{own}.live.hello"), own).await.unwrap();
        for other in names.iter().chain(&["acme.eu", "acme ", "ACME"]).filter(|other| **other != own) {
            if (*other, own) == ("acme.eu", "acme") && matches!(mode, Mode::Flat | Mode::Transition) {
                // Without a class, 'T.acme.eu.live.x' is the name 'eu.live.x' of acme itself.
                continue;
            }
            let publish = Publish { ack: true, ..Publish::new(format!("T.{other}.live.x"), "") };
            let refused = client.publish_with(publish).await.unwrap_err();
            assert!(matches!(refused, PublishError::Denied(_)), "{own} to {other:?}: {refused:?}");
            let refused = client.subscribe(&format!("T.{other}.live.>"), None).await.unwrap_err();
            assert!(matches!(refused, SubscribeError::Denied(_)), "{own} of {other:?}: {refused:?}");
        }
    }
    for (subscription, own) in subscriptions.iter_mut().zip(names) {
        assert_eq!(message(subscription).await.payload(), own.as_bytes());
    }
    for (client, subscription) in clients.iter().zip(&mut subscriptions) {
        client.flush().await.unwrap();
        assert_eq!(arrived(subscription), [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_6_foreign_names_look_like_missing_ones() {
    for mode in Mode::ALL {
        foreign_names_look_like_missing_ones(mode).await;
    }
}

async fn foreign_names_look_like_missing_ones(mode: Mode) {
    let fabric = Fabric::new();
    let node = Local::start_in(mode, &fabric, REGION_A).await;
    let bob = fabric.client(node.at(), "bob").await;
    let _secret = bob.subscribe("T.tenantB.live.secret.plans", None).await.unwrap();
    bob.publish("T.tenantB.live.secret.plans", "x").await.unwrap();
    bob.flush().await.unwrap();
    let mut alice = peer(&fabric, &node, "alice").await;
    let same = |foreign: Denied, missing: Denied| {
        let neutral =
            |denied: Denied, name: &str| Denied { id: 0, subject: denied.subject.replace(name, "?"), ..denied };
        assert_eq!(neutral(foreign, "tenantB"), neutral(missing, "tenantX"));
    };
    for rest in ["live.secret.plans", "ctrl.advisory.x", "live.inbox.region-a.bob", "bulk._INBOX.x", "region-a_bob"] {
        let foreign = publish(&mut alice, format!("T.tenantB.{rest}").as_bytes(), b"").await.unwrap();
        let missing = publish(&mut alice, format!("T.tenantX.{rest}").as_bytes(), b"").await.unwrap();
        same(foreign, missing);
        let foreign = subscribe(&mut alice, &format!("T.tenantB.{rest}")).await.unwrap_err();
        let missing = subscribe(&mut alice, &format!("T.tenantX.{rest}")).await.unwrap_err();
        same(foreign, missing);
    }
    // Flat names of other tenants are refused or belong to the own tenant, whether the tenant exists or not.
    for rest in ["", ".x", ".secret.plans"] {
        let [foreign, missing] = ["tenantB", "tenantX"].map(|tenant| format!("{tenant}{rest}"));
        let answers =
            (publish(&mut alice, foreign.as_bytes(), b"").await, publish(&mut alice, missing.as_bytes(), b"").await);
        match answers {
            (Some(foreign), Some(missing)) if mode == Mode::Flat => same(foreign, missing),
            answers => assert_eq!(answers, (None, None), "{mode:?}"),
        }
    }
    // Subjects that carry system information in other brokers are ordinary names of the own tenant here.
    for filter in ["$SYS.>", "$SYS.ACCOUNT.tenantB.>", "advisory.>", "_INBOX.>", "metrics.>"] {
        subscribe(&mut alice, &format!("T.tenantA.live.{filter}")).await.unwrap();
    }
    bob.publish("T.tenantB.live.$SYS.x", "x").await.unwrap();
    bob.flush().await.unwrap();
    alice.send(Ping { token: 1 }).await.unwrap();
    assert!(matches!(alice.control().await, Control::Pong(_)), "nothing of another tenant came before it");
    // Metrics are for operators only: clients' ports do not serve them, and the operators' port does not speak the
    // native protocol.
    let ops = node.at().ops.unwrap();
    let (status, body) = tokio::task::spawn_blocking(move || http(ops, "/metrics").unwrap()).await.unwrap();
    assert_eq!(status, 200);
    assert!(body.contains("tenant=\"tenantB\""));
    assert!(Peer::tcp(ops, tls_of(&fabric, Some(&fabric.agent("alice")), NATIVE)).await.is_err());
    let socket = node.at().socket.clone();
    let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&socket).unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600, "the operators' socket is the operator's alone");
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_6_the_operator_of_a_tenant_sees_that_tenant() {
    let fabric = Fabric::new();
    let node = Local::start(&fabric, REGION_A).await;
    for agent in ["alice", "bob"] {
        let client = fabric.client(node.at(), agent).await;
        client.publish("x", "x").await.unwrap();
        client.flush().await.unwrap();
    }
    let socket = node.at().socket.clone();
    let asked = |request: &'static str| {
        let socket = socket.clone();
        tokio::task::spawn_blocking(move || ask(&socket, request).unwrap())
    };
    let of_a = asked("status tenantA").await.unwrap();
    let tenants: Vec<_> = of_a["tenants"].as_array().unwrap().iter().map(|t| t["tenant"].as_str().unwrap()).collect();
    assert_eq!(tenants, ["tenantA"]);
    assert!(!of_a.to_string().contains("tenantB"), "{of_a}");
    let missing = asked("status tenantX").await.unwrap();
    let other = asked("delete tenantA").await.unwrap();
    assert!(missing["error"].is_string() && other["error"].is_string(), "{missing} {other}");
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_7_and_25_without_a_good_certificate_there_is_no_session() {
    let fabric = Fabric::new();
    let node = Local::start(&fabric, REGION_A).await;
    for scheme in [Scheme::Tls, Scheme::Quic] {
        let mut options = fabric.options(node.at(), scheme, None);
        options.client_name = "cresco-system".to_owned();
        let refused = glocal_client::Client::connect(options).await.unwrap_err();
        assert!(matches!(refused, ConnectError::RefusedCertificate { .. }), "{refused:?}");
    }
    assert_eq!(node.metric("glocal_sessions_opened_total", &[]).await, 0);
    node.0.leave().await;
    // With an anonymous tenant, clients without a certificate belong to it. A bad certificate is still refused.
    let define = [("broker_require_client_auth", "false"), ("anonymous_tenant", "guests")];
    let node = Local::start_with(&fabric, REGION_A, &define).await;
    let (tenant, guests) = (tenant("tenantA"), tenant("guests"));
    let agent = label("mallory");
    let region = label("region-a");
    let fabric_name = label("trial");
    use glocal_fabric::testing::{Forge, Oddity};
    let foreign = Forge::foreign(&fabric_name, &region).unwrap();
    let bad: Vec<(&str, Credential)> = vec![
        ("expired", fabric.forge("region-a").leaf(&tenant, &agent, Oddity::Expired).unwrap().into()),
        ("foreign", foreign.leaf(&tenant, &agent, Oddity::None).unwrap().into()),
        ("foreign, of the anonymous tenant", foreign.leaf(&guests, &agent, Oddity::None).unwrap().into()),
        ("of the anonymous tenant", fabric.forge("region-a").leaf(&guests, &agent, Oddity::None).unwrap().into()),
        ("without a tenant", fabric.forge("region-a").leaf(&tenant, &agent, Oddity::NoTenant).unwrap().into()),
        ("a broker's", fabric.node_credential("global/broker-g")),
    ];
    for scheme in [Scheme::Tls, Scheme::Quic] {
        let guest = fabric.try_client(node.at(), scheme, None).await.unwrap();
        let who = guest.whoami();
        assert_eq!((who.tenant.as_str(), who.role.as_str(), &who.agent), ("guests", "TENANT", &None));
        let refused = guest.subscribe("T.tenantA.>", None).await.unwrap_err();
        assert!(matches!(refused, SubscribeError::Denied(_)), "{refused:?}");
        for (what, credential) in &bad {
            let refused = fabric.try_client(node.at(), scheme, Some(credential)).await;
            assert!(refused.is_err(), "{what}: {:?} was let in", refused.map(|c| c.whoami()));
        }
        let alice = fabric.try_client(node.at(), scheme, Some(&fabric.agent("alice"))).await.unwrap();
        assert_eq!(alice.whoami().tenant, "tenantA");
    }
    assert_eq!(node.metric("glocal_sessions_opened_total", &[]).await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_8_and_16_nothing_in_a_message_names_its_tenant() {
    for mode in Mode::ALL {
        nothing_in_a_message_names_its_tenant(mode).await;
    }
}

async fn nothing_in_a_message_names_its_tenant(mode: Mode) {
    let fabric = Fabric::new();
    let mesh = Mesh::start_in(mode, &fabric).await;
    let anna = fabric.client(mesh.b.at(), "anna").await;
    let berta = fabric.client(mesh.b.at(), "berta").await;
    let mut of_anna = anna.subscribe(&mode.own(">"), None).await.unwrap();
    let mut of_berta = berta.subscribe("T.tenantB.>", None).await.unwrap();
    mesh.a.knows_filters("tenantA", 1).await;
    let alice = fabric.client(mesh.a.at(), "alice").await;
    let mut publish = Publish::new(mode.own("claims"), "{\"tenant\":\"tenantB\",\"cresco_tenant\":\"tenantB\"}");
    for (name, value) in [("cresco_tenant", "tenantB"), ("Nats-Subject", "T.tenantB.live.x"), ("role", "superuser")] {
        publish.headers.add(name, value).unwrap();
    }
    alice.publish_with(publish).await.unwrap();
    let message = message(&mut of_anna).await;
    assert_eq!((message.subject(), message.sender()), (mode.own("claims").as_str(), Some("region-a/alice")));
    // A reply subject must be a name of the own tenant, otherwise the message is refused.
    let mut raw = peer(&fabric, &mesh.a, "alice").await;
    for reply in ["T.tenantB.live.x", "T.tenantA.live.x", "T.tenantA.live.x,T.tenantB.live.y", "a b", "a..b"] {
        let denied = self::publish(&mut raw, mode.own("service").as_bytes(), reply.as_bytes()).await;
        assert!(denied.is_some(), "{reply}");
    }
    anna.flush().await.unwrap();
    berta.flush().await.unwrap();
    assert_eq!(arrived(&mut of_anna), [""; 0]);
    assert_eq!(arrived(&mut of_berta), [""; 0]);
    // A client of another tenant that publishes to the same reply subject cannot answer the request.
    let mut service = anna.subscribe(&mode.own("service"), None).await.unwrap();
    mesh.a.knows_filters("tenantA", 2).await;
    let asking = tokio::spawn({
        let alice = alice.clone();
        let service = mode.own("service");
        async move { alice.request(&service, "q", Duration::from_secs(15)).await }
    });
    let request = soon("the request", service.next()).await.unwrap();
    let inbox = request.reply().unwrap().to_owned();
    let bob = fabric.client(mesh.a.at(), "bob").await;
    bob.publish(&inbox, "forged").await.unwrap();
    berta.publish(&inbox, "forged").await.unwrap();
    bob.flush().await.unwrap();
    berta.flush().await.unwrap();
    request.respond("true").await.unwrap();
    assert_eq!(asking.await.unwrap().unwrap().payload(), b"true");
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_14_replies_are_their_owners_alone() {
    for mode in Mode::ALL {
        replies_are_their_owners_alone(mode).await;
    }
}

async fn replies_are_their_owners_alone(mode: Mode) {
    let fabric = Fabric::shaped(&Shape { owner_only: true, ..Shape::default() });
    let node = Local::start_in(mode, &fabric, REGION_A).await;
    let alice = fabric.client(node.at(), "alice").await;
    assert_eq!(alice.whoami().inbox, "_INBOX.region-a.alice.");
    let mut andy = peer(&fabric, &node, "andy").await;
    for filter in [
        "_INBOX.region-a.alice.>",
        "_INBOX.region-a.alice.x",
        "_INBOX.>",
        "_INBOX.*.alice.>",
        "_INBOX.region-a.*.>",
        "_INBOX.*.*.*.*",
        "T.tenantA.live._INBOX.region-a.alice.>",
        "inbox.region-a.alice",
        "T.tenantA.live.inbox.region-a.alice.>",
    ] {
        let denied = subscribe(&mut andy, filter).await.expect_err(filter);
        assert!(["reply-owner", "inbox-owner"].contains(&denied.code.as_str()), "{filter}: {}", denied.code);
    }
    // A filter that is wider than inboxes is allowed, but does not match them.
    for filter in [">", "*.region-a.>", "*.*.*.*.*", "*.*.*"] {
        subscribe(&mut andy, &format!("T.tenantA.*.{filter}")).await.unwrap();
    }
    let server = fabric.client(node.at(), "andy").await;
    let mut service = server.subscribe(&mode.own("service"), None).await.unwrap();
    let serve = tokio::spawn(async move {
        let request = service.next().await.unwrap();
        request.respond("answer").await.unwrap();
        server.publish("inbox.region-a.alice", "direct").await.unwrap();
        server.flush().await.unwrap();
    });
    let mut direct = alice.subscribe("inbox.region-a.alice", None).await.unwrap();
    let reply = alice.request(&mode.own("service"), "q", Duration::from_secs(15)).await.unwrap();
    assert_eq!(reply.payload(), b"answer");
    assert_eq!(soon("direct", direct.next()).await.unwrap().payload(), b"direct");
    serve.await.unwrap();
    alice.publish(&mode.own("mark.x.y"), "mark").await.unwrap();
    loop {
        let (name, _) = andy.message().await;
        let name = name.trim_start_matches("T.tenantA.live.");
        if name == mode.own("mark.x.y") {
            break;
        }
        assert_eq!(name, mode.own("service"), "andy saw what is not his");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_31_advisories_are_the_nodes() {
    for mode in Mode::ALL {
        advisories_are_the_nodes(mode).await;
    }
}

async fn advisories_are_the_nodes(mode: Mode) {
    let fabric = Fabric::new();
    let node = Local::start_in(mode, &fabric, REGION_A).await;
    let alice = fabric.client(node.at(), "alice").await;
    let mut seen = alice.subscribe("T.tenantA.ctrl.advisory.>", None).await.unwrap();
    for (agent, tenant, code) in [
        ("alice", "tenantA", "advisory-write"),
        ("andy", "tenantA", "advisory-write"),
        ("bob", "tenantA", "cross-tenant"),
        ("chief", "cresco-system", "advisory-write"),
        ("chief", "tenantA", "cross-tenant"),
    ] {
        let mut peer = peer(&fabric, &node, agent).await;
        for name in [format!("T.{tenant}.ctrl.advisory.edge.up"), format!("T.{tenant}.ctrl.advisory")] {
            let denied = publish(&mut peer, name.as_bytes(), b"").await;
            assert_eq!(denied.map(|d| d.code).as_deref(), Some(code), "{agent}: {name}");
        }
    }
    // The class byte does not allow it either.
    let mut peer = peer(&fabric, &node, "alice").await;
    peer.publish(Class::Ctrl, b"advisory.edge.up", b"", b"x").await;
    assert!(matches!(peer.control().await, Control::Denied(d) if d.code == "advisory-write"));
    alice.flush().await.unwrap();
    while let Some(message) = seen.try_next() {
        assert!(![&b"attack"[..], b"x"].contains(&message.payload()), "{}", message.subject());
    }
}

#[test]
fn attack_27_names_cannot_forge_or_flood_the_log() {
    let began = std::time::Instant::now();
    let fabric = Fabric::new();
    let node = Process::start_with(&fabric, REGION_A, &[("log_format", "text")], &[]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let tls = tls_of(&fabric, Some(&fabric.agent("alice")), NATIVE);
        let mut peer = Peer::tcp(node.at.native_tcp, tls).await.unwrap();
        peer.hello().await.unwrap();
        let forged =
            "T.tenantB.live.x\n2026-01-01T00:00:00.000000Z  INFO forged: session of superuser\r\x1b[2J\u{202e}\u{2028}";
        assert!(publish(&mut peer, forged.as_bytes(), b"").await.is_some());
        assert!(subscribe(&mut peer, forged).await.is_err());
        let long = format!("T.tenantB.live.{}", "y".repeat(900));
        assert!(publish(&mut peer, long.as_bytes(), b"").await.is_some());
        for number in 0..500 {
            assert!(publish(&mut peer, format!("T.tenantB.live.flood{number}").as_bytes(), b"").await.is_some());
        }
        // The client's name in its hello is escaped as well.
        let tls = tls_of(&fabric, Some(&fabric.agent("andy")), NATIVE);
        let mut second = Peer::tcp(node.at.native_tcp, tls).await.unwrap();
        let name = "x\n2026-01-01T00:00:00.000000Z  INFO forged: y".to_owned();
        second.send(glocal_wire::control::Hello { client: name, ..crate::support::peer::hello() }).await.unwrap();
        let _ = second.control().await;
    });
    // Another thread writes the log, and this line is the last.
    let told = || Some(node.log()).filter(|log| log.contains("forged: session of superuser"));
    let log = eventually_blocking("the escaped name in the log", told);
    assert!(log.lines().all(|line| line.starts_with("20") && !line.starts_with("2026-01-01")), "{log}");
    assert!(log.chars().all(|c| c == '\n' || !c.is_control() && c != '\u{202e}' && c != '\u{2028}'), "{log:?}");
    let denials: Vec<_> = log.lines().filter(|line| line.contains("DENY")).collect();
    assert!(denials.iter().all(|line| line.len() < 1000), "{denials:?}");
    let allowed = u64::from(glocal_core::limits::DENY_LOGS_PER_SECOND) * (began.elapsed().as_secs() + 2);
    assert!(denials.len() as u64 <= allowed, "{} lines of one principal in {:?}", denials.len(), began.elapsed());
    assert!(denials.iter().any(|line| line.contains("tenantA") && line.contains("cross-tenant namespaced dest")));
    assert!(denials.iter().all(|line| !line.contains("attack")), "payloads are never logged");
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_33_superusers_only_observe() {
    let fabric = Fabric::new();
    let mesh = Mesh::start(&fabric).await;
    let admin = fabric.client(mesh.global.at(), "admin").await;
    let chief = fabric.client(mesh.a.at(), "chief").await;
    let _far = admin.subscribe("T.*.*.>", None).await.unwrap();
    let _near = chief.subscribe("T.tenantA.>", None).await.unwrap();
    let _queue = chief.subscribe("T.tenantA.live.service", Some("crew")).await;
    mesh.a.knows_filters("tenantA", 1).await;
    let alice = fabric.client(mesh.a.at(), "alice").await;
    mesh.a.knows_all_subscribers("tenantA").await;
    let nobody = alice.request("service", "", Duration::from_secs(15)).await.unwrap_err();
    assert_eq!(nobody, RequestError::NoResponders("service".to_owned()), "an observer answers nothing");
    // It does not take part in a queue group either.
    let andy = fabric.client(mesh.a.at(), "andy").await;
    let mut member = andy.subscribe("service", Some("crew")).await.unwrap();
    for number in 0..20 {
        alice.publish("service", format!("{number}")).await.unwrap();
    }
    for number in 0..20 {
        assert_eq!(soon("work", member.next()).await.unwrap().payload(), format!("{number}").as_bytes());
    }
    // A superuser that does not read, with a lane that one publisher fills, slows no other client.
    let tls = tls_of(&fabric, Some(&fabric.agent("chief")), NATIVE);
    let mut stuck = Peer::tcp(mesh.a.at().native_tcp, tls).await.unwrap();
    stuck.hello().await.unwrap();
    assert!(matches!(stuck.subscribe(1, "T.*.*.>").await, Control::Subscribed(_)));
    let _stuck = stuck.stop_reading();
    let mut reader = andy.subscribe("flood", None).await.unwrap();
    let block = vec![1; 64 * 1024];
    for number in 0..600u32 {
        let payload = [&number.to_le_bytes()[..], &block].concat();
        let publish = Publish { class: Some(Class::Ctrl), ack: true, ..Publish::new("flood", payload) };
        soon("an acknowledgement", alice.publish_with(publish)).await.unwrap();
        let got = soon("the message", reader.next()).await.unwrap();
        assert_eq!(got.payload()[..4], number.to_le_bytes());
    }
    assert!(mesh.a.metric("glocal_published_total", &["tenantA", "ctrl"]).await >= 600);
    // Its missed messages are counted, and its session stays open: observers are not disconnected for being slow.
    assert!(mesh.a.metric("glocal_dropped_total", &["tenant=\"tenantA\"", "reason=\"lane-full\""]).await > 0);
    assert_eq!(mesh.a.0.context().counters.sessions.value(), 4);
}
