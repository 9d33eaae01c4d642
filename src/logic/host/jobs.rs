//! Carries out the actions of the *home*, the state machine that serves streams. Work on the store and in the control
//! plane runs as jobs, whose results go back to the home.

use glocal_core::keys::TenantKey;
use glocal_engine::deliver::reliable;
use glocal_engine::driver::Command;
use glocal_stream::Now;
use glocal_stream::home::{Action, Changes};
use glocal_stream::store::TenantChanges;

use crate::tenants::Subjects;
use crate::{Effect, Environment, Host, Job, JobResult, StoreStatus};

impl<E: Environment> Host<E> {
    /// Lets the home decide, and carries out its actions.
    pub(crate) fn act(&mut self, now: Now) {
        let StoreStatus { is_full, disk, is_leaving, is_behind } = self.environment.store_status();
        self.home.set_full(is_full);
        self.home.set_disk(disk);
        if self.home.set_leaving(is_leaving) {
            self.settle_from(now.time);
        }
        self.environment.apply(Effect::ShouldYield(self.home.is_shared(now.time)));
        if is_behind && !self.is_behind {
            self.is_behind = true;
            self.home.set_behind(true);
            self.environment.start(Job::CatchUp);
        }
        let mut actions = self.allowed_actions(now);
        // Send last: the disk then works while the responses are sent, and responses can wait for new subscriptions.
        actions.sort_by_key(|action| matches!(action, Action::Send(..)));
        for action in actions {
            self.carry_out(action);
        }

        reliable::flush(&mut self.batch, &self.shared, now.time);
        let ended: Vec<_> = Command::end_finished(&mut self.batch).collect();
        if !ended.is_empty() {
            self.environment.start(Job::Apply { tenant: None, commands: ended, done: JobResult::Nothing });
        }
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Own(tenant) => {
                let Some(id) = self.id(tenant) else { return };
                self.environment.start(Job::Own(tenant, id));
            }
            Action::Read(tenant, ranges) => {
                let Some(id) = self.id(tenant) else { return };
                self.environment.start(Job::Read(tenant, id, ranges));
            }
            Action::Commit(track, changes) => {
                // A tenant keeps its key until the node stops, so each has an id, and no changes are skipped.
                let changes: Vec<_> = changes
                    .into_iter()
                    .filter_map(|Changes { tenant, term, deleted, written }| {
                        Some(TenantChanges { tenant: self.id(tenant)?, term, deleted, written })
                    })
                    .collect();
                self.environment.start(Job::Commit(track, changes));
            }
            Action::Subscribe(tenant, filters, origins) => {
                self.shared.reliable.home.note_bucket_origins(tenant, origins);
                self.subscribe(tenant, Subjects::Known(filters));
            }
            Action::Announce(tenant, subjects) => self.announce_deliver_subjects(tenant, subjects),
            Action::Send(tenant, answers) => self.send(tenant, answers),
            Action::Report(tenant, reason) => {
                let tenant = tenant.and_then(|tenant| self.id(tenant));
                self.environment.apply(Effect::Fault(tenant, reason));
            }
        }
    }

    /// Applies commands in a tenant's turn. The job returns `done` when they have taken effect.
    pub(crate) fn command(&mut self, tenant: TenantKey, commands: Vec<Command>, done: JobResult) {
        self.environment.start(Job::Apply { tenant: Some(tenant), commands, done });
    }

    /// Takes the result of a job.
    pub fn on_done(&mut self, done: JobResult) {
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
                self.home.owned(tenant, result, self.environment.now());
            }
            JobResult::Read(tenant, rows) => {
                if rows.is_err() {
                    self.subscribe(tenant, Subjects::Unreadable);
                }
                // Update the ledger twice: a failed read discards the counts, and a successful read may load the first
                // counts.
                self.update_ledger(tenant);
                self.home.read(tenant, rows, self.environment.now());
                self.update_ledger(tenant);
            }
            JobResult::Stored(track, result) => {
                if result.is_err() {
                    // The home is about to forget the counts of the tenants in the commit.
                    self.update_all_ledgers();
                }
                self.home.stored(track, &result, self.environment.now());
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
