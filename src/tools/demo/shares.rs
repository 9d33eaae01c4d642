//! Demo of weighted shares: two tenants send the same burst, and the second hop of their path is slow.
//!
//! The shares are printed but not checked, because they differ on a machine that cannot saturate the edge. A step fails
//! only if a message is lost, duplicated or out of order.

use std::time::Instant;

use anyhow::ensure;
use glocal_client::{Publish, Subscription};
use glocal_core::name::Class;

use super::brokers::Brokers;
use super::cast::{DemoClient, DemoClients, next};
use super::plan::{ALICE, ANNA, Agent, BERTA, BOB, Fabric, GLOBAL, REGION_B, weight};
use super::screen::bar;
use super::story::Transcript;

const EDGE: &str = "edge-b";
const RATE: &str = "1 Mbit/s";
const SUBJECT: &str = "files.part";
/// Number of messages of each tenant. Both bursts together fill the edge for about two seconds.
const MESSAGES: usize = 120;
const MESSAGE_BYTES: usize = 1000;

/// Runs all steps, and then removes the limit of the edge.
pub(super) async fn run(
    story: &mut Transcript,
    brokers: &Brokers,
    fabric: &Fabric,
    cast: &DemoClients,
) -> anyhow::Result<()> {
    story.section("A slow second hop: tenants share it by weight")?;
    story.scene(&format!("Both tenants flood {EDGE}, which is limited to {RATE}. They share it by weight."))?;
    let heavy = Burst::prepare(cast, ALICE, ANNA).await?;
    let light = Burst::prepare(cast, BOB, BERTA).await?;
    let config = fabric.read_config(GLOBAL)?;
    story.step(&format!("{GLOBAL} limits {EDGE} to {RATE}"), &limit(brokers, fabric, &config).await)?;

    let (heavy, light) = tokio::join!(heavy.run(), light.run());
    let mut all: Vec<Instant> = heavy.iter().chain(&light).flatten().copied().collect();
    all.sort();
    // Both tenants have messages waiting until half of all messages have arrived.
    all.truncate(MESSAGES);
    for (sender, arrivals) in [(ALICE, heavy), (BOB, light)] {
        let tenant = sender.tenant;
        let what = format!("{tenant}, weight {}: {} → {MESSAGES} × 1 kB [bulk]", weight(tenant), sender.address());
        let count = arrivals.iter().flatten().filter(|arrival| all.contains(arrival)).count();
        let percent = (100 * count + MESSAGES / 2) / MESSAGES;
        let share = format!("got {percent} % of the edge: {count} of the first {MESSAGES} messages");
        story.step(&what, &arrivals.map(|_| format!("{share}; all arrived once and in order")))?;
        story.highlight(&format!("{tenant}, weight {}  {} {percent} %", weight(tenant), bar(percent)))?;
    }
    fabric.write_config(GLOBAL, &config)?;
    brokers.reload(GLOBAL).await
}

async fn limit(brokers: &Brokers, fabric: &Fabric, config: &str) -> anyhow::Result<String> {
    let name = format!("name = \"{EDGE}\"\n");
    ensure!(config.contains(&name), "the broker has no such edge");
    fabric.write_config(GLOBAL, &config.replace(&name, &format!("{name}rate = \"{RATE}\"\n")))?;
    brokers.reload(GLOBAL).await?;
    Ok(format!("messages from region-a to {REGION_B} queue at the relay"))
}

/// The publisher and the subscriber of one tenant.
struct Burst<'a> {
    sender: &'a DemoClient,
    subscription: Subscription,
}

impl<'a> Burst<'a> {
    async fn prepare(cast: &'a DemoClients, from: Agent, to: Agent) -> anyhow::Result<Self> {
        let sender = cast.player(from)?;
        let receiver = cast.player(to)?;
        let subscription = receiver.client.subscribe(SUBJECT, None).await?;
        cast.reach(sender, receiver).await?;
        Ok(Self { sender, subscription })
    }

    /// Sends all messages at once, and returns their times of arrival.
    async fn run(mut self) -> anyhow::Result<Vec<Instant>> {
        for number in 0..MESSAGES {
            let publish = Publish { class: Some(Class::Bulk), ..Publish::new(SUBJECT, payload(number)) };
            self.sender.client.publish_with(publish).await?;
        }
        let mut arrivals = Vec::new();
        for number in 0..MESSAGES {
            let message = next(&mut self.subscription).await?;
            ensure!(message.payload() == payload(number).as_bytes(), "ANOTHER message arrived as number {number}");
            arrivals.push(Instant::now());
        }
        Ok(arrivals)
    }
}

fn payload(number: usize) -> String {
    format!("{number:0MESSAGE_BYTES$}")
}
