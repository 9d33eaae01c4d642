//! Demo of a network partition: a *site*, an additional stream store of a tenant, keeps storing without its link. The
//! main store (*home*) catches up when the link is back.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use glocal_client::{AckPolicy, ConsumerConfig, CopyInfo, Publish, Source, StreamConfig, Streams};

use super::brokers::{Brokers, POLL_INTERVAL, TIMEOUT};
use super::cast::DemoClients;
use super::plan::{ALICE, ANNA, Fabric, GLOBAL, REGION_A, SITE};
use super::story::{Transcript, short};

const STREAM: &str = "readings";
const SUBJECT: &str = "readings.press";
/// Number of messages published during the partition.
const READINGS: u32 = 100;

/// Runs all steps.
pub(super) async fn run(
    story: &mut Transcript,
    brokers: &Brokers,
    fabric: &Fabric,
    cast: &DemoClients,
) -> anyhow::Result<()> {
    story.section("A site: region-a keeps storing while it is cut off, and the home catches up by itself")?;
    story.scene("An outage loses no stored message.")?;
    let alice = cast.player(ALICE)?.client.streams(TIMEOUT);
    let anna = cast.player(ANNA)?.client.streams(TIMEOUT);
    story.step(&format!("tenantA creates '{STREAM}' at the site '{SITE}' and at its home"), &create(&alice).await)?;
    let config = fabric.read_config(REGION_A)?;
    story.step(&format!("{REGION_A} loses its link to {GLOBAL}"), &cut(brokers, fabric, &config, &anna).await)?;
    story.step(&format!("tenantA {} stores {READINGS} readings", ALICE.address()), &put(&alice).await)?;
    story.highlight(&format!(
        "region-a ══ ╳ ══ global   alice publishes {READINGS} readings, and region-a stores them"
    ))?;
    story.step("the link is back", &mend(brokers, fabric, &config, &anna).await)?;
    story.step(&format!("tenantA {} reads '{STREAM}' at the home", ANNA.address()), &read(&anna).await)?;
    story
        .highlight(&format!("region-a ═══════ global   the link is back: anna reads all {READINGS}, once and in order"))
}

async fn create(home: &Streams) -> anyhow::Result<String> {
    home.at_site(SITE)?.create_stream(&StreamConfig::new(STREAM).subjects([SUBJECT])).await?;
    home.create_stream(&StreamConfig::new(STREAM).source(Source::new(STREAM).site(SITE))).await?;
    let copy = await_copy(home, "current", 0).await?;
    Ok(format!("the home collects {}", copy.origin()))
}

/// Takes the edge out of the broker's configuration, which closes its bridge.
async fn cut(brokers: &Brokers, fabric: &Fabric, config: &str, home: &Streams) -> anyhow::Result<String> {
    let (before_edges, _) = config.split_once("[[edges]]").context("the broker has no edge")?;
    fabric.write_config(REGION_A, &format!("{before_edges}edges = []\n"))?;
    brokers.reload(REGION_A).await?;
    let copy = await_copy(home, "unreachable", 0).await?;
    Ok(format!("the home shows {} as {}", copy.origin(), copy.state))
}

async fn put(streams: &Streams) -> anyhow::Result<String> {
    let began = Instant::now();
    for number in 1..=READINGS {
        streams.publish(Publish::new(SUBJECT, number.to_string())).await?;
    }
    let took = short(began.elapsed());
    let stored = streams.at_site(SITE)?.stream_info(STREAM).await?.state.messages;
    ensure!(stored == u64::from(READINGS), "the site has {stored} of them");
    Ok(format!("all are on the disk of {REGION_A} after {took}"))
}

async fn mend(brokers: &Brokers, fabric: &Fabric, config: &str, home: &Streams) -> anyhow::Result<String> {
    let began = Instant::now();
    fabric.write_config(REGION_A, config)?;
    brokers.reload(REGION_A).await?;
    let CopyInfo { lag, missed, .. } = await_copy(home, "current", READINGS.into()).await?;
    ensure!(missed == 0, "the home has MISSED {missed} readings");
    Ok(format!("the home has caught up after {}: lag {lag}, missed {missed}", short(began.elapsed())))
}

async fn read(home: &Streams) -> anyhow::Result<String> {
    home.create_consumer(STREAM, &ConsumerConfig::durable("reader").ack_policy(AckPolicy::None)).await?;
    let mut pull = home.pull(STREAM, "reader", usize::try_from(READINGS)? + 1, Duration::ZERO).await?;
    let mut count = 0;
    while let Some(reading) = pull.next().await? {
        count += 1;
        ensure!(reading.message.payload() == count.to_string().as_bytes(), "message {count} is ANOTHER reading");
    }
    ensure!(count == READINGS, "received {count} readings");
    Ok(format!("all {count}, each once and in order"))
}

/// Waits until the home's replication has this state, and its stream has this number of messages.
async fn await_copy(home: &Streams, state: &str, messages: u64) -> anyhow::Result<CopyInfo> {
    let deadline = Instant::now() + TIMEOUT * 2;
    loop {
        let info = home.stream_info(STREAM).await?;
        let copy = info.sources.first().context("the stream has no source")?;
        let stored = info.state.messages;
        if copy.state == state && stored == messages {
            return Ok(copy.clone());
        }
        ensure!(Instant::now() < deadline, "the copy is {}, and the home has {stored} messages", copy.state);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
