//! Sites in a mesh of real brokers: a hub that is the home of tenantA, and two sites behind links that a test can cut.

use std::time::Duration;

use glocal_client::{Client, Streams};
use serde_json::json;

use crate::support::fabric::{Fabric, Shape};
use crate::support::node::{GLOBAL, NATS_TLS_FIRST, Process, REGION_A, REGION_B, metric};
use crate::support::proxy::UdpProxy;
use crate::support::{PATIENCE, eventually};

mod buckets;
mod commands;
mod routing;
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

    /// Starts the brokers, and waits until the hub and the sites reach each other. `more` ends the plan.
    async fn with_plan(more: &'static str) -> Self {
        let fabric = Fabric::shaped(&Shape { more, ..Shape::default() });
        let site = |name, broker| format!("\n[[tenant.site]]\nname = \"{name}\"\nbroker = \"{broker}\"\n");
        let sites = site("north", REGION_A) + &site("south", REGION_B);
        let next = "\n[[tenant]]\nid = \"tenantB\"";
        let home = format!("id = \"tenantA\"\nhome = \"{GLOBAL}\"");
        fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"", &home).replace(next, &(sites + next)));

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
        self.client(at).await.streams(PATIENCE).at_site(store).unwrap()
    }

    /// Cuts the link of a site, and waits until both ends have noticed.
    async fn cut(&self, site: &Site) {
        site.link.rule(|_| false);
        self.await_edge(site, false).await;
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

/// Returns the sum of tenantA's samples of a metric that have all `labels`.
fn sum(broker: &Process, name: &str, labels: &[&str]) -> u64 {
    metric(broker.at.ops.unwrap(), name, &[labels, &["tenant=\"tenantA\""]].concat())
}
