//! The task that serves JetStream streams. It does so for each tenant whose *home* (main store) or *site* (further
//! store) this broker is, according to the tenant's signed rules.
//!
//! [`Home`] makes the decisions. This task feeds it the messages from the mesh of brokers, carries out its actions on
//! the store, and sends its responses. The task waits for neither the store nor the control task: their work runs as
//! jobs, whose results are further input.
//!
//! A tenant is opened by its first message, so a tenant without streams costs nothing. Tenants with stored rows are
//! also opened in the background, because their streams may have timed work.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use glocal_core::access::bundle;
use glocal_core::keys::TenantKey;
use glocal_core::limits::COMMIT_DELAY_MS_MAX;
use glocal_core::quota::memory::SetAside;
use glocal_core::time::Time;
use glocal_engine::deliver::batch::Batch;
use glocal_engine::session::home_port::Port;
use glocal_engine::shared::home_queues::HomeEvents;
use glocal_os::clock::unix_ns;
use glocal_os::handoff::Handoff;
use glocal_store::Role;
use glocal_stream::Now;
use glocal_stream::home::{Action, Home};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinError, JoinSet};

use self::jobs::JobResult;
use self::ledger::Ledger;
use self::retries::Retries;
use self::tenants::Served;
use crate::context::Context;
use crate::context::home::{Figures, HomeRefusal, Request};

mod audit;
mod jobs;
mod ledger;
mod messages;
mod retries;
mod role;
mod sessions;
mod tenants;
mod unopened;

/// Interval at which a home with withheld responses checks whether its lease is renewed, in milliseconds.
const CELL_LEASE_CHECK_MS: u64 = 10;

struct Task {
    context: Arc<Context>,
    home: Home,
    /// Role of the store in which the home has read its rows.
    role: Role,
    roles: watch::Receiver<Role>,
    /// Term (number of the takeover in a cell) that was last announced to the mesh, or 0.
    announced_term: u64,
    is_announcing_term: bool,
    /// True while a job waits until the store has caught up.
    is_behind: bool,
    /// Actions that wait until the lease is renewed.
    withheld: Vec<Action>,
    /// Tenants whose home or site names this broker, but does not fit its store, each with the reason.
    mismatched: Vec<(TenantKey, &'static str)>,
    /// The cell, a list of brokers, that names this one.
    cell: Option<bundle::Home>,
    /// Internal sessions (*ports*) that send the refusals for tenants that are not served here.
    refusing: BTreeMap<TenantKey, Port>,
    ledger: Ledger,
    served: BTreeMap<TenantKey, Box<Served>>,
    /// Tenants with messages in the queues of the mesh.
    backlog: BTreeSet<TenantKey>,
    /// Tenants with pulls from other brokers, or with sources or mirrors. They must be notified when routes change.
    routed: BTreeSet<TenantKey>,
    retries: Retries,
    /// Tenants whose subjects are being read or subscribed to.
    opening: BTreeSet<TenantKey>,
    /// Tenants with stored rows that are opened next.
    unopened: BTreeSet<TenantKey>,
    /// Tenants that have left `unopened`, and whose routing tables are still marked as unopened.
    marked: BTreeSet<TenantKey>,
    /// Number of running listings of the store's tenants, and of markings that are not in force yet.
    listings: usize,
    /// Number of running jobs that remove marks.
    unmarkings: usize,
    /// Callers that wait until no tenant is being opened.
    waiters: Vec<oneshot::Sender<()>>,
    /// Caller that waits until the operations that have arrived are stored.
    settling: Option<oneshot::Sender<()>>,
    jobs: JoinSet<JobResult>,
    /// Running commits. This task polls them itself.
    commits: FuturesUnordered<BoxFuture<'static, JobResult>>,
    batch: Batch,
    /// Time by which the commit of the last operation has begun.
    settles_at: Time,
    /// Memory of the store, from the first tenant on.
    store_memory: Option<SetAside>,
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
        if task.jobs.is_empty() && task.commits.is_empty() && began >= task.settles_at {
            if is_stopping {
                return;
            }
            if let Some(done) = task.settling.take() {
                let _ = done.send(());
            }
        }
        let next_turn = task.next_turn(wakes_at, is_stopping || task.settling.is_some(), began);
        let timer = sleep_until(&context, next_turn);
        let input = async {
            tokio::select! {
                biased;
                Ok(()) = changes.changed() => Input::Bundle,
                Ok(()) = roles.changed() => Input::Role,
                Some(request) = requests.recv() => Input::Request(request),
                Some(done) = task.commits.next() => Input::Done(Ok(done)),
                Some(done) = task.jobs.join_next() => Input::Done(done),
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
            Input::Role => task.follow_role(),
            Input::Request(request) => task.on_request(request),
            Input::Done(done) => task.on_joined(done),
            Input::News(news) => task.on_news(news),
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
        let roles = context.streams.store().role();
        let role = *roles.borrow();
        Self {
            context,
            home: Home::default(),
            role,
            roles,
            announced_term: 0,
            is_announcing_term: false,
            is_behind: false,
            withheld: Vec::new(),
            mismatched: Vec::new(),
            cell: None,
            refusing: BTreeMap::new(),
            ledger: Ledger::default(),
            served: BTreeMap::new(),
            backlog: BTreeSet::new(),
            routed: BTreeSet::new(),
            retries: Retries::default(),
            opening: BTreeSet::new(),
            unopened: BTreeSet::new(),
            marked: BTreeSet::new(),
            listings: 0,
            unmarkings: 0,
            waiters: Vec::new(),
            settling: None,
            jobs: JoinSet::new(),
            commits: FuturesUnordered::new(),
            batch: Batch::default(),
            settles_at: Time::default(),
            store_memory: None,
        }
    }

    fn now(&self) -> Now {
        // The wall clock comes first. Otherwise a preemption between the two readings would look like a step forwards,
        // and a tenant's clock, which never goes back, would stay ahead by that pause.
        let unix_ns = unix_ns();
        Now { time: self.context.clock.now(), unix_ns }
    }

    /// Does the work that is possible now. Returns the time of the next turn, unless input arrives earlier.
    fn turn(&mut self) -> Option<Time> {
        while let Some(Some(done)) = self.commits.next().now_or_never() {
            self.on_done(done);
        }
        while let Some(done) = self.jobs.try_join_next() {
            self.on_joined(done);
        }
        let now = self.now();
        if let Some(news) = arrived(&self.context).now_or_never() {
            self.on_news(news);
        }
        if !self.backlog.is_empty() {
            self.settle_from(now.time);
            self.take_messages();
        }
        for tenant in self.retries.take_due(now.time) {
            self.retry(tenant);
        }

        self.act(now);
        self.open_stored();
        self.announce_term();
        if self.opening.is_empty() && self.listings == 0 && self.unmarkings == 0 {
            for waiter in self.waiters.drain(..) {
                let _ = waiter.send(());
            }
        }

        // The mesh's queues signal only new messages. Messages that were left for lack of capacity need another turn.
        let can_take_backlog = self.backlog.iter().any(|tenant| self.has_capacity(*tenant));
        let takes_at = if can_take_backlog { Some(now.time) } else { None };
        let is_withholding = !self.withheld.is_empty();
        let acts_at =
            if is_withholding { Some(now.time.plus_millis(CELL_LEASE_CHECK_MS)) } else { self.home.wakes_at() };
        [acts_at, takes_at, self.retries.wakes_at()].into_iter().flatten().min()
    }

    /// Returns the time of the next turn. While the broker stops, the task must also wake up when its work has
    /// settled, even if the home has nothing to do.
    fn next_turn(&self, wakes_at: Option<Time>, is_settling: bool, now: Time) -> Option<Time> {
        let settles_at = if is_settling && now < self.settles_at { Some(self.settles_at) } else { None };
        [wakes_at, settles_at].into_iter().flatten().min()
    }

    /// Delays the end of this task until the commit of new work has begun. The work may first wait for its turn, and
    /// then for a commit.
    const fn settle_from(&mut self, now: Time) {
        self.settles_at = now.plus_millis(2 * COMMIT_DELAY_MS_MAX);
    }

    fn on_joined(&mut self, done: Result<JobResult, JoinError>) {
        match done.map_err(JoinError::try_into_panic) {
            Ok(done) => self.on_done(done),
            // Pass the panic on, because the home would otherwise wait for the result for ever.
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_runtime_ends)) => {}
        }
    }

