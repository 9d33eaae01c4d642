//! A program for the `glocal-client` of commit 2f4f4789. It must compile, unchanged, with every later version.
//!
//! It uses the parts of the API that the program of 80bb7c47 lacks. It needs the crates `glocal-client` and `tokio`.

use std::io::{Write, stdout};
use std::time::{Duration, SystemTime};

use glocal_client::{
    BucketConfig, BucketError, BucketKind, Client, ConnectOptions, ConsumerConfig, ObjectInfo, Origin, PemSource,
    Publish, StoredMessage, StreamConfig, Streams, Unreached,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage: program SERVER ROOT CERTIFICATE KEY";
const WAIT: Duration = Duration::from_secs(10);

async fn read_origins(streams: &Streams) -> Result<()> {
    streams.create_stream(&StreamConfig::new("saved").subjects(["saved.>"])).await?;
    streams.send(Publish::new("saved.a", "one")).await?.answer().await?;
    let StoredMessage { origin, headers, header_block, .. } = streams.message("saved", r#"{"seq":1}"#.parse()?).await?;
    let own = Origin::new(&origin.stream, &origin.subject, origin.seq, origin.time_ns, origin.site.as_deref());
    let time: SystemTime = Origin::of(&headers, &own).time();
    writeln!(stdout(), "{} {} {time:?} {header_block:?}", origin.id(), origin.json())?;

    streams.create_consumer("saved", &ConsumerConfig::durable("all")).await?;
    let mut pull = streams.pull("saved", "all", 1, WAIT).await?;
    while let Some(pulled) = pull.next().await? {
        let origin: Option<Origin> = pulled.origin();
        let block: &[u8] = pulled.message.header_block();
        writeln!(stdout(), "{origin:?} {block:?}")?;
    }
    Ok(())
}

async fn check_changes(streams: &Streams) -> Result<()> {
    let checked = streams.change_set("STREAM.DELETE.saved", "{}".to_owned(), false).await;
    Ok(writeln!(stdout(), "{checked:?}")?)
}

async fn list_objects(streams: &Streams) -> Result<()> {
    let config: StreamConfig = BucketConfig::default().stream_config(BucketKind::Objects, "saved", None)?;
    streams.create_stream(&config).await?;
    let listed: (Vec<ObjectInfo>, Vec<BucketError>) = streams.object_store("saved").await?.list_reporting().await?;
    writeln!(stdout(), "{listed:?}")?;
    streams.delete_stream(&BucketKind::Objects.stream("saved")).await?;
    Ok(())
}

async fn request(client: &Client) -> Result<()> {
    let replies = client.request_many(Publish::new("saved.b", "two"), 1, WAIT).await?;
    let may_be_queued: bool = replies.may_be_queued();
    let unreached: Option<Unreached> = replies.unreached();
    Ok(writeln!(stdout(), "{may_be_queued} {unreached:?}")?)
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, server, root, certificate, key] = &arguments[..] else { return Err(USAGE.into()) };
    let [root, certificate, key] = [root, certificate, key].map(|path| PemSource::File(path.into()));
    let client = Client::connect(ConnectOptions::new(vec![server.parse()?], root).identity(certificate, key)).await?;
    let streams = client.streams(WAIT);
    read_origins(&streams).await?;
    check_changes(&streams).await?;
    list_objects(&streams).await?;
    request(&client).await?;
    streams.delete_stream("saved").await?;
    client.close().await;
    Ok(())
}
