//! A program for the `glocal-client` of commit 80bb7c47. It must compile, unchanged, with every later version.
//!
//! It uses the parts of the API that the program of c5ed14a7 lacks. It needs the crates `glocal-client` and `tokio`.

use std::io::{Write, stdout};
use std::time::{Duration, SystemTime};

use glocal_client::{Client, ConnectOptions, ConsumerConfig, ConsumerInfo, PemSource, Publish, StreamConfig, Streams};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage: program SERVER ROOT CERTIFICATE KEY";
const WAIT: Duration = Duration::from_secs(10);

async fn store(streams: &Streams) -> Result<()> {
    streams.create_stream(&StreamConfig::new("saved").subjects(["saved.>"])).await?;
    streams.send(Publish::new("saved.a", "one")).await?.answer().await?;
    Ok(())
}

async fn read(streams: &Streams) -> Result<()> {
    let ConsumerInfo { ts, .. } = streams.create_consumer("saved", &ConsumerConfig::durable("all")).await?;
    let answered_at: Option<SystemTime> = ts;
    writeln!(stdout(), "{answered_at:?}")?;
    let mut pull = streams.pull("saved", "all", 1, WAIT).await?;
    while let Some(pulled) = pull.next().await? {
        let delivery: Option<u64> = pulled.delivery();
        writeln!(stdout(), "{delivery:?}")?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, server, root, certificate, key] = &arguments[..] else { return Err(USAGE.into()) };
    let [root, certificate, key] = [root, certificate, key].map(|path| PemSource::File(path.into()));
    let client = Client::connect(ConnectOptions::new(vec![server.parse()?], root).identity(certificate, key)).await?;
    let streams = client.streams(WAIT);
    store(&streams).await?;
    read(&streams).await?;
    streams.delete_stream("saved").await?;
    client.close().await;
    Ok(())
}
