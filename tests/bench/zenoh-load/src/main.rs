//! The measurements of `raw-load` with zenoh's own crate, for `run/bench/peers.sh`. Options and output are the same
//! where they apply.

mod beside;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Parser, ValueEnum};
use glocal_load::cpu::{named_process, resident_bytes};
use glocal_load::latency::{Latency, micros};
use glocal_load::report::Measurement;
use glocal_load::victim::Trickle;
use serde_json::json;
use zenoh::bytes::ZBytes;
use zenoh::qos::CongestionControl;
use zenoh::{Config, Session, Wait};

const KEY: &str = "bench/subject/one";
const REQUEST: &str = "bench/request";
/// Maximum number of bytes in flight, as in `raw-load`.
const WINDOW_BYTES: u64 = 4 * 1024 * 1024;
const WINDOW_MESSAGES: u64 = 20_000;
/// Number of messages between two looks at the window.
const BURST: u64 = 64;
/// Requests before counting begins.
const WARM_UP: u64 = 500;
/// Silence after which a run fails.
const SILENCE: Duration = Duration::from_secs(20);
/// Time for a broker to release memory that it needed only for handshakes.
const SETTLE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Mode {
    Pair,
    Request,
    Connect,
    Idle,
    FloodAndVictim,
    /// Flood of the mode above, which runs it in its own process.
    #[value(hide = true)]
    Flood,
}

/// Load for zenohd.
#[derive(Debug, Parser)]
struct Options {
    mode: Mode,
    /// Router of the publisher, `<host>:<port>`.
    #[arg(long)]
    server: String,
    /// Router of the subscriber, if it is a different one.
    #[arg(long)]
    subscribe_at: Option<String>,
    /// Certificate chain of the client, PEM; the root is in root.pem in the same folder.
    #[arg(long)]
    cert: PathBuf,
    /// Its key, PEM.
    #[arg(long)]
    key: PathBuf,
    /// Router to read the CPU time of, `<name>=<pid>`; may be repeated.
    #[arg(long = "broker", value_parser = named_process)]
    brokers: Vec<(String, u32)>,
    /// Certificate chain of the session that floods, PEM.
    #[arg(long)]
    flood_cert: Option<PathBuf>,
    /// Its key, PEM.
    #[arg(long)]
    flood_key: Option<PathBuf>,
    /// Messages per second.
    #[arg(long, default_value_t = 100.0)]
    rate: f64,
    /// Bytes of each payload.
    #[arg(long, default_value_t = 256)]
    size: usize,
    /// Seconds of each phase, alone and during the flood.
    #[arg(long, default_value_t = 5.0)]
    duration: f64,
    /// Seconds before each phase that are not counted.
    #[arg(long, default_value_t = 1.0)]
    warm_up: f64,
    /// Seconds after each phase in which late messages still count.
    #[arg(long, default_value_t = 10.0)]
    grace: f64,
    /// Payload of the flood's messages, in bytes.
    #[arg(long, default_value_t = 1024)]
    flood_size: usize,
    /// Messages, requests or connections.
    #[arg(long, default_value_t = 100_000)]
    count: u64,
    /// Number of connections that are opened at once.
    #[arg(long, default_value_t = 4)]
    threads: u64,
}

impl Options {
    /// Returns the victim's messages.
    fn trickle(&self) -> Trickle {
        let [duration, warm_up, grace] = [self.duration, self.warm_up, self.grace].map(Duration::from_secs_f64);
        Trickle { rate: self.rate, size: self.size, duration, warm_up, grace }
    }
}

fn main() -> Result<()> {
    let options = Options::parse();
    match options.mode {
        Mode::Pair => pair(&options),
        Mode::Request => request(&options),
        Mode::Connect => connect(&options),
        Mode::Idle => idle(&options),
        Mode::FloodAndVictim => beside::run(&options),
        Mode::Flood => beside::run_flood(&options),
    }
}

fn open(options: &Options, server: &str) -> Result<Session> {
    let root = options.cert.with_file_name("root.pem");
    let config = json!({
        "mode": "client",
        "connect": { "endpoints": [format!("tls/{server}")] },
        "scouting": { "multicast": { "enabled": false }, "gossip": { "enabled": false } },
        "transport": { "link": { "tls": {
            "root_ca_certificate": root,
            "enable_mtls": true,
            "connect_certificate": options.cert,
            "connect_private_key": options.key,
        } } },
    });
    let config = Config::from_json5(&config.to_string()).map_err(|error| anyhow!("{error}"))?;
    zenoh::open(config).wait().map_err(|error| anyhow!("{error}"))
}

