//! A program for the `glocal-client` of commit c5ed14a7. It must compile, unchanged, with every later version.
//!
//! It uses the parts of the API that the program of 1dc15fc1 lacks. It needs the crates `glocal-client` and `tokio`.

use std::io::{Write, stdout};
use std::path::{Path, PathBuf};
use std::time::Duration;

use glocal_client::{
    Client, ConnectOptions, ConsumerConfig, CopyInfo, PemSource, Publish, Pulled, Source, Stored, StreamConfig,
    Streams, retired_roots_file,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage: program SERVER ROOT CERTIFICATE KEY";
const WAIT: Duration = Duration::from_secs(10);

async fn store(streams: &Streams) -> Result<()> {
    streams.create_stream(&StreamConfig::new("saved").subjects(["saved.>"])).await?;
    let mut storing = streams.send(Publish::new("saved.a", "one")).await?;
    let Stored { stream, seq, .. } = storing.answer().await?;
    writeln!(stdout(), "{stream} {seq}")?;
    Ok(())
}

fn show_position(pulled: &Pulled) -> Result<()> {
    let (stored_ns, pending): (Option<u64>, Option<u64>) = (pulled.stored_ns(), pulled.pending());
    writeln!(stdout(), "{stored_ns:?} {pending:?}")?;
    Ok(())
}

async fn read(streams: &Streams) -> Result<()> {
    streams.create_consumer("saved", &ConsumerConfig::durable("all")).await?;
    let mut pull = streams.pull("saved", "all", 1, WAIT).await?;
    while let Some(pulled) = pull.next().await? {
        show_position(&pulled)?;
    }
    Ok(())
}

async fn copy_and_delete(streams: &Streams) -> Result<()> {
    let config = StreamConfig::new("collected").source(Source::new("saved").filter_subject("saved.a"));
    for CopyInfo { missed, maybe_missed, .. } in streams.create_stream(&config).await?.copies() {
        writeln!(stdout(), "{missed} {maybe_missed}")?;
    }
    for name in ["collected", "saved"] {
        streams.delete_stream(name).await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, server, root, certificate, key] = &arguments[..] else { return Err(USAGE.into()) };
    let retired: PathBuf = retired_roots_file(Path::new(root));
    writeln!(stdout(), "{}", retired.display())?;
    let [root, certificate, key] = [root, certificate, key].map(|path| PemSource::File(path.into()));
    let client = Client::connect(ConnectOptions::new(vec![server.parse()?], root).identity(certificate, key)).await?;
    let streams = client.streams(WAIT);
    store(&streams).await?;
    read(&streams).await?;
    copy_and_delete(&streams).await?;
    client.close().await;
    Ok(())
}
