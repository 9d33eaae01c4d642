//! Load in both directions between two brokers: messages at a steady rate until a line arrives on standard input. Then
//! it prints the numbers of messages that were due, were sent and have arrived.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_client::Client;
use tokio::io::AsyncReadExt;

use crate::options::{Load, Options};

/// Time between two sends.
const TICK: Duration = Duration::from_millis(5);

pub(crate) async fn run(options: &Options, load: &Load) -> anyhow::Result<()> {
    let near = load.near.connect(options).await.context("the near end")?;
    let far = load.far.connect(options).await.context("the far end")?;
    let sent = AtomicU64::new(0);
    let arrived = Arc::new(AtomicU64::new(0));
    for (client, subject) in [(&near, "bench.load.near"), (&far, "bench.load.far")] {
        let mut subscription = client.subscribe(subject, None).await?;
        let arrived = Arc::clone(&arrived);
        tokio::spawn(async move {
            while subscription.next().await.is_some() {
                arrived.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    let began = Instant::now();
    println!("{}", serde_json::json!({ "ready": true }));
    tokio::select! {
        ended = publish(near, "bench.load.far", load, &sent) => ended?,
        ended = publish(far, "bench.load.near", load, &sent) => ended?,
        _ = async { tokio::io::stdin().read_u8().await } => {}
    }
    let due = 2 * (began.elapsed().as_secs_f64() * f64::from(load.rate)) as u64;
    println!("{}", serde_json::json!({ "due": due, "sent": sent, "arrived": arrived.load(Ordering::Relaxed) }));
    Ok(())
}

async fn publish(client: Client, subject: &str, load: &Load, count: &AtomicU64) -> anyhow::Result<()> {
    let payload = vec![7; load.size];
    let began = Instant::now();
    let mut sent = 0;
    let mut ticks = tokio::time::interval(TICK);
    loop {
        ticks.tick().await;
        let due = (began.elapsed().as_secs_f64() * f64::from(load.rate)) as u64;
        while sent < due {
            client.publish(subject, &payload).await?;
            sent += 1;
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}
