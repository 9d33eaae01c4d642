//! Moves outgoing frames from the scheduler to the tenants' connections, on a link between two brokers (*edge*) that
//! has a QUIC connection for each tenant.
//!
//! One scheduler serves the whole edge, so weights apply when its rate or memory is scarce. It skips a tenant that has
//! no connection, or whose connection has not written its last batch yet. Each connection therefore runs at the speed
//! of its own path, and delays no other tenant.

use glocal_engine::bridge::lane_writer::{Due, LaneWriter};
use glocal_engine::shared::link::{EdgeLanes, Link};
use glocal_os::fine_timer::FineTimer;

use crate::bridge::writer::{self, SWEEP_INTERVAL};
use crate::context::Context;
use crate::context::edges::attach::queues::TenantQueues;

/// Moves frames from the lanes to the tenants' connections, in the scheduler's order. Never returns.
pub(in super::super) async fn run(
    context: &Context,
    link: &Link,
    queues: &TenantQueues,
    mut writer: LaneWriter,
) -> std::convert::Infallible {
    let mut rest = FineTimer::new(context.clock);
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    sweep.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let writes = tokio::select! {
            due = writer::next_due(context, link, None, |lanes| take(context, link, queues, &mut writer, lanes)) => match due {
                Due::Writes(writes) => writes,
                Due::Later(until) => {
                    rest.sleep_until(until).await;
                    continue;
                }
            },
            _ = sweep.tick() => link.inbox().with(|lanes| {
                reset_new_connections(queues, &mut writer);
                writer.sweep(lanes, &context.shared, context.clock.now())
            }),
        };
        queues.distribute(writes);
    }
}

/// Takes the next writes. The scheduler then skips their tenants until the connections have written them.
fn take(
    context: &Context,
    link: &Link,
    queues: &TenantQueues,
    writer: &mut LaneWriter,
    lanes: &mut EdgeLanes,
) -> Option<Due> {
    reset_new_connections(queues, writer);
    let due = writer.next(link, lanes, &context.shared, context.clock.now(), writer::FILL_BYTES)?;
    if let Due::Writes(writes) = &due {
        for write in writes {
            lanes.sched_mut().hold(write.tenant);
        }
    }
    Some(due)
}

/// Resets the writer for tenants with a new connection, because the peer's reader has no state from the old stream.
fn reset_new_connections(queues: &TenantQueues, writer: &mut LaneWriter) {
    for tenant in queues.take_reconnected() {
        writer.forget(tenant);
    }
}
