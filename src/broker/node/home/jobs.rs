//! Carries out the actions of the *home*, the state machine that serves streams. Work on the store and in the control
//! task runs as asynchronous jobs, whose results go back to the home.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use glocal_core::keys::TenantKey;
use glocal_core::limits::STREAM_READ_BYTES;
use glocal_core::mqtt::stored::{Attachment, Event};
use glocal_core::name::TenantId;
use glocal_engine::deliver::reliable;
use glocal_engine::driver::Command;
use glocal_stream::Now;
use glocal_stream::home::{Action, Changes, Track};
use glocal_stream::keeper::Answer;
use glocal_stream::key::Key;
use glocal_stream::store::{CommitError, OwnError, ReadError, Rows, Store as _, TenantChanges, Term};

use super::Task;
use super::audit::rows_to_audit;
use super::tenants::Subjects;

/// Result of a job.
pub(super) enum JobResult {
    Listed(Result<Vec<TenantId>, OwnError>),
    /// The tables of these tenants are marked as unopened.
    Marked(Vec<TenantKey>),
    Unmarked,
    /// A term has begun. The last field has all rows of the tenant if its commits are audited.
    Owned(TenantKey, Result<Term, OwnError>, Option<BTreeMap<Key, Bytes>>),
    Read(TenantKey, Result<Rows, ReadError>),
    Stored(Track, Result<(), CommitError>),
    /// The store is not behind any more.
    CaughtUp,
    /// The subscriptions that these responses need are in effect on this broker.
    Subscribed(TenantKey, Vec<Answer>),
    /// Other brokers also know the subscriptions that these responses need.
    Announced(TenantKey, Vec<Answer>),
    /// The routing table has the filters of an MQTT session store, so these responses may be sent.
    Interested(TenantKey, Vec<(Attachment, Event)>),
    TermAnnounced,
    Nothing,
}

impl Task {
    /// Lets the home decide, and carries out its actions.
    pub(super) fn act(&mut self, now: Now) {
        self.home.set_full(self.context.streams.store().is_full());
        self.home.set_disk(self.context.streams.store().measured_disk_use());
        if self.home.set_leaving(self.context.streams.store().is_leaving() || self.context.stop.is_cancelled()) {
            self.settle_from(now.time);
        }
        self.context.streams.store().set_should_yield(self.home.is_shared(now.time));
        self.follow_lag();
        let mut actions = self.allowed_actions(now);
        // Send last: the disk then works while the responses are sent, and responses can wait for new subscriptions.
        actions.sort_by_key(|action| matches!(action, Action::Send(..)));
        for action in actions {
            self.carry_out(action);
        }

        reliable::flush(&mut self.batch, &self.context.shared, now.time);
        let ended: Vec<_> = Command::end_finished(&mut self.batch).collect();
        if !ended.is_empty() {
            let control = self.context.control.clone();
            self.jobs.spawn(async move {
                control.apply(ended).await;
                JobResult::Nothing
            });
        }
    }

    /// Notifies the home if the store has fallen behind, and starts a job that waits until it has caught up.
    fn follow_lag(&mut self) {
        let store = self.context.streams.store();
        if self.is_behind || !store.is_behind() {
            return;
        }
        self.is_behind = true;
        self.home.set_behind(true);
        self.context.streams.late_checkpoints.add(1);
        let store = Arc::clone(store);
        self.jobs.spawn(async move {
            store.caught_up().await;
            JobResult::CaughtUp
        });
    }