    /// Brings the ledger up to date for a tenant. It must be called before the home forgets the tenant's counts.
    fn update_ledger(&mut self, tenant: TenantKey) {
        if let Some(totals) = self.home.totals_of(tenant) {
            self.ledger.note(tenant, &totals);
        }
    }

    fn update_all_ledgers(&mut self) {
        for tenant in self.served.keys().copied().collect::<Vec<_>>() {
            self.update_ledger(tenant);
        }
    }

    fn on_request(&mut self, request: Request) {
        // Drop the callers that no longer wait.
        self.waiters.retain(|done| !done.is_closed());
        match request {
            Request::Started(done) => self.waiters.push(done),
            Request::Settled(done) => self.settling = Some(done),
            Request::Reopen(tenant, done) => {
                self.reopen(tenant);
                self.waiters.push(done);
            }
            Request::Figures(done) => {
                self.update_all_ledgers();
                let totals = self.ledger.with_counters(self.home.totals());
                *self.context.streams.figures.lock() = Figures { totals, faults: self.home.faults() };
                _ = done.send(());
            }
            Request::Survey(mut survey, done) => {
                self.home.survey(&mut survey, self.now());
                _ = done.send(Some(survey));
            }
            Request::Sessions(tenant, query, done) => _ = done.send(self.survey_sessions(tenant, query)),
            Request::End(order) => order.execute(&self.context.shared, self.context.clock.now()),
            Request::SiteBytes(done) => {
                let sites = self.served.iter().filter(|(_, served)| served.site.is_some());
                let site_bytes =
                    sites.map(|(key, _)| (*key, self.home.totals_of(*key).map(|totals| totals.bytes))).collect();
                _ = done.send(Some(site_bytes));
            }
            Request::Refusals(done) => _ = done.send(self.list_refusals()),
        }
    }

    /// Returns the reasons why streams are not served: those of single tenants, and then that of the whole
    /// cell.
    fn list_refusals(&self) -> Vec<HomeRefusal> {
        let of_tenant = |(tenant, reason): (TenantKey, &str)| {
            Some(HomeRefusal { tenant: Some(self.id(tenant)?), reason: reason.to_owned() })
        };
        let of_tenants = self.home.refusals().chain(self.mismatches()).filter_map(of_tenant);
        let of_cell = self.foreign_holder().map(|reason| HomeRefusal { tenant: None, reason });
        of_tenants.chain(of_cell).collect()
    }
}
