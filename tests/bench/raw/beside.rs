//! Latency of one tenant while another floods.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use glocal_load::flood_process::{FloodProcess, Totals, serve};
use glocal_load::report::Report;
use glocal_load::victim::{Arrivals, measure};

use crate::client::{BUFFER_BYTES, Client, Dialer};
use crate::counter::Counter;
use crate::options::{Flood, FloodAndVictim, Target};
use crate::pair::await_path;

const VICTIM: &str = "bench.victim";
const FLOOD: &str = "bench.flood";
/// Time between two checks for pings from the broker. Publishers read nothing otherwise.
const LOOK: Duration = Duration::from_secs(1);

pub(crate) fn run(options: &FloodAndVictim) -> Result<()> {
    let target = &options.target;
    let (mut publisher, mut subscriber) = ends(target, VICTIM).context("the victim")?;
    let arrivals = Arrivals::start();
    let heard = arrivals.clone();
    thread::spawn(move || {
        if let Err(error) = subscriber.listen(|payload| heard.add(payload)) {
            // Messages that it misses count as lost.
            eprintln!("warning: the victim's subscriber: {error:#}");
        }
    });
    let mut looked = Instant::now();
    let mut publish = |payload: &[u8]| {
        publisher.send(&target.protocol.message(VICTIM, b"", payload)?)?;
        if looked.elapsed() > LOOK {
            looked = Instant::now();
            publisher.take_arrived()?;
        }
        Ok(())
    };
    let found = measure(options.trickle(), options.flood_size, &arrivals, &mut publish, || start_flood(options))?;
    found
        .into_iter()
        .fold(Report::new(&target.protocol.name()), |report, (name, value)| report.with(&name, value))
        .print()?;
    // The reading threads would wait forever.
    std::process::exit(0)
}

fn start_flood(options: &FloodAndVictim) -> Result<FloodProcess> {
    let target = &options.target;
    FloodProcess::start(&[
        ("--protocol", Some(&target.protocol.name())),
        ("--server", Some(&target.server)),
        ("--subscribe-at", target.subscribe_at.as_ref()),
        ("--cert", Some(&options.flood_cert.display().to_string())),
        ("--key", Some(&options.flood_key.display().to_string())),
        ("--size", Some(&options.flood_size.to_string())),
    ])
}

/// Runs the flood's process.
pub(crate) fn run_flood(flood: &Flood) -> Result<()> {
    let (mut publisher, mut subscriber) = ends(&flood.target, FLOOD).context("the flood")?;
    let protocol = flood.target.protocol;
    let message = protocol.message(FLOOD, b"", &vec![b'x'; flood.size])?;
    let message_bytes = await_path(&mut publisher, &mut subscriber, &message).context("the flood")?;
    let totals = Arc::new(Totals::default());
    let counted = Arc::clone(&totals);
    let published = Arc::clone(&totals);
    thread::spawn(move || {
        let mut counter = Counter::new(protocol, message_bytes, BUFFER_BYTES);
        loop {
            // A timeout is no error: a flood may pause for a long time.
            match counter.read(&mut subscriber.stream) {
                Ok(_) => counted.delivered.store(counter.received, Ordering::Relaxed),
                Err(error) => return eprintln!("warning: the flood's subscriber: {error:#}"),
            }
        }
    });
    serve(&totals, move || {
        thread::spawn(move || {
            if let Err(error) = publish(&mut publisher, &message, &published) {
                eprintln!("warning: the flood: {error:#}");
            }
        });
    })?;
    std::process::exit(0)
}

fn publish(publisher: &mut Client, message: &[u8], totals: &Totals) -> Result<()> {
    let messages = (BUFFER_BYTES / message.len()).max(1);
    let batch = message.repeat(messages);
    let mut looked = Instant::now();
    loop {
        publisher.send(&batch)?;
        totals.published.fetch_add(messages as u64, Ordering::Relaxed);
        if looked.elapsed() > LOOK {
            looked = Instant::now();
            publisher.take_arrived()?;
        }
    }
}

/// Returns a publisher, and a subscriber to `name`.
fn ends(target: &Target, name: &str) -> Result<(Client, Client)> {
    let dialer = Dialer::new(target)?;
    let mut subscriber = dialer.connect(target.subscribe_at.as_deref().unwrap_or(&target.server))?;
    subscriber.subscribe(name, 1, false)?;
    Ok((dialer.connect(&target.server)?, subscriber))
}