    fn carry_out(&mut self, action: Action) {
        let store = Arc::clone(self.context.streams.store());
        match action {
            Action::Own(tenant) => {
                let Some(id) = self.id(tenant) else { return };
                self.store_memory.get_or_insert_with(|| self.context.streams.set_aside(&self.context.shared));
                self.jobs.spawn(async move {
                    let result = store.own(&id).await;
                    let rows = if result.is_ok() { rows_to_audit(&*store, &id).await } else { None };
                    JobResult::Owned(tenant, result, rows)
                });
            }
            Action::Read(tenant, ranges) => {
                let Some(id) = self.id(tenant) else { return };
                self.jobs
                    .spawn(async move { JobResult::Read(tenant, store.read(&id, &ranges, STREAM_READ_BYTES).await) });
            }
            Action::Commit(track, changes) => {
                // A tenant keeps its key until the node stops, so each has an id, and no changes are skipped.
                let changes: Vec<_> = changes
                    .into_iter()
                    .filter_map(|Changes { tenant, term, deleted, written }| {
                        Some(TenantChanges { tenant: self.id(tenant)?, term, deleted, written })
                    })
                    .collect();
                self.begin_commit(
                    async move { JobResult::Stored(track, store.commit_in(track, changes).await) }.boxed(),
                );
            }
            Action::Subscribe(tenant, filters, origins) => {
                self.context.shared.reliable.home.note_bucket_origins(tenant, origins);
                self.subscribe(tenant, Subjects::Known(filters));
            }
            Action::Announce(tenant, subjects) => self.announce_deliver_subjects(tenant, subjects),
            Action::Send(tenant, answers) => self.send(tenant, answers),
            Action::Report(tenant, reason) => match tenant.and_then(|tenant| self.id(tenant)) {
                Some(tenant) => tracing::error!(%tenant, "streams of '{tenant}': {reason}"),
                None => tracing::error!("streams: {reason}"),
            },
        }
    }

    /// Hands a commit to the store's thread at once, by polling it here. A separate task would wake another worker both
    /// when it starts and when it completes.
    fn begin_commit(&mut self, commit: BoxFuture<'static, JobResult>) {
        self.commits.push(commit);
        if let Some(Some(done)) = self.commits.next().now_or_never() {
            self.on_done(done);
        }
    }

    /// Applies commands in a tenant's turn. The job returns `done` when they have taken effect.
    pub(super) fn command(&mut self, tenant: TenantKey, commands: Vec<Command>, done: JobResult) {
        let control = self.context.control.clone();
        self.jobs.spawn(async move {
            control.apply_for(tenant, commands).await;
            done
        });
    }

    pub(super) fn on_done(&mut self, done: JobResult) {
        match done {
            JobResult::Listed(listed) => self.on_listed(listed),
            JobResult::Marked(tenants) => self.on_marked(tenants),
            JobResult::Unmarked => self.unmarkings -= 1,
            JobResult::Owned(tenant, result, rows) => {
                if result.is_err() {
                    self.subscribe(tenant, Subjects::Unreadable);
                }
                if let Some(rows) = rows {
                    self.home.audit_from(tenant, rows);
                }
                self.home.owned(tenant, result, self.now());
            }
            JobResult::Read(tenant, rows) => {
                if rows.is_err() {
                    self.subscribe(tenant, Subjects::Unreadable);
                }
                // Update the ledger twice: a failed read discards the counts, and a successful read may load the first
                // counts.
                self.update_ledger(tenant);
                self.home.read(tenant, rows, self.now());
                self.update_ledger(tenant);
            }
            JobResult::Stored(track, result) => {
                let streams = &self.context.streams;
                if result.is_ok() {
                    streams.commits.add(1);
                } else {
                    streams.failed_commits.add(1);
                    // The home is about to forget the counts of the tenants in the commit.
                    self.update_all_ledgers();
                }
                self.home.stored(track, &result, self.now());
            }
            JobResult::CaughtUp => {
                self.is_behind = false;
                self.home.set_behind(false);
            }
            JobResult::Subscribed(tenant, answers) => {
                self.await_interest(tenant, answers);
                self.on_subscribed(tenant);
            }
            JobResult::Announced(tenant, answers) => self.release(tenant, answers),
            JobResult::Interested(tenant, answers) => self.on_interested(tenant, answers),
            JobResult::TermAnnounced => self.is_announcing_term = false,
            JobResult::Nothing => {}
        }
    }
}
