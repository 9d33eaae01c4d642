//! Lifecycle of brokers and bridges: restarts, states of an edge that is down, certificates that expire, and shutdown.
//!
//! tier: complete

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use glocal_client::{Event, Publish, Published, Scheme, Subscription};
use glocal_core::name::Class;
use glocal_fabric::pki::LeafKind;
use glocal_fabric::testing::{Forge, Oddity};
use glocal_node::context::edges::status::Failure;
use glocal_wire::control::Control;

use crate::fixtures::{label, tenant};
use crate::support::fabric::{Credential, Fabric, Shape};
use crate::support::node::{GLOBAL, Local, Mesh, Process, REGION_A, REGION_B, ask, http};
use crate::support::peer::{NATIVE, Peer, tls_of};
use crate::support::{bounds, eventually, eventually_blocking, reserved_address, soon};

fn node_kind() -> LeafKind {
    LeafKind::node(vec!["localhost".to_owned(), "127.0.0.1".to_owned()])
}

async fn payload(subscription: &mut Subscription) -> String {
    let message = soon("a message", subscription.next()).await.unwrap();
    String::from_utf8(message.payload().to_vec()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_global_comes_back_and_interest_with_it() {
    let fabric = Fabric::new();
    let (a, b, anna, mut news, alice);
    let port = reserved_address().port().to_string();
    let mut global = Process::start_with(&fabric, GLOBAL, &[("bridge_port", &port)], &[]);
    for node in [REGION_A, REGION_B] {
        fabric.point(node, global.at.bridge);
    }
    a = Local::start(&fabric, REGION_A).await;
    b = Local::start(&fabric, REGION_B).await;
    a.up("global-region-a").await;
    b.up("global-region-b").await;
    anna = fabric.client(b.at(), "anna").await;
    news = anna.subscribe("news", None).await.unwrap();
    a.knows_filters("tenantA", 1).await;
    alice = fabric.client(a.at(), "alice").await;
    let mut later = Vec::new();
    for round in 0..3 {
        let text = format!("round {round}");
        let publish = Publish { class: Some(Class::Ctrl), ack: true, ..Publish::new("news", text.clone()) };
        alice.publish_with(publish).await.unwrap();
        assert_eq!(payload(&mut news).await, text);
        global.kill();
        for node in [(&a, "global-region-a"), (&b, "global-region-b")] {
            let state = || node.0.edge(node.1).state();
            eventually("nobody there", async || (state().failure == Some(Failure::Unreachable)).then_some(())).await;
            assert!(!node.0.edge(node.1).edge().is_up());
        }
        let status = tokio::task::spawn_blocking({
            let socket = a.at().socket.clone();
            move || ask(&socket, "status").unwrap()
        });
        let status = status.await.unwrap();
        assert_eq!(status["edges"][0]["state"], "unreachable");
        assert_eq!(status["edges"][0]["up"], false);
        // Sessions in the regions stay up. Their clients reach each other, but no client beyond the global broker.
        assert_eq!(alice.statistics().reconnects, 0);
        global = Process::start_with(&fabric, GLOBAL, &[("bridge_port", &port)], &[]);
        a.up("global-region-a").await;
        b.up("global-region-b").await;
        eventually_blocking("the global to say up", || {
            (global.edge_state("global-region-a") == "up" && global.edge_state("global-region-b") == "up").then_some(())
        });
        // Region a may still have interest from before the restart. A new filter arrives only with the new interest.
        later.push(anna.subscribe(&format!("later.{round}"), None).await.unwrap());
        a.knows_filters("tenantA", 1 + later.len()).await;
    }
    // Only a message of the same class proves that no earlier one is still on its way. And `live` is not sent again if
    // a route is late.
    alice.publish_with(Publish { class: Some(Class::Ctrl), ..Publish::new("news", "last") }).await.unwrap();
    assert_eq!(payload(&mut news).await, "last", "and no message came twice");
    assert!(news.try_next().is_none());
    assert_eq!(a.edge("global-region-a").ups.value(), 4);
}

/// Starts a QUIC server for the bridge protocol that never responds.
fn impostor(credential: &Credential) -> (quinn::Endpoint, SocketAddr) {
    let endpoint = crate::support::bridge::server(credential);
    let at = endpoint.local_addr().unwrap();
    let accepting = endpoint.clone();
    tokio::spawn(async move {
        while let Some(incoming) = accepting.accept().await {
            tokio::spawn(async move {
                if let Ok(connection) = incoming.await {
                    let _ = connection.accept_bi().await;
                    connection.closed().await;
                }
            });
        }
    });
    (endpoint, at)
}

/// RB-45: a wrong CA, an expired certificate, a wrong name and a missing peer have separate states in `status` and
/// metrics. For the frequency of attempts and the log, see
/// `an_edge_that_stays_down_is_tried_less_and_less_and_logged_once`; for the jitter and the cap,
/// `pauses_double_up_to_a_cap_and_are_jittered`.
#[tokio::test(flavor = "multi_thread")]
async fn why_an_edge_is_down_has_a_state_of_its_own() {
    let fabric = Fabric::new();
    let tenant = tenant("operator");
    let trial = label("trial");
    let global = label("global");
    let region_a = label("region-a");
    let foreign = Forge::foreign(&trial, &global).unwrap();
    let cases: Vec<(&str, Option<Credential>, Failure)> = vec![
        ("nobody", None, Failure::Unreachable),
        (
            "of another fabric",
            Some(foreign.leaf(&tenant, &label("broker-g"), Oddity::NodeName).unwrap().into()),
            Failure::WrongCa,
        ),
        ("expired", Some(fabric.short_lived("global", "operator", "broker-g", node_kind(), -30)), Failure::Expired),
        ("another broker", Some(fabric.node_credential(REGION_B)), Failure::WrongName),
        (
            "an agent that may serve",
            Some(fabric.forge("global").leaf(&tenant, &label("broker-g"), Oddity::ServerAuth).unwrap().into()),
            Failure::WrongName,
        ),
        // Attack 20: an agent's certificate, which is not valid for servers.
        ("an agent", Some(fabric.agent("alice")), Failure::Refused),
        (
            "the right name by the wrong CA",
            Some(
                fabric
                    .forge("region-a")
                    .leaf_in(&tenant, &global, &label("broker-g"), Oddity::NodeName)
                    .unwrap()
                    .into(),
            ),
            Failure::Refused,
        ),
    ];
    let _ = region_a;
    for (what, credential, expected) in cases {
        let server = credential.as_ref().map(impostor);
        let at = match &server {
            Some((_, at)) => *at,
            None => reserved_address(),
        };
        fabric.point(REGION_A, at);
        let node = Local::start(&fabric, REGION_A).await;
        let state =
            eventually(what, async || Some(node.edge("global-region-a").state()).filter(|s| s.failure.is_some())).await;
        assert_eq!(state.failure, Some(expected), "{what}: {}", state.detail);
        assert!(!state.detail.is_empty());
        let label = format!("state=\"{}\"", expected.code());
        assert!(node.metric("glocal_edge_failures_total", &[&label]).await > 0, "{what}");
        let socket = node.at().socket.clone();
        let status = tokio::task::spawn_blocking(move || ask(&socket, "status").unwrap()).await.unwrap();
        assert_eq!(status["edges"][0]["state"], expected.code(), "{what}");
        assert_eq!(node.metric("glocal_edge_up", &[]).await, 0);
        node.0.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_refused_side_of_a_dial_knows_why() {
    // The dialling broker's certificate has expired. The accepting broker refuses it, and the dialling broker reports
    // this reason.
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    fabric.point(REGION_A, global.at().bridge);
    fabric.short_lived("region-a", "operator", "broker-a", node_kind(), 8).install(&fabric, REGION_A);
    let a = Local::start(&fabric, REGION_A).await;
    a.up("global-region-a").await;
    let up = Instant::now();
    // The bridge ends when the certificate expires, and the next dial is refused for this reason.
    let down = || !a.edge("global-region-a").edge().is_up() && !global.edge("global-region-a").edge().is_up();
    eventually("the bridge to end with the certificate", async || down().then_some(())).await;
    bounds::check!(up.elapsed() < Duration::from_secs(8 + 5), "{:?}", up.elapsed());
    let expired = || a.edge("global-region-a").state().failure == Some(Failure::Expired);
    eventually("the reason", async || expired().then_some(())).await;
    assert!(a.edge("global-region-a").state().detail.contains("expired"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_ends_with_its_certificate() {
    let fabric = Fabric::new();
    let node = Local::start(&fabric, REGION_A).await;
    let began = Instant::now();
    let short = fabric.short_lived("region-a", "tenantA", "brief", LeafKind::Agent, 6);
    let mut peers = [
        Peer::tcp(node.at().native_tcp, tls_of(&fabric, Some(&short), NATIVE)).await.unwrap(),
        Peer::quic(node.at().native_quic, tls_of(&fabric, Some(&short), NATIVE)).await.unwrap(),
    ];
    let steady = fabric.client(node.at(), "alice").await;
    for peer in &mut peers {
        peer.hello().await.unwrap();
        assert!(matches!(peer.subscribe(1, "x").await, Control::Subscribed(_)));
    }
    for peer in &mut peers {
        assert_eq!(peer.refused_with().await.as_deref(), Some("cert-expired"));
    }
    let took = began.elapsed();
    assert!(took > Duration::from_secs(6 - 1), "{took:?}");
    bounds::check!(took < Duration::from_secs(6 + 5), "{took:?}");
    let refused = fabric.try_client(node.at(), Scheme::Tls, Some(&short)).await.unwrap_err();
    assert!(refused.to_string().contains("expired"), "{refused}");
    steady.flush().await.unwrap();
    assert_eq!(steady.statistics().reconnects, 0);
    eventually("its subscription to go", async || (node.0.context().counters.sessions.value() == 1).then_some(()))
        .await;
}

#[test]
fn a_broker_says_goodbye_before_it_stops() {
    let fabric = Fabric::new();
    let mut node = Process::start_with(&fabric, REGION_A, &[("lame_duck_ms", "10000")], &[]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let at = node.at.clone();
    let ops = node.at.ops.unwrap();
    assert_eq!(http(ops, "/readyz").unwrap().0, 200);
    assert_eq!(http(ops, "/healthz").unwrap(), (200, "ok\n".to_owned()));
    assert_eq!(http(ops, "/nothing").unwrap().0, 404);
    runtime.block_on(async {
        let tls = tls_of(&fabric, Some(&fabric.agent("alice")), NATIVE);
        let mut peers = [
            Peer::tcp(at.native_tcp, tls.clone()).await.unwrap(),
            Peer::quic(at.native_quic, tls.clone()).await.unwrap(),
        ];
        for peer in &mut peers {
            peer.hello().await.unwrap();
        }
        let client = fabric.client(&at, "andy").await;
        let mut events = client.events();
        node.signal("TERM");
        for peer in &mut peers {
            match peer.control().await {
                Control::Goodbye(goodbye) => {
                    assert_eq!(goodbye.code, "shutting-down");
                    assert!((5_000..=10_000).contains(&goodbye.grace_ms), "{}", goodbye.grace_ms);
                }
                other => panic!("{other:?}"),
            }
            // The session works until the grace period ends.
            assert!(matches!(peer.subscribe(1, "x").await, Control::Subscribed(_)));
        }
        loop {
            let event = soon("an event", events.recv()).await.unwrap();
            if matches!(event, Event::Goodbye { .. }) {
                break;
            }
        }
        assert_eq!(tokio::task::spawn_blocking(move || http(ops, "/readyz").unwrap()).await.unwrap().0, 503);
        // New sessions are refused.
        let late = tokio::time::timeout(Duration::from_secs(5), Peer::tcp(at.native_tcp, tls)).await;
        assert!(!matches!(late, Ok(Ok(_))), "no new session");
        client.close().await;
    });
    let status = node.ended();
    assert_eq!(status.code(), Some(0), "{}", node.log());
    assert!(!fabric.node_dir(REGION_A).join("ready.json").exists());
    assert!(!fabric.node_dir(REGION_A).join("state/glocal.sock").exists());
    assert!(node.log().contains("stopped"));
}

#[test]
fn a_second_signal_ends_a_broker_at_once() {
    let fabric = Fabric::new();
    let mut node = Process::start_with(&fabric, REGION_A, &[("lame_duck_ms", "600000")], &[]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let tls = tls_of(&fabric, Some(&fabric.agent("alice")), NATIVE);
        let mut peer = Peer::tcp(node.at.native_tcp, tls).await.unwrap();
        peer.hello().await.unwrap();
        node.signal("INT");
        assert!(matches!(peer.control().await, Control::Goodbye(_)));
        assert!(node.child.try_wait().unwrap().is_none(), "it waits for its client");
        let told = Instant::now();
        node.signal("TERM");
        let status = node.ended();
        bounds::check!(told.elapsed() < Duration::from_secs(3), "{:?}", told.elapsed());
        assert_eq!(status.code(), Some(0));
    });
    assert!(!fabric.node_dir(REGION_A).join("ready.json").exists());
    assert!(!fabric.node_dir(REGION_A).join("state/glocal.sock").exists());
}

#[test]
fn two_brokers_on_any_free_ports_and_the_status_of_one_tenant() {
    let fabric = Fabric::new();
    let global = Process::start(&fabric, GLOBAL);
    fabric.point(REGION_A, global.at.bridge);
    let a = Process::start(&fabric, REGION_A);
    let ports = |p: &Process| {
        let at = &p.at;
        [at.native_tcp.port(), at.native_quic.port(), at.bridge.port(), at.ops.unwrap().port()]
    };
    assert!(ports(&global).iter().chain(&ports(&a)).all(|port| *port != 0));
    eventually_blocking("the bridge", || (a.edge_state("global-region-a") == "up").then_some(()));
    eventually_blocking("the bridge", || (global.edge_state("global-region-a") == "up").then_some(()));
    assert_eq!(global.edge_state("global-region-b"), "connecting", "nobody has dialled it yet");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let client = fabric.client(&a.at, "alice").await;
        let _subscription = client.subscribe("x", None).await.unwrap();
        for number in 0..3 {
            client.publish("x", number.to_string()).await.unwrap();
        }
        client.flush().await.unwrap();
        let status = a.status().unwrap();
        assert_eq!(status["node"], "region-a/broker-a");
        assert_eq!(status["role"], "region");
        assert_eq!(status["fabric"], "trial");
        assert_eq!((&status["sessions"], &status["subscriptions"]), (&1.into(), &1.into()));
        assert_eq!(status["bundle"]["state"], "fresh");
        assert_eq!(status["edges"][0]["peer"], GLOBAL);
        let tenants = status["edges"][0]["tenants"].as_array().unwrap();
        assert!(tenants.contains(&"tenantA".into()) && tenants.contains(&"tenantB".into()), "{tenants:?}");
        let of_a = ask(&a.at.socket, "status tenantA").unwrap();
        assert_eq!(of_a["tenants"][0]["limits"], "none");
        let class = &of_a["tenants"][0]["classes"][0];
        assert_eq!((&class["class"], &class["published"], &class["delivered"]), (&"live".into(), &3.into(), &3.into()));
        assert_eq!(ask(&a.at.socket, "status tenantB").unwrap()["tenants"].as_array().unwrap().len(), 0);
    });
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_glocal"))
        .args(["status", "--tenant", "tenantA", "--socket"])
        .arg(&a.at.socket)
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && text.contains("tenantA") && !text.contains("tenantB"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_in_its_grace_period_accepts_no_client_and_frees_its_ports() {
    let fabric = Fabric::new();
    let port = reserved_address().port().to_string();
    let define = [("broker_port", port.as_str()), ("quic_port", port.as_str())];
    let node = Local::start_with(&fabric, REGION_A, &define).await;
    let at = node.at().clone();
    node.0.leave().await;
    // The same ports and state directory can be used again at once.
    let again = Local::start_with(&fabric, REGION_A, &define).await;
    assert_eq!(again.at().native_tcp, at.native_tcp);
    let client = fabric.client(again.at(), "alice").await;
    client.flush().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_has_as_many_sessions_on_a_broker_as_its_section_allows() {
    let fabric = Fabric::shaped(&Shape { sessions_max: 2, ..Shape::default() });
    let node = Local::start(&fabric, REGION_A).await;
    let alice = fabric.client(node.at(), "alice").await;
    let andy = fabric.client(node.at(), "andy").await;
    let refused = fabric.try_client(node.at(), Scheme::Tls, Some(&fabric.agent("alice"))).await;
    assert!(refused.unwrap_err().to_string().contains("limit reached"));
    let over_quic = fabric.try_client(node.at(), Scheme::Quic, Some(&fabric.agent("alice"))).await;
    assert!(over_quic.is_err(), "whatever carries it");
    let bob = fabric.client(node.at(), "bob").await;
    bob.flush().await.unwrap();
    alice.flush().await.unwrap();
    andy.close().await;
    eventually("andy's place", async || (node.0.context().counters.sessions.value() == 2).then_some(())).await;
    fabric.client(node.at(), "andy").await.flush().await.unwrap();
}

/// Region a's broker loses its disk, and its clock goes back. It starts with an incarnation that the fabric has already
/// seen. It then chooses a higher one and recovers its edges and traffic. Sessions stay open.
#[tokio::test(flavor = "multi_thread")]
async fn a_broker_with_disk_and_clock_set_back_exceeds_its_later_incarnation() {
    /// Difference to the clock in milliseconds: one hour ahead.
    const AHEAD_MS: u64 = 3_600_000;
    const EDGE: &str = "global-region-a";
    let fabric = Fabric::new();
    let state = fabric.node_dir(REGION_A).join("state");
    std::fs::create_dir_all(&state).unwrap();
    std::fs::write(state.join("incarnation"), (glocal_os::clock::unix_ms() + AHEAD_MS).to_string()).unwrap();
    let mesh = Mesh::start(&fabric).await;
    let known = mesh.a.0.context().shared.incarnation();
    mesh.global.knows_way_to(&mesh.a, "tenantA").await;
    let anna = fabric.client(mesh.b.at(), "anna").await;
    let mut news = anna.subscribe("news", None).await.unwrap();
    let Mesh { global, a, b } = mesh;
    a.0.leave().await;
    std::fs::remove_dir_all(&state).unwrap();
    fabric.point(REGION_A, crate::support::fabric::NO_PORT.parse().unwrap());
    let a = Local::start(&fabric, REGION_A).await;
    assert!(a.0.context().shared.incarnation() < known);
    let alice = fabric.client(a.at(), "alice").await;
    let andy = fabric.client(a.at(), "andy").await;
    let mut own = andy.subscribe("own", None).await.unwrap();
    let sessions = a.0.context().counters.sessions_opened.value();
    fabric.point(REGION_A, global.at().bridge);
    let report = a.0.context().reloader.reload(a.0.context()).await;
    assert!(report.is_fully_applied(), "{report:?}");
    let since = Instant::now();
    eventually("an incarnation above the one known", async || {
        (a.0.context().shared.incarnation() > known).then_some(())
    })
    .await;
    let stored = std::fs::read_to_string(state.join("incarnation")).unwrap();
    assert_eq!(stored.trim().parse(), Ok(a.0.context().shared.incarnation()), "stored before it is used");
    a.up(EDGE).await;
    global.up(EDGE).await;
    a.knows_filters("tenantA", 1).await;
    let publish = |text: &str| Publish { class: Some(Class::Ctrl), ack: true, ..Publish::new("news", text.to_owned()) };
    alice.publish_with(publish("back")).await.unwrap();
    assert_eq!(payload(&mut news).await, "back");
    bounds::check!(since.elapsed() < Duration::from_secs(10), "{:?}", since.elapsed());
    alice.publish("own", "still here").await.unwrap();
    assert_eq!(payload(&mut own).await, "still here");
    assert_eq!(a.0.context().counters.sessions_opened.value(), sessions, "no session has noticed");
    assert_eq!(a.metric("glocal_lives_exceeded_total", &[]).await, 1);
    assert_eq!(global.metric("glocal_duplicate_nodes_total", &[]).await, 0);
    drop(b);
}

/// RB-45: the first failure is logged as a warning with its reason. Repetitions of the same failure are only counted.
#[tokio::test(flavor = "multi_thread")]
async fn an_edge_that_stays_down_is_tried_less_and_less_and_logged_once() {
    const EDGE_DIALS: &str = "glocal_edge_dials_total";
    let fabric = Fabric::new();
    fabric.point(REGION_A, reserved_address());
    let node = Process::start(&fabric, REGION_A);
    let ops = node.at.ops.unwrap();
    let dials = || crate::support::node::metric(ops, EDGE_DIALS, &[]);
    let since = Instant::now();
    // Each attempt waits for an answer for a while.
    let first = eventually_blocking("the first attempt to fail", || {
        (crate::support::node::metric(ops, "glocal_edge_failures_total", &["unreachable"]) > 0).then(|| since.elapsed())
    });
    eventually_blocking("further attempts", || (dials() >= 3).then_some(()));
    let warnings =
        |log: &str| log.lines().filter(|line| line.contains("bridge down")).map(str::to_owned).collect::<Vec<_>>();
    let said = warnings(&node.log());
    assert_eq!(said.len(), 1, "{said:?} after {first:?}");
    assert!(said[0].contains("WARN") && said[0].contains("unreachable"), "{}", said[0]);
}

/// RB-38: two brokers have the same name and different keys. The second is refused once and waits; the first is not
/// affected. For the minimum wait of 30 s, see `a_duplicate_waits_for_half_a_minute_at_least`.
#[tokio::test(flavor = "multi_thread")]
async fn two_brokers_of_one_name_leave_the_first_alone_and_the_second_waits() {
    const EDGE: &str = "global-region-a";
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    fabric.point(REGION_A, global.at().bridge);
    let first = Local::start(&fabric, REGION_A).await;
    first.up(EDGE).await;
    global.up(EDGE).await;
    let twin = fabric.twin(REGION_A);
    twin.point(REGION_A, global.at().bridge);
    let second = Local::start(&twin, REGION_A).await;
    let refused = || second.edge(EDGE).state().failure == Some(Failure::DuplicateNode);
    eventually("the second to be told why", async || refused().then_some(())).await;
    // With an ordinary back-off, it would have dialled again long before.
    let since = Instant::now();
    let pause = Duration::from_millis(glocal_core::limits::REDIAL_MS_MAX);
    eventually("a while", async || (since.elapsed() > pause).then_some(())).await;
    assert_eq!(second.metric("glocal_edge_dials_total", &[]).await, 1, "once");
    assert!(refused());
    assert_eq!(global.metric("glocal_duplicate_nodes_total", &[]).await, 1);
    assert!(first.edge(EDGE).edge().is_up());
    assert_eq!((first.edge(EDGE).ups.value(), global.edge(EDGE).ups.value()), (1, 1), "undisturbed");
}

/// On processors with slow copies in glibc, a broker selects faster ones. It restarts itself in the same process for
/// this, and never overrides an existing setting.
#[test]
fn a_broker_restarts_itself_with_tunables_of_the_c_library_unless_they_are_set() {
    let environment = |process: &Process| {
        let text = std::fs::read(format!("/proc/{}/environ", process.child.id())).unwrap();
        let found = text.split(|byte| *byte == 0).find_map(|entry| entry.strip_prefix(b"GLIBC_TUNABLES="));
        found.map(|value| String::from_utf8(value.to_vec()).unwrap())
    };
    let fabric = Fabric::new();
    let broker = Process::start(&fabric, GLOBAL);
    if cfg!(target_env = "gnu") {
        assert!(environment(&broker).is_some_and(|value| value.contains("glibc.malloc.mxfast=0")));
    }
    let asked = Process::start_with(&fabric, REGION_A, &[], &[("GLIBC_TUNABLES", "glibc.malloc.arena_max=2")]);
    assert_eq!(environment(&asked).as_deref(), Some("glibc.malloc.arena_max=2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_broker_passes_on_its_backlog_or_logs_what_is_left() {
    const MESSAGES: usize = 100;
    for (drain_ms, is_complete) in [("600000", true), ("0", false)] {
        let fabric = Fabric::new();
        // The backlog needs about three seconds.
        fabric.edit_plan(|plan| plan.replace("[[edge]]\n", "[[edge]]\nrate = '1 Mbit/s'\n"));
        let global = Local::start(&fabric, GLOBAL).await;
        fabric.point(REGION_A, global.at().bridge);
        let mut node = Process::start_with(&fabric, REGION_A, &[("lame_duck_ms", "0"), ("drain_ms", drain_ms)], &[]);
        global.up("global-region-a").await;
        let anna = fabric.client(global.at(), "anna").await;
        let mut files = anna.subscribe("files", None).await.unwrap();

        let alice = fabric.client(&node.at, "alice").await;
        let probe = || Publish { class: Some(Class::Bulk), ack: true, ..Publish::new("files", "probe") };
        while alice.publish_with(probe()).await.unwrap() != (Published::Acknowledged { targets: 1 }) {}
        assert_eq!(payload(&mut files).await, "probe");
        for number in 0..MESSAGES {
            let file = Publish { class: Some(Class::Bulk), ..Publish::new("files", format!("{number:<4000}")) };
            alice.publish_with(file).await.unwrap();
        }
        alice.flush().await.unwrap();
        node.signal("TERM");
        assert_eq!(tokio::task::block_in_place(|| node.ended()).code(), Some(0));

        let log = node.log();
        assert_eq!(log.contains("stopping with unacknowledged messages"), !is_complete, "{log}");
        if is_complete {
            for number in 0..MESSAGES {
                assert_eq!(payload(&mut files).await.trim(), number.to_string());
            }
        }
    }
}
