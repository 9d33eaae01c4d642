//! A sensor and a worker, with the crates `glocal-client`, `tokio` and `anyhow`.

use std::io::{Write, stderr, stdout};
use std::time::Duration;

use anyhow::{Result, bail};
use glocal_client::{Class, Client, ConnectOptions, PemSource, Publish, PublishError};

const USAGE: &str = "usage: agent sensor|worker SERVER ROOT CERTIFICATE KEY";

/// Publishes a reading every second. The next reading replaces a lost one, so the class is `tele`.
async fn sensor(client: Client) -> Result<()> {
    for degrees in (20..25).cycle() {
        let reading = Publish::new("readings.rust", degrees.to_string());
        match client.publish_with(Publish { class: Some(Class::Tele), ..reading }).await {
            // The client connects again by itself, also if its certificate is renewed late.
            Err(error @ (PublishError::Timeout | PublishError::Disconnected)) => {
                writeln!(stderr(), "a reading is lost: {error}")?;
            }
            result => _ = result?,
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Prints readings. Each reading goes to one member of the queue group `workers`.
async fn worker(client: Client) -> Result<()> {
    let mut readings = client.subscribe("readings.*", Some("workers")).await?;
    while let Some(reading) = readings.next().await {
        writeln!(stdout(), "{} {}", reading.subject(), String::from_utf8_lossy(reading.payload()))?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, role, server, root, certificate, key] = arguments.as_slice() else { bail!(USAGE) };
    // With files in place of texts, each connection reads the certificate that `glocal renew` has written.
    let options = ConnectOptions::new(vec![server.parse()?], PemSource::File(root.into()))
        .identity(PemSource::File(certificate.into()), PemSource::File(key.into()));
    let client = Client::connect(options).await?;
    match role.as_str() {
        "sensor" => sensor(client).await,
        "worker" => worker(client).await,
        _ => bail!(USAGE),
    }
}
