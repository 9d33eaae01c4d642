//! A site that is cut off from its hub: what publishers are told, and what brokers count.
//!
//! tier: complete

use std::process::Stdio;
use std::time::Duration;

use glocal_client::{Client, Publish};
use glocal_core::name::Class;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, NATS_TLS_FIRST, Process, REGION_A, REGION_B, metric, program};
use crate::support::proxy::UdpProxy;
use crate::support::{TIMEOUT, eventually, message, soon};

mod books;

const EDGE: &str = "global-region-a";
const PORTS: [(&str, &str); 4] = [NATS_TLS_FIRST[0], NATS_TLS_FIRST[1], ("nats_ws_port", "0"), ("http_port", "0")];
const GRANT: &str = "\n[[grant]]\nname = 'in'\nfrom = 'tenantA'\nto = 'tenantB'\naccess = 'write'\nfilter = '>'\n";

/// A hub that is the home of tenantA, and a site behind a link that the test can cut.
struct Pair {
    fabric: Fabric,
    hub: Process,
    site: Process,
    link: UdpProxy,
}

/// Exit code and output of a command.
#[derive(Debug)]
struct Ran {
    code: i32,
    out: String,
    err: String,
}

impl Pair {
    async fn start() -> Self {
        Self::with_home(GLOBAL).await
    }

    async fn with_home(home: &str) -> Self {
        let fabric = Fabric::new();
        let home = format!("id = \"tenantA\"\nhome = \"{home}\"");
        fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"", &home) + GRANT);
        let hub = Process::start_with(&fabric, GLOBAL, &PORTS, &[]);
        let link = UdpProxy::start(hub.at.bridge).await;
        fabric.point(REGION_A, link.at);
        let site = Process::start_with(&fabric, REGION_A, &PORTS, &[]);
        let pair = Self { fabric, hub, site, link };
        pair.await_edge(true).await;
        pair
    }

    async fn await_edge(&self, is_up: bool) {
        for broker in [&self.hub, &self.site] {
            eventually("the edge to change", async || ((broker.edge_state(EDGE) == "up") == is_up).then_some(())).await;
        }
    }

    async fn cut(&self) {
        self.link.rule(|_| false);
        self.await_edge(false).await;
    }

    async fn mend(&self) {
        self.link.rule(|_| true);
        self.await_edge(true).await;
    }

    async fn client(&self, at: &Process) -> Client {
        self.fabric.client(&at.at, "alice").await
    }

    async fn create_stream(&self) {
        self.create_stream_at(&self.hub).await;
    }

    /// Creates a stream without a publisher at the site. Waits until the site has its subjects on disk.
    async fn create_stream_at(&self, home: &Process) {
        let streams = self.client(home).await.streams(TIMEOUT);
        streams.api("STREAM.CREATE.alarms", json!({ "name": "alarms", "subjects": ["alarms.>"] })).await.unwrap();
        let file = self.fabric.node_dir(REGION_A).join("state/stream-subjects");
        let has_subject = async || std::fs::read_to_string(&file).ok().filter(|text| text.contains("alarms.>"));
        eventually("the site to store the subjects", has_subject).await;
    }

    /// Runs a command of `agent` at the site.
    async fn run_as(&self, agent: &str, line: &str) -> Ran {
        let (cert, key) = self.fabric.agent_files(agent);
        let mut command = Command::new(program());
        command.args(line.split(' ')).env_clear().stdin(Stdio::null());
        command.env("GLOCAL_SERVER", self.site.at.native_tcp.to_string());
        command.env("GLOCAL_ROOT", cert.with_file_name("root.pem")).env("GLOCAL_CERT", cert).env("GLOCAL_KEY", key);
        let output = soon(line, command.output()).await.unwrap();
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        Ran { code: output.status.code().unwrap(), out, err }
    }

    async fn run(&self, line: &str) -> Ran {
        self.run_as("alice", line).await
    }

    /// Runs a command that must fail, and name the hub and the edge.
    async fn fails(&self, line: &str) -> Ran {
        let ran = self.run(line).await;
        assert!(ran.code == 1 && ran.err.contains(GLOBAL) && ran.err.contains(EDGE), "{line}: {ran:?}");
        assert!(!ran.out.contains("acknowledged t") && !ran.out.contains("accepted"), "{line}: {ran:?}");
        ran
    }

    /// Waits until the site no longer keeps messages for the hub. Without an acknowledgement, `pub` would wait for
    /// them.
    async fn await_giving_up(&self, subject: &str) {
        let client = self.client(&self.site).await;
        let dropped = || sum(&self.site, "glocal_dropped_total", &["class=\"bulk\"", "no-route"]);
        let before = dropped();
        eventually("the site to keep no more messages", async || {
            client.publish_with(Publish { class: Some(Class::Bulk), ..Publish::new(subject, "") }).await.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
            (dropped() > before).then_some(())
        })
        .await;
    }
}

