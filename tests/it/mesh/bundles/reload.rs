//! Changes of bundles and configurations while brokers run. They take effect without disturbing other tenants and
//! edges.
//!
//! tier: complete

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use glocal_client::{Client, Publish, Scheme, SubscribeError};
use glocal_core::limits::BUNDLE_VERSION_STEP as STEP;
use glocal_core::name::Class;
use glocal_core::time::UnixTime;
use glocal_fabric::Plan;
use glocal_fabric::apply::{apply, now};
use glocal_fabric::pki::LeafKind;
use glocal_node::reload::awaited;
use glocal_protocol::bundle::ReloadReport;

use crate::support::fabric::{Fabric, Shape};
use crate::support::node::{GLOBAL, Local, REGION_A, REGION_B, http};
use crate::support::{TIMEOUT, arrived, bounds, eventually, message};

const EDGE_A: &str = "global-region-a";
const EDGE_B: &str = "global-region-b";

/// Continuous traffic of tenantA between two regions, which changes must not disturb.
struct Steady {
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
    sender: tokio::task::JoinHandle<Client>,
    subscription: glocal_client::Subscription,
    _reader: Client,
}

impl Steady {
    async fn start(fabric: &Fabric, from: &Local, to: &Local) -> Self {
        let reader = fabric.client(to.at(), "anna").await;
        let subscription = reader.subscribe("steady", None).await.unwrap();
        from.knows_filters("tenantA", 1).await;
        let writer = fabric.client(from.at(), "alice").await;
        let stop = Arc::new(AtomicBool::new(false));
        let sent = Arc::new(AtomicU64::new(0));
        let stopped = Arc::clone(&stop);
        let count = Arc::clone(&sent);
        let sender = tokio::spawn(async move {
            while !stopped.load(Ordering::Relaxed) {
                let number = count.fetch_add(1, Ordering::Relaxed);
                let publish = Publish { class: Some(Class::Ctrl), ..Publish::new("steady", number.to_string()) };
                writer.publish_with(publish).await.unwrap();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            writer.flush().await.unwrap();
            writer
        });
        Self { stop, sent, sender, subscription, _reader: reader }
    }

    /// Stops the traffic, and checks that every message arrived once and in order.
    async fn end(mut self) {
        // A change may be complete before many messages were sent. Later messages must not be disturbed either.
        let sent = || self.sent.load(Ordering::Relaxed);
        eventually("traffic", async || (sent() > 100).then_some(())).await;
        self.stop.store(true, Ordering::Relaxed);
        let _writer = self.sender.await.unwrap();
        let sent = self.sent.load(Ordering::Relaxed);
        for number in 0..sent {
            assert_eq!(message(&mut self.subscription).await.payload(), number.to_string().as_bytes());
        }
    }
}

/// Starts a mesh in which each broker reads a copy of its bundle, so that the test decides which broker gets a newer
/// file.
async fn start(fabric: &Fabric) -> (Local, Local, Local) {
    for node in [GLOBAL, REGION_A, REGION_B] {
        let file = fabric.config(node);
        let text = std::fs::read_to_string(&file).unwrap();
        let lines: Vec<_> = text
            .lines()
            .map(|line| match line {
                line if line.starts_with("bundle = ") => "bundle = \"copy.glocal\"",
                line if line.starts_with("#") => "",
                line => line,
            })
            .collect();
        std::fs::write(&file, lines.join("\n")).unwrap();
        hand_over(fabric, node);
    }
    let global = Local::start(fabric, GLOBAL).await;
    for node in [REGION_A, REGION_B] {
        fabric.point(node, global.at().bridge);
    }
    let a = Local::start(fabric, REGION_A).await;
    let b = Local::start(fabric, REGION_B).await;
    for (node, edge) in [(&a, EDGE_A), (&b, EDGE_B), (&global, EDGE_A), (&global, EDGE_B)] {
        node.up(edge).await;
    }
    // Without these routes, early requests between the brokers would be counted as lost.
    for (from, to) in [(&a, &b), (&b, &a)] {
        from.knows_way_to(to, "tenantA").await;
    }
    (global, a, b)
}

/// Installs the last signed bundle on a broker.
fn hand_over(fabric: &Fabric, node: &str) {
    let dir = fabric.node_dir(node);
    let next = dir.join("copy.next");
    std::fs::copy(dir.join("bundle.glocal"), &next).unwrap();
    std::fs::rename(next, dir.join("copy.glocal")).unwrap();
}

fn carries(node: &Local, edge: &str) -> Vec<String> {
    let tenants = node.0.context().shared.tenants();
    let effective = node.edge(edge).edge().effective();
    let mut ids: Vec<_> = effective.iter().filter_map(|key| tenants.by_key(key)).map(|t| t.id().to_string()).collect();
    ids.sort();
    ids
}

async fn carries_on(node: &Local, edge: &str, tenant: &str, expected: bool) {
    let what = format!("{} to carry {tenant} on {edge}: {expected}", node.at().node);
    eventually(&what, async || (carries(node, edge).contains(&tenant.to_owned()) == expected).then_some(())).await;
}

const NARROW: [&str; 2] = ["\"*\"", "\"tenantA\", \"cresco-system\", \"guests\""];

#[tokio::test(flavor = "multi_thread")]
async fn wider_and_narrower_edges_reach_every_broker_from_one_without_losses() {
    let fabric = Fabric::shaped(&Shape { edge_tenants: NARROW, ..Shape::default() });
    let (global, a, b) = start(&fabric).await;
    let steady = Steady::start(&fabric, &a, &b).await;
    let ups = || [(&a, EDGE_A), (&b, EDGE_B)].map(|(node, edge)| node.edge(edge).ups.value());
    let before = ups();
    let bob = fabric.client(a.at(), "bob").await;
    let berta = fabric.client(b.at(), "berta").await;
    let mut of_berta = berta.subscribe("orders", None).await.unwrap();
    bob.publish("orders", "too early").await.unwrap();
    bob.flush().await.unwrap();
    // Only region a gets the newer file. The other brokers learn of it from their neighbours.
    fabric.reshape(&Shape::default());
    hand_over(&fabric, REGION_A);
    for (node, edge) in [(&global, EDGE_B), (&b, EDGE_B)] {
        carries_on(node, edge, "tenantB", true).await;
    }
    a.knows_filters("tenantB", 1).await;
    bob.publish("orders", "in time").await.unwrap();
    assert_eq!(message(&mut of_berta).await.payload(), b"in time");
    assert_eq!(arrived(&mut of_berta), [""; 0]);
    // Removes the tenant again, with a file for the global broker.
    fabric.reshape(&Shape { edge_tenants: NARROW, ..Shape::default() });
    hand_over(&fabric, GLOBAL);
    for (node, edge) in [(&global, EDGE_B), (&b, EDGE_B)] {
        carries_on(node, edge, "tenantB", false).await;
    }
    eventually("region a to hear of it", async || (a.0.context().shared.bundle() == (1, 2 * STEP)).then_some(())).await;
    bob.publish("orders", "too late").await.unwrap();
    bob.flush().await.unwrap();
    steady.end().await;
    berta.flush().await.unwrap();
    assert_eq!(arrived(&mut of_berta), [""; 0]);
    assert_eq!(ups(), before, "no bridge was dropped");
    for node in [&global, &a, &b] {
        assert_eq!(node.metric("glocal_bundle_refused_total", &[]).await, 0, "{}", node.at().node);
        assert_eq!(node.metric("glocal_bundle_version", &[]).await, 2 * STEP);
        let (_, metrics) = http(node.at().ops.unwrap(), "/metrics").unwrap();
        let is_drop = |line: &&str| line.starts_with("glocal_dropped_total") && !line.ends_with(" 0");
        for line in metrics.lines().filter(is_drop).filter(|line| line.contains("tenant=\"tenantA\"")) {
            // On a busy machine, acknowledgements are late. Messages are then sent again, and the copies are dropped.
            let is_copy = ["repeat", "early", "gone", "unsaid"].iter().any(|reason| line.contains(reason));
            assert!(is_copy && !bounds::are_checked(), "{}: {line}", node.at().node);
        }
    }
}

/// Tenant `solo` is allowed on one edge only. The broker without its section gets the newer bundle first.
#[tokio::test(flavor = "multi_thread")]
async fn a_newer_bundle_without_a_tenants_section_disconnects_no_tenant() {
    const SOLO: &str = "\n[[tenant]]\nid = \"solo\"\nregions = [\"global\", \"region-a\"]\n";
    let fabric = Fabric::shaped(&Shape { edge_tenants: NARROW, more: SOLO, ..Shape::default() });
    let (global, a, b) = start(&fabric).await;
    let client = async |node: &Local, region: &str, name: &str| {
        let leaf = fabric.short_lived(region, "solo", name, LeafKind::Agent, 3600);
        fabric.try_client(node.at(), Scheme::Tls, Some(&leaf)).await
    };
    let gus = client(&global, "global", "gus").await.unwrap();
    let mut of_gus = gus.subscribe("orders", None).await.unwrap();
    let before = glocal_core::time::UnixTime(glocal_fabric::apply::now().0 + 3600);
    let revocation = format!(
        "\n[[revocation]]\ntenant = \"solo\"\nregion = \"region-a\"\nagent = \"thief\"\nbefore = \"{}\"\n",
        glocal_fabric::inspect::date(before)
    );
    fabric.edit_plan(|text| text.replace("id = \"solo\"\n", "id = \"solo\"\nweight = 7\n") + &revocation);
    hand_over(&fabric, REGION_B);
    let weight = |node: &Local| node.0.context().shared.tenant("solo").map(|tenant| tenant.section().weight);
    for node in [&global, &a] {
        eventually("the newer head", async || (node.0.context().shared.bundle() == (1, STEP)).then_some(())).await;
        assert_eq!(weight(node), Some(1), "by the old section");
    }
    assert_eq!(weight(&b), None);
    // After a restart, the broker still has the section and the time since which it is outdated.
    let until = |node: &Local| awaited(node.0.context()).first().map(|section| section.until);
    let since = eventually("an awaited section", async || until(&a)).await;
    a.0.leave().await;
    let a = Local::start(&fabric, REGION_A).await;
    a.up(EDGE_A).await;
    assert_eq!(until(&a), Some(since));
    let sam = client(&a, "region-a", "sam").await.unwrap();
    let thief = client(&a, "region-a", "thief").await.expect("who is revoked is told by the new section");
    a.knows_filters("solo", 1).await;
    sam.publish("orders", "one").await.unwrap();
    assert_eq!(message(&mut of_gus).await.payload(), b"one");
    // Operators see the missing section, and the brokers that can supply it.
    let section = awaited(global.0.context());
    assert_eq!((section[0].tenant.as_str(), section[0].from.as_slice()), ("solo", &[REGION_A.to_owned()][..]));
    let labels = ["tenant=\"solo\"", "from=\"region-a/broker-a\""];
    assert!(global.metric("glocal_bundle_awaited_section_seconds", &labels).await > 0);
    assert_eq!(global.metric("glocal_bundle_stale_sections", &[]).await, 1);
    let at = global.at().ops.unwrap();
    let (status, ready) = tokio::task::spawn_blocking(move || http(at, "/readyz").unwrap()).await.unwrap();
    assert!(status == 200 && ready.contains("section awaited: solo (from region-a/broker-a or "), "{ready}");
    // One of the brokers that carry the tenant gets its file, and the other learns of it.
    hand_over(&fabric, REGION_A);
    for node in [&global, &a] {
        eventually("the new section", async || (weight(node) == Some(7)).then_some(())).await;
        eventually("that none is awaited", async || awaited(node.0.context()).is_empty().then_some(())).await;
    }
    eventually("the thief to be gone", async || (a.0.context().counters.sessions.value() == 1).then_some(())).await;
    sam.publish("orders", "two").await.unwrap();
    assert_eq!(message(&mut of_gus).await.payload(), b"two");
    drop(thief);
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_and_tenants_that_the_bundle_takes_away_end_within_five_seconds() {
    let fabric = Fabric::new();
    let (global, a, b) = start(&fabric).await;
    let steady = Steady::start(&fabric, &a, &b).await;
    let bob = fabric.client(a.at(), "bob").await;
    let andy = fabric.client(a.at(), "andy").await;
    let mut of_bob = bob.subscribe("x", None).await.unwrap();
    // Andy's certificate is revoked, and tenantB leaves the fabric.
    let before = glocal_core::time::UnixTime(glocal_fabric::apply::now().0 + 3600);
    fabric.edit_plan(|text| {
        let text = text.replace("tenants = [\"*\"]", "tenants = [\"tenantA\", \"cresco-system\"]");
        let mut out = String::new();
        for block in text.split("\n[[") {
            if !(block.contains("\"tenantB\"") && (block.starts_with("tenant]]") || block.starts_with("agent]]"))) {
                out += if out.is_empty() { "" } else { "\n[[" };
                out += block;
            }
        }
        out + &format!(
            "\n[[revocation]]\ntenant = \"tenantA\"\nregion = \"region-a\"\nagent = \"andy\"\nbefore = \"{}\"\n",
            glocal_fabric::inspect::date(before)
        )
    });
    let since = Instant::now();
    hand_over(&fabric, REGION_A);
    let sessions = || a.0.context().counters.sessions.value();
    eventually("andy and bob to be gone, and alice to stay", async || (sessions() == 1).then_some(())).await;
    bounds::check!(since.elapsed() < Duration::from_secs(5), "{:?}", since.elapsed());
    assert!(fabric.try_client(a.at(), glocal_client::Scheme::Tls, Some(&fabric.agent("andy"))).await.is_err());
    let tenants = a.0.context().shared.tenants();
    assert!(tenants.by_id("tenantB").is_none());
    eventually("its table to be empty", async || {
        (tenants.by_id_with_removed("tenantB").unwrap().table().filters() == 0).then_some(())
    })
    .await;
    carries_on(&global, EDGE_A, "tenantB", false).await;
    assert!(of_bob.try_next().is_none());
    drop(andy);
    steady.end().await;
}

/// Case RB-47, without traffic.
#[tokio::test(flavor = "multi_thread")]
async fn older_and_invalid_bundles_are_refused_and_counted_and_change_nothing() {
    let fabric = Fabric::new();
    let (global, a, _b) = start(&fabric).await;
    let dir = fabric.node_dir(GLOBAL);
    let first = std::fs::read(dir.join("bundle.glocal")).unwrap();
    let twin = fabric.fork();
    twin.edit_plan(|text| text + "\n[[tenant]]\nid = \"more\"\nregions = []\n");
    fabric.reshape(&Shape { edge_tenants: NARROW, ..Shape::default() });
    let second = std::fs::read(dir.join("bundle.glocal")).unwrap();
    let context = global.0.context();
    // The broker also reads the file by itself, and must not find half of it.
    let put = |bytes: &[u8]| {
        std::fs::write(dir.join("copy.next"), bytes).unwrap();
        std::fs::rename(dir.join("copy.next"), dir.join("copy.glocal")).unwrap();
    };
    put(&second);
    let report = context.reloader.reload(context).await;
    assert_eq!(report.bundle, (1, STEP), "{report:?}");
    // An older file with other contents.
    put(&first);
    let report = context.reloader.reload(context).await;
    assert!(report.refused.iter().any(|line| line.contains("older")), "{report:?}");
    assert_eq!(report.bundle, (1, STEP));
    // One changed bit, a truncated file, and a file that is not a bundle.
    let mut changed = second.clone();
    let middle = changed.len() / 2;
    changed[middle] ^= 1;
    for (bytes, code) in [(&changed[..], ""), (&second[..second.len() - 1], "malformed"), (b"nothing", "malformed")] {
        put(bytes);
        let report = context.reloader.reload(context).await;
        assert_eq!(report.bundle, (1, STEP));
        assert!(report.refused.iter().any(|line| line.contains(code)), "{report:?}");
    }
    // Two signed bundles with one version. The first is kept, and one alarm is raised.
    put(&std::fs::read(twin.node_dir(GLOBAL).join("bundle.glocal")).unwrap());
    for _ in 0..2 {
        let report = context.reloader.reload(context).await;
        assert!(report.refused.iter().any(|line| line.contains("equivocation")), "{report:?}");
    }
    assert_eq!(global.metric("glocal_bundle_alarms_total", &[]).await, 1);
    assert!(!carries(&global, EDGE_B).contains(&"tenantB".to_owned()), "the first is kept");
    // Peers do not accept the second one either.
    eventually("region a to follow", async || (a.0.context().shared.bundle() == (1, STEP)).then_some(())).await;
    // Fifty reloads without changes have no effect.
    put(&second);
    let ups = global.edge(EDGE_A).ups.value();
    for _ in 0..50 {
        let report = context.reloader.reload(context).await;
        assert!(report.changed.is_empty() && report.refused.is_empty(), "{report:?}");
    }
    assert_eq!(global.edge(EDGE_A).ups.value(), ups);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_uses_the_received_bundle_and_not_the_older_file() {
    let fabric = Fabric::new();
    let (global, a, _b) = start(&fabric).await;
    fabric.reshape(&Shape { edge_tenants: NARROW, ..Shape::default() });
    hand_over(&fabric, GLOBAL);
    eventually("region a to hear", async || (a.0.context().shared.bundle() == (1, STEP)).then_some(())).await;
    a.0.leave().await;
    let a = Local::start(&fabric, REGION_A).await;
    assert_eq!(a.0.context().shared.bundle(), (1, STEP));
    a.up(EDGE_A).await;
    drop(global);
}

/// Checks the changes that a reload reports. It reports none if the node has noticed the new file before.
fn reports(report: &ReloadReport, changes: &[&str]) {
    assert!(report.is_fully_applied() && (report.changed.is_empty() || report.changed == changes), "{report:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_configuration_is_taken_as_a_whole_or_not_at_all() {
    let fabric = Fabric::new();
    let (global, a, _b) = start(&fabric).await;
    let context = a.0.context();
    let file = fabric.config(REGION_A);
    let text = std::fs::read_to_string(&file).unwrap();
    let narrow = text.replace("tenants = [\"*\"]", "tenants = [\"tenantA\"]");
    // A change that needs a restart is reported, and no other change takes effect.
    std::fs::write(&file, narrow.replace("state_dir = \"state\"", "state_dir = \"other\"")).unwrap();
    let report = context.reloader.reload(context).await;
    assert_eq!(report.restart, ["state_dir"]);
    assert!(context.reloader.pending.texts()[0].ends_with("need a restart: state_dir"));
    assert!(report.changed.is_empty() && carries(&a, EDGE_A).contains(&"tenantB".to_owned()), "{report:?}");
    // Two errors are both reported, and no change takes effect.
    std::fs::write(&file, narrow.clone() + "\n[[edges]]\nname = \"x\"\nnosuch = 1\n").unwrap();
    let report = context.reloader.reload(context).await;
    assert!(report.refused.len() >= 2 && report.changed.is_empty(), "{report:?}");
    assert!(carries(&a, EDGE_A).contains(&"tenantB".to_owned()));
    // Removes a tenant at both ends, without closing the bridge.
    let ups = a.edge(EDGE_A).ups.value();
    std::fs::write(&file, &narrow).unwrap();
    let report = context.reloader.reload(context).await;
    reports(&report, &[&format!("edge '{EDGE_A}' changed")]);
    assert!(context.reloader.pending.texts().is_empty());
    carries_on(&a, EDGE_A, "tenantB", false).await;
    carries_on(&global, EDGE_A, "tenantB", false).await;
    // Adds the tenant again. The file watcher notices the change.
    std::fs::write(&file, &text).unwrap();
    carries_on(&a, EDGE_A, "tenantB", true).await;
    carries_on(&global, EDGE_A, "tenantB", true).await;
    assert_eq!(a.edge(EDGE_A).ups.value(), ups);
    // Removes the edge and adds it again.
    let without = text.split("\n[[edges]]").next().unwrap();
    std::fs::write(&file, format!("{without}\nedges = []\n")).unwrap();
    let report = context.reloader.reload(context).await;
    reports(&report, &[&format!("edge '{EDGE_A}' removed")]);
    eventually("the bridge to go", async || (!global.edge(EDGE_A).edge().is_up()).then_some(())).await;
    assert!(context.edges.list().is_empty());
    std::fs::write(&file, &text).unwrap();
    context.reloader.reload(context).await;
    global.up(EDGE_A).await;
    a.up(EDGE_A).await;
    // Without a list of edges, the broker uses its edge in the bundle. The bridge stays up.
    let bridge = || a.edge(EDGE_A).holder.lock().as_ref().map(|holder| holder.number);
    let before = bridge();
    let port = global.at().bridge.port();
    let uplink = format!("global_controller_host = \"127.0.0.1\"\nglobal_controller_port = {port}\n");
    std::fs::write(&file, format!("{without}\n{uplink}")).unwrap();
    let report = context.reloader.reload(context).await;
    reports(&report, &["global_controller_host changed", "edges are now those of the bundle"]);
    assert_eq!(context.config().edges[0].addresses[0].port(), port);
    assert!(before.is_some() && bridge() == before);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_that_is_removed_and_added_again_keeps_one_dialler() {
    let fabric = Fabric::new();
    let a = Local::start(&fabric, REGION_A).await;
    let context = a.0.context();
    let file = fabric.config(REGION_A);
    let text = std::fs::read_to_string(&file).unwrap();
    let without = format!("{}\nedges = []\n", text.split("\n[[edges]]").next().unwrap());
    let tasks = context.tasks.len();
    // The peer does not run, so each dialler waits for an answer while its edge is away.
    for _ in 0..20 {
        for text in [&without, &text] {
            std::fs::write(&file, text).unwrap();
            context.reloader.reload(context).await;
        }
    }
    eventually("the earlier diallers to end", async || (context.tasks.len() < tasks + 5).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cap_for_each_tenant_of_an_edge_comes_and_goes_with_the_configuration() {
    let fabric = Fabric::new();
    let a = Local::start(&fabric, REGION_A).await;
    let context = a.0.context();
    let cap = || {
        let tenant = context.shared.tenants().by_id("tenantA").unwrap().key();
        let links = context.shared.links();
        links[0].inbox().with(|lanes| lanes.sched().terms(tenant).bytes_per_s)
    };
    let file = fabric.config(REGION_A);
    let text = std::fs::read_to_string(&file).unwrap();
    assert_eq!(cap(), None);
    for (rate, expected) in [("tenant_rate = \"8 Mbit/s\"\n", Some(1_000_000)), ("", None)] {
        std::fs::write(&file, format!("{text}{rate}")).unwrap();
        context.reloader.reload(context).await;
        assert_eq!(cap(), expected, "{rate}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_metric_changes_the_cost_at_both_ends_and_keeps_the_bridge() {
    let fabric = Fabric::new();
    let (global, a, _b) = start(&fabric).await;
    let file = fabric.config(REGION_A);
    let text = std::fs::read_to_string(&file).unwrap();
    let ups = a.edge(EDGE_A).ups.value();
    std::fs::write(&file, format!("{text}\nmetric = 1000\n")).unwrap();
    for node in [&a, &global] {
        let has_cost = async || {
            let known = node.0.context().control.inspect().await.edges;
            known.iter().any(|edge| edge.name == EDGE_A && edge.cost > Some(1000)).then_some(())
        };
        eventually("the new cost", has_cost).await;
    }
    assert_eq!(a.edge(EDGE_A).ups.value(), ups);
}

/// A newer bundle adds a broker. Running brokers accept its signed link state without a restart, because they use the
/// current bundle and not that of their start.
#[tokio::test(flavor = "multi_thread")]
async fn the_edges_of_a_later_broker_are_accepted_by_earlier_ones() {
    let fabric = Fabric::new();
    let mut whole = String::new();
    fabric.edit_plan(|text| {
        whole.clone_from(&text);
        let later = |block: &&str| {
            (block.starts_with("[[node]]") || block.starts_with("[[edge]]")) && block.contains("broker-b")
        };
        text.split("\n\n").filter(|block| !later(block)).collect::<Vec<_>>().join("\n\n")
    });
    let global = Local::start(&fabric, GLOBAL).await;
    fabric.point(REGION_A, global.at().bridge);
    let a = Local::start(&fabric, REGION_A).await;
    a.up(EDGE_A).await;
    fabric.edit_plan(|_| whole);
    fabric.point(REGION_B, global.at().bridge);
    for node in [&global, &a] {
        // The configuration and the bundle with the new edge change at the same time. The first reload only accepts the
        // bundle.
        let context = node.0.context();
        context.reloader.reload(context).await;
        let report = context.reloader.reload(context).await;
        assert!(report.is_fully_applied(), "{report:?}");
    }
    let b = Local::start(&fabric, REGION_B).await;
    b.up(EDGE_B).await;
    eventually("region a to believe in the edge", async || {
        let known = a.0.context().control.inspect().await.edges;
        known.iter().any(|edge| edge.name == EDGE_B && edge.cost.is_some()).then_some(())
    })
    .await;
}

/// A grant ends at its time without a newer bundle. The tenant's own rules are in force, too.
#[tokio::test(flavor = "multi_thread")]
async fn a_grant_ends_for_its_users_and_a_rule_refuses_its_own_agent() {
    const MORE: &str = "
[[grant]]
name = \"desk\"
from = \"tenantA\"
to = \"tenantB\"
access = \"any\"
filter = \"desk.>\"

[[rule]]
tenant = \"tenantA\"
agent = \"andy\"
effect = \"deny\"
access = \"read\"
filter = \"desk.>\"
";
    let fabric = Fabric::shaped(&Shape { more: MORE, ..Shape::default() });
    let node = Local::start(&fabric, REGION_A).await;
    let [alice, andy, bob] = ["alice", "andy", "bob"].map(|name| fabric.client(node.at(), name));
    let alice = alice.await;
    let andy = andy.await;
    let bob = bob.await;
    let denied = async |client: &Client, filter: &str| match client.subscribe(filter, None).await {
        Err(SubscribeError::Denied(denied)) => denied.code,
        other => panic!("{other:?}"),
    };
    assert_eq!(denied(&andy, "desk.>").await, "deny-list");
    let mut of_alice = alice.subscribe("desk.>", None).await.unwrap();
    let mut of_bob = bob.subscribe("T.tenantA.live.desk.>", None).await.unwrap();
    bob.publish("T.tenantA.live.desk.x", "written").await.unwrap();
    assert_eq!(message(&mut of_alice).await.payload(), b"written");
    assert_eq!(message(&mut of_bob).await.payload(), b"written");
    let mut plan = None;
    fabric.edit_plan(|text| {
        plan = Plan::parse(&crate::support::tunnel::planned(&text), "fabric.toml").ok();
        text
    });
    let mut plan = plan.unwrap();
    plan.grants[0].1.expires = Some(UnixTime(now().0 + 2));
    apply(&plan, fabric.path(), &mut |_| {}).unwrap();
    let context = node.0.context();
    assert!(context.reloader.reload(context).await.is_fully_applied());
    let end = tokio::time::timeout(TIMEOUT, of_bob.next()).await.expect("the grant ends");
    assert!(end.is_none());
    assert_eq!(denied(&bob, "T.tenantA.live.desk.>").await, "cross-tenant");
    bob.publish("T.tenantA.live.desk.x", "too late").await.unwrap();
    bob.flush().await.unwrap();
    alice.publish("desk.x", "still there").await.unwrap();
    assert_eq!(message(&mut of_alice).await.payload(), b"still there");
}
