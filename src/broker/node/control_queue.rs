//! Queues of requests to the *control task*, the one task that owns subscriptions and routing.
//!
//! Requests of sessions have the lowest priority. Tenants take turns ([`Turns`]), so a tenant with a flood of requests
//! delays only its own sessions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use glocal_core::keys::TenantKey;
use glocal_core::name::NodeId;
use glocal_core::queue::session::Subscription;
use glocal_core::quota::turns::{Turns, Usage};
use glocal_engine::driver::{Command, Outcome};
use glocal_protocol::routes::KnownEdge;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

/// Maximum number of requests of the fabric itself that wait for the control task. Each bridge and data stream has at
/// most one.
const CONTROL_QUEUE_MAX: usize = 4_096;

/// Snapshot of the control task's state.
#[derive(Clone, Debug, Default)]
pub struct Inspection {
    /// Subscriptions of local sessions.
    pub subscriptions: usize,
    /// Filters received from other brokers, by tenant.
    pub remote_filters: Vec<(String, usize)>,
    /// Other brokers with subscribers, by tenant.
    pub present: Vec<(String, usize)>,
    /// Edges of the fabric, with their state as this node knows it.
    pub edges: Vec<KnownEdge>,
}

/// Commands that are applied in order. The outcomes are sent when all have taken effect.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) commands: VecDeque<Command>,
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) done: oneshot::Sender<Vec<Outcome>>,
}

impl Job {
    fn new(commands: Vec<Command>) -> (Self, oneshot::Receiver<Vec<Outcome>>) {
        let (done, outcomes) = oneshot::channel();
        (Self { outcomes: Vec::with_capacity(commands.len()), commands: commands.into(), done }, outcomes)
    }
}

/// Request that is not from a session.
#[derive(Debug)]
pub(crate) enum Request {
    Apply(Job),
    Inspect(oneshot::Sender<Inspection>),
    /// Requests only the edges of [`Inspection`], whose other fields cost time for each tenant.
    Edges(oneshot::Sender<Vec<KnownEdge>>),
    /// Requests the brokers that are reachable over bridges, with their incarnations.
    Reached(oneshot::Sender<BTreeMap<NodeId, u64>>),
    /// Requests the first subscriptions of each of these sessions.
    Subscriptions(Vec<u64>, oneshot::Sender<Vec<Vec<Arc<Subscription>>>>),
}

/// Jobs of sessions, by tenant.
#[derive(Debug)]
struct SessionJobs {
    /// `None` once the control task has ended.
    turns: Mutex<Option<Turns<(TenantKey, Job)>>>,
    added: Notify,
}

/// Sending end of both queues to the control task.
#[derive(Clone, Debug)]
pub struct ControlHandle {
    fabric: mpsc::Sender<Request>,
    sessions: Arc<SessionJobs>,
}

impl ControlHandle {
    /// Applies commands of the node itself or of another broker, and waits until they have taken effect. Returns their
    /// outcomes, or an empty list if the node is ending.
    pub async fn apply(&self, commands: Vec<Command>) -> Vec<Outcome> {
        if commands.is_empty() {
            return Vec::new();
        }
        let (job, outcomes) = Job::new(commands);
        if self.fabric.send(Request::Apply(job)).await.is_err() {
            return Vec::new();
        }
        outcomes.await.unwrap_or_default()
    }

    /// Applies commands of a session when it is its tenant's turn, like [`Self::apply`]. A session must wait for the
    /// outcomes before its next call, which limits the length of the queue.
    pub async fn apply_for(&self, tenant: TenantKey, commands: Vec<Command>) -> Vec<Outcome> {
        if commands.is_empty() {
            return Vec::new();
        }
        let (job, outcomes) = Job::new(commands);
        match &mut *self.sessions.turns.lock() {
            Some(turns) => turns.wait(Some(tenant), (tenant, job)),
            None => return Vec::new(),
        }
        self.sessions.added.notify_one();
        outcomes.await.unwrap_or_default()
    }

    /// Waits until the control task has finished a round. Returns false if the task has ended.
    pub(crate) async fn is_responsive(&self) -> bool {
        let (job, outcomes) = Job::new(Vec::new());
        self.fabric.send(Request::Apply(job)).await.is_ok() && outcomes.await.is_ok()
    }

    /// Returns a snapshot of the control task's state.
    pub async fn inspect(&self) -> Inspection {
        self.ask(Request::Inspect).await
    }