/// Returns the sum of tenantA's samples of a metric.
fn sum(broker: &Process, name: &str, labels: &[&str]) -> u64 {
    metric(broker.at.ops.unwrap(), name, &[labels, &["tenant=\"tenantA\""]].concat())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_for_a_stream_out_of_reach_fails_also_after_a_restart() {
    let mut pair = Pair::start().await;
    pair.create_stream().await;
    pair.cut().await;
    pair.site.kill();
    pair.site = Process::start_with(&pair.fabric, REGION_A, &PORTS, &[]);

    let near = pair.client(&pair.site).await;
    let mut heard = near.subscribe(">", None).await.unwrap();
    for options in ["--class ctrl --ack", "--class bulk", "--class tele --ack", "--count 3"] {
        let ran = pair.fails(&format!("pub alarms.x hot {options}")).await;
        assert!(
            ran.err.contains("has missed its stream") && ran.err.contains("subscribers in reach have it"),
            "{ran:?}"
        );
        assert_eq!(message(&mut heard).await.subject(), "alarms.x", "a cut stops no local traffic");
    }
    assert_eq!(sum(&pair.site, "glocal_dropped_total", &["no-route"]), 6);
    for line in ["stream put alarms.x hot", "stream list", "kv get config a"] {
        assert!(!pair.fails(line).await.err.contains("needs home"));
    }

    let other = pair.run("pub other.x hi --class ctrl --ack").await;
    assert_eq!((other.code, other.out.as_str(), other.err.as_str()), (0, "other.x acknowledged targets=1\n", ""));

    // The holder of a grant learns the same for every subject, and no name.
    let stored = pair.run_as("bob", "pub T.tenantA.ctrl.alarms.x hi").await;
    assert!(stored.code == 1 && !stored.err.contains(GLOBAL) && !stored.err.contains(EDGE), "{stored:?}");
    assert_eq!(pair.run_as("bob", "pub T.tenantA.ctrl.other.x hi").await.err, stored.err);

    pair.mend().await;
    eventually("a publish to succeed", async || (pair.run("stream put alarms.x hot").await.code == 0).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_restarts_beside_a_relay_keeps_the_subjects_of_the_streams() {
    let mut pair = Pair::with_home(REGION_B).await;
    pair.fabric.point(REGION_B, pair.hub.at.bridge);
    let mut home = Process::start(&pair.fabric, REGION_B);
    pair.create_stream_at(&home).await;
    home.kill();
    let is_cut = async || (pair.hub.edge_state("global-region-b") != "up").then_some(());
    eventually("the relay to lose the home", is_cut).await;
    pair.site.kill();
    pair.site = Process::start_with(&pair.fabric, REGION_A, &PORTS, &[]);
    pair.await_edge(true).await;

    // The relay sends the home's presence with its own, so the site has both when a message crosses the edge.
    let far = pair.client(&pair.hub).await;
    let mut heard = far.subscribe("news", None).await.unwrap();
    let near = pair.client(&pair.site).await;
    eventually("a message to cross the edge", async || {
        let _ = near.publish("news", "").await;
        heard.try_next()
    })
    .await;
    let other = pair.run("pub news hi --class ctrl --ack").await;
    assert_eq!(other.code, 0, "{other:?}");
    let stored = pair.run("pub alarms.x hot --class ctrl --ack").await;
    assert!(stored.code == 1 && stored.err.contains("has missed its stream"), "{stored:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_its_file_a_site_takes_every_subject_for_stored() {
    let mut pair = Pair::start().await;
    pair.create_stream().await;
    pair.cut().await;
    pair.site.kill();
    std::fs::write(pair.fabric.node_dir(REGION_A).join("state/stream-subjects"), "tenantA:").unwrap();
    pair.site = Process::start_with(&pair.fabric, REGION_A, &PORTS, &[]);
    assert!(pair.fails("pub alarms.x hot --ack").await.err.contains("may have missed its stream"));
    eventually("the warning", async || pair.site.log().contains("stream-subjects is damaged").then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_for_subscribers_out_of_reach_fails_or_warns_and_is_counted() {
    let pair = Pair::start().await;
    let far = pair.client(&pair.hub).await;
    let mut far_heard = far.subscribe("news.>", None).await.unwrap();
    let near = pair.client(&pair.site).await;
    let _near_heard = near.subscribe("news.both", None).await.unwrap();
    eventually("a message to cross the edge", async || {
        near.publish("news.first", "").await.unwrap();
        far_heard.try_next()
    })
    .await;
    pair.cut().await;
    pair.await_giving_up("news.far").await;

    let ran = pair.fails("pub news.far hi --class ctrl --ack --count 5").await;
    assert_eq!(ran.out, "news.far failed unreachable=1\n".repeat(5));
    pair.fails("request news.far hi").await;

    let ran = pair.run("pub news.both hi --class ctrl --ack --json").await;
    assert!(ran.code == 0 && ran.err.starts_with("warning: ") && ran.err.contains(GLOBAL), "{ran:?}");
    let report: Value = serde_json::from_str(&ran.out).unwrap();
    let fields = ["acknowledged", "targets", "unreachable", "partial", "failed"].map(|key| report[key].as_u64());
    assert_eq!(fields, [1, 1, 1, 1, 0].map(Some));

    let ran = pair.run("pub weather hi --class ctrl --ack").await;
    assert_eq!((ran.code, ran.out.as_str()), (0, "weather acknowledged targets=0\n"), "nobody wants it");
    assert_eq!(sum(&pair.site, "glocal_dropped_total", &["\"ctrl\"", "no-route"]), 6);
}
