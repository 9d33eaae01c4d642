//! Gives the host of the stores the broker's clocks, database, control task and log.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use glocal_core::access::bundle::{Head, Section, Standing};
use glocal_core::access::identity::{self, Credential};
use glocal_core::limits::STREAM_READ_BYTES;
use glocal_core::name::TenantId;
use glocal_core::quota::memory::SetAside;
use glocal_core::time::Time;
use glocal_engine::shared::Shared;
use glocal_host::{Authority, Effect, Environment, Job, JobResult, StoreStatus};
use glocal_os::clock::unix_ns;
use glocal_os::random::rand_u64;
use glocal_stream::Now;
use glocal_stream::keeper::SiteBroker;
use glocal_stream::store::{Role, Store as _};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::audit::rows_to_audit;
use crate::context::Context;

/// The running jobs of the host.
pub(super) struct Jobs {
    context: Arc<Context>,
    roles: watch::Receiver<Role>,
    pub(super) spawned: JoinSet<JobResult>,
    /// Running commits. The home's task polls them itself.
    pub(super) commits: FuturesUnordered<BoxFuture<'static, JobResult>>,
    /// Memory of the store, from the first tenant on.
    store_memory: Option<SetAside>,
}

impl Jobs {
    pub(super) fn new(context: Arc<Context>) -> Self {
        let roles = context.streams.store().role();
        Self { context, roles, spawned: JoinSet::new(), commits: FuturesUnordered::new(), store_memory: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.spawned.is_empty() && self.commits.is_empty()
    }

    /// Starts the search for streams whose tenant has another store by now.
    pub(super) fn review_orphans(&mut self) {
        let context = Arc::clone(&self.context);
        self.spawned.spawn(async move {
            context.streams.orphaned.review(context.streams.store(), &context.trust).await;
            JobResult::Nothing
        });
    }
}

impl Environment for Jobs {
    fn time(&self) -> Time {
        self.context.clock.now()
    }

    fn now(&self) -> Now {
        // The wall clock comes first. Otherwise a preemption between the two readings would look like a step forwards,
        // and a tenant's clock, which never goes back, would stay ahead by that pause.
        let unix_ns = unix_ns();
        Now { time: self.context.clock.now(), unix_ns }
    }

    fn secret(&mut self) -> u128 {
        u128::from(rand_u64()) << 64 | u128::from(rand_u64())
    }

    fn store_status(&self) -> StoreStatus {
        let store = self.context.streams.store();
        StoreStatus {
            is_full: store.is_full(),
            disk: store.measured_disk_use(),
            is_leaving: store.is_leaving() || self.context.stop.is_cancelled(),
            is_behind: store.is_behind(),
        }
    }

    fn may_answer(&self, role: Role) -> bool {
        // Check the lease before the role, because the lease may already be that of a later term.
        self.context.streams.store().may_answer() && *self.roles.borrow() == role
    }

    fn ignores_replicas(&self) -> bool {
        self.context.config().stream_ignore_replicas
    }

    fn has_lost_streams(&self, tenant: &TenantId) -> bool {
        self.context.streams.missing.contains(tenant)
    }

    fn site_brokers(&self, section: &Section) -> BTreeMap<String, SiteBroker> {
        let trust = self.context.trust();
        let bundle = trust.bundle();
        let brokers = section.sites().iter().filter_map(|site| {
            let broker = SiteBroker::of(bundle.node(site.broker()?)?, &bundle.head().revocations);
            Some((site.name.as_str().to_owned(), broker))
        });
        brokers.collect()
    }

    fn certified_from(&self) -> Option<i64> {
        let trust = self.context.trust();
        // After a rekey, a broker may still have a certificate that is older than the root.
        let is_first_epoch = trust.bundle().head().epoch == Head::FIRST_EPOCH;
        if is_first_epoch { trust.roots().dates().map(|(from, _)| from.0).min() } else { None }
    }

    fn start(&mut self, job: Job) {
        let context = Arc::clone(&self.context);
        if matches!(job, Job::Own(..)) {
            self.store_memory.get_or_insert_with(|| context.streams.set_aside(&context.shared));
        }
        if !matches!(job, Job::Commit(..)) {
            self.spawned.spawn(run(context, job));
            return;
        }
        // Polling a commit here hands it to the store's thread at once. A separate task would wake another worker both
        // when it starts and when it completes.
        self.commits.push(run(context, job).boxed());
        if let Some(Some(done)) = self.commits.next().now_or_never() {
            self.commits.push(ready(done).boxed());
        }
    }

    fn apply(&mut self, effect: Effect) {
        let Context { streams, ops, .. } = &*self.context;
        match effect {
            Effect::Generation { tenant, generation, may_start_empty } => {
                streams.store().set_generation(&tenant, generation);
                streams.store().set_may_start_empty(&tenant, may_start_empty);
            }
            Effect::ShouldYield(should_yield) => streams.store().set_should_yield(should_yield),
            Effect::Candidate(is_candidate) => streams.store().set_candidate(is_candidate),
            Effect::Removed(tenant, removal) => ops.removals.record(&tenant, *removal),
            Effect::Ended(end, ended) => streams.endings.finish(&end, ended),
            Effect::Fault(Some(tenant), reason) => tracing::error!(%tenant, "streams of '{tenant}': {reason}"),
            Effect::Fault(None, reason) => tracing::error!("streams: {reason}"),
            Effect::Mismatched { tenants, first, reason } => tracing::warn!(tenants, "streams of '{first}': {reason}"),
        }
    }
}

async fn run(context: Arc<Context>, job: Job) -> JobResult {
    let Context { streams, control, stop, .. } = &*context;
    let store = streams.store();
    match job {
        Job::List => JobResult::Listed(store.tenants().await),
        Job::Own(tenant, id) => {
            let result = store.own(&id).await;
            let rows = if result.is_ok() { rows_to_audit(&**store, &id).await } else { None };
            JobResult::Owned(tenant, result, rows)
        }
        Job::Read(tenant, id, ranges) => JobResult::Read(tenant, store.read(&id, &ranges, STREAM_READ_BYTES).await),
        Job::Commit(track, changes) => {
            let result = store.commit_in(track, changes).await;
            let counter = if result.is_ok() { &streams.commits } else { &streams.failed_commits };
            counter.add(1);
            JobResult::Stored(track, result)
        }
        Job::CatchUp => {
            streams.late_checkpoints.add(1);
            store.caught_up().await;
            JobResult::CaughtUp
        }
        Job::Apply { tenant, commands, done } => {
            match tenant {
                Some(tenant) => control.apply_for(tenant, commands).await,
                None => control.apply(commands).await,
            };
            done
        }
        Job::ClosePorts { closings, linger_ms } => {
            let linger = tokio::time::sleep(Duration::from_millis(linger_ms));
            if linger_ms == 0 || stop.run_until_cancelled(linger).await.is_some() {
                join_all(closings.into_iter().map(|(tenant, close)| control.apply_for(tenant, vec![close]))).await;
            }
            JobResult::Nothing
        }
    }
}

impl Authority for Context {
    fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    fn time(&self) -> Time {
        self.clock.now()
    }

    fn standing(&self, credential: &Credential) -> Standing {
        self.trust().bundle().standing(credential)
    }

    fn role_of(&self, tenant: &TenantId) -> identity::Role {
        self.trust().role_of(tenant)
    }

    fn awaits_import(&self, tenant: &TenantId) -> bool {
        self.streams.missing.is_undecided(tenant)
    }

    fn log_denial(&self, line: &str) {
        tracing::warn!("{line}");
    }
}
