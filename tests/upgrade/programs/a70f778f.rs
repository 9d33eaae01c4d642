//! A program for the `glocal-client` of commit a70f778f. It must compile, unchanged, with every later version.
//!
//! It uses the parts of the API that the program of 2f4f4789 lacks. It needs the crates `glocal-client` and `tokio`.

use std::io::{Write, stdout};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use glocal_client::{
    BucketConfig, BucketKind, Client, ConnectOptions, ObjectMeta, PemSource, Publish, StreamConfig, Streams, limits,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage: program SERVER ROOT CERTIFICATE KEY";
const WAIT: Duration = Duration::from_secs(10);

fn print_limits() -> Result<()> {
    let sizes: [usize; 7] = [
        limits::BUCKET_BATCH_MAX,
        limits::BUCKET_NAME_BYTES_MAX,
        limits::CLIENT_OUTBOX_BYTES_CEILING,
        limits::CLIENT_SUBSCRIPTION_BYTES,
        limits::CLIENT_SUBSCRIPTION_MESSAGES,
        limits::PROXY_HEAD_BYTES_MAX,
        limits::SEALED_RECIPIENTS_MAX,
    ];
    let times_ms: [u64; 4] = [
        limits::BUCKET_OUTAGE_MS_MAX,
        limits::BUCKET_RETRY_MS,
        limits::CLIENT_DELIVER_WAIT_MS,
        limits::CLIENT_REDIAL_MS_MAX,
    ];
    let age_s: i64 = limits::SEALED_AGE_SECONDS_MAX;
    Ok(writeln!(stdout(), "{sizes:?} {times_ms:?} {age_s}")?)
}

async fn publish_paced(client: &Client) -> Result<()> {
    let publish = Publish::new("saved.a", "one");
    client.pace(&publish).await;
    client.publish_with(publish).await?;
    client.acknowledged_patiently(WAIT).await?;
    Ok(())
}

async fn upload_with_progress(streams: &Streams) -> Result<()> {
    let config: StreamConfig = BucketConfig::default().stream_config(BucketKind::Objects, "saved", None)?;
    streams.create_stream(&config).await?;
    let objects = streams.object_store("saved").await?;
    let mut upload = objects.upload(ObjectMeta::new("a"))?;
    let stored_bytes = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&stored_bytes);
    upload.on_stored(move |bytes: u64| {
        counter.fetch_add(bytes, Ordering::Relaxed);
    });
    upload.write(b"two").await?;
    upload.finish().await?;
    streams.delete_stream(&BucketKind::Objects.stream("saved")).await?;
    Ok(writeln!(stdout(), "{stored_bytes:?}")?)
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, server, root, certificate, key] = &arguments[..] else { return Err(USAGE.into()) };
    let [root, certificate, key] = [root, certificate, key].map(|path| PemSource::File(path.into()));
    let client = Client::connect(ConnectOptions::new(vec![server.parse()?], root).identity(certificate, key)).await?;
    let streams: Streams = client.streams(WAIT).patient();
    let is_patient: bool = streams.is_patient();
    writeln!(stdout(), "{is_patient}")?;
    print_limits()?;
    publish_paced(&client).await?;
    upload_with_progress(&streams).await?;
    client.close().await;
    Ok(())
}
