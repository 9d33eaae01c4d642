//! Reads messages from the QUIC data streams of another broker, and delivers them. Each stream has a task of its own,
//! which never waits for a subscriber.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use glocal_core::limits::BRIDGE_STREAMS;
use glocal_engine::bridge::lane_reader::{Arrivals, BridgeFault, Forgotten, Incoming, LaneReader};
use glocal_engine::driver::{Command, Outcome};
use glocal_os::handoff::Handoff;
use tokio::task::JoinSet;

use self::input::Input;
use super::ended::{Ended, closed};
use super::path::Path;
use crate::context::Context;
use crate::context::edges::status::Failure;

mod input;

/// Maximum number of announced senders that a bridge's thread frees itself. Freeing this many takes about 200 µs.
const FREED_SENDERS_MAX: usize = 500;

/// Time for which a reader works without yielding, in microseconds. With less, QUIC would receive faster than the
/// reader delivers, and the stream's tenants would wait behind each other in its buffer.
const BUSY_MICROS_MAX: u64 = 400;

/// Reads the peer's data streams in tasks of `streams`, until one of them ends the bridge.
pub(super) async fn run(
    context: &Context,
    connection: &quinn::Connection,
    incoming: &Arc<Incoming>,
    path: &Arc<Path>,
    streams: &mut JoinSet<Ended>,
) -> Ended {
    let mut accepted = 0;
    loop {
        tokio::select! {
            stream = connection.accept_uni(), if accepted < BRIDGE_STREAMS => match stream {
                Ok(stream) => {
                    accepted += 1;
                    let reader = read(context.clone(), stream, Arc::clone(incoming), Arc::clone(path));
                    streams.spawn(Handoff::new(reader));
                }
                Err(error) => return closed(&error),
            },
            Some(ended) = streams.join_next() => {
                return ended.unwrap_or_else(|error| Ended::new(Failure::Fault, error));
            }
        }
    }
}

/// Reads one data stream, and delivers its messages, until the stream ends or the peer breaks the protocol.
async fn read(context: Context, mut stream: quinn::RecvStream, incoming: Arc<Incoming>, path: Arc<Path>) -> Ended {
    let Reader(reader) = &mut Reader(LaneReader::new(Arc::clone(&incoming)));
    let mut arrivals = Arrivals::default();
    let mut input = Input::default();
    let mut busy_micros = 0;
    loop {
        let reading = input.next(&mut stream);
        // While a lane or a flush is behind, there is work to do even without new data.
        let is_behind = reader.is_behind() || arrivals.batch.is_behind();
        let received = if is_behind { reading.now_or_never().unwrap_or(Ok(Some(Bytes::new()))) } else { reading.await };
        let piece = match received {
            Ok(Some(piece)) => piece,
            Ok(None) => return Ended::new(Failure::Closed, "a data stream has ended"),
            Err(error) => return Ended::new(Failure::Closed, error),
        };

        let now = context.clock.now();
        let mut result = reader.on_chunk(piece, now, &mut arrivals);
        if result.is_ok() && !arrivals.commands.is_empty() {
            result = deliver(&context, &incoming, &mut arrivals).await;
        }
        if result.is_ok() {
            result = reader.catch_up(now, &mut arrivals);
        }

        for id in arrivals.probes.drain(..) {
            path.queue_acknowledgement(id);
        }
        // Messages that arrived before a fault are still delivered.
        if let Err(fault) = result.and(deliver(&context, &incoming, &mut arrivals).await) {
            return Ended::new(Failure::Fault, format!("{}: {fault}", fault.code()));
        }
        // The next round may find input ready, and would then starve the other streams and bridges on this thread.
        busy_micros += context.clock.now().micros_since(now);
        if busy_micros >= BUSY_MICROS_MAX || reader.is_behind() || arrivals.batch.is_behind() {
            busy_micros = 0;
            tokio::task::yield_now().await;
        }
    }
}

/// Delivers the messages and commands that the chunks contained.
async fn deliver(context: &Context, incoming: &Incoming, arrivals: &mut Arrivals) -> Result<(), BridgeFault> {
    let committed = if arrivals.awaits_commit() { commit(context, incoming, arrivals).await } else { Ok(()) };
    arrivals.flush(&context.shared, context.clock.now());
    free(std::mem::take(&mut arrivals.forgotten));
    for tenant in arrivals.refused.drain(..) {
        tracing::warn!(edge = %incoming.edge.name(), peer = %incoming.edge.peer(), %tenant,
            "skipped a lane: this edge does not allow its tenant");
    }
    committed?;
    commit(context, incoming, arrivals).await
}

/// Passes the commands to the control task, and waits until they are applied.
async fn commit(context: &Context, incoming: &Incoming, arrivals: &mut Arrivals) -> Result<(), BridgeFault> {
    let mut commands = std::mem::take(&mut arrivals.commands);
    commands.extend(Command::end_finished(&mut arrivals.batch));
    if commands.is_empty() {
        return Ok(());
    }
    for outcome in context.control.apply(commands).await {
        if let Outcome::RecordRefused(error) = outcome {
            tracing::warn!(edge = %incoming.edge.name(), peer = %incoming.edge.peer(), "a record is refused: {error}");
            incoming.refuse()?;
        }
    }
    Ok(())
}

/// Lane reader that frees its senders with [`free`] when it is dropped.
struct Reader(LaneReader);

impl Drop for Reader {
    fn drop(&mut self) {
        free(self.0.end());
    }
}

/// Frees senders. A large number is freed on a separate thread, because all bridges share the current thread.
fn free(forgotten: Forgotten) {
    if forgotten.count() > FREED_SENDERS_MAX {
        // If the thread cannot be started, the senders are freed here.
        drop(std::thread::Builder::new().name("free".to_owned()).spawn(move || drop(forgotten)));
    }
}
