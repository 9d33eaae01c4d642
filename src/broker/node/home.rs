//! The task that serves the broker's stores.
//!
//! [`Host`] makes the decisions. This task gives it turns, runs its jobs, and passes on the requests of other tasks.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use futures_util::{FutureExt as _, StreamExt as _};
use glocal_core::time::Time;
use glocal_engine::shared::home_queues::HomeEvents;
use glocal_host::{Host, JobResult};
use glocal_os::handoff::Handoff;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinError;

use self::environment::Jobs;
use crate::context::Context;
use crate::context::home::Request;

mod audit;
mod environment;

struct Task {
    context: Arc<Context>,
    host: Host<Jobs>,
    /// Callers that wait until no tenant is being opened.
    waiters: Vec<oneshot::Sender<()>>,
    /// Caller that waits until the operations that have arrived are stored.
    settling: Option<oneshot::Sender<()>>,
}

/// Reason for the next turn.
enum Input {
    Bundle,
    Role,
    Request(Request),
    Done(Result<JobResult, JoinError>),
    News(HomeEvents),
    /// A timer has expired, or the node is stopping.
    Nothing,
}

/// Runs until the node stops and the operations that the home has accepted are stored.
pub(crate) async fn run(context: Context, requests: mpsc::Receiver<Request>) {
    // The store's own thread may poll this future to its end. That thread must not drop the last handle of the store,
    // because it would wait for itself. So `context` stays here.
    Handoff::new(serve(context.clone(), requests)).await;
}

async fn serve(context: Context, mut requests: mpsc::Receiver<Request>) {
    let context = Arc::new(context);
    let mut changes = context.changes.subscribe();
    let mut roles = context.streams.store().role();
    let mut task = Task::new(Arc::clone(&context));
    let mut epoch = context.shared.policy().epoch();
    task.follow_bundle();
    loop {
        let is_stopping = context.stop.is_cancelled();
        let began = context.clock.now();
        let wakes_at = task.turn();
        if task.host.environment().is_empty() && began >= task.host.settles_at() {
            if is_stopping {
                return;
            }
            if let Some(done) = task.settling.take() {
                let _ = done.send(());
            }
        }
        let next_turn = task.next_turn(wakes_at, is_stopping || task.settling.is_some(), began);
        let timer = sleep_until(&context, next_turn);
        let Jobs { spawned, commits, .. } = task.host.environment();
        let input = async {
            tokio::select! {
                biased;
                Ok(()) = changes.changed() => Input::Bundle,
                Ok(()) = roles.changed() => Input::Role,
                Some(request) = requests.recv() => Input::Request(request),
                Some(done) = commits.next() => Input::Done(Ok(done)),
                Some(done) = spawned.join_next() => Input::Done(done),
                news = arrived(&context) => Input::News(news),
                () = timer => Input::Nothing,
                () = context.stop.cancelled(), if !is_stopping => Input::Nothing,
            }
        };
        match yield_if_ready(input).await {
            Input::Bundle => {
                let current = context.shared.policy().epoch();
                if epoch != current {
                    epoch = current;
                    task.follow_bundle();
                }
            }
            Input::Role => {
                let role = *roles.borrow();
                task.host.follow_role(role);
                task.host.environment().review_orphans();
            }
            Input::Request(request) => task.on_request(request),
            Input::Done(done) => task.on_joined(done),
            Input::News(news) => task.host.on_news(news),
            Input::Nothing => {}
        }
    }
}

/// Sleeps until `at`, or for ever if it is `None`. A time in the past needs no timer.
async fn sleep_until(context: &Context, at: Option<Time>) {
    match at {
        Some(at) if at <= context.clock.now() => {}
        Some(at) => tokio::time::sleep_until(context.clock.instant(at)).await,
        None => std::future::pending().await,
    }
}

/// Waits for input, and lets the sessions that the last turn has woken run first. It yields only if the input is ready
/// at once, because a yield wakes another worker.
async fn yield_if_ready<T>(input: impl Future<Output = T>) -> T {
    let mut input = pin!(input);
    let mut has_waited = false;
    let ready = poll_fn(|cx| {
        let polled = input.as_mut().poll(cx);
        has_waited |= polled.is_pending();
        polled
    })
    .await;
    if !has_waited {
        tokio::task::yield_now().await;
    }
    ready
}

/// Waits for new messages for the home, and for changes of routes.
async fn arrived(context: &Context) -> HomeEvents {
    poll_fn(|cx| context.shared.reliable.home.poll_events(cx)).await
}

impl Task {
    fn new(context: Arc<Context>) -> Self {
        let role = *context.streams.store().role().borrow();
        let authority = Arc::clone(&context);
        let host = Host::new(Jobs::new(Arc::clone(&context)), authority, Arc::clone(&context.advisor), role);
        Self { context, host, waiters: Vec::new(), settling: None }
    }

    fn follow_bundle(&mut self) {
        self.host.follow_bundle();
        self.host.environment().review_orphans();
    }

    /// Does the work that is possible now. Returns the time of the next turn, unless input arrives earlier.
    fn turn(&mut self) -> Option<Time> {
        while let Some(Some(done)) = self.host.environment().commits.next().now_or_never() {
            self.host.on_done(done);
        }
        while let Some(done) = self.host.environment().spawned.try_join_next() {
            self.on_joined(done);
        }
        if let Some(news) = arrived(&self.context).now_or_never() {
            self.host.on_news(news);
        }
        let wakes_at = self.host.turn();
        if self.host.is_open() {
            for waiter in self.waiters.drain(..) {
                let _ = waiter.send(());
            }
        }
        wakes_at
    }

    /// Returns the time of the next turn. While the broker stops, the task must also wake up when its work has
    /// settled, even if the home has nothing to do.
    fn next_turn(&self, wakes_at: Option<Time>, is_settling: bool, now: Time) -> Option<Time> {
        let settles_at = Some(self.host.settles_at()).filter(|settles_at| is_settling && now < *settles_at);
        [wakes_at, settles_at].into_iter().flatten().min()
    }

    fn on_joined(&mut self, done: Result<JobResult, JoinError>) {
        match done.map_err(JoinError::try_into_panic) {
            Ok(done) => self.host.on_done(done),
            // Pass the panic on, because the home would otherwise wait for the result for ever.
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_runtime_ends)) => {}
        }
    }

    fn on_request(&mut self, request: Request) {
        // Drop the callers that no longer wait.
        self.waiters.retain(|done| !done.is_closed());
        match request {
            Request::Started(done) => self.waiters.push(done),
            Request::Settled(done) => self.settling = Some(done),
            Request::Reopen(tenant, done) => {
                self.host.reopen(tenant);
                self.waiters.push(done);
            }
            Request::Figures(done) => {
                *self.context.streams.figures.lock() = self.host.figures();
                _ = done.send(());
            }
            Request::Survey(mut survey, done) => {
                self.host.survey(&mut survey);
                _ = done.send(Some(survey));
            }
            Request::Sessions(tenant, query, done) => _ = done.send(self.host.survey_sessions(tenant, query)),
            Request::End(order) => order.execute(&self.context.shared, self.context.clock.now()),
            Request::SiteBytes(done) => _ = done.send(Some(self.host.site_bytes())),
            Request::Refusals(done) => {
                let holder = self.context.streams.store().cell_status().and_then(|status| status.active);
                _ = done.send(self.host.refusals(holder.as_deref()));
            }
        }
    }
}
