//! Many idle sessions at one broker. Measures the time until all are connected again after a restart.
//!
//! Commands on standard input: `check` publishes one message to every session and reports how many arrived; `end` ends.
//! Answers are lines of JSON.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_client::Client;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::Semaphore;

use crate::options::{IdleSessions, Options};

/// Maximum number of handshakes at the same time.
const AT_ONCE: usize = 64;
/// Maximum time until every session has received one message.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(options: &Options, idle: &IdleSessions) -> anyhow::Result<()> {
    let gate = Arc::new(Semaphore::new(AT_ONCE));
    let got: Arc<Vec<AtomicU64>> = Arc::new((0..idle.sessions).map(|_| AtomicU64::new(0)).collect());
    let start = Instant::now();
    let joining = (0..idle.sessions).map(|number| {
        let gate = Arc::clone(&gate);
        let got = Arc::clone(&got);
        let options = options.clone();
        let who = idle.who.clone();
        tokio::spawn(async move {
            let _turn = gate.acquire().await?;
            let client = who.connect(&options).await.with_context(|| format!("session {number}"))?;
            let mut subscription = client.subscribe(&format!("idle.{number}"), None).await?;
            tokio::spawn(async move {
                while subscription.next().await.is_some() {
                    got[number].fetch_add(1, Ordering::Relaxed);
                }
            });
            anyhow::Ok(client)
        })
    });
    let joining: Vec<_> = joining.collect();
    let mut clients: Vec<Client> = Vec::new();
    for joined in joining {
        clients.push(joined.await??);
    }
    let speaker = idle.who.connect(options).await.context("the publisher")?;
    println!("{}", serde_json::json!({ "ready": clients.len(), "ms": start.elapsed().as_millis() as u64 }));
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        match line.trim() {
            "check" => {
                let before: Vec<u64> = got.iter().map(|n| n.load(Ordering::Relaxed)).collect();
                for number in 0..idle.sessions {
                    speaker.publish(&format!("idle.{number}"), b"here?").await?;
                }
                let heard =
                    || got.iter().zip(&before).filter(|(n, before)| n.load(Ordering::Relaxed) > **before).count();
                let deadline = Instant::now() + TIMEOUT;
                while heard() < idle.sessions && Instant::now() < deadline {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                println!("{}", serde_json::json!({ "heard": heard() }));
            }
            "end" => break,
            other => anyhow::bail!("'{other}' is neither check nor end"),
        }
    }
    Ok(())
}