fn pair(options: &Options) -> Result<()> {
    let at = options.subscribe_at.as_deref().unwrap_or(&options.server);
let far = open(options, at)?;
let near = open(options, &options.server)?;
    let received = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&received);
    let _subscriber = far
        .declare_subscriber(KEY)
        .callback(move |_| {
            counted.fetch_add(1, Ordering::Release);
        })
        .wait()
        .map_err(|error| anyhow!("{error}"))?;
    let publisher = near
        .declare_publisher(KEY)
        .congestion_control(CongestionControl::Block)
        .wait()
        .map_err(|error| anyhow!("{error}"))?;
    let payload = ZBytes::from(vec![b'x'; options.size]);
    let put = || publisher.put(payload.clone()).wait().map_err(|error| anyhow!("{error}"));
    let began = Instant::now();
    while received.load(Ordering::Acquire) == 0 {
        ensure!(began.elapsed() < SILENCE, "nothing arrives");
        put()?;
        std::thread::sleep(Duration::from_millis(200));
    }
    received.store(0, Ordering::Release);
    let window = (WINDOW_BYTES / (options.size as u64 + 32)).clamp(BURST, WINDOW_MESSAGES);
    let measured = Measurement::begin("zenoh", &options.brokers);
let mut sent = 0;
let mut seen = 0;
let mut moved = Instant::now();
    loop {
        let now = received.load(Ordering::Acquire);
        if now >= options.count {
            break;
        }
        if now != seen {
seen = now;
moved = Instant::now();
        }
        ensure!(moved.elapsed() < SILENCE, "nothing has arrived for {SILENCE:?}: {now} of {sent}");
        if sent == options.count || sent + BURST > now + window {
            std::thread::sleep(Duration::from_micros(50));
            continue;
        }
        for _ in 0..BURST.min(options.count - sent) {
            put()?;
            sent += 1;
        }
    }
    measured.end(options.count).with("size", options.size).print()
}

fn request(options: &Options) -> Result<()> {
    let at = options.subscribe_at.as_deref().unwrap_or(&options.server);
let far = open(options, at)?;
let near = open(options, &options.server)?;
    let payload = ZBytes::from(vec![b'x'; options.size]);
    let answer = payload.clone();
    let _queryable = far
        .declare_queryable(REQUEST)
        .callback(move |query| {
            // A failure shows as a request without an answer.
            let _ = query.reply(REQUEST, answer.clone()).wait();
        })
        .wait()
        .map_err(|error| anyhow!("{error}"))?;
    std::thread::sleep(Duration::from_millis(500));
    let ask = || -> Result<()> {
        let replies = near.get(REQUEST).payload(payload.clone()).wait().map_err(|error| anyhow!("{error}"))?;
        replies.recv().map_err(|error| anyhow!("no answer: {error}"))?;
        Ok(())
    };
    for _ in 0..WARM_UP {
        ask()?;
    }
    let mut times = Latency::default();
    let measured = Measurement::begin("zenoh", &options.brokers);
    for _ in 0..options.count {
        let asked = Instant::now();
        ask()?;
        times.record_duration(asked.elapsed());
    }
    let at = |quantile| micros(times.quantile_ns(quantile));
    measured.end(options.count).with("p50_us", at(0.5)).with("p99_us", at(0.99)).print()
}

fn connect(options: &Options) -> Result<()> {
    let once = || -> Result<()> {
        let session = open(options, &options.server)?;
        session.close().wait().map_err(|error| anyhow!("{error}"))
    };
    once()?;
    let left = AtomicU64::new(options.count);
    let measured = Measurement::begin("zenoh", &options.brokers);
    // The CPU time of ended threads is not counted. Nearly all work is done by the threads of zenoh's runtime.
    std::thread::scope(|scope| {
        let opening: Vec<_> = (0..options.threads)
            .map(|_| {
                scope.spawn(|| {
                    while left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok() {
                        once()?;
                    }
                    anyhow::Ok(())
                })
            })
            .collect();
        opening.into_iter().try_for_each(|thread| thread.join().map_err(|_| anyhow!("a thread has failed"))?)
    })?;
    measured.end(options.count).print()
}

fn idle(options: &Options) -> Result<()> {
    let (_, pid) = options.brokers.first().context("whose memory? name it with --broker")?;
    let mut sessions = Vec::new();
    for _ in 0..100 {
        sessions.push(open(options, &options.server)?);
    }
    std::thread::sleep(SETTLE);
    let before = resident_bytes(*pid)?;
    let measured = Measurement::begin("zenoh", &options.brokers);
    for _ in 0..options.count {
        sessions.push(open(options, &options.server)?);
    }
    std::thread::sleep(SETTLE);
    let kib = (resident_bytes(*pid)? as f64 - before as f64) / 1024.0 / options.count as f64;
    ensure!(sessions.iter().all(|session| !session.is_closed()), "the router has closed some");
    measured.end(options.count).with("kib_per_connection", kib).print()?;
    // Closing thousands of sessions one after the other would take too long.
    std::process::exit(0)
}
