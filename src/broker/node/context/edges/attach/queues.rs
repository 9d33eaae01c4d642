//! Queues of outgoing data, from the scheduler to each tenant's connection on a *dedicated edge*: a link between two
//! brokers with a QUIC connection for each tenant.

use glocal_core::keys::TenantKey;
use glocal_engine::bridge::lane_writer::StreamWrite;
use glocal_engine::shared::link::Link;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::limits::TENANT_BATCHES_MAX;

/// Writes that one connection receives together.
pub(crate) type Writes = Vec<StreamWrite>;

/// Queues to the tenants' connections that are up.
#[derive(Debug, Default)]
pub(crate) struct TenantQueues {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    queues: HashMap<TenantKey, Queue>,
    /// Tenants with a new connection.
    reconnected: Vec<TenantKey>,
}

#[derive(Debug)]
struct Queue {
    batches: mpsc::Sender<Writes>,
    /// Token that closes the connection when it is cancelled.
    cancel: CancellationToken,
}

impl TenantQueues {
    /// Opens the queue to a connection, and returns its receiver. `cancel` is cancelled if the queue overflows.
    pub(crate) fn open(&self, link: &Link, tenant: TenantKey, cancel: CancellationToken) -> mpsc::Receiver<Writes> {
        let (sender, batches) = mpsc::channel(TENANT_BATCHES_MAX);
        {
            let mut inner = self.inner.lock();
            inner.queues.insert(tenant, Queue { batches: sender, cancel });
            inner.reconnected.push(tenant);
        }
        Self::resume(link, tenant);
        batches
    }

    /// Lets the scheduler serve the tenant again after a batch was written.
    pub(crate) fn resume(link: &Link, tenant: TenantKey) {
        link.inbox().with(|lanes| lanes.sched_mut().release(tenant));
        link.inbox().wake();
    }

    /// Closes the queue to a connection.
    pub(crate) fn close(&self, link: &Link, tenant: TenantKey) {
        self.inner.lock().queues.remove(&tenant);
        link.inbox().with(|lanes| lanes.sched_mut().hold(tenant));
    }

    /// Returns the tenants that have got a new connection since the last call.
    pub(crate) fn take_reconnected(&self) -> Vec<TenantKey> {
        std::mem::take(&mut self.inner.lock().reconnected)
    }

    /// Sends the writes to the connections of their tenants. Writes for a connection that has just ended are lost.
    pub(crate) fn distribute(&self, writes: Vec<StreamWrite>) {
        let mut batches: Vec<(TenantKey, Writes)> = Vec::new();
        for write in writes {
            match batches.iter_mut().find(|(tenant, _)| *tenant == write.tenant) {
                Some((_, batch)) => batch.push(write),
                None => batches.push((write.tenant, vec![write])),
            }
        }
        let inner = self.inner.lock();
        for (tenant, batch) in batches {
            if let Some(queue) = inner.queues.get(&tenant)
                && let Err(mpsc::error::TrySendError::Full(_)) = queue.batches.try_send(batch)
            {
                // Dropping the batch has left a gap in the connection's stream, so the connection must close.
                queue.cancel.cancel();
            }
        }
    }
}
