//! Loads the tenants that have stored data in the background, so that the *home*, which serves their streams, misses no
//! message meanwhile.
//!
//! Opening 100,000 tenants takes about 20 s, during which the subjects of their streams are unknown. Their routing
//! tables are therefore marked: the home gets every message that a stream could store, and the first message opens its
//! tenant.

use std::sync::Arc;

use glocal_core::keys::TenantKey;
use glocal_core::name::TenantId;
use glocal_core::tenant::Tenant;
use glocal_engine::driver::Command;
use glocal_stream::store::OwnError;

use crate::{Environment, Host, Job, JobResult};

/// Maximum number of stored tenants that a starting home opens at once. A tenant that sends a request waits only for
/// these.
pub const HOME_OPENING_MAX: usize = 16;

impl<E: Environment> Host<E> {
    /// Marks the tenants that have rows. If the store cannot list them, all tenants are marked, and each reports the
    /// error and retries.
    pub(crate) fn on_listed(&mut self, listed: Result<Vec<TenantId>, OwnError>) {
        let tenants = self.shared.tenants();
        let mut stored: Vec<_> = match listed {
            Ok(ids) => ids.iter().filter_map(|id| tenants.by_id(id.as_str())).map(|tenant| tenant.key()).collect(),
            Err(_) => tenants.iter().map(|tenant| tenant.key()).collect(),
        };
        // After a move, a tenant is opened even without rows, so that the log reports the missing import.
        let node = &self.shared.node;
        let moved = tenants
            .iter()
            .filter(|tenant| tenant.section().store_at(node).is_some_and(|store| store.terms.generation > 1));
        stored.extend(moved.map(|tenant| tenant.key()));
        // A tenant whose streams are lost is opened, too, so that publishers learn of the loss.
        let lost = tenants.iter().filter(|tenant| self.has_lost_streams(tenant));
        stored.extend(lost.map(|tenant| tenant.key()));
        stored.sort_unstable();
        stored.dedup();
        self.settle_empty_session_stores(&stored);
        self.mark(stored);
        self.listings -= 1;
    }

    /// Marks the tenants whose site this broker is, without waiting for the store's list of tenants. Without the mark,
    /// their publishes would go to their main store meanwhile.
    pub(crate) fn mark_sites(&mut self) {
        let shared = &self.shared;
        let is_site =
            |tenant: &&Arc<Tenant>| tenant.section().store_at(&shared.node).is_some_and(|store| store.site.is_some());
        let sites: Vec<_> = shared.tenants().iter().filter(is_site).map(|tenant| tenant.key()).collect();
        if !sites.is_empty() {
            self.mark(sites);
        }
    }

    /// Marks the routing tables of the given tenants that are served here and not open yet. [`Self::on_marked`]
    /// follows.
    fn mark(&mut self, mut stored: Vec<TenantKey>) {
        self.listings += 1;
        // A tenant that a message has begun to open is marked, too, because its subjects are still unknown.
        let is_open = |key: &TenantKey| self.served.contains_key(key) && !self.opening.contains(key);
        stored.retain(|key| !is_open(key) && !self.unopened.contains(key));
        stored.retain(|key| self.terms(*key).is_some());

        // A store without streams must not attract their messages.
        let with_streams: Vec<_> = stored.iter().copied().filter(|key| self.has_streams(*key)).collect();
        let commands = mark_commands(&with_streams, true);
        self.environment.start(Job::Apply { tenant: None, commands, done: JobResult::Marked(stored) });
    }

    /// Notes that the marks are in force. From now on, no message for a stream can bypass the home.
    pub(crate) fn on_marked(&mut self, tenants: Vec<TenantKey>) {
        self.listings -= 1;
        for tenant in tenants {
            if self.served.contains_key(&tenant) {
                self.marked.insert(tenant);
            } else {
                self.unopened.insert(tenant);
            }
        }
    }

    /// Notes that a tenant needs no opening in the background.
    pub(crate) fn skip_unopened(&mut self, tenant: TenantKey) {
        if self.unopened.remove(&tenant) {
            self.marked.insert(tenant);
        }
    }

    /// Opens the next stored tenants, up to [`HOME_OPENING_MAX`] at once, and removes the marks of those that are open.
    pub(crate) fn open_stored(&mut self) {
        while self.opening.len() < HOME_OPENING_MAX
            && let Some(&tenant) = self.unopened.first()
        {
            self.open(tenant);
        }

        // This includes tenants that have moved to another home meanwhile, because they are not opening either.
        let opened: Vec<_> = self.marked.iter().copied().filter(|tenant| !self.opening.contains(tenant)).collect();
        if opened.is_empty() {
            return;
        }
        self.marked.retain(|tenant| self.opening.contains(tenant));
        self.unmarkings += 1;
        let commands = mark_commands(&opened, false);
        self.environment.start(Job::Apply { tenant: None, commands, done: JobResult::Unmarked });
    }
}

/// Returns the commands that set or remove the marks of these tenants.
fn mark_commands(tenants: &[TenantKey], is_unopened: bool) -> Vec<Command> {
    tenants.iter().map(|&tenant| Command::SetUnopened { tenant, is_unopened }).collect()
}