    /// Returns the edges of the fabric.
    pub(crate) async fn edges(&self) -> Vec<KnownEdge> {
        self.ask(Request::Edges).await
    }

    /// Returns the brokers that are reachable over bridges, with their incarnations.
    pub async fn reached(&self) -> BTreeMap<NodeId, u64> {
        self.ask(Request::Reached).await
    }

    /// Returns the first subscriptions of each session.
    pub(crate) async fn subscriptions(&self, sessions: Vec<u64>) -> Vec<Vec<Arc<Subscription>>> {
        self.ask(|done| Request::Subscriptions(sessions, done)).await
    }

    /// Sends a request, and waits for its response. Returns the default value if the control task has stopped.
    async fn ask<T: Default>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> T {
        let (done, response) = oneshot::channel();
        if self.fabric.send(request(done)).await.is_err() {
            return T::default();
        }
        response.await.unwrap_or_default()
    }
}

/// Receiving end of both queues.
pub(crate) struct ControlQueue {
    fabric: mpsc::Receiver<Request>,
    sessions: Arc<SessionJobs>,
}

/// Creates the queues.
pub(crate) fn control_queue() -> (ControlHandle, ControlQueue) {
    let (sender, fabric) = mpsc::channel(CONTROL_QUEUE_MAX);
    // The control task runs one job at a time, so there is a single turn.
    let sessions = Arc::new(SessionJobs { turns: Mutex::new(Some(Turns::new(1))), added: Notify::new() });
    (ControlHandle { fabric: sender, sessions: Arc::clone(&sessions) }, ControlQueue { fabric, sessions })
}

impl ControlQueue {
    /// Waits for a request. Returns false if all senders are gone. Cancel-safe.
    pub(crate) async fn wait(&mut self, next: &mut Option<Request>) -> bool {
        if next.is_some() || self.has_jobs() {
            return true;
        }
        tokio::select! {
            biased;
            request = self.fabric.recv() => {
                *next = request;
                next.is_some()
            }
            () = self.sessions.added.notified() => true,
        }
    }

    /// Returns the next waiting request, if there is one.
    pub(crate) fn next_request(&mut self) -> Option<Request> {
        self.fabric.try_recv().ok()
    }

    /// Returns the next job. The caller must then call [`Self::finish`].
    pub(crate) fn next_job(&self) -> Option<(TenantKey, Job)> {
        self.sessions.turns.lock().as_mut()?.admit()
    }

    /// Ends the turn of a job. The `rest` of the job waits behind the other jobs of its tenant.
    pub(crate) fn finish(&self, tenant: TenantKey, weight: u32, nanos: u64, rest: Option<Job>) {
        if let Some(turns) = &mut *self.sessions.turns.lock() {
            let payer = Some(tenant);
            turns.finish(payer, Usage { payer, weight, nanos }, rest.map(|job| (tenant, job)));
            turns.release();
        }
    }

    /// Charges a tenant for time that was spent on it outside of its turns.
    pub(crate) fn charge(&self, tenant: TenantKey, weight: u32, nanos: u64) {
        if let Some(turns) = &mut *self.sessions.turns.lock() {
            turns.charge(Usage { payer: Some(tenant), weight, nanos });
        }
    }

    /// Returns true if jobs of sessions are waiting.
    pub(crate) fn has_jobs(&self) -> bool {
        self.sessions.turns.lock().as_ref().is_some_and(|turns| !turns.is_idle())
    }
}

impl Drop for ControlQueue {
    fn drop(&mut self) {
        // Drop the waiting jobs, so that their sessions get an empty list of outcomes.
        *self.sessions.turns.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENANT: TenantKey = TenantKey(1);

    #[tokio::test]
    async fn callers_of_a_control_task_that_ends_get_an_answer() {
        let (handle, queue) = control_queue();
        let asking = handle.clone();
        let asked = tokio::spawn(async move { asking.apply_for(TENANT, vec![Command::EndStartup]).await });
        while !queue.has_jobs() {
            tokio::task::yield_now().await;
        }
        drop(queue);
        assert_eq!(asked.await.unwrap(), []);
        assert_eq!(handle.apply_for(TENANT, vec![Command::EndStartup]).await, []);
        assert_eq!(handle.apply(vec![Command::EndStartup]).await, []);
    }
}
