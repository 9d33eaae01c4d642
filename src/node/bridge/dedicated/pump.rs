//! Moves frames from the edge's scheduler to the tenants' connections.
//!
//! One scheduler serves the whole edge, so weights apply when its rate or memory is scarce. It skips a tenant that has no
//! connection, or whose connection has not written its last batch yet. Each connection therefore runs at the speed of its
//! own path, and delays no other tenant.

use glocal_core::keys::TenantKey;
use glocal_core::limits::TENANT_BATCHES_MAX;
use glocal_engine::bridge::lane_writer::{Due, LaneWriter, StreamWrite};
use glocal_engine::shared::link::{EdgeLanes, Link};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::super::writer::{self, SWEEP};
use crate::context::Context;
use crate::os::fine_timer::FineTimer;

/// Writes that one connection receives together.
pub(super) type Batch = Vec<StreamWrite>;

/// Queues to the tenants' connections that are up.
#[derive(Debug, Default)]
pub(in super::super) struct Ways {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    ways: HashMap<TenantKey, (mpsc::Sender<Batch>, CancellationToken)>,
    /// Tenants with a new connection.
    fresh: Vec<TenantKey>,
}

impl Ways {
    /// Opens the queue to a connection, and returns its receiving end. `cancel` ends the connection if the queue is full.
    pub(super) fn open(&self, link: &Link, tenant: TenantKey, cancel: CancellationToken) -> mpsc::Receiver<Batch> {
        let (sender, batches) = mpsc::channel(TENANT_BATCHES_MAX);
        {
            let mut inner = self.inner.lock();
            inner.ways.insert(tenant, (sender, cancel));
            inner.fresh.push(tenant);
        }
        Self::go_on(link, tenant);
        batches
    }

    /// Lets the scheduler serve the tenant again after a batch was written.
    pub(super) fn go_on(link: &Link, tenant: TenantKey) {
        link.inbox().with(|lanes| lanes.sched_mut().release(tenant));
        link.inbox().wake();
    }

    /// Closes the queue to a connection.
    pub(super) fn close(&self, link: &Link, tenant: TenantKey) {
        self.inner.lock().ways.remove(&tenant);
        link.inbox().with(|lanes| lanes.sched_mut().hold(tenant));
    }

    fn take_fresh(&self) -> Vec<TenantKey> {
        std::mem::take(&mut self.inner.lock().fresh)
    }

    /// Sends the writes to the connections of their tenants. Writes for a connection that has just ended are lost.
    fn hand(&self, writes: Vec<StreamWrite>) {
        let mut batches: Vec<(TenantKey, Batch)> = Vec::new();
        for write in writes {
            match batches.iter_mut().find(|(tenant, _)| *tenant == write.tenant) {
                Some((_, batch)) => batch.push(write),
                None => batches.push((write.tenant, vec![write])),
            }
        }
        let inner = self.inner.lock();
        for (tenant, batch) in batches {
            if let Some((way, cancel)) = inner.ways.get(&tenant)
                && let Err(mpsc::error::TrySendError::Full(_)) = way.try_send(batch)
            {
                // The stream of this connection now lacks slices.
                cancel.cancel();
            }
        }
    }
}

/// Moves frames from the lanes to the tenants' connections, in the scheduler's order. Never returns.
pub(in super::super) async fn run(context: &Context, link: &Link, ways: &Ways) -> std::convert::Infallible {
    let mut writer = LaneWriter::default();
    let mut rest = FineTimer::new(context.clock);
    let mut sweep = tokio::time::interval(SWEEP);
    loop {
        let writes = tokio::select! {
            due = writer::next(context, link, None, |lanes| take(context, link, ways, &mut writer, lanes)) => match due {
                Due::Writes(writes) => writes,
                Due::Later(until) => {
                    rest.sleep_until(until).await;
                    continue;
                }
            },
            _ = sweep.tick() => link.inbox().with(|lanes| {
                ways.take_fresh().into_iter().for_each(|tenant| writer.forget(tenant));
                writer.sweep(lanes, &context.shared, context.clock.now())
            }),
        };
        ways.hand(writes);
    }
}

/// Takes the next writes. Holds their tenants until the connections have written them.
fn take(context: &Context, link: &Link, ways: &Ways, writer: &mut LaneWriter, lanes: &mut EdgeLanes) -> Option<Due> {
    ways.take_fresh().into_iter().for_each(|tenant| writer.forget(tenant));
    let due = writer.next(link, lanes, &context.shared, context.clock.now(), writer::FILL_BYTES)?;
    if let Due::Writes(writes) = &due {
        writes.iter().for_each(|write| lanes.sched_mut().hold(write.tenant));
    }
    Some(due)
}
