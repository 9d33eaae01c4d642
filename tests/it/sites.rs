//! Sites in a mesh of real brokers: a hub that is the home of tenantA, and two sites behind links that a test can cut.
//!
//! tier: complete

use std::time::Duration;

use glocal_client::{Client, Publish, RequestError, StreamError, Streams};
use glocal_core::limits::RELIABLE_GIVE_UP_MS;
use serde_json::{Value, json};

use crate::support::fabric::{Fabric, Shape};
use crate::support::node::{GLOBAL, NATS_TLS_FIRST, Process, REGION_A, REGION_B, metric};
use crate::support::proxy::UdpProxy;
use crate::support::{TIMEOUT, eventually};

mod answers;
mod buckets;
mod cell;
mod commands;
mod edges;
mod rights;
mod routing;
mod store;
mod user;

/// Settings of all brokers.
const PORTS: [(&str, &str); 3] = [NATS_TLS_FIRST[0], NATS_TLS_FIRST[1], ("http_port", "0")];

/// The hub, the site `north` in region-a, and the site `south` in region-b.
struct Sites {
    fabric: Fabric,
    hub: Process,
    north: Site,
    south: Site,
}

/// Broker of a site, and its link to the hub.
struct Site {
    broker: Process,
    node: &'static str,
    edge: &'static str,
    link: UdpProxy,
}

impl Sites {
    async fn start() -> Self {
        Self::with_plan("").await
    }

    async fn with_plan(more: &'static str) -> Self {
        Self::with_changes(more, |plan| plan).await
    }

    /// Starts the brokers, and waits until the hub and the sites reach each other. `more` ends the plan, and `change`
    /// edits it.
    async fn with_changes(more: &'static str, change: impl FnOnce(String) -> String) -> Self {
        let fabric = Fabric::shaped(&Shape { more, ..Shape::default() });
        let site = |name, broker| format!("\n[[tenant.site]]\nname = \"{name}\"\nbroker = \"{broker}\"\n");
        let sites = site("north", REGION_A) + &site("south", REGION_B);
        let next = "\n[[tenant]]\nid = \"tenantB\"";
        let home = format!("id = \"tenantA\"\nhome = \"{GLOBAL}\"");
        fabric.edit_plan(|plan| change(plan.replace("id = \"tenantA\"", &home).replace(next, &(sites + next))));

        let hub = Process::start_with(&fabric, GLOBAL, &PORTS, &[]);
        let north = Site::start(&fabric, &hub, REGION_A, "global-region-a").await;
        let south = Site::start(&fabric, &hub, REGION_B, "global-region-b").await;
        let sites = Self { fabric, hub, north, south };
        sites.await_routes().await;
        sites
    }

    /// Waits until each of the three brokers gets answers from all stores.
    async fn await_routes(&self) {
        for broker in [&self.hub, &self.north.broker, &self.south.broker] {
            let client = self.client(broker).await;
            for store in ["home", "north", "south"] {
                let probe = client.streams(Duration::from_secs(1)).at_site(store).unwrap();
                eventually("a store answers", async || probe.api("INFO", json!({})).await.ok()).await;
            }
        }
    }

    /// Connects alice, an agent of tenantA.
    async fn client(&self, at: &Process) -> Client {
        self.fabric.client(&at.at, "alice").await
    }

    /// Connects alice to a broker, and returns her handle for the streams of a site or of `home`.
    async fn streams(&self, at: &Process, store: &str) -> Streams {
        self.client(at).await.streams(TIMEOUT).at_site(store).unwrap()
    }

    /// Cuts the link of a site, and waits until both ends have noticed.
    async fn cut(&self, site: &Site) {
        site.link.rule(|_| false);
        self.await_edge(site, false).await;
    }

    /// Cuts the link of a site, and waits until both ends keep no more messages for each other.
    async fn cut_for_long(&self, site: &Site) {
        self.cut(site).await;
        tokio::time::sleep(Duration::from_millis(RELIABLE_GIVE_UP_MS)).await;
        let name = if site.node == REGION_A { "north" } else { "south" };
        for (broker, store) in [(&self.hub, name), (&site.broker, "home")] {
            let probe = self.client(broker).await.streams(Duration::from_secs(1)).at_site(store).unwrap();
            let is_refused = |error| matches!(error, StreamError::Request(RequestError::NoResponders(_)));
            eventually("no responders", async || {
                probe.api("INFO", json!({})).await.is_err_and(is_refused).then_some(())
            })
            .await;
        }
    }

    /// Mends the link of a site, and waits until its edge is up at both ends.
    async fn mend(&self, site: &Site) {
        site.link.rule(|_| true);
        self.await_edge(site, true).await;
    }

    async fn await_edge(&self, site: &Site, is_up: bool) {
        for broker in [&self.hub, &site.broker] {
            let has_changed = async || ((broker.edge_state(site.edge) == "up") == is_up).then_some(());
            eventually("the edge to change", has_changed).await;
        }
    }
}

impl Site {
    async fn start(fabric: &Fabric, hub: &Process, node: &'static str, edge: &'static str) -> Self {
        let link = UdpProxy::start(hub.at.bridge).await;
        fabric.point(node, link.at);
        Self { broker: Process::start_with(fabric, node, &PORTS, &[]), node, edge, link }
    }

    /// Kills the broker, and starts it again with other ports.
    fn restart(&mut self, fabric: &Fabric) {
        self.broker.kill();
        self.broker = Process::start_with(fabric, self.node, &PORTS, &[]);
    }
}

/// Creates a stream for `<name>.>`.
async fn create(streams: &Streams, name: &str) {
    let config = json!({ "name": name, "subjects": [format!("{name}.>")] });
    streams.api(&format!("STREAM.CREATE.{name}"), config).await.unwrap();
}

/// Creates a stream with one source, which copies the subjects `<origin>.>` of a stream at the site `north`.
async fn collect(streams: &Streams, name: &str, origin: &str) -> Result<Value, StreamError> {
    let source = json!({ "name": origin, "domain": "north", "filter_subject": format!("{origin}.>") });
    streams.api(&format!("STREAM.CREATE.{name}"), json!({ "name": name, "sources": [source] })).await
}

/// Publishes as a program that knows no sites. Returns the site that has stored the message.
async fn put(client: &Client, subject: &str, payload: &str) -> Result<Option<String>, StreamError> {
    let storing = client.streams(TIMEOUT).send(Publish::new(subject, payload.to_owned())).await?;
    Ok(storing.stored().await?.site)
}

async fn info(streams: &Streams, name: &str) -> Value {
    streams.api(&format!("STREAM.INFO.{name}"), json!({})).await.unwrap()
}

async fn stored(streams: &Streams, name: &str) -> u64 {
    info(streams, name).await["state"]["messages"].as_u64().unwrap()
}

/// Waits until the only source or the mirror of a stream has a state, and the stream a number of messages. Returns the
/// copy's item.
async fn await_copy(streams: &Streams, name: &str, state: &str, messages: u64) -> Value {
    eventually(&format!("{name} to be {state} with {messages} messages"), async || {
        let info = info(streams, name).await;
        let copy = info.get("mirror").unwrap_or_else(|| &info["sources"][0]);
        (copy["state"] == state && info["state"]["messages"] == messages).then(|| copy.clone())
    })
    .await
}

/// Returns the sum of tenantA's samples of a metric that have all `labels`.
fn sum(broker: &Process, name: &str, labels: &[&str]) -> u64 {
    metric(broker.at.ops.unwrap(), name, &[labels, &["tenant=\"tenantA\""]].concat())
}
