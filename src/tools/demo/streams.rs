//! Demo of a work queue across brokers: a job that kills its workers, a second tenant with the same names, and the
//! encryption of the file on disk.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use glocal_client::{
    AckPolicy, Acknowledgement, ConsumerConfig, Publish, Pulled, Retention, Scheme, StreamConfig, Streams,
};

use super::brokers::{Brokers, TIMEOUT};
use super::cast::{DemoClients, connect};
use super::plan::{ALICE, ANNA, BERTA, BOB, Fabric, GLOBAL};
use super::story::{Transcript, short};

const SUBJECT: &str = "invoices.new";
const GOOD_JOB: &str = "print invoice 1001";
const BAD_JOB: &str = "print invoice 1002";
/// Number of deliveries after which a job becomes a dead letter.
const DELIVERIES: u32 = 3;
/// Lease of a job. It is short, so that the demo does not wait long for redeliveries.
const LEASE: Duration = Duration::from_millis(100);

/// Runs all steps.
pub(super) async fn run(
    story: &mut Transcript,
    brokers: &Brokers,
    fabric: &Fabric,
    cast: &DemoClients,
) -> anyhow::Result<()> {
    story.section("A work queue: published in region-a, stored at the global broker, processed in region-b")?;
    let streams = |agent| cast.player(agent).map(|player| player.client.streams(TIMEOUT));
    let alice = streams(ALICE)?;
    let anna = streams(ANNA)?;
    let bob = streams(BOB)?;
    let berta = streams(BERTA)?;
    let created = tokio::try_join!(create(&alice), create(&bob));
    let created = created.map(|_| format!("{DELIVERIES} deliveries, leases of {} ms", LEASE.as_millis()));
    story.step("tenantA and tenantB each create the queue 'invoices'", &created)?;
    story.step(&format!("tenantA {} stores two jobs", ALICE.address()), &put(&alice).await)?;
    story.step(&format!("tenantB {} pulls from 'invoices', the same name", BERTA.address()), &nothing(&berta).await)?;
    story.step(&format!("tenantA {} pulls a job", ANNA.address()), &work(&anna).await)?;
    for delivery in 1..=DELIVERIES {
        let what = format!("tenantA worker {delivery} in region-b pulls a job and dies");
        story.step(&what, &die(brokers, fabric, delivery).await)?;
    }
    story.step(&format!("tenantA {} reads the dead letters", ALICE.address()), &dead_letter(&alice).await)?;
    story.step("a search of the file on disk for 'invoice'", &search(brokers))
}

async fn create(streams: &Streams) -> anyhow::Result<()> {
    streams.create_stream(&StreamConfig::new("invoices").subjects([SUBJECT]).retention(Retention::WorkQueue)).await?;
    streams.create_stream(&StreamConfig::new("invoices-dead")).await?;
    let workers =
        ConsumerConfig::durable("workers").ack_wait(LEASE).max_deliver(DELIVERIES.into()).dead_letter("invoices-dead");
    streams.create_consumer("invoices", &workers).await?;
    streams.create_consumer("invoices-dead", &ConsumerConfig::durable("reader").ack_policy(AckPolicy::None)).await?;
    Ok(())
}

async fn put(streams: &Streams) -> anyhow::Result<String> {
    let began = Instant::now();
    for job in [GOOD_JOB, BAD_JOB] {
        streams.publish(Publish::new(SUBJECT, job)).await?;
    }
    Ok(format!("both are on the disk of {GLOBAL} after {}", short(began.elapsed())))
}

async fn nothing(streams: &Streams) -> anyhow::Result<String> {
    let job = streams.pull("invoices", "workers", 1, Duration::ZERO).await?.next().await?;
    // An empty pull alone could mean that the jobs are leased. The last sequence shows that there never were any.
    let info = streams.stream_info("invoices").await?;
    ensure!(job.is_none() && info.state.last_seq == 0, "SAW the jobs of tenantA");
    Ok("received nothing: its own queue is empty".to_owned())
}

/// Pulls one message, which must have this payload.
async fn take(streams: &Streams, stream: &str, consumer: &str, payload: &str) -> anyhow::Result<Pulled> {
    let job = streams.pull(stream, consumer, 1, TIMEOUT).await?.next().await?.context("received nothing")?;
    ensure!(job.message.payload() == payload.as_bytes(), "received message {} instead of '{payload}'", job.seq);
    Ok(job)
}

async fn work(streams: &Streams) -> anyhow::Result<String> {
    let job = take(streams, "invoices", "workers", GOOD_JOB).await?;
    streams.acknowledge(&job, Acknowledgement::Done).await?;
    Ok(format!("'{GOOD_JOB}' is done and acknowledged"))
}

/// Connects a worker, which takes the job and closes its connection without an acknowledgement.
async fn die(brokers: &Brokers, fabric: &Fabric, delivery: u32) -> anyhow::Result<String> {
    let worker = connect(brokers, fabric, ANNA, Scheme::Tls).await?;
    let job = take(&worker.streams(TIMEOUT), "invoices", "workers", BAD_JOB).await?;
    worker.close().await;
    ensure!(job.deliveries == delivery, "this is delivery {}", job.deliveries);
    Ok(format!("'{BAD_JOB}', delivery {delivery} of {DELIVERIES}"))
}

async fn dead_letter(streams: &Streams) -> anyhow::Result<String> {
    let headers = take(streams, "invoices-dead", "reader", BAD_JOB).await?.message.headers();
    Ok(format!("'{BAD_JOB}': {}", headers.value("Glocal-Dead-Reason").context("the letter has no reason")?))
}

/// Searches the home's store while it holds the dead letter. Tenant ids are not encrypted, so the search must find one.
fn search(brokers: &Brokers) -> anyhow::Result<String> {
    let socket = &brokers.ready(GLOBAL)?.socket;
    let mut bytes = Vec::new();
    // The jobs are too small for a segment.
    for file in ["streams.redb", "streams.log"].map(|name| socket.with_file_name(name)) {
        bytes.extend(std::fs::read(&file).with_context(|| format!("cannot read '{}'", file.display()))?);
    }
    let text = String::from_utf8_lossy(&bytes);
    ensure!(text.contains(ALICE.tenant), "the store beside '{}' has no rows of {}", socket.display(), ALICE.tenant);
    ensure!(!text.contains("invoice"), "FOUND in the store beside '{}'", socket.display());
    Ok(format!("not in the {} KiB of the store: jobs and names are encrypted", bytes.len() / 1024))
}
