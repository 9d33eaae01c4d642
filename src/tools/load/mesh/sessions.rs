//! Measures the time to open connections, and the cost of idle sessions.

use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_core::name::Class;
use tokio::task::JoinSet;

use super::{ConnectionPurpose, Endpoint, Link, Outcomes, with_progress};
use crate::Progress;
use crate::cpu::{Cpu, resident_bytes};

/// Maximum number of handshakes at the same time.
const HANDSHAKES_MAX: usize = 64;
/// Time for the broker's memory to settle, before and after.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// Opens `count` connections, `concurrency` at a time. Closes each after the welcome. Returns how long each took.
pub async fn dial_all(
    endpoint: &Endpoint,
    count: u64,
    concurrency: u16,
    progress: Progress<'_>,
) -> anyhow::Result<Outcomes> {
    let mut outcomes = Outcomes::default();
    // Closing is not measured and does not delay the next connection.
    let closing = |link: Link| tokio::spawn(async move { link.close().await });
    connect_all(endpoint, (count, concurrency.into()), "connecting", progress, |link, took| {
        outcomes.add(link.map(closing), took);
        Ok(())
    })
    .await?;
    Ok(outcomes)
}

/// Opens `count` connections, `at_once` at a time. Passes each to `take`, with the time from the first packet to the
/// welcome.
async fn connect_all(
    endpoint: &Endpoint,
    (count, at_once): (u64, usize),
    text: &str,
    progress: Progress<'_>,
    mut take: impl FnMut(anyhow::Result<Link>, Duration) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut begun = 0;
    let mut done = 0;
    let mut opening = JoinSet::new();
    loop {
        while begun < count && opening.len() < at_once {
            let endpoint = endpoint.clone();
            opening.spawn(async move {
                let start = Instant::now();
                let link = endpoint.connect(ConnectionPurpose::without_reconnect(Class::Live)).await;
                (link, start.elapsed())
            });
            begun += 1;
        }
        let Some(opened) = opening.join_next().await else { return Ok(()) };
        let (link, took) = opened?;
        take(link, took)?;
        done += 1;
        progress(text, done, count);
    }
}

/// Cost of idle sessions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Idle {
    /// Sessions that were opened.
    pub opened: u64,
    /// Sessions that the broker closed.
    pub lost: u64,
    /// Seconds until all were open.
    pub opened_in_s: f64,
    /// Resident memory of the broker before and after, in bytes.
    pub resident: Option<(u64, u64)>,
    /// Seconds of the broker's CPU while the sessions were held.
    pub cpu_s: Option<f64>,
}

impl Idle {
    /// Opens sessions and holds them for a time; `pid` is the broker's process on this machine.
    pub async fn measure(
        endpoint: &Endpoint,
        sessions: u32,
        hold: Duration,
        pid: Option<u32>,
        progress: Progress<'_>,
    ) -> anyhow::Result<Self> {
        // Open one session before measuring, so that one-time allocations are not counted.
        let first = endpoint.connect(ConnectionPurpose::without_reconnect(Class::Live)).await?;
        tokio::time::sleep(SETTLE_TIME).await;
        let before = pid.map(resident_bytes).transpose()?;
        let start = Instant::now();
        let mut links = Vec::new();
        connect_all(endpoint, (sessions.into(), HANDSHAKES_MAX), "opening", progress, |link, _| {
            links.push(link.with_context(|| format!("session {}", links.len() + 1))?);
            Ok(())
        })
        .await?;
        let opened_in_s = start.elapsed().as_secs_f64();
        tokio::time::sleep(SETTLE_TIME).await;
        let cpu = pid.map(|pid| Cpu::read(&[("broker".to_owned(), pid)]));
        with_progress(progress, "holding", (&AtomicU64::new(0), 1), tokio::time::sleep(hold)).await;
        let used = cpu.and_then(|cpu| cpu.since().into_iter().find(|(name, _)| name == "broker"));
        let after = pid.map(resident_bytes).transpose()?;
        let lost = links.iter().filter(|link| link.is_closed()).count() as u64;
        let opened = links.len() as u64;
        let cpu_s = used.map(|(_, seconds)| seconds);
        first.close().await;
        let mut closing = JoinSet::new();
        for link in links {
            closing.spawn(async move { link.close().await });
        }
        closing.join_all().await;
        Ok(Self { opened, lost, opened_in_s, resident: before.zip(after), cpu_s })
    }
}
