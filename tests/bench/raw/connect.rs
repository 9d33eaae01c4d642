//! New connections, and idle connections.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use glocal_load::cpu::resident_bytes;

use crate::client::{Client, Dialer, keep_alive};
use crate::options::{Connect, Idle};

/// Number of threads that open idle connections.
const AT_ONCE: usize = 32;
/// Time for a broker to release memory that it needed only for handshakes.
const SETTLE: Duration = Duration::from_secs(2);

pub(crate) fn run(connect: &Connect) -> Result<()> {
    let dialer = Dialer::new(&connect.target)?;
    drop(dialer.connect(&connect.target.server)?);
    let left = AtomicU64::new(connect.count);
    let (done, finished) = mpsc::channel::<Result<()>>();
    let (release, holds): (Vec<_>, Vec<_>) = (0..connect.threads).map(|_| mpsc::channel::<()>()).unzip();
    let measured = connect.target.measure();
    let report = std::thread::scope(|scope| {
        for hold in holds {
            let done = done.clone();
            let left = &left;
            let dialer = &dialer;
            scope.spawn(move || {
                let _ = done.send(open_all(dialer, &connect.target.server, left));
                // The CPU time of ended threads is not counted.
                let _ = hold.recv();
            });
        }
        let mut outcome = Ok(());
        for _ in 0..connect.threads {
            outcome = outcome.and(finished.recv().map_err(|_| anyhow!("a thread has failed"))?);
        }
        let report = measured.end(connect.count);
        drop(release);
        outcome.map(|()| report)
    })?;
    report.print()
}

fn open_all(dialer: &Dialer, server: &str, left: &AtomicU64) -> Result<()> {
    while left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok() {
        drop(dialer.connect(server)?);
    }
    Ok(())
}

pub(crate) fn idle(idle: &Idle) -> Result<()> {
    // Idle connections need no large buffers.
    let dialer = Dialer::new(&idle.target)?.reading(4096);
    let (_, pid) = idle.target.brokers.first().ok_or_else(|| anyhow!("whose memory? name it with --broker"))?;
    let mut connections = open_and_keep(&dialer, &idle.target.server, idle.before)?;
    std::thread::sleep(SETTLE);
    let before = resident_bytes(*pid)?;
    let measured = idle.target.measure();
    connections.extend(open_and_keep(&dialer, &idle.target.server, idle.count)?);
    let report = measured.end(idle.count as u64);
    std::thread::sleep(SETTLE);
    let after = resident_bytes(*pid)?;
    // Fails if the broker has closed a connection, since that would take no memory.
    connections.iter_mut().try_for_each(Client::take_arrived)?;
    report.with("kib_per_connection", after.saturating_sub(before) as f64 / 1024.0 / idle.count as f64).print()
}

/// Opens connections on many threads: some brokers delay their greeting.
fn open_and_keep(dialer: &Dialer, server: &str, count: usize) -> Result<Vec<Client>> {
    let open_share = |share: usize| -> Result<Vec<Client>> {
        let mut clients = Vec::with_capacity(share);
        for number in 0..share {
            clients.push(dialer.connect(server).with_context(|| format!("after {number} connections of {share}"))?);
            keep_alive(&mut clients)?;
        }
        Ok(clients)
    };
    std::thread::scope(|scope| {
        let shares = (0..AT_ONCE).map(|index| count / AT_ONCE + usize::from(index < count % AT_ONCE));
        let opening: Vec<_> = shares.map(|share| scope.spawn(move || open_share(share))).collect();
        let mut all = Vec::with_capacity(count);
        for thread in opening {
            all.extend(thread.join().map_err(|_| anyhow!("a thread has failed"))??);
        }
        Ok(all)
    })
}
