//! Writes queued messages to the QUIC data streams towards another broker, in the order that the scheduler chooses.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use glocal_core::limits::{BRIDGE_STREAMS, PATH_PROBE_MS};
use glocal_engine::bridge::lane_writer::{Due, LaneWriter};
use glocal_engine::shared::link::{EdgeLanes, Link};
use glocal_net::congestion::{Window, WriteError};
use glocal_os::fine_timer::FineTimer;
use glocal_wire::slice::SLICE_HEADER_BYTES;

use super::ended::{Ended, closed};
use super::path::Path;
use crate::context::Context;
use crate::context::edges::status::Failure;

/// Maximum number of bytes taken from the lanes at once. Queues below the scheduler must stay short.
pub(super) const FILL_BYTES: usize = 64 * 1024;
/// Interval between searches for idle lanes.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Writes the contents of the lanes until the connection fails.
pub(super) async fn run(
    context: Context,
    connection: quinn::Connection,
    link: Arc<Link>,
    path: Arc<Path>,
    mut writer: LaneWriter,
) -> Ended {
    let mut streams = Vec::with_capacity(BRIDGE_STREAMS);
    for _ in 0..BRIDGE_STREAMS {
        match connection.open_uni().await {
            Ok(stream) => streams.push(stream),
            Err(error) => return closed(&error),
        }
    }
    let mut rest = FineTimer::new(context.clock);
    let Some(window) = Window::of(&connection) else { return without_window() };
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    sweep.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut probe = tokio::time::interval(Duration::from_millis(PATH_PROBE_MS / 2));
    probe.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let writes = tokio::select! {
            due = next_due(&context, &link, Some(&window), |lanes| {
                let fill_bytes = adapt_to_path(&window, lanes);
                writer.next(&link, lanes, &context.shared, context.clock.now(), fill_bytes)
            }) => match due {
                Due::Writes(writes) => writes,
                Due::Later(until) => {
                    rest.sleep_until(until).await;
                    continue;
                }
            },
            _ = probe.tick() => path.due_probes(context.clock.now()),
            _ = sweep.tick() => link.inbox().with(|lanes| writer.sweep(lanes, &context.shared, context.clock.now())),
        };
        for write in writes {
            let Some(stream) = streams.get_mut(write.stream) else { continue };
            let bytes = write.parts.iter().map(bytes::Bytes::len).sum();
            if let Err(error) = window.write(stream, write.parts).await {
                return error.into();
            }
            path.wrote(write.stream, bytes);
        }
    }
}

/// Returns the reason to end a connection that lacks the congestion controller of bridges.
pub(super) fn without_window() -> Ended {
    Ended::new(Failure::Closed, "the connection has no send window")
}

impl From<WriteError> for Ended {
    fn from(error: WriteError) -> Self {
        let failure = match error {
            WriteError::Closed(_) => Failure::Closed,
            WriteError::Unread => Failure::Silent,
        };
        Self::new(failure, error)
    }
}

/// Adapts slices and packets to the path. Returns the number of bytes to take at once: about as much as the path
/// carries in half a millisecond.
fn adapt_to_path(window: &Window, lanes: &mut EdgeLanes) -> usize {
    let sched = lanes.sched_mut();
    window.set_rate(sched.shaped_rate());
    // A slice with its header must fit, or each one would need a second, tiny packet.
    sched.set_packet_bytes(window.packet_data_bytes().saturating_sub(SLICE_HEADER_BYTES));
    let bytes = match window.rate() {
        Some(rate) => sched.set_rate(rate),
        None => window.bytes(),
    };
    bytes.clamp(1, FILL_BYTES)
}

/// Waits until a frame may be sent, and takes it. Marks `window` as idle while there is no such frame.
pub(super) async fn next_due(
    context: &Context,
    link: &Link,
    window: Option<&Window>,
    mut take: impl FnMut(&mut EdgeLanes) -> Option<Due>,
) -> Due {
    let mut rest = pin!(None::<tokio::time::Sleep>);
    poll_fn(|cx| {
        loop {
            let polled = link.inbox().poll_drain(cx, &mut take);
            if let Some(window) = window {
                window.mark_idle(polled.is_pending());
            }
            match polled {
                Poll::Ready(Some(due)) => return Poll::Ready(due),
                Poll::Ready(None) => return Poll::Pending,
                Poll::Pending => {}
            }
            // Lanes that exceed their rate cap may resume at this time. New frames wake this task earlier.
            let Some(until) = link.inbox().with(|lanes| lanes.sched().wakes_at()) else { return Poll::Pending };
            rest.set(Some(tokio::time::sleep_until(context.clock.instant(until))));
            if rest.as_mut().as_pin_mut().is_some_and(|rest| rest.poll(cx).is_pending()) {
                return Poll::Pending;
            }
            link.inbox().with(|lanes| lanes.sched_mut().wake(context.clock.now().max(until)));
        }
    })
    .await
}
